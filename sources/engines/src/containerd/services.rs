//! The services of containerd that are used, and the parts of their responses that matter.

use std::path::PathBuf;

use bytes::Bytes;
use dockless_oci::Digest;

use super::answers::Answers;
use super::grpc::{ANSWER_BYTES_MAX, CallError, Channel, Scope, whole};
use super::message::{Fields, Message, MessageError, Value, bytes_in, number_in, text_in};
use super::{BUILDS, FIRST_NAMESPACES};

/// The longest list of images. containerd's own default limit is 16 MiB.
const LIST_BYTES_MAX: usize = 64 << 20;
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
pub(crate) struct Pieces(Answers, Channel);

/// The services of one containerd.
#[derive(Clone, Debug)]
pub(crate) struct Services(pub(super) Channel);

impl Services {
    pub(crate) fn new(channel: Channel) -> Self {
        Self(channel)
    }

    /// Its version.
    ///
    /// # Errors
    /// [`CallError`].
    pub(crate) async fn version(&self) -> Result<String, CallError> {
        let path = "/containerd.services.version.v1.Version/Version";
        let answer = self.0.call(Scope::default(), path, &Message::default(), ANSWER_BYTES_MAX).await?;
        self.read(text_in(&answer, 1))
    }

    /// Its content directory, as a path on its own machine.
    ///
    /// # Errors
    /// [`CallError`].
    pub(crate) async fn content_directory(&self) -> Result<Option<PathBuf>, CallError> {
        let path = "/containerd.services.introspection.v1.Introspection/Plugins";
        let request = Message::default().bytes(1, "type==io.containerd.content.v1");
        let answer = self.0.call(Scope::default(), path, &request, ANSWER_BYTES_MAX).await?;
        self.read(content_directory(answer))
    }

    /// The namespaces to search, in order.
    ///
    /// # Errors
    /// [`CallError`].
    pub(crate) async fn namespaces(&self) -> Result<Vec<String>, CallError> {
        let path = "/containerd.services.namespaces.v1.Namespaces/List";
        let answer = self.0.call(Scope::default(), path, &Message::default(), ANSWER_BYTES_MAX).await?;
        let mut namespaces = self.read(namespaces(answer))?;
        namespaces.retain(|name| name != BUILDS);
        let place = |name: &str| FIRST_NAMESPACES.iter().position(|first| *first == name);
        namespaces.sort_by_cached_key(|name| (place(name).unwrap_or(FIRST_NAMESPACES.len()), name.clone()));
        Ok(namespaces)
    }

    /// All images of a namespace.
    ///
    /// # Errors
    /// [`CallError`].
    pub(crate) async fn images(&self, namespace: &str) -> Result<Vec<Named>, CallError> {
        let path = "/containerd.services.images.v1.Images/List";
        let answer = self.0.call(namespace.into(), path, &Message::default(), LIST_BYTES_MAX).await?;
        let images = self.read(images(answer))?;
        images.ok_or_else(|| self.0.broken(&format!("has more than {IMAGES_MAX} images in {namespace}")))
    }

    /// The image with this name; `None` if the namespace does not have it.
    ///
    /// # Errors
    /// [`CallError`].
    pub(crate) async fn image(&self, namespace: &str, name: &str) -> Result<Option<Named>, CallError> {
        let path = "/containerd.services.images.v1.Images/Get";
        let request = Message::default().bytes(1, name);
        let answer = self.0.call(namespace.into(), path, &request, ANSWER_BYTES_MAX).await;
        let Some(answer) = found(answer)? else { return Ok(None) };
        self.read(bytes_in(&answer, 1).and_then(|image| named(&image)))
    }

    /// The size of a blob; `None` if the namespace does not have it.
    ///
    /// # Errors
    /// [`CallError`].
    pub(crate) async fn size(&self, namespace: &str, digest: &Digest) -> Result<Option<u64>, CallError> {
        let path = "/containerd.services.content.v1.Content/Info";
        let request = Message::default().bytes(1, digest.as_str());
        let answer = self.0.call(namespace.into(), path, &request, ANSWER_BYTES_MAX).await;
        let Some(answer) = found(answer)? else { return Ok(None) };
        self.read(bytes_in(&answer, 1).and_then(|info| number_in(&info, 2))).map(Some)
    }

    /// The bytes of a blob, from its start.
    ///
    /// # Errors
    /// [`CallError`].
    pub(crate) async fn pieces(&self, namespace: &str, digest: &Digest) -> Result<Pieces, CallError> {
        let path = "/containerd.services.content.v1.Content/Read";
        let request = whole(&Message::default().bytes(1, digest.as_str()));
        let answers = self.0.stream(namespace.into(), path, request, PIECE_BYTES_MAX).await?;
        Ok(Pieces(answers, self.0.clone()))
    }

    pub(super) fn read<T>(&self, read: Result<T, MessageError>) -> Result<T, CallError> {
        read.map_err(|error| self.0.unreadable(error))
    }
}

impl Pieces {
    /// The next bytes; `None` at the end.
    ///
    /// # Errors
    /// [`CallError`].
    pub(crate) async fn next(&mut self) -> Option<Result<Bytes, CallError>> {
        let answer = self.0.next().await?;
        Some(answer.and_then(|answer| bytes_in(&answer, 2).map_err(|error| self.1.unreadable(error))))
    }
}

/// `None` for "not found".
fn found(answer: Result<Bytes, CallError>) -> Result<Option<Bytes>, CallError> {
    match answer {
        Err(CallError::NotFound(_)) => Ok(None),
        answer => answer.map(Some),
    }
}

/// An image, if its target has a supported digest.
fn named(image: &Bytes) -> Result<Option<Named>, MessageError> {
    let name = text_in(image, 1)?;
    let target = text_in(&bytes_in(image, 3)?, 2)?;
    Ok(Digest::parse(&target).ok().map(|target| Named { name, target }))
}

/// The images of a list; `None` if there are too many.
pub(crate) fn images(list: Bytes) -> Result<Option<Vec<Named>>, MessageError> {
    let mut images = Vec::new();
    for field in Fields::new(list) {
        let (1, Value::Bytes(image)) = field? else { continue };
        if images.len() == IMAGES_MAX {
            return Ok(None);
        }
        images.extend(named(&image)?);
    }
    Ok(Some(images))
}

/// The names of namespaces.
fn namespaces(list: Bytes) -> Result<Vec<String>, MessageError> {
    let mut names = Vec::new();
    for field in Fields::new(list) {
        if let (1, Value::Bytes(namespace)) = field? {
            names.push(text_in(&namespace, 1)?);
        }
    }
    Ok(names)
}

/// The content directory that the first plugin reports.
fn content_directory(plugins: Bytes) -> Result<Option<PathBuf>, MessageError> {
    let plugin = bytes_in(&plugins, 1)?;
    for field in Fields::new(plugin) {
        let (5, Value::Bytes(export)) = field? else { continue };
        if text_in(&export, 1)? == "root" {
            return text_in(&export, 2).map(|path| Some(path.into()));
        }
    }
    Ok(None)
}
