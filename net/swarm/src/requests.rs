//! Handles requests of other members below `/peer/v1/`. They cannot distinguish between unknown and forbidden content.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use dockless_meta::{NameChange, NodeId, View};
use dockless_oci::{Digest, Reference, RepositoryName};
use dockless_overlay::{Leasing, Query};
use dockless_registry::{Error, Principal, RequestContext};
use dockless_transport::Member;
use http::{Method, StatusCode};
use serde::Serialize;

use crate::copies::summary::Differences;
use crate::directory::position;
use crate::rotation::ROTATION_DELAY;
use crate::swarm::{Running, Swarm};
use crate::wire::{Changes, FetchRequest, Names, OFFERS_AND_HEARTBEATS};

/// The maximum number of names in a page.
const PAGE_MAX: usize = 5_000;

/// The maximum number of repositories that are checked for a shared one with a blob.
const REPOSITORIES_MAX: usize = 1_000;

/// With more names since the position of a request, the response has all.
pub(crate) const CHANGED_MAX: usize = 20_000;

/// The tags of a pushed manifest that count as pushed with it.
const TAGS_MAX: usize = 100;

/// A request of another member, or of the owner of this node.
#[derive(Clone, Debug)]
pub struct Request {
    /// The method.
    pub method: Method,
    /// The part of the path after the common prefix.
    pub path: String,
    /// The decoded parameters of the query.
    pub query: Vec<(String, String)>,
    /// The complete body.
    pub body: Bytes,
}

/// The response to a [`Request`].
#[derive(Clone, Debug)]
pub enum Response {
    /// JSON, or a part of a layer.
    Json(StatusCode, Vec<u8>),
    /// The content of this blob in the repository.
    Blob(RepositoryName, Digest),
}

impl Response {
    pub(crate) fn json(value: &impl Serialize) -> Self {
        match serde_json::to_vec(value) {
            Ok(body) => Self::Json(StatusCode::OK, body),
            Err(error) => Self::refusal(StatusCode::INTERNAL_SERVER_ERROR, &error.to_string()),
        }
    }

    pub(crate) fn refusal(status: StatusCode, message: &str) -> Self {
        let body = serde_json::json!({ "errors": [{ "code": "DENIED", "message": message }] });
        Self::Json(status, body.to_string().into_bytes())
    }

    fn unknown() -> Self {
        Self::refusal(StatusCode::NOT_FOUND, "not found")
    }
}

impl Request {
    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.query.iter().find(|(key, _)| key == name).map(|(_, value)| value.as_str())
    }

    fn repository(&self) -> Option<RepositoryName> {
        RepositoryName::parse(self.get("repository")?).ok()
    }
}

