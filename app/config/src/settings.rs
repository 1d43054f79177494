//! The settings of a node: every key of the configuration, documented by its type.

use std::path::PathBuf;

use dockless_registry::access::Pattern;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::agent::Agent;
use super::bucket::{self, Driver};
use super::cluster::Cluster;
use super::decryption::Decryption;
use super::engine::Engine;
use super::index::Index;
use super::issuer::Issuer;
use super::ldap::Ldap;
use super::ndn::Ndn;
use super::openid::OpenId;
use super::patterns::{self, Patterns};
use super::replication::Replication;
use super::retention::Retention;
use super::s3::S3;
use super::scan::Scan;
use super::secret::Secret;
use super::swarm::Swarm;
use super::sync::Sync;
use super::telemetry::{Audit, Telemetry};
use super::token::Token;
use super::trust::Trust;
use super::units::{Period, PeriodOrNever, Size};
use super::upstream::Upstream;
use super::volumes::Volumes;
use super::webhook::Webhook;

/// All settings of a node. Without any, a node listens on loopback, port 5000, for anyone on this machine.
#[derive(Clone, PartialEq, Eq, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Settings {
    /// The directory for everything that the node stores: blobs, metadata, keys and the admin socket. If not set:
    /// `/var/lib/dockless` for root, `$XDG_DATA_HOME/dockless` (or `~/.local/share/dockless`) for other users.
    pub data: Option<PathBuf>,
    /// The Unix socket for the commands that talk to a running node; only the node's user can open it. If not set:
    /// `admin.sock` in the data directory, or a file below `/run` or `/tmp` if no socket can be created there, as on
    /// some network shares and for long paths. The commands find it through the data directory.
    pub admin_socket: Option<PathBuf>,
    /// The addresses to listen on: `ADDR:PORT` or `unix:PATH`. If empty: `127.0.0.1:5000` and `[::1]:5000`, and with
    /// `tls.domains` also port 443 of all addresses. Loopback addresses accept plain HTTP and TLS on the same port. Other addresses accept only TLS, unless `http.plain_http`
    /// is set, or the node runs in the container image without logins. They need logins, or `access.trusted_network`. Unix sockets accept only plain HTTP; the umask decides who may connect. Sockets that systemd opened for
    /// the node are used, too.
    pub listen: Vec<String>,
    /// Refuse all pushes and deletions. Pulls still work.
    pub read_only: bool,
    /// Logs.
    pub log: Log,
    /// The audit log: a line of JSON for each change and each refused attempt.
    pub audit: Audit,
    /// Traces of requests.
    pub telemetry: Telemetry,
    /// The HTTP server.
    pub http: Http,
    /// Older protocols beside `/v2`. All show the same images, and the same access rules apply.
    pub protocols: Protocols,
    /// Certificates. By default, the node creates its own certificate authority at the first start (see `dockless
    /// trust`).
    pub tls: Tls,
    /// Authentication and access rules. A node needs logins if it has `access.accounts`, `access.htpasswd` or
    /// `access.token`, or if its swarm or cluster has users. Without logins, it serves only its own machine, unless
    /// `access.trusted_network` is set.
    pub access: Access,
    /// A provider of OpenID Connect, where users can log in to the web console. Needs `access.accounts`.
    pub openid: OpenId,
    /// An LDAP directory or Active Directory, whose users log in with their password there; see `docs/guides/ldap.md`. Needs
    /// `access.accounts`.
    pub ldap: Ldap,
    /// Object storage with the Amazon S3 protocol, on a separate port.
    pub s3: S3,
    /// Volumes for containers; see `docs/guides/volumes.md`.
    pub volumes: Volumes,
    /// Uploads of blobs.
    pub uploads: Uploads,
    /// Manifests.
    pub manifests: Manifests,
    /// Tags.
    pub tags: Tags,
    /// Signatures of images, and which images are served; see `docs/guides/trust.md`.
    pub trust: Trust,
    /// Indexes of layers, for lazy start; see `docs/guides/lazy-start.md`.
    pub index: Index,
    /// Storage backends, quotas and scrubbing.
    pub storage: Storage,
    /// Garbage collection and retention.
    pub gc: Gc,
    /// Bounds on connections, memory and disk.
    pub limits: Limits,
    /// Container engines of this machine. The node serves their images as if they had been pushed to it.
    pub engine: Engine,
    /// Swarm: nodes that serve each other's images.
    pub swarm: Swarm,
    /// Cluster: nodes that replicate one registry with raft.
    pub cluster: Cluster,
    /// Agent: a cache on each machine in front of a cluster; see `docs/guides/agents.md`.
    pub agent: Agent,
    /// Blobs over Named Data Networking, see `docs/guides/ndn.md`.
    pub ndn: Ndn,
    /// Registries that the node mirrors as a pull-through cache. Cached images are also served while their registry is
    /// unavailable.
    pub upstream: Vec<Upstream>,
    /// Images of mirrored registries that the node prefetches periodically.
    pub sync: Vec<Sync>,
    /// Rules that copy images to and from other registries; see `docs/guides/replication.md`.
    pub replication: Vec<Replication>,
    /// Webhooks that are notified of pushes and deletions.
    pub webhook: Vec<Webhook>,
    /// Programs that examine images, such as scanners for vulnerabilities; see `docs/guides/scans.md`.
    pub scan: Vec<Scan>,
    /// Keys for encrypted images, which the node then serves decrypted as `decrypted/REPOSITORY`, for docker. The
    /// first rule that matches a repository applies.
    pub decryption: Vec<Decryption>,
    /// The rules of owners. No file has them.
    #[serde(skip_serializing)]
    #[schemars(skip)]
    pub organisation: crate::organisation::OrganisationRules,
    /// The registry that this node replaces.
    #[serde(skip)]
    pub distribution: crate::distribution::Distribution,
    /// Whether the node runs in the container image.
    #[serde(skip)]
    pub is_in_image: bool,
    /// What the user has written down.
    #[serde(skip)]
    pub stated: crate::stated::Stated,
}

