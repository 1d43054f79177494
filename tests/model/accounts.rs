//! The model test of a swarm's accounts and settings. The two sides of a partition run in turns, so neither hears of the
//! other; afterwards a member is restored from a backup of the time before.
//!
//! The invariant: after healing all members agree, no revoked credential works, and no two identities were merged.

use std::collections::BTreeSet;

use dockless_testkit::machine::swarm::{machine, meet};
use dockless_testkit::process::free_port;
use dockless_testkit::wait::eventually;
use dockless_testkit::{Machine, tier};
use serde_json::{Value, json};

use super::Model;

const MEMBERS: usize = 3;
const NAMES: [&str; 3] = ["ann", "bob", "cy"];

/// An account. Its name and the time of its creation tell it from all others.
type Identity = (String, u64);

/// A password or token.
struct Credential {
    identity: Identity,
    secret: String,
    /// The id of a token.
    token: Option<String>,
}

#[derive(Default)]
struct Accounts {
    credentials: Vec<Credential>,
    /// The secrets that were replaced or deleted.
    revoked: BTreeSet<String>,
    removed: BTreeSet<Identity>,
    /// Each with the side of the partition that disabled it; `None` once all members know.
    disabled: BTreeSet<(Identity, Option<usize>)>,
    /// The identities that were made members of `acme`.
    members: BTreeSet<Identity>,
    /// The repositories that were given immutable tags.
    immutable: BTreeSet<String>,
}

/// The user or organisation with a name, as the member lists it, and whether it is a user.
fn account(member: &Machine, name: &str) -> Option<(Value, bool)> {
    [("user ls", "users"), ("org ls", "organisations")].into_iter().find_map(|(command, list)| {
        let found =
            member.ok(command)[list].as_array().unwrap().iter().find(|one| one["name"] == name).cloned();
        found.map(|account| (account, list == "users"))
    })
}

fn identity(name: &str, account: &Value) -> Identity {
    (name.to_owned(), account["created_ms"].as_u64().unwrap())
}

fn settings(member: &Machine) -> String {
    member.run(&["settings", "show"]).expect(0).stdout
}

impl Accounts {
    fn change(&mut self, model: &mut Model, member: &Machine, side: usize) {
        let (name, choice) = (*model.random.pick(&NAMES), model.random.below(8));
        let found = account(member, name);
        let mut run = |command: String| {
            model.log(format!("side {side}: {command}"));
            member.ok(&command)
        };
        let Some((found, is_user)) = found else {
            if choice == 0 {
                run(format!("org add {name}"));
            } else {
                let secret = run(format!("user add {name}"))["password"].as_str().unwrap().to_owned();
                let identity = identity(name, &account(member, name).unwrap().0);
                self.credentials.push(Credential { identity, secret, token: None });
            }
            return;
        };
        let identity = identity(name, &found);
        match choice {
            _ if choice == 0 || !is_user => {
                run(format!("{} rm {name}", if is_user { "user" } else { "org" }));
                self.removed.insert(identity);
            }
            1 => {
                // Of concurrent passwords the later one wins, too.
                let secret = run(format!("user password {name}"))["password"].as_str().unwrap().to_owned();
                let earlier =
                    self.credentials.iter().filter(|one| one.identity == identity && one.token.is_none());
                self.revoked.extend(earlier.map(|one| one.secret.clone()));
                self.credentials.push(Credential { identity, secret, token: None });
            }
            2 | 3 if found["disabled"] == true => {
                run(format!("user set {name} --disabled false"));
                self.disabled.retain(|(other, by)| *other != identity || by.is_some_and(|by| by != side));
            }
            2 => {
                run(format!("user set {name} --disabled true"));
                self.disabled.insert((identity, Some(side)));
            }
            3 | 4 => {
                let made = run(format!("token add t{} --for {name}", self.credentials.len()));
                let [secret, id] = ["token", "id"].map(|key| made[key].as_str().unwrap().to_owned());
                self.credentials.push(Credential { identity, secret, token: Some(id) });
            }
            5 => {
                if let Some(id) = member.ok("token ls")["tokens"][0]["id"].as_str() {
                    run(format!("token rm {id}"));
                    let revoked = self.credentials.iter().filter(|one| one.token.as_deref() == Some(id));
                    self.revoked.extend(revoked.map(|one| one.secret.clone()));
                }
            }
            6 => {
                run(format!("org member acme {name}"));
                self.members.insert(identity);
            }
            _ => self.add_setting(model, member),
        }
    }

