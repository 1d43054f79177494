//! The keys that sign ACIs and lists of files, and encrypt files.
//!
//! They are rows that all members have. A node that has a key in a file goes on signing with that one, because its
//! clients may have pinned it; the others sign with the oldest.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use dockless_common::call::Call;
use dockless_oci::RepositoryName;
use dockless_registry::{Error, Registry};
use dockless_runtime::{BoxFuture, Disk, Runtime, StateFile, Worker};
use dockless_trust::openpgp::SigningKey;
use tokio::sync::Mutex;

use crate::formats::files::NamespaceKey;

/// The largest file of a key. An RSA key takes 3 KiB.
const FILE_BYTES_MAX: usize = 64 << 10;

/// The directory with the keys of namespaces.
const NAMESPACES: &str = "files";

/// How often the node checks whether it has joined a cluster or swarm, which then needs its keys.
const CHECK_EVERY: Duration = Duration::from_secs(1);

/// What a key is for.
#[derive(Clone, Debug)]
pub(crate) enum Purpose {
    /// The signatures of ACIs.
    Appc,
    /// The files of a namespace. It is a part of a repository's name, so it cannot leave the directory.
    Files(String),
}

impl Purpose {
    fn name(&self) -> String {
        match self {
            Self::Appc => "appc".to_owned(),
            Self::Files(namespace) => format!("files/{namespace}"),
        }
    }

    fn file(&self, directory: &Path) -> StateFile<Vec<u8>> {
        let path = match self {
            Self::Appc => directory.join("appc.asc"),
            Self::Files(namespace) => directory.join(NAMESPACES).join(format!("{namespace}.pem")),
        };
        StateFile::bytes(path, FILE_BYTES_MAX).creating_directory()
    }

    fn generate(&self, runtime: &Runtime) -> io::Result<String> {
        let Self::Appc = self else {
            return Ok(NamespaceKey::generate().map_err(io::Error::other)?.secret());
        };
        let mut seed = [0; 32];
        runtime.entropy.fill(&mut seed);
        let key = SigningKey::generate(seed, "Dockless registry", crate::appc::now(runtime));
        key.and_then(|key| key.armored()).map_err(io::Error::other)
    }

    /// The key in the file of this node, if there is one.
    fn read(&self, disk: &dyn Disk, directory: &Path) -> io::Result<Option<String>> {
        let Some(bytes) = self.file(directory).load(disk)? else { return Ok(None) };
        let text = String::from_utf8_lossy(&bytes).into_owned();
        match self {
            Self::Appc => drop(SigningKey::read(&text).map_err(io::Error::other)?),
            Self::Files(_) => drop(NamespaceKey::read(&text).map_err(io::Error::other)?),
        }
        Ok(Some(text))
    }

    pub(crate) fn unusable(&self, error: impl std::fmt::Display) -> Error {
        Error::Internal(format!("cannot use the key `{}`: {error}", self.name()))
    }
}

/// The keys of the older protocols in the data directory of this node.
pub struct KeyFiles {
    directory: Option<PathBuf>,
    /// Held while a key is made, so that two requests do not make two.
    making: Mutex<()>,
}

impl KeyFiles {
    /// The keys below `directory`; without one, there are only those of the registry.
    #[must_use]
    pub fn new(directory: Option<PathBuf>) -> Self {
        Self { directory, making: Mutex::default() }
    }

    async fn read(&self, runtime: &Runtime, purpose: &Purpose) -> Result<Option<String>, Error> {
        let Some(directory) = self.directory.clone() else { return Ok(None) };
        let (disk, wanted) = (runtime.disk.clone(), purpose.clone());
        let read = runtime.blocking("read a key", move || wanted.read(&*disk, &directory)).await?;
        read.map_err(|error| purpose.unusable(error))
    }

