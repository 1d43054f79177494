//! The link protocol NDNLPv2: fields that travel with a packet over one link, and fragmentation.

use std::collections::HashMap;
use std::hash::Hash;
use std::time::Duration;

use bytes::Bytes;

use super::PACKET_BYTES_MAX;
use super::interest::outer;
use super::tlv::{self, Malformed, Reader};

/// The type of an `LpPacket`.
pub const LP_PACKET: u32 = 100;
const FRAGMENT: u32 = 80;
const SEQUENCE: u32 = 81;
const FRAGMENT_INDEX: u32 = 82;
const FRAGMENT_COUNT: u32 = 83;
const PIT_TOKEN: u32 = 98;
const NACK: u32 = 800;
const NACK_REASON: u32 = 801;
const CACHE_POLICY: u32 = 820;
const CONGESTION_MARK: u32 = 832;
const ACK: u32 = 836;

/// The longest PIT token that the protocol allows.
const PIT_TOKEN_BYTES_MAX: usize = 32;

/// Bytes that the header of a fragment needs: types and lengths, sequence number, index, count, and a PIT token with
/// mark and Nack on the first.
const FRAGMENT_HEADER_BYTES: usize = 90;

/// The most fragments of a packet: one of 8800 bytes over the smallest MTU of IPv6, with room to spare.
const FRAGMENTS_MAX: u64 = 64;

/// Packets that are put together at a time. A peer that sends more of them mixed up loses the oldest.
const PARTIAL_PACKETS_MAX: usize = 256;

/// How long fragments wait for the others, as in NFD.
const REASSEMBLY_TIME: Duration = Duration::from_millis(500);

/// Why an Interest is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum NackReason {
    /// The link is full.
    Congestion,
    /// The Interest came back.
    Duplicate,
    /// Nobody has the content.
    NoRoute,
}

impl NackReason {
    fn from_number(number: u64) -> Self {
        match number {
            50 => Self::Congestion,
            100 => Self::Duplicate,
            // Unknown reasons count as the strongest one.
            _ => Self::NoRoute,
        }
    }

    fn number(self) -> u64 {
        match self {
            Self::Congestion => 50,
            Self::Duplicate => 100,
            Self::NoRoute => 150,
        }
    }
}

/// A packet with the fields that belong to one link.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LpPacket {
    /// Must be returned in the answer.
    pub pit_token: Bytes,
    /// Refuses the Interest in this packet.
    pub nack: Option<NackReason>,
    /// Whether a link on the way is congested.
    pub congested: bool,
    /// Whether caches must not keep the packet.
    pub no_cache: bool,
    /// An Interest or Data, or a part of one. Empty if the packet only keeps the link alive.
    pub payload: Bytes,
    /// Set if the payload is only a part.
    pub(super) part: Option<Part>,
}

/// Where a fragment belongs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Part {
    sequence: u64,
    index: u64,
    count: u64,
}

impl LpPacket {
    /// An Interest or Data without further fields.
    #[must_use]
    pub fn new(payload: Bytes) -> Self {
        Self { payload, ..Self::default() }
    }

    /// The answer to this packet: with its token.
    #[must_use]
    pub fn answer(&self, payload: Bytes) -> Self {
        Self { pit_token: self.pit_token.clone(), payload, ..Self::default() }
    }

    /// The refusal of the Interest in this packet.
    #[must_use]
    pub fn refusal(&self, reason: NackReason) -> Self {
        Self { nack: Some(reason), ..self.answer(self.payload.clone()) }
    }

