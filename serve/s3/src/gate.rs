//! The steps before an operation: CORS, the signature, the guard against web pages, and decoding the body.

use std::sync::Arc;

use dockless_common::browser::Initiator;
use dockless_oci::RepositoryName;
use dockless_registry::{Action, Caller};
use http::header::{HOST, VARY};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, Request, Response, Uri};
use s3s::auth::SimpleAuth;
use s3s::config::{S3Config, StaticConfigProvider};
use s3s::service::{S3Service, S3ServiceBuilder};
use s3s::{Body, S3Result, s3_error};

use crate::allowed::AllowList;
use crate::attributes::unquote_etag;
use crate::caller::Keys;
use crate::error::{Rejection, of_ledger};
use crate::form::{self, Form};
use crate::host::{Hosts, Target};
use crate::input::Input;
use crate::lifecycle::BucketRules;
use crate::name::{self, BUCKET};
use crate::operations::Operations;
use crate::payload::{self, BodyFailure, XML_BYTES_MAX};
use crate::request::{Query, header, normalise};
use crate::service::RequestBody;
use crate::signature::{Signed, Verifier};
use crate::store::ObjectStore;

/// Checks requests and passes them to the operations.
pub(crate) struct Gate {
    store: Arc<ObjectStore>,
    rules: Arc<BucketRules>,
    keys: Keys,
    hosts: Hosts,
    verifier: Verifier,
    operations: S3Service,
}

/// What is known about a request even if it is refused later.
#[derive(Default)]
struct Findings {
    subject: Option<String>,
    repository: Option<RepositoryName>,
    cors: Option<HeaderMap>,
}

impl Gate {
    pub(crate) fn new(operations: Operations, keys: Keys, hosts: Hosts) -> Self {
        let mut config = S3Config::default();
        config.xml_max_body_size = XML_BYTES_MAX;
        let (store, rules) = (operations.store.clone(), operations.rules.clone());
        let mut builder = S3ServiceBuilder::new(operations);
        builder.set_config(Arc::new(StaticConfigProvider::new(Arc::new(config))));
        builder.set_host(hosts.clone());
        // Signatures are gone by then, but `s3s` checks access only if it has a provider of keys.
        builder.set_auth(SimpleAuth::new());
        builder.set_access(AllowList);
        let verifier = Verifier::new(keys.clone(), hosts.clone());
        Self { store, rules, keys, hosts, verifier, operations: builder.build() }
    }

    /// The response, and the user if the request was authenticated.
    pub(crate) async fn answer(&self, request: Request<RequestBody>) -> (Response<Body>, Option<String>) {
        let mut findings = Findings::default();
        let answered = Box::pin(self.pass(request, &mut findings)).await;
        let mut response = answered.unwrap_or_else(Rejection::into_response);
        response.headers_mut().extend(findings.cors.unwrap_or_default());
        response.headers_mut().append(VARY, HeaderValue::from_static("Origin"));
        if let Some(repository) = findings.repository {
            response.extensions_mut().insert(repository);
        }
        (response, findings.subject)
    }

