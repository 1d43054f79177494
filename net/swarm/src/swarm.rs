//! The type [`Swarm`]: the membership of a node, and the operations that the rest of the node can call.
//!
//! A swarm is a peer-to-peer group of nodes that share a secret and replicate each other's images. A token contains
//! that secret and the addresses of some members.

pub(crate) mod agents;
mod backup;
mod guests;
mod jobs;
mod names;
mod node_keys;
mod problems;
mod requests;
mod rules;
mod share;
mod status;
pub(crate) mod stopping;
mod uses;

use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock, Weak};

use dockless_accounts::SharedAccounts;
use dockless_meta::NodeId;
use dockless_peers::Settings;
use dockless_registry::{Access, InternalRegistry, Source};
use dockless_runtime::{BoxFuture, MetricRegistry, Runtime, async_trait};
use dockless_store::shared_uploads::{UploadHolder, UploadPeers};
use dockless_store::{BlobStore, UploadId, UploadStatus};
use dockless_transport::links::StartLinks;
use dockless_transport::{IncomingStream, SECRET_BYTES, Secret};
use tokio::sync::mpsc;

use self::uses::UseReports;
use crate::Token;
use crate::account_upkeep::AccountUpkeep;
use crate::connection::{Connection, JoinKind, find_member};
use crate::error::{HandOverError, SwarmError};
use crate::merge::Merges;
use crate::merge::effects::Forecast;
use crate::rotator::Rotator;
use crate::swarm::stopping::LEFT_BEHIND_FILE;

/// The swarm membership of a node. It exists in every node, but does nothing until the node joins a swarm.
pub struct Swarm {
    /// The state of the membership, and the components that run while the node is in a swarm.
    pub(crate) connection: Arc<Connection>,
    /// Replaces the swarm's secret.
    rotator: Arc<Rotator>,
    /// Merges this node's accounts with those of the swarm.
    merges: Merges,
    use_reports: UseReports,
}

impl std::fmt::Debug for Swarm {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Swarm").field("settings", &self.connection.settings).finish_non_exhaustive()
    }
}

impl Swarm {
    /// Creates the membership, whose state is stored in `directory`. Connections of other members are sent to
    /// `connections`, whose receiver must answer their HTTP requests.
    #[must_use]
    pub fn new(
        runtime: Runtime,
        settings: Settings,
        directory: PathBuf,
        access: Arc<Access>,
        connections: mpsc::Sender<IncomingStream>,
        metrics: &MetricRegistry,
    ) -> Arc<Self> {
        let connection = Connection::new(runtime, settings, directory, access, connections, metrics);
        let rotator = Rotator::new(connection.clone());
        let merges = Merges { connection: connection.clone(), forecast: OnceLock::new() };
        Arc::new(Self { connection, rotator, merges, use_reports: UseReports::default() })
    }

    /// The accounts and settings that the members share.
    pub fn accounts(&self) -> &Arc<SharedAccounts> {
        &self.connection.accounts
    }

    /// The token for other nodes to join, with the addresses of this node; [`SwarmError::Alone`] outside a swarm.
    pub fn token(&self) -> Result<Token, SwarmError> {
        self.connection.token()
    }

    /// Waits while this node switches to a new secret, so that it hands out no token of the replaced one.
    pub async fn until_secret_is_switched(&self) {
        self.rotator.until_switched().await;
    }

    /// Sets the `forecast` that predicts the effects of merging this node's accounts with those of the swarm. Later
    /// calls are ignored.
    pub fn forecast_with(&self, forecast: Weak<dyn Forecast>) {
        self.merges.forecast.get_or_init(|| forecast);
    }

    /// Sets the registry whose content is shared, and the container engines whose images are offered. Must be called
    /// once before the node joins a swarm.
    pub fn attach(&self, registry: InternalRegistry, engines: Vec<Arc<dyn Source>>) {
        // A second call has no effect.
        let _ = self.connection.registry.set((registry, engines));
    }

    /// Lets other members continue the uploads in the store of this node. Only the first call has an effect.
    pub fn share_uploads(&self, own: Arc<dyn BlobStore>) {
        self.connection.uploads.own.get_or_init(|| own);
    }

    /// Connects to other members through these links instead of libp2p. Must be called before the node joins a swarm.
    pub fn use_links(&self, links: Arc<StartLinks>) {
        self.connection.links.get_or_init(|| links);
    }