    /// Reads a packet from a link. A bare Interest or Data counts as one without further fields.
    ///
    /// # Errors
    /// If it is none.
    pub fn decode(wire: &Bytes) -> Result<Self, Malformed> {
        if wire.first().is_some_and(|kind| u32::from(*kind) != LP_PACKET) {
            return Ok(Self::new(wire.clone()));
        }
        let mut packet = Self::default();
        let (mut sequence, mut index, mut count) = (None, 0, 1);
        let mut reader = Reader::new(outer(wire, LP_PACKET, "not a link packet")?);
        let mut last = 0;
        while let Some(field) = reader.read()? {
            // The fragment is the last field, though its type is the smallest.
            if last == FRAGMENT || (field.kind <= last && field.kind != FRAGMENT && field.kind != ACK) {
                return Err(Malformed("the fields of a link packet are not in order"));
            }
            last = field.kind;
            match field.kind {
                FRAGMENT => packet.payload = wire.slice_ref(field.value),
                SEQUENCE if field.value.len() == 8 => sequence = Some(field.number()?),
                FRAGMENT_INDEX => index = field.number()?,
                FRAGMENT_COUNT => count = field.number()?,
                PIT_TOKEN if (1..=PIT_TOKEN_BYTES_MAX).contains(&field.value.len()) => {
                    packet.pit_token = Bytes::copy_from_slice(field.value);
                }
                NACK => {
                    let reason = Reader::new(field.value).read()?.filter(|reason| reason.kind == NACK_REASON);
                    let reason = reason.map_or(Ok(0), |reason| reason.number())?;
                    packet.nack = Some(NackReason::from_number(reason));
                }
                CACHE_POLICY => packet.no_cache = true,
                CONGESTION_MARK => packet.congested = field.number()? > 0,
                // Fields that may be ignored.
                kind if (800..960).contains(&kind) && kind % 4 == 0 => {}
                _ => return Err(Malformed("a field of a link packet is unknown")),
            }
        }
        if count != 1 {
            let sequence = sequence.ok_or(Malformed("a fragment has no sequence number"))?;
            if index >= count || count > FRAGMENTS_MAX {
                return Err(Malformed("a fragment has an impossible index"));
            }
            packet.part = Some(Part { sequence, index, count });
        }
        Ok(packet)
    }

    /// Writes the packet, without a header if it needs none.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let mut fields = Vec::new();
        if let Some(part) = &self.part {
            tlv::put(&mut fields, SEQUENCE, &part.sequence.to_be_bytes());
            tlv::put_number(&mut fields, FRAGMENT_INDEX, part.index);
            tlv::put_number(&mut fields, FRAGMENT_COUNT, part.count);
        }
        if !self.pit_token.is_empty() {
            tlv::put(&mut fields, PIT_TOKEN, &self.pit_token);
        }
        if let Some(reason) = self.nack {
            let mut value = Vec::new();
            tlv::put_number(&mut value, NACK_REASON, reason.number());
            tlv::put(&mut fields, NACK, &value);
        }
        if self.congested {
            tlv::put_number(&mut fields, CONGESTION_MARK, 1);
        }
        if fields.is_empty() {
            out.extend_from_slice(&self.payload);
            return;
        }
        let mut fragment = Vec::with_capacity(4);
        tlv::put_header(&mut fragment, FRAGMENT, self.payload.len());
        tlv::put_header(out, LP_PACKET, fields.len() + fragment.len() + self.payload.len());
        out.extend_from_slice(&fields);
        out.extend_from_slice(&fragment);
        out.extend_from_slice(&self.payload);
    }

    /// Splits the packet if it needs more than `mtu` bytes. `sequence` is that of the link and is increased.
    #[must_use]
    pub fn split(self, mtu: usize, sequence: &mut u64) -> Vec<Self> {
        let room = mtu.saturating_sub(FRAGMENT_HEADER_BYTES).max(FRAGMENT_HEADER_BYTES);
        if self.payload.len() <= room {
            return vec![self];
        }
        let count = self.payload.len().div_ceil(room) as u64;
        let fragment = |index: u64| {
            let start = usize::try_from(index).unwrap_or(usize::MAX).saturating_mul(room);
            let payload = self.payload.slice(start..self.payload.len().min(start + room));
            let part = Some(Part { sequence: sequence.wrapping_add(index), index, count });
            // Only the first fragment has the other fields.
            if index == 0 {
                Self { payload, part, ..self.clone() }
            } else {
                Self { payload, part, ..Self::default() }
            }
        };
        let fragments = (0..count).map(fragment).collect();
        *sequence = sequence.wrapping_add(count);
        fragments
    }
}

/// Puts fragments together again, for the peers of one socket.
#[derive(Debug)]
pub struct Reassembler<Peer> {
    /// By peer and the sequence number of the first fragment.
    partial: HashMap<(Peer, u64), Partial>,
}

#[derive(Debug)]
struct Partial {
    since: Duration,
    parts: Vec<Option<LpPacket>>,
    missing: usize,
}

impl<Peer> Default for Reassembler<Peer> {
    fn default() -> Self {
        Self { partial: HashMap::new() }
    }
}

