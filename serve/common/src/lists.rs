//! The `Warning` of a list that is not confirmed to be complete (RFC 7234, section 5.5).
//!
//! `dockless copy` and replication rules delete nothing after a warning with the words "may be incomplete".

use dockless_registry::{Error, Freshness};
use http::{HeaderMap, HeaderValue, header};

/// Warns of a list that comes from the copy on this node alone.
pub fn warn_if_stale(headers: &mut HeaderMap, freshness: Freshness) {
    let text = match freshness {
        Freshness::Current => return,
        Freshness::Unconfirmed => {
            "110 - \"no other member of the swarm answers: this list is that of this node, and may be incomplete\""
        }
        Freshness::Stale => {
            "110 - \"another registry does not answer: this list is that of this node, and may be incomplete\""
        }
    };
    headers.append(header::WARNING, HeaderValue::from_static(text));
}

/// Adds to [`warn_if_stale`] that the list is good enough for a copy, although not for a deletion.
pub fn note_one_of_two(headers: &mut HeaderMap) {
    let text = "199 - \"this is one of two servers, and has all that the other one has confirmed\"";
    headers.append(header::WARNING, HeaderValue::from_static(text));
}

/// Warns of search results that may lack entries. Unlike lists, searches do not fail for that.
pub fn warn_if_partial(headers: &mut HeaderMap, checked: &Result<Freshness, Error>) {
    match checked {
        Ok(freshness) => warn_if_stale(headers, *freshness),
        Err(_) => {
            let text = "299 - \"these results may be incomplete: members that may have more do not answer\"";
            headers.append(header::WARNING, HeaderValue::from_static(text));
        }
    }
}
