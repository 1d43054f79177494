//! The trust policy: which images a repository serves. Every pull of a manifest or blob passes through here.
//!
//! A manifest is served if it has a trusted signature, an index that lists it has one, it is an index with a signed
//! entry, or it is an [attachment](attachments). A blob is served if such a manifest uses it. A rule can also require
//! [results of scans](scanned).

mod attachments;
mod evidence;
mod report;
mod runnable;
mod scanned;

use std::sync::Arc;
use std::time::Duration;

use dockless_oci::{Digest, Reference, RepositoryName, media_type};
use dockless_runtime::Lru;
use dockless_trust::signatures::{Checked, explain};

use self::attachments::Layers;
pub(crate) use self::attachments::{entries_of, is_attached};
use self::evidence::Proof;
pub use self::report::{Encryption, SignatureReport, TrustReport, Verdict};
use crate::content::Manifest;
use crate::error::Error;
use crate::registry::Registry;
use crate::settings::{PolicyMode, PolicyRule};
use crate::signature_tag::signature_subject;
use crate::source::RequestContext;

/// How long a signature counts as valid without being verified again, and so how late an expiry is noticed.
const VALID_FOR: Duration = Duration::from_secs(30);

/// How long a refusal is repeated before sources are asked again. A signature that is pushed here counts at once.
const REFUSED_FOR: Duration = Duration::from_secs(1);

/// The entries of each cache, some 400 bytes each: the manifests and layers of a few thousand images.
const REMEMBERED_MAX: usize = 20_000;

/// What is asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Wanted {
    /// A manifest by a tag of an image. It cannot be an attachment.
    Image,
    /// A manifest by its digest.
    Digest,
    /// A manifest by a tag such as `sha256-HEX.sig`.
    SignatureTag,
    Blob,
}

impl Wanted {
    fn of(reference: &Reference) -> Self {
        match reference {
            Reference::Digest(_) => Self::Digest,
            Reference::Tag(tag) if signature_subject(tag).is_some() => Self::SignatureTag,
            Reference::Tag(_) => Self::Image,
        }
    }
}

/// The result of applying a rule to a manifest or blob.
#[derive(Clone, Debug)]
enum Finding {
    /// It needs no signature.
    Exempt,
    Signed(Proof),
    /// With the reason.
    Violation(String),
}

struct Decision {
    finding: Finding,
    /// The newest command of the ledger when it was made.
    ledger_index: u64,
    holds_until: Duration,
}

/// Why a rule is violated, if it is.
type Reason = Option<Arc<str>>;

type InRepository<T> = (RepositoryName, T);

/// The results for the signatures in a manifest, and until when they hold.
type Verification = (Arc<[Checked]>, Duration);

/// What the policy remembers. Nothing here is needed after a restart.
pub(crate) struct PolicyCaches {
    decisions: Lru<InRepository<(Digest, Wanted)>, Arc<Decision>>,
    /// By the image and the manifest of its signatures.
    verifications: Lru<InRepository<(Digest, Digest)>, Verification>,
    /// A manifest that references a blob or manifest. The ledger does not know those of engines.
    parents: Lru<InRepository<Digest>, Digest>,
    /// Whether a blob is text.
    texts: Lru<Digest, bool>,
    /// Whether a manifest can run.
    runnable: Lru<InRepository<Digest>, bool>,
    /// What the scans of a manifest violate, with the newest command of the ledger then, and until when it holds.
    scanned: Lru<InRepository<Digest>, (Reason, u64, Duration)>,
    /// What a list of vulnerabilities violates, and until when that holds.
    tables: Lru<InRepository<Digest>, (Reason, Duration)>,
}

impl Default for PolicyCaches {
    fn default() -> Self {
        Self {
            decisions: Lru::new(REMEMBERED_MAX),
            verifications: Lru::with_cost(REMEMBERED_MAX, REMEMBERED_MAX as u64),
            parents: Lru::new(REMEMBERED_MAX),
            texts: Lru::new(REMEMBERED_MAX),
            runnable: Lru::new(REMEMBERED_MAX),
            scanned: Lru::new(REMEMBERED_MAX),
            tables: Lru::new(REMEMBERED_MAX),
        }
    }
}

