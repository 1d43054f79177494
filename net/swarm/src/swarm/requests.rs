//! Handles requests of other members below `/peer/v1/`. Unknown and forbidden content get the same response.

use std::sync::Arc;

use dockless_meta::{NodeId, View};
use dockless_oci::{Digest, Reference, RepositoryName};
use dockless_peers::calls::{self, Call, Description, Permission};
use dockless_peers::wire::{Names, PAGE_MAX};
use dockless_peers::{Request, Response};
use dockless_registry::{Error, Principal, RequestContext};
use dockless_runtime::BoxFuture;
use dockless_transport::Member;
use http::{Method, StatusCode};

use super::Swarm;
use crate::connection::Running;
use crate::replication::Differences;
use crate::rotation::{ROTATION_DELAY, is_overdue};
use crate::tombstones;

/// The message for a member whose permissions are still unknown.
const UNDESCRIBED: &str = "this node does not know the member yet";

impl Swarm {
    /// Handles a request of another member.
    pub fn answer<'a>(self: &'a Arc<Self>, node: &'a NodeId, request: Request) -> BoxFuture<'a, Response> {
        Box::pin(async move {
            let call = Call::find(&request.method, &request.path);
            // If this node is a guest (it pulls from a swarm without being a member), it has its own handler.
            if let Some(response) = self.answer_guest(node, call, &request).await {
                return response;
            }
            // A starting node first asks the members who is excluded, and may switch to a new secret as a result.
            if let Some(confirmed) = self.connection.running().map(|running| running.peers.client.confirmed())
                && !confirmed.await
            {
                return Response::refusal(StatusCode::SERVICE_UNAVAILABLE, "this node has a new secret now");
            }
            if call == Some(Call::Rotate) {
                return self.on_rotation(node, &request);
            }
            let Some(running) = self.connection.running() else {
                return Response::refusal(StatusCode::SERVICE_UNAVAILABLE, "this node is in no swarm now");
            };
            running.peers.statuses.note_heard(node);
            running.peers.heard(node);
            running.peers.discovery.touch(node);
            if let Some(call) = call
                && call.declaration().permission == Permission::Accounts
            {
                drop(running);
                return Box::pin(self.merges.answer_accounts(node, call, &request)).await;
            }
            if call == Some(Call::ShowUpload) {
                return self.connection.uploads.on_status_request(&running.peers, node, &request).await;
            }
            let mut member = running.peers.discovery.member(node);
            let needs_description = match call.map(|call| call.declaration().description) {
                Some(Description::Needed) => true,
                Some(Description::NeededIfPrivate) => running.peers.sharing.has_accounts(),
                Some(Description::Optional) | None => false,
            };
            if needs_description && member.as_ref().is_none_or(|member| !member.has_description()) {
                member = running.peers.discovery.reach(node).await;
                if member.is_none() {
                    return Response::refusal(StatusCode::SERVICE_UNAVAILABLE, UNDESCRIBED);
                }
            }
            let answered = running.answer(member.as_ref(), node, call, &request).await;
            answered.unwrap_or_else(|error| match error {
                Error::Unavailable(message) => Response::refusal(StatusCode::SERVICE_UNAVAILABLE, &message),
                _ => Response::unknown(),
            })
        })
    }

    /// Handles [`calls::Rotate`]. The request has a new secret for the swarm, and the response says whether this
    /// node accepts it.
    fn on_rotation(self: &Arc<Self>, node: &NodeId, request: &Request) -> Response {
        let Some(rotation) = calls::Rotate::read(&request.body) else { return Response::unknown() };
        if self.connection.running().is_some_and(|running| is_overdue(&running.peers, node, &rotation)) {
            return calls::Rotate::respond(&false);
        }
        let swarm = self.clone();
        let sender = *node;
        self.connection.runtime.spawn("new secret of the swarm", async move {
            if let Err(error) = swarm.rotator.follow(sender, rotation, ROTATION_DELAY).await {
                tracing::warn!(%error, "switching to the new secret of the swarm failed; check `dockless swarm status`, and join with the current token");
            }
        });
        calls::Rotate::respond(&true)
    }

    /// Whether another member may read a repository.
    #[must_use]
    pub fn may_read(&self, node: &NodeId, repository: &RepositoryName) -> bool {
        let Some(running) = self.connection.running().filter(|running| running.peers.guest.is_none()) else {
            return false;
        };
        running.peers.sharing.may_read(running.peers.discovery.member(node).as_ref(), repository)
    }
}

