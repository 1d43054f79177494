//! Who uses a volume on this host. The list is a file, so that it outlives the node.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::Path;

use dockless_rest::volumes::User;
use dockless_runtime::Runtime;
use dockless_runtime::disk::{read_file, write_file_durable};
use dockless_volume::Error;

use crate::local::on_disk;

const FILE: &str = "users.json";

/// Users of one volume on one host.
pub(crate) const USERS_MAX: usize = 1024;

/// The longest id of a container; docker and podman send 64 bytes.
pub(crate) const ID_BYTES_MAX: usize = 256;

pub(crate) async fn load(runtime: &Runtime, directory: &Path) -> Result<BTreeSet<User>, Error> {
    let (disk, path) = (runtime.disk.clone(), directory.join(FILE));
    on_disk(runtime, format!("read {}", path.display()), move || {
        match read_file(&*disk, &path, USERS_MAX << 13) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(BTreeSet::new()),
            bytes => Ok(serde_json::from_slice(&bytes?)?),
        }
    })
    .await
}

/// An empty list needs no space, so a volume can be unmounted from a full disk.
pub(crate) async fn store(runtime: &Runtime, directory: &Path, users: BTreeSet<User>) -> Result<(), Error> {
    let (disk, path) = (runtime.disk.clone(), directory.join(FILE));
    on_disk(runtime, format!("write {}", path.display()), move || {
        if !users.is_empty() {
            return write_file_durable(&*disk, &path, &serde_json::to_vec(&users)?, true);
        }
        disk.remove(&path)
            .or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) })
    })
    .await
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
