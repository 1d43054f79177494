//! The swarm's part in a backup: every member says what it has, and lends its volumes.
//!
//! Replicas do not make the answer of a member unnecessary. Volumes have none, and a member that is cut off goes on
//! taking pushes.

use std::collections::BTreeSet;

use dockless_meta::{NodeId, View};
use dockless_oci::RepositoryName;
use dockless_overlay::table::MEMBERS_MAX;
use dockless_peers::calls;
use dockless_peers::wire::{Hint, Inventory, PAGE_MAX};
use dockless_peers::{Asked, GONE_AFTER, PeerError, Request, Response, label};
use dockless_registry::{Error, Survey, VolumeOfMember};
use dockless_transport::Member;
use futures_util::{FutureExt as _, StreamExt as _, stream};
use http::StatusCode;

use crate::connection::Running;

/// The number of members that are asked at the same time.
const ASKED_AT_ONCE: usize = 48;

/// The maximum number of pages of one member: ten million repositories.
const PAGES_MAX: usize = 2_000;

impl Running {
    /// Handles [`calls::ListInventory`].
    pub(super) fn answer_inventory(&self, asker: &Member, request: &Request) -> Result<Response, Error> {
        let (registry, sharing) = (&self.peers.registry, &self.peers.sharing);
        let view = registry.stored().view()?;
        let after = request.get("after");
        let page = view.repositories(after, PAGE_MAX)?;
        let next = if page.len() == PAGE_MAX { page.last().map(ToString::to_string) } else { None };
        let mut inventory = Inventory { next, ..Inventory::default() };
        for name in page.into_iter().filter(|name| !registry.is_mirrored(name)) {
            if !sharing.may_read(Some(asker), &name) {
                inventory.withheld += 1;
                continue;
            }
            if asker.accounts && !sharing.has_accounts() && has_push_without_login(&view, &name)? {
                inventory.pushed_without_login.push(name.clone());
            }
            inventory.repositories.push(name);
        }
        if after.is_none() {
            for volume in registry.volumes().map(|volumes| volumes.sizes()).unwrap_or_default() {
                if sharing.may_read(Some(asker), &volume.repository) {
                    inventory.volumes.push(volume.name);
                } else {
                    inventory.withheld += 1;
                }
            }
            inventory.members = self.peers.discovery.select(|member| Some((Hint::of(member), label(member))));
        }
        Ok(calls::ListInventory::respond(&inventory))
    }

    /// Handles [`calls::ReadVolume`]. A member may read a volume if it may read the repository of its snapshots.
    pub(super) async fn lend_volume(&self, asker: &Member, request: &Request) -> Result<Response, Error> {
        let volumes = self.peers.registry.volumes().ok_or(Error::NameUnknown)?;
        let (name, part) = request.get("name").zip(request.get("part")).ok_or(Error::NameUnknown)?;
        let volume = volumes.sizes().into_iter().find(|volume| volume.name == name);
        if !volume.is_some_and(|volume| self.peers.sharing.may_read(Some(asker), &volume.repository)) {
            return Err(Error::NameUnknown);
        }
        Ok(Response::Json(StatusCode::OK, volumes.lend(&asker.node.to_string(), name, part).await?))
    }

    /// Passes a request of this node's backup on to the member that has the volume.
    pub(super) async fn borrow_volume(&self, node: &NodeId, name: &str, part: &str) -> Response {
        let asking = self.peers.client.ask(node, calls::ReadVolume::request(name, part));
        match self.peers.unless_silent(node, Asked::Content, GONE_AFTER, asking).await {
            Ok(Some(reply)) => Response::Json(StatusCode::OK, reply.body.to_vec()),
            Ok(None) => Response::refusal(StatusCode::NOT_FOUND, "the member no longer offers it"),
            Err(error) => Response::refusal(StatusCode::SERVICE_UNAVAILABLE, &error.to_string()),
        }
    }

