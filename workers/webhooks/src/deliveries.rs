//! The latest attempt of each webhook, at whichever member it was made.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dockless_registry::jobs::{Jobs, Question};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::webhook::job_of;

/// Asks for the latest attempts of a member.
const DELIVERIES: Question<(), BTreeMap<String, Delivery>> =
    Question::new("deliveries", Duration::from_secs(2));

/// An attempt to send an event.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Delivery {
    /// When, in milliseconds since 1970.
    pub at_ms: u64,
    /// Why it failed.
    pub problem: Option<String>,
}

/// The latest attempts of this node since its start, by their jobs.
#[derive(Default)]
pub(crate) struct Deliveries(pub(crate) Mutex<BTreeMap<String, Delivery>>);

impl Deliveries {
    pub(crate) fn new(jobs: &Jobs) -> Arc<Self> {
        let deliveries = Arc::<Self>::default();
        DELIVERIES.answer(
            jobs,
            &deliveries,
            |deliveries, _, ()| async move { Ok(deliveries.0.lock().clone()) },
        );
        deliveries
    }

    /// The latest attempt of any member for each URL.
    pub(crate) async fn latest(&self, jobs: &Jobs, urls: &[&str]) -> Vec<Option<Delivery>> {
        let mut all = vec![self.0.lock().clone()];
        if !urls.is_empty() {
            let answers = DELIVERIES.ask_all(jobs, &jobs.workers().others, &()).await;
            all.extend(answers.answered.into_iter().map(|(_, answer)| answer));
        }
        let latest = |url: &&str| {
            all.iter().filter_map(|one| one.get(&job_of(url))).max_by_key(|one| one.at_ms).cloned()
        };
        urls.iter().map(latest).collect()
    }
}
