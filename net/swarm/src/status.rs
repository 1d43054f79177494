//! The admin API for the swarm of a node: JSON below `/admin/v1/swarm`.

use dockless_meta::NodeId;
use dockless_oci::{Digest, RepositoryName};
use dockless_transport::{Member, PROTOCOL};
use http::{Method, StatusCode};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::message::{Request, Response};
use crate::peers::label;
use crate::swarm::{Running, Swarm, SwarmError};

/// The maximum number of repositories with too few copies in a status.
const TOO_FEW_MAX: usize = 100;

#[derive(Deserialize)]
struct Join {
    token: String,
}

#[derive(Deserialize)]
struct Forget {
    member: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Leave {
    force: bool,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Rotate {
    without: Vec<String>,
}

impl Swarm {
    /// Handles a request of the owner of this node.
    pub async fn administer(&self, request: Request) -> Response {
        if let Err(error) = check_body(&request.path, &request.body) {
            return Response::refusal(StatusCode::BAD_REQUEST, &format!("the body cannot be read: {error}"));
        }
        match self.try_administer(&request).await {
            Ok(Some(value)) => Response::json(&value),
            Ok(None) => Response::refusal(StatusCode::NOT_FOUND, "no such endpoint"),
            Err(error) => {
                let status = match &error {
                    SwarmError::Token(_) | SwarmError::NoSuchMember(_) | SwarmError::Ambiguous(_) => {
                        StatusCode::BAD_REQUEST
                    }
                    SwarmError::Joined
                    | SwarmError::Connected(_)
                    | SwarmError::Alone
                    | SwarmError::NotHandedOver(_) => StatusCode::CONFLICT,
                    _ => StatusCode::INTERNAL_SERVER_ERROR,
                };
                Response::refusal(status, &error.to_string())
            }
        }
    }

    async fn try_administer(&self, request: &Request) -> Result<Option<Value>, SwarmError> {
        let reading = request.method == Method::GET || request.method == Method::HEAD;
        let writing = request.method == Method::POST;
        Ok(Some(match request.path.as_str() {
            "" if reading => self.status()?,
            "token" if reading => json!({ "token": self.token()?.to_string() }),
            "create" if writing => json!({ "token": self.create().await?.to_string() }),
            "join" if writing => {
                let Ok(Join { token }) = serde_json::from_slice(&request.body) else { return Ok(None) };
                self.join(token.parse()?).await?;
                self.status()?
            }
            "leave" if writing => {
                let Leave { force } = serde_json::from_slice(&request.body).unwrap_or_default();
                let unshared = self.running().ok_or(SwarmError::Alone)?.peers.sharing.unshared_here()?.len();
                self.leave(force).await?;
                json!({ "left": true, "unshared": unshared })
            }
            "forget" if writing => {
                let Ok(Forget { member }) = serde_json::from_slice(&request.body) else { return Ok(None) };
                json!({ "forgotten": self.forget(&member).await?.to_string() })
            }
            "rotate" if writing => {
                let Rotate { without } = serde_json::from_slice(&request.body).unwrap_or_default();
                json!({ "token": self.rotate(&without).await?.to_string() })
            }
            "members" if reading => json!({ "members": self.status()?["members"] }),
            "transfers" if reading => {
                let running = self.running().ok_or(SwarmError::Alone)?;
                let name = |node: &NodeId| label(&running.peers.member(node));
                json!({ "transfers": running.pieces.transfers(name) })
            }
            "repositories" if reading => {
                let running = self.running().ok_or(SwarmError::Alone)?;
                let mut names = running.peers.repositories().await;
                names.extend(running.peers.registry.repositories(TOO_FEW_MAX * 100, None).await?.items);
                names.sort_unstable();
                names.dedup();
                json!({ "repositories": names.iter().map(ToString::to_string).collect::<Vec<_>>() })
            }
            path if reading => {
                let running = self.running().ok_or(SwarmError::Alone)?;
                if let Some(digest) =
                    path.strip_prefix("providers/").and_then(|text| Digest::parse(text).ok())
                {
                    running.providers_of_digest(&digest).await
                } else if let Some(name) = path.strip_prefix("repositories/") {
                    match RepositoryName::parse(name) {
                        Ok(repository) => running.providers_of_repository(&repository).await,
                        Err(_) => return Ok(None),
                    }
                } else {
                    return Ok(None);
                }
            }
            _ => return Ok(None),
        }))
    }

    /// The state of this node, the known members, and the repositories with too few copies.
    fn status(&self) -> Result<Value, SwarmError> {
        let Some(running) = self.running() else { return Ok(json!({ "joined": false })) };
        let members: Vec<Value> = running.peers.discovery.members().iter().map(member).collect();
        let wanted = running.peers.sharing.settings.copies;
        let (too_few, away): (Vec<_>, Vec<_>) =
            running.replication.under_replicated()?.into_iter().partition(|one| one.copies < wanted);
        let listed = too_few.iter().take(TOO_FEW_MAX);
        Ok(json!({
            "joined": true,
            "protocol": PROTOCOL,
            "id": running.peers.discovery.id().to_string(),
            "name": running.peers.sharing.settings.name,
            "role": role(running.peers.is_cache()),
            "established": running.peers.own_status(None).is_registered,
            "crowded": running.peers.own_status(None).is_crowded,
            "zone": running.peers.sharing.settings.zone,
            "addresses": running.peers.discovery.addresses(),
            "members": members,
            "copies": wanted,
            "too_few_copies": too_few.len(),
            "unshared": running.peers.sharing.unshared_here()?.len(),
            "copies_away": away.len(),
            "repositories": listed
                .map(|one| json!({ "name": one.repository.as_str(), "copies": one.copies, "problem": one.problem }))
                .collect::<Vec<_>>(),
        }))
    }
}

/// An unreadable body must not count as an empty one: `rotate` would then exclude nobody.
fn check_body(path: &str, body: &[u8]) -> serde_json::Result<()> {
    match path {
        _ if body.is_empty() => Ok(()),
        "join" => serde_json::from_slice::<Join>(body).map(drop),
        "leave" => serde_json::from_slice::<Leave>(body).map(drop),
        "forget" => serde_json::from_slice::<Forget>(body).map(drop),
        "rotate" => serde_json::from_slice::<Rotate>(body).map(drop),
        _ => Ok(()),
    }
}

fn role(is_cache: bool) -> &'static str {
    if is_cache { "cache" } else { "storage" }
}

fn member(member: &Member) -> Value {
    json!({
        "id": member.node.to_string(),
        "name": member.name,
        "accounts": member.accounts,
        "role": role(member.is_cache),
        "zone": member.zone,
        "protocol": (member.protocol > 0).then_some(member.protocol),
        "addresses": member.addresses,
        "connected": member.connected,
        "idle": member.idle,
        "relayed": member.relayed,
        "seen_ms": member.seen_ms,
        "round_trip_ms": member.round_trip.map(|time| time.as_secs_f64() * 1000.0),
    })
}

impl Running {
    /// The members that have a manifest or blob with this digest, including this node.
    async fn providers_of_digest(&self, digest: &Digest) -> Value {
        let own = self.peers.registry.snapshot().ok().is_some_and(|view| {
            view.blob_holders(digest, None, 1).is_ok_and(|holders| !holders.is_empty())
                || view.manifest_holders(digest, 1).is_ok_and(|holders| !holders.is_empty())
        });
        // Members announce repositories, not digests, so all reachable members are asked.
        self.providers(own, &self.peers.connected(), &format!("/peer/v1/has/{digest}")).await
    }

