//! Switches a member to a new secret of the swarm (a rotation).
//!
//! A rotation may exclude machines, which then do not get the new secret. A member that learns of an exclusion late
//! takes back the changes that it has accepted from that machine meanwhile. Each secret has a [`Generation`], which
//! numbers the secret and lists the exclusions. A fingerprint identifies a secret without revealing it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use dockless_meta::NodeId;
use dockless_peers::wire::{Gossip, Rotation};
use dockless_peers::{Generation, Step, fingerprint};
use dockless_rest::nodes::{ExcludedMember, Rotated};
use dockless_transport::{SECRET_BYTES, Secret};
use tokio::sync::Mutex;

use crate::Token;
use crate::connection::{Connection, Running, find_member};
use crate::error::SwarmError;
use crate::rotation::{
    GENERATION_FILE, LATE_FILE, LateExclusion, News, StoredGeneration, spread_rotation, trusted_members,
};

/// How long nodes with a replaced secret can still get the new one.
const FORMER_KEPT: Duration = Duration::from_secs(30 * 24 * 3600);

/// The pause after a switch that failed.
const RETRY_AFTER: Duration = Duration::from_secs(3);

/// Replaces the secret of the swarm, and follows the replacements of other members.
pub(crate) struct Rotator {
    connection: Arc<Connection>,
    /// Held from the moment at which this node has a new secret until it has connected with it.
    switching: Mutex<()>,
}

impl Rotator {
    pub(crate) fn new(connection: Arc<Connection>) -> Arc<Self> {
        Arc::new(Self { connection, switching: Mutex::default() })
    }

    /// Waits while this node switches to a new secret.
    pub(crate) async fn until_switched(&self) {
        drop(self.switching.lock().await);
    }

    /// Replaces the secret of the swarm. All current members get the new one, except those in `without`: immediately if
    /// they are connected, or when they return within 30 days.
    pub(crate) async fn rotate(&self, without: &[String]) -> Result<Rotated, SwarmError> {
        let _changing = self.connection.changing.lock().await;
        let running = self.connection.running().ok_or(SwarmError::Alone)?;
        let known = running.peers.discovery.members();
        let own = running.peers.discovery.id();
        let mut excluded = Vec::new();
        for text in without {
            // In a large swarm this node may not know the member.
            let member = match text.parse::<NodeId>().ok().filter(|node| *node != own) {
                Some(node) => running.peers.member(&node),
                None => find_member(&known, text)?.clone(),
            };
            excluded.push(ExcludedMember { id: member.node.to_string(), name: member.name });
        }
        // Try a write first: once the members have the new secret, a failure here cannot take it back.
        running.save_members(&self.connection.state).await.map_err(SwarmError::NotRotated)?;
        let _switching = self.switching.lock().await;
        if !excluded.is_empty() {
            // Mark all images as used now, because the excluded members can no longer report their pulls.
            running.peers.registry.retention().note_lost_uses().await?;
        }
        let gossip = Gossip {
            age_ms: 0,
            without: excluded.iter().map(|member| member.id.clone()).collect(),
            told: Vec::new(),
            replaces_keys: self.connection.accounts.is_shared(),
            replaces: fingerprint(&running.token),
            generation: None,
        };
        let token = self.new_token(&running);
        let rotation = Rotation { token: token.to_string(), members: Vec::new(), gossip };
        let switched = self.pass_on(running, own, token, rotation).await;
        switched.map_err(|error| SwarmError::NotSwitched(Box::new(error)))?;
        self.connection.accounts.replace_exposed_keys(self.connection.exclusions()).await?;
        Ok(Rotated { token: self.connection.token()?.to_string(), excluded })
    }

    fn new_token(&self, running: &Running) -> Token {
        let mut secret = [0; SECRET_BYTES];
        self.connection.runtime.entropy.fill(&mut secret);
        Token::new(
            Secret(secret),
            running.peers.discovery.addresses().iter().map(ToString::to_string).collect(),
        )
    }

