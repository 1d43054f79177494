//! The requests that the HTTP server passes to the swarm, and their responses.

use bytes::Bytes;
use dockless_oci::error_code::ErrorBody;
use dockless_oci::{Digest, ErrorCode, RepositoryName};
use http::{Method, StatusCode};
use serde::{Deserialize, Serialize};

/// A request of another member, or of the owner of this node.
#[derive(Clone, Debug)]
pub struct Request {
    pub method: Method,
    /// The part of the path after the common prefix.
    pub path: String,
    /// The decoded parameters of the query.
    pub query: Vec<(String, String)>,
    /// The complete body.
    pub body: Bytes,
}

/// The response to a [`Request`].
#[derive(Clone, Debug)]
pub enum Response {
    /// A complete body. It is JSON, except in responses that carry a part of a layer.
    Json(StatusCode, Vec<u8>),
    /// Tells the server to send this blob of this repository as the body.
    Blob(RepositoryName, Digest),
}

impl Response {
    /// A response with status 200, and `value` as its JSON body.
    pub fn json(value: &impl Serialize) -> Self {
        match serde_json::to_vec(value) {
            Ok(body) => Self::Json(StatusCode::OK, body),
            Err(error) => Self::refusal(StatusCode::INTERNAL_SERVER_ERROR, &error.to_string()),
        }
    }

    /// The response to a call of which only the status matters.
    pub fn done() -> Self {
        Self::json(&true)
    }

    /// An error with a message.
    pub fn refusal(status: StatusCode, message: &str) -> Self {
        Self::Json(status, ErrorBody::one(ErrorCode::Denied, message).to_json())
    }

    /// A 404 response, used both for content that is absent and for content that is forbidden.
    pub fn unknown() -> Self {
        Self::refusal(StatusCode::NOT_FOUND, "not found")
    }
}

impl Request {
    /// A parameter of the query.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.query.iter().find(|(key, _)| key == name).map(|(_, value)| value.as_str())
    }

    /// The value of the placeholder in a path such as `blobs/{digest}`.
    pub fn path_argument(&self) -> &str {
        self.path.split_once('/').map_or("", |(_, argument)| argument)
    }

    /// The field `repository` of the body, if it is valid.
    pub fn repository_in_body(&self) -> Option<RepositoryName> {
        #[derive(Deserialize)]
        struct Body {
            repository: RepositoryName,
        }
        serde_json::from_slice::<Body>(&self.body).ok().map(|body| body.repository)
    }

    /// The parameter `repository`, if it is valid.
    pub fn repository(&self) -> Option<RepositoryName> {
        RepositoryName::parse(self.get("repository")?).ok()
    }
}
