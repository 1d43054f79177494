//! Carries out a plan, and checks the promises.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use dockless_runtime::simulation::{SimClock, Simulation};
use serde_json::{Value, json};

use crate::Checked;
use crate::change::{Change, Users};
use crate::comparison::SingleNode;
use crate::group::Group;
use crate::history::History;
use crate::host::{Host, shown};
use crate::observation::{Name, Observer, Scope, State, difference};
use crate::plan::{Action, Kind, Logins, Plan, Step};

/// A member may reuse the answers of others for a second.
const REUSED_FOR: Duration = Duration::from_millis(1_100);

/// Less than the 30 days after which an absent member must be forgotten.
const WEEKS_MS: i64 = 21 * 24 * 3_600_000;

/// Runs a scenario on a thread of its own, whose randomness follows from the seed.
#[expect(clippy::disallowed_methods, reason = "a new thread has used no randomness yet")]
pub(crate) fn simulate<T: Send + 'static>(
    seed: u64,
    scenario: impl AsyncFnOnce(&Simulation) -> T + Send + 'static,
) -> T {
    let thread = std::thread::Builder::new().stack_size(64 << 20).spawn(move || {
        dockless_seeded::seed_thread(seed);
        let simulation = Simulation::new(seed);
        let result = simulation.block_on(Box::pin(scenario(&simulation)));
        crate::process::kill_all();
        result
    });
    thread.unwrap().join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

pub(crate) struct Run {
    pub(crate) group: Group,
    users: Users,
    scope: Scope,
    history: History,
    /// `None` in a run with faults.
    single: Option<SingleNode>,
    /// Taken when the weeks pass, which they do once.
    calendar: Option<Arc<SimClock>>,
}

impl Run {
    /// Forms the group of a plan.
    pub(crate) async fn begin(simulation: &Simulation, plan: &Plan) -> Checked<Self> {
        let (Plan { seed, setup, steps }, world) = (plan, simulation.runtime());
        let (group, users) = (Group::found(&world, setup, *seed, "").await?, Users::new(setup));
        for number in 1..setup.members {
            group.join(number).await?;
        }
        group.host(0).must("POST", "settings", users.settings(false, &BTreeSet::new())).await?;
        let single =
            if setup.has_faults { None } else { Some(SingleNode::start(&world, setup, *seed).await?) };
        let (history, calendar) = (History::new(setup), Some(simulation.clock()));
        let mut run = Self { group, users, scope: Scope::of(steps), history, single, calendar };
        if setup.logins == Logins::Always {
            run.require_logins(0).await?;
        }
        if setup.has_faults {
            let state = run.observer(run.group.host(0)).state(&run.scope).await?;
            run.history.agree(&state);
        }
        Ok(run)
    }

    fn observer<'a>(&'a self, host: &'a Host) -> Observer<'a> {
        Observer { users: &self.users, host }
    }

    async fn require_logins(&mut self, at: usize) -> Checked {
        self.users.require_logins(self.group.host(at)).await?;
        if let Some(SingleNode { host, users }) = &mut self.single {
            users.require_logins(host).await?;
        }
        self.group.world.clock.sleep(REUSED_FOR).await;
        self.group.settle().await
    }

    pub(crate) async fn step(&mut self, Step(at, action): Step) -> Checked {
        tracing::info!(at, ?action, "step");
        let (is_member, is_up) = (self.group.machines[at].is_member.get(), self.group.host(at).is_up());
        match action {
            Action::Heal => self.heal().await?,
            Action::Wait { seconds } => self.group.world.clock.sleep(Duration::from_secs(seconds)).await,
            Action::Weeks => self.calendar.take().iter().for_each(|clock| clock.jump_wall(WEEKS_MS)),
            Action::Join if !is_member => {
                self.calm().await?;
                self.group.join(at).await?;
            }
            _ if !is_member => {}
            Action::Fault(fault) => self.group.inflict(at, fault),
            Action::Restart => {
                let restarted = self.group.host(at).stop().await.and(self.group.host(at).start().await);
                self.unless_faults(restarted).await?;
            }
            Action::Leave | Action::ReplaceDisk | Action::BackUp | Action::Restore => {
                self.maintain(at, action).await?
            }
            _ if is_up => self.request(at, action).await?,
            _ => {}
        }
        let pause = if self.single.is_some() { REUSED_FOR } else { Duration::from_millis(50) };
        self.group.world.clock.sleep(pause).await;
        Ok(())
    }

    /// In a run without faults, work must succeed and leave the group whole.
    async fn unless_faults(&self, result: Checked) -> Checked {
        if self.single.is_none() {
            return Ok(());
        }
        result?;
        self.group.settle().await
    }

    /// Ends the faults, if there are any.
    async fn calm(&mut self) -> Checked {
        if self.single.is_none() { self.heal().await } else { self.group.settle().await }
    }

    /// The manual promises nothing for a disk that is lost while it has the only copy, so the others are whole before.
    async fn maintain(&mut self, at: usize, action: Action) -> Checked {
        if action == Action::Leave && !self.group.can_spare() {
            return Ok(());
        }
        self.calm().await?;
        match action {
            Action::Leave => self.group.leave(at).await,
            Action::ReplaceDisk => self.group.replace_disk(at).await,
            Action::BackUp => self.group.back_up(at).await,
            _ => {
                self.group.restore(at).await?;
                self.heal().await
            }
        }
    }

    async fn request(&mut self, at: usize, action: Action) -> Checked {
        let host = self.group.host(at);
        match action {
            Action::Change(change) => {
                let response = self.users.change(host, change).await;
                self.record(at, change, &response).await
            }
            Action::Interrupted(change, after_ms, fault, victim) => {
                let interrupt = async {
                    self.group.world.clock.sleep(Duration::from_millis(after_ms)).await;
                    self.group.inflict(victim, fault);
                };
                let (response, ()) =
                    futures_util::future::join(self.users.change(host, change), interrupt).await;
                self.record(at, change, &response).await
            }
            Action::Pull(repository, tag) => {
                let seen = self.observer(host).pull(repository, tag).await?;
                let Some(single) = &self.single else {
                    return self.history.check_pull(Name::Tag(repository, tag), seen);
                };
                same(&seen, &single.observer().pull(repository, tag).await?)
            }
            Action::List(repository) => {
                let listed = self.observer(host).tags(repository).await?;
                let Some(single) = &self.single else {
                    return listed.map_or(Ok(()), |listed| self.history.check_list(repository, &listed));
                };
                same(&listed, &single.observer().tags(repository).await?)
            }
            Action::RequireLogins => self.require_logins(at).await,
            Action::Collect => {
                self.history.on_collection();
                self.refresh_tags().await?;
                self.unless_faults(self.collect().await).await
            }
            Action::Rotate => {
                let rotated = self.group.rotate(at).await.then_some(());
                self.unless_faults(rotated.ok_or("a rotation fails".to_owned())).await
            }
            // All members have the same accounts, so it must change nothing.
            Action::Merge if self.group.setup.kind == Kind::Swarm => {
                let plan = host.admin("POST", "swarm/merge", json!({})).await;
                if plan.status == 200 {
                    host.admin("POST", "swarm/merge", json!({ "plan": plan.json()["id"] })).await;
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }

    async fn record(&mut self, at: usize, change: Change, response: &dockless_testkit::Response) -> Checked {
        tracing::info!(response = shown(response), "step");
        match &self.single {
            Some(single) => single.follow(change, response).await,
            None => {
                self.history.record(at, change, response);
                Ok(())
            }
        }
    }

    /// A member without a replica keeps its copy of an image until it has looked for the tag again.
    async fn refresh_tags(&self) -> Checked {
        for host in self.group.members().filter(|_| self.single.is_some()) {
            for repository in self.scope.images.keys() {
                self.observer(host).tags(repository).await?;
            }
        }
        Ok(())
    }

    /// Collects garbage everywhere. The second round takes what the first has made unused on other members.
    async fn collect(&self) -> Checked {
        let mut result = Ok(());
        for _ in 0..2 {
            for host in self.group.members().chain(self.single.as_ref().map(|single| &single.host)) {
                if host.is_up() {
                    result = result.and(host.must("POST", "gc", json!({ "now": true })).await.map(drop));
                }
            }
            self.group.world.clock.sleep(REUSED_FOR).await;
        }
        result
    }

    /// Ends all faults. Then all members must come to one state that the model allows.
    pub(crate) async fn heal(&mut self) -> Checked {
        self.group.heal().await?;
        let expected = match &self.single {
            Some(single) => Some(single.observer().state(&self.scope).await?),
            None => None,
        };
        let agreed = async || {
            let mut first: Option<State> = None;
            for host in self.group.members() {
                let at = |error| format!("{error}, at {}", host.name());
                let state = self.observer(host).state(&self.scope).await.map_err(at)?;
                if let Some(difference) = expected.as_ref().and_then(|expected| difference(&state, expected))
                {
                    return Err(at(format!("the state differs from that of a single node: {difference}")));
                }
                self.history.check(&state).map_err(at)?;
                if let Some(difference) = difference(&state, first.get_or_insert_with(|| state.clone())) {
                    return Err(at(format!("the members disagree: {difference}")));
                }
            }
            Ok(first.unwrap())
        };
        let state = self.group.eventually(agreed).await?;
        if self.single.is_none() {
            self.history.agree(&state);
        }
        // The pulls have made further copies.
        self.group.settle().await
    }

    /// Checks the last state, deletes everything, and checks that the disks become empty.
    pub(crate) async fn end(mut self) -> Checked {
        self.heal().await?;
        tracing::info!("deleting everything");
        self.single = None;
        self.users.setup.has_immutable_tags = false;
        let first = self.group.members().next().unwrap();
        first
            .must("POST", "settings", self.users.settings(self.users.have_logins(), &BTreeSet::new()))
            .await?;
        // What an interrupted push has left in a bucket waits for the grace period, also with `gc --now`.
        if self.group.bucket.is_some() && self.group.setup.has_faults {
            for host in self.group.members() {
                host.stop().await?;
                host.configuration.borrow_mut().push_str("gc.grace = '5s'\n");
                host.start().await?;
            }
            self.group.settle().await?;
        }
        self.group
            .eventually(async || {
                for host in self.group.members() {
                    for repository in self.scope.images.keys() {
                        host.admin("DELETE", &format!("repositories?name={repository}"), Value::Null).await;
                    }
                }
                self.collect().await?;
                if let Some(blob) = self.group.bucket.as_ref().and_then(|bucket| bucket.blobs().pop()) {
                    return Err(format!("the bucket does not become empty: it has {blob}"));
                }
                let left = self.group.members().find_map(|host| Some((host.name(), host.blobs().pop()?)));
                left.map_or(Ok(()), |(host, blob)| {
                    Err(format!("a disk does not become empty: {host} has {blob}"))
                })
            })
            .await
    }
}

fn same<T: PartialEq + std::fmt::Debug>(of_group: &T, of_single: &T) -> Checked {
    if of_group == of_single {
        return Ok(());
    }
    Err(format!("a read differs from that of a single node: {of_group:?}, not {of_single:?}"))
}

pub(crate) async fn carry_out(simulation: &Simulation, plan: &Plan) -> Checked {
    let mut run = Run::begin(simulation, plan).await?;
    for step in &plan.steps {
        run.step(*step).await?;
    }
    run.end().await
}
