//! The controller service: volumes and snapshots. Every call may be repeated.

use dockless_grpc::{Code, Status};
use dockless_oci::{Digest, Tag};
use dockless_volumes::{
    AccessClass, CreateRequest, Error, SIZE_MAX, SIZE_MIN, Snapshot, Source, Volume, VolumeName,
    parse_snapshot,
};

use super::messages::{self, CapacityRange, ContentSource, Id, List, OneSnapshot, OneVolume};
use super::{Driver, is_met, needs, required, status, volume_name};

/// What the parameters begin with that Kubernetes adds, such as the name of the claim. They become labels.
const METADATA_PREFIX: &str = "csi.storage.k8s.io/";
/// The labels with the id of the snapshot or volume that a volume was made of.
const SOURCE_LABELS: [&str; 2] = ["csi/snapshot", "csi/volume"];
/// Entries of a list, which then stays far below the 4 MiB that clients accept.
const PAGE_MAX: usize = 1000;

impl Driver {
    pub(super) async fn create(&self, asked: messages::CreateVolume) -> Result<OneVolume, Status> {
        let name = required("name", &asked.name)?;
        let name = VolumeName::parse(name)
            .or_else(|_| VolumeName::parse(&hashed(name)))
            .map_err(|error| status(error.into()))?;
        let request = request(&asked)?;
        let wanted = asked.accessibility.as_ref().map(|places| &places.requisite[..]).unwrap_or_default();
        if !wanted.is_empty() && !wanted.contains(&self.topology()) {
            return Err(Status::resource_exhausted(
                "that host is not in one cluster with this node: join it",
            ));
        }
        let _alone = self.serialise(name.as_str()).await;
        // Looked up first, because the source of a clone may be gone when the call is repeated.
        let volume = match self.volumes.inspect(&name).await {
            Err(Error::Unknown(_)) => match self.volumes.create(&name, request.clone()).await {
                // The same call has reached another member, or went on after its caller had left.
                Err(Error::Exists(_)) => self.volumes.inspect(&name).await,
                created => created,
            },
            found => found,
        };
        let volume = volume.map_err(status)?.volume;
        let limit = asked.capacity_range.map(|range| range.limit_bytes).filter(|limit| *limit > 0);
        let has_source = |label: &&str| volume.labels.get(*label) == request.labels.get(*label);
        if !request.is_met_by(&volume)
            || !SOURCE_LABELS.iter().all(has_source)
            || limit.is_some_and(|limit| volume.size > limit.cast_unsigned())
        {
            return Err(Status::already_exists(format!(
                "the volume {name} has another size, access mode or source"
            )));
        }
        Ok(self.described(&volume))
    }

    pub(super) async fn delete(&self, Id { id }: Id) -> Result<(), Status> {
        let removed = async { self.volumes.remove(&volume_name(&id)?, false).await.map_err(status) };
        removed.await.or_else(unless_gone)
    }

    pub(super) async fn validate(
        &self,
        asked: messages::ValidateCapabilities,
    ) -> Result<messages::Validated, Status> {
        if asked.capabilities.is_empty() {
            return Err(Status::invalid_argument("the capabilities are missing"));
        }
        let volume = self.volumes.inspect(&volume_name(&asked.volume_id)?).await.map_err(status)?.volume;
        let refusal =
            asked.capabilities.iter().find_map(|capability| is_met(capability, volume.access).err());
        let confirmed = refusal.is_none().then_some(messages::Confirmed { capabilities: asked.capabilities });
        Ok(messages::Validated {
            confirmed,
            message: refusal.map(|error| error.to_string()).unwrap_or_default(),
        })
    }

    pub(super) async fn list(&self, asked: List) -> Result<messages::Volumes, Status> {
        let all = self.volumes.list().await.map_err(status)?;
        let (page, next_token) = page(&asked, all, |one| one.volume.name.to_string())?;
        Ok(messages::Volumes {
            entries: page.iter().map(|one| self.described(&one.volume)).collect(),
            next_token,
        })
    }

    /// The host that has the volume grows the file system by itself.
    pub(super) async fn expand(&self, asked: messages::Expand) -> Result<messages::Expanded, Status> {
        let name = volume_name(&asked.volume_id)?;
        let size = size(asked.capacity_range.as_ref())?
            .ok_or_else(|| Status::invalid_argument("the size is missing"))?;
        let _alone = self.serialise(name.as_str()).await;
        let mut volume = self.volumes.inspect(&name).await.map_err(status)?.volume;
        if volume.size < size {
            volume = self.volumes.resize(&name, size).await.map_err(status)?.volume;
        }
        Ok(messages::Expanded { capacity_bytes: volume.size.cast_signed(), node_expansion_required: false })
    }

