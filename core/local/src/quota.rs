//! Quotas on the bytes of repositories. A quota limits each matching repository separately, or all of them together.
//! Received bytes of unfinished uploads count as well, so that concurrent pushes cannot exceed a quota together.
//!
//! The ledger (the metadata database) knows the stored bytes. A volume is a virtual disk that is stored beside the
//! registry. Its size counts towards the quota of the repository that holds its snapshots. In return, that size
//! *covers* one full snapshot, whose bytes do not count again.

use std::collections::HashMap;
use std::ops::ControlFlow;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::Bytes;
use dockless_meta::{Usage, View};
use dockless_oci::RepositoryName;
use dockless_runtime::metric::collector::Collector;
use dockless_runtime::metric::encoding::{DescriptorEncoder, EncodeMetric as _};
use dockless_runtime::metric::{Family, Gauge};
use dockless_runtime::{CacheEntry, Evictable, async_trait};
use dockless_store::{StoreError, UploadId, UploadStatus, UploadWriter};
use parking_lot::Mutex;

use crate::error::Error;
use crate::gc::bin::LocalBin;
use crate::settings::Quota;
use crate::statistics::{UploadStep, gauge};
use crate::storage::{LocalStorage, interrupted};
use crate::volumes::{VolumeSize, VolumeStorage};

/// How long the sum over many repositories is cached. New bytes are added to it meanwhile.
const SUM_USED_FOR: Duration = Duration::from_secs(10);

/// The usage of a quota.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuotaUse {
    pub quota: Quota,
    /// The stored and received bytes. If each repository has its own limit, these are the bytes of the fullest one.
    pub used: u64,
}

/// All quotas of a registry.
pub struct Quotas {
    local: Arc<LocalStorage>,
    bin: Arc<LocalBin>,
    /// Replaced only under the lock of `state`, which refers to the quotas by position.
    rules: ArcSwap<Vec<Quota>>,
    state: Mutex<State>,
    /// The volumes, which count for the quotas of their repositories.
    pub volumes: OnceLock<Weak<dyn VolumeStorage>>,
}

/// Identifies a counter of bytes.
#[derive(PartialEq, Eq, Hash)]
struct Pool {
    /// The position of the quota in [`Quotas::rules`].
    rule: usize,
    /// The repository, if each has its own limit.
    repository: Option<RepositoryName>,
}

/// Whether a cached sum over repositories may be used.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SumSource {
    Cache,
    Ledger,
}

#[derive(Default)]
struct State {
    /// Whether the uploads that existed at the start are counted.
    is_loaded: bool,
    /// The repositories of open uploads, and their bytes.
    uploads: HashMap<UploadId, (RepositoryName, u64)>,
    /// The bytes of open uploads, for each counter.
    reserved: HashMap<Pool, u64>,
    /// The cached sums of stored bytes, by the position of the quota.
    sums: HashMap<usize, Sum>,
}

/// The purpose for which space is requested.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose<'a> {
    /// An upload, for which the bytes are reserved.
    Upload(&'a UploadId),
    /// A blob or manifest.
    Content,
    /// The size of a volume.
    Volume,
}

/// A cached sum over repositories.
struct Sum {
    bytes: u64,
    at: Duration,
}

impl Quotas {
    pub(crate) fn new(local: Arc<LocalStorage>, bin: Arc<LocalBin>) -> Self {
        Self {
            rules: ArcSwap::from_pointee(local.settings.quotas.clone()),
            local,
            bin,
            state: Mutex::default(),
            volumes: OnceLock::new(),
        }
    }

    /// Replaces the quotas. Open uploads are counted again before the next check.
    pub(crate) fn replace(&self, rules: &[Quota]) {
        let mut state = self.state.lock();
        if **self.rules.load() != rules {
            *state = State::default();
            self.rules.store(Arc::new(rules.to_vec()));
        }
    }

