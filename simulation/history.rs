//! The model for runs with faults: which values each name may have, after the changes since all members last agreed.

use std::collections::{BTreeMap, BTreeSet};

use dockless_testkit::Response;
use serde_json::Value;

use crate::Checked;
use crate::change::{Change, PLAIN_IMAGES, REFERRER, Right};
use crate::observation::{Name, Seen, State, TagList};
use crate::plan::{EXPIRING, IMMUTABLE, Kind, Setup, TAGS};
use crate::reached::Rare;

/// Members refuse the changes of one whose clock is further ahead.
const TOLERATED_SKEW_SECONDS: i64 = 300;

#[expect(clippy::struct_excessive_bools, reason = "independent events")]
pub(crate) struct History {
    setup: Setup,
    registers: BTreeMap<Name, Register>,
    /// All values that the names have had, also before the last agreement.
    earlier: BTreeSet<(Name, Seen)>,
    /// The members that have been broken or restarted since then, and may have missed changes.
    suspects: BTreeSet<usize>,
    /// The members of a cluster for which acknowledgements may not wait yet, such as earlier suspects.
    skipped: BTreeSet<usize>,
    /// Changes of one step are concurrent.
    step: usize,
    /// The step of the last fault or restart.
    disturbed_at: usize,
    /// Whether a clock has been wrong in this run, so that an earlier change may have the later timestamp.
    had_wrong_clock: bool,
    /// Whether members may ignore changes as too new.
    is_clock_far_off: bool,
    /// Whether members may have written off the holders that are away.
    has_day_passed: bool,
    /// Whether images without a tag may have gone.
    pub(crate) has_collected: bool,
    /// Whether a member has run short of space, which can make it empty the bin.
    pub(crate) had_full_disk: bool,
    /// The images whose tags were deleted. They are garbage, of which a swarm makes no new replicas.
    released: BTreeSet<Name>,
    /// The images that may have gone by a collection, which leaves no tombstone.
    collected: BTreeSet<Name>,
    /// Whether a broken member has been away for `swarm.absent_after`.
    has_absentee: bool,
    /// Whether the team may be missing, so that a change of its members makes a new one.
    has_removed_team: bool,
}

struct Register {
    /// What all members agreed on.
    agreed: Seen,
    /// All changes since then.
    writes: Vec<Write>,
}

struct Write {
    /// `None` if an agent or guest has chosen it.
    member: Option<usize>,
    step: usize,
    value: Seen,
    /// If not, it may take effect at any time, or never.
    is_acknowledged: bool,
    /// Whether a later one has certainly seen it.
    is_replaced: bool,
}

impl Register {
    /// All values since the agreement, which a member that is cut off may still show.
    fn past(&self) -> BTreeSet<Seen> {
        self.writes.iter().map(|write| write.value).chain([self.agreed]).collect()
    }

    /// The images that have been agreed on or acknowledged.
    fn confirmed_images(&self) -> BTreeSet<Seen> {
        let acknowledged = self.writes.iter().filter(|write| write.is_acknowledged).map(|write| write.value);
        acknowledged.chain([self.agreed]).filter(|value| matches!(value, Seen::Image(_))).collect()
    }

    /// The writes that no later one has replaced.
    fn open(&self) -> impl Iterator<Item = &Write> {
        self.writes.iter().filter(|write| !write.is_replaced)
    }
}

impl History {
    pub(crate) fn new(setup: &Setup) -> Self {
        let (registers, suspects) = Default::default();
        Self {
            setup: setup.clone(),
            registers,
            earlier: BTreeSet::new(),
            suspects,
            skipped: BTreeSet::new(),
            step: 0,
            disturbed_at: 0,
            had_wrong_clock: false,
            is_clock_far_off: false,
            has_day_passed: false,
            has_collected: false,
            had_full_disk: false,
            released: BTreeSet::new(),
            collected: BTreeSet::new(),
            has_absentee: false,
            has_removed_team: false,
        }
    }

