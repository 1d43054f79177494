//! Backs up the volumes of other members of a swarm, which does not replicate them.
//!
//! The member with the volume *lends* it: it freezes and pins the current state, and sends the files that the backup
//! lacks. The backup asks for these parts:
//!
//! | part | answer |
//! | --- | --- |
//! | `root` | a catalog with the frozen volume |
//! | `PAGE-FILE` | a file that this page lists, or the page itself |
//! | `end` | nothing; the pin is dropped |

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dockless_oci::Digest;
use dockless_runtime::Disk;

use super::Copied;
use crate::catalog::{Catalog, CatalogEntry, VOLUMES_MAX};
use crate::chunk::ChunkId;
use crate::engine::{Engine, Loan};
use crate::error::Error;
use crate::name::VolumeName;
use crate::page::Page;
use crate::store::Store;

const ROOT: &str = "root";
const END: &str = "end";

/// A loan ends after this long without a request. Between two requests, a backup verifies up to a GiB on its own disk.
const UNUSED_MAX: Duration = Duration::from_secs(600);

impl Engine {
    pub(super) async fn answer_borrower(
        &self,
        borrower: &str,
        name: &str,
        part: &str,
    ) -> Result<Vec<u8>, Error> {
        let name = VolumeName::parse(name).map_err(|error| Error::Invalid(error.to_string()))?;
        let key = (borrower.to_owned(), name);
        if part == ROOT {
            return self.begin_loan(key).await;
        }
        if part == END {
            self.loans.lock().remove(&key);
            return Ok(Vec::new());
        }
        let unknown =
            || Error::Invalid("this is no file of the frozen volume: run the backup again".to_owned());
        let ids =
            part.split_once('-').and_then(|(page, file)| ChunkId::parse(page).zip(ChunkId::parse(file)));
        let (page, file) = ids.ok_or_else(unknown)?;
        // The store also has the files of volumes that the borrower may not read.
        match self.loans.lock().get_mut(&key) {
            Some(loan) if loan.root.pages.iter().any(|(_, id)| *id == page) => {
                loan.used_at = self.storage.runtime.clock.monotonic();
            }
            _ => return Err(unknown()),
        }
        let read = move |store: &Store| {
            let is_listed = file == page || store.page(page)?.files().any(|listed| listed == file);
            is_listed.then(|| store.get(file)).transpose()
        };
        Ok(self.storage.with_files(read).await?.ok_or_else(unknown)?.to_vec())
    }

    async fn begin_loan(&self, key: (String, VolumeName)) -> Result<Vec<u8>, Error> {
        let runtime = &self.storage.runtime;
        let (entry, root, pins) = self.freeze(&key.1).await?;
        let signers = self.storage.state.borrow().catalog().signers.clone();
        let volumes = BTreeMap::from([(key.1.clone(), CatalogEntry::new(entry.volume, root.clone()))]);
        let loan = Loan { root, _pins: pins, used_at: runtime.clock.monotonic() };
        self.loans.lock().insert(key.clone(), loan);
        let (loans, clock) = (self.loans.clone(), runtime.clock.clone());
        runtime.spawn("end an unused loan of a volume", async move {
            loop {
                clock.sleep(UNUSED_MAX).await;
                let mut loans = loans.lock();
                if loans.get(&key).is_none_or(|loan| loan.used_at + UNUSED_MAX <= clock.monotonic()) {
                    loans.remove(&key);
                    return;
                }
            }
        });
        Ok(Catalog { volumes, signers, ..Catalog::default() }.encode().to_vec())
    }
}

/// The member that lends one volume.
pub trait Lender {
    /// Requests a part. The error is for the user.
    fn ask(&mut self, part: &str) -> impl Future<Output = Result<Bytes, String>>;
}

/// The volumes of other members whose files are in a backup, and which its catalog is yet to get.
#[derive(Debug, Default)]
pub struct Borrowed {
    /// The label of each member, with a catalog of one of its volumes.
    volumes: Vec<(String, Catalog)>,
    copied_bytes: u64,
    left_out: Vec<(String, String)>,
}

/// Why a volume was not copied.
enum CopyError {
    /// Concerns only this volume.
    Lender(String),
    Destination(io::Error),
}

impl From<io::Error> for CopyError {
    fn from(error: io::Error) -> Self {
        Self::Destination(error)
    }
}

impl Borrowed {
    /// Copies the files of the volume `name` of `member` that the directory `to` lacks. With `quick`, the others are not
    /// verified. A volume that the member does not send is recorded as left out. Blocks between the requests.
    ///
    /// # Errors
    /// If `to` cannot be written.
    pub async fn add(
        &mut self,
        disk: &Arc<dyn Disk>,
        to: &Path,
        (member, name): (&str, &str),
        lender: &mut impl Lender,
        quick: bool,
    ) -> io::Result<()> {
        let store = Store::new(disk.clone(), to);
        let copied = self.copy_files(&store, lender, quick).await;
        // Otherwise the loan expires.
        let _ = lender.ask(END).await;
        match copied {
            Ok(catalog) => self.volumes.push((member.to_owned(), catalog)),
            Err(CopyError::Lender(why)) => self.left_out.push((described(name, member), why)),
            Err(CopyError::Destination(error)) => return Err(error),
        }
        store.sync()
    }

