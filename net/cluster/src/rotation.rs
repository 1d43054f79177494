//! Replaces the secret of a cluster in two phases: first every member stages the new secret, which means that it
//! accepts both secrets. Then every member drops the old secret. Wherever a rotation is interrupted, any two members
//! have a secret in common.

use std::time::Duration;

use dockless_runtime::BoxFuture;
use dockless_transport::{SECRET_BYTES, Secret};

use crate::Token;
use crate::cluster::{Cluster, ClusterError};
use crate::member::Member;
use crate::member_error::MemberError;
use crate::membership::MemberChanges;
use crate::message::{Answer, Phase, Request};

/// The maximum number of staged secrets that a member keeps from interrupted rotations. Each secret can cost an extra
/// handshake when the member dials.
const STAGED_MAX: usize = 16;

/// How long a member may take to store a secret.
const STORE_MAX: Duration = Duration::from_secs(10);

impl Cluster {
    /// Replaces the secret on all members, and returns the new token, which contains that secret. All members must be
    /// reachable.
    ///
    /// # Errors
    /// [`ClusterError::Alone`], [`ClusterError::NotRotated`].
    pub fn rotate(&self) -> BoxFuture<'_, Result<Token, ClusterError>> {
        Box::pin(async move {
            let member = self.member().ok_or(ClusterError::Alone)?;
            let mut secret = [0; SECRET_BYTES];
            self.runtime.entropy.fill(&mut secret);
            member
                .changes
                .rotate(Phase::Coordinate, Secret(secret))
                .await
                .map_err(ClusterError::NotRotated)?;
            self.token()
        })
    }

    /// Lets a member that has missed a rotation adopt the secret of `token`.
    ///
    /// Another known member must answer with that secret and accept changes. This check keeps an outdated token from
    /// bringing an old secret back.
    pub(crate) async fn adopt_secret(&self, member: &Member, token: &Token) -> Result<(), ClusterError> {
        // A member that follows its cluster already has the right secret.
        if member.check().is_ok() {
            return Err(ClusterError::Member);
        }
        let mut identity = member.keyring.identity();
        identity.set_secret(token.secret.clone());
        let peers = self.peers_for(&identity)?;
        let look = Request::Look { from: member.id, announcement: None };
        for mut node in member.others().into_values() {
            node.addresses.extend(token.addresses.iter().cloned());
            if matches!(peers.ask(&node, &look, &[], STORE_MAX).await, Ok(Answer::Seen(seen)) if seen.writable)
            {
                member.keyring.change(|identity| identity.set_secret(token.secret.clone())).await?;
                return Ok(());
            }
        }
        Err(ClusterError::Member)
    }
}

impl MemberChanges {
    /// Carries out one phase. Each phase may be repeated.
    pub(crate) async fn rotate(&self, phase: Phase, secret: Secret) -> Result<(), MemberError> {
        match phase {
            Phase::Coordinate => self.coordinate_rotation(&secret).await,
            Phase::Stage | Phase::Commit => self.store_secret(phase, secret).await,
        }
    }

    async fn store_secret(&self, phase: Phase, secret: Secret) -> Result<(), MemberError> {
        let is_staged = self.member.keyring.accepts(&secret);
        if phase == Phase::Commit && !is_staged {
            return Err(MemberError::NotAllowed("another rotation has replaced this one"));
        }
        let stored = self.member.keyring.change(|identity| {
            if phase == Phase::Commit {
                identity.set_secret(secret);
            } else if !is_staged {
                identity.staged.insert(0, secret);
                identity.staged.truncate(STAGED_MAX);
            }
        });
        Ok(stored.await?)
    }

    async fn coordinate_rotation(&self, secret: &Secret) -> Result<(), MemberError> {
        let request = |phase| Request::Rotate { phase, secret: secret.0 };
        self.member.check()?;
        // With this lock, the leader admits no node during a rotation, and runs one rotation at a time.
        let changing = self.member.changing_members.lock().await;
        let others = self.member.others();
        for (id, node) in &others {
            if self.member.status_of(node).await.is_none() {
                return Err(MemberError::MemberDown(node.label(*id)));
            }
        }
        if !self.member.leads() {
            drop(changing);
            return self.member.ask_leader(&request(Phase::Coordinate)).await;
        }
        for phase in [Phase::Stage, Phase::Commit] {
            self.store_secret(phase, secret.clone()).await?;
            for (id, node) in &others {
                let stored = self.member.peers.execute_on(node, &request(phase), STORE_MAX).await;
                stored.map_err(|why| MemberError::RotationInterrupted {
                    member: node.label(*id),
                    source: Box::new(why),
                })?;
            }
        }
        tracing::info!("the secret of the cluster was replaced");
        Ok(())
    }
}
