//! Converts the configuration into the settings of each crate.

use std::path::{Path, PathBuf};
use std::time::Duration;

use dockless_api::OpenTo;
use dockless_engines::{EngineSettings, Share};
use dockless_oci::hex;
use dockless_registry::access::{GroupRules, KEY_BYTES};
use dockless_registry::{Action, ImmutableTags, ScanScope};
use dockless_runtime::disk::Disk;

use super::ConfigError;
use super::engine::Address;
use super::retention::Retention;
use super::settings::{GrantedAction, Settings};
use super::units::Size;

/// The error for an invalid token key, from the setting or its file. It does not quote the key.
const TOKEN_KEY_MALFORMED: &str =
    "the key for tokens is not 64 hexadecimal digits; `openssl rand -hex 32` makes one";

impl Settings {
    /// The settings of the store of blobs.
    pub fn store(&self) -> dockless_store::Settings {
        dockless_store::Settings {
            upload_bytes_max: self.uploads.bytes_max.0,
            uploads_max: self.uploads.open_max,
        }
    }

    /// The disk space that must stay free.
    pub fn reserve(&self) -> Size {
        self.storage.reserve.unwrap_or(self.limits.disk_free_min)
    }

    /// The same on a disk of this size, of which the default takes at most a quarter.
    pub fn reserve_of(&self, disk_bytes: u64) -> Size {
        let is_default = self.storage.reserve.is_none() && self.reserve() == Self::default().reserve();
        if is_default { Size(self.reserve().0.min(disk_bytes / 4)) } else { self.reserve() }
    }

    /// The settings of the ledger.
    pub fn ledger(&self) -> dockless_meta::Settings {
        dockless_meta::Settings {
            cache_bytes: in_memory(self.limits.ledger_cache_bytes_max),
            ..dockless_meta::Settings::default()
        }
    }

    /// The settings of the registry whose data is in `data`, without the trust policy, which needs files.
    pub fn registry(&self, data: &Path) -> dockless_registry::Settings {
        let storage = dockless_registry::StorageSettings {
            read_only: self.read_only,
            immutable_tags: self
                .tags
                .immutable
                .iter()
                .chain(&self.organisation.immutable)
                .flat_map(immutable_of)
                .collect(),
            upload_expires_after: self.uploads.expire_after.0,
            uploads_max: self.uploads.open_max,
            gc_grace: self.gc.grace.0,
            gc_untagged_after: self.gc.untagged_after.map(|time| time.0.unwrap_or(Duration::MAX)),
            scrub_every: self.storage.scrub_every.0,
            pack_after: self.storage.pack_after.0,
            quotas: self.storage.quotas.iter().map(quota_of).collect(),
            index: self.index.parts(),
            retention: self.gc.retention.iter().flat_map(Retention::parts).collect(),
            owners_retention: self.organisation.retention.iter().flat_map(Retention::parts).collect(),
            cache_bytes_max: in_memory(self.limits.cache_bytes_max),
            data_directory: Some(data.to_owned()),
            ..Default::default()
        };
        dockless_registry::Settings {
            storage,
            require_blobs: self.manifests.require_blobs,
            manifest_bytes_max: in_memory(self.manifests.bytes_max),
            layer_urls: self.distribution.layer_urls.clone(),
            decryption: Vec::new(),
            signature_api: self.trust.signature_api,
            policy: Vec::new(),
            scans: self
                .scan
                .iter()
                .flat_map(|scan| scan.by_pattern())
                .map(|scan| ScanScope { name: scan.name, repositories: scan.repositories })
                .collect(),
        }
    }

    /// The settings of each engine; `spool` is a directory for it, by its address.
    pub fn engines(&self, spool: impl Fn(&str) -> PathBuf) -> Vec<EngineSettings> {
        let share = match self.engine.share.as_deref() {
            None => Share::WithinMachine,
            Some([]) => Share::None,
            Some(patterns) if patterns.iter().any(|pattern| pattern.as_str() == "**") => Share::All,
            Some(patterns) => Share::Patterns(patterns.to_vec()),
        };
        let of = |address: &Address| EngineSettings {
            address: address.0.clone(),
            share: share.clone(),
            spool: spool(&address.to_string()),
            spool_bytes_max: self.engine.spool_bytes_max.0,
        };
        self.engine.addresses.iter().map(of).collect()
    }

