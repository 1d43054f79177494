//! Lets one request at a time change an object, across all members, because a change of its versions takes several steps.
//!
//! Requests of one node queue at a mutex. Its holder then gets a lease from the object's *arbiter*: the leader of a
//! cluster, or the member of a swarm that ranks first for the name. It renews the lease while it works, and gives up if
//! another member has got it.
//!
//! Example: A deletes the latest version 3, and so makes 2 the latest, while B deletes 2. B waits for A, sees that 2 is
//! the latest now, and makes 1 the latest first. Without the lease, 1 would stay behind without an object.
//!
//! Leases are only in the arbiter's memory, so two members can have one while the arbiter changes.

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use dockless_oci::Digest;
use dockless_registry::Registry;
use dockless_registry::jobs::{Question, Topology, Unanswered};
use dockless_runtime::entropy::hex_id;
use dockless_runtime::{BoxFuture, Clock, Runtime};
use futures_util::future::{Either, select};
use s3s::{S3Error, S3Result, s3_error};
use serde::{Deserialize, Serialize};

use crate::store::Place;

/// Asks an arbiter for a lease, or releases it. The answer is false if another member has it.
const LEASE: Question<LeaseRequest, bool> = Question::new("object-lease", RENEW_EVERY);

/// The number of mutexes: concurrent changes of different objects rarely share one.
const MUTEXES: u64 = 1024;

/// How long a member that has died keeps the others from an object.
const LEASE_HOLDS: Duration = Duration::from_secs(10);

/// The time between renewals, and the time limit of each query.
const RENEW_EVERY: Duration = Duration::from_secs(2);

/// How long a request waits for a lease, and how often it asks. Clients give up after a minute.
const WAIT_MAX: Duration = Duration::from_secs(30);
const ASK_EVERY: Duration = Duration::from_millis(10);

#[derive(Serialize, Deserialize)]
struct LeaseRequest {
    /// A hash, because the arbiter may not share the bucket.
    object: Digest,
    /// Tells a late release from that of the member's next request.
    ticket: String,
    is_release: bool,
}

struct Lease {
    member: String,
    ticket: String,
    until: Duration,
}

/// The leases that this node has given.
struct Arbiter {
    clock: Arc<dyn Clock>,
    leases: parking_lot::Mutex<HashMap<Digest, Lease>>,
}

impl Arbiter {
    /// Returns false if another member has the lease.
    fn decide(&self, member: &str, request: &LeaseRequest) -> bool {
        let now = self.clock.monotonic();
        let mut leases = self.leases.lock();
        leases
            .retain(|_, lease| now < lease.until && !(request.is_release && lease.ticket == request.ticket));
        if leases.get(&request.object).is_some_and(|lease| lease.member != member) {
            return false;
        }
        if !request.is_release {
            let lease =
                Lease { member: member.to_owned(), ticket: request.ticket.clone(), until: now + LEASE_HOLDS };
            leases.insert(request.object.clone(), lease);
        }
        true
    }
}

pub(crate) struct ObjectLocks {
    registry: Registry,
    runtime: Runtime,
    mutexes: Box<[futures_util::lock::Mutex<()>]>,
    arbiter: Arc<Arbiter>,
}

impl ObjectLocks {
    pub(crate) fn new(registry: Registry, runtime: Runtime) -> Self {
        let arbiter = Arc::new(Arbiter { clock: runtime.clock.clone(), leases: Default::default() });
        LEASE.answer(registry.jobs(), &arbiter, |arbiter, member, request| async move {
            Ok(arbiter.decide(&member, &request))
        });
        Self { registry, runtime, mutexes: (0..MUTEXES).map(|_| Default::default()).collect(), arbiter }
    }

    /// Runs `work` while no other request changes the object. The empty key stands for the bucket's settings.
    pub(crate) async fn exclusively<T>(
        &self,
        place: &Place,
        key: &str,
        work: BoxFuture<'_, S3Result<T>>,
    ) -> S3Result<T> {
        let mut hasher = DefaultHasher::new();
        (place.repository.as_str(), key).hash(&mut hasher);
        let _alone = self.mutexes[(hasher.finish() % MUTEXES) as usize].lock().await;
        if self.registry.jobs().workers().topology == Topology::Alone {
            return work.await;
        }
        let clock = &self.runtime.clock;
        let object = Digest::sha256(format!("{} {key}", place.repository).as_bytes());
        let request = LeaseRequest { object, ticket: hex_id(&*self.runtime.entropy, 8), is_release: false };
        let until = clock.monotonic() + WAIT_MAX;
        while self.ask(&request).await != Some(true) {
            if clock.monotonic() >= until {
                return Err(busy());
            }
            clock.sleep(ASK_EVERY).await;
        }
        // The previous holder has changed the lists.
        *place.gathered.lock().await = false;
        let renew = async {
            loop {
                clock.sleep(RENEW_EVERY).await;
                if self.ask(&request).await == Some(false) {
                    return;
                }
            }
        };
        let result = match select(work, pin!(renew)).await {
            Either::Left((result, _)) => result,
            Either::Right(_) => Err(busy()),
        };
        self.ask(&LeaseRequest { is_release: true, ..request }).await;
        result
    }

    /// The arbiter's answer; `None` if it is silent. A member that does not share the accounts is passed over.
    async fn ask(&self, request: &LeaseRequest) -> Option<bool> {
        let jobs = self.registry.jobs();
        let workers = jobs.workers();
        let ranked = workers.ranked(request.object.as_str(), |_| true);
        for member in ranked {
            if workers.is_own(member) {
                break;
            }
            match LEASE.ask(jobs, member, request).await {
                Err(Unanswered::Refused) => {}
                answer => return answer.ok(),
            }
        }
        Some(self.arbiter.decide(&workers.own.id, request))
    }
}

fn busy() -> S3Error {
    s3_error!(SlowDown, "another member is changing this object, or does not answer: repeat the request")
}
