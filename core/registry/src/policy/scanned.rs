//! The part of the trust policy that refuses images because of their scan results, such as known vulnerabilities.

use std::sync::Arc;

use dockless_contents::scans::record::{ScanResult, ScanState};
use dockless_contents::scans::summary::ScanRow;
use dockless_contents::scans::vulnerability::Vulnerability;
use dockless_fetch::RequestContext;
use dockless_local::Error;
use dockless_oci::{Digest, RepositoryName};

use super::{Cached, VALID_FOR};
use crate::policy::TrustPolicy;
use crate::settings::ScanPolicy;

/// The maximum number of vulnerabilities that a refusal names.
const NAMED_MAX: usize = 3;

impl ScanPolicy {
    /// Whether an image with this vulnerability is refused.
    #[must_use]
    pub fn refuses(&self, vulnerability: &Vulnerability, now_ms: u64) -> bool {
        let Vulnerability { id, aliases, severity, package, fixed, .. } = vulnerability;
        let is_excepted = self.exceptions.iter().any(|exception| {
            aliases.iter().chain([id]).any(|id| id.eq_ignore_ascii_case(&exception.id))
                && exception.package.as_ref().is_none_or(|only| only == package)
                && exception.until_ms.is_none_or(|until_ms| now_ms < until_ms)
        });
        let is_severe = self.refuse_severity.is_some_and(|lowest| *severity >= lowest);
        let is_ignored_as_unfixed = self.ignore_unfixed && fixed.is_none();
        is_severe && !is_ignored_as_unfixed && !is_excepted
    }
}

impl TrustPolicy {
    /// Returns why the scan results of a manifest violate the policy; `None` if they do not. The answer is cached until
    /// the metadata store (the ledger) changes, and for at most `VALID_FOR`.
    pub(super) async fn scan_violation(
        &self,
        rule_id: u64,
        policy: &ScanPolicy,
        context: &RequestContext,
        digest: &Digest,
    ) -> Result<Option<Arc<str>>, Error> {
        let key = (context.repository.clone(), digest.clone(), rule_id);
        let now = self.local.runtime.clock.monotonic();
        let ledger_index = self.local.view()?.index();
        if let Some(cached) = self.caches.scanned.get(&key)
            && cached.ledger_index == ledger_index
            && now < cached.holds_until
        {
            return Ok(cached.value);
        }
        let reason = Box::pin(self.examine_scans(rule_id, policy, context, digest)).await?.map(Arc::from);
        self.caches
            .scanned
            .insert(key, Cached { value: reason.clone(), ledger_index, holds_until: now + VALID_FOR });
        Ok(reason)
    }

    async fn examine_scans(
        &self,
        rule_id: u64,
        policy: &ScanPolicy,
        context: &RequestContext,
        digest: &Digest,
    ) -> Result<Option<String>, Error> {
        let repository = &context.repository;
        let rows = self.scans.current_scan_summary(context, digest).await?.scans;
        // Assume that scans exist unless this node knows which scans every other node offers. The node with the scanner
        // may have been unreachable since this node started.
        let may_have_scans = self.scans.has_scans(repository) || !self.jobs.workers().knows_all_offers();
        if rows.is_empty() || !may_have_scans {
            let manifest = self.read_manifest(context, digest).await?;
            let is_refused = !policy.serve_unscanned && self.classifier.is_runnable(context, &manifest).await;
            return Ok(is_refused.then(|| "no `scan` of this node covers its repository".to_owned()));
        }
        for ScanRow { name, digest: image, platform, result, error, held, .. } in &rows {
            let for_platform =
                platform.as_ref().map(|platform| format!(" for {platform}")).unwrap_or_default();
            let reason = match (result, error) {
                (Some(result), _) if policy.require_passed && result.outcome != ScanState::Passed => {
                    Some(format!("it failed the scan `{name}`{for_platform}"))
                }
                (Some(result), _) => self
                    .refused_vulnerabilities(rule_id, policy, repository, result)
                    .await?
                    .map(|text| format!("{text}{for_platform}")),
                // Accept a missing result if the policy serves unscanned images, or if the row is for a platform of
                // this index. The platform is checked when it is pulled itself; a mirror does not even know the
                // platform before that pull.
                (None, _) if policy.serve_unscanned || image != digest => None,
                (None, Some(_)) => {
                    Some(format!("the scan `{name}` could not examine it; `dockless scan` shows why"))
                }
                // `held` means that this node stores the image, and so will scan it without being asked.
                (None, None) if *held => {
                    Some(format!("the scan `{name}` has not examined it yet; try again later"))
                }
                (None, None) => Some(
                    "it was not pushed to this node; request a scan with `dockless scan --again`".to_owned(),
                ),
            };
            if reason.is_some() {
                return Ok(reason);
            }
        }
        // A severity limit can only be checked if some scan of this manifest has a list (`table`) of vulnerabilities.
        let own_rows = || rows.iter().filter(|row| row.digest == *digest);
        let lacks_list = |row: &ScanRow| row.result.as_ref().is_some_and(|result| result.table.is_none());
        let is_unknown =
            policy.refuse_severity.is_some() && own_rows().next().is_some() && own_rows().all(lacks_list);
        Ok(is_unknown.then(|| {
            "no scan lists its vulnerabilities; one must print the JSON of Trivy or Grype".to_owned()
        }))
    }

    /// Describes the vulnerabilities in a scan result that the policy refuses; `None` if there are none.
    async fn refused_vulnerabilities(
        &self,
        rule_id: u64,
        policy: &ScanPolicy,
        repository: &RepositoryName,
        result: &ScanResult,
    ) -> Result<Option<Arc<str>>, Error> {
        let worst = result.vulnerabilities.iter().flat_map(|counts| counts.keys()).max();
        let Some(lowest) = policy.refuse_severity else { return Ok(None) };
        let has_severe = worst.is_some_and(|worst| *worst >= lowest);
        if !has_severe {
            return Ok(None);
        }
        let Some(table) = result.table.clone() else { return Ok(None) };
        let key = (repository.clone(), table, rule_id);
        let clock = &self.local.runtime.clock;
        if let Some((reason, holds_until)) = self.caches.tables.get(&key)
            && clock.monotonic() < holds_until
        {
            return Ok(reason);
        }
        let all = self.scans.vulnerabilities(repository, result).await?;
        let refused = Vec::from_iter(all.iter().filter(|one| policy.refuses(one, clock.unix_ms())));
        let mut named: Vec<_> = refused
            .iter()
            .take(NAMED_MAX)
            .map(|found| format!("{} in {}", found.id, found.package))
            .collect();
        if refused.len() > NAMED_MAX {
            named.push(format!("and {} more", refused.len() - NAMED_MAX));
        }
        let reason = (!named.is_empty()).then(|| {
            Arc::from(format!(
                "it has vulnerabilities of severity {} or worse ({})",
                lowest.as_str(),
                named.join(", ")
            ))
        });
        self.caches.tables.insert(key, (reason.clone(), clock.monotonic() + VALID_FOR));
        Ok(reason)
    }
}
