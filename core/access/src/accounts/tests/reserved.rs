//! What a new account does not inherit from its name.

use super::*;

impl Fixture {
    fn add(&self, name: &str, if_reserved: IfReserved) -> Result<()> {
        self.run(|accounts, operator| {
            accounts.add_user(operator, name, Some("correct horse"), false, if_reserved)
        })
    }
}

#[test]
fn a_name_with_images_needs_a_hand_over() {
    let fixture = Fixture::new();
    assert!(fixture.add("taken", Refuse).unwrap_err().to_string().contains("user add taken --take-over"));
    assert!(
        fixture.run(|accounts, operator| accounts.add_organisation(operator, "taken", None, Refuse)).is_err()
    );
    assert!(fixture.login("taken", "correct horse").is_err());
    fixture.add("taken", TakeOver).unwrap();
    assert_eq!(rights(&fixture.user("taken"), "taken/app"), Action::ALL);
}

#[test]
fn the_rules_of_a_removed_account_reserve_its_name() {
    let users = ["bob", "acme+ci", "carol"].map(str::to_owned).into();
    let fixture = Fixture::with_rules(vec![Rule {
        users,
        repositories: vec![pattern("base/**")],
        actions: vec![Action::Pull],
    }]);
    fixture.add("carol", Refuse).expect("a rule may be written before its user exists");
    for name in ["dana", "eve"] {
        fixture.add(name, Refuse).unwrap();
    }
    let open = pattern("dana/**");
    fixture.run(|accounts, operator| accounts.set_public(operator, &open, true)).unwrap();
    for name in ["bob", "dana", "eve"] {
        fixture.run(|accounts, operator| accounts.remove_user(operator, name)).unwrap();
    }
    fixture.run(|accounts, operator| accounts.remove_organisation(operator, "acme")).unwrap();
    let added = ["bob", "acme", "dana", "eve"].map(|name| fixture.add(name, Refuse).is_ok());
    assert_eq!(added, [false, false, false, true]);
}

#[test]
fn members_and_owners_must_exist() {
    let fixture = Fixture::new();
    let team = Some((Team::default(), BTreeSet::new()));
    fixture.run(|accounts, operator| accounts.set_team(operator, "acme", "web", team)).unwrap();
    for result in [
        fixture.run(|accounts, operator| accounts.add_organisation(operator, "labs", Some("eve"), Refuse)),
        fixture.run(|accounts, operator| accounts.set_member(operator, "acme", "eve", Some(Role::Owner))),
        fixture.run(|accounts, operator| accounts.set_team_member(operator, "acme", "web", "eve", true)),
    ] {
        assert!(result.unwrap_err().to_string().contains("there is no user eve"));
    }
    fixture.add("eve", Refuse).unwrap();
    assert_eq!(rights(&fixture.user("eve"), "acme/app"), []);
}

#[test]
fn a_stored_membership_without_a_user_reserves_the_name() {
    let fixture = Fixture::new();
    let leave_membership = |_: &Directory| Ok((vec![("user/bob".to_owned(), None)], ()));
    fixture.run(|accounts, _| accounts.update(leave_membership)).unwrap();
    assert!(fixture.add("bob", Refuse).unwrap_err().to_string().contains("lists it as a member"));
}
