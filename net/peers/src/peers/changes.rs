//! Signs, requests, verifies and merges changes of names, which are tags and the digests of manifests.

use std::time::Duration;

use dockless_meta::{NameChange, NodeId};
use dockless_oci::{Reference, RepositoryName};
use dockless_registry::{Error, ReceivedChange};
use dockless_runtime::UnixTime;
use dockless_transport::Member;

use super::Peers;
use crate::calls;
use crate::client::PeerError;
use crate::wire::{Change, LookupAnswer};

/// The number of names in one response: about 170 kB, which a link of 0.5 Mbit/s carries within the time of a lookup.
const PAGE: usize = 500;

/// What a member is asked about a repository.
#[derive(Clone, Copy, Default)]
pub struct ChangesQuery<'a> {
    /// The tags and digests to ask about; `None` for all.
    pub names: Option<&'a [Reference]>,
    /// If `names` is `None`, asks only for the changes since this position in the member's ledger (its log of metadata
    /// changes).
    pub since: Option<u64>,
    /// Further parameters of the query, each beginning with `&`.
    pub parameters: &'a str,
}

/// The answer of one member.
#[derive(Default)]
pub struct MemberChanges {
    /// The changes that the member knows and this node accepts.
    pub changes: Vec<ReceivedChange>,
    /// The member's time in milliseconds since 1970, if it has the repository.
    pub(crate) clock: Option<u64>,
    /// The member's ledger position before the answer.
    pub position: Option<u64>,
    /// Where the next page begins. For this field and the following ones, see [`Changes`].
    pub next: Option<String>,
    pub(crate) writers: Vec<NodeId>,
    pub(crate) holders_away: bool,
    pub(crate) connected: usize,
    pub(crate) entry: Option<LookupAnswer>,
}

impl Peers {
    /// Requests the changes of names that a member knows.
    pub async fn changes_of(
        &self,
        member: &Member,
        repository: &RepositoryName,
        query: ChangesQuery<'_>,
        limit: Duration,
    ) -> Result<MemberChanges, PeerError> {
        let mut answer = self.page_of_changes(member, repository, query, None, limit).await?;
        while let Some(after) = answer.next.take() {
            let page = self.page_of_changes(member, repository, query, Some(&after), limit).await?;
            answer.changes.extend(page.changes);
            answer.next = page.next;
        }
        Ok(answer)
    }

    /// One page of [`Peers::changes_of`]. `after` is the `next` of the previous page, or `None` for the first page.
    pub async fn page_of_changes(
        &self,
        member: &Member,
        repository: &RepositoryName,
        query: ChangesQuery<'_>,
        after: Option<&str>,
        limit: Duration,
    ) -> Result<MemberChanges, PeerError> {
        if self.sharing.excludes(member, repository) {
            if member.has_description() {
                return Ok(MemberChanges::default());
            }
            // The member has not described itself yet, so connect first. It may turn out to share this node's accounts,
            // and then gets the request after all.
            let described = self.discovery.reach(&member.node).await.ok_or(PeerError::NotConnected)?;
            if !described.shares_accounts {
                return Ok(MemberChanges::default());
            }
        }
        let mut request = calls::ListChanges::request(repository, limit);
        for name in query.names.unwrap_or_default() {
            request = request.with("name", name);
        }
        request = request.with_parameters(query.parameters);
        if query.names.is_none()
            && let Some(since) = query.since
        {
            request = request.with("since", since);
        }
        // A request with `since` needs no pages unless it is part of a lookup. Its changes may all come at once,
        // because the alternative is to read the whole list.
        let is_paged = query.since.is_none() || after.is_some() || query.parameters.contains("&lookup=");
        if query.names.is_none() && is_paged {
            request = request.with("n", PAGE);
        }
        if let Some(after) = after {
            request = request.with("after", after);
        }
        let page = self.client.json(&member.node, request).await?;
        let Some(page) = page else { return Ok(MemberChanges::default()) };
        self.note_clock(member.node, UnixTime::from_ms(page.now_ms));
        Ok(MemberChanges {
            changes: self.accepted(member, repository, page.changes),
            clock: Some(page.now_ms),
            position: page.position,
            next: page.next,
            writers: page.writers.iter().filter_map(|writer| writer.parse().ok()).collect(),
            holders_away: page.holders_away,
            connected: page.connected,
            entry: page.entry,
        })
    }

