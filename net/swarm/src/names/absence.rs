//! Decides whether content that was not found is absent (404), or may be on unreachable members (503).
//!
//! An unreachable member does not always justify a 503: clients ask for a manifest before they push it, and in a large
//! swarm some member is always away. [`Facts`] has what the node knows, and [`decide`] is the rule.
//!
//! The search that has failed may have skipped a member that has only just connected, or have lost an answer. So if
//! there is reason to expect the content, the members are asked a second time, and only these answers count.

use std::sync::Arc;
use std::time::Duration;

use dockless_oci::{Digest, Reference, RepositoryName};
use dockless_peers::{Answers, Asked, DOUBTED_FOR_MS, GONE_AFTER, PeerError, calls, ledger};
use dockless_registry::{Missing, NamesError, SourceError};
use dockless_transport::Member;
use futures_util::future::join_all;

use super::NameResolver;
use super::coverage::Coverage;

/// How long a member may take to say whether it has a blob.
const BLOB_ANSWER_MAX: Duration = Duration::from_secs(10);

/// What the ledger says about the content.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Record {
    #[default]
    Nothing,
    Deleted,
    /// It was pushed, and may have been collected since.
    Pushed,
    /// A tag points to it, or an image has it as a layer.
    Needed,
}

/// The result of the second search.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Search {
    /// All that were asked lack the content, or the search has not been made.
    #[default]
    Nothing,
    Found,
    /// Some member did not answer.
    Failed,
}

/// What this node knows about content that it has not found.
#[derive(Clone, Debug, Default)]
struct Facts {
    record: Record,
    /// Why too few members have answered, unless this node may answer alone.
    isolation: Option<NamesError>,
    /// Whether the replica holders were lost together, or the member that was pushing this name is away.
    are_holders_away: bool,
    /// Whether any storage member is away.
    is_storage_member_away: bool,
    /// Whether a member has not answered the lookup.
    is_member_silent: bool,
    /// The blob, if a manifest that is being pushed lacks it.
    upload: Option<Digest>,
    /// Whether a member that may have taken this upload is away.
    is_uploader_away: bool,
    search: Search,
}

/// Succeeds if the content is absent.
fn decide(facts: &Facts) -> Result<(), NamesError> {
    let is_unanswered = facts.is_member_silent || facts.search == Search::Failed;
    if facts.record != Record::Deleted {
        if let Some(why) = &facts.isolation {
            return Err(why.clone());
        }
        let misses_needed = facts.record == Record::Needed && (facts.is_storage_member_away || is_unanswered);
        if facts.are_holders_away || misses_needed {
            return Err(NamesError::HoldersUnreachable);
        }
    }
    if let Some(digest) = &facts.upload
        && (facts.is_uploader_away || is_unanswered)
    {
        return Err(NamesError::UploadUnreachable(digest.clone()));
    }
    if facts.search == Search::Found {
        return Err(NamesError::FoundLate);
    }
    Ok(())
}

impl NameResolver {
    /// See [`dockless_registry::Names::confirm_absent`].
    pub(crate) async fn confirm_absent(
        &self,
        repository: &RepositoryName,
        missing: Missing<'_>,
    ) -> Result<(), NamesError> {
        if self.peers.is_only_member() {
            return Ok(());
        }
        let digest = match missing {
            Missing::Repository => {
                let coverage = self.coverage_of(repository, None).await;
                return decide(&self.facts(repository, None, &coverage).await?);
            }
            // If this node knows the tag, it is the manifest that is missing.
            Missing::Manifest(name @ Reference::Tag(tag)) => {
                match self.peers.registry.stored().latest_target(repository, tag)? {
                    Some(digest) => digest,
                    None => return self.confirm_tag_absent(repository, name, None).await,
                }
            }
            Missing::Manifest(Reference::Digest(digest))
            | Missing::Blob(digest)
            | Missing::Upload(digest) => digest.clone(),
        };
        let name = Reference::Digest(digest.clone());
        let coverage = self.coverage_of(repository, Some(&name)).await;
        let mut facts = self.facts(repository, Some(&name), &coverage).await?;
        if let Missing::Upload(_) = missing {
            facts.upload = Some(digest.clone());
            facts.is_uploader_away = self.is_any_uploader_away();
        }
        decide(&facts)?;
        let is_expected = facts.record == Record::Needed || facts.upload.is_some();
        if is_expected || facts.record == Record::Pushed {
            let is_manifest = matches!(missing, Missing::Manifest(_));
            facts.search = Box::pin(self.search_again(repository, &digest, is_manifest, is_expected)).await;
        }
        decide(&facts)
    }

