//! Which layers are packed, and against which bases.

use std::time::Duration;

use dockless_local::StorageSettings;
use dockless_local::gc::{Cursor, Wait};
use dockless_oci::Digest;
use dockless_runtime::Disk as _;
use dockless_runtime::simulation::Simulation;
use dockless_store::conformance::content;
use dockless_store::{DataDirectory, Form};

use super::fixture::{DATA, Machine, blob_file, path};
use crate::Settings;

const HOUR: Duration = Duration::from_secs(3600);

fn machine(pack_after: Option<Duration>) -> Machine {
    let simulation = Simulation::new(1);
    drop(DataDirectory::open(&*simulation.disk(), DATA.as_ref()).unwrap());
    let settings = StorageSettings { pack_after, data_directory: Some(DATA.into()), ..Default::default() };
    Machine::durable(simulation, Settings::from(settings))
}

/// The layers of one `series` differ in a few bytes.
fn layer(series: u64, number: u64) -> Vec<u8> {
    [content(series, 50_000), content(100 + number, 100)].concat()
}

impl Machine {
    /// Pushes the layers as the images `v0`, `v1` and so on, and returns their manifests.
    fn push_releases(&self, layers: &[Vec<u8>]) -> Vec<Vec<u8>> {
        let push = |(number, layer): (usize, &Vec<u8>)| {
            self.push_layers("app", Some(&format!("v{number}")), &[layer])
        };
        layers.iter().enumerate().map(push).collect()
    }

    /// The number of layers that `gc --now` packs.
    fn collect_and_pack(&self) -> u64 {
        let collected = self.registry.collector().collect_and_pack(Cursor::default(), Wait::None, HOUR);
        let (done, _) = self.run(collected).unwrap();
        assert!(done.complete);
        done.packed.layers
    }

    /// For each layer, `w` if it is whole, `-` if it is absent, and otherwise the position of its base.
    fn forms(&self, layers: &[Vec<u8>]) -> String {
        let digests = Vec::from_iter(layers.iter().map(|layer| Digest::sha256(layer)));
        let packing = self.registry.local.blobs.packing().unwrap();
        let form = |digest| match packing.form(digest).unwrap() {
            Form::Whole { .. } => "w".to_owned(),
            Form::Absent => "-".to_owned(),
            Form::Packed { base, .. } => digests.iter().position(|one| *one == base).unwrap().to_string(),
        };
        digests.iter().map(form).collect()
    }

    fn format(&self) -> String {
        let stamp =
            dockless_runtime::disk::read_file(&*self.simulation.disk(), &path("format"), 100).unwrap();
        String::from_utf8(stamp).unwrap()
    }
}

#[test]
fn only_layers_that_are_cold_in_all_repositories_are_packed() {
    let machine = machine(Some(HOUR * 10));
    let layers = Vec::from_iter((0..6).map(|number| layer(1, number)));
    let manifests = machine.push_releases(&layers);
    machine.push_layers("other", Some("only"), &[&layers[1]]);
    machine.report("edge", &[("app:v2", &Digest::sha256(&manifests[2]))]);
    assert_eq!(machine.collect_and_pack(), 0);
    assert!(machine.format().contains("format 1\ncreated by"));

    machine.simulation.run_for(HOUR * 9);
    machine.manifest("app", "v3").unwrap();
    machine.simulation.run_for(HOUR * 3);
    assert_eq!(machine.forms(&layers), "5www5w");
    assert!(machine.format().contains("format 2\ncreated by"));
    assert_eq!(machine.metric("dockless_packed_layers "), 2);
    assert!(machine.metric("dockless_packed_saved_bytes ") > 98_000);
    for layer in &layers {
        assert!(machine.blob("app", &Digest::sha256(layer)).unwrap() == *layer);
    }
}

#[test]
fn never_packs_nothing() {
    let machine = machine(None);
    let layers = [layer(1, 0), layer(1, 1)];
    machine.push_releases(&layers);
    machine.simulation.run_for(HOUR * 3);
    assert_eq!((machine.collect_and_pack(), machine.forms(&layers).as_str()), (0, "ww"));
}

#[test]
fn releases_that_turn_cold_one_by_one_share_a_base_until_they_differ_too_much() {
    let machine = machine(Some(HOUR));
    let layers = Vec::from_iter((0..9).map(|number| layer(1 + number / 5, number)));
    for (number, layer) in layers.iter().enumerate() {
        machine.push_layers("app", Some(&format!("v{number}")), &[layer]);
        machine.simulation.run_for(HOUR * 3);
    }
    assert_eq!(machine.forms(&layers), "1w1116w6w");
}

#[test]
fn the_layers_of_a_deleted_base_get_a_new_one() {
    let machine = machine(Some(HOUR));
    let layers = [layer(1, 0), layer(1, 1), layer(1, 2), layer(1, 3), layer(2, 4)];
    machine.push_releases(&layers);
    machine.simulation.run_for(HOUR * 3);
    assert_eq!(machine.forms(&layers), "333ww");
    machine.remove("v3");
    machine.collect_and_pack();
    assert_eq!(machine.forms(&layers), "22w-w");
    let base = blob_file(&Digest::sha256(&layers[3])).with_extension("base");
    assert!(machine.simulation.disk().stat(&base).is_err());
    assert!(layers[..3].iter().all(|layer| machine.keeps_file(layer)));
}

#[test]
fn a_full_disk_postpones_packing_and_fails_no_collection() {
    let machine = machine(Some(HOUR));
    let layers = [layer(1, 0), layer(1, 1)];
    machine.push_releases(&layers);
    // The ledger frees its journal first.
    machine.simulation.run_for(HOUR * 9 / 10);
    let disk = machine.simulation.disk();
    disk.set_capacity(1 << 40);
    disk.set_capacity((1 << 40) - disk.free_bytes("/".as_ref()).unwrap() + 500_000);
    machine.simulation.run_for(HOUR * 3);
    assert_eq!(disk.free_bytes("/".as_ref()).unwrap() / 1_000_000, 0);
    assert_eq!((machine.collect_and_pack(), machine.forms(&layers).as_str()), (0, "ww"));
    disk.set_capacity(1 << 40);
    assert_eq!((machine.collect_and_pack(), machine.forms(&layers).as_str()), (1, "1w"));
}
