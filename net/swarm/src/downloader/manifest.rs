//! Fetches a manifest from other members.
//!
//! The *ledger* is this node's metadata store. An *engine* is a container engine whose images a member serves. The
//! *directory* consists of the members that track who has a repository.

use std::sync::atomic::{AtomicBool, Ordering};

use dockless_oci::{Algorithm, Digest, Reference, RepositoryName};
use dockless_peers::calls::{self, Reply};
use dockless_peers::{Answers, asked_alone_for, label, ledger};
use dockless_registry::{Manifest, SourceError};
use dockless_runtime::timeout;
use dockless_transport::Member;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use http::header;

use super::{Downloader, unavailable};

impl Downloader {
    /// See [`dockless_registry::Source::manifest`].
    pub(crate) async fn manifest(
        &self,
        repository: &RepositoryName,
        reference: &Reference,
    ) -> Result<Option<Manifest>, SourceError> {
        let digest = if let Reference::Digest(digest) = reference { Some(digest) } else { None };
        // The ledger already has the changes of other members. So do not ask them for a tag that the ledger knows: a
        // deleted tag stays deleted, although some members may not know that yet. A tag that the ledger does not know
        // can only come from an engine.
        if digest.is_none() {
            let known = self.peers.registry.stored().latest_change(repository, reference);
            if known.map_err(|error| SourceError::Unavailable(error.to_string()))?.is_some() {
                return Ok(None);
            }
        }
        let must_exist = digest.is_some_and(|digest| {
            ledger::must_exist(&self.peers.registry, repository, digest).unwrap_or(true)
        });
        // Any mirror may have a tag or digest of its upstream registry.
        let is_expected = must_exist || !self.peers.mirrors_of(repository).is_empty();
        let request = calls::PullManifest::request(repository, reference);
        let is_hurried = self.is_hurried(repository);
        // Track whether a member with an engine fails. The images of an engine have no replicas, so no other member can
        // say that they do not exist.
        let has_engine_failed = AtomicBool::new(false);
        let ask = async |member: &Member| {
            let asking = self.peers.client.ask(&member.node, request.clone());
            let answer = self.ask(member, repository, asking).await;
            if answer.is_err() && self.locator.offers_from_engine(&member.node, repository) {
                has_engine_failed.store(true, Ordering::Relaxed);
            }
            let Some(Reply { head, body: bytes, .. }) =
                answer.map_err(|error| unavailable(member, &error))?
            else {
                return Ok(None);
            };
            let text = |name| head.headers().get(name).and_then(|value| value.to_str().ok());
            let media_type = text(header::CONTENT_TYPE).unwrap_or_default().to_owned();
            let actual = Digest::of(digest.map_or(Algorithm::Sha256, Digest::algorithm), &bytes);
            if digest.is_some_and(|digest| *digest != actual) {
                return Err(SourceError::Refused(format!(
                    "{} sent a manifest that does not match {reference}",
                    label(member)
                )));
            }
            self.locator.has_manifest(member.node, repository);
            Ok(Some(Manifest { digest: actual, media_type, bytes }))
        };

        let ask = &ask;
        let ask_all = |mut members: Vec<Member>| async move {
            let mut answers = Answers::none();
            // Any member may answer for a digest, because the content can be verified. For a tag, ask only trusted
            // members.
            members.retain(|member| digest.is_some() || self.peers.may_resolve(member, repository));
            members.retain(|member| !is_hurried || !self.pieces.is_avoided(&member.node));
            // For a digest, first ask only the member that most likely has it. For a tag, ask all members at once,
            // because they may have different images under the tag.
            if digest.is_some()
                && let Some(likeliest) = self.locator.likeliest(repository, &members)
                && let Ok(Ok(Some(manifest))) =
                    timeout(&*self.peers.runtime.clock, asked_alone_for(members.len()), ask(likeliest)).await
            {
                answers.found = Some(manifest);
                return answers;
            }
            let mut asking: FuturesUnordered<_> = members.iter().map(ask).collect();
            while let Some(answer) = asking.next().await {
                let is_found = answers.add(answer);
                if is_found {
                    break;
                }
            }
            answers
        };

        let Answers { found, mut absent, failed } =
            self.search_members(repository, is_expected).run(ask_all).await;
        if found.is_some() {
            return Ok(found);
        }
        // No member has the manifest. One member may fetch it from the upstream registry for the whole swarm.
        if let Some(digest) = digest
            && let Some(member) = Box::pin(self.fetcher_of_manifest(repository, digest)).await
            && let Ok(Some(manifest)) = ask(&member).await
        {
            return Ok(Some(manifest));
        }
        // If the directory has answered, report no error here. Its answers decide later whether the failed members make
        // the absence of the manifest doubtful.
        absent |= self.locator.was_answered(repository);
        let may_be_in_failed_engine = digest.is_none() && has_engine_failed.load(Ordering::Relaxed);
        match failed {
            Some(error) if !absent || may_be_in_failed_engine => Err(error),
            _ => Ok(None),
        }
    }
}
