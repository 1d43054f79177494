//! Fetches images from upstream registries before clients ask for them.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use dockless_access::{Pattern, PatternError};
use dockless_contents::{Contents, Doubt, Reader, TagUse, part_name};
use dockless_fetch::{Fetcher, RequestContext};
use dockless_local::{Error, Manifest, signature_tags};
use dockless_oci::manifest::{ParsedManifest, ReferenceKind};
use dockless_oci::{Digest, ImageWalk, Index, IndexEntry, Platform, Reference, RepositoryName, Tag};
use dockless_runtime::{BoxFuture, timeout};
use futures_util::stream::{self, StreamExt as _, TryStreamExt as _};

use crate::policy::TrustPolicy;

/// The number of repositories that are read from the metadata store at once.
const REPOSITORIES_AT_ONCE: usize = 1_000;

/// The number of blobs of an image that are fetched concurrently. Clients use the same number.
const AT_ONCE: usize = 3;

/// Which parts of an image to fetch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Selection {
    /// Platforms such as `linux/amd64` or `linux/arm64/v8`; the variant is optional. Empty means all.
    pub platforms: Vec<String>,
    /// Whether to fetch signatures and SBOMs: referrers, and cosign's tags.
    pub referrers: bool,
}

/// The result of the first step of a prefetch: the image's manifests have been fetched, and its blobs are listed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImagePlan {
    /// Its repository on this node.
    pub repository: RepositoryName,
    /// The manifest that the tag points to.
    pub digest: Digest,
    /// Its blobs, each once.
    pub blobs: Vec<PlannedBlob>,
    /// Problems that fetching the blobs will not solve, such as a missing platform. Each entry is one sentence.
    pub problems: Vec<String>,
}

/// A blob of an image.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlannedBlob {
    /// The blob.
    pub digest: Digest,
    /// Its size in bytes.
    pub size: u64,
    /// Whether this node has it already.
    pub here: bool,
}

/// The progress of a blob.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PrefetchProgress {
    /// Bytes that were received.
    pub received: u64,
    /// Whether it is complete and verified.
    pub done: bool,
}

impl Selection {
    /// Whether an entry of an index is a selected platform, or the attestation of one.
    fn wants(&self, index: &Index, digest: &Digest) -> bool {
        let entry_of = |digest: &Digest| index.manifests.iter().find(|entry| entry.digest == *digest);
        let entry = entry_of(digest);
        let attested = entry.and_then(IndexEntry::attested).and_then(|image| entry_of(&image));
        let platform = attested.or(entry).and_then(|entry| entry.platform.as_ref());
        self.platforms.is_empty() || self.platforms.iter().any(|wanted| may_be(platform, wanted))
    }

    /// The selected platforms that an index does not list.
    fn absent_from<'a>(&'a self, index: &'a Index) -> impl Iterator<Item = &'a String> {
        let is_listed =
            move |wanted: &str| index.manifests.iter().any(|entry| may_be(entry.platform.as_ref(), wanted));
        self.platforms.iter().filter(move |wanted| !index.manifests.is_empty() && !is_listed(wanted))
    }
}

/// Whether an entry of an index is for the platform `wanted`, or does not state one.
#[must_use]
pub fn may_be(platform: Option<&Platform>, wanted: &str) -> bool {
    let Some(Platform { os, architecture, variant, .. }) = platform else { return true };
    let short = format!("{os}/{architecture}");
    wanted == short || variant.as_ref().is_some_and(|variant| wanted == format!("{short}/{variant}"))
}

/// The state of a walk over the manifests of an image, with the blobs and problems found so far.
struct Found {
    walk: ImageWalk,
    /// The names of the entries of indexes, for messages.
    entries: HashMap<Digest, String>,
    /// The index entries that are attestations. Docker 29 also pulls their referrers.
    attestations: BTreeSet<Digest>,
    blobs: Vec<PlannedBlob>,
    problems: Vec<String>,
}

