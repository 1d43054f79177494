//! The model test of a cluster: membership changes, rotation, recovery, backups and repairs, with kills and rollbacks.

use std::path::Path;

use dockless_runtime::simulation::Random;
use dockless_store::blob_path;
use dockless_testkit::machine::cluster::settle;
use dockless_testkit::machine::{Kind, form, free_address, start_all};
use dockless_testkit::wait::eventually;
use dockless_testkit::{Content, Machine, Process, tier};

use super::{Mode, Model};
use crate::bucket::service::Bucket;
use crate::bucket::{recover, saved};

#[derive(Clone, Copy, Debug)]
enum Action {
    Join,
    Leave,
    ReplaceDisk,
    Move,
    RollBack,
    Rotate,
    Kill,
    PowerCutAndRepair,
    Recover,
    BackUpAndRestore,
}

const ACTIONS: [Action; 10] = [
    Action::Join,
    Action::Leave,
    Action::ReplaceDisk,
    Action::Move,
    Action::RollBack,
    Action::Rotate,
    Action::Kill,
    Action::PowerCutAndRepair,
    Action::Recover,
    Action::BackUpAndRestore,
];

struct Cluster {
    machines: Vec<Machine>,
    /// Drawn without replacement, so that even a short run has every action.
    actions: Vec<Action>,
    /// The bucket that all members share; without one, each has the blobs on its disk.
    bucket: Option<Bucket>,
}

/// Repeats a command that is refused during an election.
async fn insist(machine: &Machine, arguments: &[&str]) {
    eventually(async || {
        let result = machine.run(arguments);
        if result.code == Some(0) { Ok(()) } else { Err(result.stderr) }
    })
    .await;
}

impl Cluster {
    async fn new(model: &Model, bucket: Option<Bucket>) -> Self {
        let mut cluster = Self { machines: Vec::new(), actions: Vec::new(), bucket };
        cluster.machines = (0..3).map(|_| cluster.machine(model)).collect();
        form(&mut cluster.machines).await;
        cluster
    }

    fn machine(&self, model: &Model) -> Machine {
        let mut machine = Machine::new(Kind::Cluster);
        machine.options.arguments = model.arguments();
        if let Some(bucket) = &self.bucket {
            machine.options.environment =
                bucket.settings(&[("S3_SHARED_PREFIX", "all"), ("SAVE_METADATA_EVERY", "1s")]);
        }
        machine
    }

    /// Replaces the cluster by one node with its state: from the bucket if there is one, or from a backup.
    async fn restore(&mut self, model: &mut Model) {
        let mut machine = self.machine(model);
        if let Some(bucket) = &self.bucket {
            saved(&self.machines, bucket).await;
            self.machines.clear();
            recover(&machine).expect(0);
        } else {
            settle(&self.machines).await;
            let name = format!("backup-{}", model.steps.len());
            model.back_up(self.nodes()[0], &name);
            machine.directory = model.restore(&name);
        }
        self.machines = vec![machine];
    }

    fn grow_to(&mut self, count: usize, model: &mut Model) {
        while self.machines.len() < count {
            let mut joiner = self.machine(model);
            joiner.start();
            joiner.join(model.random.pick(&self.machines));
            self.machines.push(joiner);
        }
    }
}

impl Mode for Cluster {
    fn nodes(&self) -> Vec<&Process> {
        self.machines.iter().filter_map(|machine| machine.process.as_ref()).collect()
    }

