//! Applies the settings of the registry to the running node, whenever the ledger or the configuration file changes them.

mod accepted;
mod change;
mod connections;
mod effects;
mod loaded;
mod marks;
mod restrictions;
mod rule_states;
mod state;
mod upstreams;

use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use dockless_api::{SettingsApi, SettingsRefusal, SettingsRequest};
use dockless_cluster::Cluster;
use dockless_config::Settings;
use dockless_config::failure::Failure;
use dockless_config::shared::history::History;
use dockless_config::shared::rows::Rows;
use dockless_meta::{Ledger, LedgerError};
use dockless_ndn::NdnSource;
use dockless_registry::access::Access;
use dockless_registry::{InternalRegistry, Source};
use dockless_rest::replication::{RuleStatus, RunRule};
use dockless_rest::settings::{
    AppliedSettings, OwnRules, RuleState, RuleStates, SettingsHistory, StoredRule, StoredSettings,
};
use dockless_runtime::{Runtime, async_trait, timeout};
use dockless_swarm::Swarm;
use parking_lot::Mutex;

use self::accepted::{AcceptedUpstreams, Node};
use self::loaded::{Loaded, Loader};
use self::state::{InForce, Stored};
use super::access::UnsavedKey;
use super::protection::{Exposure, LastProtection, Present};
use super::workers::Workers;
use super::{Context, failed};

/// How soon the ledger is read again after that failed, as while the node joins a cluster.
const RETRY_AFTER: Duration = Duration::from_millis(200);

/// How often an upstream that is left out is checked again. Another member may turn out to mirror it.
const RECHECK_EVERY: Duration = Duration::from_millis(500);

const APART: &str = "the settings in the ledger apply on this node only, because it does not share the accounts of its \
                     swarm; `dockless swarm merge` changes that";

const NO_RULE_LEFT: &str = "the registry has had access rules, but this node has none, so the users of its password \
                            file may do nothing: add a rule to `access.rules`";

/// The most members that a message names.
const NAMED_MAX: usize = 10;

/// The settings of a node that is starting.
pub(super) struct Opened {
    loader: Loader,
    state: State,
    rules_hash: u64,
}

struct State {
    stored: Stored,
    in_force: InForce,
    record: LastProtection,
    exposure: Option<Exposure>,
    accepted: AcceptedUpstreams,
    unsaved_key: Option<UnsavedKey>,
}

impl State {
    /// Takes note of the protection in force, or fails if the node would lose its logins by accident.
    fn check_protection(&mut self, runtime: &Runtime) -> Result<(), Failure> {
        let InForce { file, shared, settings, .. } = &self.in_force;
        let (has_logins, has_users) = (settings.has_logins(), self.stored.has_users);
        let (file, shared, marks) = (&file.settings, &shared.settings, self.stored.marks);
        let present = Present { file, shared, has_logins, has_users, members_have_logins: marks.logins };
        self.record.update(&*runtime.disk, &present)?;
        self.in_force.file_had_rules = self.record.has_had_rules() || marks.rules;
        Ok(())
    }

    /// Fails if the node would start with less protection than its data had, or be open to other machines.
    fn check_start(&mut self, runtime: &Runtime, ledger: &dyn Ledger) -> Result<(), Failure> {
        let InForce { file, shared, settings, .. } = &self.in_force;
        if settings.has_logins() || !self.record.had_logins() || file.settings.access.open {
            self.record.check_nothing_is_missing(&file.settings, &shared.settings)?;
        }
        self.check_protection(runtime)?;
        let settings = &self.in_force.settings;
        // It may get its logins from the other members, and until then serves only its own machine.
        let is_new_member = settings.has_join_token()
            && !ledger.view().and_then(|view| view.totals()).is_ok_and(|totals| totals.repositories > 0);
        match &self.exposure {
            Some(exposure) if !settings.has_logins() && !is_new_member => Err(exposure.refusal()),
            _ => Ok(()),
        }
    }

    fn save_protection(&mut self, runtime: &Runtime) {
        self.record.save(&*runtime.disk);
        if self.in_force.settings.has_logins() {
            self.unsaved_key.take_if(|key| key.save(&*runtime.disk));
        }
    }
}

