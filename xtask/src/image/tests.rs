//! Checks the image of a fixed binary byte by byte, so that it does not change by accident.

use std::collections::BTreeMap;
use std::io::Read as _;

use serde_json::Value;

use super::layout::{self, Image, Platform};
use super::tar::Archive;

/// Reads the files of an archive independently of the code that writes it.
fn files(archive: &[u8]) -> BTreeMap<String, (u8, Vec<u8>)> {
    let mut files = BTreeMap::new();
    let mut rest = archive;
    let text =
        |field: &[u8]| String::from_utf8(field.split(|byte| *byte == 0).next().unwrap().to_vec()).unwrap();
    while rest[0] != 0 {
        let (header, behind) = rest.split_at(512);
        let size = usize::from_str_radix(&text(&header[124..136]), 8).unwrap();
        let padded = size.next_multiple_of(512);
        files.insert(text(&header[..100]), (header[156], behind[..size].to_vec()));
        rest = &behind[padded..];
    }
    assert_eq!(rest, [0; 1024], "an archive ends with two empty records");
    files
}

fn gunzip(bytes: &[u8]) -> Vec<u8> {
    let mut plain = Vec::new();
    flate2::read::GzDecoder::new(bytes).read_to_end(&mut plain).unwrap();
    plain
}

fn value(files: &BTreeMap<String, (u8, Vec<u8>)>, path: &str) -> Value {
    serde_json::from_slice(&files[path].1).unwrap()
}

fn platform<'a>(architecture: &'a str, binary: &'a [u8]) -> Platform<'a> {
    Platform { architecture, binary, busybox: None }
}

fn image() -> Image {
    layout::write(&[platform("amd64", b"not really a binary")], "notices").unwrap()
}

#[test]
fn a_header_has_the_fields_of_posix() {
    let mut archive = Archive::default();
    archive.file("a/b", 0o755, b"xyz").unwrap();
    let bytes = archive.finish();
    assert_eq!(bytes.len(), 512 * 4);
    let mut expected = [0; 512];
    for (at, field) in [
        (0, &b"a/b"[..]),
        (100, b"0000755"),
        (108, b"0000000"),
        (116, b"0000000"),
        (124, b"00000000003"),
        (136, b"00000000000"),
        (156, b"0"),
        (257, b"ustar\x0000"),
    ] {
        expected[at..at + field.len()].copy_from_slice(field);
    }
    let sum: u32 = expected.iter().map(|byte| u32::from(*byte)).sum::<u32>() + 8 * u32::from(b' ');
    expected[148..156].copy_from_slice(format!("{sum:06o}\u{0} ").as_bytes());
    assert_eq!(bytes[..512], expected);
    assert_eq!(bytes[512..515], *b"xyz");
}

#[test]
fn entries_too_large_for_a_header_are_rejected() {
    let mut archive = Archive::default();
    assert!(archive.file(&"x".repeat(100), 0o644, b"").is_err());
    assert!(archive.file(&"x".repeat(99), 0o644, b"").is_ok());
}

#[test]
fn the_same_binary_gives_the_same_image() {
    assert_eq!(image().bytes, image().bytes);
    let other = layout::write(&[platform("amd64", b"another binary")], "notices").unwrap();
    assert_ne!((image().digest, image().id), (other.digest, other.id));
}

/// The layer contains only the binary, licences, links and directories. After an intended change, update the digest.
#[test]
fn the_layer_has_not_changed() {
    let files = files(&image().bytes);
    let docker = value(&files, "manifest.json");
    let path = docker[0]["Layers"][0].as_str().unwrap();
    let layer = gunzip(&files[path].1);
    assert_eq!(super::sha256(&layer), "94fe41e0e38a9f7007c2ebacabc91e17c4212648cac455a0aaf99a23823ab2e0");
    let inside = self::files(&layer);
    let kinds: Vec<(&str, u8)> = inside.iter().map(|(path, (kind, _))| (path.as_str(), *kind)).collect();
    let expected = [
        ("bin/", b'5'),
        ("bin/registry", b'2'),
        ("dockless", b'0'),
        ("entrypoint.sh", b'2'),
        ("licenses/", b'5'),
        ("licenses/LICENSE", b'0'),
        ("licenses/NOTICES", b'0'),
        ("tmp/", b'5'),
        ("var/", b'5'),
        ("var/lib/", b'5'),
        ("var/lib/dockless/", b'5'),
        ("var/lib/registry/", b'5'),
    ];
    assert_eq!(kinds, expected);
    assert_eq!(inside["dockless"].1, b"not really a binary");
}

#[test]
fn both_formats_refer_to_the_same_blobs() {
    let image = image();
    let files = files(&image.bytes);
    let path = |digest: &Value| format!("blobs/{}", digest.as_str().unwrap().replace(':', "/"));
    let index = value(&files, "index.json");
    let entry = &index["manifests"][0];
    assert_eq!(entry["digest"], image.digest.as_str());
    let manifest = value(&files, &path(&entry["digest"]));
    assert_eq!(manifest["config"]["digest"], image.id.as_str());
    let docker = &value(&files, "manifest.json")[0];
    assert_eq!(docker["Config"], path(&manifest["config"]["digest"]));
    assert_eq!(docker["Layers"], serde_json::json!([path(&manifest["layers"][0]["digest"])]));
    for descriptor in [entry, &manifest["config"], &manifest["layers"][0]] {
        assert_eq!(descriptor["size"], files[&path(&descriptor["digest"])].1.len());
    }
    let config = value(&files, &path(&manifest["config"]["digest"]));
    let layer = gunzip(&files[&path(&manifest["layers"][0]["digest"])].1);
    assert_eq!(config["rootfs"]["diff_ids"][0], format!("sha256:{}", super::sha256(&layer)));
}

#[test]
fn one_name_leads_to_the_binary_of_each_architecture() {
    let mut binaries = [platform("arm64", b"for arm64"), platform("amd64", b"for amd64")];
    let image = layout::write(&binaries, "").unwrap();
    let files = files(&image.bytes);
    let path =
        |descriptor: &Value| format!("blobs/{}", descriptor["digest"].as_str().unwrap().replace(':', "/"));
    let [top] = &value(&files, "index.json")["manifests"].as_array().unwrap().clone()[..] else { panic!() };
    assert_eq!(top["digest"], image.digest.as_str());
    let (index, docker) = (value(&files, &path(top)), value(&files, "manifest.json"));
    for (number, name, tag) in [(0, "amd64", "dockless:amd64"), (1, "arm64", "dockless:latest")] {
        let (entry, loaded) = (&index["manifests"][number], &docker[1 - number]);
        let manifest = value(&files, &path(entry));
        assert_eq!(entry["platform"]["architecture"], name);
        assert_eq!(value(&files, &path(&manifest["config"]))["architecture"], name);
        let layer = self::files(&gunzip(&files[&path(&manifest["layers"][0])].1));
        assert_eq!(layer["dockless"].1, format!("for {name}").as_bytes());
        assert_eq!(loaded["Config"], path(&manifest["config"]));
        assert_eq!(loaded["RepoTags"][0], tag);
    }
    let versioned = &value(&self::files(&image.for_kubernetes), "index.json")["manifests"][0];
    let name = concat!("docker.io/library/dockless:", env!("CARGO_PKG_VERSION"));
    assert!(
        versioned["digest"] == top["digest"] && versioned["annotations"]["io.containerd.image.name"] == name
    );
    binaries.reverse();
    assert_eq!(layout::write(&binaries, "").unwrap().digest, image.digest);
}