    /// The members that have content of a repository.
    async fn providers_of_repository(&self, repository: &RepositoryName) -> Value {
        let own = self.peers.registry.snapshot().ok().is_some_and(|view| {
            view.manifests(repository, None, 1).is_ok_and(|manifests| !manifests.is_empty())
        });
        let mut holders = self.locator.holders(repository).await;
        // The directory names only some of the members that have pulled it.
        let mut others = self.peers.connected();
        others.retain(|other| other.connected && holders.iter().all(|holder| holder.node != other.node));
        holders.extend(others);
        self.providers(own, &holders, &format!("/peer/v1/holds?repository={repository}")).await
    }

    async fn providers(&self, own: bool, members: &[Member], path: &str) -> Value {
        let mut providers = Vec::new();
        if own {
            let name = &self.peers.sharing.settings.name;
            providers.push(json!({ "id": self.peers.discovery.id().to_string(), "name": name, "own": true }));
        }
        let limit = std::time::Duration::from_secs(2);
        let asking = members.iter().map(|member| self.peers.client.get(&member.node, path, limit));
        let answers = futures_util::future::join_all(asking).await;
        for (one, answer) in members.iter().zip(answers) {
            if matches!(answer, Ok(Some(_))) {
                providers.push(member(&self.peers.member(&one.node)));
            }
        }
        json!({ "providers": providers })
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
            assert_eq!(check_body("rotate", body.as_bytes()).is_ok(), is_valid, "{body}");
        }
    }
}
