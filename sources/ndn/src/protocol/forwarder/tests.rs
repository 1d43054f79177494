//! The forwarder between programs that are simulated by packets.

use bytes::Bytes;

use super::*;
use crate::protocol::command::status;
use crate::protocol::{DataFields, InterestFields, Signer};

const LOCAL: FaceTraits = FaceTraits { local: true, registers: true };
const REMOTE: FaceTraits = FaceTraits { local: false, registers: false };

struct Net {
    forwarder: Forwarder,
    now: Duration,
    nonce: u32,
}

fn name(text: &str) -> Name {
    text.parse().unwrap()
}

fn data(text: &str, content: &[u8]) -> LpPacket {
    let fields = DataFields { freshness: Duration::from_secs(10), ..DataFields::default() };
    LpPacket::new(fields.encode(&name(text), content, &Signer::Null))
}

impl Net {
    /// Faces 1 and 2 are consumers, 3 and 4 have routes for `/p`, 3 being cheaper.
    fn new() -> Self {
        let mut forwarder = Forwarder::new(100_000, 5);
        (1..=4).for_each(|face| forwarder.add_face(face, LOCAL));
        for (face, cost) in [(4, 10), (3, 1)] {
            assert!(forwarder.add_route(name("/p"), face, cost, None));
        }
        Self { forwarder, now: Duration::from_secs(1), nonce: 0 }
    }

    fn send(&mut self, face: FaceId, packet: &LpPacket) -> Output {
        let mut out = Output::new();
        self.forwarder.receive(self.now, face, packet, &mut out);
        out
    }

    fn interest(&mut self, text: &str, fields: InterestFields) -> LpPacket {
        self.nonce += 1;
        LpPacket::new(InterestFields { nonce: self.nonce.to_be_bytes(), ..fields }.encode(&name(text)))
    }

    fn ask(&mut self, face: FaceId, text: &str) -> Output {
        let mut interest = self.interest(text, InterestFields::default());
        interest.pit_token = Bytes::from(vec![u8::try_from(face).unwrap(); 4]);
        self.send(face, &interest)
    }
}

fn faces(out: &Output) -> Vec<FaceId> {
    out.iter().map(|(face, _)| *face).collect()
}

#[test]
fn two_consumers_cost_one_request_and_a_third_is_served_from_the_store() {
    let mut net = Net::new();
    assert_eq!(faces(&net.ask(1, "/p/a")), [3]);
    assert!(faces(&net.ask(2, "/p/a")).is_empty());
    let answers = net.send(3, &data("/p/a", b"x"));
    assert_eq!(faces(&answers), [1, 2]);
    assert_eq!([&answers[0].1.pit_token[..], &answers[1].1.pit_token[..]], [[1; 4], [2; 4]]);
    let cached = net.ask(4, "/p/a");
    assert_eq!((faces(&cached), &cached[0].1.pit_token[..]), (vec![4], &[4; 4][..]));
    assert_eq!(Data::decode(&cached[0].1.payload).unwrap().content, &b"x"[..]);
    let counters = Counters { interests: 3, hits: 1, aggregated: 1, dropped: 0 };
    assert_eq!(net.forwarder.counters(), counters);
}

#[test]
fn a_refusal_sends_the_interest_to_the_next_hop_and_then_back() {
    let mut net = Net::new();
    let sent = net.ask(1, "/p/a");
    let next = net.send(3, &sent[0].1.refusal(NackReason::NoRoute));
    assert_eq!(faces(&next), [4]);
    let back = net.send(4, &next[0].1.refusal(NackReason::NoRoute));
    assert_eq!((faces(&back), back[0].1.nack), (vec![1], Some(NackReason::NoRoute)));
    assert_eq!(&back[0].1.pit_token[..], [1; 4]);
    assert_eq!(net.ask(1, "/q")[0].1.nack, Some(NackReason::NoRoute));
}

#[test]
fn a_lost_face_is_replaced_by_the_next_hop() {
    let mut net = Net::new();
    net.ask(1, "/p/a");
    let mut out = Output::new();
    net.forwarder.remove_face(net.now, 3, &mut out);
    assert_eq!(faces(&out), [4]);
    assert_eq!(faces(&net.send(4, &data("/p/a", b"x"))), [1]);
}

#[test]
fn a_silent_next_hop_is_asked_last_until_it_sends_something() {
    let mut net = Net::new();
    assert_eq!(faces(&net.ask(1, "/p/a/0")), [3]);
    net.now += Duration::from_secs(1);
    assert_eq!(faces(&net.ask(1, "/p/a/0")), [4]);
    net.send(4, &data("/p/a/0", b"x"));
    assert_eq!(faces(&net.ask(1, "/p/a/1")), [4]);
    assert_eq!(faces(&net.ask(1, "/p/b/0")), [4]);
    net.send(3, &LpPacket::default());
    assert_eq!(faces(&net.ask(1, "/p/c/0")), [3]);
    assert_eq!(faces(&net.ask(1, "/p/a/2")), [4], "it has delivered this object");
}

