//! Accounts: who may do what with them, and who is let in.

mod concurrent;
mod derived;
mod identities;
mod reserved;
mod unreadable;

use std::sync::Mutex;

use dockless_runtime::simulation::Simulation;

use super::IfReserved::{Refuse, TakeOver};
use super::*;
use crate::policy::{Action, Rule};
use crate::{
    Access, Credentials, Identity, NameProof, Permission, ProvenUser, Refusal, Rows, Scope, Settings,
};

#[derive(Default)]
struct MemoryRows(Mutex<Rows>);

#[dockless_runtime::async_trait]
impl AccountStore for MemoryRows {
    fn revision(&self) -> std::result::Result<u64, RowError> {
        Ok(self.0.lock().unwrap().revision)
    }

    fn rows(&self) -> std::result::Result<Rows, RowError> {
        Ok(self.0.lock().unwrap().clone())
    }

    async fn change(&self, changes: Vec<RowChange>) -> std::result::Result<bool, RowError> {
        let mut rows = self.0.lock().unwrap();
        if changes.iter().any(|change| rows.rows.get(&change.key) != change.before.as_ref()) {
            return Ok(false);
        }
        for RowChange { key, after, .. } in changes {
            match after {
                Some(after) => drop(rows.rows.insert(key, after)),
                None => drop(rows.rows.remove(&key)),
            }
        }
        rows.revision += 1;
        Ok(true)
    }
}

/// A registry that has images below `taken/`.
struct OneNamespace;

#[dockless_runtime::async_trait]
impl Namespaces for OneNamespace {
    async fn had_images(&self, name: &str) -> Option<bool> {
        Some(name == "taken")
    }
}

static NAMESPACES: LazyLock<Arc<dyn Namespaces>> = LazyLock::new(|| Arc::new(OneNamespace));

struct Fixture {
    simulation: Simulation,
    access: Access,
    operator: Caller,
}

impl Fixture {
    fn change(&self, change: impl FnOnce(&mut Settings)) {
        let mut rules = crate::AccessRules::clone(&self.access.rules.load());
        change(&mut rules.settings);
        self.access.replace(rules);
    }

    /// The users alice and bob, and the organisation acme of alice with bob as a member.
    fn new() -> Self {
        Self::with_rules(Vec::new())
    }

    fn with_rules(rules: Vec<Rule>) -> Self {
        let simulation = Simulation::new(1);
        let settings = Settings { accounts: true, ..Settings::default() };
        let access = Access::open(simulation.runtime(), None, rules, [1; 32], settings).unwrap();
        access.connect(Arc::new(MemoryRows::default()));
        access.connect_namespaces(Arc::downgrade(&*NAMESPACES));
        let this = Self { simulation, access, operator: Caller::administrator() };
        this.run(|accounts, operator| async move {
            for name in ["alice", "bob"] {
                accounts.add_user(operator, name, Some("correct horse"), false, Refuse).await?;
            }
            accounts.add_organisation(operator, "acme", Some("alice"), Refuse).await?;
            accounts.set_member(operator, "acme", "bob", Some(Role::Member)).await
        })
        .unwrap();
        this
    }

    fn run<'a, T, F: Future<Output = Result<T>>>(
        &'a self,
        work: impl FnOnce(&'a Accounts, &'a Caller) -> F,
    ) -> Result<T> {
        self.simulation.block_on(work(self.access.accounts().unwrap(), &self.operator))
    }

    fn login(&self, user: &str, password: &str) -> std::result::Result<Caller, Refusal> {
        let credentials = Credentials::Basic { user: user.into(), password: password.into() };
        self.simulation.block_on(self.access.authenticate(credentials))
    }

    fn user(&self, name: &str) -> Caller {
        self.login(name, "correct horse").unwrap()
    }

    fn nobody(&self) -> Caller {
        self.simulation.block_on(self.access.authenticate(Credentials::None)).unwrap()
    }
}

fn rights(caller: &Caller, repository: &str) -> Vec<Action> {
    let name = RepositoryName::parse(repository).unwrap();
    Action::ALL.into_iter().filter(|action| caller.may(&name, *action)).collect()
}

fn pattern(text: &str) -> Pattern {
    Pattern::parse(text).unwrap()
}

