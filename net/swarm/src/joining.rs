//! Prepares a node that enters a different swarm than at its last start, and keeps the node out of a swarm that it has
//! left.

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

/// A file of this name in the directory of the swarm makes a restored node start outside the swarm of its original.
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
    /// What a new member knows about its share of the replicas.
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

    /// Prepares the ledger, unless it has the changes of this swarm already.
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
            // An earlier attempt may have prepared the ledger for this swarm, and reached nobody.
            let is_return = is_same_swarm && (before.is_return || before.uncompared == Uncompared::Nothing);
            if is_member {
                self.note_former_members(remembered);
            }
            JoinPreparation { registry, is_return }.run().await?;
            let JoinRecord { left_ms, former_members, ignored_token, .. } = self.join.record().clone();
            // The configured token must not take the node back from this swarm to the one that it has left.
            let ignored_token = ignored_token.filter(|ignored| *ignored != secret);
            let is_joiner = !is_founder;
            let has_images = !registry.stored().view()?.repositories(None, 1)?.is_empty();
            *self.join.record() = JoinRecord {
                secret,
                joined_ms: self.runtime.clock.unix_ms(),
                is_return,
                left_ms,
                former_members,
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

    /// After a join or a restart, lists the repositories that this node brought into the swarm and has yet to compare.
    pub(crate) fn list_brought(&self, sharing: &dockless_peers::Sharing) -> Result<(), SwarmError> {
        if self.join.brought().is_empty() {
            let uncompared = self.join.record().uncompared.clone();
            let names = match uncompared {
                Uncompared::Nothing => Vec::new(),
                Uncompared::All => sharing.pushed_here()?,
                Uncompared::Only(names) => names,
            };
            self.join.brought().extend(names.into_iter().map(|name| (name, false)));
        }
        Ok(())
    }

    /// Whether `token` belongs to the swarm whose secret, current or since replaced, has the `recorded` fingerprint.
    async fn has_changes_of(
        &self,
        token: &Token,
        recorded: &str,
        is_member: bool,
    ) -> Result<bool, SwarmError> {
        if recorded.is_empty() {
            let stored = self.state.token().await.ok().flatten();
            return Ok(is_member && stored.is_none_or(|stored| stored.secret == token.secret));
        }
        let replaced = self.state.former(0, token).await?.into_iter();
        let mut secrets = replaced.map(|former| former.secret).chain([token.secret.clone()]);
        Ok(secrets.any(|secret| fingerprint(&Token::new(secret, Vec::new())) == recorded))
    }

    fn note_former_members(&self, members: &[Member]) {
        if !members.is_empty() {
            let mut record = self.join.record();
            record.left_ms = self.runtime.clock.unix_ms();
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

    /// The configured token, unless the node has left its swarm, or was restored outside of it.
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

    /// Makes a restored member a single node with a key of its own. It can be repeated after an interruption.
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
