//! Packed layers: no reader notices them, and no crash, fault or deletion of another blob loses one.

use std::time::Duration;

use dockless_runtime::Priority;
use dockless_runtime::disk::{read_file, write_file_durable};
use dockless_runtime::simulation::Fault;

use super::*;
use crate::conformance::read;
use crate::error::StoreError;
use crate::{Form, PackOutcome, PackedCheck, Packing, check_packed};

/// Two pieces in one window.
const SMALL: usize = 300_000;

struct Layer {
    bytes: Bytes,
    digest: Digest,
}

/// Layers that differ from each other in a few bytes.
fn releases<const N: usize>(size: usize) -> [Layer; N] {
    std::array::from_fn(|number| {
        let mut bytes = content(1, size).to_vec();
        bytes.splice(size / 2..size / 2, content(number as u64 + 2, 100));
        Layer { digest: Digest::sha256(&bytes), bytes: bytes.into() }
    })
}

struct Node {
    simulation: Simulation,
    store: Arc<FilesystemStore>,
    packing: Arc<dyn Packing>,
}

impl Node {
    fn on(disk: &Arc<SimDisk>) -> Self {
        let simulation = Simulation::with_disk(1, disk.clone());
        let store = simulation.block_on(open(simulation.runtime(), WIDE));
        Self { packing: store.packing().unwrap(), simulation, store }
    }

    /// Has all `layers`, and the first `packed` ones after the first as deltas of that one.
    fn with(layers: &[Layer], packed: usize) -> Self {
        let node = Self::on(&SimDisk::new());
        layers.iter().for_each(|layer| node.push(layer));
        for layer in layers.iter().skip(1).take(packed) {
            assert!(matches!(node.pack(layer, &layers[0]), Ok(PackOutcome::Packed { .. })));
        }
        node
    }

    fn push(&self, layer: &Layer) {
        self.simulation.block_on(push(&*self.store, &layer.bytes, &layer.digest)).unwrap();
    }

    fn pack(&self, layer: &Layer, base: &Layer) -> Result<PackOutcome, StoreError> {
        self.simulation.block_on(self.packing.pack(&layer.digest, &base.digest))
    }

    fn delete(&self, layer: &Layer) -> Result<u64, StoreError> {
        self.simulation.block_on(self.store.delete(std::slice::from_ref(&layer.digest)))
    }

    fn size(&self, layer: &Layer) -> Option<u64> {
        self.simulation.block_on(self.store.size(&layer.digest)).unwrap()
    }

    fn read(&self, layer: &Layer) -> Result<Option<Vec<u8>>, StoreError> {
        self.simulation.block_on(async {
            let Some(blob) = self.store.open(&layer.digest).await? else { return Ok(None) };
            Ok(Some(read(&blob, 0, blob.size, 100_000).await?))
        })
    }

    fn serves(&self, layer: &Layer) -> bool {
        self.read(layer).is_ok_and(|bytes| bytes.is_some_and(|bytes| bytes == layer.bytes))
    }

    fn is_packed(&self, layer: &Layer) -> bool {
        matches!(self.packing.form(&layer.digest).unwrap(), Form::Packed { .. })
    }

    /// The paths of all files that have content of blobs, or mark it.
    fn files(&self) -> Vec<PathBuf> {
        let disk = self.simulation.disk();
        let mut waiting =
            Vec::from(["blobs", "packed", "bases", "incoming"].map(|name| Path::new(ROOT).join(name)));
        let mut files = Vec::new();
        while let Some(directory) = waiting.pop() {
            for entry in disk.list(&directory).unwrap_or_default() {
                if entry.is_dir { &mut waiting } else { &mut files }.push(directory.join(entry.name));
            }
        }
        files.sort();
        files
    }
}

