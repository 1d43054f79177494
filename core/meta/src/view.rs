//! `View`: a read-only snapshot of the ledger (a node's metadata database), with all queries.
//!
//! Each change of the ledger is a numbered command, whose events say what it changed.
//!
//! A swarm is a group of nodes, its members, that exchange their changes of names. A name is a tag or a manifest digest
//! in a repository. Each such change has a stamp (a time and a node id), and the newest stamp wins.

mod bin;
mod history;
mod image;
mod job;
mod row;
mod shared_blob;

pub use self::bin::{BinScope, BinView};
pub use self::image::ImageParts;

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::sync::Arc;

use dockless_oci::Reference;
use dockless_oci::descriptor::Descriptor;
use dockless_oci::digest::Digest;
use dockless_oci::manifest::{ManifestFacts, ReferenceKind};
use dockless_oci::name::{RepositoryName, Tag};

use crate::answer::{Keeper, ManifestHead, ManifestRecord, ObjectEntry, OrphanBlob, Totals, Unused, Usage};
use crate::apply::{change, object, origin, unused};
use crate::change::{Member, NameChange};
use crate::error::LedgerError;
use crate::event::{CommandChanges, EVENTS_PAGE_MAX, Event, PastCommands};
use crate::field::FieldReader;
use crate::field::RecordError;
use crate::record::v1::read_facts;
use crate::rows::change::ChangeRow;
use crate::rows::event::EventsRow;
use crate::rows::{self, ManifestRow, key, meta};
use crate::tables::{RANGE_ROWS_MAX, Row, Table, TableError, TableRead};

/// A consistent snapshot of the ledger. Cloning is cheap. A query costs O(1) or O(items returned), unless it says
/// otherwise.
///
/// Lists are in byte order and hold at most `limit` items and at most [`RANGE_ROWS_MAX`]; `after` is where the previous
/// page ended. All queries fail with [`LedgerError::Damaged`] or [`LedgerError::Failed`] when the tables cannot be
/// read.
#[derive(Clone)]
pub struct View {
    tables: Arc<dyn TableRead + Send + Sync>,
    index: u64,
}

impl std::fmt::Debug for View {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("View").field("index", &self.index).finish_non_exhaustive()
    }
}

impl View {
    /// Wraps a snapshot of the tables, and reads the number of their last applied command.
    pub(crate) fn new(tables: Arc<dyn TableRead + Send + Sync>) -> Result<Self, TableError> {
        let index = rows::meta_integer(&*tables, meta::APPLIED)?.unwrap_or(0);
        Ok(Self { tables, index })
    }

    pub(crate) fn tables(&self) -> &(dyn TableRead + Send + Sync) {
        &*self.tables
    }

    /// The number of the newest command that this view includes.
    #[must_use]
    pub const fn index(&self) -> u64 {
        self.index
    }

    /// What a tag points to.
    pub fn tag(&self, repository: &RepositoryName, tag: &Tag) -> Result<Option<Digest>, LedgerError> {
        let value = self.tables.get(Table::Tags, &key::of_tag(repository, tag.as_str()))?;
        Ok(value.map(|value| rows::decode_digest(&value)).transpose()?)
    }

