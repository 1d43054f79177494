//! A mirrored registry as a source.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use dockless_fetch::{
    Attempts, BlobSender, BlobStream, Checked, DeltaAnswer, DeltaRequest, Freshness, Manifest, PartRequest,
    REPLICATION_AGENT, RequestContext, Source, SourceBlob, SourceError, SourceKind, SourceStatus,
    SourceTraits, StreamedBlob, UNVERIFIED_HEADER, UpstreamName,
};
use dockless_oci::manifest::MANIFEST_BYTES_MAX;
use dockless_oci::{Digest, Reference, RepositoryName, Tag, media_type};
use dockless_runtime::{Lru, Runtime, async_trait};
use futures_util::{StreamExt as _, stream};
use http::{HeaderMap, HeaderName, HeaderValue, Method, header};
use reqwest::Response;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::address::UpstreamAddress;
use crate::blob::{self, Download};
use crate::client::{CATALOG, ClusterLogin, Request, UpstreamClient, is_web_page, policy_refusal};
use crate::contact::Outcome;
use crate::error::UpstreamSetupError;
use crate::limits::Pulls;
use crate::login::secret;
use crate::marks::Mark;
use crate::members::Members;
use crate::servers::Servers;
use crate::settings::{Settings, UpstreamMetrics};
use dockless_fetch::public_name;

/// What the copies of an agent's cluster begin with.
pub const CLUSTER: &str = "cluster";

/// How long the absence of content in the registry is cached. Short, because it may be pushed there soon.
const ABSENCE_HOLDS: Duration = Duration::from_secs(10);

/// How long the digest from the check of a client may answer that client's request, which follows at once.
const CHECKED_HOLDS: Duration = Duration::from_millis(100);

/// The maximum number of names in a list.
const LISTED_MAX: usize = 100_000;

/// The maximum number of pages of a list: [`LISTED_MAX`] names at the smallest usual page size, 50.
const PAGES_MAX: usize = 2_000;

/// The maximum size of a page of a list. Some registries return all names at once.
const PAGE_BYTES_MAX: usize = 16 << 20;

/// The accepted types of manifests. Without them, old registries convert manifests to schema 1.
pub const ACCEPTED_MANIFESTS: [&str; 4] =
    [media_type::OCI_MANIFEST, media_type::OCI_INDEX, media_type::DOCKER_MANIFEST, media_type::DOCKER_LIST];

pub(crate) const CONTENT_DIGEST: HeaderName = HeaderName::from_static("docker-content-digest");

/// A registry that this node mirrors.
pub struct UpstreamRegistry {
    pub(crate) client: Arc<UpstreamClient>,
    /// A client without credentials, if private repositories must be told from public ones.
    anonymous: Option<UpstreamClient>,
    /// As [`Settings::share_private`].
    shares_private: bool,
    traits: SourceTraits,
    fresh_for: Duration,
    /// As [`Settings::is_default`].
    is_default: bool,
    /// By repository and path, the digests that checks of clients have just seen, with their times.
    checked: Lru<(String, String), (Digest, Duration)>,
    /// Whether no client needs the registry. The node may still ask it, but a failure is no problem then.
    pub(crate) is_unneeded: AtomicBool,
}

impl UpstreamRegistry {
    /// The registry in `settings`. Does not connect yet.
    ///
    /// # Errors
    /// If the settings are invalid on this machine.
    pub fn new(
        runtime: Runtime,
        settings: Settings,
        metrics: &UpstreamMetrics,
    ) -> Result<Arc<Self>, UpstreamSetupError> {
        let traits = SourceTraits {
            label: settings.address.name().to_owned(),
            kind: SourceKind::Upstream,
            absence_holds: ABSENCE_HOLDS.min(settings.fresh_for),
            private: false,
        };
        let Settings { fresh_for, is_default, share_private, .. } = settings;
        let has_credentials = !settings.accounts.is_empty() || settings.identity.is_some();
        let anonymous = (has_credentials && !share_private).then(|| {
            let settings =
                Settings { accounts: Vec::new(), account_files: None, identity: None, ..settings.clone() };
            UpstreamClient::new(runtime.clone(), settings, metrics.of_others())
        });
        let client = Arc::new(UpstreamClient::new(runtime, settings, metrics.clone())?);
        Ok(Arc::new(Self {
            client,
            anonymous: anonymous.transpose()?,
            shares_private: share_private,
            traits,
            fresh_for,
            is_default,
            checked: Lru::default(),
            is_unneeded: AtomicBool::new(false),
        }))
    }

