//! Applies the trust policy to blobs.
//!
//! The trust policy has rules that refuse images, for example unsigned ones. The *parents* of a blob are the manifests
//! that reference it. A blob is served if one of its parents meets all requirements of the rule.
//!
//! The *ledger* is the node's metadata store. A *source* is another place that has content: an upstream registry, a
//! container engine or another node.

use dockless_contents::{ManifestParts, Wanted, is_empty_config};
use dockless_fetch::RequestContext;
use dockless_local::{Error, Missing};
use dockless_oci::Digest;

use super::evidence::ASKED_MAX;
use super::{Cached, Finding, PolicyViolation, REFUSED_FOR, Reach};
use crate::policy::TrustPolicy;
use crate::settings::PolicyRule;

/// The maximum number of parents that are read to see whether a blob is a config. A few are enough, because nearly all
/// parents of a config reference it as their config.
const CONFIG_PARENTS_MAX: usize = 16;

/// The number of parents that are examined before the task yields to other requests. Base layers have thousands of
/// parents.
const PARENTS_PER_TURN: usize = 64;

/// A search for a parent that meets the rule.
struct Search<'a> {
    policy: &'a TrustPolicy,
    rule: &'a PolicyRule,
    context: &'a RequestContext,
    blob: &'a Digest,
    /// Why the first parent is refused.
    reason: Option<String>,
    /// The first failure. It matters only if no other parent is served.
    failure: Option<Error>,
}

impl TrustPolicy {
    /// Why an enforced rule refuses a blob, if it does.
    pub(crate) async fn blob_refusal(
        &self,
        rule: &PolicyRule,
        context: &RequestContext,
        blob: &Digest,
    ) -> Result<Option<PolicyViolation>, Error> {
        let repository = &context.repository;
        let clock = &self.local.runtime.clock;
        let blob_key = (repository.clone(), blob.clone());
        let mut search = Search { policy: self, rule, context, blob, reason: None, failure: None };
        // Try the cached parent first, which usually avoids the search.
        if search.any_is_served(self.caches.parents.get(&blob_key).as_slice(), Reach::Ledger).await {
            return Ok(None);
        }
        let ledger_index = self.local.view()?.index();
        let (key_repository, key_blob) = blob_key;
        let key = (key_repository, key_blob, rule.id);
        if let Some(cached) = self.caches.refused_blobs.get(&key)
            && cached.ledger_index == ledger_index
            && clock.monotonic() < cached.holds_until
        {
            return Ok(Some(cached.value));
        }
        if search.run().await? {
            return Ok(None);
        }
        let mut reason = if rule.trust.is_empty() {
            "no image that meets the rule uses it".to_owned()
        } else {
            "no image with a trusted signature that meets the rule uses it".to_owned()
        };
        match search.reason {
            Some(parent_reason) => reason = format!("{reason}; {parent_reason}"),
            // No known manifest references the blob, so its image counts as not scanned yet.
            None if serves_unscanned(rule) => return Ok(None),
            None => {}
        }
        let violation = PolicyViolation::new(rule, &format!("the blob {blob} of {repository}"), &reason);
        let holds_until = clock.monotonic() + REFUSED_FOR;
        self.caches.refused_blobs.insert(key, Cached { value: violation.clone(), ledger_index, holds_until });
        Ok(Some(violation))
    }

