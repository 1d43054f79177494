//! Entry points for fuzzing: what users type, what members send, and the files of a member.

use dockless_peers::wire::{
    BuildAnswer, Change, Changes, Ended, FetchRequest, HandedClaim, Heartbeat, HeartbeatReply, Names, Offer,
    Receipt, Roll, Rotation, Summary, VoteRequest, VoteResponse,
};
use dockless_peers::{FormerToken, parse_members};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::Token;
use crate::replication::Expiries;

/// A function that takes any bytes and panics only when an invariant of ours is broken.
pub type Target = fn(&[u8]);

/// All targets with the names of their corpus folders.
pub const TARGETS: [(&str, Target); 3] =
    [("swarm_token", token), ("swarm_message", message), ("swarm_state", state)];

/// A token keeps its secret when it is printed and read again.
fn token(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    if let Ok(Token { secret, .. }) = text.parse() {
        let token = Token::new(secret, Vec::new());
        assert_eq!(token.to_string().parse(), Ok(token));
    }
}

/// A verified change stays valid when it is passed on.
fn message(bytes: &[u8]) {
    let listed = round_trip::<Changes>(bytes).map(|page| page.changes);
    let offered = round_trip::<Offer>(bytes).map(|offer| offer.changes);
    for change in listed.into_iter().chain(offered).flatten().filter_map(Change::verified) {
        assert_eq!(Change::of(change.clone(), |_| [0; 64]).verified(), Some(change));
    }
    round_trip::<Receipt>(bytes);
    round_trip::<Heartbeat>(bytes);
    round_trip::<HeartbeatReply>(bytes);
    round_trip::<Names>(bytes);
    round_trip::<FetchRequest>(bytes);
    round_trip::<BuildAnswer>(bytes);
    round_trip::<Vec<HandedClaim>>(bytes);
    round_trip::<Summary>(bytes);
    round_trip::<VoteRequest>(bytes);
    round_trip::<VoteResponse>(bytes);
    round_trip::<Ended>(bytes);
    round_trip::<Roll>(bytes);
    round_trip::<Rotation>(bytes);
    round_trip::<crate::rotation::Note>(bytes);
}

fn state(bytes: &[u8]) {
    assert!(parse_members(bytes).iter().all(|member| !member.connected));
    round_trip::<Vec<FormerToken>>(bytes);
    round_trip::<Expiries>(bytes);
}

/// Parses JSON, and checks that the value can be written and read again.
fn round_trip<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    let value: T = serde_json::from_slice(bytes).ok()?;
    let written = serde_json::to_vec(&value).expect("what was read can be written");
    Some(serde_json::from_slice(&written).expect("what was written can be read"))
}

#[cfg(test)]
mod tests {
    #[test]
    fn every_target_survives_its_corpus_and_mutations_of_it() {
        dockless_corpus::replay(env!("CARGO_MANIFEST_DIR"), &super::TARGETS, dockless_corpus::TEXT);
    }
}
