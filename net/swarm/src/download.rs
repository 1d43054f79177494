//! Downloads a blob from other members. If one fails, another one continues at the same offset.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use dockless_http::{DownloadError, ResumedBody};
use dockless_meta::NodeId;
use dockless_oci::{Algorithm, Digest, RepositoryName};
use dockless_registry::{ArrivingFile, BlobStream, SourceBlob, SourceError, StreamedBlob};
use dockless_runtime::timeout;
use dockless_transport::{DIRECTORIES, Member};
use futures_util::StreamExt as _;
use futures_util::stream::{self, FuturesUnordered};
use http::{Method, StatusCode, header};
use hyper::body::Incoming;

use crate::client::{PeerError, request};
use crate::holders::ASKED_ALONE_FOR;
use crate::patience::{ANSWER_MAX, Patience};
use crate::pieces::{EXCHANGED_BYTES_MIN, PieceDownload};
use crate::swarm::Running;

/// How long only the member that offers a repository is asked for its blobs. It may be busy with many offers.
const SENDER_ALONE_FOR: Duration = Duration::from_secs(2);

/// The pause before all members are asked again, if none sends the rest.
const RETRIED_AFTER: Duration = Duration::from_millis(500);

/// The maximum number of remembered suspicions.
const SUSPECTS_MAX: usize = 10_000;

/// Members that sent wrong bytes of a blob. If several members sent parts of it, each is suspected. The next download
/// uses only one member, which shows who is responsible.
#[derive(Default)]
pub(crate) struct Suspects(Mutex<HashMap<(Digest, NodeId), u32>>);

impl Suspects {
    fn add(&self, digest: &Digest, nodes: &[NodeId]) {
        let weight = if nodes.len() == 1 { 100 } else { 1 };
        let mut suspects = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if suspects.len() >= SUSPECTS_MAX {
            suspects.clear();
        }
        for node in nodes {
            *suspects.entry((digest.clone(), *node)).or_default() += weight;
        }
    }

    fn weight(&self, digest: &Digest, node: &NodeId) -> u32 {
        let suspects = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        suspects.get(&(digest.clone(), *node)).copied().unwrap_or_default()
    }
}

/// A download of a blob from other members.
pub(crate) struct Download {
    running: Arc<Running>,
    repository: RepositoryName,
    digest: Digest,
    size: u64,
    offset: u64,
    sender: Member,
    /// The exchange of the blob. `None` if one member sends the blob or its remaining bytes.
    pieces: Option<Arc<PieceDownload>>,
    body: Option<ResumedBody<Incoming>>,
    /// Members that failed during this download, until all of them have.
    failed: Vec<NodeId>,
    patience: Patience,
    /// Members that sent bytes of it.
    senders: Arc<Mutex<Vec<NodeId>>>,
    /// Whether only one member may send the blob, to find out who sends wrong bytes.
    alone: bool,
}

