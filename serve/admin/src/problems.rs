//! Adds the problems that follow from the state of a node to its list. Parts with recurring work report theirs directly.

mod members;

use std::sync::Arc;
use std::time::Duration;

use dockless_common::error::ApiError;
use dockless_common::readable::date;
use dockless_registry::jobs::Jobs;
use dockless_registry::{STOPPING, SourceKind, SourceReport};
use dockless_runtime::disk::HUNG_DISK;
use dockless_runtime::metric::collector::Collector;
use dockless_runtime::metric::encoding::{DescriptorEncoder, EncodeMetric as _};
use dockless_runtime::metric::{Family, Gauge};
use dockless_runtime::{
    BoxFuture, Impact, MetricRegistry, Problem, ProblemKind, Problems, Reporter, Runtime, timeout,
};

use self::members::Members;
pub use self::members::{of_members, recent};
use super::Node;

/// How long sources are waited for. Readiness probes usually time out after a second, and a source that hangs does not
/// make the node unready.
pub(crate) const SOURCES_MAX: Duration = Duration::from_millis(700);

/// How long the disk is waited for.
const DISK_MAX: Duration = Duration::from_secs(5);

const fn public(code: &'static str, effect: &'static str, remedy: &'static str) -> ProblemKind {
    ProblemKind { code, impact: Impact::Warning, summary: None, effect, remedy }
}

const PASSWORDS: ProblemKind = public(
    "access",
    "only users with a valid line in the password file can log in with it",
    "correct the file",
);
const CERTIFICATE: ProblemKind = public(
    "certificate",
    "clients refuse the node without a valid certificate",
    "remove the cause, or replace the certificate",
);
const SOURCE: ProblemKind = public(
    "source",
    "only its cached images can be pulled",
    "repair it or the way to it, or remove it from the settings",
);
const RETENTION: ProblemKind = public(
    "retention",
    "content is kept for longer than the rules say",
    "start, upgrade or remove the member",
);
const VOLUMES: ProblemKind = public("volumes", "their data is at risk", "see `dockless volume ls`");
const DELETION: ProblemKind = ProblemKind::warning(
    "gc",
    "garbage collection cannot delete unused blobs",
    "no space is freed",
    "let the node delete in its store, and run `dockless gc`",
);
const SETTINGS: ProblemKind = ProblemKind::warning(
    "settings",
    "the settings of the registry do not all apply",
    "this node may allow or refuse something else than intended",
    "do what the message says; `dockless config` shows the settings in force",
);
const REPLICATION: ProblemKind = ProblemKind::warning(
    "replication",
    "a replication rule fails",
    "its target lacks changes",
    "repair the other registry or the login, and run `dockless replicate` with the name of the rule",
);
const BACKUP: ProblemKind = ProblemKind::warning(
    "backup",
    "regular backups have stopped",
    "later pushes are in no backup",
    "run `dockless backup` to see why it fails; if they have ended on purpose, `dockless backup --forget-schedule`",
);

/// Whether a check asks the container engines, which may start them.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Engines {
    /// It does.
    Asked,
    /// Their last known problems stay listed.
    NotAsked,
}

/// Checks the state of a node.
pub struct Monitor {
    state: Reporter,
    engines: Reporter,
    members: Arc<Members>,
}

impl Monitor {
    /// Also registers the metric of the list, and answers other members.
    #[must_use]
    pub fn new(runtime: &Runtime, metrics: &MetricRegistry, jobs: &Jobs) -> Self {
        metrics.register_collector(Box::new(ProblemCounts(runtime.problems.clone())));
        Self { state: runtime.reporter(), engines: runtime.reporter(), members: Members::new(runtime, jobs) }
    }
}