    /// Joins the swarm of `token`, or the one that the node was in when it was stopped.
    ///
    /// # Errors
    /// [`SwarmError`]. It is not an error if no other member answers.
    pub fn start(self: &Arc<Self>, token: Option<Token>) -> BoxFuture<'_, Result<(), SwarmError>> {
        Box::pin(async move {
            // A guest is a node that pulls from a swarm without being a member. It only connects. It does not start the
            // tasks below, because they would let other guests change its secret or key.
            if let (Some(_), Some(token)) = (self.connection.guest.get(), &token) {
                return self.connection.run(token.clone(), JoinKind::Joiner).await;
            }
            self.connection.runtime.spawn("new secret of the swarm", self.rotator.clone().watch_secret());
            self.connection.runtime.spawn("heartbeats", self.connection.clone().send_heartbeats());
            // This task detects when a new member has received the replicas that it should store.
            self.connection.runtime.spawn("share of a new member", self.clone().await_share());
            AccountUpkeep::start(self.connection.clone(), self.rotator.clone());
            let _changing = self.connection.changing.lock().await;
            if self.connection.state.exists(LEFT_BEHIND_FILE).await? {
                // Remove the list of repositories that were unreplicated at the last stop, because it could be mistaken
                // for the result of this run. A failure must not keep the node from starting.
                let _ = self.connection.state.remove(LEFT_BEHIND_FILE).await;
            }
            let registry = self.connection.registry.get().map(|(registry, _)| registry);
            // Choose the token to join with. Ignore the configured token if this node has left that token's swarm.
            let token = match self.connection.joining.unless_left(registry, token).await? {
                // The swarm has replaced the configured secret, so use the stored token instead.
                Some(token) if self.connection.state.is_replaced(&token).await? => {
                    let current = self.connection.state.token().await?;
                    if current.is_none() {
                        tracing::warn!(
                            "the configured swarm token was replaced, so this node joins no swarm"
                        );
                    }
                    current
                }
                Some(token) => {
                    let stored = self.connection.state.token().await.ok().flatten();
                    if stored.is_some_and(|stored| stored.secret != token.secret) {
                        // A node that presents a replaced secret normally gets the current one. Stop that exchange,
                        // because the configured token may belong to another swarm.
                        self.connection.state.expire_former().await?;
                    }
                    Some(token)
                }
                None => self.connection.state.token().await?,
            };
            let Some(token) = token else { return Ok(()) };
            self.connection.run(token.clone(), JoinKind::Returner).await?;
            // Store the token. Otherwise, if this node were later started without the configured token, it would run
            // alone and accept logins that the swarm has revoked.
            let stored = self.connection.state.token().await.ok().flatten();
            let is_stored = stored.is_some_and(|stored| stored.secret == token.secret);
            if self.connection.accounts.is_shared()
                && !is_stored
                && let Err(error) = self.connection.state.keep_token(&token).await
            {
                tracing::warn!(%error, "storing the token of the swarm failed; keep it in the configuration");
            }
            Ok(())
        })
    }

    /// Creates a new swarm with this node as its first member, and returns the token for others.
    pub async fn create(&self) -> Result<Token, SwarmError> {
        let mut secret = [0; SECRET_BYTES];
        self.connection.runtime.entropy.fill(&mut secret);
        self.enter(Token::new(Secret(secret), Vec::new()), JoinKind::Founder).await?;
        self.connection.token()
    }

    /// Joins a swarm. The node stays in it after a restart.
    pub async fn join(&self, token: Token) -> Result<(), SwarmError> {
        self.enter(token, JoinKind::Joiner).await
    }

    async fn enter(&self, token: Token, join_kind: JoinKind) -> Result<(), SwarmError> {
        let _changing = self.connection.changing.lock().await;
        if let Some(running) = self.connection.running() {
            if running.token.secret != token.secret {
                return Err(SwarmError::Joined);
            }
            // The node is already in this swarm. Try the token's addresses, because all members may have moved.
            running.peers.discovery.bootstrap(token.addresses).await;
            return Ok(());
        }
        if let Err(error) = self.connection.run(token.clone(), join_kind).await {
            self.connection.accounts.leave().await?;
            return Err(error);
        }
        self.connection.state.keep_token(&token).await?;
        Ok(())
    }

    /// Leaves the swarm. What only this node has is copied to other members first, unless `force` is set. This node
    /// keeps its images.
    pub async fn leave(&self, force: bool) -> Result<(), SwarmError> {
        let _changing = self.connection.changing.lock().await;
        let running = self.connection.running().ok_or(SwarmError::Alone)?;
        let _leaving = if force || running.peers.is_only_member() {
            None
        } else {
            running.check_nothing_stays()?;
            Some(running.replication.hand_over(&running.heartbeats).await?)
        };
        // Tell the other members when images were last pulled here, because their retention rules need these times.
        running.hand_over_uses().await;
        if self.connection.accounts.is_shared()
            && let Some(exchange) = self.connection.accounts.exchange()
            && !exchange.hand_over().await
            && !force
        {
            return Err(HandOverError::Accounts.into());
        }
        self.connection.joining.note_leaving(&running.peers.discovery.members()).await?;
        running.heartbeats.announce_departure().await;
        self.connection.accounts.leave().await?;
        self.connection.state.forget().await?;
        self.connection.is_member.store(false, Ordering::SeqCst);
        self.connection.stop();
        self.connection.under_replicated.set(0);
        running.peers.registry.set_member(None).await?;
        // Remove the member list again, because a background task may have saved it before it stopped. The node would
        // otherwise list these members in its next swarm.
        self.connection.state.remove("absent").await?;
        Ok(self.connection.state.remove("members").await?)
    }

    /// Removes a member that is gone for good from the lists of all members. Returns its id.
    ///
    /// # Errors
    /// [`SwarmError`], if `name` is not the name or id of exactly one member, or if that member still answers.
    pub async fn forget(&self, name: &str) -> Result<NodeId, SwarmError> {
        let running = self.connection.running().ok_or(SwarmError::Alone)?;
        let node = match find_member(&running.peers.discovery.members(), name) {
            Err(SwarmError::NoSuchMember(_)) => find_member(&running.peers.unlisted_absentees(), name)?.node,
            listed => listed?.node,
        };
        // Send the member a heartbeat, and refuse to remove the member if it answers.
        if !running.heartbeats.call([node].into()).await.is_empty() {
            return Err(SwarmError::Connected(name.to_owned()));
        }
        running.peers.discovery.disconnect(node).await;
        // The member's record of recent pulls is lost. Mark all images as used now, so that retention rules do not
        // delete an image that is still in use.
        running.peers.registry.retention().note_lost_uses().await?;
        running.peers.note_departure(node);
        running.save_members(&self.connection.state).await?;
        running.heartbeats.spread_departures().await;
        Ok(node)
    }
}

#[async_trait]
impl UploadPeers for Swarm {
    async fn find_upload(&self, id: &UploadId) -> Option<(Box<dyn UploadHolder>, UploadStatus)> {
        let peers = self.connection.running()?.peers.clone();
        self.connection.uploads.find(peers, id).await
    }
}