/// Logs, written to standard error.
#[derive(Clone, PartialEq, Eq, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Log {
    /// `text`, or `json` with one object per line.
    pub format: LogFormat,
    /// The minimum level of logged messages.
    pub level: LogLevel,
    /// Log each request (at level `info`) with method, path, status, bytes, duration, request id and user. If not set:
    /// unless the log goes to a terminal.
    pub access: Option<bool>,
}

/// The form of a log line.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Deserialize, Serialize, JsonSchema, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// One line of text per message.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

/// The minimum level of logged messages.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Deserialize, Serialize, JsonSchema, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum LogLevel {
    /// Errors.
    Error,
    /// Also warnings.
    Warn,
    /// Also normal events.
    #[default]
    Info,
    /// Also details.
    Debug,
    /// Also every step, including those of libraries.
    Trace,
}

/// The HTTP server.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Http {
    /// The URL by which clients reach this node, such as `https://registry.example.org`. Clients are sent to
    /// `/v2/token` below it to get a token. If not set: derived from each request, from its `Host` header and the
    /// `Forwarded` or `X-Forwarded-Proto` and `-Host` headers of a proxy on this machine or in `http.trusted_proxies`.
    pub public_url: Option<String>,
    /// Addresses or networks (`10.0.0.0/8`) of the proxies in front, whose `Forwarded` and `X-Forwarded-*` headers are
    /// trusted, also for the client's address in the log; `unix` stands for every peer on a unix socket. `Forwarded` takes
    /// precedence, so a proxy that does not set it must strip it. The headers of other peers affect only the token URL:
    /// a peer on this machine can set its scheme and host, and a remote peer can only select HTTPS.
    pub(crate) trusted_proxies: Vec<String>,
    /// Origins of web pages that may use `/v2` and the REST API (CORS), such as `https://ui.example.org` for a registry
    /// UI. Pages of other origins can change nothing.
    pub(crate) allowed_origins: Vec<String>,
    /// Public DNS names (`registry.example.org`, `*.example.org`) by which browsers may open this node over plain HTTP.
    /// A node that accepts changes without a login refuses browsers under other names, against DNS rebinding. Always
    /// allowed are addresses, private names such as `nas` and `hub.lan`, `tls.names` and the host of `http.public_url`.
    pub(crate) allowed_hosts: Vec<String>,
    /// Accept plain HTTP instead of TLS on all addresses, including those that other machines can reach. For nodes
    /// behind a proxy that terminates TLS.
    pub plain_http: bool,
    /// The time limit for a TLS handshake and for receiving the headers of a request.
    pub(crate) header_timeout: Period,
    /// How long an idle connection is kept open for the next request.
    pub(crate) keep_alive_timeout: Period,
    /// How long a transfer may make no progress before the connection is closed.
    pub(crate) idle_timeout: Period,
    /// How long running requests may continue after the node was told to stop.
    pub drain_timeout: Period,
    /// How long the node still accepts requests after it was told to stop, so that a load balancer can stop routing
    /// to it first. Meanwhile `/readyz` fails. If set, a member of a cluster also waits for uploads that continue
    /// through other members.
    pub stop_delay: Period,
}