impl Opened {
    /// Reads the settings in the ledger and the files of the configuration, and gives `access` its rules. `via` is sent to
    /// upstreams in the header of that name.
    pub(super) async fn new(
        context: &Context<'_>,
        ledger: Arc<dyn Ledger>,
        access: &Access,
        unsaved_key: Option<UnsavedKey>,
        via: &str,
        exposure: Option<Exposure>,
    ) -> Result<Self, Failure> {
        let Context { runtime, settings, metrics, directory, .. } = context;
        let stored = read(&*ledger, settings).map_err(failed("cannot read the accounts"))?;
        let loader = Loader::new(runtime.clone(), metrics.clone(), via.to_owned(), settings);
        let (within, file, keys) = (runtime.clone(), Settings::clone(settings), directory.keys());
        let open = move || -> Result<Self, Failure> {
            let file = Arc::new(loader.all(file, 0, &Loaded::default())?);
            let alone = InForce::new(&loader, file.clone(), Arc::default(), None).valid()?;
            let shared = Arc::new(loader.usable(stored.rows.usable(), &Loaded::default()));
            let in_force = InForce::new(&loader, file, shared, Some(&alone));
            let record = LastProtection::read(&*within.disk, &keys)?;
            let accepted = AcceptedUpstreams::read(&*within.disk, &keys)?;
            let mut state = State { stored, in_force, record, exposure, accepted, unsaved_key };
            state.check_start(&within, &*ledger)?;
            state.save_protection(&within);
            // Before the registry gets its upstreams. The first swap reports the problems.
            let node = Node { runtime: &within, ledger: &*ledger, registry: None, cluster: None };
            state.accepted.update(&node, &mut state.in_force);
            let rules_hash = state.in_force.file.settings.rules_hash(&*within.disk);
            Ok(Self { loader, state, rules_hash })
        };
        let opened =
            runtime.blocking("load settings", open).await.map_err(failed("cannot load the settings"))??;
        access.replace(opened.state.in_force.access_rules());
        Ok(opened)
    }

    /// The settings of the registry, without the keys for decryption.
    pub(super) fn registry(&self, context: &Context<'_>) -> dockless_registry::Settings {
        self.state.in_force.registry(context.directory.path())
    }

    pub(super) fn upstreams(&self) -> Vec<Arc<dyn Source>> {
        self.state.in_force.upstreams()
    }

    /// Starts the webhooks, and follows the ledger from now on.
    pub(super) fn start(
        self,
        context: &Context<'_>,
        ledger: Arc<dyn Ledger>,
        access: Arc<Access>,
        registry: InternalRegistry,
        cluster: Arc<Cluster>,
        swarm: Arc<Swarm>,
    ) -> Arc<LiveSettings> {
        let runtime = context.runtime.clone();
        let live = Arc::new(LiveSettings {
            workers: Workers::new(context, registry.clone(), ledger.clone(), &cluster),
            ledger,
            ndn: OnceLock::new(),
            changing: tokio::sync::Mutex::default(),
            data: context.directory.path().to_owned(),
            is_agent: context.settings.agent.is_on(),
            shown: Mutex::new(Shown { file: self.state.in_force.file.clone(), problems: Vec::new() }),
            checked_index: AtomicU64::new(u64::MAX),
            checked_revision: AtomicU64::new(u64::MAX),
            loader: self.loader,
            state: Arc::new(tokio::sync::Mutex::new(self.state)),
            runtime: runtime.clone(),
            access,
            registry,
            cluster,
            swarm,
        });
        live.swarm.forecast_with(Arc::<LiveSettings>::downgrade(&live));
        live.announce(context.settings, self.rules_hash);
        live.swap(&mut live.state.try_lock().expect("nobody else has the settings yet"));
        runtime.spawn("follow the settings", live.clone().follow());
        runtime.spawn("tell the members about protections", live.clone().keep_marks());
        runtime.spawn(
            "watch the accounts",
            crate::access::watch_accounts(
                runtime.clone(),
                Arc::downgrade(&live.access),
                context.data.clone(),
            ),
        );
        live
    }
}

/// Swaps the running parts of the node when the settings change.
pub(super) struct LiveSettings {
    runtime: Runtime,
    loader: Loader,
    pub(super) ledger: Arc<dyn Ledger>,
    access: Arc<Access>,
    registry: InternalRegistry,
    cluster: Arc<Cluster>,
    swarm: Arc<Swarm>,
    pub(super) workers: Workers,
    ndn: OnceLock<Arc<NdnSource>>,
    data: PathBuf,
    is_agent: bool,
    /// Locked while the settings are swapped.
    state: Arc<tokio::sync::Mutex<State>>,
    /// Held during a change. All changes compare one revision, so concurrent ones would refuse each other.
    changing: tokio::sync::Mutex<()>,
    shown: Mutex<Shown>,
    /// The newest command, and the newest revision of the rows, that are known to be applied. See
    /// [`LiveSettings::mark`].
    checked_index: AtomicU64,
    checked_revision: AtomicU64,
}

