//! The problems that a cluster member reports to the operator. A missing quorum is not among them, because the ledger
//! (the store of the registry's metadata) reports it.

use std::sync::atomic::Ordering;
use std::time::Duration;

use dockless_runtime::{Impact, Problem, ProblemKind};

use crate::cluster::Cluster;

/// A new member is still copying the content of its cluster.
const FILLING: ProblemKind = ProblemKind {
    code: "copies",
    impact: Impact::Pulls,
    summary: None,
    effect: "other members may have the only copies of some images and volumes",
    remedy: "keep their disks until this node is ready; `dockless cluster status` shows what is left to copy",
};

const LACKING: ProblemKind = ProblemKind::warning(
    "copies",
    "this member cannot copy all layers of its cluster",
    "some images have fewer copies than there are members",
    "check the free space on its disk, and its connections to the other members",
);

/// How long copying must fail before it is reported. A failed copy usually succeeds at one of the next attempts.
const LACKING_AFTER: Duration = Duration::from_secs(15);

const LOST: ProblemKind = ProblemKind::warning(
    "members",
    "members of the cluster are away or behind",
    "the cluster survives fewer further failures",
    "start them again, or run `dockless cluster remove` for those that are gone for good",
);

/// Replaces `LOST` when the quorum is lost too. The remedy differs, because no member can be removed without a quorum.
const LOST_NO_QUORUM: ProblemKind = ProblemKind {
    remedy: "start them again; the problem of the ledger says what to do if they are gone for good",
    ..LOST
};

const RELEASE: ProblemKind = ProblemKind::warning(
    "release",
    "a member is refused because of its release",
    "it counts as away",
    "upgrade as the message says, or run `dockless cluster remove`",
);

const DISAGREEMENT: ProblemKind = ProblemKind::warning(
    "cluster",
    "this member differs from its cluster",
    "it does not do all that a member does",
    "see `dockless cluster status`",
);

impl Cluster {
    /// The current problems of this member.
    #[must_use]
    pub fn problems(&self) -> Vec<Problem> {
        let Some(member) = self.member() else { return Vec::new() };
        // A node that is excluded from its cluster, for example after its removal, has none of these problems.
        if member.exclusion().is_some() {
            return Vec::new();
        }
        let mut problems: Vec<_> =
            member.survey.problems().into_iter().map(|why| DISAGREEMENT.with(why)).collect();
        problems.extend(member.survey.refusals().into_iter().map(|why| RELEASE.with(why)));
        if member.is_filling() && member.is_admitted() {
            problems
                .push(FILLING.with("this new member is still copying the blobs and volumes of its cluster"));
        }
        let lacks_layers_since = *member.backlog.lacks_layers_since.lock();
        if lacks_layers_since.is_some_and(|since| member.runtime.clock.monotonic() >= since + LACKING_AFTER) {
            problems.push(
                LACKING
                    .with(format!("blobs left to copy: {}", member.backlog.missing.load(Ordering::Relaxed))),
            );
        }
        let failed = member.survey.failed_surveys.lock().clone();
        let others = member.others();
        let lost: Vec<_> =
            others.iter().filter(|(id, _)| failed.is_lost(**id)).map(|(id, node)| node.label(*id)).collect();
        // The cluster has a quorum if this node accepts changes, or if the other members have gone on without it.
        let kind = if member.check().is_ok() || member.is_left_behind() { &LOST } else { &LOST_NO_QUORUM };
        if !lost.is_empty() {
            problems.push(kind.with(lost.join(", ")));
        }
        problems
    }
}
