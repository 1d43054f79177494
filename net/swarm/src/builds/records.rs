//! Remembers, in a state file, which builds (images of container engines) this node has offered and served for each
//! tag.

use dockless_oci::{RepositoryName, Tag};
use dockless_peers::State;
use dockless_peers::wire::Build;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

const FILE: &str = "builds";

/// The maximum number of records, of up to 700 bytes each. The least recently changed record is dropped first.
const RECORDS_MAX: usize = 2_000;

/// What this node remembers about one tag of a repository.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct KnownBuild {
    /// The build that this node's engine had when it was last asked.
    pub(super) own: Option<Build>,
    /// The build that this node served last; `None` again once the member that built it no longer offers it.
    pub(super) served: Option<Build>,
}

pub(super) struct Records {
    state: State,
    /// The records in the order of their last change, the oldest first.
    records: Mutex<Vec<(RepositoryName, Tag, KnownBuild)>>,
}

impl Records {
    pub(super) async fn load(state: State) -> Self {
        Self { records: Mutex::new(state.load(FILE).await), state }
    }

    pub(super) fn get(&self, repository: &RepositoryName, tag: &Tag) -> Option<KnownBuild> {
        let records = self.records.lock();
        let (_, _, record) =
            records.iter().find(|(name, known_tag, _)| name == repository && known_tag == tag)?;
        Some(record.clone())
    }

    /// Changes the record of a tag, saves the file if the record differs, and returns the record.
    pub(super) async fn change(
        &self,
        repository: &RepositoryName,
        tag: &Tag,
        change: impl FnOnce(&mut KnownBuild),
    ) -> KnownBuild {
        let record = {
            let mut records = self.records.lock();
            let index =
                records.iter().position(|(name, known_tag, _)| name == repository && known_tag == tag);
            let before = index.map(|index| records[index].2.clone()).unwrap_or_default();
            let mut record = before.clone();
            change(&mut record);
            if record == before {
                return record;
            }
            if let Some(index) = index {
                records.remove(index);
            } else if records.len() >= RECORDS_MAX {
                records.remove(0);
            }
            records.push((repository.clone(), tag.clone(), record.clone()));
            record
        };
        let saving = self.state.save(FILE, &*self.records.lock());
        if let Err(error) = saving.await {
            tracing::warn!(%repository, %tag, %error, "storing the build of a name failed; after a restart, it is served only while its builder answers");
        }
        record
    }
}
