//! Records a rename, and *holds* its two repositories at all members: they admit no other change there.
//!
//! The record is the value of the two rows that hold the repositories. One member, the *runner*, does all steps. The
//! members of a cluster see its rows in their common ledger. Those of a swarm store a copy, and drop it when the runner
//! has no such record any more. A hold never expires, because a runner that was only paused would go on deleting.

use std::sync::Arc;
use std::time::Duration;

use dockless_contents::jobs::{
    Jobs, Question, Rank, RepositoryQuestion, Topology, Unanswered, Worker, Workers,
};
use dockless_local::{Error, LocalStorage, Phase, hold_key};
use dockless_meta::{AccountChange, RowKind};
use dockless_oci::{RepositoryName, Tag};
use dockless_runtime::timeout;
use futures_util::{FutureExt as _, StreamExt as _, stream};
use serde::{Deserialize, Serialize};
use serde_json::json;

/// The number of members that are asked concurrently.
const MEMBERS_AT_ONCE: usize = 64;
/// The timeout of [`Request::Hold`], for which a member waits until its running changes have ended.
const HELD_WITHIN: Duration = Duration::from_secs(30);
/// The timeout of the other questions.
const ANSWER_WITHIN: Duration = Duration::from_secs(5);

const ASK: Question<(Request, Record), Answer> = Question::new("hold", HELD_WITHIN);
/// The same for a member with accounts of its own, which answers only about a repository that it shares.
const ASK_SEPARATE: RepositoryQuestion<(Request, Record), Answer> =
    RepositoryQuestion::new("hold", HELD_WITHIN);

/// A recorded rename.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    pub(crate) id: String,
    pub(crate) from: RepositoryName,
    pub(crate) to: RepositoryName,
    /// The id of the member that runs it.
    pub(crate) runner: String,
    /// A copy is behind if its member has missed the start of a phase.
    pub(crate) phase: Phase,
    /// Whether the runner has another ledger.
    pub(crate) is_copy: bool,
    /// Whether somebody has asked to stop it. Current only in the ledger of the runner.
    pub(crate) is_cancelled: bool,
}

impl Record {
    fn names(&self) -> [&RepositoryName; 2] {
        [&self.from, &self.to]
    }

    pub(crate) fn runs_here(&self, workers: &Workers) -> bool {
        !self.is_copy && (workers.topology != Topology::Cluster || self.runner == workers.own.id)
    }

    pub(crate) fn runner_among<'a>(&self, workers: &'a Workers) -> Option<&'a Worker> {
        workers.others.iter().find(|member| member.id == self.runner)
    }
}

/// The result of a rename.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Renamed {
    /// The number of tags under the new name.
    pub tags: u64,
    /// Tags that a member without the hold has pushed too late to be copied. They are in the old name's recycle bin.
    pub in_bin: Vec<Tag>,
    /// Whether the rename had ended before the request.
    pub was_done: bool,
}

/// Each is answered with an [`Answer`].
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Request {
    /// From the runner: hold the repositories, and wait for the running changes.
    Hold,
    /// From the runner: drop the copy of the record.
    Release,
    /// To the runner: whether it still has the record.
    IsRecorded,
    /// To the runner: undo the rename, if that is still possible.
    Cancel,
}

/// `Err` says why the member refuses.
type Answer = Result<bool, String>;

/// The records in this node's ledger.
pub(crate) struct Holds {
    pub(crate) local: Arc<LocalStorage>,
    pub(crate) jobs: Arc<Jobs>,
}

impl Holds {
    /// The record that holds a repository.
    pub(crate) fn of(&self, repository: &RepositoryName) -> Result<Option<Record>, Error> {
        self.local.view()?.row(&hold_key(repository))?.as_deref().map(decode).transpose()
    }

    /// The present state of a record; `None` if the rename has ended.
    pub(crate) fn current(&self, record: &Record) -> Result<Option<Record>, Error> {
        Ok(self.of(&record.from)?.filter(|current| current.id == record.id))
    }

    pub(crate) fn all(&self) -> Result<Vec<Record>, Error> {
        let mut records = Vec::new();
        for (key, text) in self.local.view()?.rows_below(RowKind::Hold.prefix())? {
            let record = decode(&text)?;
            if key == hold_key(&record.from) {
                records.push(record);
            }
        }
        Ok(records)
    }