impl Registry {
    /// The same registry without the trust policy: for replication, scans and signing, which handle images before they
    /// are signed, and for content that is no image.
    #[must_use]
    pub fn unverified(&self) -> Self {
        Self { applies_policy: false, ..self.clone() }
    }

    /// The rule of the trust policy for a repository, unless it is off.
    pub fn policy_rule(&self, repository: &RepositoryName) -> Option<&PolicyRule> {
        let first = self.settings().policy.iter().find(|rule| rule.repositories.matches(repository.as_str()));
        first.filter(|rule| rule.mode != PolicyMode::Off)
    }

    fn rule_in_force(&self, repository: &RepositoryName) -> Option<&PolicyRule> {
        if self.applies_policy { self.policy_rule(repository) } else { None }
    }

    /// Applies the trust policy to the manifest `digest`, which a client asked for as `reference`. Returns the warning
    /// of a rule that only warns.
    ///
    /// [`Error::Denied`] with the reason, or [`Error::Unavailable`] if a source that may have a signature is down.
    pub async fn admit_manifest(
        &self,
        context: &RequestContext,
        reference: &Reference,
        digest: &Digest,
    ) -> Result<Option<Arc<str>>, Error> {
        let Some(rule) = self.rule_in_force(&context.repository) else { return Ok(None) };
        let finding = self.judge(rule, context, digest, Wanted::of(reference)).await;
        let name = || match reference {
            Reference::Tag(tag) => format!("{}:{tag}", context.repository),
            Reference::Digest(digest) => format!("{}@{digest}", context.repository),
        };
        match (finding.as_ref().map(|decision| &decision.finding), rule.mode) {
            (Ok(Finding::Exempt | Finding::Signed(_)), _) => Ok(None),
            (Ok(Finding::Violation(reason)), _) => self.violated(rule, &name(), reason),
            (Err(error), PolicyMode::Warn) => self.violated(rule, &name(), &error.to_string()),
            (Err(error), _) => Err(error.clone()),
        }
    }

    /// Applies the trust policy to a blob. The errors are those of [`Registry::admit_manifest`].
    pub async fn admit_blob(&self, context: &RequestContext, digest: &Digest) -> Result<(), Error> {
        let Some(rule) =
            self.rule_in_force(&context.repository).filter(|rule| rule.mode == PolicyMode::Enforce)
        else {
            return Ok(());
        };
        if let Some(policy) = &rule.scans
            && let Some(reason) = Box::pin(self.scan_violation_of_blob(policy, context, digest)).await?
        {
            return self.violated(rule, &format!("the image of the blob {digest}"), &reason).map(drop);
        }
        if rule.trust.is_empty() {
            return Ok(());
        }
        let Finding::Violation(reason) = &self.decide(rule, context, digest, Wanted::Blob).await?.finding
        else {
            return Ok(());
        };
        // What does not exist is unknown, not refused.
        Box::pin(self.blob_size(context, digest)).await?;
        self.violated(rule, &format!("the blob {digest} of {}", context.repository), reason).map(drop)
    }

    /// Refuses to store a manifest with a plain layer where encryption is required. `context` is where its blobs are.
    pub(crate) async fn admit_push(
        &self,
        (context, manifest): (&RequestContext, &Manifest),
        repository: &RepositoryName,
        reference: &Reference,
    ) -> Result<(), Error> {
        let Some(rule) = self.rule_in_force(repository).filter(|rule| rule.require_encryption) else {
            return Ok(());
        };
        let Some(reason) = Layers::of(manifest).plain_layer() else { return Ok(()) };
        if Box::pin(self.is_attachment(context, manifest, Wanted::of(reference))).await? {
            return Ok(());
        }
        self.violated(rule, &format!("{repository}@{}", manifest.digest), &reason).map(drop)
    }

    fn violated(&self, rule: &PolicyRule, name: &str, reason: &str) -> Result<Option<Arc<str>>, Error> {
        let (pattern, is_enforced) = (rule.repositories.as_str(), rule.mode == PolicyMode::Enforce);
        self.local.statistics.policy_violation(is_enforced);
        if is_enforced {
            return Err(Error::Denied(format!("the trust policy for `{pattern}` refuses {name}: {reason}")));
        }
        tracing::warn!(%name, %reason, "an image does not meet the trust policy");
        Ok(Some(format!("{name} does not meet the trust policy for `{pattern}`: {reason}").into()))
    }

