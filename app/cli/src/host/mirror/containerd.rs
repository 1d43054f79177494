//! containerd's `certs.d/HOST/hosts.toml` (its documentation, `hosts.md`).
//!
//! A new file hides what containerd used before: the certificates beside it, or the directory `_default`. So their
//! settings are carried over.

use std::path::{Path, PathBuf};

use dockless_config::failure::Failure;
use toml_edit::{Array, Item, Table, Value, value};

use super::clients::{Node, Registry};
use crate::host::client_files::edit::{EditError, Edits, parse, prepend, table};
use crate::host::client_files::record::FileChanges;
use crate::host::client_files::{Machine, refused};
use crate::host::snapshotter::containerd::Config;

/// The directory with one directory for each host.
pub(crate) const CERTIFICATES: &str = "containerd/certs.d";

const FILE: &str = "hosts.toml";

/// The directory for all hosts that have none of their own.
const DEFAULT: &str = "_default";

/// Makes the node the first host for a registry, instead of the node of an earlier run. The fallback is the last one.
/// `all` is containerd's `config_path`.
pub(crate) fn add(
    edits: &mut Edits<'_>,
    all: &Path,
    (node, fallback): (&Node, Option<&Node>),
    registry: &Registry,
    record: &FileChanges,
) -> Result<(), Failure> {
    let machine = edits.machine;
    let own = directory(machine, all, &registry.0);
    let path = own.join(FILE);
    let current = machine.text(&path)?.unwrap_or_default();
    let mut text = record.original(&path, &current).unwrap_or(&current).to_owned();
    let mut of_registry = Certificates::find(machine, &own)?;
    // Beside a file with hosts, certificates count only where it names them, perhaps for another mirror.
    let uses_certificates = !parse(&path, &text)?.contains_key("host");
    if text.is_empty() && !registry.is_any() && (!machine.exists(&own) || record.created(&own)) {
        let default = own.with_file_name(DEFAULT);
        let mut inherited = parse(&default.join(FILE), &edits.text(&default.join(FILE))?)?;
        make_paths_absolute(&mut inherited, Path::new(&machine.as_seen(&default)));
        text = inherited.to_string();
        if text.is_empty() {
            of_registry.extend(Certificates::find(machine, &default)?);
        }
    }
    let of_node = Certificates::find(machine, &directory(machine, all, &node.host))?;
    edits.set(&path, text);
    edits.toml(&path, |root| {
        if root.is_empty() && !registry.is_any() {
            root["server"] = value(registry.server());
        }
        if uses_certificates {
            of_registry.add_to(root)?;
        }
        let (hosts, url) = (table(root, "host")?, node.url());
        if let Some(fallback) = fallback.map(Node::url).filter(|fallback| !hosts.contains_key(fallback)) {
            table(hosts, &fallback)?["capabilities"] = value(Array::from_iter(["pull", "resolve"]));
        }
        if !hosts.contains_key(&url) {
            table(hosts, &url)?["capabilities"] = value(Array::from_iter(["pull", "resolve"]));
            hosts.sort_values_by(|one, _, other, _| (one.get() != url).cmp(&(other.get() != url)));
        }
        if node.https { of_node.add_to(table(hosts, &url)?) } else { Ok(()) }
    })
}

/// Adds a mirror after those that the file of a registry has.
pub(super) fn append(
    edits: &mut Edits<'_>,
    all: &Path,
    mirror: &Node,
    registry: &Registry,
) -> Result<(), Failure> {
    let machine = edits.machine;
    let certificates = Certificates::find(machine, &directory(machine, all, &mirror.host))?;
    edits.toml(&file(machine, all, registry), |root| {
        let host = table(table(root, "host")?, &mirror.url())?;
        host["capabilities"] = value(Array::from_iter(["pull", "resolve"]));
        if mirror.https { certificates.add_to(host) } else { Ok(()) }
    })
}