/// Fetches images before clients ask for them.
pub struct Prefetcher {
    pub(crate) fetcher: Arc<Fetcher>,
    pub(crate) reader: Arc<Reader>,
    pub(crate) contents: Arc<Contents>,
    pub(crate) policy: Arc<TrustPolicy>,
}

impl Prefetcher {
    /// Fetches a manifest from the first repository that has it. `meant` lists the repositories that the requested name
    /// may mean, the most likely first.
    async fn find_first(
        &self,
        meant: Vec<RequestContext>,
        reference: &Reference,
    ) -> Result<(RequestContext, Manifest, Option<Doubt>), Error> {
        for context in meant {
            match self.look_up(&context, reference).await {
                Ok((manifest, doubt)) => return Ok((context, manifest, doubt)),
                Err(Error::ManifestUnknown) => {}
                Err(error) => return Err(error),
            }
        }
        Err(Error::ManifestUnknown)
    }

    /// Fetches the manifests of an image and lists its blobs.
    pub fn plan_image<'a>(
        &'a self,
        repository: &'a RepositoryName,
        reference: &'a Reference,
        selection: &'a Selection,
    ) -> BoxFuture<'a, Result<ImagePlan, Error>> {
        Box::pin(async move {
            let meant = self.reader.meant(&RequestContext::by_owner(repository), Some(reference)).await?;
            let (context, manifest, doubt) = self.find_first(meant, reference).await?;
            let mut found = Found {
                walk: ImageWalk::new(manifest.digest.clone()),
                entries: HashMap::new(),
                attestations: BTreeSet::new(),
                blobs: Vec::new(),
                problems: Vec::new(),
            };
            found.problems.extend(doubt.map(|doubt| match doubt {
                Doubt::Upstream => {
                    "its registry does not answer or deliver, so the cached tag may be outdated".to_owned()
                }
                doubt => doubt.describe().to_owned(),
            }));
            let index: Index = serde_json::from_slice(&manifest.bytes).unwrap_or_default();
            found
                .problems
                .extend(selection.absent_from(&index).map(|absent| format!("it has no platform {absent}")));
            while let Some(digest) = found.walk.next() {
                // A failure to fetch an entry of an index is only noted as a problem. Any other failure ends the plan.
                let entry = found.entries.remove(&digest);
                match (self.plan_manifest(&context, digest, selection, &mut found).await, entry) {
                    (Err(error), Some(name)) => found.problems.push(format!("cannot fetch {name}: {error}")),
                    (planned, _) => planned?,
                }
            }
            let Found { walk, blobs, mut problems, .. } = found;
            if let Err(error) = walk.check() {
                problems.push(error.to_string());
            }
            Ok(ImagePlan { repository: context.repository, digest: manifest.digest, blobs, problems })
        })
    }

    async fn fetch_manifest(&self, context: &RequestContext, reference: &Reference) -> Result<Digest, Error> {
        Ok(self.look_up(context, reference).await?.0.digest)
    }

    async fn look_up(
        &self,
        context: &RequestContext,
        reference: &Reference,
    ) -> Result<(Manifest, Option<Doubt>), Error> {
        let read = |_| self.use_manifest(context, reference);
        self.contents.lookup(&context.repository, reference, TagUse::Prefetch, read).await?.found()
    }

    async fn use_manifest(&self, context: &RequestContext, reference: &Reference) -> Result<Manifest, Error> {
        self.reader.use_manifest(&RequestContext { is_prefetch: true, ..context.clone() }, reference).await
    }

    /// Fetches a manifest, and adds its blobs to `found`. Also queues the index entries and referrers that are needed.
    async fn plan_manifest(
        &self,
        context: &RequestContext,
        digest: Digest,
        selection: &Selection,
        found: &mut Found,
    ) -> Result<(), Error> {
        let repository = &context.repository;
        let manifest = self.use_manifest(context, &Reference::Digest(digest.clone())).await?;
        let parsed = ParsedManifest::parse(&manifest.bytes, Some(&manifest.media_type))
            .map_err(|error| Error::ManifestInvalid(error.to_string()))?;
        let index: Index = serde_json::from_slice(&manifest.bytes).unwrap_or_default();
        for part in parsed.facts.references.into_iter().filter(|part| !part.foreign) {
            if part.kind == ReferenceKind::Manifest {
                if selection.wants(&index, &part.digest) && found.walk.add(&part.digest) {
                    found.entries.insert(part.digest.clone(), part_name(&index, &part.digest));
                }
            } else if found.blobs.iter().all(|blob| blob.digest != part.digest) {
                let here = self.fetcher.local.view()?.blob(repository, &part.digest)?.is_some();
                found.blobs.push(PlannedBlob { digest: part.digest, size: part.size, here });
            }
        }
        let needs_signatures = self.policy.policy_rules(repository).iter().any(|rule| !rule.trust.is_empty());
        let attestations = index.manifests.iter().filter(|entry| entry.attested().is_some());
        found.attestations.extend(attestations.map(|entry| entry.digest.clone()));
        let with_signatures = selection.referrers || needs_signatures;
        if with_signatures || found.attestations.contains(&digest) {
            self.reader.gather_referrers(repository, &digest).await?;
            for referrer in self.reader.referrers(repository, &digest, &[], None)?.descriptors {
                found.walk.add(&referrer.digest);
            }
        }
        if with_signatures {
            for tag in signature_tags(&digest) {
                match self.fetch_manifest(context, &Reference::Tag(tag)).await {
                    Err(Error::ManifestUnknown) => {}
                    signature => {
                        found.walk.add(&signature?);
                    }
                }
            }
        }
        Ok(())
    }

    /// Fetches a blob of an image and waits for up to `limit`. After a timeout, the transfer continues in the
    /// background for a while; call this method again to keep waiting.
    pub fn fetch_blob<'a>(
        &'a self,
        repository: &'a RepositoryName,
        digest: &'a Digest,
        limit: Duration,
    ) -> BoxFuture<'a, Result<PrefetchProgress, Error>> {
        Box::pin(async move {
            if let Some(received) = self.fetcher.local.view()?.blob(repository, digest)? {
                return Ok(PrefetchProgress { received, done: true });
            }
            let context = RequestContext::by_owner(repository);
            let copy = self.fetcher.copy(&context, digest);
            match timeout(&*self.fetcher.local.runtime.clock, limit, copy).await {
                Ok(size) => Ok(PrefetchProgress { received: size?, done: true }),
                Err(_) => {
                    let received = self.fetcher.downloads.received(repository, digest);
                    Ok(PrefetchProgress { received, done: false })
                }
            }
        })
    }
}

