//! Writes and reads the referrers that hold scan results or requests for a new scan.
//!
//! Each result has a *seal*, which proves that it was written with a secret key of this registry. The keys are rows of
//! the *ledger*, the metadata database. Each member of a swarm has its own ledger, and shares its key.

use std::sync::Arc;

use bytes::Bytes;
use dockless_access::seal;
use dockless_fetch::RequestContext;
use dockless_local::{Error, key_row, keys_in};
use dockless_meta::{AccountChange, Command, View};
use dockless_oci::{Descriptor, Digest, RepositoryName};
use dockless_runtime::entropy::hex_id;
use dockless_runtime::{BoxFuture, Lru, Runtime};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::vulnerability::{Counts, Vulnerability};
use super::{KEY_PURPOSE, KEY_ROW, REPLACEMENT_PURPOSE};
use crate::scans::ScanResults;

/// The artifact type of results.
pub const RESULT_TYPE: &str = "application/vnd.dockless.scan.v1";

/// The artifact type of a request to scan an image again. Because the request is a referrer, it reaches the scanners
/// and survives a restart.
pub const REQUEST_TYPE: &str = "application/vnd.dockless.scan.request.v1";

/// The annotation with the name of the scan. Only other programs read it.
const NAME: &str = "vnd.dockless.scan.name";
/// The annotation with the outcome of the scan. Only other programs read it.
const OUTCOME: &str = "vnd.dockless.scan.outcome";

/// The annotation with the [`ScanResult`] as JSON.
const RECORD: &str = "vnd.dockless.scan.record";
/// The annotation with the seal, which covers the repository, the image and the `RECORD` annotation.
const SEAL: &str = "vnd.dockless.scan.seal";

/// The annotation with the requests that a result answers, separated by commas.
const ANSWERS: &str = "vnd.dockless.scan.answers";

/// The maximum number of requests that one result answers. An image has several requests if users ask different members
/// at the same time.
const ANSWERS_MAX: usize = 100;

const KEY_BYTES: usize = 32;

/// The maximum size of a list of vulnerabilities that is read: about 200,000 entries.
const TABLE_BYTES_MAX: usize = 64 << 20;

/// A list of vulnerabilities with more entries has several pages, and is cached so that it is not parsed for each.
const CACHED_FROM: usize = 1_000;

/// The number of cached lists. Their JSON has at most [`TABLE_BYTES_MAX`] together.
const CACHED_MAX: usize = 4;

/// The long lists of vulnerabilities that were read last, by the digests of their blobs.
pub(crate) struct ParsedTables(Lru<Digest, Arc<[Vulnerability]>>);

impl Default for ParsedTables {
    fn default() -> Self {
        Self(Lru::with_cost(CACHED_MAX, TABLE_BYTES_MAX as u64))
    }
}

/// What a scan says about an image, the worst last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum ScanState {
    /// The program accepted the image.
    Passed,
    /// There is no result yet.
    Unscanned,
    /// The program could not examine the image.
    Error,
    /// The program rejected the image.
    Failed,
}

impl ScanState {
    /// The name in annotations and responses.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Passed => "passed",
            Self::Unscanned => "unscanned",
            Self::Error => "error",
            Self::Failed => "failed",
        }
    }
}

/// The result of one run of a scan. Stored: only optional fields may be added.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ScanResult {
    /// The name of the scan.
    pub name: String,
    /// How it ended.
    pub outcome: ScanState,
    /// When, in milliseconds since 1970.
    pub at_ms: u64,
    /// The cause of an error.
    pub problem: Option<String>,
    /// `None` unless the output was a report of vulnerabilities.
    pub vulnerabilities: Option<Counts>,
    /// The blob with the standard output.
    pub output: Digest,
    /// The blob with the end of the standard error, unless that was empty.
    pub log: Option<Digest>,
    /// The blob with the list of vulnerabilities.
    pub table: Option<Digest>,
}

/// What a program said about an image.
#[derive(Debug)]
pub struct NewResult {
    /// How it ended.
    pub outcome: ScanState,
    /// The cause of an error.
    pub problem: Option<String>,
    /// Its standard output.
    pub output: Bytes,
    /// The end of its standard error.
    pub log: Bytes,
    /// `None` unless the output is a report of vulnerabilities.
    pub vulnerabilities: Option<Vec<Vulnerability>>,
}

/// The registry's own results for one image, and the requests for new ones.
#[derive(Debug, Default)]
pub struct ImageScans {
    /// The results with the digests of their manifests, newest first.
    pub results: Vec<(Digest, ScanResult)>,
    /// Results that somebody tagged. They do not count: an immutable tag would keep a result after a newer one has
    /// replaced it.
    pub tagged: Vec<Digest>,
    /// The manifests of requests.
    pub requests: Vec<Digest>,
    /// Pairs of a scan's name and a request that this scan has answered. Each scan may run on another member.
    answered: Vec<(String, Digest)>,
}