impl Download {
    /// Finds a member that has the blob.
    pub(crate) async fn begin(
        running: Arc<Running>,
        repository: RepositoryName,
        digest: Digest,
    ) -> Result<Option<SourceBlob>, SourceError> {
        let mut patience = Patience::new(running.runtime.clock.monotonic());
        let held = find_patiently(&running, &repository, &digest, &mut patience).await?;
        let holder = held.as_ref().map(|(member, _)| member);
        let fetched = running.fetcher_for_all(&repository, &digest, holder).await;
        let Some((sender, size)) = fetched.or(held) else { return Ok(None) };
        let from = Running::label(&sender).into();
        let senders = Arc::new(Mutex::new(Vec::new()));
        let alone =
            running.connected().iter().any(|member| running.suspects.weight(&digest, &member.node) > 0);
        let verdict = {
            let (running, digest, senders) = (running.clone(), digest.clone(), senders.clone());
            let found = sender.node;
            move |genuine: bool| {
                if !genuine {
                    let mut senders = senders.lock().unwrap_or_else(PoisonError::into_inner);
                    if senders.is_empty() {
                        // The size that it stated was already wrong.
                        senders.push(found);
                    }
                    tracing::warn!(%digest, ?senders, "other members sent wrong bytes");
                    running.suspects.add(&digest, &senders);
                }
            }
        };
        let in_pieces = size >= EXCHANGED_BYTES_MIN && !alone && digest.algorithm() == Algorithm::Sha256;
        let pieces = if in_pieces {
            let begun = PieceDownload::begin(&running, &repository, &digest, size, &sender).await;
            begun
                .inspect_err(|error| tracing::warn!(%digest, %error, "a blob is not received in pieces"))
                .ok()
                .map(Arc::new)
        } else {
            None
        };
        let ahead = pieces.as_ref().map(|pieces| pieces.ahead());
        let arrived = pieces.as_ref().map(|pieces| pieces.arrived());
        let file = pieces.clone().map(|pieces| pieces as Arc<dyn ArrivingFile>);
        patience.progressed(running.runtime.clock.monotonic());
        let download = Self {
            running,
            repository,
            digest,
            size,
            offset: 0,
            sender,
            pieces,
            body: None,
            failed: Vec::new(),
            patience,
            senders,
            alone,
        };
        Ok(Some(SourceBlob::Streamed(StreamedBlob {
            size,
            from,
            bytes: download.into_stream(),
            arrived,
            ahead,
            file,
            verdict: Box::new(verdict),
        })))
    }

    /// Finds a member that sends the `rest` of a blob.
    pub(crate) async fn resume(
        running: Arc<Running>,
        repository: RepositoryName,
        digest: Digest,
        rest: Range<u64>,
    ) -> Result<Option<BlobStream>, SourceError> {
        // A suspected member must send the whole blob, so that wrong bytes can be attributed.
        if running.connected().iter().any(|member| running.suspects.weight(&digest, &member.node) > 0) {
            return Ok(None);
        }
        let patience = Patience::new(running.runtime.clock.monotonic());
        let found = find(&running, &repository, &digest, &[], &patience).await?;
        let Some((sender, size)) = found.filter(|(_, size)| *size == rest.end) else { return Ok(None) };
        let download = Self {
            running,
            repository,
            digest,
            size,
            offset: rest.start,
            sender,
            pieces: None,
            body: None,
            failed: Vec::new(),
            patience,
            senders: Arc::default(),
            alone: false,
        };
        Ok(Some(download.into_stream()))
    }

    fn into_stream(self) -> BlobStream {
        let bytes = stream::try_unfold(self, |mut download| async move {
            let next = download.next().await?;
            Ok(next.map(|bytes| (bytes, download)))
        });
        bytes.boxed()
    }

    async fn next(&mut self) -> Result<Option<Bytes>, SourceError> {
        while self.offset < self.size {
            if let Some(pieces) = self.pieces.clone() {
                if let Some(bytes) = pieces.next(self.offset).await {
                    self.took(&bytes);
                    return Ok(Some(bytes));
                }
                tracing::info!(digest = %self.digest, offset = self.offset, "one member sends the rest of a blob");
                pieces.discard();
                self.pieces = None;
                self.patience.progressed(self.running.runtime.clock.monotonic());
            }
            let clock = self.running.runtime.clock.clone();
            let begun = clock.monotonic();
            let why = match self.receive().await {
                Ok(bytes) => {
                    self.took(&bytes);
                    self.running.received(&self.sender, bytes.len() as u64);
                    return Ok(Some(bytes));
                }
                Err(why) => why,
            };
            let from = Running::label(&self.sender);
            tracing::info!(digest = %self.digest, %from, offset = self.offset, %why, "a member stopped sending a blob");
            self.body = None;
            self.failed.push(self.sender.node);
            self.patience.failed(self.sender.node, clock.monotonic().saturating_sub(begun));
            if self.alone {
                return Err(SourceError::Unavailable(format!("{from}: {why}")));
            }
            let exhausted =
                || SourceError::Unavailable(format!("{from}: {why}, and no other member sends the rest"));
            if !retries(&self.running, &self.repository, &mut self.patience) {
                return Err(exhausted());
            }
            let next = find(&self.running, &self.repository, &self.digest, &self.failed, &self.patience);
            // Members that do not answer are asked again, like those that lack it.
            let next = next.await.unwrap_or(None);
            match next {
                Some((sender, size)) if size == self.size => self.sender = sender,
                Some((sender, _)) => self.failed.push(sender.node),
                // The registry continues at the upstream registry.
                None if self.running.registry.is_mirrored(&self.repository) => return Err(exhausted()),
                None => {
                    clock.sleep(RETRIED_AFTER).await;
                    self.failed.clear();
                }
            }
        }
        Ok(None)
    }