    /// The volumes to which a quota applies.
    fn volumes_of(&self, quota: &Quota) -> Vec<VolumeSize> {
        let sizes = self.volumes.get().and_then(Weak::upgrade).map(|volumes| volumes.sizes());
        sizes.into_iter().flatten().filter(|volume| quota.covers(&volume.repository)).collect()
    }

    /// Whether a quota applies to a repository.
    pub(crate) fn apply_to(&self, repository: &RepositoryName) -> bool {
        self.rules.load().iter().any(|rule| rule.covers(repository))
    }

    /// Whether some quota applies to the repository `to` but not to the repository `from`.
    pub fn differ(&self, from: &RepositoryName, to: &RepositoryName) -> bool {
        self.rules.load().iter().any(|rule| rule.covers(to) && !rule.covers(from))
    }

    /// Ends an upload whose bytes now belong to the repository.
    pub(crate) fn commit(&self, id: &UploadId) {
        self.end_upload(id, true);
    }

    /// Ends an upload whose bytes are gone.
    pub(crate) fn release(&self, id: &UploadId) {
        self.end_upload(id, false);
    }

    fn end_upload(&self, id: &UploadId, is_stored: bool) {
        if self.rules.load().is_empty() {
            return;
        }
        let mut state = self.state.lock();
        let Some((repository, bytes)) = state.uploads.remove(id) else { return };
        for pool in self.pools(&repository) {
            state.release(&pool, bytes);
            if is_stored {
                state.add(&pool, bytes);
            }
        }
    }

    /// Adds bytes that a repository received without an upload.
    pub fn added(&self, repository: &RepositoryName, bytes: u64) {
        if !self.rules.load().is_empty() {
            let mut state = self.state.lock();
            for pool in self.pools(repository) {
                state.add(&pool, bytes);
            }
        }
    }

    /// The open uploads.
    pub(crate) fn uploads(&self) -> Vec<UploadId> {
        self.state.lock().uploads.keys().cloned().collect()
    }

    fn pools(&self, repository: &RepositoryName) -> Vec<Pool> {
        let rules = self.rules.load();
        let matching = rules.iter().enumerate().filter(|(_, rule)| rule.covers(repository));
        matching
            .map(|(number, rule)| Pool { rule: number, repository: rule.each.then(|| repository.clone()) })
            .collect()
    }

    /// Fails if another `bytes` in a repository would exceed a quota. `stored` is the part of `bytes` that this node
    /// does not have yet. Only that part counts for a quota on the whole node.
    pub async fn check(&self, repository: &RepositoryName, bytes: u64, stored: u64) -> Result<(), Error> {
        if !self.apply_to(repository) {
            return Ok(());
        }
        self.load_uploads().await?;
        self.make_room(repository, Purpose::Content, bytes, stored).await
    }

    /// Fails if an upload to a repository could not store one byte. Deleted images make room only when bytes arrive,
    /// because until then they can still be pulled by digest, and the upload may come to nothing.
    pub(crate) async fn check_new_upload(&self, repository: &RepositoryName) -> Result<(), Error> {
        if !self.apply_to(repository) {
            return Ok(());
        }
        self.load_uploads().await?;
        if self.reserve(repository, Purpose::Content, 1, 1).is_ok()
            || self.bin.can_release(&|other| self.share_quota(repository, other)).await?
        {
            return Ok(());
        }
        self.make_room(repository, Purpose::Content, 1, 1).await
    }

    fn share_quota(&self, one: &RepositoryName, other: &RepositoryName) -> bool {
        let pools = self.pools(one);
        self.pools(other).iter().any(|pool| pools.contains(pool))
    }

    /// Whether content is larger than a whole quota. With volumes that proves nothing, since they cover snapshots.
    fn can_never_fit(&self, repository: &RepositoryName, bytes: u64, stored: u64) -> bool {
        self.rules.load().iter().filter(|quota| quota.covers(repository)).any(|quota| {
            let needed = if is_for_whole_node(quota) { stored } else { bytes };
            needed > quota.bytes && self.volumes_of(quota).is_empty()
        })
    }

