//! A client of S3. It signs nothing, so only runs without logins have objects.

use std::collections::BTreeMap;

use bytes::Bytes;
use dockless_testkit::Response;
use dockless_testkit::image::random_bytes;

use crate::Checked;
use crate::host::{Caller, Host, shown};
use crate::observation::Seen;

const BUCKET: &str = "/files";

/// The repository of the bucket.
pub(crate) const REPOSITORY: &str = "s3/files";

/// Few, so that the steps meet.
pub(crate) const KEYS: [&str; 2] = ["a", "b"];

/// The size of an object is this plus its version, so that a list shows the version too.
const BYTES_MIN: usize = 1_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ObjectRequest {
    /// Of a new version.
    Put(&'static str),
    Delete(&'static str),
    Get(&'static str),
    List,
}

fn content(version: usize) -> Bytes {
    random_bytes(version as u64, BYTES_MIN + version)
}

/// The text of the first element with this name.
fn element<'a>(xml: &'a str, name: &str) -> Option<&'a str> {
    Some(xml.split_once(&format!("<{name}>"))?.1.split_once('<')?.0)
}

/// The bucket at one node.
pub(crate) struct Objects<'a>(pub(crate) &'a Host);

impl Objects<'_> {
    async fn send(&self, method: &str, path: &str, body: Bytes) -> Response {
        let length = body.len().to_string();
        let headers = [("content-length", length.as_str())];
        self.0.send(&Caller::OfObjects, method, &format!("{BUCKET}{path}"), &headers, body).await
    }

    pub(crate) async fn create_bucket(&self) -> Checked {
        let response = self.send("PUT", "", Bytes::new()).await;
        if response.status != 200 {
            return Err(format!("a bucket cannot be created: {}", shown(&response)));
        }
        Ok(())
    }

    /// Puts a version, or deletes the object with [`Seen::Absent`].
    pub(crate) async fn write(&self, key: &str, value: Seen) -> Response {
        match value {
            Seen::Version(version) => self.send("PUT", &format!("/{key}"), content(version)).await,
            _ => self.send("DELETE", &format!("/{key}"), Bytes::new()).await,
        }
    }

    pub(crate) async fn get(&self, key: &str) -> Checked<Seen> {
        let response = self.send("GET", &format!("/{key}"), Bytes::new()).await;
        let version = response.body.len().saturating_sub(BYTES_MIN);
        match response.status {
            200 if response.body == content(version) => Ok(Seen::Version(version)),
            404 if shown(&response).contains("NoSuchKey") => Ok(Seen::Absent),
            500.. => {
                tracing::info!(response = shown(&response), "an object is refused");
                Ok(Seen::Unavailable)
            }
            _ => Err(format!("a response is wrong: the object {key}: {}", shown(&response))),
        }
    }

    /// What the list says of each key.
    pub(crate) async fn list(&self) -> Checked<BTreeMap<&'static str, Seen>> {
        let response = self.send("GET", "?list-type=2", Bytes::new()).await;
        let wrong = || format!("a response is wrong: the list of objects: {}", shown(&response));
        match response.status {
            200 => {}
            500.. => return Ok(KEYS.map(|key| (key, Seen::Unavailable)).into()),
            _ => return Err(wrong()),
        }
        let mut listed = BTreeMap::from(KEYS.map(|key| (key, Seen::Absent)));
        for entry in String::from_utf8_lossy(&response.body).split("<Contents>").skip(1) {
            let key = KEYS.into_iter().find(|key| element(entry, "Key") == Some(key)).ok_or_else(wrong)?;
            let size: usize = element(entry, "Size").and_then(|size| size.parse().ok()).ok_or_else(wrong)?;
            let version = size.checked_sub(BYTES_MIN).ok_or_else(wrong)?;
            if listed.insert(key, Seen::Version(version)) != Some(Seen::Absent) {
                return Err(wrong());
            }
        }
        Ok(listed)
    }
}
