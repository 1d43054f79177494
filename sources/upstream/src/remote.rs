//! Any registry as the source or target of a copy.

mod delete;
mod patience;
mod trial;
mod upload;

use std::collections::BTreeSet;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use dockless_fetch::{
    BlobStream, BlobUpload, CopyEndpoint, CopyTarget, DELETED_HEADER, Deletion, DeltaAnswer, DeltaRequest,
    EXPIRED_HEADER, Manifest, PUSHED_HEADER, Permission, RemoteEndpoint, ReplicationEndpoint, STORED_HEADER,
    SourceError, TagPast, WITH_EARLIER,
};
use dockless_meta::command::TagCondition;
use dockless_oci::manifest::MANIFEST_BYTES_MAX;
use dockless_oci::{Descriptor, Digest, Reference, RepositoryName, Tag};
use dockless_runtime::{BoxFuture, Lru, Runtime, async_trait};
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header};
use reqwest::{Response, Url};
use serde::Deserialize;

use crate::blob::Download;
use crate::client::{CATALOG, Pace, Request, UpstreamClient, Write, is_web_page, policy_refusal};
use crate::error::{RequestError, UpstreamSetupError};
use crate::limits::Operation;
use crate::login::Credentials;
use crate::marks::Mark;
use crate::public::length;
use crate::settings::{Settings, UpstreamMetrics};
use crate::upstream::{
    CONTENT_DIGEST, Catalog, Tags, UpstreamRegistry, lacks_referrers_api, manifest_request,
};

/// How long it is remembered that a registry lacks an ability. It may be upgraded or reconfigured.
const LACKS_FOR: Duration = Duration::from_secs(10 * 60);

/// A registry that is reached over HTTP.
pub struct RemoteRegistry {
    client: Arc<UpstreamClient>,
    name: String,
    pace: Arc<Pace>,
    /// Set once it has refused the `HEAD` of a blob that it serves.
    refuses_blob_heads: AtomicBool,
    /// The largest body that an upload sends in one request.
    chunk_bytes_max: AtomicU64,
    /// Until when abilities are not tried.
    lacks_until: Lru<Ability, Duration>,
    patience: patience::Patience,
}

/// What only some registries can do.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Ability {
    PushTimes,
    TagDeletion,
}

#[derive(Deserialize)]
struct Referrers {
    manifests: Option<Vec<Descriptor>>,
}

impl RemoteRegistry {
    /// The registry in `settings`; a path in its address is ignored. Does not connect yet.
    ///
    /// # Errors
    /// If the settings are invalid on this machine.
    pub fn new(runtime: Runtime, settings: Settings) -> Result<Self, UpstreamSetupError> {
        let name = settings.address.host();
        let client = UpstreamClient::new(runtime, settings, UpstreamMetrics::default())?;
        Ok(Self::with_client(client, name))
    }

    /// The node with this admin socket. Only a guest needs `accounts`. `headers` are as in [`Settings::headers`].
    ///
    /// # Errors
    /// If the HTTP client cannot be created.
    pub fn at_socket(
        runtime: Runtime,
        socket: &Path,
        accounts: Vec<crate::Account>,
        headers: &'static [(&'static str, &'static str)],
    ) -> Result<Self, UpstreamSetupError> {
        Ok(Self::with_client(
            UpstreamClient::at_socket(runtime, socket, accounts, headers)?,
            "this node".to_owned(),
        ))
    }

    fn with_client(mut client: UpstreamClient, name: String) -> Self {
        let pace = Arc::new(Pace::new(client.runtime.clock.clone(), name.clone()));
        client.pace = Some(pace.clone());
        Self {
            client: Arc::new(client),
            name,
            pace,
            refuses_blob_heads: AtomicBool::new(false),
            chunk_bytes_max: AtomicU64::new(u64::MAX),
            lacks_until: Lru::default(),
            patience: patience::Patience::default(),
        }
    }

    /// Lets it wait for a `Retry-After` of up to two minutes. `on_wait` gets its name and each such pause.
    #[must_use]
    pub fn patient(self, on_wait: fn(&str, Duration)) -> Self {
        self.pace.on_wait.get_or_init(|| on_wait);
        self
    }

