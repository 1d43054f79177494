//! The latest pushes and deletions.

use dockless_common::body::response::ResponseBody;
use dockless_common::call::Call;
use dockless_common::error::ApiError;
use dockless_oci::ErrorCode;
use dockless_registry::PastChange;
use http::Response;
use serde_json::{Value, json};

use super::{json, page};

/// `GET changes?n=&after=`, newest first.
pub(super) async fn changes(call: &Call<'_>) -> Result<Response<ResponseBody>, ApiError> {
    let (n, after) = page(&call.query)?;
    let page = call.registry.changes(&call.caller, n, before(after)?).await?;
    let mut answer = json!({ "changes": page.changes.iter().map(row).collect::<Vec<_>>() });
    if let Some(next) = page.next {
        answer["next"] = next.to_string().into();
    }
    json(&answer)
}

/// The place in the list that the `next` of the page before names.
pub fn before(after: Option<&str>) -> Result<Option<u64>, ApiError> {
    let bad = |_| ApiError::bad(ErrorCode::Unsupported, "`after` is not the `next` of a page before");
    after.map(|text| text.parse().map_err(bad)).transpose()
}

fn row(past: &PastChange) -> Value {
    let change = &past.change;
    json!({
        "at_ms": past.at_ms,
        "action": if change.deleted { "delete" } else { "push" },
        "repository": change.repository,
        "tag": change.tag,
        "digest": change.digest,
    })
}
