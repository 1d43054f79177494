//! Creates, joins and leaves a cluster, and reports this node's state in it. On joining, the cluster's replicated
//! ledger (the registry's metadata) replaces the node's own ledger.
//!
//! The members replicate the ledger with Raft; "the raft" is this node's Raft instance. The *tables* are the ledger's
//! database on disk. A *guest* is a node that pulls from the cluster without being a member.

mod registry;

use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use dockless_meta::{Ledger as _, LedgerError, LocalLedger, OpenError, Replica, View};
use dockless_registry::InternalRegistry;
use dockless_rest::guests::KnownMember;
use dockless_rest::nodes::{ClusterMember, ClusterStatus};
use dockless_runtime::disk::remove_tree;
use dockless_runtime::{BoxFuture, Listener, Network, Runtime, StateFile};
use dockless_store::BlobStore;
use dockless_transport::{GuestStream, SECRET_BYTES, Secret, SecureChannel, StartError};
use dockless_volume::Engine;
use parking_lot::RwLock;

use crate::entry::{AppliedLog, Members, Node, Position, to_json};
use crate::identity::Identity;
use crate::keyring::{GuestQueue, Keyring, OnLoginKey};
use crate::ledger::RaftLedger;
use crate::member::{Member, Parts};
use crate::member_error::MemberError;
use crate::message::{Answer, PROTOCOL, Request};
use crate::node_ledger::NodeLedger;
use crate::peers::{Peers, SecureDial};
use crate::profile::{Policy, Profile, Versions};
use crate::raft_member::Content;
use crate::roster::Exclusion;
use crate::settings::Settings;
use crate::volumes::forget_group;
use crate::{Token, TokenError, listener};

/// The empty file, beside the raft's directory, that records that this node was removed from a cluster.
const REMOVED_FILE: &str = "removed-from-cluster";

/// How long the first member may take to become the leader.
const FOUNDED_WITHIN: Duration = Duration::from_secs(10);

/// How long a node may take to join, or to make further progress, before the caller gets `ClusterError::Waiting`.
const JOINED_WITHIN: Duration = Duration::from_secs(50);

/// How long a leader may take to write the snapshot for a joining node. The joining node sees no progress during that
/// time.
const STATE_WRITTEN_WITHIN: Duration = Duration::from_secs(600);

/// How long another node may take to answer.
const ANSWER_MAX: Duration = Duration::from_secs(2);

/// How long a member may take to dial this node and to report the result.
const PROBE_MAX: Duration = Duration::from_secs(10);

/// How long this node may take to learn of a committed removal.
const REMOVAL_SEEN_WITHIN: Duration = Duration::from_secs(5);

/// How long a starting node waits for a member to become reachable.
const REACHABLE_WITHIN: Duration = Duration::from_secs(60);

/// The retry interval of a node that is not a member yet.
const ASK_EVERY: Duration = Duration::from_secs(1);
/// The polling interval while the node's ledger opens.
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// The minimum length of an id prefix that identifies a node.
const ID_PREFIX_MIN: usize = 4;

