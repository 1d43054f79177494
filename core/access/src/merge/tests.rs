//! The laws of the merge, its rules one by one, and a model of members under partitions and restores.

mod model;
mod rules;

use serde_json::json;

use super::*;
use crate::rows::record::{Organisation, Role, Team, Token, User, decode, encode};

/// A member: its table, and its own stamps.
#[derive(Clone, Debug)]
struct Member {
    table: Table,
    writer: u64,
    now_ms: u64,
}

impl Member {
    fn new(writer: u64) -> Self {
        Self { table: Table::default(), writer, now_ms: 1_000 * writer }
    }

    fn now(&mut self) -> Stamp {
        self.now_ms += 1;
        Stamp { time_ms: self.now_ms, writer: self.writer }
    }

    fn row(&self, key: &str) -> Option<String> {
        self.table.rows(&record_key(key)).into_iter().find(|(row, _)| row == key)?.1
    }

    fn rows(&self) -> Vec<(String, Option<String>)> {
        self.table.keys("").flat_map(|key| self.table.rows(key)).collect()
    }

    fn set(&mut self, key: &str, text: Option<String>) {
        let now = self.now();
        self.table.write(&[(key.to_owned(), text)], now).unwrap();
    }

    fn user(&self, name: &str) -> Option<User> {
        self.row(&format!("user/{name}")).map(|text| decode("", &text).unwrap())
    }

    fn organisation(&self, name: &str) -> Option<Organisation> {
        self.row(&format!("organisation/{name}")).map(|text| decode("", &text).unwrap())
    }

    fn add_user(&mut self, name: &str, password: &str) {
        let user = User { password: Some(password.to_owned()), created_ms: self.now_ms, ..User::default() };
        self.set(&format!("user/{name}"), Some(encode(user)));
    }

    fn add_organisation(&mut self, name: &str) {
        let organisation = Organisation { created_ms: self.now_ms, ..Organisation::default() };
        self.set(&format!("organisation/{name}"), Some(encode(organisation)));
    }

    fn change_user(&mut self, name: &str, change: impl FnOnce(&mut User)) {
        let mut user = self.user(name).unwrap();
        change(&mut user);
        self.set(&format!("user/{name}"), Some(encode(user)));
    }

    fn change_organisation(&mut self, name: &str, change: impl FnOnce(&mut Organisation)) {
        let mut organisation = self.organisation(name).unwrap();
        change(&mut organisation);
        self.set(&format!("organisation/{name}"), Some(encode(organisation)));
    }

    fn add_token(&mut self, id: &str, owner: &str, expires_ms: Option<u64>) {
        let token =
            json!({ "owner": owner, "name": id, "hash": "00", "created_ms": 1, "expires_ms": expires_ms });
        self.set(&format!("token/{id}"), Some(encode(serde_json::from_value::<Token>(token).unwrap())));
    }

    fn set_setting(&mut self, key: &str, value: serde_json::Value) {
        self.set(&format!("settings/{key}"), Some(json!({ "version": 1, "value": value }).to_string()));
    }

    /// Takes the records that differ, through their JSON.
    fn fetch(&mut self, other: &Self) {
        let buckets = self.table.buckets().to_vec();
        for (key, record) in other.table.differing(&buckets, "") {
            self.table.merge(key, &serde_json::from_str(&serde_json::to_string(record).unwrap()).unwrap());
        }
    }

    fn own_state(&self, repositories: &[&str]) -> OwnState {
        OwnState {
            rows: self.rows().into_iter().filter_map(|(key, text)| Some((key, text?))).collect(),
            repositories: repositories.iter().map(|name| ((*name).to_owned(), false)).collect(),
        }
    }
}

fn heal(one: &mut Member, other: &mut Member) {
    one.fetch(other);
    other.fetch(one);
    assert_eq!((one.table.checksum(), one.rows()), (other.table.checksum(), other.rows()));
}

/// Two members with the user alice and the organisation acme. The clock of the second is ahead.
fn pair() -> (Member, Member) {
    let mut early = Member::new(1);
    let mut late = Member::new(2);
    early.add_user("alice", "first");
    early.add_organisation("acme");
    heal(&mut early, &mut late);
    (early, late)
}

#[test]
fn a_new_password_does_not_undo_a_concurrent_disabling() {
    let (mut early, mut late) = pair();
    early.change_user("alice", |user| user.disabled = true);
    late.change_user("alice", |user| user.password = Some("second".to_owned()));
    heal(&mut early, &mut late);
    let alice = early.user("alice").unwrap();
    assert_eq!((alice.disabled, alice.password.as_deref()), (true, Some("second")));
}

