//! Packets and signatures that `NDNts` made, and the format of the original "Docker Registry over NDN".

use std::time::Duration;

use bytes::Bytes;

use super::blob::{self, BlobName};
use super::command::{self, Command, Scope};
use super::signature::SigningKey;
use super::{Data, DataFields, Interest, InterestFields, Name, Signer, Verifier, tlv};

/// A line of the file of vectors.
fn vector(wanted: &str) -> &'static str {
    let lines = include_str!("tests/vectors.txt").lines().filter_map(|line| line.split_once(" = "));
    lines.into_iter().find(|(name, _)| *name == wanted).unwrap().1
}

fn bytes(name: &str) -> Bytes {
    hex::decode(vector(name)).unwrap().into()
}

fn name(text: &str) -> Name {
    text.parse().unwrap()
}

#[test]
fn names_are_read_from_uris_and_packets() {
    let all = name(vector("name.all.uri"));
    assert_eq!(all.to_element(), bytes("name.all"));
    assert_eq!(all.to_string().parse::<Name>().unwrap(), all);
    assert_eq!(name("/A/seg=255/v=1").to_string(), "/A/seg=255/v=1");
    let dots = name(vector("name.dots.uri"));
    let values: Vec<_> = dots.components().map(|component| component.value.to_vec()).collect();
    assert_eq!(values, [&b""[..], b".", b"....", b"~+%\xff"]);
    assert_eq!(dots.to_string(), "/.../..../......./~%2B%25%FF");
    for bad in ["", "docker", "/a//b", "/.", "/a/..", "/0=a", "/65536=a", "/sha256digest=00"] {
        assert!(bad.parse::<Name>().is_err(), "{bad}");
    }
}

#[test]
fn interests_are_read_with_all_fields() {
    let interest = Interest::decode(&bytes("interest.full")).unwrap();
    assert_eq!(interest.name, name("/A/B"));
    assert!(interest.can_be_prefix && interest.must_be_fresh);
    assert_eq!(interest.nonce, Some([0xA0, 0xA1, 0xA2, 0xA3]));
    assert_eq!((interest.lifetime, interest.hop_limit), (Duration::from_millis(300), Some(5)));
    let next = Interest::decode(&interest.forwarded([0; 4], Some(4))).unwrap();
    assert_eq!((next.hop_limit, next.nonce), (Some(4), interest.nonce));
    assert_eq!(next.wire.len(), interest.wire.len());
    for signed in ["interest.params", "interest.signed.digest"] {
        let right = bytes(signed);
        Interest::decode(&right).unwrap();
        let mut wrong = right.to_vec();
        *wrong.last_mut().unwrap() ^= 1;
        assert!(Interest::decode(&wrong.into()).is_err(), "{signed}");
    }
}

#[test]
fn a_missing_nonce_is_added() {
    let wire = tlv::element(5, &[&name("/A").to_element()[..], &[0x12, 0, 0x0C, 1, 9]].concat());
    let interest = Interest::decode(&wire.into()).unwrap();
    assert_eq!(interest.nonce, None);
    let next = Interest::decode(&interest.forwarded([1, 2, 3, 4], None)).unwrap();
    assert_eq!((next.nonce, next.lifetime), (Some([1, 2, 3, 4]), Duration::from_millis(9)));
    assert!(next.must_be_fresh);
}

#[test]
fn a_signed_interest_is_made_as_by_ndnts() {
    let signed =
        InterestFields::default().encode_signed(&name("/S"), 1_700_000_000_123, [7; 8], &Signer::Digest);
    let interest = Interest::decode(&signed).unwrap();
    assert_eq!(interest.name.len(), 2);
    let original = bytes("interest.signed.digest");
    assert_eq!(Interest::decode(&original).unwrap().name.len(), 2);
}

#[test]
fn data_has_the_right_digests() {
    let data = Data::decode(&bytes("data.digest")).unwrap();
    assert_eq!(data.freshness, Duration::from_secs(1));
    assert!(data.has_right_digest());
    assert_eq!(data.full_name(), name(vector("data.digest.fullname")));
    let again = DataFields { freshness: data.freshness, ..DataFields::default() };
    assert_eq!(again.encode(&data.name, &data.content, &Signer::Digest), bytes("data.digest"));
    let named =
        tlv::element(6, &[&data.full_name().to_element()[..], &[0x16, 3, 0x1B, 1, 0, 0x17, 0]].concat());
    assert!(Data::decode(&named.into()).is_err(), "a digest in the name of Data");
}