    /// For a caller that deletes nothing by a list: one of two servers then answers alone while the other one is off.
    #[must_use]
    pub fn without_deletions(self) -> Self {
        self.client.trusts_one_of_two.store(true, Ordering::Relaxed);
        self
    }

    /// The name of the credential helper from which the login for a repository comes, if it does.
    #[must_use]
    pub fn helper(&self, repository: &str) -> Option<String> {
        match self.client.account(repository)?.credentials {
            Credentials::Program(program) => Some(program.name().to_owned()),
            Credentials::Password { .. } | Credentials::IdentityToken(_) => None,
        }
    }

    /// The login that applies to a repository now. A credential helper is asked for it.
    ///
    /// # Errors
    /// If the helper fails.
    pub async fn credentials(&self, repository: &str) -> Result<Option<Credentials>, RequestError> {
        self.client.credentials(repository).await
    }

    fn lacks(&self, ability: Ability) -> bool {
        self.lacks_until.get(&ability).is_some_and(|until| self.client.runtime.clock.monotonic() < until)
    }

    fn note_lack(&self, ability: Ability) {
        self.lacks_until.insert(ability, self.client.runtime.clock.monotonic() + LACKS_FOR);
    }

    /// Sends a request that changes something, and returns the response whatever its status.
    async fn write(&self, write: &Write<'_>, body: Bytes) -> Result<Response, SourceError> {
        let send = || -> BoxFuture<'_, _> {
            let body = body.clone();
            Box::pin(async move { self.client.write(write, body).await.map_err(|why| self.failed(&why)) })
        };
        self.pace.send((Operation::Write, write.repository), send).await
    }

    /// The response with the content; `None` if the registry does not have it.
    async fn get(&self, request: &Request<'_>) -> Result<Option<Response>, SourceError> {
        self.content(request, self.client.exchange(request).await?).await
    }

    async fn content(
        &self,
        request: &Request<'_>,
        answer: Response,
    ) -> Result<Option<Response>, SourceError> {
        match answer.status() {
            StatusCode::NOT_FOUND => self.client.evaluate(request, answer).await,
            status if status.is_success() && !is_web_page(&answer) => Ok(Some(answer)),
            _ => Err(self.refusal(answer, &format!("read {}", request.repository)).await),
        }
    }

    fn failed(&self, why: &RequestError) -> SourceError {
        let message = format!("{} {why}", self.name);
        match why {
            RequestError::LoginRejected(_) => {
                SourceError::Denied(format!("{message}: it is wrong or has expired, so log in again"))
            }
            RequestError::UntrustedTokenServer(_)
            | RequestError::PasswordRequired
            | RequestError::CredentialHelper(_) => SourceError::Denied(message),
            _ => SourceError::Unavailable(message),
        }
    }

    /// The error for an unexpected response to the attempt to do `what`.
    async fn refusal(&self, answer: Response, what: &str) -> SourceError {
        let (status, name) = (answer.status(), &self.name);
        let path = answer.url().path().strip_prefix("/v2/").unwrap_or_default();
        let kinds = ["/manifests/", "/blobs/", "/referrers/", "/tags/"];
        let repository =
            kinds.iter().find_map(|kind| Some(path.rsplit_once(kind)?.0)).unwrap_or_default().to_owned();
        let is_page = status.is_success() && is_web_page(&answer);
        let is_blocked = policy_refusal(&answer).is_some();
        let reason = match self.client.reason(answer).await {
            _ if is_page => {
                "with a web page: a proxy may want a login, or this is not the address of a registry"
                    .to_owned()
            }
            reason if reason.is_empty() => status.to_string(),
            reason => format!("{status}: {reason}"),
        };
        match status {
            _ if is_blocked => SourceError::Blocked(format!("cannot {what}: {name} answers {reason}")),
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => {
                self.denial(what, &self.client.with_refusal(&repository, reason)).await
            }
            StatusCode::LOOP_DETECTED => SourceError::Refused(format!(
                "{name} is this registry itself, or is moving another one in: correct the address, or finish the move"
            )),
            _ => {
                let message = format!("cannot {what}: {name} answers {reason}");
                let may_pass = status.is_server_error() && status != StatusCode::INSUFFICIENT_STORAGE;
                if may_pass { SourceError::Unavailable(message) } else { SourceError::Refused(message) }
            }
        }
    }

    /// Tells a rejected login from a missing permission.
    async fn denial(&self, what: &str, reason: &str) -> SourceError {
        let name = &self.name;
        SourceError::Denied(match self.client.greet().await {
            Err(why @ RequestError::LoginRejected(_)) => return self.failed(&why),
            Ok(answer) if answer.status() == StatusCode::UNAUTHORIZED && !self.client.has_accounts() => {
                format!("cannot {what} without a login: {name} answers {reason}")
            }
            _ => format!("cannot {what}: {name} answers {reason}"),
        })
    }

    fn url(&self, repository: &RepositoryName, rest: &str) -> Url {
        let mut url = self.client.address.url.clone();
        url.set_path(&format!("/v2/{repository}/{rest}"));
        url
    }

    /// Asks for what the registry stores under a name, and returns the response whatever its status.
    async fn head_stored(
        &self,
        repository: &RepositoryName,
        tag: &Tag,
        value: &'static str,
        pushed_ms: Option<u64>,
    ) -> Result<Response, SourceError> {
        let rest = format!("manifests/{tag}");
        let mut request = manifest_request(Method::HEAD, repository.as_str(), &rest);
        request.headers.insert(STORED_HEADER, HeaderValue::from_static(value));
        request
            .headers
            .extend(pushed_ms.map(|pushed_ms| (HeaderName::from_static(PUSHED_HEADER), pushed_ms.into())));
        let answer = self.client.exchange(&request).await?;
        if answer.status().is_server_error() || answer.status() == StatusCode::TOO_MANY_REQUESTS {
            return Err(self.refusal(answer, &format!("read {repository}")).await);
        }
        Ok(answer)
    }

    async fn read_referrers(
        &self,
        first: Response,
        repository: &str,
        rest: &str,
    ) -> Result<Vec<Descriptor>, SourceError> {
        let index = UpstreamRegistry::join_referrer_pages(&self.client, first, repository, rest).await?;
        let invalid =
            |error| SourceError::Refused(format!("{} returned invalid referrers: {error}", self.name));
        Ok(serde_json::from_slice::<Referrers>(&index).map_err(invalid)?.manifests.unwrap_or_default())
    }

    /// The size of a blob by a `GET` of its first byte, which `docker pull` is allowed too.
    async fn size_by_get(&self, repository: &str, rest: &str) -> Result<Option<u64>, SourceError> {
        let headers = HeaderMap::from_iter([(header::RANGE, HeaderValue::from_static("bytes=0-0"))]);
        let request = Request { method: Method::GET, repository, rest, headers };
        let answer = self.client.exchange(&request).await?;
        // Only an empty blob lacks a first byte.
        if answer.status() == StatusCode::RANGE_NOT_SATISFIABLE {
            return Ok(Some(0));
        }
        Ok(self.content(&request, answer).await?.map(|answer| {
            let total = text(&answer, header::CONTENT_RANGE.as_str()).rsplit_once('/');
            total.and_then(|(_, total)| total.parse().ok()).or(length(&answer)).unwrap_or(0)
        }))
    }
}