impl Running {
    /// Checks the declared permission of a call. `is_reader` says whether the member may read the repository in the
    /// query.
    async fn authorize(
        &self,
        member: Option<&Member>,
        node: &NodeId,
        call: Call,
        request: &Request,
        is_reader: bool,
    ) -> Result<(), Error> {
        let sharing = &self.peers.sharing;
        let is_trusted = || match member {
            Some(member) if member.has_description() => Ok(sharing.trusts_names_of(member)),
            _ => Err(Error::Unavailable(UNDESCRIBED.to_owned())),
        };
        let is_permitted = match call.declaration().permission {
            Permission::Member | Permission::Filtered => true,
            Permission::Reader => is_reader,
            Permission::KnownOrReader => member.is_some() || is_reader,
            Permission::ReaderInBody => {
                let repository = request.repository_in_body().ok_or(Error::NameUnknown)?;
                // The other calls of this kind return no content.
                if call == Call::ReadLayerPart {
                    self.peers.registry.check_visibility(&repository, None).await;
                }
                sharing.may_read(member, &repository)
            }
            Permission::Writer => {
                is_reader
                    && request.repository().is_some_and(|repository| {
                        let member = self.peers.member(node);
                        sharing.trusts_names_of(&member) && !sharing.excludes(&member, &repository)
                    })
            }
            Permission::Trusted => is_trusted()?,
            Permission::TrustedReader => is_trusted()? && is_reader,
            Permission::TrustedSharer => {
                is_trusted()?
                    && sharing.shares_accounts
                    && member.is_some_and(|member| member.shares_accounts)
            }
            // A node that serves these calls has answered them before.
            Permission::Accounts | Permission::Agent | Permission::Guest => false,
        };
        if is_permitted { Ok(()) } else { Err(Error::NameUnknown) }
    }