    /// Confirms that a tag which the ledger lacks does not exist. `coverage` is that of the lookup of the tag, if any.
    pub(super) async fn confirm_tag_absent(
        &self,
        repository: &RepositoryName,
        tag: &Reference,
        coverage: Option<Arc<Coverage>>,
    ) -> Result<(), NamesError> {
        if self.peers.is_only_member() {
            return Ok(());
        }
        let coverage = match coverage {
            Some(coverage) => coverage,
            None => self.coverage_of(repository, Some(tag)).await,
        };
        decide(&self.facts(repository, Some(tag), &coverage).await?)
    }

    /// Looks up a name, or all names, and returns who was reached.
    async fn coverage_of(&self, repository: &RepositoryName, name: Option<&Reference>) -> Arc<Coverage> {
        if let Some(coverage) = self.recent_answer(repository, name).and_then(|answer| answer.coverage) {
            return coverage;
        }
        let begun = self.peers.runtime.clock.monotonic();
        let names = name.map(std::slice::from_ref);
        let lookup = Box::pin(self.read_names(repository, names)).await;
        let coverage = Arc::new(lookup.coverage.clone());
        // A tag or list may be reused only after checks that this lookup has skipped, unless everybody has answered.
        let is_digest = matches!(name, Some(Reference::Digest(_)));
        if is_digest
            || (lookup.is_complete() && self.peers.lost_members().is_empty() && coverage.silent.is_empty())
        {
            self.remember(repository, names, begun, lookup);
        }
        coverage
    }

    async fn facts(
        &self,
        repository: &RepositoryName,
        name: Option<&Reference>,
        coverage: &Coverage,
    ) -> Result<Facts, NamesError> {
        let stored = self.peers.registry.stored();
        let change = name.map(|name| stored.latest_change(repository, name)).transpose()?.flatten();
        let record = match (name, change) {
            // A tombstone proves absence only if nothing references the digest. A blob that was deleted and pushed
            // again keeps its tombstone. So does a manifest whose tag has arrived here before the manifest.
            (Some(Reference::Digest(digest)), _)
                if ledger::must_exist(&self.peers.registry, repository, digest)? =>
            {
                Record::Needed
            }
            (_, Some(change)) if change.target.is_some() => Record::Pushed,
            (_, Some(_)) => Record::Deleted,
            (_, None) => Record::Nothing,
        };
        let is_alone = !self.is_answered(coverage) || self.is_joining(coverage);
        let mut isolation = None;
        if is_alone && record != Record::Deleted {
            // A node without connections may list its own copy of a repository, just as it serves the tags of that copy.
            let has_images = stored.view()?.usage(repository)?.manifests > 0;
            let may_answer_alone = has_images && (name.is_none() || self.answers_for_both(repository).await);
            if !may_answer_alone {
                isolation = Some(coverage.why_unanswered());
            }
        }
        Ok(Facts {
            record,
            isolation,
            are_holders_away: coverage.holders_away
                || self.holders_may_be_away(repository, name, &coverage.silent),
            is_storage_member_away: self.misses_storage_member(),
            is_member_silent: !coverage.silent.is_empty(),
            ..Facts::default()
        })
    }

