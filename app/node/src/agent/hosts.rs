//! Reads the hosts that containerd would ask for each registry without this agent (its documentation, `hosts.md`).

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use dockless_config::agent::HostsDirectory;
use dockless_http::Identity;
use dockless_runtime::disk::read_file;
use dockless_runtime::{Disk, decode_text};
use dockless_upstream::{RegistryHost, UpstreamAddress};
use http::{HeaderMap, HeaderName, HeaderValue};
use toml_edit::{DocumentMut, Item, TableLike, Value};

/// The directory for all registries that have none of their own.
const DEFAULT: &str = "_default";

/// The keys whose effect an agent has too. It leaves a registry with another, such as the `rewrite` of k3s, to containerd.
const KEYS: [&str; 9] = [
    "server",
    "host",
    "capabilities",
    "ca",
    "client",
    "skip_verify",
    "header",
    "override_path",
    "dial_timeout",
];

/// More than a bundle of all public authorities.
const FILE_BYTES_MAX: usize = 4 << 20;

/// Why the hosts of a registry are unknown.
#[derive(Debug, thiserror::Error)]
pub(super) enum HostsError {
    #[error("cannot read `{}`: {source}", path.display())]
    Unreadable { path: PathBuf, source: io::Error },
    /// Without the text, which may have a password.
    #[error("`{}` has an invalid {part}", path.display())]
    Invalid { path: PathBuf, part: &'static str },
    #[error("`{}` has the key `{key}`, which only containerd can follow", path.display())]
    Unsupported { path: PathBuf, key: String },
}

/// The hosts by the name of their upstream.
#[derive(Default)]
pub(super) struct MachineHosts(BTreeMap<String, Result<Vec<RegistryHost>, HostsError>>);

impl MachineHosts {
    /// Blocks.
    pub(super) fn read(disk: &dyn Disk, directory: Option<&HostsDirectory>) -> Self {
        let mut hosts = BTreeMap::new();
        let Some(directory) = directory else { return Self(hosts) };
        let path = on_machine(directory, &directory.path);
        let mut names = match disk.list(&path) {
            Ok(entries) => Vec::from_iter(entries.into_iter().map(|entry| entry.name)),
            Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
            Err(source) => {
                return Self([(DEFAULT.to_owned(), Err(HostsError::Unreadable { path, source }))].into());
            }
        };
        // containerd prefers `HOST_PORT_` to `HOST:PORT`, which it replaces in this order.
        names.sort();
        for name in names {
            let upstream = name.to_string_lossy().trim_end_matches('_').replace(':', "_");
            let file = HostsFile { disk, directory, path: path.join(name).join("hosts.toml") };
            hosts.insert(upstream, file.hosts());
        }
        Self(hosts)
    }

    /// The hosts for an upstream; none if only its own address is asked.
    pub(super) fn of(&self, address: &UpstreamAddress) -> Result<Vec<RegistryHost>, &HostsError> {
        let Some(listed) = self.0.get(address.name()).or_else(|| self.0.get(DEFAULT)) else {
            return Ok(Vec::new());
        };
        // The operator has named another way.
        if !address.is_registry_itself() {
            return Ok(Vec::new());
        }
        let mut hosts = Vec::<RegistryHost>::new();
        for mut host in listed.as_ref()?.iter().cloned() {
            // The address of the upstream decides on TLS.
            host.api.take_if(|api| {
                [format!("{}/v2", address.origin()), format!("https://{}/v2", address.host())]
                    .contains(&api.to_string())
            });
            if !hosts
                .iter()
                .any(|earlier| earlier.api == host.api && earlier.resolves_tags >= host.resolves_tags)
            {
                hosts.push(host);
            }
        }
        Ok(hosts)
    }
}

fn on_machine(directory: &HostsDirectory, path: &Path) -> PathBuf {
    directory.root.join(path.strip_prefix("/").unwrap_or(path))
}

struct HostsFile<'a> {
    disk: &'a dyn Disk,
    directory: &'a HostsDirectory,
    path: PathBuf,
}

