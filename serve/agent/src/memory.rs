//! What an agent or guest must know while its registries are down, also after a restart: which content was public, when it
//! arrived, which logins were allowed, and what was refused since. A guest also remembers its receipts.
//!
//! Content is remembered by digest, because a repository may have become private since, and have new images.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use dockless_oci::{Digest, RepositoryName, Tag};
use dockless_rest::agents::{CONSENT_VOUCHERS_MAX, Consent};
use dockless_runtime::entropy::hex_id;
use dockless_runtime::{Runtime, StateFile, Worker};
use hashlink::linked_hash_map::Entry;
use hashlink::{LinkedHashMap, LinkedHashSet};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::copies::is_of_cluster;
use crate::outage::CONSENT_HOLDS_MS;

/// The number of public manifests and layers, and that of refused ones: those of some thousand images.
const ENTRIES_MAX: usize = 20_000;

/// The precision with which the confirmation of a tag is saved.
const CONFIRMATION_SAVED_MS: u64 = 60_000;

/// The length of an entry in hexadecimal digits: 128 bits of a hash.
const ENTRY_DIGITS: usize = 32;

/// More than the entries need.
const FILE_BYTES_MAX: usize = 16 << 20;

/// The servers' repeated word on a login is recorded after this time, so that not each one rewrites the file.
pub(crate) const RENEWED_AFTER_MS: u64 = 3600 * 1000;

/// How often changes are written. What a crash loses is refused until its registry answers.
const SAVE_EVERY: Duration = Duration::from_secs(5);

/// A login at the cluster. Times are in milliseconds since 1970.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
struct KnownLogin {
    /// `None` if only another agent or a server of 0.4.0 has vouched for it, or if its password was refused.
    voucher: Option<String>,
    /// When the servers last accepted it, or refused it.
    at_ms: u64,
    is_refused: bool,
    expires_ms: Option<u64>,
}

/// The content of the file, oldest entries first.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Stored {
    /// Whether the cluster had logins at its last answer.
    has_logins: Option<bool>,
    public: Vec<String>,
    refused: Vec<String>,
    /// The salt of the hashes of credentials.
    salt: String,
    /// By the hash of their credentials.
    logins: Vec<(String, KnownLogin)>,
    /// Tags, each with its image and the time since which it is known to name that.
    tags: Vec<(String, (Digest, u64))>,
    /// Logins for repositories, each with the time of the registry's latest answer.
    allowed_logins: Vec<(String, u64)>,
    refused_logins: Vec<(String, u64)>,
    /// Content, each with the time at which the agents first had it.
    cached: Vec<(String, u64)>,
    /// Repositories, each with a member's confirmation that this guest was allowed to pull from it.
    receipts: Vec<(String, String)>,
}

#[derive(Default)]
struct State {
    has_logins: Option<bool>,
    public: LinkedHashSet<String>,
    refused: LinkedHashSet<String>,
    /// The one that a client has used last is at the end.
    logins: LinkedHashMap<String, KnownLogin>,
    tags: LinkedHashMap<String, (Digest, u64)>,
    allowed_logins: LinkedHashMap<String, u64>,
    /// Apart from the allowed ones, which wrong passwords must not displace.
    refused_logins: LinkedHashMap<String, u64>,
    cached: LinkedHashMap<String, u64>,
    /// The latest time in `cached` since the start.
    latest_cached_ms: u64,
    receipts: LinkedHashMap<String, String>,
    is_changed: bool,
}

impl State {
    /// The record of a login, which is made if necessary.
    fn login(&mut self, login: &str) -> &mut KnownLogin {
        if !self.logins.contains_key(login) && self.logins.len() >= CONSENT_VOUCHERS_MAX {
            // The short-lived logins of builds must not displace a robot that seldom pulls.
            let refused = self.logins.iter().find(|(_, known)| known.is_refused);
            if let Some(oldest) = refused.or(self.logins.front()).map(|(oldest, _)| oldest.clone()) {
                self.logins.remove(&oldest);
                self.remove_consents(&oldest);
            }
        }
        match self.logins.entry(login.to_owned()) {
            // `or_insert_with` would count as a use.
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(place) => place.insert(KnownLogin::default()),
        }
    }