/// The value of a header; empty if it is missing.
fn text<'a>(answer: &'a Response, name: &str) -> &'a str {
    answer.headers().get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

/// Whether a response refuses a request as such, so that another way to ask may work.
fn is_refused(answer: &Response) -> bool {
    answer.status().is_client_error() && !matches!(answer.status().as_u16(), 404 | 408 | 429)
}

#[async_trait]
impl CopyEndpoint for RemoteRegistry {
    fn name(&self) -> &str {
        &self.name
    }

    async fn check(&self) -> Result<(), SourceError> {
        let answer = self.client.greet().await.map_err(|why| self.failed(&why))?;
        let is_elsewhere = !answer.url().path().ends_with("/v2/") && is_web_page(&answer);
        match answer.status() {
            StatusCode::OK if is_elsewhere => Err(self.refusal(answer, "use it as a registry").await),
            StatusCode::OK | StatusCode::UNAUTHORIZED | StatusCode::TOO_MANY_REQUESTS => Ok(()),
            _ => Err(self.refusal(answer, "use it as a registry").await),
        }
    }

    fn incomplete_lists(&self) -> u64 {
        self.client.incomplete_lists.load(Ordering::Relaxed)
    }

    async fn repositories(&self) -> Result<Vec<String>, SourceError> {
        let (partial, mut names) = (self.client.with_each_partial_account(), BTreeSet::new());
        let whole = Some(&*self.client).filter(|client| partial.is_empty() || client.account("").is_some());
        // Dockless then leaves out its caches of other registries, and what is no image.
        let catalog = format!("{CATALOG}?stored=true");
        for client in partial.iter().chain(whole) {
            match UpstreamRegistry::list(client, "", &catalog, |page: Catalog| page.repositories).await {
                Ok(Some(listed)) => names.extend(listed),
                Ok(None) => {
                    return Err(SourceError::Refused(format!(
                        "{} has no catalog: name the repositories",
                        self.name
                    )));
                }
                Err(SourceError::Denied(_)) => {
                    return Err(self
                        .denial("read the catalog (naming the repositories needs none)", "401 or 403")
                        .await);
                }
                Err(error) => return self.check().await.and(Err(error)),
            }
        }
        Ok(names.into_iter().collect())
    }