    /// Begins again from a state that all members show.
    pub(crate) fn agree(&mut self, state: &State) {
        for (name, register) in self.registers.iter().filter(|(name, _)| matches!(name, Name::Manifest(..))) {
            if self.may_expire(*name) && self.allowed(*name, register).contains(&Seen::Present) {
                self.collected.insert(*name);
            }
        }
        let register = |agreed: Seen| Register { agreed, writes: Vec::new() };
        self.registers = state.iter().map(|(name, seen)| (*name, register(*seen))).collect();
        self.has_absentee = false;
        self.is_clock_far_off = false;
        self.has_day_passed = false;
        let suspects = std::mem::take(&mut self.suspects);
        self.skipped.extend(suspects.into_iter().filter(|_| self.setup.kind == Kind::Cluster));
    }

    pub(crate) fn skip(&mut self, members: impl Iterator<Item = usize>) {
        self.skipped.extend(members);
    }

    pub(crate) fn on_recovery_noticed(&mut self) {
        self.skipped.clear();
    }

    pub(crate) fn on_step(&mut self) {
        self.step += 1;
    }

    pub(crate) fn on_collection(&mut self) {
        self.has_collected = true;
    }

    pub(crate) fn on_long_absence(&mut self) {
        self.has_absentee = true;
    }

    pub(crate) fn on_wrong_clock(&mut self, ahead_seconds: i64) {
        self.had_wrong_clock = true;
        self.is_clock_far_off |= ahead_seconds.abs() > TOLERATED_SKEW_SECONDS;
    }

    /// More than a day has passed.
    pub(crate) fn on_time_jump(&mut self) {
        self.has_day_passed = true;
    }

    /// Whether the last push of a tag may be only on a broken member, which makes pulls fail or fall back.
    pub(crate) fn may_await_holder(&self, name: Name) -> bool {
        let mut open = self.registers.get(&name).into_iter().flat_map(Register::open);
        self.setup.kind == Kind::Swarm && open.any(|write| !self.is_healthy(write.member))
    }

    /// A member of a swarm collects for itself, so its backup may have images without a tag that the others have collected.
    pub(crate) fn on_restore(&mut self, member: usize) {
        if self.setup.kind == Kind::Swarm {
            self.collected
                .clone()
                .into_iter()
                .for_each(|name| self.write(name, Some(member), Seen::Present, false));
        }
    }

    pub(crate) fn suspect(&mut self, members: impl IntoIterator<Item = usize>) {
        self.suspects.extend(members);
        self.disturbed_at = self.step;
    }

    fn is_healthy(&self, member: Option<usize>) -> bool {
        member.map_or(self.suspects.is_empty(), |member| !self.suspects.contains(&member))
    }

    /// Whether a member has certainly seen a write. In a swarm, that needs one member or two healthy ones.
    fn has_seen(&self, member: Option<usize>, write: &Write) -> bool {
        let is_in_contact = member.is_some() && member == write.member
            || self.is_healthy(member) && self.is_healthy(write.member);
        write.is_acknowledged && write.step < self.step && (self.setup.kind == Kind::Cluster || is_in_contact)
    }

    /// Whether a deletion that is already recorded may still come after a change that a member makes now.
    fn may_be_deleted_later(&self, member: Option<usize>, name: Name) -> bool {
        let is_earlier = |write: &Write| {
            let has_earlier_stamp = write.is_acknowledged && write.step < self.step && !self.had_wrong_clock;
            has_earlier_stamp || self.has_seen(member, write)
        };
        let mut open = self.registers.get(&name).into_iter().flat_map(Register::open);
        open.any(|write| write.value == Seen::Absent && !is_earlier(write))
    }

    fn write(&mut self, name: Name, member: Option<usize>, value: Seen, is_acknowledged: bool) {
        // No removal takes an immutable tag, whatever its member knows.
        if value == Seen::Absent && self.is_immutable_tag(name) {
            return;
        }
        let Some(mut register) = self.registers.remove(&name) else { return };
        if let Seen::Image(_) = value {
            let is_rival =
                |one: &Write| one.is_acknowledged && one.step < self.step && !self.has_seen(member, one);
            Rare::TagPushedOnBothSides.note_if(is_acknowledged && register.open().any(is_rival));
        }
        // Only an image that was there gets a tombstone.
        if is_acknowledged && value == Seen::Absent && !register.past().contains(&Seen::Absent) {
            self.collected.remove(&name);
        }
        for earlier in &mut register.writes {
            earlier.is_replaced |= is_acknowledged && self.has_seen(member, earlier);
        }
        register.writes.push(Write { member, step: self.step, value, is_acknowledged, is_replaced: false });
        self.earlier.insert((name, value));
        self.registers.insert(name, register);
    }

