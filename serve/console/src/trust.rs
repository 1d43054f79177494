//! The section of an image's page that shows the verdict of the trust policy, the signers and the encryption.

use dockless_oci::Digest;
use dockless_registry::{Encryption, TrustReport, Verdict};
use maud::{Markup, html};

use super::frame::short;

/// A note above the commands for pulling, if these would fail or warn.
pub(super) fn warning(trust: &TrustReport) -> Markup {
    let consequence = match trust.verdict {
        Verdict::Unchecked | Verdict::Allowed => return html! {},
        Verdict::Warned => "This image does not meet the trust policy, and is served with a warning",
        Verdict::Refused => "The trust policy refuses this image",
        Verdict::Unknown => "The trust policy cannot be applied",
    };
    html! { p class="note bad" { (consequence) ": " (trust.reason.as_deref().unwrap_or_default()) "." } }
}

/// Short facts for the line below the title.
pub(super) fn facts(trust: &TrustReport) -> Markup {
    let Encryption { layers, encrypted_layers, schemes } = &trust.encryption;
    html! {
        @if trust.signatures.iter().any(|signature| signature.trusted) { span { "signed by a trusted signer" } }
        @if *encrypted_layers > 0 {
            span {
                @if encrypted_layers == layers { "encrypted" } @else { (encrypted_layers) " of " (layers) " layers encrypted" }
                " (" (Vec::from_iter(schemes.iter().map(String::as_str)).join(", ")) ")"
            }
        }
    }
}

/// A mark for a row of a list, if the image has a signature.
pub(super) fn mark(trust: &TrustReport) -> Markup {
    html! {
        @if let Some(trusted) = trust.signatures.iter().find(|signature| signature.trusted) {
            span class="badge trusted" title=[trusted.signer.as_deref()] { "✓ signed" }
        } @else if trust.signatures.iter().any(|signature| signature.problem.is_some()) {
            span class="badge high" title="The policy accepts none of its signatures" { "not trusted" }
        } @else if !trust.signatures.is_empty() {
            span class="badge" title="Not verified: no policy names a signer" { "signed" }
        }
    }
}

/// The signatures of the manifest `shown`.
pub(super) fn signatures(trust: &TrustReport, shown: &Digest) -> Markup {
    html! {
        @if !trust.signatures.is_empty() {
            h2 { "Signatures" }
            table {
                thead { tr { th scope="col" { "Signer" } th scope="col" { "Format" } th scope="col" { "Result" } } }
                tbody {
                    @for signature in &trust.signatures {
                        tr {
                            th scope="row" {
                                @match &signature.signer {
                                    Some(signer) => { (signer) @if !signature.trusted { " " span class="badge" { "unverified" } } }
                                    None => span class="faint" { "not named" },
                                }
                            }
                            td { (signature.format) }
                            td {
                                @if signature.trusted { "trusted" }
                                @else { (signature.problem.as_deref().unwrap_or("not checked: no policy asks for a signature")) }
                                @if signature.digest != *shown { ", on " code { (short(&signature.digest)) } }
                            }
                        }
                    }
                }
            }
        }
        @if let (Some(policy), Verdict::Allowed) = (&trust.policy, trust.verdict) {
            p class="faint" { "The trust policy for " code { (policy) } " allows this image." }
        }
    }
}