fn grant(repositories: &str, permission: Permission) -> Grant {
    Grant { repositories: pattern(repositories), permission }
}

const READ: [Action; 2] = [Action::Pull, Action::Catalog];

#[test]
fn users_have_their_own_repositories_and_those_of_organisations() {
    let fixture = Fixture::new();
    let alice = fixture.user("alice");
    let bob = fixture.user("bob");
    assert_eq!(rights(&alice, "alice/app"), Action::ALL);
    assert_eq!(rights(&alice, "acme/app"), Action::ALL);
    assert_eq!(rights(&bob, "acme/app"), READ);
    for (caller, repository) in
        [(&alice, "bob/app"), (&bob, "alice/app"), (&bob, "app"), (&fixture.nobody(), "acme/app")]
    {
        assert_eq!(rights(caller, repository), [], "{repository}");
    }
    assert!(!fixture.nobody().may_list());
    assert_eq!(fixture.login("alice", "wrong horse").unwrap_err(), Refusal::Invalid);
    assert_eq!(fixture.login("carol", "correct horse").unwrap_err(), Refusal::Invalid);
}

#[test]
fn teams_add_permissions_in_some_repositories() {
    let fixture = Fixture::new();
    let alice = fixture.user("alice");
    let team = |members: &[&str], repositories: &str| Team {
        members: members.iter().map(|name| (*name).to_owned()).collect(),
        grants: vec![grant(repositories, Permission::Push)],
    };
    let set = |caller: &Caller, team: Team| {
        fixture.run(|accounts, _| async move {
            accounts.set_team(caller, "acme", "web", Some((team, Default::default()))).await
        })
    };
    set(&alice, team(&["bob"], "acme/web/*")).unwrap();
    assert_eq!(rights(&fixture.user("bob"), "acme/web/shop"), [Action::Pull, Action::Push, Action::Catalog]);
    assert_eq!(rights(&fixture.user("bob"), "acme/db"), READ);
    assert!(matches!(set(&fixture.user("bob"), team(&["bob"], "acme/**")), Err(AccountError::Denied(_))));
    assert!(matches!(set(&alice, team(&["carol"], "acme/**")), Err(AccountError::Invalid(_))));
    for outside in ["**", "alice/**", "a*/x", "acme"] {
        assert!(matches!(set(&alice, team(&[], outside)), Err(AccountError::Invalid(_))), "{outside}");
    }
    fixture.run(|accounts, _| async { accounts.set_member(&alice, "acme", "bob", None).await }).unwrap();
    assert_eq!(rights(&fixture.user("bob"), "acme/web/shop"), []);
}

#[test]
fn public_repositories_are_for_everybody() {
    let fixture = Fixture::new();
    let alice = fixture.user("alice");
    let bob = fixture.user("bob");
    let set = |caller: &Caller, text: &str, public: bool| {
        fixture.run(|accounts, _| async move { accounts.set_public(caller, &pattern(text), public).await })
    };
    assert!(matches!(set(&bob, "acme/app", true), Err(AccountError::Denied(_))));
    assert!(matches!(set(&alice, "**", true), Err(AccountError::Denied(_))));
    set(&alice, "acme/app", true).unwrap();
    let nobody = fixture.nobody();
    assert_eq!((rights(&nobody, "acme/app"), rights(&nobody, "acme/db")), (READ.to_vec(), Vec::new()));
    assert_eq!(nobody.visible_prefixes(), ["acme/app"]);
    set(&alice, "acme/open/**", true).unwrap();
    assert_eq!(rights(&fixture.nobody(), "acme/open/a/b"), READ);
    let why = set(&alice, "acme/open/a", false).unwrap_err().to_string();
    assert!(why.contains("acme/open/**"), "{why}");
    set(&alice, "acme/app", false).unwrap();
    // Members of a swarm and NDN are answered without a login that would read the accounts again.
    assert!(!fixture.access.may_pull(&crate::Principal::Anonymous, "acme/app"));
    assert_eq!(rights(&fixture.nobody(), "acme/app"), []);
}

