//! Records and looks up the author of each push or deletion: the user who made it.
//!
//! The ledger (the metadata database) changes by numbered commands. A command has no field for a user, so user names
//! are stored in separate rows, which are written just after the change.
//!
//! The nodes of a cluster share one ledger, which replicates these rows. In a swarm, each member has its own ledger.
//! When a member learns of a change, it asks for the rows and stores a copy. The *holders* of a repository are the
//! members that have a replica of it.

mod rows;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use dockless_local::{Error, LocalStorage, Requester};
use dockless_meta::{CommandChanges, EventFollower, ImageChange, Origin};
use dockless_oci::{Digest, Reference, RepositoryName, Tag};
use dockless_runtime::{Backoff, BoxFuture, Worker, timeout};
use futures_util::future::join_all;

use self::rows::{Entries, Key};
use crate::holders::Holders;
use crate::jobs::{Question, Rank, Topology, Unanswered};

/// Asks for the rows with these keys.
const AUTHORS: Question<Vec<Key>, BTreeMap<Key, Entries>> = Question::new("authors", ANSWER_WITHIN);

/// The timeout of each step of a lookup at other members. It is short, because a list of tags or changes is useful even
/// without the user names.
const ANSWER_WITHIN: Duration = Duration::from_secs(1);

/// The maximum number of keys in one query.
const KEYS_MAX: usize = 1_000;

/// The pause between two rounds of writing or fetching rows, so that a busy node handles many rows at once.
const PAUSE: Duration = Duration::from_millis(250);

/// The pause after a failure, such as a full disk.
const RETRY_AFTER: Duration = Duration::from_secs(5);

/// How far the time in an author's row may differ from the time of the deletion, because the members' clocks differ a
/// little.
const STAMP_LEAD_MS_MAX: u64 = 100;

/// How often old rows are deleted.
const SWEEP_EVERY: Duration = Duration::from_secs(6 * 3600);

/// Outside a cluster, how long after a change a lookup waits for the author to be recorded.
const RECORDED_WITHIN: Duration = Duration::from_millis(100);
/// In a cluster, how long after a change a lookup waits for the author to be replicated.
const REPLICATED_WITHIN: Duration = Duration::from_millis(600);
/// The polling interval while a lookup waits for an author.
const POLL_EVERY: Duration = Duration::from_millis(10);

/// What is known about the origin of a change.
#[derive(Default)]
pub struct Author {
    pub user: Option<String>,
    /// The request that made the change; known only on the node that received it.
    pub request: Option<Arc<Requester>>,
}

/// Finds the user who made a change, whichever member received the change.
pub struct Authors {
    local: Arc<LocalStorage>,
    holders: Holders,
}

impl Authors {
    /// Starts the background tasks that write, fetch and delete the rows.
    pub(crate) fn start(holders: Holders) -> Arc<Self> {
        let authors = Arc::new(Self { local: holders.fetcher.local.clone(), holders });
        AUTHORS.answer(&authors.holders.jobs, &authors, |authors, member, keys| async move {
            let jobs = &authors.holders.jobs;
            let is_shared = |key: &Key| key.repository().is_some_and(|name| jobs.shares_with(&member, &name));
            let keys = keys.into_iter().take(KEYS_MAX).filter(is_shared).collect();
            Ok(authors.read(keys).await?)
        });
        let local = &authors.local;
        let saving = Worker::on_demand(&local.runtime, "storing who made changes").until(local.stopping());
        saving.woken_by(local.unsaved_authors.added.clone()).spawn(&authors, Self::save_and_pause);
        let sweeping = local.worker("deleting the authors of old changes", SWEEP_EVERY);
        sweeping.first_after(SWEEP_EVERY).spawn(&authors, Self::sweep);
        local.runtime.spawn("fetch authors", keep_fetching(&authors));
        authors
    }