    /// The cluster of an agent, which logs in there with `token`. Nothing that it says about names is cached.
    ///
    /// # Errors
    /// If the settings of this machine are invalid.
    pub fn cluster(
        runtime: Runtime,
        servers: Arc<Servers>,
        token: &str,
        metrics: &UpstreamMetrics,
    ) -> Result<Arc<Self>, UpstreamSetupError> {
        let login = ClusterLogin::Agent(secret(&format!("Bearer {token}")).ok_or(UpstreamSetupError::Token)?);
        Self::of_servers(runtime, &servers.first(), servers, login, metrics)
    }

    /// As [`UpstreamRegistry::cluster`], for the members of a guest.
    ///
    /// # Errors
    /// If the settings of this machine are invalid.
    pub fn members(
        runtime: Runtime,
        members: Arc<Members>,
        metrics: &UpstreamMetrics,
    ) -> Result<Arc<Self>, UpstreamSetupError> {
        Self::of_servers(runtime, "https://member", members.servers(), ClusterLogin::Guest(members), metrics)
    }

    /// Messages call the servers by the host in `origin`.
    fn of_servers(
        runtime: Runtime,
        origin: &str,
        servers: Arc<Servers>,
        login: ClusterLogin,
        metrics: &UpstreamMetrics,
    ) -> Result<Arc<Self>, UpstreamSetupError> {
        let address = format!("{CLUSTER}={origin}").parse::<UpstreamAddress>();
        let settings = Settings::new(address?);
        let mut client = UpstreamClient::new(runtime, settings, metrics.clone())?;
        client.contact = servers.contact.clone();
        client.cluster = Some((servers, login));
        let traits = SourceTraits::new(CLUSTER, SourceKind::Upstream);
        Ok(Arc::new(Self {
            client: Arc::new(client),
            anonymous: None,
            shares_private: false,
            traits,
            fresh_for: Duration::ZERO,
            is_default: false,
            checked: Lru::default(),
            is_unneeded: AtomicBool::new(false),
        }))
    }

    /// The requests of a [`Beside`](crate::Beside).
    pub(crate) fn beside(client: UpstreamClient, traits: SourceTraits) -> Self {
        Self {
            client: Arc::new(client),
            anonymous: None,
            shares_private: false,
            traits,
            fresh_for: Duration::ZERO,
            is_default: false,
            checked: Lru::default(),
            is_unneeded: AtomicBool::new(false),
        }
    }

    /// Keeps the digest in the response to a check of a client, so that the tag is not requested a second time.
    pub(crate) fn note_checked(&self, name: &str, path: &str, answer: &Response) {
        if let Some(digest) = digest_in(answer)
            && !path.contains(':')
            && !Mark::PreviousImage.is_in(answer.headers())
        {
            self.checked
                .insert((name.to_owned(), path.to_owned()), (digest, self.client.runtime.clock.monotonic()));
        }
    }

    fn take_checked(&self, repository: &RepositoryName, tag: &Tag) -> Option<Digest> {
        let key = (self.remote_name(repository)?, format!("manifests/{tag}"));
        let (digest, at) = self.checked.get(&key)?;
        self.checked.remove(&key);
        (self.client.runtime.clock.monotonic() < at + CHECKED_HOLDS).then_some(digest)
    }

