//! Users of an identity provider beside a password file, rules and existing accounts.

use std::time::Duration;

use super::*;
use crate::tests::{FILE, line, write};

const ISSUER: &str = "https://login.example";

fn fixture() -> Fixture {
    let simulation = Simulation::new(1);
    write(&simulation, &(line("admin", "secret") + &line("filed", "secret")));
    let settings = Settings {
        accounts: true,
        create_users: true,
        issuer: Some(ISSUER.into()),
        administrators: vec!["admin".into(), "boss".into()],
        upstreams: vec!["hub".into()],
        ..Settings::default()
    };
    let rule = Rule {
        users: vec!["ruled".into()],
        repositories: vec![pattern("base/**")],
        actions: vec![Action::Pull],
    };
    let access =
        Access::open(simulation.runtime(), Some(FILE.into()), vec![rule], [1; 32], settings).unwrap();
    access.connect(Arc::new(MemoryRows::default()));
    access.connect_namespaces(Arc::downgrade(&*NAMESPACES));
    Fixture { simulation, access, operator: Caller::administrator() }
}

impl Fixture {
    fn arrive_from(&self, issuer: &str, subject: &str, name: &str, proof: NameProof) -> Result<Caller> {
        let identity = Identity { issuer: issuer.into(), subject: subject.into(), entry: None };
        self.simulation.block_on(self.access.log_in_proven(&ProvenUser {
            identity,
            name: name.into(),
            proof,
            groups: Default::default(),
            are_groups_left_out: false,
        }))
    }

    fn arrive(&self, subject: &str, name: &str) -> Result<Caller> {
        self.arrive_from(ISSUER, subject, name, NameProof::Verified)
    }

    fn link(&self, name: &str, subject: Option<&str>) -> Result<()> {
        self.run(|_, operator| self.access.link(operator, name, subject))
    }
}

#[test]
fn a_name_with_a_meaning_is_not_given_away() {
    let fixture = fixture();
    fixture.run(|accounts, operator| accounts.add_organisation(operator, "acme", None, Refuse)).unwrap();
    let open = pattern("open/**");
    fixture.run(|accounts, operator| accounts.set_public(operator, &open, true)).unwrap();
    let shared = ["library", "s3", "hub", "index.docker.io", "localhost_5000", "anonymous"];
    for name in
        ["Admin", "ädmin", "filed", "boss", "ruled", "base", "acme", "taken", "open"].iter().chain(&shared)
    {
        let why = fixture.arrive("7", name).unwrap_err().to_string();
        assert!(why.contains("dockless user link NAME --subject='7'"), "{name}: {why}");
    }
    for name in shared {
        assert!(
            fixture.run(|accounts, operator| accounts.add_user(operator, name, None, false, Refuse)).is_err(),
            "{name}"
        );
    }
    assert!(fixture.arrive_from(ISSUER, "7", "guest", NameProof::ForeignDomain).is_err());
    assert_eq!(fixture.run(|accounts, operator| accounts.users(operator)).unwrap(), []);
}

#[test]
fn a_prepared_account_needs_a_proven_name() {
    for (name, administrator, called, proof, expected) in [
        ("dana", true, "Dana", NameProof::Verified, true),
        ("dana", false, "dana", NameProof::Unverified, false),
        ("dana", false, "däna", NameProof::Verified, false),
        ("filed", false, "filed", NameProof::Verified, false),
    ] {
        let fixture = fixture();
        fixture
            .run(|accounts, operator| accounts.add_user(operator, name, None, administrator, Refuse))
            .unwrap();
        assert_eq!(fixture.arrive_from(ISSUER, "1", called, proof).is_ok(), expected, "{called} {proof:?}");
    }
}

#[test]
fn an_account_does_not_become_a_later_user_of_the_file() {
    let fixture = fixture();
    let carol = fixture.arrive("1", "carol").unwrap();
    let request = TokenRequest { owner: "carol".into(), name: "t".into(), ..TokenRequest::default() };
    let token = fixture.run(|accounts, _| accounts.add_token(&carol, &request)).unwrap().secret;
    write(&fixture.simulation, &line("carol", "secret"));
    fixture.simulation.run_for(Duration::from_secs(3));
    assert!(fixture.arrive("1", "carol").is_err() && fixture.login("carol", &token).is_err());
    assert!(fixture.login("carol", "secret").is_ok());
    assert!(fixture.link("carol", Some("2")).is_err());
    fixture.link("carol", Some("1")).unwrap();
    assert!(fixture.arrive("1", "carol").is_ok() && fixture.login("carol", &token).is_ok());
}