    /// Returns the names that it may have changed.
    pub(crate) fn record(&mut self, member: Option<usize>, change: Change, response: &Response) -> Vec<Name> {
        let lacks_majority = String::from_utf8_lossy(&response.body).contains("was not set");
        Rare::ImmutableTagWithoutMajority.note_if(lacks_majority);
        let is_done = response.status < 300;
        // A cache tries several members, and passes on the last response.
        let is_refused = ((400..500).contains(&response.status) || lacks_majority) && member.is_some();
        let tags = |repository| TAGS.map(|tag| Name::Tag(repository, tag));
        let gone = |names: &[Name], is_sure: bool| {
            Vec::from_iter(names.iter().map(|name| (*name, Seen::Absent, is_sure)))
        };
        let writes = match change {
            // It may have removed a part before it was refused.
            Change::RemoveRepository(repository) => {
                let manifests = (0..PLAIN_IMAGES).map(|image| {
                    let is_sure = is_done && !self.may_be_left_at_absent_member(member, repository, image);
                    (Name::Manifest(repository, image), Seen::Absent, is_sure)
                });
                manifests.chain(gone(&tags(repository), is_done)).collect()
            }
            _ if is_refused => Vec::new(),
            Change::Push { repository, tag, image, .. } | Change::SetTag { repository, tag, image } => {
                let manifest = Name::Manifest(repository, image);
                let mut writes = vec![
                    (Name::Tag(repository, tag), Seen::Image(image), is_done),
                    (manifest, Seen::Present, is_done),
                ];
                if image == REFERRER {
                    writes.push((Name::Referrer(repository), Seen::Present, is_done));
                }
                if self.may_be_deleted_later(member, manifest) {
                    writes.extend(gone(&[Name::Tag(repository, tag)], false));
                }
                writes
            }
            Change::DeleteTag { repository, tag, .. } => gone(&[Name::Tag(repository, tag)], is_done),
            Change::DeleteManifest { repository, image, .. } => {
                let mut names = tags(repository).to_vec();
                names.retain(|name| self.past(*name).contains(&Seen::Image(image)));
                [gone(&names, false), gone(&[Name::Manifest(repository, image)], is_done)].concat()
            }
            Change::Prune(repository) if is_done => {
                let removed = response.json()["removed"].take();
                let removed =
                    TAGS.into_iter().filter(|tag| removed.as_array().unwrap().contains(&Value::from(*tag)));
                gone(&Vec::from_iter(removed.map(|tag| Name::Tag(repository, tag))), true)
            }
            Change::Prune(repository) => gone(&tags(repository), false),
            Change::Right { right: Right::Token, is_given: true } => Vec::new(),
            Change::Right { right, is_given: true } => vec![(Name::Right(right), Seen::Present, is_done)],
            Change::Right { right, is_given: false } => gone(&[Name::Right(right)], is_done),
            Change::RemoveRule => gone(&Right::RULES.map(Name::Right), is_done),
            Change::RemoveTeam => gone(&Right::TEAM.map(Name::Right), is_done),
            _ => Vec::new(),
        };
        for &(name, value, is_sure) in &writes {
            if let (Name::Tag(repository, _), Change::DeleteTag { .. } | Change::Prune(_)) = (name, change) {
                let images = (0..PLAIN_IMAGES).filter(|image| self.past(name).contains(&Seen::Image(*image)));
                let images = Vec::from_iter(images.map(|image| Name::Manifest(repository, image)));
                self.released.extend(images);
            }
            // A deletion without a response may still arrive, and take the tag from this image.
            if let (Name::Tag(repository, _), Seen::Image(image)) = (name, value)
                && self.is_undecided(name, Seen::Absent)
            {
                self.released.insert(Name::Manifest(repository, image));
            }
            // The removal takes the tags of images that its member does not know, and leaves those images as garbage.
            if let (Name::Tag(repository, _), Change::RemoveRepository(_) | Change::DeleteManifest { .. }) =
                (name, change)
            {
                let writes = self.registers.get(&name).into_iter().flat_map(|register| &register.writes);
                let unknown =
                    writes.filter(|one| !self.has_seen(member, one)).filter_map(|one| match one.value {
                        Seen::Image(image) => Some(Name::Manifest(repository, image)),
                        _ => None,
                    });
                self.released.extend(Vec::from_iter(unknown));
            }
            self.write(name, member, value, is_sure);
        }
        self.has_removed_team |= change == Change::RemoveTeam;
        let team = Right::TEAM.map(Name::Right);
        let is_of_other =
            |name| self.registers.get(name).is_some_and(|one| one.open().any(|write| write.member != member));
        // Of two new teams with one name, only the earlier one counts.
        if self.has_removed_team
            && matches!(change, Change::Right { right: Right::ByTeam(_), .. })
            && team.iter().any(is_of_other)
        {
            team.into_iter().for_each(|name| self.write(name, member, Seen::Absent, false));
        }
        writes.into_iter().map(|(name, ..)| name).collect()
    }

