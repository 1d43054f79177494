//! A node outside the group that gets its images: an agent, a guest, a mirror, or the target of a replication rule.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use dockless_oci::{RepositoryName, Tag};
use serde_json::{Value, json};

use crate::Checked;
use crate::change::{Right, Users};
use crate::group::Group;
use crate::host::{Host, PORT, shown};
use crate::observation::{Name, Observer, Scope, Seen, State};
use crate::plan::{APP, FrontKind, TAGS};
use crate::reached::Rare;

/// The last part of its address.
pub(crate) const FRONT: u8 = 50;

/// Longer than a mirror serves a tag without asking.
const STALE_AFTER: Duration = Duration::from_millis(1_100);

/// A rule waits five minutes at most before it tries again.
const REPLICATED_WITHIN: Duration = Duration::from_secs(400);

pub(crate) struct Front {
    pub(crate) kind: FrontKind,
    pub(crate) host: Host,
    /// The tags that a rule has left as they are, until it sets them again.
    kept: RefCell<BTreeSet<Name>>,
}

impl Front {
    pub(crate) fn new(group: &Group, kind: FrontKind, seed: u64) -> Self {
        Self::at(group, kind, FRONT, seed)
    }

    /// `number` is the last part of its address.
    pub(crate) fn at(group: &Group, kind: FrontKind, number: u8, seed: u64) -> Self {
        match kind {
            FrontKind::Agent => Rare::Agent.note(),
            FrontKind::Guest => Rare::Guest.note(),
            FrontKind::Mirror => Rare::Mirror.note(),
            FrontKind::Target => Rare::Rule.note(),
        }
        Self { kind, host: Host::new(&group.world, &group.wires, number, seed), kept: RefCell::default() }
    }

    /// Whether it asks the group about each request, with the client's login.
    pub(crate) fn is_proxy(&self) -> bool {
        matches!(self.kind, FrontKind::Agent | FrontKind::Guest)
    }

    /// Starts it. If the group has other tokens or members by now, its operator gives it those.
    pub(crate) async fn connect(&self, group: &Group, users: &Users) -> Checked {
        let first = group.members().next().unwrap();
        let token = async |path| Ok::<_, String>(first.must("GET", path, Value::Null).await?["token"].take());
        let url = |host: &Host| format!("http://{}:{PORT}", host.name());
        let configuration = match self.kind {
            FrontKind::Agent => {
                let servers = Vec::from_iter(group.members().map(url));
                // Further agents find the first one, as they would by multicast.
                let first_agent = format!("swarm.bootstrap = ['10.0.0.{FRONT}:5001']\n");
                let bootstrap = if self.host.is_front() { "" } else { &first_agent };
                format!(
                    "agent.token = {}\nagent.servers = {servers:?}\n{bootstrap}",
                    token("cluster/agent-token").await?
                )
            }
            FrontKind::Guest => format!("agent.token = {}\n", token("swarm/guest-token").await?),
            FrontKind::Mirror => {
                let login =
                    users.secret("root").map(|secret| format!("username = 'root'\npassword = '{secret}'\n"));
                let address = url(first);
                format!(
                    "[[upstream]]\naddress = 'up.lan={address}'\nfresh_for = '1s'\n{}",
                    login.unwrap_or_default()
                )
            }
            FrontKind::Target => String::new(),
        };
        if self.host.configuration.replace(configuration.clone()) != configuration {
            self.host.stop().await?;
        }
        self.host.start().await
    }

    /// Pulls a tag of the group here.
    pub(crate) async fn pull(&self, users: &Users, repository: &str, tag: &str) -> Checked<Seen> {
        let prefix = if self.kind == FrontKind::Mirror { "up.lan/" } else { "" };
        let seen = Observer { users, host: &self.host }.pull(&format!("{prefix}{repository}"), tag).await?;
        if let Seen::Image(image) = seen
            && self.is_proxy()
            && users.have_logins()
        {
            // It has the image in its cache now.
            for user in ["anonymous", "bob"] {
                let layer = &users.images[image].blobs().last().unwrap().digest;
                for path in [format!("manifests/{tag}"), format!("blobs/{layer}")] {
                    self.expect_refusal(users, user, &format!("/v2/{repository}/{path}")).await?;
                }
            }
        }
        Ok(seen)
    }

    async fn expect_refusal(&self, users: &Users, user: &str, target: &str) -> Checked {
        let response =
            self.host.send(&users.caller(user), "GET", target, &[("accept", "*/*")], Bytes::new()).await;
        if matches!(response.status, 401 | 403 | 429 | 503..) {
            return Ok(());
        }
        Err(format!("a cache serves what its registry refuses: {user} gets {target}: {}", shown(&response)))
    }

