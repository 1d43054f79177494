//! Reads the state of a node from its admin socket, which costs a small part of a command.

use std::io::{self, Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use dockless_runtime::disk::RealDisk;
use dockless_store::DataDirectory;
use serde::de::DeserializeOwned;

/// The time limit of a request.
const REQUEST_LIMIT: Duration = Duration::from_secs(60);

/// The response to `GET /admin/v1/PATH` of the node with the data directory `data`, as a type of `dockless_rest`.
///
/// # Panics
/// If [`try_get`] fails.
#[must_use]
#[track_caller]
pub fn get<T: DeserializeOwned>(data: &Path, path: &str) -> T {
    match try_get(data, path) {
        Ok(response) => response,
        Err(error) => panic!("GET {path} at {}: {error}", data.display()),
    }
}

/// As [`get`], for a node that may not be running yet.
///
/// # Errors
/// If the node does not respond with 200 and a `T`.
pub fn try_get<T: DeserializeOwned>(data: &Path, path: &str) -> io::Result<T> {
    let mut socket = UnixStream::connect(DataDirectory::find_admin_socket(&RealDisk, data))?;
    socket.set_read_timeout(Some(REQUEST_LIMIT))?;
    // In HTTP/1.0, the body is not chunked and ends with the connection.
    socket.write_all(format!("GET /admin/v1/{path} HTTP/1.0\r\nhost: localhost\r\n\r\n").as_bytes())?;
    let mut response = String::new();
    socket.read_to_string(&mut response)?;
    let body = response.split_once("\r\n\r\n").filter(|(head, _)| head.split(' ').nth(1) == Some("200"));
    let (_, body) = body.ok_or_else(|| io::Error::other(response.clone()))?;
    serde_json::from_str(body).map_err(|error| io::Error::other(format!("{error} in {body}")))
}
