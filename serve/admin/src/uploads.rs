//! The unfinished uploads of this node.

use dockless_common::body::response::ResponseBody;
use dockless_common::call::Call;
use dockless_common::error::ApiError;
use dockless_oci::ErrorCode;
use dockless_registry::UploadStatus;
use dockless_rest::operations as op;
use dockless_rest::storage::{OpenUpload, OpenUploads};
use http::{Response, StatusCode};

use super::json;

/// `GET uploads`
pub(super) async fn list(call: &Call<'_>) -> Result<Response<ResponseBody>, ApiError> {
    json::<op::ListUploads>(&described(selected(call).await?))
}

/// `DELETE uploads`
pub(super) async fn cancel(call: &Call<'_>) -> Result<Response<ResponseBody>, ApiError> {
    if ["id", "user", "repository"].iter().all(|name| call.query.get(name).is_none()) {
        return Err(ApiError::bad(
            ErrorCode::Unsupported,
            "name the uploads by `id`, `user` or `repository`",
        ));
    }
    let uploads = selected(call).await?;
    call.registry.uploads().discard(&uploads).await?;
    json::<op::CancelUploads>(&described(uploads))
}

async fn selected(call: &Call<'_>) -> Result<Vec<UploadStatus>, ApiError> {
    let fits = |name, value: &str| call.query.get(name).is_none_or(|wanted| wanted == value);
    let mut uploads = call.registry.uploads().unfinished().await?;
    uploads.retain(|one| {
        fits("id", one.id.as_str())
            && fits("user", &one.subject)
            && fits("repository", one.repository.as_str())
    });
    if let Some(id) = call.query.get("id").filter(|_| uploads.is_empty()) {
        let message = format!("this node has no unfinished upload {id}; `dockless uploads` lists them");
        return Err(ApiError::new(StatusCode::NOT_FOUND, ErrorCode::BlobUploadUnknown, message));
    }
    Ok(uploads)
}

fn described(mut uploads: Vec<UploadStatus>) -> OpenUploads {
    uploads.sort_by_key(|upload| upload.begun_ms);
    let row = |UploadStatus { id, repository, subject, offset, begun_ms, touched_ms, .. }| OpenUpload {
        id: id.to_string(),
        repository,
        user: subject,
        bytes: offset,
        begun_ms,
        touched_ms,
    };
    OpenUploads { uploads: uploads.into_iter().map(row).collect() }
}
