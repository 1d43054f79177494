//! What the members that a partition has cut off owe their clients: an old answer is marked, or refused in the
//! protocols without marks.

use std::time::Duration;

use super::{REUSED_FOR, Run};
use crate::Checked;
use crate::host::shown;
use crate::observation::{Name, Seen};
use crate::plan::{Fault, Kind, TAGS};
use crate::reached::Rare;

/// A member of a cluster doubts its tags after three seconds without a leader.
const LEADER_MISSED_AFTER: Duration = Duration::from_millis(3_100);

/// The members of a swarm that still reach each other know by then that they have no majority.
const MINORITY_NOTICED_WITHIN: Duration = Duration::from_secs(60);

fn is_partition(fault: Fault) -> bool {
    matches!(fault, Fault::Isolate | Fault::IsolateWith(_) | Fault::CutTo(_) | Fault::Firewall)
}

impl Run {
    fn faults_of(&self, number: usize) -> Vec<Fault> {
        let faults = self.group.faults.borrow();
        faults.iter().filter(|(at, _)| *at == number).map(|(_, fault)| *fault).collect()
    }

    /// Whether a member of a swarm has been split off together with another one.
    fn has_companion(&self, number: usize) -> bool {
        let faults = self.faults_of(number);
        self.group.setup.kind == Kind::Swarm
            && !faults.contains(&Fault::Isolate)
            && faults.iter().any(|fault| matches!(fault, Fault::IsolateWith(_)))
    }

    /// The running members that only partitions have hit, without those that may count as the majority of a swarm.
    pub(super) fn cut_off(&self) -> Vec<usize> {
        let healthy = self.group.healthy();
        let storage = Vec::from_iter(self.group.numbers().filter(|one| !self.group.setup.is_cache(*one)));
        let broken = storage.iter().filter(|one| !healthy.contains(one)).count();
        let may_be_majority = broken * 2 > storage.len();
        let is_cut_off = |number: &usize| {
            !healthy.contains(number)
                && self.group.host(*number).is_up()
                && self.faults_of(*number).into_iter().all(is_partition)
                && !(may_be_majority && self.has_companion(*number))
        };
        self.group.numbers().filter(is_cut_off).collect()
    }

    /// The healthy members have just taken a push of `pushed`. After the lease, each request counts.
    pub(super) async fn demand_marks(&self, repository: &'static str, pushed: &'static str) -> Checked {
        let cut_off = self.cut_off();
        if cut_off.is_empty() {
            return Ok(());
        }
        let lease = match self.group.setup.kind {
            Kind::Cluster => LEADER_MISSED_AFTER,
            Kind::Swarm if cut_off.iter().any(|number| self.has_companion(*number)) => {
                MINORITY_NOTICED_WITHIN
            }
            Kind::Swarm => REUSED_FOR,
        };
        self.group.world.clock.sleep(lease).await;
        for number in cut_off {
            let marked = self.demand_marks_at(number, repository, pushed).await;
            marked.map_err(|error| format!("{error}, at {}", self.group.host(number).name()))?;
        }
        Ok(())
    }

    async fn demand_marks_at(
        &self,
        number: usize,
        repository: &'static str,
        pushed: &'static str,
    ) -> Checked {
        let host = self.group.host(number);
        // These come first: a tag that is old afterwards was old for them too.
        let name = repository.rsplit('/').next().unwrap();
        let mut without_marks = Vec::new();
        for target in [
            format!("/v1/repositories/{repository}/tags/{pushed}"),
            format!("/appc/{repository}/fetch/{name}-{pushed}-linux-amd64.aci"),
        ] {
            let response = self.users.send(host, "GET", &target, None).await;
            without_marks.push((target, response));
        }
        for tag in TAGS {
            let response =
                self.users.send(host, "GET", &format!("/v2/{repository}/manifests/{tag}"), None).await;
            let image = self.users.images.iter().position(|image| image.manifest.bytes == response.body);
            let Some(image) = image else { continue };
            if self.history.readable(None, Name::Tag(repository, tag)).contains(&Seen::Image(image)) {
                continue;
            }
            if response.header("dockless-unconfirmed").is_none() {
                return Err(format!("an old tag is served in silence: {tag} is image {image}"));
            }
            Rare::OldTagMarked.note();
            for (target, response) in &without_marks {
                if tag == pushed && response.status < 503 {
                    return Err(format!("an old tag is not refused: {target}: {}", shown(response)));
                }
            }
        }
        match self.observer(host).marked_tags(repository).await? {
            Some(list) => self.history.check_list(None, repository, &list),
            None => Ok(()),
        }
    }
}
