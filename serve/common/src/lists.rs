//! The marks of a list that is not confirmed to be complete: a header, and a `Warning` (RFC 7234, section 5.5).
//!
//! `dockless copy` and replication rules delete nothing by a marked list. Those of 0.4.0 search the warning for the
//! words "may be incomplete" and "one of two servers".

use dockless_registry::{Error, Freshness, INCOMPLETE_HEADER, ONE_OF_TWO};
use http::{HeaderMap, HeaderValue, header};

/// Warns of a list that comes from the copy on this node alone.
pub fn warn_if_stale(headers: &mut HeaderMap, freshness: Freshness) {
    let text = match freshness {
        Freshness::Current => return,
        Freshness::Unconfirmed => {
            "110 - \"too few other members answer: this list is that of this node, and may be incomplete\""
        }
        Freshness::Stale => {
            "110 - \"another registry does not answer: this list is that of this node, and may be incomplete\""
        }
    };
    mark(headers, "true", text);
}

/// Adds to [`warn_if_stale`] that the list is good enough for a copy, although not for a deletion.
pub fn note_one_of_two(headers: &mut HeaderMap) {
    let text = "199 - \"this is one of two servers, and has all that the other one has confirmed\"";
    mark(headers, ONE_OF_TWO, text);
}

/// Warns of search results that may lack entries. Unlike lists, searches do not fail for that.
pub fn warn_if_partial(headers: &mut HeaderMap, checked: &Result<Freshness, Error>) {
    match checked {
        Ok(freshness) => warn_if_stale(headers, *freshness),
        Err(_) => {
            let text = "299 - \"these results may be incomplete: members that may have more do not answer\"";
            mark(headers, "true", text);
        }
    }
}

fn mark(headers: &mut HeaderMap, value: &'static str, warning: &'static str) {
    headers.insert(INCOMPLETE_HEADER, HeaderValue::from_static(value));
    headers.append(header::WARNING, HeaderValue::from_static(warning));
}
