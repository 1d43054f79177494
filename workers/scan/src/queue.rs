//! The scans that members of a swarm ask each other for. Nothing is stored: a member asks until there is a result.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use dockless_oci::{Digest, RepositoryName};
use dockless_registry::jobs::{RepositoryQuestion, Unanswered};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

/// Puts a scan into the queue of a member.
pub(crate) const SCAN: RepositoryQuestion<Asked, ()> =
    RepositoryQuestion::new("scan", Duration::from_secs(40));

/// The images in each direction. A sweep finds the others later.
const IMAGES_MAX: usize = 1_000;

/// The number of waiting images at which a sweep pauses, so that new pushes need not queue behind a whole registry.
const SWEPT_MAX: usize = 10;

/// The delay after which a member looks for the result, and asks again.
const ASK_EVERY: Duration = Duration::from_secs(5);

/// The body of a request.
#[derive(PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Asked {
    pub(crate) digest: Digest,
    pub(crate) scan: String,
}

#[derive(Default)]
pub(crate) struct Queue {
    /// What other members have asked of this one.
    asked: Mutex<VecDeque<(RepositoryName, Asked)>>,
    /// What this member has asked of others, with the time to look again.
    waiting: Mutex<HashMap<(RepositoryName, Digest), Duration>>,
}

impl Queue {
    /// Answers [`SCAN`].
    pub(crate) fn add_asked(&self, repository: RepositoryName, request: Asked) -> Result<(), Unanswered> {
        let wanted = (repository, request);
        let mut asked = self.asked.lock();
        if asked.len() >= IMAGES_MAX {
            return Err(Unanswered::failed("too many images wait for their scans"));
        }
        if !asked.contains(&wanted) {
            asked.push_back(wanted);
        }
        Ok(())
    }

    pub(crate) fn take_asked(&self) -> Option<(RepositoryName, Asked)> {
        self.asked.lock().pop_front()
    }

    pub(crate) fn wait_for(&self, repository: &RepositoryName, digest: &Digest, now: Duration) {
        let mut waiting = self.waiting.lock();
        if waiting.len() < IMAGES_MAX {
            waiting.insert((repository.clone(), digest.clone()), now + ASK_EVERY);
        }
    }

    pub(crate) fn take_due(&self, now: Duration) -> Vec<(RepositoryName, Digest)> {
        self.waiting.lock().extract_if(|_, at| *at <= now).map(|(image, _)| image).collect()
    }

    /// Whether a sweep may continue.
    pub(crate) fn has_room(&self) -> bool {
        self.waiting.lock().len() < SWEPT_MAX
    }
}
