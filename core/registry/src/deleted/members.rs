//! Sends a query to the recycle bins of this node and of the other members, and answers the queries of other members.
//!
//! Members are the nodes of a swarm or cluster. In a *swarm*, each member has its own ledger (metadata store), and so
//! its own bin entries. The members of a *cluster* replicate one ledger. Storage members keep replicas of content;
//! cache members do not.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use dockless_contents::jobs::{Jobs, Payload, Question, Rank, Topology, Unanswered, Worker};
use dockless_fetch::Fetcher;
use dockless_local::gc::bin::{LocalBin, PurgePlan, PurgedHere};
use dockless_local::gc::remains::{Holder, remains};
use dockless_local::{Error, LocalStorage, Manifest};
use dockless_meta::{BinContent, BinEntry, BinScope};
use dockless_oci::{Digest, RepositoryName};
use dockless_runtime::timeout;
use futures_util::{FutureExt as _, StreamExt as _, stream};
use serde::{Deserialize, Serialize};

/// The number of entries in one response: about 1 MB.
const PAGE: usize = 3_000;

/// The maximum number of entries in a whole list: about 200 MB.
const ENTRIES_MAX: usize = 500_000;

/// The number of members that are asked concurrently.
pub(super) const MEMBERS_AT_ONCE: usize = 64;
/// The timeout for one query to one member.
const ANSWER_WITHIN: Duration = Duration::from_secs(30);
/// The timeout for all caches together, which is short because a laptop may have been closed a moment ago.
const CACHES_ANSWER_WITHIN: Duration = Duration::from_secs(2);

const LIST: Question<List, Page> = Question::new("bin/list", ANSWER_WITHIN);
/// Asks for the entries of some manifests. Release 0.4.0 refuses it.
const RELATED: Question<BTreeSet<(RepositoryName, Digest)>, Vec<BinEntry>> =
    Question::new("bin/related", ANSWER_WITHIN);
/// Asks for the media type and the text of a manifest, if the repository or its bin has it.
const MANIFEST: Question<ReadManifest, Option<(String, String)>> =
    Question::new("bin/manifest", ANSWER_WITHIN);
const RELINK: Question<Relink, Vec<Digest>> = Question::new("bin/relink", ANSWER_WITHIN);
const PURGE: Question<Purge, PurgedHere> = Question::new("bin/purge", ANSWER_WITHIN);
/// Release 0.4.0 refuses these two, and so never confirms a purge.
const PLAN_PURGE: Question<PlanPurge, PurgePlan> = Question::new("bin/plan_purge", ANSWER_WITHIN);
const REMAINS: Question<Remains, Vec<(Digest, Holder)>> = Question::new("bin/remains", ANSWER_WITHIN);
/// Asks which repositories have these manifests and blobs. An agent waits five seconds for what follows from the answer.
const HOLDERS: Question<BTreeSet<Digest>, Vec<(Digest, RepositoryName)>> =
    Question::new("bin/holders", Duration::from_secs(3));

/// The number of repositories that a member names for one manifest or blob.
const HOLDERS_MAX: usize = 64;

#[derive(Serialize, Deserialize)]
struct List {
    scope: BinScope,
    after: Option<String>,
    /// Release 0.4.0 neither sends nor reads it.
    limit: Option<usize>,
}

#[derive(Serialize, Deserialize)]
struct ReadManifest {
    repository: RepositoryName,
    digest: Digest,
}

/// See [`LocalBin::relink`].
#[derive(Serialize, Deserialize)]
struct Relink {
    repository: RepositoryName,
    blobs: Vec<Digest>,
}

/// See [`LocalBin::purge`].
#[derive(Serialize, Deserialize)]
struct Purge {
    repository: RepositoryName,
    images: Option<BTreeSet<Digest>>,
    parts: BTreeSet<Digest>,
    deleted_ms: u64,
}

/// See [`LocalBin::plan_purge`].
#[derive(Serialize, Deserialize)]
struct PlanPurge {
    repository: RepositoryName,
    images: Option<BTreeSet<Digest>>,
    parts: BTreeSet<Digest>,
}

