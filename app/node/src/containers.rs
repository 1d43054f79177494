//! Tells the registry which containers the engines of this machine have, so that it keeps their images.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dockless_agent::Agent;
use dockless_engines::{Container, ContainerList, Engine};
use dockless_oci::RepositoryName;
use dockless_registry::fleet::{ContainerGroup, GROUPS_MAX, OwnContainers, REPORT_BYTES_MAX, Report};
use dockless_registry::{Registry, Source as _, SourceError};
use dockless_runtime::{ProblemKind, Reporter, Runtime, StateFile, Worker, async_trait};
use dockless_upstream::CLUSTER;
use futures_util::future::join_all;

use crate::sites::{Reporting, own_id};
use crate::{Context, Services};

/// The last list of each engine. It has the images that the engines have forgotten since.
const FILE: &str = "containers.json";
const FILE_BYTES_MAX: usize = 64 << 20;

/// How often the engines are asked, and how often a report that has not changed is sent.
const LIST_EVERY: Duration = Duration::from_secs(20);
const REPEAT_EVERY: Duration = Duration::from_secs(120);

/// The part of a report that is left for its other fields, above all the receipts of a guest.
const RESERVED_BYTES: usize = REPORT_BYTES_MAX / 4;

const UNREPORTED: ProblemKind = ProblemKind::warning(
    "containers",
    "the registry may not know all containers of this machine",
    "retention may delete their images",
    "remove the cause; the node keeps trying",
);

/// Who takes the reports.
enum Receiver {
    /// The registry of this node.
    Own(Registry),
    /// The servers of an agent or guest.
    Servers(Arc<Reporting>, Arc<Agent>),
}

pub(super) struct ContainerReporter {
    runtime: Runtime,
    engines: Vec<Arc<Engine>>,
    receiver: Receiver,
    id: String,
    file: StateFile<Lists>,
    problems: Reporter,
    state: tokio::sync::Mutex<State>,
}

/// By the labels of their engines.
type Lists = BTreeMap<String, ContainerList>;

struct State {
    lists: Lists,
    /// The last report that was taken, and when, on the monotonic clock.
    sent: Option<(Report, Duration)>,
}

impl ContainerReporter {
    /// Starts to report, unless the node has no engine or is an agent without servers.
    pub(super) async fn start(context: &Context<'_>, services: &Services) {
        let Context { runtime, data, .. } = context;
        if services.engines.is_empty() {
            return;
        }
        let receiver = match services.agent.as_ref().map(|parts| (&parts.reporting, &parts.agent)) {
            None => Receiver::Own(services.registry.for_clients()),
            Some((Some(reporting), agent)) => Receiver::Servers(reporting.clone(), agent.clone()),
            Some((None, _)) => return,
        };
        let file = StateFile::<Lists>::json(data.join(FILE), FILE_BYTES_MAX);
        // Without the file, each container is looked up anew.
        let mut lists = file.load_async(runtime).await.ok().flatten().unwrap_or_default();
        lists.retain(|label, _| services.engines.iter().any(|engine| engine.traits().label == *label));
        let this = Arc::new(Self {
            runtime: runtime.clone(),
            engines: services.engines.clone(),
            receiver,
            id: own_id(context).await,
            file,
            problems: runtime.reporter(),
            state: State { lists, sent: None }.into(),
        });
        if let Receiver::Own(registry) = &this.receiver {
            registry.running().fleet().set_own(Arc::<Self>::downgrade(&this));
        }
        let mut worker = Worker::every(runtime, "reporting containers", LIST_EVERY);
        runtime.spawn("report containers", async move {
            while worker.next_round().await {
                this.report_now().await;
            }
        });
    }

    /// Updates the lists. That of an engine that does not answer stays. Returns what an operator should know.
    async fn list(&self, lists: &mut Lists) -> Vec<String> {
        let unknown = ContainerList::default();
        let listing = self
            .engines
            .iter()
            .map(|engine| engine.containers(lists.get(&engine.traits().label).unwrap_or(&unknown)));
        let results = join_all(listing).await;
        let mut problems = Vec::new();
        let mut has_changed = false;
        for (engine, result) in self.engines.iter().zip(results) {
            match result {
                Ok(list) => {
                    has_changed |= lists.insert(engine.traits().label.clone(), list.clone()) != Some(list)
                }
                // An engine that is down is a problem of its own.
                Err(SourceError::Unavailable(_)) => {}
                Err(error) => problems.push(error.to_string()),
            }
        }
        if has_changed && let Err(error) = self.file.save_async(&self.runtime, lists).await {
            tracing::warn!(%error, "storing the list of containers failed; they are looked up anew after a restart");
        }
        problems
    }

    /// Returns whether the report was taken.
    async fn send(&self, report: &Report) -> Result<bool, String> {
        match &self.receiver {
            Receiver::Own(registry) => {
                registry.running().note(report.clone(), None).await.map_err(|error| error.to_string())?;
                Ok(true)
            }
            Receiver::Servers(servers, _) => Box::pin(servers.report_containers(report)).await,
        }
    }

