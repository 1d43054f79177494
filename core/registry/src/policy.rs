//! The trust policy: which images a repository serves. The [`Gate`](crate::Gate) applies it to every read.
//!
//! A manifest is served if it has a trusted signature, or if it is listed in an index that has a trusted signature. An
//! index is also served if one of its entries is signed. Attachments (signatures, attestations, SBOMs) and build caches
//! need no signature.
//!
//! A rule can also require encryption, and [results of scans](scanned). A [blob](blobs) is served if it is referenced
//! by a manifest that the policy allows.
//!
//! The *ledger* is the node's metadata store. A *source* is another place that has content: an upstream registry, a
//! container engine or another node.

mod blobs;
mod evidence;
mod report;
mod scanned;

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use dockless_contents::jobs::Jobs;
use dockless_contents::scans::ScanResults;
use dockless_contents::{Classifier, Contents, ManifestParts, Reader, Wanted};
use dockless_fetch::{Fetcher, POLICY_REFUSAL, RequestContext};
use dockless_local::{Error, LocalStorage, Manifest};
use dockless_oci::{Digest, Reference, RepositoryName, media_type};
use dockless_runtime::{BoxFuture, Lru};
use dockless_trust::signatures::{Checked, explain};

use self::evidence::Proof;
use crate::settings::{PolicyMode, PolicyRule, Settings};

pub use self::report::{Encryption, SignatureReport, TrustReport, Verdict};
/// How long a signature counts as valid without being verified again. An expired signature may go unnoticed for this
/// long.
const VALID_FOR: Duration = Duration::from_secs(30);

/// How long a refusal is repeated before sources are asked again. A signature that is pushed to this node takes effect
/// at once.
const REFUSED_FOR: Duration = Duration::from_secs(1);

/// The capacity of each cache, in entries of about 400 bytes. This is enough for the manifests and layers of a few
/// thousand images.
const REMEMBERED_MAX: usize = 20_000;

/// Where signatures are searched.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Reach {
    /// Only in this node's ledger.
    Ledger,
    /// Also at the sources.
    Sources,
}

/// The result of applying a rule to a manifest.
#[derive(Clone, Debug)]
enum Finding {
    /// A signature, attestation or SBOM, which needs no signature.
    Attachment,
    /// The rule asks for no signature, or the manifest is a build cache.
    Exempt,
    Signed(Proof),
    /// The manifest violates the rule, for this reason.
    Violation(String),
}

/// A refusal by an enforced rule.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{POLICY_REFUSAL} `{pattern}` refuses {name}: {reason}")]
pub(crate) struct PolicyViolation {
    pattern: String,
    /// The image or blob.
    name: String,
    reason: String,
}

impl PolicyViolation {
    fn new(rule: &PolicyRule, name: &str, reason: &str) -> Self {
        Self {
            pattern: rule.repositories.as_str().to_owned(),
            name: name.to_owned(),
            reason: reason.to_owned(),
        }
    }
}

/// A finding, with the data that tells how long it may be cached.
struct Decision {
    finding: Finding,
    /// The sequence number of the ledger's latest change when the decision was made.
    ledger_index: u64,
    holds_until: Duration,
}

/// A cached result. It is valid until the ledger changes or the time `holds_until` has come.
#[derive(Clone)]
struct Cached<T> {
    value: T,
    ledger_index: u64,
    holds_until: Duration,
}

/// Why a rule is violated, if it is.
type Reason = Option<Arc<str>>;

type InRepository<T> = (RepositoryName, T);

/// A cache key that includes the [id](PolicyRule::id) of the rule that was applied.
type UnderRule<T> = (RepositoryName, T, u64);

/// The result of checking each signature in a manifest, and the time until which those results are valid.
type Verification = (Arc<[Checked]>, Duration);

/// Caches of the policy. They only save work: a node without them reaches the same verdicts.
pub(crate) struct PolicyCaches {
    decisions: Lru<UnderRule<(Digest, Wanted)>, Arc<Decision>>,
    /// Why a blob is refused.
    refused_blobs: Lru<UnderRule<Digest>, Cached<PolicyViolation>>,
    /// Signature checks, by the digests of the image and of the manifest with its signatures.
    verifications: Lru<UnderRule<(Digest, Digest)>, Verification>,
    /// Maps a blob or manifest to one manifest that references it. The policy examines that manifest first.
    parents: Lru<InRepository<Digest>, Digest>,
    /// Why the scans of a manifest violate the rule.
    scanned: Lru<UnderRule<Digest>, Cached<Reason>>,
    /// Why a scan's list of vulnerabilities violates the rule, and when the entry expires. The key has the digest of
    /// the list's blob.
    tables: Lru<UnderRule<Digest>, (Reason, Duration)>,
}

impl Default for PolicyCaches {
    fn default() -> Self {
        Self {
            decisions: Lru::new(REMEMBERED_MAX),
            refused_blobs: Lru::new(REMEMBERED_MAX),
            verifications: Lru::with_cost(REMEMBERED_MAX, REMEMBERED_MAX as u64),
            parents: Lru::new(REMEMBERED_MAX),
            scanned: Lru::new(REMEMBERED_MAX),
            tables: Lru::new(REMEMBERED_MAX),
        }
    }
}

