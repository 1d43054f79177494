//! The members of a swarm or cluster, and waiting for them.

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::time::Duration;

use dockless_runtime::Runtime;
use dockless_runtime::simulation::{SimClock, SimDisk, Simulation};
use serde_json::{Value, json};

use crate::Checked;
use crate::bucket::Bucket;
use crate::host::{Host, PORT};
use crate::network::Wires;
use crate::plan::{Fault, FrontKind, Kind, Setup};

/// How long the members may need to recover from faults.
const RECOVERY_MAX: Duration = Duration::from_secs(180);

pub(crate) struct Group {
    pub(crate) setup: Setup,
    /// `swarm.acknowledge`, if it is set.
    pub(crate) acknowledge: Option<usize>,
    pub(crate) world: Runtime,
    /// Sets the time of day of all machines.
    pub(crate) calendar: Arc<SimClock>,
    pub(crate) machines: Vec<Machine>,
    pub(crate) bucket: Option<Bucket>,
    pub(crate) wires: Wires,
    /// Since the last repair, each with a member that it has hit.
    pub(crate) faults: RefCell<Vec<(usize, Fault)>>,
    /// The secret that `swarm rotate` has printed, until all members are connected again.
    pub(crate) new_secret: RefCell<Option<String>>,
    /// How often the operator has tried to replace the secret.
    pub(crate) rotations: Cell<usize>,
}

pub(crate) struct Machine {
    pub(crate) host: Host,
    pub(crate) is_member: Cell<bool>,
    pub(crate) backup: RefCell<Option<Arc<SimDisk>>>,
    /// [`Group::rotations`] when it joined, and at its backup.
    pub(crate) joined_after: Cell<usize>,
    pub(crate) backed_up_after: Cell<usize>,
}

impl Group {
    /// The machines, of which only the first runs. `configuration` has further lines for all.
    pub(crate) async fn found(
        simulation: &Simulation,
        setup: &Setup,
        seed: u64,
        configuration: &str,
    ) -> Checked<Self> {
        let (world, calendar) = (&simulation.runtime(), simulation.clock());
        let wires = Wires::new(world.clock.clone(), seed, setup.bytes_per_second);
        // In half of the runs, one copy is the default, which needs a second while a storage member is connected.
        let acknowledge = Some(setup.acknowledge)
            .filter(|copies| setup.kind == Kind::Swarm && (*copies > 1 || seed.is_multiple_of(2)));
        let machine = |number: usize| {
            let host = Host::new(world, &wires, number as u8, seed);
            let mut text = format!("swarm.copies = {}\n", setup.copies);
            if let Some(copies) = acknowledge {
                text += &format!("swarm.acknowledge = {copies}\n");
            }
            // The node takes the connections of a simulation for TLS, and would send a mirror there to log in.
            if setup.front == Some(FrontKind::Mirror) {
                text += &format!("http.public_url = 'http://{}:{PORT}'\n", host.name());
            }
            if setup.has_bucket {
                text += &Bucket::configuration();
            }
            if setup.is_cache(number) {
                text += "swarm.role = 'cache'\n";
            }
            text += configuration;
            if setup.is_cache(number) && setup.has_retention_at_cache {
                text += "[[gc.retention]]\nrepositories = '**'\nkeep_newest = 1\n";
            }
            host.configuration.replace(text);
            Machine {
                host,
                is_member: Cell::new(number == 0),
                backup: RefCell::default(),
                joined_after: Cell::new(0),
                backed_up_after: Cell::new(0),
            }
        };
        let machines = (0..=setup.members).map(machine).collect();
        let bucket = setup.has_bucket.then(|| Bucket::start(world, &wires, seed));
        let group = Self {
            setup: setup.clone(),
            acknowledge,
            world: world.clone(),
            calendar,
            machines,
            bucket,
            wires,
            faults: RefCell::default(),
            new_secret: RefCell::default(),
            rotations: Cell::new(0),
        };
        group.host(0).start().await?;
        group.host(0).must("POST", &group.path("create"), json!({})).await?;
        Ok(group)
    }

    pub(crate) fn host(&self, number: usize) -> &Host {
        &self.machines[number].host
    }

    pub(crate) fn members(&self) -> impl Iterator<Item = &Host> {
        self.numbers().map(|number| self.host(number))
    }

    /// Those of the members.
    pub(crate) fn numbers(&self) -> impl Iterator<Item = usize> {
        (0..self.machines.len()).filter(|number| self.machines[*number].is_member.get())
    }

    pub(crate) fn path(&self, command: &str) -> String {
        let group = if self.setup.kind == Kind::Swarm { "swarm" } else { "cluster" };
        format!("{group}/{command}").trim_end_matches('/').to_owned()
    }

    /// Repeats `check` until it holds. The error is its last one.
    pub(crate) async fn eventually<T>(&self, check: impl AsyncFnMut() -> Checked<T>) -> Checked<T> {
        self.within(RECOVERY_MAX, check).await
    }

    /// The same with another limit. The last attempt begins after it.
    pub(crate) async fn within<T>(
        &self,
        limit: Duration,
        mut check: impl AsyncFnMut() -> Checked<T>,
    ) -> Checked<T> {
        let (clock, began) = (&self.world.clock, self.world.clock.monotonic());
        loop {
            let (waited, checked) = (clock.monotonic().saturating_sub(began), check().await);
            if checked.is_ok() || waited > limit {
                return checked;
            }
            let waited = clock.monotonic().saturating_sub(began);
            clock.sleep(Duration::from_millis(500) + (waited / 2).min(limit.saturating_sub(waited))).await;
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
                    Kind::Swarm => {
                        status["copied"] == true && status["catching_up"] != true && status["uncompared"] == 0
                    }
                    Kind::Cluster => status["writable"] == true && members.iter().all(is_complete),
                };
                if !is_settled {
                    return Err(format!("the members do not catch up: {} has {status}", host.name()));
                }
            }
            self.new_secret.take();
            Ok(())
        })
        .await
    }
}