impl Swarm {
    /// Handles a request of another member.
    pub async fn answer(self: &Arc<Self>, node: &NodeId, request: Request) -> Response {
        if request.path == "rotate" && request.method == Method::POST {
            let Ok(rotation) = serde_json::from_slice(&request.body) else { return Response::unknown() };
            let swarm = self.clone();
            self.runtime.spawn("new secret of the swarm", async move {
                swarm.runtime.clock.sleep(ROTATION_DELAY).await;
                if let Err(error) = swarm.follow(rotation).await {
                    tracing::warn!(%error, "the new secret of the swarm cannot be used");
                }
            });
            return Response::json(&true);
        }
        let Some(running) = self.running() else {
            return Response::refusal(StatusCode::SERVICE_UNAVAILABLE, "this node is in no swarm now");
        };
        running.standings.note_heard(node);
        running.discovery.touch(node);
        let mut member = running.discovery.member(node);
        // Without its description, private content would look absent to a member that has just connected.
        if running.sharing.has_accounts()
            && matches!(request.path.as_str(), "changes" | "replicas" | "summary")
            && member.as_ref().is_none_or(|member| member.protocol == 0)
        {
            member = running.discovery.reach(node).await;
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
    }

    /// Whether another member may read a repository.
    #[must_use]
    pub fn may_read(&self, node: &NodeId, repository: &RepositoryName) -> bool {
        let Some(running) = self.running() else { return false };
        running.sharing.may_read(running.discovery.member(node).as_ref(), repository)
    }
}

impl Running {
    async fn answer(
        self: &Arc<Self>,
        member: Option<&Member>,
        node: &NodeId,
        request: &Request,
    ) -> Result<Response, Error> {
        let reading = request.method == Method::GET || request.method == Method::HEAD;
        if let Some(repository) = request.repository() {
            self.registry.check_visibility(&repository, None).await;
        }
        let readable = request.repository().filter(|name| self.sharing.may_read(member, name));
        match request.path.as_str() {
            "changes" if reading => match readable {
                Some(repository) => self.changes(node, &repository, request),
                None => Err(Error::NameUnknown),
            },
            "manifests" if reading => match readable {
                Some(repository) => self.manifests(&repository, request),
                None => Err(Error::NameUnknown),
            },
            "uses" if member.is_some() || readable.is_some() => self.answer_uses(readable, request).await,
            "engine-tags" if reading => match readable {
                Some(repository) => self.engine_tags(&repository).await,
                None => Err(Error::NameUnknown),
            },
            "holds" if reading => match readable {
                Some(repository)
                    if !self.registry.snapshot()?.manifests(&repository, None, 1)?.is_empty() =>
                {
                    Ok(Response::json(&true))
                }
                _ => Ok(Response::unknown()),
            },
            path if reading && path.starts_with("has/") => match Reference::parse(&path["has/".len()..]) {
                Ok(name) if self.has(member, &name)? => Ok(Response::json(&true)),
                _ => Ok(Response::unknown()),
            },
            "repositories" if reading => self.shared_repositories(member, request).await,
            "copies" if request.method == Method::POST => {
                Ok(self.on_copy_request(*node, &request.body).await)
            }
            "replicas" if request.method == Method::POST => Ok(self.on_offer(*node, &request.body).await),
            // Unlike a pull, this does not count as a use of the manifest.
            "manifest" if reading => {
                let digest = request.get("digest").and_then(|digest| Digest::parse(digest).ok());
                let (repository, digest) = readable.zip(digest).ok_or(Error::ManifestUnknown)?;
                let record = self.registry.snapshot()?.manifest(&repository, &digest)?;
                Ok(Response::Json(StatusCode::OK, record.ok_or(Error::ManifestUnknown)?.bytes.to_vec()))
            }
            "heartbeat" if request.method == Method::POST => {
                Ok(match serde_json::from_slice(&request.body) {
                    Ok(heartbeat) => Response::json(&self.on_heartbeat(node, &heartbeat)),
                    Err(_) => Response::refusal(StatusCode::BAD_REQUEST, "this is not a valid heartbeat"),
                })
            }
            "layer-part" if request.method == Method::POST => {
                self.answer_layer_part(member, &request.body).await
            }
            "summary" if request.method == Method::POST => Ok(self.on_summary(*node, &request.body).await),
            "directory" if request.method == Method::POST => {
                let claims = serde_json::from_slice(&request.body).map_err(|_| Error::NameUnknown)?;
                self.inherit_claims(member, claims);
                Ok(Response::json(&true))
            }
            "leave" if request.method == Method::POST => {
                self.note_departure(*node);
                Ok(Response::json(&true))
            }
            "fetch" if request.method == Method::POST => {
                let context = serde_json::from_slice::<FetchRequest>(&request.body).ok();
                let context = context.filter(|context| self.sharing.may_read(member, &context.repository));
                let begun = match context {
                    Some(context) => self.fetch_for(member, context).await,
                    None => false,
                };
                Ok(if begun { Response::json(&true) } else { Response::unknown() })
            }
            path if reading => match path.strip_prefix("blobs/").and_then(|text| Digest::parse(text).ok()) {
                // The member links the blob into the repository that it names, and serves it to the readers of that.
                Some(digest) => {
                    self.blob(member.filter(|_| request.repository().is_none()), readable, digest)
                }
                None => Ok(Response::unknown()),
            },
            _ => Ok(Response::unknown()),
        }
    }

