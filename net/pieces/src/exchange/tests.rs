//! The decisions of a single node.

use super::send::{
    AHEAD_PIECES, DECLINED_MAX, DISPENSABLE_PASSED_OVER_MAX, GROUP_PIECES, IDLE_INBOUND_MAX, LAST_PIECES,
    LOW_LATENCY_UNCONFIRMED_MAX, PASSED_OVER_MAX,
};
use super::*;
use crate::Traffic;

fn status(lacks: &[usize], inbound: usize, next: usize) -> Status {
    let mut set = PieceSet::empty(8);
    lacks.iter().for_each(|piece| _ = set.insert(*piece));
    Status { lacks: set, inbound, next }
}

/// Records the status of a neighbour that asks for all pieces.
fn asks_all<P: Copy + Ord>(exchange: &mut Exchange<P>, neighbour: P, status: Status) {
    let all = PieceSet::full(status.lacks.length());
    assert!(exchange.on_status(neighbour, status) && exchange.on_request(neighbour, all));
}

#[test]
fn a_single_receiver_gets_the_pieces_in_order() {
    let mut exchange = Exchange::new(PieceSet::full(8), 1);
    asks_all(&mut exchange, 'a', status(&[2, 3, 5], 0, 2));
    assert_eq!((exchange.choose(), exchange.choose()), (Some(('a', 2)), Some(('a', 3))));
    assert_eq!(exchange.choose(), None, "two pieces at a time");
    exchange.confirmed('a', 2);
    assert_eq!((exchange.choose(), exchange.choose()), (Some(('a', 5)), None));
}

#[test]
fn a_paused_exchange_takes_no_pieces_until_it_goes_on() {
    let mut exchange = Exchange::new(PieceSet::empty(8), 1);
    exchange.on_status('s', status(&[], 0, 0));
    for (is_paused, asked) in [(true, 0), (false, 8)] {
        exchange.take_due('s');
        exchange.set_paused(is_paused);
        assert_eq!(exchange.take_due('s'), Due { status: true, asks: true, ..Due::default() });
        assert_eq!((exchange.asks('s').count(), exchange.begun('s', 0)), (asked, !is_paused));
    }
}

#[test]
fn the_pieces_of_a_source_do_not_count_as_progress() {
    let mut exchange = Exchange::new(PieceSet::empty(8), 1);
    let all = [0, 1, 2, 3, 4, 5, 6, 7];
    exchange.on_status('a', status(&all, 0, 0));
    assert_eq!((exchange.pieces_of_receivers(), exchange.is_offered()), (0, false));
    exchange.on_status('s', status(&[], 0, 0));
    assert_eq!((exchange.pieces_of_receivers(), exchange.is_offered()), (0, true));
    exchange.on_status('a', status(&all[2..], 1, 0));
    assert_eq!(exchange.pieces_of_receivers(), 2);
}

#[test]
fn senders_are_shared_while_another_neighbour_lacks_pieces() {
    let mut exchange = Exchange::new(PieceSet::empty(8), 1);
    let all: Vec<usize> = (0..8).collect();
    exchange.on_status('s', status(&[], 0, 0));
    assert_eq!(exchange.shared_senders(), []);
    exchange.on_status('a', status(&all, 0, 0));
    assert_eq!(exchange.shared_senders(), ['s']);
    exchange.on_status('a', status(&all[1..], 0, 1));
    assert_eq!(exchange.shared_senders(), ['a', 's']);
    exchange.arrived(0);
    assert_eq!(exchange.shared_senders(), ['s']);
    exchange.on_status('a', status(&[], 0, 0));
    assert_eq!(exchange.shared_senders(), []);
}

#[test]
fn every_piece_is_sent_once_before_any_is_repeated() {
    let mut exchange = Exchange::new(PieceSet::full(8), 1);
    let all: Vec<usize> = (0..8).collect();
    asks_all(&mut exchange, 'a', status(&all, 0, 0));
    asks_all(&mut exchange, 'b', status(&all, 0, 0));
    let mut sent = PieceSet::empty(8);
    for _ in 0..8 {
        let (to, piece) = exchange.choose().unwrap();
        assert!(sent.insert(piece), "{piece} is repeated");
        exchange.confirmed(to, piece);
        exchange.on_status(to, status(&all, 0, 0));
    }
    assert!(exchange.choose().is_some());
}

