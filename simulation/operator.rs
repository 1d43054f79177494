//! What the operator of a group does. That is only what the manual says, and whatever the product shows is believed.

use std::time::Duration;

use bytes::Bytes;
use dockless_runtime::simulation::SimDisk;
use serde_json::{Value, json};

use crate::Checked;
use crate::group::{Group, Machine};
use crate::host::{Caller, Host, shown};
use crate::plan::Kind;

/// How long a member that has missed a rotation may print the replaced token.
const ROTATION_ARRIVES_WITHIN: Duration = Duration::from_secs(75);

/// Longer than the connected members take to follow a rotation.
const BOOT_TAKES: Duration = Duration::from_millis(300);

/// How long the members may take to drop an excluded machine.
const EXCLUDED_AFTER: Duration = Duration::from_secs(5);

async fn is_ready(host: &Host) -> Checked {
    let ready = host.send(&Caller::Owner, "GET", "/readyz", &[], Bytes::new()).await;
    if ready.status == 200 {
        Ok(())
    } else {
        Err(format!("no machine may ever go: {} has {}", host.name(), shown(&ready)))
    }
}

/// The token of a response, without its addresses.
fn secret(response: &Value) -> String {
    response["token"].as_str().unwrap().split('@').next().unwrap().to_owned()
}

impl Group {
    fn other_than(&self, number: usize) -> &Host {
        self.members().find(|host| host.name() != self.host(number).name()).unwrap()
    }

    async fn id(&self, number: usize) -> Checked<Value> {
        let mut status = self.host(number).must("GET", &self.path(""), Value::Null).await?;
        let own = status["members"].as_array().into_iter().flatten().find(|one| one["own"] == true);
        Ok(own.map(|own| own["id"].clone()).unwrap_or_else(|| status["id"].take()))
    }

    /// Whether a member shows that nothing lacks replicas.
    pub(crate) async fn shows_safety(&self, host: &Host) -> Checked {
        let (is_safe, shown) = match self.setup.kind {
            Kind::Swarm => {
                let status = host.must("GET", "swarm", Value::Null).await?;
                (status["copied"] == true, status.to_string())
            }
            Kind::Cluster => return is_ready(host).await,
        };
        if is_safe { Ok(()) } else { Err(format!("no machine may ever go: {} has {shown}", host.name())) }
    }

    /// Returns as soon as the product says that the machine of a member may be switched off.
    pub(crate) async fn await_safety(&self, number: usize) -> Checked {
        if self.setup.kind == Kind::Cluster {
            return self.await_readiness().await;
        }
        self.eventually(async || match self.host(number).must("GET", "swarm/safety", Value::Null).await? {
            safety if safety["safe"] == true => Ok(()),
            safety => Err(format!("no machine may ever go: {number} has {safety}")),
        })
        .await
    }

    pub(crate) async fn says_ready(&self, number: usize) -> bool {
        is_ready(self.host(number)).await.is_ok()
    }

    /// Returns as soon as all members are ready.
    pub(crate) async fn await_readiness(&self) -> Checked {
        self.eventually(async || {
            for host in self.members() {
                is_ready(host).await?;
            }
            Ok(())
        })
        .await
    }

    /// Returns when the command has.
    pub(crate) async fn begin_join(&self, number: usize) -> Checked {
        let (host, member) = (self.host(number), self.other_than(number));
        self.world.clock.sleep(BOOT_TAKES).await;
        host.start().await?;
        let mut token = member.must("GET", &self.path("token"), Value::Null).await?;
        if self.new_secret.borrow().as_ref().is_some_and(|new| *new != secret(&token)) {
            self.world.clock.sleep(ROTATION_ARRIVES_WITHIN).await;
            token = member.must("GET", &self.path("token"), Value::Null).await?;
        }
        host.must("POST", &self.path("join"), token).await?;
        self.machines[number].is_member.set(true);
        self.machines[number].joined_after.set(self.rotations.get());
        Ok(())
    }

    pub(crate) async fn join(&self, number: usize) -> Checked {
        self.begin_join(number).await?;
        self.settle().await
    }

    /// Whether the others can still keep all copies, and a quorum.
    pub(crate) fn can_spare(&self) -> bool {
        self.members().count() > self.setup.members.min(3 + usize::from(self.setup.has_cache))
    }

