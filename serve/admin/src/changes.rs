//! The latest pushes and deletions.

use dockless_common::body::response::ResponseBody;
use dockless_common::call::Call;
use dockless_common::error::ApiError;
use dockless_oci::ErrorCode;
use dockless_registry::PastChange;
use dockless_rest::activity::{Change, ChangeAction, Changes};
use http::Response;

use super::{json, page};

/// `GET changes?n=&after=`, newest first.
pub(super) async fn changes(call: &Call<'_>) -> Result<Response<ResponseBody>, ApiError> {
    let (n, after) = page(&call.query)?;
    let page = call.registry.changes(&call.caller, n, before(after)?).await?;
    let next = page.next.map(|next| next.to_string());
    json(&Changes { changes: page.changes.into_iter().map(row).collect(), next })
}

/// Parses the `next` of the previous page.
pub fn before(after: Option<&str>) -> Result<Option<u64>, ApiError> {
    let bad = |_| ApiError::bad(ErrorCode::Unsupported, "`after` must be the `next` of the previous page");
    after.map(|text| text.parse().map_err(bad)).transpose()
}

fn row(PastChange { at_ms, change }: PastChange) -> Change {
    let action = if change.deleted { ChangeAction::Delete } else { ChangeAction::Push };
    Change { at_ms, action, repository: change.repository, tag: change.tag, digest: change.digest }
}
