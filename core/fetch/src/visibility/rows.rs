//! The rows of the ledger that say whether a cached repository is public at its upstream.

use dockless_local::{Error, LocalStorage};
use dockless_meta::{AccountChange, Command, Rejection, RowKind, View};
use dockless_oci::RepositoryName;

const PUBLIC: &str = r#"{"version":1,"public":true}"#;
const PRIVATE: &str = r#"{"version":1,"public":false}"#;

/// The number of repositories that are read from the ledger at once.
const PAGE: usize = 1_000;

/// How often a write is tried while others change the same row.
const ATTEMPTS_MAX: usize = 5;

fn key(repository: &str) -> String {
    format!("{}{repository}", RowKind::CacheVisibility.prefix())
}

/// Whether the repository is public; `None` without a row. A row that a later release wrote counts as private.
pub(super) fn read(view: &View, repository: &str) -> Result<Option<bool>, Error> {
    Ok(view.row(&key(repository))?.map(|text| text == PUBLIC))
}

pub(super) async fn write(
    local: &LocalStorage,
    repository: &RepositoryName,
    is_public: bool,
) -> Result<(), Error> {
    let (key, text) = (key(repository.as_str()), if is_public { PUBLIC } else { PRIVATE });
    for _ in 0..ATTEMPTS_MAX {
        let before = local.view()?.row(&key)?;
        if before.as_deref() == Some(text) {
            return Ok(());
        }
        let changes = vec![AccountChange { key: key.clone(), before, after: Some(text.to_owned()) }];
        match local.submit(Command::ChangeAccounts { changes }).await? {
            Ok(_) => return Ok(()),
            Err(Rejection::AccountChanged { .. }) => {}
            Err(rejection) => return Err(rejection.into()),
        }
    }
    Err(Error::Unavailable(format!("too many concurrent checks of {repository}: try again")))
}

/// The repositories below the names of these upstreams that have no row. Blocks.
pub(super) fn unrecorded(view: &View, upstreams: &[String]) -> Result<Vec<RepositoryName>, Error> {
    let mut found = Vec::new();
    for upstream in upstreams {
        let prefix = format!("{upstream}/");
        let mut after = prefix.clone();
        loop {
            let mut page = view.repositories(Some(&after), PAGE)?;
            page.retain(|repository| repository.as_str().starts_with(&prefix));
            let Some(last) = page.last() else { break };
            after = last.to_string();
            for repository in page {
                if read(view, repository.as_str())?.is_none() {
                    found.push(repository);
                }
            }
        }
    }
    Ok(found)
}
