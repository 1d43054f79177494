//! Finds a vulnerability or package in the stored scans of all tagged images that the caller may pull, or of those that
//! run.
//!
//! There is no index: a page reads the results of one image after the other, by repository and digest, until it is full
//! or its time is over. Its `next` is the last repository, with `@` and the last finished digest if that repository is
//! not finished. If the page ends within an image, `/MARK/PLACE` follows: the next page begins at that place in the
//! image with that mark. An image whose scans or number of tags have changed has another mark, and begins again. The
//! pages of one repository share one reading of its tags.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dockless_common::call::Call;
use dockless_common::error::ApiError;
use dockless_oci::{Digest, ErrorCode, RepositoryName, Tag};
use dockless_registry::access::Action;
use dockless_registry::scans::{ImageTags, Severity, Vulnerability};
use dockless_registry::{Error, Page, SearchTerms, signature_subject};
use dockless_rest::scans::{Finding, Vulnerable};
use dockless_runtime::BoxFuture;

use crate::running;
use crate::scans::lowest_severity;

/// After this time, a page ends with its current image.
const PAGE_TIME: Duration = Duration::from_secs(3);

/// A page ends with this many findings or gaps, or with this size of its findings in JSON.
const FINDINGS_MAX: usize = 1_000;
const PAGE_BYTES: usize = 1 << 20;

/// The tags in one finding, at most 1.3 MB. A finding is repeated for further tags.
const FINDING_TAGS_MAX: usize = 10_000;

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
    /// The size of the findings in JSON.
    bytes: usize,
    /// The mark of the image within which the previous page has ended, and the place in it.
    resumed: Option<(&'a str, usize)>,
    /// The images that run, if only these are searched.
    running: Option<BTreeMap<RepositoryName, BTreeSet<Digest>>>,
}

/// `GET vulnerabilities?q=&severity=&running=`, for the page that begins `after` the `next` of another.
pub fn find<'a>(call: &'a Call<'a>, after: Option<&'a str>) -> BoxFuture<'a, Result<Vulnerable, ApiError>> {
    Box::pin(async move {
        let sought = call.query.get("q").unwrap_or_default().trim().to_lowercase();
        if sought.is_empty() {
            let message = "name a vulnerability such as CVE-2024-3094, or a package, in `q`";
            return Err(ApiError::bad(ErrorCode::Unsupported, message));
        }
        let until = call.runtime.clock.monotonic() + PAGE_TIME;
        let mut search = Search {
            call,
            sought,
            lowest: lowest_severity(call)?,
            until,
            page: Vulnerable::default(),
            bytes: 0,
            resumed: None,
            running: None,
        };
        let after = after.filter(|after| !after.is_empty());
        let last = after.map(|after| after.split('@').next().unwrap_or(after));
        let found = if call.query.get("running") == Some("true") {
            search.running_repositories(last).await?
        } else {
            let terms = SearchTerms::default();
            let listed =
                call.registry.contents().search(&call.caller, &terms, Some(REPOSITORIES_MAX), last).await?;
            let (found, completeness) = listed.with_gap();
            search.page.gaps.extend(completeness.err().map(|error| error.to_string()));
            found
        };
        if let Some(cursor) = after
            && let Some((name, rest)) = cursor.split_once('@')
        {
            let mut parts = rest.split('/');
            let digest = parts.next().unwrap_or_default();
            search.resumed = parts.next().zip(parts.next().and_then(|count| count.parse().ok()));
            let kept = call.registry.scans().searches.take(&*call.runtime.clock, &search.key(cursor));
            search.repository(&crate::repository(name)?, digest, kept).await;
        }
        for name in &found.items {
            if search.page.next.is_some() {
                break;
            }
            search.repository(name, "", None).await;
        }
        Ok(Vulnerable { next: search.page.next.clone().or(found.next), ..search.page })
    })
}

