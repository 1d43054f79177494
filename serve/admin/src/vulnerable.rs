//! Finds a vulnerability or package in the stored scans of all tagged images that the caller may pull.
//!
//! There is no index: a page reads the results of one image after the other, by repository and digest, until its time is
//! over. Its `next` is the last repository, with the last digest if that repository is not finished.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dockless_common::call::Call;
use dockless_common::error::ApiError;
use dockless_oci::{Digest, ErrorCode, RepositoryName, Tag};
use dockless_registry::access::Action;
use dockless_registry::scans::{Severity, Vulnerability};
use dockless_registry::{Error, SearchTerms, signature_subject};
use dockless_rest::scans::{Finding, Vulnerable};
use dockless_runtime::BoxFuture;

use crate::scans::lowest_severity;

/// After this time, or with this many findings, a page ends with its current image.
const PAGE_TIME: Duration = Duration::from_secs(3);
const FINDINGS_MAX: usize = 1_000;

/// The repositories on one page.
const REPOSITORIES_MAX: usize = 1_000;

/// The tags that are read from the ledger at once.
const TAGS_AT_ONCE: usize = 1_000;

struct Search<'a> {
    call: &'a Call<'a>,
    /// In lower case.
    sought: String,
    lowest: Severity,
    until: Duration,
    page: Vulnerable,
}

/// `GET vulnerabilities?q=&severity=`, for the page that begins `after` the `next` of another.
pub fn find<'a>(call: &'a Call<'a>, after: Option<&'a str>) -> BoxFuture<'a, Result<Vulnerable, ApiError>> {
    Box::pin(async move {
        let sought = call.query.get("q").unwrap_or_default().trim().to_lowercase();
        if sought.is_empty() {
            let message = "name a vulnerability such as CVE-2024-3094, or a package, in `q`";
            return Err(ApiError::bad(ErrorCode::Unsupported, message));
        }
        let until = call.runtime.clock.monotonic() + PAGE_TIME;
        let mut search =
            Search { call, sought, lowest: lowest_severity(call)?, until, page: Vulnerable::default() };
        let after = after.filter(|after| !after.is_empty());
        let last = after.map(|after| after.split('@').next().unwrap_or(after));
        let (found, completeness) = call
            .registry
            .contents()
            .search(&call.caller, &SearchTerms::default(), Some(REPOSITORIES_MAX), last)
            .await?
            .with_gap();
        search.page.gaps.extend(completeness.err().map(|error| error.to_string()));
        if let Some((name, digest)) = after.and_then(|after| after.split_once('@')) {
            search.repository(&crate::repository(name)?, digest).await;
        }
        for name in &found.items {
            if search.page.next.is_some() {
                break;
            }
            search.repository(name, "").await;
        }
        Ok(Vulnerable { next: search.page.next.clone().or(found.next), ..search.page })
    })
}

impl Search<'_> {
    fn is_page_full(&self) -> bool {
        self.page.findings.len() >= FINDINGS_MAX || self.call.runtime.clock.monotonic() >= self.until
    }

    /// Searches the images whose digests come after `last`.
    async fn repository(&mut self, name: &RepositoryName, last: &str) {
        let registry = self.call.registry;
        let is_cache = registry.is_mirrored(name) && !registry.scans().has_scans(name);
        if is_cache || dockless_registry::is_bucket(name) || !self.call.caller.may(name, Action::Pull) {
            return;
        }
        let images = self.tagged_images(name).await.unwrap_or_else(|error| {
            self.page.gaps.push(format!("{name}: {error}"));
            BTreeMap::new()
        });
        for (digest, tags) in images.iter().filter(|(digest, _)| digest.as_str() > last) {
            if let Err(error) = Box::pin(self.image(name, digest, tags)).await {
                self.page.gaps.push(format!("{name}:{}: {error}", tags[0]));
            }
            if self.is_page_full() {
                self.page.next = Some(format!("{name}@{digest}"));
                return;
            }
        }
        if self.is_page_full() {
            self.page.next = Some(name.to_string());
        }
    }

    async fn tagged_images(&mut self, name: &RepositoryName) -> Result<BTreeMap<Digest, Vec<Tag>>, Error> {
        // This fetches the tags that other members have.
        let (_, completeness) = self.call.registry.contents().repository(name).await?.with_gap();
        self.page.gaps.extend(completeness.err().map(|error| format!("{name}: {error}")));
        let (view, name) = (self.call.registry.stored().view()?, name.clone());
        let read = move || {
            let mut images = BTreeMap::<Digest, Vec<Tag>>::new();
            let mut last = None::<Tag>;
            loop {
                let tags = view.tags(&name, last.as_ref().map(Tag::as_str), TAGS_AT_ONCE)?;
                let Some((tag, _)) = tags.last() else { return Ok(images) };
                last = Some(tag.clone());
                for (tag, digest) in tags.into_iter().filter(|(tag, _)| signature_subject(tag).is_none()) {
                    images.entry(digest).or_default().push(tag);
                }
            }
        };
        self.call.runtime.blocking("tags of a repository", read).await?
    }

    async fn image(
        &mut self,
        repository: &RepositoryName,
        digest: &Digest,
        tags: &[Tag],
    ) -> Result<(), Error> {
        let (scans, context) = (self.call.registry.scans(), self.call.context(repository));
        let summary = scans.current_scan_summary(&context, digest).await?;
        // Charts and other artifacts are never scanned.
        if summary.scans.is_empty() && scans.runnable_images(&context, digest).await?.is_empty() {
            return Ok(());
        }
        let (mut listed, mut seen) = (BTreeSet::new(), BTreeSet::new());
        for row in &summary.scans {
            let Some(result) = row.result.as_ref().filter(|result| result.vulnerabilities.is_some()) else {
                continue;
            };
            listed.insert(&row.digest);
            for vulnerability in scans.vulnerabilities(repository, result).await? {
                let Vulnerability { id, package, installed, .. } = &vulnerability;
                // Two scanners report the same finding.
                if self.matches(&vulnerability)
                    && seen.insert((&row.digest, id.clone(), package.clone(), installed.clone()))
                {
                    self.page.findings.push(Finding {
                        repository: repository.clone(),
                        tags: tags.to_vec(),
                        digest: digest.clone(),
                        platform: row.platform.clone(),
                        vulnerability,
                    });
                }
            }
        }
        if !listed.is_empty() && summary.scans.iter().all(|row| listed.contains(&row.digest)) {
            self.page.searched += 1;
        } else {
            self.page.unscanned += 1;
        }
        Ok(())
    }

    /// An id must be whole, or `CVE-2024-309` would find `CVE-2024-3094`.
    fn matches(&self, vulnerability: &Vulnerability) -> bool {
        let mut ids = vulnerability.aliases.iter().chain([&vulnerability.id]);
        let is_meant = ids.any(|id| id.eq_ignore_ascii_case(&self.sought))
            || vulnerability.package.to_lowercase().contains(&self.sought);
        is_meant && vulnerability.severity >= self.lowest
    }
}
