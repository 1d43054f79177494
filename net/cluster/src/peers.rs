//! Connections to the other nodes of the cluster.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dockless_runtime::{Network, Runtime, async_trait, timeout};
use dockless_transport::{Incompatible, PeerStream, SecureChannel};
use futures_util::FutureExt as _;
use futures_util::future::select_ok;
use parking_lot::Mutex;

use crate::entry::Node;
use crate::member_error::MemberError;
use crate::message::{self, Answer, Request};

/// How long a node may take to accept a connection.
const CONNECT_MAX: Duration = Duration::from_secs(2);

/// The maximum number of idle connections that are kept for each node. A handshake costs more than many requests.
const IDLE_MAX: usize = 64;

/// Opens connections to other nodes.
#[async_trait]
pub(crate) trait Dial: Send + Sync {
    /// A connection to an address, and the key of the node that answers.
    async fn dial(&self, address: &str) -> io::Result<(String, PeerStream)>;
}

/// Dials with one secret.
pub(crate) struct SecureDial {
    pub(crate) network: Arc<dyn Network>,
    pub(crate) channel: SecureChannel,
}

#[async_trait]
impl Dial for SecureDial {
    async fn dial(&self, address: &str) -> io::Result<(String, PeerStream)> {
        let (remote_key, stream) = self.channel.connect(self.network.connect(address).await?).await?;
        Ok((remote_key.to_string(), stream))
    }
}

/// Whether a request is sent again on a new connection after it has failed on a reused idle connection.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Repeat {
    Allowed,
    Never,
}

/// Sends requests to other nodes, and keeps idle connections for reuse.
pub(crate) struct Peers {
    runtime: Runtime,
    dial: Arc<dyn Dial>,
    own_key: String,
    /// The addresses that members last announced, by public key.
    ///
    /// They are kept here because raft learns new addresses only with a quorum, and its existing links never learn
    /// them.
    announced: Mutex<HashMap<String, Vec<String>>>,
    /// The idle connections to each node, by public key.
    idle: Mutex<HashMap<String, Vec<PeerStream>>>,
    /// The members whose last announced release does not work with this one, by public key. Only [`Request::Look`] is
    /// exchanged with them, which shows their upgrade. The list is not stored: they may be upgraded while this node is
    /// stopped.
    pub(crate) refused: Mutex<BTreeMap<String, Incompatible>>,
}

impl Peers {
    pub(crate) fn new(runtime: Runtime, own_key: String, dial: Arc<dyn Dial>) -> Arc<Self> {
        Arc::new(Self {
            runtime,
            dial,
            own_key,
            announced: Mutex::default(),
            idle: Mutex::default(),
            refused: Mutex::default(),
        })
    }

    pub(crate) fn announced(&self, node: &Node) -> Option<Vec<String>> {
        self.announced.lock().get(&node.key).cloned()
    }

    pub(crate) fn set_announced(&self, node: &Node, addresses: &[String]) {
        self.announced.lock().insert(node.key.clone(), addresses.to_vec());
    }

    /// Fails if the node with this key is refused because of its release.
    pub(crate) fn check_release(&self, key: &str) -> io::Result<()> {
        match self.refused.lock().get(key) {
            Some(why) => Err(io::Error::new(io::ErrorKind::ConnectionRefused, why.clone())),
            None => Ok(()),
        }
    }

    /// Opens a new connection to a node, unless it is refused.
    pub(crate) async fn connect(&self, node: &Node) -> io::Result<PeerStream> {
        self.check_release(&node.key)?;
        self.dial_all(node).await
    }

    /// Dials all addresses of a node at once, and uses the first at which it answers with the expected key.
    async fn dial_all(&self, node: &Node) -> io::Result<PeerStream> {
        // An empty key means that the node's key is not known yet. Any other node is then accepted.
        let key = Some(node.key.as_str()).filter(|key| !key.is_empty());
        let mut addresses = self.announced(node).unwrap_or_default();
        addresses.retain(|address| !node.addresses.contains(address));
        let attempts =
            addresses.iter().chain(&node.addresses).map(|address| self.connect_to(address, key).boxed());
        let attempts: Vec<_> = attempts.collect();
        if attempts.is_empty() {
            return Err(io::Error::new(io::ErrorKind::NotFound, "the node has no address"));
        }
        let connected = timeout(&*self.runtime.clock, CONNECT_MAX, select_ok(attempts)).await;
        let timed_out =
            |_| io::Error::new(io::ErrorKind::TimedOut, format!("no answer within {CONNECT_MAX:?}"));
        let (stream, _other_attempts) = connected.map_err(timed_out)??;
        Ok(stream)
    }

