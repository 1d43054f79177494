//! Indexes of layers of every compression, and trees of layers that are odd or hostile.

use std::io::Write as _;

use bytes::Bytes;
use dockless_oci::Digest;
use dockless_tar::{Entry, Kind, write_head};
use proptest::prelude::*;

use super::*;

fn file(path: &str, content: &[u8]) -> (Entry, Vec<u8>) {
    (Entry::new(path, Kind::File, 0o644, content.len() as u64), content.to_vec())
}

fn other(path: &str, kind: Kind, link: &str) -> (Entry, Vec<u8>) {
    (Entry { link: link.into(), ..Entry::new(path, kind, 0o755, 0) }, Vec::new())
}

fn archive(entries: &[(Entry, Vec<u8>)]) -> Vec<u8> {
    let mut tar = Vec::new();
    for (entry, content) in entries {
        write_head(entry, "", &mut tar);
        tar.extend_from_slice(content);
        tar.resize(tar.len().next_multiple_of(512), 0);
    }
    tar.resize(tar.len() + 1024, 0);
    tar
}

/// Words, so that deflate refers back a lot, with some noise and some zeros between them.
fn sample(bytes: usize) -> Vec<u8> {
    let mut random = fastrand::Rng::with_seed(7);
    let words: Vec<Vec<u8>> =
        (0..3000).map(|_| (0..random.usize(2..12)).map(|_| random.u8(b'a'..=b'z')).collect()).collect();
    let mut text = Vec::new();
    while text.len() < bytes {
        match random.u32(..100_000) {
            0 => text.extend((0..100_000).map(|_| random.u8(..))),
            1 => text.extend([0; 200_000]),
            _ => text.extend(&words[random.usize(..words.len())]),
        }
    }
    text
}

