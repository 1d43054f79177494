//! Reads the history of a tag: the manifests that it pointed to earlier.

use dockless_oci::{RepositoryName, Tag};

use super::View;
use crate::error::LedgerError;
use crate::history::{EarlierTarget, of_tag};

impl View {
    /// Up to `limit` manifests that a tag pointed to earlier, the latest first. The list may include the tag's current
    /// manifest, if the tag was set back to it.
    pub fn earlier_targets(
        &self,
        repository: &RepositoryName,
        tag: &Tag,
        limit: usize,
    ) -> Result<Vec<EarlierTarget>, LedgerError> {
        let prefix = of_tag(repository, tag);
        let mut targets = Vec::new();
        // After the prefix, a key is `ORDER DIGEST`. The value is the time at which the tag was set, or 0 if unknown.
        let parse_row = |(key, since_ms): &(String, String)| {
            let (order, digest) = key[prefix.len()..].split_once(' ')?;
            Some(EarlierTarget {
                digest: digest.parse().ok()?,
                since_ms: since_ms.parse().ok().filter(|since_ms| *since_ms > 0),
                // `ORDER` is the time at which the tag left the manifest, with inverted bits so that the latest entry
                // sorts first.
                until_ms: !u64::from_str_radix(order, 16).ok()?,
            })
        };
        let mut after = None;
        while targets.len() < limit {
            // The history is stored in the accounts table, which also holds rows other than accounts.
            let page = self.accounts(&prefix, after.as_deref(), limit - targets.len())?;
            for target in page.iter().filter_map(parse_row) {
                // Skip a manifest that the repository no longer has. Its history rows remain while it is in the recycle
                // bin, or if an earlier release of this program deleted it.
                if self.manifest_head(repository, &target.digest)?.is_some() {
                    targets.push(target);
                }
            }
            let Some((last, _)) = page.into_iter().last() else { break };
            after = Some(last);
        }
        Ok(targets)
    }
}
