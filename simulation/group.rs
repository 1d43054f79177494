//! The members of a swarm or cluster, what their operator does, and their faults.

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::time::Duration;

use dockless_runtime::Runtime;
use dockless_runtime::simulation::SimDisk;
use serde_json::{Value, json};

use crate::Checked;
use crate::bucket::Bucket;
use crate::host::Host;
use crate::network::{Obstacles, Wires};
use crate::plan::{Fault, Kind, Setup};

/// How long the members may need to recover from faults.
const RECOVERY_MAX: Duration = Duration::from_secs(180);

pub(crate) struct Group {
    pub(crate) setup: Setup,
    pub(crate) world: Runtime,
    pub(crate) machines: Vec<Machine>,
    pub(crate) bucket: Option<Bucket>,
    wires: Wires,
}

pub(crate) struct Machine {
    pub(crate) host: Host,
    pub(crate) is_member: Cell<bool>,
    backup: RefCell<Option<Arc<SimDisk>>>,
}

impl Group {
    /// The machines, of which only the first runs. `configuration` has further lines for all.
    pub(crate) async fn found(
        world: &Runtime,
        setup: &Setup,
        seed: u64,
        configuration: &str,
    ) -> Checked<Self> {
        let wires = Wires::new(world.clock.clone(), seed, setup.bytes_per_second);
        let machine = |number: usize| {
            let host = Host::new(world, &wires, number as u8, seed);
            let mut text = format!("{configuration}swarm.copies = {}\n", setup.copies);
            if setup.kind == Kind::Swarm {
                text += &format!("swarm.acknowledge = {}\n", setup.acknowledge);
            }
            if setup.has_bucket {
                text += &Bucket::configuration();
            }
            if setup.is_cache(number) {
                text += "swarm.role = 'cache'\n";
                if setup.has_retention_at_cache {
                    text += "[[gc.retention]]\nrepositories = '**'\nkeep_newest = 1\n";
                }
            }
            host.configuration.replace(text);
            Machine { host, is_member: Cell::new(number == 0), backup: RefCell::default() }
        };
        let machines = (0..=setup.members).map(machine).collect();
        let bucket = setup.has_bucket.then(|| Bucket::start(world, &wires, seed));
        let group = Self { setup: setup.clone(), world: world.clone(), machines, bucket, wires };
        group.host(0).start().await?;
        group.host(0).must("POST", &group.path("create"), json!({})).await?;
        Ok(group)
    }

    pub(crate) fn host(&self, number: usize) -> &Host {
        &self.machines[number].host
    }

    pub(crate) fn members(&self) -> impl Iterator<Item = &Host> {
        self.machines.iter().filter(|machine| machine.is_member.get()).map(|machine| &machine.host)
    }

    fn path(&self, command: &str) -> String {
        let group = if self.setup.kind == Kind::Swarm { "swarm" } else { "cluster" };
        format!("{group}/{command}").trim_end_matches('/').to_owned()
    }

    fn other_than(&self, number: usize) -> &Host {
        self.members().find(|host| host.name() != self.host(number).name()).unwrap()
    }

    /// Repeats `check` until it holds. The error is its last one.
    pub(crate) async fn eventually<T>(&self, mut check: impl AsyncFnMut() -> Checked<T>) -> Checked<T> {
        let (clock, began) = (&self.world.clock, self.world.clock.monotonic());
        loop {
            let (checked, waited) = (check().await, clock.monotonic().saturating_sub(began));
            if checked.is_ok() || waited > RECOVERY_MAX {
                return checked;
            }
            clock.sleep(Duration::from_millis(500) + waited / 2).await;
        }
    }

    /// Waits until all members are connected, and say that they have their copies.
    pub(crate) async fn settle(&self) -> Checked {
        let count = self.members().count();
        self.eventually(async || {
            for host in self.members() {
                let status = host.must("GET", &self.path(""), Value::Null).await?;
                let members = status["members"].as_array().cloned().unwrap_or_default();
                let connected = members.iter().filter(|one| one["connected"] == true).count();
                if connected + usize::from(self.setup.kind == Kind::Swarm) != count {
                    return Err(format!("the members do not find each other: {} has {status}", host.name()));
                }
                let is_complete = |one: &Value| {
                    one["missing_blobs"] == 0
                        && one["role"] != "joining"
                        && one["applied"] == members[0]["applied"]
                };
                let is_settled = match self.setup.kind {
                    Kind::Swarm => status["too_few_copies"] == 0 && status["catching_up"] != true,
                    Kind::Cluster => status["writable"] == true && members.iter().all(is_complete),
                };
                if !is_settled {
                    return Err(format!("the members do not catch up: {} has {status}", host.name()));
                }
            }
            Ok(())
        })
        .await
    }

    pub(crate) async fn join(&self, number: usize) -> Checked {
        let (host, member) = (self.host(number), self.other_than(number));
        host.start().await?;
        let token = member.must("GET", &self.path("token"), Value::Null).await?;
        host.must("POST", &self.path("join"), token).await?;
        self.machines[number].is_member.set(true);
        self.settle().await
    }

