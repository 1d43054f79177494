//! Stores signatures. Concurrent writes to cosign's tag are merged, and GPG signatures are stored as referrers.
//!
//! cosign keeps all signatures of an image in one manifest, under a tag that is derived from the image's digest. A
//! *swarm* is a group of nodes (*members*) that each accept pushes and exchange their changes afterwards.

use std::time::Duration;

use dockless_access::Caller;
use dockless_fetch::RequestContext;
use dockless_local::{Error, Manifest};
use dockless_meta::command::TagCondition;
use dockless_meta::{Event, EventFollower};
use dockless_oci::{Descriptor, Digest, Reference, Tag};
use dockless_runtime::BoxFuture;
use dockless_trust::signatures::{Artifact, merge_cosign_manifests};
use futures_util::future::select;
use serde::Deserialize;
use serde_json::Value;

use crate::push::{Pusher, PutDone, PutRequest};

/// For this long after a change of cosign's tag, another signer may not have seen the change. A signer reads and writes
/// the tag within seconds.
const CONCURRENT_WITHIN_MS: u64 = 60_000;

/// The pauses, in seconds, before a member of a swarm checks whether another member's write has replaced its own.
const RECHECKS: [u64; 4] = [1, 2, 4, 16];

/// The maximum number of attempts to write cosign's tag. Each failed attempt means that another signer succeeded, so
/// this many signers can sign at once.
const ATTEMPTS_MAX: usize = 100;

#[derive(Default, Deserialize)]
struct Layers {
    layers: Vec<Value>,
}

/// The manifest for one of cosign's tags with the signatures or attestations of both; `None` if `current` has all.
#[must_use]
pub fn with_signatures(current: Option<&Manifest>, new: &Manifest) -> Option<Manifest> {
    let Some(current) = current else { return Some(new.clone()) };
    let layers =
        |manifest: &Manifest| serde_json::from_slice::<Layers>(&manifest.bytes).unwrap_or_default().layers;
    let (had, has) = (layers(current), layers(new));
    if has.iter().all(|layer| had.contains(layer)) {
        return None;
    }
    if had.iter().all(|layer| has.contains(layer)) {
        return Some(new.clone());
    }
    let (like, bytes) = match merge_cosign_manifests(&current.bytes, &new.bytes) {
        Some(merged) => (new, merged),
        // Attestations and SBOMs, which are lists of layers too.
        None => {
            let mut merged: Value = serde_json::from_slice(&current.bytes).ok()?;
            merged
                .get_mut("layers")?
                .as_array_mut()?
                .extend(has.into_iter().filter(|layer| !had.contains(layer)));
            (current, merged.to_string().into())
        }
    };
    Some(Manifest { digest: Digest::sha256(&bytes), media_type: like.media_type.clone(), bytes })
}

impl Pusher {
    /// Stores cosign's manifest.
    ///
    /// cosign reads the manifest, appends a signature and writes the manifest back unconditionally. That would drop the
    /// signatures that other signers added meanwhile, so this function merges them in. The tag then points to the
    /// merged manifest, and the pushed manifest is stored by digest.
    pub(crate) async fn put_cosign_signatures(
        &self,
        context: &RequestContext,
        tag: &Tag,
        request: &PutRequest,
    ) -> Result<PutDone, Error> {
        let repository = &context.repository;
        let clock = &self.local.runtime.clock;
        let rules = self.policy.policy_rules(repository);
        for _ in 0..ATTEMPTS_MAX {
            // Fetch the latest change of the tag from the other members, so that this write supersedes it.
            let _announced =
                self.fetcher.names.before_change(repository, vec![request.reference.clone()], None).await?;
            let current = self.local.view()?.tag(repository, tag)?;
            let mut merged = None;
            if let Some(current) = &current {
                let since_ms = self.local.view()?.tagged_since(repository, tag, current)?;
                if since_ms.is_some_and(|since_ms| clock.unix_ms() < since_ms + CONCURRENT_WITHIN_MS) {
                    merged =
                        match self.reader.find_manifest(context, &Reference::Digest(current.clone())).await {
                            Err(Error::ManifestUnknown) => None,
                            found => merge_cosign_manifests(&found?.bytes, &request.bytes),
                        };
                }
            }
            let if_match =
                Some(current.map_or(TagCondition::Absent, |digest| TagCondition::MatchOneOf(vec![digest])));
            let bytes = merged.clone().unwrap_or_else(|| request.bytes.clone());
            let done = match self
                .store_manifest(context, PutRequest { if_match, bytes, ..request.clone() }, None, &rules)
                .await
            {
                Err(Error::TagChanged) => continue,
                done => done?,
            };
            self.watch_cosign_tag(context, tag, request)?;
            if merged.is_none() {
                return Ok(done);
            }
            let pushed = PutRequest {
                reference: Reference::Digest(Digest::sha256(&request.bytes)),
                ..request.clone()
            };
            return self.store_manifest(context, pushed, None, &rules).await;
        }
        Err(Error::Unavailable("too many signers sign this image at once: try again".to_owned()))
    }

