//! Prepares a node that enters a different swarm than at its last start, and keeps the node out of a swarm that it has
//! left.
//!
//! The *ledger* is the node's metadata store. A *token* contains the secret of a swarm, and its *fingerprint*
//! identifies the swarm without revealing that secret.

mod withdrawal;

use std::sync::Arc;

use dockless_accounts::SharedAccounts;
use dockless_peers::{JoinRecord, JoinState, Settings, State, Uncompared, fingerprint};
use dockless_registry::{InternalRegistry, JoinPreparation};
use dockless_runtime::Runtime;
use dockless_transport::Member;
use parking_lot::Mutex;

use crate::Token;
use crate::error::SwarmError;
use crate::safety::share::Share;

/// The name of a marker file in the swarm's state directory. If the file exists, a node that was restored from a backup
/// does not rejoin the swarm of the backed-up node.
pub const DETACH_FILE: &str = "detach";

/// The history of a node's membership, in its current swarm and in earlier ones.
pub(crate) struct Joining {
    runtime: Runtime,
    settings: Arc<Settings>,
    state: State,
    accounts: Arc<SharedAccounts>,
    pub(crate) join: Arc<JoinState>,
    /// The fingerprint of the token in the configuration.
    configured: Mutex<Option<String>>,
    /// Whether this node, as a new member, has received its share of the replicas.
    pub(crate) share: Mutex<Share>,
}

impl Joining {
    pub(crate) fn new(
        runtime: Runtime,
        settings: Arc<Settings>,
        state: State,
        accounts: Arc<SharedAccounts>,
    ) -> Self {
        let join = Arc::new(JoinState::new(state.clone()));
        let share = Mutex::new(Share::Unknown);
        Self { runtime, settings, state, accounts, join, configured: Mutex::default(), share }
    }

    /// Prepares the ledger for the swarm of `token`, unless the node is already a member of that swarm.
    pub(crate) async fn prepare(
        &self,
        token: &Token,
        is_founder: bool,
        registry: &InternalRegistry,
        remembered: &[Member],
    ) -> Result<(), SwarmError> {
        if self.settings.is_agent {
            return Ok(());
        }
        let before = self.join.record().clone();
        let secret = fingerprint(token);
        let is_member = registry.stored().view()?.member()?.is_some();
        let is_same_swarm = self.has_changes_of(token, &before.secret, is_member).await?;
        if is_member && is_same_swarm {
            self.join.record().secret.clone_from(&secret);
            if before.secret != secret {
                // Ignore a failure: a node with a full disk must start, and the list of replaced secrets also
                // identifies the swarm.
                let _ = self.join.save().await;
            }
        } else {
            // Decide whether the node returns to its earlier swarm. The same secret is not proof enough: an earlier
            // attempt to join may have prepared the ledger and then reached no member.
            let is_return = is_same_swarm && (before.is_return || before.uncompared == Uncompared::Nothing);
            if is_member {
                self.note_former_members(remembered);
            }
            JoinPreparation { registry, is_return }.run().await?;
            let JoinRecord { left_ms, former_members, parted_ms, ignored_token, .. } =
                self.join.record().clone();
            // Keep ignoring the configured token of a swarm that the node has left, unless the node is now rejoining
            // that very swarm.
            let ignored_token = ignored_token.filter(|ignored| *ignored != secret);
            let is_joiner = !is_founder;
            let has_images = !registry.stored().view()?.repositories(None, 1)?.is_empty();
            *self.join.record() = JoinRecord {
                secret,
                joined_ms: self.runtime.clock.unix_ms(),
                is_return,
                left_ms,
                former_members,
                parted_ms,
                ignored_token,
                is_filling: is_joiner,
                uncompared: if is_joiner && has_images { Uncompared::All } else { Uncompared::Nothing },
                ..JoinRecord::default()
            };
            self.join.brought().clear();
            *self.share.lock() = Share::Unknown;
            self.join.save().await?;
        }
        Ok(())
    }