    /// The proofs that the clients of a guest were allowed to pull the images.
    fn receipts(&self, groups: &[ContainerGroup]) -> BTreeMap<RepositoryName, String> {
        let Receiver::Servers(_, agent) = &self.receiver else { return BTreeMap::new() };
        let with_receipt = |name: RepositoryName| {
            let copy = RepositoryName::parse(&format!("{CLUSTER}/{name}")).ok()?;
            Some((name, agent.receipt(&copy)?))
        };
        groups.iter().flat_map(ContainerGroup::named_repositories).filter_map(with_receipt).collect()
    }
}

#[async_trait]
impl OwnContainers for ContainerReporter {
    async fn report_now(&self) {
        let mut state = self.state.lock().await;
        let mut problems = self.list(&mut state.lists).await;
        let (groups, omitted) = fitting_groups(&state.lists);
        if omitted > 0 {
            problems
                .push(format!("a report has no room for {omitted} of its images: remove stopped containers"));
        }
        let name = state.lists.values().find_map(|list| list.host_name.clone());
        let name = name.unwrap_or_else(dockless_config::host_name);
        let report = Report { id: self.id.clone(), name, receipts: self.receipts(&groups), groups };
        let now = self.runtime.clock.monotonic();
        let is_sent =
            state.sent.as_ref().is_some_and(|(sent, at)| *sent == report && now < *at + REPEAT_EVERY);
        // An empty report would say that there are no containers.
        if !is_sent && !state.lists.is_empty() {
            match self.send(&report).await {
                Ok(true) => state.sent = Some((report, now)),
                Ok(false) => {}
                Err(why) => problems.push(why),
            }
        }
        self.problems.replace(problems.iter().map(|why| UNREPORTED.with(why)));
    }
}

/// The groups that a report has room for, and the number of the others. Workloads give way first, and then the images
/// whose containers are stopped and old.
fn fitting_groups(lists: &Lists) -> (Vec<ContainerGroup>, usize) {
    let containers = || lists.values().flat_map(|list| list.containers.values());
    let detailed = grouped(containers(), true);
    if fitting(&detailed) == detailed.len() {
        return (detailed, 0);
    }
    let mut groups = grouped(containers(), false);
    groups.sort_by_key(|group| (group.running == 0, std::cmp::Reverse(group.since_ms)));
    let omitted = groups.split_off(fitting(&groups)).len();
    (groups, omitted)
}

/// How many of the first groups fit into a report.
fn fitting(groups: &[ContainerGroup]) -> usize {
    let mut bytes = RESERVED_BYTES;
    let fits = |group: &&ContainerGroup| {
        bytes += serde_json::to_vec(group).map_or(0, |text| text.len() + 1);
        bytes <= REPORT_BYTES_MAX
    };
    groups.iter().take(GROUPS_MAX).take_while(fits).count()
}

fn grouped<'a>(containers: impl Iterator<Item = &'a Container>, by_workload: bool) -> Vec<ContainerGroup> {
    let mut groups = BTreeMap::new();
    for Container { image, namespace, workload, created_ms, is_running } in containers {
        let owner = if by_workload { (namespace.as_deref(), workload.as_deref()) } else { (None, None) };
        let group = groups.entry((&image.name, &image.digests, owner)).or_insert_with(|| ContainerGroup {
            image: image.name.as_str().into(),
            digests: image.digests.as_slice().into(),
            namespace: owner.0.map(Into::into),
            workload: owner.1.map(Into::into),
            running: 0,
            stopped: 0,
            since_ms: *created_ms,
        });
        group.running += u32::from(*is_running);
        group.stopped += u32::from(!is_running);
        group.since_ms = group.since_ms.min(*created_ms);
    }
    groups.into_values().collect()
}

#[cfg(test)]
mod tests {
    use dockless_oci::Digest;
    use serde_json::json;

    use super::*;

    /// Containers with names of their own, of which only the first one runs.
    fn lists(containers: usize, images: usize) -> Lists {
        let container = |number: usize| {
            let digest = Digest::sha256(&(number % images).to_le_bytes());
            let container = json!({
                "image": { "name": "r.lan/app:1", "digests": [digest] },
                "workload": number.to_string(), "created_ms": number, "is_running": number == 0,
            });
            (number.to_string(), serde_json::from_value(container).unwrap())
        };
        [(
            String::new(),
            ContainerList { host_name: None, containers: (0..containers).map(container).collect() },
        )]
        .into()
    }

    #[test]
    fn a_long_report_loses_workloads_before_images() {
        let (groups, omitted) = fitting_groups(&lists(4, 2));
        assert_eq!((groups.len(), omitted), (4, 0));
        let (groups, omitted) = fitting_groups(&lists(3 * GROUPS_MAX, 2));
        assert_eq!((groups.len(), omitted, groups[0].running, groups[0].stopped), (2, 0, 1, 2_999));
        let (groups, omitted) = fitting_groups(&lists(GROUPS_MAX + 5, GROUPS_MAX + 5));
        assert_eq!((groups.len(), omitted, groups[0].running), (GROUPS_MAX, 5, 1));
    }
}