    /// Whether the others can still keep all copies, and a quorum.
    pub(crate) fn can_spare(&self) -> bool {
        self.members().count() > self.setup.members.min(3 + usize::from(self.setup.has_cache))
    }

    pub(crate) async fn leave(&self, number: usize) -> Checked {
        match self.setup.kind {
            Kind::Swarm => drop(self.host(number).must("POST", "swarm/leave", json!({})).await?),
            Kind::Cluster => {
                let status = self.host(number).must("GET", "cluster", Value::Null).await?;
                let own =
                    status["members"].as_array().unwrap().iter().find(|one| one["own"] == true).unwrap();
                self.other_than(number)
                    .must("POST", "cluster/remove", json!({ "node": own["id"], "force": false }))
                    .await?;
            }
        }
        self.discard(number);
        self.settle().await
    }

    fn discard(&self, number: usize) {
        let Machine { host, is_member, backup } = &self.machines[number];
        host.replace_disk(SimDisk::new());
        is_member.set(false);
        backup.take();
    }

    pub(crate) async fn replace_disk(&self, number: usize) -> Checked {
        self.discard(number);
        let other = self.other_than(number);
        self.eventually(async || {
            let status = other.must("GET", &self.path(""), Value::Null).await?;
            let lost = status["members"].as_array().unwrap().iter().find(|one| one["connected"] == false);
            let id = &lost.ok_or("a lost member stays connected")?["id"];
            match self.setup.kind {
                Kind::Swarm => other.must("POST", "swarm/forget", json!({ "member": id })).await,
                Kind::Cluster => {
                    other.must("POST", "cluster/remove", json!({ "node": id, "force": false })).await
                }
            }
        })
        .await?;
        self.join(number).await
    }

    /// Returns whether it succeeded.
    pub(crate) async fn rotate(&self, number: usize) -> bool {
        // A cluster admits nobody with an earlier secret.
        if self.setup.kind == Kind::Cluster {
            self.machines.iter().for_each(|machine| drop(machine.backup.take()));
        }
        self.host(number).admin("POST", &self.path("rotate"), json!({})).await.status == 200
    }

    /// A member of a cluster gets a snapshot of its disk instead.
    pub(crate) async fn back_up(&self, number: usize) -> Checked {
        let Machine { host, backup, .. } = &self.machines[number];
        let disk = match self.setup.kind {
            Kind::Swarm => host.back_up_and_restore().await?,
            Kind::Cluster => host.disk.borrow().fork(),
        };
        backup.replace(Some(disk));
        Ok(())
    }

    pub(crate) async fn restore(&self, number: usize) -> Checked {
        let Machine { host, backup, .. } = &self.machines[number];
        let Some(disk) = backup.take() else { return Ok(()) };
        host.replace_disk(disk);
        host.start().await
    }

    pub(crate) fn inflict(&self, number: usize, fault: Fault) {
        let (host, own) = (self.host(number), self.host(number).name());
        let others = || self.machines.iter().map(|machine| machine.host.name()).filter(|other| *other != own);
        match fault {
            Fault::Kill => host.kill(),
            Fault::PowerCut => host.cut_power(),
            Fault::Pause => host.process().iter().for_each(crate::process::Process::pause),
            Fault::Isolate => self
                .wires
                .change(|ways| ways.cuts.extend(others().flat_map(|other| [(own, other), (other, own)]))),
            Fault::CutTo(other) => {
                self.wires.change(|ways| ways.cuts.extend([(own, self.host(other).name())]))
            }
            Fault::Firewall => {
                self.wires.change(|ways| ways.firewalls.extend(others().map(|other| (other, own))))
            }
            Fault::Bucket(fault) => self.bucket.iter().for_each(|bucket| bucket.inflict(own, fault)),
            Fault::FullDisk { free } => host.fill_disk(free),
            Fault::ClockAhead { seconds } => host.set_clock_ahead(seconds * 1_000),
        }
    }

    /// From now on, packets pass only between machines of one of these sides.
    pub(crate) fn partition(&self, sides: &[&[usize]]) {
        let numbers = || 0..self.machines.len();
        let pairs = numbers().flat_map(|from| numbers().map(move |to| (from, to)));
        let cut =
            pairs.filter(|(from, to)| !sides.iter().any(|side| side.contains(from) && side.contains(to)));
        let cuts = cut.map(|(from, to)| (self.host(from).name(), self.host(to).name())).collect();
        self.wires.change(|ways| ways.cuts = cuts);
    }

    /// Ends all faults, and restarts the nodes that say that they need it.
    pub(crate) async fn heal(&self) -> Checked {
        self.wires.change(|obstacles| *obstacles = Obstacles::default());
        self.bucket.iter().for_each(Bucket::heal);
        for host in self.members() {
            host.set_clock_ahead(0);
            host.disk.borrow().set_capacity(u64::MAX);
            host.process().iter().for_each(crate::process::Process::resume);
        }
        for host in self.members() {
            if host
                .send(&crate::host::Caller::Owner, "GET", "/healthz", &[], bytes::Bytes::new())
                .await
                .status
                == 503
            {
                host.kill();
            }
            host.start().await?;
        }
        self.settle().await
    }
}
