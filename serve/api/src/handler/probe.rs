//! Serves the images of [`dockless_common::probe`].

use dockless_common::auth::challenge::{self, ChallengeReason, RequiredScope};
use dockless_common::connection::proxy::RequestOrigin;
use dockless_common::error::ApiError;
use dockless_common::probe::{Audience, NEEDS_LOGIN, Probe};
use dockless_common::reply;
use dockless_oci::endpoint::Endpoint;
use dockless_oci::{Digest, ErrorCode, media_type};
use dockless_registry::access::{Action, Credentials};
use http::request::Parts;
use http::{HeaderValue, Method, StatusCode, header};
use serde_json::json;

use super::{Answer, Handler};

impl Handler {
    /// Answers a request in the repository of a probe.
    pub(super) async fn answer_probe(
        &self,
        probe: Probe<'_>,
        endpoint: &Endpoint,
        parts: &Parts,
        origin: &RequestOrigin,
    ) -> Answer {
        if parts.method != Method::GET && parts.method != Method::HEAD {
            return Err(ApiError::wrong_method("GET, HEAD"));
        }
        let repository = endpoint.repository().ok_or_else(ApiError::no_such_endpoint)?;
        let anonymous = self.access.authenticate(Credentials::None).await;
        // A name without a path tries a login, whatever is public.
        let is_public = !self.access.required()
            || (repository.as_str().contains('/')
                && anonymous.is_ok_and(|caller| caller.may(repository, Action::Pull)));
        if probe.audience == Audience::Users && !is_public {
            let realm = self.realm_for(parts, origin);
            let wanted =
                [RequiredScope { repository: Some(repository.clone()), actions: vec![Action::Pull] }];
            let caller = self.caller(Some(endpoint), parts, origin, &realm, &wanted).await?;
            if caller.user().is_none() {
                let why =
                    if caller.has_token() { ChallengeReason::Insufficient } else { ChallengeReason::Missing };
                return Err(challenge::unauthorized(&realm, self.access.service(), &wanted, why));
            }
        }
        let mut response = content(probe, endpoint, origin)?;
        let headers = response.headers_mut();
        headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
        if !is_public {
            headers.insert(NEEDS_LOGIN, HeaderValue::from_static("1"));
        }
        Ok(response)
    }
}

fn content(probe: Probe<'_>, endpoint: &Endpoint, origin: &RequestOrigin) -> Answer {
    let image = probe.image(origin.host.as_deref().unwrap_or_default());
    let missing = |code| ApiError::new(StatusCode::NOT_FOUND, code, "the probe has no such content here");
    let (kind, bytes) = match endpoint {
        Endpoint::Manifest { reference, .. } => {
            if reference != "latest" && reference != Digest::sha256(&image.manifest).as_str() {
                return Err(missing(ErrorCode::ManifestUnknown));
            }
            (media_type::OCI_MANIFEST, image.manifest)
        }
        Endpoint::Blob { digest, .. } => {
            let blob = image.blobs.into_iter().find(|blob| Digest::sha256(blob).as_str() == digest);
            ("application/octet-stream", blob.ok_or_else(|| missing(ErrorCode::BlobUnknown))?)
        }
        Endpoint::Referrers { .. } => {
            let none = json!({ "schemaVersion": 2, "mediaType": media_type::OCI_INDEX, "manifests": [] });
            (media_type::OCI_INDEX, none.to_string().into())
        }
        _ => return Err(missing(ErrorCode::NameUnknown)),
    };
    let digest = Digest::sha256(&bytes);
    let mut response = reply::content(StatusCode::OK, kind, bytes);
    reply::set_digest(response.headers_mut(), &digest);
    Ok(response)
}
