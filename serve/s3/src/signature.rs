//! Signatures. `s3s` verifies those of requests; this module adds what it leaves out: unsigned headers, the age of a
//! signature of version 2, and chunks and forms that are verified while they stream.

use aws_lc_rs::hmac;
use base64::Engine as _;
use dockless_oci::{Digest, hex};
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::request::Parts;
use http::{Extensions, HeaderMap, HeaderValue, Method, Request, Response, StatusCode, Uri};
use s3s::auth::{Credentials, SecretKey};
use s3s::dto::{Timestamp, TimestampFormat};
use s3s::region::Region;
use s3s::route::S3Route;
use s3s::service::{S3Service, S3ServiceBuilder};
use s3s::{Body, S3, S3Request, S3Response, S3Result, s3_error};

use crate::caller::Keys;
use crate::condition::seconds_of;
use crate::error::Rejection;
use crate::host::{Hosts, Target};
use crate::request::{Query, header};

/// Headers that need not be listed as signed: the signature covers them otherwise, or they have no effect.
const UNSIGNED: [&str; 4] = ["x-amz-content-sha256", "x-amz-date", "x-amz-user-agent", "x-amz-cf-id"];

/// How far the date of a request may be from the node's clock, as at Amazon.
const SKEW_SECONDS_MAX: u64 = 15 * 60;

/// The result of a verification.
#[derive(Default)]
pub(crate) struct Signed {
    /// The access key id; `None` for a request without a signature.
    pub(crate) key: Option<String>,
    pub(crate) chunks: Option<ChunkVerifier>,
}

/// Verifies the signatures of requests, with a service of `s3s` that does nothing else.
pub(crate) struct Verifier(S3Service);

impl Verifier {
    pub(crate) fn new(keys: Keys, hosts: Hosts) -> Self {
        let mut builder = S3ServiceBuilder::new(ReturnCredentials);
        builder.set_route(ReturnCredentials);
        builder.set_auth(keys);
        builder.set_host(hosts);
        Self(builder.build())
    }

    /// Verifies a request. Parameters that stand for headers become headers, which is how version 2 signs them.
    pub(crate) async fn verify(
        &self,
        request: &mut Parts,
        query: &mut Query,
        target: &Target,
        now_ms: u64,
    ) -> Result<Signed, Rejection> {
        let is_presigned = query.get("Signature").or(query.get("X-Amz-Signature")).is_some();
        if is_presigned {
            request.headers.remove(AUTHORIZATION);
        }
        let authorization = header(&request.headers, "authorization").map(str::to_owned);
        let field = |name: &str| authorization.as_deref()?.split_once(name)?.1.split([',', ' ']).next();
        let signed_headers =
            if is_presigned { query.get("X-Amz-SignedHeaders") } else { field("SignedHeaders=") };
        if let Some(signed) = signed_headers {
            require_signed(&request.headers, signed)?;
        }
        query.move_to_headers(&mut request.headers)?;
        if !is_presigned && authorization.is_none() {
            return Ok(Signed::default());
        }
        let scope = field("Credential=").and_then(|credential| Some(credential.split_once('/')?.1));
        let region = scope.and_then(|scope| scope.split('/').nth(1)).filter(|region| !region.is_empty());
        if region.is_some_and(|region| region.parse::<Region>().is_err()) {
            return Err(wrong_region().into());
        }
        if query.get("X-Amz-Expires").is_some_and(|seconds| seconds.starts_with('-')) {
            return Err(s3_error!(AccessDenied, "the request has expired").into());
        }
        let has_header_of_v2 = authorization.as_deref().is_some_and(|text| text.starts_with("AWS "));
        if has_header_of_v2 {
            require_recent(&request.headers, now_ms)?;
        }
        let mut response = self.0.call(Request::from_parts(request.clone(), Body::empty())).await?;
        // boto3 requests `/BUCKET`, and signs `/BUCKET/`.
        if response.status() == StatusCode::FORBIDDEN
            && (has_header_of_v2 || query.get("Signature").is_some())
            && !target.is_object
            && !request.uri.path().ends_with('/')
        {
            let mut with_slash = request.clone();
            let uri = format!("{}/?{}", request.uri.path(), request.uri.query().unwrap_or_default());
            with_slash.uri = uri.parse().map_err(|_| s3_error!(InvalidURI))?;
            response = self.0.call(Request::from_parts(with_slash, Body::empty())).await?;
        }
        let Some(credentials) = response.extensions_mut().remove::<Credentials>() else {
            return Err(response.into());
        };
        let is_chunked = header(&request.headers, "x-amz-content-sha256")
            .is_some_and(|kind| kind.starts_with("STREAMING-AWS4"));
        let chunks = scope.zip(field("Signature=")).filter(|_| is_chunked).map(|(scope, seed)| {
            let date = header(&request.headers, "x-amz-date").unwrap_or_default();
            ChunkVerifier::new(&credentials.secret_key, date, scope, seed)
        });
        Ok(Signed { key: Some(credentials.access_key), chunks })
    }
}

/// Answers every verified request with its credentials.
struct ReturnCredentials;

impl S3 for ReturnCredentials {}