    /// All secret keys for a purpose. This node signs with the first.
    pub(crate) async fn all(&self, call: &Call<'_>, purpose: &Purpose) -> Result<Vec<String>, Error> {
        let mut keys = call.registry.shared_keys().list(&purpose.name())?;
        if let Some(own) = self.read(call.runtime, purpose).await? {
            keys.retain(|key| *key != own);
            keys.insert(0, own);
        }
        Ok(keys)
    }

    /// Like [`KeyFiles::all`], but never empty, and the other members have the first key.
    pub(crate) async fn all_or_new(&self, call: &Call<'_>, purpose: &Purpose) -> Result<Vec<String>, Error> {
        let (mut keys, mut _making) = (self.all(call, purpose).await?, None);
        if keys.is_empty() {
            _making = Some(self.making.lock().await);
            keys = self.all(call, purpose).await?;
        }
        let is_alone = !call.registry.jobs().workers().own.shares_state;
        let file = self.directory.as_deref().filter(|_| is_alone).map(|directory| purpose.file(directory));
        if keys.is_empty() {
            let (runtime, wanted) = (call.runtime.clone(), purpose.clone());
            let made = call.runtime.blocking("make a key", move || create(&runtime, &wanted, file));
            keys.push(made.await?.map_err(|error| purpose.unusable(error))?);
        }
        let added = call.registry.shared_keys().add(&purpose.name(), &keys[0]).await;
        // A node that takes no changes can still sign ACIs with the key in its file.
        if added.is_err()
            && matches!(purpose, Purpose::Appc)
            && self.read(call.runtime, purpose).await?.is_some()
        {
            return Ok(keys);
        }
        added?;
        Ok(keys)
    }

    /// Gives the keys in files to the other members, and again whenever the node joins others. Never ends.
    pub fn keep_shared(self, registry: Registry, runtime: Runtime) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let mut shared_in = None;
            let mut worker = Worker::every(&runtime, "sharing the keys of the older protocols", CHECK_EVERY);
            while worker.next_round().await {
                let workers = registry.jobs().workers();
                let now = Some((workers.topology, workers.own.shares_state));
                let mut result = Ok(());
                if shared_in != now && workers.is_settled {
                    match self.share(&registry, &runtime).await {
                        Ok(()) | Err(Error::ReadOnly) => shared_in = now,
                        Err(error @ Error::Internal(_)) => result = Err(error),
                        // The node reports a missing quorum or a full disk itself.
                        Err(error) => {
                            tracing::debug!(%error, "cannot share the keys of the older protocols; retrying")
                        }
                    }
                }
                worker.record(&result);
            }
        })
    }

    async fn share(&self, registry: &Registry, runtime: &Runtime) -> Result<(), Error> {
        let Some(directory) = &self.directory else { return Ok(()) };
        let (disk, directory) = (runtime.disk.clone(), directory.join(NAMESPACES));
        let files = match runtime.blocking("list keys", move || disk.list(&directory)).await? {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            listed => listed.map_err(|error| Error::Internal(format!("cannot list the keys: {error}")))?,
        };
        let mut purposes = vec![Purpose::Appc];
        for file in files {
            let namespace = file.name.to_str().and_then(|name| name.strip_suffix(".pem"));
            let namespace = namespace.filter(|name| RepositoryName::parse(name).is_ok());
            purposes.extend(namespace.map(|name| Purpose::Files(name.to_owned())));
        }
        for purpose in purposes {
            match self.read(runtime, &purpose).await {
                Ok(Some(key)) => registry.shared_keys().add(&purpose.name(), &key).await?,
                Ok(None) => {}
                Err(error) => tracing::warn!(%error, "a file in `keys/` is not shared with other members"),
            }
        }
        Ok(())
    }
}

/// Makes a key. A node alone also keeps it in a `file`, so that it signs with it after it has joined others.
fn create(runtime: &Runtime, purpose: &Purpose, file: Option<StateFile<Vec<u8>>>) -> io::Result<String> {
    let key = purpose.generate(runtime)?;
    if let Some(file) = file {
        file.save(&*runtime.disk, &key.clone().into_bytes())?;
    }
    Ok(key)
}