    /// Removes all consents of a login at the cluster.
    fn remove_consents(&mut self, login: &str) {
        let prefix = format!("{login} ");
        self.allowed_logins.retain(|key, _| !key.starts_with(&prefix));
        self.refused_logins.retain(|key, _| !key.starts_with(&prefix));
        self.is_changed = true;
    }
}

pub(crate) struct Memory {
    runtime: Runtime,
    file: StateFile<Stored>,
    salt: String,
    state: Mutex<State>,
    /// Held while the file is written, so that a save that finds no change waits for the one that has it.
    saving: futures_util::lock::Mutex<()>,
}

impl Memory {
    pub(crate) async fn open(runtime: Runtime, file: PathBuf) -> Arc<Self> {
        let file = StateFile::<Stored>::json(file, FILE_BYTES_MAX);
        let stored = file.load_async(&runtime).await.inspect_err(|error| {
            tracing::warn!(%error, "cannot read which cached repositories are public; they are served only after their registries respond");
        });
        let stored = stored.ok().flatten().unwrap_or_default();
        let (public, refused) = (stored.public.into_iter().collect(), stored.refused.into_iter().collect());
        // The file also marks the data directory as that of an agent.
        let (logins, tags) = (stored.logins.into_iter().collect(), stored.tags.into_iter().collect());
        let state = Mutex::new(State {
            has_logins: stored.has_logins,
            public,
            refused,
            logins,
            tags,
            allowed_logins: stored.allowed_logins.into_iter().collect(),
            refused_logins: stored.refused_logins.into_iter().collect(),
            cached: stored.cached.into_iter().collect(),
            latest_cached_ms: 0,
            receipts: stored.receipts.into_iter().collect(),
            is_changed: true,
        });
        let salt = if stored.salt.is_empty() { hex_id(&*runtime.entropy, 16) } else { stored.salt };
        let memory =
            Arc::new(Self { runtime: runtime.clone(), file, salt, state, saving: Default::default() });
        Worker::every(&runtime, "storing which cached repositories are public", SAVE_EVERY)
            .first_after(SAVE_EVERY)
            .spawn(&memory, |memory| async move { memory.write().await });
        memory
    }

    /// Whether the cluster has logins; `None` before its first answer.
    pub(crate) fn has_logins(&self) -> Option<bool> {
        self.state.lock().has_logins
    }

    pub(crate) fn note_has_logins(&self, has_logins: bool) {
        let mut state = self.state.lock();
        let earlier = state.has_logins.replace(has_logins);
        state.is_changed |= earlier != Some(has_logins);
    }

    /// Whether this agent has served content to a caller without credentials, with the consent of its registry.
    pub(crate) fn was_public(&self, copy: &RepositoryName, digest: &Digest) -> bool {
        self.state.lock().public.contains(&entry(copy, digest))
    }

    pub(crate) fn note_public(&self, copy: &RepositoryName, digest: &Digest) {
        let mut state = self.state.lock();
        let is_new = insert(&mut state.public, entry(copy, digest));
        state.is_changed |= is_new;
    }

    pub(crate) fn forget_public(&self, copy: &RepositoryName, digest: &Digest) {
        let mut state = self.state.lock();
        let was_there = state.public.remove(&entry(copy, digest));
        state.is_changed |= was_there;
    }

    /// The image of a tag, and since when. The ledger may lack it, for instance on a full disk.
    pub(crate) fn tag(&self, copy: &RepositoryName, tag: &Tag) -> Option<(Digest, u64)> {
        self.state.lock().tags.get(&entry(copy, tag)).cloned()
    }

