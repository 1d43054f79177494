//! Exchanges *uses* between the members. A use is the time at which an image was last used, for
//! example by a pull. Retention rules need the uses on all members before they delete an image.

use std::collections::HashSet;
use std::time::Duration;

use dockless_meta::NodeId;
use dockless_oci::RepositoryName;
use dockless_peers::calls::{self, Call};
use dockless_peers::{Request, Response, label};
use dockless_registry::Error;
use dockless_registry::gc::uses::{Uses, UsesUnavailable};
use dockless_runtime::{Lru, timeout};
use dockless_transport::Member;
use futures_util::future::join_all;

use super::Swarm;
use crate::connection::Running;

/// The time limit for a leaving node to pass on its uses. A silent member must not keep it from leaving.
const HANDED_OVER_WITHIN: Duration = Duration::from_secs(15);

/// The number of members that are asked concurrently.
const AT_ONCE: usize = 32;

/// The maximum number of manifests in an announcement, whose body is limited to 64 KiB.
const ANNOUNCED_MAX: usize = 400;

/// The number of repositories that are read at once.
const PAGE: usize = 1_000;

/// A member that was not seen for 30 days is assumed to have served no pulls since then.
const GONE_AFTER_MS: u64 = 30 * 24 * 3_600_000;

/// The maximum number of remembered report times, which take about 20 MB. This is enough for 100 members and 2,000
/// repositories with expired images.
const REPORTS_MAX: usize = 200_000;

/// When each member last reported its uses in a repository, by the clock of this node. Without an entry, as after a
/// restart, a member has to report again.
pub(crate) struct UseReports(Lru<(RepositoryName, NodeId), u64>);

impl Default for UseReports {
    fn default() -> Self {
        Self(Lru::new(REPORTS_MAX))
    }
}

impl Swarm {
    /// Asks all members for their uses in a repository.
    pub(super) async fn gather_all_uses(
        &self,
        repository: &RepositoryName,
        failed: &mut HashSet<String>,
    ) -> Result<(), UsesUnavailable> {
        let reconnecting =
            |_| UsesUnavailable::never_reported("to which this node is reconnecting".to_owned());
        let Some(running) = self.connected_for(repository).map_err(reconnecting)? else { return Ok(()) };
        // In a large swarm a node does not know all members, so also ask the holders: the members that have the
        // repository. Every member announces its uses to them.
        let mut members = running.peers.discovery.members();
        members.extend(running.locator.holders(repository).await);
        members.sort_by_key(|member| (member.is_reachable(), member.node));
        members.dedup_by_key(|member| member.node);
        let begun_ms = self.connection.runtime.clock.unix_ms();
        let mut missing = Vec::new();
        for members in members.chunks(AT_ONCE) {
            let mut asking = Vec::new();
            for member in members {
                asking.push(running.gather_uses(member, repository, failed.contains(&label(member))));
            }
            for (member, has_reported) in members.iter().zip(join_all(asking).await) {
                let key = (repository.clone(), member.node);
                if has_reported {
                    self.use_reports.0.insert(key, begun_ms);
                } else {
                    // The time 0 means that the member has never reported.
                    missing.push((self.use_reports.0.get(&key).unwrap_or(0), member));
                }
            }
        }
        failed.extend(missing.iter().map(|(_, member)| label(member)));
        let are_caches = missing.iter().all(|(_, member)| member.is_cache);
        match missing.into_iter().min_by_key(|(reported_ms, _)| *reported_ms) {
            Some((known_until_ms, member)) => {
                Err(UsesUnavailable { member: label(member), known_until_ms, are_caches })
            }
            None => Ok(()),
        }
    }
}