/// What requests show without waiting for a swap.
#[derive(Clone)]
struct Shown {
    file: Arc<Loaded>,
    problems: Vec<String>,
}

impl LiveSettings {
    /// Applies changes of the ledger that no request has noticed yet, until the ledger ends.
    async fn follow(self: Arc<Self>) {
        let mut applied = self.ledger.applied();
        loop {
            applied.borrow_and_update();
            if self.is_current() || self.clone().refresh().await.is_ok() {
                let changed = if self.state.lock().await.in_force.left_out.is_empty() {
                    applied.changed().await
                } else {
                    self.runtime.clock.sleep(RECHECK_EVERY).await;
                    self.clone().recheck_upstreams().await;
                    applied.has_changed().map(drop)
                };
                if changed.is_err() {
                    return;
                }
            } else if matches!(self.ledger.check(), Err(LedgerError::Stopped)) && !self.cluster.is_joined() {
                return;
            } else {
                let _elapsed = timeout(&*self.runtime.clock, RETRY_AFTER, applied.changed()).await;
            }
        }
    }

    /// Begins to use the upstreams that no longer need to be left out.
    async fn recheck_upstreams(self: Arc<Self>) {
        let runtime = self.runtime.clone();
        let mut state = self.state.clone().lock_owned().await;
        let recheck = move || {
            let left_out = state.in_force.left_out.clone();
            self.accept_upstreams(&mut state);
            if state.in_force.left_out != left_out {
                self.swap(&mut state);
            }
        };
        let _stopping = runtime.blocking("check upstreams", recheck).await;
    }

    /// Decides which upstreams are used; returns a message for each of the others. Blocks.
    fn accept_upstreams(&self, state: &mut State) -> Vec<String> {
        let node = Node {
            runtime: &self.runtime,
            ledger: &*self.ledger,
            registry: Some(&self.registry),
            cluster: Some(&self.cluster),
        };
        state.accepted.update(&node, &mut state.in_force)
    }

    /// Tells the source for NDN which registries it may ask about, now and after each change.
    pub(super) async fn add_ndn(&self, ndn: Arc<NdnSource>) {
        let state = self.state.lock().await;
        self.ndn.get_or_init(|| ndn).set_registries(state.in_force.public_upstreams());
    }

    /// Takes the settings of the registry from a configuration that was read again.
    pub(super) async fn reload(self: Arc<Self>, settings: Settings) -> Result<(), Failure> {
        let (runtime, mut state) = (self.runtime.clone(), self.state.clone().lock_owned().await);
        let (this, previous) = (self.clone(), state.in_force.clone());
        let load = move || -> Result<InForce, Failure> {
            let file = previous.file.settings.with_rules_of(&settings);
            file.check()?;
            let file = Arc::new(this.loader.all(file, 0, &previous.file)?);
            InForce::new(&this.loader, file.clone(), Arc::default(), Some(&previous)).valid()?;
            Ok(InForce::new(&this.loader, file, previous.shared.clone(), Some(&previous)))
        };
        let in_force =
            runtime.blocking("reload settings", load).await.map_err(failed("cannot load the settings"))??;
        if !self.is_agent {
            upstreams::check_names(&self, &state.in_force, &in_force).await?;
        } else if in_force.file.settings.upstream != state.in_force.file.settings.upstream {
            tracing::warn!("an agent takes changes of `upstream` at its next start");
        }
        let apply = move || {
            state.in_force = in_force;
            self.swap(&mut state);
            let file = &state.in_force.file.settings;
            self.announce(file, file.rules_hash(&*self.runtime.disk));
        };
        runtime.blocking("apply settings", apply).await.map_err(failed("cannot apply the settings"))
    }

    /// Reads the rows, and applies them if they have changed. Blocks.
    fn read_and_swap(&self, state: &mut State) -> Result<(), LedgerError> {
        // Read first, so that a later change is noticed by the next request.
        let revision = self.mark(Stored::revision(&self.ledger.view()?)?);
        let stored = read(&*self.ledger, &state.in_force.file.settings)?;
        if stored != state.stored {
            let previous = &state.in_force;
            let shared = match stored.rows == state.stored.rows {
                true => previous.shared.clone(),
                false => {
                    tracing::info!(
                        version = stored.rows.version(),
                        "the settings of the registry have changed"
                    );
                    Arc::new(self.loader.usable(stored.rows.usable(), &previous.shared))
                }
            };
            state.in_force = InForce::new(&self.loader, previous.file.clone(), shared, Some(previous));
            state.stored = stored;
            self.swap(state);
        } else if state.accepted.has_new_ledger(&*self.ledger) {
            self.swap(state);
        }
        self.checked_revision.store(revision, Ordering::Release);
        Ok(())
    }

