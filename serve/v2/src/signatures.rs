//! The signature API of podman and skopeo: `GET` and `PUT /extensions/v2/<name>/signatures/<digest>`.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use dockless_common::auth::challenge::RequiredScope;
use dockless_common::call::Call;
use dockless_common::error::ApiError;
use dockless_common::reply;
use dockless_oci::{Digest, ErrorCode, Reference, RepositoryName};
use dockless_registry::access::Action;
use dockless_registry::{RequestContext, SIGNATURE_BYTES_MAX};
use dockless_runtime::BoxFuture;
use http::{Method, StatusCode};
use serde::Deserialize;
use serde_json::json;

use crate::{Answer, meant};

/// The signatures of one manifest.
pub struct Signatures {
    pub repository: RepositoryName,
    digest: Digest,
}

#[derive(Deserialize)]
struct Signature {
    r#type: String,
    content: String,
}

impl Signatures {
    /// Parses a decoded path.
    pub fn parse(path: &str) -> Result<Self, ApiError> {
        let parts = path.strip_prefix("/extensions/v2/").and_then(|rest| rest.rsplit_once("/signatures/"));
        let (name, digest) = parts.ok_or_else(ApiError::no_such_endpoint)?;
        let repository = RepositoryName::parse(name)
            .map_err(|error| ApiError::bad(ErrorCode::NameInvalid, error.to_string()))?;
        Ok(Self { repository, digest: crate::digest(digest)? })
    }

    /// The scope that a challenge asks for.
    pub fn wanted(&self, method: &Method) -> Vec<RequiredScope> {
        let actions =
            if method == Method::PUT { vec![Action::Pull, Action::Push] } else { vec![Action::Pull] };
        vec![RequiredScope { repository: Some(self.repository.clone()), actions }]
    }

    /// Answers one request.
    pub async fn answer(&self, call: &mut Call<'_>) -> Answer {
        match *call.method {
            Method::GET | Method::HEAD => self.list(call).await,
            Method::PUT => self.put(call).await,
            _ => Err(ApiError::wrong_method("GET, HEAD, PUT")),
        }
    }

    async fn list(&self, call: &Call<'_>) -> Answer {
        call.require(&self.repository, Action::Pull)?;
        let (gate, digest) = (call.gate(), &self.digest);
        let reference = &Reference::Digest(digest.clone());
        let read = |context: RequestContext| -> BoxFuture<'_, _> {
            Box::pin(async move { gate.gpg_signatures(&context, digest).await })
        };
        let row = |signature: &bytes::Bytes| {
            let name = format!("{digest}@{}", &Digest::sha256(signature).hex()[..32]);
            json!({"schemaVersion": 2, "name": name, "type": "atomic", "content": STANDARD.encode(signature)})
        };
        let rows: Vec<_> =
            meant::read(call, &self.repository, Some(reference), read).await?.iter().map(row).collect();
        Ok(reply::json(StatusCode::OK, json!({"signatures": rows}).to_string().into_bytes()))
    }

    async fn put(&self, call: &mut Call<'_>) -> Answer {
        call.require(&self.repository, Action::Push)?;
        crate::check_not_mirrored(call, &self.repository)?;
        let body = call.body.collect(2 * SIGNATURE_BYTES_MAX).await?;
        let signature = serde_json::from_slice(&body).ok().filter(|one: &Signature| one.r#type == "atomic");
        let content = signature.and_then(|one| STANDARD.decode(one.content).ok());
        let content = content.filter(|bytes| (1..=SIGNATURE_BYTES_MAX).contains(&bytes.len())).ok_or_else(|| {
            let message = "a signature is JSON with the `type` \"atomic\" and a `content` of up to 256 KiB in base64";
            ApiError::bad(ErrorCode::Unsupported, message)
        })?;
        let context = call.context(&self.repository);
        call.registry.pusher().add_gpg_signature(&call.caller, &context, &self.digest, content).await?;
        Ok(reply::empty(StatusCode::CREATED))
    }
}