    /// Whether a blob is the config of a manifest in the repository.
    pub(crate) async fn is_config(&self, context: &RequestContext, blob: &Digest) -> Result<bool, Error> {
        let mut parents = self.parents_of(&context.repository, blob)?;
        if parents.is_empty() {
            parents = self.discover_parents(context, blob).await?;
        }
        for parent in parents.iter().take(CONFIG_PARENTS_MAX) {
            match self.read_manifest(context, parent).await {
                Ok(parent) if ManifestParts::of(&parent).has_config(blob) => return Ok(true),
                Ok(_) | Err(Error::ManifestUnknown) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(false)
    }
}

impl Search<'_> {
    /// Whether any parent meets the rule. Looks in the ledger first, and then at the manifests and signatures of
    /// sources.
    async fn run(&mut self) -> Result<bool, Error> {
        let policy = self.policy;
        let repository = &self.context.repository;
        if self.any_is_served(&policy.parents_of(repository, self.blob)?, Reach::Ledger).await {
            return Ok(true);
        }
        if !policy.fetcher.sources.is_empty() {
            let discovered = policy.discover_parents(self.context, self.blob).await;
            let mut parents = discovered.unwrap_or_else(|error| {
                self.failure.get_or_insert(error);
                Vec::new()
            });
            parents.extend(policy.parents_of(repository, self.blob)?);
            let asked = &parents[..parents.len().min(ASKED_MAX)];
            if self.any_is_served(&parents, Reach::Ledger).await
                || self.any_is_served(asked, Reach::Sources).await
            {
                return Ok(true);
            }
        }
        // No parent meets the rule. That is a refusal only if every lookup succeeded and all nodes have answered.
        let confirmed = match self.failure.take() {
            Some(error) => Err(error),
            None => policy.fetcher.confirm_absent(repository, Missing::Repository).await,
        };
        confirmed.map(|()| false).map_err(|error| {
            let blob = self.blob;
            Error::Unavailable(format!(
                "the images that use {repository}@{blob} cannot be checked at present: {error}"
            ))
        })
    }

    async fn any_is_served(&mut self, parents: &[Digest], reach: Reach) -> bool {
        for (position, parent) in parents.iter().enumerate() {
            // Stop after a failure: each further request to a source that is down would wait for its timeout.
            if reach == Reach::Sources && self.failure.is_some() {
                break;
            }
            if (position + 1).is_multiple_of(PARENTS_PER_TURN) {
                tokio::task::yield_now().await;
            }
            match self.is_served_with(parent, reach).await {
                Ok(true) => {
                    let key = (self.context.repository.clone(), self.blob.clone());
                    self.policy.caches.parents.insert(key, parent.clone());
                    return true;
                }
                Ok(false) | Err(Error::ManifestUnknown) => {}
                Err(error) => {
                    self.failure.get_or_insert(error);
                }
            }
        }
        false
    }

    /// Whether `parent` meets the rule and thereby allows the blob to be served.
    async fn is_served_with(&mut self, parent: &Digest, reach: Reach) -> Result<bool, Error> {
        let policy = self.policy;
        let context = self.context;
        let decision = policy.evaluate(self.rule, context, parent, Wanted::ForBlob, reach).await?;
        let is_image = match &decision.finding {
            Finding::Violation(reason) => {
                self.reason.get_or_insert_with(|| format!("{parent} is refused: {reason}"));
                return Ok(false);
            }
            Finding::Signed(_) => true,
            Finding::Exempt => {
                policy.classifier.is_runnable(context, &policy.read_manifest(context, parent).await?).await
            }
            Finding::Attachment => false,
        };
        // A parent that is not an image, such as an SBOM, must not unlock the config of an image, because a container
        // engine needs the config to complete a pull.
        Ok(is_image || !self.is_config_of_image().await?)
    }

    /// Whether the blob may be JSON, as every config is. True for a blob that this node cannot read. This check avoids
    /// reading all parents of each chunk of a large artifact.
    async fn may_be_json(&self) -> bool {
        let Ok((content, _)) = self.policy.local.blob(&self.context.repository, self.blob).await else {
            return true;
        };
        let Ok(start) = content.read(0).await else { return true };
        start.trim_ascii_start().first().is_none_or(|byte| *byte == b'{')
    }

    async fn is_config_of_image(&self) -> Result<bool, Error> {
        let policy = self.policy;
        let context = self.context;
        if is_empty_config(self.blob) || !self.may_be_json().await {
            return Ok(false);
        }
        for parent in policy.parents_of(&context.repository, self.blob)? {
            let manifest = match policy.read_manifest(context, &parent).await {
                Err(Error::ManifestUnknown) => continue,
                found => found?,
            };
            if ManifestParts::of(&manifest).has_config(self.blob)
                && policy.classifier.is_runnable(context, &manifest).await
                && !policy.classifier.is_attachment(context, &manifest, Wanted::Digest).await?
            {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// Whether a rule asks only for scans, and serves images before their scan.
fn serves_unscanned(rule: &PolicyRule) -> bool {
    rule.trust.is_empty()
        && !rule.require_encryption
        && rule.scans.as_ref().is_none_or(|scans| scans.serve_unscanned)
}
