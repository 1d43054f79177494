//! Tells agents and guests which of their copies were purged.
//!
//! An agent may read every image. A guest has no login of its own, so it shows a *receipt* for each repository, which a
//! member has sent it with a permitted pull.

use dockless_common::auth::credentials::credentials;
use dockless_common::call::Call;
use dockless_common::connection::Peer;
use dockless_common::error::ApiError;
use dockless_common::reply;
use dockless_oci::endpoint::Endpoint;
use dockless_oci::{Digest, ErrorCode};
use dockless_registry::access::{Action, Credentials, Namespace};
use dockless_registry::{CachedContent, PurgeQuery};
use dockless_rest::agents::PURGE_QUERY_BYTES_MAX;
use http::{Method, StatusCode};

use super::{Answer, Handler, Incoming};

impl Handler {
    /// The receipt for a guest's read, if its user may pull from the repository.
    pub(super) fn receipt_for(&self, call: &Call<'_>, endpoint: &Endpoint) -> Option<String> {
        let repository = endpoint.repository()?;
        if !call.caller.may(repository, Action::Pull) {
            return None;
        }
        self.swarm.as_ref()?.guests.receipt(repository)
    }

    pub(super) async fn list_purged_copies(&self, request: Incoming<'_>) -> Answer {
        let Incoming { parts, body, connection, record, .. } = request;
        record.route = "health";
        // A server that was removed from its cluster no longer knows what that has.
        let swarm = self.swarm.as_ref().filter(|swarm| !swarm.api.was_removed());
        let swarm = swarm.ok_or_else(ApiError::no_such_endpoint)?;
        if parts.method != Method::POST {
            return Err(ApiError::wrong_method("POST"));
        }
        let is_open = !self.access.required();
        let is_agent = matches!(credentials(&parts.headers), Ok(Credentials::Bearer(token)) if swarm.api.is_agent(&token));
        // A guest adds this header to what it passes on for its clients.
        let is_guest =
            matches!(connection.peer, Peer::Guest(_)) && !parts.headers.contains_key("x-forwarded-proto");
        if !is_open && !is_agent && !is_guest {
            let message = "only agents and guests are told what was purged";
            return Err(ApiError::new(StatusCode::UNAUTHORIZED, ErrorCode::Unauthorized, message));
        }
        // The request changes nothing, and this keeps it out of the audit log.
        record.route = "member";
        let query = body.collect(PURGE_QUERY_BYTES_MAX).await?;
        let PurgeQuery { cached, mut report } = serde_json::from_slice(&query).map_err(|error| {
            ApiError::bad(ErrorCode::Unsupported, format!("the query is invalid: {error}"))
        })?;
        let address = match connection.peer {
            Peer::Guest(guest) => guest.address,
            Peer::Tcp(address) => Some(address.ip()),
            Peer::Unix | Peer::Member(_) => None,
        };
        let kind = if is_guest { "guest" } else { "agent" };
        let place = address.map(|address| format!(" at {}", address.to_canonical())).unwrap_or_default();
        report.name = format!("the {kind} {}{place}", report.name);
        if is_guest {
            // Build machines are clones of one disk, and so report the same id.
            let machine = format!("{} {}", report.id.unwrap_or_default(), report.name);
            report.id = Some(Digest::sha256(machine.as_bytes()).hex().to_owned());
        }
        self.registry.bin().note_cache(report);
        // The time of a comparison of digests says nothing about the receipt.
        let hash = |receipt: &str| Digest::sha256(receipt.as_bytes());
        let may_read = |content: &CachedContent| match (&content.repository, &content.receipt) {
            (None, _) => false,
            (Some(name), None) => is_open || (is_agent && !Namespace::holds_data(name.as_str())),
            (Some(name), Some(shown)) => {
                is_open || swarm.guests.receipt(name).is_some_and(|receipt| hash(&receipt) == hash(shown))
            }
        };
        let notice = self.registry.bin().purge_notice(&cached, &may_read).await?;
        Ok(reply::json(StatusCode::OK, serde_json::json!(notice).to_string().into_bytes()))
    }
}