    /// The decision about a manifest by its signatures and encryption, and then by its scans.
    async fn judge(
        &self,
        rule: &PolicyRule,
        context: &RequestContext,
        digest: &Digest,
        wanted: Wanted,
    ) -> Result<Arc<Decision>, Error> {
        let decision = self.decide(rule, context, digest, wanted).await?;
        let policy = rule.scans.as_ref().filter(|_| !matches!(decision.finding, Finding::Violation(_)));
        let Some(policy) = policy else { return Ok(decision) };
        Ok(match self.scan_violation(policy, context, digest).await? {
            Some(reason) => {
                Arc::new(Decision { finding: Finding::Violation(reason.to_string()), ..*decision })
            }
            None => decision,
        })
    }

    /// The remembered decision if it still holds, or else a new one.
    async fn decide(
        &self,
        rule: &PolicyRule,
        context: &RequestContext,
        digest: &Digest,
        wanted: Wanted,
    ) -> Result<Arc<Decision>, Error> {
        let (key, clock) =
            ((context.repository.clone(), (digest.clone(), wanted)), &self.local.runtime.clock);
        let ledger_index = {
            let view = self.local.view()?;
            if let Some(known) = self.policy.decisions.get(&key)
                && clock.monotonic() < known.holds_until
                && (known.ledger_index == view.index()
                    || matches!(&known.finding, Finding::Signed(proof) if proof.is_held(&view, &key.0)?))
            {
                return Ok(known);
            }
            view.index()
        };
        let finding = Box::pin(self.examine(rule, context, digest, wanted)).await?;
        let holds_until = match &finding {
            Finding::Exempt => clock.monotonic() + VALID_FOR,
            Finding::Signed(proof) => proof.holds_until,
            // A handle with fewer sources may have missed a signature.
            Finding::Violation(_) if !self.serves_clients => Duration::ZERO,
            Finding::Violation(_) => clock.monotonic() + REFUSED_FOR,
        };
        let decision = Arc::new(Decision { finding, ledger_index, holds_until });
        self.policy.decisions.insert(key, decision.clone());
        Ok(decision)
    }

    async fn examine(
        &self,
        rule: &PolicyRule,
        context: &RequestContext,
        digest: &Digest,
        wanted: Wanted,
    ) -> Result<Finding, Error> {
        if wanted == Wanted::Blob {
            return self.examine_blob(rule, context, digest).await;
        }
        let manifest = self.read_manifest(context, digest).await?;
        let layers = Layers::of(&manifest);
        let finding = if self.is_attachment(context, &manifest, wanted).await? {
            Finding::Exempt
        } else if let Some(reason) = layers.plain_layer().filter(|_| rule.require_encryption) {
            Finding::Violation(reason)
        } else if rule.trust.is_empty() {
            Finding::Exempt
        } else {
            let entries =
                if media_type::is_index(&manifest.media_type) { layers.entries() } else { Vec::new() };
            match self.find_proof(rule, context, (digest, wanted), &entries).await? {
                Ok(proof) => Finding::Signed(proof),
                Err(signatures) => Finding::Violation(explain(&signatures)),
            }
        };
        self.note_references(&context.repository, &manifest, !matches!(finding, Finding::Violation(_)));
        Ok(finding)
    }

    async fn examine_blob(
        &self,
        rule: &PolicyRule,
        context: &RequestContext,
        digest: &Digest,
    ) -> Result<Finding, Error> {
        /// The manifests that are read to find an attachment. Those that share a blob with it are attachments too.
        const READ_MAX: usize = 8;
        for user in self.parents_of(&context.repository, digest)?.iter().take(READ_MAX) {
            match self.read_manifest(context, user).await {
                Ok(user) if self.is_attachment(context, &user, Wanted::Digest).await? => {
                    return Ok(Finding::Exempt);
                }
                Ok(_) | Err(Error::ManifestUnknown) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(match self.find_proof(rule, context, (digest, Wanted::Blob), &[]).await? {
            Ok(proof) => Finding::Signed(proof),
            Err(_) => Finding::Violation("no image with a trusted signature uses it".to_owned()),
        })
    }

    async fn read_manifest(&self, context: &RequestContext, digest: &Digest) -> Result<Manifest, Error> {
        Ok(self.mirror.find_manifest(context, &Reference::Digest(digest.clone())).await?.0)
    }
}
