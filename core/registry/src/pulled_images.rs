//! Groups the requests of clients into pulls of whole images. A `Pull` is the record of a single request for a manifest
//! or blob.

use std::collections::BTreeSet;
use std::sync::Arc;

use dockless_access::Principal;
use dockless_contents::{ClientInfo, Pull, PulledContent};
use dockless_local::Error;
use dockless_oci::{Digest, RepositoryName, Tag};

use crate::registry::Registry;

/// The longest pause between two requests for the same image, in milliseconds: clients unpack layers in between.
const PAUSE_MS_MAX: u64 = 60_000;

/// A pull of one image by one client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PulledImage {
    /// When the first request began, in milliseconds since 1970.
    pub began_ms: u64,
    /// When the last response ended; `None` while one is being sent.
    pub ended_ms: Option<u64>,
    pub repository: RepositoryName,
    /// The first content that was pulled: the image's manifest, or a blob if the client had the manifest already.
    pub first: PulledContent,
    /// The digest of that first content.
    pub digest: Digest,
    /// Bytes that were sent.
    pub sent: u64,
    /// The bytes that this node did not have to download thanks to deltas: the sum of [`Pull::saved`].
    pub saved: u64,
    /// Where the bytes came from, as in [`Pull::from`]. The origin that supplied the most bytes comes first.
    pub from: Vec<Arc<str>>,
    /// The user.
    pub principal: Principal,
    /// The client program.
    pub client: ClientInfo,
}

impl Registry {
    /// Groups the recent requests that this node remembers into pulls of images, newest first. This reads the
    /// manifests, and so blocks for a few milliseconds.
    pub fn pulled_images(&self) -> Result<Vec<PulledImage>, Error> {
        let view = self.local.view()?;
        let references = |pull: &Pull| -> Result<Option<Vec<Digest>>, Error> {
            let facts = view.facts(&pull.repository, &pull.digest)?;
            Ok(facts.map(|facts| facts.references.into_iter().map(|reference| reference.digest).collect()))
        };
        let tag_of =
            |pull: &Pull| self.views.pulls.lookups.get(&(pull.repository.clone(), pull.digest.clone()));
        images(&self.pulls(), references, tag_of)
    }
}

/// The pull of an image, while its requests are being collected.
struct Gathered {
    image: PulledImage,
    /// The digests that are referenced by the manifests pulled so far. `None` if they are unknown, for example because
    /// one of the manifests is not on this node.
    references: Option<BTreeSet<Digest>>,
    has_blobs: bool,
    /// When the last response ended; `u64::MAX` while one is being sent.
    last_ms: u64,
    /// The number of sent bytes for each origin.
    bytes_from: Vec<(Arc<str>, u64)>,
}

/// Groups `pulls` (newest first) by image. `references` returns the digests that a pulled manifest references. `tag_of`
/// returns the tag by which the manifest was looked up earlier.
fn images(
    pulls: &[Pull],
    references: impl Fn(&Pull) -> Result<Option<Vec<Digest>>, Error>,
    tag_of: impl Fn(&Pull) -> Option<Tag>,
) -> Result<Vec<PulledImage>, Error> {
    let mut all: Vec<Gathered> = Vec::new();
    for pull in pulls.iter().rev() {
        let existing = all
            .iter()
            .rposition(|gathered| gathered.surely_has(pull))
            .or_else(|| all.iter().rposition(|gathered| gathered.may_have(pull)));
        let place = existing.unwrap_or_else(|| {
            all.push(Gathered::new(pull, &tag_of));
            all.len() - 1
        });
        let referenced =
            if pull.content == PulledContent::Blob { Some(Vec::new()) } else { references(pull)? };
        all[place].add(pull, referenced);
    }
    // The sort is stable, so reverse first: of two images that began in the same millisecond, the later comes first.
    all.reverse();
    all.sort_by_key(|gathered| std::cmp::Reverse(gathered.image.began_ms));
    Ok(all.into_iter().map(Gathered::finish).collect())
}

