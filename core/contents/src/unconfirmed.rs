//! Records unconfirmed answers. An answer is unconfirmed if this node served a tag or acknowledged a push without
//! confirmation from the other members or from the upstream registry.
//!
//! Such a response has a `Warning` header, but no client shows it. So these answers are kept for `dockless pulls`, the
//! metrics and the list of problems.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use dockless_access::Principal;
use dockless_oci::{Digest, RepositoryName, Tag};
use dockless_runtime::metric::{Counter, Family};
use dockless_runtime::{Clock, MetricRegistry, Problem, ProblemKind};
use parking_lot::Mutex;

use crate::pulls::{ClientInfo, PULLS_MAX};

/// How long `UNCONFIRMED_TAGS` stays in the list of problems after the last unconfirmed tag was served.
const LISTED_FOR: Duration = Duration::from_secs(60);

const UNCONFIRMED_TAGS: ProblemKind = ProblemKind::warning(
    "unconfirmed",
    "tags are served without confirmation by other members",
    "a deployment may get an old image",
    "start or reconnect the members that are away; `dockless pulls` lists these pulls",
);

/// Why an answer is not confirmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Doubt {
    /// Members of the swarm that may know a newer image do not answer.
    Members,
    /// This member does not follow the leader of its cluster.
    Cluster,
    /// The upstream registry of a mirrored repository does not answer.
    Upstream,
    /// Only a member that is away has the newest image, so an earlier image was served.
    PreviousImage,
    /// A push ended before another member had the image.
    OneCopy,
}

impl Doubt {
    const ALL: [Self; 5] = [Self::Members, Self::Cluster, Self::Upstream, Self::PreviousImage, Self::OneCopy];

    /// Its name in the API, the audit log and the metric.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Members => "members_away",
            Self::Cluster => "cut_off",
            Self::Upstream => "upstream_down",
            Self::PreviousImage => dockless_fetch::PREVIOUS_IMAGE,
            Self::OneCopy => "one_copy",
        }
    }

    /// Why a reader that sees no mark is refused.
    pub(crate) fn cause(self) -> &'static str {
        if self == Self::Cluster {
            "this node does not follow its cluster, which may have a newer version"
        } else {
            "members of the swarm that may have a newer version do not answer"
        }
    }

    /// The words for people, which also are the text of the `Warning` header. Mirrors that run 0.4.0
    /// search the header for "this is the previous one".
    #[must_use]
    pub fn describe(self) -> &'static str {
        match self {
            Self::Members => {
                "members of the swarm that may have a newer image do not answer: this is the newest version that this \
                 node knows"
            }
            Self::Cluster => {
                "this node does not follow its cluster: this is the newest version that it knows"
            }
            Self::Upstream => {
                "the upstream registry does not answer or deliver: this is the newest version that this node has"
            }
            Self::PreviousImage => {
                "only a member that is away has the newest image of this tag: this is the previous one"
            }
            Self::OneCopy => {
                "no other member of the swarm has this image yet: keep the node running until `dockless swarm safe` \
                 succeeds"
            }
        }
    }
}

/// A tag that was served, or a push that was acknowledged, without confirmation.
#[derive(Clone, Debug)]
pub struct UnconfirmedAnswer {
    /// What was not confirmed.
    pub doubt: Doubt,
    /// The repository of the request.
    pub repository: RepositoryName,
    /// `None` for a push by digest.
    pub tag: Option<Tag>,
    /// The manifest that was served or stored.
    pub digest: Digest,
    /// Who asked.
    pub principal: Principal,
    /// The client's program and address.
    pub client: ClientInfo,
}

/// The latest unconfirmed answers, and counters of all such answers by reason.
pub struct UnconfirmedAnswers {
    clock: Arc<dyn Clock>,
    latest: Mutex<VecDeque<(u64, UnconfirmedAnswer)>>,
    counts: Family<[(&'static str, &'static str); 1], Counter>,
}

impl UnconfirmedAnswers {
    pub(crate) fn new(clock: Arc<dyn Clock>, metrics: &MetricRegistry) -> Self {
        let counts = Family::<_, Counter>::default();
        // Start every series at 0: an alert on an increase misses the first value of a new series.
        for doubt in Doubt::ALL {
            counts.get_or_create(&[("reason", doubt.name())]).inc_by(0);
        }
        let help = "Tags that were served, and pushes that were acknowledged, without confirmation";
        metrics.register("unconfirmed_answers", help, counts.clone());
        Self { clock, latest: Mutex::default(), counts }
    }

    /// Keeps and counts an answer.
    pub fn record(&self, answer: UnconfirmedAnswer) {
        self.counts.get_or_create(&[("reason", answer.doubt.name())]).inc();
        let mut latest = self.latest.lock();
        latest.truncate(PULLS_MAX - 1);
        latest.push_front((self.clock.unix_ms(), answer));
    }

    /// The latest `limit` answers, newest first, each with its time in milliseconds since 1970.
    pub fn list(&self, limit: usize) -> Vec<(u64, UnconfirmedAnswer)> {
        self.latest.lock().iter().take(limit).cloned().collect()
    }

    /// The problem to list if a tag was recently served without confirmation. A failing upstream registry and missing
    /// replicas are left out, because they are reported as separate problems.
    pub fn problem(&self) -> Option<Problem> {
        let now_ms = self.clock.unix_ms();
        let latest = self.latest.lock();
        let recent = latest.iter().take_while(|(at_ms, _)| now_ms < at_ms + LISTED_FOR.as_millis() as u64);
        let mut of_tags =
            recent.filter(|(_, answer)| !matches!(answer.doubt, Doubt::Upstream | Doubt::OneCopy));
        let (_, last) = of_tags.next()?;
        Some(UNCONFIRMED_TAGS.with(format_args!("the last was {}:{}", last.repository, last.tag.as_ref()?)))
    }
}