    /// The name of a repository in the registry.
    pub(crate) fn remote_name(&self, repository: &RepositoryName) -> Option<String> {
        if self.traits.kind == SourceKind::Beside {
            return Some(repository.to_string());
        }
        let inner = repository.as_str().strip_prefix(self.client.address.name())?.strip_prefix('/')?;
        Some(match self.client.address.url.path().trim_matches('/') {
            "" => inner.to_owned(),
            prefix => format!("{prefix}/{inner}"),
        })
    }

    /// Reads all pages of a list of names and removes duplicates. `None` if there is no such list. `read` extracts the
    /// names of a page. A list that cannot be read to its end is an error.
    pub(crate) async fn list<T: DeserializeOwned>(
        client: &UpstreamClient,
        repository: &str,
        list: &str,
        read: fn(T) -> Option<Vec<String>>,
    ) -> Result<Option<BTreeSet<String>>, SourceError> {
        let (mut names, mut rest) = (BTreeSet::new(), list.to_owned());
        let mut visited = BTreeSet::new();
        while names.len() <= LISTED_MAX && visited.len() < PAGES_MAX && visited.insert(rest.clone()) {
            let request = Request { method: Method::GET, repository, rest: &rest, headers: HeaderMap::new() };
            let Some(answer) = client.send(request).await? else {
                return if rest == list { Ok(None) } else { Err(client.refused("lacks a page of a list")) };
            };
            let next = next_page(answer.headers());
            let page = client.collect(answer, PAGE_BYTES_MAX).await;
            let page = page.map_err(|why| client.unavailable(&why))?;
            let page: T = serde_json::from_slice(&page)
                .map_err(|error| client.unavailable(&format!("returned an invalid list: {error}")))?;
            names.extend(read(page).unwrap_or_default());
            let Some(query) = next else { return Ok(Some(names)) };
            rest = format!("{}?{query}", list.split_once('?').map_or(list, |(path, _)| path));
        }
        Err(client.refused(&format!("returned a list that does not end after {} names", names.len())))
    }

    /// The index that lists the referrers of a digest; empty if there is none.
    pub(crate) async fn referrers_index(
        &self,
        repository: &RepositoryName,
        subject: &Digest,
    ) -> Result<Bytes, SourceError> {
        let Some(there) = self.remote_name(repository) else { return Ok(Bytes::new()) };
        let rest = format!("referrers/{subject}");
        let request =
            Request { method: Method::GET, repository: &there, rest: &rest, headers: HeaderMap::new() };
        let mut answer = match self.client.exchange(&request).await? {
            answer if lacks_referrers_api(&answer) => None,
            answer => self.client.evaluate(&request, answer).await?,
        };
        // Where the registry lacks this API, clients keep the list under a tag.
        if answer.is_none()
            && let Ok(tag) = Tag::parse(&format!("{}-{}", subject.algorithm(), subject.hex()))
        {
            answer = self.get_manifest(&RequestContext::anonymous(repository), &Reference::Tag(tag)).await?;
        }
        let Some(answer) = answer else { return Ok(Bytes::new()) };
        if next_page(answer.headers()).is_some() {
            return Self::join_referrer_pages(&self.client, answer, &there, &rest).await;
        }
        let body = self.client.collect(answer, PAGE_BYTES_MAX).await;
        body.map_err(|why| self.client.unavailable(&why))
    }

    /// One index with the referrers of `page` and of all pages after it.
    pub(crate) async fn join_referrer_pages(
        client: &UpstreamClient,
        mut page: Response,
        repository: &str,
        list: &str,
    ) -> Result<Bytes, SourceError> {
        let invalid =
            |error: serde_json::Error| client.unavailable(&format!("returned an invalid list: {error}"));
        let (mut manifests, mut bytes_left) = (Vec::new(), PAGE_BYTES_MAX);
        for _ in 0..PAGES_MAX {
            let next = next_page(page.headers());
            let body = client.collect(page, bytes_left).await.map_err(|why| client.unavailable(&why))?;
            bytes_left = bytes_left.saturating_sub(body.len());
            manifests.extend(
                serde_json::from_slice::<ReferrerPage>(&body).map_err(invalid)?.manifests.unwrap_or_default(),
            );
            let Some(query) = next else {
                let index =
                    json!({ "schemaVersion": 2, "mediaType": media_type::OCI_INDEX, "manifests": manifests });
                return Ok(index.to_string().into());
            };
            let rest = format!("{list}?{query}");
            let request = Request { method: Method::GET, repository, rest: &rest, headers: HeaderMap::new() };
            page = client.send(request).await?.ok_or_else(|| client.refused("lacks a page of a list"))?;
        }
        Err(client.refused("returned a list of referrers that does not end"))
    }

