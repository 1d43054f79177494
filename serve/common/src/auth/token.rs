//! The token endpoint, `/v2/token` and `/token`: by Docker's specification (GET, Basic) and by OAuth2 (POST, form).

use std::net::IpAddr;

use dockless_oci::{ErrorCode, RepositoryName};
use dockless_registry::access::{Access, Action, Actions, Caller, PasswordHistory, Refusal, Resource, Scope};
use dockless_registry::{Checked, Credentials, Registry, RequestContext};
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode, header};
use serde::Serialize;

use crate::auth::challenge::{self, ChallengeReason, RequiredScope};
use crate::auth::credentials::credentials;
use crate::body::request::RequestBody;
use crate::body::response::ResponseBody;
use crate::error::ApiError;
use crate::query::Query;
use crate::reply;
use crate::telemetry::audit;
use crate::telemetry::record::RequestRecord;

/// A form holds a refresh token (up to 8 KiB), a password and scopes.
const FORM_BYTES_MAX: usize = 64 << 10;

/// The response of both variants. `token` is Docker's name for OAuth2's `access_token`; clients read either.
#[derive(Serialize)]
struct TokenAnswer {
    token: String,
    access_token: String,
    expires_in: u64,
    /// RFC 3339.
    issued_at: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    refresh_token: Option<String>,
    /// The granted scopes, as OAuth2 returns them.
    #[serde(skip_serializing_if = "Option::is_none")]
    scope: Option<String>,
}

/// A request for a token.
pub struct TokenRequest<'a> {
    /// Authentication and authorisation.
    pub access: &'a Access,
    /// Knows which names are those of decrypted repositories.
    pub registry: &'a Registry,
    /// The method of the request.
    pub method: &'a Method,
    /// The headers of the request.
    pub headers: &'a HeaderMap,
    /// The query parameters.
    pub query: Query,
    /// The URL of this endpoint, for challenges.
    pub realm: String,
    /// Milliseconds since 1970.
    pub now_ms: u64,
    /// The client's address, for throttling.
    pub address: Option<IpAddr>,
    /// The body of the request, not yet read.
    pub body: &'a mut RequestBody,
}

