//! Tests of the settings of the registry as text and as rows.

use dockless_runtime::disk::RealDisk;

use super::rows::Rows;
use super::*;

fn document(text: &str) -> Document {
    Document::parse(Path::new("s.toml"), text).unwrap_or_else(|error| panic!("{error}"))
}

fn changes(rows: &Rows, edit: &Edit) -> Vec<dockless_meta::AccountChange> {
    let document = edit.apply_to(&rows.document()).unwrap().unwrap();
    rows.changes_to(&document, &rows.confirmed_by(edit), &rows.version())
}

/// Stores `text`, and returns the number of changed rows.
fn store(rows: &mut Rows, text: &str) -> usize {
    edit(rows, &Edit::Whole(document(text)))
}

fn edit(rows: &mut Rows, edit: &Edit) -> usize {
    let changes = changes(rows, edit);
    for change in &changes {
        match &change.after {
            Some(after) => rows.0.insert(change.key.clone(), after.clone()),
            None => rows.0.remove(&change.key),
        };
    }
    changes.len()
}

#[test]
fn inserting_an_entry_rewrites_no_other_row() {
    let mut rows = Rows::default();
    assert_eq!(store(&mut rows, "access.administrators = ['b', 'd']"), 3);
    assert_eq!(store(&mut rows, "access.administrators = ['a', 'b', 'c', 'd', 'e']"), 4);
    assert_eq!(store(&mut rows, "[access]\nadministrators = ['a', 'b', 'c', 'd', 'e']\nopen = false"), 0);
    store(&mut rows, "access.administrators = ['e', 'd', 'a']");
    assert_eq!(rows.usable().settings.access.administrators, ["e", "d", "a"]);
}

fn retention(name: &str, pattern: &str, keep: u32) -> String {
    let name = if name.is_empty() { String::new() } else { format!("name = '{name}'\n") };
    format!("[[gc.retention]]\n{name}repositories = '{pattern}'\nkeep_newest = {keep}\n")
}