    pub(crate) fn note_tag(&self, copy: &RepositoryName, tag: &Tag, (digest, since_ms): (Digest, u64)) {
        let (mut state, key) = (self.state.lock(), entry(copy, tag));
        let known_ms =
            state.tags.to_back(&key).filter(|(known, _)| *known == digest).map(|(_, known_ms)| *known_ms);
        // The latest confirmation counts, because a tag may have gone back to this image. Not each is worth a write.
        state.is_changed |= known_ms
            .is_none_or(|known_ms| known_ms / CONFIRMATION_SAVED_MS < since_ms / CONFIRMATION_SAVED_MS);
        state.tags.insert(key, (digest, since_ms.max(known_ms.unwrap_or(0))));
        if state.tags.len() > ENTRIES_MAX {
            state.tags.pop_front();
        }
    }

    pub(crate) fn forget_tag(&self, copy: &RepositoryName, tag: &Tag) {
        let mut state = self.state.lock();
        let was_there = state.tags.remove(&entry(copy, tag)).is_some();
        state.is_changed |= was_there;
    }

    /// Whether the cluster's last word on content was a refusal.
    pub(crate) fn was_refused(&self, copy: &RepositoryName, digest: &Digest) -> bool {
        self.state.lock().refused.contains(&entry(copy, digest))
    }

    /// Records a refusal on the disk, because a crash must not undo it.
    pub(crate) async fn note_refused(&self, copy: &RepositoryName, digest: &Digest) {
        self.add_refused(copy, digest);
        self.save().await;
    }

    /// Returns whether the refusal is new. The caller saves it.
    pub(crate) fn add_refused(&self, copy: &RepositoryName, digest: &Digest) -> bool {
        let mut state = self.state.lock();
        let is_new = insert(&mut state.refused, entry(copy, digest));
        state.is_changed |= is_new;
        is_new
    }

    pub(crate) fn forget_refused(&self, copy: &RepositoryName, digest: &Digest) {
        let mut state = self.state.lock();
        let was_there = state.refused.remove(&entry(copy, digest));
        state.is_changed |= was_there;
    }

    /// The registry's latest answer to the login with this hash.
    pub(crate) fn consent(&self, copy: &RepositoryName, login: &str) -> Option<Consent> {
        let key = consent_key(copy, login);
        let state = self.state.lock();
        let known = state.logins.get(login);
        let expires_ms = known.and_then(|known| known.expires_ms);
        let (at_ms, is_refused) =
            match (state.refused_logins.get(&key), state.allowed_logins.get(&key), known) {
                (Some(at_ms), ..) => (*at_ms, true),
                (None, Some(at_ms), _) => (*at_ms, false),
                (None, None, Some(known)) if known.is_refused => (known.at_ms, true),
                (None, None, _) => return None,
            };
        Some(Consent { at_ms, is_refused, expires_ms })
    }

    pub(crate) fn note_consent(&self, copy: &RepositoryName, login: &str, consent: Consent) {
        let key = consent_key(copy, login);
        let state = &mut *self.state.lock();
        if is_of_cluster(copy) && !consent.is_refused {
            let known = state.login(login);
            known.expires_ms = consent.expires_ms.or(known.expires_ms);
            known.is_refused &= known.at_ms >= consent.at_ms;
        }
        let (logins, others) = if consent.is_refused {
            (&mut state.refused_logins, &mut state.allowed_logins)
        } else {
            (&mut state.allowed_logins, &mut state.refused_logins)
        };
        others.remove(&key);
        let earlier_ms = logins.insert(key, consent.at_ms);
        if logins.len() > ENTRIES_MAX {
            logins.pop_front();
        }
        let latest_cached_ms = state.latest_cached_ms;
        state.is_changed |= earlier_ms.is_none_or(|at_ms| {
            at_ms < latest_cached_ms || at_ms / CONFIRMATION_SAVED_MS != consent.at_ms / CONFIRMATION_SAVED_MS
        });
    }

    /// Whether refusals that end no consent can be recorded without displacing those that do.
    pub(crate) fn has_room_for_refusals(&self) -> bool {
        self.state.lock().refused_logins.len() < ENTRIES_MAX / 2
    }

    /// When the agents first had content, in milliseconds since 1970.
    pub(crate) fn cached_ms(&self, copy: &RepositoryName, digest: &Digest) -> Option<u64> {
        self.state.lock().cached.get(&entry(copy, digest)).copied()
    }

