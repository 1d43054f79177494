//! Authenticates requests of older protocols, and passes them on.

use dockless_common::auth::token;
use dockless_common::body::response::ResponseBody;
use dockless_common::call::Call;
use dockless_common::connection::proxy::RequestOrigin;
use dockless_common::error::ApiError;
use dockless_common::query::Query;
use dockless_common::telemetry::details::Details;
use dockless_console as console;
use dockless_legacy as legacy;
use http::Response;

use super::objects;
use super::route::OLDER_OBJECTS;
use super::{Answer, Handler, Incoming};

impl Handler {
    /// Answers Docker Registry V1.
    pub(super) async fn answer_v1(
        &self,
        path: &str,
        query: Query,
        request: Incoming<'_>,
    ) -> Response<ResponseBody> {
        let Incoming { parts, body, origin, record, .. } = request;
        record.route = "v1";
        let realm = self.realm(origin);
        let caller = match legacy::credentials(&parts.headers) {
            Some(credentials) => self
                .access
                .authenticate(credentials)
                .await
                .map_err(|refusal| token::refused(refusal, &realm, self.access.service(), &[])),
            None => self.caller(None, parts, origin, &realm, &[]).await,
        };
        let caller = match caller {
            Ok(caller) => caller,
            Err(error) => return legacy::v1_error(error),
        };
        record.identify(&caller);
        let mut call = self.call(query, parts, caller, origin, body);
        call.realm = realm;
        legacy::answer_v1(&self.legacy, &mut call, path.trim_start_matches("/v1/")).await
    }

    /// Answers AppC.
    pub(super) async fn answer_appc(&self, path: &str, query: Query, request: Incoming<'_>) -> Answer {
        let origin = request.origin;
        request.record.route = "appc";
        let resource = legacy::appc_resource(path, &query).ok_or_else(ApiError::no_such_endpoint)?;
        let mut call = self.legacy_call(query, request).await?;
        legacy::answer_appc(&self.legacy, &mut call, &self.address(origin), resource).await
    }

    /// Answers `/app/v1` and `/image/v1`.
    pub(super) async fn answer_files(&self, path: &str, query: Query, request: Incoming<'_>) -> Answer {
        request.record.route = "files";
        let (kind, resource) = legacy::files_resource(path).ok_or_else(ApiError::no_such_endpoint)?;
        let mut call = self.legacy_call(query, request).await?;
        Ok(legacy::answer_files(&self.legacy, &mut call, kind, resource).await)
    }

    /// Makes a torrent file.
    pub(super) async fn make_torrent(&self, path: &str, query: Query, request: Incoming<'_>) -> Answer {
        let origin = request.origin;
        request.record.route = "torrent";
        let subject = legacy::torrent_subject(path).ok_or_else(ApiError::no_such_endpoint)?;
        let call = self.legacy_call(query, request).await?;
        legacy::make_torrent(&self.legacy, &call, &self.address(origin), &subject).await
    }

    /// Answers a BitTorrent client, whose rights are in the address.
    pub(super) async fn answer_torrent(
        &self,
        torrent: legacy::TorrentRequest,
        request: Incoming<'_>,
    ) -> Answer {
        let Incoming { parts, body, origin, record, .. } = request;
        record.route = "torrent";
        let (caller, opened) = legacy::torrent_caller(&self.access, &torrent).await?;
        record.identify(&caller);
        let mut call = self.call(Query::default(), parts, caller, origin, body);
        let query = parts.uri.query().unwrap_or_default();
        legacy::answer_torrent(&self.legacy, &mut call, torrent, opened, query).await
    }

    /// Answers the older object service, whose files are objects of the bucket `oss`.
    pub(super) async fn answer_older_objects(
        &self,
        path: &str,
        query: Query,
        request: Incoming<'_>,
    ) -> Answer {
        let parts = request.parts;
        request.record.route = "objects";
        request.record.details = Some(Details::of_path_headers(&parts.headers));
        let Call { caller, body, .. } = self.legacy_call(query, request).await?;
        let api = self.objects.get().ok_or_else(ApiError::no_such_endpoint)?;
        let path = path.strip_prefix(OLDER_OBJECTS).unwrap_or_default();
        Ok(objects::answer_older(&**api, &self.registry, &caller, path, parts, body).await)
    }

    async fn legacy_call<'a>(&'a self, query: Query, request: Incoming<'a>) -> Result<Call<'a>, ApiError> {
        let Incoming { parts, body, origin, record, .. } = request;
        let realm = self.realm(origin);
        let caller = self.caller(None, parts, origin, &realm, &[]).await?;
        record.identify(&caller);
        let mut call = self.call(query, parts, caller, origin, body);
        call.realm = realm;
        Ok(call)
    }

    pub(super) fn address(&self, origin: &RequestOrigin) -> legacy::Address {
        let (scheme, host) = console::address(self.settings.public_url.as_deref(), origin);
        legacy::Address { scheme, host }
    }
}
