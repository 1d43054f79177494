//! Lists the tags that match a subscription.
//!
//! A site asks every few seconds, and little changes. So each repository has a *revision*, a hash of its tags and
//! manifests, and only a repository whose revision the site does not know is listed.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use dockless_meta::{ImageParts, LedgerError, View};
use dockless_oci::manifest::ReferenceKind;
use dockless_oci::{Digest, RepositoryName, Tag};
use dockless_registry::access::{Action, Caller, Namespace};
use dockless_registry::{Error, ImagePattern, Registry, scan, signature_subject, signature_tags};
use dockless_rest::caches::{Inventory, ListedImage, Listing};
use dockless_runtime::Runtime;

/// The number of tags in one subscription.
const TAGS_MAX: usize = 100_000;

/// The hexadecimal digits of a revision or fingerprint.
const HASH_DIGITS: usize = 32;

pub(super) fn hash(text: &str) -> String {
    Digest::sha256(text.as_bytes()).hex()[..HASH_DIGITS].to_owned()
}

/// What a node has of an image.
pub(super) struct ImageState {
    /// See [`ListedImage::fingerprint`].
    pub(super) fingerprint: String,
    /// Whether all its manifests and blobs are here.
    pub(super) is_whole: bool,
}

impl ImageState {
    /// Blocks.
    pub(super) fn read(
        view: &View,
        repository: &RepositoryName,
        image: &Digest,
    ) -> Result<Self, LedgerError> {
        let mut manifests = BTreeSet::new();
        let mut is_whole = true;
        let mut roots = vec![image.clone()];
        while let Some(root) = roots.pop() {
            let walked =
                view.walk_image(repository, &root, ImageParts::EntriesAndReferrers, |digest, facts| {
                    let Some(facts) = facts else {
                        is_whole = false;
                        return Ok(());
                    };
                    if !manifests.insert(digest.to_string()) {
                        return Ok(());
                    }
                    for part in facts.references.iter().filter(|part| part.kind == ReferenceKind::Blob) {
                        is_whole &= part.foreign || view.blob(repository, &part.digest)?.is_some();
                    }
                    for tag in signature_tags(&digest) {
                        roots.extend(view.tag(repository, &tag)?);
                    }
                    Ok::<_, LedgerError>(())
                })?;
            is_whole &= walked.is_ok();
        }
        Ok(Self { fingerprint: hash(&String::from_iter(manifests)), is_whole })
    }
}

/// The tags of a repository that match one of `patterns`. Signatures count as parts of their images. Blocks.
pub(super) fn matching_tags(
    view: &View,
    repository: &RepositoryName,
    patterns: &[ImagePattern],
) -> Result<Vec<(Tag, Digest)>, LedgerError> {
    let mut tags = all_tags(view, repository)?;
    tags.retain(|(tag, _)| {
        let matches = |pattern: &ImagePattern| {
            pattern.repositories.matches(repository.as_str()) && pattern.tags.matches(tag.as_str())
        };
        signature_subject(tag).is_none() && patterns.iter().any(matches)
    });
    Ok(tags)
}

fn all_tags(view: &View, repository: &RepositoryName) -> Result<Vec<(Tag, Digest)>, LedgerError> {
    let page = |after: Option<&(Tag, Digest)>, limit| {
        view.tags(repository, after.map(|(tag, _)| tag.as_str()), limit)
    };
    scan(page).collect()
}

/// Blocks.
fn revision(view: &View, repository: &RepositoryName) -> Result<String, LedgerError> {
    let mut text = String::new();
    // Writing to memory does not fail.
    for (tag, digest) in all_tags(view, repository)? {
        let _ = writeln!(text, "{tag} {digest}");
    }
    for manifest in scan(|after, limit| view.manifests(repository, after, limit)) {
        let _ = writeln!(text, "{}", manifest?);
    }
    Ok(hash(&text))
}