    /// The manual says that a rule leaves a tag whose target "has had that image and has moved on".
    fn has_had(&self, users: &Users, tag: &str, wanted: Seen) -> bool {
        let (FrontKind::Target, Seen::Image(image)) = (self.kind, wanted) else { return false };
        let (repository, tag) = (RepositoryName::parse(APP).unwrap(), Tag::parse(tag).unwrap());
        let view = self.host.view().unwrap();
        let earlier = view.earlier_targets(&repository, &tag, 100).unwrap();
        view.tag(&repository, &tag).unwrap().is_some()
            && earlier.iter().any(|one| one.digest == users.images[image].manifest.digest)
    }

    /// Whether the manual allows what it serves for a tag.
    pub(crate) async fn agrees(
        &self,
        users: &Users,
        repository: &str,
        tag: &str,
        own: Seen,
        of_source: Seen,
    ) -> bool {
        match (own, of_source) {
            // Rules and mirrors follow tags, so they keep a platform that was deleted at their source.
            (Seen::Image(one), Seen::Incomplete(other)) if one == other => !self.is_proxy(),
            // A mirror keeps the old image while it cannot download the new one, and must say so.
            (Seen::Image(_), Seen::Incomplete(_)) if self.kind == FrontKind::Mirror => {
                let before = self.host.unconfirmed().await.unwrap().len();
                users
                    .send(&self.host, "GET", &format!("/v2/up.lan/{repository}/manifests/{tag}"), None)
                    .await;
                self.host.unconfirmed().await.unwrap().len() > before
            }
            _ => own == of_source,
        }
    }

    /// Checks that it comes to serve the state of a group without faults.
    pub(crate) async fn check(&self, group: &Group, users: &Users, scope: &Scope, state: &State) -> Checked {
        self.connect(group, users).await?;
        let settings = group.members().next().unwrap().must("GET", "settings", Value::Null).await?;
        // An undo has taken the rule back.
        if self.kind == FrontKind::Target && settings["settings"]["replication"].is_null() {
            return Ok(());
        }
        group.world.clock.sleep(STALE_AFTER).await;
        let is_meant = |repository: &&&str| self.kind != FrontKind::Target || **repository == APP;
        let began = group.world.clock.monotonic();
        let follows = async || {
            if self.kind == FrontKind::Target {
                confirm_deletions(group).await?;
            }
            // Only after a partition can a rule have lost track of what it has copied.
            let is_final =
                group.setup.has_faults && group.world.clock.monotonic() > began + REPLICATED_WITHIN;
            for (repository, tag) in
                scope.images.keys().filter(is_meant).flat_map(|one| TAGS.map(|tag| (*one, tag)))
            {
                let (name, seen) = (Name::Tag(repository, tag), self.pull(users, repository, tag).await?);
                if self.agrees(users, repository, tag, seen, state[&name]).await {
                    self.kept.borrow_mut().remove(&name);
                } else if self.kept.borrow().contains(&name)
                    || is_final && self.has_had(users, tag, state[&name])
                {
                    self.kept.borrow_mut().insert(name);
                } else {
                    let (kind, wanted) = (self.kind, state[&name]);
                    return Err(format!(
                        "the {kind:?} does not follow: {name:?} is {seen:?}, not {wanted:?}"
                    ));
                }
                if let (Seen::Image(_), Some(token), true) =
                    (seen, state.get(&Name::Right(Right::Token)), self.is_proxy())
                {
                    let target = format!("/v2/{repository}/manifests/{tag}");
                    match token {
                        Seen::Absent => self.expect_refusal(users, "ci", &target).await?,
                        // So that the cache knows this login before it is revoked.
                        _ => drop(
                            self.host
                                .send(&users.caller("ci"), "GET", &target, &[("accept", "*/*")], Bytes::new())
                                .await,
                        ),
                    }
                }
            }
            Ok(())
        };
        match self.kind {
            FrontKind::Target => group.within(REPLICATED_WITHIN, follows).await,
            _ => group.eventually(follows).await,
        }
    }
}

/// Does what the problem says that a rule lists when its source has lost all tags at once.
async fn confirm_deletions(group: &Group) -> Checked {
    for host in group.members() {
        let problems = host.must("GET", "status", Value::Null).await?["problems"].to_string();
        if problems.contains("--confirm-deletions") {
            host.must("POST", "replication", json!({ "name": "out", "confirm_deletions": true })).await?;
        }
    }
    Ok(())
}