    fn changes(
        self: &Arc<Self>,
        node: &NodeId,
        repository: &RepositoryName,
        request: &Request,
    ) -> Result<Response, Error> {
        let names: Vec<Reference> = request
            .query
            .iter()
            .filter(|(key, _)| key == "name")
            .filter_map(|(_, name)| Reference::parse(name).ok())
            .collect();
        let (asker, now) = (self.member(node), self.runtime.clock.monotonic());
        let after = request.get("after").and_then(|after| Reference::parse(after).ok());
        let lookup = request.get("lookup").filter(|_| after.is_none());
        // The directory and the lease come before the ledger, so that no change falls between them.
        let mut entry = lookup.map(|_| self.entry_for(&asker, repository, request));
        if request.get("changing").is_some() {
            if entry.is_none() {
                self.consult(
                    repository,
                    *node,
                    Query { is_notice: true, is_change: true, ..Query::default() },
                );
            }
            for name in &names {
                self.note_writer(*node, repository, name);
                // A manifest that comes with a tag is not being deleted. With replication, the holders of a tag get its
                // changes anyway.
                let is_expected = match name {
                    Reference::Digest(_) => names.iter().all(|name| matches!(name, Reference::Digest(_))),
                    Reference::Tag(_) => self.sharing.settings.copies == 1,
                };
                if is_expected {
                    self.asked.expect(repository, name, now);
                }
            }
        }
        if let (Some(entry), [name]) = (&mut entry, &names[..]) {
            entry.announced_by = self.writer_of(repository, name).map(|writer| writer.to_string());
            let reader = match request.get("renewing") {
                Some(_) => Leasing::Renews(position(repository).distance(asker.position)),
                None => Leasing::Takes,
            };
            let lease = request.get("leasing").and_then(|_| self.lease_for_reader(repository, name, reader));
            entry.lease_ms =
                lease.filter(|_| self.knows(repository, Some(&names))).map(|left| left.as_millis() as u64);
        }
        let view = self.registry.snapshot()?;
        let reads_names = !matches!(lookup, Some("locate" | "register"));
        let changed = match &names[..] {
            [] if reads_names => changed_since(&view, repository, request)?,
            [] => Some(BTreeSet::new()),
            _ => None,
        };
        let (mut changes, next) = if let Some(changed) = changed {
            (changes_of(&view, repository, changed)?, None)
        } else if names.is_empty() {
            view.changes(repository, after.as_ref(), PAGE_MAX)?
        } else {
            let known = names.iter().map(|name| view.change(repository, name));
            (known.collect::<Result<Vec<_>, _>>()?.into_iter().flatten().collect(), None)
        };
        if let Some(differences) = request.get("buckets").and_then(Differences::parse) {
            changes.retain(|change| differences.contains(&change.name));
        }
        if asker.protocol < OFFERS_AND_HEARTBEATS {
            // Older members do not ask whether a deleted manifest was pushed again.
            let targets: BTreeSet<_> = changes.iter().filter_map(|change| change.target.clone()).collect();
            for target in targets {
                changes.extend(view.change(repository, &Reference::Digest(target))?);
            }
        }
        let mut writers = if entry.is_none() { self.writers(repository) } else { BTreeSet::new() };
        writers.retain(|writer| self.member(writer).is_reachable());
        let is_here = match (&names[..], changes.first().and_then(|change| change.target.as_ref())) {
            ([_], Some(target)) => view.manifest_head(repository, target)?.is_some(),
            _ => false,
        };
        let holders_away = reads_names
            && !is_here
            && (self.holders_may_be_away(repository, names.first(), &BTreeSet::new())
                || self.part_may_be_away(repository, names.first())?);
        let changes = changes.into_iter().map(|change| self.signed(change));
        let next = next.map(|next| next.to_string());
        Ok(Response::json(&Changes {
            now_ms: self.runtime.clock.unix_ms(),
            changes: changes.collect(),
            position: Some(view.index()),
            writers: writers.iter().map(ToString::to_string).collect(),
            holders_away,
            connected: self.storage_members(),
            entry,
            next,
        }))
    }

