//! Creates a cluster from its founders. The founders are the first nodes, and the configuration lists their addresses.
//! They create the cluster automatically, but only once all of them answer, so that no node creates a second cluster
//! while it cannot see the others.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use dockless_meta::{Ledger as _, NodeId};
use dockless_runtime::{BoxFuture, Clock, Listener, Network, timeout};
use dockless_transport::SecureChannel;
use futures_util::FutureExt as _;
use futures_util::future::join_all;

use crate::Token;
use crate::cluster::{Cluster, ClusterError, bind, is_empty};
use crate::identity::Identity;
use crate::message::{self, Answer, Greeting, PROTOCOL, Request};

/// How long another founder may take to answer.
const ANSWER_MAX: Duration = Duration::from_secs(2);

/// How often the founders are asked.
const ASK_EVERY: Duration = Duration::from_millis(500);
/// How often a log message names the founders that do not answer.
const LOG_EVERY: Duration = Duration::from_secs(30);

/// What is to be done after all founders were asked.
#[derive(Debug, PartialEq, Eq)]
enum Step {
    /// Begin the cluster on this node.
    Begin,
    /// Join the founder at this position in the list of founders.
    Join(usize),
    /// Ask again.
    Wait,
    /// Several founders have images. All but one of them would lose their images by joining.
    Conflict,
    /// This node is not one of the founders.
    NotFounder,
}

/// Decides the next step. `answers` is in the order of the configuration, with `None` for a founder that did not
/// answer. `own_number` is the position of this node in that list.
fn decide(answers: &[Option<Greeting>], own_number: Option<usize>) -> Step {
    if let Some(member) = answers.iter().position(|answer| answer.is_some_and(|greeting| greeting.joined)) {
        return Step::Join(member);
    }
    let Some(answers) = answers.iter().copied().collect::<Option<Vec<_>>>() else { return Step::Wait };
    let Some(own_number) = own_number else { return Step::NotFounder };
    let mut with_images = answers.iter().enumerate().filter(|(_, greeting)| greeting.has_images);
    // The founder with images begins the cluster, or else the first founder.
    let beginner = with_images.next().map_or(0, |(number, _)| number);
    if with_images.next().is_some() {
        return Step::Conflict;
    }
    if beginner == own_number { Step::Begin } else { Step::Wait }
}

impl Cluster {
    /// Creates the cluster together with the other founders, whose addresses are in `token`. Waits until all of them
    /// answer. If the cluster already exists, joins it instead.
    pub fn found(self: &Arc<Self>, token: Token) -> BoxFuture<'_, Result<(), ClusterError>> {
        Box::pin(async move {
            let identity = Identity::new(&self.runtime, token.clone());
            let channel = SecureChannel::new(&identity.token.secret, &identity.key(), PROTOCOL)?;
            let own_key = identity.key().id();
            let clock = self.runtime.clock.clone();
            let mut next_log_at = clock.monotonic() + LOG_EVERY;
            while !self.is_joined() {
                let asked =
                    self.while_greeting(&channel, self.ask_founders(&channel, own_key, &token)).await?;
                match asked {
                    Ok(Step::Begin) => return self.begin(token.secret).await.map(drop),
                    Ok(Step::Join(member)) => {
                        let addresses = vec![token.addresses[member].clone()];
                        match self.join(Token { secret: token.secret.clone(), addresses }).await {
                            // The node keeps trying in the background.
                            Err(ClusterError::Waiting(_)) => return Ok(()),
                            Err(why @ (ClusterError::Unreachable(_) | ClusterError::Refused(_))) => {
                                tracing::info!(%why, "the cluster has not admitted this node yet; retrying");
                                clock.sleep(ASK_EVERY).await;
                            }
                            joined => return joined,
                        }
                    }
                    Ok(Step::Conflict) => return Err(ClusterError::SeveralWithImages),
                    Ok(Step::NotFounder) => return Err(ClusterError::NoFounder),
                    Ok(Step::Wait) => {}
                    Err(missing) => {
                        if clock.monotonic() > next_log_at {
                            next_log_at = clock.monotonic() + LOG_EVERY;
                            tracing::info!(?missing, "waiting for the other founders of the cluster");
                        }
                    }
                }
            }
            Ok(())
        })
    }

    /// Runs `work`, and meanwhile answers other founders on the cluster's port. This node is not a member yet.
    pub(crate) async fn while_greeting<T>(
        &self,
        channel: &SecureChannel,
        work: impl Future<Output = T>,
    ) -> Result<T, ClusterError> {
        let clock = &*self.runtime.clock;
        let listeners = bind(&*self.runtime.network, &self.settings.listen)?;
        let has_images = !is_empty(&self.ledger().view()?)? || self.has_volumes();
        let greeting = Greeting { joined: false, has_images };
        let answering: Vec<_> =
            listeners.iter().map(|listener| greet(clock, channel, &**listener, greeting).boxed()).collect();
        tokio::select! {
            done = work => Ok(done),
            _ = join_all(answering) => Err(ClusterError::Files(io::Error::other("no address to listen on"))),
        }
    }

    /// Asks the founders until the next step is known. After a while without a decision, fails with the addresses that
    /// do not answer.
    async fn ask_founders(
        &self,
        channel: &SecureChannel,
        own_key: NodeId,
        token: &Token,
    ) -> Result<Step, Vec<String>> {
        let clock = &*self.runtime.clock;
        let until = clock.monotonic() + LOG_EVERY;
        loop {
            let ask_in_time = async |address: &String| {
                let asking = ask(&*self.runtime.network, channel, address);
                match timeout(clock, ANSWER_MAX, asking).await {
                    Ok(Ok(answer)) => Some(answer),
                    Ok(Err(_)) | Err(_) => None,
                }
            };
            let answers: Vec<_> =
                token.addresses.iter().map(|address| ask_in_time(address).boxed()).collect();
            let answers = join_all(answers).await;
            let own_number = answers.iter().position(|answer| answer.is_some_and(|(key, _)| key == own_key));
            let greetings: Vec<_> =
                answers.iter().map(|answer| answer.map(|(_, greeting)| greeting)).collect();
            match decide(&greetings, own_number) {
                Step::Wait => {}
                step => return Ok(step),
            }
            if clock.monotonic() > until {
                let silent = token.addresses.iter().zip(&answers).filter(|(_, answer)| answer.is_none());
                return Err(silent.map(|(address, _)| address.clone()).collect());
            }
            clock.sleep(ASK_EVERY).await;
        }
    }
}

