//! Requests over S3. Its clients see no mark, so every member, also a broken one, gives a current answer or none.

use super::{Run, same};
use crate::Checked;
use crate::host::shown;
use crate::objects::{ObjectRequest, Objects};
use crate::observation::{Name, Seen};
use crate::reached::Rare;

impl Run {
    pub(super) async fn create_bucket(&self) -> Checked {
        if let Some(single) = &self.single {
            Objects(&single.host).create_bucket().await?;
        }
        self.group.eventually(async || Objects(self.group.host(0)).create_bucket().await).await?;
        self.group.settle().await
    }

    pub(super) async fn request_object(&mut self, at: usize, request: ObjectRequest) -> Checked {
        let objects = Objects(self.group.host(at));
        let seen = match request {
            ObjectRequest::Put(key) => return self.write_object(at, key, Seen::Version(self.turn)).await,
            ObjectRequest::Delete(key) => return self.write_object(at, key, Seen::Absent).await,
            ObjectRequest::Get(key) => [(key, objects.get(key).await?)].into(),
            ObjectRequest::List => objects.list().await?,
        };
        for (key, seen) in seen {
            if let Some(single) = &self.single {
                same(&seen, &Objects(&single.host).get(key).await?)?;
                continue;
            }
            Rare::ObjectRefused.note_if(seen == Seen::Unavailable);
            Rare::ObjectBesideFault.note_if(matches!(seen, Seen::Version(_)) && self.is_any_away());
            let has_second_copy = self.group.acknowledge != Some(1);
            self.history
                .check_object(at, Name::Object(key), seen, has_second_copy)
                .map_err(|error| format!("{error}, in {request:?} at {}", objects.0.name()))?;
        }
        Ok(())
    }

    async fn write_object(&mut self, at: usize, key: &'static str, value: Seen) -> Checked {
        let response = Objects(self.group.host(at)).write(key, value).await;
        tracing::info!(response = shown(&response), "step");
        let Some(single) = &self.single else {
            self.history.record_object(at, key, value, response.status < 300);
            return Ok(());
        };
        let own = Objects(&single.host).write(key, value).await;
        if response.status >= 300 || own.status != response.status {
            return Err(format!(
                "a response differs from that of a single node: the object {key} gets {}, not {}",
                shown(&response),
                shown(&own)
            ));
        }
        Ok(())
    }
}