    /// Keeps the earliest time.
    pub(crate) fn note_cached(&self, copy: &RepositoryName, digest: &Digest, at_ms: u64) {
        let key = entry(copy, digest);
        let mut state = self.state.lock();
        if state.cached.to_back(&key).is_none_or(|known_ms| at_ms < *known_ms) {
            state.cached.insert(key, at_ms);
            state.latest_cached_ms = state.latest_cached_ms.max(at_ms);
            state.is_changed = true;
        }
        if state.cached.len() > ENTRIES_MAX {
            state.cached.pop_front();
        }
    }

    pub(crate) fn receipt(&self, copy: &RepositoryName) -> Option<String> {
        self.state.lock().receipts.get(&entry(copy, &"receipt")).cloned()
    }

    /// Records a new receipt on the disk, because the copies that follow it outlast a crash too.
    pub(crate) async fn note_receipt(&self, copy: &RepositoryName, receipt: &str) {
        {
            let mut state = self.state.lock();
            let earlier = state.receipts.insert(entry(copy, &"receipt"), receipt.to_owned());
            if earlier.as_deref() == Some(receipt) {
                return;
            }
            if state.receipts.len() > ENTRIES_MAX {
                state.receipts.pop_front();
            }
            state.is_changed = true;
        }
        self.save().await;
    }

    pub(crate) fn salt(&self) -> &str {
        &self.salt
    }

    /// Whether the cluster has accepted a login recently enough.
    pub(crate) fn knows_login(&self, login: &str) -> bool {
        let now_ms = self.runtime.clock.unix_ms();
        self.state.lock().logins.get(login).is_some_and(|known| {
            let is_expired = known.expires_ms.is_some_and(|expires_ms| expires_ms <= now_ms);
            !known.is_refused && !is_expired && now_ms.abs_diff(known.at_ms) < CONSENT_HOLDS_MS
        })
    }

    /// The logins that the servers can be asked about, each with its voucher.
    pub(crate) fn vouchers(&self) -> Vec<(String, String)> {
        let state = self.state.lock();
        state
            .logins
            .iter()
            .filter_map(|(login, known)| Some((login.clone(), known.voucher.clone()?)))
            .collect()
    }

    /// The cluster has accepted the credentials of a client.
    pub(crate) fn accept_login(&self, login: &str, voucher: Option<&str>, expires_ms: Option<u64>) {
        let now_ms = self.runtime.clock.unix_ms();
        let mut state = self.state.lock();
        let known = state.login(login);
        let is_changed = known.is_refused
            || (known.voucher.is_none() && voucher.is_some())
            || known.at_ms / RENEWED_AFTER_MS != now_ms / RENEWED_AFTER_MS;
        if let Some(voucher) = voucher {
            (known.voucher, known.expires_ms) = (Some(voucher.to_owned()), expires_ms);
        }
        (known.at_ms, known.is_refused) = (now_ms, false);
        state.logins.to_back(login);
        state.is_changed |= is_changed;
    }

    /// The cluster has accepted a voucher at `at_ms`.
    pub(crate) fn confirm_login(&self, login: &str, at_ms: u64, expires_ms: Option<u64>) {
        let mut state = self.state.lock();
        let Some(known) = state.logins.get_mut(login).filter(|known| known.voucher.is_some()) else { return };
        let is_changed = known.is_refused
            || known.expires_ms != expires_ms
            || known.at_ms / RENEWED_AFTER_MS != at_ms / RENEWED_AFTER_MS;
        (known.at_ms, known.is_refused, known.expires_ms) = (at_ms, false, expires_ms);
        state.is_changed |= is_changed;
    }

    /// Ends all consents of a known login, and returns whether that changes anything. A voucher that was refused itself is
    /// kept, because its user may be enabled again. The caller saves the change.
    pub(crate) fn refuse_login(&self, login: &str, keeps_voucher: bool) -> bool {
        let now_ms = self.runtime.clock.unix_ms();
        let mut state = self.state.lock();
        let Some(known) = state.logins.get_mut(login) else { return false };
        let loses_voucher = !keeps_voucher && known.voucher.take().is_some();
        if known.is_refused && !loses_voucher {
            return false;
        }
        (known.at_ms, known.is_refused) = (now_ms, true);
        state.remove_consents(login);
        true
    }

