//! Tells the "unknown" of a registry from the 404 of a gateway whose backend is down.

use http::StatusCode;
use reqwest::Response;
use serde_json::Value;

use super::{Request, UpstreamClient};

/// The error codes for missing content: those of the distribution specification, and that of Harbor.
const UNKNOWN: [&str; 4] = ["MANIFEST_UNKNOWN", "NAME_UNKNOWN", "BLOB_UNKNOWN", "NOT_FOUND"];

/// The maximum size of an error response. Those of registries have a few hundred bytes.
const ERROR_BYTES_MAX: usize = 16 << 10;

impl UpstreamClient {
    /// Whether a response proves that content does not exist. That to a `HEAD` never does, because it has no body.
    pub(crate) async fn says_unknown(&self, answer: Response) -> bool {
        if answer.status() != StatusCode::NOT_FOUND {
            return false;
        }
        let body = self.collect(answer, ERROR_BYTES_MAX).await.unwrap_or_default();
        let body: Value = serde_json::from_slice(&body).unwrap_or_default();
        body["errors"][0]["code"].as_str().is_some_and(|code| UNKNOWN.contains(&code))
    }

    /// Whether a 404 comes from a working registry. One made of static files sends no error codes, but answers `/v2/`.
    pub(super) async fn is_from_registry(&self, answer: Response) -> bool {
        if answer.headers().contains_key("docker-distribution-api-version") || self.says_unknown(answer).await
        {
            return true;
        }
        let status = self.exchange(&Request::ping()).await.map(|answer| answer.status());
        matches!(status, Ok(StatusCode::OK | StatusCode::UNAUTHORIZED))
    }
}
