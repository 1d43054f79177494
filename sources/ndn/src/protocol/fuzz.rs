//! Readers of foreign bytes, each as a function that panics if it breaks a promise.

use std::time::Duration;

use bytes::{Bytes, BytesMut};

use super::command::{self, Command};
use super::fetch::{FetchLimits, Fetcher};
use super::forwarder::{FaceTraits, Forwarder};
use super::link::{LpPacket, NackReason, Reassembler};
use super::{Data, Interest, Name, PACKET_BYTES_MAX, Verifier, tlv};

/// A function that takes any bytes, and panics only if it breaks a promise.
pub type Target = fn(&[u8]);

/// All targets by name.
pub const TARGETS: [(&str, Target); 7] = [
    ("name", name),
    ("packet", packet),
    ("stream", stream),
    ("datagrams", datagrams),
    ("segments", segments),
    ("forwarder", forwarder),
    ("certificate", certificate),
];

/// Names survive writing and reading.
fn name(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    if let Ok(name) = text.parse::<Name>() {
        assert_eq!(name.to_string().parse::<Name>().as_ref(), Ok(&name));
    }
}

fn packet(bytes: &[u8]) {
    let wire = Bytes::copy_from_slice(bytes);
    if let Ok(packet) = LpPacket::decode(&wire) {
        let _ = Reassembler::default().receive(Duration::ZERO, &(), packet);
    }
    if let Ok(interest) = Interest::decode(&wire) {
        let next = interest.forwarded([1; 4], interest.hop_limit.map(|limit| limit.saturating_sub(1)));
        let next = Interest::decode(&next);
        assert_eq!(next.map(|next| next.name), Ok(interest.name.clone()));
        let _ = Command::read(&interest.name);
    }
    if let Ok(data) = Data::decode(&wire) {
        let _ = (data.final_segment(), data.has_right_digest(), command::status(&data.content));
    }
}

/// A stream gives the same packets however it is cut.
fn stream(bytes: &[u8]) {
    let cut = |size: usize| {
        let (mut buffer, mut packets) = (BytesMut::new(), Vec::new());
        for chunk in bytes.chunks(size.max(1)) {
            buffer.extend_from_slice(chunk);
            while let Ok(Some(packet)) = tlv::next_packet(&mut buffer) {
                assert!(packet.len() <= PACKET_BYTES_MAX);
                packets.push(packet);
            }
        }
        packets
    };
    assert_eq!(cut(bytes.len()), cut(3));
}

/// Fragments of several peers never become a packet that is too long. Each comes after a byte for its peer.
fn datagrams(bytes: &[u8]) {
    let (mut reassembler, mut buffer) = (Reassembler::default(), BytesMut::from(bytes));
    let mut now = Duration::ZERO;
    while !buffer.is_empty() {
        let peer = buffer.split_to(1)[0] % 4;
        let Ok(Some(packet)) = tlv::next_packet(&mut buffer) else { break };
        let Ok(packet) = LpPacket::decode(&packet) else { continue };
        now += Duration::from_millis(1);
        if let Some(whole) = reassembler.receive(now, &peer, packet) {
            assert!(whole.payload.len() <= PACKET_BYTES_MAX);
        }
    }
}

/// Whatever arrives, a fetcher keeps to its window, and gives each segment once and in order. Each event has two bytes:
/// what happens, and to which segment.
fn segments(bytes: &[u8]) {
    let limits = FetchLimits { retries: 3, window: 8 };
    let (mut fetcher, mut now, mut read) = (Fetcher::new(limits), Duration::ZERO, 0);
    for event in bytes.chunks_exact(2) {
        let (kind, segment) = (event[0] % 8, u64::from(event[1]));
        let content = Bytes::copy_from_slice(&segment.to_be_bytes());
        let done = match kind {
            0 => fetcher.refuse(now, NackReason::Congestion),
            1 => fetcher.refuse(now, NackReason::Duplicate),
            2 => {
                now = fetcher.deadline().map_or(now, |deadline| deadline.max(now));
                fetcher.check(now)
            }
            3 => fetcher.receive(now, segment, content, None, true),
            _ => fetcher.receive(now, segment, content, Some(200), false),
        };
        if done.is_err() {
            return;
        }
        now += Duration::from_millis(u64::from(event[0]));
        let sent = std::iter::from_fn(|| fetcher.send(now)).take(limits.window + 1).count();
        assert!(sent <= limits.window);
        while let Some(content) = fetcher.read() {
            assert_eq!(content[..], u64::to_be_bytes(read));
            read += 1;
        }
    }
}

/// A forwarder between two faces survives any packets, each after a byte for its face.
fn forwarder(bytes: &[u8]) {
    let (mut forwarder, mut out, now) = (Forwarder::new(10_000, 1), Vec::new(), Duration::ZERO);
    for face in 0..2 {
        forwarder.add_face(face, FaceTraits { local: face == 0, registers: true });
    }
    forwarder.add_route(Name::default(), 1, 0, None);
    let mut buffer = BytesMut::from(bytes);
    while !buffer.is_empty() {
        let face = u64::from(buffer.split_to(1)[0] % 2);
        let Ok(Some(packet)) = tlv::next_packet(&mut buffer) else { break };
        if let Ok(packet) = LpPacket::decode(&packet) {
            forwarder.receive(now, face, &packet, &mut out);
        }
    }
    forwarder.expire(Duration::from_secs(100));
    assert!(forwarder.stored().1 <= 10_000);
}

fn certificate(bytes: &[u8]) {
    let _ = Verifier::new(bytes);
}

#[cfg(test)]
mod tests {
    /// Bytes that often break packet parsers: long lengths, integers, critical elements, empty names.
    const TOKENS: &[&[u8]] = &[
        &[253, 1, 0],
        &[255; 9],
        &[254, 0, 1, 0, 0],
        &[7, 0],
        &[0],
        &[5],
        &[6],
        &[100],
        &[0x24, 0],
        &[0x22, 1, 0],
        &[0x32, 1, 0],
    ];

    #[test]
    fn every_target_survives_its_corpus_and_mutations_of_it() {
        dockless_corpus::replay(env!("CARGO_MANIFEST_DIR"), &super::TARGETS, TOKENS);
    }
}
