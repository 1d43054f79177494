//! Applies the table to the values, and translates the sections whose keys depend on each other.

use std::net::{IpAddr, ToSocketAddrs as _};
use std::path::PathBuf;
use std::time::Duration;

use dockless_registry::LayerUrls;
use dockless_runtime::Disk;
use dockless_upstream::UpstreamAddress;
use toml::{Table, Value};

use super::table::{self, KEYS, Rule};
use super::values::{Values, switch};
use super::{Distribution, aws_credentials};
use crate::bucket::Driver;
use crate::environment::is_set;
use crate::{ConfigError, insert};

/// The root directory if none is configured.
const DIRECTORY: &str = "/var/lib/registry";

/// The sections of `storage` that are no drivers.
const NO_DRIVERS: [&str; 5] = ["cache", "delete", "maintenance", "redirect", "tag"];

/// Alibaba's OSS and Tencent's COS.
const NO_BUCKET_IN_PATH: [&str; 2] = [".aliyuncs.com", ".myqcloud.com"];

/// The keys of Dockless for a configuration of distribution.
pub(crate) struct Translation<'a> {
    disk: &'a dyn Disk,
    values: &'a Values,
    /// The keys that the user has given Dockless itself. They win.
    own: &'a Table,
    environment: &'a [(String, String)],
    pub(crate) keys: Table,
    pub(crate) rest: Distribution,
}

impl<'a> Translation<'a> {
    /// # Errors
    /// A value is invalid, or asks for a protection that a node does not have.
    pub(crate) fn of(
        disk: &'a dyn Disk,
        values: &'a Values,
        own: &'a Table,
        environment: &'a [(String, String)],
    ) -> Result<Self, ConfigError> {
        let mut this =
            Self { disk, values, own, environment, keys: Table::new(), rest: Distribution::default() };
        this.check_keys()?;
        this.copy_keys()?;
        this.address()?;
        this.debug_port()?;
        this.url()?;
        this.logins()?;
        this.proxy()?;
        this.storage()?;
        this.validation()?;
        this.notifications()?;
        this.log()?;
        Ok(this)
    }

    /// The root directory. With a bucket, it is still where a volume is expected.
    pub(crate) fn root(&self) -> PathBuf {
        self.rest.directory.clone().unwrap_or_else(|| DIRECTORY.into())
    }

    /// Whether the configuration names the root directory.
    pub(crate) fn names_directory(&self) -> bool {
        !self.values.list("storage.filesystem.rootdirectory").is_empty()
    }

    /// Whether the configuration names the address to listen on.
    pub(crate) fn names_address(&self) -> bool {
        !self.values.list("http.addr").is_empty()
    }

    /// Sets the keys whose defaults differ from what distribution does.
    pub(crate) fn adopt_defaults(&mut self) {
        let platforms = self.values.list("validation.manifests.indexes.platforms");
        self.set("manifests.require_blobs", platforms.iter().all(|which| which.eq_ignore_ascii_case("all")));
    }

    /// Sets a key, unless the user has set it or its file.
    pub(crate) fn set(&mut self, key: &str, value: impl Into<Value>) {
        if !is_set(self.own, key) && !is_set(self.own, &format!("{key}_file")) {
            insert(&mut self.keys, key, value.into());
            self.rest.keys.push(key.to_owned());
        }
    }

    fn warn(&mut self, origin: &str, why: &str) {
        let warning = format!("{origin} has no effect: {why}");
        if !self.rest.warnings.contains(&warning) {
            self.rest.warnings.push(warning);
        }
    }

    /// Refuses or names what is not translated.
    fn check_keys(&mut self) -> Result<(), ConfigError> {
        for (path, value) in &self.values.all {
            let (Some(text), origin) = (&value.text, &value.origin) else { continue };
            match table::row(path) {
                _ if table::is_section(path) => {
                    return Err(ConfigError::Contradiction(format!(
                        "{origin} must be a section with keys, in YAML"
                    )));
                }
                // What is turned off needs no equivalent.
                Some((_, Rule::Refused(..))) if switch(text) == Some(false) => {}
                Some((_, Rule::Refused(except, why))) if !except.contains(&text.as_str()) => {
                    return Err(ConfigError::Contradiction(format!(
                        "{origin} has no equivalent, and the registry would be less protected without it: {why}"
                    )));
                }
                Some((_, Rule::Ignored(why))) => self.warn(origin, why),
                Some(_) => {}
                None => self.warn(origin, "distribution has no such key"),
            }
        }
        Ok(())
    }

