//! Distinguishes busy members from vanished or frozen ones, long before their connections time out.
//!
//! If this node waits for a member and nothing arrives, it sends a probe: a request that costs the member nothing.

use std::sync::Arc;
use std::time::Duration;

use dockless_meta::NodeId;
use dockless_runtime::{Clock, Lru};
use parking_lot::Mutex;

use super::Peers;
use crate::calls;
use crate::client::PeerError;

/// A member whose probe is unanswered for this long is silent, and others are preferred to it.
pub const SILENT_AFTER: Duration = Duration::from_secs(2);

/// After this much silence, a request stops waiting for the member even if there is no other source. Overloaded
/// machines answer sooner.
pub const GONE_AFTER: Duration = Duration::from_secs(10);

/// A member is not probed within this time after anything arrived from it.
const QUIET_AFTER: Duration = Duration::from_secs(1);

/// After this much silence, a member counts as down. A saturated link delays packets by seconds.
pub const DOWN_AFTER: Duration = Duration::from_secs(20);

/// How often a waiting request checks whether its member is silent.
const CHECK_EVERY: Duration = Duration::from_millis(250);

/// A request to a silent member still waits briefly, because the member may be back. The wait is the request's
/// `patience` divided by this number.
const GRACE_PART: u32 = 20;

/// How long unanswered probes and requests count: longer than the pauses between the retries of clients.
const REMEMBERED_FOR: Duration = Duration::from_secs(30);

/// The number of members that are remembered: more than a node knows.
const REMEMBERED_MAX: usize = 2_048;

/// What a request is for. A member may answer one kind, and withhold the other.
#[derive(Clone, Copy)]
pub enum Asked {
    /// A manifest or a blob.
    Content,
    /// The current state of tags and manifests, or the members that have a repository.
    Lookup,
}

/// What this node has lately heard of each member.
pub struct Liveness(Lru<NodeId, Arc<Mutex<Contact>>>);

/// The recent contact with one member. Times are those of the runtime's monotonic clock.
#[derive(Default)]
struct Contact {
    heard_at: Option<Duration>,
    /// When the first probe after `heard_at` began.
    probed_since: Option<Duration>,
    /// When the last probe ended; `None` while it runs.
    probed_until: Option<Duration>,
    /// One entry for each variant of [`Asked`].
    misses: [Misses; 2],
    is_probing: bool,
}

/// The requests in a row that got no response in [`SILENT_AFTER`].
#[derive(Clone, Copy, Default)]
struct Misses {
    count: u32,
    last_ended_at: Duration,
}

impl Default for Liveness {
    fn default() -> Self {
        Self(Lru::new(REMEMBERED_MAX))
    }
}

impl Contact {
    fn heard(&mut self, now: Duration) {
        self.heard_at = Some(now);
        self.probed_since = None;
    }

    /// For how long probes were unanswered.
    fn silence(&self, now: Duration) -> Duration {
        let until = self.probed_until.unwrap_or(now);
        let since = if now < until + REMEMBERED_FOR { self.probed_since } else { None };
        since.map_or(Duration::ZERO, |since| until.saturating_sub(since))
    }

    /// Records that a probe is wanted. Returns whether the caller must send one, which is not so if the member was just
    /// heard or a probe is running.
    fn begin_probe(&mut self, now: Duration) -> bool {
        if self.heard_at.is_some_and(|at| now < at + QUIET_AFTER) {
            return false;
        }
        let last_probe_end = self.probed_until.take();
        if last_probe_end.is_some_and(|until| now >= until + REMEMBERED_FOR) {
            self.probed_since = None;
        }
        self.probed_since.get_or_insert(now);
        let was_probing = self.is_probing;
        self.is_probing = true;
        !was_probing
    }

    fn end_probe(&mut self, now: Duration, is_answered: bool) {
        self.is_probing = false;
        self.probed_until = Some(now);
        if is_answered {
            self.heard(now);
        }
    }

    fn misses(&self, asked: Asked, now: Duration) -> u32 {
        let Misses { count, last_ended_at } = self.misses[asked as usize];
        if now < last_ended_at + REMEMBERED_FOR { count } else { 0 }
    }
}

/// Records how a request has ended, also if it is cancelled.
struct Waiting<'a> {
    contact: &'a Mutex<Contact>,
    clock: &'a dyn Clock,
    asked: Asked,
    began: Duration,
    is_answered: bool,
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        let now = self.clock.monotonic();
        let mut contact = self.contact.lock();
        if self.is_answered {
            contact.heard(now);
            contact.misses[self.asked as usize].count = 0;
        } else if now >= self.began + SILENT_AFTER {
            let count = contact.misses(self.asked, now).saturating_add(1);
            contact.misses[self.asked as usize] = Misses { count, last_ended_at: now };
        }
    }
}

