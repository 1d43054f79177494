//! Routes a request to the code that answers it.

use std::sync::atomic::Ordering;

use dockless_admin as admin;
use dockless_admin::health;
use dockless_admin::permission;
use dockless_admin::problems::{self, Engines};
use dockless_common::auth::challenge::{self, RequiredScope, TOKEN_PATH};
use dockless_common::auth::credentials::credentials;
use dockless_common::auth::token::{self, TokenRequest};
use dockless_common::body::request::RequestBody;
use dockless_common::call::{Call, Entrance};
use dockless_common::connection::proxy::{Doubt, RequestOrigin};
use dockless_common::connection::{Connection, Peer};
use dockless_common::error::ApiError;
use dockless_common::probe::Probe;
use dockless_common::query::{Query, percent_decode};
use dockless_common::reply;
use dockless_common::telemetry::audit::AuditLog;
use dockless_console as console;
use dockless_legacy as legacy;
use dockless_legacy::search;
use dockless_oci::ErrorCode;
use dockless_oci::endpoint::Endpoint;
use dockless_registry::access::{Action, Caller, Credentials, Refusal};
use dockless_rest::agents::{CERTIFICATES_PATH, CONSENTS_PATH, PURGES_PATH, SERVERS_PATH};
use dockless_rest::caches::REPORT_PATH;
use dockless_rest::guests::RECEIPT_HEADER;
use dockless_rest::running::CONTAINERS_PATH;
use dockless_runtime::pool::Lease;
use dockless_v2 as v2;
use http::request::Parts;
use http::{HeaderMap, HeaderName, Method, StatusCode, header};

use super::{Answer, FromOtherMachine, Handler, Incoming, consents, head, loopback, ollama};

/// The `Via` header of a node that queries the registry configured under `beside`. Two such nodes would query each
/// other without end.
const BESIDE: &str = "1.1 dockless-beside";

/// What the paths of the older object service begin with.
pub(super) const OLDER_OBJECTS: &str = "/oss/";

impl Handler {
    /// Checks a request and routes it.
    pub(super) async fn answer(&self, mut request: Incoming<'_>) -> Answer {
        let Incoming { parts, connection, origin, .. } = request;
        head::check(parts)?;
        if self.refuses_plain(connection) && !loopback::is_token_request(parts, connection, origin) {
            return Err(head::plain_refused(origin));
        }
        if self.settings.protocols.torrents
            && !matches!(connection.peer, Peer::Member(_) | Peer::Guest(_))
            && self.agent.get().is_none()
            && let Some(torrent) = legacy::torrent_request(parts.uri.path())
        {
            // Its queries are not text.
            return self.answer_torrent(torrent, request).await;
        }
        let query = Query::parse(parts.uri.query().unwrap_or_default()).map_err(head::unreadable_query)?;
        let path = percent_decode(parts.uri.path(), false).ok_or_else(ApiError::no_such_endpoint)?;
        if let Peer::Member(member) = &connection.peer {
            return self.answer_member(member, &path, query, request).await;
        }
        if let Peer::Guest(guest) = &connection.peer {
            return Box::pin(self.answer_guest(guest, &path, query, request)).await;
        }
        // Load balancers and test libraries wait for 200 at the root.
        if path == "/"
            && parts.uri.query().is_none()
            && parts.method.is_safe()
            && console::page(&path, parts, &Default::default()).is_none()
        {
            return self.answer_health(&path, &query, request).await;
        }
        if let Some(role) = self.agent_for(&path, connection) {
            return self.pass_to_agent(role, &path, query, request).await;
        }
        if connection.admin
            && let Some(role) = self.agent.get()
            && Box::pin(self.is_for_member(&path, &query, &mut request)).await?
        {
            return self.pass_to_agent(role, &path, query, request).await;
        }
        self.check_not_removed(parts, &query)?;
        match path.as_str() {
            // `/token` is the older address; existing proxies may be set up for it.
            TOKEN_PATH | "/token" => self.answer_token(query, request).await,
            path if self.settings.protocols.torrents && legacy::torrent_subject(path).is_some() => {
                self.make_torrent(path, query, request).await
            }
            path if path == "/v2" || path.starts_with("/v2/") => self.answer_v2(path, query, request).await,
            path if path.starts_with("/extensions/") => self.answer_signatures(path, query, request).await,
            "/healthz" | "/readyz" | "/metrics" => self.answer_health(&path, &query, request).await,
            SERVERS_PATH => Box::pin(self.list_servers(request)).await,
            REPORT_PATH => Box::pin(self.answer_report(request)).await,
            CONTAINERS_PATH => Box::pin(self.note_containers(request)).await,
            CERTIFICATES_PATH => self.sign_certificates(&query, request),
            CONSENTS_PATH => Box::pin(self.list_consents(request)).await,
            PURGES_PATH => Box::pin(self.list_purged_copies(request)).await,
            path if path.starts_with("/admin/v1/") || path.starts_with("/api/v1/") => {
                self.answer_api(path, query, request).await
            }
            "/v1/search" => self.answer_search(query, request).await,
            path if path.starts_with("/v1/") && self.settings.protocols.docker_v1 => {
                Ok(self.answer_v1(path, query, request).await)
            }
            // docker pings here. It accepts any response in JSON.
            path if path.starts_with("/v1/") => Err(only_v2()),
            path if self.settings.protocols.signed_files && legacy::files_resource(path).is_some() => {
                self.answer_files(path, query, request).await
            }
            path if self.settings.protocols.appc && legacy::appc_resource(path, &query).is_some() => {
                self.answer_appc(path, query, request).await
            }
            path if path.starts_with(OLDER_OBJECTS) && self.objects.get().is_some() => {
                self.answer_older_objects(path, query, request).await
            }
            path if path == "/volume" || path.starts_with("/volume/") => {
                self.answer_dockyard(path, query, request).await
            }
            path => match console::page(path, parts, &self.path_prefix(parts, connection)) {
                Some(page) => self.answer_console(page, query, request).await,
                None => Err(ApiError::no_such_endpoint()),
            },
        }
    }