/// Why an operation on the cluster failed.
#[derive(Debug, thiserror::Error)]
pub enum ClusterError {
    /// The node is in a cluster already.
    #[error("this node is in a cluster already")]
    Member,
    /// The node is in no cluster.
    #[error(
        "this node is in no cluster: `dockless cluster create` creates one, `dockless join TOKEN` joins one"
    )]
    Alone,
    /// The node is in a swarm.
    #[error("this node is in a swarm, and no node can be in a cluster too: `dockless swarm leave` first")]
    Swarm,
    /// The node has images, which joining would lose.
    #[error(
        "this node has images, and only an empty node can join: start it with an empty data directory, or create the cluster here with `dockless cluster create` and let the others join"
    )]
    NotEmpty,
    /// The node has volumes.
    #[error(
        "this node has volumes, and only an empty node can join: take snapshots, export them and remove the volumes, or create the cluster here with `dockless cluster create` and let the others join"
    )]
    HasVolumes,
    /// The token is invalid.
    #[error(transparent)]
    Token(#[from] TokenError),
    /// No member answers.
    #[error(
        "no node of the cluster answers ({0}): check that one runs, that this machine reaches it, and that the token is the current one"
    )]
    Unreachable(String),
    /// The node cannot listen for the other nodes.
    #[error(
        "cannot listen for the other nodes on {address}: {error}; `cluster.listen` names another address"
    )]
    Listen {
        address: SocketAddr,
        /// The error of the system.
        #[source]
        error: io::Error,
    },
    /// Several founders have images.
    #[error(
        "several of `cluster.founders` have images, and only one can bring its own: start the others with empty data \
         directories"
    )]
    SeveralWithImages,
    /// The configuration names founders, and this node is none of them.
    #[error("none of the addresses in `cluster.founders` leads to this node")]
    NoFounder,
    /// No node has this name, or several have.
    #[error("`{0}` names no node, or several: `dockless cluster status` shows their names and ids")]
    NoSuchNode(String),
    /// A node cannot be removed now.
    #[error("the node was not removed: {0}")]
    NotRemoved(#[source] MemberError),
    /// The cluster would not take this node.
    #[error("this node cannot join: {0}")]
    Refused(#[source] MemberError),
    /// The secret cannot be replaced now.
    #[error("the secret was not replaced: {0}")]
    NotRotated(#[source] MemberError),
    /// This node cannot become the only member.
    #[error("the cluster was not recovered: {0}")]
    NotRecovered(#[source] MemberError),
    /// The recovery failed after the raft was stopped.
    #[error("the cluster was not recovered: {0}; restart the node and try again")]
    RecoveryInterrupted(#[source] Box<ClusterError>),
    /// The cluster has not admitted this node yet.
    #[error(
        "the cluster has not admitted this node yet ({0}); the node keeps trying, see `dockless cluster status`"
    )]
    Waiting(String),
    /// The node's own ledger cannot be opened.
    #[error("cannot open the ledger: {0}")]
    Open(#[from] OpenError),
    /// The ledger failed.
    #[error("{0}")]
    Ledger(#[from] LedgerError),
    /// The certificates cannot be made.
    #[error(transparent)]
    Certificate(#[from] StartError),
    /// The files of the cluster cannot be used.
    #[error("cannot use the files of the cluster: {0}")]
    Files(#[from] io::Error),
}

/// How a node enters a cluster.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    /// As the first member, which keeps its data.
    Founder,
    /// As a further member, which must be empty.
    Joiner,
}

/// A node's part in a cluster. It exists in every node, but does nothing until the node is in a cluster.
pub struct Cluster {
    pub(crate) runtime: Runtime,
    pub(crate) settings: Settings,
    /// The current policy. It starts as the policy of `settings`, and changes when the configuration is reloaded.
    pub(crate) policy: RwLock<Policy>,
    tables: dockless_meta::Settings,
    /// The directory of the ledger.
    ledger_directory: PathBuf,
    /// The directory of the raft.
    directory: PathBuf,
    ledger: OnceLock<Arc<NodeLedger>>,
    content: Arc<OnceLock<Content>>,
    volumes: OnceLock<Arc<Engine>>,
    member: RwLock<Option<Arc<Member>>>,
    on_login_key: OnLoginKey,
    guests: GuestQueue,
    /// Whether the data directory has [`REMOVED_FILE`].
    has_left: AtomicBool,
    /// Whether this node has entered its cluster as [`Role::Founder`] since it started.
    is_founder: AtomicBool,
    /// Held while the node joins, leaves or recovers a cluster.
    pub(crate) changing: tokio::sync::Mutex<()>,
}

impl std::fmt::Debug for Cluster {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Cluster").field("settings", &self.settings).finish_non_exhaustive()
    }
}

impl Cluster {
    /// Opens the ledger of the node's cluster, or the node's own ledger if it is in no cluster.
    ///
    /// `directory` is the raft's directory. The caller makes sure that no other process uses the directories.
    ///
    /// # Errors
    /// [`ClusterError`]. It is not an error if no other node answers.
    pub fn open(
        runtime: Runtime,
        settings: Settings,
        ledger_directory: PathBuf,
        tables: dockless_meta::Settings,
        directory: PathBuf,
    ) -> BoxFuture<'static, Result<Arc<Self>, ClusterError>> {
        Box::pin(async move {
            let cluster = Arc::new(Self {
                runtime: runtime.clone(),
                policy: RwLock::new(settings.policy.clone()),
                settings,
                tables,
                ledger_directory,
                directory,
                ledger: OnceLock::new(),
                content: Arc::default(),
                volumes: OnceLock::new(),
                member: RwLock::default(),
                on_login_key: Arc::default(),
                guests: Arc::default(),
                has_left: AtomicBool::new(false),
                is_founder: AtomicBool::new(false),
                changing: tokio::sync::Mutex::default(),
            });
            let disk_runtime = runtime.clone();
            let raft_directory = cluster.directory.clone();
            let read = move || {
                let identity = Identity::read(&disk_runtime, &raft_directory);
                let has_left = disk_runtime.disk.stat(&raft_directory.with_file_name(REMOVED_FILE)).is_ok();
                (identity, has_left)
            };
            let (identity, has_left) =
                runtime.blocking("read the cluster", read).await.map_err(io::Error::other)?;
            cluster.has_left.store(has_left, Ordering::SeqCst);
            let ledger = match identity? {
                None => NodeLedger::alone(runtime.clone(), cluster.open_alone().await?),
                Some(identity) => {
                    NodeLedger::in_cluster(runtime.clone(), RaftLedger(cluster.resume(&identity).await?))
                }
            };
            let _ = cluster.ledger.set(ledger);
            if let Some(member) = cluster.member() {
                if cluster.may_go_alone(&member) {
                    cluster.go_on_alone().await?;
                } else if let Some(token) = &cluster.settings.token
                && !member.keyring.accepts(&token.secret)
                // If the secret cannot be adopted, the mismatch is reported as a problem.
                && cluster.adopt_secret(&member, token).await.is_ok()
                {
                    member.catch_up().await;
                }
            }
            Ok(cluster)
        })
    }

    /// Starts a member from its files.
    pub(crate) async fn resume(self: &Arc<Self>, identity: &Identity) -> Result<Arc<Member>, ClusterError> {
        let runtime = self.runtime.clone();
        let ledger_directory = self.ledger_directory.clone();
        let tables = self.tables.clone();
        let open = move || Replica::open(runtime, ledger_directory, tables);
        let replica = self.runtime.blocking("open the tables", open).await.map_err(io::Error::other)??;
        let replica = Arc::new(replica);
        let listeners = bind(&*self.runtime.network, &self.settings.listen)?;
        let member = self.start(identity, replica, listeners).await?;
        member.catch_up().await;
        Ok(member)
    }

    /// Calls `callback` with the members' shared key for login tokens, now and whenever that key changes. The callback
    /// gets `None` when the node leaves its cluster. A second call has no effect.
    pub fn on_login_key(&self, callback: impl Fn(Option<[u8; 32]>) + Send + Sync + 'static) {
        let _ = self.on_login_key.set(Box::new(callback));
        if let Some(member) = self.member() {
            member.keyring.publish_login_key();
        }
    }

    async fn open_alone(&self) -> Result<Arc<LocalLedger>, OpenError> {
        LocalLedger::open(self.runtime.clone(), self.ledger_directory.clone(), self.tables.clone()).await
    }

    /// The ledger of the node, whether it is in a cluster or not.
    #[must_use]
    pub fn ledger(&self) -> Arc<NodeLedger> {
        self.ledger.get().expect("it is set before anybody has the cluster").clone()
    }

    /// Sets the registry and the blob store from which the other members copy. Until then this node serves them no
    /// content.
    pub fn attach(self: &Arc<Self>, registry: InternalRegistry, blobs: Arc<dyn BlobStore>) {
        registry.set_membership(Arc::<Self>::downgrade(self));
        // A second call has no effect.
        let _ = self.content.set(Content { registry, blobs });
    }

    /// Sets the volume engine of this node. While the node is in a cluster, the engine has the cluster's volumes.
    ///
    /// # Errors
    /// If the files of the volumes cannot be used.
    pub fn attach_volumes(&self, engine: Arc<Engine>) -> BoxFuture<'_, Result<(), ClusterError>> {
        Box::pin(async move {
            let _guard = self.changing.lock().await;
            // A second call has no effect.
            let engine = self.volumes.get_or_init(|| engine).clone();
            match self.member() {
                Some(member) => Ok(member.volume_raft.attach_volumes(engine).await?),
                // Make the engine leave, because the node may have been removed from its cluster since the volumes were
                // opened.
                None => Ok(engine.leave().await.map_err(io::Error::other)?),
            }
        })
    }

    /// Passes the volumes on to a member that has just started.
    pub(crate) async fn share_volumes(&self, member: &Arc<Member>) {
        if let Some(engine) = self.volumes.get()
            && let Err(error) = Box::pin(member.volume_raft.attach_volumes(engine.clone())).await
        {
            tracing::error!(%error, "the volumes of the cluster cannot be used here until the node restarts");
        }
    }

    pub(crate) fn has_volumes(&self) -> bool {
        self.volumes.get().is_some_and(|engine| engine.has_volumes())
    }

    /// Whether this node is in a cluster.
    #[must_use]
    pub fn is_joined(&self) -> bool {
        self.member().is_some()
    }

    /// Whether the cluster has committed the removal of this node, while the node's configuration still names the
    /// cluster.
    #[must_use]
    pub fn is_removed(&self) -> bool {
        self.member().is_some_and(|member| member.exclusion() == Some(Exclusion::Removed))
    }

    /// Whether this node does the tasks that only one node may do. That is the leader of a cluster, or a node in no
    /// cluster.
    #[must_use]
    pub fn delivers(&self) -> bool {
        self.member().is_none_or(|member| member.leads())
    }

    pub(crate) fn member(&self) -> Option<Arc<Member>> {
        self.member.read().clone()
    }

    /// The token for other nodes to join.
    ///
    /// # Errors
    /// [`ClusterError::Alone`].
    pub fn token(&self) -> Result<Token, ClusterError> {
        let member = self.member().ok_or(ClusterError::Alone)?;
        Ok(Token { addresses: member.node.addresses.clone(), ..member.keyring.identity().token })
    }

    /// Sends the connections of guests to `queue` from now on. A second call has no effect.
    pub fn admit_guests(&self, queue: tokio::sync::mpsc::Sender<GuestStream>) {
        let _ = self.guests.set(queue);
    }

    /// Creates a cluster with this node as its first member. The node keeps its data. A second call returns the same
    /// token.
    ///
    /// # Errors
    /// [`ClusterError`]; the node then goes on alone.
    pub fn create(self: &Arc<Self>) -> BoxFuture<'_, Result<Token, ClusterError>> {
        Box::pin(async move {
            let mut secret = [0; SECRET_BYTES];
            self.runtime.entropy.fill(&mut secret);
            self.begin(Secret(secret)).await
        })
    }

    /// As [`Cluster::create`], with a secret that other nodes know already.
    pub(crate) async fn begin(self: &Arc<Self>, secret: Secret) -> Result<Token, ClusterError> {
        let _guard = self.changing.lock().await;
        if self.is_joined() {
            return self.token();
        }
        let token = Token { secret, addresses: self.settings.advertise.clone() };
        self.enter(&Identity::new(&self.runtime, token), Role::Founder).await?;
        self.token()
    }

    /// Joins the cluster of a token. Only an empty node can join. A member that has lost touch with its cluster takes
    /// the addresses and the secret from the token.
    ///
    /// # Errors
    /// [`ClusterError`]; the node then goes on alone, except after [`ClusterError::Waiting`].
    pub fn join(self: &Arc<Self>, token: Token) -> BoxFuture<'_, Result<(), ClusterError>> {
        Box::pin(async move {
            let _guard = self.changing.lock().await;
            if let Some(member) = self.member() {
                if let Some(exclusion) = member.exclusion() {
                    return Err(ClusterError::Refused(exclusion.into()));
                }
                if !member.keyring.accepts(&token.secret) {
                    self.adopt_secret(&member, &token).await?;
                }
                *member.survey.seeds.lock() = token.addresses;
                member.catch_up().await;
                return Ok(());
            }
            if self.has_volumes() {
                return Err(ClusterError::HasVolumes);
            }
            let identity = Identity::new(&self.runtime, token);
            self.check_reachability(&identity).await?;
            if let Some(engine) = self.volumes.get() {
                engine.renew_identity().await.map_err(io::Error::other)?;
            }
            self.enter(&identity, Role::Joiner).await?;
            let member = self.member().ok_or(ClusterError::Alone)?;
            if !member.wait_until(JOINED_WITHIN, || has_joined(&member)).await {
                return Err(ClusterError::Waiting("it takes longer than 50 seconds".to_owned()));
            }
            // The next survey reports an error.
            let _ = member.survey.survey().await;
            Ok(())
        })
    }

    /// Joins as [`Cluster::join`] does, and waits for as long as the state of a large cluster keeps arriving.
    ///
    /// # Errors
    /// As [`Cluster::join`].
    pub fn join_with_state(self: &Arc<Self>, token: Token) -> BoxFuture<'_, Result<(), ClusterError>> {
        Box::pin(async move {
            match self.join(token).await {
                Err(ClusterError::Waiting(_)) => {}
                joined => return joined,
            }
            let member = self.member().ok_or(ClusterError::Alone)?;
            let clock = &self.runtime.clock;
            // `join` has already waited for `JOINED_WITHIN`, so that time counts as time without progress.
            let mut last_progress = clock.monotonic().saturating_sub(JOINED_WITHIN);
            let mut applied = 0;
            while !member.wait_until(ASK_EVERY, || has_joined(&member)).await {
                let jobs = self.runtime.jobs.list();
                let is_arriving =
                    jobs.iter().any(|job| job.name == Replica::INSTALL_JOB && job.idle < JOINED_WITHIN);
                let applied_before = applied;
                applied = member.applied();
                let is_catching_up = || applied > applied_before && member.check().is_err();
                if is_arriving || is_catching_up() {
                    last_progress = clock.monotonic();
                }
                let awaits_state = applied == 0 && member.has_heard_leader();
                let patience = if awaits_state { STATE_WRITTEN_WITHIN } else { JOINED_WITHIN };
                if clock.monotonic() >= last_progress + patience || member.stopping.is_requested() {
                    return Err(ClusterError::Waiting(format!(
                        "no progress for {} seconds",
                        patience.as_secs()
                    )));
                }
            }
            // The next survey reports an error.
            let _ = member.survey.survey().await;
            Ok(())
        })
    }

    /// Removes a node, given by its name or the beginning of its id.
    ///
    /// The node keeps its images, and continues as a single node unless its configuration names the cluster. Unless
    /// `force` is set, a quorum of the other members must have all images.
    pub fn remove<'a>(
        self: &'a Arc<Self>,
        node: &'a str,
        force: bool,
    ) -> BoxFuture<'a, Result<(), ClusterError>> {
        Box::pin(async move {
            let member = self.member().ok_or(ClusterError::Alone)?;
            let nodes = member.members().nodes;
            let mut matching_ids = Vec::new();
            for (id, known) in &nodes {
                let is_id_prefix = node.len() >= ID_PREFIX_MIN && id.to_string().starts_with(node);
                if known.name == node || is_id_prefix {
                    matching_ids.push(*id);
                }
            }
            let [id] = matching_ids[..] else { return Err(ClusterError::NoSuchNode(node.to_owned())) };

            let is_removed = || {
                if id == member.id {
                    member.exclusion() == Some(Exclusion::Removed)
                } else {
                    !member.has_member(id)
                }
            };
            let leader = member.leader();
            let mut answer = member.changes.remove(id, force).await;
            // Retry once if the leader may have changed: a leader that is being removed hands over its leadership
            // first, and may stop before it has answered.
            if answer.is_err() {
                let may_have_handed_over =
                    member.leader() != leader || leader.is_none_or(|leader| leader.node_id == id);
                if may_have_handed_over && !member.wait_until(ANSWER_MAX, is_removed).await {
                    answer = member.changes.remove(id, force).await;
                }
            }
            if !is_removed() {
                answer.map_err(ClusterError::NotRemoved)?;
                member.wait_until(REMOVAL_SEEN_WITHIN, is_removed).await;
            }
            self.go_on_alone().await
        })
    }

    /// Whether this node has founded its cluster since it started, and so has brought all repositories into it. It is
    /// known before the ledger is replicated.
    pub fn is_founder(&self) -> bool {
        self.is_founder.load(Ordering::SeqCst)
    }

    /// Whether this node was removed from a cluster, and has joined none since. The agents of that cluster (nodes that
    /// cache images for one machine) may still send requests to this node.
    pub fn was_removed(&self) -> bool {
        self.is_removed() || (!self.is_joined() && self.has_left.load(Ordering::SeqCst))
    }

    /// Whether the cluster has committed the removal of this node, and the node may continue as a single registry
    /// because its configuration has no cluster token.
    fn may_go_alone(&self, member: &Member) -> bool {
        member.exclusion() == Some(Exclusion::Removed) && self.settings.token.is_none()
    }

    /// Turns a removed member into a single node that keeps its data. Does nothing if this node is not such a member.
    async fn go_on_alone(self: &Arc<Self>) -> Result<(), ClusterError> {
        let _guard = self.changing.lock().await;
        let Some(member) = self.member().filter(|member| self.may_go_alone(member)) else { return Ok(()) };

        // Record the removal durably.
        member.roster.save().await?;
        self.has_left.store(true, Ordering::SeqCst);
        let marker = StateFile::marker(self.directory.with_file_name(REMOVED_FILE)).public();
        marker.save_async(&self.runtime, &()).await?;

        // Stop the member. Readers keep seeing its last state.
        let ledger = self.ledger();
        let switch = ledger.switch().await;
        switch.pause(member.replica.view());
        self.leave_member(&member).await;
        if let Some(engine) = self.volumes.get()
            && let Err(error) = engine.leave().await
        {
            tracing::error!(%error, "volumes cannot be used here until the node restarts");
        }

        // Delete the files of the cluster, and open the tables as the node's own ledger.
        let runtime = self.runtime.clone();
        let directory = self.directory.clone();
        let tables = self.ledger_directory.clone();
        let forget = move || {
            // Delete the journal and the snapshots, because they end where the node joined the cluster. The tables
            // already contain every change that is recorded in them.
            remove_tree(&*runtime.disk, &tables.join("journal"))?;
            remove_tree(&*runtime.disk, &tables.join("snapshots"))?;
            runtime.disk.sync_dir(&tables)?;
            Identity::forget(&runtime, &directory)?;
            remove_tree(&*runtime.disk, &directory)
        };
        self.runtime.blocking("forget a cluster", forget).await.map_err(io::Error::other)??;
        switch.leave(self.open_alone().await?);
        tracing::info!("this node has left its cluster, and continues as a single node with its images");
        Ok(())
    }

    /// Joins as [`Cluster::join`] does, but retries for up to a minute until a member answers.
    ///
    /// # Errors
    /// As [`Cluster::join`].
    pub fn join_once_reachable(self: &Arc<Self>, token: Token) -> BoxFuture<'_, Result<(), ClusterError>> {
        Box::pin(async move {
            let until = self.runtime.clock.monotonic() + REACHABLE_WITHIN;
            loop {
                match self.join(token.clone()).await {
                    Err(ClusterError::Unreachable(_) | ClusterError::Refused(_))
                        if self.runtime.clock.monotonic() < until => {}
                    // The node keeps trying in the background.
                    Err(ClusterError::Waiting(_)) => return Ok(()),
                    joined => return joined,
                }
                self.runtime.clock.sleep(ASK_EVERY).await;
            }
        })
    }

    /// Creates the connections to other nodes for an identity that does not belong to a running member.
    pub(crate) fn peers_for(&self, identity: &Identity) -> Result<Arc<Peers>, ClusterError> {
        let channel = SecureChannel::new(&identity.token.secret, &identity.key(), PROTOCOL)?;
        let dial = SecureDial { network: self.runtime.network.clone(), channel };
        Ok(Peers::new(self.runtime.clone(), self.node(identity).key, Arc::new(dial)))
    }

    /// Makes sure that this node and a member reach each other before anything is changed here.
    async fn check_reachability(&self, identity: &Identity) -> Result<(), ClusterError> {
        let peers = self.peers_for(identity)?;
        let inviting = Node::at(identity.token.addresses.clone());
        let look = Request::Look { from: identity.id, announcement: None };
        let seen = match peers.ask(&inviting, &look, &[], ANSWER_MAX).await {
            Ok(Answer::Seen(seen)) => seen,
            Ok(_) => {
                return Err(ClusterError::Unreachable("the node in the token is not a member".to_owned()));
            }
            Err(error) => return Err(ClusterError::Unreachable(error.to_string())),
        };
        check_may_enter(&self.ledger().view()?, Role::Joiner)?;
        let name = seen.announcement.as_ref().map_or("in the token", |announced| &announced.node.name);
        Profile::check(seen.profile(), name).map_err(|why| ClusterError::Refused(why.into()))?;
        let probe = Request::Probe { node: self.node(identity), versions: Versions::OWN };
        let channel = SecureChannel::new(&identity.token.secret, &identity.key(), PROTOCOL)?;
        let probing = Box::pin(peers.execute_on(&inviting, &probe, PROBE_MAX));
        self.while_greeting(&channel, probing).await?.map_err(ClusterError::Refused)
    }

    /// Replaces the node's own ledger with the raft. After an error, the node continues with its own ledger.
    async fn enter(self: &Arc<Self>, identity: &Identity, role: Role) -> Result<(), ClusterError> {
        let listeners = bind(&*self.runtime.network, &self.settings.listen)?;
        let ledger = self.ledger();
        let switch = ledger.switch().await;
        let alone = switch.take()?.ok_or(ClusterError::Member)?;
        let refused = alone.view().map_err(ClusterError::from).and_then(|view| check_may_enter(&view, role));
        if let Err(error) = refused {
            switch.leave(alone);
            return Err(error);
        }
        match self.take_over(&alone, identity, role, listeners).await {
            Ok(member) => {
                self.is_founder.store(role == Role::Founder, Ordering::SeqCst);
                switch.join(RaftLedger(member.clone()));
                self.share_volumes(&member).await;
                Ok(())
            }
            Err(error) => {
                let disk = self.runtime.disk.clone();
                let directory = self.directory.clone();
                let forget = move || remove_tree(&*disk, &directory);
                self.runtime.blocking("forget a cluster", forget).await.map_err(io::Error::other)??;
                switch.leave(self.open_alone().await?);
                Err(error)
            }
        }
    }

    /// Turns the tables of the node's own ledger into a replica, and starts a member on them.
    async fn take_over(
        self: &Arc<Self>,
        alone: &LocalLedger,
        identity: &Identity,
        role: Role,
        listeners: Vec<Box<dyn Listener>>,
    ) -> Result<Arc<Member>, ClusterError> {
        forget_group(alone).await?;
        dockless_store::forget_cluster(alone).await?;
        let tables = alone.hand_over().await?;
        let runtime = self.runtime.clone();
        let ledger_directory = self.ledger_directory.clone();
        let replica =
            Arc::new(Replica::take_over(runtime.clone(), ledger_directory, self.tables.clone(), tables)?);
        let new_replica = replica.clone();
        let node = self.node(identity);
        let directory = self.directory.clone();
        let new_identity = identity.clone();
        let prepare = move || -> Result<(), ClusterError> {
            match role {
                Role::Joiner => new_replica.clear()?,
                Role::Founder => {
                    let index = new_replica.view().index();
                    // Record the existing data as if this node had been the leader from the beginning.
                    let position = Position { term: 1, leader: new_identity.id, index };
                    let members = Members::only(new_identity.id, node);
                    let applied = Some(position);
                    let members_since = Some(position);
                    let progress = AppliedLog { applied, members_since, members };
                    new_replica.apply(&[], index, &to_json(&progress))?;
                    new_replica.checkpoint()?;
                }
            }
            // Remove what a failed attempt has left behind.
            remove_tree(&*runtime.disk, &directory)?;
            Ok(new_identity.write(&runtime, &directory)?)
        };
        self.runtime.blocking("begin a cluster", prepare).await.map_err(io::Error::other)??;
        let member = self.start(identity, replica, listeners).await?;
        if role == Role::Founder && !member.wait_until(FOUNDED_WITHIN, || member.check().is_ok()).await {
            self.leave_member(&member).await;
            return Err(ClusterError::Files(io::Error::other("the first node did not become the leader")));
        }
        Ok(member)
    }

    /// Stops the running member, and withdraws the shared login key.
    async fn leave_member(&self, member: &Member) {
        *self.member.write() = None;
        if let Some(callback) = self.on_login_key.get() {
            callback(None);
        }
        if let Err(error) = member.stop().await {
            tracing::warn!(%error, "the raft of the ledger did not shut down cleanly");
        }
    }

    pub(crate) fn node(&self, identity: &Identity) -> Node {
        Node {
            key: identity.key().id().to_string(),
            name: self.settings.name.clone(),
            addresses: self.settings.advertise.clone(),
        }
    }

    /// Starts a member and its background tasks, and makes it the member of this node.
    async fn start(
        self: &Arc<Self>,
        identity: &Identity,
        replica: Arc<Replica>,
        listeners: Vec<Box<dyn Listener>>,
    ) -> Result<Arc<Member>, ClusterError> {
        let (secret, seeds) =
            self.settings.token.clone().map(|token| (token.secret, token.addresses)).unzip();
        let runtime = self.runtime.clone();
        let directory = self.directory.clone();
        let on_login_key = self.on_login_key.clone();
        let guests = self.guests.clone();
        let keyring = Keyring::new(runtime, directory, identity.clone(), secret, on_login_key, guests)?;
        let policy = self.policy.read().clone();
        let parts = Parts {
            runtime: self.runtime.clone(),
            id: identity.id,
            node: self.node(identity),
            peers: Peers::new(self.runtime.clone(), self.node(identity).key, keyring.clone()),
            keyring,
            profile: Profile::new(policy),
            seeds: seeds.unwrap_or_default(),
            replica,
            directory: self.directory.clone(),
            content: self.content.clone(),
            acknowledge: self.settings.acknowledge,
        };
        let member = Member::start(parts).await?;
        for listener in listeners {
            self.runtime.spawn("cluster listener", listener::run(member.clone(), listener));
        }
        member.keyring.publish_login_key();
        self.runtime.spawn("cluster membership", member.changes.clone().keep_membership());
        *self.member.write() = Some(member.clone());

        // Continue as a single node once the cluster removes this member.
        let cluster = self.clone();
        let watched_member = member.clone();
        self.runtime.spawn("cluster removal", async move {
            let mut roster = watched_member.roster.current.subscribe();
            tokio::select! {
                () = watched_member.stopping.requested() => return,
                _ = roster.wait_for(|roster| roster.exclusion.is_some()) => {}
            }
            // Wait for the ledger, which a starting node does not have yet.
            while cluster.ledger.get().is_none() {
                cluster.runtime.clock.sleep(LOOK_EVERY).await;
            }
            if let Err(error) = cluster.go_on_alone().await {
                tracing::error!(%error, "this node was removed from its cluster, and cannot continue as a single node");
            }
        });
        Ok(member)
    }

    /// The members that guests are told about, this member first.
    pub fn members_for_guests(&self) -> Vec<KnownMember> {
        let Some(member) = self.member() else { return Vec::new() };
        let known = |node: Node| KnownMember {
            id: node.key,
            name: node.name,
            addresses: node.addresses,
            zone: String::new(),
            upstreams: Vec::new(),
        };
        [member.node.clone()].into_iter().chain(member.others().into_values()).map(known).collect()
    }

    /// The status of the cluster. Asks all members.
    pub fn status(&self) -> BoxFuture<'_, ClusterStatus> {
        Box::pin(async move {
            let Some(member) = self.member() else { return ClusterStatus::default() };
            let problems = member.survey.all_problems();
            if member.exclusion() == Some(Exclusion::Removed) {
                return ClusterStatus { problems, ..ClusterStatus::default() };
            }
            let members = member.members();
            let applied = member.applied();
            let leader = member.leader().map(|leader| leader.node_id);
            let volumes_applied = member.volumes.applied();
            let running = member.statuses_of(&members).await;
            let needed = applied.max(member.delayed_entry(&running).await.unwrap_or(0));
            let describe = |(id, node): (&u64, &Node)| {
                let seen = running.get(id);
                let role = if !members.is_voter(*id) {
                    "joining"
                } else if leader == Some(*id) && seen.is_some() {
                    "leader"
                } else {
                    "follower"
                };
                ClusterMember {
                    id: id.to_string(),
                    name: node.name.clone(),
                    own: *id == member.id,
                    connected: seen.is_some(),
                    role: role.to_owned(),
                    applied: seen.map(|seen| seen.applied),
                    // Report at least 1 for a node that is behind, because it cannot count the blobs of log entries
                    // that it lacks.
                    missing_blobs: seen.map(|seen| {
                        let is_behind = seen.applied < needed || seen.volumes_applied < volumes_applied;
                        if is_behind { seen.missing.max(1) } else { seen.missing }
                    }),
                    following: Some(seen.is_some_and(|seen| seen.writable)),
                    release: seen.and_then(|seen| Some(seen.profile()?.release.clone())),
                    addresses: node.addresses.clone(),
                }
            };
            let members = members.nodes.iter().map(describe).collect();
            ClusterStatus { joined: true, writable: member.check().is_ok(), members, problems }
        })
    }
}

