//! Any registry as the source or target of a copy.

mod upload;

use std::collections::BTreeSet;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dockless_oci::manifest::MANIFEST_BYTES_MAX;
use dockless_oci::{Descriptor, Digest, Reference, RepositoryName, Tag, media_type};
use dockless_registry::{
    BlobStream, BlobUpload, CopyEndpoint, DeltaAnswer, DeltaRequest, Manifest, STORED_HEADER, SourceError,
    TagCondition, WITH_EARLIER,
};
use dockless_runtime::entropy::hex_id;
use dockless_runtime::{Lru, Runtime, async_trait};
use http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use reqwest::{Response, Url};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::blob::Download;
use crate::client::{CATALOG, Request, UpstreamClient, Write, is_web_page, may_be_incomplete};
use crate::error::{RequestError, UpstreamSetupError};
use crate::limits::Operation;
use crate::login::Credentials;
use crate::public::length;
use crate::settings::{Settings, UpstreamMetrics};
use crate::upstream::{
    CONTENT_DIGEST, Catalog, Tags, UpstreamRegistry, lacks_referrers_api, manifest_request,
};

/// The longest pause after 429 that a request waits for. After a longer one, it fails.
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// The long pauses that are remembered.
const PAUSED_MAX: usize = 10_000;

/// How often a request is sent while it gets 429.
const ATTEMPTS_MAX: usize = 4;

/// The maximum size of an error response, and the characters of it that are shown.
const ERROR_BYTES_MAX: usize = 16 << 10;
const SHOWN_MAX: usize = 300;