#[test]
fn a_packed_layer_has_the_same_size_ranges_and_chain_list() {
    for size in [40_000, SMALL, 9 << 20] {
        let layers = releases::<2>(size);
        let [base, layer] = &layers;
        let node = Node::with(&layers, 0);
        let list = node.simulation.block_on(node.store.chain_list(&layer.digest)).unwrap();
        let Ok(PackOutcome::Packed { delta_bytes }) = node.pack(layer, base) else { panic!("{size}") };
        assert!(delta_bytes < size as u64 / 50, "{delta_bytes}");

        let node = Node::on(&node.simulation.disk());
        assert!(node.simulation.disk().stat(&layout().blob(&layer.digest)).is_err());
        assert_eq!(node.size(layer), Some(layer.bytes.len() as u64));
        assert_eq!(node.simulation.block_on(node.store.chain_list(&layer.digest)).unwrap(), list);
        assert!(node.serves(layer));
        node.simulation.block_on(async {
            let blob = node.store.open(&layer.digest).await.unwrap().unwrap();
            for (from, to) in [(size - 10, size + 100), (0, 1), (size / 3, size / 2)] {
                let bytes = read(&blob, from as u64, to as u64, 70_000).await.unwrap();
                assert!(bytes == layer.bytes[from..to], "{from}..{to} of {size}");
            }
            assert_eq!(node.store.scrub(&layer.digest, u64::MAX).await, Ok(Some(blob.size)));
        });
        let totals = node.packing.count().unwrap();
        assert_eq!((totals.layers, totals.whole_bytes, totals.bytes), (1, size as u64 + 100, delta_bytes));
    }
}

#[test]
fn a_different_layer_stays_whole_and_deltas_form_no_chain() {
    let layers = releases::<3>(SMALL);
    let [base, packed, whole] = &layers;
    let node = Node::with(&layers, 1);
    let bytes = [&base.bytes[..SMALL * 7 / 10], &content(9, SMALL * 3 / 10)].concat();
    let different = Layer { digest: Digest::sha256(&bytes), bytes: bytes.into() };
    node.push(&different);
    let before = node.files();
    assert_eq!(node.pack(&different, base), Ok(PackOutcome::TooDifferent));
    assert_eq!(node.pack(whole, packed), Ok(PackOutcome::Skipped));
    assert_eq!(node.pack(base, whole), Ok(PackOutcome::Skipped));
    assert_eq!(node.files(), before);
}

#[test]
fn a_deleted_base_is_hidden_and_goes_with_its_last_delta() {
    let layers = releases::<3>(SMALL);
    let [base, first, second] = &layers;
    let node = Node::with(&layers, 2);
    assert_eq!(node.delete(base), Ok(0));
    assert_eq!((node.size(base), node.read(base)), (None, Ok(None)));
    assert!(node.delete(first).unwrap() < 1_000);
    assert!(node.serves(second));
    assert!(node.delete(second).unwrap() > SMALL as u64);
    assert_eq!(node.files(), Vec::<PathBuf>::new());
}

#[test]
fn erasing_a_base_leaves_only_the_whole_files_of_its_dependants() {
    let layers = releases::<3>(SMALL);
    let node = Node::with(&layers, 2);
    node.delete(&layers[0]).unwrap();
    node.simulation.block_on(node.packing.erase_base(&layers[0].digest)).unwrap();
    let mut whole = Vec::from_iter(layers[1..].iter().map(|layer| layout().blob(&layer.digest)));
    whole.sort();
    assert_eq!(node.files(), whole);
    assert!(node.serves(&layers[1]) && node.serves(&layers[2]));
}

#[test]
fn a_layer_that_is_read_three_times_in_a_day_becomes_whole() {
    let layers = releases::<2>(SMALL);
    let node = Node::with(&layers, 1);
    for hours in [1, 24, 1, 1, 1] {
        assert!(node.is_packed(&layers[1]));
        assert!(node.serves(&layers[1]));
        node.simulation.run_for(Duration::from_secs(hours * 3600));
    }
    assert!(!node.is_packed(&layers[1]) && node.serves(&layers[1]));
    assert_eq!(node.files().len(), 2);
}

#[test]
fn a_layer_that_is_deleted_during_its_packing_or_unpacking_stays_deleted() {
    let layers = releases::<2>(SMALL);
    let [base, layer] = &layers;
    for is_packed in [false, true] {
        for steps in 0..40 {
            let node = Node::with(&layers, usize::from(is_packed));
            let change = async {
                if is_packed {
                    node.packing.unpack(&layer.digest, Priority::Push).await
                } else {
                    node.packing.pack(&layer.digest, &base.digest).await.map(drop)
                }
            };
            let delete = async {
                for _ in 0..steps {
                    node.store.size(&base.digest).await?;
                    node.simulation.runtime().blocking("a step", || {}).await?;
                }
                node.store.delete(std::slice::from_ref(&layer.digest)).await
            };
            node.simulation.block_on(futures_util::future::try_join(change, delete)).unwrap();
            assert_eq!(node.files(), [layout().blob(&base.digest)], "after {steps} steps");
        }
    }
}

