//! Makes torrent files.

use std::sync::Arc;

use dockless_common::call::Call;
use dockless_common::error::ApiError;
use dockless_common::reply;
use dockless_oci::{Digest, Reference, RepositoryName};
use dockless_registry::access::Action;
use dockless_registry::{ClientInfo, Error, LayoutFile as File, RequestContext};
use dockless_runtime::{BoxFuture, Lru};
use http::{Method, StatusCode, header};

use super::{Answer, OPEN, PREFIX, is_private};
use crate::formats::torrent::{Content, PieceHasher, Torrent};
use crate::input::LayerInput;
use crate::{Address, Legacy, malformed};

/// The media type of torrent files.
const TORRENT: &str = "application/x-bittorrent";

/// Content whose pieces are remembered, of 30 KiB each at most. To hash them again, all of it is read.
const REMEMBERED_MAX: usize = 1_000;

/// The hashes of pieces, by the digest of the content.
pub(in super::super) struct Pieces(Lru<Digest, Arc<Vec<u8>>>);

impl Default for Pieces {
    fn default() -> Self {
        Self(Lru::new(REMEMBERED_MAX))
    }
}

/// What a torrent file is wanted for, with the tag or digest as the client wrote it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Subject {
    /// One blob.
    Blob(RepositoryName, String),
    /// An image as an OCI layout.
    Image(RepositoryName, String),
}

impl Subject {
    pub(crate) fn repository(&self) -> &RepositoryName {
        match self {
            Self::Blob(repository, _) | Self::Image(repository, _) => repository,
        }
    }
}

/// `GET /v2/<name>/blobs/<digest>/torrent` and `/v2/<name>/manifests/<reference>/torrent`
pub fn answer<'a>(
    legacy: &'a Legacy,
    call: &'a Call<'_>,
    address: &'a Address,
    subject: &'a Subject,
) -> BoxFuture<'a, Answer> {
    Box::pin(async move {
        if *call.method != Method::GET && *call.method != Method::HEAD {
            return Err(ApiError::wrong_method("GET, HEAD"));
        }
        let repository = subject.repository();
        call.require(repository, Action::Pull)?;
        if call.caller.has_token() {
            return Err(needs_password());
        }
        let context = call.context(repository);
        let (digest, files) = match subject {
            Subject::Blob(_, digest) => {
                let digest = Digest::parse(digest).map_err(|error| ApiError::digest(digest, error))?;
                let size = call.registry.resolver().blob_size(&context, &digest).await?;
                call.gate().admit_blob(&context, &digest).await?;
                (digest.clone(), vec![(None, File::Blob(digest, size))])
            }
            Subject::Image(_, reference) => {
                let reference = Reference::parse(reference).map_err(|_| Error::ManifestUnknown)?;
                let manifest = call.gate().manifest(&context, &reference, ClientInfo::default()).await?.0;
                let digest = manifest.digest.clone();
                let files = call.gate().layout(&context, manifest).await?;
                (digest, files.into_iter().map(|(path, file)| (Some(path), file)).collect())
            }
        };
        if digest.algorithm() != dockless_oci::Algorithm::Sha256 {
            return Err(malformed("torrent files are made only for content with a SHA-256 digest"));
        }
        let link = if call.access.required() {
            let link = call.access.issue_link(&call.caller, repository, &digest);
            link.ok_or_else(needs_password)?
        } else {
            OPEN.to_owned()
        };
        let pieces = hash(legacy, call, &context, &digest, &files).await?;
        let name = format!("sha256-{}", digest.hex());
        let (content, seed) = match subject {
            Subject::Blob(..) => (Content::File(files[0].1.size()), format!("blobs/{name}")),
            Subject::Image(..) => {
                let parts = |path: &Option<String>| {
                    path.iter().flat_map(|path| path.split('/')).map(str::to_owned).collect()
                };
                let files = files.iter().map(|(path, file)| (parts(path), file.size())).collect();
                // Clients add the name of the directory and the path of each file.
                (Content::Directory(files), format!("images/{name}/"))
            }
        };
        let private = is_private(call.access, repository).await;
        let torrent = Torrent { name: name.clone(), content, pieces: pieces.to_vec(), private };
        let url = |rest: &str| address.url(&format!("{PREFIX}{link}/{repository}/{rest}"));
        let file = torrent.encode(&url("announce"), &url(&seed));
        let mut response = reply::content(StatusCode::OK, TORRENT, file.into());
        let headers = response.headers_mut();
        reply::set(headers, header::CONTENT_DISPOSITION, &format!("attachment; filename=\"{name}.torrent\""));
        // The links in it are for one user.
        reply::set(headers, header::CACHE_CONTROL, "no-store");
        Ok(response)
    })
}

fn needs_password() -> ApiError {
    malformed("a torrent file needs a login with user and password, as `curl -u` does it")
}

/// Hashes the pieces of all files, as if they were one.
async fn hash(
    legacy: &Legacy,
    call: &Call<'_>,
    context: &RequestContext,
    digest: &Digest,
    files: &[(Option<String>, File)],
) -> Result<Arc<Vec<u8>>, ApiError> {
    // The same digest can be that of a manifest alone, and of the image with all its files.
    let key =
        if files.len() == 1 { digest.clone() } else { Digest::sha256(format!("image {digest}").as_bytes()) };
    if let Some(pieces) = legacy.pieces.0.get(&key) {
        return Ok(pieces);
    }
    let _permit = legacy.permit(call).await;
    let mut hasher = PieceHasher::new(files.iter().map(|(_, file)| file.size()).sum());
    for (_, file) in files {
        let mut input = match file {
            File::Memory(bytes) => {
                hasher.update(bytes);
                continue;
            }
            File::Blob(digest, _) => LayerInput::open(call.gate(), context, digest).await?,
        };
        while let Some(bytes) = input.next().await? {
            let work = move || {
                hasher.update(&bytes);
                hasher
            };
            hasher =
                call.runtime.blocking("hash the pieces of a torrent", work).await.map_err(Error::from)?;
        }
    }
    let pieces = Arc::new(hasher.finish());
    legacy.pieces.0.insert(key, pieces.clone());
    Ok(pieces)
}