    fn took(&mut self, bytes: &Bytes) {
        self.offset += bytes.len() as u64;
        self.patience.progressed(self.running.runtime.clock.monotonic());
    }

    /// The next bytes from the current member.
    async fn receive(&mut self) -> Result<Bytes, String> {
        let (clock, limit) = (self.running.runtime.clock.clone(), self.patience.limit());
        let body = match &mut self.body {
            Some(body) => body,
            None => {
                let mut request = request(Method::GET, &path(&self.repository, &self.digest), Bytes::new());
                request.headers_mut().extend(dockless_http::range_from(self.offset));
                let sent = self.running.client.send(&self.sender.node, request, limit).await;
                let response = sent.map_err(|error| error.to_string())?;
                let expected = if self.offset > 0 { StatusCode::PARTIAL_CONTENT } else { StatusCode::OK };
                if response.status() != expected {
                    return Err(format!("status {}", response.status()));
                }
                self.senders.lock().unwrap_or_else(PoisonError::into_inner).push(self.sender.node);
                let body = ResumedBody::new(response, self.offset, self.size);
                self.body.insert(body.map_err(|error| error.to_string())?)
            }
        };
        let next = body.next(&*clock, limit).await;
        next.and_then(|bytes| bytes.ok_or(DownloadError::Incomplete)).map_err(|error| format!("it {error}"))
    }
}

/// Whether another attempt may follow one that failed. A mirror does not wait for busy members, because its upstream
/// registry has the blob as well.
fn retries(running: &Running, repository: &RepositoryName, patience: &mut Patience) -> bool {
    let is_connected = |node: &NodeId| running.discovery.member(node).is_some_and(|member| member.connected);
    let waits = !running.registry.is_mirrored(repository);
    patience.retries(running.runtime.clock.monotonic(), |node| waits && is_connected(node))
}

/// Like [`find`], but asks again for a blob of a known manifest while members are too slow to answer. During a rollout the only
/// holder is also the busiest member, and most clients give up after a 503.
async fn find_patiently(
    running: &Arc<Running>,
    repository: &RepositoryName,
    digest: &Digest,
    patience: &mut Patience,
) -> Result<Option<(Member, u64)>, SourceError> {
    let clock = &running.runtime.clock;
    loop {
        let begun = clock.monotonic();
        let found = find(running, repository, digest, &[], patience).await;
        let was_late = clock.monotonic() >= begun + ANSWER_MAX;
        // The upstream registry of a mirror has the blob as well.
        let is_needed =
            || !running.registry.is_mirrored(repository) && running.stated(repository, digest).is_some();
        if matches!(found, Ok(Some(_)))
            || !was_late
            || !is_needed()
            || !retries(running, repository, patience)
        {
            return found;
        }
    }
}

fn path(repository: &RepositoryName, digest: &Digest) -> String {
    format!("/peer/v1/blobs/{digest}?repository={repository}")
}

/// Finds a member that has a blob, and returns it with the stated size. Prefers members that are suspected less, then those
/// in the zone of this node, and ignores those in `without`.
async fn find(
    running: &Arc<Running>,
    repository: &RepositoryName,
    digest: &Digest,
    without: &[NodeId],
    patience: &Patience,
) -> Result<Option<(Member, u64)>, SourceError> {
    let mut search = running.search(repository, running.stated(repository, digest).is_some());
    let (mut absent, mut failed) = (false, None);
    while let Some(mut members) = search.next().await {
        members.retain(|member| !without.contains(&member.node));
        match find_among(running, repository, digest, members, patience).await {
            Ok(None) => absent = true,
            Err(error) => failed = Some(error),
            found => return found,
        }
    }
    failed.filter(|_| !absent && !running.was_answered(repository)).map_or(Ok(None), Err)
}

