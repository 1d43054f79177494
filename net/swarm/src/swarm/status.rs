//! The admin API for the swarm of a node: JSON below `/admin/v1/swarm`.

use dockless_oci::{Digest, RepositoryName};
use dockless_peers::calls::{self, Done, Outgoing};
use dockless_peers::{LISTED_MAX, Response, ids};
use dockless_registry::{Caller, Page, SearchTerms, TagConflict};
use dockless_rest::nodes::{
    ContestedTag, Forget, Forgotten, JoinToken, Leave, Left, Membership, Merge, NameConflict, Provider,
    Providers, ReplicaCount, Resolve, Rotate, SwarmMember, SwarmMembers, SwarmRepositories, SwarmStatus,
    Transfers,
};
use dockless_rest::operations as op;
use dockless_rest::operations::{Operation, Typed};
use dockless_rest::route::Route;
use dockless_runtime::BoxFuture;
use dockless_transport::{Member, Protocol};
use http::StatusCode;

use super::Swarm;
use crate::connection::Running;
use crate::error::{MergeError, SwarmError};
use crate::replication::UnderReplicated;

/// The maximum number of under-replicated repositories in a status.
const TOO_FEW_MAX: usize = 100;

/// How long a request waits for a node that reconnects.
const RECONNECTED_WITHIN: std::time::Duration = std::time::Duration::from_secs(10);

/// The maximum number of conflicts of immutable tags in a status.
const CONFLICTS_MAX: usize = 100;

/// How long the status lists the tags that were replaced when this node joined the swarm.
const REPLACED_SHOWN_FOR_MS: u64 = 7 * 24 * 3_600_000;

/// Why a request failed.
enum Refused {
    Body(serde_json::Error),
    Swarm(SwarmError),
}

impl<E: Into<SwarmError>> From<E> for Refused {
    fn from(error: E) -> Self {
        Self::Swarm(error.into())
    }
}

