//! Tells agents and guests who may pull what they have cached, so that they can serve it during an outage.
//!
//! A cache learns about a repository only what one of its vouchers, or a client without a login, could find out.

use std::time::Duration;

use dockless_common::auth::credentials::credentials;
use dockless_common::call::Call;
use dockless_common::connection::Peer;
use dockless_common::error::ApiError;
use dockless_common::reply;
use dockless_oci::endpoint::Endpoint;
use dockless_oci::{Digest, ErrorCode, RepositoryName};
use dockless_registry::access::{Action, Caller, Credentials, Refusal};
use dockless_registry::{Meaning, RequestContext};
use dockless_rest::agents::{
    CONSENT_MANIFESTS_MAX, CONSENT_QUERY_BYTES_MAX, CONSENT_REPOSITORIES_MAX, CONSENT_VOUCHERS_MAX,
    ConsentAnswer, ConsentQuery, LoginVerdict, MAY_NOT_PULL, MAY_PULL, MAY_READ_BACK, PERMISSION_HEADER,
    RepositoryVerdict,
};
use dockless_runtime::timeout;
use futures_util::future::join_all;
use http::{HeaderName, Method, StatusCode};

use super::{Answer, Handler, Incoming};

/// The time limit for each of the three steps: logins, names and manifests. What takes longer stays undecided.
const STEP_MAX: Duration = Duration::from_millis(1_500);

/// Adds the voucher and the permission of the client to the response for an agent or guest.
pub(super) fn inform_cache(call: &Call<'_>, endpoint: &Endpoint, answer: Answer) -> Answer {
    if !call.headers.contains_key(reply::AGENT) || !call.method.is_safe() {
        return answer;
    }
    let permission = match endpoint.repository() {
        Some(name) if call.caller.may(name, Action::Pull) && call.may_read_back(name) => MAY_READ_BACK,
        Some(name) if call.caller.may(name, Action::Pull) => MAY_PULL,
        _ => MAY_NOT_PULL,
    };
    let name = HeaderName::from_static(PERMISSION_HEADER);
    let mut response = answer.map_err(|error| error.with(name.clone(), permission))?;
    reply::set(response.headers_mut(), name, permission);
    if let Some(voucher) = call.access.issue_voucher(&call.caller) {
        reply::set(response.headers_mut(), reply::VOUCHER, &voucher);
    }
    Ok(response)
}

impl Handler {
    pub(super) async fn list_consents(&self, request: Incoming<'_>) -> Answer {
        let Incoming { parts, body, connection, record, .. } = request;
        record.route = "health";
        let swarm = self.swarm.as_ref().filter(|swarm| !swarm.api.was_removed());
        let swarm = swarm.ok_or_else(ApiError::no_such_endpoint)?;
        if parts.method != Method::POST {
            return Err(ApiError::wrong_method("POST"));
        }
        let has_logins = self.access.required();
        let is_agent = matches!(credentials(&parts.headers), Ok(Credentials::Bearer(token)) if swarm.api.is_agent(&token));
        // A guest adds this header to what it passes on for its clients.
        let is_guest =
            matches!(connection.peer, Peer::Guest(_)) && !parts.headers.contains_key("x-forwarded-proto");
        if has_logins && !is_agent && !is_guest {
            let message = "only agents and guests are told who may pull";
            return Err(ApiError::new(StatusCode::UNAUTHORIZED, ErrorCode::Unauthorized, message));
        }
        // The request changes nothing, and this keeps it out of the audit log.
        record.route = "member";
        let query = parse(&body.collect(CONSENT_QUERY_BYTES_MAX).await?)?;
        let checked = join_all(query.vouchers.iter().map(|voucher| self.check_login(voucher))).await;
        let (logins, callers): (Vec<_>, Vec<_>) = checked.into_iter().unzip();
        let nobody = self.access.authenticate(Credentials::None).await;
        let nobody = nobody.map_err(|refusal| dockless_registry::Error::Unavailable(refusal.to_string()))?;
        let mut checking = Vec::new();
        for (name, manifests) in &query.repositories {
            checking.push(self.check_repository(name, manifests, &callers, &nobody));
        }
        let answer = ConsentAnswer { has_logins, logins, repositories: join_all(checking).await };
        Ok(reply::json(StatusCode::OK, serde_json::json!(answer).to_string().into_bytes()))
    }

