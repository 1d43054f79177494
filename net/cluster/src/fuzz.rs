//! Entry points for fuzzing: one total function for each reader of bytes from peers, the disk or users.

use std::fmt::Debug;

use bytes::Bytes;
use futures_util::FutureExt as _;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::Token;
use crate::entry::{AppliedLog, decode_entry, encode_entry, from_json, to_json};
use crate::identity::Identity;
use crate::message::{Answer, Request, receive};
use crate::roster::Roster;

/// A function that takes any bytes and panics only when an invariant of ours is broken.
pub type Target = fn(&[u8]);

/// All targets with the names of their corpus folders.
pub const TARGETS: [(&str, Target); 4] =
    [("message", message), ("log", log), ("state", state), ("token", token)];

/// A message without its length. What is received can be sent again.
pub fn message(bytes: &[u8]) {
    fn check<T: Serialize + DeserializeOwned + Debug>(mut framed: &[u8]) {
        if let Some(Ok((header, _))) = receive::<T>(&mut framed).now_or_never() {
            from_json::<T>(&to_json(&header), "message").expect("what was written can be read");
        }
    }
    let framed = [&u32::try_from(bytes.len()).unwrap_or(u32::MAX).to_le_bytes(), bytes].concat();
    check::<Request>(&framed);
    check::<Answer>(&framed);
}

/// A record of the raft log. An entry survives being written again.
pub fn log(bytes: &[u8]) {
    let _ = crate::log::State::default().replay(bytes, &mut |_| {});
    if let Ok(entry) = decode_entry(&Bytes::copy_from_slice(bytes.get(1..).unwrap_or_default())) {
        assert_eq!(decode_entry(&encode_entry(&entry).into()), Ok(entry));
    }
}

/// The progress in the tables, the roster and the identity.
pub fn state(bytes: &[u8]) {
    let _ = from_json::<AppliedLog>(bytes, "progress").and_then(|progress| progress.membership());
    let _ = from_json::<Roster>(bytes, "roster");
    let _ = Identity::parse(bytes);
}

/// A token is printed so that it reads the same.
pub fn token(bytes: &[u8]) {
    if let Ok(token) = String::from_utf8_lossy(bytes).parse::<Token>() {
        assert_eq!(token.to_string().parse(), Ok(token));
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn every_target_survives_its_corpus_and_mutations_of_it() {
        dockless_corpus::replay(env!("CARGO_MANIFEST_DIR"), &super::TARGETS, dockless_corpus::TEXT);
    }
}
