//! Members pack old releases while these are pushed, pulled, deleted and purged, and while disks and machines fail.

use std::path::Path;

use dockless_oci::{Algorithm, media_type};
use dockless_runtime::Disk as _;
use dockless_runtime::simulation::Random;
use dockless_testkit::image::random_bytes;
use dockless_testkit::{Content, Image, ImageBuilder};
use serde_json::{Value, json};

use super::{Fault, Kind, Scene, Setup, metric, play_with_seed, shown};
use crate::host::DATA;
use crate::run::operations::{OLD, is_confirmed, push, serves};

const MEMBERS: usize = 3;
const RELEASES: usize = 8;

fn release(number: usize) -> Image {
    let bytes = [random_bytes(7, 60_000), random_bytes(100 + number as u64, 500)].concat();
    let layer = Content::new(Algorithm::Sha256, media_type::OCI_LAYER_GZIP, bytes);
    ImageBuilder::new(number as u64).with_layers(vec![layer]).build()
}

impl Scene {
    /// Lets one member fail at some step of its packing, and repairs it.
    async fn disturb(&self, random: &mut Random) {
        let member = random.below(MEMBERS);
        self.group.inflict(member, Fault::DiskError { after: random.below(40) as u64 });
        self.wait(random.below(5) as u64).await;
        let faults = [Fault::Kill, Fault::PowerCut, Fault::FullDisk { free: 0 }];
        self.group.inflict(member, *random.pick(&faults));
        self.wait(random.below(4) as u64).await;
        self.group.heal().await.unwrap();
    }

    /// Deletes a release, and with `is_purged` removes its layer from all disks.
    async fn delete_release(&self, number: usize, is_purged: bool) {
        let host = self.group.host(0);
        let delete = async || {
            let response =
                self.users.send(host, "DELETE", &format!("/v2/{OLD}/manifests/v{number}"), None).await;
            if matches!(response.status, 202 | 404) { Ok(()) } else { Err(shown(&response)) }
        };
        self.group.eventually(delete).await.unwrap();
        if !is_purged {
            host.admin("POST", "gc", json!({ "now": true })).await;
            return;
        }
        let purge = async || {
            let image = json!({ "image": format!("v{number}") });
            let response = host.admin("POST", &format!("bin/purge?repository={OLD}"), image).await;
            if is_confirmed(&response) { Ok(()) } else { Err(shown(&response)) }
        };
        self.group.eventually(purge).await.unwrap();
        let layer = &release(number).layers[0];
        for host in self.group.members() {
            let store = Path::new(DATA).join("store");
            let base = dockless_store::blob_path(&store, &layer.digest).with_extension("base");
            let has = |path: &Path| host.disk.borrow().stat(path).is_ok();
            let has_delta = has(&dockless_store::delta_path(&store, &layer.digest));
            assert!(!host.has_intact(layer) && !has(&base) && !has_delta, "v{number} at {}", host.name());
        }
    }
}

#[test]
fn no_release_is_lost_or_kept_by_packing() {
    for seed in dockless_testkit::tier::seeds(4, 100) {
        let kind = if seed % 2 == 0 { Kind::Swarm } else { Kind::Cluster };
        let setup = Setup::plain(kind, MEMBERS, MEMBERS);
        play_with_seed(seed, setup, "storage.pack_after = '2s'\n", async move |scene| {
            let mut random = Random::new(seed);
            let mut kept = Vec::new();
            for number in 0..RELEASES {
                let host = scene.group.host(random.below(MEMBERS));
                let pushed = async || match push(host, &format!("v{number}"), &release(number)).await {
                    response if response.status == 201 => Ok(()),
                    response => Err(shown(&response)),
                };
                scene.group.eventually(pushed).await.unwrap();
                kept.push(number);
                scene.disturb(&mut random).await;
                if number % 3 == 2 {
                    let deleted = kept.remove(random.below(kept.len()));
                    scene.delete_release(deleted, random.one_in(2)).await;
                }
            }
            scene.wait(20).await;
            for member in 0..MEMBERS {
                scene.admin(member, "GET", "disk", Value::Null).await;
                assert!(metric(scene.group.host(member), "dockless_packed_layers").await > 0, "seed {seed}");
            }
            for member in 0..MEMBERS {
                for number in &kept {
                    let served =
                        serves(scene.group.host(member), OLD, &format!("v{number}"), &release(*number)).await;
                    assert_eq!(served, Ok(true), "seed {seed}: v{number} at member {member}");
                }
                let missing = metric(scene.group.host(member), "dockless_blobs_missing_total").await;
                assert_eq!(missing, 0, "seed {seed}: member {member} has lost a layer");
            }
        });
    }
}
