//! Runs programs over pushed images, and stores what they say as referrers of the images.

use std::collections::BTreeMap;
use std::io::{self, Read as _};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dockless_meta::LedgerError;
use dockless_meta::event::Event;
use dockless_oci::{Descriptor, Digest, Reference, RepositoryName, media_type};
use dockless_registry::access::{Caller, Pattern};
use dockless_registry::{Error, LayoutFile, PutRequest, Registry, RequestContext};
use dockless_runtime::disk::{OpenMode, create_dir_durable, remove_tree, write_all_at};
use dockless_runtime::{Runtime, timeout};
use serde_json::json;

/// How often new pushes are looked for. It costs microseconds.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Events that are read at once.
const EVENTS_MAX: usize = 1_000;

/// The longest result that is stored. Reports about large images have some hundred KiB.
const RESULT_BYTES_MAX: u64 = 4 << 20;

/// The results of one image that are looked through for one of the same scan.
const RESULTS_MAX: usize = 1_000;

/// The type of results.
const RESULT: &str = "application/vnd.dockless.scan.v1";

/// The annotations of a result: the name of the scan, and whether the program succeeded.
const NAME: &str = "vnd.dockless.scan.name";
const OUTCOME: &str = "vnd.dockless.scan.outcome";

/// A program that runs after each push.
#[derive(Clone, Debug)]
pub struct Scan {
    /// Each image is scanned once for each name.
    pub name: String,
    /// The repositories whose images are scanned.
    pub repositories: Pattern,
    /// The program with its arguments, in which `{directory}` stands for the OCI layout of the image.
    pub command: Vec<String>,
    /// How long the program may take.
    pub time_max: Duration,
}

/// Runs scans one after another.
pub struct Scanner {
    /// Clock, tasks and disk.
    pub runtime: Runtime,
    /// Has the images, and stores the results.
    pub registry: Registry,
    /// The scans.
    pub scans: Vec<Scan>,
    /// For the files of the image that is being scanned.
    pub directory: PathBuf,
}

impl Scanner {
    /// Scans while this node `is_active`, which in a cluster is one node at a time. Ends with the registry.
    pub async fn run(self, is_active: impl Fn() -> bool, is_in_cluster: impl Fn() -> bool) {
        // Pushes from before the start are in the journal, too. Those with a result are skipped.
        let mut after = 0;
        loop {
            if is_active() {
                match self.look(after).await {
                    Ok(seen) => after = seen,
                    // A cluster may find a majority again.
                    Err(Error::Unavailable(_)) if !is_in_cluster() => return,
                    Err(error) => tracing::warn!(%error, "pushed images cannot be scanned"),
                }
            }
            self.runtime.clock.sleep(LOOK_EVERY).await;
        }
    }

    /// Scans what was pushed after a command; returns the last command that it has seen.
    async fn look(&self, after: u64) -> Result<u64, Error> {
        let view = self.registry.snapshot()?;
        let events = match view.events(after, EVENTS_MAX) {
            Ok(events) => events,
            Err(LedgerError::Trimmed { first }) => return Ok(first.saturating_sub(1)),
            Err(error) => return Err(error.into()),
        };
        let seen = events.last().map_or(view.index(), |(index, _)| *index);
        drop(view);
        for (_, event) in events {
            if let Event::ManifestPut { repository, digest, subject: None, .. } = event {
                self.scan_all(&repository, &digest).await;
            }
        }
        Ok(seen)
    }

    async fn scan_all(&self, repository: &RepositoryName, digest: &Digest) {
        for scan in self.scans.iter().filter(|scan| scan.repositories.matches(repository.as_str())) {
            match self.scan(scan, repository, digest).await {
                Ok(None) => {}
                Ok(Some(outcome)) => {
                    tracing::info!(%repository, %digest, scan = scan.name, outcome, "scanned an image");
                }
                // It was deleted meanwhile.
                Err(Error::ManifestUnknown) => {}
                Err(error) => {
                    tracing::warn!(%repository, %digest, scan = scan.name, %error, "an image was not scanned");
                }
            }
        }
    }

    /// Scans an image unless it has a result; returns the outcome.
    async fn scan(
        &self,
        scan: &Scan,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> Result<Option<&'static str>, Error> {
        if self.is_scanned(scan, repository, digest)? {
            return Ok(None);
        }
        let context = RequestContext::by_owner(repository);
        let manifest = self.registry.manifest(&context, &Reference::Digest(digest.clone())).await?;
        let size = manifest.bytes.len() as u64;
        let subject = Descriptor::new(manifest.media_type.clone(), digest.clone(), size);
        let files = self.registry.layout(&context, manifest).await?;
        self.clear().await?;
        let written = self.write(&context, files).await;
        let ran = match written {
            Ok(()) => self.run_program(scan, repository, digest).await,
            Err(error) => Err(error),
        };
        self.clear().await?;
        let (outcome, result) = ran?;
        self.store(scan, repository, subject, outcome, result).await?;
        Ok(Some(outcome))
    }