    /// Gives the running parts the settings in force. Blocks.
    fn swap(&self, state: &mut State) {
        let mut problems = state.in_force.shared.problems.clone();
        problems.extend(state.in_force.mistake.iter().map(|mistake| {
            format!(
                "the settings in the ledger do not fit each other or this node's configuration: {mistake}"
            )
        }));
        problems.extend(self.accept_upstreams(state));
        if state.check_protection(&self.runtime).is_err() {
            state.in_force.settings.access.accounts = true;
            let problem = if state.in_force.settings.tls.domains.is_empty() {
                "this node needs logins because its data had them, but no setting says so, and it would not start \
                 again: give it the password file of the other members, or set `access.accounts = true`, or else \
                 `access.open = true`, with `dockless settings apply` or in its configuration"
            } else {
                "this node needs logins because it has `tls.domains`, but no setting says so, and it would not start \
                 again: set `access.accounts = true`"
            };
            problems.push(problem.to_owned());
        }
        let in_force = &state.in_force;
        if !in_force.settings.has_logins() {
            problems.extend(state.exposure.as_ref().map(Exposure::problem));
        }
        let access = &in_force.settings.access;
        if in_force.has_lost_rules() && access.htpasswd.is_some() && !access.accounts {
            problems.push(NO_RULE_LEFT.to_owned());
        }
        self.access.replace(in_force.access_rules().with_private_caches(self.registry.private_caches()));
        let decryption = self.registry.settings().decryption.clone();
        self.registry
            .replace_settings(dockless_registry::Settings { decryption, ..in_force.registry(&self.data) });
        if let Some(ndn) = self.ndn.get() {
            ndn.set_registries(in_force.public_upstreams());
        }
        let mut mirrored = Vec::from_iter(accepted::names_of(&in_force.file));
        mirrored.retain(|name| !in_force.is_left_out(name));
        self.cluster.announce_upstreams(mirrored);
        if !self.is_agent {
            let moved_in = self.workers.replication.replace(&in_force.rules());
            self.registry.replace_upstreams(&[in_force.upstreams(), moved_in].concat());
        }
        self.workers.replace(&in_force.webhooks(), &in_force.settings.sync);
        let mut shown = self.shown.lock();
        for problem in problems.iter().filter(|problem| !shown.problems.contains(problem)) {
            tracing::warn!("{problem}");
        }
        *shown = Shown { file: in_force.file.clone(), problems };
        drop(shown);
        state.save_protection(&self.runtime);
    }

    /// Tells the other members what this node's file says.
    fn announce(&self, file: &Settings, rules_hash: u64) {
        self.cluster.announce_rules((&file.registry(&self.data).storage).into(), rules_hash);
        self.swarm.announce_rules(rules_hash);
    }

    /// The members that would ignore settings in the ledger.
    fn outdated_members(&self) -> Vec<String> {
        [self.cluster.members_without_settings(), self.swarm.members_without_settings()].concat()
    }

    fn shown(&self) -> Shown {
        self.shown.lock().clone()
    }

    /// Tells a number of this node's own ledger from the same one of a cluster that it has joined since.
    fn mark(&self, index: u64) -> u64 {
        (index << 1) | u64::from(self.ledger.is_replicated())
    }

    fn history(&self) -> Result<History, SettingsRefusal> {
        self.ledger.view().and_then(|view| History::read(&view)).map_err(unavailable)
    }

    fn rows(&self) -> Result<Rows, SettingsRefusal> {
        self.ledger.view().and_then(|view| Rows::read(&view)).map_err(unavailable)
    }
}

#[async_trait]
impl SettingsApi for LiveSettings {
    fn is_current(&self) -> bool {
        let Ok(view) = self.ledger.view() else { return false };
        let index = self.mark(view.index());
        if self.checked_index.load(Ordering::Acquire) == index {
            return true;
        }
        let checked = self.checked_revision.load(Ordering::Acquire);
        let is_current = Stored::revision(&view).is_ok_and(|revision| self.mark(revision) == checked);
        if is_current {
            self.checked_index.store(index, Ordering::Release);
        }
        is_current
    }

