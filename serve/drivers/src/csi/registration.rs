//! The kubelet's plugin registration, so that no sidecar is needed to announce the driver.
//!
//! The kubelet sends the path of the socket as `:authority`, for which the crate `h2` resets the stream. So this speaks
//! the few frames of HTTP/2 itself and never reads a header: of the two calls, only `GetInfo` has an empty message.

use std::io::{self, ErrorKind};
use std::path::Path;

use dockless_runtime::Runtime;
use prost::Message as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{UnixListener, UnixStream};

use super::CSI_DRIVER;
use super::messages::{Registration, RegistrationStatus};

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
/// The same bit acknowledges settings and pings.
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;

/// The default limit of a frame. A call is a few bytes, and the kubelet makes two on a connection, so the initial
/// window never runs out.
const FRAME_BYTES_MAX: usize = 16 << 10;
/// `:status: 200` and `content-type: application/grpc`, in HPACK.
const HEAD: &[u8] = b"\x88\x0f\x10\x10application/grpc";
/// `grpc-status: 0`, in HPACK.
const TRAILERS: &[u8] = b"\x00\x0bgrpc-status\x010";
/// The flag and the length before a message of gRPC.
const PREFIX_BYTES: usize = 5;

/// Tells the kubelet that connects to `listener` that the CSI driver listens at `endpoint`. Never returns.
pub async fn serve_registration(runtime: Runtime, listener: UnixListener, endpoint: &Path) {
    let info = Registration {
        kind: "CSIPlugin".to_owned(),
        name: CSI_DRIVER.to_owned(),
        endpoint: endpoint.display().to_string(),
        supported_versions: vec!["1.0.0".to_owned()],
    };
    let serve = |stream| {
        let info = info.encode_to_vec();
        // The kubelet reports a broken connection.
        async move { drop(answer(stream, &info).await) }
    };
    crate::accept(&runtime, listener, serve).await;
}

async fn answer(mut stream: UnixStream, info: &[u8]) -> io::Result<()> {
    stream.read_exact(&mut [0; b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".len()]).await?;
    stream.write_all(&frame(SETTINGS, 0, 0, &[])).await?;
    let mut request = Vec::new();
    loop {
        let (length_and_kind, flags) = (stream.read_u32().await?, stream.read_u8().await?);
        let (length, id) = ((length_and_kind >> 8) as usize, stream.read_u32().await?);
        if request.len() + length > FRAME_BYTES_MAX {
            return Err(ErrorKind::InvalidData.into());
        }
        let mut payload = vec![0; length];
        stream.read_exact(&mut payload).await?;
        let reply = match (length_and_kind as u8, flags & END_STREAM != 0) {
            (SETTINGS, false) => frame(SETTINGS, END_STREAM, 0, &[]),
            (PING, false) => frame(PING, END_STREAM, 0, &payload),
            (DATA, is_last) => {
                request.extend(payload);
                if !is_last {
                    continue;
                }
                response(id, &std::mem::take(&mut request), info)
            }
            _ => continue,
        };
        stream.write_all(&reply).await?;
    }
}

fn response(id: u32, request: &[u8], info: &[u8]) -> Vec<u8> {
    let message = match request.get(PREFIX_BYTES..).unwrap_or_default() {
        [] => info,
        status => {
            if let Ok(RegistrationStatus { registered: false, error }) = RegistrationStatus::decode(status) {
                tracing::error!(error, "the kubelet has refused the CSI driver");
            }
            &[]
        }
    };
    let body = [&[0], &(message.len() as u32).to_be_bytes()[..], message].concat();
    let trailers = frame(HEADERS, END_HEADERS | END_STREAM, id, TRAILERS);
    [frame(HEADERS, END_HEADERS, id, HEAD), frame(DATA, 0, id, &body), trailers].concat()
}

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    [&(payload.len() as u32).to_be_bytes()[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}