impl Swarm {
    /// Handles a request of the owner of this node.
    pub fn administer<'a>(&'a self, route: &'a Route, body: &'a [u8]) -> BoxFuture<'a, Response> {
        Box::pin(async move {
            // Wait while the node reconnects, which it does when its logins or its secret change.
            let clock = &self.connection.runtime.clock;
            let until = self.connection.runtime.clock.monotonic() + RECONNECTED_WITHIN;
            while self.connection.is_reconnecting()
                && self.connection.running().is_none()
                && clock.monotonic() < until
            {
                clock.sleep(RECONNECTED_WITHIN / 500).await;
            }
            match Box::pin(self.try_administer(route, body)).await {
                Ok(Some(response)) => response,
                Ok(None) => Response::refusal(StatusCode::NOT_FOUND, "no such endpoint"),
                Err(Refused::Body(error)) => {
                    Response::refusal(StatusCode::BAD_REQUEST, &format!("invalid request body: {error}"))
                }
                Err(Refused::Swarm(error)) => {
                    let status = match &error {
                        SwarmError::Token(_)
                        | SwarmError::NoSuchMember(_)
                        | SwarmError::Ambiguous(_)
                        | SwarmError::Merge(MergeError::NoConflict(_)) => StatusCode::BAD_REQUEST,
                        SwarmError::Joined
                        | SwarmError::Connected(_)
                        | SwarmError::Alone
                        | SwarmError::Merge(_)
                        | SwarmError::KeepsVolume(_)
                        | SwarmError::KeepsRepository(_)
                        | SwarmError::NotHandedOver(_) => StatusCode::CONFLICT,
                        _ => StatusCode::INTERNAL_SERVER_ERROR,
                    };
                    Response::refusal(status, &error.to_string())
                }
            }
        })
    }

    /// At most `limit` repositories of all members. A limit above [`LISTED_MAX`] asks for the whole list.
    async fn page_of_all_repositories(&self, after: Option<&str>, limit: usize) -> Result<Response, Refused> {
        let running = self.connection.running().ok_or(SwarmError::Alone)?;
        let listed = running.peers.page_of_repositories(after, limit.min(LISTED_MAX)).await;
        let of_others = match self.unless_agent(listed).complete() {
            Ok((page, _)) => page,
            Err(error) => return Ok(Response::refusal(StatusCode::SERVICE_UNAVAILABLE, &error.to_string())),
        };
        if limit > LISTED_MAX && of_others.next.is_some() {
            let why = "the swarm has too many repositories for one list: ask for pages with `n`";
            return Ok(Response::refusal(StatusCode::UNPROCESSABLE_ENTITY, why));
        }
        let owner = Caller::administrator();
        let terms = SearchTerms::default();
        let stored = running.peers.registry.stored();
        let mut own = stored.search(&owner, &terms, Some(limit), after).await?;
        while own.items.len() < limit
            && let Some(last) = own.next.take()
        {
            let page = stored.search(&owner, &terms, Some(limit), Some(&last)).await?;
            own.items.extend(page.items);
            own.next = page.next;
        }
        let Page { items: repositories, next } = own.merged_with_page(of_others, after, limit);
        let mut elsewhere = Vec::new();
        for name in &repositories {
            if !running.has_whole(name).await? {
                elsewhere.push(name.clone());
            }
        }
        Ok(Response::json(&SwarmRepositories { repositories, elsewhere, next }))
    }

    async fn try_administer(&self, route: &Route, body: &[u8]) -> Result<Option<Response>, Refused> {
        Ok(Some(match route.operation {
            Operation::ShowSwarm => Response::json(&self.status().await?),
            Operation::ShowSwarmSafety => Response::json(&self.safety().await?),
            Operation::ShowSwarmToken => {
                self.until_secret_is_switched().await;
                Response::json(&JoinToken { token: self.connection.token()?.to_string() })
            }
            Operation::CreateSwarm => Response::json(&JoinToken { token: self.create().await?.to_string() }),
            Operation::JoinSwarm => {
                let token = read::<op::JoinSwarm>(body)?.token;
                self.join(token.parse()?).await?;
                let status = self.status().await?;
                // Save the members now, because after a crash the node asks them whether the secret was replaced.
                // Ignore a failure, because a background task saves them too.
                if let Some(running) = self.connection.running() {
                    let _ = running.save_members(&self.connection.state).await;
                }
                Response::json(&status)
            }
            Operation::LeaveSwarm => {
                let Leave { force } = read::<op::LeaveSwarm>(body)?;
                let running = self.connection.running().ok_or(SwarmError::Alone)?;
                let unshared = running.peers.sharing.unshared_here()?.len();
                let volumes = running.volumes();
                drop(running);
                self.leave(force).await?;
                Response::json(&Left { left: true, unshared, volumes })
            }
            Operation::ForgetMember => {
                let Forget { member } = read::<op::ForgetMember>(body)?;
                Response::json(&Forgotten { forgotten: self.forget(&member).await?.to_string() })
            }
            Operation::RotateSwarm => {
                let Rotate { without } = read::<op::RotateSwarm>(body)?;
                Response::json(&self.rotator.rotate(&without).await?)
            }
            Operation::MergeSwarm => {
                let Merge { plan } = read::<op::MergeSwarm>(body)?;
                Response::json(&Box::pin(self.merges.merge_accounts(plan.as_deref())).await?)
            }
            Operation::ResolveConflicts => {
                let Resolve { names } = read::<op::ResolveConflicts>(body)?;
                self.merges.resolve_conflicts(names.clone()).await?;
                Response::json(&Resolve { names })
            }
            Operation::ListSwarmMembers => Response::json(&SwarmMembers {
                members: self.connection.running().map(|running| running.known_members()),
            }),
            Operation::ReadMemberVolume => {
                let running = self.connection.running().ok_or(SwarmError::Alone)?;
                let Ok(member) = route.part("member").parse() else { return Ok(None) };
                running.borrow_volume(&member, route.part("name"), route.part("part")).await
            }
            Operation::ListTransfers => Response::json(&Transfers {
                transfers: self.connection.running().ok_or(SwarmError::Alone)?.transfers(),
            }),
            Operation::ShowRollout => {
                let running = self.connection.running().ok_or(SwarmError::Alone)?;
                Response::json(&Box::pin(running.rollout()).await?)
            }
            Operation::ListSwarmRepositories => {
                let limit = route.get("n").and_then(|n| n.parse().ok()).unwrap_or(usize::MAX);
                let after = route.get("after").filter(|after| !after.is_empty());
                Box::pin(self.page_of_all_repositories(after, limit)).await?
            }
            Operation::LocateInSwarm => {
                let running = self.connection.running().ok_or(SwarmError::Alone)?;
                let Ok(digest) = Digest::parse(route.part("digest")) else { return Ok(None) };
                Response::json(&running.providers_of_digest(&digest).await)
            }
            Operation::LocateRepository => {
                let running = self.connection.running().ok_or(SwarmError::Alone)?;
                let Ok(repository) = RepositoryName::parse(route.part("repository")) else { return Ok(None) };
                Response::json(&running.providers_of_repository(&repository).await)
            }
            _ => return Ok(None),
        }))
    }

    /// The state of this node, the known members, and the under-replicated repositories.
    async fn status(&self) -> Result<SwarmStatus, SwarmError> {
        let Some(running) = self.connection.running() else {
            return Ok(SwarmStatus { joined: false, membership: None });
        };
        let peers = &running.peers;
        let own = running.peers.own_status(None);
        let settings = &peers.sharing.settings;
        let census = running.safety.measure().await?;
        // A deletion needs only as many replicas as the swarm can have. Otherwise a deleted repository would stay
        // listed for as long as the swarm has fewer storage members than `copies`.
        let wanted =
            |entry: &UnderReplicated| if entry.is_deletion { census.wanted } else { settings.copies };
        let short = census.short.iter().filter(|entry| entry.replicas.answering < wanted(entry));
        // `away` has the repositories that have enough replicas only if members that are briefly away are counted.
        let (too_few, away): (Vec<_>, Vec<_>) = short.partition(|entry| entry.replicas.whole < wanted(entry));
        let join = self.connection.joining.join.record().clone();
        let is_join_recent = self.connection.runtime.clock.unix_ms() < join.joined_ms + REPLACED_SHOWN_FOR_MS;
        let too_few_copies = too_few.len();
        let listed = too_few.into_iter().take(TOO_FEW_MAX);
        let membership = Membership {
            protocol: Protocol::OWN.number,
            id: peers.discovery.id().to_string(),
            name: settings.name.clone(),
            role: if peers.guest.is_some() { "guest".to_owned() } else { role(peers.is_cache()) },
            established: own.is_registered,
            crowded: own.is_crowded,
            zone: settings.zone.clone(),
            addresses: peers.discovery.addresses().iter().map(ToString::to_string).collect(),
            members: running.known_members(),
            agent: settings.is_agent,
            shares_accounts: self.connection.accounts.is_shared(),
            catching_up: !self.connection.accounts.is_caught_up(),
            accounts_problem: self.connection.accounts.problem().map(|problem| problem.to_string()),
            name_conflicts: self
                .connection
                .accounts
                .store
                .conflicts()
                .into_iter()
                .map(name_conflict)
                .collect(),
            copies: settings.copies,
            too_few_copies,
            unshared: peers.sharing.unshared_here()?.len(),
            copies_away: away.len(),
            repositories: listed.map(replica_count).collect(),
            copied: census.is_copied(),
            filling: self.connection.is_filling(),
            excluded: running.secrets.excluded_by().is_some(),
            uncompared: running.names.uncompared(),
            replaced: if is_join_recent { join.replaced_count } else { 0 },
            replaced_tags: if is_join_recent { join.replaced } else { Vec::new() },
            tag_conflicts: peers
                .registry
                .replicas()
                .tag_conflicts()?
                .into_iter()
                .take(CONFLICTS_MAX)
                .map(contested)
                .collect(),
        };
        Ok(SwarmStatus { joined: true, membership: Some(membership) })
    }
}

