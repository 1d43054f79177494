//! BitTorrent: torrent files of layers and images, a tracker for their clients, and the content itself over HTTP, so that
//! this node is the first that has everything.
//!
//! Clients of BitTorrent cannot log in. The addresses in a torrent file have a link instead, which opens the image or
//! layer of that torrent, for as long as the user who got the file may pull it.

mod layout;
mod make;

use std::net::IpAddr;

use dockless_common::body::response::ResponseBody;
use dockless_common::call::Call;
use dockless_common::error::ApiError;
use dockless_common::reply;
use dockless_oci::{Digest, RepositoryName};
use dockless_registry::access::{Access, Action, Caller, Credentials};
use dockless_runtime::BoxFuture;
use http::{Method, Response, StatusCode, header};

use super::{Legacy, malformed};
use crate::formats::torrent::{Announce, Group, failure, info_hashes};

pub(super) use make::Pieces;
pub use make::{Subject, answer as make_torrent};

type Answer = Result<Response<ResponseBody>, ApiError>;

/// What addresses in torrent files begin with.
const PREFIX: &str = "/torrents/";

/// The link on a node without access control.
const OPEN: &str = "open";

/// A request of a BitTorrent client.
#[derive(Debug, PartialEq, Eq)]
pub struct Request {
    /// `None` for the addresses without a repository, which only nodes without access control answer.
    link: Option<(String, RepositoryName)>,
    action: Wanted,
}

#[derive(Debug, PartialEq, Eq)]
enum Wanted {
    Announce,
    Scrape,
    Blob(Digest),
    /// A file of an image: the digest of its manifest, and the path in the directory.
    File(Digest, String),
}

/// The subject of a path below `/v2/` that ends with `/torrent`.
pub fn subject(path: &str) -> Option<Subject> {
    let rest = path.strip_prefix("/v2/")?.strip_suffix("/torrent")?;
    let (before, last) = rest.rsplit_once('/')?;
    let name = |kind: &str| RepositoryName::parse(before.strip_suffix(kind)?).ok();
    match name("/manifests") {
        Some(repository) => Some(Subject::Image(repository, last.to_owned())),
        None => Some(Subject::Blob(name("/blobs")?, last.to_owned())),
    }
}

/// The request at a path; `None` if it is not for this protocol.
pub fn request(path: &str) -> Option<Request> {
    match path {
        "/announce" => return Some(Request { link: None, action: Wanted::Announce }),
        "/scrape" => return Some(Request { link: None, action: Wanted::Scrape }),
        _ => {}
    }
    let (link, rest) = path.strip_prefix(PREFIX)?.split_once('/')?;
    let (name, action) = if let Some(name) = rest.strip_suffix("/announce") {
        (name, Wanted::Announce)
    } else if let Some(name) = rest.strip_suffix("/scrape") {
        (name, Wanted::Scrape)
    } else if let Some((name, rest)) = rest.split_once("/images/sha256-") {
        let (digest, file) = rest.split_once('/')?;
        // Clients add the name of the directory, which is the digest again.
        let (_, file) = file.split_once('/')?;
        (name, Wanted::File(digest_of(digest)?, file.to_owned()))
    } else {
        let (name, digest) = rest.rsplit_once("/blobs/sha256-")?;
        (name, Wanted::Blob(digest_of(digest)?))
    };
    let repository = RepositoryName::parse(name).ok()?;
    Some(Request { link: Some((link.to_owned(), repository)), action })
}

fn digest_of(hex: &str) -> Option<Digest> {
    Digest::parse(&format!("sha256:{hex}")).ok()
}

/// The caller of a request, by the link in its address, and the content that the link opens.
pub fn caller<'a>(
    access: &'a Access,
    request: &'a Request,
) -> BoxFuture<'a, Result<(Caller, Option<Digest>), ApiError>> {
    Box::pin(async move {
        let caller = match &request.link {
            Some((link, _)) => access.follow_link(link).await,
            None => access.authenticate(Credentials::None).await.map(|caller| (caller, None)),
        };
        caller.map_err(|refusal| {
            if let Some(error) = dockless_common::auth::token::postponed(&refusal) {
                return error;
            }
            let message = "the link in this address is no longer valid: download the torrent file again";
            ApiError::new(StatusCode::FORBIDDEN, dockless_oci::ErrorCode::Denied, message)
        })
    })
}

