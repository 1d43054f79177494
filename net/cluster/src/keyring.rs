//! The secrets with which a member accepts and opens connections: the cluster's current secret, and any staged secrets.
//! A rotation replaces the secret. It first stages the new secret on every member, and then drops the old one.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use dockless_runtime::{Runtime, async_trait};
use dockless_transport::{Accepted, GuestStream, PeerStream, Secret, SecureChannel};
use tokio::sync::{Mutex, mpsc, watch};

use crate::identity::Identity;
use crate::message::PROTOCOL;
use crate::peers::{Dial, SecureDial};

/// A callback that gets the key for login tokens whenever the key changes. It gets `None` when the node is in no
/// cluster.
pub(crate) type OnLoginKey = Arc<OnceLock<Box<dyn Fn(Option<[u8; 32]>) + Send + Sync>>>;

/// Receives the connections of guests: nodes that use the cluster without being members.
pub(crate) type GuestQueue = Arc<OnceLock<mpsc::Sender<GuestStream>>>;

/// An identity with a channel for each of its secrets.
struct Keys {
    identity: Identity,
    channels: Vec<SecureChannel>,
}

impl Keys {
    fn new(identity: Identity) -> io::Result<Arc<Self>> {
        let channels = identity.secrets().map(|secret| SecureChannel::new(secret, &identity.key(), PROTOCOL));
        let channels = channels.collect::<Result<_, _>>().map_err(io::Error::other)?;
        Ok(Arc::new(Self { identity, channels }))
    }
}

/// A connection that another node has opened.
pub(crate) struct AcceptedNode {
    /// The node's public key, as verified in the handshake.
    pub(crate) key: String,
    /// The secret that it used in the handshake.
    pub(crate) secret: Secret,
    pub(crate) stream: PeerStream,
}

/// The identity of a running member.
pub(crate) struct Keyring {
    runtime: Runtime,
    directory: PathBuf,
    keys: watch::Sender<Arc<Keys>>,
    /// The secret in the configuration.
    configured: Option<Secret>,
    on_login_key: OnLoginKey,
    guests: GuestQueue,
    /// Held while the identity is changed, so that changes run one at a time.
    changing: Mutex<()>,
}

impl Keyring {
    pub(crate) fn new(
        runtime: Runtime,
        directory: PathBuf,
        identity: Identity,
        configured: Option<Secret>,
        on_login_key: OnLoginKey,
        guests: GuestQueue,
    ) -> io::Result<Arc<Self>> {
        let keys = watch::Sender::new(Keys::new(identity)?);
        Ok(Arc::new(Self {
            runtime,
            directory,
            keys,
            configured,
            on_login_key,
            guests,
            changing: Mutex::default(),
        }))
    }

    fn keys(&self) -> Arc<Keys> {
        self.keys.borrow().clone()
    }

    pub(crate) fn identity(&self) -> Identity {
        self.keys().identity.clone()
    }

    pub(crate) fn accepts(&self, secret: &Secret) -> bool {
        self.keys().identity.secrets().any(|accepted| accepted == secret)
    }

    /// Completes the handshake of another node. `None` for a guest, whose connection goes to the HTTP server.
    pub(crate) async fn accept(
        &self,
        socket: PeerStream,
        from: SocketAddr,
    ) -> io::Result<Option<AcceptedNode>> {
        let keys = self.keys();
        let address = Some(from.ip());
        let (channel_index, key, stream) =
            match SecureChannel::accept_any(&keys.channels, socket, address).await? {
                Accepted::Member(channel_index, key, stream) => (channel_index, key, stream),
                Accepted::Guest(guest) => {
                    // If the queue is full, drop the connection. The guest then tries another member.
                    if let Some(guests) = self.guests.get() {
                        let _ = guests.try_send(guest);
                    }
                    return Ok(None);
                }
            };
        let secret = keys.identity.secrets().nth(channel_index).expect("each channel has a secret");
        Ok(Some(AcceptedNode { key: key.to_string(), secret: secret.clone(), stream }))
    }

    /// Changes the identity. The change takes effect only after it is on the disk.
    pub(crate) async fn change(&self, change: impl FnOnce(&mut Identity)) -> io::Result<()> {
        let _guard = self.changing.lock().await;
        let mut identity = self.identity();
        change(&mut identity);
        let keys = Keys::new(identity.clone())?;
        let runtime = self.runtime.clone();
        let directory = self.directory.clone();
        let write = move || identity.write(&runtime, &directory);
        self.runtime.blocking("write the identity", write).await.map_err(io::Error::other)??;
        self.keys.send_replace(keys);
        self.publish_login_key();
        Ok(())
    }

    /// Passes the key for login tokens to the callback. The key is derived from the secret, so all members have the
    /// same key. After a rotation, former members no longer have it.
    pub(crate) fn publish_login_key(&self) {
        if let Some(callback) = self.on_login_key.get() {
            callback(Some(self.keys().identity.token.secret.derive("cluster login tokens")));
        }
    }

    /// What the operator should correct, as sentences.
    pub(crate) fn problems(&self) -> Vec<String> {
        let identity = self.identity();
        let mut problems = Vec::new();
        if self.configured.as_ref().is_some_and(|configured| *configured != identity.token.secret) {
            problems.push(
                "the secret in `cluster.token` is not the one in use: only `dockless cluster rotate` replaces a secret; \
                 configure the token that it or `dockless cluster token` prints"
                    .to_owned(),
            );
        }
        if !identity.staged.is_empty() {
            problems.push(
                "a rotation has not finished, so the old token still works: run `dockless cluster rotate` again"
                    .to_owned(),
            );
        }
        problems
    }
}

#[async_trait]
impl Dial for Keyring {
    async fn dial(&self, address: &str) -> io::Result<(String, PeerStream)> {
        let mut failure = io::Error::from(ErrorKind::NotFound);
        for channel in &self.keys().channels {
            let dial = SecureDial { network: self.runtime.network.clone(), channel: channel.clone() };
            match dial.dial(address).await {
                Ok(connected) => return Ok(connected),
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }
}