    /// Follows a rotation that a member has sent: waits for `delay`, passes the new secret on, and switches to it.
    pub(crate) async fn follow(
        &self,
        sender: NodeId,
        rotation: Rotation,
        delay: Duration,
    ) -> Result<(), SwarmError> {
        let token: Token = rotation.token.parse()?;
        let _changing = self.connection.changing.lock().await;
        let running = self.connection.running().ok_or(SwarmError::Alone)?;
        // Ignore this rotation if another one came first. This node then loses its connections to the members that
        // follow the ignored rotation, and asks them about their secret.
        let is_outdated = rotation.gossip.replaces != fingerprint(&running.token);
        if is_outdated
            || running.token.secret == token.secret
            || self.connection.state.is_replaced(&token).await?
        {
            return Ok(());
        }
        let _switching = self.switching.lock().await;
        // Sleep under the lock, because the node could otherwise fetch the secret meanwhile and never learn who was
        // excluded.
        self.connection.runtime.clock.sleep(delay).await;
        // Excluded machines may know the keys that sign login tokens and seal scan results. This node replaces these
        // keys, unless the origin of the rotation does so.
        let must_replace_keys = !rotation.gossip.replaces_keys;
        self.pass_on(running, sender, token, rotation).await?;
        if must_replace_keys {
            self.connection.accounts.replace_exposed_keys(self.connection.exclusions()).await?;
        }
        Ok(())
    }

    /// Sends the new secret to the connected members, and switches to it.
    async fn pass_on(
        &self,
        running: Arc<Running>,
        sender: NodeId,
        token: Token,
        rotation: Rotation,
    ) -> Result<(), SwarmError> {
        let gossip = &rotation.gossip;
        let received = gossip.generation.clone().unwrap_or_else(|| {
            let issued_ms = self.connection.runtime.clock.unix_ms().saturating_sub(gossip.age_ms);
            let excluded = gossip.without.iter().map(|id| (id.clone(), issued_ms));
            Generation { number: 0, issued_ms, excluded: excluded.collect(), ..Generation::default() }
        });
        let own = running.secrets.generation();
        let mut generation = own.successor(&own.vetted(received, &sender));
        let named = gossip.without.iter();
        generation.witnessed.extend(named.filter(|id| generation.excluded.contains_key(*id)).cloned());
        let members = spread_rotation(&running.peers, rotation, &generation).await;
        self.switch(running, token, members, generation).await
    }

    /// Reconnects with a new secret. The `members` may later fetch it from this node by proving that they have the old
    /// secret.
    async fn switch(
        &self,
        running: Arc<Running>,
        token: Token,
        members: Vec<String>,
        generation: Generation,
    ) -> Result<(), SwarmError> {
        let until_ms = self.connection.runtime.clock.unix_ms() + FORMER_KEPT.as_millis() as u64;
        // Store the old token first, even if it came from the configuration, because a node that crashes between the
        // next steps needs a stored token.
        self.connection.state.keep_token(&running.token).await?;
        self.connection.state.keep_former(&running.token, members, until_ms).await?;
        running.save_members(&self.connection.state).await?;
        self.connection
            .state
            .save(GENERATION_FILE, &StoredGeneration { secret: fingerprint(&token), generation })
            .await?;
        self.connection.state.keep_token(&token).await?;
        drop(running);
        self.connection.rotations.fetch_add(1, SeqCst);
        self.connection.stop();
        self.connection.reconnect(token).await
    }

    /// Acts on what the members say about the secret, for as long as the process runs.
    pub(crate) async fn watch_secret(self: Arc<Self>) {
        loop {
            let Some(secrets) = self.connection.running().map(|running| running.secrets.clone()) else {
                self.connect_after_failure().await;
                continue;
            };
            let news = secrets.peers.until_stopped(Box::pin(secrets.news())).await;
            drop(secrets);
            if let Some(news) = news {
                self.act_on(news).await;
            }
        }
    }

    /// Retries a failed reconnection. If none has failed, waits until the node connects to a swarm.
    async fn connect_after_failure(&self) {
        if self.connection.failed_reconnection.lock().is_none() {
            return self.connection.connected.notified().await;
        }
        self.connection.runtime.clock.sleep(RETRY_AFTER).await;
        let _changing = self.connection.changing.lock().await;
        let Some((token, _)) = self.connection.failed_reconnection.lock().clone() else { return };
        if Box::pin(self.connection.reconnect(token)).await.is_ok() {
            tracing::info!("this node is connected to its swarm again");
        }
    }

