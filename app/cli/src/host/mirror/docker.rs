//! Docker's `daemon.json`, and its `hosts.toml`.
//!
//! With the containerd image store, docker reads no certificates for the mirrors in `daemon.json`. It does for those in
//! `certs.d/docker.io/hosts.toml`, and then ignores the others.

use dockless_config::failure::Failure;
use serde_json::{Map, Value, json};

use super::clients::{Node, Registry};
use super::containerd;
use crate::host::check::docker::{Docker, daemon_flag, daemon_json};
use crate::host::client_files::Machine;
use crate::host::client_files::edit::{EditError, Edits, prepend, table, unsupported};
use crate::host::client_files::record::FileChanges;

/// The directory with one directory for each host.
pub(super) const CERTIFICATES: &str = "docker/certs.d";

const KEY: &str = "registry-mirrors";

/// From this release on, a mirror in `hosts.toml` can be asked for referrers. Earlier ones may reject the capability.
const WITH_REFERRERS: (u32, u32) = (29, 2);

fn hub() -> Registry {
    Registry("docker.io".to_owned())
}

/// Makes the node the first mirror. `running` is the engine, if it answers.
pub(super) fn add(
    edits: &mut Edits<'_>,
    node: &Node,
    running: Option<&Docker>,
    record: &FileChanges,
) -> Result<(), Failure> {
    let machine = edits.machine;
    if daemon_flag(machine, "--registry-mirror").is_some() {
        return Err(Failure::failed(
            "dockerd runs with `--registry-mirror`, and would not start with mirrors in its file too",
        )
        .hint(format!("move the flag into `{KEY}` of daemon.json, and restart docker")));
    }
    let path = daemon_json(machine);
    let before = edits.text(&path)?;
    edits.set(&path, with_mirror(&before, &node.url()).map_err(|why| unsupported(&path, &why))?);

    let all = machine.configuration(CERTIFICATES);
    let hosts = containerd::file(machine, &all, &hub());
    let current = edits.text(&hosts)?;
    let may_read_hosts = running.is_none_or(|docker| docker.has_containerd_store);
    let needs_hosts = !current.is_empty() || (node.https && may_read_hosts);
    if !needs_hosts {
        return Ok(());
    }
    containerd::add(edits, &all, (node, None), &hub(), record)?;
    if record.original(&hosts, &current).unwrap_or(&current).is_empty() {
        let others = mirrors_in(&before).into_iter().filter_map(|url| url.parse::<Node>().ok());
        for other in others.filter(|other| other != node) {
            containerd::append(edits, &all, &other, &hub())?;
        }
    }
    if running.is_some_and(|docker| docker.version >= WITH_REFERRERS) {
        edits.toml(&hosts, |root| {
            prepend(table(table(root, "host")?, &node.url())?, "capabilities", "referrers")
        })?;
    }
    Ok(())
}

/// The registries for which docker's configuration names the node.
pub(crate) fn mirrored(machine: &Machine<'_>, docker: &Docker, node: &Node) -> Vec<Registry> {
    // Other users often may not read the file.
    let text = machine.text(&daemon_json(machine)).unwrap_or_default().unwrap_or_default();
    if has_read(machine, docker, node) || mirrors_in(&text).contains(&node.url()) {
        vec![hub()]
    } else {
        Vec::new()
    }
}

/// Whether docker knows of the node as its mirror. It reads `hosts.toml` at each pull.
pub(crate) fn has_read(machine: &Machine<'_>, docker: &Docker, node: &Node) -> bool {
    let hosts =
        || containerd::mirrored(machine, &machine.configuration(CERTIFICATES), node).unwrap_or_default();
    docker.mirrors.contains(&node.url())
        || (docker.has_containerd_store && docker.reads_files_of(machine) && hosts().contains(&hub()))
}

fn mirrors_in(text: &str) -> Vec<String> {
    let settings: Value = serde_json::from_str(text).unwrap_or_default();
    let urls = settings[KEY].as_array().into_iter().flatten().filter_map(Value::as_str);
    urls.map(|url| url.trim_end_matches('/').to_owned()).collect()
}

/// Adds the mirror as the first one to a `daemon.json`, and keeps everything else unchanged.
fn with_mirror(text: &str, url: &str) -> Result<String, EditError> {
    if text.trim().is_empty() {
        return Ok(format!("{{\n  \"{KEY}\": [\"{url}\"]\n}}\n"));
    }
    let mut settings: Map<String, Value> = serde_json::from_str(text)?;
    let alone = settings.is_empty();
    let known = settings
        .get(KEY)
        .map(|known| known.as_array().cloned().ok_or_else(|| EditError::wrong_type(KEY, "a list")));
    let known = known.transpose()?;
    if known.as_ref().is_some_and(|known| known.contains(&json!(url))) {
        return Ok(text.to_owned());
    }
    let mut mirrors = vec![json!(url)];
    mirrors.extend(known.iter().flatten().cloned());
    let completed = match &known {
        None => {
            text.replacen('{', &format!("{{\n  \"{KEY}\": [\"{url}\"]{}", if alone { "\n" } else { "," }), 1)
        }
        Some(known) => {
            let key = text.find(&format!("\"{KEY}\"")).ok_or(EditError::Formatting(KEY))?;
            let (before, list) = text.split_at(key);
            let separator = if known.is_empty() { "" } else { ", " };
            format!("{before}{}", list.replacen('[', &format!("[\"{url}\"{separator}"), 1))
        }
    };
    settings.insert(KEY.to_owned(), Value::Array(mirrors));
    // The text was edited without parsing it completely, so the result is checked.
    match serde_json::from_str::<Map<String, Value>>(&completed) {
        Ok(read) if read == settings => Ok(completed),
        _ => Err(EditError::Formatting(KEY)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_daemon_json_gets_the_mirror_and_keeps_the_rest() {
        let url = "http://127.0.0.1:5000";
        for (before, after) in [
            ("", "{\n  \"registry-mirrors\": [\"http://127.0.0.1:5000\"]\n}\n"),
            ("{}", "{\n  \"registry-mirrors\": [\"http://127.0.0.1:5000\"]\n}"),
            (
                "{\n  \"debug\": true\n}\n",
                "{\n  \"registry-mirrors\": [\"http://127.0.0.1:5000\"],\n  \"debug\": true\n}\n",
            ),
            (
                "{\"registry-mirrors\": [\"https://m\"], \"z\": [1]}",
                "{\"registry-mirrors\": [\"http://127.0.0.1:5000\", \"https://m\"], \"z\": [1]}",
            ),
            ("{\"registry-mirrors\": []}", "{\"registry-mirrors\": [\"http://127.0.0.1:5000\"]}"),
        ] {
            assert_eq!(with_mirror(before, url).unwrap(), after, "{before}");
            assert_eq!(with_mirror(after, url).unwrap(), after, "twice");
        }
        for bad in [
            "[]",
            "{",
            "{\"registry-mirrors\": 1}",
            "{\"a\": \"\\\"registry-mirrors\\\"\", \"registry-mirrors\": []",
        ] {
            assert!(with_mirror(bad, url).is_err(), "{bad}");
        }
    }
}