    /// Stores a new record, unless another one holds one of its repositories.
    pub(crate) async fn insert(&self, record: &Record) -> Result<(), Error> {
        if self.current(record)?.is_some() || self.swap(record, None, Some(record)).await? {
            return Ok(());
        }
        // The other rename is not described, because the caller may not be allowed to see its second name.
        let name = if self.of(&record.from)?.is_some() { &record.from } else { &record.to };
        Err(Error::Unavailable(format!("another rename is at work in {name}: try again when it has ended")))
    }

    /// Changes a record, or removes it if `change` returns `None`. Does nothing if the rename has ended.
    pub(crate) async fn update(
        &self,
        record: &Record,
        change: impl Fn(Record) -> Option<Record>,
    ) -> Result<(), Error> {
        while let Some(before) = self.current(record)? {
            let after = change(before.clone());
            if after.as_ref() == Some(&before) || self.swap(record, Some(&before), after.as_ref()).await? {
                break;
            }
            if self.current(record)? == Some(before) {
                return Err(Error::Unavailable(format!(
                    "the record of the rename of {} is changing",
                    record.from
                )));
            }
        }
        Ok(())
    }

    async fn swap(
        &self,
        of: &Record,
        before: Option<&Record>,
        after: Option<&Record>,
    ) -> Result<bool, Error> {
        let encode = |record: &Record| json!(record).to_string();
        let change = |name| AccountChange {
            key: hold_key(name),
            before: before.map(encode),
            after: after.map(encode),
        };
        self.local.change_rows(of.names().map(change).into()).await
    }

    /// Holds the repositories at all members. Afterwards, no change is running in them.
    ///
    /// A cache that does not answer is passed over, because it may be a laptop. So is any member after the first phase,
    /// because it has the hold on its disk.
    pub(crate) async fn hold_everywhere(&self, record: &Record, workers: &Workers) -> Result<(), Error> {
        for (member, answer) in self.ask_all(workers, Request::Hold, record).await {
            let name = &member.name;
            match answer {
                Ok(Ok(_)) => {}
                Ok(Err(why)) => return Err(Error::Unavailable(format!("the member {name} refuses: {why}"))),
                Err(Unanswered::Silent | Unanswered::Failed(_))
                    if member.rank == Rank::Cache || record.phase != Phase::Holding => {}
                Err(Unanswered::Silent | Unanswered::Failed(_)) => {
                    return Err(Error::Unavailable(format!(
                        "the member {name} does not answer, and might take pushes during the rename: try again when \
                         it is back, or remove it if it is gone for good"
                    )));
                }
                // Release 0.4.0 does not know the question.
                Err(Unanswered::Refused) => {
                    return Err(Error::Unavailable(format!(
                        "the member {name} cannot pause its pushes for a rename: upgrade it to this release, and let \
                         it share {}",
                        record.from
                    )));
                }
            }
        }
        self.drain(record).await
    }

    async fn drain(&self, record: &Record) -> Result<(), Error> {
        self.local.drain(&record.from).await?;
        self.local.drain(&record.to).await
    }

    /// Ends a rename. A member that misses this finds out by itself.
    pub(crate) async fn release_everywhere(&self, record: &Record) -> Result<(), Error> {
        self.update(record, |_| None).await?;
        let workers = self.jobs.workers();
        if workers.topology == Topology::Swarm {
            self.ask_all(&workers, Request::Release, record).await;
        }
        Ok(())
    }

    /// Asks the runner to undo a rename.
    pub(crate) async fn cancel(&self, record: &Record) -> Result<(), Error> {
        if !record.is_copy {
            return self.update(record, |record| Some(Record { is_cancelled: true, ..record })).await;
        }
        self.ask_runner(&self.jobs.workers(), Request::Cancel, record).await.map(drop)
    }

    /// Deals with a record that another member runs. Drops a copy that is outdated, and takes the rename over if its
    /// runner has left the cluster. Fails if the runner does not answer.
    pub(crate) async fn review(&self, record: &Record, workers: &Workers) -> Result<(), Error> {
        if record.runner_among(workers).is_some() {
            if !self.ask_runner(workers, Request::IsRecorded, record).await? && record.is_copy {
                self.update(record, |_| None).await?;
            }
        } else if record.is_copy {
            let Record { from, to, .. } = record;
            tracing::warn!(%from, %to, "a member has left the swarm during its rename; one of the two names has all images");
            self.update(record, |_| None).await?;
        } else if workers.own.rank == Rank::Leader {
            self.update(record, |record| Some(Record { runner: workers.own.id.clone(), ..record })).await?;
        }
        Ok(())
    }