    /// Rechecks cosign's tag in the background, and adds this push's signatures again if they were overwritten.
    ///
    /// Members of a swarm write without a common order, so the later of two simultaneous writes replaces the other.
    /// Only the member whose write was replaced can notice the loss.
    fn watch_cosign_tag(
        &self,
        context: &RequestContext,
        tag: &Tag,
        request: &PutRequest,
    ) -> Result<(), Error> {
        let view = self.local.view()?;
        if view.member()?.is_none() {
            return Ok(());
        }
        let written_index = view.index();
        let pusher = self.clone();
        let context = context.clone();
        let tag = tag.clone();
        let pushed = request.clone();
        self.local.runtime.spawn("keep cosign signatures", async move {
            let stopping = pusher.local.stopping();
            for seconds in RECHECKS {
                let pause = pusher.local.runtime.clock.sleep(Duration::from_secs(seconds));
                select(pause, std::pin::pin!(stopping.requested())).await;
                if stopping.is_requested() {
                    return;
                }
                match pusher.restore_signatures(&context, &pushed, written_index).await {
                    Ok(()) | Err(Error::TagChanged) => {}
                    // Somebody deleted the tag.
                    Err(Error::ManifestUnknown) => return,
                    Err(error) => tracing::debug!(repository = %context.repository, %tag, %error, "checking a cosign tag for concurrent writes failed; a signature may be lost"),
                }
            }
        });
        Ok(())
    }

    /// Adds the signatures of `pushed` to cosign's tag again, if the tag lacks them and was not deleted after the push.
    ///
    /// `written_index` is the position that the node's log of changes had reached right after the push.
    async fn restore_signatures(
        &self,
        context: &RequestContext,
        pushed: &PutRequest,
        written_index: u64,
    ) -> Result<(), Error> {
        self.fetcher.names.catch_up(&context.repository, std::slice::from_ref(&pushed.reference)).await;
        let current = self.reader.find_manifest(context, &pushed.reference).await?;
        let Some(bytes) = merge_cosign_manifests(&pushed.bytes, &current.bytes) else { return Ok(()) };
        // Fail if the log shows that the tag was deleted after the push.
        let has_seen_all_events =
            EventFollower::after(written_index).visit_rest(&self.local.view()?, usize::MAX, |event| {
                match event {
                    Event::TagDeleted { repository, tag, .. }
                        if repository == context.repository && tag.as_str() == pushed.reference.as_str() =>
                    {
                        Err(Error::ManifestUnknown)
                    }
                    _ => Ok(()),
                }
            })?;
        if !has_seen_all_events {
            return Err(Error::Unavailable("it is no longer known whether the tag was deleted".to_owned()));
        }
        let if_match = Some(TagCondition::MatchOneOf(vec![current.digest]));
        let request = PutRequest { if_match, bytes, ..pushed.clone() };
        let rules = self.policy.policy_rules(&context.repository);
        self.store_manifest(context, request, None, &rules).await.map(drop)
    }

    /// Stores a GPG signature as a referrer of the manifest `image`.
    pub fn add_gpg_signature<'a>(
        &'a self,
        caller: &'a Caller,
        context: &'a RequestContext,
        image: &'a Digest,
        signature: Vec<u8>,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let subject = self.reader.find_manifest(context, &Reference::Digest(image.clone())).await?;
            let subject = Descriptor::new(subject.media_type, subject.digest, subject.bytes.len() as u64);
            let Artifact { manifest, blobs } = Artifact::simple_signing(&subject, signature);
            for blob in blobs {
                self.uploads.store_blob(caller, &context.repository, blob).await?;
            }
            let reference = Reference::Digest(Digest::sha256(&manifest));
            let request = PutRequest {
                reference,
                tags: Vec::new(),
                content_type: None,
                bytes: manifest,
                if_match: None,
            };
            self.put_manifest(context, request).await.map(drop)
        })
    }
}
