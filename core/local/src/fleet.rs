//! What runs where: the latest report of each machine about its containers. Images that run are not deleted.
//!
//! A machine reports to one member. Every member keeps all reports, in memory and as a file for each machine, and
//! passes them on to the others (`exchange.rs`). So a report holds while its machine, or the member that took it, is
//! away. Reports are not in the ledger, and so are neither history nor part of a backup.
//!
//! An image is recognised by its digests, in every repository that the machine may pull from. The name under which the
//! machine knows it depends on aliases and mirrors, and its tag may have moved.

mod exchange;
mod files;
mod report;
mod table;

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use dockless_meta::{ImageParts, View};
use dockless_oci::{Digest, RepositoryName};
use dockless_runtime::{Runtime, Shutdown, Worker, async_trait, timeout};
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use tokio::sync::Notify;

use self::files::ReportFiles;
pub use self::report::{ContainerGroup, GROUPS_MAX, Machine, MachineId, REPORT_BYTES_MAX, Report};
pub use self::table::Reported;
use self::table::Table;
use crate::error::Error;
pub use crate::error::runs_on;
use crate::jobs::Jobs;

/// How often a member compares its reports with other members, and how often one without any looks for work.
const EXCHANGE_EVERY: Duration = Duration::from_secs(60);
const IDLE_EVERY: Duration = Duration::from_secs(3600);

/// How soon a change is passed on. In a large fleet, some machine changes every second.
const EXCHANGE_AFTER: Duration = Duration::from_secs(5);

/// How long the result of a refresh counts, so that a series of deletions shares one.
const FRESH_FOR: Duration = Duration::from_secs(1);

/// How long a refresh waits for the engines of this machine.
const ENGINES_WITHIN: Duration = Duration::from_secs(3);

/// The number of indexes of a manifest that are read.
const INDEXES_MAX: usize = 1_000;

/// The containers of this node's own engines.
#[async_trait]
pub trait OwnContainers: Send + Sync {
    /// Lists them, and passes them to [`Fleet::note`].
    async fn report_now(&self);
}

/// The reports of all machines.
pub struct Fleet {
    runtime: Runtime,
    jobs: Arc<Jobs>,
    files: ReportFiles,
    /// `None` until the files were read.
    table: Mutex<Option<Table>>,
    /// Held while files are read or written.
    using_files: tokio::sync::Mutex<()>,
    own: OnceLock<Weak<dyn OwnContainers>>,
    /// When the engines, and when the members were last asked, on the monotonic clock.
    engines_asked: tokio::sync::Mutex<Option<Duration>>,
    members_asked: tokio::sync::Mutex<Option<Duration>>,
    /// The ids of the members that have reports that this node lacks.
    ahead: Mutex<BTreeSet<String>>,
    has_changed: Arc<Notify>,
}

impl Fleet {
    pub(crate) fn new(runtime: Runtime, jobs: Arc<Jobs>, data: Option<&Path>) -> Arc<Self> {
        Arc::new(Self {
            files: ReportFiles::new(runtime.clone(), data),
            runtime,
            jobs,
            table: Mutex::default(),
            using_files: tokio::sync::Mutex::default(),
            own: OnceLock::new(),
            engines_asked: tokio::sync::Mutex::default(),
            members_asked: tokio::sync::Mutex::default(),
            ahead: Mutex::default(),
            has_changed: Arc::default(),
        })
    }

    /// Begins to exchange reports with the other members.
    pub(crate) fn start(self: &Arc<Self>, stopping: Shutdown) {
        self.answer_members();
        let mut worker = Worker::every(&self.runtime, "keeping the reports of containers", EXCHANGE_EVERY)
            .first_after(EXCHANGE_AFTER)
            .woken_by(self.has_changed.clone())
            .debounced(EXCHANGE_AFTER)
            .until(stopping);
        let weak = Arc::downgrade(self);
        self.runtime.spawn("keep the reports of containers", async move {
            while worker.next_round().await {
                let Some(this) = weak.upgrade() else { return };
                let result = this.maintain().await;
                worker.set_period(if result == Ok(true) { EXCHANGE_EVERY } else { IDLE_EVERY });
                worker.record(&result);
            }
        });
    }

    /// Returns whether there are any reports.
    async fn maintain(&self) -> Result<bool, Error> {
        self.load().await?;
        self.table()?.drop_expired(self.runtime.clock.unix_ms());
        self.exchange_with_some().await?;
        self.save().await?;
        Ok(self.table()?.has_entries())
    }

    /// Connects the engines of this node. Only the first call counts.
    pub fn set_own(&self, own: Weak<dyn OwnContainers>) {
        self.own.get_or_init(|| own);
    }

    /// Reads the files, once. All queries fail before that.
    pub async fn load(&self) -> Result<(), Error> {
        if self.table.lock().is_some() {
            return Ok(());
        }
        let _using_files = self.using_files.lock().await;
        if self.table.lock().is_none() {
            let table = self.files.read().await?;
            *self.table.lock() = Some(table);
        }
        Ok(())
    }