impl TokenRequest<'_> {
    /// Answers the request. Stores the caller's name in `record`.
    pub async fn answer(mut self, record: &mut RequestRecord) -> Result<Response<ResponseBody>, ApiError> {
        match *self.method {
            Method::GET | Method::HEAD => self.get(record).await,
            Method::POST => self.post(record).await,
            _ => Err(ApiError::wrong_method("GET, HEAD, POST")),
        }
    }

    /// Answers a `GET` whose caller was authenticated in another way.
    pub fn answer_for(
        &self,
        caller: &Caller,
        record: &mut RequestRecord,
    ) -> Result<Response<ResponseBody>, ApiError> {
        record.identify(caller);
        self.issue(caller, &self.query, false, false)
    }

    async fn get(&self, record: &mut RequestRecord) -> Result<Response<ResponseBody>, ApiError> {
        let shown = credentials(self.headers).map_err(|_| self.refused(Refusal::Invalid))?;
        // A token cannot be exchanged for another one, or it would never expire.
        if matches!(shown, Credentials::Bearer(_)) {
            return Err(self.refused(Refusal::Invalid));
        }
        let caller = self.authenticate(shown, &self.query).await.map_err(|refusal| self.refused(refusal))?;
        record.identify(&caller);
        // `docker login` always asks for a refresh token.
        let offline = self.access.replaces_passwords()
            && self.query.get("offline_token").is_some_and(|value| value == "true" || value == "1");
        self.issue(&caller, &self.query, offline, false)
    }

    /// docker sends its login for Docker Hub to a mirror too, and silently goes to the Hub if that is refused. It gets
    /// what everybody may pull instead, and must not lock a user of that name out of the LDAP directory. Nor do public
    /// pulls fail because a login cannot be checked.
    async fn authenticate(&self, shown: Credentials, asked: &Query) -> Result<Caller, Refusal> {
        let pulled = pulled_repositories(asked);
        let may_be_for_hub = self.may_be_for_hub(&pulled).await;
        if let (true, Credentials::Basic { user, password }) = (may_be_for_hub, &shown) {
            let history = self.access.password_history(user, password).await;
            // The user may mean a repository of this registry that has the name of a public one.
            let is_tried = history == PasswordHistory::Untried && self.may_have_any(&pulled).await;
            if history != PasswordHistory::Harmless
                && !is_tried
                && let Some(nobody) = self.reader_of_public(&pulled, true).await
            {
                return Ok(nobody);
            }
            if history == PasswordHistory::Refused {
                return Err(Refusal::Invalid);
            }
        }
        let refusal = match self.access.authenticate_from(shown, self.address).await {
            Ok(caller) => {
                self.confirm_public(&caller, &pulled).await;
                return Ok(caller);
            }
            Err(refusal) => refusal,
        };
        // A guest must see the failure, to serve its user from the cache.
        let is_unchecked =
            matches!(refusal, Refusal::Unavailable(_)) && !self.headers.contains_key(reply::AGENT);
        if is_unchecked || (may_be_for_hub && refusal == Refusal::Invalid) {
            return self.reader_of_public(&pulled, may_be_for_hub).await.ok_or(refusal);
        }
        Err(refusal)
    }

    /// Lets upstreams confirm that these repositories are public, where the caller's token depends on that.
    async fn confirm_public(&self, caller: &Caller, pulled: &[RepositoryName]) {
        for name in pulled {
            self.registry.gate(caller).confirm_public(&RequestContext::anonymous(name), None).await;
        }
    }

    /// Whether one of these repositories exists in the registry, or may exist.
    async fn may_have_any(&self, names: &[RepositoryName]) -> bool {
        for name in names {
            let found = self.registry.contents().repository(name).await.and_then(Checked::complete);
            if found.and_then(|(repository, _)| repository.exists()) != Ok(false) {
                return true;
            }
        }
        false
    }

    /// Whether docker only wants to pull what may be images of Docker Hub.
    async fn may_be_for_hub(&self, pulled: &[RepositoryName]) -> bool {
        let is_docker =
            self.headers.get(header::USER_AGENT).is_some_and(|name| name.as_bytes().starts_with(b"docker/"));
        if !is_docker || pulled.is_empty() {
            return false;
        }
        for name in pulled {
            let has_owner = match self.access.accounts() {
                Some(accounts) => accounts.has_owner(name).await,
                None => false,
            };
            if has_owner || self.full_name(name).is_none() {
                return false;
            }
        }
        true
    }

    /// The anonymous caller, if that may pull these repositories. Only `of_mirror` may names stand for mirrored ones.
    async fn reader_of_public(&self, pulled: &[RepositoryName], of_mirror: bool) -> Option<Caller> {
        let nobody = self.access.authenticate(Credentials::None).await.ok()?;
        self.confirm_public(&nobody, pulled).await;
        let is_public = |name: &RepositoryName| {
            let full = if of_mirror { self.full_name(name) } else { None };
            nobody.may(full.as_ref().unwrap_or(name), Action::Pull)
        };
        (!pulled.is_empty() && pulled.iter().all(is_public)).then_some(nobody)
    }

    /// The mirrored repository for which a short name such as `library/alpine` may stand.
    fn full_name(&self, name: &RepositoryName) -> Option<RepositoryName> {
        let nobody = Caller::anonymous();
        let upstream = self.registry.gate(&nobody).upstream_name(&RequestContext::anonymous(name))?;
        Some(upstream.repository).filter(|full| full != name)
    }

    async fn post(&mut self, record: &mut RequestRecord) -> Result<Response<ResponseBody>, ApiError> {
        let bytes = self.body.collect(FORM_BYTES_MAX).await?;
        let form = std::str::from_utf8(&bytes).ok().and_then(|text| Query::parse(text).ok());
        let form = form.ok_or_else(|| ApiError::bad(ErrorCode::Unsupported, "the body is not a form"))?;
        let caller = match form.get("grant_type") {
            Some("password") => {
                let user = form.get("username").unwrap_or_default().to_owned();
                let password = form.get("password").unwrap_or_default().to_owned();
                record.claimed = Some(audit::shown(&user));
                self.authenticate(Credentials::Basic { user, password }, &form).await
            }
            Some("refresh_token") => {
                let caller = self.access.redeem(form.get("refresh_token").unwrap_or_default()).await;
                if let Ok(caller) = &caller {
                    self.confirm_public(caller, &pulled_repositories(&form)).await;
                }
                caller
            }
            _ => {
                let message = "grant_type is neither password nor refresh_token";
                return Err(ApiError::bad(ErrorCode::Unsupported, message));
            }
        };
        let caller = caller.map_err(|refusal| self.refused(refusal))?;
        record.identify(&caller);
        let offline = form.get("access_type") == Some("offline") || form.get("offline_token") == Some("true");
        self.issue(&caller, &form, offline, true)
    }

    fn issue(
        &self,
        caller: &Caller,
        asked: &Query,
        offline: bool,
        oauth: bool,
    ) -> Result<Response<ResponseBody>, ApiError> {
        if asked.get("service").is_some_and(|service| !service.is_empty() && service != self.access.service())
        {
            tracing::debug!(service = asked.get("service"), "a token was requested for another service name");
        }
        let unreadable =
            |error: &dyn std::fmt::Display| ApiError::bad(ErrorCode::Unsupported, error.to_string());
        let mut scopes = Scope::parse_all(asked.all("scope")).map_err(|error| unreadable(&error))?;
        // A decrypted repository has the permissions of the encrypted one, but clients ask for the name that they pull.
        for scope in scopes.iter_mut().filter(|scope| scope.actions.contains(Action::Pull)) {
            if let Resource::Repository(name) = &scope.resource
                && let Some(encrypted) = self.registry.encrypted_repository(name)
            {
                *scope = Scope {
                    resource: Resource::Repository(encrypted),
                    actions: Actions::NONE.with(Action::Pull),
                };
            }
        }
        // A token for a short name covers the full one only if that is mirrored, and the caller may pull both.
        let full_names = scopes.iter().filter(|scope| scope.actions.contains(Action::Pull)).filter_map(
            |scope| match &scope.resource {
                Resource::Repository(name) => self.full_name(name).filter(|full| {
                    !caller.may(name, Action::Pull) || !self.registry.is_mirrored_by_any(full)
                }),
                _ => None,
            },
        );
        let mirrored: Vec<_> = full_names.map(|full| Scope::repository(full, [Action::Pull])).collect();
        for scope in mirrored {
            if !scopes.contains(&scope) {
                scopes.push(scope);
            }
        }
        let issued =
            self.access.issue(caller, &scopes, asked.get("service")).map_err(|error| unreadable(&error))?;
        let refresh_token = if offline { self.access.issue_refresh(caller) } else { None };
        let issued_at_ms = if issued.issued_at_ms == 0 { self.now_ms } else { issued.issued_at_ms };
        let scope =
            oauth.then(|| issued.scopes.iter().map(ToString::to_string).collect::<Vec<_>>().join(" "));
        let is_for_agent = self.headers.contains_key(reply::AGENT);
        let (token, key) = is_for_agent.then(|| self.access.for_agents(&issued.token)).flatten().unzip();
        let token = token.unwrap_or(issued.token);
        let answer = TokenAnswer {
            access_token: token.clone(),
            token,
            expires_in: issued.expires_in,
            issued_at: rfc3339(issued_at_ms),
            refresh_token,
            scope,
        };
        let body = serde_json::to_vec(&answer).expect("strings and integers always serialise");
        let mut response = reply::json(StatusCode::OK, body);
        response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
        if let Some(key) = key {
            reply::set(response.headers_mut(), reply::TOKEN_KEY, &key.to_string());
        }
        if is_for_agent && let Some(voucher) = self.access.issue_voucher(caller) {
            reply::set(response.headers_mut(), reply::VOUCHER, &voucher);
        }
        Ok(response)
    }

    /// `401` that asks for a password, `429` or `503`.
    fn refused(&self, refusal: Refusal) -> ApiError {
        postponed(&refusal).unwrap_or_else(|| {
            let error = ApiError::new(StatusCode::UNAUTHORIZED, ErrorCode::Unauthorized, refusal.to_string());
            error.with(header::WWW_AUTHENTICATE, format!("Basic realm=\"{}\"", self.realm))
        })
    }
}

