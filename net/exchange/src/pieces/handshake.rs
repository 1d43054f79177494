//! The handshake of members of older releases, which have no shared link and open a connection for each blob.
//!
//! The first line is `DIGEST REPOSITORY [asks]`, and its answer `ok SIZE [asks]` or `no`.

use dockless_oci::{Digest, RepositoryName};

/// The minimum size of a blob that members without links exchange.
pub(crate) const WITHOUT_LINK_BYTES_MIN: u64 = 4 << 20;

/// The option of members that understand which pieces they are asked for.
const ASKS: &str = "asks";

/// The first line for a blob.
pub(crate) fn first_line(digest: &Digest, repository: &RepositoryName) -> String {
    format!("{digest} {repository} {ASKS}")
}

/// The answer to a first line, for a blob of `size` bytes. It has `asks` only if the line had it, because other members
/// could not parse the answer.
pub(crate) fn acceptance(line: &str, size: u64) -> String {
    if has_asks(line) { format!("ok {size} {ASKS}\n") } else { format!("ok {size}\n") }
}

/// Whether an answer accepts the exchange of a blob of `size` bytes.
pub(crate) fn is_accepted(answer: &str, size: u64) -> bool {
    answer.strip_prefix("ok ").and_then(|rest| rest.split(' ').next()?.parse().ok()) == Some(size)
}

/// Whether the sender of a first line or of an answer understands which pieces it is asked for.
pub(crate) fn has_asks(line: &str) -> bool {
    line.split(' ').nth(2) == Some(ASKS)
}
