//! Merges concurrent requests to one node into one message.
//!
//! A request is sent at once if no message to its node is in flight, and otherwise with the next message. A request
//! never joins a message that is already in flight, so an answer is never older than its request. A separate task sends
//! the messages, so a caller that gives up does not close the connection.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::Arc;

use dockless_runtime::metric::Counter;
use dockless_runtime::{BoxFuture, Runtime};
use parking_lot::Mutex;
use tokio::sync::oneshot;

/// The maximum number of requests in one message.
const BATCH_MAX: usize = 256;

/// The waiting requests, by key. A key has an entry only while its sender task is running.
type Queues<K, Q, A> = Mutex<HashMap<K, Vec<(Q, oneshot::Sender<A>)>>>;

/// Batches requests `Q` with answers `A`. Requests with the same key `K` can share a message.
pub(crate) struct Batches<K, Q, A> {
    queues: Arc<Queues<K, Q, A>>,
    /// Counts the messages sent.
    pub(crate) sent: Counter,
}

/// The task that empties a queue. If it is cancelled, its requests get no answer.
struct Sender<K: Eq + Hash, Q, A> {
    queues: Arc<Queues<K, Q, A>>,
    /// `None` once the queue is removed.
    key: Option<K>,
}

impl<K, Q, A> Default for Batches<K, Q, A> {
    fn default() -> Self {
        Self { queues: Arc::default(), sent: Counter::default() }
    }
}

impl<K: Copy + Eq + Hash + Send + 'static, Q: Send + 'static, A: Send + 'static> Batches<K, Q, A> {
    /// Queues a request and returns its answer; `None` if no answer arrives.
    ///
    /// `send` must return the answers in the order of the batch, and within a limited time. All callers with the same
    /// key must pass an equivalent `send`, because the first caller's `send` also sends the requests of the others.
    pub(crate) async fn ask(
        &self,
        runtime: &Runtime,
        key: K,
        request: Q,
        send: impl Fn(Vec<Q>) -> BoxFuture<'static, Vec<A>> + Send + 'static,
    ) -> Option<A> {
        let (done, answer) = oneshot::channel();
        let has_sender = {
            let mut queues = self.queues.lock();
            let has_sender = queues.contains_key(&key);
            let queue = queues.entry(key).or_default();
            // Drop the requests whose callers have given up, so that they do not pile up for a silent node.
            queue.retain(|(_, done)| !done.is_closed());
            queue.push((request, done));
            has_sender
        };
        if !has_sender {
            let mut sender = Sender { queues: self.queues.clone(), key: Some(key) };
            let sent = self.sent.clone();
            runtime.spawn("cluster batches", async move {
                while let Some((requests, waiting)) = sender.next_batch() {
                    sent.inc();
                    let sending = send(requests);
                    for (answer, done) in sending.await.into_iter().zip(waiting) {
                        // The caller may be gone.
                        let _ = done.send(answer);
                    }
                }
            });
        }
        answer.await.ok()
    }
}

impl<K: Eq + Hash, Q, A> Sender<K, Q, A> {
    /// Takes the next batch from the queue, or removes the queue if it is empty.
    fn next_batch(&mut self) -> Option<(Vec<Q>, Vec<oneshot::Sender<A>>)> {
        let mut queues = self.queues.lock();
        let queue = queues.get_mut(self.key.as_ref()?)?;
        queue.retain(|(_, done)| !done.is_closed());
        if queue.is_empty() {
            queues.remove(&self.key.take()?);
            return None;
        }
        Some(queue.drain(..queue.len().min(BATCH_MAX)).unzip())
    }
}

impl<K: Eq + Hash, Q, A> Drop for Sender<K, Q, A> {
    fn drop(&mut self) {
        if let Some(key) = &self.key {
            self.queues.lock().remove(key);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use dockless_runtime::simulation::Simulation;
    use dockless_runtime::timeout;
    use futures_util::FutureExt as _;
    use futures_util::future::{join, join_all};

    use super::*;

    const ROUND_TRIP: Duration = Duration::from_millis(10);

    /// Sends a number after a time. The answer is the whole batch.
    async fn ask(
        batches: &Batches<u8, u32, Vec<u32>>,
        runtime: &Runtime,
        key: u8,
        number: u32,
        after: Duration,
    ) -> Vec<u32> {
        runtime.clock.sleep(after).await;
        let clock = runtime.clock.clone();
        let send = move |batch: Vec<u32>| {
            let clock = clock.clone();
            async move {
                clock.sleep(ROUND_TRIP).await;
                vec![batch.clone(); batch.len()]
            }
            .boxed()
        };
        batches.ask(runtime, key, number, send).await.unwrap()
    }

    #[test]
    fn requests_during_a_message_share_the_next_one() {
        let simulation = Simulation::new(1);
        let runtime = simulation.runtime();
        let batches = Batches::default();
        simulation.block_on(async {
            let requests = [(0, 0), (0, 1), (0, 2), (1, 3), (0, 50)];
            let asking =
                requests.map(|(key, ms)| ask(&batches, &runtime, key, ms, Duration::from_millis(ms.into())));
            let given_up = ask(&batches, &runtime, 0, 4, Duration::from_millis(4));
            let (answers, _) =
                join(join_all(asking), timeout(&*runtime.clock, ROUND_TRIP / 2, given_up)).await;
            assert_eq!(answers, [vec![0], vec![1, 2], vec![1, 2], vec![3], vec![50]]);
            assert_eq!(batches.sent.get(), 4);
        });
    }
}
