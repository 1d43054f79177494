//! Archives that are read in pieces of any size, and layers that replace each other.

use std::io::{Read as _, Write as _};

use proptest::prelude::*;

use super::*;

/// An archive of `(path, kind, content or target)`.
fn archive(entries: &[(&str, Kind, &str)]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for (path, kind, text) in entries {
        let is_file = *kind == Kind::File;
        let size = if is_file { text.len() as u64 } else { 0 };
        let mut entry = Entry::new(*path, *kind, 0o644, size);
        if !is_file {
            entry.link = text.as_bytes().to_vec();
        }
        write_head(&entry, "", &mut bytes);
        if is_file {
            bytes.extend_from_slice(text.as_bytes());
            bytes.resize(bytes.len().next_multiple_of(BLOCK_BYTES), 0);
        }
    }
    bytes.resize(bytes.len() + END_BYTES, 0);
    bytes
}

/// Joins layers as a server does.
fn flatten(layers: &[Vec<u8>], piece: usize) -> Result<Vec<u8>, ArchiveError> {
    let mut tree = FlatTree::default();
    for (position, layer) in layers.iter().enumerate() {
        let mut unpacker = Unpacker::new(if position == 0 { tree } else { tree.next_layer() });
        layer.chunks(piece).try_for_each(|piece| unpacker.update(piece))?;
        tree = unpacker.finish()?;
    }
    let files = FlatFiles::new(tree, "rootfs");
    let mut written: Vec<u8> = files.directories().flatten().collect();
    for (position, layer) in layers.iter().enumerate() {
        let Some(copy) = files.copy_layer(position) else { continue };
        let mut unpacker = Unpacker::new(copy);
        for piece in layer.chunks(piece) {
            unpacker.update(piece)?;
            written.extend(unpacker.visitor().unwrap().take());
        }
        written.extend(unpacker.finish()?.take());
    }
    written.extend(files.others().flatten());
    assert_eq!(written.len() as u64, files.size());
    written.resize(written.len() + END_BYTES, 0);
    Ok(written)
}

/// `path=content` or `path->target` of each entry, as the crate `tar` reads it.
fn listed(archive: &[u8]) -> Vec<String> {
    let mut archive = tar::Archive::new(archive);
    let entries = archive.entries().unwrap().map(|entry| {
        let mut entry = entry.unwrap();
        let path = String::from_utf8(entry.path_bytes().into_owned()).unwrap();
        if let Some(target) = entry.link_name_bytes() {
            return format!("{path}->{}", String::from_utf8(target.into_owned()).unwrap());
        }
        let mut text = String::new();
        entry.read_to_string(&mut text).unwrap();
        format!("{path}={text}")
    });
    entries.collect()
}

#[test]
fn upper_layers_replace_and_delete_files() {
    let lower = archive(&[
        ("etc", Kind::Directory, ""),
        ("etc/a", Kind::File, "old"),
        ("etc/b", Kind::File, "gone"),
        ("bin", Kind::Directory, ""),
        ("bin/x", Kind::File, "program"),
        ("bin/y", Kind::HardLink, "bin/x"),
        ("lib", Kind::Symlink, "usr/lib"),
        ("tmp/deep/file", Kind::File, "hidden"),
    ]);
    let upper = archive(&[
        ("etc/a", Kind::File, "new"),
        ("etc/.wh.b", Kind::File, ""),
        ("bin/x", Kind::File, "other"),
        ("tmp/.wh..wh..opq", Kind::File, ""),
        ("tmp/seen", Kind::File, "1"),
    ]);
    let expected = [
        "rootfs/=",
        "rootfs/bin/=",
        "rootfs/etc/=",
        "rootfs/bin/y=program",
        "rootfs/etc/a=new",
        "rootfs/bin/x=other",
        "rootfs/tmp/seen=1",
        "rootfs/lib->usr/lib",
    ];
    for piece in [1, 511, 100_000] {
        assert_eq!(listed(&flatten(&[lower.clone(), upper.clone()], piece).unwrap()), expected);
    }
    let one = listed(&flatten(&[lower], 100).unwrap());
    assert!(one.contains(&"rootfs/bin/y->rootfs/bin/x".to_owned()), "{one:?}");
}

#[test]
fn compressed_layers_long_names_and_attributes_are_kept() {
    let long = "directory/".repeat(20) + "file";
    let mut entry = Entry::new(long.clone(), Kind::File, 0o4755, 2);
    entry.attributes = vec![("SCHILY.xattr.security.capability".to_owned(), vec![0, 1, 2, b'\n'])];
    let mut layer = Vec::new();
    write_head(&entry, "", &mut layer);
    layer.extend_from_slice(b"ok");
    layer.resize(layer.len().next_multiple_of(BLOCK_BYTES) + END_BYTES, 0);
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    gzip.write_all(&layer).unwrap();
    let zstd = zstd::encode_all(&*layer, 1).unwrap();
    for layer in [layer, gzip.finish().unwrap(), zstd] {
        let flat = flatten(&[layer], 333).unwrap();
        assert_eq!(listed(&flat), ["rootfs/=".to_owned(), format!("rootfs/{long}=ok")]);
        assert!(flat.windows(11).any(|text| text == b"capability="));
    }
}

#[test]
fn archives_that_cannot_be_used_say_why() {
    let refused = |layer: Vec<u8>| flatten(&[layer], 100).unwrap_err().to_string();
    assert!(refused(archive(&[("../a", Kind::File, "x")])).contains("../a"));
    assert!(refused(archive(&[("a", Kind::HardLink, "b")])).contains("does not exist"));
    assert!(refused(b"BZh91AY".to_vec()).contains("bzip2"));
    assert!(refused(vec![7; 600]).contains("checksum"));
    let cut = archive(&[("a", Kind::File, "some text")]);
    assert!(refused(cut[..515].to_vec()).contains("ends within"));
}

proptest! {
    #[test]
    fn any_bytes_are_read_without_panic(mut bytes in proptest::collection::vec(any::<u8>(), 0..2000), valid in any::<bool>()) {
        if valid {
            let mut with_head = archive(&[("a/b", Kind::File, "text")]);
            with_head.truncate(1024);
            with_head.extend(bytes);
            bytes = with_head;
        }
        let _ = flatten(&[bytes], 64);
    }
}