    fn is_scanned(&self, scan: &Scan, repository: &RepositoryName, digest: &Digest) -> Result<bool, Error> {
        let results = self.registry.snapshot()?.referrers(repository, digest, None, RESULTS_MAX)?;
        Ok(results.iter().any(|result| {
            let name = result.annotations.as_ref().and_then(|annotations| annotations.get(NAME));
            result.artifact_type.as_deref() == Some(RESULT) && name == Some(&scan.name)
        }))
    }

    async fn clear(&self) -> Result<(), Error> {
        let (disk, directory) = (self.runtime.disk.clone(), self.directory.clone());
        let work = move || match remove_tree(&*disk, &directory) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        };
        self.runtime.blocking("remove a scanned image", work).await?.map_err(failed)
    }

    /// Writes the files of an image.
    async fn write(
        &self,
        context: &RequestContext,
        files: BTreeMap<String, LayoutFile>,
    ) -> Result<(), Error> {
        for (path, file) in files {
            let (disk, path) = (self.runtime.disk.clone(), self.directory.join(path));
            let open = move || {
                create_dir_durable(&*disk, path.parent().unwrap_or(&path))?;
                disk.open(&path, OpenMode::CreateNewPrivate)
            };
            let open = self.runtime.blocking("write an image for a scan", open).await?.map_err(failed)?;
            let mut at = 0;
            let content = match file {
                LayoutFile::Memory(bytes) => {
                    self.append(&open, bytes, &mut at).await?;
                    continue;
                }
                LayoutFile::Blob(digest, _) => self.registry.blob(context, &digest).await?,
            };
            while at < content.size {
                let bytes = content.read(at).await?;
                self.append(&open, bytes, &mut at).await?;
            }
        }
        Ok(())
    }

    async fn append(
        &self,
        file: &Arc<dyn dockless_runtime::DiskFile>,
        bytes: Bytes,
        at: &mut u64,
    ) -> Result<(), Error> {
        let (file, offset) = (file.clone(), *at);
        *at += bytes.len() as u64;
        let work = move || write_all_at(&*file, &bytes, offset);
        self.runtime.blocking("write an image for a scan", work).await?.map_err(failed)
    }

    /// Runs the program; returns the outcome and its standard output.
    async fn run_program(
        &self,
        scan: &Scan,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> Result<(&'static str, Vec<u8>), Error> {
        let directory = self.directory.to_string_lossy().into_owned();
        let mut words = scan.command.iter().map(|word| word.replace("{directory}", &directory));
        let program = words.next().unwrap_or_default();
        let mut command = Command::new(&program);
        command.args(words).current_dir(&self.directory).env("DOCKLESS_SCAN_DIRECTORY", &directory);
        command
            .env("DOCKLESS_SCAN_REPOSITORY", repository.as_str())
            .env("DOCKLESS_SCAN_DIGEST", digest.as_str());
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut child = match command.spawn() {
            Ok(child) => child,
            Err(error) => return Err(Error::Internal(format!("{program} cannot be run: {error}"))),
        };
        let output = child.stdout.take();
        let mut running = Running(child);
        let read = move || {
            let mut result = Vec::new();
            if let Some(mut output) = output {
                output.by_ref().take(RESULT_BYTES_MAX).read_to_end(&mut result)?;
                // The program could not end while nobody reads the rest.
                io::copy(&mut output, &mut io::sink())?;
            }
            Ok::<_, io::Error>(result)
        };
        let limit = scan.time_max;
        let read = timeout(&*self.runtime.clock, limit, self.runtime.blocking("read a result", read)).await;
        let Ok(result) = read else {
            return Ok(("timeout", format!("{program} did not end within {limit:?}").into_bytes()));
        };
        let result = result?.map_err(failed)?;
        let ended = move || running.0.wait();
        let status = self.runtime.blocking("end of a scan", ended).await?.map_err(failed)?;
        Ok((if status.success() { "passed" } else { "failed" }, result))
    }

    /// Adds a result to the image.
    async fn store(
        &self,
        scan: &Scan,
        repository: &RepositoryName,
        subject: Descriptor,
        outcome: &str,
        result: Vec<u8>,
    ) -> Result<(), Error> {
        let caller = Caller::administrator();
        let size = result.len() as u64;
        let empty = self.registry.store_blob(&caller, repository, Bytes::from_static(b"{}")).await?;
        let result = self.registry.store_blob(&caller, repository, result.into()).await?;
        let manifest = json!({
            "schemaVersion": 2,
            "mediaType": media_type::OCI_MANIFEST,
            "artifactType": RESULT,
            "config": Descriptor::new(media_type::OCI_EMPTY, empty, 2),
            "layers": [Descriptor::new("text/plain", result, size)],
            "subject": subject,
            "annotations": { NAME: scan.name, OUTCOME: outcome },
        });
        let bytes = Bytes::from(manifest.to_string());
        let request = PutRequest {
            reference: Reference::Digest(Digest::sha256(&bytes)),
            tags: Vec::new(),
            content_type: Some(media_type::OCI_MANIFEST.to_owned()),
            bytes,
            if_match: None,
        };
        self.registry.put_manifest(&RequestContext::by_owner(repository), request).await.map(drop)
    }
}

fn failed(error: io::Error) -> Error {
    Error::Internal(format!("a scan: {error}"))
}

/// Killed when dropped: nobody waits for the program any more.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        // An error means that it ended by itself.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