    async fn get_manifest(
        &self,
        context: &RequestContext,
        reference: &Reference,
    ) -> Result<Option<Response>, SourceError> {
        let Some(repository) = self.remote_name(&context.repository) else { return Ok(None) };
        let rest = format!("manifests/{reference}");
        let mut request = manifest_request(Method::GET, &repository, &rest);
        mark_prefetch(&mut request, context);
        self.client.send(request).await
    }
}

/// Keeps a Dockless from counting a prefetch as a pull, which would renew every tag for its retention rules.
fn mark_prefetch(request: &mut Request<'_>, context: &RequestContext) {
    if context.is_prefetch {
        request.headers.insert(header::USER_AGENT, HeaderValue::from_static(REPLICATION_AGENT));
    }
}

pub(crate) fn manifest_request<'a>(method: Method, repository: &'a str, rest: &'a str) -> Request<'a> {
    let headers = ACCEPTED_MANIFESTS.map(|accepted| (header::ACCEPT, HeaderValue::from_static(accepted)));
    Request { method, repository, rest, headers: headers.into_iter().collect() }
}

#[derive(Deserialize)]
struct Referrers {
    manifests: Vec<Referrer>,
}

/// A page of referrers, whose descriptors are passed on as they are.
#[derive(Deserialize)]
struct ReferrerPage {
    manifests: Option<Vec<Value>>,
}

#[derive(Deserialize)]
struct Referrer {
    digest: Digest,
}

#[derive(Deserialize)]
pub(crate) struct Catalog {
    pub(crate) repositories: Option<Vec<String>>,
}

#[derive(Deserialize)]
pub(crate) struct Tags {
    pub(crate) tags: Option<Vec<String>>,
}

#[async_trait]
impl dockless_fetch::Upstream for UpstreamRegistry {
    fn owns(&self, repository: &RepositoryName) -> bool {
        self.remote_name(repository).is_some()
    }

    fn named(&self, context: &RequestContext) -> Option<UpstreamName> {
        public_name::named(self.client.address.name(), context).or_else(|| {
            if self.is_default {
                let name = format!("{}/{}", self.client.address.name(), context.repository);
                return Some(UpstreamName {
                    repository: RepositoryName::parse(&name).ok()?,
                    explicit: false,
                });
            }
            // On an agent, names without a registry are those of its cluster.
            self.client.cluster.as_ref().filter(|_| context.namespace.is_none())?;
            let repository = RepositoryName::parse(&format!("{CLUSTER}/{}", context.repository)).ok()?;
            Some(UpstreamName { repository, explicit: false })
        })
    }

    fn fresh_for(&self) -> Duration {
        self.fresh_for
    }

    async fn catalog(&self) -> Result<Vec<RepositoryName>, SourceError> {
        let (partial, mut names) = (self.client.with_each_partial_account(), BTreeSet::new());
        let mut answers = Vec::new();
        for client in partial.iter().chain([&*self.client]) {
            answers.push(Self::list(client, "", CATALOG, |page: Catalog| page.repositories).await);
        }
        // A node whose logins all have a path need not be allowed to list without one.
        if !partial.is_empty() && self.client.account("").is_none() {
            answers.pop_if(|answer| matches!(answer, Err(SourceError::Denied(_))));
        }
        for answer in answers {
            match answer {
                // docker.io has no catalog, and denies it to everybody.
                Err(SourceError::Denied(_)) if public_name::is_docker(&self.traits.label) => {}
                answer => names.extend(answer?.unwrap_or_default()),
            }
        }
        let prefix = self.client.address.url.path().trim_matches('/');
        let here = |name: &String| {
            let inner =
                if prefix.is_empty() { name } else { name.strip_prefix(prefix)?.strip_prefix('/')? };
            RepositoryName::parse(&format!("{}/{inner}", self.traits.label)).ok()
        };
        Ok(names.iter().filter_map(here).collect())
    }

