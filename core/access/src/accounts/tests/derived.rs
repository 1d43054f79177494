//! Tokens that are made with tokens, and ended sessions.

use std::time::Duration;

use super::*;

fn make(
    fixture: &Fixture,
    caller: &Caller,
    name: &str,
    expires_ms: Option<u64>,
) -> Result<(NewToken, Caller)> {
    let request =
        TokenRequest { owner: "alice".into(), name: name.into(), expires_ms, ..TokenRequest::default() };
    let made = fixture.run(|accounts, _| accounts.add_token(caller, &request))?;
    let holder = fixture.login("alice", &made.secret).unwrap();
    Ok((made, holder))
}

#[test]
fn a_chain_of_tokens_is_bounded_and_ends_with_its_first() {
    let fixture = Fixture::new();
    let end = Some(fixture.simulation.runtime().clock.unix_ms() + 60_000);
    let (first, mut holder) = make(&fixture, &fixture.user("alice"), "first", end).unwrap();
    for number in 1..LINEAGE_MAX {
        let (made, next) = make(&fixture, &holder, &number.to_string(), None).unwrap();
        assert_eq!(made.expires_ms, end);
        holder = next;
    }
    assert_eq!(fixture.access.issue(&holder, &[], None).unwrap().expires_in, 60);
    assert!(matches!(make(&fixture, &holder, "last", None), Err(AccountError::Denied(_))));
    fixture.run(|accounts, operator| accounts.remove_token(operator, &first.id)).unwrap();
    assert_eq!(fixture.run(|accounts, operator| accounts.tokens(operator)).unwrap(), []);
}

#[test]
fn a_token_of_an_administrator_creates_no_login_beyond_its_expiry() {
    let fixture = Fixture::new();
    fixture.run(|accounts, operator| accounts.set_administrator(operator, "alice", true)).unwrap();
    for (name, end) in [("expiring", Some(u64::MAX)), ("lasting", None)] {
        let (_, holder) = make(&fixture, &fixture.user("alice"), name, end).unwrap();
        assert!(
            fixture.run(|accounts, _| accounts.set_password(&holder, "alice", "battery staple")).is_err()
        );
        let of_others = [
            fixture.run(|accounts, _| accounts.set_password(&holder, "bob", "battery staple")),
            fixture.run(|accounts, _| accounts.add_user(&holder, "carol", None, true, Refuse)),
            fixture.run(|accounts, _| accounts.set_administrator(&holder, "bob", true)),
            fixture.run(|_, _| fixture.access.link(&holder, "bob", None)),
        ];
        assert_eq!(of_others.map(|done| done.is_ok()), [end.is_none(); 4], "{name}");
    }
}

#[test]
fn many_logouts_revive_no_session_and_spare_a_newer_one() {
    let fixture = Fixture::new();
    let bob = fixture.user("bob");
    let begin = |_| {
        fixture.simulation.run_for(Duration::from_secs(1));
        fixture.access.begin_session(&bob).unwrap()
    };
    let sessions: Vec<_> = (0..100).map(begin).collect();
    for session in &sessions[..99] {
        fixture.run(|_, _| fixture.access.end_session(session)).unwrap();
    }
    let is_valid = |session: &String| fixture.simulation.block_on(fixture.access.session(session)).is_ok();
    assert_eq!(sessions.iter().position(is_valid), Some(99));
}