    /// Fails if the volume of a repository would exceed a quota with another `bytes`.
    pub async fn check_growth(&self, repository: &RepositoryName, bytes: u64) -> Result<(), Error> {
        if !self.apply_to(repository) {
            return Ok(());
        }
        self.load_uploads().await?;
        self.make_room(repository, Purpose::Volume, bytes, bytes).await
    }

    /// Wraps the writer of an upload, so that it cannot exceed a quota.
    pub(crate) async fn limited(
        self: &Arc<Self>,
        upload: &UploadStatus,
        writer: Box<dyn UploadWriter>,
    ) -> Result<Box<dyn UploadWriter>, Error> {
        if !self.apply_to(&upload.repository) {
            return Ok(writer);
        }
        self.load_uploads().await?;
        let quotas = self.clone();
        let held = upload.offset;
        Ok(Box::new(LimitedWriter {
            quotas,
            writer,
            repository: upload.repository.clone(),
            id: upload.id.clone(),
            held,
        }))
    }

    /// The usage of all quotas.
    pub fn uses(&self) -> Result<Vec<QuotaUse>, Error> {
        self.uses_of(&self.rules.load())
    }

    /// The usage of the given quotas, which need not be in force.
    pub fn uses_of(&self, quotas: &[Quota]) -> Result<Vec<QuotaUse>, Error> {
        let view = self.local.view()?;
        let rules = self.rules.load();
        let mut uses = Vec::new();
        for quota in quotas {
            let number = rules.iter().position(|rule| rule == quota);
            let volumes = self.volumes_of(quota);
            let volumes: HashMap<_, _> = volumes.iter().map(|volume| (&volume.repository, volume)).collect();
            let in_volumes: u64 = volumes.values().map(|volume| volume.size).sum();
            let mut largest = volumes.values().map(|volume| volume.size).max().unwrap_or(0);
            let mut sum = in_volumes;
            // The bytes of snapshots that the sizes of their volumes include already.
            let mut all_covered = 0;
            each_usage(&view, quota, &mut |repository, usage| {
                let volume = volumes.get(repository);
                let (size, covered) =
                    volume.map_or((0, 0), |volume| (volume.size, volume.covered().min(usage.bytes)));
                sum += usage.bytes - covered;
                all_covered += covered;
                largest = largest.max(usage.bytes - covered + size);
            })?;
            let state = self.state.lock();
            let mut reserved =
                state.reserved.iter().filter(|(pool, _)| Some(pool.rule) == number).map(|(_, bytes)| *bytes);
            let used = if quota.each {
                largest.max(reserved.max().unwrap_or(0))
            } else if is_for_whole_node(quota) {
                view.totals()?.bytes.saturating_sub(all_covered) + in_volumes + reserved.next().unwrap_or(0)
            } else {
                sum + reserved.next().unwrap_or(0)
            };
            uses.push(QuotaUse { quota: quota.clone(), used });
        }
        Ok(uses)
    }

    /// Counts the uploads that existed before the start, once.
    async fn load_uploads(&self) -> Result<(), Error> {
        if self.state.lock().is_loaded {
            return Ok(());
        }
        let uploads = self.local.blobs.uploads().await?;
        let mut state = self.state.lock();
        if !state.is_loaded {
            state.is_loaded = true;
            for upload in uploads {
                // Skip an upload that has already reserved its bytes since the quotas were replaced. Also skip the
                // node's own downloads, which are stored as uploads too.
                if state.uploads.contains_key(&upload.id) || interrupted::digest_of(&upload).is_some() {
                    continue;
                }
                for pool in self.pools(&upload.repository) {
                    *state.reserved.entry(pool).or_default() += upload.offset;
                }
                state.uploads.insert(upload.id, (upload.repository, upload.offset));
            }
        }
        Ok(())
    }

    /// Cancels an upload, unless it has ended.
    pub(crate) async fn discard(&self, id: &UploadId) -> Result<(), Error> {
        match self.local.blobs.cancel(id).await {
            Ok(()) => self.local.statistics.upload(UploadStep::Cancelled),
            Err(StoreError::UploadUnknown) => {}
            Err(error) => return Err(error.into()),
        }
        self.release(id);
        Ok(())
    }