#[test]
fn the_beginning_of_the_blob_is_sent_first() {
    let pieces = 4 * GROUP_PIECES;
    let mut exchange = Exchange::new(PieceSet::full(pieces), 1);
    let lacks = PieceSet::full(pieces);
    asks_all(&mut exchange, 'a', Status { lacks: lacks.clone(), inbound: 0, next: 0 });
    asks_all(&mut exchange, 'b', Status { lacks, inbound: 0, next: 0 });
    let mut order = Vec::new();
    while let Some((to, piece)) = exchange.choose() {
        order.push(piece);
        exchange.confirmed(to, piece);
        if order.len() == GROUP_PIECES {
            break;
        }
    }
    assert!(order.iter().all(|piece| *piece < GROUP_PIECES) && !order.is_sorted(), "{order:?}");
}

#[test]
fn a_piece_on_its_way_is_not_sent_again() {
    let mut exchange = Exchange::new(PieceSet::full(8), 1);
    asks_all(&mut exchange, 'a', status(&[3], 0, 3));
    assert_eq!(exchange.choose(), Some(('a', 3)));
    exchange.on_status('a', status(&[3], 0, 3));
    assert_eq!(exchange.choose(), None, "the status was sent before the piece arrived");
    exchange.confirmed('a', 3);
    exchange.on_status('a', status(&[3], 0, 3));
    assert_eq!(exchange.choose(), Some(('a', 3)), "the piece was wrong");
}

#[test]
fn busy_neighbours_are_left_alone() {
    let mut exchange = Exchange::new(PieceSet::full(8), 1);
    asks_all(&mut exchange, 'a', status(&[1], INBOUND_MAX, 1));
    assert_eq!(exchange.choose(), None);
    assert!(!exchange.on_status('b', Status { lacks: PieceSet::full(9), inbound: 0, next: 0 }));
}

#[test]
fn a_piece_out_of_turn_is_sent_first() {
    let mut receiver = Exchange::<char>::new(PieceSet::empty(8), 1);
    assert_eq!(receiver.status().next, 0);
    assert!(receiver.want(5) && !receiver.want(5) && !receiver.want(8));
    assert_eq!(receiver.status().next, 5);
    let mut sender = Exchange::new(PieceSet::full(8), 1);
    asks_all(&mut sender, 'a', receiver.status());
    asks_all(&mut sender, 'b', Status { next: 0, ..receiver.status() });
    assert!(matches!(sender.choose(), Some(('a', 5) | ('b', 0))));
    receiver.arrived(5);
    assert_eq!(receiver.status().next, 0);
}

/// Which of these neighbours are asked for a piece.
fn asked(exchange: &Exchange<char>, piece: usize) -> String {
    ['s', 'a', 'b'].into_iter().filter(|neighbour| exchange.asks(*neighbour).contains(piece)).collect()
}

/// The neighbours that must learn what they are asked for.
fn asks_due(exchange: &mut Exchange<char>) -> String {
    let due: Vec<char> = exchange.due().collect();
    due.into_iter().filter(|neighbour| exchange.take_due(*neighbour).asks).collect()
}

/// The neighbours that must learn the status.
fn status_due(exchange: &mut Exchange<char>) -> String {
    let due: Vec<char> = exchange.due().collect();
    due.into_iter().filter(|neighbour| exchange.take_due(*neighbour).status).collect()
}

#[test]
fn all_neighbours_learn_of_a_piece_if_messages_are_quick() {
    let mut exchange = Exchange::new(PieceSet::empty(8), 1);
    for neighbour in ['a', 'b', 's'] {
        exchange.on_status(neighbour, status(&[], usize::from(neighbour < 's'), 0));
        exchange.on_request(neighbour, PieceSet::empty(8));
    }
    assert_eq!(status_due(&mut exchange), "abs", "they are new");
    assert!(exchange.begun('a', 3));
    assert_eq!(status_due(&mut exchange), "bs");
    exchange.arrived(3);
    assert_eq!(status_due(&mut exchange), "abs");
}

