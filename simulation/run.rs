//! Carries out a plan, and checks the promises.

mod cut_off;
mod demands;
mod lines;
mod maintenance;
mod objects;
pub(crate) mod operations;
mod pinned;
mod slips;

use std::collections::BTreeSet;
use std::time::Duration;

use dockless_meta::UnusedCause;
use dockless_oci::RepositoryName;
use dockless_oci::manifest::ReferenceKind;
use dockless_runtime::simulation::Simulation;
use dockless_testkit::Image;
use serde_json::{Value, json};

use crate::Checked;
use crate::census::{Census, check_majority, check_second_copy};
use crate::change::{Change, Users};
use crate::comparison::SingleNode;
use crate::front::Front;
use crate::group::Group;
use crate::history::History;
use crate::host::{Host, NO_RESPONSE, shown};
use crate::observation::{Name, Observer, Scope, State, difference};
use crate::plan::{Action, Fault, FrontKind, Kind, Logins, Plan, Step};
use crate::reached::Rare;

/// A member may reuse the answers of others for a second.
const REUSED_FOR: Duration = Duration::from_millis(1_100);

/// The members of a cluster need this long to notice that a skipped one keeps up again.
const RECOVERY_NOTICED_WITHIN: Duration = Duration::from_secs(1);

/// A cluster acknowledges a change this long after a fault if it has waited half a second for a member in vain.
const SKIPPED_AFTER_MS: std::ops::Range<u128> = 450..550;

/// A cluster has a new leader this long after such an acknowledgement.
const ELECTED_WITHIN: Duration = Duration::from_secs(1);

/// Less than the 30 days after which an absent member misses a new secret. `scenarios/tombstones.rs` has months.
const WEEKS_MS: i64 = 21 * 24 * 3_600_000;

/// `gc --now` keeps what a push has used within ten minutes, by a clock that may have been an hour ahead.
const PUSH_PAUSE_MS: i64 = 71 * 60_000;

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
    front: Option<Front>,
    /// Both happen once in a run.
    have_weeks_passed: bool,
    has_joined_with_images: bool,
    /// The number of steps so far, by which members take turns.
    turn: usize,
    /// When all members had last caught up after faults.
    recovered_at: Duration,
    /// The members that have restarted or got a new secret since then, and may not be connected yet.
    reconnecting: BTreeSet<usize>,
    /// Whether the node in front may still be trying a push that its client has given up.
    is_front_pushing: bool,
}

impl Run {
    /// Forms the group of a plan.
    pub(crate) async fn begin(simulation: &Simulation, plan: &Plan) -> Checked<Self> {
        let (Plan { seed, setup, steps }, world) = (plan, simulation.runtime());
        let (group, users) = (Group::found(simulation, setup, *seed, "").await?, Users::new(setup));
        for number in 1..setup.members {
            group.join(number).await?;
        }
        group.host(0).must("POST", "settings", users.settings(false, &BTreeSet::new())).await?;
        let single =
            if setup.has_faults { None } else { Some(SingleNode::start(&world, setup, *seed).await?) };
        Rare::Cluster.note_if(setup.kind == Kind::Cluster);
        Rare::TwoMembers.note_if(setup.members == 2);
        Rare::FiveVoters.note_if(setup.kind == Kind::Cluster && setup.members == 5);
        let mut run = Self {
            front: setup.front.map(|kind| Front::new(&group, kind, *seed)),
            group,
            users,
            scope: Scope::of(steps),
            history: History::new(setup),
            single,
            have_weeks_passed: false,
            has_joined_with_images: false,
            turn: 0,
            recovered_at: Duration::ZERO,
            reconnecting: BTreeSet::new(),
            is_front_pushing: false,
        };
        if setup.logins == Logins::Always {
            run.require_logins(0).await?;
        }
        if run.scope.has_objects {
            run.create_bucket().await?;
        }
        if setup.has_faults {
            let state = run.observer(run.group.host(0)).state(&run.scope, true).await?;
            run.history.agree(&state);
        }
        run.connect_front().await?;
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
        self.group.settle().await?;
        self.connect_front().await
    }

