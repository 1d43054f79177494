//! The REST API's responses about the state of one node: health, readiness, status and container engines.
//!
//! A *member* is a node of a cluster or swarm. An *agent* is a node that caches images for one machine. A *guest* is a
//! node that pulls through the members of a swarm without being a member. A *scrub* reads all blobs and verifies them.
//! An *authority* is a certificate authority.

use std::path::PathBuf;

use dockless_oci::Digest;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The response of `/healthz`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "status", rename_all = "lowercase")]
pub enum Health {
    /// The node runs.
    Ok,
    /// Only a restart helps.
    Failed {
        /// The cause.
        message: String,
    },
}

/// The response of `/readyz`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Readiness {
    /// Whether the node can handle requests.
    pub ready: bool,
    /// Why it cannot.
    pub reasons: Vec<Problem>,
    /// What the operator should fix in either case.
    pub warnings: Vec<Problem>,
}

/// A problem of the node.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Problem {
    /// A word for programs, such as `disk`.
    pub code: String,
    /// A sentence for people.
    pub message: String,
    /// What the node cannot do: `warning` if it stays ready, `changes`, `pulls`, or `restart` if only that helps.
    pub impact: String,
    /// When the node noticed it, in milliseconds since 1970.
    pub since_ms: u64,
    /// What follows from it.
    pub effect: String,
    /// What the operator should do.
    pub remedy: String,
}

/// The state of the node.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Status {
    /// The version of the program.
    pub version: String,
    /// The commit that it was built from; null if that is unknown.
    pub commit: Option<String>,
    /// The data directory.
    pub data: PathBuf,
    /// The addresses on which it listens.
    pub listeners: Vec<String>,
    /// Further `HOST:PORT` that the operator has declared to be this node's.
    pub names: Vec<String>,
    /// The time since its start.
    pub uptime_ms: u64,
    /// Whether it can handle requests.
    pub ready: bool,
    /// Why it cannot.
    pub reasons: Vec<String>,
    /// What the operator should fix in either case.
    pub warnings: Vec<String>,
    /// The reasons and the warnings, each with its time, effect and remedy.
    pub problems: Vec<Problem>,
    /// Whether clients must log in.
    pub login: bool,
    /// Whether it refuses all changes.
    pub read_only: bool,
    /// The number of open connections.
    pub connections: i64,
    /// The registries that it mirrors.
    pub upstreams: Vec<UpstreamStatus>,
    /// The rules that copy images to and from other registries.
    pub replication: Vec<crate::replication::RuleStatus>,
    /// The disk of the data directory; null if its free space is unknown.
    pub disk: Option<DiskStatus>,
    /// The quotas and their use.
    pub quotas: Vec<QuotaStatus>,
    /// The latest verification of all blobs.
    pub scrub: ScrubProgress,
    /// When the last complete backup of any member ended, in milliseconds since 1970; null if there was none.
    pub last_backup_ms: Option<u64>,
    /// The long work that is running.
    pub jobs: Vec<RunningJob>,
    /// Present if the node is a guest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub guest: Option<crate::guests::GuestStatus>,
    /// Present if the node is an agent or a guest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub received: Option<ReceivedBytes>,
}

/// Where a cache has got its content from since its start.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct ReceivedBytes {
    /// From other agents or guests.
    pub from_peers: u64,
    /// From its cluster or members, and from mirrored registries.
    pub from_upstream: u64,
}

/// The long work that is running on a node.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Jobs {
    /// The oldest first.
    pub jobs: Vec<RunningJob>,
}

/// Work that takes as long as the registry is large.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct RunningJob {
    /// What it does, such as `garbage collection`.
    pub name: String,
    /// What its current step counts.
    pub step: String,
    /// How many of these are done.
    pub done: u64,
    /// How many there are; null if that is unknown.
    pub total: Option<u64>,
    /// The time since it began.
    pub elapsed_ms: u64,
    /// The time since its last progress.
    pub idle_ms: u64,
}

impl std::fmt::Display for RunningJob {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let total = self.total.map(|total| format!(" of {total}")).unwrap_or_default();
        write!(f, "{}: {}{total} {}", self.name, self.done, self.step)?;
        match self.idle_ms / 60_000 {
            0 => Ok(()),
            minutes => write!(f, "; no progress for {minutes} min"),
        }
    }
}

/// A mirrored registry.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct UpstreamStatus {
    /// Its name.
    pub name: String,
    /// What it is.
    pub description: String,
    /// Why it is unavailable.
    pub problem: Option<String>,
    /// Further information, such as its rate limit.
    pub note: Option<String>,
}

/// The space on a disk.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct DiskStatus {
    /// The free bytes.
    pub free: u64,
    /// The bytes that the node keeps free.
    pub reserve: u64,
}

/// A quota and its use.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct QuotaStatus {
    /// The patterns of the repositories to which it applies, separated by commas.
    pub repositories: String,
    /// Whether it applies to each of them, instead of their sum.
    pub each: bool,
    /// The limit.
    pub bytes: u64,
    /// The bytes in use; with `each`, those of the fullest.
    pub used: u64,
    /// Whether these are only the bytes on this member of a swarm, while other members may have more.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub only_this_node: bool,
}

/// The progress of a scrub.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ScrubProgress {
    /// When it began, in milliseconds since 1970; 0 before the first.
    pub began_ms: u64,
    /// When it ended; null while it runs.
    pub finished_ms: Option<u64>,
    /// The number of blobs that it has read.
    pub blobs: u64,
    /// Their size.
    pub bytes: u64,
    /// Damaged or missing blobs without a replacement so far.
    pub damaged: Vec<Digest>,
}

/// The container engines whose images the node serves.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct Engines {
    /// In the order of the configuration.
    pub engines: Vec<Engine>,
}

/// A container engine.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Engine {
    /// `engine` and its address.
    pub label: String,
    /// Its kind, version and storage driver.
    pub description: String,
    /// Whether it answered last time and is in use.
    pub answers: bool,
    /// The number of its images; null if they cannot be listed.
    pub images: Option<u64>,
    /// Why it is unavailable.
    pub problem: Option<String>,
    /// Further information.
    pub note: Option<String>,
    /// The number of consecutive failures.
    pub failures: u32,
    /// The latest failure.
    pub last_problem: Option<String>,
    /// Whether the node backs off from it after repeated failures.
    #[serde(rename = "rests")]
    pub backs_off: bool,
    /// The 95th percentile of its latest response times.
    pub answers_within_ms: Option<f64>,
}

/// What a client needs to trust this node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Trust {
    /// The certificate to trust, in PEM: the node's own authority, or the last one of a given chain.
    pub pem: String,
    /// Its SHA-256 fingerprint: upper-case hex with colons.
    pub fingerprint: String,
    /// Whether it is the node's own authority.
    pub own: bool,
    /// The names with a certificate by ACME. Clients that use them need no other trust.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub domains: Vec<DomainCertificate>,
}

/// The certificate of a name in `tls.domains`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DomainCertificate {
    /// The name.
    pub name: String,
    /// When it expires, in milliseconds since 1970; absent until the first one is issued.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_ms: Option<u64>,
}

/// The problems of all members.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct RegistryProblems {
    /// This node first.
    pub members: Vec<MemberProblems>,
}

/// The problems of one node.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct MemberProblems {
    /// Its name; empty for a node that works alone.
    pub name: String,
    /// Whether it is the node that answers.
    pub own: bool,
    /// The most serious first.
    pub problems: Vec<Problem>,
    /// Why its problems are unknown.
    pub unknown: Option<String>,
}
