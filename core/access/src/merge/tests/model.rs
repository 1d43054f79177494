//! Members change accounts and settings, exchange records in pairs, and are restored from backups, in any order. The
//! model tracks what each has seen, apart from the stamps of the records.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use serde_json::json;

use super::{Member, Role, VersionedRow};

const MEMBERS: usize = 3;
const NAMES: [&str; 2] = ["ann", "bob"];

#[derive(Clone, Copy, Debug)]
enum Step {
    AddUser,
    AddOrganisation,
    Remove,
    SetPassword,
    ToggleDisabled,
    ToggleAdministrator,
    ToggleMembership,
    ToggleRule,
    AddToken,
    RemoveToken,
    Push,
    Fetch(usize),
    Backup,
    Restore,
}

/// A permission of an identity, or a rule.
type Permission = (&'static str, u64);

/// A member, with the numbers of the steps that it knows.
#[derive(Clone)]
struct Node {
    member: Member,
    knows: BTreeSet<usize>,
}

/// Identities are the `created_ms` of accounts, which are unique here.
#[derive(Default)]
struct History {
    removed: BTreeSet<u64>,
    /// The steps that took a permission away, unless a step that knew of them gave it back.
    restrictions: BTreeMap<Permission, BTreeSet<usize>>,
    /// The identity for which each password, token or repository was made.
    owners: BTreeMap<String, u64>,
    revoked: BTreeSet<String>,
    members: BTreeSet<u64>,
}

impl History {
    fn note(&mut self, permission: Permission, is_restricted: bool, step: usize, knows: &BTreeSet<usize>) {
        let restrictions = self.restrictions.entry(permission).or_default();
        restrictions.retain(|earlier| !knows.contains(earlier));
        restrictions.extend(is_restricted.then_some(step));
    }

    fn restricts(&self, permission: Permission) -> bool {
        self.restrictions.get(&permission).is_some_and(|steps| !steps.is_empty())
    }
}

fn steps() -> impl Strategy<Value = Vec<(usize, usize, Step)>> {
    use Step::*;
    let changes = vec![
        AddUser,
        AddUser,
        AddOrganisation,
        Remove,
        SetPassword,
        ToggleDisabled,
        ToggleDisabled,
        ToggleAdministrator,
        ToggleMembership,
        ToggleRule,
        AddToken,
        RemoveToken,
        Push,
        Backup,
        Restore,
    ];
    let step = prop_oneof![3 => prop::sample::select(changes), 1 => (0..MEMBERS).prop_map(Fetch)];
    prop::collection::vec((0..MEMBERS, 0..NAMES.len(), step), 0..60)
}

fn identity(member: &Member, name: &str) -> Option<u64> {
    member.user(name).map(|user| user.created_ms).or(member.organisation(name).map(|one| one.created_ms))
}

/// Returns every disk that a member has had, so that no acknowledged change is lost to a restore.
fn run(steps: &[(usize, usize, Step)]) -> (Vec<Member>, History) {
    let mut first = Member::new(1);
    first.add_organisation("acme");
    let node = |number: u64| Node {
        member: Member { table: first.table.clone(), ..Member::new(number) },
        knows: [].into(),
    };
    let mut nodes: Vec<Node> = (2..).take(MEMBERS).map(node).collect();
    let mut backups = nodes.clone();
    let mut disks = Vec::new();
    let mut history = History::default();
    for (number, &(at, name, step)) in steps.iter().enumerate() {
        match step {
            Step::Fetch(from) => {
                let other = nodes[from].clone();
                nodes[at].member.fetch(&other.member);
                nodes[at].knows.extend(other.knows);
            }
            Step::Backup => backups[at] = nodes[at].clone(),
            Step::Restore => {
                let now_ms = nodes[at].member.now_ms;
                disks.push(std::mem::replace(&mut nodes[at], backups[at].clone()).member);
                (nodes[at].member.writer, nodes[at].member.now_ms) = (100 + number as u64, now_ms);
            }
            _ => change(&mut nodes[at], NAMES[name], step, number, &mut history),
        }
    }
    (nodes.into_iter().map(|node| node.member).chain(disks).collect(), history)
}

fn change(node: &mut Node, name: &str, step: Step, number: usize, history: &mut History) {
    let Node { member, knows } = node;
    let user = member.user(name);
    let fresh = format!("n{number}");
    match (step, identity(member, name), user) {
        (Step::AddUser, None, _) => {
            history.owners.insert(fresh.clone(), member.now_ms);
            member.add_user(name, &fresh);
        }
        (Step::AddOrganisation, None, _) => member.add_organisation(name),
        (Step::Remove, Some(id), user) => {
            member.set(&format!("{}/{name}", if user.is_some() { "user" } else { "organisation" }), None);
            history.removed.insert(id);
        }
        (Step::SetPassword, Some(id), Some(user)) => {
            history.revoked.extend(user.password);
            history.owners.insert(fresh.clone(), id);
            member.change_user(name, |user| user.password = Some(fresh));
        }
        (Step::ToggleDisabled, Some(id), Some(user)) => {
            member.change_user(name, |user| user.disabled = !user.disabled);
            history.note(("login", id), !user.disabled, number, knows);
        }
        (Step::ToggleAdministrator, Some(id), Some(user)) => {
            member.change_user(name, |user| user.administrator = !user.administrator);
            history.note(("administrator", id), user.administrator, number, knows);
        }
        (Step::ToggleMembership, Some(id), Some(_)) => {
            let was_member = member.organisation("acme").unwrap().members.contains_key(name);
            member.change_organisation("acme", |acme| {
                if acme.members.remove(name).is_none() {
                    acme.members.insert(name.to_owned(), Role::Owner);
                }
            });
            history.members.extend((!was_member).then_some(id));
            history.note(("member", id), was_member, number, knows);
        }
        (Step::ToggleRule, ..) => {
            let was_set = member.row("settings/access.rules/1").is_some();
            member.set(
                "settings/access.rules/1",
                (!was_set).then(|| json!({ "version": 1, "value": number }).to_string()),
            );
            history.note(("rule", 0), was_set, number, knows);
        }
        (Step::AddToken, Some(id), _) => {
            member.add_token(&fresh, name, None);
            history.owners.insert(format!("token/{fresh}"), id);
        }
        (Step::RemoveToken, ..) => {
            let token = member.table.keys("token/").find(|key| member.row(key).is_some()).cloned();
            if let Some(key) = token {
                member.set(&key, None);
                history.revoked.insert(key);
            }
        }
        (Step::Push, Some(id), _) => {
            let now = member.now();
            member.table.claim(&format!("{name}/{fresh}"), now);
            history.owners.insert(format!("{name}/{fresh}"), id);
        }
        _ => {}
    }
    knows.insert(number);
}

fn check(member: &Member, history: &History) {
    for name in NAMES {
        let id = identity(member, name);
        assert!(id.is_none_or(|id| !history.removed.contains(&id)), "the removed {name} is back");
        let conflicts = member.table.conflicts_of(name);
        for (repository, owner) in
            history.owners.iter().filter(|(key, _)| key.starts_with(&format!("{name}/")))
        {
            let is_withheld = conflicts.iter().any(|one| one.repositories.contains(repository));
            assert_eq!(is_withheld, Some(*owner) != id && !history.removed.contains(owner), "{repository}");
        }
        let is_member = member.organisation("acme").unwrap().members.contains_key(name);
        let may_be_member = |id| history.members.contains(&id) && !history.restricts(("member", id));
        assert!(!is_member || id.is_some_and(may_be_member), "{name} is a member");
        let Some(user) = member.user(name) else { continue };
        let id = user.created_ms;
        let password = user.password.unwrap();
        assert!(
            history.owners[&password] == id && !history.revoked.contains(&password),
            "the password of {name}"
        );
        assert_eq!(user.disabled, history.restricts(("login", id)), "{name} is disabled");
        assert!(
            !(user.administrator && history.restricts(("administrator", id))),
            "{name} is an administrator"
        );
    }
    for (key, owner) in history.owners.iter().filter(|(key, _)| key.starts_with("token/")) {
        let has_owner = NAMES.iter().any(|name| identity(member, name) == Some(*owner));
        assert_eq!(member.row(key).is_some(), has_owner && !history.revoked.contains(key), "{key}");
    }
    if history.restrictions.contains_key(&("rule", 0)) {
        assert_eq!(member.row("settings/access.rules/1").is_none(), history.restricts(("rule", 0)));
    }
}

proptest! {
    #[test]
    fn merging_is_commutative_associative_and_idempotent(steps in steps()) {
        let (members, _) = run(&steps);
        let keys: BTreeSet<&String> = members.iter().flat_map(|member| member.table.keys("")).collect();
        for key in keys {
            let [a, b, c]: [VersionedRow; 3] = [0, 1, 2].map(|at| members[at].table.record(key).cloned().unwrap_or_default());
            prop_assert_eq!(a.merge(&b), b.merge(&a));
            prop_assert_eq!(a.merge(&b).merge(&c), a.merge(&b.merge(&c)));
            prop_assert_eq!(a.merge(&a), a);
        }
    }

    #[test]
    fn after_healing_all_agree_on_revocations_and_identities(steps in steps()) {
        let (members, history) = run(&steps);
        let (mut forwards, mut backwards) = (members[0].clone(), members[1].clone());
        members.iter().for_each(|other| forwards.fetch(other));
        members.iter().rev().for_each(|other| backwards.fetch(other));
        prop_assert_eq!(forwards.table.checksum(), backwards.table.checksum());
        prop_assert_eq!(forwards.rows(), backwards.rows());
        check(&forwards, &history);
    }

    #[test]
    fn every_changed_row_is_reported(steps in steps()) {
        let (mut members, _) = run(&steps);
        let mut member = members.remove(0);
        for other in members {
            member.table.take_changed();
            let before = member.clone();
            member.fetch(&other);
            let (_, affected) = member.table.take_changed();
            for key in member.table.keys("").filter(|key| !affected.contains(*key)) {
                prop_assert_eq!(member.table.rows(key), before.table.rows(key));
            }
        }
    }
}