    async fn referrers(
        &self,
        repository: &RepositoryName,
        subject: &Digest,
    ) -> Result<Vec<Digest>, SourceError> {
        let body = self.referrers_index(repository, subject).await?;
        // Registries without this list may return anything.
        let referrers = serde_json::from_slice::<Referrers>(&body).map(|index| index.manifests);
        Ok(referrers.unwrap_or_default().into_iter().map(|referrer| referrer.digest).collect())
    }

    async fn resolve(&self, context: &RequestContext, tag: &Tag) -> Result<Option<Digest>, SourceError> {
        let repository = &context.repository;
        if let Some(digest) = self.take_checked(repository, tag) {
            return Ok(Some(digest));
        }
        let reference = Reference::Tag(tag.clone());
        let Some(there) = self.remote_name(repository) else { return Ok(None) };
        let rest = format!("manifests/{tag}");
        let mut request = manifest_request(Method::HEAD, &there, &rest);
        mark_prefetch(&mut request, context);
        // This request stands for a pull, so the trust policy must apply even if the login may push.
        request.headers.insert(UNVERIFIED_HEADER, HeaderValue::from_static("false"));
        let answer = self.client.exchange(&request).await?;
        if let Some(why) = policy_refusal(&answer) {
            self.client.contact.set(Outcome::Answered);
            return Err(SourceError::Blocked(format!("at the upstream registry, {why}")));
        }
        let Some(answer) = self.client.evaluate(&request, answer).await? else { return Ok(None) };
        // The cached tag must not move back. Without one, the pull gets this image with a warning.
        if Mark::PreviousImage.is_in(answer.headers()) {
            let why = "the member with the newest image of the tag is away";
            return Err(SourceError::Refused(why.to_owned()));
        }
        if let Some(digest) = digest_in(&answer) {
            return Ok(Some(digest));
        }
        // Some registries return the digest only with the manifest.
        let manifest = self.manifest(context, &reference).await?;
        Ok(manifest.map(|manifest| manifest.digest))
    }

    async fn confirm_deletion(&self, repository: &RepositoryName, tag: &Tag) -> Result<(), SourceError> {
        let (there, rest) = (self.remote_name(repository).unwrap_or_default(), format!("manifests/{tag}"));
        let answer = self.client.exchange(&manifest_request(Method::GET, &there, &rest)).await?;
        if self.client.says_unknown(answer).await {
            return Ok(());
        }
        Err(self.client.refused("answers 404 for a cached tag, but not with the error code of a registry"))
    }

    async fn has_blob(&self, repository: &RepositoryName, digest: &Digest) -> bool {
        let Some(there) = self.remote_name(repository) else { return false };
        let rest = format!("blobs/{digest}");
        let request =
            Request { method: Method::HEAD, repository: &there, rest: &rest, headers: HeaderMap::new() };
        self.client.exchange(&request).await.is_ok_and(|answer| is_content(&answer))
    }

    fn may_be_private(&self) -> bool {
        self.anonymous.is_some()
    }

    fn needs_client_login(&self, repository: &RepositoryName) -> bool {
        self.remote_name(repository).is_some_and(|there| self.client.has_borrowed_login(&there))
    }

    fn shares_private(&self) -> bool {
        self.shares_private
    }

