//! Entry points for fuzzing what clients of older protocols send.

use crate::formats::appc::{self, AciName, AciReader, FileName};
use crate::formats::archive::{BLOCK_BYTES, FlatFiles, FlatTree, Unpacker};
use crate::formats::docker_v1::{Description, LayerReader};
use crate::formats::files::Meta;
use crate::formats::image::Image;
use crate::formats::schema1::Pushed;
use crate::formats::torrent::{Announce, info_hashes};

/// A function that takes any bytes and panics only when an invariant is broken.
pub type Target = fn(&[u8]);

/// All targets with the names of their corpus folders.
pub const TARGETS: [(&str, Target); 3] = [("archive", archive), ("document", document), ("query", query)];

/// Not a multiple of a tar block, so that headers arrive in two parts.
const PIECE_BYTES: usize = 700;

/// A layer or an ACI, as it is and with valid checksums, which mutations alone rarely reach.
pub fn archive(bytes: &[u8]) {
    let mut layer = LayerReader::new("{}");
    let _ = layer.update(bytes).and_then(|()| layer.finish());
    flatten(bytes);
    let repaired = with_checksums(bytes);
    if flatten(&repaired).is_some() {
        let mut aci = AciReader::default();
        let _ = aci.update(&repaired).and_then(|_| aci.finish());
    }
}

fn with_checksums(bytes: &[u8]) -> Vec<u8> {
    let mut bytes = bytes.to_vec();
    for block in bytes.chunks_exact_mut(BLOCK_BYTES).filter(|block| block[257..].starts_with(b"ustar")) {
        let mut header = tar::Header::from_byte_slice(block).clone();
        header.set_cksum();
        block.copy_from_slice(header.as_bytes());
    }
    bytes
}

/// A flattened layer has the size that is announced before it is written.
fn flatten(layer: &[u8]) -> Option<()> {
    let mut tree = Unpacker::new(FlatTree::default());
    layer.chunks(PIECE_BYTES).try_for_each(|piece| tree.update(piece)).ok()?;
    let files = FlatFiles::new(tree.finish().ok()?, "rootfs");
    let mut written: usize = files.directories().chain(files.others()).map(|bytes| bytes.len()).sum();
    if let Some(copy) = files.copy_layer(0) {
        let mut copy = Unpacker::new(copy);
        copy.update(layer).ok()?;
        written += copy.finish().ok()?.take().len();
    }
    assert_eq!(written as u64, files.size());
    Some(())
}

/// A V1 description, a manifest of schema 1, an AppC manifest, an image configuration or a list of files.
pub fn document(bytes: &[u8]) {
    assert!(Pushed::read(bytes).ok().is_none_or(|pushed| !pushed.layers.is_empty()));
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    let name = AciName::new("registry.lan", "app").expect("the name is valid");
    let _ = (Description::read(text), appc::dependencies(text), appc::configuration(text, &name, &[]));
    if let Ok(configuration) = serde_json::from_str(text) {
        let _ = appc::manifest(&Image { layers: Vec::new(), configuration }, &name, "1");
    }
    if let Ok(meta) = Meta::read(bytes) {
        let _ = meta.encode();
    }
}

/// A query of the tracker, or the name of an ACI.
pub fn query(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    if let (Ok(announce), Ok(hashes)) = (Announce::read(text), info_hashes(text)) {
        assert_eq!(announce.info_hash, hashes[0]);
    }
    for meaning in FileName::meanings(text) {
        assert!(text.starts_with(&format!("{}-{}-", meaning.name, meaning.version)));
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn every_target_survives_its_corpus_and_mutations_of_it() {
        dockless_corpus::replay(env!("CARGO_MANIFEST_DIR"), &super::TARGETS, dockless_corpus::TEXT);
    }
}