/// Parses a request body. An unreadable body must not count as an empty one: `rotate` would then exclude nobody.
fn read<O: Typed>(body: &[u8]) -> Result<O::Body, Refused> {
    serde_json::from_slice(if body.is_empty() { b"{}" } else { body }).map_err(Refused::Body)
}

fn replica_count(entry: &UnderReplicated) -> ReplicaCount {
    let problem = entry.problem.clone().or_else(|| entry.is_deletion.then(|| "a deletion".to_owned()));
    ReplicaCount { name: entry.repository.clone(), copies: entry.replicas.whole, problem }
}

fn name_conflict(conflict: dockless_registry::access::merge::NameConflict) -> NameConflict {
    let kind = conflict.kind.to_owned();
    let created_ms = conflict.created_ms;
    NameConflict { name: conflict.name, kind, created_ms, repositories: conflict.repositories }
}

fn contested(TagConflict { repository, tag, kept, rejected, .. }: TagConflict) -> ContestedTag {
    ContestedTag { repository, tag: tag.to_string(), kept, rejected }
}

fn role(is_cache: bool) -> String {
    if is_cache { "cache" } else { "storage" }.to_owned()
}

fn member(member: &Member) -> SwarmMember {
    SwarmMember {
        id: member.node.to_string(),
        name: member.name.clone(),
        accounts: member.accounts,
        shares_accounts: member.shares_accounts,
        role: role(member.is_cache),
        zone: member.zone.clone(),
        protocol: member.has_description().then_some(member.protocol),
        addresses: member.addresses.iter().map(ToString::to_string).collect(),
        connected: member.connected,
        idle: member.idle,
        relayed: member.relayed,
        seen_ms: member.seen_ms,
        round_trip_ms: member.round_trip.map(|time| time.as_secs_f64() * 1000.0),
    }
}

