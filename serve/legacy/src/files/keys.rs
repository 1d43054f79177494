//! The keys of namespaces, each made at the first push.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use dockless_registry::Error;
use dockless_runtime::disk::{create_dir_durable, read_file, write_file_durable};
use dockless_runtime::{Lru, Runtime};
use tokio::sync::Mutex;

use crate::formats::files::NamespaceKey;

/// Keys in memory. An RSA key takes some KiB.
const KEYS_MAX: usize = 200;

/// The largest file of a key.
const FILE_BYTES_MAX: usize = 64 << 10;

/// The keys, in files below a directory.
pub(in super::super) struct NamespaceKeys {
    directory: Option<PathBuf>,
    known: Lru<String, Arc<NamespaceKey>>,
    /// Held while a key is made, so that two pushes do not make two.
    making: Mutex<()>,
}

impl NamespaceKeys {
    /// Keeps keys below `directory`. Without one they last until the end.
    pub(in super::super) fn new(directory: Option<PathBuf>) -> Self {
        let directory = directory.map(|directory| directory.join("files"));
        Self { directory, known: Lru::new(KEYS_MAX), making: Mutex::default() }
    }

    /// The key of a namespace. `make` tells whether to make one if there is none. `namespace` is a part of a repository's
    /// name, so it cannot leave the directory.
    pub(super) async fn get(
        &self,
        runtime: &Runtime,
        namespace: &str,
        make: bool,
    ) -> Result<Option<Arc<NamespaceKey>>, Error> {
        let known = namespace.to_owned();
        if let Some(key) = self.known.get(&known) {
            return Ok(Some(key));
        }
        let _making = self.making.lock().await;
        if let Some(key) = self.known.get(&known) {
            return Ok(Some(key));
        }
        let path = self.directory.as_ref().map(|directory| directory.join(format!("{namespace}.pem")));
        let within = runtime.clone();
        let opened = runtime.blocking("key of a namespace", move || open(&within, path, make)).await?;
        let key =
            opened.map_err(|error| Error::Internal(format!("cannot use the key of {namespace}: {error}")))?;
        let key = key.map(Arc::new);
        if let Some(key) = &key {
            self.known.insert(known, key.clone());
        }
        Ok(key)
    }
}

fn open(runtime: &Runtime, path: Option<PathBuf>, make: bool) -> io::Result<Option<NamespaceKey>> {
    let disk = &*runtime.disk;
    if let Some(path) = &path {
        match read_file(disk, path, FILE_BYTES_MAX) {
            Ok(bytes) => {
                let key = NamespaceKey::read(&String::from_utf8_lossy(&bytes));
                return key.map(Some).map_err(io::Error::other);
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    if !make {
        return Ok(None);
    }
    let key = NamespaceKey::generate().map_err(io::Error::other)?;
    if let Some(path) = &path {
        let directory = path.parent().unwrap_or(path);
        create_dir_durable(disk, directory)?;
        write_file_durable(disk, path, key.secret().as_bytes(), true)?;
    }
    Ok(Some(key))
}