#[test]
fn an_enabling_wins_only_over_the_disablings_that_it_has_seen() {
    let (mut early, mut late) = pair();
    early.change_user("alice", |user| user.disabled = true);
    late.change_user("alice", |user| user.disabled = true);
    late.change_user("alice", |user| user.disabled = false);
    heal(&mut early, &mut late);
    assert!(late.user("alice").unwrap().disabled);
    early.change_user("alice", |user| user.disabled = false);
    heal(&mut early, &mut late);
    assert!(!late.user("alice").unwrap().disabled, "also with a slow clock");
}

#[test]
fn the_lesser_role_and_grant_win_and_a_removed_member_leaves_all_teams() {
    let team = |permission: &str, members: &[&str]| -> Team {
        let grants = [json!({ "repositories": "acme/**", "permission": permission })];
        serde_json::from_value(json!({ "members": members, "grants": grants })).unwrap()
    };
    let (mut early, mut late) = pair();
    early.change_organisation("acme", |acme| {
        acme.members.insert("bob".into(), Role::Member);
        acme.teams.insert("web".into(), team("push", &[]));
    });
    heal(&mut early, &mut late);
    early.change_organisation("acme", |acme| {
        acme.members = [("alice".into(), Role::Member)].into();
        acme.teams.insert("web".into(), team("pull", &[]));
    });
    late.change_organisation("acme", |acme| {
        acme.members.extend(["alice", "bob", "carol"].map(|name| (name.to_owned(), Role::Owner)));
        acme.teams.insert("web".into(), team("delete", &["bob", "carol"]));
    });
    heal(&mut early, &mut late);
    let acme = late.organisation("acme").unwrap();
    assert_eq!(acme.members, [("alice".into(), Role::Member), ("carol".into(), Role::Owner)].into());
    assert_eq!(acme.teams["web"], team("pull", &["carol"]));
    late.change_organisation("acme", |acme| _ = acme.members.insert("bob".into(), Role::Member));
    assert_eq!(late.organisation("acme").unwrap().teams["web"], team("pull", &["carol"]));
}

#[test]
fn a_team_gets_nothing_of_another_with_its_name() {
    let set = |member: &mut Member, members: &[&str], pattern: &str| {
        let grants = [json!({ "repositories": pattern, "permission": "delete" })];
        let team: Team = serde_json::from_value(json!({ "members": members, "grants": grants })).unwrap();
        member.change_organisation("acme", |acme| {
            acme.members.extend(["bob", "carol"].map(|name| (name.to_owned(), Role::Member)));
            acme.teams.insert("ci".into(), team.clone());
        });
        team
    };
    let team = |member: &Member| member.organisation("acme").unwrap().teams["ci"].clone();
    let (mut early, mut late) = pair();
    set(&mut early, &[], "acme/web");
    let first = set(&mut early, &["bob"], "acme/web");
    set(&mut late, &[], "acme/prod");
    set(&mut late, &["carol"], "acme/prod");
    heal(&mut early, &mut late);
    assert_eq!((team(&late), late.table.conflicts()[0].name.as_str()), (first, "acme/ci"));

    early.change_organisation("acme", |acme| acme.teams.clear());
    let new = set(&mut early, &[], "acme/prod");
    set(&mut late, &["bob", "carol"], "acme/web");
    heal(&mut early, &mut late);
    assert_eq!((team(&late), late.table.conflicts()), (new, Vec::new()));

    for member in [&mut early, &mut late] {
        member.change_organisation("acme", |acme| acme.teams.clear());
    }
    set(&mut late, &["bob"], "acme/web");
    heal(&mut early, &mut late);
    let again = set(&mut early, &["bob"], "acme/web");
    assert_eq!(team(&early), again, "the team that was removed concurrently had the same member");
}