    /// For each pair of tag and manifest, the user who last pointed the tag to that manifest.
    pub fn of_tags<'a>(
        &'a self,
        repository: &'a RepositoryName,
        tags: Vec<(Tag, Digest)>,
    ) -> BoxFuture<'a, Result<Vec<Option<String>>, Error>> {
        Box::pin(async move {
            let change = |(tag, digest)| ImageChange {
                deleted: false,
                repository: repository.clone(),
                tag: Some(tag),
                digest: Some(digest),
            };
            let found = self.latest(tags.into_iter().map(change).collect()).await?;
            Ok(found.into_iter().map(|latest| latest.map(|(_, user)| user)).collect())
        })
    }

    /// The user who last deleted a tag, unless that was before `since_ms`.
    pub async fn of_deletion(
        &self,
        repository: &RepositoryName,
        tag: &Tag,
        since_ms: u64,
    ) -> Result<Option<String>, Error> {
        let change = ImageChange {
            deleted: true,
            repository: repository.clone(),
            tag: Some(tag.clone()),
            digest: None,
        };
        let latest = self.latest(vec![change]).await?.pop().flatten();
        Ok(latest.filter(|(at_ms, _)| *at_ms >= since_ms).map(|(_, user)| user))
    }

    /// The user who made each deletion. Each deletion comes with its time in milliseconds since 1970.
    pub async fn of_deletions(
        &self,
        deletions: Vec<(ImageChange, u64)>,
    ) -> Result<Vec<Option<String>>, Error> {
        let (changes, times): (Vec<_>, Vec<_>) = deletions.into_iter().unzip();
        let user = |(latest, deleted_ms): (Option<(u64, String)>, u64)| {
            let (at_ms, user) = latest?;
            // An entry with a different time belongs to another deletion of the same name.
            (at_ms.abs_diff(deleted_ms) <= STAMP_LEAD_MS_MAX).then_some(user)
        };
        Ok(self.latest(changes).await?.into_iter().zip(times).map(user).collect())
    }

    /// The author of each change in these commands, in the order of the changes.
    pub(crate) async fn of_commands(
        &self,
        commands: &[CommandChanges],
    ) -> Result<Vec<Option<String>>, Error> {
        let wanted = Vec::from_iter(commands.iter().flat_map(Wanted::of_command));
        let found = self.find(&wanted).await?;
        Ok(wanted.iter().map(|change| change.entry_in(&found).map(|(_, user)| user.clone())).collect())
    }

    /// The author of the change at position `number` in a command. If the command was applied just now, waits briefly
    /// for the author to be recorded.
    pub async fn of_change(&self, command: &CommandChanges, number: usize) -> Result<Author, Error> {
        let clock = &self.local.runtime.clock;
        let wanted = Wanted::of_command(command).nth(number);
        let Some(wanted) = wanted else { return Ok(Author::default()) };
        let is_cluster = self.holders.jobs.workers().topology == Topology::Cluster;
        let age = Duration::from_millis(clock.unix_ms().saturating_sub(command.time_ms.unwrap_or(0)));
        let wait_max = if is_cluster { REPLICATED_WITHIN } else { RECORDED_WITHIN };
        let until = clock.monotonic() + wait_max.saturating_sub(age);
        let is_remote_change = wanted.member.is_some();
        loop {
            let request =
                if is_remote_change { None } else { self.local.unsaved_authors.request(command.index) };
            let found = self.find(std::slice::from_ref(&wanted)).await?;
            let user = wanted.entry_in(&found).map(|(_, user)| user.clone());
            let is_found = user.is_some() || request.is_some();
            if is_found || is_remote_change || clock.monotonic() >= until {
                return Ok(Author { user, request });
            }
            clock.sleep(POLL_EVERY).await;
        }
    }

    /// The time and the user of the latest occurrence of each change.
    async fn latest(&self, changes: Vec<ImageChange>) -> Result<Vec<Option<(u64, String)>>, Error> {
        let mut wanted = Vec::new();
        {
            let view = self.local.view()?;
            let this_node = view.member()?.map(|member| member.node);
            for change in &changes {
                // In a swarm, find the member that made the last change of the tag, because that member knows the user.
                let last_change = match &change.tag {
                    Some(tag) if this_node.is_some() => {
                        view.change(&change.repository, &Reference::Tag(tag.clone()))?
                    }
                    _ => None,
                };
                let member = last_change.map(|last| last.stamp.node).filter(|node| Some(*node) != this_node);
                wanted.push(Wanted {
                    key: Key::of(change),
                    at_ms: None,
                    member: member.map(|node| node.to_string()),
                });
            }
        }
        let found = self.find(&wanted).await?;
        Ok(wanted.iter().map(|change| change.entry_in(&found).cloned()).collect())
    }

    /// Reads the entries (times and users) that this node has. In a swarm with logins, asks other members for the
    /// missing entries.
    async fn find(&self, wanted: &[Wanted]) -> Result<BTreeMap<Key, Entries>, Error> {
        let mut found = self.read(wanted.iter().map(|change| change.key.clone()).collect()).await?;
        if self.local.view()?.member()?.is_some_and(|member| member.accounts) {
            let missing = Vec::from_iter(wanted.iter().filter(|change| change.entry_in(&found).is_none()));
            rows::merge(&mut found, self.fetch(missing).await);
        }
        Ok(found)
    }

    async fn read(&self, keys: BTreeSet<Key>) -> Result<BTreeMap<Key, Entries>, Error> {
        // List the unsaved users before taking the view, so that a row that is saved meanwhile is not missed.
        let unsaved = self.local.unsaved_authors.list();
        let view = self.local.view()?;
        self.local.runtime.blocking("read authors", move || rows::read(&view, &keys, &unsaved)).await?
    }

    /// Asks the members that made the changes. If a member does not answer, asks the holders of the repository instead.
    async fn fetch(&self, wanted: Vec<&Wanted>) -> BTreeMap<Key, Entries> {
        let mut by_member = BTreeMap::<String, Vec<&Key>>::new();
        for Wanted { key, member, .. } in wanted {
            if let Some(member) = member {
                by_member.entry(member.clone()).or_default().push(key);
            }
        }
        let (mut found, unanswered) = self.ask(by_member).await;
        let repositories = BTreeSet::from_iter(unanswered.iter().filter_map(|key| key.repository()));
        let locating = join_all(repositories.iter().map(|repository| self.holders.others(repository)));
        let holders = timeout(&*self.local.runtime.clock, ANSWER_WITHIN, locating).await.unwrap_or_default();
        let mut by_holder = BTreeMap::<String, Vec<&Key>>::new();
        for (repository, holders) in repositories.iter().zip(holders) {
            let keys = unanswered.iter().filter(|key| key.repository().as_ref() == Some(repository));
            for holder in holders {
                by_holder.entry(holder).or_default().extend(keys.clone());
            }
        }
        let (of_holders, _) = self.ask(by_holder).await;
        rows::merge(&mut found, of_holders);
        found
    }

    /// Asks each member for its keys. Returns the answers, and the keys that remain open because their member has left
    /// or did not answer.
    async fn ask<'a>(
        &self,
        by_member: BTreeMap<String, Vec<&'a Key>>,
    ) -> (BTreeMap<Key, Entries>, Vec<&'a Key>) {
        let mut found = BTreeMap::new();
        let mut unanswered = Vec::new();
        if by_member.is_empty() {
            return (found, unanswered);
        }
        let jobs = &self.holders.jobs;
        let others = jobs.workers().others;
        let mut asking = Vec::new();
        for (member, keys) in &by_member {
            let worker = others.iter().find(|worker| worker.id == *member);
            asking.extend(keys.chunks(KEYS_MAX).map(|keys| async move {
                let Some(worker) = worker else { return (keys, Err(Unanswered::Silent)) };
                let request = keys.iter().copied().cloned().collect();
                (keys, AUTHORS.ask(jobs, worker, &request).await)
            }));
        }
        for (keys, answer) in join_all(asking).await {
            match answer {
                Ok(mut answer) => {
                    rows::merge(
                        &mut found,
                        keys.iter().filter_map(|key| answer.remove_entry(*key)).collect(),
                    );
                }
                Err(Unanswered::Refused) => {}
                Err(_) => unanswered.extend(keys),
            }
        }
        (found, unanswered)
    }

    /// Writes the rows for this node's latest commands, whose users are only in memory so far.
    pub async fn save(&self) -> Result<(), Error> {
        let unsaved = self.local.unsaved_authors.list();
        let view = self.local.view()?;
        if unsaved.is_empty() {
            return Ok(());
        }
        let commands = Vec::from_iter(unsaved.keys().copied());
        let read = move || rows::of_unsaved(&view, &unsaved);
        rows::write(&self.local, self.local.runtime.blocking("read authors", read).await??).await?;
        self.local.unsaved_authors.remove(&commands);
        Ok(())
    }

    async fn save_and_pause(self: Arc<Self>) -> Result<(), Error> {
        let saved = self.save().await;
        let pause = if saved.is_ok() { PAUSE } else { RETRY_AFTER };
        if saved.is_err() {
            // The worker does not retry by itself during an outage.
            self.local.unsaved_authors.added.notify_one();
        }
        let saved = self.local.ignoring_outage(saved);
        let clock = self.local.runtime.clock.clone();
        drop(self);
        clock.sleep(pause).await;
        saved
    }

    async fn sweep(self: Arc<Self>) -> Result<(), Error> {
        let workers = self.holders.jobs.workers();
        // In a cluster, only the leader deletes old rows, because the deletions are replicated.
        if workers.topology == Topology::Cluster && workers.own.rank != Rank::Leader {
            return Ok(());
        }
        self.local.ignoring_outage(rows::sweep(&self.local).await)
    }

    /// Fetches and stores the authors of the changes that other members have made since the last call.
    async fn fetch_new(&self, follower: &mut EventFollower) -> Result<(), Error> {
        while self.fetch_next(follower).await? {}
        Ok(())
    }

    /// Does so for the next batch of changes. Returns `false` if no changes are left.
    async fn fetch_next(&self, follower: &mut EventFollower) -> Result<bool, Error> {
        let commands = {
            let view = self.local.view()?;
            if !view.member()?.is_some_and(|member| member.accounts) {
                // Skip all changes, because only a swarm with logins has authors to fetch.
                *follower = EventFollower::after(view.index());
            }
            if follower.is_at_end(&view) {
                return Ok(false);
            }
            follower.next_changes(&view)?.unwrap_or_default()
        };
        let wanted = commands.iter().flat_map(Wanted::of_command);
        let wanted =
            Vec::from_iter(wanted.filter(|change| change.member.is_some() && !change.key.is_of_bucket()));
        rows::write(&self.local, self.fetch(wanted.iter().collect()).await).await?;
        Ok(true)
    }
}

