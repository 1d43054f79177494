//! What becomes of each key of distribution, and the page of the manual that says so.

use std::fmt::Write as _;

/// What becomes of a key, and of those below it that have no row of their own.
#[derive(Clone, Copy)]
pub(super) enum Rule {
    /// Its text is the value of this key of Dockless.
    Text(&'static str),
    /// The same for `true` or `false`.
    Switch(&'static str),
    /// The same for the opposite.
    Opposite(&'static str),
    /// The same for a length of time.
    Time(&'static str),
    /// `sections.rs` translates it together with other keys, as this says.
    Section(&'static str),
    /// A node does what it is for anyway, as this says.
    Needless(&'static str),
    /// It has no effect, and a warning says this.
    Ignored(&'static str),
    /// It protects something, so the node does not start unless the key is `false` or has one of these values.
    Refused(&'static [&'static str], &'static str),
}

use Rule::{Ignored, Needless, Opposite, Refused, Section, Switch, Text, Time};

const NO_TUNING: Rule = Ignored("the node chooses this by itself");
const NO_CHECKS: Rule = Ignored("`/readyz` reports the node's own checks");
const OWN_CORS: Rule = Needless("allowed origins get these headers");
const OWN_PREFIX: Rule =
    Section("where the old images are; the node's own objects go into `dockless/` below it");
const ALL_EVENTS: Rule = Ignored("all pushes and deletions of tags and manifests are sent, and nothing else");
const RETRIED: Rule = Ignored("a request may take 30 s, and is retried until it is accepted");
const NO_VERIFY: Rule =
    Ignored("certificates are always verified; name the authority in `ca` of the bucket's section");
const AZURE_KEY: &str = "log in with `accountkey`, or with `storage.azure.sas_token` of Dockless";

/// The keys of versions 2 and 3. Positions in lists are left out.
pub(super) const KEYS: &[(&str, Rule)] = &[
    ("http.addr", Section("`listen`; `:5000` means all addresses of IPv4 and IPv6")),
    ("http.net", Section("with `unix`, `http.addr` is the path of a socket")),
    ("http.host", Section("`http.public_url`")),
    ("http.prefix", Section("everything is also answered below this path")),
    ("http.draintimeout", Time("http.drain_timeout")),
    ("http.secret", Needless("the state of an upload stays on the node")),
    ("http.relativeurls", Needless("`Location` is always relative")),
    ("http.h2c", Needless("HTTP/2 also works without TLS")),
    ("http.http2", Ignored("clients choose between HTTP/1.1 and HTTP/2")),
    ("http.debug.addr", Section("a port with `/debug/health`; a swarm or cluster gets 5001 first")),
    ("http.debug.prometheus.enabled", Section("that port has the metrics, under the names of Dockless")),
    ("http.debug.prometheus.path", Section("their path there")),
    (
        "http.debug.tls",
        Ignored("the debug port stays closed; the registry's own has `/healthz` and `/metrics`"),
    ),
    ("http.headers", Ignored("the node adds no headers to its responses; a proxy can")),
    ("http.headers.x-content-type-options", Needless("each response has `nosniff`")),
    ("http.headers.access-control-allow-origin", Section("`http.allowed_origins`, except for `*`")),
    ("http.headers.access-control-allow-credentials", OWN_CORS),
    ("http.headers.access-control-allow-headers", OWN_CORS),
    ("http.headers.access-control-allow-methods", OWN_CORS),
    ("http.headers.access-control-expose-headers", OWN_CORS),
    ("http.headers.access-control-max-age", OWN_CORS),
    ("http.tls.certificate", Text("tls.certificate")),
    ("http.tls.key", Text("tls.key")),
    (
        "http.tls.clientcas",
        Refused(&[], "the node asks clients for no certificates; let a proxy check them, or use logins"),
    ),
    ("http.tls.clientauth", Ignored("it applies only with `http.tls.clientcas`")),
    (
        "http.tls.minimumtls",
        Refused(&["tls1.0", "tls1.1", "tls1.2"], "the node speaks TLS 1.2 and 1.3; let a proxy demand more"),
    ),
    (
        "http.tls.ciphersuites",
        Ignored("the node offers only suites with forward secrecy and authenticated encryption"),
    ),
    ("http.tls.letsencrypt.hosts", Section("`tls.domains`, which needs logins")),
    ("http.tls.letsencrypt.email", Text("tls.acme_contact")),
    ("http.tls.letsencrypt.directoryurl", Text("tls.acme_directory")),
    ("http.tls.letsencrypt.cachefile", Needless("certificates are kept with the data")),
    ("auth.htpasswd.path", Section("`access.htpasswd`; a missing file is created without users")),
    ("auth.htpasswd.realm", Section("the realm of the challenge")),
    ("auth.token.realm", Text("access.token.realm")),
    ("auth.token.service", Text("access.token.audience")),
    ("auth.token.issuer", Text("access.token.issuer")),
    (
        "auth.token.rootcertbundle",
        Section("`access.token.public_key`; it must have the certificate of the signing key itself"),
    ),
    ("auth.token.jwks", Section("`access.token.public_key`, if there is no `rootcertbundle`")),
    (
        "auth.token.signingalgorithms",
        Section("must have `ES256` or `RS256`, which are the only ones accepted"),
    ),
    ("auth.token.autoredirect", Ignored("clients are always sent to `auth.token.realm`")),
    ("auth.token.autoredirectpath", Ignored("clients are always sent to `auth.token.realm`")),
    ("proxy.remoteurl", Section("an `upstream` that answers for all names; clients cannot push or delete")),
    ("proxy.username", Section("`username` of that upstream")),
    ("proxy.password", Section("`password` of that upstream; token servers in its domain get it too")),
    ("proxy.exec", Ignored("name a credential helper in `auth_file` of an `upstream` instead")),
    (
        "proxy.ttl",
        Section(
            "images that nobody has pulled for so long are evicted; without it, only when the disk is needed",
        ),
    ),
    ("proxy.cachewritetimeout", NO_TUNING),
    (
        "storage.delete.enabled",
        Section("unless it is `true`, deletions by clients get 405; on by default if there is no file"),
    ),
    ("storage.maintenance.readonly.enabled", Switch("read_only")),
    ("storage.maintenance.uploadpurging", Ignored("abandoned uploads are always deleted")),
    ("storage.maintenance.uploadpurging.age", Time("uploads.expire_after")),
    ("storage.filesystem.rootdirectory", Section("where the old images are; `data` is `dockless/` in it")),
    ("storage.filesystem.maxthreads", NO_TUNING),
    ("storage.inmemory", Ignored("the images are kept in the data directory")),
    ("storage.cache", Needless("the node has its own cache")),
    ("storage.tag", Needless("tags are looked up in a table")),
    ("storage.redirect", Ignored("the node sends blobs itself, unless `storage.redirect` of Dockless is on")),
    ("storage.s3", NO_TUNING),
    ("storage.s3.bucket", Text("storage.s3.bucket")),
    ("storage.s3.region", Text("storage.s3.region")),
    ("storage.s3.regionendpoint", Section("`storage.s3.endpoint`; by default that of the region at Amazon")),
    ("storage.s3.secure", Section("the scheme of an endpoint that has none")),
    (
        "storage.s3.accesskey",
        Section(
            "`storage.s3.access_key_id`; else the `AWS_*` variables of a key or a web identity; else the key in `~/.aws/credentials`; else the role of the machine",
        ),
    ),
    ("storage.s3.secretkey", Text("storage.s3.secret_access_key")),
    ("storage.s3.rootdirectory", OWN_PREFIX),
    (
        "storage.s3.forcepathstyle",
        Section(
            "`false` names the bucket in the host of `regionendpoint`; by default only at Alibaba and Tencent",
        ),
    ),
    ("storage.s3.v4auth", Needless("requests always have signatures of version 4")),
    ("storage.s3.skipverify", NO_VERIFY),
    ("storage.s3.storageclass", Ignored("objects get the default class of the bucket")),
    ("storage.s3.objectacl", Ignored("objects are private, unless a policy of the bucket opens them")),
    ("storage.s3.encrypt", Switch("storage.s3.encrypt")),
    ("storage.s3.keyid", Section("`storage.s3.kms_key_id`")),
    ("storage.s3.usefipsendpoint", Refused(&[], "name that endpoint in `regionendpoint` instead")),
    ("storage.azure", NO_TUNING),
    ("storage.azure.accountname", Text("storage.azure.account_name")),
    ("storage.azure.accountkey", Text("storage.azure.account_key")),
    ("storage.azure.container", Text("storage.azure.container")),
    ("storage.azure.serviceurl", Text("storage.azure.endpoint")),
    ("storage.azure.realm", Section("the domain of `storage.azure.endpoint`")),
    ("storage.azure.rootdirectory", OWN_PREFIX),
    ("storage.azure.skipverify", NO_VERIFY),
    ("storage.azure.credentials", Refused(&["shared_key"], AZURE_KEY)),
    ("storage.azure.connectionstring", Refused(&[], AZURE_KEY)),
    ("storage.gcs", NO_TUNING),
    ("storage.gcs.bucket", Text("storage.google.bucket")),
    ("storage.gcs.keyfile", Section("`storage.google.key_file`; else `GOOGLE_APPLICATION_CREDENTIALS`")),
    ("storage.gcs.rootdirectory", OWN_PREFIX),
    ("storage.gcs.credentials", Refused(&[], "write the key into a file, and name that in `keyfile`")),
    ("notifications.endpoints.url", Section("a `webhook`")),
    ("notifications.endpoints.disabled", Section("leaves that webhook out")),
    ("notifications.endpoints.headers.authorization", Section("`authorization` of that webhook")),
    ("notifications.endpoints.headers", Ignored("only the header `Authorization` is sent")),
    ("notifications.endpoints.name", Needless("a webhook is known by its URL")),
    ("notifications.endpoints.timeout", RETRIED),
    ("notifications.endpoints.threshold", RETRIED),
    ("notifications.endpoints.backoff", RETRIED),
    ("notifications.endpoints.ignore", ALL_EVENTS),
    ("notifications.endpoints.ignoredmediatypes", ALL_EVENTS),
    ("notifications.events", Ignored("events list no references")),
    ("log.level", Section("`log.level`")),
    ("loglevel", Section("the same")),
    ("log.formatter", Section("`log.format`; `logstash` gives JSON")),
    ("log.accesslog.disabled", Opposite("log.access")),
    ("log", Ignored("messages have no further fields, and go only to standard error")),
    (
        "validation.manifests.indexes.platforms",
        Section("`manifests.require_blobs`, which is on unless this is `none` or `list`"),
    ),
    ("validation.manifests.indexes.platformlist", Ignored("no platform is required")),
    (
        "validation.manifests.urls.allow",
        Section("the addresses that foreign layers may have; without both lists, all"),
    ),
    ("validation.manifests.urls.deny", Section("those that they must not have")),
    ("validation.manifests.urls", Refused(&[], "the lists are called `allow` and `deny`")),
    ("validation.disabled", Section("turns these two lists off")),
    ("validation.enabled", Section("wins over `validation.disabled`")),
    ("validation", Ignored("manifests are always validated")),
    ("middleware.storage", Ignored("the node sends blobs itself")),
    ("middleware", Refused(&[], "the node runs no middleware")),
    ("policy", Refused(&[], "the node has no classes of repositories")),
    ("health.storagedriver", Needless("the node always watches its storage")),
    ("health", NO_CHECKS),
    ("catalog", Ignored("clients choose the size of a page")),
    ("tags", Ignored("clients choose the size of a page")),
    ("redis", Ignored("the node has its own cache")),
    ("reporting", Ignored("use `/metrics`, or `telemetry.otlp_endpoint`")),
    ("compatibility", Ignored("`protocols.docker_v1` turns schema 1 on and off")),
];

/// Whether `path` is `section`, or a key in it.
pub(super) fn is_below(path: &str, section: &str) -> bool {
    path.strip_prefix(section).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
}

fn without_positions(path: &str) -> String {
    path.split('.').filter(|part| part.parse::<usize>().is_err()).collect::<Vec<_>>().join(".")
}

/// The most specific row for a path.
pub(super) fn row(path: &str) -> Option<(&'static str, Rule)> {
    let path = without_positions(path);
    KEYS.iter().filter(|(key, _)| is_below(&path, key)).max_by_key(|(key, _)| key.len()).copied()
}

/// Whether a path has keys below it.
pub(super) fn is_section(path: &str) -> bool {
    let path = without_positions(path);
    KEYS.iter().any(|(key, _)| is_below(key, &path) && *key != path)
}

/// Whether the variable of a path is meant for distribution. Others, such as podman's `REGISTRY_AUTH_FILE` or a script's
/// `REGISTRY_HOST`, are not. A mistyped key of a kind of login or storage, or of TLS, is.
pub(super) fn is_variable(path: &str) -> bool {
    let is_mistyped = ["auth", "storage", "http.tls"].iter().any(|section| is_below(path, section));
    row(path).is_some() || is_section(path) || (is_mistyped && path.split('.').count() > 2)
}

const INTRODUCTION: &str = "\
# The configuration of distribution

<!-- Written by `dockless reference distribution`. Change the table in app/config/src/distribution/table.rs. -->

[The guide](../guides/replace-distribution.md) replaces `registry:2` or `registry:3`, and lists what differs.

The image reads the file that its command names, or else `REGISTRY_CONFIGURATION_PATH`, `/etc/distribution/config.yml` or \
`/etc/docker/registry/config.yml`. Variables such as `REGISTRY_HTTP_ADDR` override the file, and the \
[keys of Dockless](configuration.md) override both. Outside the image, the file and the variables are read only by \
`dockless serve config.yml`.

- `dockless config` shows the result.
- An unknown kind of `auth` or `storage` stops the start. Any other key of the file that is not listed gets a warning.
- A variable that is no key, such as `REGISTRY_PORT`, is ignored.
- With `auth` and without `http.tls`, the node speaks only plain HTTP.

| key | effect |
| --- | --- |
";

/// The page of the manual, in Markdown.
pub fn page() -> String {
    let mut page = INTRODUCTION.to_owned();
    for (key, rule) in KEYS {
        let effect = match rule {
            Text(own) | Switch(own) | Time(own) => format!("`{own}`"),
            Opposite(own) => format!("the opposite of `{own}`"),
            Section(what) => (*what).to_owned(),
            Needless(why) => format!("not needed: {why}"),
            Ignored(why) => format!("a warning: {why}"),
            Refused([], why) => format!("**stops the start**: {why}"),
            Refused(except, why) => {
                format!("**stops the start** unless it is `{}`: {why}", except.join("`, `"))
            }
        };
        let others = if is_section(key) { "other keys in " } else { "" };
        let _ = writeln!(page, "| {others}`{key}` | {effect} |");
    }
    page
}
