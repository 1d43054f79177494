//! The names of images in OCI image layouts.

use std::collections::{BTreeSet, HashMap};
use std::path::Path;
use std::str::FromStr as _;

use dockless_oci::descriptor::Descriptor;
use dockless_oci::layout::{CONTAINERD_NAME, CONTAINERD_SUBJECT, INDEX_FILE, Layout, REF_NAME, blob_path};
use dockless_oci::target::Target;
use dockless_oci::{Digest, Reference, RepositoryName};
use dockless_registry::public_name::is_host;
use dockless_registry::signature_subject;

use super::bundle::{Bundle, Image};
use super::files::Files;
use crate::error::Error;

/// The maximum size of `index.json`. Enough for a hundred thousand images.
pub(super) const INDEX_BYTES_MAX: usize = 64 << 20;

/// The annotation with the time at which a tag was pushed, in milliseconds since 1970.
const PUSHED_MS: &str = "dev.dockless.pushed-ms";

/// The annotation with the entries of an index that were left out on purpose, separated by commas. An export gives it to
/// every image, so it also tells that the name is exact.
const OMITTED: &str = "dev.dockless.omitted";

/// The annotation with the name of a signature or referrer in an archive. Engines would load one with a `ref.name` as an
/// image.
const ATTACHMENT_NAME: &str = "dev.dockless.name";

/// An image in a layout.
#[derive(Clone, Debug)]
pub struct NamedImage {
    /// Its name.
    pub target: Target,
    pub manifest: Descriptor,
    /// When its tag was pushed, in milliseconds since 1970.
    pub pushed_ms: Option<u64>,
    /// The manifests in its index that the files lack on purpose; `None` if that is unknown.
    pub omitted: Option<Vec<Digest>>,
    /// The manifest to which it belongs, if it is a signature or another referrer without a tag of an image.
    pub subject: Option<Digest>,
}

impl NamedImage {
    /// Whether engines should load it: it has a tag, and that is not the tag of a signature.
    pub fn is_for_engines(&self) -> bool {
        matches!(&self.target.reference, Some(Reference::Tag(tag)) if signature_subject(tag).is_none())
    }

    /// Its entry in `index.json`.
    pub(super) fn entry(&self, is_in_archive: bool) -> Descriptor {
        let (name, mut manifest) = (self.target.to_string(), self.manifest.clone());
        let annotations = manifest.annotations.get_or_insert_default();
        if self.is_for_engines() {
            let registry = match self.target.repository.as_str().split_once('/') {
                Some((first, _)) if is_host(first) && !first.contains('_') => "",
                Some(_) => "docker.io/",
                None => "docker.io/library/",
            };
            annotations.insert(CONTAINERD_NAME.to_owned(), format!("{registry}{name}"));
        }
        if let Some(omitted) = &self.omitted {
            annotations
                .insert(OMITTED.to_owned(), Vec::from_iter(omitted.iter().map(Digest::as_str)).join(","));
        }
        if let Some(pushed_ms) = self.pushed_ms {
            annotations.insert(PUSHED_MS.to_owned(), pushed_ms.to_string());
        }
        match &self.subject {
            Some(subject) if is_in_archive => {
                annotations.insert(CONTAINERD_SUBJECT.to_owned(), subject.to_string());
                annotations.insert(ATTACHMENT_NAME.to_owned(), name);
            }
            _ => drop(annotations.insert(REF_NAME.to_owned(), name)),
        }
        manifest
    }
}

/// Reads the images of a layout.
pub(super) fn read(files: Files, path: &Path) -> Result<Bundle, Error> {
    let broken =
        |why: String| Error::failed(format!("cannot read `index.json` of `{}`: {why}", path.display()));
    let mut bundle = Bundle::new(files, "OCI layout", blob_path);
    let index = bundle.file(INDEX_FILE).map_err(|error| broken(error.to_string()))?;
    let index = index.ok_or_else(|| broken("it does not exist".to_owned()))?;
    let index = index.whole(INDEX_BYTES_MAX).map_err(|error| broken(error.to_string()))?;
    let layout: Layout = serde_json::from_slice(&index).map_err(|error| broken(error.to_string()))?;
    let manifests = Vec::from_iter(layout.into_images());
    // Release 0.2.0 has no mark, but its names for containerd have the host twice.
    let is_earlier_export = manifests.iter().flatten().any(|manifest| {
        let name = manifest.annotations.as_ref().and_then(|annotations| annotations.get(CONTAINERD_NAME));
        name.is_some_and(|name| name.starts_with("docker.io/docker.io/"))
    });
    for (number, manifest) in (1..).zip(manifests) {
        let manifest = match manifest {
            Ok(manifest) => manifest,
            Err(error) => {
                bundle.unreadable.push((format!("entry {number} of `index.json`"), error.to_string()));
                continue;
            }
        };
        let annotation = |name| manifest.annotations.as_ref()?.get(name).map(String::as_str);
        let exact = annotation(REF_NAME).filter(|_| is_earlier_export || annotation(OMITTED).is_some());
        let exact = annotation(ATTACHMENT_NAME).or(exact);
        let (repository, reference) = match exact.and_then(|name| Target::from_str(name).ok()) {
            Some(target) => (Some(target.repository), target.reference),
            None => name(annotation(REF_NAME), annotation(CONTAINERD_NAME)),
        };
        if let Some(omitted) = annotation(OMITTED) {
            let known = bundle.omitted.entry(manifest.digest.clone()).or_default();
            known.extend(omitted.split(',').filter_map(|digest| Digest::parse(digest).ok()));
        }
        if let Some(subject) = annotation(CONTAINERD_SUBJECT).and_then(|digest| Digest::parse(digest).ok()) {
            bundle.subjects.insert(manifest.digest.clone(), subject);
        }
        let whole =
            annotation(CONTAINERD_NAME).or(annotation(REF_NAME).filter(|name| name.contains([':', '/'])));
        bundle.engine_names.extend(whole.map(|name| (name.to_owned(), manifest.digest.clone())));
        let pushed_ms = annotation(PUSHED_MS).and_then(|text| text.parse().ok());
        bundle.images.push(Image { repository, reference, manifest: manifest.digest, pushed_ms });
    }
    name_attachments(&mut bundle);
    Ok(bundle)
}