    async fn pass(
        &self,
        request: Request<RequestBody>,
        findings: &mut Findings,
    ) -> Result<Response<Body>, Rejection> {
        let (mut request, body) = request.into_parts();
        // HTTP/2 has the host in the URI.
        if let Some(host) = request.uri.authority().and_then(|host| host.as_str().parse().ok()) {
            request.headers.entry(HOST).or_insert(host);
        }
        let target = self.hosts.target(&request);
        let bucket = target.bucket.as_deref();
        findings.repository = bucket.and_then(|bucket| name::repository(bucket).ok());
        if request.method == Method::OPTIONS {
            return Ok(self.rules.preflight(bucket, &request.headers).await?);
        }
        if let Some(origin) = header(&request.headers, "origin") {
            findings.cors = self.rules.cors_grant(bucket, origin, request.method.as_str(), "").await?;
        }

        let (mut query, mut input) = (Query::parse(&request.uri)?, Input::new(body));
        let (form, signed) = match form::boundary(&request).zip(bucket).filter(|_| !target.is_object) {
            Some((boundary, bucket)) => {
                let mut form = Form::read(&mut input, &boundary, bucket).await?;
                let key = form.verify(&self.keys, self.store.now_ms()).await?;
                (Some(form), Signed { key, chunks: None })
            }
            None => {
                (None, self.verifier.verify(&mut request, &mut query, &target, self.store.now_ms()).await?)
            }
        };
        let caller = self.keys.caller(signed.key.as_deref()).await?;
        findings.subject = Some(caller.subject().to_owned());
        // Without users every secret is known, so a signature proves nothing.
        if signed.key.is_none() || !self.keys.access.required() {
            self.refuse_web_pages(&request, &target, findings.cors.is_some()).await?;
        }
        if !request.method.is_safe() {
            self.refuse_ambiguous(&caller, &target)?;
        }

        let data = match &form {
            Some(form) => {
                form.rewrite(&mut request)?;
                form.file(input)
            }
            None => payload::decode(&mut request, input, signed.chunks)?,
        };
        normalise(&mut request, &query)?;
        if header(&request.headers, "x-amz-acl") == Some("public-read") && self.is_public(bucket).await {
            // It grants nothing beyond the rules of the node.
            request.headers.insert("x-amz-acl", HeaderValue::from_static("private"));
        }
        request.extensions.insert(caller);
        let failure = BodyFailure::default();
        request.extensions.insert(failure.clone());
        let mut response = self.operations.call(Request::from_parts(request, failure.watch(data))).await?;
        if let Some(error) = failure.take() {
            return Err(error.into());
        }
        if query.get("attributes").is_some() {
            unquote_etag(response.body_mut());
        }
        if response.status() == http::StatusCode::SERVICE_UNAVAILABLE {
            let seconds = HeaderValue::from_static(dockless_common::error::RETRY_AFTER_SECONDS);
            response.headers_mut().insert(http::header::RETRY_AFTER, seconds);
        }
        if let Some(form) = form.filter(|_| response.status().is_success()) {
            form.respond(&mut response)?;
        }
        Ok(response)
    }

    /// Keeps a web site from using a visitor's browser to reach the node, unless the bucket allows it.
    async fn refuse_web_pages(&self, request: &Parts, target: &Target, has_cors_grant: bool) -> S3Result<()> {
        let headers = &request.headers;
        let is_allowed = match request.extensions.get::<Initiator>() {
            None | Some(Initiator::Direct) => true,
            Some(Initiator::UnknownHost(_)) if target.is_own_host => true,
            Some(Initiator::UnknownHost(host)) => {
                return Err(s3_error!(
                    AccessDenied,
                    "{host:?} is not a name of this node: add it to `s3.domains`"
                ));
            }
            // A rule opens only its own bucket, but a copy reads any.
            Some(_) if !request.method.is_safe() => {
                has_cors_grant && !headers.contains_key("x-amz-copy-source")
            }
            // With users, only public buckets can be read. A page cannot see where its links lead.
            Some(_) if has_cors_grant || self.keys.access.required() => true,
            Some(_) if header(headers, "sec-fetch-dest") == Some("document") => true,
            // Embedded images and scripts are requested without `Origin`.
            Some(_) => {
                let page = header(headers, "referer").and_then(|page| page.parse::<Uri>().ok());
                let origin =
                    page.and_then(|page| Some(format!("{}://{}", page.scheme()?, page.authority()?)));
                let origin = origin.unwrap_or_default();
                self.rules.cors_grant(target.bucket.as_deref(), &origin, "GET", "").await?.is_some()
            }
        };
        if is_allowed {
            return Ok(());
        }
        Err(s3_error!(
            AccessDenied,
            "another web site needs a CORS rule of the bucket, or the signature of a user"
        ))
    }

    /// Refuses a write whose host and path name different buckets, rather than guessing which is meant.
    fn refuse_ambiguous(&self, caller: &Caller, target: &Target) -> S3Result<()> {
        let Some(bucket) = &target.alternative else { return Ok(()) };
        let Ok(repository) = name::repository(bucket) else { return Ok(()) };
        let may_write = caller.may(&repository, Action::Push) || caller.may(&repository, Action::Delete);
        let tag = name::tag(BUCKET, bucket, "");
        if !may_write || self.store.view()?.tag(&repository, &tag).map_err(of_ledger)?.is_none() {
            return Ok(());
        }
        Err(s3_error!(
            NotImplemented,
            "the host name may mean the bucket {bucket}: set `s3.domains` to the host name of the service"
        ))
    }

    /// Whether the rules of the node let everybody read a bucket.
    async fn is_public(&self, bucket: Option<&str>) -> bool {
        let Some(Ok(repository)) = bucket.map(name::repository) else { return false };
        self.keys.access.required()
            && self.keys.caller(None).await.is_ok_and(|anybody| anybody.may(&repository, Action::Pull))
    }
}