    fn add_setting(&mut self, model: &mut Model, member: &Machine) {
        let repository = format!("fixed/n{}x", self.immutable.len());
        model.log(format!("make {repository} immutable"));
        let entry = format!("[[tags.immutable]]\nrepositories = '{repository}'\ntags = '*'");
        member.apply_settings(&format!("{}\n{entry}\n", settings(member)));
        self.immutable.insert(repository);
    }

    async fn check(&mut self, members: &[Machine]) {
        let state = |member: &Machine| {
            let lists = ["user ls", "org ls", "token ls"].map(|command| member.ok(command));
            json!([lists, settings(member), member.swarm().name_conflicts])
        };
        eventually(async || {
            let states: Vec<_> = members.iter().map(state).collect();
            states
                .iter()
                .all(|one| *one == states[0])
                .then_some(())
                .ok_or(format!("members disagree: {states:#?}"))
        })
        .await;
        self.disabled = self.disabled.iter().map(|(identity, _)| (identity.clone(), None)).collect();
        let holders: BTreeSet<Identity> =
            NAMES.iter().filter_map(|name| Some(identity(name, &account(&members[0], name)?.0))).collect();
        assert!(holders.is_disjoint(&self.removed), "a removed account is back: {holders:?}");
        for (number, Credential { identity, secret, token }) in self.credentials.iter().enumerate() {
            let is_valid = holders.contains(identity)
                && !self.revoked.contains(secret)
                && !self.disabled.contains(&(identity.clone(), None));
            let is_admitted = members[number % MEMBERS].admits(&identity.0, secret).await;
            assert_eq!(is_admitted, is_valid, "{identity:?} with the token {token:?}");
        }
        for name in account(&members[0], "acme").unwrap().0["members"].as_object().unwrap().keys() {
            assert!(
                holders.intersection(&self.members).any(|(other, _)| other == name),
                "{name} is a member"
            );
        }
        let settings = settings(&members[0]);
        assert!(self.immutable.iter().all(|repository| settings.contains(repository)), "{settings}");
    }
}

fn resume(members: Vec<Machine>) -> Vec<Machine> {
    members.into_iter().map(Machine::started).collect()
}

fn stop(mut members: Vec<Machine>) -> Vec<Machine> {
    members.iter_mut().for_each(Machine::kill);
    members
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: restarts three members many times"]
async fn a_swarm_agrees_on_accounts_and_settings_after_partitions() {
    for seed in tier::seeds(1, 5) {
        let (mut model, mut accounts) = (Model::new(seed), Accounts::default());
        let ports = [(); MEMBERS].map(|()| free_port());
        let on_port = |port| Machine {
            address: format!("127.0.0.1:{port}"),
            ..machine(91, Some(ports[0]), &[("DOCKLESS_ACCESS_ACCOUNTS", "true")])
        };
        let mut members = resume(ports.map(on_port).into());
        meet(&members).await;
        members[0].ok("org add acme");
        for round in 0..tier::count(1, 4) {
            for _ in 0..4 {
                let member = model.random.pick(&members);
                accounts.change(&mut model, member, 0);
            }
            accounts.check(&members).await;
            members.rotate_left(model.random.below(MEMBERS));
            model.back_up(members[0].process(), &format!("round{round}"));
            for member in &members {
                member.remembers(MEMBERS - 1).await;
            }
            let mut waiting = stop(members.split_off(1 + model.random.below(MEMBERS - 1)));
            for side in [1, 2] {
                meet(&members).await;
                for _ in 0..6 {
                    let member = model.random.pick(&members);
                    accounts.change(&mut model, member, side);
                }
                accounts.add_setting(&mut model, &members[0]);
                if side == 1 {
                    members = resume(std::mem::replace(&mut waiting, stop(members)));
                }
            }
            model.log("heal");
            members.splice(0..0, resume(waiting));
            accounts.check(&members).await;
            let mut restored = members.remove(0);
            restored.kill();
            restored.directory = model.restore(&format!("round{round}"));
            members.push(restored.started());
            accounts.check(&members).await;
            meet(&members).await;
        }
    }
}
