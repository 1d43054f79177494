//! Walks over the manifests of an image, as they are recorded in the ledger (the node's metadata store).

use dockless_oci::manifest::ManifestFacts;
use dockless_oci::{Digest, ImageWalk, RepositoryName, TooManyManifests};

use super::View;
use crate::LedgerError;

/// The number of referrers that are read at once.
const REFERRERS_PAGE: usize = 100;

/// The manifests that count as parts of an image.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ImageParts {
    /// The manifests that the image's indexes list.
    Entries,
    /// The manifests that the image's indexes list, and also the referrers of each manifest.
    EntriesAndReferrers,
}

impl View {
    /// Calls `visit` for each manifest of an image.
    ///
    /// `visit` gets the digest and the manifest's facts (parsed data, such as its references). The facts are `None` if
    /// the repository lacks the manifest. The inner result is an error if the image has too many manifests to visit
    /// all.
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