/// The repositories of a request for a token; none unless it only asks to pull.
fn pulled_repositories(asked: &Query) -> Vec<RepositoryName> {
    let pulled = |scope: Scope| match scope.resource {
        Resource::Repository(name) if scope.actions.iter().all(|action| action == Action::Pull) => Some(name),
        _ => None,
    };
    let scopes = Scope::parse_all(asked.all("scope")).unwrap_or_default();
    scopes.into_iter().map(pulled).collect::<Option<_>>().unwrap_or_default()
}

/// The error for refused credentials, except at the token endpoint.
pub fn refused(refusal: Refusal, realm: &str, service: &str, wanted: &[RequiredScope]) -> ApiError {
    postponed(&refusal)
        .unwrap_or_else(|| challenge::unauthorized(realm, service, wanted, ChallengeReason::Invalid))
}

/// The error for credentials that were not checked, and may be right.
pub fn postponed(refusal: &Refusal) -> Option<ApiError> {
    let (status, code) = match refusal {
        Refusal::TooMany => (StatusCode::TOO_MANY_REQUESTS, ErrorCode::TooManyRequests),
        Refusal::Unavailable(_) => (StatusCode::SERVICE_UNAVAILABLE, ErrorCode::Unavailable),
        Refusal::Invalid | Refusal::Expired | Refusal::Workload(_) | Refusal::Account(_) => return None,
    };
    Some(ApiError::new(status, code, refusal.to_string()).again_later())
}

/// The time in RFC 3339, UTC; 1970 for a time outside the calendar's range.
fn rfc3339(unix_ms: u64) -> String {
    let at = i64::try_from(unix_ms).ok().and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok());
    at.unwrap_or(jiff::Timestamp::UNIX_EPOCH).to_string()
}
