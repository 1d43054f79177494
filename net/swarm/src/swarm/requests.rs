//! Handles requests of other members below `/peer/v1/`. Unknown and forbidden content get the same response.

use std::sync::Arc;

use dockless_meta::{NodeId, View};
use dockless_oci::{Digest, Reference, RepositoryName};
use dockless_peers::wire::{FetchRequest, Names, PAGE_MAX, TicketRequest};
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

impl Swarm {
    /// Handles a request of another member.
    pub fn answer<'a>(self: &'a Arc<Self>, node: &'a NodeId, request: Request) -> BoxFuture<'a, Response> {
        Box::pin(async move {
            // If this node is a guest (it pulls from a swarm without being a member), it has its own handler.
            if let Some(response) = self.answer_guest(node, &request).await {
                return response;
            }
            // A starting node first asks the members who is excluded, and may switch to a new secret as a result.
            if let Some(confirmed) = self.connection.running().map(|running| running.peers.client.confirmed())
                && !confirmed.await
            {
                return Response::refusal(StatusCode::SERVICE_UNAVAILABLE, "this node has a new secret now");
            }
            if request.path == "rotate" && request.method == Method::POST {
                return self.on_rotation(node, &request);
            }
            let Some(running) = self.connection.running() else {
                return Response::refusal(StatusCode::SERVICE_UNAVAILABLE, "this node is in no swarm now");
            };
            running.peers.statuses.note_heard(node);
            running.peers.heard(node);
            running.peers.discovery.touch(node);
            if let Some(path) = request.path.strip_prefix("accounts/")
                && request.method == Method::POST
            {
                drop(running);
                return Box::pin(self.merges.answer_accounts(node, path, &request)).await;
            }
            if request.path == "upload" && request.method == Method::GET {
                return self.connection.uploads.on_status_request(&running.peers, node, &request).await;
            }
            let mut member = running.peers.discovery.member(node);
            // Wait until the member has described itself. Its permissions depend on the description, so private
            // content would otherwise look absent to a member that has just connected.
            let needs_description = running.peers.sharing.has_accounts()
                && matches!(
                    request.path.as_str(),
                    "changes"
                        | "deletions"
                        | "linked"
                        | "links"
                        | "manifests"
                        | "replicas"
                        | "summary"
                        | "attempt"
                        | "tombstones"
                        | "vote"
                );
            let is_for_backup = matches!(request.path.as_str(), "inventory" | "volume");
            if (needs_description || is_for_backup)
                && member.as_ref().is_none_or(|member| !member.has_description())
            {
                member = running.peers.discovery.reach(node).await;
                if member.is_none() {
                    return Response::refusal(
                        StatusCode::SERVICE_UNAVAILABLE,
                        "this node does not know the member yet",
                    );
                }
            }
            let answered = running.answer(member.as_ref(), node, &request).await;
            answered.unwrap_or_else(|error| match error {
                Error::Unavailable(message) => Response::refusal(StatusCode::SERVICE_UNAVAILABLE, &message),
                _ => Response::unknown(),
            })
        })
    }