/// Blocks.
fn images(
    view: &View,
    repository: &RepositoryName,
    patterns: &[ImagePattern],
) -> Result<BTreeMap<Tag, ListedImage>, LedgerError> {
    let mut images = BTreeMap::new();
    for (tag, digest) in matching_tags(view, repository, patterns)? {
        let fingerprint = ImageState::read(view, repository, &digest)?.fingerprint;
        let tagged_ms = view.tagged_since(repository, &tag, &digest)?.unwrap_or(0);
        images.insert(tag, ListedImage { digest, fingerprint, tagged_ms });
    }
    Ok(images)
}

/// The registry of a server, as sites see it.
pub(super) struct Inventories {
    pub(super) runtime: Runtime,
    pub(super) registry: Registry,
}

impl Inventories {
    /// Without `known` revisions, only the version is returned.
    pub(super) async fn list(
        &self,
        patterns: &[ImagePattern],
        reader: &Caller,
        known: Option<&BTreeMap<RepositoryName, String>>,
    ) -> Result<Inventory, Error> {
        let mut inventory = Inventory { listed_ms: self.runtime.clock.unix_ms(), ..Inventory::default() };
        let (mut names, completeness) = self.registry.contents().repositories().await?.with_gap();
        inventory.problem = completeness.err().map(|error| error.to_string());
        names.retain(|name| is_matched(name, patterns) && reader.may(name, Action::Pull));
        let mut revisions = String::new();
        let mut tags = 0;
        for name in names {
            if let Err(error) = self.gather(&name).await {
                inventory.problem = Some(format!("{name}: {error}"));
            }
            let view = self.registry.stored().view()?;
            let wants_tags = known.is_some();
            let known_revision = known.and_then(|known| known.get(&name)).cloned();
            let (repository, patterns) = (name.clone(), patterns.to_vec());
            let read = move || -> Result<_, LedgerError> {
                let revision = revision(&view, &repository)?;
                let is_listed = wants_tags && known_revision.as_ref() != Some(&revision);
                let images = if is_listed { Some(images(&view, &repository, &patterns)?) } else { None };
                Ok((revision, images))
            };
            let (revision, images) = self.runtime.blocking("list subscribed tags", read).await??;
            let _ = writeln!(revisions, "{name} {revision}");
            tags += images.as_ref().map_or(0, BTreeMap::len);
            if tags > TAGS_MAX {
                return Err(Error::Denied(format!("more than {TAGS_MAX} tags match: narrow `agent.keep`")));
            }
            if wants_tags {
                inventory.repositories.insert(name, images.map(|tags| Listing { revision, tags }));
            }
        }
        inventory.version = hash(&revisions);
        Ok(inventory)
    }

    /// The matching tags that were set after `since_ms`, each as `REPOSITORY:TAG`.
    pub(super) async fn tagged_after(
        &self,
        patterns: &[ImagePattern],
        since_ms: u64,
    ) -> Result<Vec<String>, Error> {
        let contents = self.registry.contents();
        let (names, _) = contents.repositories().await?.complete()?;
        let mut found = Vec::new();
        for name in names.into_iter().filter(|name| is_matched(name, patterns)) {
            // Gets the latest tags of the other members.
            contents.repository(&name).await?.complete()?;
            let (view, patterns) = (self.registry.stored().view()?, patterns.to_vec());
            let read = move || -> Result<_, LedgerError> {
                let mut newer = Vec::new();
                for (tag, digest) in matching_tags(&view, &name, &patterns)? {
                    if view.tagged_since(&name, &tag, &digest)? >= Some(since_ms) {
                        newer.push(format!("{name}:{tag}"));
                    }
                }
                Ok(newer)
            };
            found.extend(self.runtime.blocking("list new tags", read).await??);
        }
        Ok(found)
    }

    /// Brings the tags and manifests of the other members into the ledger.
    async fn gather(&self, name: &RepositoryName) -> Result<(), Error> {
        let contents = self.registry.contents();
        contents.repository(name).await?.complete()?;
        contents.gather_manifests(name).await
    }
}

/// No cache stores buckets and volumes.
fn is_matched(name: &RepositoryName, patterns: &[ImagePattern]) -> bool {
    !Namespace::holds_data(name.as_str())
        && patterns.iter().any(|pattern| pattern.repositories.matches(name.as_str()))
}
