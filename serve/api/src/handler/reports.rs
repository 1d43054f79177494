//! Takes the reports of agents and guests, and tells those with a subscription which tags it has.

use dockless_common::auth::credentials::credentials;
use dockless_common::connection::Peer;
use dockless_common::error::ApiError;
use dockless_common::reply;
use dockless_oci::ErrorCode;
use dockless_registry::Error;
use dockless_registry::access::{Caller, Credentials, Refusal};
use dockless_rest::caches::{REPORT_BYTES_MAX, Report};
use http::{Method, StatusCode};

use super::{Answer, Handler, Incoming};

impl Handler {
    pub(super) async fn answer_report(&self, request: Incoming<'_>) -> Answer {
        let Incoming { parts, body, connection, record, .. } = request;
        record.route = "health";
        let swarm = self.swarm.as_ref().filter(|swarm| !swarm.api.was_removed());
        let swarm = swarm.ok_or_else(ApiError::no_such_endpoint)?;
        if parts.method != Method::POST {
            return Err(ApiError::wrong_method("POST"));
        }
        let refused = |why: &str| ApiError::new(StatusCode::UNAUTHORIZED, ErrorCode::Unauthorized, why);
        // A guest adds this header to what it passes on for its clients.
        let is_guest =
            matches!(connection.peer, Peer::Guest(_)) && !parts.headers.contains_key("x-forwarded-proto");
        let shown = credentials(&parts.headers).map_err(|_| refused("the credentials cannot be read"))?;
        let is_agent = matches!(&shown, Credentials::Bearer(token) if swarm.api.is_agent(token));
        let reader = if is_agent || !self.access.required() {
            Caller::reader()
        } else if is_guest {
            swarm.api.catch_up().await?;
            match self.access.authenticate(shown).await {
                Ok(caller) => caller,
                Err(refusal @ (Refusal::TooMany | Refusal::Unavailable(_))) => {
                    return Err(Error::Unavailable(refusal.to_string()).into());
                }
                Err(_) => return Err(refused("the registry does not accept the pull token of this guest")),
            }
        } else {
            return Err(refused("the registry does not accept the token of this agent"));
        };
        // The request changes nothing, and this keeps it out of the audit log.
        record.route = "member";
        let report: Report =
            serde_json::from_slice(&body.collect(REPORT_BYTES_MAX).await?).map_err(|error| {
                ApiError::bad(ErrorCode::Unsupported, format!("the report is invalid: {error}"))
            })?;
        let inventory = swarm.api.answer_cache(report, is_guest, &reader).await?;
        let body = serde_json::to_vec(&inventory).map_err(|error| ApiError::internal(&error.to_string()))?;
        Ok(reply::json(StatusCode::OK, body))
    }
}