impl ImageScans {
    /// Whether a scan has run since a request.
    #[must_use]
    pub fn has_answered(&self, name: &str, request: &Digest) -> bool {
        self.answered.iter().any(|(scan, answered)| scan == name && answered == request)
    }

    /// Whether a new run of a scan was requested.
    #[must_use]
    pub fn is_requested(&self, name: &str) -> bool {
        self.requests.iter().take(ANSWERS_MAX).any(|request| !self.has_answered(name, request))
    }

    /// Whether there is a request that no scan has answered yet.
    #[must_use]
    pub fn has_waiting_request(&self) -> bool {
        self.requests.iter().any(|request| self.answered.iter().all(|(_, answered)| answered != request))
    }

    /// The newest result of a scan.
    #[must_use]
    pub fn latest(&self, name: &str) -> Option<&ScanResult> {
        self.results.iter().map(|(_, result)| result).find(|result| result.name == name)
    }

    /// The newest result of a scan that did not end with an error. This result stays in force while the scanner is out
    /// of order.
    #[must_use]
    pub fn completed(&self, name: &str) -> Option<&ScanResult> {
        let mut results = self.results.iter().map(|(_, result)| result);
        results.find(|result| result.name == name && result.outcome != ScanState::Error)
    }
}

/// The key for seals that this ledger has created, if any.
fn ledger_key(view: &View) -> Result<Option<String>, Error> {
    Ok(view.row(KEY_ROW)?)
}

/// The keys whose seals are valid. New seals are made with the first key.
pub(super) fn keys(view: &View) -> Result<Vec<String>, Error> {
    let replacements = keys_in(view, REPLACEMENT_PURPOSE)?;
    if !replacements.is_empty() {
        return Ok(replacements);
    }
    Ok(ledger_key(view)?.into_iter().chain(keys_in(view, KEY_PURPOSE)?).collect())
}

/// Creates the name and value of a row with a new seal key. Storing the row invalidates the members' own keys as well,
/// because other members know those keys.
#[must_use]
pub fn replacement_key_row(runtime: &Runtime) -> (String, String) {
    key_row(REPLACEMENT_PURPOSE, &hex_id(&*runtime.entropy, KEY_BYTES), runtime.clock.unix_ms())
}

/// The id of the replacement key. It changes whenever the keys for seals are replaced, after which all images need new
/// scans.
pub fn replacement_key_id(view: &View) -> Result<Option<String>, Error> {
    Ok(view.accounts(&format!("key/{REPLACEMENT_PURPOSE}/"), None, 1)?.pop().map(|(name, _)| name))
}

/// The result in a referrer of `image`, if it has a valid seal.
fn sealed(
    keys: &[String],
    repository: &RepositoryName,
    image: &Digest,
    referrer: &Descriptor,
) -> Option<ScanResult> {
    let annotations = referrer.annotations.as_ref()?;
    let record = annotations.get(RECORD)?;
    let parts = [repository.as_str(), image.as_str(), record];
    let seal = annotations.get(SEAL)?;
    if !keys.iter().any(|key| seal::is_valid(key, &parts, seal)) {
        return None;
    }
    serde_json::from_str(record).ok()
}

/// The requests that the result in a referrer answers.
fn answered_requests(referrer: &Descriptor) -> Vec<Digest> {
    let list = referrer.annotations.as_ref().and_then(|annotations| annotations.get(ANSWERS));
    let Some(list) = list else { return Vec::new() };
    list.split(',').take(ANSWERS_MAX).filter_map(|request| Digest::parse(request).ok()).collect()
}