    async fn tags(&self, repository: &RepositoryName) -> Result<Option<Vec<Tag>>, SourceError> {
        match UpstreamRegistry::list(&self.client, repository.as_str(), "tags/list", |page: Tags| page.tags)
            .await
        {
            Err(SourceError::Denied(_)) => {
                let reason = self.client.with_refusal(repository.as_str(), "401 or 403".to_owned());
                Err(self.denial(&format!("read {repository}"), &reason).await)
            }
            listed => Ok(listed?.map(|names| names.iter().filter_map(|tag| Tag::parse(tag).ok()).collect())),
        }
    }

    async fn resolve(
        &self,
        repository: &RepositoryName,
        reference: &Reference,
        is_stored: bool,
    ) -> Result<Option<Digest>, SourceError> {
        let rest = format!("manifests/{reference}");
        let mut request = manifest_request(Method::HEAD, repository.as_str(), &rest);
        if is_stored {
            request.headers.insert(STORED_HEADER, HeaderValue::from_static("true"));
        }
        let answer = self.client.exchange(&request).await?;
        // Harbor answers 412 for an image that it blocks, and accepts a push to its tag.
        if is_stored && is_refused(&answer) {
            let (name, status) = (&self.name, answer.status());
            return Err(SourceError::Denied(format!("cannot read {repository}: {name} answers {status}")));
        }
        if answer.status() != StatusCode::METHOD_NOT_ALLOWED {
            let Some(answer) = self.content(&request, answer).await? else { return Ok(None) };
            if let Ok(digest) = text(&answer, CONTENT_DIGEST.as_str()).parse() {
                return Ok(Some(digest));
            }
        }
        Ok(self.manifest(repository, reference).await?.map(|manifest| manifest.digest))
    }

    async fn pushed(
        &self,
        repository: &RepositoryName,
        tag: &Tag,
    ) -> Result<Option<(Digest, u64)>, SourceError> {
        if self.lacks(Ability::PushTimes) {
            return Ok(None);
        }
        let answer = self.head_stored(repository, tag, "true", None).await?;
        if answer.status().is_success() && !answer.headers().contains_key(PUSHED_HEADER) {
            self.note_lack(Ability::PushTimes);
        }
        let pushed_ms = text(&answer, PUSHED_HEADER).parse::<u64>().ok().filter(|pushed_ms| *pushed_ms > 0);
        Ok(text(&answer, CONTENT_DIGEST.as_str()).parse().ok().zip(pushed_ms))
    }

    async fn manifest(
        &self,
        repository: &RepositoryName,
        reference: &Reference,
    ) -> Result<Option<Manifest>, SourceError> {
        let rest = format!("manifests/{reference}");
        let Some(answer) = self.get(&manifest_request(Method::GET, repository.as_str(), &rest)).await? else {
            return Ok(None);
        };
        let media_type = text(&answer, header::CONTENT_TYPE.as_str()).to_owned();
        let stated = text(&answer, CONTENT_DIGEST.as_str()).parse().ok();
        let bytes = self.client.collect(answer, MANIFEST_BYTES_MAX).await.map_err(|why| self.failed(&why))?;
        let digest = match reference {
            Reference::Digest(digest) => digest.clone(),
            Reference::Tag(_) => stated.unwrap_or_else(|| Digest::sha256(&bytes)),
        };
        Ok(Some(Manifest { digest, media_type, bytes }))
    }

