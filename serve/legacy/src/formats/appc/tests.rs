//! Images that go from OCI to AppC and back.

use bytes::Bytes;
use dockless_oci::Digest;
use proptest::prelude::*;
use serde_json::{Value, json};

use super::*;
use crate::formats::archive::{BLOCK_BYTES, END_BYTES, Entry, Kind, write_head};
use crate::formats::image::Image;

fn name() -> AciName {
    AciName::new("registry.example:5000", "team/app").unwrap()
}

/// An ACI of `(path, content)`; paths that end with a slash are directories.
fn aci(entries: &[(&str, &str)]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for (path, text) in entries {
        let kind = if path.ends_with('/') { Kind::Directory } else { Kind::File };
        let entry = Entry::new(path.trim_end_matches('/'), kind, 0o755, text.len() as u64);
        write_head(&entry, "", &mut bytes);
        bytes.extend_from_slice(text.as_bytes());
        bytes.resize(bytes.len().next_multiple_of(BLOCK_BYTES), 0);
    }
    bytes.resize(bytes.len() + END_BYTES, 0);
    bytes
}

fn read(aci: &[u8]) -> Result<(AciFacts, Vec<u8>), String> {
    let mut reader = AciReader::default();
    let mut layer = Vec::new();
    for piece in aci.chunks(700) {
        layer.extend(reader.update(piece).map_err(|error| error.to_string())?);
    }
    let (facts, rest) = reader.finish().map_err(|error| error.to_string())?;
    layer.extend(rest);
    Ok((facts, layer))
}

#[test]
fn file_names_are_read_from_the_end() {
    let meaning = |name: &str, version: &str| FileName {
        name: name.to_owned(),
        version: version.to_owned(),
        os: "linux".to_owned(),
        architecture: "amd64".to_owned(),
        is_signature: false,
    };
    let found = FileName::meanings("team/my-app-1.0-linux-amd64.aci");
    assert_eq!(found, [meaning("team/my-app", "1.0"), meaning("team/my", "app-1.0")]);
    assert_eq!(FileName::of("my-app-1.0-rc1-linux-amd64.aci", "my-app"), Some(meaning("my-app", "1.0-rc1")));
    assert!(FileName::of("a-1-linux-amd64.aci.asc", "a").unwrap().is_signature);
    for text in ["a", "a.aci", "a-1.aci", "linux-amd64.aci", "a-1-linux-amd64.asc", "a--linux-amd64.aci"] {
        assert_eq!(FileName::meanings(text), [], "{text}");
    }
}

#[test]
fn names_have_no_port_and_only_allowed_letters() {
    assert_eq!(name().as_str(), "registry.example/team/app");
    for repository in ["a_b", "a--b", "a..b"] {
        assert_eq!(AciName::new("h", repository), None, "{repository}");
    }
}

#[test]
fn a_docker_image_gets_a_complete_manifest() {
    let configuration = json!({
        "architecture": "arm64", "os": "linux", "created": "2026-01-01T00:00:00Z",
        "config": {
            "Entrypoint": ["run"], "Cmd": ["it's"], "User": "7:8", "Env": ["A=b=c", "1=x"], "WorkingDir": "/srv",
            "ExposedPorts": { "80/tcp": {} }, "Volumes": { "/data": {} },
        },
    });
    let image = Image { layers: Vec::new(), configuration: configuration.as_object().unwrap().clone() };
    let written = manifest(&image, &name(), "1.0");
    assert_eq!(manifest(&image, &name(), "1.0"), written);
    let written: Value = serde_json::from_slice(&written).unwrap();
    assert_eq!(written["acKind"], "ImageManifest");
    let labels = json!([
        { "name": "version", "value": "1.0" },
        { "name": "os", "value": "linux" },
        { "name": "arch", "value": "aarch64" },
    ]);
    assert_eq!(written["labels"], labels);
    let app = &written["app"];
    assert_eq!(app["exec"], json!(["/bin/sh", "-c", r"exec 'run' 'it'\''s'"]));
    assert_eq!((&app["user"], &app["group"]), (&json!("7"), &json!("8")));
    assert_eq!(app["environment"], json!([{ "name": "A", "value": "b=c" }]));
    assert_eq!(app["ports"], json!([{ "name": "80-tcp", "protocol": "tcp", "port": 80 }]));
    assert_eq!(app["mountPoints"], json!([{ "name": "volume-0", "path": "/data" }]));
}

#[test]
fn a_pushed_aci_becomes_a_layer_and_a_configuration() {
    let written = r#"{"acKind":"ImageManifest","acVersion":"0.8.11","name":"registry.example/team/app",
        "labels":[{"name":"version","value":"1"},{"name":"arch","value":"i386"}],
        "dependencies":[{"imageName":"registry.example/base","labels":[{"name":"version","value":"2"}]}],
        "app":{"exec":["/run","x"],"user":"0","group":"0","environment":[{"name":"A","value":"b"}]}}"#;
    let (facts, layer) =
        read(&aci(&[("manifest", written), ("rootfs/", ""), ("rootfs/run", "program")])).unwrap();
    assert_eq!(facts.layer.digest, Digest::sha256(&layer));
    assert_eq!(facts.layer.size, layer.len() as u64);
    let dependency = dependencies(&facts.manifest).unwrap().remove(0);
    assert_eq!((dependency.name.as_str(), dependency.version.as_str()), ("registry.example/base", "2"));
    let contents = [Digest::sha256(b"base"), facts.content];
    let made = configuration(&facts.manifest, &name(), &contents).unwrap();
    let read: Value = serde_json::from_slice(&made).unwrap();
    assert_eq!((&read["architecture"], &read["config"]["Cmd"]), (&json!("386"), &json!(["/run", "x"])));
    assert_eq!(read["rootfs"]["diff_ids"], json!(contents));
    let image = Image { layers: Vec::new(), configuration: read.as_object().unwrap().clone() };
    let again: Value = serde_json::from_slice(&manifest(&image, &name(), "1")).unwrap();
    assert_eq!(again["app"]["exec"], json!(["/run", "x"]));
    assert_eq!(again.get("dependencies"), None);
    let other = AciName::new("registry.example", "team/other").unwrap();
    let error = configuration(&facts.manifest, &other, &[]).unwrap_err().to_string();
    assert!(error.contains("registry.example/team/app"), "{error}");
}

#[test]
fn archives_that_are_no_aci_say_why() {
    for (entries, expected) in [
        (&[("rootfs/", "")][..], "no file `manifest`"),
        (&[("manifest", "{}")], "no directory `rootfs`"),
        (&[("manifest", "{}"), ("rootfs/", ""), ("other", "")], "beside `manifest`"),
        (&[("manifest", "{}"), ("manifest", "{}"), ("rootfs/", "")], "two manifests"),
    ] {
        let error = read(&aci(entries)).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
    for text in ["", "[]", "{}", r#"{"acKind":"PodManifest","name":"a"}"#] {
        assert!(dependencies(text).is_err(), "{text}");
    }
}

proptest! {
    #[test]
    fn any_text_is_read_without_panic(text in ".{0,100}", bytes in proptest::collection::vec(any::<u8>(), 0..100)) {
        let _ = (FileName::meanings(&text), dependencies(&text), read(&bytes));
        let _ = Image::read(&bytes, &Bytes::new());
    }
}