    /// As [`Quotas::reserve`], but frees space if a quota is exceeded.
    ///
    /// First removes the content of deleted images, then cancels abandoned uploads. Both steps affect only repositories
    /// that share a quota with `repository`.
    async fn make_room(
        &self,
        repository: &RepositoryName,
        purpose: Purpose<'_>,
        bytes: u64,
        stored: u64,
    ) -> Result<(), Error> {
        let mut reserved = self.reserve(repository, purpose, bytes, stored);
        if !matches!(reserved, Err(Error::QuotaExceeded(_))) || self.can_never_fit(repository, bytes, stored)
        {
            return reserved;
        }
        let shares_quota = |other: &RepositoryName| self.share_quota(repository, other);
        if self.bin.release(&shares_quota).await? {
            reserved = self.reserve(repository, purpose, bytes, stored);
            if reserved.is_ok() {
                return reserved;
            }
        }
        let mut uploads = self.local.blobs.uploads().await?;
        uploads.retain(|upload| upload.offset > 0 && shares_quota(&upload.repository));
        for upload in self.local.open_uploads.abandoned(uploads) {
            self.discard(&upload.id).await?;
            reserved = self.reserve(repository, purpose, bytes, stored);
            if reserved.is_ok() {
                break;
            }
        }
        reserved
    }

    /// Raises the reservation of an upload to `bytes`. For another purpose, only checks whether the bytes would fit.
    /// `stored` is the part of `bytes` that is new on this node.
    fn reserve(
        &self,
        repository: &RepositoryName,
        purpose: Purpose<'_>,
        bytes: u64,
        stored: u64,
    ) -> Result<(), Error> {
        let mut state = self.state.lock();
        let upload = if let Purpose::Upload(id) = purpose { Some(id) } else { None };
        let already_reserved = upload.and_then(|id| state.uploads.get(id)).map_or(0, |(_, size)| *size);
        let added = bytes.saturating_sub(already_reserved);
        let added_to_node = stored.saturating_sub(already_reserved);
        let pools = self.pools(repository);
        let rules = self.rules.load();
        for pool in &pools {
            let quota = &rules[pool.rule];
            let needed = if is_for_whole_node(quota) { added_to_node } else { added };
            let mut volumes = self.volumes_of(quota);
            volumes.retain(|volume| !quota.each || volume.repository == *repository);
            let reserved = state.reserved.get(pool).copied().unwrap_or(0)
                + volumes.iter().map(|volume| volume.size).sum::<u64>();
            if self.used(&mut state, pool, quota, SumSource::Cache)? + reserved + needed <= quota.bytes {
                continue;
            }
            // Sum up again before refusing: content may have been deleted since the sum was cached.
            let mut used = self.used(&mut state, pool, quota, SumSource::Ledger)?;
            let mut charged = needed;
            let view = self.local.view()?;
            let mut uncovered_reserved = reserved;
            // The size of a volume also pays for its snapshots, so do not count their bytes twice.
            for volume in &volumes {
                let stored = view.usage(&volume.repository)?.bytes;
                let uploads = state.uploads.values().filter(|(other, _)| *other == volume.repository);
                let arriving = uploads.map(|(_, bytes)| bytes).sum::<u64>();
                // The bytes that the repository of the volume can still receive without counting.
                let allowance = volume.covered().saturating_sub(stored);
                used = used.saturating_sub(stored.min(volume.covered()));
                uncovered_reserved = uncovered_reserved.saturating_sub(arriving.min(allowance));
                if volume.repository == *repository && purpose != Purpose::Volume {
                    charged = needed.saturating_sub(allowance.saturating_sub(arriving));
                }
            }
            if used + uncovered_reserved + charged > quota.bytes {
                let unfinished =
                    state.reserved.get(pool).map_or(0, |all| all.saturating_sub(already_reserved));
                let mut message = refusal(quota, repository, used + uncovered_reserved, unfinished);
                if let bytes @ 1.. = bytes_without_image(&view, quota, repository)? {
                    message += &format!(
                        "; unfinished pushes to other repositories have left {}, and `dockless du` lists them",
                        in_words(bytes)
                    );
                }
                return Err(Error::QuotaExceeded(message));
            }
        }
        if let Some(id) = upload {
            for pool in pools {
                *state.reserved.entry(pool).or_default() += added;
            }
            state.uploads.insert(id.clone(), (repository.clone(), already_reserved + added));
        }
        Ok(())
    }

