//! BitTorrent: torrent files of blobs (BEP 3, 19), and a tracker (BEP 3, 7, 23, 48).

mod request;
#[cfg(test)]
mod tests;
mod tracker;

use aws_lc_rs::digest::{Context, SHA1_FOR_LEGACY_USE_ONLY as SHA1, digest};
use bt_bencode::Value;

pub use request::{Announce, Event, RequestError, info_hashes};
pub use tracker::{GROUP_PEERS_MAX, Group, Tracker, failure};

/// The length of a SHA-1 hash and of a peer id.
pub const HASH_BYTES: usize = 20;

/// The SHA-1 hash of an info dictionary, by which peers find each other.
pub type InfoHash = [u8; HASH_BYTES];

/// Pieces of a torrent, about: few enough for a small file, and enough to share them well.
const PIECES_WANTED: u64 = 1_500;

/// The bounds of a piece. Older clients refuse larger ones.
const PIECE_BYTES: (u64, u64) = (256 << 10, 16 << 20);

/// The size of the pieces for content of `size` bytes.
#[must_use]
pub fn piece_bytes(size: u64) -> u64 {
    (size / PIECES_WANTED).next_power_of_two().clamp(PIECE_BYTES.0, PIECE_BYTES.1)
}

/// Hashes content piece by piece.
pub struct PieceHasher {
    piece_bytes: u64,
    context: Context,
    filled: u64,
    pieces: Vec<u8>,
}

impl PieceHasher {
    /// Begins content of `size` bytes.
    #[must_use]
    pub fn new(size: u64) -> Self {
        Self { piece_bytes: piece_bytes(size), context: Context::new(&SHA1), filled: 0, pieces: Vec::new() }
    }

    /// Takes the next bytes.
    pub fn update(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let room = usize::try_from(self.piece_bytes - self.filled).unwrap_or(usize::MAX);
            let (now, later) = bytes.split_at(room.min(bytes.len()));
            self.context.update(now);
            self.filled += now.len() as u64;
            if self.filled == self.piece_bytes {
                self.end_piece();
            }
            bytes = later;
        }
    }

    fn end_piece(&mut self) {
        let context = std::mem::replace(&mut self.context, Context::new(&SHA1));
        self.pieces.extend_from_slice(context.finish().as_ref());
        self.filled = 0;
    }

    /// The hashes of all pieces.
    #[must_use]
    pub fn finish(mut self) -> Vec<u8> {
        if self.filled > 0 {
            self.end_piece();
        }
        self.pieces
    }
}

/// What a torrent has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Content {
    /// One file with so many bytes.
    File(u64),
    /// A directory of files: their paths and sizes.
    Directory(Vec<(Vec<String>, u64)>),
}

/// A torrent. The same content always gives the same info hash.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Torrent {
    /// The name of the file or directory.
    pub name: String,
    /// The files.
    pub content: Content,
    /// The hashes of the pieces.
    pub pieces: Vec<u8>,
    /// Whether peers are found only through the tracker (BEP 27).
    pub private: bool,
}

impl Torrent {
    fn info(&self) -> Value {
        let mut members = vec![
            ("name", Value::from(self.name.as_str())),
            ("pieces", Value::ByteStr(self.pieces.clone().into())),
        ];
        let size = match &self.content {
            Content::File(size) => {
                members.push(("length", Value::from(*size)));
                *size
            }
            Content::Directory(files) => {
                let file = |(path, size): &(Vec<String>, u64)| {
                    let path = path.iter().map(|part| Value::from(part.as_str())).collect();
                    dictionary([("length", Value::from(*size)), ("path", Value::List(path))])
                };
                members.push(("files", Value::List(files.iter().map(file).collect())));
                files.iter().map(|(_, size)| size).sum()
            }
        };
        members.push(("piece length", Value::from(piece_bytes(size))));
        if self.private {
            members.push(("private", Value::from(1)));
        }
        dictionary(members)
    }

    /// The hash by which peers find each other.
    #[must_use]
    pub fn info_hash(&self) -> InfoHash {
        let mut hash = [0; HASH_BYTES];
        hash.copy_from_slice(digest(&SHA1, &bencode(&self.info())).as_ref());
        hash
    }

    /// The torrent file, with the addresses of the tracker and of the content over HTTP.
    #[must_use]
    pub fn encode(&self, announce: &str, seed: &str) -> Vec<u8> {
        let members = [
            ("announce", Value::from(announce)),
            ("info", self.info()),
            ("url-list", Value::List(vec![Value::from(seed)])),
        ];
        bencode(&dictionary(members))
    }
}

fn dictionary<'a>(members: impl IntoIterator<Item = (&'a str, Value)>) -> Value {
    Value::Dict(members.into_iter().map(|(name, value)| (name.into(), value)).collect())
}

fn bencode(value: &Value) -> Vec<u8> {
    bt_bencode::to_vec(value).expect("every value can be encoded")
}
