//! The messages between client and server. They are in the byte order of the machine, as the requests in them are.

use bytes::{Buf as _, BufMut as _, Bytes};
use dockless_fuse::{Errno, Request};

/// The first field of a message. It also differs between byte orders.
const VERSION: u32 = 1;
/// The status of [`Reply::NoSession`]. Error numbers are positive.
const NO_SESSION: i32 = -1;

/// The longest message or reply: a write of 1 MiB and its headers.
pub(crate) const BYTES_MAX: usize = (1 << 20) + 8192;

/// Identifies one mount on one host.
pub(crate) type ClientId = u64;

#[derive(Clone, Debug)]
pub(crate) enum Message {
    /// A request of the kernel. With `retry`, an earlier attempt may have reached a server.
    Request { client: ClientId, retry: bool, request: Request },
    /// Opens a session. No request with an id above `watermark` was sent before.
    Hello { client: ClientId, watermark: u64 },
    /// Keeps a session alive.
    Ping { client: ClientId, watermark: u64 },
    /// The deleted files that the client's kernel has forgotten. The reply has those that it may still know.
    Forgotten { client: ClientId, ids: Vec<u64> },
    /// Ends a session.
    Goodbye { client: ClientId },
    /// From the server's own node: lets sessions age. With `stop`, a server without sessions ends.
    Tick { stop: bool },
    /// From the server's own node: ends the server, whatever sessions it has.
    Abort,
}

impl Message {
    pub(crate) fn encode(&self) -> Bytes {
        let (kind, client, number) = match *self {
            Self::Request { client, retry, ref request } => (u8::from(retry), client, request.id),
            Self::Hello { client, watermark } => (2, client, watermark),
            Self::Ping { client, watermark } => (3, client, watermark),
            Self::Goodbye { client } => (4, client, 0),
            Self::Tick { stop } => (5, 0, stop.into()),
            Self::Abort => (6, 0, 0),
            Self::Forgotten { client, .. } => (7, client, 0),
        };
        let mut bytes = Vec::with_capacity(64);
        bytes.put_u32_ne(VERSION);
        bytes.put_u8(kind);
        bytes.put_u64_ne(client);
        bytes.put_u64_ne(number);
        if let Self::Request { request, .. } = self {
            bytes.put_u64_ne(request.inode);
            for field in [request.operation, request.uid, request.gid] {
                bytes.put_u32_ne(field);
            }
            bytes.put_slice(&request.body);
        }
        if let Self::Forgotten { ids, .. } = self {
            bytes.extend(encode_ids(ids));
        }
        bytes.into()
    }

    pub(crate) fn decode(mut bytes: Bytes) -> Option<Self> {
        if bytes.len() < 21 || bytes.get_u32_ne() != VERSION {
            return None;
        }
        let (kind, client, number) = (bytes.get_u8(), bytes.get_u64_ne(), bytes.get_u64_ne());
        Some(match kind {
            0 | 1 if bytes.len() >= 20 => {
                let (inode, operation) = (bytes.get_u64_ne(), bytes.get_u32_ne());
                let (uid, gid) = (bytes.get_u32_ne(), bytes.get_u32_ne());
                let request = Request { id: number, operation, inode, uid, gid, body: bytes };
                Self::Request { client, retry: kind == 1, request }
            }
            2 => Self::Hello { client, watermark: number },
            3 => Self::Ping { client, watermark: number },
            4 => Self::Goodbye { client },
            5 => Self::Tick { stop: number != 0 },
            6 => Self::Abort,
            7 => Self::Forgotten { client, ids: decode_ids(&bytes) },
            _ => return None,
        })
    }

    /// Whether the message is a request, which may wait for the disk. The others are answered at once.
    pub(crate) fn is_request(bytes: &[u8]) -> bool {
        matches!(bytes.get(4), Some(0 | 1))
    }
}

pub(crate) fn encode_ids(ids: &[u64]) -> Bytes {
    ids.iter().flat_map(|id| id.to_ne_bytes()).collect()
}

pub(crate) fn decode_ids(bytes: &[u8]) -> Vec<u64> {
    bytes.as_chunks().0.iter().copied().map(u64::from_ne_bytes).collect()
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Reply {
    /// The reply for the kernel.
    Done(Result<Bytes, Errno>),
    /// The server does not know the client, and did nothing.
    NoSession,
}

impl Reply {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let (status, body) = match self {
            Self::Done(Ok(body)) => (0, &body[..]),
            Self::Done(Err(error)) => (error.raw_os_error(), &[][..]),
            Self::NoSession => (NO_SESSION, &[][..]),
        };
        [&status.to_ne_bytes(), body].concat()
    }

    pub(crate) fn decode(mut bytes: Bytes) -> Option<Self> {
        match bytes.try_get_i32_ne().ok()? {
            0 => Some(Self::Done(Ok(bytes))),
            NO_SESSION => Some(Self::NoSession),
            // The kernel refuses higher numbers.
            number @ 1..512 => Some(Self::Done(Err(Errno::from_raw_os_error(number)))),
            _ => None,
        }
    }
}