    /// After a join or a restart, lists the repositories that this node brought into the swarm and has yet to compare
    /// with the swarm's repositories.
    pub(crate) fn list_brought(&self, sharing: &dockless_peers::Sharing) -> Result<(), SwarmError> {
        if self.join.brought().is_empty() {
            let uncompared = self.join.record().uncompared.clone();
            let names = match uncompared {
                Uncompared::Nothing => Vec::new(),
                Uncompared::All => sharing.pushed_here()?,
                Uncompared::Only(names) => names,
            };
            // `false` means that no member has been asked about the repository yet.
            self.join.brought().extend(names.into_iter().map(|name| (name, false)));
        }
        Ok(())
    }

    /// Whether `token` belongs to the swarm that the ledger was prepared for. `recorded` is the fingerprint of that
    /// swarm's secret, which may have been replaced since.
    async fn has_changes_of(
        &self,
        token: &Token,
        recorded: &str,
        is_member: bool,
    ) -> Result<bool, SwarmError> {
        // Earlier releases recorded no fingerprint, so compare with the stored token.
        if recorded.is_empty() {
            let stored = self.state.token().await.ok().flatten();
            return Ok(is_member && stored.is_none_or(|stored| stored.secret == token.secret));
        }
        // Passing 0 as the current time includes the replaced secrets that have expired.
        let replaced = self.state.former(0, token).await?.into_iter();
        let mut secrets = replaced.map(|former| former.secret).chain([token.secret.clone()]);
        Ok(secrets.any(|secret| fingerprint(&Token::new(secret, Vec::new())) == recorded))
    }

    fn note_former_members(&self, members: &[Member]) {
        if !members.is_empty() {
            let mut record = self.join.record();
            record.left_ms = self.runtime.clock.unix_ms();
            record.parted_ms = members.iter().map(|member| member.seen_ms).max();
            record.former_members = members.iter().map(|member| member.node.to_string()).collect();
        }
    }

    /// Records that the node leaves, so that its configured token does not make it join again.
    pub(crate) async fn note_leaving(&self, members: &[Member]) -> Result<(), SwarmError> {
        self.note_former_members(members);
        let before = std::mem::replace(&mut self.join.record().ignored_token, self.configured.lock().clone());
        if let Err(error) = self.join.save().await {
            self.join.record().ignored_token = before;
            return Err(error.into());
        }
        Ok(())
    }

    /// Returns the configured `token`. Returns `None` if the node has left the swarm of that token, or was detached
    /// from the swarm after a restore.
    pub(crate) async fn unless_left(
        &self,
        registry: Option<&InternalRegistry>,
        token: Option<Token>,
    ) -> Result<Option<Token>, SwarmError> {
        self.join.load().await;
        let configured = token.as_ref().map(fingerprint);
        self.configured.lock().clone_from(&configured);
        if self.state.exists(DETACH_FILE).await? {
            self.detach(registry, configured.clone()).await?;
        }
        let ignored = self.join.record().ignored_token.clone();
        if ignored.is_some() && ignored == configured {
            tracing::warn!(
                "this node has left the swarm of its configured token, and ignores that token: remove it, or run `dockless join` to return"
            );
            return Ok(None);
        }
        if ignored.is_some() {
            self.join.record().ignored_token = None;
            // If saving fails, the next start clears the ignored token again.
            let _ = self.join.save().await;
        }
        Ok(token)
    }

    /// Turns a restored member into a standalone node with a new key. This function can be repeated after an
    /// interruption.
    async fn detach(
        &self,
        registry: Option<&InternalRegistry>,
        configured: Option<String>,
    ) -> Result<(), SwarmError> {
        *self.join.record() = JoinRecord { ignored_token: configured, ..JoinRecord::default() };
        self.join.save().await?;
        self.accounts.leave().await?;
        self.state.forget().await?;
        self.state.replace_key().await?;
        if let Some(registry) = registry {
            JoinPreparation { registry, is_return: false }.run().await?;
        }
        tracing::info!("this node was restored outside the swarm of its backup");
        Ok(self.state.remove(DETACH_FILE).await?)
    }
}