/// Older protocols, for clients that do not speak `/v2`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Protocols {
    /// Docker Registry V1, and the manifests of schema 1 of Docker 1.6 to 1.9. The search of docker and podman always works.
    pub(crate) docker_v1: bool,
    /// AppC: discovery, images as ACI with signatures, and pushes of signed ones.
    pub(crate) appc: bool,
    /// Torrent files of layers and images, and a BitTorrent tracker.
    pub(crate) torrents: bool,
    /// Signed files of any kind: the calls below `/app/v1` and `/image/v1`, and `dockless client`.
    pub(crate) signed_files: bool,
}

/// Certificates.
#[derive(Clone, PartialEq, Eq, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Tls {
    /// A PEM file with the certificate and its chain. Changes take effect without a restart. Requires `tls.key`.
    pub certificate: Option<PathBuf>,
    /// A PEM file with the private key of `tls.certificate`.
    pub key: Option<PathBuf>,
    /// Additional names and addresses for the certificate that the node creates. It always includes the machine's host
    /// names and the addresses of its interfaces. For other host names that clients request, certificates are created
    /// on demand.
    pub names: Vec<String>,
    /// Public names of this node, such as `registry.example.org`, whose certificates are ordered and renewed by ACME; see
    /// `docs/guides/certificates.md`. This accepts the terms of the authority. The node listens on port 443 unless `listen` is set.
    /// Without `tls.acme_dns_program`, the authority must reach it there. Requires logins, or `access.open` at each start.
    pub domains: Vec<String>,
    /// The URL of the ACME directory for `tls.domains`. If not set: that of Let's Encrypt.
    pub acme_directory: Option<String>,
    /// A PEM file with the authority that signed the certificate of `tls.acme_directory`, if that is not a public one.
    pub acme_ca: Option<PathBuf>,
    /// An email address for the ACME account of `tls.domains`, to which the authority may send notices. It gets the address
    /// with the next order.
    pub acme_contact: Option<String>,
    /// A program that sets the TXT record with which the authority verifies a name, in place of port 443. Its arguments are
    /// `present` or `cleanup`, the name of the record, and its text, as for lego's provider `exec`.
    pub acme_dns_program: Option<PathBuf>,
    /// The key id of an external account binding, which some authorities require. Needs `tls.acme_eab_key`.
    pub acme_eab_id: Option<String>,
    /// The HMAC key of that binding, in base64.
    pub acme_eab_key: Option<Secret>,
    /// A file with that key.
    pub acme_eab_key_file: Option<PathBuf>,
}

