//! Where an image is read: a container engine, an archive, or a registry.

use std::fmt;
use std::io::{self, Read};
use std::path::Path;
use std::sync::Arc;

use bytes::{Buf as _, Bytes};
use dockless_backup::images::Bundle;
use dockless_config::failure::Failure;
use dockless_engines::{Engine, TaggedName};
use dockless_fetch::{
    BlobStream, CopyEndpoint, Manifest, RequestContext, Source as _, SourceBlob, SourceError,
};
use dockless_oci::{Descriptor, Digest, Reference, RepositoryName};
use dockless_runtime::Disk;
use dockless_runtime::disk::RealDisk;
use futures_util::stream::{self, StreamExt as _};
use tokio::runtime::Handle;

use crate::remote::RemoteImage;
use crate::scratch::Scratch;
use crate::shell::{CommandError, Shell};
use crate::ssh::quoted;

/// What docker and podman say about an image that they do not have, in lower case.
const ABSENT: [&str; 3] = ["no such image", "no such object", "image not known"];

/// What the user has typed for an image: a name, or an id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Wanted {
    text: String,
    /// The text as a name.
    pub name: TaggedName,
}

/// An image as docker or podman knows it.
pub(crate) struct Known {
    /// The name that it gets elsewhere.
    pub(crate) name: TaggedName,
    /// The engine's own name for it, or its id.
    pub(crate) reference: String,
}

impl Wanted {
    /// `None` if it is invalid, or has a digest.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let name = TaggedName::parse(text).or_else(|| name_for_id(id_digits(text)?))?;
        Some(Self { text: text.to_owned(), name })
    }

    /// Whether it may be the id of an image.
    pub(crate) fn may_be_id(&self) -> bool {
        id_digits(&self.text).is_some()
    }

    /// Asks docker or podman what it means by the text.
    pub(crate) fn inspect(&self, shell: &Shell, engine: &str) -> Result<Option<Known>, CommandError> {
        let script = format!(
            r#"{engine} image inspect -f "{{{{.ID}}}} {{{{json .RepoTags}}}}" {}"#,
            quoted(&self.text)
        );
        let answer = match shell.ask(&script) {
            Err(CommandError::Failed(said))
                if ABSENT.iter().any(|words| said.to_lowercase().contains(words)) =>
            {
                return Ok(None);
            }
            answer => answer?,
        };
        let (id, names) = answer.trim().split_once(' ').unwrap_or_default();
        let names: Vec<String> = serde_json::from_str(names).unwrap_or_default();
        let hex = id.trim_start_matches("sha256:");
        if id_digits(&self.text).is_some_and(|digits| hex.starts_with(digits)) {
            return Ok(name_for_id(hex).map(|name| Known { name, reference: id.to_owned() }));
        }
        // podman completes a short name with any registry, and may have the image under several.
        let (whole, end) = (self.name.to_string(), format!("/{}", self.name));
        let fitting = names.into_iter().filter(|name| *name == whole || name.ends_with(&end));
        let reference = fitting.min_by_key(|name| name.starts_with("localhost/")).unwrap_or(whole);
        Ok(Some(Known { name: self.name.clone(), reference }))
    }
}

impl fmt::Display for Wanted {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.may_be_id() { formatter.write_str(&self.text) } else { self.name.fmt(formatter) }
    }
}

impl Known {
    pub(crate) fn is_local_name(&self) -> bool {
        self.reference.starts_with("localhost/")
    }
}

fn id_digits(text: &str) -> Option<&str> {
    let digits = text.trim_start_matches("sha256:");
    (digits.len() >= 12 && digits.bytes().all(|byte| byte.is_ascii_hexdigit())).then_some(digits)
}

/// The name for an image that is given without one. containerd keeps no others, and no tag of the user's moves.
fn name_for_id(hex: &str) -> Option<TaggedName> {
    TaggedName::parse(&format!("sent:{hex:.12}"))
}

/// An image with all its platforms.
pub struct ImageSource {
    /// The name that it gets in other engines.
    pub name: TaggedName,
    /// The engine or registry, for messages.
    pub origin: String,
    /// Whether it is a build of podman, whose short name does not stand for one of Docker Hub.
    pub(crate) is_local_name: bool,
    /// What the tag pointed to when it was found.
    pub(crate) manifest: Manifest,
    pub(crate) place: Place,
}

pub(crate) enum Place {
    Engine { handle: Handle, engine: Arc<Engine>, context: RequestContext },
    Registry { handle: Handle, registry: Arc<dyn CopyEndpoint>, repository: RepositoryName },
    Files(Arc<Bundle>),
    Remote(Box<RemoteImage>),
}

impl ImageSource {
    /// The image of a registry; `None` if it has none of this name.
    pub fn in_registry(
        handle: &Handle,
        name: &TaggedName,
        registry: Arc<dyn CopyEndpoint>,
    ) -> Result<Option<Self>, SourceError> {
        let Ok(repository) = RepositoryName::parse(&name.typed) else { return Ok(None) };
        let origin = registry.name().to_owned();
        Self::find(Place::Registry { handle: handle.clone(), registry, repository }, name, origin)
    }

