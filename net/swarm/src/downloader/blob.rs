//! Downloads a blob from other members: in pieces from many members (an exchange), or else whole from one member.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use dockless_exchange::PieceDownload;
use dockless_fetch::Attempts;
use dockless_http::{DownloadError, ResumedBody};
use dockless_meta::NodeId;
use dockless_oci::{Algorithm, Digest, RepositoryName};
use dockless_peers::calls;
use dockless_peers::wire::EXCHANGED_BYTES_MIN;
use dockless_peers::{PeerError, label, ledger};
use dockless_registry::{
    ArrivingFile, BlobSender, BlobStream, SourceBlob, SourceError, StreamedBlob, fits_unconfirmed,
};
use dockless_transport::Member;
use futures_util::{StreamExt as _, stream};
use http::StatusCode;
use hyper::body::Incoming;

use super::progress::DirectDownload;
use super::{Downloader, unavailable};

/// A download of a blob from other members.
struct Download {
    downloader: Arc<Downloader>,
    repository: RepositoryName,
    digest: Digest,
    size: u64,
    /// The offset of the next byte.
    offset: u64,
    /// The exchange of the blob. `None` if `sender` sends the blob or its remaining bytes.
    pieces: Option<Arc<PieceDownload>>,
    /// The exchange's count of received bytes. If the exchange stalls, the bytes from `sender` are added to it.
    arrived: Option<Arc<AtomicU64>>,
    sender: Member,
    body: Option<ResumedBody<Incoming>>,
    /// Shows the operator how much of a large blob `sender` has sent.
    progress: Option<DirectDownload>,
    attempts: Attempts,
}

/// The member from which the download of a blob begins.
pub(super) struct FirstSender {
    pub(super) member: Member,
    pub(super) size: u64,
    /// The repository in which the member has the blob.
    pub(super) repository: RepositoryName,
}

impl Downloader {
    /// Finds a member that has a blob, and prepares its download.
    pub(crate) async fn blob(
        self: &Arc<Self>,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> Result<Option<SourceBlob>, SourceError> {
        let attempts = Attempts::default();
        let first = match self.first_sender(repository, digest, &attempts).await? {
            Some((member, size)) => Some(FirstSender { member, size, repository: repository.clone() }),
            None => Box::pin(self.find_in_other_repository(repository, digest)).await,
        };
        let Some(FirstSender { member: sender, size, repository: of_sender }) = first else {
            return Ok(None);
        };
        let mut pieces = None;
        // Use no exchange if an earlier download had wrong bytes: with a single sender, it is clear who is responsible.
        let is_exchangeable = size >= EXCHANGED_BYTES_MIN
            && !self.has_suspects(digest)
            && digest.algorithm() == Algorithm::Sha256;
        // Whether a manifest in this node's metadata store (the ledger) confirms the size that the sender reported.
        let is_size_stated = || {
            ledger::stated(&self.peers.registry, repository, digest).is_some_and(|(_, stated)| stated == size)
        };
        if is_exchangeable && (is_size_stated() || fits_unconfirmed(&self.peers.runtime, size).await) {
            match PieceDownload::begin(&self.pieces, repository, digest, size, &sender).await {
                Ok(begun) => pieces = Some(Arc::new(begun)),
                // An exchange needs a file for its pieces. With a full disk, the registry streams the blob to the
                // client without storing it.
                Err(error) if error.kind() == std::io::ErrorKind::StorageFull => {}
                Err(error) => {
                    tracing::warn!(%digest, %error, "starting the piece exchange failed; downloading the blob from one member");
                }
            }
        }
        let download = Download {
            arrived: pieces.as_ref().map(|pieces| pieces.arrived()),
            pieces,
            ..Download::new(self, &of_sender, digest, sender, size, attempts)
        };
        Ok(Some(SourceBlob::Streamed(StreamedBlob {
            size,
            from: label(&self.peers.member(&download.sender.node)).into(),
            arrived: download.arrived.clone(),
            ahead: download.pieces.as_ref().map(|pieces| pieces.ahead()),
            file: download.pieces.clone().map(|pieces| pieces as Arc<dyn ArrivingFile>),
            verdict: download.on_verified(),
            attempts: download.attempts.clone(),
            bytes: download.into_stream(),
        })))
    }

    /// The member from which the download of a blob begins, and the size of the blob.
    async fn first_sender(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
        attempts: &Attempts,
    ) -> Result<Option<(Member, u64)>, SourceError> {
        let lookup = self.pieces.begin_lookup(repository);
        // After wrong bytes, only a search avoids the member that may have sent them.
        if lookup.is_some()
            && !self.has_suspects(digest)
            && let Some(head) = Box::pin(self.pieces.fetch_at_head(repository, digest)).await
        {
            return Ok(Some(head));
        }
        let held = self.find_first_holder(repository, digest, attempts).await?;
        let holder = held.as_ref().map(|(member, _)| member);
        // One member may fetch the blob for all others. Prefer that member as the sender.
        Ok(self.pieces.fetcher_for_all(repository, digest, holder).await.or(held))
    }

    /// Finds another member to send the `rest` of a blob. `tried` has the labels (display names) of the members to
    /// skip.
    pub(crate) async fn sender(
        self: &Arc<Self>,
        repository: &RepositoryName,
        digest: &Digest,
        rest: Range<u64>,
        tried: &[Arc<str>],
        attempts: &Attempts,
    ) -> Result<Option<BlobSender>, SourceError> {
        if self.has_suspects(digest) {
            return Err(SourceError::Refused("after wrong bytes, one member must send all".to_owned()));
        }
        let mut without = self.members_with_labels(tried);
        // Treat members that do not respond as lacking the blob, so that the swarm as a source still counts as healthy.
        while let Ok(Some((sender, size))) = self.find_holder(repository, digest, &without, attempts).await {
            if size == rest.end {
                let name = label(&self.peers.member(&sender.node)).into();
                let download = Download::new(self, repository, digest, sender, size, attempts.clone());
                let bytes = Download { offset: rest.start, ..download }.into_stream();
                return Ok(Some(BlobSender { name, bytes }));
            }
            without.push(sender.node);
        }
        Ok(None)
    }

    /// The members with these labels.
    fn members_with_labels(&self, labels: &[Arc<str>]) -> Vec<NodeId> {
        self.peers.discovery.select(|member| labels.contains(&label(member).into()).then_some(member.node))
    }
}

impl Download {
    fn new(
        downloader: &Arc<Downloader>,
        repository: &RepositoryName,
        digest: &Digest,
        sender: Member,
        size: u64,
        attempts: Attempts,
    ) -> Self {
        let downloader = downloader.clone();
        let repository = repository.clone();
        let digest = digest.clone();
        let (offset, pieces, arrived, body, progress) = Default::default();
        Self {
            downloader,
            repository,
            digest,
            size,
            offset,
            pieces,
            arrived,
            sender,
            body,
            progress,
            attempts,
        }
    }