/// Applies the rules of the trust policy, and remembers its decisions.
pub struct TrustPolicy {
    pub(crate) settings: Arc<ArcSwap<Settings>>,
    pub(crate) local: Arc<LocalStorage>,
    pub(crate) fetcher: Arc<Fetcher>,
    pub(crate) jobs: Arc<Jobs>,
    pub(crate) reader: Arc<Reader>,
    pub(crate) classifier: Arc<Classifier>,
    pub(crate) scans: Arc<ScanResults>,
    pub(crate) contents: Arc<Contents>,
    pub(crate) caches: Arc<PolicyCaches>,
}

impl TrustPolicy {
    /// The rules of the trust policy that an image of a repository must meet, the enforced ones first.
    pub fn policy_rules(&self, repository: &RepositoryName) -> Vec<Arc<PolicyRule>> {
        self.settings.load().policy_of(repository)
    }

    /// Whether the trust policy judges the images of a repository by their scans.
    #[must_use]
    pub fn requires_scans(&self, repository: &RepositoryName) -> bool {
        self.settings
            .load()
            .policy
            .iter()
            .any(|rule| rule.scans.is_some() && rule.repositories.matches(repository.as_str()))
    }

    /// Whether an image meets a rule, which need not be in force. A violation is not counted in the statistics.
    pub fn would_meet<'a>(
        &'a self,
        rule: &'a PolicyRule,
        repository: &'a RepositoryName,
        digest: &'a Digest,
    ) -> BoxFuture<'a, Result<bool, Error>> {
        Box::pin(async move {
            let context = RequestContext::by_owner(repository);
            let decision = self.evaluate(rule, &context, digest, Wanted::Image, Reach::Sources).await?;
            Ok(!matches!(decision.finding, Finding::Violation(_)))
        })
    }

    /// Applies a rule to the manifest `digest`, which a client asked for as `reference`. Returns a warning if the
    /// manifest violates a rule that is not enforced.
    ///
    /// Fails with [`Error::Denied`] if an enforced rule is violated, and with [`Error::Unavailable`] if a source that
    /// may have a signature is down.
    pub(crate) async fn apply_to_manifest(
        &self,
        rule: &PolicyRule,
        context: &RequestContext,
        reference: &Reference,
        digest: &Digest,
    ) -> Result<Option<Arc<str>>, Error> {
        let finding = self.evaluate(rule, context, digest, Wanted::of(reference), Reach::Sources).await;
        let name = || match reference {
            Reference::Tag(tag) => format!("{}:{tag}", context.repository),
            Reference::Digest(digest) => format!("{}@{digest}", context.repository),
        };
        match (finding.as_ref().map(|decision| &decision.finding), rule.mode) {
            (Ok(Finding::Attachment | Finding::Exempt | Finding::Signed(_)), _) => Ok(None),
            (Ok(Finding::Violation(reason)), _) => self.handle_violation(rule, &name(), reason),
            (Err(error), PolicyMode::Warn) => self.handle_violation(rule, &name(), &error.to_string()),
            (Err(error), _) => Err(error.clone()),
        }
    }

    /// Why an enforced rule refuses a manifest, if it does. Unlike [`TrustPolicy::apply_to_manifest`], this does not
    /// count the violation in the statistics.
    pub(crate) async fn manifest_refusal(
        &self,
        context: &RequestContext,
        digest: &Digest,
    ) -> Result<Option<PolicyViolation>, Error> {
        for rule in self.policy_rules(&context.repository) {
            if rule.mode != PolicyMode::Enforce {
                break;
            }
            let decision =
                Box::pin(self.evaluate(&rule, context, digest, Wanted::Digest, Reach::Sources)).await?;
            if let Finding::Violation(reason) = &decision.finding {
                return Ok(Some(PolicyViolation::new(
                    &rule,
                    &format!("{}@{digest}", context.repository),
                    reason,
                )));
            }
        }
        Ok(None)
    }

    /// Refuses to store a manifest with an unencrypted layer in `repository` if the rule requires encryption. `context`
    /// names the repository that has the blobs.
    pub(crate) async fn apply_to_push(
        &self,
        rule: &PolicyRule,
        context: &RequestContext,
        manifest: &Manifest,
        repository: &RepositoryName,
        reference: &Reference,
    ) -> Result<(), Error> {
        if !rule.require_encryption {
            return Ok(());
        }
        let Some(reason) = ManifestParts::of(manifest).plain_layer() else { return Ok(()) };
        if Box::pin(self.classifier.is_attachment(context, manifest, Wanted::of(reference))).await? {
            return Ok(());
        }
        self.handle_violation(rule, &format!("{repository}@{}", manifest.digest), &reason).map(drop)
    }

    /// Counts a refusal, and returns its error.
    pub(crate) fn refuse(&self, violation: &PolicyViolation) -> Error {
        self.local.statistics.policy_violation(true);
        Error::Denied(violation.to_string())
    }

    fn handle_violation(
        &self,
        rule: &PolicyRule,
        name: &str,
        reason: &str,
    ) -> Result<Option<Arc<str>>, Error> {
        if rule.mode == PolicyMode::Enforce {
            return Err(self.refuse(&PolicyViolation::new(rule, name, reason)));
        }
        self.local.statistics.policy_violation(false);
        let pattern = rule.repositories.as_str();
        tracing::warn!(%name, %reason, "an image does not meet the trust policy; allowing it because the rule only warns");
        Ok(Some(format!("{name} does not meet the trust policy for `{pattern}`: {reason}").into()))
    }

    /// Decides about a manifest by its signatures and encryption, and then by its scans.
    async fn evaluate(
        &self,
        rule: &PolicyRule,
        context: &RequestContext,
        digest: &Digest,
        wanted: Wanted,
        reach: Reach,
    ) -> Result<Arc<Decision>, Error> {
        let decision = self.decide(rule, context, digest, wanted, reach).await?;
        if matches!(decision.finding, Finding::Violation(_)) {
            return Ok(decision);
        }
        let Some(policy) = &rule.scans else { return Ok(decision) };
        Ok(match self.scan_violation(rule.id, policy, context, digest).await? {
            Some(reason) => {
                Arc::new(Decision { finding: Finding::Violation(reason.to_string()), ..*decision })
            }
            None => decision,
        })
    }

    /// The cached decision if it is still valid, or else a new one.
    async fn decide(
        &self,
        rule: &PolicyRule,
        context: &RequestContext,
        digest: &Digest,
        wanted: Wanted,
        reach: Reach,
    ) -> Result<Arc<Decision>, Error> {
        let key = (context.repository.clone(), (digest.clone(), wanted), rule.id);
        let clock = &self.local.runtime.clock;
        let ledger_index = {
            let view = self.local.view()?;
            if let Some(known) = self.caches.decisions.get(&key)
                && clock.monotonic() < known.holds_until
            {
                // If the ledger has changed, the decision stays valid only if it rests on a signature that still
                // exists.
                let is_valid = known.ledger_index == view.index()
                    || matches!(&known.finding, Finding::Signed(proof) if proof.is_held(&view)?);
                if is_valid {
                    return Ok(known);
                }
            }
            view.index()
        };
        let finding = Box::pin(self.examine(rule, context, digest, wanted, reach)).await?;
        let holds_until = match &finding {
            Finding::Attachment | Finding::Exempt => clock.monotonic() + VALID_FOR,
            Finding::Signed(proof) => proof.holds_until,
            // Do not cache this violation, because the sources were not searched and may have a signature.
            Finding::Violation(_) if reach == Reach::Ledger => {
                return Ok(Arc::new(Decision { finding, ledger_index, holds_until: Duration::ZERO }));
            }
            Finding::Violation(_) => clock.monotonic() + REFUSED_FOR,
        };
        let decision = Arc::new(Decision { finding, ledger_index, holds_until });
        self.caches.decisions.insert(key, decision.clone());
        Ok(decision)
    }

    /// Checks the signatures and the encryption of a manifest against a rule, without using cached decisions.
    async fn examine(
        &self,
        rule: &PolicyRule,
        context: &RequestContext,
        digest: &Digest,
        wanted: Wanted,
        reach: Reach,
    ) -> Result<Finding, Error> {
        let manifest = self.read_manifest(context, digest).await?;
        let parts = ManifestParts::of(&manifest);
        let finding = if let Some(reason) = &rule.unreadable {
            Finding::Violation(reason.clone())
        } else if self.classifier.is_attachment(context, &manifest, wanted).await? {
            Finding::Attachment
        } else if let Some(reason) = parts.plain_layer()
            && rule.require_encryption
        {
            Finding::Violation(reason)
        } else if rule.trust.is_empty()
            || (parts.claims_to_be_build_cache() && !self.classifier.is_runnable(context, &manifest).await)
        {
            Finding::Exempt
        } else {
            // A signed entry makes its index acceptable, but that does not extend to blobs that the index lists.
            let entries = if media_type::is_index(&manifest.media_type) && wanted != Wanted::ForBlob {
                parts.entries()
            } else {
                Vec::new()
            };
            match self.find_proof(rule, context, digest, wanted, reach, &entries).await? {
                Ok(proof) => Finding::Signed(proof),
                Err(signatures) => Finding::Violation(explain(&signatures)),
            }
        };
        if wanted != Wanted::ForBlob {
            let is_served = !matches!(finding, Finding::Violation(_));
            self.note_references(&context.repository, &manifest, is_served);
        }
        Ok(finding)
    }

    async fn read_manifest(&self, context: &RequestContext, digest: &Digest) -> Result<Manifest, Error> {
        self.reader.find_manifest(context, &Reference::Digest(digest.clone())).await
    }
}