    /// See [`dockless_registry::Names::survey`].
    pub(super) async fn survey(&self) -> Survey {
        let peers = &self.peers;
        let mut survey = Survey::default();
        let mut waiting = peers.discovery.select(|member| Some((member.node, label(member))));
        if waiting.is_empty() && peers.discovery.expects_members() && !peers.is_only_member() {
            let why = "this node has reached none of them: see `dockless swarm status`";
            survey.left_out.push(("the other members".to_owned(), why.to_owned()));
        }
        let mut known = BTreeSet::from_iter(waiting.iter().map(|(node, _)| *node));
        known.insert(peers.discovery.id());
        // Ask in rounds, because a node may not have met every member that the others know.
        while !waiting.is_empty() {
            let ask = |(node, label): (NodeId, String)| {
                async move { (node, label, self.inventory_of(&node).await) }.boxed()
            };
            let asking = Vec::from_iter(std::mem::take(&mut waiting).into_iter().map(ask));
            let mut answers = stream::iter(asking).buffered(ASKED_AT_ONCE);
            while let Some((node, label, answer)) = answers.next().await {
                for (hint, label) in self.add_answer(&mut survey, node, &label, answer) {
                    let Some(contact) = hint.contact() else { continue };
                    if !peers.departures.has_left(&contact.node) && known.insert(contact.node) {
                        peers.discovery.introduce(&contact);
                        waiting.push((contact.node, label));
                    }
                }
            }
            if known.len() > MEMBERS_MAX + 1 {
                let why =
                    format!("a backup asks at most {MEMBERS_MAX}: let machines that only pull be guests");
                survey.left_out.push(("further members".to_owned(), why));
                break;
            }
        }
        survey
    }

    /// All pages of a member's inventory in one; `None` if it runs release 0.4.0, which has none.
    async fn inventory_of(&self, node: &NodeId) -> Result<Option<Inventory>, PeerError> {
        let read = |request| async move {
            let asking = self.peers.client.json::<Inventory>(node, request);
            self.peers.unless_silent(node, Asked::Lookup, GONE_AFTER, asking).await
        };
        let Some(mut all) = read(calls::ListInventory::request()).await? else { return Ok(None) };
        for _ in 0..PAGES_MAX {
            let Some(after) = all.next else { return Ok(Some(all)) };
            let Some(page) = read(calls::ListInventory::request().with("after", after)).await? else {
                return Ok(None);
            };
            all.repositories.extend(page.repositories);
            all.pushed_without_login.extend(page.pushed_without_login);
            all.withheld = all.withheld.saturating_add(page.withheld);
            all.next = page.next;
        }
        Err(PeerError::Reported("its list of repositories does not end".to_owned()))
    }

    /// Adds the answer of a member to a survey. Returns the members that it knows.
    fn add_answer(
        &self,
        survey: &mut Survey,
        node: NodeId,
        label: &str,
        answer: Result<Option<Inventory>, PeerError>,
    ) -> Vec<(Hint, String)> {
        let (member, sharing) = (self.peers.member(&node), &self.peers.sharing);
        let item = format!("the member {label}");
        let inventory = match answer {
            Ok(Some(inventory)) => inventory,
            Ok(None) => {
                let why = "its release cannot tell whether it has volumes or images of its own: upgrade it";
                survey.left_out.push((item, why.to_owned()));
                return Vec::new();
            }
            Err(error) => {
                let why = format!(
                    "it does not answer ({error}), and may have volumes or images of its own: start it, or run \
                     `dockless swarm forget` if it is gone for good"
                );
                survey.left_out.push((item, why));
                return Vec::new();
            }
        };
        if inventory.withheld > 0 {
            let why = format!(
                "it keeps {} of its repositories and volumes to itself: share them (`swarm.share`, `swarm.private`, \
                 `dockless swarm merge`), or make the backup there",
                inventory.withheld
            );
            survey.left_out.push((item.clone(), why));
        }
        let unprotected = BTreeSet::from_iter(inventory.pushed_without_login);
        for name in inventory.repositories {
            let is_refused = !sharing.is_shared(&name)
                || sharing.excludes(&member, &name)
                || (unprotected.contains(&name) && !sharing.trusts_names_of(&member));
            if self.peers.registry.is_mirrored(&name) {
                let why = format!("{item} has images under this name, which is that of an upstream here");
                survey.left_out.push((name.to_string(), why));
            } else if is_refused {
                let why = format!(
                    "this node does not take it from {item}: give both the same logins, `swarm.share` and `swarm.private`"
                );
                survey.left_out.push((name.to_string(), why));
            } else {
                survey.repositories.insert(name);
            }
        }
        let volume = |name| VolumeOfMember { member: node, label: label.to_owned(), name };
        survey.volumes.extend(inventory.volumes.into_iter().map(volume));
        inventory.members
    }
}

/// Whether a name of a repository was last set by a node without access control.
fn has_push_without_login(view: &View, repository: &RepositoryName) -> Result<bool, Error> {
    let mut after = None;
    loop {
        let (changes, next) = view.changes(repository, after.as_ref(), PAGE_MAX)?;
        if changes.iter().any(|change| change.target.is_some() && !change.accounts) {
            return Ok(true);
        }
        if next.is_none() {
            return Ok(false);
        }
        after = next;
    }
}