#[test]
fn only_neighbours_that_are_concerned_learn_of_a_piece_if_messages_are_slow() {
    let mut first = PieceSet::empty(8);
    (0..3).for_each(|piece| _ = first.insert(piece));
    let mut exchange = Exchange::new(first, 1);
    for (neighbour, lacks) in [('a', &[][..]), ('b', &[0, 1, 3]), ('s', &[]), ('t', &[]), ('u', &[0, 1, 3])] {
        asks_all(&mut exchange, neighbour, status(lacks, usize::from(neighbour < 's'), 0));
    }
    let sent = std::iter::from_fn(|| exchange.choose()).count();
    assert!(sent > LOW_LATENCY_UNCONFIRMED_MAX, "{sent}");
    for neighbour in ['a', 'b', 's', 't', 'u'] {
        exchange.on_request(neighbour, PieceSet::empty(8));
    }
    assert_eq!(status_due(&mut exchange), "abstu", "they are new");
    assert_eq!(asked(&exchange, 3), "a");
    assert!(exchange.begun('t', 3));
    assert_eq!(status_due(&mut exchange), "abu", "a could send it, and the others lack it");
    exchange.arrived(3);
    assert_eq!(status_due(&mut exchange), "t", "the others know that it was arriving");
    exchange.begun('a', 4);
    exchange.failed(4);
    assert_eq!(status_due(&mut exchange), "abstu");
    (3..8).for_each(|piece| exchange.arrived(piece));
    assert_eq!(status_due(&mut exchange), "abstu", "it is complete");
}

#[test]
fn one_neighbour_is_asked_for_each_piece() {
    let mut exchange = Exchange::new(PieceSet::empty(8), 1);
    assert_eq!(asked(&exchange, 0), "sab", "nobody is known to have it");
    exchange.on_status('a', status(&[0, 1, 2, 3, 4, 5, 6, 7], 0, 0));
    exchange.on_status('s', status(&[], 0, 0));
    exchange.on_status('b', status(&[0, 1, 2, 3, 4, 5, 6, 7], 0, 0));
    assert_eq!(asks_due(&mut exchange), "abs");
    assert_eq!((asked(&exchange, 0), asked(&exchange, 7)), ("s".to_owned(), "s".to_owned()));
    exchange.on_status('a', status(&[1, 2, 3, 4, 5, 6, 7], 1, 0));
    assert_eq!(asks_due(&mut exchange), "as");
    assert_eq!((asked(&exchange, 0), asked(&exchange, 7)), ("a".to_owned(), "s".to_owned()));
    exchange.leave('a');
    assert_eq!(asked(&exchange, 0), "s");
    assert!(exchange.want(0));
    assert_eq!((asked(&exchange, 0), asked(&exchange, 1)), ("sab".to_owned(), "s".to_owned()));
    exchange.ask_all();
    assert_eq!(asked(&exchange, 1), "sab");
    assert!(exchange.begun('s', 2));
    exchange.arrived(2);
    assert_eq!((asked(&exchange, 0), asked(&exchange, 1)), ("sab".to_owned(), "s".to_owned()));
}

#[test]
fn a_neighbour_that_has_sent_everything_is_asked_for_more() {
    let mut exchange = Exchange::new(PieceSet::empty(8), 1);
    exchange.on_status('a', status(&[0], 0, 0));
    exchange.on_status('b', status(&[1, 2, 3, 4, 5, 6, 7], 0, 0));
    assert_eq!((asked(&exchange, 0), asked(&exchange, 1)), ("b".to_owned(), "a".to_owned()));
    exchange.on_status('b', status(&[], 0, 0));
    for piece in (0..8).filter(|piece| asked(&exchange, *piece) == "b").collect::<Vec<_>>() {
        assert!(exchange.begun('b', piece));
        exchange.arrived(piece);
    }
    let left = exchange.status().lacks;
    let of_b = left.iter().filter(|piece| asked(&exchange, *piece) == "b").count();
    assert!(of_b == left.count().div_ceil(2) && of_b > 0, "{of_b} of {}", left.count());
}