impl Peers {
    fn contact(&self, node: &NodeId) -> Arc<Mutex<Contact>> {
        self.liveness.0.get_or_insert_with(node, 0, Arc::default)
    }

    /// Records that something has arrived from a member.
    pub fn heard(&self, node: &NodeId) {
        self.contact(node).lock().heard(self.runtime.clock.monotonic());
    }

    /// For how long nothing has arrived from a member.
    pub fn quiet_for(&self, node: &NodeId) -> Duration {
        let heard_at = self.contact(node).lock().heard_at;
        heard_at.map_or(Duration::MAX, |at| self.runtime.clock.monotonic().saturating_sub(at))
    }

    /// For how long a member has not answered its probes.
    pub fn silence(&self, node: &NodeId) -> Duration {
        self.contact(node).lock().silence(self.runtime.clock.monotonic())
    }

    /// The number of consecutive recent requests that a member has left unanswered, although it may answer probes.
    pub(crate) fn misses(&self, node: &NodeId, asked: Asked) -> u32 {
        self.contact(node).lock().misses(asked, self.runtime.clock.monotonic())
    }

    /// Whether a member is silent or leaves requests unanswered. A silent one is probed, so that its return is noticed.
    pub fn is_unresponsive(&self, node: &NodeId) -> bool {
        let is_silent = self.silence(node) >= SILENT_AFTER;
        if is_silent {
            self.probe(node);
        }
        is_silent || self.misses(node, Asked::Content) > 0
    }

    /// Whether a member has answered no probe for [`DOWN_AFTER`]. If so, it is probed again.
    pub fn is_down(&self, node: &NodeId) -> bool {
        let is_down = self.silence(node) >= DOWN_AFTER;
        if is_down {
            self.probe(node);
        }
        is_down
    }

    /// Probes a member in the background, unless it was just heard or a probe is running.
    pub fn probe(&self, node: &NodeId) {
        let contact = self.contact(node);
        let clock = self.runtime.clock.clone();
        if !contact.lock().begin_probe(clock.monotonic()) {
            return;
        }
        let client = self.client.clone();
        let member = self.member(node);
        self.spawn("probe a member", async move {
            let request = calls::Probe::request();
            let answer = if member.connected && member.has_description() {
                // Wait longer, because a second probe would only queue up behind the first.
                client.ask_over_libp2p(&member.node, request.within(DOWN_AFTER)).await
            } else {
                client.ask(&member.node, request).await
            };
            let mut contact = contact.lock();
            if is_response(&answer) && contact.silence(clock.monotonic()) >= SILENT_AFTER {
                // The member was silent even to probes. That explains its missed requests, so forget them.
                contact.misses = Default::default();
            }
            contact.end_probe(clock.monotonic(), is_response(&answer));
        });
    }

    /// Waits for the response to a request, until the member has been silent for `patience`. Silence during earlier
    /// requests counts too.
    pub async fn unless_silent<T>(
        &self,
        node: &NodeId,
        asked: Asked,
        patience: Duration,
        request: impl Future<Output = Result<T, PeerError>>,
    ) -> Result<T, PeerError> {
        let contact = self.contact(node);
        let clock = &*self.runtime.clock;
        let mut waiting =
            Waiting { contact: &contact, clock, asked, began: clock.monotonic(), is_answered: false };
        let silence = async {
            clock.sleep(patience / GRACE_PART).await;
            while self.silence(node) < patience {
                clock.sleep(CHECK_EVERY).await;
                self.probe(node);
            }
            self.probe(node);
        };
        let answer = tokio::select! {
            biased;
            answer = request => answer,
            () = silence => Err(PeerError::Timeout(patience)),
        };
        waiting.is_answered = is_response(&answer);
        answer
    }
}

/// Whether the member has responded, even if with an error status.
pub(super) fn is_response<T>(answer: &Result<T, PeerError>) -> bool {
    matches!(answer, Ok(_) | Err(PeerError::Status(_)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn silence_adds_up_over_probes_until_the_member_is_heard_or_forgotten() {
        let mut contact = Contact::default();
        let at = Duration::from_secs;
        assert!(contact.begin_probe(at(1)) && !contact.begin_probe(at(2)));
        assert_eq!(contact.silence(at(4)), at(3));
        contact.end_probe(at(6), false);
        assert_eq!(contact.silence(at(20)), at(5), "nobody has asked since");
        assert!(contact.begin_probe(at(20)));
        assert_eq!(contact.silence(at(21)), at(20));
        contact.end_probe(at(25), false);
        assert!(contact.silence(at(60)).is_zero() && contact.begin_probe(at(60)));
        assert_eq!(contact.silence(at(61)), at(1));
        contact.end_probe(at(61), true);
        assert!(contact.silence(at(70)).is_zero() && !contact.begin_probe(at(61)));
    }
}