impl HostsFile<'_> {
    /// Its mirrors other than this agent, and then its `server`.
    fn hosts(&self) -> Result<Vec<RegistryHost>, HostsError> {
        let bytes = match read_file(self.disk, &self.path, FILE_BYTES_MAX) {
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
                Vec::new()
            }
            read => read.map_err(|source| HostsError::Unreadable { path: self.path.clone(), source })?,
        };
        let text = decode_text(&bytes).map_err(|_| self.invalid("encoding"))?;
        let document: DocumentMut = text.parse().map_err(|_| self.invalid("syntax"))?;
        let mirrors =
            document.get("host").and_then(Item::as_table_like).into_iter().flat_map(TableLike::iter);
        let server = document.get("server").and_then(Item::as_str).unwrap_or_default();
        let mut hosts = Vec::new();
        for (address, table) in mirrors.chain([(server, document.as_item())]) {
            let is_own = address.trim_end_matches('/').replace("//localhost:", "//127.0.0.1:")
                == self.directory.own_url;
            if !is_own && (can(table, "pull") || can(table, "resolve")) {
                hosts.push(self.host(address, table)?);
            }
        }
        Ok(hosts)
    }

    fn host(&self, address: &str, table: &Item) -> Result<RegistryHost, HostsError> {
        let mut keys = table.as_table_like().into_iter().flat_map(TableLike::iter);
        if let Some((key, _)) = keys.find(|(key, _)| !KEYS.contains(key)) {
            return Err(HostsError::Unsupported { path: self.path.clone(), key: key.to_owned() });
        }
        let is_set = |key: &str| table.get(key).and_then(Item::as_bool) == Some(true);
        let api = (!address.is_empty()).then(|| RegistryHost::api_of(address, is_set("override_path")));
        let authorities =
            texts(table.get("ca").and_then(Item::as_value)).into_iter().map(|path| self.read(path));
        let mut headers = HeaderMap::new();
        for (name, values) in
            table.get("header").and_then(Item::as_table_like).into_iter().flat_map(TableLike::iter)
        {
            for value in texts(values.as_value()) {
                let mut value = HeaderValue::from_str(value).map_err(|_| self.invalid("header"))?;
                value.set_sensitive(true);
                headers.append(HeaderName::try_from(name).map_err(|_| self.invalid("header"))?, value);
            }
        }
        Ok(RegistryHost {
            api: api.transpose().map_err(|_| self.invalid("address"))?,
            resolves_tags: can(table, "resolve"),
            ca: authorities.collect::<Result<Vec<_>, _>>()?.join(&b'\n'),
            skips_verification: is_set("skip_verify"),
            identity: self.identity(table.get("client").and_then(Item::as_value))?,
            headers,
        })
    }

    /// The first client certificate: one file with its key, or a pair of files.
    fn identity(&self, client: Option<&Value>) -> Result<Option<Identity>, HostsError> {
        let first = match client {
            Some(Value::Array(list)) => list.get(0),
            single => single,
        };
        let files = texts(first);
        let (Some(certificate), Some(key)) = (files.first(), files.last()) else { return Ok(None) };
        Ok(Some(Identity { certificate: self.read(certificate)?, key: self.read(key)? }))
    }

    /// A file that this one names.
    fn read(&self, name: &str) -> Result<Vec<u8>, HostsError> {
        let path = if name.starts_with('/') {
            on_machine(self.directory, Path::new(name))
        } else {
            self.path.with_file_name(name)
        };
        read_file(self.disk, &path, FILE_BYTES_MAX).map_err(|source| HostsError::Unreadable { path, source })
    }

    fn invalid(&self, part: &'static str) -> HostsError {
        HostsError::Invalid { path: self.path.clone(), part }
    }
}

/// A host without capabilities has all.
fn can(host: &Item, capability: &str) -> bool {
    let listed = texts(host.get("capabilities").and_then(Item::as_value));
    listed.is_empty() || listed.iter().any(|one| one.eq_ignore_ascii_case(capability))
}

/// A text, or those of a list, unless they are empty.
fn texts(value: Option<&Value>) -> Vec<&str> {
    let values = match value {
        Some(Value::Array(list)) => Vec::from_iter(list),
        single => Vec::from_iter(single),
    };
    values.into_iter().filter_map(Value::as_str).filter(|text| !text.is_empty()).collect()
}
