//! The record of a purge in the ledger: what it removes, and whether all members have confirmed that.
//!
//! | row | value |
//! | --- | --- |
//! | `purge/header/TARGET` | a [`Header`] |
//! | `purge/items/TARGET ID` | a list of [`Item`]s |
//!
//! On a full disk, these rows get the room that the ledger keeps for deletions.

use std::collections::BTreeSet;
use std::fmt;

use dockless_local::{Error, LocalStorage};
use dockless_meta::{AccountChange, RowKind};
use dockless_oci::{Digest, RepositoryName};
use dockless_runtime::budget::Priority;
use dockless_runtime::entropy::hex_id;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::DeletedImage;

const PREFIX: &str = RowKind::Purge.prefix();

/// The number of items in one row: up to about 300 KB.
const ITEMS_PER_ROW: usize = 500;

/// What a request names.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Target {
    pub(super) repository: RepositoryName,
    /// A tag or digest; `None` for the whole bin of the repository.
    pub(super) image: Option<String>,
}

impl fmt::Display for Target {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} {}", self.repository, self.image.as_deref().unwrap_or("*"))
    }
}

/// How the last run has ended. Times are milliseconds since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum State {
    /// It was interrupted, or some member has not confirmed it.
    Unconfirmed,
    /// All members have done their part, but some content stays until the operator acts.
    Exposed {
        since_ms: u64,
    },
    Done {
        since_ms: u64,
    },
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Header {
    pub(super) target: Target,
    /// The id of the member that got the latest request.
    pub(super) runner: String,
    /// When it got that request, in milliseconds since 1970.
    pub(super) requested_ms: u64,
    pub(super) state: State,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Item {
    /// An image as the bin has listed it.
    Listed(DeletedImage),
    /// A manifest or blob that the request names.
    Image(Digest),
    /// A manifest or blob that is removed with the images.
    Part(Digest),
    /// A manifest or blob of the images that another image in the bin needs.
    Shared(Digest),
    /// The layers of a named image, or of one of its platforms.
    Layers(BTreeSet<Digest>),
    /// The earlier items cover all content. Without this, the run was interrupted before it removed anything.
    Planned,
}

/// The record of one target, which may be empty.
pub(super) struct PurgeRecord<'a> {
    local: &'a LocalStorage,
    target: &'a Target,
    header: Option<Header>,
    items: BTreeSet<Item>,
}

impl<'a> PurgeRecord<'a> {
    pub(super) fn headers(local: &LocalStorage) -> Result<Vec<Header>, Error> {
        local.view()?.rows_below(&format!("{PREFIX}header/"))?.values().map(|text| decode(text)).collect()
    }

    pub(super) fn load(local: &'a LocalStorage, target: &'a Target) -> Result<Self, Error> {
        let mut record = Self { local, target, header: None, items: BTreeSet::new() };
        let view = local.view()?;
        record.header = view.row(&record.header_key())?.as_deref().map(decode).transpose()?;
        for text in view.rows_below(&record.items_prefix())?.values() {
            record.items.extend(decode::<Vec<Item>>(text)?);
        }
        Ok(record)
    }

    pub(super) fn reload(&mut self) -> Result<(), Error> {
        *self = Self::load(self.local, self.target)?;
        Ok(())
    }

    pub(super) fn header(&self) -> Option<&Header> {
        self.header.as_ref()
    }

    pub(super) fn listed(&self) -> Vec<DeletedImage> {
        let listed = |item: &Item| if let Item::Listed(image) = item { Some(image.clone()) } else { None };
        self.items.iter().filter_map(listed).collect()
    }

    pub(super) fn layers(&self) -> impl Iterator<Item = &BTreeSet<Digest>> {
        self.items.iter().filter_map(|item| if let Item::Layers(layers) = item { Some(layers) } else { None })
    }

    pub(super) fn is_planned(&self) -> bool {
        self.items.contains(&Item::Planned)
    }

    pub(super) fn images(&self) -> BTreeSet<Digest> {
        self.digests_of(|item| matches!(item, Item::Listed(_) | Item::Image(_)))
    }

    /// Everything that is removed, including the images.
    pub(super) fn parts(&self) -> BTreeSet<Digest> {
        self.digests_of(|item| !matches!(item, Item::Shared(_)))
    }

    pub(super) fn digests(&self) -> BTreeSet<Digest> {
        self.digests_of(|_| true)
    }

    fn digests_of(&self, is_wanted: impl Fn(&Item) -> bool) -> BTreeSet<Digest> {
        let digest = |item: &Item| match item {
            Item::Listed(image) => Some(image.digest.clone()),
            Item::Image(digest) | Item::Part(digest) | Item::Shared(digest) => Some(digest.clone()),
            Item::Layers(_) | Item::Planned => None,
        };
        self.items.iter().filter(|item| is_wanted(item)).filter_map(digest).collect()
    }

    /// Records a request.
    pub(super) async fn begin(&mut self, runner: String) -> Result<(), Error> {
        let requested_ms = self.local.runtime.clock.unix_ms();
        self.header =
            Some(Header { target: self.target.clone(), runner, requested_ms, state: State::Unconfirmed });
        self.set_state(State::Unconfirmed).await
    }

    pub(super) async fn set_state(&mut self, state: State) -> Result<(), Error> {
        let Some(header) = &mut self.header else { return Ok(()) };
        header.state = state;
        let text = json!(header).to_string();
        self.write(self.header_key(), Some(text)).await
    }

    pub(super) async fn add(&mut self, mut items: Vec<Item>) -> Result<(), Error> {
        items.retain(|item| self.items.insert(item.clone()));
        // A long record would use up the room for the deletions themselves.
        if items.len() > ITEMS_PER_ROW && self.local.runtime.budget.try_allocate(Priority::Ledger, 0).is_err()
        {
            return Err(Error::DiskFull);
        }
        // The order is kept, so that `Planned` is written after what it covers.
        for page in items.chunks(ITEMS_PER_ROW) {
            let key = self.items_prefix() + &hex_id(&*self.local.runtime.entropy, 8);
            self.write(key, Some(json!(page).to_string())).await?;
        }
        Ok(())
    }

    /// Removes the header last, because the worker finds a record by it.
    pub(super) async fn remove(&mut self) -> Result<(), Error> {
        let rows = self.local.view()?.rows_below(&self.items_prefix())?;
        for key in rows.into_keys() {
            self.write(key, None).await?;
        }
        self.header = None;
        self.items.clear();
        self.write(self.header_key(), None).await
    }

    async fn write(&self, key: String, after: Option<String>) -> Result<(), Error> {
        let before = self.local.view()?.row(&key)?;
        if before == after {
            return Ok(());
        }
        // If another member of the cluster has changed the row meanwhile, it runs the same purge, and its value stays.
        self.local.change_rows(vec![AccountChange { key, before, after }]).await.map(drop)
    }

    fn header_key(&self) -> String {
        format!("{PREFIX}header/{}", self.target)
    }

    fn items_prefix(&self) -> String {
        format!("{PREFIX}items/{} ", self.target)
    }
}

fn decode<T: DeserializeOwned>(text: &str) -> Result<T, Error> {
    serde_json::from_str(text)
        .map_err(|error| Error::Internal(format!("the record of a purge is invalid: {error}")))
}