    async fn is_public(
        &self,
        repository: &RepositoryName,
        manifest: Option<&Reference>,
    ) -> Result<bool, SourceError> {
        let Some(there) = self.remote_name(repository) else { return Ok(false) };
        let anonymous = self.anonymous.as_ref().unwrap_or(&self.client);
        let rest = manifest
            .map_or_else(|| "manifests/latest".to_owned(), |manifest| format!("manifests/{manifest}"));
        let mut answer = anonymous.send(manifest_request(Method::HEAD, &there, &rest)).await;
        // Some registries answer 404 for a private repository, so a missing tag proves nothing.
        if matches!(answer, Ok(None)) && !matches!(manifest, Some(Reference::Digest(_))) {
            let rest = "tags/list?n=1";
            let request =
                Request { method: Method::GET, repository: &there, rest, headers: HeaderMap::new() };
            answer = anonymous.send(request).await;
        }
        match answer {
            Err(SourceError::Denied(_)) => Ok(false),
            answer => Ok(answer?.is_some_and(|answer| is_content(&answer))),
        }
    }
}

impl UpstreamRegistry {
    /// The name of the machine that sends a response: a server of an agent's cluster, or else the registry.
    fn sender_of(&self, response: &Response) -> Arc<str> {
        match self.client.cluster {
            Some(_) => response.url().origin().ascii_serialization().into(),
            None => self.traits.label.as_str().into(),
        }
    }
}

#[async_trait]
impl Source for UpstreamRegistry {
    fn traits(&self) -> &SourceTraits {
        &self.traits
    }

    fn upstream(&self) -> Option<&dyn dockless_fetch::Upstream> {
        Some(self)
    }