    /// All images of an archive or an OCI layout.
    pub fn in_files(scratch: &Scratch, path: &Path) -> Result<Vec<Self>, Failure> {
        let disk: Arc<dyn Disk> = Arc::new(RealDisk);
        let bundle = Arc::new(Bundle::open(&disk, path, None, &scratch.files)?);
        let origin = path.display().to_string();
        let unreadable = |why: &str| Failure::failed(format!("cannot read the images in `{origin}`: {why}"));
        if let Some((image, why)) = bundle.unreadable.first() {
            return Err(unreadable(&format!("{image}: {why}")));
        }
        let is_image = |digest: &Digest| !bundle.subjects.contains_key(digest);
        let named = bundle.engine_names.iter().filter(|(_, digest)| is_image(digest));
        let mut names =
            Vec::from_iter(named.filter_map(|(name, digest)| Some((TaggedName::parse(name)?, digest))));
        for image in
            bundle.images.iter().filter(|image| image.repository.is_none() && is_image(&image.manifest))
        {
            names.extend(name_for_id(image.manifest.hex()).map(|name| (name, &image.manifest)));
        }
        let mut images = Vec::new();
        for (name, digest) in names {
            let place = Place::Files(bundle.clone());
            let manifest = place.manifest(&Reference::Digest(digest.clone()));
            let manifest = manifest.map_err(|error| unreadable(&error.to_string()))?;
            let manifest = manifest.ok_or_else(|| unreadable(&format!("it lacks the manifest of {name}")))?;
            images.push(Self { name, origin: origin.clone(), is_local_name: false, manifest, place });
        }
        if images.is_empty() { Err(unreadable("it has none with a tag")) } else { Ok(images) }
    }

    pub(crate) fn find(place: Place, name: &TaggedName, origin: String) -> Result<Option<Self>, SourceError> {
        let manifest = place.manifest(&Reference::Tag(name.tag.clone()))?;
        Ok(manifest.map(|manifest| Self {
            name: name.clone(),
            origin,
            is_local_name: false,
            manifest,
            place,
        }))
    }

    pub(crate) fn manifest(&self, reference: &Reference) -> Result<Option<Manifest>, Failure> {
        self.place.manifest(reference).map_err(|error| self.unreadable(error))
    }

    /// The image, if it is on another machine. Its layers must be fetched before they are opened.
    pub(crate) fn remote(&self) -> Option<&RemoteImage> {
        match &self.place {
            Place::Remote(remote) => Some(remote),
            _ => None,
        }
    }

    /// The bytes of a config or layer. The engine that loads them verifies them.
    pub(crate) fn open(&self, blob: &Descriptor) -> io::Result<Box<dyn Read>> {
        let missing = || io::Error::other(format!("{} no longer has the blob {}", self.origin, blob.digest));
        self.place.open(blob)?.ok_or_else(missing)
    }

    pub(crate) fn unreadable(&self, error: impl fmt::Display) -> Failure {
        Failure::failed(format!("cannot read {} from {}: {error}", self.name, self.origin))
    }
}

impl Place {
    fn manifest(&self, reference: &Reference) -> Result<Option<Manifest>, SourceError> {
        match (self, reference) {
            (Self::Engine { handle, engine, context }, _) => {
                handle.block_on(engine.manifest(context, reference))
            }
            (Self::Registry { handle, registry, repository }, _) => {
                handle.block_on(registry.manifest(repository, reference))
            }
            (Self::Files(bundle), Reference::Digest(digest)) => {
                let found =
                    bundle.manifest(digest).map_err(|error| SourceError::Refused(error.to_string()))?;
                Ok(found.map(|(bytes, parsed)| Manifest {
                    digest: digest.clone(),
                    media_type: parsed.media_type,
                    bytes,
                }))
            }
            (Self::Remote(remote), Reference::Digest(digest)) => Ok(remote.manifests.get(digest).cloned()),
            (Self::Files(_) | Self::Remote(_), _) => Ok(None),
        }
    }

    fn open(&self, blob: &Descriptor) -> io::Result<Option<Box<dyn Read>>> {
        let (handle, parts) = match self {
            Self::Remote(remote) => return remote.open(&blob.digest),
            Self::Files(bundle) => return Ok(bundle.blob(&blob.digest)?.map(|file| reader(file.pieces(0)))),
            Self::Engine { handle, engine, context } => {
                (handle, handle.block_on(engine.blob(context, &blob.digest)).map(|found| parts_of(found?)))
            }
            Self::Registry { handle, registry, repository } => {
                (handle, handle.block_on(registry.read_blob(repository, &blob.digest, 0..blob.size)))
            }
        };
        let Some(mut parts) = parts.map_err(io::Error::other)? else { return Ok(None) };
        let handle = handle.clone();
        Ok(Some(reader(std::iter::from_fn(move || {
            Some(handle.block_on(parts.next())?.map_err(io::Error::other))
        }))))
    }
}

fn parts_of(blob: SourceBlob) -> Option<BlobStream> {
    let SourceBlob::InPlace(blob) = blob else { return None };
    let parts = stream::try_unfold((blob, 0), |(blob, offset)| async move {
        if offset >= blob.size {
            return Ok(None);
        }
        let part =
            blob.read(offset, usize::MAX).await.map_err(|error| SourceError::Damaged(error.to_string()))?;
        let next = offset + part.len() as u64;
        Ok((!part.is_empty()).then_some((part, (blob, next))))
    });
    Some(parts.boxed())
}

fn reader(parts: impl Iterator<Item = io::Result<Bytes>> + 'static) -> Box<dyn Read> {
    // A stream that has ended must not be polled again.
    Box::new(PartReader { parts: parts.fuse(), rest: Bytes::new() })
}

struct PartReader<P> {
    parts: P,
    rest: Bytes,
}

impl<P: Iterator<Item = io::Result<Bytes>>> Read for PartReader<P> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.rest.is_empty() {
            let Some(part) = self.parts.next() else { return Ok(0) };
            self.rest = part?;
        }
        let length = buffer.len().min(self.rest.len());
        self.rest.copy_to_slice(&mut buffer[..length]);
        Ok(length)
    }
}