/// Asks the founder at `address` for its key and its greeting.
async fn ask(
    network: &dyn Network,
    channel: &SecureChannel,
    address: &str,
) -> io::Result<(NodeId, Greeting)> {
    let socket = network.connect(address).await?;
    let (key, mut stream) = channel.connect(socket).await?;
    message::send(&mut stream, &Request::Greet, &[]).await?;
    let (answer, _) = message::receive(&mut stream).await?;
    match answer {
        Answer::Greeting(greeting) => Ok((key, greeting)),
        _ => Err(io::Error::new(io::ErrorKind::InvalidData, "an unexpected response")),
    }
}

/// Answers the other founders one at a time, since there are only a few.
async fn greet(clock: &dyn Clock, channel: &SecureChannel, listener: &dyn Listener, greeting: Greeting) {
    loop {
        let Ok((socket, _)) = listener.accept().await else {
            clock.sleep(ASK_EVERY).await;
            continue;
        };
        let answered = async {
            let (_, mut stream) = channel.accept(socket).await?;
            let (request, _) = message::receive::<Request>(&mut stream).await?;
            let answer = match request {
                Request::Greet => Answer::Greeting(greeting),
                _ => Answer::refused(&"this node waits for the other founders"),
            };
            message::send(&mut stream, &answer, &[]).await
        };
        if let Ok(Err(error)) = timeout(clock, ANSWER_MAX, answered).await {
            tracing::debug!(%error, "cannot respond to another founder");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_founder_begins_once_all_answer_and_none_is_in_a_cluster() {
        let empty = Some(Greeting { joined: false, has_images: false });
        let full = Some(Greeting { joined: false, has_images: true });
        let member = Some(Greeting { joined: true, has_images: true });
        for (answers, own_number, expected) in [
            ([empty, empty, empty], Some(0), Step::Begin),
            ([empty, empty, empty], Some(1), Step::Wait),
            ([empty, empty, None], Some(0), Step::Wait),
            ([empty, empty, full], Some(0), Step::Wait),
            ([empty, empty, full], Some(2), Step::Begin),
            ([full, empty, full], Some(1), Step::Conflict),
            ([empty, member, None], Some(0), Step::Join(1)),
            ([empty, empty, empty], None, Step::NotFounder),
            ([empty, None, empty], None, Step::Wait),
        ] {
            assert_eq!(decide(&answers, own_number), expected, "{answers:?} {own_number:?}");
        }
    }
}