impl Running {
    fn known_members(&self) -> Vec<SwarmMember> {
        let shown = |known: &Member| SwarmMember {
            connected: known.connected && self.peers.answers(known),
            ..member(known)
        };
        self.peers.discovery.members().iter().map(shown).collect()
    }

    /// Whether this node stores the whole repository. The mirror of an upstream registry counts as whole.
    async fn has_whole(&self, repository: &RepositoryName) -> Result<bool, dockless_registry::Error> {
        let peers = &self.peers;
        let replicas = self.locator.replicas();
        let is_stored = peers
            .registry
            .stored()
            .view()
            .is_ok_and(|view| view.usage(repository).is_ok_and(|usage| usage.manifests > 0));
        let is_holder = match peers.sharing.settings.copies {
            1 => self.locator.has_replica(repository),
            _ => replicas.role_in(repository).is_holder && !replicas.is_spread(repository),
        };
        if peers.registry.is_mirrored(repository) {
            return Ok(true);
        }
        if is_stored && !peers.sharing.is_shared(repository) {
            return Ok(true);
        }
        let is_arriving = !replicas.senders(repository).is_empty() || peers.join.record().is_filling;
        Ok(is_stored
            && is_holder
            && !is_arriving
            && self.replication.missing_layers(repository).await?.is_empty())
    }

    /// The members that have a manifest or blob with this digest, including this node.
    async fn providers_of_digest(&self, digest: &Digest) -> Providers {
        let is_here = self.peers.registry.stored().view().ok().is_some_and(|view| {
            view.blob_holders(digest, None, 1).is_ok_and(|holders| !holders.is_empty())
                || view.manifest_holders(digest, 1).is_ok_and(|holders| !holders.is_empty())
        });
        // Members announce repositories, not digests, so all reachable members are asked.
        self.providers(is_here, &self.peers.connected(), calls::HasDigest::request(digest)).await
    }

    /// The members that have content of a repository.
    async fn providers_of_repository(&self, repository: &RepositoryName) -> Providers {
        let is_here = self.peers.registry.stored().view().ok().is_some_and(|view| {
            view.manifests(repository, None, 1).is_ok_and(|manifests| !manifests.is_empty())
        });
        let mut holders = self.locator.holders(repository).await;
        // Also ask the other connected members, because the lookup finds only some of those that have pulled the
        // repository.
        let mut others = self.peers.connected();
        others.retain(|other| other.connected && holders.iter().all(|holder| holder.node != other.node));
        holders.extend(others);
        self.providers(is_here, &holders, calls::HasRepository::request(repository)).await
    }

    /// Sends `request` to each member, and lists those that have the content. This node comes first if `is_here`.
    async fn providers(&self, is_here: bool, members: &[Member], request: Outgoing<Done>) -> Providers {
        let mut providers = Vec::new();
        if is_here {
            let name = self.peers.sharing.settings.name.clone();
            providers.push(Provider::Node { id: self.peers.discovery.id().to_string(), name, own: true });
        }
        for (node, _) in self.peers.client.ask_all(&ids(members), request).await.answered {
            providers.push(Provider::Member(member(&self.peers.member(&node))));
        }
        Providers { providers }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rotation_with_an_unreadable_exclusion_is_refused() {
        for (body, is_valid) in [
            ("", true),
            (r#"{"without":["a"]}"#, true),
            (r#"{"without":"a"}"#, false),
            (r#"{"withuot":["a"]}"#, false),
        ] {
            assert_eq!(read::<op::RotateSwarm>(body.as_bytes()).is_ok(), is_valid, "{body}");
        }
    }
}
