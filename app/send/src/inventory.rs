//! What the engine of another machine has of an image. A layer counts as held only if the engine will not read it.

use std::collections::BTreeSet;

use dockless_config::failure::Failure;
use dockless_engines::TaggedName;
use dockless_oci::layout::blob_path;
use dockless_oci::{Descriptor, Digest, ImageManifest, Index};
use serde::de::DeserializeOwned;

use crate::archive::HeldLayers;
use crate::codec::layer_type;
use crate::image::Image;
use crate::ssh::quoted;
use crate::store::is_same_repository;
use crate::target::Target;

/// The label with which containerd notes the diffID of a blob that it has unpacked.
const UNCOMPRESSED: &str = "containerd.io/uncompressed";

pub(crate) struct Inventory {
    pub(crate) held: HeldLayers,
    /// The name of the image that the new one replaces, or else of another one of its repository.
    pub(crate) predecessor: Option<String>,
}

/// An image of docker or podman.
struct Listed {
    id: String,
    diff_ids: Vec<Digest>,
    names: Vec<String>,
}

impl Inventory {
    pub(crate) fn take(target: &Target<'_>, image: &Image<'_>) -> Result<Self, Failure> {
        let name = &image.source.name;
        if let Some((_, names)) = &target.namespace {
            // containerd lists names in byte order, in which later versions tend to come last.
            return Ok(Self {
                held: blobs_of_containerd(target, image)?,
                predecessor: predecessor(name, names.iter().rev()),
            });
        }
        let listed = list(target, image)?;
        let predecessor = predecessor(name, listed.iter().flat_map(|image| &image.names));
        // A layer of these engines belongs to the layers below it.
        let shared = |other: &Listed| {
            other.diff_ids.iter().zip(&image.layers).take_while(|(id, layer)| **id == layer.diff_id).count()
        };
        let Some(closest) =
            listed.iter().rev().max_by_key(|other| shared(other)).filter(|other| shared(other) > 0)
        else {
            return Ok(Self { held: HeldLayers::new(), predecessor });
        };
        let (lower, upper) = image.layers.split_at(shared(closest));
        let blobs = match target.keeps_blobs {
            true => blobs_of_docker(target, image, closest).unwrap_or_default(),
            false => lower.iter().map(|layer| layer.blob.clone()).collect(),
        };
        let mut held: HeldLayers = lower.iter().map(|layer| layer.diff_id.clone()).zip(blobs).collect();
        held.retain(|diff_id, _| upper.iter().all(|layer| layer.diff_id != *diff_id));
        Ok(Self { held, predecessor })
    }
}

/// The first of `names` with the same tag, or else with the same repository.
fn predecessor<'a>(name: &TaggedName, names: impl Iterator<Item = &'a String>) -> Option<String> {
    let parsed = names.filter_map(|text| Some((text, TaggedName::parse(text)?)));
    let related = parsed.filter(|(_, other)| is_same_repository(name, other));
    related.min_by_key(|(_, other)| other.tag != name.tag).map(|(text, _)| text.clone())
}

/// The images with the same lowest layer or a similar name, the newest first.
fn list(target: &Target<'_>, image: &Image<'_>) -> Result<Vec<Listed>, Failure> {
    let (engine, name) = (&target.program, &image.source.name);
    let lowest = image.layers.first().map_or_else(|| image.id(), |layer| layer.diff_id.clone());
    let repository = quoted(&format!("{}:", name.complete.rsplit('/').next().unwrap_or_default()));
    let format = "{{.ID}} {{json .RootFS.Layers}} {{json .RepoTags}}";
    // An image may be removed between both commands.
    let script = format!(
        r#"ids=$({engine} image ls -aq --no-trunc) || exit 1; echo "$ids" | uniq | xargs {engine} image inspect -f "{format}" 2>/dev/null | grep -F -e {lowest} -e {repository}; true"#
    );
    let answer = target.shell.run(&script).map_err(|error| error.failure("cannot list its images"))?;
    let parse = |line: &str| {
        let mut words = line.splitn(3, ' ');
        let (id, diff_ids) =
            (words.next()?.to_owned(), serde_json::from_str(words.next()?).unwrap_or_default());
        Some(Listed { id, diff_ids, names: serde_json::from_str(words.next()?).unwrap_or_default() })
    };
    Ok(answer.lines().filter_map(parse).collect())
}