    /// Answers `/api/v1`, and `/admin/v1` on the socket of the operator, who needs no rights.
    pub(super) async fn answer_api(&self, path: &str, query: Query, request: Incoming<'_>) -> Answer {
        let Incoming { parts, body, connection, origin, record } = request;
        record.route = "admin";
        record.body = Some(body.copy());
        let of_everybody = path.strip_prefix("/api/v1");
        if of_everybody.is_none() && !connection.admin {
            let message = "the admin API is answered only on the socket in the node's data directory";
            return Err(ApiError::new(StatusCode::FORBIDDEN, ErrorCode::Denied, message));
        }
        let path = of_everybody.or(path.strip_prefix("/admin/v1")).unwrap_or_default();
        let route = admin::route(&parts.method, path)?;
        let repository = permission::repository_of(&route, &query)?;
        (record.repository, record.organisation) =
            (repository.clone(), route.get("organisation").map(Into::into));
        let realm = self.realm_for(parts, origin);
        let wanted = permission::required_scopes(&route, repository.as_ref());
        let caller = if connection.admin {
            Caller::administrator()
        } else {
            self.caller(None, parts, origin, &realm, &wanted).await?
        };
        record.identify(&caller);
        let mut call = self.call(query, parts, caller, origin, body);
        (call.wanted, call.realm) = (wanted, realm);
        if !connection.admin {
            permission::authorize(&call, &route, repository.as_ref()).await?;
        }
        let _view = if connection.admin { None } else { self.await_view(&call).await };
        admin::answer(&self.node(), &mut call, &route).await
    }

    async fn answer_dockyard(&self, path: &str, query: Query, request: Incoming<'_>) -> Answer {
        let Incoming { parts, body, connection, origin, record } = request;
        let Some((_, Some(root))) = self.volumes.get() else { return Err(ApiError::no_such_endpoint()) };
        record.route = "admin";
        record.body = Some(body.copy());
        let realm = self.realm(origin);
        let caller = if connection.admin {
            Caller::administrator()
        } else {
            self.caller(None, parts, origin, &realm, &[]).await?
        };
        record.identify(&caller);
        let mut call = self.call(query, parts, caller, origin, body);
        call.realm = realm;
        admin::dockyard::answer(&self.node(), &mut call, root, &path["/volume".len()..]).await
    }