impl<Peer: Clone + Eq + Hash> Reassembler<Peer> {
    /// Takes a packet of `peer`; gives it back if it is whole, or was completed by this fragment.
    pub fn receive(&mut self, now: Duration, peer: &Peer, packet: LpPacket) -> Option<LpPacket> {
        let Some(part) = packet.part else { return Some(packet) };
        let key = (peer.clone(), part.sequence.wrapping_sub(part.index));
        if !self.partial.contains_key(&key) && self.partial.len() >= PARTIAL_PACKETS_MAX {
            self.make_room(now);
        }
        let (index, count) = (usize::try_from(part.index).ok()?, usize::try_from(part.count).ok()?);
        let partial = self.partial.entry(key.clone());
        let partial =
            partial.or_insert_with(|| Partial { since: now, parts: vec![None; count], missing: count });
        let place = partial.parts.get_mut(index).filter(|place| place.is_none())?;
        // The bytes are copied, because they may be a small part of a large buffer.
        *place = Some(LpPacket { payload: Bytes::copy_from_slice(&packet.payload), ..packet });
        partial.missing -= 1;
        if partial.missing > 0 {
            return None;
        }
        let parts: Vec<_> = self.partial.remove(&key)?.parts.into_iter().flatten().collect();
        let mut payload = Vec::with_capacity(parts.iter().map(|part| part.payload.len()).sum());
        parts.iter().for_each(|part| payload.extend_from_slice(&part.payload));
        let first = parts.into_iter().next()?;
        (payload.len() <= PACKET_BYTES_MAX).then(|| LpPacket { payload: payload.into(), part: None, ..first })
    }

    /// Drops what waited too long, or else the oldest.
    fn make_room(&mut self, now: Duration) {
        self.partial.retain(|_, partial| now.saturating_sub(partial.since) < REASSEMBLY_TIME);
        if self.partial.len() >= PARTIAL_PACKETS_MAX {
            let oldest = self.partial.iter().min_by_key(|(_, partial)| partial.since);
            if let Some(key) = oldest.map(|(key, _)| key.clone()) {
                self.partial.remove(&key);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wire(packet: &LpPacket) -> Bytes {
        let mut out = Vec::new();
        packet.encode(&mut out);
        out.into()
    }

    #[test]
    fn fields_survive_encoding() {
        let plain = LpPacket::new(Bytes::from_static(&[5, 0]));
        assert_eq!(&wire(&plain)[..], [5, 0]);
        let token = LpPacket { pit_token: Bytes::from_static(b"abcd"), ..plain.clone() };
        assert_eq!(&wire(&token)[..], b"\x64\x0A\x62\x04abcd\x50\x02\x05\x00");
        let refusal = LpPacket { congested: true, ..token.refusal(NackReason::NoRoute) };
        for packet in [plain, token, refusal] {
            assert_eq!(LpPacket::decode(&wire(&packet)).unwrap(), packet);
        }
    }

    #[test]
    fn fragments_are_put_together_in_any_order() {
        let payload: Vec<u8> = (0..8000u32).map(|at| (at % 251) as u8).collect();
        let packet = LpPacket {
            pit_token: Bytes::from_static(b"t"),
            congested: true,
            ..LpPacket::new(payload.into())
        };
        let mut sequence = u64::MAX - 2;
        let fragments = packet.clone().split(1400, &mut sequence);
        assert_eq!((fragments.len(), sequence), (7, 4));
        assert!(fragments.iter().all(|fragment| wire(fragment).len() <= 1400));
        let mut reassembler = Reassembler::default();
        let mut received = Vec::new();
        for fragment in fragments.iter().rev().chain(&fragments[..1]) {
            let fragment = LpPacket::decode(&wire(fragment)).unwrap();
            received.extend(reassembler.receive(Duration::ZERO, &"peer", fragment));
        }
        assert_eq!(received, [packet]);
    }

    #[test]
    fn memory_for_incomplete_packets_is_bounded() {
        let (mut reassembler, mut sequence) = (Reassembler::default(), 0);
        for now in 0..2000 {
            let packet = LpPacket::new(Bytes::from(vec![6; 3000]));
            let first = packet.split(1400, &mut sequence).swap_remove(0);
            assert_eq!(reassembler.receive(Duration::from_micros(now), &(), first), None);
        }
        assert_eq!(reassembler.partial.len(), PARTIAL_PACKETS_MAX);
    }
}