/// The registries whose files below `all` name the node as a mirror.
pub(crate) fn mirrored(machine: &Machine<'_>, all: &Path, node: &Node) -> Result<Vec<Registry>, Failure> {
    if !machine.exists(all) {
        return Ok(Vec::new());
    }
    let mut registries = Vec::new();
    for entry in machine.disk.list(all).map_err(|error| refused("read", all, &error))? {
        let name = entry.name.to_string_lossy();
        let name = match name.strip_suffix('_').and_then(|name| name.rsplit_once('_')) {
            Some((name, port)) => format!("{name}:{port}"),
            None => name.replace(DEFAULT, "*"),
        };
        let Ok(registry) = name.parse::<Registry>() else { continue };
        if !entry.is_dir || registry.server() == node.url() {
            continue;
        }
        let path = all.join(&entry.name).join(FILE);
        let document = parse(&path, &machine.text(&path)?.unwrap_or_default())?;
        if document.get("host").is_some_and(|hosts| hosts.get(node.url()).is_some()) {
            registries.push(registry);
        }
    }
    registries.sort_by(|one, other| one.0.cmp(&other.0));
    Ok(registries)
}

/// The directory in which the machine's containerd looks for hosts.
pub(crate) fn hosts_in_use(machine: &Machine<'_>) -> PathBuf {
    if machine.is_whole_and_real()
        && let Ok(config) = Config::current(machine)
    {
        return config.hosts_of(machine);
    }
    machine.configuration(CERTIFICATES)
}

/// Adds an authority wherever the file `path` leads to a host: as the registry itself or as a mirror.
pub(super) fn trust(root: &mut Table, path: &Path, host: &str, authority: &str) -> Result<(), EditError> {
    if path.ends_with(Path::new(host).join(FILE)) {
        prepend(root, "ca", authority)?;
    }
    let mirror = table(root, "host")?.get_mut(&format!("https://{host}")).and_then(Item::as_table_mut);
    mirror.map_or(Ok(()), |mirror| prepend(mirror, "ca", authority))
}

/// The file that [`add`] edits.
pub(crate) fn file(machine: &Machine<'_>, all: &Path, registry: &Registry) -> PathBuf {
    directory(machine, all, &registry.0).join(FILE)
}

/// The directory of a host. containerd prefers `HOST_PORT_` to `HOST:PORT`.
fn directory(machine: &Machine<'_>, all: &Path, host: &str) -> PathBuf {
    let preferred = host.rsplit_once(':').map(|(name, port)| all.join(format!("{name}_{port}_")));
    preferred
        .filter(|directory| machine.exists(directory))
        .unwrap_or_else(|| all.join(if host == "*" { DEFAULT } else { host }))
}

/// Rewrites the paths of certificates, which are relative to the directory `base`.
fn make_paths_absolute(table: &mut Table, base: &Path) {
    fn rewrite(paths: &mut Value, base: &Path) {
        if let Some(list) = paths.as_array_mut() {
            list.iter_mut().for_each(|path| rewrite(path, base));
        } else if let Some(path) = paths.as_str().filter(|path| !path.is_empty()) {
            *paths = base.join(path).display().to_string().into();
        }
    }
    for (key, item) in table.iter_mut() {
        match (key.get(), item) {
            ("ca" | "client", Item::Value(paths)) => rewrite(paths, base),
            (name, Item::Table(inner)) if name != "header" => make_paths_absolute(inner, base),
            _ => {}
        }
    }
}

/// The files of a directory in docker's layout: `*.crt` are authorities, `*.cert` with `*.key` client certificates.
struct Certificates {
    authorities: Vec<String>,
    clients: Array,
}

impl Certificates {
    fn find(machine: &Machine<'_>, directory: &Path) -> Result<Self, Failure> {
        let pair = |certificate: &PathBuf| {
            let key = certificate.with_extension("key");
            let key = if machine.exists(&key) { &key } else { certificate };
            Array::from_iter([machine.as_seen(certificate), machine.as_seen(key)])
        };
        Ok(Self {
            authorities: machine.files(directory, "crt")?.iter().map(|path| machine.as_seen(path)).collect(),
            clients: machine.files(directory, "cert")?.iter().map(pair).collect(),
        })
    }

    fn extend(&mut self, other: Self) {
        self.authorities.extend(other.authorities);
        self.clients.extend(other.clients);
    }

    /// Adds them to the settings of a host, unless it names its own.
    fn add_to(self, host: &mut Table) -> Result<(), EditError> {
        if !host.contains_key("ca") {
            self.authorities.iter().try_for_each(|authority| prepend(host, "ca", authority))?;
        }
        if !self.clients.is_empty() {
            host.entry("client").or_insert(value(self.clients));
        }
        Ok(())
    }
}