#[test]
fn a_token_is_a_password_with_fewer_rights_until_it_ends() {
    let fixture = Fixture::new();
    let alice = fixture.user("alice");
    let add = |caller: &Caller, request: TokenRequest| {
        fixture.run(|accounts, _| async move { accounts.add_token(caller, &request).await })
    };
    let end = fixture.simulation.runtime().clock.unix_ms() + 60_000;
    let laptop = TokenRequest {
        owner: "alice".into(),
        name: "laptop".into(),
        grants: vec![grant("acme/app", Permission::Push)],
        expires_ms: Some(end),
        ..TokenRequest::default()
    };
    let token = add(&alice, laptop.clone()).unwrap();
    assert!(matches!(add(&alice, laptop), Err(AccountError::Exists(_))));
    let limited = fixture.login("alice", &token.secret).unwrap();
    assert_eq!(rights(&limited, "acme/app"), [Action::Pull, Action::Push, Action::Catalog]);
    assert_eq!(rights(&limited, "alice/app"), []);
    assert_eq!(fixture.login("bob", &token.secret).unwrap_err(), Refusal::Invalid);
    // It could otherwise make one without limits.
    let unlimited = TokenRequest { owner: "alice".into(), name: "x".into(), ..TokenRequest::default() };
    assert!(matches!(add(&limited, unlimited), Err(AccountError::Denied(_))));
    // What was issued for it ends with it.
    let scopes = Scope::parse_all(["repository:acme/app:pull,push repository:alice/app:pull"]).unwrap();
    let issued = fixture.access.issue(&limited, &scopes, None).unwrap();
    assert_eq!(issued.scopes.len(), 1);
    let bearer = |token: &str| {
        fixture.simulation.block_on(fixture.access.authenticate(Credentials::Bearer(token.into())))
    };
    assert_eq!(rights(&bearer(&issued.token).unwrap(), "acme/app"), [Action::Pull, Action::Push]);
    assert_eq!(rights(&bearer(&token.secret).unwrap(), "acme/app").len(), 3);
    fixture.simulation.run_for(std::time::Duration::from_secs(61));
    let refusal = fixture.login("alice", &token.secret).unwrap_err();
    assert!(matches!(&refusal, Refusal::Account(why) if why.contains("has expired")), "{refusal:?}");
    assert_eq!(bearer(&issued.token).unwrap_err(), Refusal::Invalid);
}

#[test]
fn a_robot_has_the_rights_of_its_token_only() {
    let fixture = Fixture::new();
    let alice = fixture.user("alice");
    let robot = |name: &str, grants: Vec<Grant>| TokenRequest {
        owner: "acme".into(),
        name: name.into(),
        robot: true,
        grants,
        ..TokenRequest::default()
    };
    let add = |request: TokenRequest| {
        fixture.run(|accounts, _| async { accounts.add_token(&alice, &request).await })
    };
    let ci = add(robot("ci", vec![grant("acme/app", Permission::Push)])).unwrap();
    assert_eq!(ci.user, "acme+ci");
    let caller = fixture.login("acme+ci", &ci.secret).unwrap();
    assert_eq!(rights(&caller, "acme/app"), [Action::Pull, Action::Push, Action::Catalog]);
    assert_eq!((rights(&caller, "acme/db"), rights(&caller, "alice/app")), (Vec::new(), Vec::new()));
    let sources = crate::Principal::User("acme+ci".into());
    assert!(fixture.access.may_pull(&sources, "acme/app") && !fixture.access.may_pull(&sources, "acme/db"));
    for wrong in
        [robot("x", Vec::new()), robot("x", vec![grant("alice/**", Permission::Pull)]), robot("A", vec![])]
    {
        assert!(matches!(add(wrong), Err(AccountError::Invalid(_))));
    }
    fixture.run(|accounts, _| async { accounts.remove_token(&alice, &ci.id).await }).unwrap();
    assert_eq!(fixture.login("acme+ci", &ci.secret).unwrap_err(), Refusal::Invalid);
}

