//! Conditional requests (RFC 9110, section 13).

use dockless_common::body::response::ResponseBody;
use dockless_common::call::Call;
use dockless_common::error::ApiError;
use dockless_common::reply;
use dockless_oci::{Digest, ErrorCode};
use dockless_registry::TagCondition;
use http::{HeaderValue, Response, StatusCode, header};

/// The most entity tags in one `If-Match`.
const MATCHES_MAX: usize = 16;

/// `304` if `If-None-Match` names this content, by weak comparison.
pub(super) fn not_modified(call: &Call<'_>, digest: &Digest) -> Option<Response<ResponseBody>> {
    let strong = |tag: &str| tag.strip_prefix("W/").unwrap_or(tag).trim_matches('"') == digest.as_str();
    let known = call.entity_tags(header::IF_NONE_MATCH).any(|tag| tag == "*" || strong(tag));
    known.then(|| reply::empty(StatusCode::NOT_MODIFIED))
}

/// Whether to honour `Range`: yes, unless an `If-Range` names other content. A date never matches, as no content here
/// has one.
pub(super) fn range_holds(call: &Call<'_>, digest: &Digest) -> bool {
    match call.headers.get(header::IF_RANGE) {
        None => true,
        Some(value) => value.as_bytes() == reply::entity_tag(digest).as_bytes(),
    }
}

/// `412` if `If-Match` does not name `current`, the entity tag of the target. A target without one is matched only by
/// `*`.
pub(super) fn check_match(call: &Call<'_>, current: Option<&HeaderValue>) -> Result<(), ApiError> {
    let current = current.and_then(|tag| tag.to_str().ok()).map(|tag| tag.trim_matches('"'));
    let matches = || call.entity_tags(header::IF_MATCH).any(|tag| tag == "*" || Some(tag) == current);
    if call.headers.contains_key(header::IF_MATCH) && !matches() { Err(failed()) } else { Ok(()) }
}

/// `412`: a condition of the request is not met.
pub(super) fn failed() -> ApiError {
    let message = "the content has changed: If-Match or If-None-Match does not hold";
    ApiError::new(StatusCode::PRECONDITION_FAILED, ErrorCode::TagChanged, message)
}

/// The condition of a PUT or DELETE: `If-Match` by strong comparison, or `If-None-Match: *`.
pub(super) fn of_change(call: &Call<'_>) -> Result<Option<TagCondition>, ApiError> {
    let refused = |message: &str| Err(ApiError::bad(ErrorCode::ManifestInvalid, message));
    let matching: Vec<&str> = call.entity_tags(header::IF_MATCH).take(MATCHES_MAX + 1).collect();
    let absent: Vec<&str> = call.entity_tags(header::IF_NONE_MATCH).take(2).collect();
    let is_asked = |name| call.headers.contains_key(name);
    match (matching.as_slice(), absent.as_slice()) {
        // An unreadable condition matches nothing. Ignoring it would overwrite content.
        ([], []) if is_asked(header::IF_MATCH) => Ok(Some(TagCondition::MatchOneOf(Vec::new()))),
        ([], []) if is_asked(header::IF_NONE_MATCH) => refused("If-None-Match must be * on a change"),
        ([], []) => Ok(None),
        (["*"], []) => Ok(Some(TagCondition::Exists)),
        ([], ["*"]) => Ok(Some(TagCondition::Absent)),
        (matching, []) if matching.len() <= MATCHES_MAX => {
            // Weak tags (`W/`) and tags that are not digests match nothing.
            let digests: Vec<Digest> = matching.iter().filter_map(|tag| Digest::parse(tag).ok()).collect();
            Ok(Some(TagCondition::MatchOneOf(digests)))
        }
        (_, []) => refused("If-Match names too many entity tags"),
        _ => refused("a change may have only one condition: If-Match, or If-None-Match: *"),
    }
}