/// See [`remains`].
#[derive(Serialize, Deserialize)]
struct Remains {
    repository: RepositoryName,
    digests: BTreeSet<Digest>,
}

/// One page of a bin's entries. Entries for blobs are left out.
#[derive(Serialize, Deserialize)]
pub(super) struct Page {
    pub(super) entries: Vec<BinEntry>,
    /// The `after` of the query for the next page; `None` on the last page.
    pub(super) next: Option<String>,
}

/// Queries the bins of all members. Besides its result, each query method returns the members that did not answer, as
/// `NAME: REASON`.
pub(crate) struct BinMembers {
    pub(crate) local: Arc<LocalStorage>,
    pub(crate) fetcher: Arc<Fetcher>,
    pub(crate) jobs: Arc<Jobs>,
    pub(crate) local_bin: Arc<LocalBin>,
}

impl BinMembers {
    /// Only the entries that `is_visible` accepts count towards [`ENTRIES_MAX`], so the deletions of others stop no list.
    pub(super) async fn entries(
        &self,
        scope: &BinScope,
        is_visible: &(dyn Fn(&RepositoryName) -> bool + Sync),
    ) -> Result<(Vec<BinEntry>, Vec<String>), Error> {
        self.catch_up().await?;
        let members = self.others_with_own_ledger(scope);
        let mut all = Vec::new();
        let mut missing = Vec::new();
        // `None` stands for this node.
        let members_and_self = members.iter().map(Some).chain([None]);
        let reading = members_and_self.map(|member| self.entries_of(member, scope, is_visible).boxed());
        let mut lists = stream::iter(Vec::from_iter(reading)).buffered(MEMBERS_AT_ONCE);
        while let Some(list) = lists.next().await {
            match list? {
                Ok(entries) => all.extend(entries),
                Err(why) => missing.push(why),
            }
            if all.len() > ENTRIES_MAX {
                return Err(too_many());
            }
        }
        if let BinScope::Repository(repository) = scope
            && is_visible(repository)
        {
            all.extend(self.deleted_at_caches(repository).await);
        }
        Ok((all, missing))
    }

    /// The entries of the deletions that the caches of a swarm have accepted. The member that confirms such a deletion
    /// may never have had the image, so at first only the cache has an entry. Caches that do not answer are left out.
    pub(super) async fn deleted_at_caches(&self, repository: &RepositoryName) -> Vec<BinEntry> {
        if self.jobs.workers().topology != Topology::Swarm {
            return Vec::new();
        }
        let mut caches = self.others(repository);
        caches.retain(|member| member.rank == Rank::Cache && member.is_reachable);
        let request = List { scope: BinScope::Repository(repository.clone()), after: None, limit: None };
        let asking = self.ask_all(&LIST, &caches, &request);
        let answers = timeout(&*self.local.runtime.clock, CACHES_ANSWER_WITHIN, asking).await;
        let pages = answers.map(|(pages, _)| pages).unwrap_or_default();
        let entries = pages.into_iter().flat_map(|page| page.entries);
        entries.filter(|entry| entry.time.stamp_ms.is_none()).collect()
    }

    /// The bin entries of `member`, or of this node for `None`. The inner error says why the member did not answer.
    async fn entries_of(
        &self,
        member: Option<&Worker>,
        scope: &BinScope,
        is_visible: &(dyn Fn(&RepositoryName) -> bool + Sync),
    ) -> Result<Result<Vec<BinEntry>, String>, Error> {
        let mut all = Vec::new();
        let mut after = None;
        loop {
            let page = match self.page_of(member, scope, after, PAGE).await? {
                Ok(page) => page,
                Err(why) => return Ok(Err(why)),
            };
            all.extend(page.entries.into_iter().filter(|entry| is_visible(&entry.repository)));
            if all.len() > ENTRIES_MAX {
                return Err(too_many());
            }
            after = page.next;
            if after.is_none() {
                return Ok(Ok(all));
            }
            tokio::task::yield_now().await;
        }
    }