    pub(super) async fn snapshot(&self, asked: messages::CreateSnapshot) -> Result<OneSnapshot, Status> {
        let (name, volume) = (required("name", &asked.name)?, volume_name(&asked.source_volume_id)?);
        if let Some(unknown) = asked.parameters.keys().find(|name| !name.starts_with(METADATA_PREFIX)) {
            return Err(Status::invalid_argument(format!("snapshots have no parameters: remove {unknown}")));
        }
        let tag = Tag::parse(name).or_else(|_| Tag::parse(&hashed(name)));
        let tag = tag.map_err(|error| Status::invalid_argument(error.to_string()))?;
        let _alone = self.serialise(&format!(":{tag}")).await;
        let all = self.snapshots("").await?;
        match all.iter().find(|known| known.name.reference.as_str() == tag.as_str()) {
            Some(known) if known.volume == volume => Ok(described(known)),
            Some(known) => Err(Status::already_exists(format!("{name} is a snapshot of {}", known.volume))),
            None => match self.volumes.snapshot(&volume, &tag).await {
                // The same call has reached another member.
                Err(Error::SnapshotExists(_)) => {
                    let found = self.find_snapshot(&format!("{volume}:{tag}")).await?;
                    let taken = || Status::already_exists(format!("{name} is the tag of something else"));
                    found.as_ref().map(described).ok_or_else(taken)
                }
                made => Ok(described(&made.map_err(status)?)),
            },
        }
    }

    pub(super) async fn delete_snapshot(&self, Id { id }: Id) -> Result<(), Status> {
        let _alone = self.serialise(required("snapshot id", &id)?).await;
        let Some(snapshot) = self.find_snapshot(&id).await? else { return Ok(()) };
        match self.volumes.remove_snapshot(&snapshot).await {
            Err(error) if self.find_snapshot(&id).await?.is_some() => Err(status(error)),
            _ => Ok(()),
        }
    }

    pub(super) async fn list_snapshots(&self, asked: List) -> Result<messages::Snapshots, Status> {
        let mut all = match asked.snapshot_id.as_str() {
            "" => self.snapshots(&asked.source_volume_id).await?,
            id => Vec::from_iter(self.find_snapshot(id).await?),
        };
        all.retain(|one| ["", one.volume.as_str()].contains(&asked.source_volume_id.as_str()));
        all.sort_by_key(snapshot_id);
        let (page, next_token) = page(&asked, all, snapshot_id)?;
        Ok(messages::Snapshots { entries: page.iter().map(described).collect(), next_token })
    }

    /// The snapshots of a volume. Without one, those of all volumes that exist.
    async fn snapshots(&self, volume: &str) -> Result<Vec<Snapshot>, Status> {
        let names = match volume {
            "" => self.volumes.list().await.map_err(status)?.into_iter().map(|one| one.volume.name).collect(),
            name => Vec::from_iter(VolumeName::parse(name)),
        };
        let mut all = Vec::new();
        for name in names {
            all.extend(self.volumes.snapshots(&name).await.map_err(status)?);
        }
        Ok(all)
    }

    async fn find_snapshot(&self, id: &str) -> Result<Option<Snapshot>, Status> {
        let Some((volume, _)) = id.split_once(':') else { return Ok(None) };
        Ok(self.snapshots(volume).await?.into_iter().find(|snapshot| snapshot_id(snapshot) == id))
    }

    fn described(&self, volume: &Volume) -> OneVolume {
        let [snapshot, original] =
            SOURCE_LABELS.map(|label| volume.labels.get(label).cloned().map(|id| Id { id }));
        let source = Some(ContentSource { snapshot, volume: original });
        let volume = messages::Volume {
            capacity_bytes: volume.size.cast_signed(),
            volume_id: volume.name.to_string(),
            content_source: source.filter(|source| *source != ContentSource::default()),
            accessible_topology: vec![self.topology()],
        };
        OneVolume { volume: Some(volume) }
    }
}