/// Answers a client. `opened` is the content from [`caller`]. `query` is not decoded, as it has binary values.
pub fn answer<'a>(
    legacy: &'a Legacy,
    call: &'a mut Call<'_>,
    request: Request,
    opened: Option<Digest>,
    query: &'a str,
) -> BoxFuture<'a, Answer> {
    Box::pin(async move {
        if *call.method != Method::GET && *call.method != Method::HEAD {
            return Err(ApiError::wrong_method("GET, HEAD"));
        }
        let private = match &request.link {
            Some((_, repository)) => {
                let is_other_content = match &request.action {
                    Wanted::Blob(digest) | Wanted::File(digest, _) => {
                        opened.as_ref().is_some_and(|opened| opened != digest)
                    }
                    Wanted::Announce | Wanted::Scrape => false,
                };
                if is_other_content || !call.caller.may(repository, Action::Pull) {
                    return refused(&request.action, "the link in this address does not allow this");
                }
                // The clients of another torrent would hand out its content.
                let content = opened.as_ref().map_or("", Digest::as_str);
                is_private(call.access, repository).await.then(|| format!("{repository}@{content}"))
            }
            None if call.access.required() => {
                return refused(&request.action, "use the address in the torrent file");
            }
            None => None,
        };
        let now = call.runtime.clock.monotonic();
        match (request.action, request.link) {
            (Wanted::Announce, _) => {
                let announce = match Announce::read(query) {
                    Ok(announce) => announce,
                    Err(error) => return Ok(told(failure(&error.to_string()))),
                };
                let group = Group { info_hash: announce.info_hash, private };
                let address = call.address.unwrap_or(IpAddr::from([127, 0, 0, 1]));
                Ok(told(legacy.tracker.lock().announce(&group, address, &announce, now)))
            }
            (Wanted::Scrape, _) => {
                let hashes = match info_hashes(query) {
                    Ok(hashes) => hashes,
                    Err(error) => return Ok(told(failure(&error.to_string()))),
                };
                let group = |info_hash| Group { info_hash, private: private.clone() };
                let groups: Vec<Group> = hashes.into_iter().map(group).collect();
                Ok(told(legacy.tracker.lock().scrape(&groups, now)))
            }
            (Wanted::Blob(digest), Some((_, repository))) => {
                dockless_v2::blob(call, &repository, digest.as_str()).await
            }
            (Wanted::File(digest, path), Some((_, repository))) => {
                layout::file(call, &repository, &digest, &path).await
            }
            (_, None) => Err(malformed("the address names no repository")),
        }
    })
}

/// Whether anonymous callers may not pull.
async fn is_private(access: &Access, repository: &RepositoryName) -> bool {
    let nobody = access.authenticate(Credentials::None).await;
    !nobody.is_ok_and(|nobody| nobody.may(repository, Action::Pull))
}

/// Refuses a request. Trackers answer with status 200, so that clients show the reason.
fn refused(action: &Wanted, reason: &str) -> Answer {
    match action {
        Wanted::Announce | Wanted::Scrape => Ok(told(failure(reason))),
        _ => Err(ApiError::new(StatusCode::FORBIDDEN, dockless_oci::ErrorCode::Denied, reason)),
    }
}

/// The answer of a tracker.
fn told(body: Vec<u8>) -> Response<ResponseBody> {
    let mut response = reply::content(StatusCode::OK, "text/plain", body.into());
    reply::set(response.headers_mut(), header::CACHE_CONTROL, "no-store");
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_in_torrent_files_are_read() {
        let hex = "a".repeat(64);
        let digest = || Digest::parse(&format!("sha256:{hex}")).unwrap();
        let link = || Some(("x.y".to_owned(), RepositoryName::parse("a/b").unwrap()));
        for (path, action) in [
            ("announce".to_owned(), Wanted::Announce),
            ("scrape".to_owned(), Wanted::Scrape),
            (format!("blobs/sha256-{hex}"), Wanted::Blob(digest())),
            (
                format!("images/sha256-{hex}/sha256-{hex}/blobs/sha256/{hex}"),
                Wanted::File(digest(), format!("blobs/sha256/{hex}")),
            ),
        ] {
            let expected = Some(Request { link: link(), action });
            assert_eq!(request(&format!("/torrents/x.y/a/b/{path}")), expected, "{path}");
        }
        for path in ["/torrents/x", "/torrents/x/y", "/torrents/x/a/blobs/sha256-1", "/other"] {
            assert_eq!(request(path), None, "{path}");
        }
        let name = || RepositoryName::parse("a/b").unwrap();
        assert_eq!(subject("/v2/a/b/manifests/1.0/torrent"), Some(Subject::Image(name(), "1.0".to_owned())));
        assert_eq!(subject("/v2/a/b/blobs/x/torrent"), Some(Subject::Blob(name(), "x".to_owned())));
        assert_eq!(subject("/v2/a/b/tags/x/torrent"), None);
    }
}