/// Authentication and access rules.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Access {
    /// A file with `user:password-hash` lines, as `htpasswd -B` writes them (bcrypt only). If set, all users must log
    /// in, except for what a rule grants to `anonymous`. Changes of the file take effect without a restart.
    pub htpasswd: Option<PathBuf>,
    /// Whether users, organisations, tokens and public repositories are managed by the node itself, with `dockless user` and
    /// the like. If on, all users must log in, except for public repositories.
    pub accounts: bool,
    /// Start without logins although this data directory had them. Every client that the node serves may then pull, push
    /// and delete its images. Needed only once, but at each start of a node with `tls.domains`.
    pub open: bool,
    /// Serve other machines without logins, directly or through a proxy: every client that reaches the node may then
    /// pull, push and delete its images. Has no effect on a node with logins.
    pub trusted_network: bool,
    /// Users who may manage the node and its accounts from other machines, beside those that `dockless user` made
    /// administrators.
    pub administrators: Vec<String>,
    /// Which users may do what in which repositories. With rules, only what one of them grants is allowed, also after the
    /// last one was removed. In a registry that has never had any, every user in `access.htpasswd` may do everything.
    pub rules: Vec<Rule>,
    /// Platforms such as GitHub Actions, GitLab and Kubernetes, whose OpenID Connect tokens a robot can accept as its
    /// password; see `docs/guides/ci.md`.
    pub issuers: Vec<Issuer>,
    /// The key that signs tokens: 64 hexadecimal digits. Nodes behind the same address need the same key. If not set: a
    /// key that the node creates at its first start.
    pub token_key: Option<Secret>,
    /// A file with the value of `access.token_key`.
    pub token_key_file: Option<PathBuf>,
    /// How long a token is valid; at least `60s`. Clients request new tokens automatically.
    pub(crate) token_lifetime: Period,
    /// How long refresh tokens are valid, unless the password changes. If set, `docker login` stores a refresh token
    /// instead of the password. If not set, it stores the password, so that its `config.json` also works where only
    /// passwords are supported, such as in a Kubernetes pull secret; refresh tokens that clients already have, or
    /// request with OAuth2, are then valid until the password changes.
    pub(crate) refresh_lifetime: Option<Period>,
    /// Tokens signed with a key pair, which a token server and registries share.
    pub token: Token,
}

/// One grant.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Rule {
    /// What you call the rule.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) name: Option<String>,
    /// User names; `*` matches all users who logged in, `anonymous` matches everybody.
    pub users: Vec<String>,
    /// Patterns of repository names: `*` matches any text within one component, `**` matches any components.
    /// Volumes are reached only by a pattern that begins with `volumes/`, and buckets for `anonymous` only by one that
    /// begins with `s3/`.
    #[schemars(with = "Vec<String>")]
    #[serde(deserialize_with = "patterns::repositories")]
    pub repositories: Vec<Pattern>,
    /// The granted actions: `pull`, `push`, `delete`, `catalog` (list the repositories).
    pub(crate) actions: Vec<GrantedAction>,
}

/// What a rule can grant.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub(crate) enum GrantedAction {
    /// Read manifests and blobs, list tags.
    Pull,
    /// Upload, tag, and replace tags.
    Push,
    /// Delete tags, manifests and blobs.
    Delete,
    /// List the repositories.
    Catalog,
}

/// Uploads of blobs.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Uploads {
    /// The maximum size of a blob.
    pub bytes_max: Size,
    /// The maximum number of unfinished uploads. One user gets up to three quarters of them.
    pub(crate) open_max: usize,
    /// How long an upload may receive no data before it is deleted.
    pub(crate) expire_after: Period,
}

/// Manifests.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Manifests {
    /// Also refuse an index that lists platforms which the repository does not have. An image with missing layers is
    /// always refused.
    pub(crate) require_blobs: bool,
    /// The maximum size of a manifest; at most 4 MiB.
    pub bytes_max: Size,
}

/// Tags.
#[derive(Clone, PartialEq, Eq, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Tags {
    /// Tags that can be neither moved nor deleted once they are set. Pushing the same digest again is allowed.
    pub immutable: Vec<ImmutableTags>,
}