    pub(super) async fn answer_v2(&self, path: &str, query: Query, request: Incoming<'_>) -> Answer {
        let Incoming { parts, body, connection, origin, record } = request;
        if parts.headers.get(header::VIA).is_some_and(|via| via == BESIDE) {
            let message = "this is a node of Dockless: join its swarm instead";
            return Err(ApiError::new(StatusCode::LOOP_DETECTED, ErrorCode::Unsupported, message));
        }
        let is_move = has_passed(&parts.headers, dockless_registry::MOVE_IN_VIA);
        if self.is_own(&parts.headers) || (is_move && self.registry.is_moving_in()) {
            let message = "this node sent a request to itself: it must not be its own upstream";
            return Err(ApiError::new(StatusCode::LOOP_DETECTED, ErrorCode::Unsupported, message));
        }
        let endpoint = v2::endpoint(path)?;
        record.route = v2::route(&endpoint);
        if let Some(probe) = endpoint.repository().and_then(Probe::named) {
            return Box::pin(self.answer_probe(probe, &endpoint, parts, origin)).await;
        }
        record.repository = endpoint.repository().cloned();
        let realm = self.realm_for(parts, origin);
        let wanted = v2::wanted(&endpoint, &parts.method, &query);
        let is_agent = self.is_from_agent(parts, &endpoint);
        let caller = if connection.admin {
            Caller::administrator()
        } else if is_agent {
            Caller::reader()
        } else {
            self.caller(Some(&endpoint), parts, origin, &realm, &wanted).await?
        };
        record.identify(&caller);
        if is_agent {
            "(agent)".clone_into(&mut record.subject);
        }
        let namespace = query.get("ns").and_then(head::namespace);
        let mut call = self.call(query, parts, caller, origin, body);
        (call.wanted, call.realm) = (wanted, realm);
        let _memory = match &endpoint {
            Endpoint::Manifest { .. } if parts.method == Method::PUT && !connection.admin => self
                .memory
                .count_manifest(parts, &call.caller.consumer())
                .map_err(dockless_registry::Error::from)?,
            _ => None,
        };
        let answer = match &endpoint {
            Endpoint::Manifest { repository, reference }
                if self.settings.protocols.docker_v1 && legacy::is_schema1(&call) =>
            {
                legacy::answer_schema1(&self.legacy, &mut call, repository, reference).await
            }
            _ => v2::answer(&mut call, &endpoint).await,
        };
        let mut response = consents::inform_cache(&call, &endpoint, answer)?;
        if matches!(connection.peer, Peer::Guest(_))
            && response.status() == StatusCode::NOT_MODIFIED
            && let Some(receipt) = self.receipt_for(&call, &endpoint)
        {
            reply::set(response.headers_mut(), HeaderName::from_static(RECEIPT_HEADER), &receipt);
        }
        if legacy::needs_absolute_location(&call)
            && let Some(path) = response.headers().get(header::LOCATION).and_then(|path| path.to_str().ok())
            && path.starts_with('/')
        {
            let url = self.address(origin).url(path);
            reply::set(response.headers_mut(), header::LOCATION, &url);
        }
        if let Some(namespace) = namespace {
            response.headers_mut().insert(reply::OCI_NAMESPACE, namespace);
        }
        Ok(response)
    }

    pub(super) async fn answer_signatures(&self, path: &str, query: Query, request: Incoming<'_>) -> Answer {
        let Incoming { parts, body, origin, record, .. } = request;
        let signatures = v2::signatures::Signatures::parse(path)?;
        record.route = "signatures";
        record.repository = Some(signatures.repository.clone());
        let (realm, wanted) = (self.realm_for(parts, origin), signatures.wanted(&parts.method));
        let caller = self.caller(None, parts, origin, &realm, &wanted).await?;
        record.identify(&caller);
        let mut call = self.call(query, parts, caller, origin, body);
        (call.wanted, call.realm) = (wanted, realm);
        signatures.answer(&mut call).await
    }