/// When the client sent the request.
fn began_ms(pull: &Pull) -> u64 {
    pull.at_ms.saturating_sub(u64::try_from(pull.took.as_millis()).unwrap_or(u64::MAX))
}

impl Gathered {
    fn new(pull: &Pull, tag_of: impl Fn(&Pull) -> Option<Tag>) -> Self {
        let first = match &pull.content {
            PulledContent::Manifest(None) => PulledContent::Manifest(tag_of(pull)),
            content => content.clone(),
        };
        let image = PulledImage {
            began_ms: began_ms(pull),
            ended_ms: None,
            repository: pull.repository.clone(),
            first,
            digest: pull.digest.clone(),
            sent: 0,
            saved: 0,
            from: Vec::new(),
            principal: pull.principal.clone(),
            client: pull.client.clone(),
        };
        // If the first request is for a blob, the other parts of the image are unknown.
        let references = (pull.content != PulledContent::Blob).then(BTreeSet::new);
        Self { image, references, has_blobs: false, last_ms: 0, bytes_from: Vec::new() }
    }

    /// Whether `pull` comes from the same client as this image's requests, for the same repository, and without a long
    /// pause.
    fn is_near(&self, pull: &Pull) -> bool {
        self.image.repository == pull.repository
            && self.image.client == pull.client
            && self.image.principal == pull.principal
            && began_ms(pull) <= self.last_ms.saturating_add(PAUSE_MS_MAX)
    }

    /// Whether a manifest of the image references the pulled content.
    fn surely_has(&self, pull: &Pull) -> bool {
        self.references.as_ref().is_some_and(|references| references.contains(&pull.digest))
            && self.is_near(pull)
    }

    /// Whether the pulled content may belong to the image: the manifest was requested again before any blob, or the
    /// contents of the image are unknown.
    fn may_have(&self, pull: &Pull) -> bool {
        let is_repeated = !self.has_blobs && self.image.digest == pull.digest;
        // If the image's parts are unknown, any blob may be one of them. A manifest may be one only until the first
        // blob is requested, because clients fetch manifests first.
        let has_unknown_parts =
            self.references.is_none() && (pull.content == PulledContent::Blob || !self.has_blobs);
        (is_repeated || has_unknown_parts) && self.is_near(pull)
    }

    fn add(&mut self, pull: &Pull, referenced: Option<Vec<Digest>>) {
        self.has_blobs |= pull.content == PulledContent::Blob;
        match (&mut self.references, referenced) {
            (Some(references), Some(more)) => references.extend(more),
            _ => self.references = None,
        }
        self.last_ms = self.last_ms.max(pull.ended_ms.unwrap_or(u64::MAX));
        self.image.sent += pull.sent;
        self.image.saved += pull.saved;
        match self.bytes_from.iter_mut().find(|(from, _)| *from == pull.from) {
            Some((_, bytes)) => *bytes += pull.sent,
            None => self.bytes_from.push((pull.from.clone(), pull.sent)),
        }
    }