    async fn connect_front(&self) -> Checked {
        let Some(front) = &self.front else { return Ok(()) };
        front.connect(&self.group, &self.users).await
    }

    async fn wait(&self, seconds: u64) {
        self.group.world.clock.sleep(Duration::from_secs(seconds)).await;
    }

    fn is_any_away(&self) -> bool {
        self.group.healthy().len() < self.group.numbers().count()
    }

    fn inflict(&mut self, at: usize, fault: Fault) {
        // To a member whose clock jumps, the others have been away for that long.
        if matches!(fault, Fault::ClockAhead { seconds: 600.. }) {
            self.history.on_long_absence();
        }
        if let Fault::ClockAhead { seconds } = fault {
            self.history.on_wrong_clock(seconds);
        }
        self.group.inflict(at, fault);
        self.note_faults();
    }

    fn note_faults(&mut self) {
        let faults = self.group.faults.borrow();
        self.history.suspect(faults.iter().map(|(member, _)| *member));
        self.history.had_full_disk |= faults.iter().any(|(_, fault)| matches!(fault, Fault::FullDisk { .. }));
        // If the quorum is split off, the members that no fault has hit are the ones that fall behind.
        if self.group.setup.kind == Kind::Cluster
            && self.group.healthy().len() * 2 < self.group.numbers().count()
            && faults.iter().any(|(_, fault)| matches!(fault, Fault::IsolateWith(_)))
        {
            self.history.suspect(self.group.numbers());
        }
    }

    /// A leader may fail when it has told only some followers of a commit. The others learn it from the next leader, too
    /// late for the acknowledgement (seed 83121).
    fn note_skipped_followers(&mut self, inflicted_at: Duration) {
        let now = self.group.world.clock.monotonic();
        let waited_ms = now.saturating_sub(inflicted_at).as_millis();
        if self.group.setup.kind == Kind::Cluster && SKIPPED_AFTER_MS.contains(&waited_ms) {
            self.history.skip(self.group.numbers());
            self.recovered_at = now + ELECTED_WITHIN;
        }
    }

