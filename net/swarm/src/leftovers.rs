//! Removes the copies that release 0.3.0 left under short names, and keeps members of that release from making more.
//!
//! A member of that release answered a request for `you/app` with the content of `docker.io/you/app`, even if that
//! content was private. The asking member stored it under `you/app` without a tag, and replicated it.
//!
//! A manifest of a repository is a *leftover* if all of this holds:
//! - no push of it is known, no tag keeps it, and no member serves the repository from its container engine;
//! - this node stored it after joining the swarm, so a push would have been recorded;
//! - a member has the same manifest under the full name. That is the proof.
//!
//! Each node drops only its own copies, and records no deletion. So the member that received a push always keeps it,
//! and a later push of the same manifest works. Without proof a copy stays, until it expires like any untagged image.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use dockless_meta::{ImageParts, Keeper, LedgerError, UnusedCause, View};
use dockless_oci::manifest::ReferenceKind;
use dockless_oci::{Digest, Reference, RepositoryName};
use dockless_peers::{Locator, PeerError, Peers, Request, Response, Sessions, compat};
use dockless_registry::{Error, RequestContext, UpstreamName, public_name};
use dockless_runtime::Lru;
use dockless_transport::Member;
use futures_util::future::join_all;

use crate::names::NameResolver;

/// A query parameter that makes release 0.3.0 take a repository name literally. That release does not expand short
/// names if `ns` is not a host name.
const LITERALLY: &str = "ns=literal";

/// How often the node looks for members that have connected, each of which may have a proof.
const CHECK_EVERY: Duration = Duration::from_secs(2);

/// The minimum time between two searches of the ledger, this node's metadata store.
const SEARCHED_EVERY_MIN: Duration = Duration::from_secs(60);
/// The maximum time between two searches of the ledger.
const SEARCHED_EVERY_MAX: Duration = Duration::from_secs(3600);

/// The time limit for a proof. A pull may wait for it.
const ANSWER_MAX: Duration = Duration::from_secs(3);

/// The number of digests in one request, which keeps its query below 8 KiB.
const BATCH: usize = 50;

/// The number of untagged manifests that are read at once.
const PAGE: usize = 1_000;

/// The maximum number of suspects from one search. Each takes about 100 bytes.
const SUSPECTS_MAX: usize = 100_000;

/// The number of remembered proofs.
const PROVEN_MAX: usize = 10_000;

/// Manifests that are leftovers if there is a proof.
type Suspects = BTreeMap<RepositoryName, Vec<Digest>>;

pub(crate) struct Leftovers {
    peers: Arc<Peers>,
    locator: Arc<Locator>,
    names: Arc<NameResolver>,
    /// The proven leftovers, remembered so that a member which has not dropped its copy yet does not bring it back.
    proven: Lru<(RepositoryName, Digest), ()>,
}

impl Leftovers {
    pub(crate) fn new(peers: Arc<Peers>, locator: Arc<Locator>, names: Arc<NameResolver>) -> Arc<Self> {
        Arc::new(Self { peers, locator, names, proven: Lru::new(PROVEN_MAX) })
    }

    /// Returns `path`, with a parameter if one is needed to make `member` take the name of `repository` literally.
    pub(crate) fn literal_path(&self, member: &Member, repository: &RepositoryName, path: &str) -> String {
        if !compat::may_resolve_short_names(member) {
            return path.to_owned();
        }
        let Some(full) = full_name(repository) else { return path.to_owned() };
        // Omit the parameter if the member has a repository with this short name. The member does not expand the name
        // then, and the parameter would hide the images of its container engines.
        if !full.explicit && self.locator.is_holder(&member.node, repository) {
            return path.to_owned();
        }
        let separator = if path.contains('?') { '&' } else { '?' };
        format!("{path}{separator}{LITERALLY}")
    }

