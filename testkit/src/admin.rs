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
    let body = read(data, &format!("/admin/v1/{path}"), "application/json")?;
    serde_json::from_str(&body).map_err(|error| io::Error::other(format!("{error} in {body}")))
}

/// A page of the console, as the owner of the node sees it.
///
/// # Panics
/// If the node does not respond with 200.
#[must_use]
pub fn page(data: &Path, path: &str) -> String {
    read(data, path, "text/html").unwrap_or_else(|error| panic!("GET {path} at {}: {error}", data.display()))
}

fn read(data: &Path, target: &str, media_type: &str) -> io::Result<String> {
    let mut socket = UnixStream::connect(DataDirectory::find_admin_socket(&RealDisk, data))?;
    socket.set_read_timeout(Some(REQUEST_LIMIT))?;
    // In HTTP/1.0, the body is not chunked and ends with the connection.
    socket.write_all(
        format!("GET {target} HTTP/1.0\r\nhost: localhost\r\naccept: {media_type}\r\n\r\n").as_bytes(),
    )?;
    let mut response = String::new();
    socket.read_to_string(&mut response)?;
    let body = response.split_once("\r\n\r\n").filter(|(head, _)| head.split(' ').nth(1) == Some("200"));
    body.map(|(_, body)| body.to_owned()).ok_or_else(|| io::Error::other(response.clone()))
}
