//! Tests of records: their frozen format, and arbitrary bytes.

use bytes::Bytes;
use dockless_oci::Reference;
use dockless_oci::digest::{Algorithm, Digest};
use dockless_oci::manifest::{ManifestFacts, ReferenceFact, ReferenceKind};
use dockless_oci::media_type::OCI_MANIFEST;
use proptest::prelude::*;

use super::{ENTRY_BYTES_MAX, RecordError, check_limits, decode, encode, v1};
use crate::account::{ACCOUNT_BYTES_MAX, AccountChange};
use crate::change::{Member, NameChange, NodeId, Stamp};
use crate::command::{Command, PutManifest, TagCondition};
use crate::conformance::sample::{
    delete, delete_tag, digest, link, manifest, mount, repository, set_tag, tag, unlink,
};
use crate::shared_blob::SharedChange;

/// A command with a value in each field.
fn full_put() -> PutManifest {
    let facts = ManifestFacts {
        references: vec![
            ReferenceFact {
                digest: Digest::of(Algorithm::Blake3, b"layer"),
                kind: ReferenceKind::Blob,
                size: 300,
                foreign: true,
            },
            ReferenceFact {
                digest: digest("child"),
                kind: ReferenceKind::Manifest,
                size: u64::MAX,
                foreign: false,
            },
        ],
        subject: Some(Digest::of(Algorithm::Sha512, b"subject")),
        artifact_type: Some("a/b".to_owned()),
        annotations: [("k".to_owned(), "v".to_owned()), ("l".to_owned(), String::new())].into(),
    };
    PutManifest {
        media_type: "m/t".to_owned(),
        bytes: Bytes::from_static(b"{\xff}"),
        facts,
        tags: vec![tag("v1"), tag("v2")],
        only_if: Some(TagCondition::MatchOneOf(vec![digest("before")])),
        immutable_tags: true,
        ..manifest("a/b", "one")
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Journals contain these bytes, so a change needs a new version of the record.
#[test]
fn the_format_of_records_has_not_changed() {
    // The records contain the SHA-256 digests of these texts.
    let x = digest("x");
    let one = digest("one");
    let x = x.hex();
    let one = one.hex();
    let golden = |command: Command, expected: String| {
        let written = encode(300, &command);
        assert_eq!(hex(&written), expected, "{command:?}");
        assert_eq!(
            decode(9, &written).map(|entry| (entry.index, entry.time_ms, entry.command)),
            Ok((9, 300, command))
        );
    };
    golden(delete_tag("a/b", "v1"), "0102ac0203612f62027631".to_owned());
    let delete_if = |only_if| Command::DeleteTag {
        repository: repository("a/b"),
        tag: tag("v1"),
        only_if: Some(only_if),
    };
    golden(delete_if(TagCondition::Exists), "010aac0203612f6202763103".to_owned());
    let matching = TagCondition::MatchOneOf(vec![digest("one")]);
    golden(delete_if(matching), format!("010aac0203612f620276310202{one}"));
    golden(delete("a/b", "one"), format!("0103ac0203612f6202{one}"));
    golden(Command::ExpectBlob { digest: digest("x") }, format!("0104ac0202{x}"));
    golden(link("a/b", "x"), format!("0105ac0203612f6202{x}e807"));
    golden(mount("c", "a/b", "x"), format!("0106ac02016303612f6202{x}"));
    golden(unlink("a/b", "x"), format!("0107ac0203612f6202{x}"));
    golden(Command::ForgetBlob { digest: digest("x") }, format!("0108ac0202{x}"));
    golden(set_tag("a/b", "v1", "one"), format!("0109ac0203612f6202763102{one}00"));
    let of_condition = |only_if, require_references| {
        Command::PutManifest(PutManifest { only_if, require_references, ..manifest("a/b", "one") })
    };
    let head = format!("0101ac0203612f6202{one}2a{}036f6e650000000000", hex(OCI_MANIFEST.as_bytes()));
    let two = vec![digest("x"), digest("one")];
    for (condition, require_references, end) in [
        (None, true, "0002".to_owned()),
        (Some(TagCondition::Absent), false, "0100".to_owned()),
        (Some(TagCondition::Exists), false, "0300".to_owned()),
        (Some(TagCondition::MatchOneOf(Vec::new())), false, "040000".to_owned()),
        (Some(TagCondition::MatchOneOf(two)), false, format!("040202{x}02{one}00")),
    ] {
        golden(of_condition(condition, require_references), format!("{head}{end}"));
    }
    golden(
        Command::PutManifest(manifest("a/b", "one")),
        format!(
            "0101ac0203612f6202{one}2a{}036f6e65000000000000",
            hex(b"application/vnd.oci.image.manifest.v1+json")
        ) + "00",
    );
    let put = full_put();
    let before = digest("before");
    golden(
        Command::PutManifest(put.clone()),
        [
            format!("0101ac0203612f6202{one}036d2f74037bff7d"),
            format!("0201{}02ac02", put.facts.references[0].digest.hex()),
            format!("02{}01ffffffffffffffffff01", put.facts.references[1].digest.hex()),
            format!("0103{}", put.facts.subject.as_ref().unwrap().hex()),
            "0103612f6202016b0176016c00".to_owned(),
            format!("0202763102763202 02{}01", before.hex()).replace(' ', ""),
        ]
        .concat(),
    );
}

#[test]
fn invalid_records_are_rejected() {
    let written = encode(300, &Command::PutManifest(full_put()));
    for length in 0..written.len() {
        assert!(decode(1, &written[..length]).is_err(), "{length} bytes of {}", written.len());
    }
    let mut longer = written;
    longer.push(0);
    assert_eq!(decode(1, &longer), Err(RecordError::Invalid("end")));
    assert_eq!(decode(1, &[99, 1]), Err(RecordError::Version(99)));
    assert_eq!(decode(1, &[v1::VERSION, 99, 0]), Err(RecordError::Invalid("kind")));
    let text =
        |name: &str| [&[1, 2, 0, u8::try_from(name.len()).unwrap()], name.as_bytes(), &[1, b'a']].concat();
    assert_eq!(decode(1, &text("a/b")).map(|entry| entry.command), Ok(delete_tag("a/b", "a")));
    assert_eq!(decode(1, &text("A")), Err(RecordError::Invalid("repository")));
    assert_eq!(decode(1, &[1, 4, 0, 4]), Err(RecordError::Invalid("digest algorithm")));
    // An integer must have its shortest encoding, and at most 64 bits.
    assert_eq!(decode(1, &[1, 4, 0x80, 0]), Err(RecordError::Invalid("integer")));
    let too_large = [&[1, 4][..], &[0xff; 9], &[2]].concat();
    assert_eq!(decode(1, &too_large), Err(RecordError::Invalid("integer")));
}

#[test]
fn the_size_of_a_record_is_limited() {
    let mut put = full_put();
    put.repository = repository(&"r".repeat(255));
    put.tags = vec![tag(&"t".repeat(128)); 1_000];
    put.only_if = Some(TagCondition::MatchOneOf(vec![Digest::of(Algorithm::Sha512, b"x"); 100]));
    put.facts.references = vec![
        ReferenceFact {
            digest: Digest::of(Algorithm::Sha512, b"x"),
            kind: ReferenceKind::Blob,
            size: u64::MAX,
            foreign: false,
        };
        1_000
    ];
    let bound = v1::size_bound(&put);
    let written = encode(u64::MAX, &Command::PutManifest(put.clone())).len();
    assert!(written <= bound && bound < written + 20_000, "{written} bytes, {bound} at most");
    let room = ENTRY_BYTES_MAX - bound + put.bytes.len();
    put.bytes = vec![b' '; room].into();
    assert_eq!(check_limits(&Command::PutManifest(put.clone())), Ok(()));
    put.bytes = vec![b' '; room + 1].into();
    assert!(check_limits(&Command::PutManifest(put)).is_err());
}

proptest! {
    #[test]
    fn any_bytes_are_a_record_or_an_error(mut bytes in prop::collection::vec(any::<u8>(), 0..200), kind in 0..11_u8) {
        if let [version, second, ..] = &mut bytes[..] {
            (*version, *second) = (v1::VERSION, kind);
        }
        if let Ok(entry) = decode(1, &bytes) {
            prop_assert_eq!(encode(entry.time_ms, &entry.command), bytes);
        }
    }
}

/// The commands of swarms, which have their own version.
#[test]
fn the_format_of_swarm_records_has_not_changed() {
    let node = NodeId([7; 32]);
    let node_hex = "07".repeat(32);
    let golden = |command: Command, expected: &str| {
        let written = encode(300, &command);
        assert_eq!(hex(&written), expected, "{command:?}");
        assert_eq!(decode(9, &written).map(|entry| entry.command), Ok(command));
    };
    let member = Some(Member { node, accounts: true });
    golden(Command::SetMember { member }, &format!("0201ac0201{node_hex}01"));
    golden(Command::SetMember { member: None }, "0201ac0200");
    golden(Command::ForgetDeletions { before_ms: 5 }, "0204ac0205");
    let x = digest("x");
    let change = |name, target, signature| NameChange {
        repository: repository("a"),
        name,
        target,
        stamp: Stamp { time_ms: 300, node },
        accounts: false,
        signature,
        last_target: None,
    };
    let changes = vec![
        change(Reference::Tag(tag("v1")), Some(x.clone()), Some([9; 64])),
        change(Reference::Digest(x.clone()), None, None),
    ];
    let x = x.hex();
    let signature = "09".repeat(64);
    let expected =
        format!("0202ac02020161000276310102{x}ac02{node_hex}0001{signature}01610102{x}00ac02{node_hex}0000");
    golden(Command::MergeChanges { changes }, &expected);
    let copied = encode(300, &Command::CopyManifest(full_put()));
    let pushed = encode(300, &Command::PutManifest(full_put()));
    assert_eq!((&copied[..2], &copied[2..]), (&[2, 3][..], &pushed[2..]));
    assert_eq!(decode(1, &copied).map(|entry| entry.command), Ok(Command::CopyManifest(full_put())));
}

/// The commands of garbage collection, which have their own version.
#[test]
fn the_format_of_gc_records_has_not_changed() {
    let x = digest("x");
    let remove = |kind| Command::RemoveUnused {
        repository: repository("a"),
        digest: digest("x"),
        kind,
        since_ms: 300,
    };
    let manifests = vec![(repository("a"), digest("x"))];
    for (command, expected) in [
        (remove(ReferenceKind::Blob), format!("0301ac02016102{}00ac02", x.hex())),
        (remove(ReferenceKind::Manifest), format!("0301ac02016102{}01ac02", x.hex())),
        (
            Command::DropCopy { repository: repository("a"), digest: digest("x") },
            format!("0303ac02016102{}", x.hex()),
        ),
        (
            Command::DropBlobCopy { repository: repository("a"), digest: digest("x") },
            format!("0501ac02016102{}", x.hex()),
        ),
        (Command::NotePulls { manifests }, format!("0302ac0201016102{}", x.hex())),
    ] {
        let written = encode(300, &command);
        assert_eq!(hex(&written), expected, "{command:?}");
        assert_eq!(decode(9, &written).map(|entry| entry.command), Ok(command));
    }
}

/// The commands for accounts, which have their own version.
#[test]
fn the_format_of_account_records_has_not_changed() {
    let change = |before: Option<&str>, after: Option<&str>| AccountChange {
        key: "user/a".to_owned(),
        before: before.map(str::to_owned),
        after: after.map(str::to_owned),
    };
    let key = hex(b"user/a");
    let changes = vec![change(None, Some("x")), change(Some("x"), None)];
    let command = Command::ChangeAccounts { changes };
    let written = encode(300, &command);
    assert_eq!(hex(&written), format!("0401ac020206{key}0001017806{key}01017800"));
    assert_eq!(decode(9, &written).map(|entry| entry.command), Ok(command));
    let long = "x".repeat(ACCOUNT_BYTES_MAX - 6);
    assert_eq!(check_limits(&Command::ChangeAccounts { changes: vec![change(None, Some(&long))] }), Ok(()));
    let longer = change(None, Some(&(long + "x")));
    assert!(check_limits(&Command::ChangeAccounts { changes: vec![longer] }).is_err());
}

/// The commands for a shared bucket, which have their own version.
#[test]
fn the_format_of_shared_bucket_records_has_not_changed() {
    let x = || digest("x");
    for (change, expected) in [
        (SharedChange::Claim { digest: x(), size: 3, generation: 7, replaces: Some(5) }, "01ac0202X03070105"),
        (SharedChange::Confirm { digest: x(), generation: 7, keeps_claim: true }, "02ac0202X0701"),
        (SharedChange::Link { repository: repository("a"), digest: x(), size: 3 }, "03ac02016102X03"),
        (SharedChange::Retire { objects: vec![(x(), 7)], claimed_until_ms: 9 }, "04ac020102X0709"),
        (SharedChange::Discard { digest: x(), generation: 7 }, "05ac0202X07"),
    ] {
        let command = Command::ChangeShared(change);
        let written = encode(300, &command);
        assert_eq!(hex(&written), format!("06{}", expected.replace('X', x().hex())), "{command:?}");
        assert_eq!(decode(9, &written).map(|entry| entry.command), Ok(command));
    }
}

#[test]
fn the_format_of_deletions_with_their_manifest_has_not_changed() {
    let deletion = NameChange {
        repository: repository("a"),
        name: Reference::Tag(tag("v1")),
        target: None,
        stamp: Stamp { time_ms: 300, node: NodeId([7; 32]) },
        accounts: false,
        signature: None,
        last_target: Some(digest("x")),
    };
    let command = Command::MergeChanges {
        changes: vec![deletion.clone(), NameChange { last_target: None, ..deletion }],
    };
    let written = encode(300, &command);
    let change = format!("01610002763100ac02{}0000", "07".repeat(32));
    assert_eq!(hex(&written), format!("0801ac0202{change}0102{}{change}00", digest("x").hex()));
    assert_eq!(decode(9, &written).map(|entry| entry.command), Ok(command));
}

#[test]
fn the_format_of_restamp_records_has_not_changed() {
    use crate::change::{NewStamp, Restamp};
    let name = Reference::parse("v").unwrap();
    let one = |from_ms, to| Restamp { repository: repository("a"), name: name.clone(), from_ms, to };
    let names = vec![
        one(Some(1), NewStamp::Forgotten),
        one(None, NewStamp::Brought(2)),
        one(Some(4), NewStamp::Corrected(3)),
    ];
    let command = Command::Restamp { names };
    let written = encode(300, &command);
    assert_eq!(hex(&written), "0701ac0203N01010000N000102N01040203".replace('N', "0161000176"));
    assert_eq!(decode(9, &written).map(|entry| entry.command), Ok(command));
}
