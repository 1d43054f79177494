//! Reads the history of a tag: the manifests that it pointed to earlier.

use dockless_oci::{RepositoryName, Tag};

use super::View;
use crate::error::LedgerError;
use crate::history::{EarlierTarget, of_tag};

impl View {
    /// Up to `limit` manifests that a tag pointed to earlier, the latest first. The tag may point to one of them again.
    pub fn earlier_targets(
        &self,
        repository: &RepositoryName,
        tag: &Tag,
        limit: usize,
    ) -> Result<Vec<EarlierTarget>, LedgerError> {
        let prefix = of_tag(repository, tag);
        let mut targets = Vec::new();
        let parse_row = |(key, since_ms): &(String, String)| {
            let (order, digest) = key[prefix.len()..].split_once(' ')?;
            Some(EarlierTarget {
                digest: digest.parse().ok()?,
                since_ms: since_ms.parse().ok().filter(|since_ms| *since_ms > 0),
                // The key has the time with inverted bits, so that the latest entry sorts first.
                until_ms: !u64::from_str_radix(order, 16).ok()?,
            })
        };
        let mut after = None;
        while targets.len() < limit {
            let page = self.accounts(&prefix, after.as_deref(), limit - targets.len())?;
            for target in page.iter().filter_map(parse_row) {
                // Skip a manifest that is gone: it may be in the bin, and earlier releases leave its history rows
                // behind.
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