    /// Forgets the logins about which the servers cannot be asked, and refusals that have outlasted every consent.
    pub(crate) fn forget_unfollowed_logins(&self) {
        let now_ms = self.runtime.clock.unix_ms();
        let mut state = self.state.lock();
        let is_useless = |known: &KnownLogin| match known.is_refused {
            true => now_ms.abs_diff(known.at_ms) >= CONSENT_HOLDS_MS,
            false => known.voucher.is_none(),
        };
        let useless = state.logins.iter().filter(|(_, known)| is_useless(known));
        for login in Vec::from_iter(useless.map(|(login, _)| login.clone())) {
            state.logins.remove(&login);
            state.remove_consents(&login);
        }
    }

    /// Writes the file if something has changed.
    pub(crate) async fn save(&self) {
        if let Err(error) = self.write().await {
            tracing::warn!(%error, "cannot store which cached repositories are public");
        }
    }

    async fn write(&self) -> io::Result<()> {
        let _alone = self.saving.lock().await;
        let stored = {
            let mut state = self.state.lock();
            if !std::mem::take(&mut state.is_changed) {
                return Ok(());
            }
            let [public, refused] = [&state.public, &state.refused].map(|set| set.iter().cloned().collect());
            let [allowed_logins, refused_logins, cached] =
                [&state.allowed_logins, &state.refused_logins, &state.cached]
                    .map(|times| times.clone().into_iter().collect());
            let tags = state.tags.iter().map(|(key, image)| (key.clone(), image.clone())).collect();
            Stored {
                has_logins: state.has_logins,
                public,
                refused,
                salt: self.salt.clone(),
                logins: state.logins.clone().into_iter().collect(),
                tags,
                allowed_logins,
                refused_logins,
                cached,
                receipts: state.receipts.clone().into_iter().collect(),
            }
        };
        let written = self.file.save_async(&self.runtime, &stored).await;
        self.state.lock().is_changed |= written.is_err();
        written
    }
}

/// Returns whether the entry is new. One that is there already moves to the end.
fn insert(entries: &mut LinkedHashSet<String>, entry: String) -> bool {
    let is_new = entries.insert(entry);
    if entries.len() > ENTRIES_MAX {
        entries.pop_front();
    }
    is_new
}

/// The keys of one login at the cluster have a common prefix, so that they can end together.
fn consent_key(copy: &RepositoryName, login: &str) -> String {
    let entry = entry(copy, &login);
    if is_of_cluster(copy) { format!("{login} {entry}") } else { entry }
}

fn entry(copy: &RepositoryName, reference: &impl std::fmt::Display) -> String {
    Digest::sha256(format!("{copy}@{reference}").as_bytes()).hex()[..ENTRY_DIGITS].to_owned()
}

#[cfg(test)]
mod tests {
    use dockless_runtime::simulation::Simulation;

    use super::*;

    #[test]
    fn refusals_outlast_a_crash_and_the_rest_a_stop() {
        let simulation = Simulation::new(1);
        let runtime = simulation.runtime();
        simulation.block_on(async move {
            let open = || Memory::open(runtime.clone(), "/agent.json".into());
            let (copy, other) =
                (RepositoryName::parse("hub/a").unwrap(), RepositoryName::parse("hub/b").unwrap());
            let (digest, tag, memory) = (Digest::sha256(b"a"), Tag::parse("1").unwrap(), open().await);
            memory.note_refused(&other, &digest).await;
            assert!(open().await.was_refused(&other, &digest));

            memory.note_public(&copy, &digest);
            memory.note_tag(&copy, &tag, (digest.clone(), 7));
            memory.note_tag(&copy, &tag, (digest.clone(), 9));
            memory.save().await;
            let again = open().await;
            assert!(again.was_public(&copy, &digest) && !again.was_public(&other, &digest));
            assert_eq!((again.tag(&copy, &tag), again.tag(&other, &tag)), (Some((digest, 9)), None));
        });
    }
}
