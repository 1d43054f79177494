//! Answers the requests of other nodes about uploads that began on this node. This node is the *holder* of such an
//! upload: it keeps the bytes, even if the client's later requests reach other nodes.

use std::io;
use std::time::Duration;

use dockless_runtime::{Clock, timeout};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::message::{self, UploadRequest, UploadResponse};
use super::{Connection, PIECE_BYTES_MAX, STALL_MAX, stalled};
use crate::blob::READ_BYTES_MAX;
use crate::blob_store::BlobStore;
use crate::error::StoreError;
use crate::upload::{UploadId, UploadWriter};

/// How long a client may pause while another node forwards its upload. The limit can be long, because that node closes
/// the connection when the client is gone.
const CLIENT_PAUSE_MAX: Duration = Duration::from_secs(3600);

/// Answers a request with the store `local`. Without a store, the upload is reported as unknown.
///
/// # Errors
/// The connection cannot be used any more.
pub async fn serve(
    local: Option<&dyn BlobStore>,
    clock: &dyn Clock,
    stream: &mut impl Connection,
    request: UploadRequest,
) -> io::Result<()> {
    let Some((local, id)) = local.zip(request.id()) else {
        return refuse(stream, StoreError::UploadUnknown).await;
    };
    match request {
        UploadRequest::Write { at, .. } => match local.append(&id, at).await {
            Ok(writer) => receive(writer, clock, stream).await,
            Err(error) => refuse(stream, error).await,
        },
        UploadRequest::Read { .. } => send(local, &id, clock, stream).await,
        UploadRequest::Cancel { .. } => match local.cancel(&id).await {
            Ok(()) => message::send(stream, &UploadResponse::Done).await,
            Err(error) => refuse(stream, error).await,
        },
    }
}

async fn refuse(stream: &mut impl Connection, error: StoreError) -> io::Result<()> {
    message::send(stream, &UploadResponse::UploadFailed(error.into())).await
}

/// Appends the bytes that another node forwards from its client. They arrive as length-prefixed pieces, and an empty
/// piece marks the end.
async fn receive(
    mut writer: Box<dyn UploadWriter>,
    clock: &dyn Clock,
    stream: &mut impl Connection,
) -> io::Result<()> {
    message::send(stream, &UploadResponse::Done).await?;
    loop {
        let length = timeout(clock, CLIENT_PAUSE_MAX, stream.read_u32_le()).await.map_err(stalled)?? as usize;
        if length > PIECE_BYTES_MAX {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "a piece of an upload is too long"));
        }
        if length == 0 {
            return match writer.close().await {
                Ok(size) => message::send(stream, &UploadResponse::Blob { size: Some(size) }).await,
                Err(error) => refuse(stream, error).await,
            };
        }
        let mut piece = vec![0; length];
        timeout(clock, STALL_MAX, stream.read_exact(&mut piece)).await.map_err(stalled)??;
        if let Err(error) = writer.write(piece.into()).await {
            refuse(stream, error).await?;
            return Err(io::Error::other("the upload cannot continue"));
        }
    }
}

/// Sends the bytes of an upload. The node that finishes the upload verifies them.
async fn send(
    local: &dyn BlobStore,
    id: &UploadId,
    clock: &dyn Clock,
    stream: &mut impl Connection,
) -> io::Result<()> {
    let size = local.upload(id).await.ok().map(|status| status.offset);
    message::send(stream, &UploadResponse::Blob { size }).await?;
    let mut sent = 0;
    let size = size.unwrap_or(0);
    while sent < size {
        let max = usize::try_from(size - sent).unwrap_or(usize::MAX).min(READ_BYTES_MAX);
        let piece = local.read_upload(id, sent, max).await.map_err(io::Error::other)?;
        if piece.is_empty() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        timeout(clock, STALL_MAX, stream.write_all(&piece)).await.map_err(stalled)??;
        sent += piece.len() as u64;
    }
    stream.flush().await
}
