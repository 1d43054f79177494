//! The model test of a single node: kills, restarts, repairs, backups and lost disks.

use dockless_testkit::command::on;
use dockless_testkit::process::Options;
use dockless_testkit::{Process, tier};

use super::{Mode, Model, ModelImage};

const BACKUP: &str = "nightly";

struct Single {
    /// `None` only during an operator action.
    node: Option<Process>,
    options: Options,
    /// The images of the latest backup.
    backed_up: Option<Vec<ModelImage>>,
}

impl Mode for Single {
    fn nodes(&self) -> Vec<&Process> {
        self.node.iter().collect()
    }

    async fn operate(&mut self, model: &mut Model) {
        let node = self.node.take().unwrap();
        let directory = match (model.random.below(6), &self.backed_up) {
            (0, _) => {
                model.log("kill");
                node.kill()
            }
            (1, _) => {
                model.log("restart");
                node.stop().1
            }
            (2, _) => {
                model.log("kill");
                let (data, directory) = (node.data(), node.kill());
                assert!(model.repair(&data), "fsck finds damage after a kill");
                directory
            }
            (3 | 4, Some(images)) => {
                model.log("the disk is lost, and the backup runs on the empty node");
                drop(node);
                let empty = Process::start(&self.options);
                on(&empty.data(), &["backup", &model.path(BACKUP)]);
                model.images.clone_from(images);
                model.deleted.clear();
                model.restore(BACKUP)
            }
            _ => {
                model.back_up(&node, BACKUP);
                self.backed_up = Some(model.images.clone());
                self.node = Some(node);
                return;
            }
        };
        self.node = Some(Process::start_in(directory, &self.options));
    }

    async fn check_replicas(&self, model: &Model) {
        let data = self.nodes()[0].data();
        for image in &model.images {
            assert!(image.is_on_disk(&data), "{image} is not on the disk");
        }
    }
}

#[tokio::test]
async fn a_single_node_loses_no_image() {
    for seed in tier::seeds(1, 20) {
        let mut model = Model::new(seed);
        let options = Options { arguments: model.arguments(), ..Options::default() };
        let mut single = Single { node: Some(Process::start(&options)), options, backed_up: None };
        model.run(&mut single, tier::count(16, 40)).await;
    }
}