/// Puts each attestation and signature that docker has saved without a name into the repositories of its image.
fn name_attachments(bundle: &mut Bundle) {
    let mut repositories = HashMap::<Digest, BTreeSet<RepositoryName>>::new();
    let is_unnamed =
        |image: &Image| image.repository.is_none() && bundle.subjects.contains_key(&image.manifest);
    let (mut waiting, mut images): (Vec<_>, Vec<_>) = bundle.images.iter().cloned().partition(is_unnamed);
    if waiting.is_empty() {
        return;
    }
    for image in &images {
        // An unreadable manifest is reported when its image is imported.
        let parsed = bundle.manifest(&image.manifest).ok().flatten();
        let parts =
            parsed.into_iter().flat_map(|(_, parsed)| parsed.facts.references).map(|part| part.digest);
        for digest in parts.chain([image.manifest.clone()]) {
            repositories.entry(digest).or_default().extend(image.repository.clone());
        }
    }
    // A signature may belong to an attestation that comes after it.
    while let Some(at) =
        waiting.iter().position(|one| repositories.contains_key(&bundle.subjects[&one.manifest]))
    {
        let attachment = waiting.remove(at);
        let names = repositories[&bundle.subjects[&attachment.manifest]].clone();
        images
            .extend(names.iter().map(|name| Image { repository: Some(name.clone()), ..attachment.clone() }));
        repositories.insert(attachment.manifest.clone(), names.clone());
        if names.is_empty() {
            images.push(attachment);
        }
    }
    images.append(&mut waiting);
    bundle.images = images;
}

/// The name of an image. docker writes only the tag into `ref.name`.
fn name(ref_name: Option<&str>, whole: Option<&str>) -> (Option<RepositoryName>, Option<Reference>) {
    let has_repository = |name: &&str| name.contains([':', '/', '@']);
    let target = ref_name.filter(has_repository).or(whole).and_then(familiar);
    match target {
        Some(target) => (Some(target.repository), target.reference),
        None => (None, ref_name.and_then(|name| Reference::parse(name).ok())),
    }
}

/// Parses a full name as written by engines. Like for users, the host of Docker Hub is omitted.
pub(super) fn familiar(name: &str) -> Option<Target> {
    let name =
        name.strip_prefix("docker.io/").map_or(name, |name| name.strip_prefix("library/").unwrap_or(name));
    Target::from_str(name).ok()
}

#[cfg(test)]
mod tests {
    use dockless_oci::media_type;

    use super::*;

    fn read_name(ref_name: Option<&str>, whole: Option<&str>) -> String {
        let (repository, reference) = name(ref_name, whole);
        let text = |text: Option<&str>| text.unwrap_or("-").to_owned();
        format!(
            "{} {}",
            text(repository.as_ref().map(|name| name.as_str())),
            text(reference.as_ref().map(Reference::as_str))
        )
    }

    #[test]
    fn names_written_by_all_programs_are_parsed() {
        assert_eq!(read_name(Some("latest"), Some("docker.io/library/alpine:latest")), "alpine latest");
        assert_eq!(read_name(Some("1"), Some("docker.io/you/app:1")), "you/app 1");
        assert_eq!(read_name(Some("you/app:1"), None), "you/app 1");
        assert_eq!(read_name(None, Some("registry.lan:5000/you/app:1")), "you/app 1");
        assert_eq!(read_name(Some("1.2"), None), "- 1.2");
        assert_eq!(read_name(None, None), "- -");
    }

    #[test]
    fn an_image_of_the_same_name_is_replaced() {
        let mut layout = Layout::default();
        let named = |content: &[u8]| NamedImage {
            target: "you/app:1".parse().unwrap(),
            manifest: Descriptor::new(media_type::OCI_MANIFEST, Digest::sha256(content), 1),
            pushed_ms: None,
            omitted: None,
            subject: None,
        };
        layout.add(&named(b"old").entry(false));
        layout.add(&named(b"new").entry(false));
        let digests = Vec::from_iter(layout.into_images().map(|image| image.unwrap().digest));
        assert_eq!(digests, [Digest::sha256(b"new")]);
    }
}