    pub(crate) fn record_object(&mut self, member: usize, key: &'static str, value: Seen, is_done: bool) {
        self.write(Name::Object(key), Some(member), value, is_done);
    }

    /// Whether a request has left open if a name got this value.
    pub(crate) fn is_undecided(&self, name: Name, value: Seen) -> bool {
        let mut open = self.registers.get(&name).into_iter().flat_map(Register::open);
        open.any(|write| write.value == value && !write.is_acknowledged)
    }

    /// Whether a manifest must stay, with or without a tag, so that a deployment may be pinned to it.
    pub(crate) fn is_pinned(&self, name: Name) -> bool {
        let is_certain = |register| self.allowed(name, register) == [Seen::Present].into();
        !self.released.contains(&name) && self.registers.get(&name).is_some_and(is_certain)
    }

    fn may_expire(&self, name: Name) -> bool {
        match name {
            Name::Tag(repository, _) => {
                repository == EXPIRING && self.setup.has_retention && self.has_collected
            }
            // The pulls by tag show that those with a tag stay. One that has only lost its tag to another image stays too:
            // deployments may be pinned to its digest.
            Name::Manifest(repository, _) => {
                let is_released = self.released.contains(&name);
                let has_rule = repository == EXPIRING && self.setup.has_retention;
                self.has_collected && (is_released || has_rule)
                    || (self.setup.kind == Kind::Swarm || self.had_full_disk) && is_released
            }
            _ => false,
        }
    }

    /// Whether the members that `member` reaches may have collected an image without a tag that a broken one still has.
    fn may_be_left_at_absent_member(
        &self,
        member: Option<usize>,
        repository: &'static str,
        image: usize,
    ) -> bool {
        let names_it = |tag| self.readable(member, Name::Tag(repository, tag)) == [Seen::Image(image)].into();
        self.setup.kind == Kind::Swarm
            && self.has_collected
            && !self.suspects.is_empty()
            && !TAGS.into_iter().any(names_it)
    }

    fn is_immutable_tag(&self, name: Name) -> bool {
        self.setup.has_immutable_tags && matches!(name, Name::Tag(IMMUTABLE, "v1" | "v2"))
    }

    fn may_have_immutable_tag(&self, image: usize) -> bool {
        let tags = TAGS.map(|tag| Name::Tag(IMMUTABLE, tag));
        tags.into_iter().any(|tag| self.is_immutable_tag(tag) && self.past(tag).contains(&Seen::Image(image)))
    }

    /// Checks that no two images were acknowledged for an immutable tag.
    pub(crate) fn check_immutable_tags(&self) -> Checked {
        for (name, register) in self.registers.iter().filter(|(name, _)| self.is_immutable_tag(**name)) {
            let images = register.confirmed_images();
            if images.len() > 1 {
                return Err(format!("an immutable tag has two images: {name:?} got {images:?}"));
            }
        }
        Ok(())
    }

    /// Leaves out the images that an immutable tag cannot have, because it has been given another.
    fn drop_rivals(&self, name: Name, values: &mut BTreeSet<Seen>) {
        let register = self.registers.get(&name).filter(|_| self.is_immutable_tag(name));
        let confirmed = register.map(Register::confirmed_images).unwrap_or_default();
        values.retain(|value| confirmed.is_empty() || *value == Seen::Absent || confirmed.contains(value));
    }

