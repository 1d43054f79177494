//! The model for runs with faults: which values each name may have, after the changes since all members last agreed.

use std::collections::{BTreeMap, BTreeSet};

use dockless_testkit::Response;
use serde_json::Value;

use crate::Checked;
use crate::change::{Change, PLAIN_IMAGES, Right};
use crate::observation::{Name, Seen, State};
use crate::plan::{EXPIRING, IMMUTABLE, Kind, Setup, TAGS};

pub(crate) struct History {
    setup: Setup,
    registers: BTreeMap<Name, Register>,
    /// Whether images without a tag may have gone.
    has_collected: bool,
    /// Whether the team may be missing, so that a change of its members makes a new one.
    has_removed_team: bool,
}

struct Register {
    /// What all members agreed on.
    agreed: Seen,
    /// Whether an acknowledged change has replaced it.
    is_replaced: bool,
    writes: Vec<Write>,
    /// All values since then, which a member that is cut off may still show.
    past: BTreeSet<Seen>,
}

struct Write {
    member: usize,
    value: Seen,
    /// If not, it may take effect at any time, or never.
    is_acknowledged: bool,
}

impl Register {
    fn new(agreed: Seen) -> Self {
        Self { agreed, is_replaced: false, writes: Vec::new(), past: [agreed].into() }
    }
}

impl History {
    pub(crate) fn new(setup: &Setup) -> Self {
        Self {
            setup: setup.clone(),
            registers: BTreeMap::new(),
            has_collected: false,
            has_removed_team: false,
        }
    }

    /// Begins again from a state that all members show.
    pub(crate) fn agree(&mut self, state: &State) {
        self.registers = state.iter().map(|(name, seen)| (*name, Register::new(*seen))).collect();
    }

    pub(crate) fn on_collection(&mut self) {
        self.has_collected = true;
    }

    fn write(&mut self, name: Name, member: usize, value: Seen, is_acknowledged: bool) {
        let is_ordered = self.setup.kind == Kind::Cluster;
        let Some(register) = self.registers.get_mut(&name) else { return };
        if is_acknowledged {
            // Members of a swarm may not know of each other's changes.
            register
                .writes
                .retain(|earlier| !earlier.is_acknowledged || !(is_ordered || earlier.member == member));
            register.is_replaced = true;
        }
        register.past.insert(value);
        register.writes.push(Write { member, value, is_acknowledged });
    }

    pub(crate) fn record(&mut self, member: usize, change: Change, response: &Response) {
        let (is_done, is_refused) = (response.status < 300, (400..500).contains(&response.status));
        let tags = |repository| TAGS.map(|tag| Name::Tag(repository, tag));
        let gone = |names: &[Name], is_sure: bool| {
            Vec::from_iter(names.iter().map(|name| (*name, Seen::Absent, is_sure)))
        };
        let writes = match change {
            // It may have removed a part before it was refused.
            Change::RemoveRepository(repository) => {
                let manifests = (0..PLAIN_IMAGES).map(|image| Name::Manifest(repository, image));
                gone(&Vec::from_iter(manifests.chain(tags(repository))), is_done)
            }
            _ if is_refused => Vec::new(),
            Change::Push { repository, tag, image, .. } | Change::SetTag { repository, tag, image } => {
                let manifest = Name::Manifest(repository, image);
                let mut writes = vec![
                    (Name::Tag(repository, tag), Seen::Image(image), is_done),
                    (manifest, Seen::Present, is_done),
                ];
                if self.registers[&manifest]
                    .writes
                    .iter()
                    .any(|one| one.value == Seen::Absent && one.member != member)
                {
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
        writes.into_iter().for_each(|(name, value, is_sure)| self.write(name, member, value, is_sure));
        self.has_removed_team |= change == Change::RemoveTeam;
        let team = Right::TEAM.map(Name::Right);
        let is_of_other = |name| {
            self.registers.get(name).is_some_and(|one| one.writes.iter().any(|write| write.member != member))
        };
        // Of two new teams with one name, only the earlier one counts.
        if self.has_removed_team
            && matches!(change, Change::Right { right: Right::ByTeam(_), .. })
            && team.iter().any(is_of_other)
        {
            team.into_iter().for_each(|name| self.write(name, member, Seen::Absent, false));
        }
    }

    fn may_expire(&self, name: Name) -> bool {
        match name {
            Name::Tag(repository, _) => {
                repository == EXPIRING && self.setup.has_retention && self.has_collected
            }
            // The pulls by tag show that those with a tag stay.
            Name::Manifest(..) => self.has_collected,
            _ => false,
        }
    }

    fn allowed(&self, name: Name, register: &Register) -> BTreeSet<Seen> {
        let is_protected = self.setup.has_immutable_tags;
        let mut allowed: BTreeSet<_> = match name {
            Name::Tag(IMMUTABLE, "v1" | "v2") if is_protected && register.agreed != Seen::Absent => {
                [register.agreed].into()
            }
            // The earlier push keeps the tag, and members restore what others have deleted.
            Name::Tag(IMMUTABLE, "v1" | "v2") | Name::Manifest(IMMUTABLE, _) if is_protected => {
                let written = register.past.iter().copied().filter(|value| *value != Seen::Absent);
                written
                    .chain(register.writes.iter().map(|one| one.value))
                    .chain((!register.is_replaced).then_some(register.agreed))
                    .collect()
            }
            _ => register
                .writes
                .iter()
                .map(|one| one.value)
                .chain((!register.is_replaced).then_some(register.agreed))
                .collect(),
        };
        allowed.extend(self.may_expire(name).then_some(Seen::Absent));
        allowed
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
        self.registers.get(&name).map_or_else(|| [Seen::Absent].into(), |register| register.past.clone())
    }

    /// Whether a tag has named some image all the time.
    fn is_lasting(&self, name: Name) -> bool {
        !self.past(name).contains(&Seen::Absent) && !self.may_expire(name)
    }

    /// Checks a pull during faults.
    pub(crate) fn check_pull(&self, name: Name, seen: Seen) -> Checked {
        let past = self.past(name);
        let is_possible = match seen {
            Seen::Unavailable => true,
            Seen::Absent => !self.is_lasting(name),
            Seen::Incomplete(_) => !self.is_lasting(name) || past.len() > 1,
            _ => past.contains(&seen),
        };
        if is_possible {
            Ok(())
        } else {
            Err(format!("a pull is wrong: {name:?} is {seen:?}, not one of {past:?}"))
        }
    }

    /// Checks a list that a member has called complete during faults.
    pub(crate) fn check_list(&self, repository: &'static str, listed: &[Value]) -> Checked {
        let is_missing = |tag: &&'static str| {
            self.is_lasting(Name::Tag(repository, tag)) && !listed.contains(&Value::from(*tag))
        };
        TAGS.into_iter()
            .find(is_missing)
            .map_or(Ok(()), |tag| Err(format!("a list is partial: {repository} lacks {tag}")))
    }
}