    /// A request of an authenticated caller.
    pub(super) fn call<'a>(
        &'a self,
        query: Query,
        parts: &'a Parts,
        caller: Caller,
        origin: &'a RequestOrigin,
        body: &'a mut RequestBody,
    ) -> Call<'a> {
        Call {
            registry: &self.registry,
            entrance: Entrance::Client,
            access: &self.access,
            runtime: &self.runtime,
            method: &parts.method,
            headers: &parts.headers,
            query,
            host: origin.host.as_deref(),
            caller: caller
                .at(origin.client)
                .on_other_machine(parts.extensions.get::<FromOtherMachine>().is_some())
                .without(self.settings.barred),
            address: origin.client,
            wanted: Vec::new(),
            realm: String::new(),
            body,
        }
    }

    pub(super) async fn answer_console(
        &self,
        page: console::Page,
        query: Query,
        request: Incoming<'_>,
    ) -> Answer {
        let Incoming { parts, body, connection, origin, record } = request;
        record.route = "page";
        (record.repository, record.organisation) =
            (page.repository().cloned(), page.organisation().map(Into::into));
        // People type their password into the field for the user, too.
        record.body = (page != console::Page::Login).then(|| body.copy());
        let refused = |refusal| token::refused(refusal, "", self.access.service(), &[]);
        let (caller, error) = match console::caller(&self.access, &parts.headers, origin).await {
            Ok(caller) => (caller, None),
            Err(refusal) => {
                (self.access.authenticate(Credentials::None).await.map_err(refused)?, Some(refused(refusal)))
            }
        };
        record.identify(&caller);
        let (scheme, host) = console::address(self.public_url(connection), origin);
        let call = self.call(query, parts, caller, origin, body);
        let _view = self.await_view(&call).await;
        let (path, prefix) = (parts.uri.path(), self.path_prefix(parts, connection));
        let visit = console::Visit {
            host,
            scheme,
            path,
            prefix,
            call,
            node: self.node(),
            problems: Default::default(),
            has_volumes: false,
            sent: console::SentForm::default(),
        };
        Ok(console::answer(visit, page, error).await)
    }

    /// Lets a read wait while its caller has many others running.
    async fn await_view(&self, call: &Call<'_>) -> Option<Lease> {
        if call.method.is_safe() { Some(self.views.wait(&call.caller.consumer()).await) } else { None }
    }

    pub(super) fn path_prefix(&self, parts: &Parts, connection: &Connection) -> console::PathPrefix {
        console::PathPrefix::of(self.public_url(connection), &parts.headers)
    }

    /// The users of a guest reach the registry at the guest's address.
    fn public_url(&self, connection: &Connection) -> Option<&str> {
        self.settings.public_url.as_deref().filter(|_| !matches!(connection.peer, Peer::Guest(_)))
    }

    /// `GET /v1/search`, for docker and podman.
    pub(super) async fn answer_search(&self, query: Query, request: Incoming<'_>) -> Answer {
        let Incoming { parts, body, origin, record, .. } = request;
        record.route = "search";
        let caller = self.caller(None, parts, origin, &self.realm_for(parts, origin), &[]).await?;
        record.identify(&caller);
        let call = self.call(query, parts, caller, origin, body);
        let _view = self.await_view(&call).await;
        if search::is_better_below_v2(&call) { Err(only_v2()) } else { search::answer(&call).await }
    }

    /// Whether this node sent the request. Proxies between may have added to the header, or sent another one.
    fn is_own(&self, headers: &HeaderMap) -> bool {
        self.settings.via.as_ref().is_some_and(|own| has_passed(headers, own))
    }

    /// Authenticates the request, or returns a challenge.
    pub(super) async fn caller(
        &self,
        endpoint: Option<&Endpoint>,
        parts: &Parts,
        origin: &RequestOrigin,
        realm: &str,
        wanted: &[RequiredScope],
    ) -> Result<Caller, ApiError> {
        let service = self.access.service();
        let shown = credentials(&parts.headers).map_err(|_| {
            challenge::unauthorized(realm, service, wanted, challenge::ChallengeReason::Invalid)
        })?;
        let caller = if matches!(endpoint, Some(Endpoint::Upload { .. })) {
            self.access.authenticate_upload(shown, origin.client).await
        } else {
            self.access.authenticate_from(shown, origin.client).await
        };
        // A public pull does not depend on a login that cannot be checked, as during an outage of the LDAP directory.
        if let Err(Refusal::Unavailable(_)) = caller
            && !wanted.is_empty()
            && let Ok(nobody) = self.access.authenticate(Credentials::None).await
            && wanted.iter().all(|scope| {
                scope.actions == [Action::Pull]
                    && scope.repository.as_ref().is_some_and(|name| nobody.may(name, Action::Pull))
            })
        {
            return Ok(nobody);
        }
        caller.map_err(|refusal| token::refused(refusal, realm, service, wanted))
    }

    pub(super) async fn answer_token(&self, query: Query, request: Incoming<'_>) -> Answer {
        let Incoming { parts, body, origin, record, .. } = request;
        record.route = "token";
        let request = TokenRequest {
            access: &self.access,
            registry: &self.registry,
            method: &parts.method,
            headers: &parts.headers,
            query,
            realm: self.realm(origin),
            now_ms: self.runtime.clock.unix_ms(),
            address: origin.client,
            body,
        };
        match ollama::signed_login(parts) {
            Some(login) if parts.method == Method::GET => {
                let caller = Box::pin(self.ollama_caller(&login, parts, origin, &request.query)).await?;
                request.answer_for(&caller, record)
            }
            _ => request.answer(record).await,
        }
    }

    async fn answer_health(&self, path: &str, query: &Query, request: Incoming<'_>) -> Answer {
        let Incoming { parts, connection, origin, record, .. } = request;
        record.route = if path == "/metrics" { "metrics" } else { "health" };
        if parts.method != Method::GET && parts.method != Method::HEAD {
            return Err(ApiError::wrong_method("GET, HEAD"));
        }
        match path {
            "/healthz" => Ok(health::healthz(&self.registry)),
            "/metrics" => {
                let caller = match self.caller(None, parts, origin, "", &[]).await {
                    Ok(caller) => {
                        record.identify(&caller);
                        caller
                    }
                    // The credentials of a scraper may be meant for a proxy.
                    Err(error) => self.access.authenticate(Credentials::None).await.map_err(|_| error)?,
                };
                problems::check(&self.node(), Engines::NotAsked).await?;
                Ok(health::metrics(&self.registered, &self.access, &caller))
            }
            _ => {
                let for_pulls = path == "/" || query.get("for") == Some("pulls");
                health::readyz(&self.node(), for_pulls, connection.admin).await
            }
        }
    }

    /// Updates the list of problems, so that it has their times also while nobody asks for it.
    pub async fn check_problems(&self) {
        // Fails only while the node is stopping.
        let _stopping = problems::check(&self.node(), Engines::NotAsked).await;
        // It lists the damaged blobs, for which it may wait for the store.
        let _unreadable = self.registry.stored().scrub_status().await;
    }

    /// What the admin API can report.
    fn node(&self) -> admin::Node<'_> {
        admin::Node {
            registry: &self.registry,
            access: &self.access,
            runtime: &self.runtime,
            tls: self.tls.as_deref(),
            monitor: &self.monitor,
            facts: &self.facts,
            uptime: self.runtime.clock.monotonic().saturating_sub(self.began),
            draining: self.draining.load(Ordering::Relaxed),
            connections: self.metrics.connections.get(),
            swarm: self.swarm.as_ref(),
            agent: self.agent.get().map(|role| role as &dyn admin::AgentState),
            audit: self.telemetry.audit.as_ref().and_then(AuditLog::recent),
            settings: self.registry_settings.get(),
            volumes: self.volumes.get().map(|(service, _)| service),
        }
    }

    pub(super) fn realm(&self, origin: &RequestOrigin) -> String {
        if let Some(elsewhere) = self.access.token_realm() {
            return elsewhere.to_owned();
        }
        if let Some(doubt) = &origin.doubt
            && self.access.required()
            && self.settings.public_url.is_none()
            && !self.doubted.swap(true, Ordering::Relaxed)
        {
            let address =
                format!("{}://{}", origin.scheme.as_str(), origin.host.as_deref().unwrap_or_default());
            warn(doubt, &address);
        }
        let realm = challenge::realm(self.settings.public_url.as_deref(), origin);
        match self.settings.prefix.as_ref().filter(|_| self.settings.public_url.is_none()) {
            Some(prefix) => realm.replace(TOKEN_PATH, &format!("{prefix}{TOKEN_PATH}")),
            None => realm,
        }
    }
}

/// `404` for the registry API before `/v2`.
fn only_v2() -> ApiError {
    ApiError::new(StatusCode::NOT_FOUND, ErrorCode::Unsupported, "this registry supports only /v2")
}

/// Logs which setting would send clients to the right address for their token.
fn warn(doubt: &Doubt, used: &str) {
    match doubt {
        Doubt::Untrusted { sender, address } => tracing::warn!(
            "{sender} says that clients call this node {address}, but it is not trusted, so they are sent to {used} \
             for a token. If it is your proxy, add {sender} to `http.trusted_proxies`, or set `http.public_url`"
        ),
        Doubt::PlainHttp => tracing::warn!(
            "clients that come through a proxy are sent to {used} for a token, so their passwords cross the network unencrypted. If they speak HTTPS to the proxy, let it send `X-Forwarded-Proto`, or set `http.public_url`"
        ),
    }
}

/// Whether `Via` names this hop.
fn has_passed(headers: &HeaderMap, hop: &str) -> bool {
    let values = headers.get_all(header::VIA).iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).any(|passed| passed.trim() == hop)
}