    async fn refresh(self: Arc<Self>) -> Result<(), SettingsRefusal> {
        let (runtime, mut state) = (self.runtime.clone(), self.state.clone().lock_owned().await);
        if self.is_current() {
            return Ok(());
        }
        let swapped = runtime.blocking("apply settings", move || self.read_and_swap(&mut state)).await;
        swapped.map_err(unavailable)?.map_err(unavailable)
    }

    async fn show(&self) -> Result<StoredSettings, SettingsRefusal> {
        let (rows, file, problems) = (self.rows()?, self.shown().file, self.problems().await);
        let (version, hidden) = (rows.version(), rows.document().hidden());
        let (rules, hidden) = (hidden.rules(), hidden.without_owners());
        Ok(StoredSettings {
            text: hidden
                .text(&format!("# The settings of the registry, version {version}"))
                .map_err(unavailable)?,
            settings: serde_json::to_value(hidden.table()).map_err(unavailable)?,
            file: toml::to_string(&file.settings.rules_as_table()).map_err(unavailable)?,
            version,
            problems,
            rules,
        })
    }

    async fn apply(self: Arc<Self>, request: SettingsRequest) -> Result<AppliedSettings, SettingsRefusal> {
        Box::pin(change::apply(self, request)).await
    }

    async fn states(&self) -> Result<RuleStates, SettingsRefusal> {
        let document = self.rows()?.document();
        Ok(RuleStates { states: Box::pin(rule_states::of(self, &document, document.rules())).await? })
    }

    async fn own_rules(&self, organisation: &str) -> Result<OwnRules, SettingsRefusal> {
        let rows = self.rows()?;
        let (rules, last_run_ms) =
            (rows.document().rules_of(organisation), self.registry.retention().last_run_ms());
        let states = rules.iter().map(|StoredRule { key, id, .. }| RuleState {
            last_run_ms: last_run_ms.filter(|_| key == "retention"),
            key: key.clone(),
            id: id.clone(),
            ..RuleState::default()
        });
        Ok(OwnRules { version: rows.version(), states: states.collect(), rules })
    }

    fn past_changes(&self) -> Result<SettingsHistory, SettingsRefusal> {
        Ok(SettingsHistory { history: self.history()?.changes().cloned().collect() })
    }

    fn replication(&self) -> Vec<RuleStatus> {
        self.workers.replication.statuses()
    }

    async fn run_rule(&self, run: &RunRule) -> Result<Option<u64>, SettingsRefusal> {
        if !*self.workers.is_live.borrow() {
            let why = super::drill::RESTORED_COPY.remedy;
            return Err(unavailable(format!("this node is a restored copy, and replicates nothing: {why}")));
        }
        self.workers.replication.request(run).await.map_err(unavailable)
    }

    async fn problems(&self) -> Vec<String> {
        let mut problems = self.shown().problems;
        problems.extend(self.rows().iter().flat_map(|rows| rows.document().ambiguous_times()));
        let differing =
            [self.cluster.members_with_other_rules(), self.swarm.members_with_other_rules()].concat();
        if !differing.is_empty() {
            problems.push(format!(
                "the configuration of {} has other settings of the registry than this node's: compare `dockless config`, \
                 and move them to `dockless settings`",
                named(&differing)
            ));
        }
        if self.rows().is_ok_and(|rows| !rows.is_empty()) {
            let outdated = self.outdated_members();
            if self.swarm.keeps_settings_apart() {
                problems.push(APART.to_owned());
            } else if !outdated.is_empty() {
                problems.push(format!(
                    "{} may ignore the settings in the ledger: upgrade or remove it",
                    named(&outdated)
                ));
            }
        }
        problems
    }
}

/// What the ledger has now. An agent is configured by its file alone.
fn read(ledger: &dyn Ledger, file: &Settings) -> Result<Stored, LedgerError> {
    if file.agent.is_on() { Ok(Stored::default()) } else { Stored::read(&ledger.view()?) }
}

/// Some of these members, for a message.
fn named(members: &[String]) -> String {
    match members.split_at_checked(NAMED_MAX) {
        Some((first, rest @ [_, ..])) => format!("{} and {} more", first.join(", "), rest.len()),
        _ => members.join(", "),
    }
}

fn unavailable(error: impl std::fmt::Display) -> SettingsRefusal {
    SettingsRefusal::Unavailable(error.to_string())
}