    pub(crate) async fn step(&mut self, Step(at, action): Step) -> Checked {
        tracing::info!(at, ?action, "step");
        let (is_member, is_up) = (self.group.machines[at].is_member.get(), self.group.host(at).is_up());
        self.turn += 1;
        self.history.on_step();
        if self.group.world.clock.monotonic() > self.recovered_at + RECOVERY_NOTICED_WITHIN {
            self.history.on_recovery_noticed();
        }
        match action {
            Action::Heal => self.heal().await?,
            Action::Wait { seconds } => {
                for (rare, least) in
                    [(Rare::AwayForMinutes, 600), (Rare::AwayForAnHour, 3_600), (Rare::AwayForADay, 86_400)]
                {
                    rare.note_if(seconds > least && self.is_any_away());
                }
                // Garbage collection begins an hour after the start.
                if seconds > 600 {
                    self.history.on_collection();
                    self.history.on_long_absence();
                }
                if seconds > 86_400 {
                    self.history.on_time_jump();
                }
                self.wait(seconds).await;
            }
            Action::Weeks if !std::mem::replace(&mut self.have_weeks_passed, true) => {
                self.history.on_long_absence();
                self.history.on_time_jump();
                self.group.calendar.jump_wall(WEEKS_MS);
            }
            Action::Join if !is_member => self.join(at, None).await?,
            Action::JoinWithImage(image) if !is_member => self.join(at, Some(image)).await?,
            Action::PullAtFront(..) | Action::PushAtFront(_) | Action::FaultAtFront(_) => {
                self.at_front(action).await?
            }
            Action::Demand(push) => self.demand_answers(at, push).await?,
            _ if !is_member => {}
            Action::DeployAcross(line, push) => self.deploy_across(at, line, push).await?,
            Action::Undo(slip, fault) => self.undo_slip(at, slip, fault).await?,
            Action::Operate(contest) => Box::pin(self.operate(at, contest)).await?,
            Action::Fault(fault) => self.inflict(at, fault),
            Action::Restart => {
                self.history.suspect([at]);
                self.reconnecting.insert(at);
                let restarted = self.group.host(at).stop().await.and(self.group.host(at).start().await);
                self.unless_faults(restarted).await?;
            }
            Action::Leave
            | Action::Exclude
            | Action::ReplaceDisks { .. }
            | Action::PushAndLoseDisk(_)
            | Action::Damage(_)
            | Action::BackUp
            | Action::Restore => self.maintain(at, action).await?,
            _ if is_up => self.request(at, action).await?,
            _ => {}
        }
        self.history.check_immutable_tags()?;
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

    /// Ends the faults, if there are any, without looking at the images.
    async fn calm(&self) -> Checked {
        self.group.heal().await
    }

    /// In a run with faults, the history begins again after the members have changed.
    async fn heal_faults(&mut self) -> Checked {
        if self.single.is_none() {
            return self.heal().await;
        }
        self.group.settle().await?;
        self.connect_front().await
    }

    async fn at_front(&mut self, action: Action) -> Checked {
        let Some(front) = self.front.as_ref().filter(|front| front.host.is_up()) else { return Ok(()) };
        match action {
            Action::PullAtFront(repository, tag) if front.kind != FrontKind::Target => {
                let seen = front.pull(&self.users, repository, tag).await?;
                let checked = match &self.single {
                    Some(single) => match single.observer().pull(repository, tag).await? {
                        expected if front.agrees(&self.users, repository, tag, seen, expected).await => {
                            Ok(())
                        }
                        expected => same(&seen, &expected),
                    },
                    None => self.history.check_read(None, Name::Tag(repository, tag), seen),
                };
                checked.map_err(|error| format!("{error}, at the {:?}", front.kind))
            }
            Action::PushAtFront(push) if front.is_proxy() => {
                let response = self.users.change(&front.host, push).await;
                self.is_front_pushing |= response.status == NO_RESPONSE;
                self.record(None, push, &response).await
            }
            Action::FaultAtFront(fault) if self.single.is_none() => {
                let own = front.host.name();
                let cuts = self
                    .group
                    .machines
                    .iter()
                    .flat_map(|one| [(own, one.host.name()), (one.host.name(), own)]);
                match fault {
                    Fault::Isolate => self.group.wires.change(|ways| ways.cuts.extend(cuts)),
                    Fault::PowerCut => front.host.cut_power(),
                    _ => front.host.kill(),
                }
                front.host.start().await
            }
            _ => Ok(()),
        }
    }

    async fn request(&mut self, at: usize, action: Action) -> Checked {
        let host = self.group.host(at);
        match action {
            Action::Change(change) => {
                let response = self.users.change(host, change).await;
                self.record(Some(at), change, &response).await
            }
            Action::Interrupted(change, after_ms, fault, victim) => {
                let interrupt = async {
                    self.group.world.clock.sleep(Duration::from_millis(after_ms)).await;
                    self.group.inflict(victim, fault);
                    self.group.world.clock.monotonic()
                };
                let (response, inflicted_at) =
                    futures_util::future::join(self.users.change(host, change), interrupt).await;
                self.note_faults();
                self.note_skipped_followers(inflicted_at);
                self.record(Some(at), change, &response).await
            }
            Action::Together(change, after_ms, other, rival)
                if self.group.host(other).is_up() && self.group.machines[other].is_member.get() =>
            {
                let second = async {
                    self.group.world.clock.sleep(Duration::from_millis(after_ms)).await;
                    match rival {
                        Some(rival) => self.users.change(self.group.host(other), rival).await,
                        None => self.group.host(other).admin("POST", "gc", json!({ "now": true })).await,
                    }
                };
                let (first, second) =
                    futures_util::future::join(self.users.change(host, change), second).await;
                tracing::info!(first = shown(&first), second = shown(&second), "step");
                self.history.record(Some(at), change, &first);
                match rival {
                    Some(rival) => drop(self.history.record(Some(other), rival, &second)),
                    None => self.history.on_collection(),
                }
                if rival.is_some() { Rare::ConcurrentChanges } else { Rare::CollectionDuringPush }.note();
                Ok(())
            }
            Action::Pull(repository, tag) => {
                let Some(single) = &self.single else {
                    return self.read(at, Name::Tag(repository, tag)).await.map(drop);
                };
                let seen = self.observer(host).pull(repository, tag).await?;
                same(&seen, &single.observer().pull(repository, tag).await?)
            }
            Action::List(repository) => {
                let Some(single) = &self.single else { return self.read_list(at, repository).await };
                let listed = self.observer(host).tags(repository).await?;
                same(&listed, &single.observer().tags(repository).await?)
            }
            Action::Object(request) => self.request_object(at, request).await,
            Action::RequireLogins => {
                self.require_logins(at).await?;
                // The permission for a manifest covers its layers for a minute.
                self.wait(if self.front.as_ref().is_some_and(Front::is_proxy) { 60 } else { 0 }).await;
                Ok(())
            }
            Action::Collect => {
                Rare::CollectionWhileAwayForWeeks.note_if(self.have_weeks_passed && self.is_any_away());
                Rare::RetentionWithFaults.note_if(
                    self.single.is_none()
                        && self.group.setup.has_retention
                        && self.scope.images.contains_key(crate::plan::EXPIRING),
                );
                self.history.on_collection();
                // Retention deletes tags, of which other members learn only afterwards.
                for _ in 0..=usize::from(self.single.is_some() && self.group.setup.has_retention) {
                    self.refresh_tags().await?;
                    self.unless_faults(self.collect().await).await?;
                }
                self.delete_leftovers().await
            }
            Action::Rotate => {
                // All members connect anew.
                self.reconnecting.extend(self.group.numbers());
                self.history.suspect(self.group.numbers());
                let rotated = self.group.rotate(at).await.then_some(());
                self.unless_faults(rotated.ok_or("a rotation fails".to_owned())).await?;
                if self.single.is_some() { self.connect_front().await } else { Ok(()) }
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

    /// Checks that a push that was just acknowledged would survive the loss of one machine.
    fn check_acknowledgement(
        &self,
        at: Option<usize>,
        change: Change,
        response: &dockless_testkit::Response,
    ) -> Checked {
        let (Change::Push { repository, tag, image, .. }, 201) = (change, response.status) else {
            return Ok(());
        };
        let (group, image) = (&self.group, &self.users.images[image]);
        // A full disk breaks no connection.
        let is_linked = |number: usize| {
            let is_harmless =
                |(hit, fault): &(usize, Fault)| *hit != number || matches!(fault, Fault::FullDisk { .. });
            group.faults.borrow().iter().all(is_harmless)
                && group.host(number).is_up()
                && !self.reconnecting.contains(&number)
        };
        let is_connected = at.is_some_and(|at| {
            is_linked(at)
                && group
                    .numbers()
                    .any(|other| other != at && !group.setup.is_cache(other) && is_linked(other))
        });
        check_majority(group, image)?;
        check_second_copy(group, at, (repository, tag, image), response, is_connected)
    }

    /// With faults, a healthy member then shows what the change has touched.
    async fn record(
        &mut self,
        at: Option<usize>,
        change: Change,
        response: &dockless_testkit::Response,
    ) -> Checked {
        tracing::info!(response = shown(response), "step");
        self.check_acknowledgement(at, change, response)?;
        if let Some(single) = &self.single {
            let may_keep_garbage = self.group.setup.kind == Kind::Swarm && self.history.has_collected;
            return single.follow(change, response, may_keep_garbage).await;
        }
        let (names, healthy) = (self.history.record(at, change, response), self.group.healthy());
        // A pull copies the image, so most pushes are left without one.
        if let (Some(name), 0) = (names.first(), self.turn % 3)
            && !healthy.is_empty()
        {
            self.read(healthy[self.turn % healthy.len()], *name).await?;
        }
        if let Change::DeleteTag { repository, .. } | Change::RemoveRepository(repository) = change
            && !healthy.is_empty()
        {
            self.read_list(healthy[self.turn % healthy.len()], repository).await?;
        }
        Ok(())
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

    /// A member of a swarm that has missed the deletion of a tag keeps its image like any without a tag, as the manual
    /// says. So that the comparison can go on, the operator deletes such an image once the single node has collected it.
    async fn delete_leftovers(&self) -> Checked {
        let Some(single) = self.single.as_ref().filter(|_| self.group.setup.kind == Kind::Swarm) else {
            return Ok(());
        };
        for &repository in self.scope.images.keys() {
            let name = RepositoryName::parse(repository).unwrap();
            let is_kept_untagged = |host: &Host, digest| {
                let unused =
                    host.view().unwrap().unused_since(ReferenceKind::Manifest, &name, digest).unwrap();
                unused.is_some_and(|unused| unused.cause != UnusedCause::Released)
            };
            // An index or a referrer would keep the others.
            for (image, Image { manifest, .. }) in self.users.images.iter().enumerate().rev() {
                let is_collected =
                    single.host.view().unwrap().manifest_head(&name, &manifest.digest).unwrap().is_none();
                if let Some(host) =
                    self.group.members().find(|host| is_collected && is_kept_untagged(host, &manifest.digest))
                {
                    self.users
                        .change(host, Change::DeleteManifest { repository, image, by_rest: false })
                        .await;
                    self.collect().await?;
                }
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
        self.recovered_at = self.group.world.clock.monotonic();
        self.reconnecting.clear();
        if std::mem::take(&mut self.is_front_pushing) {
            self.group.world.clock.sleep(Duration::from_secs(5)).await;
        }
        let census = Census::take(&self.group, &self.users.images, &self.scope);
        let expected = match &self.single {
            Some(single) => Some(single.observer().state(&self.scope, true).await?),
            None => None,
        };
        let agreed = async || {
            let mut first: Option<State> = None;
            for (place, host) in self.group.members().enumerate() {
                let at = |error| format!("{error}, at {}", host.name());
                let with_blobs = place == self.turn % self.group.numbers().count();
                let mut state = self.observer(host).state(&self.scope, with_blobs).await.map_err(at)?;
                // Without its blobs, a leftover looks like a whole image, although an earlier check saw it as absent.
                if !with_blobs && self.history.shows_collected_image(&state) {
                    state = self.observer(host).state(&self.scope, true).await.map_err(at)?;
                }
                if let Some(difference) = expected.as_ref().and_then(|expected| difference(&state, expected))
                {
                    return Err(at(format!("the state differs from that of a single node: {difference}")));
                }
                self.history.drop_leftovers(&mut state);
                self.history.check(&state).map_err(at)?;
                let first = first.get_or_insert_with(|| state.clone());
                self.history.unite_collectable(first, &mut state);
                if let Some(difference) = difference(&state, first) {
                    return Err(at(format!("the members disagree: {difference}")));
                }
            }
            Ok(first.unwrap())
        };
        let state = self.group.eventually(agreed).await?;
        census.check(&state, &self.history)?;
        if let Some(front) = &self.front {
            front.check(&self.group, &self.users, &self.scope, &state).await?;
        }
        if self.single.is_none() {
            self.history.agree(&state);
        }
        // The pulls have made further copies.
        self.group.settle().await
    }

    /// Checks the last state, deletes everything, and checks that the disks become empty.
    pub(crate) async fn end(mut self) -> Checked {
        self.heal().await?;
        self.single = None;
        self.front.iter().for_each(|front| front.host.kill());
        self.check_pinned_images().await?;
        tracing::info!("deleting everything");
        self.group.calendar.jump_wall(PUSH_PAUSE_MS);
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
        let bucket = self.scope.has_objects.then_some(crate::objects::REPOSITORY);
        self.group
            .eventually(async || {
                for host in self.group.members() {
                    for repository in self.scope.images.keys().copied().chain(bucket) {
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
