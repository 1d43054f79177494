//! Brings the first copy of a blob into a zone (a group of nearby members), from an upstream registry or from another
//! zone. One member, the *fetcher*, downloads the blob, and passes its pieces on to the other members meanwhile.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dockless_meta::NodeId;
use dockless_oci::{Digest, Reference, RepositoryName};
use dockless_peers::calls;
use dockless_peers::wire::{EXCHANGED_BYTES_MIN, FetchRequest};
use dockless_peers::{ASKED_ALONE_FOR, Asked, PeerError, SILENT_AFTER, ledger};
use dockless_registry::{Error, RequestContext};
use dockless_runtime::timeout;
use dockless_transport::Member;

use super::Pieces;
use super::shared::SharedBlob;

/// The fetcher is chosen among this many members closest to the digest. If all are silent, each node fetches the blob
/// itself.
const FETCHERS_MAX: usize = 8;

/// How long the upstream registry may take to begin to send a blob.
const BEGUN_WITHIN: Duration = Duration::from_secs(10);

/// The polling interval while waiting for a blob to begin to arrive.
const CHECK_EVERY: Duration = Duration::from_millis(20);

/// The time limit of one wait for a blob. The wait is repeated until the transfer ends.
const WAITED_MAX: Duration = Duration::from_secs(30);

impl Pieces {
    /// Asks one member to fetch a blob that only an upstream registry or another zone has, so that the blob enters this
    /// zone once.
    ///
    /// The fetcher is the member of this zone whose id is closest to the digest. Agents, which are nodes that fetch
    /// with their client's login, elect the fetcher instead. `holder` is a member that has the blob. Returns the
    /// fetcher and the size of the blob; `None` if this node should fetch it.
    pub async fn fetcher_for_all(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
        holder: Option<&Member>,
    ) -> Option<(Member, u64)> {
        let is_far = match holder {
            Some(holder) => !self.peers.is_near(holder),
            // The blob must come from the upstream registry, unless this node has it in another repository.
            None => self.peers.registry.is_mirrored(repository) && !self.has_blob(digest),
        };
        // The head of a chain is asked without an election. It holds one, so that agents outside the chain find it.
        let is_unelected = holder.is_none() && self.election.applies() && self.chain.lock().is_head();
        if !is_far || (self.is_fetched_here(digest) && !is_unelected) {
            return None;
        }
        let (manifest, size) = ledger::stated(&self.peers.registry, repository, digest)?;
        if size < EXCHANGED_BYTES_MIN {
            return None;
        }
        let asked = FetchRequest { repository: repository.clone(), manifest, digest: digest.clone() };
        let request = calls::FetchBlob::request(&asked);
        let ask = |node: NodeId| {
            let request = request.clone();
            Box::pin(async move {
                let asking = self.peers.client.ask(&node, request);
                self.peers.unless_silent(&node, Asked::Content, SILENT_AFTER, asking).await
            })
        };
        if holder.is_none() && self.election.applies() {
            let ask = &ask;
            let accepts =
                |node| async move { !self.is_avoided(&node) && matches!(ask(node).await, Ok(Some(_))) };
            return Some((Box::pin(self.election.fetcher(digest, accepts)).await?, size));
        }
        let own_id = self.peers.discovery.id();
        let near = self.peers.connected().into_iter().filter(|member| self.peers.is_near(member));
        let near = near.map(|member| member.node).chain([own_id]);
        // All members skip the same silent members, and so agree on the next candidate.
        let closest = self.peers.discovery.closest_of(digest.as_str().as_bytes(), near, FETCHERS_MAX);
        let closer: Vec<NodeId> = closest.into_iter().take_while(|node| *node != own_id).collect();
        for (index, node) in closer.iter().enumerate() {
            if self.is_avoided(node) {
                continue;
            }
            let mut asking = ask(*node);
            let answer = match timeout(&*self.peers.runtime.clock, ASKED_ALONE_FOR, &mut asking).await {
                Ok(answer) => answer,
                Err(_) => {
                    // Probe all remaining candidates now, because machines often vanish together.
                    closer[index..].iter().for_each(|node| self.peers.probe(node));
                    asking.await
                }
            };
            // Try the next candidate only if this one has gone silent. After any other failure, this node fetches the
            // blob itself.
            match answer {
                Ok(Some(_)) => return Some((self.peers.discovery.member(node)?, size)),
                Err(_) if self.peers.silence(node) >= SILENT_AFTER => {}
                Err(PeerError::Timeout(_)) => {
                    self.note_overdue(*node, Duration::ZERO);
                    return None;
                }
                Ok(None) | Err(_) => return None,
            }
        }
        None
    }

    /// Whether this node stores the blob in any repository, or has just left it to its container engine.
    pub(super) fn has_blob(&self, digest: &Digest) -> bool {
        if self.peers.registry.kept_layers().recent_repository(digest).is_some() {
            return true;
        }
        let holders =
            self.peers.registry.stored().view().and_then(|view| Ok(view.blob_holders(digest, None, 1)?));
        holders.is_ok_and(|holders| !holders.is_empty())
    }

    /// Whether a blob that this node has or receives may be given to the readers of a repository.
    ///
    /// If members share private blobs, the repository itself must have or be receiving the blob. A manifest that only
    /// names the blob is not enough.
    fn belongs_to(&self, repository: &RepositoryName, digest: &Digest) -> bool {
        let registry = &self.peers.registry;
        !self.peers.sharing.shares_private()
            || self.is_kept_for(repository, digest)
            || registry.arriving_blob(repository, digest).is_some()
            || registry.stored().view().is_ok_and(|view| matches!(view.blob(repository, digest), Ok(Some(_))))
    }

