//! Images that go from V1 to V2 and back.

use std::io::Write as _;
use std::time::Duration;

use bytes::Bytes;
use dockless_oci::{Digest, RepositoryName};
use flate2::Compression;
use flate2::write::GzEncoder;
use proptest::prelude::*;

use super::*;
use crate::formats::image::Image;

const NOW: Duration = Duration::from_secs(5);

fn id(digit: char) -> ImageId {
    digit.to_string().repeat(64).parse().unwrap()
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

fn read(json: &str, layer: &[u8], piece: usize) -> Result<LayerFacts, LayerError> {
    let mut reader = LayerReader::new(json);
    for piece in layer.chunks(piece.max(1)) {
        reader.update(piece)?;
    }
    reader.finish()
}

fn session() -> Session {
    Session { repository: RepositoryName::parse("team/app").unwrap(), subject: "alice".to_owned() }
}

/// Pushes `id` with `layer`, and returns the complete image.
fn push(pushes: &mut Pushes, id: ImageId, json: &str, layer: &[u8]) -> LayerImage {
    pushes.begin(&session(), id, json.to_owned(), |_| false, NOW).unwrap();
    let facts = read(json, layer, 7).unwrap();
    let checksum = Digest::sha256(&[json.as_bytes(), b"\n", layer].concat());
    pushes.add_layer(&session(), id, json, facts, NOW).unwrap();
    assert!(matches!(pushes.progress(&session(), id), Progress::Partial(_)));
    pushes.verify(&session(), id, checksum.as_str(), NOW).unwrap();
    match pushes.progress(&session(), id) {
        Progress::Complete(image) => *image,
        other => panic!("{other:?}"),
    }
}

fn chain() -> Vec<LayerImage> {
    let mut pushes = Pushes::default();
    let below = format!(
        r#"{{"id":"{}","created":"2014-01-01T00:00:00Z","container_config":{{"Cmd":["sh","-c","x"]}}}}"#,
        id('a')
    );
    let top = format!(
        r#"{{ "id" : "{}", "parent":"{}","created":"2015-01-01T00:00:00Z","os":"linux","config":{{"Cmd":["sh"]}},"Size":3}}"#,
        id('b'),
        id('a')
    );
    vec![
        push(&mut pushes, id('a'), &below, &gzip(b"lower")),
        push(&mut pushes, id('b'), &top, b"upper layer, not compressed"),
    ]
}

fn image(composed: &Composed) -> Image {
    Image::read(&composed.manifest, &Bytes::from(composed.configuration.clone())).unwrap()
}

#[test]
fn a_pushed_chain_is_described_byte_for_byte() {
    let chain = chain();
    let composed = compose(&chain);
    assert_eq!(describe(&image(&composed)), chain);
    assert_eq!(compose(&chain), composed);
    let configuration: Value = serde_json::from_slice(&composed.configuration).unwrap();
    let contents = [Digest::sha256(b"lower"), Digest::sha256(b"upper layer, not compressed")];
    assert_eq!(configuration["rootfs"]["diff_ids"], serde_json::json!(contents));
    assert_eq!(configuration["config"]["Cmd"][0], "sh");
    assert_eq!(configuration["architecture"], "amd64");
    assert_eq!(configuration["history"][0]["created_by"], "sh -c x");
    assert_eq!((configuration.get("id"), configuration.get("Size")), (None, None));
}

#[test]
fn an_image_of_v2_gets_stable_ids_that_depend_on_its_layers() {
    let mut image = image(&compose(&chain()));
    image.configuration.remove("docker_v1");
    let first = describe(&image);
    assert_eq!(describe(&image), first);
    assert_eq!((first.len(), first[0].parent, first[1].parent), (2, None, Some(first[0].id)));
    let top = Description::read(&first[1].json).unwrap();
    assert_eq!((top.id, top.parent), (first[1].id, first[1].parent));
    assert!(first[1].json.contains(r#""Cmd":["sh"]"#), "{}", first[1].json);
    image.layers[0].1 = Digest::sha256(b"another");
    let second = describe(&image);
    assert!(ids(&first).iter().all(|id| !ids(&second).contains(id)));
}

#[test]
fn kept_descriptions_that_are_no_chain_are_ignored() {
    let mut image = image(&compose(&chain()));
    image.configuration["docker_v1"].as_array_mut().unwrap().swap(0, 1);
    assert!(!ids(&describe(&image)).contains(&id('a')));
}

#[test]
fn layers_are_read_with_gzip_and_without() {
    for piece in [1, 5, 1000] {
        let facts = read("{}", &gzip(b"some layer"), piece).unwrap();
        assert_eq!(facts.content, Digest::sha256(b"some layer"));
        assert_eq!(facts.layer.digest, Digest::sha256(&gzip(b"some layer")));
        assert_eq!(facts.layer.media_type, "application/vnd.docker.image.rootfs.diff.tar.gzip");
    }
    assert!(matches!(read("{}", b"BZh9", 1), Err(LayerError::Compression("bzip2"))));
    assert!(matches!(read("{}", b"", 1), Err(LayerError::Empty)));
    let cut = gzip(b"some layer");
    assert!(matches!(read("{}", &cut[..cut.len() - 9], 4), Err(LayerError::Damaged(_))));
}

#[test]
fn a_wrong_checksum_makes_the_layer_needed_again() {
    let mut pushes = Pushes::default();
    let json = format!(r#"{{"id":"{}"}}"#, id('a'));
    let begin =
        |pushes: &mut Pushes, json: &str| pushes.begin(&session(), id('a'), json.to_owned(), |_| false, NOW);
    assert_eq!(pushes.verify(&session(), id('a'), "sha256:0", NOW), Err(PushError::NotBegun));
    begin(&mut pushes, &json).unwrap();
    assert_eq!(pushes.verify(&session(), id('a'), "sha256:0", NOW), Err(PushError::NoLayer));
    let facts = read(&json, b"layer", 9).unwrap();
    pushes.add_layer(&session(), id('a'), &json, facts.clone(), NOW).unwrap();
    assert!(matches!(pushes.verify(&session(), id('a'), "sha256:0", NOW), Err(PushError::Checksum(_))));
    assert_eq!(pushes.verify(&session(), id('a'), "sha256:0", NOW), Err(PushError::NoLayer));
    begin(&mut pushes, &json).unwrap();
    pushes.add_layer(&session(), id('a'), &json, facts.clone(), NOW).unwrap();
    pushes.verify(&session(), id('a'), facts.checksum.as_str(), NOW).unwrap();
    assert_eq!(begin(&mut pushes, &json), Err(PushError::Exists));
    assert_eq!(PushError::Exists.to_string(), "Image already exists");
}

#[test]
fn descriptions_must_fit_their_place() {
    let mut pushes = Pushes::default();
    let mut begin = |json: String| pushes.begin(&session(), id('a'), json, |known| known == id('c'), NOW);
    let other = format!(r#"{{"id":"{}"}}"#, id('b'));
    assert!(matches!(begin(other), Err(PushError::OtherId { .. })));
    let of = |parent: char| format!(r#"{{"id":"{}","parent":"{}"}}"#, id('a'), id(parent));
    assert_eq!(begin(of('b')), Err(PushError::NoParent(id('b'))));
    for bad in ["", "[]", "{}", r#"{"id":7}"#, r#"{"id":"abc"}"#] {
        assert!(matches!(begin(bad.to_owned()), Err(PushError::Description(_))), "{bad}");
    }
    assert_eq!(begin(of('c')), Ok(()));
}

#[test]
fn abandoned_pushes_free_their_memory() {
    let mut pushes = Pushes::default();
    let json = |id: ImageId| format!(r#"{{"id":"{id}","note":"{}"}}"#, "x".repeat(1000));
    pushes.begin(&session(), id('a'), json(id('a')), |_| false, NOW).unwrap();
    let before = pushes.bytes;
    let later = Session { subject: "bob".to_owned(), ..session() };
    pushes.begin(&later, id('b'), json(id('b')), |_| false, NOW + Duration::from_secs(90_000)).unwrap();
    assert_eq!((pushes.bytes, pushes.sessions.len()), (before, 1));
    pushes.end(&later);
    assert_eq!(pushes.bytes, 0);
}

proptest! {
    #[test]
    fn any_description_is_read_without_panic(text in ".{0,100}") {
        let _ = Description::read(&text);
    }
}
