//! Torrent files, and a tracker with simulated time.

use std::time::Duration;

use proptest::prelude::*;

use super::*;

const NOW: Duration = Duration::from_secs(1000);

fn group() -> Group {
    Group { info_hash: [b'h'; 20], private: None }
}

fn announce(tracker: &mut Tracker, peer: char, more: &str, now: Duration) -> String {
    let hash = "h".repeat(20);
    let id = peer.to_string().repeat(20);
    let query = format!("info_hash={hash}&peer_id={id}&port=258&uploaded=0&downloaded=0&{more}");
    let read = Announce::read(&query).unwrap();
    let answer = tracker.announce(&group(), "1.2.3.4".parse().unwrap(), &read, now);
    answer.iter().map(|byte| char::from(*byte)).collect()
}

#[test]
fn torrents_are_encoded_with_sorted_names_and_whole_pieces() {
    let content = vec![7; 600_000];
    let mut hasher = PieceHasher::new(content.len() as u64);
    content.chunks(999).for_each(|piece| hasher.update(piece));
    let pieces = hasher.finish();
    assert_eq!(pieces.len(), 3 * HASH_BYTES);
    assert_eq!(pieces[..20], *digest(&SHA1, &content[..256 << 10]).as_ref());
    assert_eq!(pieces[40..], *digest(&SHA1, &content[512 << 10..]).as_ref());
    let torrent = Torrent {
        name: "a".to_owned(),
        content: Content::File(600_000),
        pieces: vec![b'p'; 20],
        private: true,
    };
    let info =
        "d6:lengthi600000e4:name1:a12:piece lengthi262144e6:pieces20:pppppppppppppppppppp7:privatei1ee";
    let expected = format!("d8:announce3:t/a4:info{info}8:url-listl3:s/bee");
    assert_eq!(String::from_utf8(torrent.encode("t/a", "s/b")).unwrap(), expected);
    assert_eq!(torrent.info_hash(), *digest(&SHA1, info.as_bytes()).as_ref());
    assert_eq!((piece_bytes(0), piece_bytes(1 << 30), piece_bytes(1 << 40)), (256 << 10, 1 << 20, 16 << 20));
}

#[test]
fn clients_are_told_about_each_other_until_they_stop() {
    let mut tracker = Tracker::default();
    let alone = announce(&mut tracker, 'a', "left=5&event=started&compact=1", NOW);
    assert!(alone.contains("8:completei0e10:incompletei1e"), "{alone}");
    assert!(alone.contains("5:peers0:"), "{alone}");
    let second = announce(&mut tracker, 'b', "left=0&event=started&compact=1", NOW);
    assert!(second.contains("5:peers6:\u{1}\u{2}\u{3}\u{4}\u{1}\u{2}"), "{second}");
    let listed = announce(&mut tracker, 'a', "left=5&compact=0", NOW);
    assert!(listed.contains(&format!("5:peersld2:ip7:1.2.3.47:peer id20:{}4:porti258eee", "b".repeat(20))));
    announce(&mut tracker, 'a', "left=0&event=completed", NOW);
    let counted = tracker.scrape(&[group()], NOW);
    let counted = String::from_utf8(counted).unwrap();
    assert!(counted.ends_with("d8:completei2e10:downloadedi1e10:incompletei0eeee"), "{counted}");
    announce(&mut tracker, 'a', "left=0&event=stopped", NOW);
    announce(&mut tracker, 'b', "left=0&event=stopped", NOW);
    assert_eq!((tracker.count, tracker.groups.len()), (0, 0));
}

#[test]
fn silent_clients_are_forgotten() {
    let mut tracker = Tracker::default();
    announce(&mut tracker, 'a', "left=0", NOW);
    let later = announce(&mut tracker, 'b', "left=1", NOW + Duration::from_secs(3601));
    assert!(later.contains("8:completei0e"), "{later}");
}

#[test]
fn clients_of_private_content_are_a_group_of_their_own() {
    let mut tracker = Tracker::default();
    announce(&mut tracker, 'a', "left=0", NOW);
    let private = Group { private: Some("secret/app".to_owned()), ..group() };
    assert!(tracker.scrape(&[private], NOW) == b"d5:filesdee");
}

#[test]
fn bad_requests_name_the_parameter() {
    let id = "x".repeat(20);
    for (query, expected) in [
        (String::new(), "port is missing"),
        (format!("port=0&info_hash={id}&peer_id={id}"), "port is invalid"),
        (format!("port=1&peer_id={id}"), "info_hash is missing"),
        (format!("port=1&info_hash=%41&peer_id={id}"), "info_hash is invalid"),
        (format!("port=1&info_hash={id}&peer_id={id}&event=stoped"), "event is invalid"),
    ] {
        assert_eq!(Announce::read(&query).unwrap_err().to_string(), expected, "{query}");
    }
    let binary = format!("port=1&info_hash={}&peer_id={id}", "%ff".repeat(20));
    assert_eq!(Announce::read(&binary).unwrap().info_hash, [0xff; 20]);
    assert!(info_hashes("").is_err());
}

proptest! {
    #[test]
    fn any_query_is_read_without_panic(query in ".{0,200}") {
        let _ = (Announce::read(&query), info_hashes(&query));
    }
}
