//! Referrers: the manifests of a repository whose subject is a given digest.
//!
//! The ledger (the node's metadata database) lists every manifest that has a subject. Some clients also maintain
//! indexes of referrers under fallback tags (`sha256-<hex>`, distribution-spec "Referrers Tag Schema"). Those indexes
//! are never read, because their valid entries are in the ledger already.

use std::io;

use dockless_local::{Checked, Error};
use dockless_oci::{Descriptor, Digest, RepositoryName};
use dockless_runtime::BoxFuture;

use crate::reader::Reader;

/// The maximum total size of the descriptors in one page. It equals the size limit of a manifest, so that clients can
/// read the page.
pub const REFERRERS_PAGE_BYTES_MAX: usize = 4 << 20;

/// The number of descriptors that are read from the ledger at once. It is small, because each descriptor can have
/// almost 4 MiB of annotations.
const DESCRIPTORS_AT_ONCE: usize = 8;

/// The maximum number of descriptors that one request reads, including those that its filter excludes.
const LOOKED_AT_MAX: usize = 10_000;

/// The maximum size of excluded descriptors that one request reads.
const SKIPPED_BYTES_MAX: usize = 2 * REFERRERS_PAGE_BYTES_MAX;

/// A part of the list of referrers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReferrersPage {
    /// The descriptors, ordered by digest.
    pub descriptors: Vec<Descriptor>,
    /// Whether the list was filtered by artifact type.
    pub filtered: bool,
    /// If the list continues, the parameter `after` of the next page.
    pub next: Option<Digest>,
}

impl Reader {
    /// Copies the referrers of a digest from other nodes or an upstream registry, so that `Reader::referrers` lists
    /// them.
    ///
    /// Fails with [`Error::Unavailable`] if some referrers may still be missing afterwards.
    pub fn gather_referrers<'a>(
        &'a self,
        repository: &'a RepositoryName,
        subject: &'a Digest,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move { self.gather_checked_referrers(repository, subject).await.with_gap().0 })
    }

    /// Like [`Reader::gather_referrers`], and also says whether members that were not reached may have more.
    pub(crate) async fn gather_checked_referrers(
        &self,
        repository: &RepositoryName,
        subject: &Digest,
    ) -> Checked<Result<(), Error>> {
        let of_members = self.fetcher.names.gather_referrers(repository, subject).await;
        // Also ask the registry that runs beside this node on the same machine, if there is one.
        let beside = self.fetcher.lists.list_referrers_beside(repository, subject).await;
        let upstream = self.mirror.gather_referrers(repository, subject).await;
        of_members.map(|of_members| upstream.and(of_members).and(beside))
    }

    /// One page of the referrers of a digest; neither the digest nor the repository needs to exist.
    ///
    /// `artifact_types` filters by type, unless it is empty. A page has at most [`REFERRERS_PAGE_BYTES_MAX`] bytes,
    /// unless it consists of a single larger descriptor.
    pub fn referrers(
        &self,
        repository: &RepositoryName,
        subject: &Digest,
        artifact_types: &[String],
        after: Option<&Digest>,
    ) -> Result<ReferrersPage, Error> {
        let view = self.local.view()?;
        let mut page = ReferrersPage { filtered: !artifact_types.is_empty(), ..ReferrersPage::default() };
        let is_wanted = |descriptor: &Descriptor| {
            let of_type = |wanted: &String| descriptor.artifact_type.as_ref() == Some(wanted);
            artifact_types.is_empty() || artifact_types.iter().any(of_type)
        };
        let mut bytes = 0;
        let mut skipped_bytes = 0;
        let mut looked_at = 0;
        let mut after = after.cloned();
        loop {
            let descriptors = self.fetcher.lists.referrers(
                &view,
                repository,
                subject,
                after.as_ref(),
                DESCRIPTORS_AT_ONCE,
            )?;
            let is_last_batch = descriptors.len() < DESCRIPTORS_AT_ONCE;
            for descriptor in descriptors {
                looked_at += 1;
                let digest = descriptor.digest.clone();
                let size = json_bytes(&descriptor);
                if is_wanted(&descriptor) {
                    bytes += size;
                    if bytes > REFERRERS_PAGE_BYTES_MAX && !page.descriptors.is_empty() {
                        page.next = after;
                        return Ok(page);
                    }
                    page.descriptors.push(descriptor);
                } else {
                    skipped_bytes += size;
                }
                after = Some(digest);
            }
            if is_last_batch {
                return Ok(page);
            }
            if looked_at >= LOOKED_AT_MAX || skipped_bytes >= SKIPPED_BYTES_MAX {
                page.next = after;
                return Ok(page);
            }
        }
    }
}

/// The length of a descriptor in the response, including the comma.
fn json_bytes(descriptor: &Descriptor) -> usize {
    struct Count(usize);
    impl io::Write for Count {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0 += bytes.len();
            Ok(bytes.len())
        }
        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }
    let mut count = Count(1);
    serde_json::to_writer(&mut count, descriptor).expect("strings and integers always serialise");
    count.0
}