    async fn manifest(
        &self,
        context: &RequestContext,
        reference: &Reference,
    ) -> Result<Option<Manifest>, SourceError> {
        let Some(answer) = self.get_manifest(context, reference).await? else {
            return Ok(None);
        };
        let media_type = answer.headers().get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok());
        let media_type = media_type.unwrap_or_default().to_owned();
        let bytes = self.client.collect(answer, MANIFEST_BYTES_MAX).await;
        let bytes = bytes.map_err(|why| self.client.unavailable(&why))?;
        let digest = match reference {
            Reference::Digest(digest) => digest.clone(),
            Reference::Tag(_) => Digest::sha256(&bytes),
        };
        Ok(Some(Manifest { digest, media_type, bytes }))
    }

    async fn blob(
        &self,
        context: &RequestContext,
        digest: &Digest,
    ) -> Result<Option<SourceBlob>, SourceError> {
        let Some(repository) = self.remote_name(&context.repository) else { return Ok(None) };
        let Some(answer) = blob::request(&self.client, &repository, digest, 0).await? else {
            return Ok(None);
        };
        if let Some(size) = answer.content_length() {
            let from = self.sender_of(&answer);
            let bytes = Download::begin(self.client.clone(), repository, digest.clone(), 0..size, answer);
            return Ok(Some(SourceBlob::Streamed(StreamedBlob::new(size, from, bytes))));
        }
        let bytes = stream::try_unfold((self.client.clone(), answer), |(client, mut answer)| async move {
            let next =
                client.next(&mut answer, client.spool_max()).await.map_err(|why| client.unavailable(&why))?;
            Ok(next.map(|bytes| (bytes, (client, answer))))
        });
        Ok(Some(SourceBlob::Foreign { size: None, bytes: bytes.boxed() }))
    }

    async fn resume_blob(
        &self,
        context: &RequestContext,
        digest: &Digest,
        rest: Range<u64>,
    ) -> Result<Option<BlobStream>, SourceError> {
        let Some(repository) = self.remote_name(&context.repository) else { return Ok(None) };
        let response = blob::request(&self.client, &repository, digest, rest.start).await?;
        Ok(response
            .map(|response| Download::begin(self.client.clone(), repository, digest.clone(), rest, response)))
    }

    async fn sender(
        &self,
        context: &RequestContext,
        digest: &Digest,
        rest: Range<u64>,
        tried: &[Arc<str>],
        _: &Attempts,
    ) -> Result<Option<BlobSender>, SourceError> {
        let has_other = match &self.client.cluster {
            Some((servers, _)) => servers.prefer_other_than(tried),
            None => tried.iter().all(|name| **name != *self.traits.label),
        };
        let Some(repository) = self.remote_name(&context.repository).filter(|_| has_other) else {
            return Ok(None);
        };
        let response = blob::request(&self.client, &repository, digest, rest.start).await?;
        Ok(response.map(|response| BlobSender {
            name: self.sender_of(&response),
            bytes: Download::begin(self.client.clone(), repository, digest.clone(), rest, response),
        }))
    }

    async fn layer_part(
        &self,
        request: &PartRequest,
        is_right: &(dyn for<'a> Fn(&'a Bytes) -> bool + Sync),
    ) -> Result<Option<Bytes>, SourceError> {
        let Some(repository) = self.remote_name(&request.repository) else { return Ok(None) };
        match crate::parts::get(&self.client, &repository, request).await? {
            Some(bytes) if !is_right(&bytes) => {
                Err(self.client.refused("sent wrong bytes for a part of a layer"))
            }
            answer => Ok(answer),
        }
    }

    async fn delta(&self, request: &DeltaRequest, _: &str) -> Result<DeltaAnswer<BlobStream>, SourceError> {
        let Some(repository) = self.remote_name(&request.repository) else {
            return Ok(DeltaAnswer::Declined);
        };
        crate::delta::get(&self.client, &repository, request).await
    }

    async fn tags(&self, context: &RequestContext) -> Result<Option<Vec<Tag>>, SourceError> {
        let Some(repository) = self.remote_name(&context.repository) else { return Ok(None) };
        let names = Self::list(&self.client, &repository, "tags/list", |page: Tags| page.tags).await?;
        Ok(names.map(|names| names.iter().filter_map(|tag| Tag::parse(tag).ok()).collect()))
    }

    async fn checked_tags(&self, context: &RequestContext) -> Result<Checked<Option<Vec<Tag>>>, SourceError> {
        let marked = || self.client.incomplete_lists.load(Ordering::Relaxed);
        let before = marked();
        let tags = self.tags(context).await?;
        Ok(Checked::new(tags, Ok(if marked() == before { Freshness::Current } else { Freshness::Stale })))
    }

    /// Its content is not listed. Copies are listed from the ledger.
    /// The status according to the latest response. Readiness checks are frequent, and the registry may count
    /// requests.
    async fn status(&self) -> SourceStatus {
        let address = &self.client.address;
        let description =
            format!("copies of {} as {}/…", address.url.as_str().trim_end_matches('/'), address.name());
        let note = self.client.limits.pulls().map(|Pulls { left, limit, within }| {
            format!("allows {left} more pulls, {limit} within {} h", within.as_secs() / 3_600)
        });
        let is_unconfirmed = self.client.contact.get() == Outcome::None;
        let note = note.or_else(|| is_unconfirmed.then(|| "not asked yet".to_owned()));
        let problem =
            if self.is_unneeded.load(Ordering::Relaxed) { None } else { self.client.last_problem() };
        SourceStatus { description, images: None, problem, note }
    }
}

fn digest_in(answer: &Response) -> Option<Digest> {
    Digest::parse(answer.headers().get(CONTENT_DIGEST)?.to_str().ok()?).ok()
}

/// Whether a response describes the requested content. The login page of a gateway also has the status 200.
fn is_content(answer: &Response) -> bool {
    answer.status().is_success() && !is_web_page(answer)
}

/// Whether a registry says in another way than 404 that it has no referrers API. Artifactory answers 406.
pub(crate) fn lacks_referrers_api(answer: &Response) -> bool {
    let status = answer.status();
    matches!(status.as_u16(), 400 | 405 | 406 | 501) || (status.is_success() && is_web_page(answer))
}

/// The query of the next page of a list. Its host is ignored, because it could be another one.
fn next_page(headers: &HeaderMap) -> Option<String> {
    let values = headers.get_all(header::LINK).iter().filter_map(|value| value.to_str().ok());
    let mut links = values.flat_map(|value| value.split('<')).filter_map(|link| link.split_once('>'));
    let (address, _) = links.find(|(_, relation)| relation.contains("next") || !relation.contains("rel"))?;
    address.split_once('?').map(|(_, query)| query.to_owned())
}