fn gzip(bytes: &[u8], level: u32) -> Vec<u8> {
    let header = flate2::GzBuilder::new().filename("layer.tar").comment("a comment").extra([1, 2, 3]);
    let mut encoder = header.write(Vec::new(), flate2::Compression::new(level));
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

fn build(layer: &[u8], layout: Layout, piece: usize) -> Result<Vec<u8>, IndexError> {
    let mut builder =
        Builder::new(Digest::sha256(layer), layer.len() as u64, layout)?.with_digest_of_input(true);
    layer.chunks(piece).try_for_each(|piece| builder.push(piece))?;
    builder.finish()
}

fn part(bytes: &[u8], range: std::ops::Range<u64>) -> &[u8] {
    &bytes[range.start as usize..range.end as usize]
}

fn entries(file: &[u8]) -> Result<Entries, IndexError> {
    let index = LayerIndex::decode(file)?;
    index.entries(part(file, index.entries_range()))
}

fn tree(layers: &[&[(Entry, Vec<u8>)]]) -> Result<Tree, IndexError> {
    let mut tree = TreeBuilder::default();
    for layer in layers {
        tree.apply(&entries(&build(&archive(layer), Layout::Seekable, 1 << 16)?)?)?;
    }
    Ok(tree.finish())
}

fn paths(tree: &Tree) -> Vec<String> {
    let mut found = Vec::new();
    let mut open = vec![(String::new(), Tree::ROOT)];
    while let Some((path, id)) = open.pop() {
        for (name, child) in tree.inodes()[id].children() {
            found.push(format!("{path}{}", String::from_utf8_lossy(name)));
            open.push((format!("{}/", found[found.len() - 1]), *child));
        }
    }
    found.sort();
    found
}

#[test]
fn each_span_gives_its_part_of_the_archive_alone() {
    let tar = archive(&[file("small", b"one"), file("large", &sample(5 << 20)), file("empty", b"")]);
    let pieces =
        |size: usize, compress: &dyn Fn(&[u8]) -> Vec<u8>| tar.chunks(size).flat_map(compress).collect();
    let zstd = |bytes: &[u8]| zstd::bulk::compress(bytes, 1).unwrap();
    let skippable = [0x50, 0x2a, 0x4d, 0x18, 2, 0, 0, 0, 9, 9].to_vec();
    let layers: [(&str, Vec<u8>, Layout); 8] = [
        ("tar", tar.clone(), Layout::Seekable),
        ("gzip", gzip(&tar, 6), Layout::Seekable),
        ("stored", gzip(&tar, 0), Layout::Seekable),
        ("members", pieces(65_000, &|piece| gzip(piece, 1)), Layout::Seekable),
        ("frames", [skippable.clone(), pieces(300_000, &zstd), skippable].concat(), Layout::Seekable),
        ("unpacked zstd", zstd(&tar), Layout::Unpacked),
        ("unpacked gzip", gzip(&tar, 1), Layout::Unpacked),
        ("unpacked members", pieces(65_000, &|piece| gzip(piece, 1)), Layout::Unpacked),
    ];
    for (name, layer, layout) in layers {
        let file = build(&layer, layout, 256 << 10).unwrap();
        assert_eq!(build(&layer, layout, 1021).unwrap(), file, "{name}");
        let index = LayerIndex::decode(&file).unwrap();
        assert_eq!((&index.diff_id, index.tar_size()), (&Digest::sha256(&tar), tar.len() as u64), "{name}");
        assert!(index.span_count() >= 4, "{name}");
        assert_eq!(soci::is_supported(&index), matches!(name, "gzip" | "stored"), "{name}");
        for span in (0..index.span_count()).rev() {
            let mut stored =
                part(if layout == Layout::Seekable { &layer } else { &tar }, index.stored_range(span))
                    .to_vec();
            assert!(index.verify(span, &stored), "{name}");
            let window = part(&file, index.window_range(span));
            let read = index.decompress(span, Bytes::from(stored.clone()), window).unwrap();
            assert!(read == part(&tar, index.tar_range(span)), "{name}, span {span}");
            stored[5] ^= 1;
            assert!(!index.verify(span, &stored), "{name}");
        }
        let (large, offset) = entries(&file).unwrap().iter().nth(1).unwrap().unwrap();
        assert_eq!((&large.path[..], offset), (&b"large"[..], 1536), "{name}");
        assert!(build(&layer[..layer.len() / 2 + 1], layout, 1 << 16).is_err(), "{name}");
    }
}

#[test]
fn one_large_zstd_frame_is_not_seekable() {
    let layer = zstd::bulk::compress(&archive(&[file("zeros", &vec![0; 17 << 20])]), 1).unwrap();
    assert_eq!(build(&layer, Layout::Seekable, 1 << 16), Err(IndexError::NotSeekable));
    assert!(build(&layer, Layout::Unpacked, 1 << 16).is_ok());
}

#[test]
fn a_compression_bomb_is_refused() {
    let mut head = Vec::new();
    write_head(&Entry::new("zeros", Kind::File, 0o644, 1 << 40), "", &mut head);
    let zeros = zstd::bulk::compress(&vec![0; 8 << 20], 1).unwrap();
    let layer = [zstd::bulk::compress(&head, 1).unwrap(), zeros.repeat(1000)].concat();
    let error = build(&layer, Layout::Seekable, 1 << 16).unwrap_err().to_string();
    assert!(error.starts_with("decompresses to more than 2"), "{error}");
}

#[test]
fn too_many_entries_are_refused() {
    let one = &archive(&[file("a", b"")])[..512].repeat(1000);
    let mut collector = entries::Collector::new().unwrap();
    (0..entries::ENTRIES_MAX / 1000).for_each(|_| collector.push(one).unwrap());
    assert_eq!(collector.push(&one[..512]), Err(refused("has more than 500000 entries")));
}

#[test]
fn whiteouts_hide_only_lower_layers() {
    let lower =
        [file("a/old", b""), file("a/sub/old", b""), file("b/old", b""), file("c", b""), file("d/old", b"")];
    let upper = [
        file("a/sub/new", b""),
        file("a/.wh..wh..opq", b""),
        file("a/new", b""),
        file(".wh.b", b""),
        file("c", b"again"),
        file(".wh.c", b""),
        file("d", b"now a file"),
        file(".wh.unknown", b""),
    ];
    assert_eq!(paths(&tree(&[&lower, &upper]).unwrap()), ["a", "a/new", "a/sub", "a/sub/new", "c", "d"]);
}

#[test]
fn hard_links_share_an_inode_across_layers_and_before_their_target() {
    let lower = [other("early", Kind::HardLink, "./dir/target"), file("./dir/target", b"one")];
    let upper = [other("late", Kind::HardLink, "early"), file("dir/target", b"replaced")];
    let tree = tree(&[&lower, &upper]).unwrap();
    let inode = |path: &str| &tree.inodes()[tree.find(path.as_bytes(), false).unwrap()];
    assert_eq!(tree.find(b"early", false), tree.find(b"late", false));
    assert_eq!((inode("late").links, inode("late").size(), inode("late").layer), (2, 3, 0));
    assert_eq!((inode("dir/target").links, inode("dir/target").size()), (1, 8));
    assert_eq!((inode("").links, inode("dir").links), (3, 2));
}

#[test]
fn symbolic_links_stay_within_the_image() {
    let lower = [
        other("usr/lib", Kind::Directory, ""),
        other("lib", Kind::Symlink, "/usr/lib"),
        other("up", Kind::Symlink, "../../usr"),
        other("loop", Kind::Symlink, "loop"),
    ];
    let tree = tree(&[&lower, &[file("lib/libc", b"")]]).unwrap();
    assert!(tree.find(b"usr/lib/libc", false).is_some());
    assert_eq!(tree.find(b"/up/lib/../lib/./libc", true), tree.find(b"usr/lib/libc", false));
    assert_eq!((tree.find(b"loop", true), tree.find(b"lib/libc/below", true)), (None, None));
}

#[test]
fn entries_that_leave_the_tree_are_refused() {
    let long = "n".repeat(256);
    for (layer, words) in [
        (vec![file("../outside", b"")], "the path \"../outside\""),
        (vec![file("a/../../outside", b"")], "the path"),
        (vec![other("link", Kind::HardLink, "../../etc/shadow")], "the path"),
        (vec![other("link", Kind::HardLink, "/etc/shadow")], "not a file of the image"),
        (
            vec![other("dir", Kind::Directory, ""), other("dir/link", Kind::HardLink, "dir")],
            "not a file of the image",
        ),
        (vec![other("out", Kind::Symlink, "../.."), file("out/file", b"")], "leads out of the image"),
        (vec![other("loop", Kind::Symlink, "loop"), file("loop/file", b"")], "too many symbolic links"),
        (vec![file("file", b""), file("file/below", b"")], "not a directory"),
        (vec![file(&long, b"")], "an invalid name"),
        (vec![file(".", b"")], "an invalid name"),
    ] {
        let error = tree(&[&layer]).unwrap_err().to_string();
        assert!(error.contains(words), "{error}");
    }
}

fn overlay(layer: &[(Entry, Vec<u8>)], is_lowest: bool) -> Result<OverlayLayer, IndexError> {
    OverlayLayer::new(&entries(&build(&archive(layer), Layout::Seekable, 1 << 16)?)?, is_lowest)
}

#[test]
fn an_overlay_layer_keeps_whiteouts_and_inherits_directories_without_an_entry() {
    let private = |path: &str| (Entry { uid: 7, ..Entry::new(path, Kind::Directory, 0o700, 0) }, Vec::new());
    let lower = overlay(&[private("./"), private("home"), file(".wh.none", b"")], true).unwrap();
    let upper = [file("home/new", b""), file(".wh.gone", b""), file("dir/.wh..wh..opq", b""), private("dir")];
    let mut upper = overlay(&upper, false).unwrap();
    assert!(upper.depends_on_lower() && !lower.depends_on_lower());
    upper.inherit(&lower).unwrap();
    let mut both = OverlayLayers::default();
    [lower, upper].into_iter().for_each(|layer| both.push(layer).unwrap());
    let tree = both.finish();
    assert_eq!(paths(&tree), ["0", "0/home", "1", "1/dir", "1/gone", "1/home", "1/home/new"]);
    let inode = |path: &str| &tree.inodes()[tree.find(path.as_bytes(), false).unwrap()];
    assert_eq!((inode("0").permissions, inode("1/home").permissions, inode("1/home").uid), (0o755, 0o700, 7));
    assert_eq!((&inode("1/gone").content, inode("1/home/new").layer), (&Content::Character(0), 1));
    assert_eq!(inode("1/dir").attributes, [("trusted.overlay.opaque".to_owned(), b"y".to_vec())]);
}

#[test]
fn an_overlay_layer_that_containerd_cannot_unpack_is_refused() {
    for (layer, words) in [
        (vec![other("link", Kind::HardLink, "lower")], "hard link"),
        (vec![file("a", b""), file(".wh.a", b"")], "the same layer"),
        (vec![file(".wh.a", b""), file("a/b", b"")], "not a directory"),
        (vec![file(".wh..", b"")], "invalid name"),
    ] {
        let error = overlay(&layer, false).err().unwrap().to_string();
        assert!(error.contains(words), "{error}");
    }
}

#[test]
fn the_head_of_version_1_is_frozen() {
    let file = build(&archive(&[file("a", b"one")]), Layout::Seekable, 100).unwrap();
    let head = &file[PREFIX_BYTES..LayerIndex::head_bytes(&file).unwrap()];
    let digest = [&[71, 0], LayerIndex::decode(&file).unwrap().digest.as_str().as_bytes()].concat();
    assert!(head.starts_with(&[&[0, 0, 0], &digest[..], &digest, &2048_u64.to_le_bytes()].concat()));
    assert_eq!((&file[..4], head.len()), (&b"dki1"[..], 3 + 2 * 73 + 8 + 8 + 50));
}

proptest! {
    #[test]
    fn a_changed_byte_of_an_index_is_noticed(at: prop::sample::Index, change in 1_u8..) {
        let mut file = build(&gzip(&archive(&[file("a", b"one")]), 1), Layout::Seekable, 100).unwrap();
        *at.get_mut(&mut file) ^= change;
        prop_assert_eq!(LayerIndex::decode(&file), Err(IndexError::Damaged));
    }

    #[test]
    fn an_index_that_was_made_describes_its_layer(at: prop::sample::Index, change: u8, level in 0_u32..3) {
        let tar = archive(&[file("a", &b"abc".repeat(500)), other("b", Kind::Symlink, "a")]);
        let mut layer = if level == 2 { tar } else { gzip(&tar, level) };
        *at.get_mut(&mut layer) ^= change;
        if let Ok(file) = build(&layer, Layout::Seekable, 97) {
            let (index, mut tar) = (LayerIndex::decode(&file).unwrap(), Vec::new());
            for span in 0..index.span_count() {
                let stored = Bytes::copy_from_slice(part(&layer, index.stored_range(span)));
                tar.extend(index.decompress(span, stored, part(&file, index.window_range(span))).unwrap());
            }
            prop_assert_eq!(Digest::sha256(&tar), index.diff_id);
        }
    }

    #[test]
    fn any_layers_give_a_tree_or_an_error(
        layers in prop::collection::vec(prop::collection::vec((0_usize..4, PATH, PATH), 0..8), 1..4),
    ) {
        let kinds = [Kind::File, Kind::Directory, Kind::Symlink, Kind::HardLink];
        let layers: Vec<Vec<_>> =
            layers.iter().map(|layer| layer.iter().map(|(kind, path, link)| other(path, kinds[*kind], link)).collect()).collect();
        if let Ok(tree) = tree(&layers.iter().map(Vec::as_slice).collect::<Vec<_>>()) {
            for path in paths(&tree) {
                prop_assert!(tree.find(path.as_bytes(), false).is_some());
            }
            prop_assert!(erofs::write(&tree, &[1 << 20; 4]).is_ok());
        }
    }
}

const PATH: &str = r"/?([ab]/){0,2}([ab]|\.wh\.[ab]|\.wh\.\.wh\.\.opq)";
