//! The latest pushes and deletions that a caller may see.

use dockless_meta::{ImageChange, PastCommand, image_changes};
use dockless_runtime::BoxFuture;

use crate::access::Caller;
use crate::error::Error;
use crate::stored::Stored;

/// The maximum number of items of a page.
const PAGE_MAX: usize = 1_000;

/// Commands that are read at once, and for one page. Many are read without being listed only if most of them changed
/// repositories that the caller may not see; 10,000 take some 10 ms.
const COMMANDS_AT_ONCE: usize = 500;
const COMMANDS_MAX: usize = 10_000;

/// A push or deletion.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PastChange {
    /// When it was, in milliseconds since 1970; `None` if an older release of this program made it.
    pub at_ms: Option<u64>,
    /// What changed.
    pub change: ImageChange,
}

/// A part of the list of changes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChangesPage {
    /// The changes, newest first.
    pub changes: Vec<PastChange>,
    /// If there are older ones, the `before` of the next page.
    pub next: Option<u64>,
}

impl Stored {
    /// The latest changes before command `before` in repositories that the caller sees, about `n` of them: those of one
    /// command are never separated. A page can be short or empty although older changes follow.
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
            let (view, caller, n) = (self.local.view()?, caller.clone(), n.min(PAGE_MAX));
            let read = move || {
                let (mut page, mut looked_at) = (ChangesPage { changes: Vec::new(), next: before }, 0);
                while looked_at < COMMANDS_MAX {
                    let past = view.past_commands(page.next, COMMANDS_AT_ONCE)?;
                    looked_at += COMMANDS_AT_ONCE;
                    for PastCommand { index, time_ms, events } in past.commands {
                        if page.changes.len() >= n {
                            return Ok(page);
                        }
                        let seen = image_changes(events)
                            .into_iter()
                            .filter(|change| caller.sees(&change.repository));
                        page.changes.extend(seen.map(|change| PastChange { at_ms: time_ms, change }));
                        page.next = Some(index);
                    }
                    page.next = past.before;
                    if page.next.is_none() {
                        break;
                    }
                }
                Ok(page)
            };
            self.local.runtime.blocking("latest changes", read).await?
        })
    }
}
