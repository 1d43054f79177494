//! What the healthy members owe their clients while others stay broken.

use std::time::Duration;

use dockless_runtime::timeout;
use serde_json::{Value, json};

use super::Run;
use crate::Checked;
use crate::census::Census;
use crate::change::Change;
use crate::host::shown;
use crate::observation::{Name, Seen};
use crate::plan::{Fault, Kind, TAGS};
use crate::reached::Rare;

/// How long they may take to notice the faults and to elect a leader.
const NOTICED_WITHIN: Duration = Duration::from_secs(90);

/// After that, a request must end before its client gives up.
const ANSWERED_WITHIN: Duration = Duration::from_secs(30);

impl Run {
    /// Reads what a change has touched, or a right, at some member. It may refuse, but must not be wrong.
    pub(super) async fn read(&self, at: usize, name: Name) -> Checked<Seen> {
        let observer = self.observer(self.group.host(at));
        let seen = match name {
            Name::Tag(repository, tag) => observer.pull(repository, tag).await?,
            Name::Right(right) => observer.right(right).await?,
            _ => return Ok(Seen::Unavailable),
        };
        let checked = self.history.check_read(Some(at), name, seen);
        checked.map(|()| seen).map_err(|error| format!("{error}, at {}", self.group.host(at).name()))
    }

    /// The same for a list of tags.
    pub(super) async fn read_list(&self, at: usize, repository: &'static str) -> Checked {
        let host = self.group.host(at);
        let Some(list) = self.observer(host).marked_tags(repository).await? else { return Ok(()) };
        let checked = self.history.check_list(Some(at), repository, &list);
        checked.map_err(|error| format!("{error}, at {}", host.name()))
    }

    /// Demands a push, pulls and permissions from the healthy members, and a report of missing replicas.
    pub(super) async fn demand_answers(&mut self, at: usize, push: Change) -> Checked {
        let (healthy, setup) = (self.group.healthy(), &self.group.setup);
        let (members, storage) =
            (self.group.numbers().count(), healthy.iter().filter(|one| !setup.is_cache(**one)));
        // By default, a push needs a second copy while a broken storage member is still connected.
        let may_be_connected = |one: usize| {
            !setup.is_cache(one)
                && !healthy.contains(&one)
                && self.group.host(one).is_up()
                && !self.group.faults.borrow().contains(&(one, Fault::Isolate))
        };
        let needs_second_copy =
            self.group.acknowledge.is_none() && self.group.numbers().any(may_be_connected);
        let copies = if needs_second_copy { 2 } else { setup.acknowledge };
        let is_enough = match setup.kind {
            Kind::Swarm => storage.count() >= copies && healthy.len() > 1,
            Kind::Cluster => healthy.len() * 2 > members,
        };
        if !is_enough {
            return Ok(());
        }
        Rare::AnswersBesideFaults.note_if(healthy.len() < members);
        self.demand_push(healthy[at % healthy.len()], push).await?;
        let Change::Push { repository, tag, .. } = push else { unreachable!("{push:?} is no push") };
        self.demand_marks(repository, tag).await?;
        self.demand_honest_readiness(repository, tag).await?;
        self.demand_reads(&healthy).await?;
        self.demand_report().await
    }

    async fn demand_push(&mut self, at: usize, push: Change) -> Checked {
        let Self { group, users, history, .. } = self;
        let pushed = async || {
            let response =
                timeout(&*group.world.clock, ANSWERED_WITHIN, users.change(group.host(at), push)).await;
            history.on_step();
            let response = response.unwrap_or_else(|_| crate::host::no_response());
            history.record(Some(at), push, &response);
            if response.status == 201 {
                return Ok(());
            }
            Err(format!("healthy members take no push: {} at {}", shown(&response), group.host(at).name()))
        };
        group.within(NOTICED_WITHIN, pushed).await
    }