    async fn copy_files(
        &mut self,
        store: &Store,
        lender: &mut impl Lender,
        quick: bool,
    ) -> Result<Catalog, CopyError> {
        let unreadable =
            || CopyError::Lender("its form is unknown to this release: upgrade this node".to_owned());
        let answer = lender.ask(ROOT).await.map_err(CopyError::Lender)?;
        let catalog = Catalog::decode(&answer).ok_or_else(unreadable)?;
        let pages = catalog.volumes.values().flat_map(|entry| &entry.base.root.pages);
        for page in Vec::from_iter(pages.map(|(_, id)| *id)) {
            // The request also keeps the loan from expiring while the backup has all chunks.
            let bytes = self.copy_file(store, lender, page, page).await?;
            for file in Page::decode(&bytes).ok_or_else(unreadable)?.files() {
                let is_present = store.has(file) && (quick || store.get(file).is_ok());
                if !is_present {
                    self.copy_file(store, lender, page, file).await?;
                }
            }
        }
        Ok(catalog)
    }

    async fn copy_file(
        &mut self,
        store: &Store,
        lender: &mut impl Lender,
        page: ChunkId,
        file: ChunkId,
    ) -> Result<Bytes, CopyError> {
        let bytes = lender.ask(&format!("{page}-{file}")).await.map_err(CopyError::Lender)?;
        if ChunkId::of(&bytes) != file {
            return Err(CopyError::Lender(format!("the member sent wrong bytes for the chunk {file}")));
        }
        if !store.has(file) {
            self.copied_bytes += bytes.len() as u64;
        }
        store.put(file, &bytes)?;
        Ok(bytes)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.volumes.is_empty() && self.left_out.is_empty()
    }

    /// Adds the volumes to the catalog of this node's own. Names are not unique in a swarm: if several members use one,
    /// each other member's volume gets that member's label as a suffix.
    pub(super) fn add_to(&self, catalog: &mut Catalog, copied: &mut Copied) {
        copied.copied_bytes += self.copied_bytes;
        copied.left_out.extend(self.left_out.iter().cloned());
        let mut uses = BTreeMap::<VolumeName, usize>::new();
        let borrowed_names = self.volumes.iter().flat_map(|(_, lent)| lent.volumes.keys());
        for name in catalog.volumes.keys().chain(borrowed_names) {
            *uses.entry(name.clone()).or_default() += 1;
        }
        for (member, lent) in &self.volumes {
            catalog.signers.extend(lent.signers.iter().cloned());
            for (name, entry) in &lent.volumes {
                let item = described(name.as_str(), member);
                let new_name = if uses[name] == 1 { Some(name.clone()) } else { with_suffix(name, member) };
                let is_free = |new_name: &VolumeName| {
                    !catalog.volumes.contains_key(new_name)
                        && (new_name == name || !uses.contains_key(new_name))
                };
                let Some(new_name) = new_name.filter(is_free) else {
                    let why = "another volume has the name that it would get: remove or replace one of them";
                    copied.left_out.push((item, why.to_owned()));
                    continue;
                };
                if catalog.volumes.len() >= VOLUMES_MAX {
                    copied
                        .left_out
                        .push((item, format!("a restored node can have only {VOLUMES_MAX} volumes")));
                    continue;
                }
                if new_name != *name {
                    copied.renamed.push((item, new_name.to_string()));
                }
                let mut volume = entry.volume.clone();
                // An id names the directory of a log. A member that was restored may have a copy with the same one.
                volume.id =
                    Digest::sha256(format!("{member} {}", volume.id).as_bytes()).hex()[..16].to_owned();
                volume.name = new_name.clone();
                copied.volumes += 1;
                copied.bytes += entry.base.root.used;
                catalog.volumes.insert(new_name, CatalogEntry::new(volume, entry.base.root.clone()));
            }
        }
    }
}

fn described(name: &str, member: &str) -> String {
    format!("the volume {name} of {member}")
}

/// `db.host-1a2b3c4d` for the volume `db` of the member `host 1a2b3c4d`.
fn with_suffix(name: &VolumeName, member: &str) -> Option<VolumeName> {
    let (host, id) = member.rsplit_once(' ').unwrap_or(("node", member));
    let host = host.replace(|letter: char| !letter.is_ascii_alphanumeric(), "-").to_ascii_lowercase();
    VolumeName::parse(&format!("{:.90}.{host:.24}-{id:.8}", name.as_str())).ok()
}