/// A pattern for images, such as `docker.io/library/alpine:3.*`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImagePattern {
    /// The pattern for repositories.
    pub repositories: Pattern,
    /// The pattern for tags.
    pub tags: Pattern,
}

/// The error for a text that is not a valid [`ImagePattern`].
#[derive(Debug, thiserror::Error)]
#[error("`{text}`: {source}")]
pub struct ImagePatternError {
    text: String,
    source: PatternError,
}

impl std::str::FromStr for ImagePattern {
    type Err = ImagePatternError;

    /// Parses `REPOSITORY[:TAG]`; the default tag is `latest`.
    fn from_str(text: &str) -> Result<Self, ImagePatternError> {
        let (repositories, tags) = text.split_once(':').unwrap_or((text, "latest"));
        let invalid = |source| ImagePatternError { text: text.to_owned(), source };
        Ok(Self {
            repositories: Pattern::parse(repositories).map_err(invalid)?,
            tags: Pattern::parse_tags(tags).map_err(invalid)?,
        })
    }
}

/// The images that match a pattern.
#[derive(Debug, Default)]
pub struct Matches {
    /// The images that were found, sorted.
    pub images: Vec<(RepositoryName, Tag)>,
    /// One error message for each repository list or tag list that could not be read. Those lists may contain more
    /// matching images.
    pub unlisted: Vec<String>,
}