    async fn demand_reads(&self, healthy: &[usize]) -> Checked {
        let census = Census::take(&self.group, &self.users.images, &self.scope);
        // In a swarm, a name may have got a value that only broken members know the content of.
        let is_held = |name: &Name| {
            match *name {
            Name::Tag(repository, _) if self.group.setup.kind == Kind::Swarm => {
                !self.history.may_await_holder(*name) && self.history.readable(None, *name).iter().all(|value| {
                    matches!(value, Seen::Image(image) if census.holders(repository, *image).any(|one| healthy.contains(&one)))
                })
            }
            _ => true,
        }
        };
        // A permission shows in a request for a repository, which is refused if all its holders may be away, or if no
        // majority of the storage members confirms that it does not exist.
        let stores = |number: &usize| !self.group.setup.is_cache(*number);
        let healthy_storage = healthy.iter().copied().filter(stores).count();
        let has_holders = self.group.numbers().count() - healthy.len() < census.wanted
            && healthy_storage > 1
            && 2 * healthy_storage > self.group.numbers().filter(stores).count();
        let tags = self.scope.images.keys().flat_map(|repository| TAGS.map(|tag| Name::Tag(repository, tag)));
        let rights = self
            .scope
            .rights
            .iter()
            .filter(|_| self.users.have_logins() && has_holders)
            .map(|right| Name::Right(*right));
        for (name, &at) in tags.filter(is_held).chain(rights).zip(healthy.iter().cycle()) {
            let mut wrong = Ok(());
            let answered = async || {
                match timeout(&*self.group.world.clock, ANSWERED_WITHIN, self.read(at, name)).await {
                    Ok(Ok(Seen::Unavailable)) | Err(_) => {
                        return Err(format!(
                            "healthy members do not answer: {name:?} at {}",
                            self.group.host(at).name()
                        ));
                    }
                    Ok(read) => wrong = read.map(drop),
                }
                Ok(())
            };
            self.group.within(NOTICED_WITHIN, answered).await?;
            wrong?;
        }
        Ok(())
    }

    /// While too few running members have an image, the status and the problems must say so.
    async fn demand_report(&self) -> Checked {
        let (group, running) = (&self.group, |number: &usize| self.group.host(*number).is_up());
        let reported = async || {
            let (census, healthy) = (Census::take(group, &self.users.images, &self.scope), group.healthy());
            let tags = self.scope.images.keys().flat_map(|repository| TAGS.map(|tag| (*repository, tag)));
            let short = tags.into_iter().find_map(|(repository, tag)| {
                let values = Vec::from_iter(self.history.readable(None, Name::Tag(repository, tag)));
                let [Seen::Image(image)] = values[..] else { return None };
                let replicas =
                    Vec::from_iter(census.replicas(repository, tag, image).into_iter().filter(running));
                let holder = replicas.iter().find(|one| healthy.contains(one))?;
                (replicas.len() < census.wanted)
                    .then(|| (*holder, format!("{repository}:{tag} is on {replicas:?}")))
            });
            let Some((holder, short)) = short else { return Ok(()) };
            let host = group.host(holder);
            if group.setup.kind == Kind::Swarm && group.shows_safety(host).await.is_ok() {
                return Err(format!("the status hides missing replicas during a fault: {short}"));
            }
            let listed = host.must("GET", "problems", Value::Null).await?;
            let is_sound = |member: &Value| member["problems"] == json!([]) && member["unknown"].is_null();
            if listed["members"].as_array().unwrap().iter().all(is_sound) {
                return Err(format!("the problems hide missing replicas: {short}"));
            }
            Rare::TooFewReplicasReported.note();
            Ok(())
        };
        group.within(NOTICED_WITHIN, reported).await
    }

    /// A broken member of a cluster has the last push, or else says that it is not ready.
    async fn demand_honest_readiness(&self, repository: &'static str, tag: &'static str) -> Checked {
        if self.group.setup.kind != Kind::Cluster {
            return Ok(());
        }
        let current = self.history.readable(None, Name::Tag(repository, tag));
        let healthy = self.group.healthy();
        let cut_off = self.cut_off();
        for number in self.group.numbers().filter(|number| !healthy.contains(number)) {
            let host = self.group.host(number);
            let is_honest = async || {
                if !host.is_up() || self.group.shows_safety(host).await.is_err() {
                    return Ok(());
                }
                match self.observer(host).pull(repository, tag).await? {
                    seen if seen == Seen::Unavailable || current.contains(&seen) => Ok(()),
                    seen => Err(format!("a ready member is stale: {tag} is {seen:?} at {}", host.name())),
                }
            };
            // The lease of a member that is cut off has ended. A bad disk may take longer to show.
            if cut_off.contains(&number) {
                is_honest().await?;
            } else {
                self.group.within(NOTICED_WITHIN, is_honest).await?;
            }
        }
        Ok(())
    }
}