#[async_trait::async_trait]
impl S3Route for ReturnCredentials {
    fn is_match(&self, _: &Method, _: &Uri, _: &HeaderMap, _: &mut Extensions) -> bool {
        true
    }

    async fn call(&self, request: S3Request<Body>) -> S3Result<S3Response<Body>> {
        let (Some(credentials), Some("s3")) = (request.credentials, request.service.as_deref()) else {
            return Err(s3_error!(NotImplemented, "the only service here is s3"));
        };
        let mut response = S3Response::new(Body::empty());
        response.extensions.insert(credentials);
        Ok(response)
    }
}

/// Refuses `x-amz-*` headers that the signature does not cover: one of them turns an upload into a copy.
fn require_signed(headers: &HeaderMap, signed: &str) -> S3Result<()> {
    let is_covered = |name: &str| UNSIGNED.contains(&name) || signed.split(';').any(|signed| signed == name);
    match headers.keys().find(|name| name.as_str().starts_with("x-amz-") && !is_covered(name.as_str())) {
        Some(name) => {
            Err(s3_error!(AccessDenied, "the header {name} is not signed: sign it or leave it out"))
        }
        None => Ok(()),
    }
}

/// Refuses the replay of an old request that was signed by version 2.
fn require_recent(headers: &HeaderMap, now_ms: u64) -> S3Result<()> {
    let date = header(headers, "x-amz-date").or(header(headers, "date")).unwrap_or_default();
    let date = ["+0000", "-0000", "UTC"].iter().fold(date.to_owned(), |date, zone| date.replace(zone, "GMT"));
    let date = Timestamp::parse(TimestampFormat::HttpDate, &date)
        .ok()
        .filter(|date| seconds_of(date) > 0)
        .ok_or_else(|| s3_error!(AccessDenied, "the request needs a valid Date or x-amz-date in GMT"))?;
    if seconds_of(&date).abs_diff(now_ms / 1000) > SKEW_SECONDS_MAX {
        return Err(s3_error!(
            RequestTimeTooSkewed,
            "the date of the request is too far from the node's clock"
        ));
    }
    Ok(())
}

/// s3cmd signs for `US` until it gets this answer. The errors of `s3s` have no `Region`.
fn wrong_region() -> Response<Body> {
    let text = "<?xml version=\"1.0\" encoding=\"UTF-8\"?><Error><Code>AuthorizationHeaderMalformed</Code>\
                <Message>the region is not valid; expecting 'us-east-1'</Message><Region>us-east-1</Region></Error>";
    let mut response = Response::new(Body::from(text.to_owned()));
    *response.status_mut() = StatusCode::BAD_REQUEST;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/xml"));
    response.headers_mut().insert("x-amz-bucket-region", HeaderValue::from_static("us-east-1"));
    response
}

/// The key of version 4 for the scope `DATE/REGION/s3/aws4_request`.
pub(crate) fn signing_key(secret: &SecretKey, scope: &str) -> hmac::Key {
    let key = |bytes: &[u8]| hmac::Key::new(hmac::HMAC_SHA256, bytes);
    let first = key(format!("AWS4{}", secret.expose()).as_bytes());
    scope.split('/').fold(first, |before, step| key(hmac::sign(&before, step.as_bytes()).as_ref()))
}

pub(crate) fn verify_v4(key: &hmac::Key, text: &str, signature: &str) -> S3Result<()> {
    verify(key, text, &hex::decode(signature).unwrap_or_default())
}

pub(crate) fn verify_v2(secret: &SecretKey, text: &str, signature: &str) -> S3Result<()> {
    let key = hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, secret.expose().as_bytes());
    verify(&key, text, &base64::engine::general_purpose::STANDARD.decode(signature).unwrap_or_default())
}

fn verify(key: &hmac::Key, text: &str, signature: &[u8]) -> S3Result<()> {
    hmac::verify(key, text.as_bytes(), signature)
        .map_err(|_| s3_error!(SignatureDoesNotMatch, "the signature in the body is wrong"))
}

/// Verifies the signatures of chunks, each of which covers the one before.
pub(crate) struct ChunkVerifier {
    key: Box<hmac::Key>,
    date_and_scope: String,
    previous: String,
}

impl ChunkVerifier {
    pub(crate) fn new(secret: &SecretKey, date: &str, scope: &str, seed: &str) -> Self {
        let key = Box::new(signing_key(secret, scope));
        Self { key, date_and_scope: format!("{date}\n{scope}"), previous: seed.to_owned() }
    }

    pub(crate) fn chunk(&mut self, data: &Digest, signature: &str) -> S3Result<()> {
        self.next("PAYLOAD", &format!("{}\n{}", Digest::sha256(b"").hex(), data.hex()), signature)
    }

    pub(crate) fn trailer(&mut self, lines: &Digest, signature: &str) -> S3Result<()> {
        self.next("TRAILER", lines.hex(), signature)
    }

    fn next(&mut self, kind: &str, hashes: &str, signature: &str) -> S3Result<()> {
        let text = format!("AWS4-HMAC-SHA256-{kind}\n{}\n{}\n{hashes}", self.date_and_scope, self.previous);
        signature.clone_into(&mut self.previous);
        verify_v4(&self.key, &text, signature)
    }
}