/// Storage backends, quotas and scrubbing.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Storage {
    /// The backend for blobs. Blobs in another backend stay readable while its section is configured, and `dockless storage
    /// move` moves them.
    pub driver: Driver,
    /// The bucket for the driver `s3`.
    pub s3: bucket::S3,
    /// The container for the driver `azure`.
    pub azure: bucket::Azure,
    /// The bucket for the driver `google`.
    pub google: bucket::Google,
    /// Answer the download of a blob with a signed address of the bucket that is valid for five minutes. Clients must reach
    /// the bucket's `endpoint`, and the node cannot verify what they get there.
    pub(crate) redirect: bool,
    /// How often a snapshot of tags, manifests, accounts and settings is saved into the bucket, for `dockless restore
    /// --from-bucket`. Each change in between is saved at once. With `never`, the bucket gets neither.
    pub save_metadata_every: PeriodOrNever,
    /// A file with a random secret of at least 32 characters, which encrypts what is saved. Needed for accounts, stored
    /// secrets and signed files. `dockless restore --from-bucket` needs the same file, so keep a copy elsewhere.
    pub(crate) metadata_key_file: Option<PathBuf>,
    /// Pushes leave this much of the data directory's disk free, caches twice as much, and volumes half of it. Pulls and
    /// deletes always work. If not set: `limits.disk_free_min`, its older name; by default at most a quarter of the disk.
    pub reserve: Option<Size>,
    /// Quotas. Every quota that matches a repository applies. Uploaded bytes count at once, so concurrent pushes cannot
    /// exceed a quota together.
    pub quotas: Vec<Quota>,
    /// The interval of the scrub, which slowly verifies all stored blobs; `never` disables it.
    pub(crate) scrub_every: PeriodOrNever,
    /// Layers that were neither pushed nor pulled for this time are stored as deltas of similar ones. Those of the newest
    /// image of a repository and of running images stay whole. `never` packs no further layers.
    pub(crate) pack_after: PeriodOrNever,
}

/// A limit on what repositories hold.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Quota {
    /// What you call the rule.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) name: Option<String>,
    /// Patterns of the repositories, which share the quota: `team/app`, `team/**` for a namespace, `**` for the whole
    /// node.
    #[schemars(with = "Vec<String>")]
    pub repositories: Patterns,
    /// The maximum size of their manifests and blobs. A blob counts in each repository that holds it, but for `**` only
    /// once.
    pub bytes: Size,
    /// Apply the limit to each repository separately, instead of to their sum.
    #[serde(default)]
    pub each: bool,
}

/// Garbage collection and retention.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Gc {
    /// How long unused content stays on the disk after its manifest or tag was deleted, or its push was abandoned. Must
    /// be longer than the longest push.
    pub grace: Period,
    /// How long an untagged manifest is kept after it was pushed, last pulled, or lost its tag to another manifest;
    /// `never` keeps it until it is deleted. Without this key, images stay: only those of mirrored registries expire,
    /// after 30 days, and the build caches of BuildKit, after a day.
    pub untagged_after: Option<PeriodOrNever>,
    /// Retention rules. The first rule that matches a repository applies, and removes each tag that meets none of its
    /// `keep_` conditions. Without a rule all tags are kept, and immutable tags always are. `dockless gc --dry-run` shows
    /// what a rule would do.
    pub retention: Vec<Retention>,
}

/// Tags that never change.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ImmutableTags {
    /// What you call the rule.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) name: Option<String>,
    /// Patterns of repository names; `**` matches all.
    #[schemars(with = "Vec<String>")]
    pub repositories: Patterns,
    /// Patterns of tag names, such as `v*`.
    #[schemars(with = "Vec<String>")]
    #[serde(deserialize_with = "Patterns::of_tags")]
    pub tags: Patterns,
}

