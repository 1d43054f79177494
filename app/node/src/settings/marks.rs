//! Tells the other members which protections this node's own configuration has, so that none of them runs without.
//!
//! Password files and the rules of a configuration file stay on their node. A member that lacks them has the same images.

use std::sync::Arc;
use std::time::Duration;

use dockless_api::SettingsRefusal;
use dockless_meta::{AccountChange, LedgerError, RowKind, View};

use super::{LiveSettings, unavailable};

const LOGINS: &str = "logins";
const RULES: &str = "rules";
const VALUE: &str = r#"{"version":1}"#;

/// The pause after a failed write, as without a quorum.
const RETRY_AFTER: Duration = Duration::from_secs(5);

/// What the configuration of some member has, or has had.
#[derive(Clone, Copy, Default, PartialEq)]
pub(super) struct Marks {
    /// A password file or a token server, in a cluster. A swarm gives its private images to no member without logins.
    pub(super) logins: bool,
    pub(super) rules: bool,
}

fn key(name: &str) -> String {
    format!("{}{name}", RowKind::MemberProtection.prefix())
}

impl Marks {
    pub(super) fn read(view: &View) -> Result<Self, LedgerError> {
        Ok(Self { logins: view.row(&key(LOGINS))?.is_some(), rules: view.row(&key(RULES))?.is_some() })
    }
}

impl LiveSettings {
    /// Stores the marks of this node that the ledger lacks.
    pub(super) async fn store_marks(self: &Arc<Self>) -> Result<(), SettingsRefusal> {
        let file = self.shown.lock().file.clone();
        let access = &file.settings.access;
        let is_in_cluster = self.cluster.is_joined();
        let has_logins = is_in_cluster && (access.htpasswd.is_some() || access.token.realm.is_some());
        let has_rules = !access.rules.is_empty() && (is_in_cluster || self.swarm.accounts().is_shared());
        if !has_logins && !has_rules {
            return Ok(());
        }
        let stored = self.ledger.view().and_then(|view| Marks::read(&view)).map_err(unavailable)?;
        let lacking = [(LOGINS, has_logins && !stored.logins), (RULES, has_rules && !stored.rules)];
        let mut changes = Vec::new();
        for (name, is_lacking) in lacking {
            if is_lacking {
                changes.push(AccountChange { key: key(name), before: None, after: Some(VALUE.to_owned()) });
            }
        }
        if changes.is_empty() || self.store(changes).await? {
            return Ok(());
        }
        Err(SettingsRefusal::Conflict("another member was storing its protections".to_owned()))
    }

    /// Stores the marks whenever the node becomes a member, until the ledger ends.
    pub(super) async fn keep_marks(self: Arc<Self>) {
        let mut applied = self.ledger.applied();
        loop {
            applied.borrow_and_update();
            let changed = match self.store_marks().await {
                Ok(()) => applied.changed().await,
                Err(error) => {
                    tracing::debug!(%error, "telling the members about this node's protections failed; retrying");
                    self.runtime.clock.sleep(RETRY_AFTER).await;
                    applied.has_changed().map(drop)
                }
            };
            if changed.is_err() {
                return;
            }
        }
    }
}