/// A change whose author is being looked up.
struct Wanted {
    key: Key,
    /// Its time; `None` for the latest change with that key.
    at_ms: Option<u64>,
    /// The member of the swarm that made the change; `None` unless it was another member.
    member: Option<String>,
}

impl Wanted {
    fn of_command(command: &CommandChanges) -> impl Iterator<Item = Self> {
        command.changes.iter().map(|(change, origin)| Self {
            key: Key::of(change),
            at_ms: Some(rows::time_of(command, *origin)),
            member: if let Origin::Merged(stamp) = origin { Some(stamp.node.to_string()) } else { None },
        })
    }

    fn entry_in<'a>(&self, found: &'a BTreeMap<Key, Entries>) -> Option<&'a (u64, String)> {
        found.get(&self.key)?.iter().find(|(at_ms, _)| self.at_ms.is_none_or(|wanted| wanted == *at_ms))
    }
}

/// Fetches the authors of other members' changes as they arrive, until the node stops.
fn keep_fetching(authors: &Arc<Authors>) -> BoxFuture<'static, ()> {
    let mut applied = authors.local.ledger.applied();
    let mut follower = EventFollower::after(*applied.borrow_and_update());
    let mut worker = Worker::on_demand(&authors.local.runtime, "fetching who made changes")
        .woken_by_changes(applied)
        .debounced(PAUSE)
        .retrying(Backoff::new(RETRY_AFTER, RETRY_AFTER))
        .until(authors.local.stopping());
    let authors = Arc::downgrade(authors);
    Box::pin(async move {
        while worker.next_round().await
            && let Some(authors) = authors.upgrade()
        {
            worker.record(&authors.local.ignoring_outage(authors.fetch_new(&mut follower).await));
        }
    })
}