#[test]
fn only_what_a_neighbour_asks_for_is_sent() {
    let mut exchange = Exchange::new(PieceSet::full(8), 1);
    let mut asks = PieceSet::empty(8);
    asks.insert(3);
    assert!(!exchange.on_request('a', asks.clone()), "its status is not known");
    exchange.on_status('a', status(&[2, 3, 5], 0, 2));
    assert!(exchange.on_request('a', asks) && !exchange.on_request('a', PieceSet::full(9)));
    assert_eq!((exchange.choose(), exchange.choose()), (Some(('a', 3)), None));
}

#[test]
fn a_neighbour_that_claims_to_be_idle_gets_few_more_pieces() {
    let pieces = 8 * AHEAD_PIECES;
    let mut half = PieceSet::empty(pieces);
    (0..pieces / 2).for_each(|piece| _ = half.insert(piece));
    for have in [PieceSet::full(pieces), half] {
        let mut exchange = Exchange::new(have, 1);
        let mut sent = BTreeMap::from([('a', 0), ('b', 0)]);
        for _ in 0..4 * AHEAD_PIECES {
            for (neighbour, inbound) in [('a', 0), ('b', 1)] {
                asks_all(
                    &mut exchange,
                    neighbour,
                    Status { lacks: PieceSet::full(pieces), inbound, next: 0 },
                );
            }
            let (to, piece) = exchange.choose().unwrap();
            exchange.confirmed(to, piece);
            *sent.entry(to).or_default() += 1;
        }
        assert!(sent[&'a'] - sent[&'b'] <= AHEAD_PIECES, "{sent:?}");
    }
}

#[test]
fn an_idle_neighbour_gets_pieces_that_it_asks_others_for() {
    let mut first = PieceSet::empty(8);
    (0..4).for_each(|piece| _ = first.insert(piece));
    let asks_nothing = |exchange: &mut Exchange<char>, inbound: usize| {
        exchange.on_status('a', status(&[0, 1, 2, 5], inbound, 0));
        exchange.on_request('a', PieceSet::empty(8));
    };
    let mut exchange = Exchange::new(first, 1);
    asks_nothing(&mut exchange, IDLE_INBOUND_MAX);
    assert_eq!(exchange.choose(), None, "it is busy");
    asks_nothing(&mut exchange, 0);
    for _ in 0..DECLINED_MAX {
        let (to, piece) = exchange.choose().unwrap();
        assert_eq!(exchange.choose(), None, "one at a time");
        exchange.declined(to);
        exchange.confirmed(to, piece);
    }
    assert_eq!(exchange.choose(), None, "it declined too many");
    let mut source = Exchange::new(PieceSet::full(8), 1);
    asks_nothing(&mut source, 0);
    assert_eq!(source.choose(), None);
}

#[test]
fn a_piece_comes_from_one_neighbour_at_a_time() {
    let mut exchange = Exchange::new(PieceSet::empty(8), 1);
    assert!(exchange.begun('a', 3) && !exchange.begun('b', 3) && !exchange.begun('b', 8));
    assert_eq!((exchange.status().inbound, exchange.status().lacks.contains(3)), (1, false));
    exchange.leave('a');
    assert!(exchange.status().lacks.contains(3) && exchange.begun('b', 3));
    exchange.failed(3);
    assert!(exchange.begun('a', 3));
    exchange.arrived(3);
    assert!(!exchange.begun('b', 3) && exchange.have().contains(3) && !exchange.is_complete());
}

/// A source of `pieces` with two neighbours that lack all of them, and whose clients wait for piece `next`.
fn source_of(pieces: usize, next: usize) -> Exchange<u8> {
    let mut source = Exchange::new(PieceSet::full(pieces), 1);
    for neighbour in 0..2 {
        asks_all(&mut source, neighbour, Status { lacks: PieceSet::full(pieces), inbound: 0, next });
    }
    source
}