/// Bounds on connections, memory and disk.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Limits {
    /// The maximum number of open connections. At the limit, idle ones make room, or else new ones wait. If not set:
    /// 95 % of the open files that the system allows the process.
    pub(crate) connections_max: Option<usize>,
    /// Disk space for the cache of mirrored registries. The least recently pulled images are evicted beyond it. If not
    /// set, the cache takes what nothing else needs.
    pub copies_bytes_max: Option<Size>,
    /// Memory for the cache of manifests and small blobs; 0 disables it.
    pub(crate) cache_bytes_max: Size,
    /// Memory for caching the metadata of repositories, tags and manifests, which may be larger on disk.
    pub(crate) ledger_cache_bytes_max: Size,
    /// The older name of `storage.reserve`, which takes precedence.
    pub(crate) disk_free_min: Size,
}

impl Default for Http {
    fn default() -> Self {
        let http = dockless_api::Settings::default();
        Self {
            public_url: None,
            trusted_proxies: Vec::new(),
            allowed_origins: Vec::new(),
            allowed_hosts: Vec::new(),
            plain_http: false,
            header_timeout: Period(http.header_timeout),
            keep_alive_timeout: Period(http.keep_alive_timeout),
            idle_timeout: Period(http.idle_timeout),
            drain_timeout: Period(http.drain_timeout),
            stop_delay: Period(std::time::Duration::ZERO),
        }
    }
}

impl Default for Protocols {
    fn default() -> Self {
        let dockless_api::Protocols { docker_v1, appc, torrents, signed_files } =
            dockless_api::Protocols::default();
        Self { docker_v1, appc, torrents, signed_files }
    }
}

impl From<Protocols> for dockless_api::Protocols {
    fn from(protocols: Protocols) -> Self {
        let Protocols { docker_v1, appc, torrents, signed_files } = protocols;
        Self { docker_v1, appc, torrents, signed_files }
    }
}

impl Default for Access {
    fn default() -> Self {
        let access = dockless_registry::access::Settings::default();
        Self {
            htpasswd: None,
            accounts: access.accounts,
            open: false,
            trusted_network: false,
            administrators: access.administrators,
            rules: Vec::new(),
            issuers: Vec::new(),
            token_key: None,
            token_key_file: None,
            token_lifetime: Period(access.token_lifetime),
            refresh_lifetime: access.refresh_lifetime.map(Period),
            token: Token::default(),
        }
    }
}

impl Default for Uploads {
    fn default() -> Self {
        let store = dockless_store::Settings::default();
        let expire_after = dockless_registry::StorageSettings::default().upload_expires_after;
        Self {
            bytes_max: Size(store.upload_bytes_max),
            open_max: store.uploads_max,
            expire_after: Period(expire_after),
        }
    }
}

impl Default for Manifests {
    fn default() -> Self {
        let registry = dockless_registry::Settings::default();
        Self { require_blobs: registry.require_blobs, bytes_max: Size(registry.manifest_bytes_max as u64) }
    }
}

impl Default for Storage {
    fn default() -> Self {
        let defaults = dockless_registry::StorageSettings::default();
        Self {
            driver: Driver::default(),
            s3: bucket::S3::default(),
            azure: bucket::Azure::default(),
            google: bucket::Google::default(),
            redirect: false,
            save_metadata_every: PeriodOrNever(Some(bucket::SAVED_EVERY)),
            metadata_key_file: None,
            reserve: None,
            quotas: Vec::new(),
            scrub_every: PeriodOrNever(defaults.scrub_every),
            pack_after: PeriodOrNever(defaults.pack_after),
        }
    }
}

impl Default for Gc {
    fn default() -> Self {
        let registry = dockless_registry::StorageSettings::default();
        Self { grace: Period(registry.gc_grace), untagged_after: None, retention: Vec::new() }
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            connections_max: None,
            copies_bytes_max: None,
            cache_bytes_max: Size(dockless_registry::StorageSettings::default().cache_bytes_max as u64),
            ledger_cache_bytes_max: Size(dockless_meta::Settings::default().cache_bytes as u64),
            disk_free_min: Size(dockless_runtime::budget::RESERVE_BYTES),
        }
    }
}