#[test]
fn a_rule_keeps_its_id_through_edits_and_moves() {
    let (mut rows, ids) = (Rows::default(), |rows: &Rows| {
        Vec::from_iter(rows.document().rules().into_iter().map(|rule| rule.id))
    });
    store(
        &mut rows,
        &[retention("", "team/**", 1), retention("", "ci/**", 2), retention("old", "a", 3)].concat(),
    );
    let first = ids(&rows);
    store(
        &mut rows,
        &[retention("old", "b", 4), retention("", "ci/pr/**", 5), retention("new", "team/**", 6)].concat(),
    );
    assert_eq!(ids(&rows), Vec::from_iter(first.iter().rev().cloned()));
    // The first rule again, beside the one that it has become.
    store(&mut rows, &[retention("new", "x", 6), retention("", "team/**", 1)].concat());
    assert!(ids(&rows)[0] == first[0] && !first.contains(&ids(&rows)[1]));
    let row = &rows.0[&format!("settings/gc.retention/{}", first[0])];
    assert!(row.ends_with(r#","name":"new"}"#), "the name is stored beside the value: {row}");
}

#[test]
fn a_partial_change_keeps_the_rest_and_puts_a_rule_before_a_wider_one() {
    let mut rows = Rows::default();
    store(
        &mut rows,
        &format!("access.open = true\ntrust.signature_api = true\n{}", retention("all", "**", 1)),
    );
    let partial = format!("access.open = false\n{}{}", retention("", "**", 2), retention("", "team/**", 9));
    let sent = document(&document(&partial).text("# through the command").unwrap());
    edit(&mut rows, &Edit::Partial(sent));
    let expected =
        format!("trust.signature_api = true\n{}{}", retention("", "team/**", 9), retention("all", "**", 2));
    assert_eq!(rows.document().table(), document(&expected).table());
}

#[test]
fn only_lists_that_may_disagree_with_the_merged_one_are_contested() {
    let contested = |merged: &[(&str, u32)], sides: [&[(&str, u32)]; 2]| {
        let mut rows = Rows::default();
        store(
            &mut rows,
            &merged.iter().map(|(pattern, keep)| retention("", pattern, *keep)).collect::<String>(),
        );
        let rule = |(pattern, keep): &(&str, u32)| serde_json::json!({ "repositories": pattern, "keep_newest": keep });
        let lists = sides.map(|side| Vec::from_iter(side.iter().map(rule)));
        rows.0.insert(
            "job/settings/order/gc.retention".to_owned(),
            serde_json::json!({ "version": 1, "lists": lists }).to_string(),
        );
        rows.usable().contested.len()
    };
    assert_eq!(contested(&[("a/**", 1), ("b/**", 2)], [&[("a/**", 1)], &[("b/**", 2)]]), 0);
    assert_eq!(contested(&[("a/**", 1), ("a/b", 2)], [&[("a/**", 1)], &[("a/b", 2)]]), 1);
    assert_eq!(contested(&[("a/**", 1)], [&[("a/**", 1)], &[("a/**", 2)]]), 1);
}

#[test]
fn an_entry_that_cannot_be_read_allows_nothing() {
    let row =
        |key: &str, value: &str| (format!("settings/{key}"), format!(r#"{{"version":1,"value":{value}}}"#));
    let rows = Rows(BTreeMap::from([
        ("settings/access.accounts".to_owned(), r#"{"version":2}"#.to_owned()),
        row("access.rules/1", r#"{"users":["*"],"later":1}"#),
        row("gc.retention/1", r#"{"repositories":"a/**"}"#),
        row("storage.quotas/1", "7"),
        row("access.token_lifetime", "7.5"),
        row("tags.immutable/1", r#"{"repositories":"b","later":1}"#),
        row("trust.policy/1", r#"{"repositories":"c","keys":["/etc/key.pub"]}"#),
        row("later", "1"),
    ]));
    let rows::Usable { settings, refusals, problems, .. } = rows.usable();
    assert!(settings.access.accounts && settings.trust.policy.is_empty());
    assert_eq!(settings.access.rules[0].users, [":"]);
    assert_eq!(settings.registry(Path::new("/d")).storage.retention[0].keep.tags[0].as_str(), "*");
    assert_eq!(settings.storage.quotas[0].bytes.0, 0);
    assert_eq!(settings.tags.immutable[0].repositories.to_string(), "b");
    assert_eq!(refusals[0].repositories.as_str(), "c");
    assert_eq!(problems.len(), 8, "{problems:?}");
    assert!(
        rows.changes_to(&Document::default(), &[], "1").iter().all(|change| change.key != "settings/later")
    );
}

#[test]
fn a_rule_that_a_merge_has_shadowed_applies_too() {
    let rule = |pattern| format!("[[trust.policy]]\nrepositories = '{pattern}'\nrequire_encryption = true\n");
    let settings = document(&[rule("a/**"), rule("a/b"), rule("c")].concat()).settings().unwrap();
    assert!(settings.trust.rules(&RealDisk).is_err());
    let lists: Vec<_> = settings.trust.merged_rules(&RealDisk).iter().map(|rule| rule.list).collect();
    assert_eq!(lists, [1, 1, 3]);
}

#[test]
fn of_file_and_ledger_the_shorter_lifetime_and_the_common_groups_apply() {
    let settings = |lifetime: &str, groups: &str| {
        let text = format!(
            "access.token_lifetime = '{lifetime}'\n[openid]\nissuer = 'https://a'\nallowed_groups = {groups}"
        );
        document(&text).settings().unwrap()
    };
    let all = settings("2h", "['a', 'b']").combined_with(&settings("1h", "['b', 'c']"));
    assert_eq!(
        (all.access.token_lifetime.0.as_secs(), all.openid.allowed_groups),
        (3600, vec!["b".to_owned()])
    );
    assert_eq!(
        Settings::default().combined_with(&settings("1h", "[]")).access.token_lifetime.0.as_secs(),
        3600
    );
    assert!(
        !settings("1h", "['a']").combined_with(&settings("1h", "['b']")).openid.allowed_groups.is_empty()
    );
}

#[test]
fn every_secret_and_path_of_a_shared_key_is_declared() {
    for field in crate::keys::keys() {
        let of_key = |key: &'static SharedKey| {
            let rest = field.name.strip_prefix(key.name)?;
            Some((key, rest.strip_prefix("[].").or(rest.strip_prefix('.'))?))
        };
        let Some((key, name)) = KEYS.iter().find_map(of_key) else { continue };
        let is_path =
            name.ends_with("_file") || field.text.contains("PEM file") || field.text.starts_with("Files");
        let is_twin = name.strip_suffix("_file").is_some_and(|secret| key.secrets.contains(&secret));
        assert!(
            !is_path || is_twin || key.files.contains(&name) || key.local.contains(&name),
            "{}",
            field.name
        );
    }
}
