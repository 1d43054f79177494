//! Marks the response to a pull or a push that the node could not confirm.

use dockless_oci::{Digest, RepositoryName, Tag};
use dockless_registry::{Doubt, UNCONFIRMED_HEADER, UnconfirmedAnswer};
use http::{HeaderValue, Response, header};

use crate::call::Call;

/// Records the answer for the operator, and tells agents and guests. The [`Doubt`] becomes an extension of the
/// response, for the audit log.
pub fn mark<B>(
    call: &Call<'_>,
    response: &mut Response<B>,
    doubt: Doubt,
    repository: &RepositoryName,
    tag: Option<&Tag>,
    digest: &Digest,
) {
    // The forms of RFC 7234, section 5.5, without a date, as the specification's "Warnings" requires.
    let code = if doubt == Doubt::OneCopy { 299 } else { 110 };
    if let Ok(warning) = HeaderValue::from_str(&format!("{code} - \"{}\"", doubt.describe())) {
        response.headers_mut().append(header::WARNING, warning);
    }
    response.headers_mut().insert(UNCONFIRMED_HEADER, HeaderValue::from_static(doubt.name()));
    response.extensions_mut().insert(doubt);
    call.registry.unconfirmed_answers().record(UnconfirmedAnswer {
        doubt,
        repository: repository.clone(),
        tag: tag.cloned(),
        digest: digest.clone(),
        principal: call.context(repository).principal,
        client: call.client(),
    });
}