    fn table(&self) -> Result<MappedMutexGuard<'_, Table>, Error> {
        MutexGuard::try_map(self.table.lock(), Option::as_mut)
            .map_err(|_| Error::Unavailable("the reports of containers have not been read yet".to_owned()))
    }

    /// Writes the reports that have changed.
    async fn save(&self) -> Result<(), Error> {
        let _using_files = self.using_files.lock().await;
        let unsaved = self.table()?.unsaved();
        if !unsaved.is_empty() {
            self.files.write(unsaved.clone()).await?;
            self.table()?.note_saved(&unsaved);
        }
        Ok(())
    }

    /// Takes the report of a machine, in place of its last one. Fails with [`Error::Denied`] if there is no room.
    pub async fn note(&self, machine: Machine) -> Result<(), Error> {
        self.load().await?;
        let has_changed = self.table()?.note(machine, self.runtime.clock.unix_ms())?;
        if has_changed {
            self.has_changed.notify_one();
            // With a full disk the report counts all the same. The worker tries again, and lists the problem.
            let _ = self.save().await;
        }
        Ok(())
    }

    /// Drops the containers of the machines with this name, until they report again. Returns their number.
    pub async fn forget(&self, name: &str) -> Result<usize, Error> {
        self.refresh().await?;
        let mut named = self.machines()?;
        named.retain(|reported| &*reported.machine.name == name);
        for Reported { machine, .. } in &named {
            let emptied = Machine { groups: Box::default(), ..Machine::clone(machine) };
            self.table()?.note(emptied, self.runtime.clock.unix_ms())?;
        }
        self.has_changed.notify_one();
        self.save().await?;
        Ok(named.len())
    }

    /// Asks the engines of this machine for their containers. The reports of other machines are seconds old.
    pub async fn refresh_own(&self) -> Result<(), Error> {
        self.load().await?;
        let Some(own) = self.own.get().and_then(Weak::upgrade) else { return Ok(()) };
        let mut asked = self.engines_asked.lock().await;
        if !self.is_fresh(*asked) {
            // The last report of a slow engine still counts.
            let _ = timeout(&*self.runtime.clock, ENGINES_WITHIN, own.report_now()).await;
            *asked = Some(self.runtime.clock.monotonic());
        }
        Ok(())
    }

    /// Like [`Fleet::refresh_own`], and fetches the newer reports of all members that answer.
    pub async fn refresh(&self) -> Result<(), Error> {
        self.refresh_own().await?;
        let mut asked = self.members_asked.lock().await;
        if !self.is_fresh(*asked) {
            self.exchange_with_all().await?;
            *asked = Some(self.runtime.clock.monotonic());
        }
        Ok(())
    }

    fn is_fresh(&self, asked: Option<Duration>) -> bool {
        asked.is_some_and(|asked| self.runtime.clock.monotonic() < asked + FRESH_FOR)
    }

    /// Whether no machine has reported a container.
    pub fn is_empty(&self) -> Result<bool, Error> {
        Ok(!self.table()?.has_containers())
    }

    /// The machines that have containers.
    pub fn machines(&self) -> Result<Vec<Reported>, Error> {
        Ok(self.table()?.machines(self.runtime.clock.unix_ms()))
    }

    /// The machines that have a container with one of these digests, and may pull from the repository.
    pub fn machines_with(
        &self,
        repository: &RepositoryName,
        digests: &BTreeSet<Digest>,
    ) -> Result<Vec<Reported>, Error> {
        Ok(self.table()?.machines_with(repository, digests, self.runtime.clock.unix_ms()))
    }

    /// The machines on which a manifest runs: itself, one of its platforms, or an index that lists it.
    pub fn machines_of(
        &self,
        view: &View,
        repository: &RepositoryName,
        manifest: &Digest,
    ) -> Result<Vec<Reported>, Error> {
        if self.is_empty()? {
            return Ok(Vec::new());
        }
        let mut digests = digests_of(view, repository, manifest)?;
        digests.extend(view.referencing(repository, manifest, INDEXES_MAX)?);
        self.machines_with(repository, &digests)
    }

    /// Whether a manifest runs on any machine.
    pub fn runs(&self, view: &View, repository: &RepositoryName, manifest: &Digest) -> Result<bool, Error> {
        Ok(!self.machines_of(view, repository, manifest)?.is_empty())
    }
}

/// The digests by which an engine may know an image: those of its manifests, and of the blobs that these list. An engine
/// that keeps no manifests has only that of the configuration.
pub fn digests_of(
    view: &View,
    repository: &RepositoryName,
    image: &Digest,
) -> Result<BTreeSet<Digest>, Error> {
    let mut digests = BTreeSet::new();
    // Beyond the limit of the walk, the entries of the visited indexes still count.
    let _ = view.walk_image(repository, image, ImageParts::Entries, |digest, facts| {
        digests.insert(digest);
        digests.extend(facts.into_iter().flat_map(|facts| facts.references).map(|part| part.digest));
        Ok::<_, Error>(())
    })?;
    Ok(digests)
}
