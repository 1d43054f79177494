//! Who uses a volume on this host. The list is a file, so that it outlives the node.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::Path;

use dockless_rest::volumes::User;
use dockless_runtime::{Runtime, StateFile};
use dockless_volume::Error;

/// Users of one volume on one host.
pub(crate) const USERS_MAX: usize = 1024;

/// The longest id of a container; docker and podman send 64 bytes.
pub(crate) const ID_BYTES_MAX: usize = 256;

fn file(directory: &Path) -> StateFile<BTreeSet<User>> {
    StateFile::json(directory.join("users.json"), USERS_MAX << 13)
}

pub(crate) async fn load(runtime: &Runtime, directory: &Path) -> Result<BTreeSet<User>, Error> {
    let users = file(directory).load_async(runtime).await;
    Ok(users.map_err(|error| Error::Failed(error.to_string()))?.unwrap_or_default())
}

/// An empty list needs no space, so a volume can be unmounted from a full disk.
pub(crate) async fn store(runtime: &Runtime, directory: &Path, users: BTreeSet<User>) -> Result<(), Error> {
    let file = file(directory);
    let storing =
        if users.is_empty() { file.remove_async(runtime) } else { file.save_async(runtime, &users) };
    storing.await.or_else(|error| match error.kind() {
        // The directory is gone too.
        ErrorKind::NotFound if users.is_empty() => Ok(()),
        ErrorKind::StorageFull => Err(Error::Full(format!(
            "cannot write {}: the disk is full; free some space",
            file.path().display()
        ))),
        _ => Err(Error::Failed(error.to_string())),
    })
}

/// Names the users for a message: `/srv/a and 2 containers`.
pub(crate) fn describe(users: &BTreeSet<User>) -> String {
    let mut parts: Vec<_> =
        users.iter().filter_map(User::directory).map(|path| path.display().to_string()).collect();
    match users.len() - parts.len() {
        0 => {}
        1 => parts.push("a container".to_owned()),
        count => parts.push(format!("{count} containers")),
    }
    parts.join(" and ")
}