/// The size of a blob on a member; `None` if it does not have it.
async fn size_on(
    running: &Running,
    member: &Member,
    repository: &RepositoryName,
    digest: &Digest,
    limit: Duration,
) -> Result<Option<u64>, PeerError> {
    let request = request(Method::HEAD, &path(repository, digest), Bytes::new());
    // In a rollout, each member asks all others about many layers at once, and cancels most requests. A connection
    // for each would fill the links with handshakes.
    let in_passing = if member.connected && member.protocol >= DIRECTORIES {
        Some(running.client.ask_in_passing(&member.node, request.clone(), limit).await)
    } else {
        None
    };
    let answer = match in_passing {
        // A member drops the streams for which its queue has no room.
        None | Some(Err(PeerError::Unreachable(_))) => running.client.ask(&member.node, request, limit).await,
        Some(answer) => answer,
    };
    match answer {
        Ok(Some((head, _))) if head.status() == StatusCode::OK => {
            let length = head.headers().get(header::CONTENT_LENGTH);
            Ok(length.and_then(|value| value.to_str().ok()).and_then(|text| text.parse().ok()))
        }
        Err(PeerError::Refused(status)) if !status.is_server_error() => Ok(None),
        other => other.map(|_| None),
    }
}

async fn find_among(
    running: &Arc<Running>,
    repository: &RepositoryName,
    digest: &Digest,
    mut members: Vec<Member>,
    patience: &Patience,
) -> Result<Option<(Member, u64)>, SourceError> {
    let weight = |member: &Member| (running.suspects.weight(digest, &member.node), !running.is_near(member));
    members.sort_by_key(weight);
    let clock = &running.runtime.clock;
    let ask = async |member: &Member| {
        let begun = clock.monotonic();
        let size = size_on(running, member, repository, digest, patience.limit()).await.map_err(|error| {
            patience.failed(member.node, clock.monotonic().saturating_sub(begun));
            format!("{}: {error}", Running::label(member))
        })?;
        Ok::<_, String>(size.map(|size| (member.clone(), size)))
    };
    // Smaller blobs are not exchanged, and come from the member that answers first.
    let is_exchanged =
        running.stated(repository, digest).is_some_and(|(_, size)| size >= EXCHANGED_BYTES_MIN);
    let (mut absent, mut failed) = (members.is_empty(), None);
    let senders = running.copies.senders(repository);
    for equals in members.chunk_by(|one, other| weight(one) == weight(other)) {
        // A member that offers the repository almost always has the blob, which spares the others a request.
        if let Some(sender) = equals.iter().find(|member| senders.contains(&member.node))
            && let Ok(Ok(Some(found))) = timeout(&*running.runtime.clock, SENDER_ALONE_FOR, ask(sender)).await
        {
            return Ok(Some(found));
        }
        let likeliest = running.likeliest(repository, equals).filter(|_| is_exchanged);
        let mut asking: FuturesUnordered<_> = likeliest.into_iter().map(ask).collect();
        // Its request goes on beside the others: during a rollout, its answer waits behind pieces.
        match timeout(&*running.runtime.clock, ASKED_ALONE_FOR, asking.next()).await {
            Ok(Some(Ok(None))) => absent = true,
            Ok(Some(Err(why))) => failed = Some(why),
            Ok(Some(Ok(found))) => return Ok(found),
            Ok(None) | Err(_) => {}
        }
        asking.extend(
            equals.iter().filter(|one| likeliest.is_none_or(|asked| asked.node != one.node)).map(ask),
        );
        while let Some(answer) = asking.next().await {
            match answer {
                Ok(None) => absent = true,
                Err(why) => failed = Some(why),
                Ok(found) => return Ok(found),
            }
        }
    }
    if failed.is_some() {
        running.lookup_failed(digest);
    }
    match failed {
        Some(why) if !absent => Err(SourceError::Unavailable(why)),
        _ => Ok(None),
    }
}