#[test]
fn only_administrators_manage_users() {
    let fixture = Fixture::new();
    let alice = fixture.user("alice");
    let denied =
        fixture.run(|accounts, _| async { accounts.add_user(&alice, "carol", None, true, Refuse).await });
    assert!(matches!(denied, Err(AccountError::Denied(_))));
    assert_eq!(fixture.run(|accounts, _| accounts.users(&alice)).unwrap().len(), 1);
    fixture.run(|accounts, operator| accounts.set_administrator(operator, "alice", true)).unwrap();
    let alice = fixture.user("alice");
    assert_eq!(rights(&alice, "any/app"), Action::ALL);
    fixture
        .run(|accounts, _| accounts.add_user(&alice, "carol", Some("battery staple"), false, Refuse))
        .unwrap();
    for (name, password) in [("carol", "battery staple"), ("acme", "battery staple")] {
        let taken = fixture.run(|accounts, _| accounts.add_user(&alice, name, Some(password), false, Refuse));
        assert!(matches!(taken, Err(AccountError::Exists(_))), "{name}");
    }
    for (name, password) in [
        ("Dave", "battery staple"),
        ("a/b", "battery staple"),
        ("token", "battery staple"),
        ("dave", "short"),
    ] {
        let invalid =
            fixture.run(|accounts, _| accounts.add_user(&alice, name, Some(password), false, Refuse));
        assert!(matches!(invalid, Err(AccountError::Invalid(_))), "{name}");
    }
}

#[test]
fn only_the_operator_removes_the_last_administrator() {
    let fixture = Fixture::new();
    fixture.run(|accounts, operator| accounts.set_administrator(operator, "alice", true)).unwrap();
    let alice = fixture.user("alice");
    for refused in [
        fixture.run(|accounts, _| accounts.set_administrator(&alice, "alice", false)),
        fixture.run(|accounts, _| accounts.set_disabled(&alice, "alice", true)),
        fixture.run(|accounts, _| async { accounts.remove_user(&alice, "alice").await.map(drop) }),
    ] {
        assert!(refused.unwrap_err().to_string().contains("last administrator"));
    }
    fixture.run(|accounts, _| accounts.set_administrator(&alice, "bob", true)).unwrap();
    fixture.run(|accounts, _| accounts.set_administrator(&alice, "alice", false)).unwrap();
    fixture.run(|accounts, operator| accounts.set_administrator(operator, "bob", false)).unwrap();
}

#[test]
fn a_session_ends_with_the_password_and_with_the_user() {
    let fixture = Fixture::new();
    let bob = fixture.user("bob");
    let begin = || fixture.access.begin_session(&fixture.user("bob")).unwrap();
    let session = |text: &str| fixture.simulation.block_on(fixture.access.session(text));
    let first = begin();
    assert_eq!(session(&first).unwrap().user(), Some("bob"));
    fixture.run(|accounts, _| accounts.set_password(&bob, "bob", "battery staple")).unwrap();
    assert_eq!(session(&first).unwrap_err(), Refusal::Invalid);
    assert!(matches!(
        fixture.run(|accounts, _| accounts.set_password(&bob, "alice", "battery staple")),
        Err(AccountError::Denied(_))
    ));
    fixture.run(|accounts, operator| accounts.set_password(operator, "bob", "correct horse")).unwrap();
    let second = begin();
    fixture.run(|accounts, operator| accounts.set_disabled(operator, "bob", true)).unwrap();
    assert_eq!(session(&second).unwrap_err(), Refusal::Invalid);
    assert!(fixture.login("bob", "correct horse").is_err());
    fixture.run(|accounts, operator| accounts.set_disabled(operator, "bob", false)).unwrap();
    assert!(session(&second).is_ok());
    fixture.run(|accounts, operator| accounts.remove_user(operator, "bob")).unwrap();
    assert!(session(&second).is_err());
    let acme = fixture.run(|accounts, operator| accounts.organisations(operator)).unwrap();
    assert!(!acme[0].1.members.contains_key("bob"));
}

#[test]
fn rules_of_the_configuration_count_for_accounts_too() {
    let rule = |user: &str, repositories: &str| Rule {
        users: vec![user.to_owned()],
        repositories: vec![pattern(repositories)],
        actions: vec![Action::Pull],
    };
    let fixture =
        Fixture::with_rules(vec![rule("*", "shared/**"), rule("bob", "extra"), rule("anonymous", "open")]);
    let alice = fixture.user("alice");
    let bob = fixture.user("bob");
    let may = |caller: &Caller| ["shared/a", "extra", "open"].map(|name| !rights(caller, name).is_empty());
    assert_eq!(
        (may(&alice), may(&bob), may(&fixture.nobody())),
        ([true, false, true], [true; 3], [false, false, true])
    );
}