    /// The settings of access.
    pub fn access(&self) -> dockless_registry::access::Settings {
        let defaults = dockless_registry::access::Settings::default();
        dockless_registry::access::Settings {
            token_lifetime: self.access.token_lifetime.0,
            refresh_lifetime: self.access.refresh_lifetime.map(|lifetime| lifetime.0),
            accounts: self.access.accounts,
            administrators: self.access.administrators.clone(),
            create_users: self.openid.create_users,
            issuer: self.openid.issuer.clone(),
            former_issuers: self.openid.former_issuers.clone(),
            groups: GroupRules {
                allowed: self.openid.allowed_groups.clone(),
                administrators: self.openid.administrator_groups.clone(),
                valid_for: self.openid.groups_valid_for.0,
            },
            upstreams: self.upstream.iter().map(|upstream| upstream.address.0.name().to_owned()).collect(),
            service: self.access.token.audience.clone().unwrap_or(defaults.service),
            ..dockless_registry::access::Settings::default()
        }
    }

    /// The rules of access.
    pub fn rules(&self) -> Vec<dockless_registry::Rule> {
        let rule = |rule: &super::settings::Rule| dockless_registry::Rule {
            users: rule.users.clone(),
            repositories: rule.repositories.clone(),
            actions: rule.actions.iter().map(|action| action_of(*action)).collect(),
        };
        self.access.rules.iter().map(rule).collect()
    }

    /// The settings of the HTTP server.
    pub fn http(&self) -> dockless_api::Settings {
        // Invalid ones are reported with the certificate, under their own key.
        let tls_names = self.tls.names.iter().filter(|name| dockless_tls::is_dns_name(name));
        dockless_api::Settings {
            allowed_origins: self.http.allowed_origins.clone(),
            allowed_hosts: self.http.allowed_hosts.iter().chain(tls_names).cloned().collect(),
            // An agent does not know whether its cluster needs logins.
            anonymous_writes: self.agent.is_on(),
            public_url: self.http.public_url.clone(),
            trusted_proxies: self.http.trusted_proxies.clone(),
            header_timeout: self.http.header_timeout.0,
            keep_alive_timeout: self.http.keep_alive_timeout.0,
            idle_timeout: self.http.idle_timeout.0,
            drain_timeout: self.http.drain_timeout.0,
            connections_max: self.limits.connections_max,
            via: None,
            protocols: self.protocols.into(),
            open_to: self.open_to(),
            // A container cannot tell its own machine from others.
            plain_without_logins: self.is_plain_without_logins(),
            barred: self.distribution.barred(),
            prefix: self.distribution.prefix.clone(),
            basic_realm: self.distribution.basic_realm.clone(),
            title_case_headers: self.replaces_distribution(),
            debug_metrics_path: self.distribution.debug_metrics_path.clone(),
        }
    }

    /// Whether all ports answer plain HTTP while the node has no logins, as those of distribution do.
    pub fn is_plain_without_logins(&self) -> bool {
        self.is_in_image || self.distribution.is_replaced
    }

    /// Whom the node serves while it has no logins.
    pub fn open_to(&self) -> OpenTo {
        let is_open_at_public_name = self.access.open && !self.tls.domains.is_empty();
        if self.access.trusted_network || is_open_at_public_name {
            OpenTo::Network
        } else if self.distribution.is_replaced {
            OpenTo::ClientsOfDistribution
        } else {
            OpenTo::Machine
        }
    }

    /// The key that signs tokens, when one was given.
    ///
    /// # Errors
    /// The file cannot be read, or what was given is not 64 hexadecimal digits; it is not repeated in the error.
    pub fn token_key(&self, disk: &dyn Disk) -> Result<Option<[u8; KEY_BYTES]>, ConfigError> {
        let text = match (&self.access.token_key, &self.access.token_key_file) {
            (Some(secret), _) => secret.reveal().to_owned(),
            (None, Some(path)) => super::secret::read_text(disk, path)?,
            (None, None) => return Ok(None),
        };
        let malformed = || ConfigError::Contradiction(TOKEN_KEY_MALFORMED.to_owned());
        let key = hex::decode(&text.trim().to_ascii_lowercase()).and_then(|key| key.try_into().ok());
        key.map(Some).ok_or_else(malformed)
    }
}

