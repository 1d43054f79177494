//! The latest pushes and deletions that a caller may see.
//!
//! The changes come from the log of *commands*: numbered writes to this node's metadata, each of which may make several
//! changes.

use dockless_access::Caller;
use dockless_local::Error;
use dockless_meta::{CommandChanges, ImageChange};
use dockless_runtime::BoxFuture;

use crate::stored::{Stored, deleted};

/// The maximum number of items of a page.
const PAGE_MAX: usize = 1_000;

/// The number of commands that are read at once.
const COMMANDS_AT_ONCE: usize = 500;
/// The maximum number of commands that are read for one page. Reading 10,000 takes about 10 ms.
///
/// A page needs this many only if most commands changed repositories that the caller may not see.
const COMMANDS_MAX: usize = 10_000;

/// A push or deletion.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PastChange {
    /// When the change was made, in milliseconds since 1970; `None` if an older release of this program made it.
    pub at_ms: Option<u64>,
    /// What changed.
    pub change: ImageChange,
    /// The user who made the change; `None` if the registry itself made it, or if the user is unknown.
    pub user: Option<String>,
}

/// A part of the list of changes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChangesPage {
    /// The changes, newest first.
    pub changes: Vec<PastChange>,
    /// If there are older changes, the value to pass as `before` for the next page.
    pub next: Option<u64>,
}

impl Stored {
    /// The latest changes in repositories that the caller may see, from the commands before number `before`. Where
    /// the caller may not push, these are only the pushes of images that a tag still leads to.
    ///
    /// Returns about `n` changes, because the changes of one command are never split between pages.
    ///
    /// A page can be short or empty although older changes follow.
    pub fn changes<'a>(
        &'a self,
        caller: &'a Caller,
        n: usize,
        before: Option<u64>,
    ) -> BoxFuture<'a, Result<ChangesPage, Error>> {
        Box::pin(async move {
            if !caller.may_list() {
                return Err(Error::Denied(format!("{} may not list repositories", caller.subject())));
            }
            let view = self.local.view()?;
            let caller = caller.clone();
            let n = n.min(PAGE_MAX);
            let read = move || -> Result<(Vec<CommandChanges>, Option<u64>), Error> {
                let mut commands = Vec::new();
                let mut next = before;
                let mut count = 0;
                for _ in 0..COMMANDS_MAX / COMMANDS_AT_ONCE {
                    let past = view.past_commands(next, COMMANDS_AT_ONCE)?;
                    for mut command in past.commands {
                        if count >= n {
                            return Ok((commands, next));
                        }
                        for (change, origin) in std::mem::take(&mut command.changes) {
                            let is_shown = caller.sees(&change.repository)
                                && (deleted::are_shown(&caller, &change.repository)
                                    || deleted::is_in_force(&view, &change)?);
                            if is_shown {
                                command.changes.push((change, origin));
                            }
                        }
                        count += command.changes.len();
                        next = Some(command.index);
                        commands.push(command);
                    }
                    next = past.before;
                    if next.is_none() {
                        break;
                    }
                }
                Ok((commands, next))
            };
            let (commands, next) = self.local.runtime.blocking("latest changes", read).await??;
            let users = self.authors.of_commands(&commands).await?;
            let changes = commands.into_iter().flat_map(|CommandChanges { time_ms, changes, .. }| {
                changes.into_iter().map(move |(change, _)| (time_ms, change))
            });
            let changes =
                changes.zip(users).map(|((at_ms, change), user)| PastChange { at_ms, change, user });
            Ok(ChangesPage { changes: changes.collect(), next })
        })
    }
}