    fn allowed(&self, name: Name, register: &Register) -> BTreeSet<Seen> {
        let is_changed = register.writes.iter().any(|write| write.is_acknowledged);
        let latest = register.open().map(|write| write.value).chain((!is_changed).then_some(register.agreed));
        let mut allowed: BTreeSet<_> = match name {
            // Members restore the image of an immutable tag that another has deleted without knowing the tag.
            Name::Manifest(IMMUTABLE, image) if self.may_have_immutable_tag(image) => {
                register.past().into_iter().filter(|value| *value != Seen::Absent).chain(latest).collect()
            }
            _ => latest.collect(),
        };
        self.drop_rivals(name, &mut allowed);
        allowed.extend(self.may_expire(name).then_some(Seen::Absent));
        allowed
    }

    /// Whether a state has the manifest of an image that garbage collection is known to have removed.
    pub(crate) fn shows_collected_image(&self, state: &State) -> bool {
        state.iter().any(|(name, seen)| {
            let is_gone = |register| !self.allowed(*name, register).contains(&Seen::Present);
            matches!((name, seen), (Name::Manifest(..), Seen::Present))
                && self.may_expire(*name)
                && self.registers.get(name).is_some_and(is_gone)
        })
    }

    /// A member of a swarm may keep the manifest of a collected image whose layers it has never pulled.
    pub(crate) fn drop_leftovers(&self, state: &mut State) {
        for (name, seen) in
            state.iter_mut().filter(|_| self.setup.kind == Kind::Swarm && self.setup.has_faults)
        {
            if matches!((name, *seen), (Name::Manifest(..), Seen::Incomplete(_))) && self.may_expire(*name) {
                *seen = Seen::Absent;
            }
        }
    }

    /// Each member of a swarm collects for itself, so an image without a tag counts as present while one has it.
    pub(crate) fn unite_collectable(&self, one: &mut State, other: &mut State) {
        for (name, seen) in one.iter_mut().filter(|_| self.setup.kind == Kind::Swarm && self.setup.has_faults)
        {
            let Some(second) = other.get_mut(name).filter(|_| matches!(name, Name::Manifest(..))) else {
                continue;
            };
            if self.may_expire(*name)
                && matches!((*seen, *second), (Seen::Present, Seen::Absent) | (Seen::Absent, Seen::Present))
            {
                (*seen, *second) = (Seen::Present, Seen::Present);
            }
        }
    }

    /// Checks what a member shows after the faults have ended.
    pub(crate) fn check(&self, state: &State) -> Checked {
        for (name, seen) in state {
            let allowed = match (name, self.registers.get(name)) {
                (Name::InCatalog(_), _) => [Seen::Present].into(),
                (_, Some(register)) => self.allowed(*name, register),
                (_, None) => continue,
            };
            if !allowed.contains(seen) {
                let broken = match (name, seen) {
                    (_, Seen::Unavailable) => "content stays unavailable",
                    (Name::Right(_), Seen::Present) => "a right has returned",
                    (_, Seen::Absent | Seen::Incomplete(_)) => "an acknowledged change is lost",
                    _ => "what was deleted or replaced has returned",
                };
                return Err(format!("{broken}: {name:?} is {seen:?}, not one of {allowed:?}"));
            }
        }
        Ok(())
    }

    fn past(&self, name: Name) -> BTreeSet<Seen> {
        self.registers.get(&name).map_or_else(|| [Seen::Absent].into(), Register::past)
    }

    /// The values that a member may show if it has all the writes that `is_known` selects.
    fn since_last(&self, name: Name, is_known: impl Fn(&Write) -> bool) -> BTreeSet<Seen> {
        let writes = self.registers.get(&name).map_or(&[][..], |register| &register.writes);
        let mut values = match writes.iter().rfind(|write| is_known(write)) {
            Some(last) => writes
                .iter()
                .filter(|one| !is_known(one) || one.step >= last.step)
                .map(|one| one.value)
                .collect(),
            None => self.past(name),
        };
        self.drop_rivals(name, &mut values);
        values.extend(self.may_expire(name).then_some(Seen::Absent));
        values
    }

    /// The values that a member may show which has missed everything since the agreement.
    fn possible(&self, name: Name) -> BTreeSet<Seen> {
        self.since_last(name, |_| false)
    }

