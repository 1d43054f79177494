//! Builds the trust report of an image for the web console and the REST API: the verdict of the trust policy, the
//! signers and the encryption.
//!
//! The trust policy has rules that refuse images, for example unsigned ones. A *source* is another place that has
//! content: an upstream registry, a container engine or another node.

use std::collections::BTreeSet;

use dockless_contents::{ManifestParts, Wanted, key_schemes};
use dockless_fetch::RequestContext;
use dockless_local::Error;
use dockless_oci::{Digest, Reference};
use dockless_runtime::BoxFuture;
use dockless_trust::signatures::Format;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::evidence::signature_places;
use super::{Finding, Reach};
use crate::policy::TrustPolicy;
use crate::settings::{PolicyMode, PolicyRule};

/// The maximum number of index entries whose layers are counted.
const ENTRIES_MAX: usize = 200;

/// What a pull of an image results in.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema, Default)]
#[serde(rename_all = "lowercase")]
pub enum Verdict {
    /// No rule applies to the repository.
    Unchecked,
    /// It meets the rule.
    Allowed,
    /// It does not, and is served with a warning.
    Warned,
    /// It does not, and is refused.
    Refused,
    /// A source that may have a signature does not answer.
    #[default]
    Unknown,
}

/// The trust in one manifest.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema, Default)]
pub struct TrustReport {
    /// The pattern of the rule that applies.
    pub policy: Option<String>,
    /// What a pull results in.
    pub verdict: Verdict,
    /// Why it does not meet the rule.
    pub reason: Option<String>,
    /// Its signatures, and those of the index or entry by which it is allowed.
    pub signatures: Vec<SignatureReport>,
    /// Its layers, or those of the entries that this node has.
    pub encryption: Encryption,
}

/// One signature.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct SignatureReport {
    /// The manifest that it is attached to.
    pub digest: Digest,
    /// Its format.
    pub format: Format,
    /// Who signed. Unless it is trusted, this is only what the signature claims.
    pub signer: Option<String>,
    /// Whether the rule accepts it.
    pub trusted: bool,
    /// Why the rule does not; `None` also if no rule asks for a signature.
    pub problem: Option<String>,
}

/// How many layers are encrypted.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct Encryption {
    /// All layers.
    pub layers: usize,
    /// The encrypted ones.
    pub encrypted_layers: usize,
    /// How their keys are wrapped, such as `jwe` and `pgp`.
    pub schemes: BTreeSet<String>,
}

impl TrustPolicy {
    /// Reports on a manifest. Sources are asked for signatures only if a rule needs one.
    pub fn trust_report<'a>(
        &'a self,
        context: &'a RequestContext,
        digest: &'a Digest,
    ) -> BoxFuture<'a, Result<TrustReport, Error>> {
        Box::pin(async move {
            let repository = &context.repository;
            let rules = self.policy_rules(repository);
            // The manifests whose signatures are listed: this one, and any index or entry whose signature covers it.
            let mut images = vec![digest.clone()];
            let mut verdict = Verdict::Unchecked;
            let mut reason = None;
            let mut reported_rule = None;
            // Report on the first rule that is not met. If all rules are met, prefer a rule that names trusted signers.
            for rule in &rules {
                let rule: &PolicyRule = rule;
                let decision = self.evaluate(rule, context, digest, Wanted::Digest, Reach::Sources).await;
                (verdict, reason) = match decision.map(|decision| decision.finding.clone()) {
                    Ok(Finding::Attachment | Finding::Exempt) => (Verdict::Allowed, None),
                    Ok(Finding::Signed(proof)) => {
                        if !images.contains(&proof.image) {
                            images.push(proof.image);
                        }
                        (Verdict::Allowed, None)
                    }
                    Ok(Finding::Violation(reason)) if rule.mode == PolicyMode::Warn => {
                        (Verdict::Warned, Some(reason))
                    }
                    Ok(Finding::Violation(reason)) => (Verdict::Refused, Some(reason)),
                    Err(error) => (Verdict::Unknown, Some(error.to_string())),
                };
                if reason.is_some() || reported_rule.is_none() || !rule.trust.is_empty() {
                    reported_rule = Some(rule);
                }
                if reason.is_some() {
                    break;
                }
            }
            let has_signers = reported_rule.is_some_and(|rule| !rule.trust.is_empty());
            let mut signatures = Vec::new();
            // The repositories that may store the signatures.
            let places = signature_places(reported_rule, context);
            for (image, place) in
                Vec::from_iter(images.iter().flat_map(|image| std::iter::repeat(image).zip(&places)))
            {
                for (signatures_digest, _) in self.reader.signature_holders(&place.repository, image)? {
                    // Skip signatures that cannot be read, because the verdict already reports a source that fails.
                    let Ok((checked, _)) =
                        self.verify_holder(reported_rule, place, image, &signatures_digest).await
                    else {
                        continue;
                    };
                    signatures.extend(checked.iter().map(|signature| SignatureReport {
                        digest: image.clone(),
                        format: signature.format,
                        signer: signature.signer.clone(),
                        trusted: signature.is_valid(),
                        problem: if has_signers { signature.problem.clone() } else { None },
                    }));
                }
            }
            let policy = reported_rule.map(|rule| rule.repositories.as_str().to_owned());
            Ok(TrustReport {
                policy,
                verdict,
                reason,
                signatures,
                encryption: self.encryption(context, digest).await?,
            })
        })
    }

    /// Counts the encrypted layers of a manifest. For an index, counts the layers of the entries that this node has.
    async fn encryption(&self, context: &RequestContext, digest: &Digest) -> Result<Encryption, Error> {
        let mut encryption = Encryption::default();
        let mut count = |manifest: &ManifestParts| {
            for schemes in manifest.layers().iter().map(key_schemes) {
                encryption.layers += 1;
                encryption.encrypted_layers += usize::from(!schemes.is_empty());
                encryption.schemes.extend(schemes.into_iter().map(str::to_owned));
            }
        };
        let top = ManifestParts::of(&self.read_manifest(context, digest).await?);
        count(&top);
        for entry in top.entries().into_iter().take(ENTRIES_MAX) {
            match self.local.manifest(&context.repository, &Reference::Digest(entry)).await {
                Err(Error::ManifestUnknown) => {}
                found => count(&ManifestParts::of(&found?.0)),
            }
        }
        Ok(encryption)
    }
}