#[test]
fn signatures_are_made_and_verified() {
    let keys = ["ed25519.spki", "ecdsa.spki"].map(|key| Verifier::new(&bytes(key)).unwrap());
    for (right, signed) in ["data.ed25519", "data.ecdsa"].into_iter().enumerate() {
        let data = Data::decode(&bytes(signed)).unwrap();
        for (at, key) in keys.iter().enumerate() {
            assert_eq!(data.is_signed_by(key), at == right, "{signed}");
        }
        let mut changed = bytes(signed).to_vec();
        let content = changed.windows(2).position(|pair| pair == [0x15, 1]).unwrap();
        changed[content + 2] ^= 1;
        assert!(!Data::decode(&changed.into()).unwrap().is_signed_by(&keys[right]), "{signed}");
    }
    let data = Data::decode(&bytes("data.ed25519")).unwrap();
    let key = SigningKey::from_pkcs8(&bytes("ed25519.pkcs8"), name("/K/KEY/%01")).unwrap();
    assert_eq!(key.public_key().unwrap(), bytes("ed25519.spki"));
    let made = DataFields::default().encode(&data.name, &data.content, &Signer::Key(key));
    assert_eq!(made, bytes("data.ed25519"));
    assert!(Verifier::new(b"no key").is_err() && SigningKey::from_pkcs8(b"no key", Name::default()).is_err());
}

#[test]
fn a_certificate_gives_its_key() {
    let certificate = DataFields { content_type: 2, ..DataFields::default() }.encode(
        &name("/K/KEY/%01/self/v=1"),
        &bytes("ed25519.spki"),
        &Signer::Digest,
    );
    let key = Verifier::new(&certificate).unwrap();
    assert!(Data::decode(&bytes("data.ed25519")).unwrap().is_signed_by(&key));
}

#[test]
fn blobs_have_the_original_format() {
    let prefix = name("/example/docker");
    let blob = BlobName { repository: "img".to_owned(), sha256: [0xAB; 32] };
    let segment = blob.below(&prefix).with_number(50, 2);
    assert_eq!(BlobName::read(&prefix, &segment), Some((blob.clone(), 2)));
    let packet = blob::segment(&segment, &[1, 2, 3], 109 * 7777 + 3, 7777, &Signer::Null);
    let expected = [
        &b"\x06\x58\x07\x3C\x08\x07example\x08\x06docker\x08\x03img\x08\x20"[..],
        &[0xAB; 32],
        b"\x32\x01\x02\x14\x0C\x19\x04\x05\x26\x5C\x00\x1A\x04\x32\x02\x00\x6D\x15\x03\x01\x02\x03\x16\x03\x1B\x01\xC8\x17\x00",
    ];
    let data = Data::decode(&packet).unwrap();
    assert_eq!(data.final_segment(), Some(109));
    // The number of the last segment has one byte, as its shortest form.
    assert_eq!(packet.len() + 1, expected.concat().len());
    for other in ["/example/docker/img", "/example/img/a/seg=1", "/example/docker/img/abc/seg=0"] {
        assert_eq!(BlobName::read(&prefix, &name(other)), None, "{other}");
    }
    let long = blob.below(&prefix).with(50, &[0, 2]);
    assert_eq!(BlobName::read(&prefix, &long), None, "another encoding of the same number");
    assert_eq!([0, 1, 7777, 7778].map(|total| blob::segments(total, 7777)), [1, 1, 1, 2]);
}

#[test]
fn commands_are_read_as_other_programs_write_them() {
    let parameters = bytes("controlparameters");
    let theirs = name("/localhost/nfd/rib/register").with(8, &parameters).with(2, &[0; 32]);
    let (command, scope) = Command::read(&theirs).unwrap().unwrap();
    assert_eq!((command.prefix.clone(), scope), (name("/example"), Scope::Local));
    let ours = Command::register(name("/docker"), Duration::from_secs(1200));
    assert_eq!(Command::read(&ours.name(Scope::Neighbour)), Ok(Some((ours.clone(), Scope::Neighbour))));
    let answer = Data::decode(&ours.answer(&theirs, 403, "no")).unwrap();
    assert_eq!(command::status(&answer.content), Ok((403, "no".to_owned())));
    assert_eq!(Command::read(&name("/localhost/nfd/faces/list")), Ok(None));
}