    pub(crate) async fn act_on(&self, news: News) {
        let mut result = Box::pin(self.take_step(news)).await;
        let is_excluded =
            |running: Arc<Running>| running.secrets.generation().excludes(&running.peers.discovery.id());
        if result.is_ok() && self.connection.running().is_some_and(is_excluded) {
            result = self
                .connection
                .replace_key("this machine was excluded, and has been given the new token")
                .await;
        }
        if let Err(error) = result {
            tracing::warn!(%error, "switching to the new secret of the swarm failed; check `dockless swarm status`, and join with the current token");
            self.connection.runtime.clock.sleep(RETRY_AFTER).await;
        }
    }

    async fn take_step(&self, news: News) -> Result<(), SwarmError> {
        let _changing = self.connection.changing.lock().await;
        let Some(running) =
            self.connection.running().filter(|running| running.token.secret == news.asked_with)
        else {
            return Ok(());
        };
        let _switching = self.switching.lock().await;
        let peers = &running.peers;
        let own = running.secrets.generation();
        let now_ms = self.connection.runtime.clock.unix_ms();
        let (Step::Learn(generation) | Step::Follow(generation) | Step::Renew(generation)) = &news.step;
        // Used to skip exclusions of machines that this node never met, such as those from before it joined.
        let has_met = |id: &str| id.parse().is_ok_and(|node| peers.discovery.member(&node).is_some());

        // Find the exclusions that this node has missed, each with its time by the other member's clock and by this
        // node's clock.
        let mut late: BTreeMap<String, LateExclusion> = self.connection.state.load(LATE_FILE).await;
        let is_known_secret = matches!(news.step, Step::Learn(_));
        let missed = generation.beyond(&own).filter(|(id, _)| !is_known_secret || has_met(id));
        let missed: Vec<_> =
            missed.map(|(id, at_ms)| (id, *at_ms, at_ms.saturating_add_signed(news.ahead_ms))).collect();

        // Trust only the members that this node met before the earliest exclusion or rotation.
        let times = late
            .values()
            .map(|exclusion| exclusion.here_ms)
            .chain(missed.iter().map(|(_, _, here_ms)| *here_ms));
        let until_ms = times.chain(news.replaced_ms).fold(now_ms, u64::min);
        let members = trusted_members(peers, generation, until_ms, &[news.from.to_string()]);
        let members = members.iter().map(|member| member.node).chain([peers.discovery.id(), news.from]);
        let members: Vec<_> = members.map(|node| node.to_string()).collect();

        // Save the missed exclusions, so that changes from the excluded machines are taken back.
        let connected_for =
            peers.joined_at.map(|at| self.connection.runtime.clock.monotonic().saturating_sub(at));
        let safe_since_ms = if is_known_secret {
            connected_for.map(|time| now_ms.saturating_sub(time.as_millis() as u64))
        } else {
            None
        };
        for (id, at_ms, here_ms) in missed {
            let trusted = members.iter().cloned().collect();
            late.insert(id.clone(), LateExclusion { at_ms, here_ms, safe_since_ms, trusted });
        }
        if !late.is_empty() {
            self.connection.state.save(LATE_FILE, &late).await?;
        }

        match news.step {
            Step::Learn(generation) => {
                self.connection.joining.take_back_from_excluded(&peers.registry).await?;
                let stored = StoredGeneration { secret: fingerprint(&running.token), generation };
                // Ignore a failure: a member with a full disk must go on, and learns the generation again after its
                // next start.
                let _ = self.connection.state.save(GENERATION_FILE, &stored).await;
                *running.secrets.generation.lock() = stored.generation;
                Ok(())
            }
            Step::Follow(generation) => {
                tracing::info!(
                    "the secret of the swarm was rotated while this node was offline; switching to the new one"
                );
                self.switch(running, news.token, members, generation).await
            }
            Step::Renew(generation) => {
                tracing::warn!(
                    "concurrent rotations have excluded different members, so this node replaces both secrets; `dockless swarm token` prints the new one"
                );
                let token = self.new_token(&running);
                self.switch(running, token, members, Generation { issued_ms: until_ms, ..generation }).await
            }
        }
    }
}
