//! Breaks the members of a group, and repairs them.

use std::net::IpAddr;

use bytes::Bytes;

use crate::Checked;
use crate::bucket::Bucket;
use crate::group::Group;
use crate::host::Caller;
use crate::network::Obstacles;
use crate::plan::{BucketFault, Fault, Kind};
use crate::process::Process;
use crate::reached::Rare;

impl Group {
    pub(crate) fn inflict(&self, number: usize, fault: Fault) {
        let (host, own) = (self.host(number), self.host(number).name());
        let others = || self.machines.iter().map(|machine| machine.host.name()).filter(|other| *other != own);
        match fault {
            Fault::Kill => host.kill(),
            Fault::PowerCut => {
                Rare::SilentDeath.note_if(host.is_up());
                host.cut_power();
            }
            Fault::Pause => host.process().iter().for_each(Process::pause),
            Fault::Isolate => self.split_off(&[number]),
            Fault::IsolateWith(other) => self.split_off(&[number, other]),
            Fault::CutTo(other) => {
                self.wires.change(|ways| ways.cuts.extend([(own, self.host(other).name())]))
            }
            Fault::Firewall => {
                self.wires.change(|ways| ways.firewalls.extend(others().map(|other| (other, own))))
            }
            Fault::SlowLink => self.wires.change(|ways| ways.slow.extend([own])),
            Fault::Reset => self.wires.reset_connections(own),
            Fault::Bucket(fault) => self.bucket.iter().for_each(|bucket| bucket.inflict(own, fault)),
            Fault::FullDisk { free } => host.fill_disk(free),
            Fault::HungDisk => {
                Rare::HungDisk.note_if(host.is_up());
                host.process().iter().for_each(|process| process.set_disk_hung(true));
            }
            Fault::DiskError { after } => {
                Rare::DiskError.note_if(host.is_up());
                let disk = host.disk.borrow();
                disk.fail_with(disk.operations() + after, dockless_runtime::simulation::Fault::Eio);
            }
            Fault::ClockAhead { seconds } => host.set_clock_ahead(seconds * 1_000),
        }
        let hit = match fault {
            Fault::CutTo(other) | Fault::IsolateWith(other) => vec![number, other],
            Fault::Bucket(fault) if fault != BucketFault::Unreachable => {
                Vec::from_iter(0..self.machines.len())
            }
            _ => vec![number],
        };
        self.faults.borrow_mut().extend(hit.into_iter().map(|number| (number, fault)));
    }

    /// The members that no fault has hit since the last repair.
    pub(crate) fn healthy(&self) -> Vec<usize> {
        let faults = self.faults.borrow();
        self.numbers().filter(|number| faults.iter().all(|(hit, _)| hit != number)).collect()
    }

    fn split_off(&self, side: &[usize]) {
        let cuts = self.ways_across(side);
        self.wires.change(|ways| ways.cuts.extend(cuts));
    }

    /// Other traffic fills the line between these machines and the rest. That breaks no member.
    pub(crate) fn queue_line(&self, side: &[usize]) {
        let queued = self.ways_across(side);
        self.wires.change(|ways| ways.queued.extend(queued));
    }

    fn ways_across(&self, side: &[usize]) -> Vec<(IpAddr, IpAddr)> {
        let (inside, outside): (Vec<_>, Vec<_>) =
            (0..self.machines.len()).partition(|one| side.contains(one));
        let pairs =
            inside.iter().flat_map(|one| outside.iter().flat_map(move |other| [(one, other), (other, one)]));
        pairs.map(|(from, to)| (self.host(*from).name(), self.host(*to).name())).collect()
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
    pub(crate) async fn repair(&self) -> Checked {
        self.wires.change(|obstacles| *obstacles = Obstacles::default());
        self.bucket.iter().for_each(Bucket::heal);
        self.faults.take();
        for host in self.machines.iter().map(|machine| &machine.host) {
            host.set_clock_ahead(0);
            host.repair_disk();
            host.process().iter().for_each(Process::resume);
        }
        for host in self.members() {
            self.restart_if_failed(host).await?;
        }
        Ok(())
    }

    /// Does what a service manager does with a node that has ended or fails its health check.
    pub(crate) async fn restart_if_failed(&self, host: &crate::host::Host) -> Checked {
        if host.send(&Caller::Owner, "GET", "/healthz", &[], Bytes::new()).await.status >= 503 {
            host.kill();
        }
        host.start().await
    }

    /// Ends all faults, and waits until the members say that they have recovered.
    pub(crate) async fn heal(&self) -> Checked {
        self.repair().await?;
        let settled = self.settle().await;
        if settled.is_ok() || self.setup.kind == Kind::Swarm {
            return settled;
        }
        // After a failed write to its disk, a member of a cluster passes its health check until the next change.
        for host in self.members() {
            self.restart_if_failed(host).await?;
        }
        self.settle().await
    }
}