/// Updates the list of problems, and returns it.
pub fn check<'a>(node: &'a Node<'_>, engines: Engines) -> BoxFuture<'a, Result<Vec<Problem>, ApiError>> {
    Box::pin(async move {
        let (registry, runtime, asked) = (node.registry, node.runtime, node.registry.clone());
        let readiness = runtime.blocking("readiness", move || asked.readiness());
        let mut found = match timeout(&*runtime.clock, DISK_MAX, readiness).await {
            Ok(found) => found.map_err(|lost| ApiError::internal(&lost.to_string()))?,
            Err(_) => vec![HUNG_DISK.with(format_args!("the disk has not answered within {DISK_MAX:?}"))],
        };
        if node.draining && found.iter().all(|problem| *problem.kind != STOPPING) {
            found.push(STOPPING.with("the node is stopping"));
        }
        found.extend(node.access.problem().map(|why| PASSWORDS.with(why)));
        found.extend(node.tls.into_iter().flat_map(|tls| tls.problems()).map(|why| CERTIFICATE.with(why)));
        found.extend(registry.retention().retention_problem().map(|why| RETENTION.with(why)));
        found.extend(registry.collector().deletion_problem().map(|why| DELETION.with(why)));
        found.extend(registry.unconfirmed_answers().problem());
        found.extend(overdue_backup(node));
        let volumes = registry.volumes().into_iter().flat_map(|volumes| volumes.problems());
        found.extend(volumes.map(|why| VOLUMES.with(why)));
        found.extend(node.swarm.into_iter().flat_map(|swarm| swarm.api.problems()));
        if let Some(settings) = node.settings {
            found.extend(settings.problems().await.into_iter().map(|why| SETTINGS.with(why)));
            for rule in settings.replication() {
                found.extend(
                    rule.failures.first().map(|why| REPLICATION.with(format_args!("{}: {why}", rule.name))),
                );
            }
        }
        let is_asked = |kind| kind != SourceKind::Engine || engines == Engines::Asked;
        let sources = registry.sources_within(SOURCES_MAX, &is_asked).await;
        let (of_engines, others): (Vec<_>, Vec<_>) =
            sources.into_iter().partition(|source| source.traits.kind == SourceKind::Engine);
        if engines == Engines::Asked {
            node.monitor.engines.replace(of_engines.into_iter().filter_map(of_source));
        }
        node.monitor.state.replace(found.into_iter().chain(others.into_iter().filter_map(of_source)));
        Ok(runtime.problems.list())
    })
}

fn overdue_backup(node: &Node<'_>) -> Option<Problem> {
    let times = node.registry.stored().backup_times().ok()?;
    let (last_ms, overdue_from_ms) = (times.last_ms?, times.overdue_from_ms()?);
    if node.runtime.clock.unix_ms() < overdue_from_ms {
        return None;
    }
    Some(BACKUP.with(format_args!("regular backups have stopped: the last one ended {} UTC", date(last_ms))))
}

fn of_source(source: SourceReport) -> Option<Problem> {
    let (problem, label) = (source.status.problem?, source.traits.label);
    // Most problems name the source already.
    let name = label.rsplit(' ').next().unwrap_or_default();
    Some(SOURCE.with(if problem.contains(name) { problem } else { format!("{label}: {problem}") }))
}

/// Who reads a problem.
#[derive(Clone, Copy)]
pub(crate) enum Reader {
    Operator,
    /// Anybody, on a node without logins.
    User,
    /// Anybody, on a node with logins, whose sources, users and volumes may be private.
    Stranger,
}

/// A problem as the API shows it. Only operators get all details.
pub(crate) fn described(problem: &Problem, reader: Reader) -> dockless_rest::node::Problem {
    let Problem { kind, message, since_ms } = problem;
    let message = match (reader, kind.summary) {
        (Reader::User | Reader::Stranger, Some(summary)) => summary,
        (Reader::Stranger, None) if kind.impact == Impact::Warning => "`dockless status` has the details",
        _ => message,
    };
    dockless_rest::node::Problem {
        code: kind.code.to_owned(),
        message: message.to_owned(),
        impact: impact_name(kind.impact).to_owned(),
        since_ms: *since_ms,
        effect: kind.effect.to_owned(),
        remedy: kind.remedy.to_owned(),
    }
}

fn impact_name(impact: Impact) -> &'static str {
    match impact {
        Impact::Warning => "warning",
        Impact::Changes => "changes",
        Impact::Pulls => "pulls",
        Impact::Restart => "restart",
    }
}

struct ProblemCounts(Arc<Problems>);

impl std::fmt::Debug for ProblemCounts {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("ProblemCounts")
    }
}

impl Collector for ProblemCounts {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> std::fmt::Result {
        let counts = Family::<[(&str, &str); 2], Gauge>::default();
        let count = |code, impact, by| {
            counts.get_or_create(&[("code", code), ("impact", impact_name(impact))]).inc_by(by)
        };
        // So that a node without problems has the metric too.
        count("disk", Impact::Changes, 0);
        for Problem { kind, .. } in self.0.list() {
            count(kind.code, kind.impact, 1);
        }
        let help = "Problems that `dockless status` lists, by their code and what the node cannot do";
        counts.encode(encoder.encode_descriptor("problems", help, None, counts.metric_type())?)
    }
}
