//! Counts replicas in the tables and files of the members, without a request to them.

use std::collections::{BTreeMap, BTreeSet};

use dockless_meta::View;
use dockless_oci::{Reference, RepositoryName, Tag};
use dockless_testkit::{Image, Response};

use crate::Checked;
use crate::group::Group;
use crate::history::History;
use crate::observation::{Name, Scope, Seen, State};
use crate::plan::{Kind, TAGS};

/// What the storage members that run had at one moment.
pub(crate) struct Census {
    stores: BTreeMap<usize, Store>,
    /// Their copies are no replicas.
    caches: Vec<Store>,
    /// The replicas that each image should have.
    pub(crate) wanted: usize,
}

#[derive(Default)]
struct Store {
    /// The image of each tag.
    tags: BTreeMap<Name, usize>,
    /// The images of which it has the manifest and all blobs, by repository.
    whole: BTreeSet<(&'static str, usize)>,
}

impl Store {
    fn read(view: &View, files: &[String], images: &[Image], scope: &Scope) -> Self {
        let mut store = Self::default();
        for &repository in scope.images.keys() {
            let name = RepositoryName::parse(repository).unwrap();
            for tag in TAGS {
                let digest = view.tag(&name, &Tag::parse(tag).unwrap()).unwrap();
                let image = images.iter().position(|image| Some(&image.manifest.digest) == digest.as_ref());
                store.tags.extend(image.map(|image| (Name::Tag(repository, tag), image)));
            }
            for (number, image) in images.iter().enumerate() {
                let is_whole = view.manifest_head(&name, &image.manifest.digest).unwrap().is_some()
                    && image.blobs().all(|blob| {
                        view.blob(&name, &blob.digest).unwrap().is_some()
                            && files.iter().any(|file| file.contains(blob.digest.hex()))
                    });
                store.whole.extend(is_whole.then_some((repository, number)));
            }
        }
        store
    }
}

impl Census {
    pub(crate) fn take(group: &Group, images: &[Image], scope: &Scope) -> Self {
        let storage = Vec::from_iter(group.numbers().filter(|number| !group.setup.is_cache(*number)));
        let read = |number: &usize| {
            let host = group.host(*number);
            let files = group.bucket.as_ref().map_or_else(|| host.blobs(), crate::bucket::Bucket::blobs);
            Some((*number, Store::read(&host.view()?, &files, images, scope)))
        };
        let wanted = if group.setup.kind == Kind::Swarm { group.setup.copies } else { storage.len() };
        let caches = group.numbers().filter(|number| group.setup.is_cache(*number));
        let caches = caches.filter_map(|number| Some(read(&number)?.1)).collect();
        Self { stores: storage.iter().filter_map(read).collect(), caches, wanted }
    }

    /// The members that have a whole image.
    pub(crate) fn holders(&self, repository: &'static str, image: usize) -> impl Iterator<Item = usize> {
        self.stores
            .iter()
            .filter(move |(_, store)| store.whole.contains(&(repository, image)))
            .map(|(number, _)| *number)
    }

    /// Those of them on which the tag names it.
    pub(crate) fn replicas(&self, repository: &'static str, tag: &'static str, image: usize) -> Vec<usize> {
        let is_named =
            |number: &usize| self.stores[number].tags.get(&Name::Tag(repository, tag)) == Some(&image);
        self.holders(repository, image).filter(is_named).collect()
    }

    /// A tag whose certain image only one member has.
    pub(crate) fn image_on_one_disk(&self, history: &History) -> Option<String> {
        self.stores.values().flat_map(|store| &store.tags).find_map(|(name, image)| {
            let Name::Tag(repository, _) = *name else { return None };
            let holders = Vec::from_iter(self.holders(repository, *image));
            let is_certain = history.readable(None, *name) == [Seen::Image(*image)].into();
            (is_certain && holders.len() < 2).then(|| format!("{name:?} is only on {holders:?}"))
        })
    }

    /// Checks that the images in `state` had their replicas. A change that was not acknowledged may
    /// still take effect after the count.
    pub(crate) fn check(&self, state: &State, history: &History) -> Checked {
        for (name, seen) in state {
            if let (Name::Manifest(repository, image), Seen::Present) = (*name, *seen)
                && history.is_pinned(*name)
                && self.holders(repository, image).count() < self.wanted
            {
                return Err(format!(
                    "the status hides missing replicas: {name:?} is not on {} members",
                    self.wanted
                ));
            }
            if let (Name::Tag(repository, tag), Seen::Image(image)) = (*name, *seen) {
                let replicas = self.replicas(repository, tag, image);
                let came_later = history.is_undecided(*name, *seen)
                    && self
                        .stores
                        .values()
                        .chain(&self.caches)
                        .all(|store| store.tags.get(name) != Some(&image));
                if replicas.len() < self.wanted && !came_later {
                    return Err(format!(
                        "the status hides missing replicas: {name:?} is {seen:?} on {replicas:?}, not on {} members",
                        self.wanted
                    ));
                }
            }
        }
        Ok(())
    }
}

/// Checks that a majority of a cluster has the layers of a push that it has just acknowledged. Members also copy layers
/// in the background, so a later count or a lost disk would hardly ever reveal an early acknowledgement.
pub(crate) fn check_majority(group: &Group, image: &Image) -> Checked {
    if group.setup.kind != Kind::Cluster || group.bucket.is_some() {
        return Ok(());
    }
    let holders = Vec::from_iter(group.numbers().filter(|number| group.host(*number).has_files_of(image)));
    if holders.len() * 2 > group.numbers().count() {
        return Ok(());
    }
    Err(format!("a push is acknowledged too early: its layers are only on {holders:?}"))
}

/// Checks a push that the member `at` of a swarm has just acknowledged: two disks have its layers and its tag. One is
/// enough if the response says so, unless the member `is_connected` to another storage member.
pub(crate) fn check_second_copy(
    group: &Group,
    at: Option<usize>,
    (repository, tag, image): (&str, &str, &Image),
    response: &Response,
    is_connected: bool,
) -> Checked {
    let storage = group.numbers().filter(|number| !group.setup.is_cache(*number)).count();
    if group.setup.kind != Kind::Swarm || group.acknowledge == Some(1) || group.setup.copies.min(storage) < 2
    {
        return Ok(());
    }
    if response.header("dockless-unconfirmed").is_some() {
        if is_connected {
            return Err(
                "a push is acknowledged with one copy, although a storage member is connected".to_owned()
            );
        }
        return Ok(());
    }
    let repository = RepositoryName::parse(repository).unwrap();
    let name = Reference::parse(tag).unwrap();
    // `None` if the tables cannot be read, as those of a member that was just killed.
    let change = |number: usize| group.host(number).view()?.change(&repository, &name).ok();
    let pushed = at.and_then(change).flatten();
    // A later change may have replaced the image.
    let has_tag = |number: usize| {
        change(number).is_none_or(|known| {
            known.is_some_and(|known| {
                known.target.as_ref() == Some(&image.manifest.digest)
                    || pushed.as_ref().is_none_or(|pushed| known.stamp >= pushed.stamp)
            })
        })
    };
    let holders = Vec::from_iter(
        group.numbers().filter(|number| group.host(*number).has_files_of(image) && has_tag(*number)),
    );
    if holders.len() >= 2 {
        return Ok(());
    }
    Err(format!("a push is acknowledged too early: its tag and its layers are only on {holders:?}"))
}
