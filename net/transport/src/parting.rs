//! Closes an unused connection by agreement, so that neither end concludes that the other has failed. A node opens a
//! stream to another member of its swarm, and that member answers with one byte: 1 if it does not need the connection
//! either, else 0.

use std::sync::Arc;

use dockless_runtime::{Clock, timeout};
use futures_util::StreamExt as _;
use libp2p::{PeerId, StreamProtocol};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio_util::compat::FuturesAsyncReadCompatExt as _;

use crate::identity::node_of;
use crate::shared::{PARTED_WITHIN, Shared};

pub(crate) const PARTING: StreamProtocol = StreamProtocol::new("/dockless/parting/1");

/// The number of members that are answered at the same time.
const AT_ONCE: usize = 64;

/// Asks a member whether the connection may be closed; `false` also if it does not answer.
pub(crate) async fn ask(clock: &dyn Clock, mut streams: libp2p_stream::Control, peer: PeerId) -> bool {
    let asked = async {
        let mut stream = streams.open_stream(peer, PARTING).await.ok()?.compat();
        stream.read_u8().await.ok()
    };
    timeout(clock, PARTED_WITHIN, asked).await == Ok(Some(1))
}

/// Answers other members until the node leaves the swarm.
pub(crate) async fn answer(
    asking: libp2p_stream::IncomingStreams,
    clock: Arc<dyn Clock>,
    shared: Arc<Shared>,
) {
    let answer_one = |(peer, stream): (PeerId, libp2p::Stream)| {
        let agrees =
            node_of(&peer).is_some_and(|node| shared.usage.lock().agree_to_part(node, clock.monotonic()));
        async move {
            let mut stream = stream.compat();
            // Ignore errors, because the member may have stopped waiting for the answer.
            let _ = stream.write_u8(u8::from(agrees)).await;
            let _ = stream.shutdown().await;
        }
    };
    asking.for_each_concurrent(AT_ONCE, answer_one).await;
}