impl Prefetcher {
    /// The images of upstream registries that match a pattern.
    ///
    /// Searches the repositories in the upstream's catalog (docker.io has none), and the repositories that this node
    /// has cached.
    pub fn matching_images<'a>(&'a self, pattern: &'a ImagePattern) -> BoxFuture<'a, Result<Matches, Error>> {
        Box::pin(async move {
            let ImagePattern { repositories, tags } = pattern;
            let mut found = Matches::default();
            // A pattern without wildcards parses as a name, and needs no listing. The same holds for the tag below.
            let names = match RepositoryName::parse(repositories.as_str()) {
                Ok(name) => BTreeSet::from([name]),
                Err(_) => self.matching_repositories(repositories, &mut found.unlisted).await?,
            };
            for name in names {
                let context =
                    self.reader.meant(&RequestContext::by_owner(&name), None).await?.into_iter().next();
                let context = context.ok_or(Error::NameUnknown)?;
                if let Ok(tag) = Tag::parse(tags.as_str()) {
                    found.images.push((context.repository, tag));
                    continue;
                }
                match self.fetcher.lists.tags(&context).await {
                    Ok(known) => {
                        let wanted = known.into_iter().filter(|tag| tags.matches(tag.as_str()));
                        found.images.extend(wanted.map(|tag| (context.repository.clone(), tag)));
                    }
                    // Ignore an unknown repository, because catalogs also list repositories whose tags were all
                    // deleted.
                    Err(Error::NameUnknown) => {}
                    Err(error) => found.unlisted.push(format!("cannot list the tags of {name}: {error}")),
                }
            }
            found.images.sort_unstable();
            found.images.dedup();
            Ok(found)
        })
    }

    async fn matching_repositories(
        &self,
        pattern: &Pattern,
        unlisted: &mut Vec<String>,
    ) -> Result<BTreeSet<RepositoryName>, Error> {
        let prefix = pattern.literal_prefix();
        let mut names = BTreeSet::new();
        let is_wanted =
            |name: &RepositoryName| pattern.matches(name.as_str()) && self.fetcher.sources.is_mirrored(name);
        for (upstream, catalog) in self.fetcher.lists.catalogs(prefix).await {
            match catalog {
                Ok(catalog) => names.extend(catalog.into_iter().filter(is_wanted)),
                Err(error) => unlisted.push(format!("cannot list the repositories of {upstream}: {error}")),
            }
        }
        // Add the cached repositories. The listing starts just before the prefix, because the prefix may itself be a
        // repository name.
        let mut after = Some(prefix[..prefix.len().saturating_sub(1)].to_owned());
        while let Some(last) = after {
            let page = self.fetcher.local.view()?.repositories(Some(&last), REPOSITORIES_AT_ONCE)?;
            let may_continue = |name: &String| name.as_str() < prefix || name.starts_with(prefix);
            after = page.last().map(ToString::to_string).filter(may_continue);
            names.extend(page.into_iter().filter(is_wanted));
        }
        Ok(names)
    }

    /// Fetches an image with its blobs; returns the number of received bytes.
    ///
    /// If there are [`ImagePlan::problems`], fetches everything else and then fails with [`Error::Unavailable`].
    pub fn prefetch<'a>(
        &'a self,
        repository: &'a RepositoryName,
        reference: &'a Reference,
        selection: &'a Selection,
    ) -> BoxFuture<'a, Result<u64, Error>> {
        Box::pin(async move {
            let plan = self.plan_image(repository, reference, selection).await?;
            let context = RequestContext::by_owner(&plan.repository);
            let missing = plan.blobs.into_iter().filter(|blob| !blob.here);
            let fetch = missing.map(|blob| {
                let fetcher = self.fetcher.clone();
                let context = context.clone();
                async move { fetcher.copy(&context, &blob.digest).await }
            });
            let sizes: Vec<u64> = stream::iter(fetch).buffer_unordered(AT_ONCE).try_collect().await?;
            if plan.problems.is_empty() {
                Ok(sizes.iter().sum())
            } else {
                Err(Error::Unavailable(plan.problems.join("; ")))
            }
        })
    }
}
