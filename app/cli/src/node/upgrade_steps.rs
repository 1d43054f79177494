//! What `dockless config` says about an upgrade: the members that are too old for it, and the steps that concern a node.

use std::path::Path;

use dockless_config::failure::Failure;
use dockless_node::release::{self, Incompatible, PREVIOUS_RELEASE, Protocol};
use dockless_rest::operations as op;
use dockless_runtime::{Disk, Runtime};
use toml::{Table, Value};

use crate::admin_client::AdminClient;
use crate::terminal::output;

/// Its section on the previous release has rows of the form `| IF | THEN | SIGNS |`.
const PAGE: &str = include_str!("../../../../docs/upgrade.md");

/// A data directory with one of these files is that of a member.
const MEMBER_FILES: [&str; 2] = ["swarm/token", "raft/member.json"];

/// A row of the page.
struct Step {
    situation: &'static str,
    action: &'static str,
    /// Keys, and paths in the data directory, which have a slash. Without any, the step may concern every node.
    signs: Vec<&'static str>,
}

/// Prints comments for a node that an earlier release runs, or ran a short time ago. `keys` are its configuration, and
/// its settings if `has_settings`.
pub(super) async fn show(data: &Path, keys: &[Table], has_settings: bool) -> Result<(), Failure> {
    let Runtime { disk, clock, .. } = Runtime::real();
    let Some(from) = release::upgraded_from(&*disk, data, clock.unix_ms()) else { return Ok(()) };
    for name in too_old_members(&*disk, data).await {
        output::note(&output::visible(&format!("warning: {}", Incompatible::TooOld(name))));
    }
    output::text(&format!(
        "\n# Release {} has run this node. These steps of the upgrade may concern it:\n",
        output::visible(&from)
    ))?;
    if release::is_before_previous(&from) {
        output::line(&format!(
            "# - Its data opens directly. Also follow the steps that `dockless config` of {PREVIOUS_RELEASE} prints."
        ))?;
    }
    for step in concerning(keys, |path| disk.stat(&data.join(path)).is_ok()) {
        output::line(&format!("# - {step}"))?;
    }
    if !has_settings {
        output::line("# Run this command while the node runs, to get the steps for its settings too.")?;
    }
    Ok(())
}

/// The names of the members that this release would refuse: the node itself, or those that it knows if it runs.
async fn too_old_members(disk: &dyn Disk, data: &Path) -> Vec<String> {
    let Some(running) = release::pending_upgrade(disk, data) else { return Vec::new() };
    let is_member = MEMBER_FILES.iter().any(|file| disk.stat(&data.join(file)).is_ok());
    if is_member && release::is_before_previous(&running) {
        return vec![dockless_config::host_name()];
    }
    let Ok(mut client) = AdminClient::connect(data).await else { return Vec::new() };
    let mut names = Vec::new();
    if let Ok(Some(swarm)) = client.ask_optional(op::ListSwarmMembers::at()).await {
        for member in swarm.members.unwrap_or_default() {
            if member.protocol.is_some_and(|number| number < Protocol::OWN.minimum) {
                names.push(member.name);
            }
        }
    }
    if let Ok(Some(cluster)) = client.ask_optional(op::ShowCluster::at()).await {
        for member in cluster.members {
            if member.release.as_deref().is_some_and(release::is_before_previous) {
                names.push(member.name);
            }
        }
    }
    names
}

fn section() -> &'static str {
    let heading = format!("From {PREVIOUS_RELEASE}\n");
    PAGE.split("\n## ").find(|section| section.starts_with(&heading)).unwrap_or_default()
}

fn all() -> impl Iterator<Item = Step> {
    section().lines().filter_map(|line| {
        let [_, situation, action, signs, _] = Vec::from_iter(line.split('|').map(str::trim))[..] else {
            return None;
        };
        let signs = signs.split('`').skip(1).step_by(2).collect();
        (!["if you", "---"].contains(&situation)).then_some(Step { situation, action, signs })
    })
}

/// The steps that concern a node, as sentences.
fn concerning(keys: &[Table], has_path: impl Fn(&str) -> bool) -> Vec<String> {
    let is_present = |sign: &&str| match sign.contains('/') {
        true => has_path(sign),
        false => keys.iter().any(|table| has_key(table, sign)),
    };
    all()
        .filter(|step| step.signs.is_empty() || step.signs.iter().any(is_present))
        .map(|step| without_links(&format!("If you {}: {}.", step.situation, step.action)))
        .collect()
}

fn has_key(table: &Table, key: &str) -> bool {
    match key.split_once('.') {
        Some((section, rest)) => {
            table.get(section).and_then(Value::as_table).is_some_and(|inner| has_key(inner, rest))
        }
        None => table.contains_key(key),
    }
}

/// Replaces each `[text](target)` by its text.
fn without_links(text: &str) -> String {
    let mut plain = text.to_owned();
    while let Some((before, target)) = plain.split_once("](")
        && let (Some((start, label)), Some((_, end))) = (before.rsplit_once('['), target.split_once(')'))
    {
        plain = format!("{start}{label}{end}");
    }
    plain
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_row_is_read_and_names_known_keys() {
        let reference = dockless_config::reference::page();
        let rows = section().lines().filter(|line| line.starts_with("| ")).count();
        assert_eq!(all().count() + 2, rows);
        for step in all() {
            for key in step.signs.iter().filter(|sign| !sign.contains('/')) {
                let headings = [format!("### `{key}`"), format!("## `[{key}]`")];
                assert!(headings.iter().any(|heading| reference.contains(heading)), "`{key}` is no key");
            }
        }
    }

    #[test]
    fn a_step_needs_one_of_its_signs() {
        let keys = [toml::from_str("[ldap]\nservers = []").unwrap()];
        let steps = |path: &str| concerning(&keys, |sign| sign == path).join("\n");
        let without_volumes = steps("");
        assert!(
            without_volumes.contains("LDAP groups") && !without_volumes.contains("]("),
            "{without_volumes}"
        );
        assert!(!without_volumes.contains("If you reach volumes") && !without_volumes.contains("a bucket"));
        assert!(steps("volumes/").contains("If you reach volumes"));
    }
}
