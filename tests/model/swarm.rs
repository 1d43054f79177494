//! The model test of a swarm: members join, leave, fail, are replaced and restored, and the secret is rotated.

use dockless_testkit::machine::swarm::{machine, meet};
use dockless_testkit::wait::eventually;
use dockless_testkit::{Machine, Process, tier};

use super::{Mode, Model};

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
    members: Vec<Machine>,
    /// The actions that are left until all have been performed once more.
    actions: Vec<Action>,
}

impl Swarm {
    fn join(&mut self, model: &Model) {
        let copies = COPIES.to_string();
        let mut member =
            machine(90, None, &[("DOCKLESS_SWARM_COPIES", &copies), ("DOCKLESS_SWARM_ACKNOWLEDGE", &copies)]);
        if let Some(first) = self.members.first() {
            member.set("DOCKLESS_SWARM_TOKEN", &format!("{}@{}", first.secret(), first.address));
        }
        member.options.arguments = model.arguments();
        self.members.push(member.started());
    }

    /// Switches a member off for good.
    async fn lose(&mut self, at: usize) {
        let id = self.members.remove(at).id();
        meet(&self.members).await;
        self.members[0].run(&["swarm", "forget", &id]).expect(0);
    }

    /// Waits, as an operator does, until no member reports missing copies.
    async fn settle(&self) {
        meet(&self.members).await;
        eventually(async || {
            let mut states = self.members.iter().map(Machine::swarm);
            let unsettled = states.find(|status| status.too_few_copies != 0 || status.copies_away != 0);
            unsettled.map_or(Ok(()), |status| Err(format!("copies are missing: {status:#?}")))
        })
        .await;
    }
}

impl Mode for Swarm {
    fn nodes(&self) -> Vec<&Process> {
        self.members.iter().map(Machine::process).collect()
    }

    async fn operate(&mut self, model: &mut Model) {
        if self.actions.is_empty() {
            self.actions = ACTIONS.into();
        }
        let action = self.actions.swap_remove(model.random.below(self.actions.len()));
        let at = model.random.below(MEMBERS);
        model.log(format!("{action:?} at {}", self.members[at].process().address()));
        match action {
            Action::JoinAndLeave => {
                self.join(model);
                meet(&self.members).await;
                self.members.remove(at).run(&["swarm", "leave"]).expect(0);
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
                self.members[at].run(&["swarm", "rotate"]).expect(0);
                let secret = self.members[at].secret();
                for member in &self.members {
                    member.wait_for("the new secret arrives", |_| member.secret() == secret).await;
                }
            }
            Action::Restore => {
                let name = self.members[at].id();
                model.back_up(self.members[at].process(), &name);
                model.delete(self).await;
                for _ in 0..MEMBERS {
                    model.push(self).await;
                }
                let mut member = self.members.remove(at);
                member.kill();
                member.directory = model.restore(&name);
                self.members.push(member.started());
            }
            Action::Repair => {
                let mut member = self.members.remove(at);
                member.kill();
                model.repair(&member.data());
                self.members.push(member.started());
            }
        }
        meet(&self.members).await;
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
#[ignore = "long: the simulation checks the same, except libp2p and retention by pulls"]
async fn a_swarm_loses_no_image() {
    for seed in tier::seeds(1, 5) {
        let (mut model, mut swarm) = (Model::new(seed), Swarm::default());
        (0..MEMBERS).for_each(|_| swarm.join(&model));
        meet(&swarm.members).await;
        model.run(&mut swarm, tier::count(1, 3) * ACTIONS.len()).await;
    }
}