impl Running {
    /// Answers a request for the uses in a repository, or takes an announcement.
    ///
    /// `readable` is the repository if the member may read it. If the member may not, it gets an empty list, because a
    /// 404 would count as a missing report.
    pub(crate) async fn answer_uses(
        &self,
        call: Call,
        readable: Option<RepositoryName>,
        request: &Request,
    ) -> Result<Response, Error> {
        let Some(repository) = readable else { return Ok(calls::ListUses::respond(&self.no_uses_since(0))) };
        if call == Call::ListUses {
            return Ok(calls::ListUses::respond(&self.peers.registry.retention().uses(&repository).await?));
        }
        let uses = calls::SendUses::read(&request.body).ok_or(Error::NameUnknown)?;
        self.peers.registry.retention().merge_uses(&repository, uses).await?;
        Ok(Response::done())
    }

    /// Passes on all uses that this node knows, before it leaves.
    pub(crate) async fn hand_over_uses(&self) {
        let announced =
            timeout(&*self.peers.runtime.clock, HANDED_OVER_WITHIN, self.announce_all_uses()).await;
        if !matches!(announced, Ok(Ok(()))) {
            tracing::warn!(
                "handing over the times of the last pulls failed; retention on other members may miss pulls from this node"
            );
        }
    }

    async fn announce_all_uses(&self) -> Result<(), Error> {
        let mut after = None;
        loop {
            let page = self.peers.registry.stored().view()?.repositories(after.as_deref(), PAGE)?;
            let Some(last) = page.last() else { return Ok(()) };
            after = Some(last.to_string());
            for repository in &page {
                let uses = self.peers.registry.retention().uses(repository).await?;
                if !uses.manifests.is_empty() || uses.unknown_until_ms > 0 {
                    self.announce_uses(repository, &uses).await;
                }
            }
        }
    }

    pub(super) async fn announce_uses(&self, repository: &RepositoryName, uses: &Uses) {
        let mut members = self.locator.holders(repository).await;
        members.retain(|member| self.peers.sharing.may_read(Some(member), repository));
        let sending: Vec<_> =
            members.iter().map(|member| self.send_uses(&member.node, repository, uses)).collect();
        join_all(sending).await;
    }

    async fn send_uses(&self, node: &NodeId, repository: &RepositoryName, uses: &Uses) {
        // Send at least one request, even without manifests, because it also carries `unknown_until_ms`.
        for first in (0..uses.manifests.len().max(1)).step_by(ANNOUNCED_MAX) {
            let manifests = uses.manifests[first..].iter().take(ANNOUNCED_MAX).cloned().collect();
            let request = calls::SendUses::request(repository, &Uses { manifests, ..*uses });
            if let Err(error) = self.peers.client.ask(node, request).await {
                tracing::debug!(%repository, member = ?node, %error, "sending the times of pulls to a member failed; it requests them before it deletes anything");
                return;
            }
        }
    }

    /// Merges a member's uses, and returns whether they are known now. A member that `has_failed` is not asked again.
    async fn gather_uses(&self, member: &Member, repository: &RepositoryName, has_failed: bool) -> bool {
        // Skip a member that may not read the repository: it cannot have served it, and must not learn a private name.
        // A member that was never seen (`seen_ms` is 0) is still asked, because its permissions are unknown.
        if member.seen_ms > 0 && !self.peers.sharing.may_read(Some(member), repository) {
            return true;
        }
        let absent_ms = self.peers.runtime.clock.unix_ms().saturating_sub(member.seen_ms);
        let uses = if !member.is_reachable() && member.seen_ms > 0 && absent_ms > GONE_AFTER_MS {
            Some(self.no_uses_since(member.seen_ms))
        } else if has_failed {
            None
        } else {
            self.peers.client.json(&member.node, calls::ListUses::request(repository)).await.ok().flatten()
        };
        let Some(uses) = uses else { return false };
        self.peers.registry.retention().merge_uses(repository, uses).await.is_ok()
    }

    /// An empty report. Uses up to `unknown_until_ms` may be missing from it; 0 means that none are missing.
    fn no_uses_since(&self, unknown_until_ms: u64) -> Uses {
        Uses { now_ms: self.peers.runtime.clock.unix_ms(), unknown_until_ms, manifests: Vec::new() }
    }
}