/// Reads a small blob of an image in docker's containerd image store. docker shows it only in an export of the whole
/// image, so its containerd is asked first, if this user may.
fn read_from_docker(target: &Target<'_>, image_id: &str, digest: &Digest) -> Option<String> {
    let engine = &target.program;
    let locate = r#"info -f "{{.Containerd.Address}} {{.Containerd.Namespaces.Containers}}""#;
    let direct = format!(
        r#"set -- $({engine} {locate} 2>/dev/null); [ -w "$1" ] && ctr -a "$1" -n "$2" content get {digest} 2>/dev/null"#
    );
    let exported = format!("{} | tar -xOf - {}", target.export_command(image_id), blob_path(digest));
    target.shell.run(&format!("{direct} || {exported}")).ok()
}

/// The layers of an image in docker's containerd image store.
fn blobs_of_docker(target: &Target<'_>, image: &Image<'_>, other: &Listed) -> Option<Vec<Descriptor>> {
    fn parsed<T: DeserializeOwned>(text: &str) -> Option<T> {
        serde_json::from_str(text).ok()
    }
    let read = |digest: &Digest| read_from_docker(target, &other.id, digest);
    let root = read(&Digest::parse(&other.id).ok()?)?;
    let manifest: ImageManifest = parsed(&root).or_else(|| {
        let index: Index = parsed(&root)?;
        // The diffIDs are those of the platform that docker runs.
        let fits = |entry: &&dockless_oci::IndexEntry| {
            entry
                .platform
                .as_ref()
                .is_some_and(|own| own.os == "linux" && own.architecture == target.platform.architecture)
        };
        let [entry] = index.manifests.iter().filter(fits).collect::<Vec<_>>()[..] else { return None };
        parsed(&read(&entry.digest)?)
    })?;
    let is_native = image.platform.architecture == target.platform.architecture;
    (is_native && manifest.layers.len() == other.diff_ids.len()).then_some(manifest.layers)
}

/// The blobs in containerd's content store that are layers of an image, however they are compressed.
fn blobs_of_containerd(target: &Target<'_>, image: &Image<'_>) -> Result<HeldLayers, Failure> {
    let run =
        |script: &str| target.shell.run(script).map_err(|error| error.failure("cannot list its layers"));
    let (engine, mut held) = (&target.program, HeldLayers::new());
    let filters = image.layers.iter().flat_map(|layer| {
        let (own, plain) = (&layer.blob.digest, &layer.diff_id);
        [format!("digest=={own}"), format!("digest=={plain}"), format!(r#"labels."{UNCOMPRESSED}"=={plain}"#)]
    });
    let filters = Vec::from_iter(BTreeSet::from_iter(filters).iter().map(|filter| quoted(filter)));
    let listed = if filters.is_empty() {
        String::new()
    } else {
        run(&format!("{engine} content ls {}", filters.join(" ")))?
    };
    for layer in &image.layers {
        let rows = listed.lines().filter(|row| {
            row.starts_with(layer.diff_id.as_str())
                || row.contains(&format!("{UNCOMPRESSED}={}", layer.diff_id))
        });
        let other = rows.filter_map(|row| Digest::parse(row.split_whitespace().next()?).ok()).next();
        if listed.lines().any(|row| row.starts_with(layer.blob.digest.as_str())) {
            held.insert(layer.diff_id.clone(), layer.blob.clone());
        } else if let Some(digest) = other {
            // The list has only rounded sizes.
            let get = format!("{engine} content get {digest}");
            let answer = run(&format!("{get} | wc -c; {get} 2>/dev/null | od -An -tu1 -N4"))?;
            if let Some((size, kind)) = layer_type(&answer) {
                held.insert(layer.diff_id.clone(), Descriptor::new(kind, digest, size));
            }
        }
    }
    Ok(held)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_predecessor_has_the_same_tag_or_else_the_same_repository() {
        let find = |names: &[&str]| {
            let names = Vec::from_iter(names.iter().map(ToString::to_string));
            predecessor(&TaggedName::parse("app:2").unwrap(), names.iter())
        };
        assert_eq!(find(&["app:1", "docker.io/library/app:2"]).unwrap(), "docker.io/library/app:2");
        assert_eq!(find(&["web:2", "localhost/app:1", "app:0"]).unwrap(), "localhost/app:1");
        assert_eq!(find(&["team/app:2", "<none>:<none>"]), None);
    }
}
