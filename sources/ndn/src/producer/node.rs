//! The blobs of a node, read from its registry.

use std::ops::Range;
use std::time::Duration;

use crate::protocol::blob::BlobName;
use bytes::{Bytes, BytesMut};
use dockless_oci::digest::Algorithm;
use dockless_oci::{Digest, RepositoryName};
use dockless_registry::{BlobBody, BlobContent, Caller, ClientInfo, Error, Registry, RequestContext};
use dockless_runtime::{Lru, Runtime, async_trait};

use super::{BlobParts, Part, PartError};

/// Blobs that stay open between two parts. Those of engines are expensive to open.
const OPEN_MAX: usize = 16;

/// How long they stay open. A deleted blob can be read for so long.
const OPEN_TIME: Duration = Duration::from_secs(10);

/// Decides which repositories are served.
pub type IsServed = Box<dyn Fn(&str) -> bool + Send + Sync>;

/// Reads the blobs of a node.
pub struct NodeParts {
    runtime: Runtime,
    registry: Registry,
    is_served: IsServed,
    open: Lru<BlobName, (Duration, BlobContent)>,
}

impl NodeParts {
    /// Reads the blobs of repositories for which `is_served` is true.
    #[must_use]
    pub fn new(runtime: Runtime, registry: Registry, is_served: IsServed) -> Self {
        Self { runtime, registry, is_served, open: Lru::new(OPEN_MAX) }
    }

    async fn open(&self, blob: &BlobName) -> Result<Option<BlobContent>, PartError> {
        let now = self.runtime.clock.monotonic();
        if let Some((since, content)) = self.open.get(blob)
            && now < since + OPEN_TIME
        {
            return Ok(Some(content));
        }
        let (Ok(repository), Some(digest)) =
            (RepositoryName::parse(&blob.repository), Digest::from_bytes(Algorithm::Sha256, &blob.sha256))
        else {
            return Ok(None);
        };
        // `is_served` has checked that everybody may pull from the repository.
        let reader = Caller::reader().on_other_machine(true);
        let context =
            RequestContext { principal: reader.principal(), ..RequestContext::anonymous(&repository) };
        match self.registry.gate(&reader).blob(&context, &digest, ClientInfo::default()).await {
            Ok((content, _)) => {
                self.open.insert(blob.clone(), (now, content.clone()));
                Ok(Some(content))
            }
            Err(Error::BlobUnknown | Error::NameUnknown | Error::Denied(_)) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }
}

#[async_trait]
impl BlobParts for NodeParts {
    fn serves(&self, repository: &str) -> bool {
        (self.is_served)(repository)
    }

    async fn part(&self, blob: &BlobName, range: Range<u64>) -> Result<Option<Part>, PartError> {
        if !self.serves(&blob.repository) {
            return Ok(None);
        }
        let Some(content) = self.open(blob).await? else { return Ok(None) };
        let (start, end) = (range.start.min(content.size), range.end.min(content.size));
        let length = usize::try_from(end - start)?;
        let bytes = match &content.body {
            BlobBody::Cached(bytes) => {
                let start = usize::try_from(start)?;
                bytes.slice(start..start + length)
            }
            BlobBody::File(file) => {
                let mut bytes = BytesMut::with_capacity(length);
                while bytes.len() < length {
                    let read = file.read(start + bytes.len() as u64, length - bytes.len()).await;
                    let read: Bytes = read?;
                    if read.is_empty() {
                        return Err("a blob ended too early".into());
                    }
                    bytes.extend_from_slice(&read);
                }
                bytes.freeze()
            }
        };
        Ok(Some(Part { total: content.size, bytes }))
    }
}