#[test]
fn a_user_of_a_provider_gets_an_account_of_the_same_name() {
    let proven = |subject: &str, name: &str| ProvenUser {
        identity: Identity { issuer: "https://login.example".into(), subject: subject.into(), entry: None },
        name: name.into(),
        proof: NameProof::Verified,
        groups: Default::default(),
        are_groups_left_out: false,
    };
    let fixture = Fixture::new();
    let log_in = |fixture: &Fixture, subject: &str, name: &str| {
        let user = proven(subject, name);
        let caller = fixture.simulation.block_on(fixture.access.log_in_proven(&user));
        caller.map(|caller| caller.user().unwrap().to_owned())
    };
    assert!(matches!(log_in(&fixture, "1", "carol"), Err(AccountError::Denied(_))));
    fixture.run(|accounts, operator| accounts.add_user(operator, "carol", None, false, Refuse)).unwrap();
    assert_eq!(log_in(&fixture, "1", "carol").unwrap(), "carol");
    // The provider may call the user differently later, and another one as this one was called.
    assert_eq!(log_in(&fixture, "1", "caroline").unwrap(), "carol");
    for name in ["carol", "alice", "acme"] {
        assert!(matches!(log_in(&fixture, "2", name), Err(AccountError::Exists(_))), "{name}");
    }
    fixture.change(|settings| settings.create_users = true);
    assert_eq!(log_in(&fixture, "3", "dave").unwrap(), "dave");
    assert!(matches!(log_in(&fixture, "4", "taken"), Err(AccountError::Denied(_))));
    assert_eq!(log_in(&fixture, "5", "Kim Lee").unwrap(), "kim-lee");
    assert!(log_in(&fixture, "6", "李明").unwrap().starts_with("user-"));
}

#[test]
fn no_user_gets_a_reserved_name() {
    let fixture = Fixture::new();
    for name in ["volumes", "s3", "decrypted", "library", "localhost"] {
        let added = fixture.run(|accounts, operator| accounts.add_user(operator, name, None, false, Refuse));
        assert!(added.unwrap_err().to_string().contains("is reserved"), "{name}");
    }
}

#[test]
fn a_stored_user_called_volumes_owns_no_volume_and_is_reported() {
    let fixture = Fixture::with_rules(vec![Rule {
        users: vec!["anonymous".to_owned()],
        repositories: vec![pattern("**")],
        actions: vec![Action::Pull],
    }]);
    let request = TokenRequest {
        owner: "alice".to_owned(),
        name: "ci".to_owned(),
        robot: true,
        grants: vec![grant("alice/**", Permission::Pull)],
        ..TokenRequest::default()
    };
    let robot = fixture.run(|accounts, operator| accounts.add_token(operator, &request)).unwrap();
    // The rows of alice and her robot, as an earlier release could have stored them under the other name.
    let copy = |directory: &Directory| {
        let rows = &directory.rows.rows;
        let token = format!("{TOKEN}{}", robot.id);
        let user = (format!("{USER}volumes"), Some(rows["user/alice"].clone()));
        Ok((vec![user, (token.clone(), Some(rows[&token].replace("alice", "volumes")))], ()))
    };
    fixture.run(|accounts, _| accounts.update(copy)).unwrap();

    let user = fixture.user("volumes");
    assert_eq!(rights(&user, "volumes/db"), []);
    assert_eq!(fixture.login("volumes+ci", &robot.secret).unwrap_err(), Refusal::Invalid);
    let all = pattern("volumes/**");
    let published = fixture.run(|accounts, _| accounts.set_public(&user, &all, true));
    assert!(matches!(published, Err(AccountError::Denied(_))), "{published:?}");

    let warnings = |held: &[String]| fixture.simulation.block_on(fixture.access.namespace_warnings(held));
    assert!(matches!(&warnings(&[])[..], [user] if user.contains("dockless user rm volumes")));
    assert_eq!(
        warnings(&["volumes/a".to_owned(), "volumes/b".to_owned()])[1..],
        [
            "`**` in access rule 1 does not apply to volumes and their snapshots; if it should, add `volumes/**`"
        ]
    );
}