    pub(crate) async fn leave(&self, number: usize) -> Checked {
        match self.setup.kind {
            Kind::Swarm => drop(self.host(number).must("POST", "swarm/leave", json!({})).await?),
            Kind::Cluster => self.forget(number, &self.id(number).await?).await?,
        }
        self.destroy(number);
        Ok(())
    }

    /// The machine loses its power and its disk.
    pub(crate) fn destroy(&self, number: usize) {
        let Machine { host, is_member, backup, .. } = &self.machines[number];
        host.cut_power();
        host.replace_disk(SimDisk::new());
        is_member.set(false);
        backup.take();
    }

    async fn forget(&self, number: usize, id: &Value) -> Checked {
        let (path, body) = match self.setup.kind {
            Kind::Swarm => ("swarm/forget", json!({ "member": id })),
            Kind::Cluster => ("cluster/remove", json!({ "node": id, "force": false })),
        };
        self.eventually(async || {
            let host = self.listing(number, id).await?;
            host.must("POST", path, body.clone()).await.map(drop)
        })
        .await
    }

    /// Another member whose status shows this one. A member of a swarm knows only those that it has met.
    async fn listing(&self, number: usize, id: &Value) -> Checked<&Host> {
        if self.setup.kind == Kind::Cluster {
            return Ok(self.other_than(number));
        }
        for host in self.members().filter(|host| host.name() != self.host(number).name()) {
            let status = host.must("GET", "swarm", Value::Null).await?;
            if status["members"].as_array().into_iter().flatten().any(|one| one["id"] == *id) {
                return Ok(host);
            }
        }
        Err(format!("a lost member cannot be forgotten: no status shows {id}"))
    }

    /// Destroys the disk of a member at once. Then the machine joins with an empty one, which replaces the member
    /// at its address unless that was forgotten first.
    pub(crate) async fn replace_disk(&self, number: usize, is_forgotten_first: bool) -> Checked {
        let id = self.id(number).await?;
        self.destroy(number);
        if is_forgotten_first {
            self.forget(number, &id).await?;
        }
        self.eventually(async || self.begin_join(number).await).await
    }

    /// The machine goes on running, with all that it has.
    pub(crate) async fn exclude(&self, number: usize) -> Checked {
        self.rotations.update(|count| count + 1);
        let without = json!({ "without": [self.id(number).await?] });
        self.other_than(number).must("POST", "swarm/rotate", without).await?;
        self.machines[number].is_member.set(false);
        self.world.clock.sleep(EXCLUDED_AFTER).await;
        Ok(())
    }

    /// Returns whether it succeeded.
    pub(crate) async fn rotate(&self, number: usize) -> bool {
        // A cluster admits nobody with an earlier secret.
        if self.setup.kind == Kind::Cluster {
            self.machines.iter().for_each(|machine| drop(machine.backup.take()));
        }
        self.rotations.update(|count| count + 1);
        let rotated = self.host(number).admin("POST", &self.path("rotate"), json!({})).await;
        if rotated.status == 200 && self.setup.kind == Kind::Swarm {
            self.new_secret.replace(Some(secret(&rotated.json())));
        }
        rotated.status == 200
    }

    /// A member of a cluster gets a snapshot of its disk instead.
    pub(crate) async fn back_up(&self, number: usize) -> Checked {
        let Machine { host, backup, .. } = &self.machines[number];
        let disk = match self.setup.kind {
            Kind::Swarm => host.back_up_and_restore().await?,
            Kind::Cluster => host.disk.borrow().fork(),
        };
        backup.replace(Some(disk));
        self.machines[number].backed_up_after.set(self.rotations.get());
        Ok(())
    }

    /// Whether the machine has a backup, and another member knows the secret in it.
    pub(crate) fn can_restore(&self, number: usize) -> bool {
        let machine = &self.machines[number];
        let knows_secret = |other: usize| {
            other != number && self.machines[other].joined_after.get() <= machine.backed_up_after.get()
        };
        machine.backup.borrow().is_some() && self.numbers().any(knows_secret)
    }

    pub(crate) async fn restore(&self, number: usize) -> Checked {
        let Machine { host, backup, .. } = &self.machines[number];
        let Some(disk) = backup.take() else { return Ok(()) };
        host.replace_disk(disk);
        host.start().await
    }
}
