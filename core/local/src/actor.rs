//! Records which request and which user caused each change of the registry.
//!
//! A change is a numbered command to the ledger, the metadata database. A task-local variable carries the request and
//! its user to the code that submits the command, so this works the same for every protocol.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};

use dockless_meta::event::{Applied, Event};
use dockless_oci::Tag;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// The maximum number of commands whose users are not saved in the ledger yet. They pile up when the disk is full, for
/// example. The oldest are dropped.
const UNSAVED_MAX: usize = 20_000;

/// The number of commands whose requests are remembered. A request is needed only until its webhooks are sent.
const REQUESTS_MAX: usize = 2_000;

/// The maximum number of deleted tags that are remembered for one request.
const DELETED_MAX: usize = 1_000;

/// The maximum time that one bulk deletion covers. A longer deletion counts as several, because the recorded time also
/// starts the grace period before garbage collection.
const DELETION_MS_MAX: u64 = 60_000;

tokio::task_local! {
    static ACTOR: Actor;
}

/// A request that may change the registry.
#[derive(Debug, Default)]
pub struct Requester {
    /// Its id in the log.
    pub id: String,
    /// Its HTTP method.
    pub method: String,
    /// The host and port by which the client knows the registry.
    pub host: Option<String>,
    /// The address of the client.
    pub address: Option<IpAddr>,
    /// The client program.
    pub user_agent: Option<String>,
}

/// The request on whose behalf a task changes the registry, and its user. The default has neither.
#[derive(Clone, Default)]
pub struct Actor {
    acting: Option<Arc<Acting>>,
    /// The start of the bulk deletion that this task is part of, if any, in milliseconds since 1970.
    deletion_ms: Option<u64>,
    is_admitted: bool,
}

struct Acting {
    request: Arc<Requester>,
    /// `None` in a registry without logins.
    user: Option<OnceLock<Arc<str>>>,
    deleted: Mutex<DeletedTags>,
}

/// The tags that a request has deleted as a side effect, without naming them.
#[derive(Clone, Debug, Default)]
pub struct DeletedTags {
    /// The first tags, up to `DELETED_MAX`.
    pub tags: Vec<Tag>,
    /// The number of further tags.
    pub more: usize,
}

impl Actor {
    /// The actor for a request. If the registry `has_logins`, [`Actor::identify`] will name its user.
    #[must_use]
    pub fn of_request(request: Requester, has_logins: bool) -> Self {
        let request = Arc::new(request);
        let user = has_logins.then(OnceLock::new);
        Self {
            acting: Some(Arc::new(Acting { request, user, deleted: Mutex::default() })),
            ..Self::default()
        }
    }

    /// Returns the actor of the running task, marked as part of a bulk deletion that begins at `now_ms`.
    ///
    /// All its deletions get the same time, so that the recycle bin lists and restores them together. If the task is
    /// already part of a bulk deletion, the earlier start is kept.
    #[must_use]
    pub fn deleting_at(now_ms: u64) -> Self {
        let current = Self::current();
        Self { deletion_ms: current.deletion_ms.or(Some(now_ms)), ..current }
    }

    /// The time to record for a deletion by the running task; `None` if the task is not part of a bulk deletion.
    pub fn deletion_ms(now_ms: u64) -> Option<u64> {
        let began_ms = Self::current().deletion_ms?;
        // The start of the deletion, moved forward in steps of `DELETION_MS_MAX`.
        Some(now_ms - now_ms.saturating_sub(began_ms) % DELETION_MS_MAX)
    }

    /// The actor of the running task.
    #[must_use]
    pub fn current() -> Self {
        ACTOR.try_with(Self::clone).unwrap_or_default()
    }

    /// Lets the changes of this actor pass holds, because they are steps of the operation that has the hold, or of a
    /// change that has its [`Admission`](crate::Admission).
    #[must_use]
    pub fn admitted(self) -> Self {
        Self { is_admitted: true, ..self }
    }

    pub(crate) fn is_admitted() -> bool {
        ACTOR.try_with(|actor| actor.is_admitted).unwrap_or(false)
    }

    /// Names the user of the running task.
    pub fn identify(user: &str) {
        if let Some(name) = Self::current().acting.as_ref().and_then(|acting| acting.user.as_ref()) {
            name.get_or_init(|| user.into());
        }
    }

    /// Notes that the running task has deleted tags that its request does not name.
    pub fn note_deleted(tags: &[Tag]) {
        let Some(acting) = Self::current().acting else { return };
        let mut deleted = acting.deleted.lock();
        let room = DELETED_MAX - deleted.tags.len();
        let (named, more) = tags.split_at(tags.len().min(room));
        deleted.tags.extend_from_slice(named);
        deleted.more += more.len();
    }

    /// What [`Actor::note_deleted`] has noted, if anything.
    #[must_use]
    pub fn take_deleted(&self) -> Option<DeletedTags> {
        let acting = self.acting.as_ref()?;
        let deleted = std::mem::take(&mut *acting.deleted.lock());
        if deleted.tags.is_empty() { None } else { Some(deleted) }
    }

    /// Runs `work` on behalf of this actor.
    pub fn run<F: Future>(self, work: F) -> impl Future<Output = F::Output> {
        ACTOR.scope(self, work)
    }
}

/// Maps the number of a command to the user who submitted it.
pub type Users = BTreeMap<u64, Arc<str>>;

/// Holds the users that are not saved in the ledger yet. Also holds the latest requests, which are kept only in memory.
#[derive(Default)]
pub struct Unsaved {
    users: Mutex<Users>,
    requests: Mutex<BTreeMap<u64, Arc<Requester>>>,
    /// Notified for each new user.
    pub added: Arc<Notify>,
}

impl Unsaved {
    /// Remembers the request and the user of the running task, if the command has changed a tag or manifest.
    pub(crate) fn note(&self, applied: &Applied) {
        let Some(acting) = Actor::current().acting else { return };
        let is_blob_event = |event: &Event| {
            matches!(
                event,
                Event::BlobLinked { .. } | Event::BlobUnlinked { .. } | Event::BlobOrphaned { .. }
            )
        };
        if applied.outcome.iter().flatten().all(is_blob_event) {
            return;
        }
        if let Some(user) = acting.user.as_ref().and_then(OnceLock::get) {
            let mut users = self.users.lock();
            users.insert(applied.index, user.clone());
            if users.len() > UNSAVED_MAX {
                users.pop_first();
            }
            self.added.notify_one();
        }
        // Insert the request last, so that a reader who finds the request also finds its user.
        let mut requests = self.requests.lock();
        requests.insert(applied.index, acting.request.clone());
        if requests.len() > REQUESTS_MAX {
            requests.pop_first();
        }
    }

    /// The request that has submitted a command, if this node received it a short while ago.
    pub fn request(&self, command: u64) -> Option<Arc<Requester>> {
        self.requests.lock().get(&command).cloned()
    }

    /// A copy of all users.
    pub fn list(&self) -> Users {
        self.users.lock().clone()
    }

    /// Forgets the users of commands, once they are saved.
    pub fn remove(&self, commands: &[u64]) {
        let mut users = self.users.lock();
        for command in commands {
            users.remove(command);
        }
    }
}
