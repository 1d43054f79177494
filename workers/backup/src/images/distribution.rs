//! The storage directory of CNCF distribution (`registry:2`, `registry:3`), in which files named `link` contain
//! digests.

use std::collections::HashSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dockless_oci::distribution::{
    Folder, LINK_BYTES_MAX, ROOT, blob_path, parse_link, revisions_folder, tag_link, tags_folder,
};
use dockless_oci::{Digest, Reference, RepositoryName, Tag};
use dockless_runtime::Disk;

use super::bundle::{Bundle, Image};
use super::files::Files;

/// Finds the directory with `repositories`, if `path` is a storage directory or a part of it.
pub fn find(disk: &Arc<dyn Disk>, path: &Path) -> io::Result<Option<PathBuf>> {
    for below in [ROOT, "registry/v2", "v2", ""] {
        let root = path.join(below);
        let has = |name: &str| disk.stat(&root.join(name)).is_ok_and(|stat| stat.is_dir);
        if has("repositories") && has("blobs") {
            return Ok(Some(root));
        }
    }
    Ok(None)
}

/// Reads the names of all images: tags, and manifests without a tag.
pub(super) fn read(files: Files) -> Bundle {
    let mut bundle = Bundle::new(files, "storage of a registry", blob_path);
    // This registry never changes existing files, but replaces them.
    bundle.is_shareable = true;
    let mut folders = vec![String::new()];
    while let Some(folder) = folders.pop() {
        for name in list(&mut bundle, &format!("repositories{folder}")) {
            match Folder::named(&name) {
                Folder::Manifests => {
                    let name = folder.trim_start_matches('/');
                    match RepositoryName::parse(name) {
                        Ok(repository) => add_repository(&mut bundle, &repository),
                        Err(error) => bundle.unreadable.push((name.to_owned(), error.to_string())),
                    }
                }
                Folder::Component => folders.push(format!("{folder}/{name}")),
                Folder::Other => {}
            }
        }
    }
    bundle.images.sort_by(|a, b| a.repository.cmp(&b.repository));
    bundle
}

fn add_repository(bundle: &mut Bundle, repository: &RepositoryName) {
    let mut tagged = HashSet::new();
    let image = |reference, manifest, pushed_ms| Image {
        repository: Some(repository.clone()),
        reference: Some(reference),
        manifest,
        pushed_ms,
    };
    for tag in list(bundle, &tags_folder(repository)) {
        let file = tag_link(repository, &tag);
        let name = format!("{repository}:{tag}");
        match (Tag::parse(&tag), link(bundle, &file)) {
            (Ok(tag), Ok(Some(manifest))) => {
                tagged.insert(manifest.clone());
                bundle.images.push(image(Reference::Tag(tag), manifest, bundle.modified_ms(&file)));
            }
            // The registry does not serve a tag without this link either.
            (_, Ok(None)) => {}
            (_, Err(error)) => bundle.unreadable.push((name, error.to_string())),
            (Err(error), _) => bundle.unreadable.push((name, error.to_string())),
        }
    }
    let revisions = revisions_folder(repository);
    for algorithm in list(bundle, &revisions) {
        for hex in list(bundle, &format!("{revisions}/{algorithm}")) {
            match link(bundle, &format!("{revisions}/{algorithm}/{hex}/link")) {
                Ok(Some(manifest)) if !tagged.contains(&manifest) => {
                    bundle.images.push(image(Reference::Digest(manifest.clone()), manifest, None));
                }
                // The directory of a deleted manifest still exists, but without a link.
                Ok(_) => {}
                Err(error) => {
                    bundle.unreadable.push((format!("{repository}@{algorithm}:{hex}"), error.to_string()))
                }
            }
        }
    }
}

/// The names in a directory. One that cannot be read is noted and counts as empty.
fn list(bundle: &mut Bundle, folder: &str) -> Vec<String> {
    bundle.list(folder).unwrap_or_else(|error| {
        bundle.unreadable.push((folder.to_owned(), error.to_string()));
        Vec::new()
    })
}

fn link(bundle: &Bundle, name: &str) -> io::Result<Option<Digest>> {
    let Some(part) = bundle.file(name)? else { return Ok(None) };
    parse_link(&part.whole(LINK_BYTES_MAX)?)
        .map(Some)
        .ok_or_else(|| io::Error::other(format!("`{name}` does not contain a digest")))
}
