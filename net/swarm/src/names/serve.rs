//! Answers the lookups of other members with the changes of names (tags and digests) that this node knows.
//!
//! The *ledger* is this node's metadata store, and a *position* in a request or response is an index into its log. The
//! *directory* tracks which members have, read or change a repository. A *lease* lets a member answer for a tag without
//! a lookup for a while.

use std::collections::BTreeSet;
use std::sync::Arc;

use dockless_meta::{NodeId, View};
use dockless_oci::{Reference, RepositoryName};
use dockless_overlay::{Leasing, Query};
use dockless_peers::calls;
use dockless_peers::ledger::{self, CHANGED_MAX, latest_changes};
use dockless_peers::wire::{Changes, Hint, PAGE_MAX, position};
use dockless_peers::{Request, Response};
use dockless_registry::{Error, Registry};

use super::NameResolver;

impl NameResolver {
    /// Handles [`calls::ListChanges`]. The response has only the names for which `is_wanted` is true.
    pub(crate) fn on_changes_request(
        self: &Arc<Self>,
        node: &NodeId,
        repository: &RepositoryName,
        request: &Request,
        is_wanted: impl Fn(&Reference) -> bool,
    ) -> Result<Response, Error> {
        let names: Vec<Reference> = request
            .query
            .iter()
            .filter(|(key, _)| key == "name")
            .filter_map(|(_, name)| Reference::parse(name).ok())
            .collect();
        let asker = self.peers.member(node);
        let after = request.get("after").and_then(|after| Reference::parse(after).ok());
        // The `lookup` parameter states the purpose of the request. It counts only for the first page.
        let lookup = if after.is_none() { request.get("lookup") } else { None };
        // Consult the directory and the lease before reading the ledger, so that a concurrent change shows up in at
        // least one of them.
        let mut entry = lookup.map(|_| self.locator.entry_for(&asker, repository, request));
        // With `changing`, the asking member announces that it is about to change these names.
        if request.get("changing").is_some() {
            if entry.is_none() {
                self.locator.consult(
                    repository,
                    *node,
                    Query { is_notice: true, is_change: true, ..Query::default() },
                );
            }
            self.note_announcement(*node, repository, &names);
        }
        // For a single name, add who has announced a change of it, and a lease if one was requested.
        if let (Some(entry), [name]) = (&mut entry, &names[..]) {
            entry.announced_by = self.writer_of(repository, name).map(|writer| writer.to_string());
            if lookup == Some("read") {
                let announcement = self.locator.announcement(repository, name);
                entry.announcement =
                    announcement.map(|stamp| (Hint::of(&self.peers.member(&stamp.node)), stamp.time_ms));
            }
            let reader = match request.get("renewing") {
                Some(_) => Leasing::Renews(position(repository).distance(asker.position)),
                None => Leasing::Takes,
            };
            let lease = if request.get("leasing").is_some() {
                self.lease_for_reader(repository, name, reader)
            } else {
                None
            };
            entry.lease_ms = match lease {
                Some(left) if ledger::knows(&self.peers.registry, repository, Some(&names)) => {
                    Some(left.as_millis() as u64)
                }
                _ => None,
            };
        }

        // Read the changes: those since a position, a page of all, or those of the requested names.
        let view = self.peers.registry.stored().view()?;
        // The purposes `locate` and `register` need only the directory entry, and no changes.
        let reads_names = !matches!(lookup, Some("locate" | "register"));
        let changed = match &names[..] {
            [] if reads_names => changed_since(&self.peers.registry, &view, repository, request)?,
            [] => Some(BTreeSet::new()),
            _ => None,
        };
        let limit = request.get("n").and_then(|n| n.parse::<usize>().ok());
        let changed = changed.map(|changed| latest_changes(&view, repository, changed)).transpose()?;
        let changed = changed.filter(|changed| limit.is_none_or(|limit| changed.len() <= limit));
        let (mut changes, next) = if let Some(changed) = changed {
            (changed, None)
        } else if names.is_empty() {
            view.changes(repository, after.as_ref(), limit.unwrap_or(PAGE_MAX).min(PAGE_MAX))?
        } else {
            let known = names.iter().map(|name| view.change(repository, name));
            (known.collect::<Result<Vec<_>, _>>()?.into_iter().flatten().collect(), None)
        };
        changes.retain(|change| is_wanted(&change.name));

        // Tell the member why the answer may be incomplete: other members are changing the repository, or the members
        // that store it are away.
        let mut writers = if entry.is_none() { self.locator.writers(repository) } else { BTreeSet::new() };
        writers.retain(|writer| self.peers.member(writer).is_reachable());
        let is_here = match (&names[..], changes.first().and_then(|change| change.target.as_ref())) {
            ([_], Some(target)) => view.manifest_head(repository, target)?.is_some(),
            _ => false,
        };
        let holders_away = reads_names
            && !is_here
            && (self.holders_may_be_away(repository, names.first(), &BTreeSet::new())
                || self.part_may_be_away(repository, names.first())?);
        let changes = changes.into_iter().map(|change| self.peers.signed(change));
        let next = next.map(|next| next.to_string());
        Ok(calls::ListChanges::respond(&Changes {
            now_ms: self.peers.runtime.clock.unix_ms(),
            changes: changes.collect(),
            position: Some(view.index()),
            writers: writers.iter().map(ToString::to_string).collect(),
            holders_away,
            connected: self.peers.storage_members(),
            entry,
            next,
        }))
    }

    /// Records a member's announcement that it is about to change names.
    fn note_announcement(&self, node: NodeId, repository: &RepositoryName, names: &[Reference]) {
        let now = self.peers.runtime.clock.monotonic();
        self.note_last_tag(node, repository, names);
        for name in names {
            self.note_writer(node, repository, name);
            self.locator.announce(repository, name, node);
            if let Reference::Tag(_) = name {
                self.note_announced_tag(node, repository, name, names);
            }
            // Decide whether to look up the result of the change later. A digest needs that only if it comes without a
            // tag, because it may then be a deletion. A tag needs it only without replication, which would deliver the
            // change anyway.
            let is_expected = match name {
                Reference::Digest(_) => names.iter().all(|name| matches!(name, Reference::Digest(_))),
                Reference::Tag(_) => self.peers.sharing.settings.copies == 1,
            };
            if is_expected {
                self.asked.expect(repository, name, now);
            }
        }
    }
}

/// The names that have changed since the position in a request; `None` if the whole list must be sent.
fn changed_since(
    registry: &Registry,
    view: &View,
    repository: &RepositoryName,
    request: &Request,
) -> Result<Option<BTreeSet<Reference>>, Error> {
    // A page after the first one belongs to a complete list.
    let since = if request.get("after").is_none() { request.get("since") } else { None };
    let Some(since) = since.and_then(|since| since.parse().ok()) else { return Ok(None) };
    let Some(mut names) = view.names_since(repository, since, CHANGED_MAX)? else { return Ok(None) };
    names.extend(registry.replicas().restored_tags(view, repository)?);
    Ok(Some(names))
}
