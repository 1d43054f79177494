//! The handshake that begins the exchange of a blob's pieces with a member of an older release. Such a member opens a
//! connection for each blob, whereas newer members share one connection, the *link*, for all blobs.
//!
//! The first line is `DIGEST REPOSITORY [asks]`, and its answer is `ok SIZE [asks]` or `no`.

use dockless_oci::{Digest, RepositoryName};

/// The minimum size of a blob that members without links exchange.
pub(crate) const WITHOUT_LINK_BYTES_MIN: u64 = 4 << 20;

/// The optional last word of a line. It says that the sender understands requests for particular pieces.
const ASKS: &str = "asks";

/// The first line for a blob.
pub(crate) fn first_line(digest: &Digest, repository: &RepositoryName) -> String {
    format!("{digest} {repository} {ASKS}")
}

/// The answer to a first line, for a blob of `size` bytes. The answer has `asks` only if the line had it, because a
/// member without that option could not parse the word.
pub(crate) fn acceptance(line: &str, size: u64) -> String {
    if has_asks(line) { format!("ok {size} {ASKS}\n") } else { format!("ok {size}\n") }
}

/// Whether an answer accepts the exchange of a blob of `size` bytes.
pub(crate) fn is_accepted(answer: &str, size: u64) -> bool {
    answer.strip_prefix("ok ").and_then(|rest| rest.split(' ').next()?.parse().ok()) == Some(size)
}

/// Whether the sender of a first line or of an answer understands requests for particular pieces.
pub(crate) fn has_asks(line: &str) -> bool {
    line.split(' ').nth(2) == Some(ASKS)
}