    async fn connect_to(&self, address: &str, key: Option<&str>) -> io::Result<PeerStream> {
        let (remote_key, stream) = self.dial.dial(address).await?;
        // Refuse a connection to the wrong node, including this node itself. Some addresses, such as that of a
        // container bridge, exist on every machine and lead back here.
        if remote_key == self.own_key || key.is_some_and(|key| remote_key != key) {
            return Err(io::Error::new(
                io::ErrorKind::NotFound,
                format!("another node answers at {address}"),
            ));
        }
        Ok(stream)
    }

    /// Sends a request and receives the answer within `limit`. The node may get the request twice.
    pub(crate) async fn ask(
        &self,
        node: &Node,
        request: &Request,
        parts: &[Bytes],
        limit: Duration,
    ) -> io::Result<Answer> {
        let (answer, _) = self.exchange(node, request, parts, limit, Repeat::Allowed).await?;
        Ok(answer)
    }

    /// Like [`Peers::ask`], but also returns the parts (binary attachments) of the answer.
    pub(crate) async fn exchange(
        &self,
        node: &Node,
        request: &Request,
        parts: &[Bytes],
        limit: Duration,
        repeat: Repeat,
    ) -> io::Result<(Answer, Vec<Bytes>)> {
        if !matches!(request, Request::Look { .. }) {
            self.check_release(&node.key)?;
        }
        let asked = async {
            if let Some(mut stream) = self.take_idle(node) {
                // The node may have closed the idle connection, for example because it restarted.
                match exchange_parts(&mut stream, request, parts).await {
                    Ok(answer) => return Ok::<_, io::Error>((answer, stream)),
                    Err(error) => {
                        self.forget(node);
                        if repeat == Repeat::Never {
                            return Err(error);
                        }
                    }
                }
            }
            let mut stream = self.dial_all(node).await?;
            Ok((exchange_parts(&mut stream, request, parts).await?, stream))
        };
        let timed_out = |_| io::Error::new(io::ErrorKind::TimedOut, format!("no answer within {limit:?}"));
        let (answer, stream) = timeout(&*self.runtime.clock, limit, asked).await.map_err(timed_out)??;
        let mut idle = self.idle.lock();
        let of_node = idle.entry(node.key.clone()).or_default();
        // Keep the connection only if the node's key is known: otherwise the next request may be for another node.
        if !node.key.is_empty() && of_node.len() < IDLE_MAX {
            of_node.push(stream);
        }
        Ok(answer)
    }

    /// As [`Peers::ask`], for a request that is either done or refused.
    pub(crate) async fn execute_on(
        &self,
        node: &Node,
        request: &Request,
        limit: Duration,
    ) -> Result<(), MemberError> {
        match self.ask(node, request, &[], limit).await {
            Ok(Answer::Done) => Ok(()),
            Ok(other) => Err(MemberError::unexpected(other)),
            Err(source) => Err(MemberError::NoResponse { addresses: node.addresses.clone(), source }),
        }
    }

    fn take_idle(&self, node: &Node) -> Option<PeerStream> {
        self.idle.lock().get_mut(&node.key)?.pop()
    }

    /// Closes the connections that are kept for a node.
    pub(crate) fn forget(&self, node: &Node) {
        self.idle.lock().remove(&node.key);
    }
}

pub(crate) async fn exchange(
    stream: &mut PeerStream,
    request: &Request,
    parts: &[Bytes],
) -> io::Result<Answer> {
    let (answer, _) = exchange_parts(stream, request, parts).await?;
    Ok(answer)
}

async fn exchange_parts(
    stream: &mut PeerStream,
    request: &Request,
    parts: &[Bytes],
) -> io::Result<(Answer, Vec<Bytes>)> {
    message::send(stream, request, parts).await?;
    message::receive(stream).await
}