    /// The stored bytes of a counter. The ledger is read while `state` is locked, so that the result includes the
    /// uploads that have just ended.
    fn used(&self, state: &mut State, pool: &Pool, quota: &Quota, source: SumSource) -> Result<u64, Error> {
        let view = self.local.view()?;
        if let Some(repository) = &pool.repository {
            return Ok(view.usage(repository)?.bytes);
        }
        if is_for_whole_node(quota) {
            return Ok(view.totals()?.bytes);
        }
        let now = self.local.runtime.clock.monotonic();
        if let Some(sum) = state.sums.get(&pool.rule)
            && source == SumSource::Cache
            && now < sum.at + SUM_USED_FOR
        {
            return Ok(sum.bytes);
        }
        let mut bytes = 0;
        each_usage(&view, quota, &mut |_, usage| bytes += usage.bytes)?;
        state.sums.insert(pool.rule, Sum { bytes, at: now });
        Ok(bytes)
    }
}

/// Abandoned uploads are also cancelled when the disk is full.
#[async_trait]
impl Evictable for Quotas {
    async fn entries(self: Arc<Self>) -> Vec<CacheEntry> {
        let entry = |UploadStatus { id, offset, touched_ms, .. }| {
            let this = self.clone();
            CacheEntry::new(touched_ms, offset, async move {
                // Check again: the upload may have been resumed since it was listed.
                let upload = Vec::from_iter(this.local.blobs.upload(&id).await);
                let is_abandoned = !this.local.open_uploads.abandoned(upload).is_empty();
                is_abandoned && this.discard(&id).await.is_ok()
            })
        };
        let uploads = self.local.blobs.uploads().await.unwrap_or_default();
        let abandoned = self.local.open_uploads.abandoned(uploads);
        abandoned.into_iter().filter(|upload| upload.offset > 0).map(entry).collect()
    }
}

impl State {
    fn release(&mut self, pool: &Pool, bytes: u64) {
        if let Some(reserved) = self.reserved.get_mut(pool) {
            *reserved = reserved.saturating_sub(bytes);
            if *reserved == 0 {
                self.reserved.remove(pool);
            }
        }
    }

    /// Adds new bytes to a cached sum.
    fn add(&mut self, pool: &Pool, bytes: u64) {
        if let Some(sum) = self.sums.get_mut(&pool.rule) {
            sum.bytes += bytes;
        }
    }
}

/// Whether a quota applies to the whole node.
fn is_for_whole_node(quota: &Quota) -> bool {
    quota.repositories.iter().any(|pattern| pattern.as_str() == "**")
}

/// Calls `visit` once for each repository to which a quota applies.
fn each_usage(
    view: &View,
    quota: &Quota,
    visit: &mut dyn FnMut(&RepositoryName, &Usage),
) -> Result<(), Error> {
    for (position, pattern) in quota.repositories.iter().enumerate() {
        view.usages(pattern.literal_prefix(), &mut |repository, usage| {
            // A repository that matches several patterns counts once.
            let first_match =
                quota.repositories.iter().position(|pattern| pattern.matches(repository.as_str()));
            if first_match == Some(position) {
                visit(repository, &usage);
            }
            ControlFlow::Continue(())
        })?;
    }
    Ok(())
}

/// The bytes in the repositories that share a quota with `repository`, and have layers but no image.
fn bytes_without_image(view: &View, quota: &Quota, repository: &RepositoryName) -> Result<u64, Error> {
    let mut bytes = 0;
    if !quota.each {
        each_usage(view, quota, &mut |other, usage| {
            if usage.manifests == 0 && other != repository {
                bytes += usage.bytes;
            }
        })?;
    }
    Ok(bytes)
}

