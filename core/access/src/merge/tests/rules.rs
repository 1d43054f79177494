//! Concurrent edits of one rule.

use serde_json::{Value, json};

use super::{heal, pair};

/// The rule after each side has made its edits of `base`. The second side is the later one.
fn merged(list: &str, base: Value, sides: [&[Value]; 2]) -> Value {
    let key = format!("{list}/1");
    let (mut early, mut late) = pair();
    early.set_setting(&key, base);
    heal(&mut early, &mut late);
    for (member, edits) in [&mut early, &mut late].into_iter().zip(sides) {
        edits.iter().for_each(|edit| member.set_setting(&key, edit.clone()));
    }
    heal(&mut early, &mut late);
    // An account that a rule has named before it existed rewrites the rule.
    late.add_user("bob", "his");
    late.row(&format!("settings/{key}"))
        .map_or(Value::Null, |row| serde_json::from_str::<Value>(&row).unwrap()["value"].take())
}

fn grant(users: &[&str], repositories: &[&str]) -> Value {
    json!({ "users": users, "repositories": repositories, "actions": ["pull"] })
}

#[test]
fn removals_and_additions_of_both_sides_apply() {
    let of = |users: &[&str]| grant(users, &["prod/**"]);
    let access =
        |early: &[Value], late: &[Value]| merged("access.rules", of(&["ann", "bob", "eve"]), [early, late]);
    assert_eq!(access(&[of(&["ann", "eve"])], &[of(&["ann", "bob"])]), of(&["ann"]));
    assert_eq!(
        access(&[of(&["ann", "eve"]), of(&["ann", "eve", "joe"])], &[of(&["ann", "bob"])]),
        of(&["ann", "joe"])
    );
    assert_eq!(access(&[of(&["ann"])], &[of(&["bob"])]), Value::Null);
}

#[test]
fn nobody_gets_a_permission_that_only_both_edits_together_would_give() {
    let sides = [grant(&["ann", "anonymous"], &["oss/**"]), grant(&["ann"], &["oss/**", "secret/**"])];
    assert_eq!(merged("access.rules", grant(&["ann"], &["oss/**"]), [&sides[..1], &sides[1..]]), sides[1]);
}

#[test]
fn other_fields_merge_by_themselves() {
    let rule = |keep: u32, tags: &[&str]| json!({ "repositories": ["ci/**"], "keep_newest": keep, "keep_tags": tags });
    assert_eq!(
        merged("gc.retention", rule(1, &["a"]), [&[rule(5, &["a"])], &[rule(1, &["a", "b"])]]),
        rule(5, &["a", "b"])
    );
}

#[test]
fn a_trust_policy_never_loses_all_its_keys() {
    let rule = |keys: &[&str]| json!({ "repositories": ["prod/**"], "keys": keys });
    assert_eq!(merged("trust.policy", rule(&["a", "b"]), [&[rule(&["a"])], &[rule(&["b"])]]), rule(&["b"]));
}