    /// Returns the callback for the result of the digest check. On a mismatch, it marks all senders as suspects.
    fn on_verified(&self) -> Box<dyn FnOnce(bool) + Send> {
        let downloader = self.downloader.clone();
        let digest = self.digest.clone();
        let attempts = self.attempts.clone();
        let first_sender = self.sender.node;
        Box::new(move |is_intact| {
            if !is_intact {
                let mut senders = downloader.members_with_labels(&attempts.successors());
                senders.retain(|node| *node != first_sender);
                senders.push(first_sender);
                tracing::warn!(%digest, members = ?senders, "a blob from other members does not match its digest; they are asked last for it");
                downloader.suspects.add(&digest, &senders);
            }
        })
    }

    fn into_stream(self) -> BlobStream {
        let bytes = stream::try_unfold(self, |mut download| async move {
            if download.offset >= download.size {
                return Ok(None);
            }
            let peers = download.downloader.peers.clone();
            let stopped =
                || SourceError::Unavailable("this node has left its swarm, or reconnects".to_owned());
            let bytes = peers.until_stopped(download.next()).await.ok_or_else(stopped)??;
            download.offset += bytes.len() as u64;
            Ok(Some((bytes, download)))
        });
        bytes.boxed()
    }

    /// Reads the next bytes from the exchange, or from one member once the exchange has stalled.
    async fn next(&mut self) -> Result<Bytes, SourceError> {
        if let Some(pieces) = self.pieces.clone() {
            if let Some(bytes) = pieces.next(self.offset).await {
                return Ok(bytes);
            }
            let digest = &self.digest;
            let offset = self.offset;
            tracing::info!(%digest, offset, "the piece exchange stalled; downloading the rest of the blob from one member");
            self.attempts.progressed(self.now());
        }
        let stalled = self.pieces.take();
        if self.progress.is_none() && self.size >= EXCHANGED_BYTES_MIN {
            self.progress =
                Some(self.downloader.direct.begin(&self.repository, &self.digest, self.size, self.offset));
        }
        let begun = self.now();
        let bytes = self.receive().await.map_err(|error| {
            self.downloader.note_failure(&self.repository, &self.sender, begun, &self.attempts);
            unavailable(&self.sender, &error)
        })?;
        // Discard the pieces only after the sender has delivered bytes. If the sender is gone, the pull may fail, and a
        // retry of the pull needs the pieces.
        if let Some(pieces) = &stalled {
            pieces.discard();
        }
        Ok(bytes)
    }

    /// The next bytes from the current member.
    async fn receive(&mut self) -> Result<Bytes, PeerError> {
        let peers = &self.downloader.peers;
        let limit = self.attempts.limit();
        let body = match &mut self.body {
            Some(body) => body,
            None => {
                let request = calls::ReadBlob::request(&self.repository, &self.digest, limit);
                let sending = peers.client.send(&self.sender.node, request.starting_at(self.offset));
                let response = self.downloader.ask(&self.sender, &self.repository, sending).await?;
                let expected = if self.offset > 0 { StatusCode::PARTIAL_CONTENT } else { StatusCode::OK };
                if response.status() != expected {
                    return Err(PeerError::Status(response.status()));
                }
                self.body.insert(ResumedBody::new(response, self.offset, self.size)?)
            }
        };
        let bytes = body.next(&*peers.runtime.clock, limit).await?.ok_or(DownloadError::Incomplete)?;
        peers.received(&self.sender, bytes.len() as u64);
        if let Some(progress) = &self.progress {
            progress.advance(label(&peers.member(&self.sender.node)), bytes.len() as u64);
        }
        if let Some(arrived) = &self.arrived {
            arrived.fetch_add(bytes.len() as u64, Ordering::Relaxed);
        }
        Ok(bytes)
    }

    fn now(&self) -> Duration {
        self.downloader.peers.runtime.clock.monotonic()
    }
}