    fn copy_keys(&mut self) -> Result<(), ConfigError> {
        let values = self.values;
        for (path, rule) in KEYS {
            let (key, value) = match *rule {
                Rule::Text(key) => (key, values.text(path)?.map(Value::from)),
                Rule::Switch(key) => (key, values.switch(path)?.map(Value::from)),
                Rule::Opposite(key) => (key, values.switch(path)?.map(|is_on| Value::from(!is_on))),
                Rule::Time(key) => {
                    (key, self.time(path)?.map(|time| format!("{}ms", time.as_millis()).into()))
                }
                _ => continue,
            };
            value.into_iter().for_each(|value| self.set(key, value));
        }
        Ok(())
    }

    /// A length of time as Go writes it, such as `1h30m`; a bare number counts nanoseconds. Zero means the default.
    fn time(&self, path: &str) -> Result<Option<Duration>, ConfigError> {
        let Some(text) = self.values.text(path)? else { return Ok(None) };
        let time = text.parse().map(jiff::SignedDuration::from_nanos).or_else(|_| text.parse());
        let time =
            time.map_err(|_| self.values.invalid(path, "is not a length of time such as `90s` or `168h`"))?;
        Ok((time.as_millis() > 0).then(|| time.unsigned_abs()))
    }

    fn variable(&self, name: &str) -> Option<&'a str> {
        let found = self.environment.iter().find(|(variable, text)| variable == name && !text.is_empty());
        found.map(|(_, text)| text.as_str())
    }

    fn address(&mut self) -> Result<(), ConfigError> {
        let values = self.values;
        let domains = values.list("http.tls.letsencrypt.hosts");
        if !domains.is_empty() {
            self.set("tls.domains", domains);
        } else if !values.list("http.tls.letsencrypt.cachefile").is_empty()
            && !is_set(self.own, "tls.domains")
        {
            return Err(values.invalid("http.tls.letsencrypt", "needs the names of the registry in `hosts`"));
        }
        let Some(address) = values.text("http.addr")? else { return Ok(()) };
        let listen = match values.text("http.net")? {
            Some("unix") => vec![format!("unix:{address}")],
            _ => self.tcp_addresses("http.addr", address)?,
        };
        self.set("listen", listen);
        Ok(())
    }

    /// The addresses to listen on for the value of the key `path`.
    fn tcp_addresses(&self, path: &str, address: &str) -> Result<Vec<String>, ConfigError> {
        // Go listens on both kinds of address for each of these.
        if let Some(("" | "0.0.0.0" | "[::]", port)) = address.rsplit_once(':')
            && port.parse::<u16>().is_ok()
        {
            return Ok(vec![format!("0.0.0.0:{port}"), format!("[::]:{port}")]);
        }
        let found = address.to_socket_addrs().ok().and_then(|all| all.min_by_key(|one| one.is_ipv6()));
        let why = "is not an address of this machine with a port, such as `:5000`";
        Ok(vec![found.ok_or_else(|| self.values.invalid(path, why))?.to_string()])
    }

    fn debug_port(&mut self) -> Result<(), ConfigError> {
        let values = self.values;
        let Some(address) = values.text("http.debug.addr")? else { return Ok(()) };
        if !values.names("http.debug.tls").is_empty() {
            return Ok(());
        }
        match self.tcp_addresses("http.debug.addr", address) {
            Ok(addresses) => self.rest.debug_listen = addresses,
            Err(_) => {
                self.warn(&values.origin("http.debug.addr"), "it is no address with a port, such as `:5001`")
            }
        }
        if values.switch("http.debug.prometheus.enabled")? == Some(true) {
            let path = values.text("http.debug.prometheus.path")?.unwrap_or("/metrics");
            self.rest.debug_metrics_path = Some(path.to_owned());
        }
        Ok(())
    }

    fn url(&mut self) -> Result<(), ConfigError> {
        let values = self.values;
        let prefix =
            values.text("http.prefix")?.map(|path| path.trim_matches('/')).filter(|path| !path.is_empty());
        self.rest.prefix = prefix.map(|path| format!("/{path}"));
        match values.text("http.host")?.map(|url| url.trim_end_matches('/')) {
            Some(url) if !url.contains("://") => self.warn(&values.origin("http.host"), "it has no scheme"),
            Some(url) if url.matches('/').count() > 2 => self.set("http.public_url", url),
            Some(url) => self
                .set("http.public_url", format!("{url}{}", self.rest.prefix.as_deref().unwrap_or_default())),
            None => {}
        }
        let path = "http.headers.access-control-allow-origin";
        let (any, origins): (Vec<_>, Vec<_>) =
            values.list(path).into_iter().partition(|origin| !origin.contains("://"));
        if !any.is_empty() {
            self.warn(
                &values.origin(path),
                "name the origin of the page, so that no other site can use the registry",
            );
        }
        if !origins.is_empty() {
            self.set("http.allowed_origins", origins.iter().map(|url| without_path(url)).collect::<Vec<_>>());
        }
        Ok(())
    }

    fn logins(&mut self) -> Result<(), ConfigError> {
        let values = self.values;
        let needed = |path: &str| {
            let section = path.rsplit_once('.').unwrap_or_default().0;
            values.text(path)?.ok_or_else(|| values.invalid(section, &format!("needs `{path}` too")))
        };
        match values.names("auth").into_iter().filter(|kind| *kind != "none").collect::<Vec<_>>()[..] {
            [] => return Ok(()),
            ["htpasswd"] => {
                let file = needed("auth.htpasswd.path")?;
                self.set("access.htpasswd", file);
                self.rest.password_file = is_set(&self.keys, "access.htpasswd").then(|| file.into());
                self.rest.basic_realm =
                    Some(values.text("auth.htpasswd.realm")?.unwrap_or("registry").to_owned());
            }
            ["token"] => {
                ["auth.token.realm", "auth.token.service", "auth.token.issuer"]
                    .into_iter()
                    .try_for_each(|path| needed(path).map(drop))?;
                let keys = match (values.text("auth.token.jwks")?, needed("auth.token.rootcertbundle")) {
                    (Some(set), Err(_)) => set,
                    (None, bundle) => bundle?,
                    (Some(_), Ok(bundle)) => {
                        self.warn(
                            &values.origin("auth.token.jwks"),
                            "only the keys of `rootcertbundle` are used",
                        );
                        bundle
                    }
                };
                self.set("access.token.public_key", keys);
                let algorithms = values.list("auth.token.signingalgorithms");
                if !algorithms.is_empty() && !algorithms.iter().any(|name| name == "ES256" || name == "RS256")
                {
                    return Err(values.invalid(
                        "auth.token.signingalgorithms",
                        "allows neither ES256 nor RS256, which are all that a node verifies",
                    ));
                }
            }
            _ => return Err(values.invalid("auth", "must choose one kind of login: `htpasswd` or `token`")),
        }
        if !["tls.certificate", "tls.domains"]
            .iter()
            .any(|key| is_set(&self.keys, key) || is_set(self.own, key))
        {
            self.set("http.plain_http", true);
        }
        Ok(())
    }

    fn proxy(&mut self) -> Result<(), ConfigError> {
        let values = self.values;
        let Some(url) = values.text("proxy.remoteurl")? else { return Ok(()) };
        // distribution has the API below the path.
        let url = format!("{}/v2", url.trim_end_matches('/').trim_end_matches("/v2"));
        let address = url.parse::<UpstreamAddress>().or_else(|_| format!("upstream={url}").parse());
        let address =
            address.map_err(|error| values.invalid("proxy.remoteurl", &format!("is invalid: {error}")))?;
        let mut upstream = Table::from_iter([("address".to_owned(), address.to_string().into())]);
        if let Some(username) = values.text("proxy.username")? {
            upstream.insert("username".to_owned(), username.into());
            upstream.insert("password".to_owned(), values.text("proxy.password")?.unwrap_or_default().into());
            upstream.insert("token_server".to_owned(), hosts_of_its_domain(&address).into());
        }
        self.set("upstream", vec![upstream]);
        self.rest.cache_of = Some(address.name().to_owned());
        self.rest.cache_ttl = self.time("proxy.ttl")?;
        Ok(())
    }

    fn storage(&mut self) -> Result<(), ConfigError> {
        let values = self.values;
        self.rest.refuses_deletes = values.switch("storage.delete.enabled")? != Some(true);
        let drivers: Vec<_> =
            values.names("storage").into_iter().filter(|name| !NO_DRIVERS.contains(name)).collect();
        let (driver, name) = match drivers[..] {
            [] | ["filesystem" | "inmemory"] => {
                let root = values.text("storage.filesystem.rootdirectory")?.unwrap_or(DIRECTORY);
                self.rest.directory = std::path::absolute(root).ok();
                return Ok(());
            }
            ["s3"] => self.s3().map(|()| (Driver::S3, "s3"))?,
            ["azure"] => {
                let parts =
                    values.text("storage.azure.accountname")?.zip(values.text("storage.azure.realm")?);
                if let Some((account, realm)) =
                    parts.filter(|_| !is_set(&self.keys, "storage.azure.endpoint"))
                {
                    self.set("storage.azure.endpoint", format!("https://{account}.blob.{realm}"));
                }
                (Driver::Azure, "azure")
            }
            ["gcs"] => {
                let file =
                    values.text("storage.gcs.keyfile")?.or(self.variable("GOOGLE_APPLICATION_CREDENTIALS"));
                file.into_iter().for_each(|file| self.set("storage.google.key_file", file));
                (Driver::Google, "google")
            }
            _ => {
                return Err(ConfigError::Contradiction(format!(
                    "distribution's `storage` has `{}`; it needs exactly one of `filesystem`, `s3`, `azure` and `gcs`",
                    drivers.join("` and `")
                )));
            }
        };
        let root = values
            .text(&format!("storage.{}.rootdirectory", drivers[0]))?
            .unwrap_or_default()
            .trim_matches('/');
        let root = if root.is_empty() { String::new() } else { format!("{root}/") };
        self.set("storage.driver", name);
        self.set(&format!("storage.{name}.prefix"), format!("{root}dockless"));
        self.rest.bucket = Some((driver, root));
        Ok(())
    }

    fn s3(&mut self) -> Result<(), ConfigError> {
        let values = self.values;
        let scheme = if values.switch("storage.s3.secure")? == Some(false) { "http" } else { "https" };
        let region = values.text("storage.s3.region")?.unwrap_or("us-east-1");
        let endpoint = match values.text("storage.s3.regionendpoint")? {
            Some(url) => {
                let (scheme, host) = url.split_once("://").unwrap_or((scheme, url));
                let bucket = if self.has_bucket_in_host(host)? { "{bucket}." } else { "" };
                format!("{scheme}://{bucket}{host}")
            }
            None if region.starts_with("cn-") => format!("https://s3.{region}.amazonaws.com.cn"),
            None => format!("https://s3.{region}.amazonaws.com"),
        };
        self.set("storage.s3.endpoint", endpoint);
        if let Some(key) = values.text("storage.s3.keyid")?
            && values.switch("storage.s3.encrypt")? == Some(true)
        {
            self.set("storage.s3.kms_key_id", key);
        }
        let has_own_login = ["access_key_id", "access_key_id_file", "role_arn"]
            .map(|key| is_set(self.own, &format!("storage.s3.{key}")));
        let variables: &[_] = match values.text("storage.s3.accesskey")? {
            Some(id) => {
                self.set("storage.s3.access_key_id", id);
                &[]
            }
            None if has_own_login.contains(&true) => &[],
            None if self.variable("AWS_ACCESS_KEY_ID").is_some() => {
                &["access_key_id", "secret_access_key", "session_token"]
            }
            None if self.variable("AWS_ROLE_ARN").is_some() => &["role_arn", "web_identity_token_file"],
            None => {
                match aws_credentials::read(self.disk, &|name| self.variable(name))? {
                    Some(keys) => {
                        keys.into_iter().for_each(|(key, text)| self.set(&format!("storage.s3.{key}"), text))
                    }
                    None => self.set("storage.s3.machine_role", true),
                }
                &[]
            }
        };
        for key in variables {
            let text = self.variable(&format!("AWS_{}", key.to_uppercase()));
            text.into_iter().for_each(|text| self.set(&format!("storage.s3.{key}"), text));
        }
        Ok(())
    }

    /// Without `forcepathstyle`, version 2 names the bucket in the path and version 3 in the host. The path is taken,
    /// unless the service is known to refuse it.
    fn has_bucket_in_host(&self, endpoint: &str) -> Result<bool, ConfigError> {
        let host = endpoint.split([':', '/']).next().unwrap_or_default();
        if host.starts_with('[') || host.parse::<IpAddr>().is_ok() {
            return Ok(false);
        }
        Ok(match self.values.switch("storage.s3.forcepathstyle")? {
            Some(is_in_path) => !is_in_path,
            None => NO_BUCKET_IN_PATH.iter().any(|domain| host.ends_with(domain)),
        })
    }

    fn validation(&mut self) -> Result<(), ConfigError> {
        let values = self.values;
        let is_on = values.switch("validation.enabled")? == Some(true)
            || values.switch("validation.disabled")? != Some(true);
        if is_on {
            let [allowed, denied] =
                ["allow", "deny"].map(|list| values.list(&format!("validation.manifests.urls.{list}")));
            self.rest.layer_urls = LayerUrls::new(&allowed, &denied).map_err(|why| {
                values.invalid("validation.manifests.urls", &format!("has an invalid expression: {why}"))
            })?;
        }
        Ok(())
    }

    fn notifications(&mut self) -> Result<(), ConfigError> {
        let (values, mut webhooks) = (self.values, Vec::new());
        for position in values.names("notifications.endpoints") {
            let endpoint = format!("notifications.endpoints.{position}");
            if values.switch(&format!("{endpoint}.disabled"))? == Some(true) {
                continue;
            }
            let url = values
                .text(&format!("{endpoint}.url"))?
                .ok_or_else(|| values.invalid(&endpoint, "needs a `url`"))?;
            let mut webhook = Table::from_iter([("url".to_owned(), url.into())]);
            let authorization = values.list(&format!("{endpoint}.headers.authorization")).into_iter().next();
            webhook.extend(authorization.map(|text| ("authorization".to_owned(), text.into())));
            webhooks.push(webhook);
        }
        if !webhooks.is_empty() {
            self.set("webhook", webhooks);
        }
        Ok(())
    }

    fn log(&mut self) -> Result<(), ConfigError> {
        let values = self.values;
        let path = if values.text("log.level")?.is_some() { "log.level" } else { "loglevel" };
        match values.text(path)?.map(str::to_lowercase) {
            Some(level) if ["error", "warn", "info", "debug"].contains(&level.as_str()) => {
                self.set("log.level", level)
            }
            Some(_) => return Err(values.invalid(path, "must be `error`, `warn`, `info` or `debug`")),
            None => {}
        }
        if values.text("log.formatter")?.is_some_and(|format| format != "text") {
            self.set("log.format", "json");
        }
        Ok(())
    }
}

/// The hosts that may get the password for a registry. GitLab's tokens come from another name or port of its domain.
fn hosts_of_its_domain(address: &UpstreamAddress) -> String {
    let host = address.host();
    let name =
        host.rsplit_once(':').filter(|(_, port)| !port.ends_with(']')).map_or(&*host, |(name, _)| name);
    if name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok() {
        return name.to_owned();
    }
    match name.split_once('.') {
        Some((_, parent)) if parent.contains('.') => format!("*.{parent}"),
        _ => format!("*.{name}"),
    }
}

/// The origin of a page's address.
fn without_path(url: &str) -> &str {
    url.match_indices('/').nth(2).map_or(url, |(slash, _)| &url[..slash])
}