    async fn referrers(
        &self,
        repository: &RepositoryName,
        subject: &Digest,
    ) -> Result<Option<Vec<Descriptor>>, SourceError> {
        let (repository, rest) = (repository.as_str(), format!("referrers/{subject}"));
        let answer = self
            .client
            .exchange(&Request { method: Method::GET, repository, rest: &rest, headers: HeaderMap::new() })
            .await?;
        // Some registries deny every path that they do not know.
        let is_unknown = matches!(answer.status().as_u16(), 401 | 403 | 404);
        if is_unknown || lacks_referrers_api(&answer) {
            // Read to its end, so that the connection is used again.
            self.client.reason(answer).await;
            return Ok(None);
        }
        if !answer.status().is_success() {
            return Err(self.refusal(answer, &format!("list the referrers in {repository}")).await);
        }
        if Mark::Incomplete.is_in(answer.headers()) {
            return Err(SourceError::Unavailable(format!(
                "{} cannot list all referrers at present",
                self.name
            )));
        }
        self.read_referrers(answer, repository, &rest).await.map(Some)
    }

    async fn cached_referrers(
        &self,
        repository: &RepositoryName,
        subject: &Digest,
    ) -> Result<Option<Vec<Descriptor>>, SourceError> {
        let (repository, rest) = (repository.as_str(), format!("referrers/{subject}"));
        let headers = HeaderMap::from_iter([(
            HeaderName::from_static(STORED_HEADER),
            HeaderValue::from_static("true"),
        )]);
        let answer =
            self.client.exchange(&Request { method: Method::GET, repository, rest: &rest, headers }).await?;
        if !answer.status().is_success() || !answer.headers().contains_key(STORED_HEADER) {
            return Ok(None);
        }
        self.read_referrers(answer, repository, &rest).await.map(Some)
    }

    async fn blob_size(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> Result<Option<u64>, SourceError> {
        let (repository, rest) = (repository.as_str(), format!("blobs/{digest}"));
        if !self.refuses_blob_heads.load(Ordering::Relaxed) {
            let request =
                Request { method: Method::HEAD, repository, rest: &rest, headers: HeaderMap::new() };
            let answer = self.client.exchange(&request).await?;
            if !is_refused(&answer) {
                return Ok(self.content(&request, answer).await?.map(|answer| length(&answer).unwrap_or(0)));
            }
        }
        // Amazon's public registry answers every `HEAD` of a blob with 401.
        let size = self.size_by_get(repository, &rest).await?;
        self.refuses_blob_heads.fetch_or(size.is_some(), Ordering::Relaxed);
        Ok(size)
    }

    async fn read_blob(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
        rest: Range<u64>,
    ) -> Result<Option<BlobStream>, SourceError> {
        let (path, headers) = (format!("blobs/{digest}"), dockless_http::range_from(rest.start));
        let request = Request { method: Method::GET, repository: repository.as_str(), rest: &path, headers };
        let answer = self.client.exchange(&request).await?;
        match answer.status() {
            StatusCode::NOT_FOUND => self.client.evaluate(&request, answer).await.map(|_| None),
            status if status.is_success() => Ok(Some(Download::begin(
                self.client.clone(),
                repository.to_string(),
                digest.clone(),
                rest,
                answer,
            ))),
            _ => Err(self.refusal(answer, &format!("read {repository}")).await),
        }
    }

    async fn similar_layers(&self, repository: &RepositoryName, digest: &Digest) -> Option<Vec<Digest>> {
        crate::delta::similar_layers(&self.client, repository.as_str(), digest).await
    }

    async fn delta(&self, request: &DeltaRequest) -> Result<DeltaAnswer<BlobStream>, SourceError> {
        crate::delta::get(&self.client, request.repository.as_str(), request).await
    }
}

#[async_trait]
impl CopyTarget for RemoteRegistry {
    async fn mount_or_begin(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
        from: Option<&RepositoryName>,
    ) -> Result<Option<BlobUpload>, SourceError> {
        self.begin_upload(repository, digest, from).await
    }

