//! The services of containerd that are used, and the parts of their responses that matter.

use std::fmt::Debug;
use std::path::PathBuf;

use bytes::Bytes;
use dockless_oci::Digest;
use futures_util::stream::{self, StreamExt as _};
use prost::{DecodeError, Message};

use super::super::socket::STALL_TIME_MAX;
use super::grpc::{CallError, Channel, ResponseStream, Scope};
use super::messages::{Image, Info, List, One, Plugin, ReadResponse, Text};
use super::{BUILDS, FIRST_NAMESPACES};

/// The longest list of images or containers. containerd's own default limit is 16 MiB.
pub(super) const LIST_BYTES_MAX: usize = 64 << 20;
/// The longest piece of a blob; containerd sends 1 MiB at a time.
const PIECE_BYTES_MAX: usize = 16 << 20;
/// The most images of a namespace: as many as fit into docker's list.
const IMAGES_MAX: usize = 40_000;

/// An image name and its target.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Named {
    /// In containerd's spelling.
    pub(crate) name: String,
    /// The digest of a manifest or index.
    pub(crate) target: Digest,
}

/// The bytes of a blob, in order and not verified.
pub(crate) struct Pieces(ResponseStream);

/// The services of one containerd.
#[derive(Clone, Debug)]
pub(crate) struct Services(pub(super) Channel);

impl Services {
    pub(crate) fn new(channel: Channel) -> Self {
        Self(channel)
    }

    pub(crate) async fn version(&self) -> Result<String, CallError> {
        let path = "/containerd.services.version.v1.Version/Version";
        Ok(self.0.call::<Text>(Scope::default(), path, &()).await?.text)
    }

    /// Its content directory, as a path on its own machine.
    pub(crate) async fn content_directory(&self) -> Result<Option<PathBuf>, CallError> {
        let path = "/containerd.services.introspection.v1.Introspection/Plugins";
        let filter = Text::from("type==io.containerd.content.v1");
        let mut plugins: List<Plugin> = self.0.call(Scope::default(), path, &filter).await?;
        Ok(plugins.items.pop().and_then(|mut plugin| plugin.exports.remove("root")).map(PathBuf::from))
    }

    /// The namespaces to search, in order.
    pub(crate) async fn namespaces(&self) -> Result<Vec<String>, CallError> {
        let path = "/containerd.services.namespaces.v1.Namespaces/List";
        let list: List<Text> = self.0.call(Scope::default(), path, &()).await?;
        let mut namespaces: Vec<_> = list.items.into_iter().map(|namespace| namespace.text).collect();
        namespaces.retain(|name| name != BUILDS);
        let place = |name: &str| FIRST_NAMESPACES.iter().position(|first| *first == name);
        namespaces.sort_by_cached_key(|name| (place(name).unwrap_or(FIRST_NAMESPACES.len()), name.clone()));
        Ok(namespaces)
    }

    /// All images of a namespace.
    pub(crate) async fn images(&self, namespace: &str) -> Result<Vec<Named>, CallError> {
        let path = "/containerd.services.images.v1.Images/List";
        let list = self.0.call_undecoded(namespace.into(), path, &(), LIST_BYTES_MAX).await?;
        let images = images(&list).map_err(|error| self.0.failed(error))?;
        images.ok_or_else(|| self.0.broken(&format!("has more than {IMAGES_MAX} images in {namespace}")))
    }

    /// The image with this name; `None` if the namespace does not have it.
    pub(crate) async fn image(&self, namespace: &str, name: &str) -> Result<Option<Named>, CallError> {
        let path = "/containerd.services.images.v1.Images/Get";
        Ok(found(self.0.call(namespace.into(), path, &Text::from(name)).await)?.and_then(named))
    }

    /// The size of a blob; `None` if the namespace does not have it.
    pub(crate) async fn size(&self, namespace: &str, digest: &Digest) -> Result<Option<u64>, CallError> {
        Ok(self.info(namespace, digest).await?.map(|info| info.size))
    }

    /// The size and the labels of a blob; `None` if the namespace does not have it.
    pub(super) async fn info(&self, namespace: &str, digest: &Digest) -> Result<Option<Info>, CallError> {
        let path = "/containerd.services.content.v1.Content/Info";
        found(self.0.call(namespace.into(), path, &Text::from(digest.as_str())).await)
    }

    /// The bytes of a blob, from its start.
    pub(crate) async fn pieces(&self, namespace: &str, digest: &Digest) -> Result<Pieces, CallError> {
        let path = "/containerd.services.content.v1.Content/Read";
        let request = stream::iter([Text::from(digest.as_str()).encode_to_vec()]).boxed();
        self.0.stream(namespace.into(), path, request, PIECE_BYTES_MAX).await.map(Pieces)
    }
}

impl Pieces {
    /// The next bytes; `None` at the end.
    pub(crate) async fn next(&mut self) -> Option<Result<Bytes, CallError>> {
        let response = self.0.next(STALL_TIME_MAX).await.transpose()?;
        Some(response.map(|response: ReadResponse| response.data))
    }
}

/// `None` for "not found".
fn found<T: Message + Default + Debug>(response: Result<One<T>, CallError>) -> Result<Option<T>, CallError> {
    match response {
        Err(CallError::NotFound(_)) => Ok(None),
        response => Ok(Some(response?.item)),
    }
}

/// An image, if its target has a supported digest.
fn named(Image { name, target }: Image) -> Option<Named> {
    Digest::parse(&target.digest).ok().map(|target| Named { name, target })
}

/// The images of a list; `None` if there are too many. They are counted first, because an entry of two bytes takes
/// eighty in memory.
pub(crate) fn images(list: &[u8]) -> Result<Option<Vec<Named>>, DecodeError> {
    if List::<()>::decode(list)?.items.len() > IMAGES_MAX {
        return Ok(None);
    }
    Ok(Some(List::decode(list)?.items.into_iter().filter_map(named).collect()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_with_too_many_images_is_refused() {
        assert_eq!(images(&[0x0a, 0].repeat(IMAGES_MAX)), Ok(Some(Vec::new())));
        assert_eq!(images(&[0x0a, 0].repeat(IMAGES_MAX + 1)), Ok(None));
    }
}
