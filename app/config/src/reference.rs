//! The reference page of the configuration, written from the types.

use std::fmt::Write as _;

use toml::{Table, Value};

use super::keys::{self, Key, Kind, Section};
use super::settings::Settings;

/// Which flag of `dockless serve` sets which key; a test compares it with the flags.
pub const FLAGS: [(&str, &str); 18] = [
    ("access.accounts", "--accounts"),
    ("access.htpasswd", "--htpasswd"),
    ("access.open", "--open"),
    ("access.trusted_network", "--trusted-network"),
    ("agent.servers", "--agent-of"),
    ("agent.token", "--join"),
    ("cluster.token", "--join"),
    ("data", "--data"),
    ("engine.addresses", "--engine"),
    ("engine.load", "--engine-load"),
    ("http.plain_http", "--plain-http"),
    ("listen", "--listen"),
    ("log.format", "--log-format"),
    ("log.level", "--log-level"),
    ("read_only", "--read-only"),
    ("swarm.token", "--join"),
    ("tls.names", "--tls-name"),
    ("volumes.plugin", "--volume-plugin"),
];

/// The keys that most people need, and what for.
const COMMON_KEYS: [(&str, &str); 21] = [
    ("listen", "let other machines reach the node"),
    ("data", "choose where it stores everything"),
    ("access.accounts", "require logins"),
    ("access.trusted_network", "serve other machines without logins"),
    ("tls.domains", "get a certificate for a public name"),
    ("tls.certificate", "use a certificate of your own"),
    ("tls.key", "give the key of that certificate"),
    ("http.public_url", "name the address of a proxy or load balancer"),
    ("http.plain_http", "leave TLS to that proxy"),
    ("upstream", "mirror other registries"),
    ("limits.copies_bytes_max", "limit the cache of a mirror"),
    ("gc.retention", "delete old tags"),
    ("tags.immutable", "keep tags from being replaced"),
    ("storage.quotas", "limit the size of repositories"),
    ("storage.driver", "keep blobs in a bucket"),
    ("swarm.token_file", "join a swarm, or be a guest, without a token in the command"),
    ("swarm.copies", "choose how many members store an image"),
    ("cluster.token_file", "join a cluster without a token in the command"),
    ("openid.issuer", "let users log in at an identity provider"),
    ("webhook", "report pushes to another service"),
    ("log.level", "see more or fewer messages"),
];

/// The beginning of the page.
const TITLE: &str = "\
# Configuration

<!-- Written by `dockless reference configuration`. Change the documentation of the types in app/config/src/settings.rs. -->

A node needs no configuration, and most people need only some of these keys:

| key | to |
| --- | --- |
";

/// What follows the common keys.
const INTRODUCTION: &str = "
## Where keys come from

Later places override earlier ones:

1. one TOML file, named by `--config FILE` or `DOCKLESS_CONFIG`; otherwise `/etc/dockless/dockless.toml`, for a node in its data directory or in `/var/lib/dockless`;
2. the environment: `DOCKLESS_` and the key in capitals, dots as underscores (lists separated by commas);
3. flags of `dockless serve`.

The container image also reads [the configuration of distribution](distribution.md), before all of these.

Logins, rules, upstreams and webhooks can also be kept in the registry, with `dockless settings`. In place of the path
of a trusted key or certificate, these may have its text.

Unknown keys and unknown variables that begin with `DOCKLESS_` are errors, except variables that Kubernetes and `docker
--link` set for other containers. Empty variables count as not set. They are errors where that would remove a restriction,
as with `DOCKLESS_ACCESS_HTPASSWD`. Sizes are written as `512MiB`, `1.5Gi`, `2GB` or a number of bytes, times as `250ms`, `30s`, `15m`,
`24h`, `26w` or `180 days`; a month has 30 days, and a year 365. To keep a secret out of the configuration, write it to a file and set the key that ends in `_file`.
Every key with patterns takes a list, such as `[\"team/**\", \"base/*\"]`, or one pattern without brackets.

```toml
# A node for a team, behind its own name.
listen = [\"0.0.0.0:5000\"]

[http]
public_url = \"https://registry.example.org:5000\"

[access]
accounts = true

[[access.rules]]
users = [\"*\"]
repositories = [\"**\"]
actions = [\"pull\", \"catalog\"]

[[access.rules]]
users = [\"ci\"]
repositories = [\"team/**\"]
actions = [\"pull\", \"push\"]
```
";

/// The whole page, in Markdown.
pub fn page() -> String {
    let defaults = Table::try_from(Settings::default()).unwrap_or_default();
    let mut page = TITLE.to_owned();
    for (key, purpose) in COMMON_KEYS {
        let _ = writeln!(page, "| [`{key}`](#{}) | {purpose} |", key.replace('.', ""));
    }
    page.push_str(INTRODUCTION);
    for section in keys::sections() {
        write_section(&mut page, &section, &defaults);
    }
    page
}

/// One section and its keys.
fn write_section(page: &mut String, section: &Section, defaults: &Table) {
    if section.name.is_empty() {
        page.push_str("\n## At the top\n");
    } else {
        let _ = write!(page, "\n## `[{}]`\n\n{}\n", section.name, section.text);
    }
    for key in &section.keys {
        write_key(page, key, defaults);
    }
}

/// One key: what it does, its type, default, variable and flag.
fn write_key(page: &mut String, key: &Key, defaults: &Table) {
    let _ = write!(page, "\n### `{}`\n\n{}\n\n- type: {}\n", key.name, key.text, type_of(key));
    if !key.is_whole() {
        return;
    }
    let _ = writeln!(page, "- default: {}", default_of(&key.name, defaults));
    let _ = writeln!(page, "- environment: `{}`", key.variable());
    if let Some((_, flag)) = FLAGS.iter().find(|(name, _)| *name == key.name) {
        let _ = writeln!(page, "- flag: `{flag}`");
    }
}

/// A type in words.
fn type_of(key: &Key) -> String {
    let choices: Vec<_> = key.choices.iter().map(|choice| format!("`\"{choice}\"`")).collect();
    match (key.kind, choices.is_empty()) {
        (Kind::Switch, _) => "`true` or `false`".to_owned(),
        (Kind::Number, _) => "whole number".to_owned(),
        (Kind::Tables, _) => "list of tables".to_owned(),
        (Kind::List, true) => "list of strings".to_owned(),
        (Kind::List, false) => format!("list of {}", choices.join(", ")),
        (Kind::Text, false) => choices.join(", "),
        (Kind::Text, true) => key.format.clone().unwrap_or_else(|| "string".to_owned()),
    }
}

/// The default of the key `name`, as TOML.
fn default_of(name: &str, defaults: &Table) -> String {
    let mut parts = name.split('.');
    let first = parts.next().and_then(|part| defaults.get(part));
    match parts.fold(first, |value, part| value.and_then(|value| value.get(part))) {
        None => "not set".to_owned(),
        Some(Value::Array(items)) if items.is_empty() => "`[]`".to_owned(),
        Some(value) => format!("`{value}`"),
    }
}