fn refusal(quota: &Quota, repository: &RepositoryName, used: u64, unfinished: u64) -> String {
    let uploads = match unfinished {
        0 => String::new(),
        _ => format!(
            "; other unfinished uploads have {}, and `dockless uploads` lists them",
            in_words(unfinished)
        ),
    };
    let name = quota.name();
    let (of, limit) = if quota.each {
        (repository.as_str(), "one repository")
    } else if is_for_whole_node(quota) {
        ("this registry", "all repositories")
    } else {
        (name.as_str(), "them together")
    };
    format!(
        "the quota of {of} is used up: {} of {} for {limit}; delete images that are not needed (`dockless prune` with \
         `--untagged` frees those whose tag has moved), or ask the operator of the registry for more{uploads}",
        in_words(used),
        in_words(quota.bytes)
    )
}

/// Formats a size for messages.
fn in_words(bytes: u64) -> String {
    const UNITS: [(&str, u32); 3] = [("GiB", 30), ("MiB", 20), ("KiB", 10)];
    match UNITS.iter().find(|(_, shift)| bytes >> shift > 0) {
        Some((unit, shift)) => {
            let tenths = ((bytes >> (shift - 10)) * 10) >> 10;
            format!("{}.{} {unit}", tenths / 10, tenths % 10)
        }
        None => format!("{bytes} bytes"),
    }
}

/// A writer that reserves bytes before it writes them.
struct LimitedWriter {
    quotas: Arc<Quotas>,
    writer: Box<dyn UploadWriter>,
    repository: RepositoryName,
    id: UploadId,
    /// The size of the upload in bytes.
    held: u64,
}

#[async_trait]
impl UploadWriter for LimitedWriter {
    async fn write(&mut self, bytes: Bytes) -> Result<(), StoreError> {
        let held = self.held + bytes.len() as u64;
        let reserved = self.quotas.make_room(&self.repository, Purpose::Upload(&self.id), held, held).await;
        reserved.map_err(|error| StoreError::Refused(error.to_string()))?;
        self.held = held;
        self.writer.write(bytes).await
    }

    async fn close(self: Box<Self>) -> Result<u64, StoreError> {
        self.writer.close().await
    }
}

/// Reads the free disk space and the quotas when the metrics are requested.
#[derive(Debug)]
pub(crate) struct SpaceCollector(pub(crate) Weak<Quotas>);

impl Collector for SpaceCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), std::fmt::Error> {
        let Some(quotas) = self.0.upgrade() else { return Ok(()) };
        let local = &quotas.local;
        if let Some(Ok(free)) = local.runtime.budget.free_bytes() {
            let gauge = gauge(free);
            let help = "Free bytes on the disk of the data directory";
            gauge.encode(encoder.encode_descriptor("disk_free_bytes", help, None, gauge.metric_type())?)?;
        }
        let uses = quotas.uses().unwrap_or_default();
        if uses.is_empty() {
            return Ok(());
        }
        let limits = ByPattern::default();
        let used = ByPattern::default();
        for QuotaUse { quota, used: bytes } in uses {
            let label = [("repositories", quota.name())];
            limits.get_or_create(&label).set(i64::try_from(quota.bytes).unwrap_or(i64::MAX));
            used.get_or_create(&label).set(i64::try_from(bytes).unwrap_or(i64::MAX));
        }
        for (name, help, family) in [
            ("quota_bytes", "Bytes that repositories may hold, by quota", limits),
            ("quota_used_bytes", "Bytes that they hold, of the fullest where each has its own limit", used),
        ] {
            family.encode(encoder.encode_descriptor(name, help, None, family.metric_type())?)?;
        }
        Ok(())
    }
}

/// Gauges with the pattern of a quota as label.
type ByPattern = Family<[(&'static str, String); 1], Gauge>;
