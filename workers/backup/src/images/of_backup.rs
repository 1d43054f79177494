//! One repository of a backup, as images that can be imported.

use std::collections::BTreeSet;
use std::io;
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use dockless_meta::snapshot::line::Line;
use dockless_oci::{Digest, Reference, RepositoryName};
use dockless_runtime::Disk;

use super::bundle::{Bundle, Image};
use super::files::Files;
use crate::backup::Origin;
use crate::error::Error;

fn blob_file(digest: &Digest) -> String {
    dockless_store::blob_path(Path::new("store"), digest).display().to_string()
}

impl Bundle {
    /// The tags of a repository in a state of a backup, and its manifests that are not part of another one.
    pub fn of_backup(
        disk: &Arc<dyn Disk>,
        origin: &Origin,
        repository: &RepositoryName,
    ) -> Result<Self, Error> {
        let files = Files::Directory { disk: disk.clone(), root: origin.data().to_owned() };
        let mut bundle = Self::new(files, "backup", blob_file);
        let image = |reference, manifest, pushed_ms| Image {
            repository: Some(repository.clone()),
            reference: Some(reference),
            manifest,
            pushed_ms,
        };
        let mut manifests = BTreeSet::new();
        let read_names = origin.read_lines(&mut |line| {
            match line {
                Line::Manifest(manifest) if manifest.repository == *repository => {
                    manifests.insert(manifest.digest);
                }
                Line::Tag(tag) if tag.repository == *repository => {
                    bundle.images.push(image(Reference::Tag(tag.tag), tag.digest, tag.since_ms));
                }
                _ => {}
            }
            Ok(ControlFlow::Continue(()))
        });
        read_names.map_err(|error| Error::failed(error.to_string()))?;
        // The contents of all repositories come before their names.
        let read_contents = origin.read_lines(&mut |line| {
            if let Line::Content(content) = line
                && manifests.contains(&content.digest)
            {
                let bytes = Bytes::copy_from_slice(&content.bytes().map_err(io::Error::other)?);
                bundle.made.insert(content.digest, bytes);
            }
            Ok(ControlFlow::Continue(()))
        });
        read_contents.map_err(|error| Error::failed(error.to_string()))?;

        let mut reached = BTreeSet::from_iter(bundle.images.iter().map(|image| image.manifest.clone()));
        for digest in &manifests {
            if let Ok(Some((_, parsed))) = bundle.manifest(digest) {
                reached.extend(parsed.facts.references.into_iter().map(|part| part.digest));
            }
        }
        for digest in manifests.difference(&reached) {
            bundle.images.push(image(Reference::Digest(digest.clone()), digest.clone(), None));
        }
        Ok(bundle)
    }
}