#[test]
fn an_administrator_links_and_unlinks_identities() {
    let fixture = fixture();
    fixture.run(|accounts, operator| accounts.add_user(operator, "bob", None, false, Refuse)).unwrap();
    for name in ["bob", "admin"] {
        fixture.link(name, Some("1")).unwrap();
        let caller = fixture.arrive("1", "somebody").unwrap();
        assert_eq!((caller.subject(), caller.is_administrator()), (name, name == "admin"));
        assert!(matches!(fixture.link("filed", Some("1")), Err(AccountError::Exists(_))));
        let session = fixture.access.begin_session(&caller).unwrap();
        fixture.link(name, None).unwrap();
        assert!(fixture.simulation.block_on(fixture.access.session(&session)).is_err());
        assert!(fixture.arrive("1", name).is_err());
    }
    assert!(matches!(fixture.link("nobody", Some("1")), Err(AccountError::Unknown(_))));
    assert!(matches!(fixture.link("bob", Some("")), Err(AccountError::Invalid(_))));
}

#[test]
fn accounts_follow_a_provider_only_from_a_listed_issuer() {
    let fixture = fixture();
    fixture.arrive_from("https://old.example/", "1", "carol", NameProof::Verified).unwrap();
    assert!(fixture.arrive("1", "carol").unwrap_err().to_string().contains("openid.former_issuers"));
    for former in [vec!["https://old.example".to_owned()], Vec::new()] {
        fixture.change(|settings| settings.former_issuers = former);
        assert_eq!(fixture.arrive("1", "caroline").unwrap().subject(), "carol");
    }
}

const MONTH: Duration = Duration::from_secs(30 * 24 * 3600);

#[test]
fn all_logins_of_a_user_pause_until_the_provider_confirms_them() {
    let fixture = fixture();
    fixture
        .run(|accounts, operator| accounts.add_user(operator, "dana", Some("correct horse"), false, Refuse))
        .unwrap();
    fixture
        .run(|accounts, operator| accounts.add_organisation(operator, "acme", Some("dana"), Refuse))
        .unwrap();
    fixture.simulation.run_for(2 * MONTH);
    fixture.link("dana", Some("1")).unwrap();
    let request = TokenRequest { owner: "dana".into(), name: "t".into(), ..TokenRequest::default() };
    let dana = fixture.user("dana");
    let token = fixture.run(|accounts, _| accounts.add_token(&dana, &request)).unwrap().secret;
    let grants = vec![Grant { repositories: pattern("acme/**"), permission: Permission::Pull }];
    let request = TokenRequest { owner: "acme".into(), robot: true, grants, ..request };
    let by_token = fixture.login("dana", &token).unwrap();
    let robot = fixture.run(|accounts, _| accounts.add_token(&by_token, &request)).unwrap().secret;
    let refresh = fixture.access.issue_refresh(&dana).unwrap();
    let accepted = || {
        let logins = [("dana", "correct horse"), ("dana", &token), ("acme+t", &robot)];
        let by_refresh = fixture.simulation.block_on(fixture.access.redeem(&refresh));
        (logins.map(|(user, password)| fixture.login(user, password).is_ok()), by_refresh.is_ok())
    };
    assert_eq!(accepted(), ([true; 3], true));
    fixture.simulation.run_for(MONTH);
    assert_eq!(accepted(), ([false; 3], false));
    assert!(fixture.login("dana", &token).unwrap_err().to_string().contains("has not confirmed dana"));
    assert_eq!(fixture.login("dana", "wrong password").unwrap_err(), Refusal::Invalid);
    fixture.arrive("1", "dana").unwrap();
    assert_eq!(accepted(), ([true; 3], true));
}

#[test]
fn without_a_recorded_login_a_token_counts_from_its_creation() {
    let fixture = fixture();
    let carol = fixture.arrive("1", "carol").unwrap();
    let forget_login = |directory: &Directory| {
        let account = User { groups_ms: None, ..directory.users["carol"].clone() };
        Ok((vec![("user/carol".to_owned(), Some(encode(account)))], ()))
    };
    fixture.run(|accounts, _| accounts.update(forget_login)).unwrap();
    fixture.simulation.run_for(2 * MONTH);
    let request = TokenRequest { owner: "carol".into(), name: "t".into(), ..TokenRequest::default() };
    let token = fixture.run(|accounts, _| accounts.add_token(&carol, &request)).unwrap().secret;
    assert!(fixture.login("carol", &token).is_ok());
    fixture.simulation.run_for(MONTH);
    assert!(fixture.login("carol", &token).is_err());
}