impl Search<'_> {
    /// Limits the search to the images that run. Returns their repositories that come after `last`.
    async fn running_repositories(&mut self, last: Option<&str>) -> Result<Page<RepositoryName>, Error> {
        let list = running::visible(self.call, None).await?;
        self.page.gaps.extend(list.gaps);
        let mut running = BTreeMap::<_, BTreeSet<_>>::new();
        for image in list.images.into_keys() {
            match image.repository {
                Some(repository) => drop(running.entry(repository).or_default().insert(image.digest)),
                // The first page counts the images of other registries.
                None if last.is_none() => self.page.unscanned += 1,
                None => {}
            }
        }
        let items = running.keys().filter(|name| Some(name.as_str()) > last).cloned().collect();
        self.running = Some(running);
        Ok(Page { items, next: None })
    }

    fn has_room(&self) -> bool {
        self.page.findings.len() < FINDINGS_MAX && self.bytes < PAGE_BYTES
    }

    fn is_page_full(&self) -> bool {
        !self.has_room()
            || self.page.gaps.len() >= FINDINGS_MAX
            || self.call.runtime.clock.monotonic() >= self.until
    }

    fn key(&self, cursor: &str) -> String {
        format!("{cursor} {} {}", self.running.is_some(), self.sought)
    }

    /// Ends the page within a repository.
    fn end_at(&mut self, cursor: String, images: &ImageTags) {
        let tags = images.iter().map(|(_, tags)| tags.len()).sum();
        let Call { registry, runtime, .. } = self.call;
        registry.scans().searches.keep(&*runtime.clock, self.key(&cursor), images.clone(), tags);
        self.page.next = Some(cursor);
    }

    /// Searches the images whose digests come after `last`. `kept` has them if the previous page has read them.
    async fn repository(&mut self, name: &RepositoryName, last: &str, kept: Option<ImageTags>) {
        let registry = self.call.registry;
        let is_cache =
            self.running.is_none() && registry.is_mirrored(name) && !registry.scans().has_scans(name);
        if is_cache || dockless_registry::is_bucket(name) || !self.call.caller.may(name, Action::Pull) {
            return;
        }
        let images = match kept {
            Some(images) => images,
            None => self.tagged_images(name).await.unwrap_or_else(|error| {
                self.page.gaps.push(format!("{name}: {error}"));
                ImageTags::default()
            }),
        };
        let mut finished = last;
        for (digest, tags) in &images[images.partition_point(|(digest, _)| digest.as_str() <= last)..] {
            match Box::pin(self.image(name, digest, tags)).await {
                Ok(None) => {}
                Ok(Some(place)) => {
                    self.end_at(format!("{name}@{finished}/{place}"), &images);
                    return;
                }
                Err(error) => {
                    let image =
                        tags.first().map_or(format!("{name}@{digest}"), |tag| format!("{name}:{tag}"));
                    self.page.gaps.push(format!("{image}: {error}"));
                }
            }
            finished = digest.as_str();
            if self.is_page_full() {
                self.end_at(format!("{name}@{digest}"), &images);
                return;
            }
        }
        if self.is_page_full() {
            self.page.next = Some(name.to_string());
        }
    }

    async fn tagged_images(&mut self, name: &RepositoryName) -> Result<ImageTags, Error> {
        // This fetches the tags that other members have.
        let (_, completeness) = self.call.registry.contents().repository(name).await?.with_gap();
        self.page.gaps.extend(completeness.err().map(|error| format!("{name}: {error}")));
        let running = self.running.as_ref().map(|running| running.get(name).cloned().unwrap_or_default());
        let (view, name) = (self.call.registry.stored().view()?, name.clone());
        let read = move || -> Result<ImageTags, Error> {
            let mut images = BTreeMap::<Digest, Vec<Tag>>::new();
            let mut last = None::<Tag>;
            loop {
                let tags = view.tags(&name, last.as_ref().map(Tag::as_str), TAGS_AT_ONCE)?;
                let Some((tag, _)) = tags.last() else { return Ok(ImageTags::from_iter(images)) };
                last = Some(tag.clone());
                for (tag, digest) in tags.into_iter().filter(|(tag, _)| signature_subject(tag).is_none()) {
                    images.entry(digest).or_default().push(tag);
                }
            }
        };
        let tagged = self.call.runtime.blocking("tags of a repository", read).await??;
        let Some(running) = running else { return Ok(tagged) };
        let tags_of = |digest: &Digest| {
            let place = tagged.binary_search_by_key(&digest, |(tagged, _)| tagged);
            place.map_or_else(|_| Vec::new(), |place| tagged[place].1.clone())
        };
        Ok(running.iter().map(|digest| (digest.clone(), tags_of(digest))).collect())
    }

    /// Adds the findings of an image. Returns `MARK/PLACE` if the page has no room for all of them.
    async fn image(
        &mut self,
        repository: &RepositoryName,
        digest: &Digest,
        tags: &[Tag],
    ) -> Result<Option<String>, Error> {
        let (scans, context) = (self.call.registry.scans(), self.call.context(repository));
        let summary = scans.current_scan_summary(&context, digest).await?;
        // Charts and other artifacts are never scanned.
        if summary.scans.is_empty() && scans.runnable_images(&context, digest).await?.is_empty() {
            return Ok(None);
        }
        let tables = summary.scans.iter().filter_map(|row| row.result.as_ref()?.table.as_ref());
        let tables = String::from_iter(tables.map(Digest::hex));
        let mark = Digest::sha256(format!("{repository} {digest} {} {tables}", tags.len()).as_bytes());
        let start = match self.resumed {
            Some((resumed, place)) if resumed == mark.hex() => place,
            _ => 0,
        };
        let mut lists = Vec::new();
        for row in &summary.scans {
            if let Some(result) = row.result.as_ref().filter(|result| result.vulnerabilities.is_some()) {
                lists.push((row, result));
            }
        }
        // Each entry of the lists has one place for each part of the tags.
        let mut tag_lists = Vec::from_iter(tags.chunks(FINDING_TAGS_MAX));
        if tag_lists.is_empty() {
            tag_lists.push(&[]);
        }
        let parts = tag_lists.len();
        let running = running::machines_of(self.call, repository, digest).await?;
        let mut entries_before = 0;
        for (number, (row, result)) in lists.iter().enumerate() {
            // Earlier pages have finished this list, so it is not parsed again.
            let length: u64 = result.vulnerabilities.iter().flatten().map(|(_, count)| count).sum();
            let length = usize::try_from(length).unwrap_or(usize::MAX);
            if start > 0 && (start / parts).saturating_sub(entries_before) >= length {
                entries_before += length;
                continue;
            }
            let list = scans.vulnerabilities(repository, result).await?;
            // Two scanners report the same finding.
            let mut earlier = Vec::new();
            for (_, result) in lists[..number].iter().filter(|(other, _)| other.digest == row.digest) {
                earlier.push(scans.vulnerabilities(repository, result).await?);
            }
            let skipped = (start / parts).saturating_sub(entries_before);
            for (at, vulnerability) in list.iter().enumerate().skip(skipped) {
                if !self.matches(vulnerability)
                    || self.is_found_in(&list[..at], vulnerability)
                    || earlier.iter().any(|other| self.is_found_in(other, vulnerability))
                {
                    continue;
                }
                let places = ((entries_before + at) * parts..).zip(&tag_lists);
                for (place, tags) in places.filter(|(place, _)| *place >= start) {
                    if !self.has_room() {
                        return Ok(Some(format!("{}/{place}", mark.hex())));
                    }
                    self.add(Finding {
                        repository: repository.clone(),
                        tags: tags.to_vec(),
                        digest: digest.clone(),
                        platform: row.platform.clone(),
                        vulnerability: vulnerability.clone(),
                        running: running.clone(),
                    });
                }
            }
            entries_before += list.len();
        }
        let listed = BTreeSet::from_iter(lists.iter().map(|(row, _)| &row.digest));
        if !listed.is_empty() && summary.scans.iter().all(|row| listed.contains(&row.digest)) {
            self.page.searched += 1;
        } else {
            self.page.unscanned += 1;
        }
        Ok(None)
    }

    /// Whether a list has a match with the same id, package and version. Lists are sorted by these within each severity.
    fn is_found_in(&self, list: &[Vulnerability], one: &Vulnerability) -> bool {
        Severity::ALL.into_iter().any(|severity| {
            let sought = (Reverse(severity), &one.id, &one.package, &one.installed);
            let found = list.binary_search_by_key(&sought, |other| {
                (Reverse(other.severity), &other.id, &other.package, &other.installed)
            });
            found.is_ok_and(|at| self.matches(&list[at]))
        })
    }

    fn add(&mut self, finding: Finding) {
        self.bytes += serde_json::to_vec(&finding).map_or(0, |json| json.len());
        self.page.findings.push(finding);
    }

    /// An id must be whole, or `CVE-2024-309` would find `CVE-2024-3094`.
    fn matches(&self, vulnerability: &Vulnerability) -> bool {
        let mut ids = vulnerability.aliases.iter().chain([&vulnerability.id]);
        let is_meant = ids.any(|id| id.eq_ignore_ascii_case(&self.sought))
            || vulnerability.package.to_lowercase().contains(&self.sought);
        is_meant && vulnerability.severity >= self.lowest
    }
}
