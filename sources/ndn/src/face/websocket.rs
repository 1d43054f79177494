//! Faces over WebSocket: one packet or fragment per binary message.

use std::io;

use crate::protocol::link::Reassembler;
use crate::protocol::{LpPacket, PACKET_BYTES_MAX};
use bytes::Bytes;
use dockless_runtime::Runtime;
use futures_util::{SinkExt as _, StreamExt as _};
use tokio::net::TcpStream;
use tokio_tungstenite::tungstenite::handshake::server::Request;
use tokio_tungstenite::tungstenite::protocol::WebSocketConfig;
use tokio_tungstenite::tungstenite::{Error, Message};
use tokio_tungstenite::{WebSocketStream, accept_hdr_async_with_config, client_async_with_config};

use super::LinkEnds;
use crate::address::FaceAddress;

fn config() -> WebSocketConfig {
    WebSocketConfig::default().max_message_size(Some(PACKET_BYTES_MAX)).max_frame_size(Some(PACKET_BYTES_MAX))
}

/// Begins a WebSocket connection as the client.
pub(super) async fn request(host: &str, socket: TcpStream) -> io::Result<WebSocketStream<TcpStream>> {
    let answer = client_async_with_config(format!("ws://{host}/"), socket, Some(config())).await;
    answer.map(|(socket, _)| socket).map_err(io::Error::other)
}

/// Begins a WebSocket connection as the server. Also returns whether a page from another machine opened it.
pub(super) async fn accept(socket: TcpStream) -> io::Result<(WebSocketStream<TcpStream>, bool)> {
    let mut is_remote_page = false;
    #[expect(clippy::result_large_err, reason = "the library defines the callback")]
    let inspect = |request: &Request, response| {
        is_remote_page =
            request.headers().get(http::header::ORIGIN).is_some_and(|origin| !is_loopback(origin));
        Ok(response)
    };
    let socket = accept_hdr_async_with_config(socket, inspect, Some(config())).await;
    Ok((socket.map_err(io::Error::other)?, is_remote_page))
}

fn is_loopback(origin: &http::HeaderValue) -> bool {
    let host = origin.to_str().ok().and_then(|origin| origin.split_once("://"));
    host.is_some_and(|(_, host)| FaceAddress::WebSocket(host.into()).is_local())
}

/// Runs the link until one of its ends closes.
pub(super) fn start(runtime: &Runtime, socket: WebSocketStream<TcpStream>, link: LinkEnds) {
    let LinkEnds { incoming, mut outgoing, backlog } = link;
    let (mut writer, mut reader) = socket.split();
    let clock = runtime.clock.clone();
    runtime.spawn("ndn websocket", async move {
        let receive = async {
            let mut reassembler = Reassembler::default();
            // Pings are answered by the library.
            while let Some(Ok(message)) = reader.next().await {
                let Message::Binary(packet) = message else { continue };
                let Ok(packet) = LpPacket::decode(&packet) else { continue };
                let Some(packet) = reassembler.receive(clock.monotonic(), &(), packet) else { continue };
                if incoming.send(vec![packet]).await.is_err() {
                    return;
                }
            }
        };
        let send = async {
            while let Some(batch) = outgoing.recv().await {
                backlog.remove(&batch);
                for packet in batch {
                    let mut wire = Vec::new();
                    packet.encode(&mut wire);
                    writer.feed(Message::Binary(Bytes::from(wire))).await?;
                }
                writer.flush().await?;
            }
            writer.close().await
        };
        tokio::select! {
            () = receive => {}
            ended = send => {
                let ended: Result<(), Error> = ended;
                tracing::trace!(?ended, "an NDN connection over WebSocket ends");
            }
        }
    });
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;
    use tokio_tungstenite::tungstenite::client::IntoClientRequest as _;

    use super::*;

    #[tokio::test]
    async fn a_page_from_another_machine_is_recognised() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        for (origin, is_remote) in
            [("http://localhost:8080", false), ("https://other.test", true), ("null", true)]
        {
            let mut request = "ws://localhost/".into_client_request().unwrap();
            request.headers_mut().insert(http::header::ORIGIN, origin.parse().unwrap());
            let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
            let server = accept(listener.accept().await.unwrap().0);
            let (_, accepted) = tokio::join!(client_async_with_config(request, client, None), server);
            assert_eq!(accepted.unwrap().1, is_remote, "{origin}");
        }
    }
}