    async fn check_login(&self, voucher: &str) -> (LoginVerdict, Option<Caller>) {
        match timeout(&*self.runtime.clock, STEP_MAX, self.access.check_voucher(voucher)).await {
            Ok(Ok((caller, expires_ms))) => (LoginVerdict::Valid { expires_ms }, Some(caller)),
            Ok(Err(Refusal::TooMany | Refusal::Unavailable(_))) | Err(_) => (LoginVerdict::Unknown, None),
            Ok(Err(_)) => (LoginVerdict::Refused, None),
        }
    }

    async fn check_repository(
        &self,
        name: &RepositoryName,
        manifests: &[Digest],
        callers: &[Option<Caller>],
        nobody: &Caller,
    ) -> RepositoryVerdict {
        let mirrored = self.mirrored_meaning(name).await;
        let may_pull = |caller: &Caller| {
            caller.may(name, Action::Pull)
                || mirrored.iter().any(|full| caller.may(full, Action::Pull) || caller.awaits_upstream(full))
        };
        let mut verdict = RepositoryVerdict { is_public: may_pull(nobody), ..RepositoryVerdict::default() };
        let mut reader = verdict.is_public.then_some(nobody);
        for (position, caller) in callers.iter().enumerate() {
            if let Some(caller) = caller
                && may_pull(caller)
            {
                verdict.readers.push(position);
                reader.get_or_insert(caller);
            }
        }
        // A check of mirrored manifests would use up the rate limit of their registry.
        let (Some(reader), None) = (reader, &mirrored) else { return verdict };
        verdict.is_exact = true;
        let reader = reader.clone().on_other_machine(true);
        let context = RequestContext { principal: reader.principal(), ..RequestContext::anonymous(name) };
        let mut checking = Vec::new();
        for digest in manifests {
            let check = self.registry.gate(&reader).would_serve(&context, digest);
            checking.push(timeout(&*self.runtime.clock, STEP_MAX, check));
        }
        for (is_served, digest) in join_all(checking).await.into_iter().zip(manifests) {
            match is_served {
                Ok(Ok(true)) => verdict.served.push(digest.clone()),
                Ok(Ok(false)) => verdict.refused.push(digest.clone()),
                Ok(Err(_)) | Err(_) => {}
            }
        }
        verdict
    }

    /// The mirrored repository that a name may mean; `None` if it is certainly one of this registry.
    async fn mirrored_meaning(&self, name: &RepositoryName) -> Option<RepositoryName> {
        let reader = Caller::reader();
        let gate = self.registry.gate(&reader);
        let asked = RequestContext::anonymous(name);
        let full = gate.upstream_name(&asked)?.repository;
        let meant = timeout(&*self.runtime.clock, STEP_MAX, gate.resolve(&asked, None)).await;
        let is_own =
            |meant: &[Meaning]| matches!(meant, [Meaning::Readable(only)] if only.repository != full);
        if matches!(&meant, Ok(Ok(meant)) if is_own(meant)) { None } else { Some(full) }
    }
}

fn parse(body: &[u8]) -> Result<ConsentQuery, ApiError> {
    let query: ConsentQuery = serde_json::from_slice(body)
        .map_err(|error| ApiError::bad(ErrorCode::Unsupported, format!("the query is invalid: {error}")))?;
    let manifests: usize = query.repositories.iter().map(|(_, manifests)| manifests.len()).sum();
    if query.vouchers.len() > CONSENT_VOUCHERS_MAX
        || query.repositories.len() > CONSENT_REPOSITORIES_MAX
        || manifests > CONSENT_MANIFESTS_MAX
    {
        return Err(ApiError::bad(ErrorCode::Unsupported, "the query has too many entries"));
    }
    Ok(query)
}