/// A size as a count of bytes in memory.
fn in_memory(size: Size) -> usize {
    usize::try_from(size.0).unwrap_or(usize::MAX)
}

/// Converts a quota into the registry's type.
fn quota_of(quota: &super::settings::Quota) -> dockless_registry::Quota {
    let super::settings::Quota { repositories, bytes, each, name: _ } = quota;
    dockless_registry::Quota {
        repositories: repositories.iter().cloned().collect(),
        bytes: bytes.0,
        each: *each,
    }
}

/// Converts a rule into those of the registry: one for each pair of patterns.
fn immutable_of(rule: &super::settings::ImmutableTags) -> impl Iterator<Item = ImmutableTags> {
    rule.repositories.iter().flat_map(|repositories| {
        rule.tags.iter().map(|tags| ImmutableTags { repositories: repositories.clone(), tags: tags.clone() })
    })
}

/// Converts an action into the registry's type.
fn action_of(action: GrantedAction) -> Action {
    match action {
        GrantedAction::Pull => Action::Pull,
        GrantedAction::Push => Action::Push,
        GrantedAction::Delete => Action::Delete,
        GrantedAction::Catalog => Action::Catalog,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dockless_runtime::disk::{self, RealDisk};

    /// Settings from TOML.
    fn settings(text: &str) -> Settings {
        toml::from_str(text).unwrap()
    }

    #[test]
    fn without_settings_every_part_has_its_own_defaults() {
        let settings = Settings::default();
        assert_eq!(settings.store(), dockless_store::Settings::default());
        assert_eq!(settings.ledger(), dockless_meta::Settings::default());
        assert_eq!(settings.access(), dockless_registry::access::Settings::default());
        assert_eq!(settings.http(), dockless_api::Settings::default());
        let registry = settings.registry(Path::new("/d"));
        let expected =
            dockless_registry::StorageSettings { data_directory: Some("/d".into()), ..Default::default() }
                .into();
        assert_eq!(registry, expected);
    }

    #[test]
    fn the_reserve_can_be_set_under_its_older_name() {
        assert_eq!(settings("limits.disk_free_min = '5MiB'").reserve().0, 5 << 20);
    }

    #[test]
    fn the_token_key_is_read_from_its_digits_or_its_file() {
        let digits = "0123456789abcdefABCDEF9876543210".repeat(2);
        let inline =
            settings(&format!("access.token_key = '{digits}'")).token_key(&RealDisk).unwrap().unwrap();
        assert_eq!(inline[..2], [0x01, 0x23]);
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("key");
        disk::write_file_durable(&RealDisk, &path, format!("{digits}\n").as_bytes(), true).unwrap();
        let from_file = settings(&format!("access.token_key_file = '{}'", path.display()));
        assert_eq!(from_file.token_key(&RealDisk).unwrap(), Some(inline));
        assert_eq!(Settings::default().token_key(&RealDisk).unwrap(), None);
    }

    #[test]
    fn a_malformed_token_key_is_refused_and_not_repeated() {
        for bad in ["hunter2", &"g".repeat(64), &"a".repeat(63), &"é".repeat(32)] {
            let error = settings(&format!("access.token_key = '{bad}'")).token_key(&RealDisk).unwrap_err();
            assert!(!error.to_string().contains(bad), "{error}");
        }
    }

    #[test]
    fn rules_and_patterns_reach_the_registry() {
        let settings = settings(
            "[[access.rules]]\nusers = ['*']\nrepositories = ['a/**']\nactions = ['pull', 'catalog']\n\
             [[tags.immutable]]\nrepositories = '**'\ntags = 'v*'",
        );
        assert_eq!(settings.rules()[0].actions, [Action::Pull, Action::Catalog]);
        assert_eq!(settings.registry(Path::new("/d")).storage.immutable_tags[0].tags.as_str(), "v*");
    }
}
