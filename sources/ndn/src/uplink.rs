//! Keeps a program connected to its forwarder, with its prefix registered.

use std::sync::Arc;
use std::time::Duration;

use crate::protocol::command::{self, Command, Scope};
use crate::protocol::{Data, Identity, Interest, InterestFields, LpPacket, Name};
use dockless_runtime::{Backoff, ProblemKind, Runtime, Shutdown, Worker};

use crate::address::FaceAddress;
use crate::face::{Batch, Face, FaceSender, connect};
use crate::producer::Producer;

/// How long a registration lasts without renewal, as in `NDNts`.
const REGISTRATION: Duration = Duration::from_secs(1200);

/// How often it is renewed.
const RENEWAL: Duration = Duration::from_secs(300);

/// How often it is renewed over UDP, where a forwarder that was restarted is not noticed otherwise.
const RENEWAL_OVER_UDP: Duration = Duration::from_secs(30);

/// How soon it is repeated while the forwarder has not confirmed it.
const REPETITION: Duration = Duration::from_secs(2);

/// After this number of registrations without an answer, the log says so.
const UNANSWERED_MAX: u32 = 3;

/// The delays between attempts to connect.
const RECONNECT: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));

const DISCONNECTED: ProblemKind = ProblemKind::warning(
    "ndn",
    "not connected to the NDN forwarder",
    "nobody can fetch from this node over NDN",
    "start the forwarder, or correct its address",
);

/// The error of each address of the forwarder.
#[derive(Debug, thiserror::Error)]
#[error(
    "cannot reach an NDN forwarder ({})",
    .0.iter().map(|(address, error)| format!("{address}: {error}")).collect::<Vec<_>>().join("; ")
)]
struct NoForwarder(Vec<(FaceAddress, std::io::Error)>);

/// How a producer reaches its forwarder.
#[derive(Debug)]
pub struct UplinkSettings {
    /// The addresses to try, in this order.
    pub addresses: Vec<FaceAddress>,
    /// The longest datagram.
    pub mtu: usize,
    /// Whether to register the prefix.
    pub register: bool,
    /// Signs the registration.
    pub identity: Arc<Identity>,
}

/// Serves over a connection that is made again when it ends.
#[derive(Debug)]
pub struct Uplink {
    runtime: Runtime,
    settings: UplinkSettings,
    producer: Arc<Producer>,
}

impl Uplink {
    /// Nothing is connected yet.
    #[must_use]
    pub fn new(runtime: Runtime, settings: UplinkSettings, producer: Arc<Producer>) -> Self {
        Self { runtime, settings, producer }
    }

    /// Serves until `shutdown`.
    pub async fn run(&self, shutdown: Shutdown) {
        tokio::select! {
            () = self.keep_connected() => {}
            () = shutdown.requested() => {}
        }
    }

    async fn keep_connected(&self) {
        let mut worker = Worker::on_demand(&self.runtime, "connecting to the NDN forwarder")
            .first_after(Duration::ZERO)
            .retrying(RECONNECT)
            .reporting(&DISCONNECTED);
        while worker.next_round().await {
            let connected = self.connect().await;
            worker.record(&connected);
            let Ok((face, address)) = connected else { continue };
            tracing::info!(%address, prefix = %self.producer.prefix(), "connected to the NDN forwarder");
            let is_udp = matches!(address, FaceAddress::Udp(_));
            self.serve(face, if is_udp { RENEWAL_OVER_UDP } else { RENEWAL }).await;
            worker.record::<()>(&Err(format!("{address}: the connection to the NDN forwarder ended")));
        }
    }

    async fn connect(&self) -> Result<(Face, &FaceAddress), NoForwarder> {
        let mut errors = Vec::new();
        for address in &self.settings.addresses {
            match connect(&self.runtime, address, self.settings.mtu).await {
                Ok(face) => return Ok((face, address)),
                Err(error) => errors.push((address.clone(), error)),
            }
        }
        Err(NoForwarder(errors))
    }

    async fn serve(&self, mut face: Face, renewal: Duration) {
        let scope = if face.local { Scope::Local } else { Scope::Neighbour };
        let registration = Command::register(self.producer.prefix().clone(), REGISTRATION).name(scope);
        let mut session = self.producer.session(face.sender.clone());
        let mut next = if self.settings.register { Duration::ZERO } else { Duration::MAX };
        let mut unanswered = 0;
        loop {
            let wait = next.saturating_sub(self.runtime.clock.monotonic()).min(RENEWAL);
            tokio::select! {
                batch = face.receiver.recv() => {
                    let Some(batch) = batch else { return };
                    if self.settings.register && self.confirmed(&registration, &batch) {
                        next = self.runtime.clock.monotonic() + renewal;
                        unanswered = 0;
                    }
                    if unanswered > 0 {
                        self.send_certificates(&batch, &face.sender);
                    }
                    session.receive(batch);
                }
                () = session.loaded() => {}
                () = self.runtime.clock.sleep(wait), if self.settings.register => {
                    if self.runtime.clock.monotonic() >= next {
                        if unanswered == UNANSWERED_MAX {
                            tracing::warn!(
                                prefix = %self.producer.prefix(),
                                "the NDN forwarder does not answer the registration, so clients do not reach this \
                                 server: connect over its unix socket, or let it accept registrations of neighbours \
                                 (`allow_localhop` in ndnd; `localhop_security` in NFD, with a registration key that it trusts)"
                            );
                        }
                        unanswered += 1;
                        self.register(&registration, &face.sender);
                        next = self.runtime.clock.monotonic() + REPETITION;
                    }
                }
            }
        }
    }

    fn register(&self, command: &Name, sender: &FaceSender) {
        let mut random = [0; 12];
        self.runtime.entropy.fill(&mut random);
        let [a, b, c, d, signature_nonce @ ..] = random;
        let fields = InterestFields {
            must_be_fresh: true,
            can_be_prefix: true,
            nonce: [a, b, c, d],
            lifetime: Some(REPETITION),
        };
        let time = self.runtime.clock.unix_ms();
        let interest = fields.encode_signed(command, time, signature_nonce, &self.settings.identity.signer);
        sender.send(vec![LpPacket::new(interest)]);
    }

    /// Answers the Interests with which the forwarder fetches certificates to verify a registration.
    fn send_certificates(&self, batch: &Batch, sender: &FaceSender) {
        for packet in batch.iter().filter(|packet| packet.nack.is_none()) {
            let interest = Interest::decode(&packet.payload).ok();
            if let Some(certificate) =
                interest.and_then(|interest| self.settings.identity.certificate(&interest))
            {
                sender.send(vec![packet.answer(certificate)]);
            }
        }
    }

    /// Whether one of the packets confirms the registration.
    fn confirmed(&self, command: &Name, batch: &Batch) -> bool {
        let answers = batch.iter().filter_map(|packet| Data::decode(&packet.payload).ok());
        for answer in answers.filter(|answer| answer.name.starts_with(command)) {
            match command::status(&answer.content) {
                Ok((200, _)) => {
                    tracing::info!(prefix = %self.producer.prefix(), "the NDN forwarder registered the prefix");
                    return true;
                }
                Ok((code, text)) => {
                    tracing::warn!(code, text, prefix = %self.producer.prefix(), "the NDN forwarder refuses to register the prefix");
                }
                Err(error) => tracing::warn!(%error, "the NDN forwarder sent no valid answer"),
            }
        }
        false
    }
}
