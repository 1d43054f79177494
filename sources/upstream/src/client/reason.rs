//! The reason that a registry or its token server gives for a refusal.

use dockless_fetch::ERROR_HEADER;
use reqwest::Response;
use serde_json::Value;

use super::UpstreamClient;

/// The maximum size of an error response, and the characters of it that are shown.
const BYTES_MAX: usize = 16 << 10;
const SHOWN_MAX: usize = 300;

/// Where the message is: in the distribution specification, at Docker Hub, in OAuth2, and at others.
const PLACES: [&str; 5] = ["/errors/0/message", "/details", "/error_description", "/message", "/error"];

impl UpstreamClient {
    /// The message of a response; empty if it has none.
    pub(crate) async fn reason(&self, answer: Response) -> String {
        // The response to a `HEAD` has no body.
        let header = answer.headers().get(ERROR_HEADER).cloned();
        let in_header = header.as_ref().and_then(|message| message.to_str().ok());
        let body = self.collect(answer, BYTES_MAX).await.unwrap_or_default();
        let body: Value = serde_json::from_slice(&body).unwrap_or_default();
        let reason = PLACES.iter().find_map(|place| body.pointer(place)?.as_str());
        let reason = reason.or(in_header).unwrap_or_default();
        reason.chars().filter(|one| !one.is_control()).take(SHOWN_MAX).collect()
    }
}