    async fn upload(
        &self,
        upload: &mut BlobUpload,
        rest: Range<u64>,
        bytes: BlobStream,
    ) -> Result<(), SourceError> {
        self.finish_upload(upload, rest, bytes).await
    }

    async fn upload_offset(&self, upload: &mut BlobUpload) -> Result<Option<u64>, SourceError> {
        self.read_offset(upload).await
    }

    async fn cancel(&self, upload: &BlobUpload) {
        drop(self.on_upload(Method::DELETE, upload).await);
    }

    async fn append_delta(&self, upload: &mut BlobUpload, windows: Bytes) -> Result<(), SourceError> {
        self.send_windows(upload, windows).await
    }

    async fn put_manifest(
        &self,
        repository: &RepositoryName,
        reference: &Reference,
        manifest: &Manifest,
        only_if: Option<TagCondition>,
        pushed_ms: Option<u64>,
    ) -> Result<bool, SourceError> {
        let condition = only_if.as_ref().map(|condition| match condition {
            TagCondition::Absent => (header::IF_NONE_MATCH, "*".to_owned()),
            TagCondition::Exists => (header::IF_MATCH, "*".to_owned()),
            TagCondition::MatchOneOf(digests) => {
                let quoted: Vec<_> = digests.iter().map(|digest| format!("\"{digest}\"")).collect();
                (header::IF_MATCH, quoted.join(", "))
            }
        });
        let pushed =
            pushed_ms.map(|pushed_ms| (HeaderName::from_static(PUSHED_HEADER), pushed_ms.to_string()));
        let headers =
            [(header::CONTENT_TYPE, manifest.media_type.clone())].into_iter().chain(condition).chain(pushed);
        let headers = headers.filter_map(|(name, value)| Some((name, value.try_into().ok()?))).collect();
        let url = self.url(repository, &format!("manifests/{reference}"));
        let write = Write {
            method: Method::PUT,
            url,
            repository: repository.as_str(),
            purpose: "push",
            headers,
            silence_max: self.patience.begin(&manifest.digest),
        };
        let answer = self.write(&write, manifest.bytes.clone()).await?;
        self.patience.end(&manifest.digest);
        match answer.status() {
            status if status.is_success() && !is_web_page(&answer) => Ok(true),
            StatusCode::PRECONDITION_FAILED if only_if.is_some() => Ok(false),
            _ => Err(self.refusal(answer, &format!("push to {repository}")).await),
        }
    }
}

#[async_trait]
impl ReplicationEndpoint for RemoteRegistry {
    async fn lists_only_public(&self) -> Result<bool, SourceError> {
        let answer = self.client.greet().await.map_err(|why| self.failed(&why))?;
        let has_partial_login = !self.client.with_each_partial_account().is_empty();
        Ok(answer.status() == StatusCode::UNAUTHORIZED && !has_partial_login)
    }

    async fn past(&self, repository: &RepositoryName, tag: &Tag) -> Result<TagPast, SourceError> {
        let answer = self.head_stored(repository, tag, WITH_EARLIER, None).await?;
        Ok(TagPast {
            earlier: text(&answer, STORED_HEADER)
                .split(',')
                .filter_map(|digest| digest.parse().ok())
                .collect(),
            deletion: Deletion::from_header(text(&answer, DELETED_HEADER)),
        })
    }

    async fn would_expire(
        &self,
        repository: &RepositoryName,
        tag: &Tag,
        pushed_ms: u64,
    ) -> Result<bool, SourceError> {
        Ok(self
            .head_stored(repository, tag, "true", Some(pushed_ms))
            .await?
            .headers()
            .contains_key(EXPIRED_HEADER))
    }

    async fn delete_tag(
        &self,
        repository: &RepositoryName,
        tag: &Tag,
        digest: &Digest,
    ) -> Result<(), SourceError> {
        self.remove_tag(repository, tag, digest).await
    }
}

#[async_trait]
impl RemoteEndpoint for RemoteRegistry {
    async fn test(&self) -> Result<(), SourceError> {
        self.try_greeting().await
    }

    async fn test_permission(
        &self,
        repository: &RepositoryName,
        permission: Permission,
    ) -> Result<(), SourceError> {
        self.try_permission(repository, permission).await
    }
}