    /// Asks the members whether they have a manifest or blob. As in the first search, those that have only pulled are
    /// asked only if it `is_expected`. Otherwise a leftover there would be found each time, and never be served.
    async fn search_again(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
        is_manifest: bool,
        is_expected: bool,
    ) -> Search {
        let has_it = |member: Member| async move {
            let failed = |why: &dyn std::fmt::Display| SourceError::Unavailable(why.to_string());
            // The first search has waited for this member already.
            if self.peers.is_unresponsive(&member.node) {
                return Err(failed(&"no answer"));
            }
            let request = if is_manifest {
                calls::PullManifest::request(repository, &Reference::Digest(digest.clone()))
            } else {
                calls::HasBlob::request(repository, digest, BLOB_ANSWER_MAX).flag("linked")
            };
            let asking = Box::pin(self.peers.client.ask(&member.node, request));
            match self.peers.unless_silent(&member.node, Asked::Content, GONE_AFTER, asking).await {
                Ok(reply) => Ok(reply.map(drop)),
                Err(PeerError::Status(status)) if !status.is_server_error() => Ok(None),
                Err(error) => Err(failed(&error)),
            }
        };
        let ask_all = |members: Vec<Member>| async move {
            let mut answers = Answers::none();
            for answer in join_all(members.into_iter().map(has_it)).await {
                if answers.add(answer) {
                    break;
                }
            }
            answers
        };
        match self.locator.search(repository, is_expected).run(ask_all).await {
            Answers { found: Some(()), .. } => Search::Found,
            Answers { failed: Some(_), .. } => Search::Failed,
            _ => Search::Nothing,
        }
    }

    /// Whether a member is away that may have taken an upload, as part of a push that has continued here. Caches count
    /// only briefly, because they often stay away for long.
    fn is_any_uploader_away(&self) -> bool {
        let now_ms = self.peers.runtime.clock.unix_ms();
        let is_lost = |member: &Member| {
            let doubted_for_ms = if member.is_cache { self.peers.lost_together_ms() } else { DOUBTED_FOR_MS };
            !member.is_reachable() && now_ms < member.seen_ms + doubted_for_ms
        };
        !self.peers.discovery.select(|member| is_lost(member).then_some(())).is_empty()
    }

    /// Whether this is one of two servers, and the other one is off. Each server has everything that the other has
    /// confirmed.
    async fn answers_for_both(&self, repository: &RepositoryName) -> bool {
        match self.peers.only_partner() {
            Some(partner) => self.locator.has_replica(repository) && self.peers.confirm_gone(&partner).await,
            None => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The rows are those of "503 or 404" in the manual.
    #[test]
    fn content_is_absent_only_where_the_manual_says() {
        let unknown = Facts::default;
        let needed = || Facts { record: Record::Needed, ..unknown() };
        let pushed = || Facts { record: Record::Pushed, ..unknown() };
        let deleted = || Facts { record: Record::Deleted, ..unknown() };
        let upload = || Facts { upload: Some(Digest::sha256(b"layer")), ..unknown() };
        let isolation = Some(NamesError::NotConnected);
        let table = [
            ("all have answered", unknown(), 404),
            ("the node reaches no other", Facts { isolation: isolation.clone(), ..unknown() }, 503),
            ("one member is away", Facts { is_storage_member_away: true, ..unknown() }, 404),
            ("one member is silent", Facts { is_member_silent: true, ..unknown() }, 404),
            ("the holders or the writer are away", Facts { are_holders_away: true, ..unknown() }, 503),
            ("needed, and nobody has it", needed(), 404),
            ("needed, and a member is away", Facts { is_storage_member_away: true, ..needed() }, 503),
            ("needed, and a member is silent", Facts { is_member_silent: true, ..needed() }, 503),
            ("needed, and a member fails", Facts { search: Search::Failed, ..needed() }, 503),
            ("pushed, and a member is away", Facts { is_storage_member_away: true, ..pushed() }, 404),
            ("pushed, and a member fails", Facts { search: Search::Failed, ..pushed() }, 404),
            ("pushed, and a member has it after all", Facts { search: Search::Found, ..pushed() }, 503),
            ("an upload that nobody has", upload(), 404),
            ("an upload, and a member is away", Facts { is_uploader_away: true, ..upload() }, 503),
            ("an upload, and a member fails", Facts { search: Search::Failed, ..upload() }, 503),
            ("deleted, whoever is away", Facts { isolation, are_holders_away: true, ..deleted() }, 404),
        ];
        for (situation, facts, status) in table {
            assert_eq!(if decide(&facts).is_ok() { 404 } else { 503 }, status, "{situation}");
        }
    }
}