    async fn operate(&mut self, model: &mut Model) {
        if self.actions.is_empty() {
            self.actions = ACTIONS.to_vec();
        }
        let action = self.actions.swap_remove(model.random.below(self.actions.len()));
        // The action concerns the first machine.
        let chosen = model.random.below(self.machines.len());
        self.machines.swap(0, chosen);
        model.log(format!("{action:?} at {}", self.machines[0].client().address()));
        match action {
            Action::Join => self.grow_to(self.machines.len() + 1, model),
            Action::Leave => {
                let id = self.machines[0].own().id;
                insist(model.random.pick(&self.machines), &["cluster", "remove", &id]).await;
                self.machines.remove(0);
            }
            Action::ReplaceDisk => {
                self.machines[0].wipe();
                self.machines[0].start();
                self.machines[0].join(&self.machines[1]);
            }
            Action::Move => {
                self.machines[0].stop();
                self.machines[0].address = free_address();
            }
            Action::RollBack => {
                self.machines[0].kill();
                let snapshot = self.machines[0].snapshot();
                self.machines[0].start();
                model.push(self).await;
                self.machines[0].kill();
                self.machines[0].directory = snapshot;
            }
            Action::Rotate => insist(&self.machines[0], &["cluster", "rotate"]).await,
            Action::Kill => {
                self.machines[0].kill();
                model.push(self).await;
                model.delete(self).await;
            }
            Action::PowerCutAndRepair => {
                model.push(self).await;
                self.machines.iter_mut().for_each(Machine::kill);
                for machine in &self.machines {
                    model.repair(&machine.data());
                }
            }
            Action::Recover => {
                // The status is trusted: the survivor must have what it claims.
                settle(&self.machines).await;
                self.machines.truncate(1);
                self.machines[0].run(&["cluster", "recover"]).expect(0);
            }
            Action::BackUpAndRestore => {
                self.restore(model).await;
                form(&mut self.machines).await;
            }
        }
        start_all(&mut self.machines);
        self.grow_to(3, model);
    }

    async fn check_replicas(&self, model: &Model) {
        if let Some(bucket) = &self.bucket {
            bucket.state().repeat_deletions();
            for image in &model.images {
                for blob in image.blobs() {
                    let objects = bucket.keys(&format!(
                        "all/blobs/sha256/{}/{}",
                        &blob.digest.hex()[..2],
                        blob.digest.hex()
                    ));
                    assert_eq!(objects.len(), 1, "{} of {image}: {objects:?}", blob.digest);
                }
            }
            return settle(&self.machines).await;
        }
        let check_claims = || {
            for status in self.machines.iter().map(Machine::cluster).filter(|status| status.writable) {
                for member in status.members.iter().filter(|member| member.missing_blobs == Some(0)) {
                    let machine = self
                        .machines
                        .iter()
                        .find(|machine| member.addresses.first() == Some(&machine.address));
                    for image in &model.images {
                        let is_held = machine.is_none_or(|machine| image.is_on_disk(&machine.data()));
                        assert!(is_held, "{image} is not on the disk of {member:?}");
                    }
                }
            }
        };
        check_claims();
        for image in &model.images {
            let is_held =
                |blob: &Content| self.machines.iter().any(|machine| has_file(&machine.data(), blob));
            assert!(image.blobs().all(is_held), "a layer of {image} is on no disk");
        }
        settle(&self.machines).await;
        check_claims();
    }
}

#[expect(clippy::disallowed_methods, reason = "the files of a real process")]
fn has_file(data: &Path, blob: &Content) -> bool {
    blob_path(&data.join("store"), &blob.digest).exists()
}

#[tokio::test]
#[ignore = "long: the simulation checks the same, except retention by pulls"]
async fn a_cluster_loses_no_image() {
    for seed in tier::seeds(1, 6) {
        let mut model = Model::new(seed);
        let mut cluster = Cluster::new(&model, None).await;
        model.run(&mut cluster, ACTIONS.len() * tier::count(1, 2)).await;
    }
}

#[tokio::test]
#[ignore = "long: a second run of the model"]
async fn a_cluster_on_a_faulty_bucket_loses_no_image() {
    for seed in tier::seeds(1, 4) {
        let (mut model, bucket) = (Model::new(seed), Bucket::start());
        bucket.state().faults = Some(Random::new(seed));
        let mut cluster = Cluster::new(&model, Some(bucket)).await;
        model.run(&mut cluster, ACTIONS.len() * tier::count(1, 2)).await;
    }
}