    /// Whether this node has just left a blob of the repository to its container engine.
    fn is_kept_for(&self, repository: &RepositoryName, digest: &Digest) -> bool {
        self.peers.registry.kept_layers().recent_repository(digest).as_ref() == Some(repository)
    }

    /// Fetches a blob for a member. Returns whether the member can rely on getting the blob from this node.
    ///
    /// The member must ask the upstream registry itself if that registry refuses this node, has not begun to deliver
    /// readable bytes in time, or required a login. A private blob of another repository does not count, because the
    /// member would link it into the requested repository.
    pub async fn fetch_for(self: &Arc<Self>, member: Option<&Member>, asked: FetchRequest) -> bool {
        let repository = asked.repository.clone();
        let digest = asked.digest.clone();
        if self.peers.registry.is_mirrored(&repository) {
            self.peers.registry.check_visibility(&repository, Some(&asked.manifest)).await;
        } else if !self.peers.sharing.shares_private() {
            // Skip the access checks, because every blob that the member can get from here is public.
            return self.fetch(asked);
        }
        if !self.peers.sharing.may_read(member, &repository) || !self.fetch(asked) {
            return false;
        }
        let clock = &self.peers.runtime.clock;
        let until = clock.monotonic() + BEGUN_WITHIN;
        let has_begun = || {
            (self.find(&digest).is_some() || self.has_blob(&digest)) && self.belongs_to(&repository, &digest)
        };
        while !has_begun() && self.is_fetched_here(&digest) && clock.monotonic() < until {
            clock.sleep(CHECK_EVERY).await;
        }
        has_begun() && self.peers.sharing.may_read(member, &repository)
    }

    /// Starts to fetch a blob for other members, in the background. Returns `false` if this node neither mirrors the
    /// repository nor is in a zone.
    pub(super) fn fetch(self: &Arc<Self>, asked: FetchRequest) -> bool {
        if !self.peers.registry.is_mirrored(&asked.repository) && self.peers.sharing.settings.zone.is_empty()
        {
            return false;
        }
        let is_here = self.find(&asked.digest).is_some() && self.belongs_to(&asked.repository, &asked.digest);
        if !is_here && !self.is_kept_for(&asked.repository, &asked.digest) && self.begin_fetch(&asked.digest)
        {
            let pieces = self.clone();
            self.peers.runtime.spawn("blob for other members", async move {
                let FetchRequest { repository, digest, .. } = &asked;
                if let Err(error) = pieces.fetch_and_share(&asked).await {
                    tracing::info!(%repository, %digest, %error, "fetching a blob for other members failed; they fetch it themselves");
                }
                pieces.end_fetch(digest);
            });
        }
        true
    }

    async fn fetch_and_share(self: &Arc<Self>, asked: &FetchRequest) -> Result<(), Error> {
        let FetchRequest { repository, manifest, digest } = asked;
        // Fetch the manifest first, because it states the blob's size. Without the size, nobody could read the blob
        // while it arrives.
        let reference = Reference::Digest(manifest.clone());
        self.peers.registry.manifest(&RequestContext::by_owner(repository), &reference).await?;
        let has_ended = AtomicBool::new(false);
        let fetch = async {
            let fetched = loop {
                // This loop needs no time limit, because a stalled transfer fails by itself.
                match self.peers.registry.prefetcher().fetch_blob(repository, digest, WAITED_MAX).await {
                    Ok(progress) if !progress.done => {}
                    result => break result.map(drop),
                }
            };
            has_ended.store(true, Ordering::Relaxed);
            fetched
        };
        let share = async {
            let clock = &self.peers.runtime.clock;
            let until = clock.monotonic() + BEGUN_WITHIN;
            // Stop once an exchange exists: a blob that comes from another member is offered by that exchange.
            while clock.monotonic() < until && self.find(digest).is_none() && !self.has_blob(digest) {
                if let Some(blob) = self.peers.registry.arriving_blob(repository, digest) {
                    let arriving = blob.clone();
                    let shared = SharedBlob::arriving(self.seed(), digest.clone(), repository.clone(), blob);
                    shared.review(dockless_pieces::Exchange::bring_from_upstream);
                    self.offer_arriving(&self.insert(shared), &arriving).await;
                    return;
                }
                // Stop as soon as the fetch has ended, because the asking member is waiting. If the registry refused
                // this node, the member asks with its own login.
                if has_ended.load(Ordering::Relaxed) {
                    return;
                }
                clock.sleep(CHECK_EVERY).await;
            }
        };
        let (fetched, ()) = futures_util::future::join(fetch, share).await;
        fetched
    }

    /// Offers the pieces of a blob as they arrive, together with the state of the blob's hash after each piece.
    /// Receivers verify the pieces with these states.
    async fn offer_arriving(&self, shared: &SharedBlob, arriving: &dockless_store::Blob) {
        let last = shared.pieces() - 1;
        let mut end = 0;
        let mut offered = 0;
        for piece in 0..=last {
            end += shared.length_of(piece) as u64;
            // The last byte of the blob can be read once its digest is verified.
            if arriving.read(end - 1, 1).await.is_err() {
                return shared.close();
            }
            self.arrived.fetch_add(shared.length_of(piece) as u64, Ordering::Relaxed);
            let list =
                self.peers.registry.replicas().arriving_chain_list(&shared.repository, &shared.digest).await;
            for state in list.iter().flat_map(|list| list.states()).take(piece + 1).skip(offered) {
                shared.on_upstream_piece(offered, Some(*state));
                offered += 1;
            }
            self.send_more();
        }
        // The last piece needs no hash state, because the blob's digest verifies it. All earlier pieces must have been
        // offered.
        if offered < last {
            return shared.close();
        }
        shared.on_upstream_piece(last, None);
        self.send_more();
    }
}