    /// Handles `POST /peer/v1/rotate`. The request has a new secret for the swarm, and the response says whether this
    /// node accepts it.
    fn on_rotation(self: &Arc<Self>, node: &NodeId, request: &Request) -> Response {
        let Ok(rotation) = serde_json::from_slice(&request.body) else { return Response::unknown() };
        if self.connection.running().is_some_and(|running| is_overdue(&running.peers, node, &rotation)) {
            return Response::json(&false);
        }
        let swarm = self.clone();
        let sender = *node;
        self.connection.runtime.spawn("new secret of the swarm", async move {
            if let Err(error) = swarm.rotator.follow(sender, rotation, ROTATION_DELAY).await {
                tracing::warn!(%error, "switching to the new secret of the swarm failed; check `dockless swarm status`, and join with the current token");
            }
        });
        Response::json(&true)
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
    async fn answer(
        self: &Arc<Self>,
        member: Option<&Member>,
        node: &NodeId,
        request: &Request,
    ) -> Result<Response, Error> {
        let is_read = request.method == Method::GET || request.method == Method::HEAD;
        let is_post = request.method == Method::POST;
        if let Some(repository) = request.repository() {
            self.peers.registry.check_visibility(&repository, None).await;
        }
        // The repository of the request, if the member may read it.
        let readable = request.repository().filter(|name| self.peers.sharing.may_read(member, name));
        match request.path.as_str() {
            "changes" if is_read => match readable {
                Some(repository) => {
                    Box::pin(self.names.compare_before_answering(&repository)).await;
                    // Tags and digests are grouped into buckets. The member may ask only for those that differ.
                    let buckets = request.get("buckets").and_then(Differences::parse);
                    let is_wanted =
                        |name: &Reference| buckets.as_ref().is_none_or(|buckets| buckets.contains(name));
                    self.names.on_changes_request(node, &repository, request, is_wanted)
                }
                None => Err(Error::NameUnknown),
            },
            "manifests" if is_read => match readable {
                Some(repository) => {
                    let view = self.peers.registry.stored().view()?;
                    // Expired manifests are left out, unless the member asks for `all`.
                    let is_offered = |digest: &Digest| {
                        Ok(request.get("all").is_some()
                            || self.replication.offer_of(&view, &repository, digest)?.is_some())
                    };
                    list_manifests(&view, &repository, request, is_offered)
                }
                None => Err(Error::NameUnknown),
            },
            // The digests of the blobs in the repository.
            "linked" if is_read => {
                let blobs = self
                    .peers
                    .registry
                    .stored()
                    .view()?
                    .blobs_of(&readable.ok_or(Error::NameUnknown)?, PAGE_MAX)?;
                Ok(Response::json(&Names {
                    names: blobs.iter().map(ToString::to_string).collect(),
                    ..Names::default()
                }))
            }
            // When the images were last used, for retention rules.
            "uses" if member.is_some() || readable.is_some() => self.answer_uses(readable, request).await,
            "links" if is_read => self.names.on_links_request(member, request).await,
            "deletions" if is_post => {
                self.names.on_deletions(node, &readable.ok_or(Error::NameUnknown)?, &request.body).await
            }
            "roll" if is_read => Ok(tombstones::on_roll_request(&self.peers)),
            "tombstones" if is_post => {
                let sender = self.peers.member(node);
                Ok(Box::pin(tombstones::on_tombstones(&self.peers, &sender, readable.as_ref(), request))
                    .await)
            }
            "vote" | "attempt" => {
                let repository = readable.ok_or(Error::NameUnknown)?;
                Ok(Box::pin(self.majority.answer(&self.peers.member(node), &repository, request)).await)
            }
            "engine-tags" if is_read => match readable {
                Some(repository) => self.engine_tags(&repository).await,
                None => Err(Error::NameUnknown),
            },
            "builds" if is_read => {
                self.builds.on_request(&readable.ok_or(Error::NameUnknown)?, request).await
            }
            "upstream-manifest" if is_read => {
                Box::pin(
                    self.downloader.answer_upstream_manifest(&readable.ok_or(Error::NameUnknown)?, request),
                )
                .await
            }
            // Whether this node has any manifest of the repository.
            "holds" if is_read => match readable {
                Some(repository)
                    if !self.peers.registry.stored().view()?.manifests(&repository, None, 1)?.is_empty() =>
                {
                    Ok(Response::json(&true))
                }
                _ => Ok(Response::unknown()),
            },
            path if is_read && path.starts_with("has/") => match Reference::parse(&path["has/".len()..]) {
                Ok(name) if self.peers.sharing.has(member, &name)? => Ok(Response::json(&true)),
                _ => Ok(Response::unknown()),
            },
            // A new member asks whether it has received all replicas that it should hold.
            "share" if is_read => Ok(self.safety.on_share_request(member, request)),
            "inventory" if is_read => self.answer_inventory(member.ok_or(Error::NameUnknown)?, request),
            "volume" if is_read => {
                Box::pin(self.lend_volume(member.ok_or(Error::NameUnknown)?, request)).await
            }
            "progress" if is_read => self.answer_progress(member, request),
            "repositories" if is_read => self.shared_repositories(member, request).await,
            "replicas" if is_post => Ok(self.replication.on_offer(*node, &request.body).await),
            // Unlike a pull, this does not count as a use of the manifest.
            "manifest" if is_read => {
                let digest = request.get("digest").and_then(|digest| Digest::parse(digest).ok());
                let (repository, digest) = readable.zip(digest).ok_or(Error::ManifestUnknown)?;
                let record = self.peers.registry.stored().view()?.manifest_record(&repository, &digest)?;
                Ok(Response::Json(StatusCode::OK, record.ok_or(Error::ManifestUnknown)?.bytes.to_vec()))
            }
            "whole-image" if is_read => {
                self.downloader.answer_whole_image(&readable.ok_or(Error::NameUnknown)?, request).await
            }
            "heartbeat" if is_post => Ok(match serde_json::from_slice(&request.body) {
                Ok(heartbeat) => Response::json(&self.heartbeats.on_heartbeat(node, &heartbeat)),
                Err(_) => Response::refusal(StatusCode::BAD_REQUEST, "this is not a valid heartbeat"),
            }),
            "layer-part" if is_post => self.downloader.answer_layer_part(member, &request.body).await,
            "delta-sender" if is_post => self.downloader.answer_delta_sender(member, &request.body),
            "summary" if is_post => Ok(self.replication.on_summary(*node, &request.body).await),
            // The member hands over its records (claims) of which nodes have which repositories.
            "directory" if is_post => {
                let claims = serde_json::from_slice(&request.body).map_err(|_| Error::NameUnknown)?;
                self.locator.inherit_claims(member, claims);
                Ok(Response::json(&true))
            }
            "jobs" | "job" | "query" if is_post => Ok(self.jobs.answer(member, readable, request).await),
            "leave" if is_post => {
                self.peers.note_departure(*node);
                Ok(Response::json(&true))
            }
            "departures" if is_post => {
                let departed = serde_json::from_slice(&request.body).map_err(|_| Error::NameUnknown)?;
                self.peers.merge_departures(&departed);
                Ok(Response::json(&true))
            }
            "withdrawal" if is_post => {
                let withdrawal = serde_json::from_slice(&request.body).map_err(|_| Error::NameUnknown)?;
                self.names.on_withdrawal(*node, &withdrawal);
                Ok(Response::json(&true))
            }
            // The member asks for the last place in the chain of nodes that pull from a repository.
            "ticket" if is_post => {
                let asked = serde_json::from_slice::<TicketRequest>(&request.body).ok();
                let asked = asked.filter(|asked| self.peers.sharing.may_read(member, &asked.repository));
                let ticket = asked.and_then(|asked| self.pieces.queues.answer(*node, &asked.repository));
                Ok(ticket.map_or_else(Response::unknown, |ticket| Response::json(&ticket)))
            }
            "fetcher" if is_post => Ok(self.pieces.election.on_request(*node, request)),
            "fetch" if is_post => {
                let context = serde_json::from_slice::<FetchRequest>(&request.body).ok();
                let context =
                    context.filter(|context| self.peers.sharing.may_read(member, &context.repository));
                let begun = match context {
                    Some(context) => self.pieces.fetch_for(member, context).await,
                    None => false,
                };
                Ok(if begun { Response::json(&true) } else { Response::unknown() })
            }
            path if is_read => match path.strip_prefix("blobs/").and_then(|text| Digest::parse(text).ok()) {
                Some(digest) => self.blob(member, readable, digest, request).await,
                None => Ok(Response::unknown()),
            },
            _ => Ok(Response::unknown()),
        }
    }

    /// The tags of images that this node shares from the container engines on its machine.
    async fn engine_tags(&self, repository: &RepositoryName) -> Result<Response, Error> {
        let mut names = Vec::new();
        for engine in &self.peers.engines {
            let tags = engine.tags(&RequestContext::anonymous(repository)).await.ok().flatten();
            names.extend(tags.unwrap_or_default().iter().map(ToString::to_string));
        }
        Ok(Response::json(&Names { names, ..Names::default() }))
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
        Ok(Response::json(&Names {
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

/// Handles `GET /peer/v1/manifests`: a page of the manifests that need replicas.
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
    Ok(Response::json(&Names { names, next, surroundings: None }))
}