    /// The values that a healthy member may show, or a broken one with this number. A healthy member knows all
    /// acknowledged changes of its cluster, and in a swarm those of the other healthy members.
    pub(crate) fn readable(&self, member: Option<usize>, name: Name) -> BTreeSet<Seen> {
        if member.is_some_and(|member| self.suspects.contains(&member)) {
            return self.possible(name);
        }
        self.since_last(name, |write| {
            write.is_acknowledged && (self.setup.kind == Kind::Cluster || self.is_healthy(write.member))
        })
    }

    /// Checks what any member, also a broken one, says of an object. `has_second_copy` is whether a change waits for one.
    pub(crate) fn check_object(
        &self,
        member: usize,
        name: Name,
        seen: Seen,
        has_second_copy: bool,
    ) -> Checked {
        let is_known_in_swarm = |write: &Write| {
            let is_writer_healthy = self.is_healthy(write.member);
            if is_writer_healthy && self.is_healthy(Some(member)) {
                return true;
            }
            // The reader then reaches the writer, or must refuse.
            let is_after_faults = is_writer_healthy && write.step > self.disturbed_at;
            let is_writer_awaited = is_writer_healthy && !self.has_day_passed;
            let has_healthy_copy = has_second_copy && (is_writer_awaited || self.suspects.len() == 1);
            !self.is_clock_far_off && (is_after_faults || has_healthy_copy)
        };
        let current = self.since_last(name, |write| {
            write.is_acknowledged && (self.setup.kind == Kind::Cluster || is_known_in_swarm(write))
        });
        if seen == Seen::Unavailable || current.contains(&seen) {
            return Ok(());
        }
        Err(format!("an object is outdated: {name:?} is {seen:?}, not one of {current:?}"))
    }

    /// Checks a pull or a permission during faults, at a member or else at a cache.
    pub(crate) fn check_read(&self, member: Option<usize>, name: Name, seen: Seen) -> Checked {
        let past = self.possible(name);
        let is_awaited = member.is_some_and(|member| !self.skipped.contains(&member));
        let readable = if is_awaited { self.readable(member, name) } else { past.clone() };
        match seen {
            Seen::Unavailable => Ok(()),
            Seen::Image(_)
                if self.has_absentee
                    && !self.is_immutable_tag(name)
                    && self.may_await_holder(name)
                    && self.earlier.contains(&(name, seen)) =>
            {
                Ok(())
            }
            Seen::Incomplete(image)
                if past.contains(&Seen::Image(image)) && self.may_be_deleted(name, image) =>
            {
                Ok(())
            }
            _ if readable.contains(&seen) => Ok(()),
            _ if past.contains(&seen) => {
                Err(format!("a read is stale: {name:?} is {seen:?}, not one of {readable:?}"))
            }
            _ => Err(format!("a read is wrong: {name:?} is {seen:?}, not one of {past:?}")),
        }
    }

    /// Whether a change may have taken the layers of an image that a tag has named.
    fn may_be_deleted(&self, tag: Name, image: usize) -> bool {
        let Name::Tag(repository, _) = tag else { return false };
        let manifest = Name::Manifest(repository, image);
        let mut writes = self.registers.get(&manifest).into_iter().flat_map(|register| &register.writes);
        writes.any(|write| write.value == Seen::Absent) || self.may_expire(manifest)
    }

    /// Checks a list of tags during faults. With `None`, it must be as current as at a healthy member unless it is marked.
    pub(crate) fn check_list(
        &self,
        member: Option<usize>,
        repository: &'static str,
        list: &TagList,
    ) -> Checked {
        let may_be_old = list.is_marked || member.is_some_and(|member| self.skipped.contains(&member));
        for tag in TAGS {
            let name = Name::Tag(repository, tag);
            let values = if may_be_old { self.possible(name) } else { self.readable(member, name) };
            let is_listed = list.tags.contains(&Value::from(tag));
            if is_listed && values.iter().all(|value| *value == Seen::Absent) {
                return Err(format!("a list has a deleted tag: {repository} has {tag}"));
            }
            if !is_listed && !values.contains(&Seen::Absent) {
                return Err(format!("a list is partial: {repository} lacks {tag}"));
            }
        }
        Ok(())
    }
}
