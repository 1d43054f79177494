//! Takes the reports of agents and guests: about themselves, to which a site gets the tags of its subscription, and about
//! the containers of their machines.

use dockless_common::auth::credentials::credentials;
use dockless_common::connection::Peer;
use dockless_common::error::ApiError;
use dockless_common::reply;
use dockless_common::swarm::SwarmParts;
use dockless_oci::{Digest, ErrorCode, RepositoryName};
use dockless_registry::access::{Action, Caller, Credentials, Refusal};
use dockless_registry::{Error, fleet};
use dockless_rest::caches::{REPORT_BYTES_MAX, Report};
use http::{Method, StatusCode};

use super::{Answer, Handler, Incoming};

/// Who has sent a report.
struct Sender<'a> {
    swarm: &'a SwarmParts,
    is_guest: bool,
    /// Whether it is an agent, or needs no login.
    may_pull_all: bool,
    reader: Caller,
}

impl Handler {
    pub(super) async fn answer_report(&self, mut request: Incoming<'_>) -> Answer {
        let Sender { swarm, is_guest, reader, .. } = self.sender(&mut request).await?;
        let report: Report =
            serde_json::from_slice(&request.body.collect(REPORT_BYTES_MAX).await?).map_err(invalid)?;
        let inventory = swarm.api.answer_cache(report, is_guest, &reader).await?;
        let body = serde_json::to_vec(&inventory).map_err(|error| ApiError::internal(&error.to_string()))?;
        Ok(reply::json(StatusCode::OK, body))
    }

    pub(super) async fn note_containers(&self, mut request: Incoming<'_>) -> Answer {
        if self.facts.is_agent {
            return Err(ApiError::no_such_endpoint());
        }
        let Sender { swarm, may_pull_all, reader, .. } = self.sender(&mut request).await?;
        let mut report: fleet::Report =
            serde_json::from_slice(&request.body.collect(fleet::REPORT_BYTES_MAX).await?).map_err(invalid)?;
        if report.groups.len() > fleet::GROUPS_MAX {
            let message = format!("a report has at most {} groups of containers", fleet::GROUPS_MAX);
            return Err(ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, ErrorCode::SizeInvalid, message));
        }
        let receipts = std::mem::take(&mut report.receipts);
        // The time of a comparison of digests says nothing about the receipt.
        let hash = |receipt: &String| Digest::sha256(receipt.as_bytes());
        let may_pull = |name: &RepositoryName| {
            let has_receipt = |shown| swarm.guests.receipt(name).as_ref().map(hash) == Some(hash(shown));
            reader.may(name, Action::Pull) || receipts.get(name).is_some_and(has_receipt)
        };
        let noted =
            self.registry.running().note(report, if may_pull_all { None } else { Some(&may_pull) }).await;
        // A cache takes a server that answers 503 for lost, also for its pulls.
        noted.map_err(|error| Error::Denied(error.to_string()))?;
        Ok(reply::json(StatusCode::OK, b"{}".to_vec()))
    }

    async fn sender(&self, request: &mut Incoming<'_>) -> Result<Sender<'_>, ApiError> {
        let Incoming { parts, connection, record, .. } = request;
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
        let may_pull_all = is_agent || !self.access.required();
        let reader = if may_pull_all {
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
        // No user has made the request, and this keeps it out of the audit log.
        record.route = "member";
        Ok(Sender { swarm, is_guest, may_pull_all, reader })
    }
}

fn invalid(error: serde_json::Error) -> ApiError {
    ApiError::bad(ErrorCode::Unsupported, format!("the report is invalid: {error}"))
}