fn request(asked: &messages::CreateVolume) -> Result<CreateRequest, Status> {
    if asked.capabilities.is_empty() {
        return Err(Status::invalid_argument("the capabilities are missing"));
    }
    if !asked.mutable_parameters.is_empty() {
        return Err(Status::invalid_argument("volumes have no mutable parameters"));
    }
    let (metadata, options): (Vec<_>, Vec<_>) =
        asked.parameters.iter().partition(|(name, _)| name.starts_with(METADATA_PREFIX));
    let mut request = CreateRequest::from_options(options).map_err(status)?;
    request.labels.extend(metadata.into_iter().map(|(name, value)| (name.clone(), value.clone())));
    request.size = size(asked.capacity_range.as_ref())?.or(request.size);
    for capability in &asked.capabilities {
        let (access, _) = needs(capability).map_err(|error| Status::invalid_argument(error.to_string()))?;
        if access == AccessClass::Shared {
            request.access = AccessClass::Shared;
        }
    }
    match &asked.content_source {
        Some(ContentSource { snapshot: Some(Id { id }), .. }) => {
            request.source =
                Source::Snapshot(parse_snapshot(id).map_err(|error| Status::not_found(error.to_string()))?);
            request.labels.insert(SOURCE_LABELS[0].to_owned(), id.clone());
        }
        Some(ContentSource { volume: Some(Id { id }), .. }) => {
            request.source = Source::Volume(volume_name(id)?);
            request.labels.insert(SOURCE_LABELS[1].to_owned(), id.clone());
        }
        Some(_) => return Err(Status::invalid_argument("the source is neither a snapshot nor a volume")),
        None => {}
    }
    Ok(request)
}

/// The size for a range: a whole number of MiB. `None` if any size will do.
fn size(range: Option<&CapacityRange>) -> Result<Option<u64>, Status> {
    let Some(range) = range.filter(|range| **range != CapacityRange::default()) else { return Ok(None) };
    let (Ok(least), Ok(limit)) = (u64::try_from(range.required_bytes), u64::try_from(range.limit_bytes))
    else {
        return Err(Status::invalid_argument("a size is negative"));
    };
    let size = if least > 0 { least.next_multiple_of(1 << 20) } else { limit.min(SIZE_MAX) >> 20 << 20 }
        .max(SIZE_MIN);
    if size > SIZE_MAX || (1..size).contains(&limit) {
        return Err(Status::out_of_range("a volume has a whole number of MiB, from 16 MiB to 1 TiB"));
    }
    Ok(Some(size))
}

/// A page of `all`, which is sorted by `key`, and the token of the next one.
fn page<T>(asked: &List, mut all: Vec<T>, key: impl Fn(&T) -> String) -> Result<(Vec<T>, String), Status> {
    if !asked.starting_token.is_empty() {
        let first = asked
            .starting_token
            .strip_prefix("from ")
            .ok_or_else(|| Status::aborted("the token is invalid"))?;
        all.retain(|one| key(one).as_str() >= first);
    }
    let count = match usize::try_from(asked.max_entries) {
        Ok(0) => PAGE_MAX,
        Ok(count) => count.min(PAGE_MAX),
        Err(_) => return Err(Status::invalid_argument("the number of entries is negative")),
    };
    let token = all.get(count).map(|next| format!("from {}", key(next))).unwrap_or_default();
    all.truncate(count);
    Ok((all, token))
}

/// Stands in for a name with characters that volumes and tags cannot have.
fn hashed(name: &str) -> String {
    format!("csi-{}", &Digest::sha256(name.as_bytes()).hex()[..32])
}

fn unless_gone(error: Status) -> Result<(), Status> {
    if error.code() == Code::NotFound { Ok(()) } else { Err(error) }
}

fn snapshot_id(snapshot: &Snapshot) -> String {
    format!("{}:{}", snapshot.volume, snapshot.name.reference.as_str())
}

fn described(snapshot: &Snapshot) -> OneSnapshot {
    let snapshot = messages::Snapshot {
        size_bytes: snapshot.size.cast_signed(),
        snapshot_id: snapshot_id(snapshot),
        source_volume_id: snapshot.volume.to_string(),
        creation_time: Some(messages::Timestamp { seconds: (snapshot.created_ms / 1000).cast_signed() }),
        ready_to_use: true,
    };
    OneSnapshot { snapshot: Some(snapshot) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_size_is_within_its_range_or_refused() {
        let size = |required_bytes, limit_bytes| {
            size(Some(&CapacityRange { required_bytes, limit_bytes })).map_err(|status| status.code())
        };
        assert_eq!((size(0, 0), size(1, 0)), (Ok(None), Ok(Some(SIZE_MIN))));
        assert_eq!((size(100_000_000, 0), size(0, 100_000_000)), (Ok(Some(96 << 20)), Ok(Some(95 << 20))));
        for (least, limit) in [(100_000_000, 100_000_000), (0, 1), (i64::MAX, 0)] {
            assert_eq!(size(least, limit), Err(Code::OutOfRange));
        }
        assert_eq!(size(-1, 0), Err(Code::InvalidArgument));
    }
}