#[test]
fn every_damaged_byte_of_a_delta_is_noticed_and_a_push_repairs_it() {
    let layers = releases::<2>(SMALL);
    let layer = &layers[1];
    let intact = Node::with(&layers, 1).simulation.disk();
    let path = layout().delta(&layer.digest);
    for offset in (0..intact.stat(&path).unwrap().size).step_by(7) {
        let node = Node::on(&intact.fork());
        let disk = node.simulation.disk();
        disk.damage(&path, offset).unwrap();
        let checked = check_packed(&*disk, Path::new(ROOT), &layer.digest, drop).unwrap();
        assert!(matches!(checked, PackedCheck::Damaged { path: found, .. } if found == path), "at {offset}");
        assert_eq!(node.read(layer), Err(StoreError::Damaged(layer.digest.clone())), "at {offset}");
        assert_eq!(node.size(layer), None);
        node.push(layer);
        node.packing.tidy().unwrap();
        assert!(node.serves(layer) && node.serves(&layers[0]));
        assert_eq!(node.files().len(), 2);
    }
}

#[test]
fn a_damaged_base_keeps_the_layers_that_do_not_need_its_damaged_bytes() {
    let [base, needing] = releases::<2>(SMALL);
    let bytes = base.bytes.slice(SMALL / 10..);
    let layers = [base, needing, Layer { digest: Digest::sha256(&bytes), bytes }];
    let [base, needing, spared] = &layers;
    for deleted_at in [None, Some("before"), Some("after")] {
        let node = Node::with(&layers, 2);
        let mut path = layout().blob(&base.digest);
        if deleted_at == Some("before") {
            node.delete(base).unwrap();
            path = layout().deleted_base(&base.digest);
        }
        node.simulation.disk().damage(&path, 1_000).unwrap();
        assert!(node.simulation.block_on(node.store.scrub(&needing.digest, u64::MAX)).is_err());
        if deleted_at == Some("after") {
            node.delete(base).unwrap();
        }
        assert_eq!([base, needing].map(|layer| node.size(layer)), [None; 2]);
        assert!(node.packing.tidy().unwrap(), "no round would unpack the layer");
        assert!(node.size(spared).is_some() && node.serves(spared), "{deleted_at:?}");
        let checked = check_packed(&*node.simulation.disk(), Path::new(ROOT), &spared.digest, |_| {});
        assert_eq!(checked.unwrap(), PackedCheck::Sound);
        node.simulation.block_on(node.packing.erase_base(&base.digest)).unwrap();
        assert!(!node.is_packed(spared) && node.serves(spared), "{deleted_at:?}");
    }
}

#[test]
fn layers_that_need_the_damaged_bytes_are_absent_until_their_base_is_repaired() {
    let layers = releases::<3>(SMALL);
    let [base, first, second] = &layers;
    for is_deleted in [false, true] {
        let node = Node::with(&layers, 2);
        let mut path = layout().blob(&base.digest);
        if is_deleted {
            node.delete(base).unwrap();
            path = layout().deleted_base(&base.digest);
        }
        node.simulation.disk().damage(&path, 1_000).unwrap();
        let scrubbed = node.simulation.block_on(node.store.scrub(&first.digest, u64::MAX));
        assert_eq!(scrubbed, Err(StoreError::Damaged(first.digest.clone())));
        assert_eq!([base, first, second].map(|layer| node.size(layer)), [None; 3]);
        node.packing.tidy().unwrap();
        node.push(base);
        node.packing.tidy().unwrap();
        assert!(node.serves(first) && node.serves(second));
        assert!(!node.simulation.block_on(node.packing.is_deleted_base(&base.digest)).unwrap());
    }
}

/// Every change of the form of a layer. Of the four layers, the second and the third are never deleted.
fn change_forms(node: &Node, layers: &[Layer; 4]) -> Result<(), StoreError> {
    let [first_base, one, other, second_base] = layers;
    node.pack(one, first_base)?;
    node.pack(other, first_base)?;
    node.delete(first_base)?;
    node.pack(one, second_base)?;
    node.simulation.block_on(node.packing.erase_base(&first_base.digest))?;
    node.pack(other, second_base)?;
    node.push_again(one)?;
    node.packing.tidy()?;
    node.delete(second_base).map(drop)
}