/// A registry that is reached over HTTP.
pub struct RemoteRegistry {
    client: Arc<UpstreamClient>,
    name: String,
    /// The ends of long pauses after 429, by kind of request and repository.
    paused_until: Lru<(Operation, String), Duration>,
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
        Ok(Self { client: Arc::new(client), name, paused_until: Lru::new(PAUSED_MAX) })
    }

    /// The node with this admin socket.
    ///
    /// # Errors
    /// If the HTTP client cannot be created.
    pub fn at_socket(runtime: Runtime, socket: &Path) -> Result<Self, UpstreamSetupError> {
        let client = UpstreamClient::at_socket(runtime, socket)?;
        Ok(Self {
            client: Arc::new(client),
            name: "this node".to_owned(),
            paused_until: Lru::new(PAUSED_MAX),
        })
    }

    /// The login that applies to a repository now. A credential helper is asked for it.
    ///
    /// # Errors
    /// If the helper fails.
    pub async fn credentials(&self, repository: &str) -> Result<Option<Credentials>, RequestError> {
        self.client.credentials(repository).await
    }

    /// Sends a request that changes nothing, and returns the response whatever its status.
    async fn read(&self, request: &Request<'_>) -> Result<Response, SourceError> {
        self.patiently((request.operation(), request.repository), || Box::pin(self.client.exchange(request)))
            .await
    }

    /// Sends a request that changes something, and returns the response whatever its status.
    async fn write(&self, write: &Write<'_>, body: Bytes) -> Result<Response, SourceError> {
        let send = || async {
            Box::pin(self.client.write(write, body.clone())).await.map_err(|why| self.failed(&why))
        };
        self.patiently((Operation::Write, write.repository), send).await
    }

    /// Waits for the short pauses that the registry asks for. A longer one holds only for the repository that got it,
    /// because some registries limit each by itself.
    async fn patiently<F: Future<Output = Result<Response, SourceError>>>(
        &self,
        (operation, repository): (Operation, &str),
        send: impl Fn() -> F,
    ) -> Result<Response, SourceError> {
        let (clock, limits) = (&self.client.runtime.clock, &self.client.limits);
        let (key, mut attempts) = ((operation, repository.to_owned()), 0);
        loop {
            if let Some(left) =
                self.paused_until.get(&key).and_then(|until| until.checked_sub(clock.monotonic()))
            {
                return Err(SourceError::Refused(format!(
                    "{} answered 429 Too Many Requests, and accepts no more such requests for {} s",
                    self.name,
                    left.as_secs()
                )));
            }
            match limits.pause(operation, clock.monotonic()) {
                Some(pause) if pause > PAUSE_MAX => limits.end_pause(operation),
                Some(pause) => clock.sleep(pause).await,
                None => {}
            }
            attempts += 1;
            match send().await {
                Ok(answer) if answer.status() == StatusCode::TOO_MANY_REQUESTS => {
                    let now = clock.monotonic();
                    match limits.pause(operation, now).filter(|pause| *pause > PAUSE_MAX) {
                        Some(pause) => self.paused_until.insert(key.clone(), now + pause),
                        None if attempts >= ATTEMPTS_MAX => return Ok(answer),
                        None => {}
                    }
                }
                // Another request has got a pause meanwhile.
                Err(SourceError::Refused(_)) if attempts < ATTEMPTS_MAX => {}
                sent => return sent,
            }
        }
    }

    /// The response with the content; `None` if the registry does not have it.
    async fn get(&self, request: &Request<'_>) -> Result<Option<Response>, SourceError> {
        let answer = self.read(request).await?;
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
        let body = self.client.collect(answer, ERROR_BYTES_MAX).await.unwrap_or_default();
        let body: Value = serde_json::from_slice(&body).unwrap_or_default();
        let reason = body["errors"][0]["message"].as_str().unwrap_or_default();
        let reason = reason.chars().filter(|one| !one.is_control()).take(SHOWN_MAX).collect::<String>();
        let reason = if reason.is_empty() { status.to_string() } else { format!("{status}: {reason}") };
        match status {
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => self.denial(what, &reason).await,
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

    async fn head_manifest(
        &self,
        repository: &RepositoryName,
        reference: &Reference,
        stored: Option<&'static str>,
    ) -> Result<Option<Response>, SourceError> {
        let rest = format!("manifests/{reference}");
        let mut request = manifest_request(Method::HEAD, repository.as_str(), &rest);
        if let Some(value) = stored {
            request.headers.insert(STORED_HEADER, HeaderValue::from_static(value));
        }
        match self.get(&request).await {
            // A target may let only pushers read, and only once they have pushed. Its answer to the push tells.
            Err(SourceError::Denied(_)) if stored.is_some() => Ok(None),
            found => found,
        }
    }

    async fn delete_manifest(
        &self,
        repository: &RepositoryName,
        reference: &str,
    ) -> Result<Response, SourceError> {
        let url = self.url(repository, &format!("manifests/{reference}"));
        let (repository, headers) = (repository.as_str(), HeaderMap::new());
        self.write(
            &Write { method: Method::DELETE, url, repository, purpose: "delete", headers },
            Bytes::new(),
        )
        .await
    }

    /// Deletes a tag where only manifests can be deleted, with all their tags: it is moved to a manifest of its own
    /// first.
    async fn delete_by_placeholder(&self, repository: &RepositoryName, tag: &Tag) -> Result<(), SourceError> {
        let id = hex_id(&*self.client.runtime.entropy, 16);
        let index = json!({
            "schemaVersion": 2, "mediaType": media_type::OCI_INDEX, "manifests": [],
            "annotations": { "dockless.deleted": id },
        });
        let bytes = Bytes::from(index.to_string());
        let digest = Digest::sha256(&bytes);
        let placeholder =
            Manifest { digest: digest.clone(), media_type: media_type::OCI_INDEX.to_owned(), bytes };
        // The first attempt finds out whether deleting is allowed, before the tag is touched.
        for is_stored in [false, true] {
            if is_stored {
                self.put_manifest(repository, &Reference::Tag(tag.clone()), &placeholder, None).await?;
            }
            let answer = self.delete_manifest(repository, digest.as_str()).await?;
            if !answer.status().is_success() && answer.status() != StatusCode::NOT_FOUND {
                return Err(self.refusal(answer, &format!("delete {repository}:{tag}")).await);
            }
        }
        Ok(())
    }
}

#[async_trait]
impl CopyEndpoint for RemoteRegistry {
    fn name(&self) -> &str {
        &self.name
    }

    async fn check(&self) -> Result<(), SourceError> {
        let answer = self.client.greet().await.map_err(|why| self.failed(&why))?;
        match answer.status() {
            StatusCode::OK | StatusCode::UNAUTHORIZED | StatusCode::TOO_MANY_REQUESTS => Ok(()),
            _ => Err(self.refusal(answer, "use it as a registry").await),
        }
    }

    fn incomplete_lists(&self) -> u64 {
        self.client.incomplete_lists.load(std::sync::atomic::Ordering::Relaxed)
    }

    async fn repositories(&self) -> Result<Vec<RepositoryName>, SourceError> {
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
        let parse = |name: &String| {
            let invalid =
                |error| SourceError::Refused(format!("the catalog of {} has {name:?}: {error}", self.name));
            RepositoryName::parse(name).map_err(invalid)
        };
        names.iter().map(parse).collect()
    }

    async fn tags(&self, repository: &RepositoryName) -> Result<Option<Vec<Tag>>, SourceError> {
        match UpstreamRegistry::list(&self.client, repository.as_str(), "tags/list", |page: Tags| page.tags)
            .await
        {
            Err(SourceError::Denied(_)) => {
                Err(self.denial(&format!("read {repository}"), "401 or 403").await)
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
        let Some(answer) = self.head_manifest(repository, reference, is_stored.then_some("true")).await?
        else {
            return Ok(None);
        };
        match answer.headers().get(CONTENT_DIGEST).and_then(|digest| digest.to_str().ok()?.parse().ok()) {
            Some(digest) => Ok(Some(digest)),
            None => Ok(self.manifest(repository, reference).await?.map(|manifest| manifest.digest)),
        }
    }

    async fn earlier(&self, repository: &RepositoryName, tag: &Tag) -> Result<Vec<Digest>, SourceError> {
        let answer = self.head_manifest(repository, &Reference::Tag(tag.clone()), Some(WITH_EARLIER)).await?;
        let listed = answer.as_ref().and_then(|answer| answer.headers().get(STORED_HEADER)?.to_str().ok());
        Ok(listed.unwrap_or_default().split(',').filter_map(|digest| digest.parse().ok()).collect())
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
        let text =
            |name| answer.headers().get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
        let (media_type, stated) = (text(header::CONTENT_TYPE).to_owned(), text(CONTENT_DIGEST).parse().ok());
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
            .read(&Request { method: Method::GET, repository, rest: &rest, headers: HeaderMap::new() })
            .await?;
        // Some registries deny every path that they do not know.
        let is_unknown = matches!(answer.status().as_u16(), 401 | 404);
        if is_unknown || lacks_referrers_api(&answer) {
            // Read to its end, so that the connection is used again.
            drop(self.client.collect(answer, ERROR_BYTES_MAX).await);
            return Ok(None);
        }
        if !answer.status().is_success() {
            return Err(self.refusal(answer, &format!("list the referrers in {repository}")).await);
        }
        if may_be_incomplete(&answer) {
            return Err(SourceError::Unavailable(format!(
                "{} cannot list all referrers at present",
                self.name
            )));
        }
        let index = UpstreamRegistry::join_referrer_pages(&self.client, answer, repository, &rest).await?;
        let invalid =
            |error| SourceError::Refused(format!("{} returned invalid referrers: {error}", self.name));
        Ok(Some(serde_json::from_slice::<Referrers>(&index).map_err(invalid)?.manifests.unwrap_or_default()))
    }

    async fn blob_size(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> Result<Option<u64>, SourceError> {
        let (repository, rest) = (repository.as_str(), format!("blobs/{digest}"));
        let request = Request { method: Method::HEAD, repository, rest: &rest, headers: HeaderMap::new() };
        let answer = self.read(&request).await?;
        match answer.status().as_u16() {
            200 if !is_web_page(&answer) => Ok(Some(length(&answer).unwrap_or(0))),
            404 => self.client.evaluate(&request, answer).await.map(|_| None),
            _ => Err(self.refusal(answer, &format!("read {repository}")).await),
        }
    }

    async fn read_blob(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
        rest: Range<u64>,
    ) -> Result<Option<BlobStream>, SourceError> {
        let (path, headers) = (format!("blobs/{digest}"), dockless_http::range_from(rest.start));
        let request = Request { method: Method::GET, repository: repository.as_str(), rest: &path, headers };
        let answer = self.read(&request).await?;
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

    async fn append_delta(&self, upload: &mut BlobUpload, windows: Bytes) -> Result<(), SourceError> {
        self.send_windows(upload, windows).await
    }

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

    async fn upload_offset(&self, upload: &mut BlobUpload) -> Option<u64> {
        self.read_offset(upload).await
    }

    async fn cancel(&self, upload: &BlobUpload) {
        drop(self.on_upload(Method::DELETE, upload).await);
    }

    async fn put_manifest(
        &self,
        repository: &RepositoryName,
        reference: &Reference,
        manifest: &Manifest,
        only_if: Option<TagCondition>,
    ) -> Result<bool, SourceError> {
        let condition = only_if.as_ref().map(|condition| match condition {
            TagCondition::Absent => (header::IF_NONE_MATCH, "*".to_owned()),
            TagCondition::Exists => (header::IF_MATCH, "*".to_owned()),
            TagCondition::MatchOneOf(digests) => {
                let quoted: Vec<_> = digests.iter().map(|digest| format!("\"{digest}\"")).collect();
                (header::IF_MATCH, quoted.join(", "))
            }
        });
        let headers = [(header::CONTENT_TYPE, manifest.media_type.clone())].into_iter().chain(condition);
        let headers = headers.filter_map(|(name, value)| Some((name, value.try_into().ok()?))).collect();
        let url = self.url(repository, &format!("manifests/{reference}"));
        let write =
            Write { method: Method::PUT, url, repository: repository.as_str(), purpose: "push", headers };
        let answer = self.write(&write, manifest.bytes.clone()).await?;
        match answer.status() {
            status if status.is_success() && !is_web_page(&answer) => Ok(true),
            StatusCode::PRECONDITION_FAILED if only_if.is_some() => Ok(false),
            _ => Err(self.refusal(answer, &format!("push to {repository}")).await),
        }
    }

    async fn delete_tag(
        &self,
        repository: &RepositoryName,
        tag: &Tag,
        _: &Digest,
    ) -> Result<(), SourceError> {
        let answer = self.delete_manifest(repository, tag.as_str()).await?;
        match answer.status().as_u16() {
            200..300 | 404 => Ok(()),
            400 | 405 => self.delete_by_placeholder(repository, tag).await,
            _ => Err(self.refusal(answer, &format!("delete {repository}:{tag}")).await),
        }
    }
}
