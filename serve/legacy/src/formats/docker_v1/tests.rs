//! Images that go from V1 to V2 and back.

use std::io::Write as _;

use bytes::Bytes;
use dockless_oci::Digest;
use flate2::Compression;
use flate2::write::GzEncoder;
use proptest::prelude::*;

use super::*;
use crate::formats::image::Image;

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

/// Pushes `id` with `layer`, and returns the complete image.
fn push(id: ImageId, json: &str, layer: &[u8]) -> LayerImage {
    let mut pushed = PushedImage::begin(id, json.to_owned(), |other| other != id).unwrap();
    let checksum = Digest::sha256(&[json.as_bytes(), b"\n", layer].concat());
    pushed.add_layer(json, read(json, layer, 7).unwrap()).unwrap();
    let stored: PushedImage = serde_json::from_value(serde_json::json!(pushed)).unwrap();
    assert!(matches!(stored.progress(), PushStage::Partial(_)));
    pushed.verify(checksum.as_str()).unwrap();
    match pushed.progress() {
        PushStage::Complete(image) => *image,
        other => panic!("{other:?}"),
    }
}

fn chain() -> Vec<LayerImage> {
    let below = format!(
        r#"{{"id":"{}","created":"2014-01-01T00:00:00Z","container_config":{{"Cmd":["sh","-c","x"]}}}}"#,
        id('a')
    );
    let top = format!(
        r#"{{ "id" : "{}", "parent":"{}","created":"2015-01-01T00:00:00Z","os":"linux","config":{{"Cmd":["sh"]}},"Size":3}}"#,
        id('b'),
        id('a')
    );
    vec![push(id('a'), &below, &gzip(b"lower")), push(id('b'), &top, b"upper layer, not compressed")]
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
    let json = format!(r#"{{"id":"{}"}}"#, id('a'));
    let mut pushed = PushedImage::begin(id('a'), json.clone(), |_| false).unwrap();
    assert_eq!(pushed.verify("sha256:0"), Err(PushError::NoLayer));
    let facts = read(&json, b"layer", 9).unwrap();
    pushed.add_layer(&json, facts.clone()).unwrap();
    assert!(matches!(pushed.verify("sha256:0"), Err(PushError::Checksum(_))));
    assert_eq!(pushed.verify("sha256:0"), Err(PushError::NoLayer));
    pushed.add_layer(&json, facts.clone()).unwrap();
    pushed.verify(facts.checksum.as_str()).unwrap();
    assert_eq!(pushed.add_layer(&json, facts), Err(PushError::Exists));
    assert_eq!(PushError::Exists.to_string(), "Image already exists");
}

#[test]
fn descriptions_must_fit_their_place() {
    let begin = |json: String| PushedImage::begin(id('a'), json, |known| known == id('c')).map(drop);
    let other = format!(r#"{{"id":"{}"}}"#, id('b'));
    assert!(matches!(begin(other), Err(PushError::OtherId { .. })));
    let of = |parent: char| format!(r#"{{"id":"{}","parent":"{}"}}"#, id('a'), id(parent));
    assert_eq!(begin(of('b')), Err(PushError::NoParent(id('b'))));
    for bad in ["", "[]", "{}", r#"{"id":7}"#, r#"{"id":"abc"}"#] {
        assert!(matches!(begin(bad.to_owned()), Err(PushError::Description(_))), "{bad}");
    }
    assert_eq!(begin(of('c')), Ok(()));
}

proptest! {
    #[test]
    fn any_description_is_read_without_panic(text in ".{0,100}") {
        let _ = Description::read(&text);
    }
}