    /// The validly signed changes of a repository that this node accepts. These include the node's own changes, because
    /// it may have been restored from a backup.
    ///
    /// From a trusted sender, two kinds of changes by open nodes (nodes without logins) are accepted too. The first are
    /// changes of tags, such as those made before the sender had logins. The second are pushes of manifests that an
    /// open node has deleted. Neither kind replaces a change that this node trusts.
    pub fn accepted(
        &self,
        sender: &Member,
        repository: &RepositoryName,
        changes: Vec<Change>,
    ) -> Vec<ReceivedChange> {
        let mut verified = self.verified(sender, repository, changes);
        let view =
            if self.sharing.trusts_names_of(sender) { self.registry.stored().view().ok() } else { None };
        let is_unprotected = |change: &NameChange| {
            let is_tag = matches!(change.name, Reference::Tag(_));
            match view.as_ref().map(|view| view.change(repository, &change.name)) {
                Some(Ok(Some(known))) => !self.sharing.accepts(&known) && (is_tag || change.target.is_some()),
                Some(Ok(None)) => is_tag,
                None | Some(Err(_)) => false,
            }
        };
        verified.retain(|change| self.sharing.accepts(change) || is_unprotected(change));
        verified
    }

    /// The changes of a repository that have valid signatures.
    fn verified(
        &self,
        sender: &Member,
        repository: &RepositoryName,
        changes: Vec<Change>,
    ) -> Vec<ReceivedChange> {
        let is_trusted = self.sharing.trusts_names_of(sender);
        // Skip the signature check for stored changes: each member that has the repository answers a lookup with the
        // same ones.
        let view = self.registry.stored().view().ok();
        let is_stored = |change: &NameChange| {
            let stored = view.as_ref().and_then(|view| view.change(repository, &change.name).ok()?);
            stored.as_ref() == Some(change)
        };
        let verify = |mut change: Change| {
            // The sender's statement about an immutable tag is unsigned, so keep it only from a trusted sender.
            let claimed = change.immutable.take();
            let attestation = if is_trusted { claimed } else { None };
            Some(ReceivedChange { change: change.verified_unless(is_stored)?, attestation })
        };
        changes.into_iter().filter(|change| change.repository == *repository).filter_map(verify).collect()
    }

    /// Merges accepted changes. Returns false if some were skipped because their timestamps are in the future. These
    /// must be merged later.
    pub async fn merge(
        &self,
        repository: &RepositoryName,
        mut changes: Vec<ReceivedChange>,
    ) -> Result<bool, Error> {
        let count = changes.len();
        let newest_ms = self.newest_plausible().as_ms();
        changes.retain(|change| change.stamp.time_ms <= newest_ms);
        let is_complete = changes.len() == count;
        let manifest = |change: &ReceivedChange| match &change.name {
            Reference::Digest(digest) => Some(digest.clone()),
            Reference::Tag(_) => change.target.clone(),
        };
        let manifests = changes.iter().filter_map(manifest).collect();
        self.stamps.note(changes.iter().map(|change| change.stamp.time_ms).max().unwrap_or(0));
        let rivals = self.protect_brought(repository, &changes).await?;
        self.tags.merge(repository, changes).await?;
        self.note_replaced(repository, rivals)?;
        self.note_dangling(repository, manifests)?;
        Ok(is_complete)
    }

    /// Prepares a change for sending. A change made by this node is signed with the key that the node had at that time.
    pub fn signed(&self, change: NameChange) -> Change {
        let key = self.retired_keys.iter().find(|key| key.id() == change.stamp.node).unwrap_or(&self.key);
        let immutable = self.tags.attest(&change);
        Change { immutable, ..Change::of(change, |bytes| key.sign(bytes)) }
    }
}
