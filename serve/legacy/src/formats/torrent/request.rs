//! The queries of clients. Hashes and peer ids are bytes, not text.

use super::{HASH_BYTES, InfoHash};

/// Peers in one answer by default.
const WANTED_DEFAULT: usize = 50;

/// The most peers in one answer.
const WANTED_MAX: usize = 200;

/// The most hashes in one scrape. Clients ask for some dozen.
const HASHES_MAX: usize = 100;

/// What happened to a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// It began, or tells that it is still there.
    Present,
    /// It has everything now.
    Completed,
    /// It ends.
    Stopped,
}

/// A client tells that it takes part.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Announce {
    /// The torrent.
    pub info_hash: InfoHash,
    /// The client.
    pub peer_id: [u8; HASH_BYTES],
    /// Where it accepts connections.
    pub port: u16,
    /// Whether it has everything.
    pub is_complete: bool,
    /// What happened.
    pub event: Event,
    /// Whether the answer has addresses as bytes.
    pub compact: bool,
    /// Whether the answer leaves out the ids of peers.
    pub no_peer_id: bool,
    /// How many peers the client wants.
    pub wanted: usize,
}

/// A request that cannot be answered.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// A parameter is missing.
    #[error("{0} is missing")]
    Missing(&'static str),
    /// A parameter is malformed.
    #[error("{0} is invalid")]
    Invalid(&'static str),
}

impl Announce {
    /// Reads the query of an announce.
    pub fn read(query: &str) -> Result<Self, RequestError> {
        let text = |name: &str| value(query, name).and_then(|bytes| String::from_utf8(bytes).ok());
        let port = text("port").ok_or(RequestError::Missing("port"))?;
        let port = port.parse().ok().filter(|port| *port != 0).ok_or(RequestError::Invalid("port"))?;
        // A client that does not say how much it lacks counts as one that needs more.
        let left = text("left").map_or(Ok(1), |left| left.parse::<u64>());
        let event = match text("event").as_deref() {
            None | Some("" | "empty" | "started") => Event::Present,
            Some("completed") => Event::Completed,
            Some("stopped") => Event::Stopped,
            Some(_) => return Err(RequestError::Invalid("event")),
        };
        let wanted = match text("numwant").filter(|wanted| !wanted.is_empty()) {
            None => WANTED_DEFAULT,
            // Some clients send -1 for the default.
            Some(wanted) if wanted.starts_with('-') => WANTED_DEFAULT,
            Some(wanted) => wanted.parse().map_err(|_| RequestError::Invalid("numwant"))?,
        };
        Ok(Self {
            info_hash: hash(query, "info_hash")?,
            peer_id: hash(query, "peer_id")?,
            port,
            is_complete: left.map_err(|_| RequestError::Invalid("left"))? == 0,
            event,
            compact: text("compact").as_deref() != Some("0"),
            no_peer_id: text("no_peer_id").as_deref() == Some("1"),
            wanted: wanted.min(WANTED_MAX),
        })
    }
}

/// The torrents that a scrape asks for.
pub fn info_hashes(query: &str) -> Result<Vec<InfoHash>, RequestError> {
    let hashes = values(query, "info_hash").take(HASHES_MAX);
    let hashes = hashes.map(|bytes| bytes.try_into().map_err(|_| RequestError::Invalid("info_hash")));
    let hashes: Vec<InfoHash> = hashes.collect::<Result<_, _>>()?;
    if hashes.is_empty() { Err(RequestError::Missing("info_hash")) } else { Ok(hashes) }
}

fn hash(query: &str, name: &'static str) -> Result<[u8; HASH_BYTES], RequestError> {
    let bytes = value(query, name).ok_or(RequestError::Missing(name))?;
    bytes.try_into().map_err(|_| RequestError::Invalid(name))
}

fn value(query: &str, name: &str) -> Option<Vec<u8>> {
    values(query, name).next()
}

fn values<'a>(query: &'a str, name: &'a str) -> impl Iterator<Item = Vec<u8>> + 'a {
    let pairs = query.split('&').filter_map(|pair| pair.split_once('='));
    pairs
        .filter(move |(own, _)| *own == name)
        .map(|(_, value)| percent_encoding::percent_decode_str(value).collect())
}