impl ScanResults {
    /// The results that a member of this registry wrote for an image.
    ///
    /// Fails with [`Error::Denied`] if the image has so many referrers that some were not read.
    pub fn image_scans(&self, repository: &RepositoryName, image: &Digest) -> Result<ImageScans, Error> {
        let page = self.reader.referrers(
            repository,
            image,
            &[RESULT_TYPE.to_owned(), REQUEST_TYPE.to_owned()],
            None,
        )?;
        if page.next.is_some() {
            return Err(Error::Denied("it has too many referrers to find its scans; delete some".to_owned()));
        }
        let mut scans = ImageScans::default();
        if page.descriptors.is_empty() {
            return Ok(scans);
        }
        let view = self.local.view()?;
        let keys = keys(&view)?;
        for referrer in page.descriptors {
            let is_tagged = !view.tags_of(repository, &referrer.digest, 1)?.is_empty();
            if referrer.artifact_type.as_deref() == Some(REQUEST_TYPE) {
                if !is_tagged {
                    scans.requests.push(referrer.digest);
                }
            } else if let Some(result) = sealed(&keys, repository, image, &referrer) {
                // The manifest must reference the result's blobs: a mere copy of the annotations would not keep them
                // stored.
                let references = view.facts(repository, &referrer.digest)?.unwrap_or_default().references;
                let is_referenced =
                    |blob: &Digest| references.iter().any(|reference| reference.digest == *blob);
                let has_all_blobs =
                    result.log.iter().chain(&result.table).chain([&result.output]).all(is_referenced);
                if is_tagged {
                    scans.tagged.push(referrer.digest);
                } else if has_all_blobs {
                    for request in answered_requests(&referrer) {
                        scans.answered.push((result.name.clone(), request));
                    }
                    scans.results.push((referrer.digest, result));
                }
            }
        }
        scans.results.sort_by_key(|(_, result)| std::cmp::Reverse(result.at_ms));
        Ok(scans)
    }

    /// The annotations of the referrer for a new result, including the seal. They mark `requests` as answered.
    pub async fn annotations(
        &self,
        repository: &RepositoryName,
        image: &Digest,
        mut result: ScanResult,
        requests: &[Digest],
    ) -> Result<Value, Error> {
        // The new result must be the newest, even if the clock of an earlier leader was ahead.
        let earlier = self.image_scans(repository, image)?;
        result.at_ms = result.at_ms.max(earlier.latest(&result.name).map_or(0, |last| last.at_ms + 1));
        let record = json!(result).to_string();
        let seal = seal::create(&self.scan_key().await?, &[repository.as_str(), image.as_str(), &record]);
        let mut annotations =
            json!({ NAME: result.name, OUTCOME: result.outcome.as_str(), RECORD: record, SEAL: seal });
        if !requests.is_empty() {
            let answers: Vec<_> = requests.iter().take(ANSWERS_MAX).map(Digest::as_str).collect();
            annotations[ANSWERS] = answers.join(",").into();
        }
        Ok(annotations)
    }

    /// Shares this ledger's seal key, if there is one, so that the other members of a swarm accept the results of this
    /// node.
    pub fn share_scan_key(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            let key = ledger_key(&self.local.view()?)?;
            let is_replaced = replacement_key_id(&self.local.view()?)?.is_some();
            match key {
                Some(key) if !is_replaced => self.local.shared_keys().add(KEY_PURPOSE, &key).await,
                _ => Ok(()),
            }
        })
    }

    /// The key for new seals. It is created only with the first result, so that an unused node stays empty and can join
    /// a cluster.
    async fn scan_key(&self) -> Result<String, Error> {
        if keys(&self.local.view()?)?.is_empty() {
            let after = Some(hex_id(&*self.local.runtime.entropy, KEY_BYTES));
            let changes = vec![AccountChange { key: KEY_ROW.to_owned(), before: None, after }];
            // Ignore a rejection: it only means that another node created the key first.
            let _ = self.local.submit(Command::ChangeAccounts { changes }).await?;
        }
        self.share_scan_key().await?;
        keys(&self.local.view()?)?.into_iter().next().ok_or_else(|| {
            Error::Unavailable("storing the key that seals scan results failed: try again".to_owned())
        })
    }

    /// The vulnerabilities of a result, the worst first. The list is empty if the scanner's output was not a
    /// vulnerability report.
    pub fn vulnerabilities<'a>(
        &'a self,
        repository: &'a RepositoryName,
        result: &'a ScanResult,
    ) -> BoxFuture<'a, Result<Arc<[Vulnerability]>, Error>> {
        Box::pin(async move {
            let Some(table) = &result.table else { return Ok(Arc::default()) };
            if let Some(list) = self.tables.0.get(table) {
                return Ok(list);
            }
            let bytes =
                self.fetcher.read_blob(&RequestContext::by_owner(repository), table, TABLE_BYTES_MAX).await?;
            let bytes = bytes.unwrap_or_default();
            let size = bytes.len() as u64;
            let parse = move || serde_json::from_slice::<Vec<Vulnerability>>(&bytes);
            let parsed = self.local.runtime.blocking("read vulnerabilities", parse).await?;
            let mut list = parsed.map_err(|error| {
                Error::Internal(format!("the vulnerabilities in {table} cannot be read: {error}"))
            })?;
            list.iter_mut().for_each(Vulnerability::shorten);
            let list = Arc::<[Vulnerability]>::from(list);
            if list.len() > CACHED_FROM {
                self.tables.0.insert_with_cost(table.clone(), list.clone(), size);
            }
            Ok(list)
        })
    }
}