    fn manifests(&self, repository: &RepositoryName, request: &Request) -> Result<Response, Error> {
        let after = request.get("after").and_then(|after| Digest::parse(after).ok());
        let view = self.registry.snapshot()?;
        let digests = view.manifests(repository, after.as_ref(), PAGE_MAX)?;
        let next = digests.last().filter(|_| digests.len() == PAGE_MAX).map(ToString::to_string);
        let mut names = Vec::with_capacity(digests.len());
        for digest in digests {
            if self.offer_of(&view, repository, &digest)?.is_some() {
                names.push(digest.to_string());
            }
        }
        Ok(Response::json(&Names { names, next }))
    }

    /// The tags of images that an engine of this machine has and this node shares.
    async fn engine_tags(&self, repository: &RepositoryName) -> Result<Response, Error> {
        let mut names = Vec::new();
        for engine in &self.engines {
            let tags = engine.tags(&RequestContext::anonymous(repository)).await.ok().flatten();
            names.extend(tags.unwrap_or_default().iter().map(ToString::to_string));
        }
        Ok(Response::json(&Names { names, next: None }))
    }

    /// A page of the repositories in the registry, merged with those that engines or the registry beside this node
    /// share.
    async fn shared_repositories(
        &self,
        member: Option<&Member>,
        request: &Request,
    ) -> Result<Response, Error> {
        let after = request.get("after");
        let mut page = self.registry.snapshot()?.repositories(after, PAGE_MAX)?;
        let next = page.last().filter(|_| page.len() == PAGE_MAX).map(ToString::to_string);
        for source in &self.engines {
            // A source that does not respond shares nothing at the moment.
            let mut names = source.repositories(&Principal::Anonymous).await.unwrap_or_default();
            names.retain(|name| after.is_none_or(|after| name.as_str() > after));
            names.retain(|name| next.as_ref().is_none_or(|next| name.as_str() < next.as_str()));
            page.extend(names);
        }
        page.sort_unstable();
        page.dedup();
        let names = page.iter().filter(|name| self.sharing.may_read(member, name)).map(ToString::to_string);
        Ok(Response::json(&Names { names: names.collect(), next }))
    }

    /// A blob in any repository that is shared with the member, or public if there is none. Otherwise, the blob of the
    /// given repository, which an engine may have.
    fn blob(
        &self,
        member: Option<&Member>,
        readable: Option<RepositoryName>,
        digest: Digest,
    ) -> Result<Response, Error> {
        let shared = self.shared_holder(member, &digest)?;
        Ok(shared
            .or(readable)
            .map_or_else(Response::unknown, |repository| Response::Blob(repository, digest)))
    }

    /// A repository that contains a blob and is shared with the member.
    pub(crate) fn shared_holder(
        &self,
        member: Option<&Member>,
        digest: &Digest,
    ) -> Result<Option<RepositoryName>, Error> {
        let holders = self.registry.snapshot()?.blob_holders(digest, None, REPOSITORIES_MAX)?;
        Ok(holders.into_iter().find(|name| self.sharing.may_read(member, name)))
    }
}

/// The names that have changed since the position in a request; `None` if it wants all.
fn changed_since(
    view: &View,
    repository: &RepositoryName,
    request: &Request,
) -> Result<Option<BTreeSet<Reference>>, Error> {
    // A page after the first one belongs to a complete list.
    let since = request.get("since").filter(|_| request.get("after").is_none());
    let Some(since) = since.and_then(|since| since.parse().ok()) else { return Ok(None) };
    Ok(view.names_since(repository, since, CHANGED_MAX)?)
}

/// The latest changes of names, as in [`View::changes`].
pub(crate) fn changes_of(
    view: &View,
    repository: &RepositoryName,
    mut names: BTreeSet<Reference>,
) -> Result<Vec<NameChange>, Error> {
    // A tag that was pushed again has a new time, but no event of its own.
    for name in names.clone() {
        if let Reference::Digest(digest) = name {
            names.extend(view.tags_of(repository, &digest, TAGS_MAX)?.into_iter().map(Reference::Tag));
        }
    }
    let mut changes = Vec::new();
    for name in names {
        let is_tag = matches!(name, Reference::Tag(_));
        changes.extend(view.change(repository, &name)?.filter(|change| is_tag || change.target.is_none()));
    }
    Ok(changes)
}