/// Fails if the node is in a swarm, or wants to join although it has images.
fn check_may_enter(view: &View, role: Role) -> Result<(), ClusterError> {
    if view.member()?.is_some() {
        return Err(ClusterError::Swarm);
    }
    if role == Role::Joiner && !is_empty(view)? {
        return Err(ClusterError::NotEmpty);
    }
    Ok(())
}

/// Whether a node has no images.
pub(crate) fn is_empty(view: &View) -> Result<bool, LedgerError> {
    Ok(view.repositories(None, 1)?.is_empty() && view.blobs(None, 1)?.is_empty())
}

/// Listens for the other nodes.
pub(crate) fn bind(
    network: &dyn Network,
    addresses: &[SocketAddr],
) -> Result<Vec<Box<dyn Listener>>, ClusterError> {
    let has_v4 = addresses.iter().any(SocketAddr::is_ipv4);
    let mut listeners = Vec::new();
    for address in addresses {
        match network.listen(*address) {
            Ok(listener) => listeners.push(listener),
            // Ignore the error: the machine may have no IPv6.
            Err(error)
                if has_v4
                    && error.kind() != ErrorKind::AddrInUse
                    && address.ip() == IpAddr::V6(Ipv6Addr::UNSPECIFIED) => {}
            Err(error) => return Err(ClusterError::Listen { address: *address, error }),
        }
    }
    Ok(listeners)
}

/// Whether a node follows its cluster as a voter.
fn has_joined(member: &Member) -> bool {
    // `voters` is a list of voter sets. It has two sets while the membership changes (joint consensus).
    let is_settled = |members: Members| members.voters.len() == 1 && members.is_voter(member.id);
    member.check().is_ok() && member.applied_members().is_some_and(is_settled)
}
