//! Requests of guests. They reach the APIs and the console as any client does, with the credentials in the request.

use dockless_common::auth::challenge::TOKEN_PATH;
use dockless_common::connection::Guest;
use dockless_common::error::ApiError;
use dockless_common::query::Query;
use dockless_common::reply;
use dockless_common::swarm::SwarmAnswer;
use dockless_oci::Digest;
use dockless_oci::endpoint::Endpoint;
use dockless_registry::Error;
use dockless_rest::agents::{CONSENTS_PATH, PURGES_PATH};
use dockless_rest::caches::REPORT_PATH;
use dockless_rest::guests::{GREETING_PATH, PERMIT_HEADER};
use dockless_rest::running::CONTAINERS_PATH;
use dockless_v2 as v2;
use http::{HeaderName, Method, StatusCode, header};

use super::{Answer, Handler, Incoming};

/// The largest greeting: some dozen addresses.
const GREETING_BYTES_MAX: usize = 8 << 10;

impl Handler {
    pub(super) async fn answer_guest(
        &self,
        guest: &Guest,
        path: &str,
        query: Query,
        request: Incoming<'_>,
    ) -> Answer {
        let guests = self.swarm.as_ref().map(|swarm| &swarm.guests);
        let Some(guests) = guests.filter(|guests| guests.admits(guest)) else {
            // The connection is older than the last rotation.
            let replaced = Error::Unavailable("the token of this guest was replaced".to_owned());
            return Err(ApiError::from(replaced).with(header::CONNECTION, "close"));
        };
        let method = request.parts.method.clone();
        match path {
            REPORT_PATH => Box::pin(self.answer_report(request)).await,
            CONTAINERS_PATH => Box::pin(self.note_containers(request)).await,
            GREETING_PATH if method == Method::POST => {
                request.record.route = "member";
                let greeting = request.body.collect(GREETING_BYTES_MAX).await?;
                match guests.welcome(guest, &greeting) {
                    SwarmAnswer::Json(status, body) => Ok(reply::json(status, body)),
                    SwarmAnswer::Blob(..) => Err(ApiError::no_such_endpoint()),
                }
            }
            CONSENTS_PATH => Box::pin(self.list_consents(request)).await,
            PURGES_PATH => Box::pin(self.list_purged_copies(request)).await,
            TOKEN_PATH | "/token" => self.answer_token(query, request).await,
            path if path == "/v2" || path.starts_with("/v2/") => {
                let mut response = self.answer_v2(path, query, request).await?;
                // A `HEAD` does not prove the permission to pull, and passes the trust policy.
                if method == Method::GET
                    && response.status() == StatusCode::NOT_MODIFIED
                    && let Ok(Endpoint::Blob { repository, digest }) = v2::endpoint(path)
                    && self.registry.encrypted_repository(&repository).is_none()
                    && let Ok(digest) = Digest::parse(&digest)
                    && let Some(permit) = guests.permit(guest, digest)
                {
                    reply::set(response.headers_mut(), HeaderName::from_static(PERMIT_HEADER), &permit);
                }
                Ok(response)
            }
            path if path.starts_with("/extensions/") => self.answer_signatures(path, query, request).await,
            path => {
                let answered = Box::pin(self.answer_user_of_guest(path, query, request)).await;
                let mut response =
                    answered.unwrap_or_else(|error| error.naming_member(&self.registry).into_response());
                // A guest of 0.4.0 takes a 404 without this header for a member that is too old.
                reply::set(response.headers_mut(), reply::AGENT, "1");
                Ok(response)
            }
        }
    }

    async fn answer_user_of_guest(&self, path: &str, query: Query, request: Incoming<'_>) -> Answer {
        let prefix = self.path_prefix(request.parts, request.connection);
        match path {
            "/v1/search" => self.answer_search(query, request).await,
            path if path.starts_with("/api/v1/") || path.starts_with("/admin/v1/") => {
                self.answer_api(path, query, request).await
            }
            path => match dockless_console::page(path, request.parts, &prefix) {
                Some(page) => self.answer_console(page, query, request).await,
                None => Err(ApiError::no_such_endpoint()),
            },
        }
    }
}
