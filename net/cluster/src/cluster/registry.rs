//! Implements the traits through which the registry queries its cluster: which members can run jobs, and which content
//! the other members keep.
//!
//! In a survey, a member asks all other members for their status. Each answer has the member's profile, which lists its
//! settings and the jobs that it offers.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use dockless_meta::{Command, Ledger as _, LedgerError};
use dockless_oci::{Digest, RepositoryName};
use dockless_registry::Membership;
use dockless_registry::jobs::{
    Members, Message, Rank, Topology, Unanswered, Uses, UsesUnavailable, Worker, Workers,
};
use dockless_runtime::{BoxFuture, async_trait};
use futures_util::future::try_join_all;
use serde_json::Value;

use super::Cluster;
use crate::message::{Answer, Request};
use crate::profile::Policy;

#[async_trait]
impl Members for Cluster {
    async fn ask(&self, id: &str, message: Message<'_>, limit: Duration) -> Result<Value, Unanswered> {
        let Message { kind, repository: None, body } = message else { return Err(Unanswered::Refused) };
        let member = self.member().ok_or(Unanswered::Silent)?;
        let id = id.parse().map_err(Unanswered::failed)?;
        let request = Request::Query { kind: kind.to_owned(), body };
        let node = member.others().get(&id).cloned().ok_or(Unanswered::Refused)?;
        match member.peers.ask(&node, &request, &[], limit).await {
            Ok(Answer::Query(answer)) => answer.ok_or(Unanswered::Refused),
            Ok(Answer::Unsupported) => Err(Unanswered::Refused),
            _ => Err(Unanswered::Silent),
        }
    }

    fn workers(&self) -> Option<Workers> {
        let member = self.member()?;
        let leader = member.leader().map(|leader| leader.node_id);
        let failed = member.survey.failed_surveys.lock().clone();
        let nodes = member.members().nodes;
        let worker = |id: u64| Worker {
            name: nodes.get(&id).map_or_else(|| id.to_string(), |node| node.label(id)),
            id: id.to_string(),
            rank: if leader == Some(id) { Rank::Leader } else { Rank::Storage },
            is_reachable: id == member.id || leader == Some(id) || !failed.is_lost(id),
            shares_state: true,
            offers: member
                .roster
                .get()
                .profiles
                .get(&id)
                .and_then(|profile| profile.jobs.clone())
                .map(Arc::new),
        };
        let others: BTreeMap<u64, Worker> = member.others().keys().map(|id| (*id, worker(*id))).collect();
        let is_follower = leader.is_some_and(|leader| leader != member.id) && member.check().is_ok();
        // The leader ranks first, so it can assign jobs at once. A follower must first learn which jobs the other
        // members offer.
        let knows_all_offers =
            others.iter().all(|(id, worker)| worker.offers.is_some() || failed.was_surveyed(*id));
        Some(Workers {
            topology: Topology::Cluster,
            own: worker(member.id),
            others: others.into_values().collect(),
            is_settled: member.leads() || (is_follower && knows_all_offers),
        })
    }

    async fn announce_uses(&self, repository: &RepositoryName, uses: &Uses) {
        if !self.is_joined() {
            return;
        }
        let manifests =
            uses.manifests.iter().map(|(digest, _)| (repository.clone(), digest.clone())).collect();
        if let Err(error) = self.ledger().submit(Command::NotePulls { manifests }).await {
            tracing::debug!(%repository, %error, "cannot record a pull in the cluster; only this member knows of it");
        }
    }

    async fn gather_uses(
        &self,
        repository: &RepositoryName,
        failed: &mut HashSet<String>,
    ) -> Result<(), UsesUnavailable> {
        let Some(member) = self.member() else { return Ok(()) };
        // `failed` names the members that did not answer an earlier call. Fail at once instead of waiting for them
        // again.
        if let Some(label) = failed.iter().next() {
            return Err(UsesUnavailable::never_reported(label.clone()));
        }
        let mut nodes = member.members().nodes;
        nodes.remove(&member.id);
        let asking: Vec<_> =
            nodes.iter().map(|(id, node)| member.protection.gather_uses(*id, node, repository)).collect();
        if let Err(error) = try_join_all(asking).await {
            failed.insert(error.member.clone());
            return Err(error);
        }
        Ok(())
    }
}

impl Membership for Cluster {
    fn is_member(&self) -> bool {
        self.is_joined()
    }

    fn name(&self) -> Option<String> {
        let member = self.member()?;
        member.members().nodes.get(&member.id).map(|node| node.name.clone())
    }

    fn leads(&self) -> bool {
        self.delivers()
    }

    fn shares_retention(&self) -> bool {
        let Some(member) = self.member() else { return true };
        let own_policy = &member.profile().policy;
        let agrees = |policy: Policy| {
            policy.retention == own_policy.retention && policy.immutable == own_policy.immutable
        };
        // The list has only the policies that differ from this node's. `None` is an unknown policy, which counts as a
        // disagreement.
        member.protection.other_policies().into_iter().all(|policy| policy.is_some_and(agrees))
    }

    fn is_upgraded(&self) -> bool {
        let Some(member) = self.member() else { return true };
        let roster = member.roster.get();
        let own = member.profile().protocol;
        member
            .others()
            .iter()
            .all(|(id, _)| roster.profiles.get(id).is_some_and(|profile| profile.protocol >= own))
    }

    fn other_mirror(&self, repository: &RepositoryName) -> Option<String> {
        let member = self.member()?;
        let (upstream, _) = repository.as_str().split_once('/')?;
        let roster = member.roster.get();
        let mirrors = |id: &u64| {
            roster
                .profiles
                .get(id)
                .is_some_and(|profile| profile.policy.upstreams.iter().any(|name| name == upstream))
        };
        member.others().iter().find(|(id, _)| mirrors(id)).map(|(id, node)| node.label(*id))
    }

    fn is_left_behind(&self) -> bool {
        self.member().is_some_and(|member| member.is_left_behind())
    }

    fn wanted_elsewhere<'a>(
        &'a self,
        content: Vec<(RepositoryName, Digest)>,
        absent: &'a mut HashSet<u64>,
    ) -> BoxFuture<'a, HashSet<(RepositoryName, Digest)>> {
        Box::pin(async move {
            match self.member() {
                Some(member) => member.protection.wanted_elsewhere(content, absent).await,
                None => HashSet::new(),
            }
        })
    }

    fn catch_up(&self) -> BoxFuture<'_, Result<(), LedgerError>> {
        Box::pin(async move {
            match self.member() {
                Some(member) => member.reach_leader().await,
                None => Ok(()),
            }
        })
    }
}