    /// One page of [`BinMembers::entries_of`].
    pub(super) async fn page_of(
        &self,
        member: Option<&Worker>,
        scope: &BinScope,
        after: Option<String>,
        limit: usize,
    ) -> Result<Result<Page, String>, Error> {
        let Some(member) = member else { return self.page(scope, after.as_deref(), limit).map(Ok) };
        let request = List { scope: scope.clone(), after, limit: Some(limit) };
        Ok(LIST.ask(&self.jobs, member, &request).await.map_err(|why| format!("{}: {why}", member.name)))
    }

    /// The entries of some manifests at the members that answer, with only the first of very many tags. Without an
    /// entry, a signature or platform is listed although its image is listed too.
    pub(super) async fn related(
        &self,
        scope: &BinScope,
        manifests: &BTreeSet<(RepositoryName, Digest)>,
    ) -> Result<Vec<BinEntry>, Error> {
        let (mut answers, _) = self.ask_all(&RELATED, &self.others_with_own_ledger(scope), manifests).await;
        answers.push(self.own_related(manifests)?);
        Ok(answers.into_iter().flatten().collect())
    }

    /// A manifest of the repository or of its bin.
    pub(super) async fn manifest(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> Result<(Option<Manifest>, Vec<String>), Error> {
        let verified = |(media_type, text): (String, String)| {
            let is_intact = Digest::of(digest.algorithm(), text.as_bytes()) == *digest;
            is_intact.then(|| Manifest { digest: digest.clone(), media_type, bytes: text.into() })
        };
        if let Some(manifest) = self.own_manifest(repository, digest)?.and_then(verified) {
            return Ok((Some(manifest), Vec::new()));
        }
        let members = self.others_with_own_ledger(&BinScope::Repository(repository.clone()));
        let request = ReadManifest { repository: repository.clone(), digest: digest.clone() };
        let (answers, missing) = self.ask_all(&MANIFEST, &members, &request).await;
        Ok((answers.into_iter().flatten().find_map(verified), missing))
    }

    /// Links blobs to their repository again on each member that still stores those blobs. Returns the blobs that some
    /// member has.
    pub(super) async fn relink(
        &self,
        repository: &RepositoryName,
        blobs: &[Digest],
    ) -> Result<(BTreeSet<Digest>, Vec<String>), Error> {
        let mut linked = BTreeSet::from_iter(self.local_bin.relink(repository, blobs).await?);
        let is_cluster = self.jobs.workers().topology == Topology::Cluster;
        if is_cluster && blobs.iter().all(|blob| linked.contains(blob)) {
            return Ok((linked, Vec::new()));
        }
        let mut members = self.others(repository);
        members.retain(|member| member.rank != Rank::Cache);
        let request = Relink { repository: repository.clone(), blobs: blobs.to_vec() };
        let (answers, missing) = self.ask_all(&RELINK, &members, &request).await;
        linked.extend(answers.into_iter().flatten());
        Ok((linked, missing))
    }

    /// Purges deleted images on every member. `None` for `images` selects the repository's whole bin. `parts` are the
    /// manifests and blobs that are known to belong to the images.
    pub(super) async fn purge(
        &self,
        repository: &RepositoryName,
        images: Option<&BTreeSet<Digest>>,
        parts: &BTreeSet<Digest>,
        deleted_ms: u64,
    ) -> Result<(Vec<PurgedHere>, Vec<String>), Error> {
        let purged_here = self.local_bin.purge(repository, images, parts, deleted_ms).await?;
        let request = Purge {
            repository: repository.clone(),
            images: images.cloned(),
            parts: parts.clone(),
            deleted_ms,
        };
        let (mut answers, missing) = self.ask_all(&PURGE, &self.others(repository), &request).await;
        answers.push(purged_here);
        Ok((answers, missing))
    }

    /// What [`BinMembers::purge`] would cover on each member.
    pub(super) async fn plan_purge(
        &self,
        repository: &RepositoryName,
        images: Option<&BTreeSet<Digest>>,
        parts: &BTreeSet<Digest>,
    ) -> Result<(Vec<PurgePlan>, Vec<String>), Error> {
        let request =
            PlanPurge { repository: repository.clone(), images: images.cloned(), parts: parts.clone() };
        let (mut plans, missing) = self.ask_all(&PLAN_PURGE, &self.others(repository), &request).await;
        plans.push(self.local_bin.plan_purge(repository, images, parts).await?);
        Ok((plans, missing))
    }

    /// Those of `digests` that a member still has, once for each such member and holder.
    pub(super) async fn remains(
        &self,
        repository: &RepositoryName,
        digests: &BTreeSet<Digest>,
    ) -> Result<(Vec<(Digest, Holder)>, Vec<String>), Error> {
        let request = Remains { repository: repository.clone(), digests: digests.clone() };
        let (mut answers, missing) = self.ask_all(&REMAINS, &self.others(repository), &request).await;
        answers.push(remains(&self.local, repository, digests).await?);
        Ok((answers.into_iter().flatten().collect(), missing))
    }

    /// The repositories that have each of `digests` at a storage member, and whether all of these members have answered.
    pub(super) async fn holders(
        &self,
        digests: &BTreeSet<Digest>,
    ) -> Result<(BTreeMap<Digest, BTreeSet<RepositoryName>>, bool), Error> {
        self.catch_up().await?;
        let is_settled = self.jobs.workers().is_settled;
        let members = self.others_with_own_ledger(&BinScope::All);
        let (mut answers, missing) = self.ask_all(&HOLDERS, &members, digests).await;
        answers.push(self.own_holders(digests)?);
        let mut holders = BTreeMap::<_, BTreeSet<_>>::new();
        for (digest, repository) in answers.into_iter().flatten() {
            holders.entry(digest).or_default().insert(repository);
        }
        Ok((holders, is_settled && missing.is_empty()))
    }

    fn own_holders(&self, digests: &BTreeSet<Digest>) -> Result<Vec<(Digest, RepositoryName)>, Error> {
        let view = self.local.view()?;
        let mut found = Vec::new();
        for digest in digests {
            let mut repositories = view.manifest_holders(digest, HOLDERS_MAX)?;
            repositories.extend(view.blob_holders(digest, None, HOLDERS_MAX)?);
            found.extend(repositories.into_iter().map(|repository| (digest.clone(), repository)));
        }
        Ok(found)
    }

    /// The other members that may have content of the repository.
    pub(super) fn others(&self, repository: &RepositoryName) -> Vec<Worker> {
        let mut members = self.jobs.workers().others;
        // Keep unreachable members in the list, because this node cannot tell which repositories it shares with them.
        members.retain(|member| !member.is_reachable || self.jobs.shares_with(&member.id, repository));
        members
    }

    /// The other storage members of a swarm. Empty in a cluster, whose members have the same entries.
    pub(super) fn others_with_own_ledger(&self, scope: &BinScope) -> Vec<Worker> {
        let workers = self.jobs.workers();
        if workers.topology != Topology::Swarm {
            return Vec::new();
        }
        let mut members = match scope {
            BinScope::Repository(repository) => self.others(repository),
            BinScope::All | BinScope::Namespace(_) => workers.others,
        };
        members.retain(|member| member.rank != Rank::Cache);
        members
    }

    async fn ask_all<Q: Payload, A: Payload>(
        &self,
        question: &Question<Q, A>,
        members: &[Worker],
        request: &Q,
    ) -> (Vec<A>, Vec<String>) {
        let answers = question.ask_all(&self.jobs, members, request).await;
        let missing = answers.unanswered.iter().map(|(name, why)| format!("{name}: {why}")).collect();
        (answers.answered.into_iter().map(|(_, answer)| answer).collect(), missing)
    }

    fn own_related(&self, manifests: &BTreeSet<(RepositoryName, Digest)>) -> Result<Vec<BinEntry>, Error> {
        let view = self.local.view()?;
        let tags_max = (PAGE / manifests.len().max(1)).max(1);
        let mut entries = Vec::new();
        for (repository, digest) in manifests {
            entries.extend(view.bin().entries_of_manifest(repository, digest, tags_max)?);
        }
        Ok(entries)
    }

    fn page(&self, scope: &BinScope, after: Option<&str>, limit: usize) -> Result<Page, Error> {
        let mut entries = self.local.view()?.bin().entries(scope, after, limit)?;
        let next = if entries.len() == limit { entries.last().map(BinEntry::key) } else { None };
        entries.retain(|entry| !matches!(entry.content, BinContent::Blob { .. }));
        Ok(Page { entries, next })
    }

    fn own_manifest(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> Result<Option<(String, String)>, Error> {
        let view = self.local.view()?;
        Ok(match view.manifest_record(repository, digest)? {
            Some(record) => Some((record.media_type, String::from_utf8_lossy(&record.bytes).into_owned())),
            None => view.bin().manifest(repository, digest)?,
        })
    }

    /// Starts to answer the questions of other members.
    pub(crate) fn answer_members(self: &Arc<Self>) {
        LIST.answer(&self.jobs, self, |this, member, List { scope, after, limit }| async move {
            this.catch_up().await?;
            let mut page = this.page(&scope, after.as_deref(), limit.unwrap_or(PAGE).clamp(1, PAGE))?;
            page.entries.retain(|entry| this.jobs.shares_with(&member, &entry.repository));
            Ok(page)
        });
        RELATED.answer(&self.jobs, self, |this, member, mut manifests| async move {
            manifests.retain(|(repository, _)| this.jobs.shares_with(&member, repository));
            Ok(this.own_related(&manifests)?)
        });
        MANIFEST.answer(&self.jobs, self, |this, member, ReadManifest { repository, digest }| async move {
            this.admit(&member, &repository).await?;
            Ok(this.own_manifest(&repository, &digest)?)
        });
        RELINK.answer(&self.jobs, self, |this, member, Relink { repository, blobs }| async move {
            this.admit(&member, &repository).await?;
            Ok(this.local_bin.relink(&repository, &blobs).await?)
        });
        PURGE.answer(&self.jobs, self, |this, member, request| async move {
            this.admit(&member, &request.repository).await?;
            Ok(this.purge_for_member(request).await?)
        });
        PLAN_PURGE.answer(
            &self.jobs,
            self,
            |this, member, PlanPurge { repository, images, parts }| async move {
                this.admit(&member, &repository).await?;
                this.learn_deletions(&repository).await?;
                Ok(this.local_bin.plan_purge(&repository, images.as_ref(), &parts).await?)
            },
        );
        REMAINS.answer(&self.jobs, self, |this, member, Remains { repository, digests }| async move {
            this.admit(&member, &repository).await?;
            let mut found = remains(&this.local, &repository, &digests).await?;
            for (_, holder) in &mut found {
                if let Holder::Copy(place) | Holder::OtherRepository(place) = holder {
                    place.take_if(|place| !this.jobs.shares_with(&member, &place.repository));
                }
            }
            Ok(found)
        });
        HOLDERS.answer(&self.jobs, self, |this, member, digests| async move {
            let mut found = this.own_holders(&digests)?;
            found.retain(|(_, repository)| this.jobs.shares_with(&member, repository));
            Ok(found)
        });
    }

    async fn purge_for_member(&self, request: Purge) -> Result<PurgedHere, Error> {
        let Purge { repository, images, parts, deleted_ms } = request;
        self.learn_deletions(&repository).await?;
        self.local_bin.purge(&repository, images.as_ref(), &parts, deleted_ms).await
    }

    /// Fetches the latest changes. If this node has only pulled an image, it may not know of its deletion yet.
    async fn learn_deletions(&self, repository: &RepositoryName) -> Result<(), Error> {
        if self.local.view()?.repository_exists(repository)? {
            self.fetcher.names.refresh_list(repository).await?;
        }
        Ok(())
    }

    /// Refuses a member that does not share the repository, and catches up for any other.
    async fn admit(&self, member: &str, repository: &RepositoryName) -> Result<(), Unanswered> {
        if !self.jobs.shares_with(member, repository) {
            return Err(Unanswered::Refused);
        }
        Ok(self.catch_up().await?)
    }

    pub(super) async fn catch_up(&self) -> Result<(), Error> {
        if let Some(cluster) = self.local.membership() {
            cluster.catch_up().await?;
        }
        Ok(())
    }
}

fn too_many() -> Error {
    Error::Unavailable(format!("the bin has more than {ENTRIES_MAX} entries: name a repository"))
}
