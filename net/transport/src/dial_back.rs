//! Finds out whether other members can connect to this node. This node opens a stream to a member. The member dials the
//! addresses that this node announced, and answers with one byte: 1 if it succeeded, else 0.

use std::sync::Arc;
use std::time::Duration;

use dockless_runtime::{Clock, timeout};
use futures_util::StreamExt as _;
use libp2p::{PeerId, StreamProtocol};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio_util::compat::FuturesAsyncReadCompatExt as _;

use crate::certificate::Certificates;
use crate::dial;
use crate::identity::node_of;
use crate::shared::Shared;

pub(crate) const DIAL_BACK: StreamProtocol = StreamProtocol::new("/dockless/dial-back/1");

/// The number of members that this node tries to connect to at the same time; further requests wait.
const DIALS_MAX: usize = 8;

/// The time limit for an answer: the member may have to try eight addresses that do not answer.
const ANSWER_MAX: Duration = Duration::from_secs(10);

/// Asks a member whether it can connect to this node; `None` if the member does not answer.
pub(crate) async fn ask(
    clock: &dyn Clock,
    mut streams: libp2p_stream::Control,
    peer: PeerId,
) -> Option<bool> {
    let asked = async {
        let mut stream = streams.open_stream(peer, DIAL_BACK).await.ok()?.compat();
        Some(stream.read_u8().await.ok()? == 1)
    };
    timeout(clock, ANSWER_MAX, asked).await.ok().flatten()
}

/// Answers other members until the node leaves the swarm.
pub(crate) async fn answer(
    asking: libp2p_stream::IncomingStreams,
    clock: Arc<dyn Clock>,
    certificates: Certificates,
    shared: Arc<Shared>,
) {
    let answer_one = |(peer, stream): (PeerId, libp2p::Stream)| {
        let member = node_of(&peer).and_then(|node| shared.members().get(&node).cloned());
        let clock = &*clock;
        let certificates = &certificates;
        let congestion = &shared.congestion;
        async move {
            let Some(member) = member.filter(|member| !member.addresses.is_empty()) else { return };
            let dialled = dial::direct(clock, certificates, congestion, member.node, &member.addresses).await;
            let mut stream = stream.compat();
            // Ignore errors, because the member may have stopped waiting for the answer.
            let _ = stream.write_u8(u8::from(dialled.is_ok())).await;
            let _ = stream.shutdown().await;
        }
    };
    asking.for_each_concurrent(DIALS_MAX, answer_one).await;
}
