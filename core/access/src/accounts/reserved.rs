//! Keeps a new account from inheriting what belonged to its name: repositories, memberships, and leftovers. Leftovers
//! are the settings that refer to the name of a removed account.
//!
//! Every way of creating an account calls [`Accounts::check_unreserved`], unless an administrator hands the name over.

use std::sync::Weak;

use dockless_runtime::async_trait;

use super::{AccountError, Accounts, Result};
use crate::rows::directory::{Directory, FORMER_ACCOUNT, PUBLIC};
use crate::rows::record::{FormerAccount, encode};

/// Maximum number of patterns of public repositories that are listed in a note.
const NAMED_MAX: usize = 5;

/// Tells which names have or had images.
#[async_trait]
pub trait Namespaces: Send + Sync {
    /// Whether there are or were images below `name/`; `None` if that cannot be determined now.
    async fn had_images(&self, name: &str) -> Option<bool>;
}

/// What happens if the name of a new account is reserved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IfReserved {
    /// No account is added.
    Refuse,
    /// The account gets all that belongs to the name.
    TakeOver,
}

impl IfReserved {
    /// The choice of a request with the flag `take_over`.
    #[must_use]
    pub fn of(take_over: bool) -> Self {
        if take_over { Self::TakeOver } else { Self::Refuse }
    }
}

/// What is known about a name outside the accounts.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct NameUse {
    had_images: bool,
    is_in_file: bool,
}

/// The row change that records the removal of an account.
pub(super) fn note_removal(name: &str) -> (String, Option<String>) {
    (format!("{FORMER_ACCOUNT}{name}"), Some(encode(FormerAccount {})))
}

impl Accounts {
    /// Looks a name up for [`Accounts::check_unreserved`].
    pub(crate) async fn use_of(&self, name: &str) -> Result<NameUse> {
        let had_images = match self.namespaces.get().and_then(Weak::upgrade) {
            Some(namespaces) => namespaces.had_images(name).await,
            None => None,
        };
        let had_images = had_images.ok_or_else(|| {
            AccountError::Unavailable(format!(
                "cannot tell now whether there are images below {name}/; the log of the node has the cause"
            ))
        })?;
        Ok(NameUse { had_images, is_in_file: self.is_in_file(name).await })
    }

    /// As [`Accounts::use_of`]; `None` if the name is taken over, so that its use does not matter.
    pub(super) async fn use_to_check(&self, name: &str, if_reserved: IfReserved) -> Result<Option<NameUse>> {
        match if_reserved {
            IfReserved::Refuse => self.use_of(name).await.map(Some),
            IfReserved::TakeOver => Ok(None),
        }
    }

    /// Refuses a name with which a new account would get what belonged to somebody else. `command` adds that account.
    pub(crate) fn check_unreserved(
        &self,
        directory: &Directory,
        name: &str,
        used: NameUse,
        command: &str,
    ) -> Result<()> {
        let mut causes = Vec::new();
        if used.had_images {
            causes.push(format!("there are or were images below {name}/"));
        }
        // The memberships of a user of the password file stay that user's.
        if !used.is_in_file && directory.rights(name).is_some() {
            causes.push("an organisation lists it as a member".to_owned());
        }
        let was_removed = directory.rows.rows.contains_key(&format!("{FORMER_ACCOUNT}{name}"));
        if was_removed && !self.leftovers_in(directory, name).is_empty() {
            causes.push(
                "access rules, administrators or public patterns still name a removed account".to_owned(),
            );
        }
        if causes.is_empty() {
            return Ok(());
        }
        Err(AccountError::Exists(format!(
            "the name {name} is reserved, because {}; an administrator hands it over with `dockless {command} \
             --take-over`",
            causes.join(", and ")
        )))
    }

    /// Describes the settings that refer to `name`, as notes for the administrator who adds or removes that account.
    pub async fn leftovers(&self, name: &str) -> Vec<String> {
        self.leftovers_in(&*self.current().await, name)
    }

    fn leftovers_in(&self, directory: &Directory, name: &str) -> Vec<String> {
        let rules = self.rules.load();
        let below = format!("{name}/");
        // Each pattern of public repositories is stored as a row whose key is `PUBLIC` followed by the pattern.
        let patterns = directory.rows.rows.keys().filter_map(|key| key.strip_prefix(PUBLIC));
        let public: Vec<_> = patterns.filter(|pattern| pattern.starts_with(&below)).take(NAMED_MAX).collect();
        let mut notes = Vec::new();
        if !public.is_empty() {
            notes.push(format!("{} stays public; `dockless public rm` changes that", public.join(", ")));
        }
        if rules.settings.administrators.iter().any(|user| is_or_belongs_to(user, name)) {
            notes.push(format!("`access.administrators` names {name}"));
        }
        let mut users = rules.account_policy.rules().iter().flat_map(|rule| &rule.users);
        if rules.account_policy.mentions(name) || users.any(|user| is_or_belongs_to(user, name)) {
            notes.push(format!("`access.rules` names {name}"));
        }
        notes
    }
}

/// Whether `user` is the account `name`, or one of its robots (`NAME+ROBOT`).
fn is_or_belongs_to(user: &str, name: &str) -> bool {
    user.split_once('+').map_or(user, |(owner, _)| owner) == name
}