    fn finish(mut self) -> PulledImage {
        self.bytes_from.sort_by_key(|(_, bytes)| std::cmp::Reverse(*bytes));
        let from = self.bytes_from.into_iter().map(|(from, _)| from).collect();
        let has_ended = self.last_ms < u64::MAX;
        PulledImage { ended_ms: has_ended.then_some(self.last_ms), from, ..self.image }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn digest(name: &str) -> Digest {
        Digest::sha256(name.as_bytes())
    }

    /// A pull that was requested at `at_ms` and took 10 ms; names that begin with `m` are manifests.
    fn pull(at_ms: u64, client: &str, name: &str) -> Pull {
        let manifest = name.starts_with('m');
        Pull {
            at_ms,
            repository: RepositoryName::parse("you/app").unwrap(),
            content: if manifest { PulledContent::Manifest(None) } else { PulledContent::Blob },
            digest: digest(name),
            bytes: 100,
            from: if manifest { "memory".into() } else { "store".into() },
            principal: Principal::Anonymous,
            took: Duration::ZERO,
            client: ClientInfo { address: None, agent: Some(client.into()) },
            sent: 100,
            saved: 0,
            ended_ms: Some(at_ms + 10),
        }
    }

    /// The client, first digest, bytes and duration of each image. `known` contains the manifests of this node.
    fn gathered(pulls: &[Pull], known: &[(&str, &[&str])]) -> Vec<(String, Digest, u64, Option<u64>)> {
        let newest_first: Vec<Pull> = pulls.iter().rev().cloned().collect();
        let references = |pull: &Pull| {
            let found = known.iter().find(|(manifest, _)| digest(manifest) == pull.digest);
            Ok(found.map(|(_, names)| names.iter().map(|name| digest(name)).collect()))
        };
        let images = images(&newest_first, references, |_| None).unwrap();
        let row = |image: PulledImage| {
            let lasted = image.ended_ms.map(|ended| ended - image.began_ms);
            (image.client.agent.unwrap().to_string(), image.digest, image.sent, lasted)
        };
        images.into_iter().map(row).collect()
    }

    #[test]
    fn an_index_its_platform_and_its_layers_are_one_image() {
        let known: [(&str, &[&str]); 2] =
            [("m-index", &["m-amd64", "m-arm"]), ("m-amd64", &["config", "layer"])];
        let names = ["m-index", "m-amd64", "config", "layer"];
        let pulls: Vec<_> = (0..).zip(names).map(|(at, name)| pull(at * 1000, "docker", name)).collect();
        let expected = vec![("docker".to_owned(), digest("m-index"), 400, Some(3010))];
        assert_eq!(gathered(&pulls, &known), expected);
        assert_eq!(gathered(&pulls, &[]), expected, "those of an engine too");
    }

    #[test]
    fn images_pulled_at_once_are_kept_apart() {
        let known: [(&str, &[&str]); 2] = [("m1", &["a", "base"]), ("m2", &["b", "base"])];
        let pulls = [
            pull(1, "docker", "m1"),
            pull(2, "podman", "m1"),
            pull(3, "docker", "m2"),
            pull(4, "docker", "a"),
            pull(5, "podman", "a"),
            pull(6, "docker", "b"),
        ];
        let image = |client: &str, name: &str| (client.to_owned(), digest(name), 200, Some(13));
        let expected = [image("docker", "m2"), image("podman", "m1"), image("docker", "m1")];
        assert_eq!(gathered(&pulls, &known), expected);
    }

    #[test]
    fn of_two_pulls_in_one_millisecond_the_later_comes_first() {
        let listed = gathered(&[pull(1, "earlier", "m1"), pull(1, "later", "m2")], &[]);
        assert_eq!([&listed[0].0, &listed[1].0], ["later", "earlier"]);
    }

    #[test]
    fn a_second_pull_of_the_same_image_is_listed_separately() {
        let known: [(&str, &[&str]); 1] = [("m", &["layer"])];
        let again = [pull(0, "x", "m"), pull(1, "x", "m"), pull(2, "x", "layer"), pull(500, "x", "m")];
        assert_eq!(gathered(&again, &known).len(), 2, "by tag, then by digest, is one");
        let later = [pull(0, "x", "m"), pull(11 + PAUSE_MS_MAX, "x", "layer")];
        assert_eq!(gathered(&later, &known).len(), 2);
    }

    #[test]
    fn an_image_that_is_being_sent_has_no_end() {
        let mut layer = pull(5, "x", "layer");
        layer.ended_ms = None;
        let pulls = [pull(0, "x", "m"), layer, pull(1 << 30, "x", "other")];
        let images = gathered(&pulls, &[("m", &["layer", "other"])]);
        assert_eq!(images, [("x".to_owned(), digest("m"), 300, None)]);
    }
}