    /// A manifest that the repository holds, with its bytes. This does not check the trust policy, so the result must
    /// not be served directly to clients.
    pub fn manifest_record(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> Result<Option<ManifestRecord>, LedgerError> {
        let Some(head) = self.manifest_head(repository, digest)? else { return Ok(None) };
        let bytes = self.tables.get(Table::Contents, &key::of_digest(digest))?;
        let bytes = bytes.ok_or(RecordError::Invalid("manifest: its bytes are missing"))?;
        let facts = self.facts(repository, digest)?;
        let facts = facts.ok_or(RecordError::Invalid("manifest: its parsed fields are missing"))?;
        Ok(Some(ManifestRecord { digest: digest.clone(), media_type: head.media_type, bytes, facts }))
    }

    /// A manifest that the repository holds, without its bytes: the cheapest query for a manifest.
    pub fn manifest_head(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> Result<Option<ManifestHead>, LedgerError> {
        let value = self.tables.get(Table::Manifests, &key::of_content(repository, digest))?;
        let row = value.map(|value| ManifestRow::decode(&value)).transpose()?;
        Ok(row.map(|row| ManifestHead { media_type: row.media_type, size: row.size }))
    }

    /// The digests of the manifests that the repository holds.
    pub fn manifests(
        &self,
        repository: &RepositoryName,
        after: Option<&Digest>,
        limit: usize,
    ) -> Result<Vec<Digest>, LedgerError> {
        let prefix = key::of_repository(repository);
        let after = after.map(|after| key::of_content(repository, after));
        self.page(Table::Manifests, &prefix, after.as_deref(), limit, |row| {
            Ok(rows::decode_digest(&row.key[prefix.len()..])?)
        })
    }

    /// The parsed fields of a manifest that the repository holds.
    pub fn facts(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> Result<Option<ManifestFacts>, LedgerError> {
        let value = self.tables.get(Table::Facts, &key::of_content(repository, digest))?;
        Ok(value.map(|value| read_facts(&mut FieldReader::new(&value))).transpose()?)
    }

    /// The size of a blob that the repository holds.
    pub fn blob(&self, repository: &RepositoryName, digest: &Digest) -> Result<Option<u64>, LedgerError> {
        let value = self.tables.get(Table::Links, &key::of_content(repository, digest))?;
        Ok(value.map(|value| rows::decode_integer(&value)).transpose()?)
    }

    /// The blobs that at least one repository holds, each listed once with its size, in the order of their digests.
    pub fn blobs(&self, after: Option<&Digest>, limit: usize) -> Result<Vec<(Digest, u64)>, LedgerError> {
        let after = after.map(key::of_digest);
        self.page(Table::Blobs, &[], after.as_deref(), limit, |row| {
            Ok((rows::decode_digest(&row.key)?, rows::decode_integer(&row.value)?))
        })
    }

    /// The first blobs that the repository holds.
    pub fn blobs_of(&self, repository: &RepositoryName, limit: usize) -> Result<Vec<Digest>, LedgerError> {
        let prefix = key::of_repository(repository);
        self.page(Table::Links, &prefix, None, limit, |row| {
            Ok(rows::decode_digest(&row.key[prefix.len()..])?)
        })
    }

    /// The repositories that hold a blob.
    pub fn blob_holders(
        &self,
        digest: &Digest,
        after: Option<&RepositoryName>,
        limit: usize,
    ) -> Result<Vec<RepositoryName>, LedgerError> {
        let prefix = key::of_digest(digest);
        let after = after.map(|after| key::of_holder(digest, after));
        self.page(Table::Holders, &prefix, after.as_deref(), limit, |row| {
            key::repository(&row.key[prefix.len()..])
        })
    }

    /// The first repositories that hold a manifest.
    pub fn manifest_holders(
        &self,
        digest: &Digest,
        limit: usize,
    ) -> Result<Vec<RepositoryName>, LedgerError> {
        let prefix = key::of_digest(digest);
        self.page(Table::ContentHolders, &prefix, None, limit, |row| {
            key::repository(&row.key[prefix.len()..])
        })
    }

    /// Finds manifests or blobs (as `kind` says) whose SHA-256 digest begins with `digits`, each with a repository that
    /// holds it. Text that is not hexadecimal finds nothing.
    pub fn holders_by_digits(
        &self,
        kind: ReferenceKind,
        digits: &str,
        limit: usize,
    ) -> Result<Vec<(Digest, RepositoryName)>, LedgerError> {
        let Ok(lowest) = Digest::parse(&format!("sha256:{digits:0<64}")) else { return Ok(Vec::new()) };
        let table = if kind == ReferenceKind::Blob { Table::Holders } else { Table::ContentHolders };
        // The key begins with one byte for the algorithm, then one for every two digits. If the number of digits is
        // odd, the prefix omits the last digit, and `retain` below checks it.
        let prefix = &key::of_digest(&lowest)[..=digits.len() / 2];
        let mut holders = self.page(table, prefix, None, limit, |row| {
            let (digest, repository) = key::split_digest(&row.key)?;
            Ok((digest, key::repository(repository)?))
        })?;
        holders.retain(|(digest, _)| digest.hex().starts_with(digits));
        Ok(holders)
    }

    /// Whether the repository holds anything: a manifest, a tag or a blob.
    pub fn repository_exists(&self, repository: &RepositoryName) -> Result<bool, LedgerError> {
        Ok(self.tables.get(Table::Repositories, repository.as_str().as_bytes())?.is_some())
    }

    /// The tags of a repository with what they point to. `after` may be any text, not only an existing tag.
    pub fn tags(
        &self,
        repository: &RepositoryName,
        after: Option<&str>,
        limit: usize,
    ) -> Result<Vec<(Tag, Digest)>, LedgerError> {
        let prefix = key::of_repository(repository);
        let after = after.map(|after| key::of_tag(repository, after));
        self.page(Table::Tags, &prefix, after.as_deref(), limit, |row| {
            Ok((key::tag(&row.key[prefix.len()..])?, rows::decode_digest(&row.value)?))
        })
    }

    /// When a tag was last set to `digest`, in milliseconds since 1970; `None` where that is not known.
    pub fn tagged_since(
        &self,
        repository: &RepositoryName,
        tag: &Tag,
        digest: &Digest,
    ) -> Result<Option<u64>, LedgerError> {
        Ok(rows::tagged_since(&*self.tables, repository, digest, tag)?)
    }

    /// All tags of a repository, in no useful order. Each comes with its time from [`View::tagged_since`], or with 0 if
    /// that time is unknown.
    pub fn tag_times(&self, repository: &RepositoryName) -> Result<Vec<(u64, Tag)>, LedgerError> {
        let prefix = key::of_repository(repository);
        let mut tags = Vec::new();
        rows::each(
            &*self.tables,
            Table::Tagged,
            &prefix,
            key::after_prefix(&prefix).as_deref(),
            &mut |row| {
                let since_ms = if row.value.is_empty() { 0 } else { rows::decode_integer(&row.value)? };
                let (_digest, tag) = key::split_digest(&row.key[prefix.len()..])?;
                tags.push((since_ms, key::tag(tag)?));
                Ok(ControlFlow::Continue(()))
            },
        )?;
        Ok(tags)
    }

    /// The first tags of a repository that point to a manifest.
    pub fn tags_of(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
        limit: usize,
    ) -> Result<Vec<Tag>, LedgerError> {
        let prefix = key::of_content(repository, digest);
        self.page(Table::Tagged, &prefix, None, limit, |row| key::tag(&row.key[prefix.len()..]))
    }

    /// The repositories that hold at least one manifest. `after` may be any text, not only an existing repository.
    pub fn repositories(
        &self,
        after: Option<&str>,
        limit: usize,
    ) -> Result<Vec<RepositoryName>, LedgerError> {
        self.page(Table::Catalog, &[], after.map(str::as_bytes), limit, |row| key::repository(&row.key))
    }

    /// The descriptors of the repository's manifests that have this subject. The subject itself need not exist.
    pub fn referrers(
        &self,
        repository: &RepositoryName,
        subject: &Digest,
        after: Option<&Digest>,
        limit: usize,
    ) -> Result<Vec<Descriptor>, LedgerError> {
        let prefix = key::of_content(repository, subject);
        let after = after.map(|after| key::of_reference(repository, subject, after));
        self.page(Table::Referrers, &prefix, after.as_deref(), limit, |row| {
            Ok(rows::decode_descriptor(&row.value)?)
        })
    }

    /// A manifest of the repository that references a blob or manifest, if there is one.
    pub fn referenced_by(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> Result<Option<Digest>, LedgerError> {
        Ok(rows::referenced_by(&*self.tables, repository, digest)?)
    }

    /// The counts and size of a repository; all zero if it does not exist.
    pub fn usage(&self, repository: &RepositoryName) -> Result<Usage, LedgerError> {
        let value = self.tables.get(Table::Repositories, repository.as_str().as_bytes())?;
        Ok(value.map(|value| Usage::decode(&value)).transpose()?.unwrap_or_default())
    }

    /// Calls `visit` with the usage of each repository whose name begins with `prefix`, until `visit` breaks.
    pub fn usages(
        &self,
        prefix: &str,
        visit: &mut dyn FnMut(&RepositoryName, Usage) -> ControlFlow<()>,
    ) -> Result<(), LedgerError> {
        let until = key::after_prefix(prefix.as_bytes());
        rows::each(&*self.tables, Table::Repositories, prefix.as_bytes(), until.as_deref(), &mut |row| {
            Ok(visit(&key::repository(&row.key)?, Usage::decode(&row.value)?))
        })?;
        Ok(())
    }

    /// The counts and size of the whole ledger.
    pub fn totals(&self) -> Result<Totals, LedgerError> {
        let value = self.tables.get(Table::Meta, meta::TOTALS)?;
        Ok(value.map(|value| Totals::decode(&value)).transpose()?.unwrap_or_default())
    }

    /// The orphans: blobs that no repository holds, but whose files may still exist.
    pub fn orphans(&self, after: Option<&Digest>, limit: usize) -> Result<Vec<OrphanBlob>, LedgerError> {
        let after = after.map(key::of_digest);
        self.page(Table::Orphans, &[], after.as_deref(), limit, |row| Ok(rows::decode_orphan(row)?))
    }

    /// The entry of a blob in the list of orphans.
    pub fn orphan(&self, digest: &Digest) -> Result<Option<OrphanBlob>, LedgerError> {
        let key = key::of_digest(digest);
        let Some(value) = self.tables.get(Table::Orphans, &key)? else { return Ok(None) };
        Ok(Some(rows::decode_orphan(&Row { key: key.into(), value })?))
    }

    /// The manifests or blobs (as `kind` says) that may be unused, sorted by repository and digest.
    pub fn unused(
        &self,
        kind: ReferenceKind,
        after: Option<(&RepositoryName, &Digest)>,
        limit: usize,
    ) -> Result<Vec<Unused>, LedgerError> {
        let after = after.map(|(repository, digest)| key::of_unused(kind, repository, digest));
        self.page(Table::Unused, &[key::unused_kind(kind)], after.as_deref(), limit, rows::decode_unused_row)
    }

    /// The first manifests or blobs (as `kind` says) that may be unused in one repository.
    pub fn unused_in(
        &self,
        kind: ReferenceKind,
        repository: &RepositoryName,
        limit: usize,
    ) -> Result<Vec<Unused>, LedgerError> {
        let mut prefix = vec![key::unused_kind(kind)];
        prefix.extend(key::of_repository(repository));
        self.page(Table::Unused, &prefix, None, limit, rows::decode_unused_row)
    }

    /// The entry of a manifest or blob in the list of content that may be unused.
    pub fn unused_since(
        &self,
        kind: ReferenceKind,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> Result<Option<Unused>, LedgerError> {
        let key = key::of_unused(kind, repository, digest);
        let Some(value) = self.tables.get(Table::Unused, &key)? else { return Ok(None) };
        Ok(Some(rows::decode_unused_row(&Row { key: key.into(), value })?))
    }

    /// The tag or manifest that protects a manifest of the repository from garbage collection, if any.
    pub fn keeper(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> Result<Option<Keeper>, LedgerError> {
        Ok(unused::keeper(&*self.tables, repository, digest)?)
    }

    /// The time of the last recorded pull of a manifest, in milliseconds since 1970.
    pub fn pulled(&self, repository: &RepositoryName, digest: &Digest) -> Result<Option<u64>, LedgerError> {
        let value = self.tables.get(Table::Pulled, &key::of_content(repository, digest))?;
        Ok(value.map(|value| rows::decode_integer(&value)).transpose()?)
    }

    /// The manifests of a repository that reference a blob or manifest.
    pub fn referencing(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
        limit: usize,
    ) -> Result<Vec<Digest>, LedgerError> {
        let prefix = key::of_content(repository, digest);
        self.page(Table::References, &prefix, None, limit, |row| {
            Ok(rows::decode_digest(&row.key[prefix.len()..])?)
        })
    }

    /// One page of the table of accounts: the rows whose keys begin with `prefix`.
    pub fn accounts(
        &self,
        prefix: &str,
        after: Option<&str>,
        limit: usize,
    ) -> Result<Vec<(String, String)>, LedgerError> {
        let after = match after {
            Some(key) if !key.is_empty() => Some(key.as_bytes()),
            // Skip the row with the empty key, which holds the number of the last command that changed the table.
            _ if prefix.is_empty() => Some(rows::ACCOUNTS_REVISION),
            _ => None,
        };
        self.page(Table::Accounts, prefix.as_bytes(), after, limit, |row| {
            Ok((rows::text(&row.key)?, rows::text(&row.value)?))
        })
    }

    /// Lists the objects of the S3 API that are in `class` and whose names begin with `prefix`, sorted by name and
    /// version.
    ///
    /// An object is stored as a tagged manifest, and its class is the first part of the tag. The list starts at `from`,
    /// which need not be an existing name.
    pub fn objects(
        &self,
        repository: &RepositoryName,
        class: &str,
        prefix: &str,
        from: &[u8],
        limit: usize,
    ) -> Result<Vec<ObjectEntry>, LedgerError> {
        let class_key = rows::object::prefix(repository, class);
        let prefix_key = [class_key.as_slice(), prefix.as_bytes()].concat();
        let from_key = [class_key.as_slice(), from].concat();
        let until = key::after_prefix(&prefix_key);
        let start = prefix_key.max(from_key);
        let rows = self.tables.range(Table::Objects, &start, until.as_deref(), limit)?;
        let entry = |row: &Row| {
            let (name, version) = rows::object::split(&row.key[class_key.len()..])?;
            let rows::object::ObjectRow { digest, summary } = rows::object::ObjectRow::decode(&row.value)?;
            Ok::<_, TableError>(ObjectEntry { name, version, digest, summary })
        };
        Ok(rows.iter().map(entry).collect::<Result<_, _>>()?)
    }

    /// Whether [`View::objects`] lists the object that has this tag and the manifest `digest`.
    pub fn lists_object(
        &self,
        repository: &RepositoryName,
        tag: &Tag,
        digest: &Digest,
    ) -> Result<bool, LedgerError> {
        Ok(object::is_listed(&*self.tables, repository, tag, digest)?)
    }

    /// See [`Ledger::events`](crate::ledger::Ledger::events).
    ///
    /// # Errors
    /// As `Ledger::events`.
    pub fn events(&self, after: u64, limit: usize) -> Result<Vec<(u64, Event)>, LedgerError> {
        self.stored_events(after, limit, |event| !event.is_renewal())
    }

    /// The number of the oldest command whose events were not deleted.
    fn first_command_with_events(&self) -> Result<u64, TableError> {
        Ok(rows::meta_integer(&*self.tables, meta::EVENTS_FROM)?.unwrap_or(1))
    }

    /// As [`View::events`], but it can include renewals: events for tags that were set to the manifest that they
    /// already pointed to.
    fn stored_events(
        &self,
        after: u64,
        limit: usize,
        is_wanted: impl Fn(&Event) -> bool,
    ) -> Result<Vec<(u64, Event)>, LedgerError> {
        let first = self.first_command_with_events()?;
        if after.saturating_add(1) < first {
            return Err(LedgerError::Trimmed { first });
        }
        let limit = limit.clamp(1, EVENTS_PAGE_MAX);
        let mut events = Vec::new();
        let from = key::of_index(after.saturating_add(1));
        rows::each(&*self.tables, Table::Events, &from, None, &mut |row| {
            let index = key::index(&row.key)?;
            let wanted = rows::event::decode(&row.value)?.events.into_iter().filter(&is_wanted);
            events.extend(wanted.map(|event| (index, event)));
            Ok(if events.len() < limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
        })?;
        Ok(events)
    }

    /// The pushes and deletions of up to `limit` commands after number `after`. Commands without events are skipped.
    ///
    /// # Errors
    /// As [`View::events`].
    pub fn changes_after(&self, after: u64, limit: usize) -> Result<Vec<CommandChanges>, LedgerError> {
        let first = self.first_command_with_events()?;
        if after.saturating_add(1) < first {
            return Err(LedgerError::Trimmed { first });
        }
        let from = key::of_index(after.saturating_add(1));
        let limit = limit.clamp(1, EVENTS_PAGE_MAX);
        self.tables.range(Table::Events, &from, None, limit)?.iter().map(|row| self.changes_in(row)).collect()
    }

    fn changes_in(&self, row: &Row) -> Result<CommandChanges, LedgerError> {
        let EventsRow { mut events, time_ms, mut origins } = rows::event::decode(&row.value)?;
        // Renewals come last, so truncating `origins` drops exactly their entries.
        events.retain(|event| !event.is_renewal());
        origins.truncate(events.len());
        let index = key::index(&row.key)?;
        let mut changes = origin::changes(events, origins);
        crate::scan_marks::leave_out(&*self.tables, index, &mut changes)?;
        Ok(CommandChanges { index, time_ms, changes })
    }

    /// Whether one of these blobs or manifests was removed from a repository at or after `since_ms`. Only the events of
    /// the latest ten thousand commands are searched.
    ///
    /// # Errors
    /// If the events cannot be read.
    pub fn has_removed_since(
        &self,
        repository: &RepositoryName,
        digests: &[Digest],
        since_ms: u64,
    ) -> Result<bool, LedgerError> {
        const PAGE: u64 = 250;
        const PAGES_MAX: usize = 40;
        let is_removal = |event: &Event| match event {
            Event::BlobUnlinked { repository: changed, digest }
            | Event::ManifestDeleted { repository: changed, digest, .. } => {
                changed == repository && digests.contains(digest)
            }
            _ => false,
        };
        let mut until = self.index + 1;
        for _ in 0..PAGES_MAX {
            let from = until.saturating_sub(PAGE);
            let from_key = key::of_index(from);
            let until_key = key::of_index(until);
            for row in
                self.tables.range(Table::Events, &from_key, Some(&until_key), PAGE as usize)?.iter().rev()
            {
                let EventsRow { events, time_ms, .. } = rows::event::decode(&row.value)?;
                // An earlier time does not end the search, because an import gives its commands the times of the
                // original pushes.
                if time_ms >= Some(since_ms) && events.iter().any(is_removal) {
                    return Ok(true);
                }
            }
            if from == 0 {
                break;
            }
            until = from;
        }
        Ok(false)
    }

    /// The tags and manifests of a repository that were put, set or removed after command `after`.
    ///
    /// This includes every tag whose push time has changed. `None` if the answer is unknown: the events are gone, or
    /// all repositories together have more than `limit` events.
    pub fn names_since(
        &self,
        repository: &RepositoryName,
        after: u64,
        limit: usize,
    ) -> Result<Option<BTreeSet<Reference>>, LedgerError> {
        let mut names = BTreeSet::new();
        let mut after = after;
        let mut count = 0;
        while after < self.index {
            let events = match self.stored_events(after, EVENTS_PAGE_MAX, |_| true) {
                Err(LedgerError::Trimmed { .. }) => return Ok(None),
                events => events?,
            };
            after = events.last().map_or(self.index, |(index, _)| *index);
            count += events.len();
            if count > limit {
                return Ok(None);
            }
            names.extend(events.into_iter().filter_map(|(_, event)| match event {
                Event::TagSet { repository: changed, tag, .. }
                | Event::TagDeleted { repository: changed, tag, .. } => {
                    (changed == *repository).then_some(Reference::Tag(tag))
                }
                Event::ManifestPut { repository: changed, digest, .. }
                | Event::ManifestDeleted { repository: changed, digest, .. } => {
                    (changed == *repository).then_some(Reference::Digest(digest))
                }
                _ => None,
            }));
        }
        // A position beyond the end comes from another ledger, so the answer is unknown.
        Ok((after == self.index).then_some(names))
    }

    /// The commands that have events, newest first. If `before` is given, the list starts below that number.
    ///
    /// Looks at up to `limit` command numbers, many of which may have no events.
    pub fn past_commands(&self, before: Option<u64>, limit: usize) -> Result<PastCommands, LedgerError> {
        let first = self.first_command_with_events()?;
        let limit = limit.clamp(1, RANGE_ROWS_MAX);
        let until = before.unwrap_or(u64::MAX).min(self.index.saturating_add(1));
        let from = until.saturating_sub(limit as u64).max(first);
        let mut commands = Vec::new();
        if from < until {
            let rows =
                self.tables.range(Table::Events, &key::of_index(from), Some(&key::of_index(until)), limit)?;
            for row in rows.iter().rev() {
                commands.push(self.changes_in(row)?);
            }
        }
        Ok(PastCommands { commands, before: (from > first).then_some(from) })
    }

    /// This node's identity in its swarm; `None` outside a swarm.
    pub fn member(&self) -> Result<Option<Member>, LedgerError> {
        Ok(change::member(&*self.tables)?)
    }

    /// The newest known change of a tag or manifest; `None` for an unknown name, and outside a swarm. A tag that was
    /// set before the node joined the swarm has a stamp with the time 0.
    pub fn change(
        &self,
        repository: &RepositoryName,
        name: &Reference,
    ) -> Result<Option<NameChange>, LedgerError> {
        let Some(member) = self.member()? else { return Ok(None) };
        let row = match name {
            Reference::Tag(tag) => change::of_tag(&*self.tables, repository, tag, &member)?,
            Reference::Digest(_) => change::find(&*self.tables, repository, name)?,
        };
        Ok(row.map(|row| name_change(repository, name.clone(), row)))
    }

    /// One page of the newest known changes of a repository's tags and manifests. Also returns the `after` for the next
    /// page, if there may be one.
    ///
    /// Both existing and deleted tags appear. Manifests appear only if they were deleted.
    pub fn changes(
        &self,
        repository: &RepositoryName,
        after: Option<&Reference>,
        limit: usize,
    ) -> Result<(Vec<NameChange>, Option<Reference>), LedgerError> {
        let Some(member) = self.member()? else { return Ok((Vec::new(), None)) };
        let prefix = key::of_repository(repository);
        let until = key::after_prefix(&prefix);
        let from =
            after.map_or_else(|| prefix.clone(), |after| key::successor(&key::of_name(repository, after)));
        let limit = limit.clamp(1, RANGE_ROWS_MAX);

        // Read both tables, because a tag from before the node joined has no row in `Changes`.
        let change_rows = self.tables.range(Table::Changes, &from, until.as_deref(), limit)?;
        let tag_rows = self.tables.range(Table::Tags, &from, until.as_deref(), limit)?;
        // If `limit` cut a list short, end the page at that list's last name: later names may be missing from it.
        let cut_lists = [&change_rows, &tag_rows].into_iter().filter(|rows| rows.len() == limit);
        let end = cut_lists.filter_map(|rows| rows.last()).map(|row| row.key.clone()).min();
        let keys: BTreeSet<_> = change_rows.iter().chain(&tag_rows).map(|row| row.key.clone()).collect();

        let mut changes = Vec::new();
        for key in keys.iter().filter(|key| end.as_ref().is_none_or(|end| *key <= end)) {
            let name = key::name(&key[prefix.len()..])?;
            let row = match &name {
                Reference::Tag(tag) => change::of_tag(&*self.tables, repository, tag, &member)?,
                Reference::Digest(_) => {
                    change::find(&*self.tables, repository, &name)?.filter(|change| change.target.is_none())
                }
            };
            if let Some(row) = row {
                changes.push(name_change(repository, name, row));
            }
        }
        let next_after = end.map(|end| key::name(&end[prefix.len()..])).transpose()?;
        Ok((changes, next_after))
    }

    /// Whether this node knows of a push to a repository on any member.
    ///
    /// Only the first page of changes is read. If that page is full and has only deletions, the answer is also true,
    /// because a push may follow.
    pub fn knows_push_to(&self, repository: &RepositoryName) -> Result<bool, LedgerError> {
        // Read only one small page, because a pull may be waiting for the answer.
        const PAGE: usize = 200;
        let prefix = key::of_repository(repository);
        let page = rows::starting_with(&*self.tables, Table::Changes, &prefix, PAGE)?;
        for row in &page {
            if ChangeRow::decode(&row.value).map_err(TableError::from)?.target.is_some() {
                return Ok(true);
            }
        }
        Ok(page.len() == PAGE)
    }

    /// Whether the newest change of a name was [brought](crate::NewStamp::Brought) into the swarm by this node, which
    /// means that the node had the name before it joined.
    pub fn is_brought(&self, repository: &RepositoryName, name: &Reference) -> Result<bool, LedgerError> {
        let value = self.tables.get(Table::Changes, &key::of_name(repository, name))?;
        let row = value.map(|value| ChangeRow::decode(&value)).transpose().map_err(TableError::from)?;
        // In the stamps of such changes, the placeholder `ALONE` stands for this node's id.
        Ok(row.is_some_and(|row| row.stamp.node == change::ALONE))
    }

    /// The first repository after `after` that has a recorded change of a name, even if the repository is now empty.
    pub fn next_changed_repository(
        &self,
        after: Option<&RepositoryName>,
    ) -> Result<Option<RepositoryName>, LedgerError> {
        let from = after.and_then(|after| key::after_prefix(&key::of_repository(after))).unwrap_or_default();
        let Some(row) = self.tables.range(Table::Changes, &from, None, 1)?.pop() else { return Ok(None) };
        let (repository, _name) = key::split_repository(&row.key)?;
        Ok(Some(repository))
    }

    /// The changes, in all repositories, that `is_wanted` accepts. Reads all changes. `is_wanted` also gets the time at
    /// which each change came from another member, by this node's clock, if that is known.
    pub fn find_changes(
        &self,
        is_wanted: impl Fn(&NameChange, Option<u64>) -> bool,
    ) -> Result<Vec<NameChange>, LedgerError> {
        let mut found = Vec::new();
        rows::each(&*self.tables, Table::Changes, &[], None, &mut |row| {
            let (repository, name) = key::split_repository(&row.key)?;
            let row = change::decode(&*self.tables, &row.value)?;
            let arrived_ms = row.arrived_ms;
            let change = name_change(&repository, key::name(name)?, row);
            if is_wanted(&change, arrived_ms) {
                found.push(change);
            }
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(found)
    }

    /// Whether [`Command::ForgetDeletions`](crate::Command::ForgetDeletions) would find a deletion. Reads all changes.
    pub fn has_deletions_before(&self, before_ms: u64) -> Result<bool, LedgerError> {
        let mut found = false;
        rows::each(&*self.tables, Table::Changes, &[], None, &mut |row| {
            found = change::is_deletion_before(&row, before_ms)?;
            Ok(if found { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        })?;
        Ok(found)
    }

    /// Whether the last [`Command::ForgetDeletions`](crate::Command::ForgetDeletions) stopped before the end of the
    /// changes.
    pub fn is_forgetting_deletions(&self) -> Result<bool, LedgerError> {
        Ok(self.tables.get(Table::Meta, meta::FORGET_FROM)?.is_some())
    }

    /// One page of the rows whose keys begin with `prefix`, after the key `after`.
    fn page<T>(
        &self,
        table: Table,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
        read: impl Fn(&Row) -> Result<T, TableError>,
    ) -> Result<Vec<T>, LedgerError> {
        let until = key::after_prefix(prefix);
        let from = after.map_or_else(|| prefix.to_vec(), key::successor);
        let page = self.tables.range(table, &from, until.as_deref(), limit)?;
        Ok(page.iter().map(read).collect::<Result<_, _>>()?)
    }
}

fn name_change(repository: &RepositoryName, name: Reference, row: ChangeRow) -> NameChange {
    let ChangeRow { target, stamp, accounts, signature, last_target, .. } = row;
    NameChange { repository: repository.clone(), name, target, stamp, accounts, signature, last_target }
}
