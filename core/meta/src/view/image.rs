//! Walks over the manifests of an image that the ledger has.

use dockless_oci::manifest::ManifestFacts;
use dockless_oci::{Digest, ImageWalk, RepositoryName, TooManyManifests};

use super::View;
use crate::LedgerError;

/// Referrers that are read at once.
const REFERRERS_PAGE: usize = 100;

/// The manifests that count as parts of an image.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ImageParts {
    /// The entries of its indexes.
    Entries,
    /// The entries, and also the referrers of each manifest.
    EntriesAndReferrers,
}

impl View {
    /// Visits each manifest of an image, with its facts if the repository has it. The inner result says whether all
    /// manifests were visited.
    pub fn walk_image<E: From<LedgerError>>(
        &self,
        repository: &RepositoryName,
        root: &Digest,
        parts: ImageParts,
        mut visit: impl FnMut(Digest, Option<ManifestFacts>) -> Result<(), E>,
    ) -> Result<Result<(), TooManyManifests>, E> {
        let mut walk = ImageWalk::new(root.clone());
        while let Some(digest) = walk.next() {
            let facts = self.facts(repository, &digest)?;
            walk.add_entries(facts.iter().flat_map(|facts| &facts.references));
            let mut after = None;
            let mut has_more = parts == ImageParts::EntriesAndReferrers;
            while has_more && walk.check().is_ok() {
                let page = self.referrers(repository, &digest, after.as_ref(), REFERRERS_PAGE)?;
                has_more = page.len() == REFERRERS_PAGE;
                for referrer in page {
                    walk.add(&referrer.digest);
                    after = Some(referrer.digest);
                }
            }
            visit(digest, facts)?;
        }
        Ok(walk.check())
    }
}