    async fn answer(
        self: &Arc<Self>,
        member: Option<&Member>,
        node: &NodeId,
        call: Option<Call>,
        request: &Request,
    ) -> Result<Response, Error> {
        if let Some(repository) = request.repository() {
            self.peers.registry.check_visibility(&repository, None).await;
        }
        let call = call.ok_or(Error::NameUnknown)?;
        // The repository of the request, if the member may read it.
        let readable = request.repository().filter(|name| self.peers.sharing.may_read(member, name));
        self.authorize(member, node, call, request, readable.is_some()).await?;
        let repository = || readable.as_ref().ok_or(Error::NameUnknown);
        let done_if = |is_done| if is_done { Response::done() } else { Response::unknown() };
        let body = &request.body;
        match call {
            Call::SendHeartbeat => Ok(match calls::SendHeartbeat::read(body) {
                Some(heartbeat) => {
                    calls::SendHeartbeat::respond(&self.heartbeats.on_heartbeat(node, &heartbeat))
                }
                None => Response::refusal(StatusCode::BAD_REQUEST, "this is not a valid heartbeat"),
            }),
            Call::Leave => {
                self.peers.note_departure(*node);
                Ok(Response::done())
            }
            Call::SendDepartures => {
                self.peers.merge_departures(&calls::SendDepartures::read(body).ok_or(Error::NameUnknown)?);
                Ok(Response::done())
            }
            Call::ListMembers => Ok(tombstones::on_roll_request(&self.peers)),
            Call::ShowShare => Ok(self.safety.on_share_request(member, request)),

            Call::ListChanges => {
                let repository = repository()?;
                Box::pin(self.names.compare_before_answering(repository)).await;
                // Tags and digests are grouped into buckets. The member may ask only for those that differ.
                let buckets = request.get("buckets").and_then(Differences::parse);
                let is_wanted =
                    |name: &Reference| buckets.as_ref().is_none_or(|buckets| buckets.contains(name));
                self.names.on_changes_request(node, repository, request, is_wanted)
            }
            Call::ListManifests => {
                let repository = repository()?;
                let view = self.peers.registry.stored().view()?;
                // Expired manifests are left out, unless the member asks for `all`.
                let is_offered = |digest: &Digest| {
                    Ok(request.get("all").is_some()
                        || self.replication.offer_of(&view, repository, digest)?.is_some())
                };
                list_manifests(&view, repository, request, is_offered)
            }
            Call::ListBlobs => {
                let blobs = self.peers.registry.stored().view()?.blobs_of(repository()?, PAGE_MAX)?;
                let names = blobs.iter().map(ToString::to_string).collect();
                Ok(calls::ListBlobs::respond(&Names { names, ..Names::default() }))
            }
            Call::ListLinks => self.names.on_links_request(member, request).await,
            Call::ListRepositories => self.shared_repositories(member, request).await,
            Call::ListEngineTags => self.engine_tags(repository()?).await,
            Call::ShowBuilds => self.builds.on_request(repository()?, request).await,
            Call::SendDeletions => self.names.on_deletions(node, repository()?, body).await,
            Call::SendTombstones => {
                let sender = self.peers.member(node);
                Ok(Box::pin(tombstones::on_tombstones(&self.peers, &sender, readable.as_ref(), request))
                    .await)
            }
            Call::Withdraw => {
                self.names.on_withdrawal(*node, &calls::Withdraw::read(body).ok_or(Error::NameUnknown)?);
                Ok(Response::done())
            }
            Call::HandOverClaims => {
                let claims = calls::HandOverClaims::read(body).ok_or(Error::NameUnknown)?;
                self.locator.inherit_claims(member, claims);
                Ok(Response::done())
            }
            Call::Vote | Call::EndAttempt | Call::ShowAttempt => {
                Ok(Box::pin(self.majority.answer(node, call, repository()?, request)).await)
            }

            Call::FetchManifest => {
                Box::pin(self.downloader.answer_upstream_manifest(repository()?, request)).await
            }
            Call::HasWholeImage => self.downloader.answer_whole_image(repository()?, request).await,
            Call::FindOtherRepository => {
                Box::pin(self.downloader.answer_other_repository(member, repository()?, request)).await
            }
            Call::HasBlob | Call::ReadBlob => {
                let digest = Digest::parse(request.path_argument()).map_err(|_| Error::BlobUnknown)?;
                self.blob(member, readable, digest, request).await
            }
            Call::ReadLayerPart => self.downloader.answer_layer_part(member, body).await,
            Call::ChooseDeltaSender => self.downloader.answer_delta_sender(member, body),
            Call::TakeTicket => {
                let asked = calls::TakeTicket::read(body).ok_or(Error::NameUnknown)?;
                let ticket = self.pieces.queues.answer(*node, asked).ok_or(Error::NameUnknown)?;
                Ok(calls::TakeTicket::respond(&ticket))
            }
            Call::TakeImageTicket => self.answer_image_ticket(node, request).ok_or(Error::NameUnknown),
            Call::ElectFetcher => Ok(self.pieces.election.on_request(*node, request)),
            Call::FetchBlob => {
                let asked = calls::FetchBlob::read(body).ok_or(Error::NameUnknown)?;
                // An agent does not download what its engine has. The other agent then finds the blob there.
                let in_engine =
                    self.downloader.other_repository_in_engine(member, &asked.repository, &asked.digest);
                Ok(done_if(Box::pin(in_engine).await.is_none() && self.pieces.fetch_for(member, asked).await))
            }

            Call::CompareReplica => Ok(self.replication.on_summary(*node, body).await),
            Call::OfferReplica => Ok(self.replication.on_offer(*node, body).await),
            Call::ReadManifest => {
                let digest = request.get("digest").and_then(|digest| Digest::parse(digest).ok());
                let digest = digest.ok_or(Error::ManifestUnknown)?;
                let record = self.peers.registry.stored().view()?.manifest_record(repository()?, &digest)?;
                Ok(Response::Json(StatusCode::OK, record.ok_or(Error::ManifestUnknown)?.bytes.to_vec()))
            }
            Call::ListUses | Call::SendUses => self.answer_uses(call, readable, request).await,

            Call::HasDigest => {
                let name = Reference::parse(request.path_argument()).map_err(|_| Error::NameUnknown)?;
                Ok(done_if(self.peers.sharing.has(member, &name)?))
            }
            Call::HasRepository => {
                let manifests = self.peers.registry.stored().view()?.manifests(repository()?, None, 1)?;
                Ok(done_if(!manifests.is_empty()))
            }
            Call::ShowProgress => self.answer_progress(member, request),
            Call::ListInventory => self.answer_inventory(member.ok_or(Error::NameUnknown)?, request),
            Call::ReadVolume => Box::pin(self.lend_volume(member.ok_or(Error::NameUnknown)?, request)).await,

            Call::ExchangeOffers => Ok(self.jobs.on_offers(*node, body)),
            Call::AskWorker => Ok(self.jobs.on_request(node, Some(repository()?.clone()), request).await),
            Call::QueryWorker => Ok(self.jobs.on_request(node, None, request).await),

            // Any response shows that this node is alive.
            Call::Probe => Ok(Response::unknown()),
            // `Swarm::answer`, the agent, or the server of `/v2/` answers these.
            Call::Rotate
            | Call::ShowUpload
            | Call::ShowPermit
            | Call::FetchPermitted
            | Call::SendAccounts
            | Call::ListAccounts
            | Call::ShowOwnAccounts
            | Call::ForecastMerge
            | Call::MergeAccounts
            | Call::ShowPublicity
            | Call::SendRefusal
            | Call::PullManifest
            | Call::ListReferrers
            | Call::ReadDelta => Ok(Response::unknown()),
        }
    }

