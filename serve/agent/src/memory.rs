//! What an agent must know while its registries are down, also after a restart: the keys of the cluster's tokens, which
//! content was public, when it arrived, which logins were allowed, and what was refused since. A guest also remembers who
//! has pulled what, and its receipts.
//!
//! Content is remembered by digest, because a repository may have become private since, and have new images.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use dockless_oci::{Digest, RepositoryName, Tag};
use dockless_registry::access::TokenKey;
use dockless_rest::agents::Consent;
use dockless_runtime::entropy::hex_id;
use dockless_runtime::{Runtime, StateFile, Worker};
use hashlink::{LinkedHashMap, LinkedHashSet};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

/// The number of keys: servers with a key of their own have one each, and a rotation adds one.
const KEYS_MAX: usize = 8;

/// The number of public manifests and layers, and that of refused ones: those of some thousand images.
const ENTRIES_MAX: usize = 20_000;

/// The precision with which the confirmation of a tag is saved.
const CONFIRMATION_SAVED_MS: u64 = 60_000;

/// The length of an entry in hexadecimal digits: 128 bits of a hash.
const ENTRY_DIGITS: usize = 32;

/// More than the entries need.
const FILE_BYTES_MAX: usize = 16 << 20;

/// How long a guest without members serves a user what they have pulled: a week of travel.
const PULL_HOLDS_MS: u64 = 7 * 24 * 3600 * 1000;

/// A repeated pull is recorded after this time, so that not each one rewrites the file.
const PULL_RENEWED_AFTER_MS: u64 = 3600 * 1000;

/// How often changes are written. What a crash loses is refused until its registry answers.
const SAVE_EVERY: Duration = Duration::from_secs(5);

/// The content of the file, oldest entries first.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Stored {
    keys: Vec<String>,
    public: Vec<String>,
    refused: Vec<String>,
    /// The salt of the hashes of credentials.
    salt: String,
    /// Each with the time at which a member last allowed it, in milliseconds since 1970.
    pulls: Vec<(String, u64)>,
    /// Tags, each with its image and the time since which it is known to name that.
    tags: Vec<(String, (Digest, u64))>,
    /// Logins for repositories of mirrored registries, each with the time of the registry's latest answer.
    allowed_logins: Vec<(String, u64)>,
    refused_logins: Vec<(String, u64)>,
    /// Content of mirrored registries, each with the time at which the agents first had it.
    cached: Vec<(String, u64)>,
    /// Repositories, each with a member's confirmation that this guest was allowed to pull from it.
    receipts: Vec<(String, String)>,
}

#[derive(Default)]
struct State {
    keys: Vec<TokenKey>,
    public: LinkedHashSet<String>,
    refused: LinkedHashSet<String>,
    pulls: LinkedHashMap<String, u64>,
    tags: LinkedHashMap<String, (Digest, u64)>,
    allowed_logins: LinkedHashMap<String, u64>,
    /// Apart from the allowed ones, which wrong passwords must not displace.
    refused_logins: LinkedHashMap<String, u64>,
    cached: LinkedHashMap<String, u64>,
    receipts: LinkedHashMap<String, String>,
    is_changed: bool,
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
        let keys = stored.keys.iter().filter_map(|key| TokenKey::parse(key)).collect();
        let (public, refused) = (stored.public.into_iter().collect(), stored.refused.into_iter().collect());
        // The file also marks the data directory as that of an agent.
        let (pulls, tags) = (stored.pulls.into_iter().collect(), stored.tags.into_iter().collect());
        let state = Mutex::new(State {
            keys,
            public,
            refused,
            pulls,
            tags,
            allowed_logins: stored.allowed_logins.into_iter().collect(),
            refused_logins: stored.refused_logins.into_iter().collect(),
            cached: stored.cached.into_iter().collect(),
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

    /// The keys, the newest first.
    pub(crate) fn keys(&self) -> Vec<TokenKey> {
        self.state.lock().keys.iter().rev().copied().collect()
    }

    pub(crate) fn note_key(&self, key: TokenKey) {
        let mut state = self.state.lock();
        if !state.keys.contains(&key) {
            let surplus = (state.keys.len() + 1).saturating_sub(KEYS_MAX);
            state.keys.drain(..surplus);
            state.keys.push(key);
            state.is_changed = true;
        }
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

    /// Whether the cluster's last word on content, or on the token with this digest, was a refusal.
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
        let key = entry(copy, &login);
        let state = self.state.lock();
        let refusal = state.refused_logins.get(&key).map(|&at_ms| Consent { at_ms, is_refused: true });
        refusal.or(state.allowed_logins.get(&key).map(|&at_ms| Consent { at_ms, is_refused: false }))
    }

    pub(crate) fn note_consent(&self, copy: &RepositoryName, login: &str, consent: Consent) {
        let key = entry(copy, &login);
        let state = &mut *self.state.lock();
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
        state.is_changed |= earlier_ms
            .is_none_or(|at_ms| at_ms / CONFIRMATION_SAVED_MS != consent.at_ms / CONFIRMATION_SAVED_MS);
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

    /// Whether a member has allowed a pull or login recently enough.
    pub(crate) fn has_pull(&self, key: &str) -> bool {
        self.state
            .lock()
            .pulls
            .get(key)
            .is_some_and(|at_ms| self.runtime.clock.unix_ms().abs_diff(*at_ms) < PULL_HOLDS_MS)
    }

    pub(crate) fn note_pull(&self, key: String) {
        let (mut state, now_ms) = (self.state.lock(), self.runtime.clock.unix_ms());
        if state.pulls.get(&key).is_none_or(|at_ms| now_ms.abs_diff(*at_ms) >= PULL_RENEWED_AFTER_MS) {
            state.pulls.insert(key, now_ms);
            state.is_changed = true;
        }
        if state.pulls.len() > ENTRIES_MAX {
            state.pulls.pop_front();
        }
    }

    /// Forgets the pulls whose keys begin with `prefix`, also on the disk, because a crash must not undo a refusal.
    pub(crate) async fn forget_pulls(&self, prefix: &str) {
        {
            let mut state = self.state.lock();
            let before = state.pulls.len();
            state.pulls.retain(|key, _| !key.starts_with(prefix));
            if state.pulls.len() == before {
                return;
            }
            state.is_changed = true;
        }
        self.save().await;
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
            let keys = state.keys.iter().map(ToString::to_string).collect();
            let [public, refused] = [&state.public, &state.refused].map(|set| set.iter().cloned().collect());
            let [pulls, allowed_logins, refused_logins, cached] =
                [&state.pulls, &state.allowed_logins, &state.refused_logins, &state.cached]
                    .map(|times| times.clone().into_iter().collect());
            let tags = state.tags.iter().map(|(key, image)| (key.clone(), image.clone())).collect();
            Stored {
                keys,
                public,
                refused,
                salt: self.salt.clone(),
                pulls,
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
