//! Entry points for fuzzing layers, and the indexes that other nodes send.

use bytes::Bytes;
use dockless_oci::Digest;

use crate::{Builder, Entries, LayerIndex, Layout, OverlayLayer, OverlayLayers, Tree, TreeBuilder, erofs};

/// A function that takes any bytes and panics only when an invariant is broken.
pub type Target = fn(&[u8]);

/// All targets with the names of their corpus folders.
pub const TARGETS: [(&str, Target); 3] = [("layer", layer), ("head", head), ("entries", entries)];

/// The size of the archive that a table of entries claims to describe.
const TAR_BYTES: u64 = 1 << 30;

/// A layer in any compression. If it gets an index, its spans give the archive with the index's diff ID.
fn layer(bytes: &[u8]) {
    let built = Builder::new(Digest::sha256(bytes), bytes.len() as u64, Layout::Seekable)
        .and_then(|mut builder| builder.push(bytes).and_then(|()| builder.finish()));
    let Ok(file) = built else { return };
    let index = LayerIndex::decode(&file).expect("a new index");
    let part = |of: &[u8], range: std::ops::Range<u64>| of[range.start as usize..range.end as usize].to_vec();
    let mut tar = Vec::new();
    for span in 0..index.span_count() {
        let stored = part(bytes, index.stored_range(span));
        assert!(index.verify(span, &stored));
        let window = part(&file, index.window_range(span));
        tar.extend(index.decompress(span, stored.into(), &window).expect("a verified span"));
    }
    assert_eq!(Digest::sha256(&tar), index.diff_id);
    trees(&index.entries(&part(&file, index.entries_range())).expect("new entries"), index.tar_size());
}

/// The head of an index. It gets a matching checksum, as a sender can give it.
fn head(bytes: &[u8]) {
    let length = (bytes.len() as u32).to_le_bytes();
    let crc = crc32fast::hash(bytes).to_le_bytes();
    let Ok(index) = LayerIndex::decode_head(&[b"dki1", &length[..], &crc, bytes].concat()) else { return };
    assert_eq!(index.span_at_tar(index.tar_size()), index.span_count());
    for span in 0..index.span_count().min(4) {
        assert_eq!(index.span_at_stored(index.stored_range(span).start), span);
        if let Ok(tar) = index.decompress(span, Bytes::copy_from_slice(bytes), &[]) {
            assert_eq!(tar.len() as u64, index.tar_range(span).end - index.tar_range(span).start);
        }
    }
}

/// A table of entries before its compression.
fn entries(bytes: &[u8]) {
    trees(&Entries { table: bytes.to_vec(), tar_size: TAR_BYTES }, TAR_BYTES);
}

/// Uses the entries as two layers, merged and side by side.
fn trees(entries: &Entries, tar_size: u64) {
    let mut merged = TreeBuilder::default();
    if merged.apply(entries).and_then(|()| merged.apply(entries)).is_ok() {
        check(&merged.finish(), tar_size);
    }
    let mut both = OverlayLayers::default();
    if let (Ok(lower), Ok(mut upper)) = (OverlayLayer::new(entries, true), OverlayLayer::new(entries, false))
        && upper.inherit(&lower).and_then(|()| both.push(lower)).and_then(|()| both.push(upper)).is_ok()
    {
        check(&both.finish(), tar_size);
    }
}

/// What the kernel relies on: valid names in order, and directories that form a tree.
fn check(tree: &Tree, tar_size: u64) {
    for (id, inode) in tree.inodes().iter().enumerate() {
        assert!(inode.children().is_sorted_by(|first, second| first.0 < second.0));
        for (name, child) in inode.children() {
            assert!((1..=255).contains(&name.len()) && !matches!(&**name, b"." | b".."));
            assert!(!name.contains(&b'/') && !name.contains(&0));
            if let crate::Content::Directory { parent, .. } = tree.inodes()[*child].content {
                assert!(parent == id && *child > id);
            }
        }
    }
    erofs::write(tree, &[tar_size; 2]).expect("a small file system");
}

#[cfg(test)]
mod tests {
    #[test]
    fn every_target_survives_its_corpus_and_mutations_of_it() {
        let tokens: [&[u8]; 6] = [&[0], &[1], &[255; 4], b"/", b"..", b".wh."];
        dockless_corpus::replay(env!("CARGO_MANIFEST_DIR"), &super::TARGETS, &tokens);
    }
}