    /// Gives an agent or guest the last place in a chain; `None` if the request is invalid or the queue is full.
    pub(crate) fn answer_image_ticket(&self, node: &NodeId, request: &Request) -> Option<Response> {
        let asked = calls::TakeImageTicket::read(&request.body)?;
        Some(calls::TakeImageTicket::respond(&self.pieces.queues.answer_cache(*node, asked)?))
    }

    /// The tags of images that this node shares from the container engines on its machine.
    async fn engine_tags(&self, repository: &RepositoryName) -> Result<Response, Error> {
        let mut names = Vec::new();
        for engine in &self.peers.engines {
            let tags = engine.tags(&RequestContext::anonymous(repository)).await.ok().flatten();
            names.extend(tags.unwrap_or_default().iter().map(ToString::to_string));
        }
        Ok(calls::ListEngineTags::respond(&Names { names, ..Names::default() }))
    }

    /// A page of the repositories in the registry, merged with those shared from container engines or from another
    /// registry that runs beside this node.
    async fn shared_repositories(
        &self,
        member: Option<&Member>,
        request: &Request,
    ) -> Result<Response, Error> {
        let after = request.get("after");
        let mut page = self.peers.registry.stored().view()?.repositories(after, PAGE_MAX)?;
        let next = if page.len() == PAGE_MAX { page.last().map(ToString::to_string) } else { None };
        for source in &self.peers.engines {
            // A source that does not respond shares nothing at the moment.
            let mut names = source.repositories(&Principal::Anonymous).await.unwrap_or_default();
            names.retain(|name| after.is_none_or(|after| name.as_str() > after));
            names.retain(|name| next.as_ref().is_none_or(|next| name.as_str() < next.as_str()));
            page.extend(names);
        }
        page.sort_unstable();
        page.dedup();
        let names =
            page.iter().filter(|name| self.peers.sharing.may_read(member, name)).map(ToString::to_string);
        Ok(calls::ListRepositories::respond(&Names {
            names: names.collect(),
            next,
            surroundings: Some(self.peers.surroundings()),
        }))
    }

    /// Serves a blob from any stored repository that the member may read. An unknown member may read only public
    /// repositories.
    ///
    /// If no such repository has the blob, it is served from `readable`, the requested repository. A container engine
    /// may have it there.
    async fn blob(
        &self,
        member: Option<&Member>,
        readable: Option<RepositoryName>,
        digest: Digest,
        request: &Request,
    ) -> Result<Response, Error> {
        // If the request names a repository, search only public repositories (`reader` is `None`), because the member
        // will serve the blob to everyone who may read the named repository.
        let reader = if request.repository().is_none() { member } else { None };
        // With `linked`, the blob must be in the requested repository, so no others are searched.
        let shared = match request.get("linked") {
            Some(_) => None,
            None => self.peers.sharing.shared_holder(reader, &digest)?,
        };
        let repository = shared.or(readable).ok_or(Error::NameUnknown)?;
        if request.method == Method::HEAD {
            self.peers.check_deliverable(&repository, &digest).await?;
        }
        Ok(Response::Blob(repository, digest))
    }
}

/// Handles [`calls::ListManifests`]: a page of the manifests that need replicas.
fn list_manifests(
    view: &View,
    repository: &RepositoryName,
    request: &Request,
    is_offered: impl Fn(&Digest) -> Result<bool, Error>,
) -> Result<Response, Error> {
    let after = request.get("after").and_then(|after| Digest::parse(after).ok());
    let digests = view.manifests(repository, after.as_ref(), PAGE_MAX)?;
    let next = if digests.len() == PAGE_MAX { digests.last().map(ToString::to_string) } else { None };
    let mut names = Vec::with_capacity(digests.len());
    for digest in digests {
        if is_offered(&digest)? {
            names.push(digest.to_string());
        }
    }
    Ok(calls::ListManifests::respond(&Names { names, next, surroundings: None }))
}