#[test]
fn a_source_sends_awaited_blobs_then_replicas_then_repetitions() {
    let mut repeating = source_of(1, 0);
    repeating.choose().unwrap();
    let in_order = [source_of(2, 0), source_of(100, 0), source_of(1, 1), repeating];
    let urgencies = in_order.map(|mut source| source.propose().unwrap().urgency);
    assert!(urgencies.is_sorted_by(|one, other| one < other), "{urgencies:?}");
}

#[test]
fn a_member_that_has_just_received_a_blob_is_asked_instead_of_its_source() {
    let mut node = Exchange::new(PieceSet::empty(8), 1);
    node.add_relay(2);
    for neighbour in [1_u8, 2, 3] {
        node.on_status(neighbour, Status { lacks: PieceSet::empty(8), inbound: 0, next: 0 });
    }
    assert_eq!([1, 2, 3].map(|neighbour| node.asks(neighbour).count()), [0, 8, 0]);
}

/// The urgency of each of these blobs beside the others.
fn urgencies<P: Copy + Ord>(blobs: &mut [Exchange<P>], now: Duration) -> Vec<Option<Urgency>> {
    let mut traffic = Traffic::default();
    blobs.iter().for_each(|blob| blob.add_to(&mut traffic));
    blobs.iter_mut().map(|blob| blob.urgency(now, &traffic)).collect()
}

#[test]
fn a_source_spreads_the_first_copies_of_small_layers_evenly() {
    let mut layers = [(); 6].map(|()| source_of(1, 0));
    let mut sent = [0; 2];
    for layer in 0..layers.len() {
        urgencies(&mut layers, Duration::ZERO);
        sent[usize::from(layers[layer].choose().unwrap().0)] += 1;
        assert!(sent[0].max(sent[1]) <= layer / 2 + 1, "{sent:?}");
    }
}

#[test]
fn a_neighbour_that_needs_other_layers_gets_only_what_it_asks_for() {
    for (missing, inbound, is_idle) in [(LAST_PIECES - 1, 0, true), (LAST_PIECES, 0, false), (0, 2, false)] {
        let mut layers = [1, 2].map(|seed| Exchange::new(PieceSet::empty(8), seed));
        layers[0].arrived(0);
        layers[0].on_status('a', status(&[0], 0, 0));
        layers[0].on_request('a', PieceSet::empty(8));
        layers[1].on_status('a', status(&Vec::from_iter(0..missing), inbound, 0));
        assert_eq!(urgencies(&mut layers, Duration::ZERO)[0].is_some(), is_idle, "{missing}, {inbound}");
    }
}

#[test]
fn a_blob_that_is_passed_over_gets_its_turn_and_a_repetition_much_later() {
    for (is_repetition, limit) in [(false, PASSED_OVER_MAX), (true, DISPENSABLE_PASSED_OVER_MAX)] {
        let mut blobs = [source_of(1, 1), source_of(100, 0)];
        if is_repetition {
            blobs[0].choose().unwrap();
        }
        for (now, has_turn) in [(Duration::ZERO, false), (limit.mul_f64(0.9), false), (limit, true)] {
            // The other blob has just sent a piece.
            blobs[1] = source_of(100, 0);
            let urgencies = urgencies(&mut blobs, now);
            assert_eq!(urgencies[0].unwrap() < urgencies[1].unwrap(), has_turn, "{now:?} of {limit:?}");
        }
        blobs[0].choose().unwrap();
        let after = urgencies(&mut blobs, limit);
        assert!(after[0].is_none_or(|urgency| urgency > after[1].unwrap()), "it has had its turn");
    }
}

#[test]
fn a_late_piece_is_asked_of_one_other_neighbour_and_not_of_the_source() {
    let mut exchange = Exchange::new(PieceSet::empty(8), 1);
    exchange.on_status('s', status(&[], 0, 0));
    exchange.on_status('a', status(&[2, 3, 4, 5, 6, 7], 0, 0));
    exchange.on_status('b', status(&[1, 2, 3, 4, 5, 6, 7], 0, 0));
    let before = asked(&exchange, 0);
    exchange.reassign_requests(before.parse().unwrap());
    assert_eq!(
        [0, 1, 2].map(|piece| asked(&exchange, piece)),
        ["ab".replace(&before, ""), "a".into(), "s".into()]
    );
}