    /// Whether a manifest that a member sends or offers is a leftover.
    pub(crate) async fn is_leftover(
        &self,
        sender: &Member,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> Result<bool, Error> {
        let is_proven = self.proven.get(&(repository.clone(), digest.clone())).is_some();
        if !is_proven && !compat::may_resolve_short_names(sender) {
            return Ok(false);
        }
        if full_name(repository).is_none() || is_pushed(&self.view()?, repository, digest)? {
            return Ok(false);
        }
        let digests = std::slice::from_ref(digest);
        if !is_proven && self.prove(&self.peers.connected(), repository, digests).await?.is_empty() {
            return Ok(false);
        }
        Ok(!self.confirm(repository, digests).await?.is_empty())
    }

    /// Handles `GET /peer/v1/leftovers`. The answer reveals nothing about a private repository except digests that the
    /// asking member already has.
    pub(crate) fn on_request(&self, request: &Request) -> Result<Response, Error> {
        let repository = request.repository().ok_or(Error::NameUnknown)?;
        let asked = request.query.iter().filter(|(key, _)| key == "digest").take(BATCH);
        let digests: Vec<Digest> = asked.filter_map(|(_, digest)| Digest::parse(digest).ok()).collect();
        Ok(Response::json(&under_full_name(&self.view()?, &repository, &digests)?))
    }

    /// Drops leftovers until the node leaves the swarm.
    pub(crate) async fn keep_dropping(self: Arc<Self>) {
        let clock = &self.peers.runtime.clock;
        let mut sessions = Sessions::default();
        let mut suspects = Suspects::new();
        let mut searched_at = None;
        loop {
            clock.sleep(CHECK_EVERY).await;
            let members = self.peers.connected();
            let has_changed = !sessions.changed(members.iter()).is_empty();
            let age = searched_at.map_or(Duration::MAX, |at| clock.monotonic().saturating_sub(at));
            let is_due = has_changed || age >= SEARCHED_EVERY_MAX;
            if members.is_empty() || !is_due {
                continue;
            }
            if age >= SEARCHED_EVERY_MIN {
                searched_at = Some(clock.monotonic());
                suspects = self.find_suspects().await.unwrap_or_else(|error| {
                    tracing::warn!(%error, "searching for copies that release 0.3.0 left under short names failed; trying again in an hour");
                    Suspects::new()
                });
            }
            for (repository, digests) in &suspects {
                if let Err(error) = self.drop_proven(&members, repository, digests).await {
                    tracing::warn!(%repository, %error, "removing copies that release 0.3.0 left under a short name failed; trying again in an hour");
                }
            }
        }
    }

    async fn find_suspects(&self) -> Result<Suspects, Error> {
        // Consider only manifests stored since this node first met another member, because earlier pushes may have no
        // record.
        let met_ms = self.peers.discovery.select(|member| Some(member.met_ms)).into_iter().min();
        let Some(member_since_ms) = met_ms else { return Ok(Suspects::new()) };
        let job = self.peers.runtime.job("searching for copies under short names");
        let view = self.view()?.for_job(&job);
        let search = move || suspects_in(&view, member_since_ms);
        Ok(self.peers.runtime.blocking("find copies under short names", search).await??)
    }

    async fn drop_proven(
        &self,
        members: &[Member],
        repository: &RepositoryName,
        suspects: &[Digest],
    ) -> Result<(), Error> {
        let view = self.view()?;
        let mut held = Vec::new();
        for digest in suspects {
            if view.manifest_head(repository, digest)?.is_some() {
                held.push(digest.clone());
            }
        }
        drop(view);
        let proven = Vec::from_iter(self.prove(members, repository, &held).await?);
        if proven.is_empty() {
            return Ok(());
        }
        // Add the platform manifests of each index, because they might be missing from the list of untagged manifests.
        let mut images = BTreeSet::new();
        let view = self.view()?;
        for root in &proven {
            // Manifests beyond the limit of a walk are left to garbage collection.
            let _ = view.walk_image(repository, root, ImageParts::Entries, |digest, facts| {
                if facts.is_some() {
                    images.insert(digest);
                }
                Ok::<_, LedgerError>(())
            })?;
        }
        drop(view);
        let leftovers = self.confirm(repository, &Vec::from_iter(images)).await?;
        if leftovers.is_empty() {
            return Ok(());
        }
        let manifests = leftovers.len();
        self.peers.registry.replicas().drop_copies(repository, leftovers).await?;
        tracing::warn!(%repository, manifests, "removed copies that release 0.3.0 left under a short name; whoever could pull this name could read them");
        Ok(())
    }

    /// Returns the `digests` that this node or one of `members` has under the full name of `repository`.
    async fn prove(
        &self,
        members: &[Member],
        repository: &RepositoryName,
        digests: &[Digest],
    ) -> Result<BTreeSet<Digest>, Error> {
        let mut proven = under_full_name(&self.view()?, repository, digests)?;
        for batch in digests.chunks(BATCH) {
            let able = members.iter().filter(|member| compat::proves_leftovers(member));
            // A member that does not answer is asked again later.
            let answers = join_all(able.map(|member| self.ask(member, repository, batch))).await;
            proven.extend(answers.into_iter().flatten().flatten().filter(|digest| batch.contains(digest)));
        }
        Ok(proven)
    }

    async fn ask(
        &self,
        member: &Member,
        repository: &RepositoryName,
        digests: &[Digest],
    ) -> Result<Vec<Digest>, PeerError> {
        let digests: String = digests.iter().map(|digest| format!("&digest={digest}")).collect();
        let path = format!("/peer/v1/leftovers?repository={repository}{digests}");
        Ok(self.peers.client.json(&member.node, &path, ANSWER_MAX).await?.unwrap_or_default())
    }

    /// Returns the `proven` manifests for which no other member knows of a push either.
    async fn confirm(
        &self,
        repository: &RepositoryName,
        proven: &[Digest],
    ) -> Result<BTreeSet<Digest>, Error> {
        let mut leftovers = BTreeSet::new();
        let holders = self.locator.sources_of_names(repository).await;
        if self.locator.is_in_own_engine(repository)
            || !self.peers.engine_tags_of(&holders, repository).await.is_empty()
        {
            return Ok(leftovers);
        }
        self.names.refresh(repository, None).await;
        for digest in proven {
            // Ask for each digest: a lookup of the whole repository omits pushes of manifests.
            self.names.refresh(repository, Some(&[Reference::Digest(digest.clone())])).await;
            if !is_pushed(&self.view()?, repository, digest)? {
                self.proven.insert((repository.clone(), digest.clone()), ());
                leftovers.insert(digest.clone());
            }
        }
        Ok(leftovers)
    }

    fn view(&self) -> Result<View, Error> {
        self.peers.registry.stored().view()
    }
}

/// The repository from which release 0.3.0 answered a request for `repository`.
fn full_name(repository: &RepositoryName) -> Option<UpstreamName> {
    public_name::imported(&RequestContext::anonymous(repository))
}

/// Whether a push of a manifest is known, or a tag keeps it.
fn is_pushed(view: &View, repository: &RepositoryName, digest: &Digest) -> Result<bool, LedgerError> {
    let change = view.change(repository, &Reference::Digest(digest.clone()))?;
    Ok(change.is_some_and(|change| change.target.is_some())
        || matches!(view.keeper(repository, digest)?, Some(Keeper::Tag { .. })))
}

fn under_full_name(
    view: &View,
    repository: &RepositoryName,
    digests: &[Digest],
) -> Result<BTreeSet<Digest>, LedgerError> {
    let mut found = BTreeSet::new();
    let Some(full) = full_name(repository) else { return Ok(found) };
    for digest in digests {
        if view.manifest_head(&full.repository, digest)?.is_some() {
            found.insert(digest.clone());
        }
    }
    Ok(found)
}

fn suspects_in(view: &View, member_since_ms: u64) -> Result<Suspects, LedgerError> {
    let mut suspects = Suspects::new();
    let mut count = 0;
    let mut after: Option<(RepositoryName, Digest)> = None;
    while count < SUSPECTS_MAX {
        let from = after.as_ref().map(|(repository, digest)| (repository, digest));
        let page = view.unused(ReferenceKind::Manifest, from, PAGE)?;
        let Some(last) = page.last() else { break };
        after = Some((last.repository.clone(), last.digest.clone()));
        for unused in page {
            let is_suspect = unused.cause == UnusedCause::Pushed
                && unused.since_ms >= member_since_ms
                && full_name(&unused.repository).is_some()
                && !is_pushed(view, &unused.repository, &unused.digest)?;
            if is_suspect {
                count += 1;
                suspects.entry(unused.repository).or_default().push(unused.digest);
            }
        }
    }
    Ok(suspects)
}