#[test]
fn a_repeated_interest_is_sent_again_and_a_returning_one_is_refused() {
    let mut net = Net::new();
    let first = net.ask(1, "/p/a");
    assert_eq!(net.ask(1, "/p/a").len(), 0, "too soon");
    net.now += Duration::from_millis(300);
    assert_eq!(net.ask(1, "/p/a").len(), 1);
    let looped = net.send(4, &first[0].1);
    assert_eq!(looped[0].1.nack, Some(NackReason::Duplicate));
    net.send(3, &data("/p/a", b"x"));
    net.now += Duration::from_secs(100);
}

#[test]
fn only_asked_data_is_kept_and_freshness_counts() {
    let mut net = Net::new();
    assert_eq!(net.send(3, &data("/p/a", b"x")).len(), 0);
    assert_eq!(net.forwarder.stored().0, 0);
    net.ask(1, "/p/a");
    assert_eq!(net.send(2, &data("/p/a", b"from another face")).len(), 0);
    net.send(3, &data("/p/a", b"x"));
    let fresh = InterestFields { must_be_fresh: true, can_be_prefix: true, ..InterestFields::default() };
    for (later, hit) in [(9, 1), (2, 3)] {
        net.now += Duration::from_secs(later);
        let interest = net.interest("/p", fresh);
        assert_eq!(faces(&net.send(1, &interest)), [hit]);
    }
}

#[test]
fn a_prefix_and_a_full_name_are_answered() {
    let mut net = Net::new();
    let packet = data("/p/a/b", b"x");
    let full = Data::decode(&packet.payload).unwrap().full_name().to_string();
    let longer = InterestFields { can_be_prefix: true, ..InterestFields::default() };
    let prefix = net.interest("/p/a", longer);
    net.send(1, &prefix);
    net.ask(2, &full);
    assert_eq!(faces(&net.send(3, &data("/p/a/b", b"other"))), [1]);
    net.now += Duration::from_secs(1);
    assert_eq!(faces(&net.send(3, &packet)), [2]);
    assert_eq!(faces(&net.ask(1, &full)), [1]);
}

#[test]
fn old_packets_make_room_for_new_ones() {
    let mut net = Net::new();
    for at in 0..200 {
        net.ask(1, &format!("/p/{at}"));
        net.send(3, &data(&format!("/p/{at}"), &[0; 1000]));
        net.ask(1, "/p/0");
    }
    assert!(net.forwarder.stored().1 <= 100_000);
    assert_eq!(faces(&net.ask(2, "/p/0")), [2], "it was used often");
    assert_eq!(faces(&net.ask(2, "/p/1")), [3]);
}

#[test]
fn programs_register_prefixes_if_they_may() {
    let mut net = Net::new();
    net.forwarder.add_face(5, REMOTE);
    let command = Command::register(name("/new"), Duration::from_secs(5));
    let mut register = |face, scope| {
        let fields = InterestFields::default();
        let interest = fields.encode_signed(&command.name(scope), 1, [0; 8], &Signer::Digest);
        let out = net.send(face, &LpPacket::new(interest));
        out.first().map(|(_, answer)| status(&Data::decode(&answer.payload).unwrap().content).unwrap().0)
    };
    assert_eq!(register(5, Scope::Local), None);
    assert_eq!(register(5, Scope::Neighbour), Some(403));
    assert_eq!(register(2, Scope::Local), Some(200));
    assert_eq!(faces(&net.ask(1, "/new/a")), [2]);
    net.now += Duration::from_secs(6);
    net.forwarder.expire(net.now);
    assert_eq!(net.ask(1, "/new/b")[0].1.nack, Some(NackReason::NoRoute));
}

#[test]
fn neighbours_see_the_routes() {
    let mut net = Net::new();
    net.forwarder.add_face(5, REMOTE);
    let fields = InterestFields { can_be_prefix: true, must_be_fresh: true, ..InterestFields::default() };
    let interest = net.interest("/localhop/nfd/rib/list", fields);
    let out = net.send(5, &interest);
    let data = Data::decode(&out[0].1.payload).unwrap();
    assert_eq!((out[0].0, data.final_segment(), data.name.len()), (5, Some(0), 6));
    assert_eq!(data.content.len(), 2 * (2 + 5 + 2 + 12));
}

#[test]
fn hop_limits_and_scopes_are_kept() {
    let mut net = Net::new();
    net.forwarder.add_face(5, REMOTE);
    net.forwarder.add_route(name("/far"), 5, 0, None);
    net.forwarder.add_route(name("/localhost/app"), 5, 0, None);
    assert_eq!(net.ask(1, "/localhost/app/a")[0].1.nack, Some(NackReason::NoRoute));
    assert_eq!(net.ask(5, "/localhost/app/a").len(), 0);
    let limited = |limit: u8| {
        let value = [&name("/far/a").to_element()[..], &[0x0A, 4, 9, 9, 9, limit, 0x22, 1, limit]].concat();
        LpPacket::new(crate::protocol::tlv::element(INTEREST, &value).into())
    };
    assert_eq!(net.send(1, &limited(0)).len(), 0);
    assert_eq!(net.send(1, &limited(1))[0].1.nack, Some(NackReason::NoRoute));
    let sent = net.send(1, &limited(2));
    assert_eq!((sent[0].0, Interest::decode(&sent[0].1.payload).unwrap().hop_limit), (5, Some(1)));
}
