//! Accepts the connections of other nodes, and passes each request to the component that answers it.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use dockless_runtime::{Listener, timeout};
use dockless_store::shared_uploads::UploadRequest;
use dockless_transport::{PeerStream, Secret, SecureChannel};
use tokio::sync::Semaphore;

use crate::entry::from_json;
use crate::member::Member;
use crate::message::{self, Answer, Request};

/// The maximum number of incoming connections: enough for raft's connections and several hundred transfers.
const CONNECTIONS_MAX: usize = 1_024;

/// Accepts connections until the node leaves the cluster or stops.
pub(crate) async fn run(member: Arc<Member>, listener: Box<dyn Listener>) {
    let connections = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    loop {
        let Ok(permit) = connections.clone().acquire_owned().await else { return };
        let accepted = tokio::select! {
            () = member.stopping.requested() => return,
            accepted = listener.accept() => accepted,
        };
        let (socket, from) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                // Retry: with too many open files, for example, some may be closed in a moment.
                tracing::warn!(%error, "cannot accept a connection from another member; retrying");
                member.pause(Duration::from_millis(100)).await;
                continue;
            }
        };
        let member = member.clone();
        member.runtime.clone().spawn("cluster connection", async move {
            let _permit = permit;
            let stopping = member.stopping.clone();
            let served = serve(&member, socket, from);
            tokio::select! {
                () = stopping.requested() => {}
                served = served => match served {
                    Ok(()) => {}
                    Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {}
                    Err(error) => tracing::debug!(%error, "the connection of another node ended"),
                },
            }
        });
    }
}

async fn serve(member: &Member, socket: PeerStream, from: SocketAddr) -> io::Result<()> {
    let timed_out = |_| io::Error::new(io::ErrorKind::TimedOut, "the handshake took too long");
    let accepted =
        timeout(&*member.runtime.clock, SecureChannel::HANDSHAKE_MAX, member.keyring.accept(socket, from));
    // `None` means that the peer is a guest: it uses the cluster without being a member. The keyring has passed its
    // connection to the HTTP server.
    let Some(node) = accepted.await.map_err(timed_out)?? else { return Ok(()) };
    answer_all(member, &node.key, &node.secret, node.stream).await
}

/// Answers the requests of the node whose public key is `key`. Ends when the node closes the connection, or when the
/// cluster no longer accepts the `secret` that the node used in its handshake.
pub(crate) async fn answer_all(
    member: &Member,
    key: &str,
    secret: &Secret,
    mut stream: PeerStream,
) -> io::Result<()> {
    loop {
        let (header, parts) = message::receive_undecoded(&mut stream).await?;
        if !member.keyring.accepts(secret) {
            return Ok(());
        }
        // Both refusals end the connection, because further bytes may follow the request.
        let Ok(request) = from_json(&header, "message") else {
            return message::send(&mut stream, &Answer::Unsupported, &[]).await;
        };
        if !matches!(request, Request::Look { .. })
            && let Err(why) = member.peers.check_release(key)
        {
            return message::send(&mut stream, &Answer::refused(&why), &[]).await;
        }
        match request {
            Request::Read { digest, offset } => {
                member.responder.send_blob(&mut stream, &digest, offset).await?
            }
            Request::ReadUpload { id } => {
                member.copies.serve_upload(&mut stream, UploadRequest::Read { id }).await?
            }
            Request::WriteUpload { id, at } => {
                member.copies.serve_upload(&mut stream, UploadRequest::Write { id, at }).await?
            }
            Request::CancelUpload { id } => {
                member.copies.serve_upload(&mut stream, UploadRequest::Cancel { id }).await?
            }
            Request::LayerPart(request) => {
                let parts = Box::pin(member.copies.answer_layer_part(&request)).await;
                message::send(&mut stream, &Answer::Done, &parts).await?;
            }
            Request::Volumes(request) => {
                let answered = Box::pin(member.volume_raft.answer_volumes(request, parts)).await;
                let (answer, parts) = answered.unwrap_or_else(|error| (error.into(), Vec::new()));
                message::send(&mut stream, &answer, &parts).await?;
            }
            request => {
                let answer = member
                    .responder
                    .answer(key, &mut stream, request, parts)
                    .await
                    .unwrap_or_else(Answer::from);
                message::send(&mut stream, &answer, &[]).await?;
            }
        }
    }
}