    async fn ask_runner(&self, workers: &Workers, request: Request, record: &Record) -> Result<bool, Error> {
        let runner = record.runner_among(workers);
        if let Some(runner) = runner
            && let Ok(Ok(answer)) = self.ask(runner, request, record).await
        {
            return Ok(answer);
        }
        Err(Error::Unavailable(format!(
            "the member {} is renaming {}, and does not answer: start it, or remove it if it is gone for good",
            runner.map_or(&record.runner, |runner| &runner.name),
            record.from
        )))
    }

    /// Asks the members that may change one of the repositories.
    async fn ask_all<'a>(
        &self,
        workers: &'a Workers,
        request: Request,
        record: &Record,
    ) -> Vec<(&'a Worker, Result<Answer, Unanswered>)> {
        let mut asking = Vec::new();
        for member in &workers.others {
            // This node cannot tell which repositories it shares with an unreachable member.
            if !member.is_reachable || self.shared_name(&member.id, record).is_some() {
                asking.push(async move { (member, self.ask(member, request, record).await) }.boxed());
            }
        }
        stream::iter(asking).buffered(MEMBERS_AT_ONCE).collect().await
    }

    fn shared_name<'a>(&self, member: &str, record: &'a Record) -> Option<&'a RepositoryName> {
        record.names().into_iter().find(|name| self.jobs.shares_with(member, name))
    }

    async fn ask(&self, member: &Worker, request: Request, record: &Record) -> Result<Answer, Unanswered> {
        let clock = &*self.local.runtime.clock;
        let limit = if request == Request::Hold { HELD_WITHIN } else { ANSWER_WITHIN };
        let body = (request, record.clone());
        let asking = async {
            if member.shares_state || !member.is_reachable {
                return ASK.ask(&self.jobs, member, &body).await;
            }
            let repository = self.shared_name(&member.id, record).ok_or(Unanswered::Refused)?;
            ASK_SEPARATE.ask(&self.jobs, &member.id, repository, &body).await
        };
        timeout(clock, limit, asking).await.unwrap_or(Err(Unanswered::Silent))
    }

    /// Starts to answer the questions of other members.
    pub(crate) fn answer_members(self: &Arc<Self>) {
        ASK.answer(&self.jobs, self, |this, member, (request, record)| async move {
            Ok(this.respond(&member, request, &record).await.map_err(|error| error.to_string()))
        });
        ASK_SEPARATE.answer(&self.jobs, self, |this, asker, (request, record)| async move {
            Ok(this.respond(&asker.member, request, &record).await.map_err(|error| error.to_string()))
        });
    }

    async fn respond(&self, member: &str, request: Request, record: &Record) -> Result<bool, Error> {
        if let Some(cluster) = self.local.membership() {
            cluster.catch_up().await?;
        }
        let current = self.current(record)?;
        match (request, current) {
            (Request::Hold, None) if self.local.ledger.is_replicated() => {
                return Err(Error::Unavailable("it is behind the cluster".to_owned()));
            }
            (Request::Hold, None) => self.hold_copy(member, record).await?,
            (Request::Hold, Some(copy)) => {
                if copy.is_copy && copy.runner == member {
                    self.update(&copy, |copy| Some(Record { phase: record.phase, ..copy })).await?;
                }
                self.drain(record).await?;
            }
            (Request::Release, Some(copy)) if copy.is_copy && copy.runner == member => {
                self.update(&copy, |_| None).await?;
            }
            (Request::Cancel, Some(own)) if !own.is_copy => {
                self.update(&own, |own| Some(Record { is_cancelled: true, ..own })).await?;
            }
            (Request::IsRecorded, current) => return Ok(current.is_some()),
            (Request::Release | Request::Cancel, _) => {}
        }
        Ok(true)
    }

    async fn hold_copy(&self, runner: &str, record: &Record) -> Result<(), Error> {
        // A read-only member takes no pushes. It is an obstacle only if it would keep the old name.
        let is_uninvolved =
            self.local.settings.read_only && !self.local.view()?.repository_exists(&record.from)?;
        if is_uninvolved || self.shared_name(runner, record).is_none() {
            return Ok(());
        }
        self.insert(&Record { runner: runner.to_owned(), is_copy: true, ..record.clone() }).await?;
        self.drain(record).await
    }
}

fn decode(text: &str) -> Result<Record, Error> {
    serde_json::from_str(text)
        .map_err(|error| Error::Internal(format!("the record of a rename is invalid: {error}")))
}