#[test]
fn a_rebase_keeps_only_own_revocations_and_earlier_writes() {
    let (mut trusted, mut returned) = pair();
    trusted.add_token("old", "alice", None);
    trusted.set_setting("access.rules/1", json!({ "users": ["alice", "bob"] }));
    heal(&mut trusted, &mut returned);
    let mut excluded = Member { table: trusted.table.clone(), ..Member::new(0) };
    returned.add_user("earlier", "hers");
    excluded.add_user("finder", "backdated");
    excluded.change_user("alice", |user| user.password = Some("stolen".to_owned()));
    excluded.set_setting("access.rules/1", json!({ "users": ["alice", "bob", "*"] }));
    returned.fetch(&excluded);
    returned.now_ms = 9_000;
    returned.add_user("later", "his");
    returned.set("token/old", None);
    returned.set_setting("access.rules/1", json!({ "users": ["alice", "*"] }));

    returned.table.rebase(&trusted.table, 5_000);
    heal(&mut trusted, &mut returned);
    assert_eq!(["earlier", "finder", "later"].map(|name| trusted.user(name).is_some()), [true, false, false]);
    assert_eq!(
        (trusted.user("alice").unwrap().password.unwrap().as_str(), trusted.row("token/old")),
        ("first", None)
    );
    assert!(trusted.row("settings/access.rules/1").unwrap().contains(r#""users":["alice"]"#));
}

#[test]
fn the_earlier_account_keeps_a_name_and_gets_nothing_of_the_other() {
    let (mut early, mut late) = pair();
    early.add_organisation("dana");
    late.change_organisation("acme", |acme| _ = acme.members.insert("dana".into(), Role::Owner));
    late.add_user("dana", "secret");
    late.add_token("of-dana", "dana", None);
    late.set("public/dana/**", Some(r#"{"version":1}"#.to_owned()));
    late.set_setting("access.administrators/1", json!("dana"));
    let now = late.now();
    late.table.claim("dana/app", now);
    heal(&mut early, &mut late);
    let withheld = |member: &Member| member.table.rows("account/dana").pop().unwrap().1;
    let has_nothing = |member: &Member| {
        for key in ["user/dana", "token/of-dana", "public/dana/**", "settings/access.administrators/1"] {
            assert_eq!(member.row(key), None, "{key}");
        }
        assert!(member.organisation("acme").unwrap().members.is_empty());
    };
    has_nothing(&late);
    assert!(late.organisation("dana").is_some());
    assert_eq!(withheld(&late).unwrap(), r#"{"version":1,"repositories":["dana/app"]}"#);
    assert_eq!(late.table.conflicts().iter().map(|one| one.kind).collect::<Vec<_>>(), ["user"]);

    early.set("organisation/dana", None);
    has_nothing(&early);
    assert!(withheld(&early).is_some());
    let now = early.now();
    early.table.resolve_conflict("dana", now);
    heal(&mut early, &mut late);
    has_nothing(&late);
    assert_eq!((withheld(&late), late.table.conflicts()), (None, Vec::new()));
}

#[test]
fn a_name_that_is_created_again_inherits_no_concurrent_token_or_membership() {
    let (mut early, mut late) = pair();
    early.set("user/alice", None);
    early.add_user("alice", "of another");
    late.add_token("old", "alice", None);
    late.change_user("alice", |user| user.administrator = true);
    late.change_organisation("acme", |acme| _ = acme.members.insert("alice".into(), Role::Owner));
    heal(&mut early, &mut late);
    assert!(!late.user("alice").unwrap().administrator && late.row("token/old").is_none());
    assert!(late.organisation("acme").unwrap().members.is_empty() && late.table.conflicts().is_empty());
    assert!(!serde_json::to_string(late.table.record("account/alice").unwrap()).unwrap().contains("first"));
}

#[test]
fn of_concurrent_settings_the_restrictive_or_else_the_later_one_wins() {
    for (key, stays) in [
        ("access.rules/1", false),
        ("access.administrators/1", false),
        ("access.issuers/1", false),
        ("gc.retention/1", false),
        ("tags.immutable/1", true),
        ("trust.policy/1", true),
        ("storage.quotas/1", true),
        ("access.accounts", true),
    ] {
        for is_removal_later in [false, true] {
            let (mut early, mut late) = pair();
            early.set_setting(key, json!(false));
            heal(&mut early, &mut late);
            let (remover, writer) =
                if is_removal_later { (&mut late, &mut early) } else { (&mut early, &mut late) };
            remover.set(&format!("settings/{key}"), None);
            writer.set_setting(key, json!(true));
            heal(&mut early, &mut late);
            assert_eq!(late.row(&format!("settings/{key}")).is_some(), stays, "{key}");
        }
    }
    let (mut early, mut late) = pair();
    late.set_setting("gc.grace", json!("2h"));
    early.set_setting("gc.grace", json!("1h"));
    heal(&mut early, &mut late);
    assert!(early.row("settings/gc.grace").unwrap().contains("2h"));
}

#[test]
fn concurrent_removals_of_all_rules_leave_one_that_grants_nothing() {
    let (mut early, mut late) = pair();
    for key in ["access.rules/1", "access.rules/2"] {
        early.set_setting(key, json!({ "users": ["alice"] }));
    }
    heal(&mut early, &mut late);
    early.set("settings/access.rules/1", None);
    late.set("settings/access.rules/2", None);
    assert_eq!(late.row(FALLBACK_RULE), None);
    late.table.take_changed();
    heal(&mut early, &mut late);
    assert_eq!(late.row(FALLBACK_RULE).as_deref(), Some(FALLBACK_RULE_TEXT));
    assert!(late.table.take_changed().1.contains(FALLBACK_RULE));

    late.set_setting("access.rules/3", json!({ "users": ["alice"] }));
    assert_eq!(late.row(FALLBACK_RULE), None);
    late.set("settings/access.rules/3", None);
    heal(&mut early, &mut late);
    assert_eq!(early.row(FALLBACK_RULE), None, "the last rule was removed on purpose");
}

#[test]
fn a_name_conflict_that_disables_the_last_rule_leaves_one_that_grants_nothing() {
    let (mut early, mut late) = pair();
    early.add_user("bob", "first");
    late.add_user("bob", "second");
    late.set_setting("access.rules/1", json!({ "users": ["bob"] }));
    heal(&mut early, &mut late);
    assert_eq!(late.row("settings/access.rules/1"), None);
    assert_eq!(late.row(FALLBACK_RULE).as_deref(), Some(FALLBACK_RULE_TEXT));
    late.set(FALLBACK_RULE, None);
    assert_eq!(late.row(FALLBACK_RULE), None);
}

#[test]
fn a_rule_for_a_robot_is_disabled_when_its_owner_loses_the_name() {
    let (mut early, mut late) = pair();
    early.add_organisation("shop");
    late.add_organisation("shop");
    late.set_setting("access.rules/1", json!({ "users": ["shop+ci"] }));
    late.set_setting("access.rules/2", json!({ "users": ["acme+ci"] }));
    heal(&mut early, &mut late);
    assert!(late.row("settings/access.rules/1").is_none() && late.row("settings/access.rules/2").is_some());
}

#[test]
fn grants_of_a_removed_account_pass_only_to_one_that_is_created_afterwards() {
    let grants = |member: &Member| {
        ["public/bob/**", "settings/access.administrators/1"].map(|key| member.row(key).is_some())
    };
    // The other bob is created before the removed one, or during its life.
    for created_ms in [1_500, 2_500] {
        let (mut early, mut late) = pair();
        early.now_ms = created_ms;
        early.add_user("bob", "stays");
        late.add_user("bob", "is removed");
        late.set("public/bob/**", Some(r#"{"version":1}"#.to_owned()));
        late.set_setting("access.administrators/1", json!("bob"));
        late.now_ms = 3_000;
        late.set("user/bob", None);
        assert_eq!(grants(&late), [true; 2]);
        let mut alone = late.clone();
        alone.add_user("bob", "comes afterwards");
        assert_eq!(grants(&alone), [true; 2]);

        heal(&mut early, &mut late);
        assert_eq!(grants(&late), [false; 2], "{created_ms}");
        late.set("user/bob", None);
        assert_eq!(grants(&late), [false; 2], "the repositories of the other bob stay private");
    }
}

#[test]
fn additions_and_pushes_restrict_nothing() {
    let (mut writer, behind) = pair();
    let restricts = |writer: &Member| {
        let mut differing = writer.table.differing(behind.table.buckets(), "");
        differing.any(|(key, record)| behind.table.may_restrict(key, record))
    };
    writer.add_user("bob", "his");
    writer.add_token("new", "alice", None);
    let now = writer.now();
    writer.table.claim("alice/app", now);
    assert!(!restricts(&writer));
    writer.change_user("alice", |user| user.disabled = true);
    assert!(restricts(&writer));
}

#[test]
fn concurrent_logouts_all_count() {
    let (mut early, mut late) = pair();
    early.set("logout/alice", Some(r#"{"version":1,"sessions":[[5,"a"]],"before_s":3}"#.to_owned()));
    late.set("logout/alice", Some(r#"{"version":1,"sessions":[[4,"b"]],"before_s":0}"#.to_owned()));
    heal(&mut early, &mut late);
    assert_eq!(
        late.row("logout/alice").unwrap(),
        r#"{"version":1,"sessions":[[4,"b"],[5,"a"]],"before_s":3}"#
    );
}

#[test]
fn only_tombstones_that_protect_nothing_are_forgotten() {
    let (mut member, _) = pair();
    member.add_token("lasting", "alice", None);
    member.add_token("expiring", "alice", Some(5_000));
    for key in ["job/scan/done", "job/scan/open"] {
        member.set(key, Some("{}".to_owned()));
    }
    for key in ["token/lasting", "token/expiring", "job/scan/done", "user/alice"] {
        member.set(key, None);
    }
    assert!(!member.table.has_expired_tombstones(6 * 24 * 3_600_000));
    member.table.forget_tombstones(u64::MAX);
    let keys = Vec::from_iter(member.table.keys(""));
    assert_eq!(keys, ["account/acme", "account/alice", "job/scan/open", "token/lasting"]);
}

#[test]
fn a_record_stays_small_through_a_thousand_restarts() {
    let (mut member, mut restored) = pair();
    for writer in 10..1_010 {
        member.writer = writer;
        member.change_user("alice", |user| user.password = Some(writer.to_string()));
    }
    assert!(serde_json::to_string(member.table.record("account/alice").unwrap()).unwrap().len() < 2_000);
    heal(&mut member, &mut restored);
    assert_eq!(restored.user("alice").unwrap().password.unwrap(), "1009");
}

#[test]
fn an_adopted_node_displaces_nothing_and_its_conflicts_are_named() {
    let (_, mut swarm) = pair();
    swarm.set_setting("gc.grace", json!("1h"));
    swarm.set("public/open/**", Some(r#"{"version":1}"#.to_owned()));
    let mut node = Member::new(0);
    node.add_user("alice", "of the node");
    node.add_user("bob", "his");
    node.add_token("of-alice", "alice", None);
    node.add_token("of-bob", "bob", None);
    node.set_setting("gc.grace", json!("9h"));
    node.set("key/token/of-another-swarm", Some("{}".to_owned()));
    let own = node.own_state(&["acme/app", "alice/app", "bob/app", "open/app"]);
    let findings = swarm.table.adopt(&own, Stamp { time_ms: 1, writer: 9 }).unwrap();
    assert_eq!(findings.additions, ["the user bob"]);
    let expected = ["gc.grace is dropped", "user alice is disabled", "go to the organisation acme"];
    assert_eq!(findings.conflicts.len(), expected.len(), "{findings:?}");
    assert!(
        findings.conflicts.iter().zip(expected).all(|(found, part)| found.contains(part)),
        "{findings:?}"
    );
    assert_eq!(swarm.user("alice").unwrap().password.unwrap(), "first");
    assert!(swarm.row("settings/gc.grace").unwrap().contains("1h"));
    let present =
        ["token/of-alice", "token/of-bob", "key/token/of-another-swarm"].map(|key| swarm.row(key).is_some());
    assert_eq!(present, [false, true, false]);
    assert_eq!(swarm.table.conflicts()[0].repositories, ["alice/app"]);
}

#[test]
fn a_former_member_changes_no_shared_account() {
    let (mut swarm, mut former) = pair();
    swarm.set("key/token/1", Some("{}".to_owned()));
    swarm.add_user("bob", "his");
    swarm.add_token("revoked", "alice", None);
    heal(&mut swarm, &mut former);
    swarm.change_user("alice", |user| user.password = Some("second".to_owned()));
    swarm.set("user/bob", None);
    swarm.set("token/revoked", None);
    former.change_user("alice", |user| user.disabled = true);
    let before = swarm.rows();
    swarm.table.adopt(&former.own_state(&[]), Stamp { time_ms: 9_000, writer: 9 }).unwrap();
    assert_eq!((swarm.rows(), swarm.table.conflicts()), (before, Vec::new()));
}

/// This text is in ledgers and on the wire: a change here needs a new version.
#[test]
fn records_are_what_they_always_were() {
    let (mut member, _) = pair();
    member.change_organisation("acme", |acme| _ = acme.members.insert("alice".into(), Role::Owner));
    let acme = "00000000000003ea0000000000000001";
    let alice = "00000000000003e90000000000000001";
    let expected = json!({ "seen": { "1": 1003 }, "fields": {
        format!("{acme}/member/alice"):
            [{ "stamp": [1003, 1], "value": "owner", "bindings": { "owners": { "alice": alice } } }],
        format!("id/{acme}"):
            [{ "stamp": [1002, 1], "value": { "kind": "organisation", "created_ms": 1001, "state": "active" } }],
    } });
    assert_eq!(json!(member.table.record("account/acme")), expected);
}