impl Node {
    fn push_again(&self, layer: &Layer) -> Result<(), StoreError> {
        self.simulation.block_on(self.store.store(&layer.digest, layer.bytes.clone()))
    }

    /// Checks that both kept layers are there, outlive the deletion of all bases, and leave nothing behind.
    fn check_kept(&self, layers: &[Layer; 4]) -> Result<(), &'static str> {
        let are_served = || self.serves(&layers[1]) && self.serves(&layers[2]);
        if !are_served() {
            return Err("a layer is lost");
        }
        self.delete(&layers[0]).and(self.delete(&layers[3])).unwrap();
        self.packing.tidy().unwrap();
        if !are_served() {
            return Err("a layer is lost with its base");
        }
        self.delete(&layers[1]).and(self.delete(&layers[2])).unwrap();
        self.packing.tidy().unwrap();
        if self.files().is_empty() { Ok(()) } else { Err("files are left for ever") }
    }
}

/// Cuts the power at each operation of [`change_forms`]. Syncs of the paths that match `ignored` have no effect.
fn cut_power_everywhere(ignored: fn(&Path) -> bool) -> Result<u64, String> {
    let layers = releases::<4>(40_000);
    let before = Node::with(&layers, 0).simulation.disk();
    for cut in 0.. {
        let node = Node::on(&before.fork());
        let disk = node.simulation.disk();
        disk.ignore_syncs_matching(ignored);
        disk.fail_from(disk.operations() + cut);
        let is_done = change_forms(&node, &layers).is_ok();
        disk.fail_from(0);
        node.simulation.kill();
        for seed in 0..8 {
            let disk = disk.fork();
            disk.crash(seed);
            Node::on(&disk)
                .check_kept(&layers)
                .map_err(|why| format!("cut at {cut}, crash {seed}: {why}"))?;
        }
        if is_done {
            return Ok(cut);
        }
    }
    Err("the work never ends".into())
}

#[test]
fn a_power_cut_at_any_step_loses_no_layer() {
    let operations = cut_power_everywhere(|_| false).unwrap();
    assert!(operations > 60, "only {operations} operations were cut");
}

#[test]
fn the_syncs_of_deltas_and_markers_are_needed() {
    let ignored: [fn(&Path) -> bool; 3] = [
        |path| path.starts_with(layout().incoming_files()),
        |path| path.starts_with(Path::new(ROOT).join("packed")),
        |path| path.starts_with(layout().bases()),
    ];
    for ignored in ignored {
        assert!(cut_power_everywhere(ignored).is_err());
    }
}

#[test]
fn a_failed_operation_or_a_full_disk_loses_no_layer() {
    let layers = releases::<4>(40_000);
    let before = Node::with(&layers, 0).simulation.disk();
    for fault in [Fault::Eio, Fault::Enospc, Fault::ShortWrite] {
        for at in 0.. {
            let node = Node::on(&before.fork());
            let disk = node.simulation.disk();
            let failing = disk.operations() + at;
            disk.fail_with(failing, fault);
            let changed = change_forms(&node, &layers);
            if disk.operations() <= failing {
                assert_eq!(changed, Ok(()));
                break;
            }
            // The node goes on, and loses its power later.
            change_forms(&node, &layers).unwrap();
            let crashed = disk.fork();
            crashed.crash(at % 4);
            assert_eq!(Node::on(&crashed).check_kept(&layers), Ok(()), "{fault:?} at {at}");
        }
    }
}

/// Every later release must rebuild these files. The delta's window begins within a Huffman block of the base.
#[test]
fn the_golden_delta_rebuilds_its_layer() {
    let base = Bytes::from_static(include_bytes!("packing/base.gz"));
    let base = Layer { digest: Digest::sha256(&base), bytes: base };
    let digest =
        Digest::parse("sha256:68649337916cd2f1b8fb9d4f1f2dc2a897a77ac529d6e03aff1a3c78b3ff467d").unwrap();
    let node = Node::with(&[base], 0);
    let disk = node.simulation.disk();
    disk.create_dir_all(&layout().delta_shard(&digest)).unwrap();
    write_file_durable(&*disk, &layout().delta(&digest), include_bytes!("packing/delta"), false).unwrap();
    node.simulation.block_on(node.packing.unpack(&digest, Priority::Push)).unwrap();
    assert_eq!(Digest::sha256(&read_file(&*disk, &layout().blob(&digest), 1 << 20).unwrap()), digest);
}
