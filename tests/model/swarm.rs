//! The model test of a swarm: members join, leave, fail, are replaced and restored, and the secret is rotated.

use std::sync::Arc;

use dockless_testkit::process::{Options, free_port};
use dockless_testkit::{Process, tier};
use tempfile::TempDir;

use super::{Mode, Model, eventually};
use crate::swarm::{Member, environment};

/// With two copies, the loss of one disk reveals a copy that was counted but not made.
const COPIES: usize = 2;
const MEMBERS: usize = 3;

#[derive(Clone, Copy, Debug)]
enum Action {
    JoinAndLeave,
    LoseDisk,
    ReplacePool,
    Rotate,
    Restore,
    Repair,
}

const ACTIONS: [Action; 6] = [
    Action::JoinAndLeave,
    Action::LoseDisk,
    Action::ReplacePool,
    Action::Rotate,
    Action::Restore,
    Action::Repair,
];

#[derive(Default)]
struct Swarm {
    /// Each with the configuration of its first start, whose token may have been replaced since.
    members: Vec<(Member, Options)>,
    /// The actions that are left until all have been performed once more.
    actions: Vec<Action>,
}

impl Swarm {
    fn join(&mut self, model: &Model) {
        let (port, copies) = (free_port(), COPIES.to_string());
        let token =
            self.members.first().map(|(first, _)| format!("{}@127.0.0.1:{}", first.secret(), first.port));
        let mut settings =
            vec![("DOCKLESS_SWARM_COPIES", copies.as_str()), ("DOCKLESS_SWARM_ACKNOWLEDGE", &copies)];
        settings.extend(token.as_deref().map(|token| ("DOCKLESS_SWARM_TOKEN", token)));
        let options = Options {
            arguments: model.arguments(),
            environment: environment(90, port, None, &settings),
            port: None,
        };
        self.start(Arc::new(tempfile::tempdir().unwrap()), port, options);
    }

    fn start(&mut self, directory: Arc<TempDir>, port: u16, options: Options) {
        self.members.push((Member { process: Process::start_in(directory, &options), port }, options));
    }

    /// Switches a member off for good.
    async fn lose(&mut self, at: usize) {
        let id = self.members.remove(at).0.id();
        self.meet().await;
        self.members[0].0.run(&["swarm", "forget", &id]).expect(0);
    }

    async fn meet(&self) {
        for (member, _) in &self.members {
            member.knows(self.members.len() - 1).await;
        }
    }

    /// Waits, as an operator does, until no member reports missing copies.
    async fn settle(&self) {
        self.meet().await;
        eventually(async || {
            let mut states = self.members.iter().map(|(member, _)| member.status());
            let unsettled = states.find(|status| status["too_few_copies"] != 0 || status["copies_away"] != 0);
            unsettled.map_or(Ok(()), |status| Err(format!("copies are missing: {status:#}")))
        })
        .await;
    }
}

impl Mode for Swarm {
    fn nodes(&self) -> Vec<&Process> {
        self.members.iter().map(|(member, _)| &member.process).collect()
    }

    async fn operate(&mut self, model: &mut Model) {
        if self.actions.is_empty() {
            self.actions = ACTIONS.into();
        }
        let action = self.actions.swap_remove(model.random.below(self.actions.len()));
        let at = model.random.below(MEMBERS);
        model.log(format!("{action:?} at {}", self.members[at].0.process.address()));
        match action {
            Action::JoinAndLeave => {
                self.join(model);
                self.meet().await;
                self.members.remove(at).0.run(&["swarm", "leave"]).expect(0);
            }
            Action::LoseDisk => {
                self.lose(at).await;
                self.join(model);
            }
            Action::ReplacePool => {
                (0..MEMBERS).for_each(|_| self.join(model));
                for _ in 0..MEMBERS {
                    self.settle().await;
                    self.lose(0).await;
                }
            }
            Action::Rotate => {
                self.members[at].0.run(&["swarm", "rotate"]).expect(0);
                let secret = self.members[at].0.secret();
                for (member, _) in &self.members {
                    member.wait_for("the new secret arrives", |_| member.secret() == secret).await;
                }
            }
            Action::Restore => {
                let name = self.members[at].0.id();
                model.back_up(&self.members[at].0.process, &name);
                model.delete(self).await;
                for _ in 0..MEMBERS {
                    model.push(self).await;
                }
                let (Member { process, port }, options) = self.members.remove(at);
                drop(process);
                self.start(model.restore(&name), port, options);
            }
            Action::Repair => {
                let (Member { process, port }, options) = self.members.remove(at);
                let (data, directory) = (process.data(), process.kill());
                model.repair(&data);
                self.start(directory, port, options);
            }
        }
        self.meet().await;
    }

    async fn check_replicas(&self, model: &Model) {
        self.settle().await;
        for image in &model.images {
            let disks = self.nodes().iter().filter(|node| image.is_on_disk(&node.data())).count();
            assert!(disks >= COPIES, "no member reports missing copies, but {image} is on {disks} disks");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_swarm_loses_no_image() {
    for seed in tier::seeds(1, 5) {
        let (mut model, mut swarm) = (Model::new(seed), Swarm::default());
        (0..MEMBERS).for_each(|_| swarm.join(&model));
        swarm.meet().await;
        model.run(&mut swarm, tier::count(1, 3) * ACTIONS.len()).await;
    }
}
