//! Uploads by HTML forms. A verified form becomes a `PUT` whose body streams; `s3s` would hold the file in memory.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures_util::{StreamExt as _, stream};
use http::header::{CONTENT_TYPE, HOST, LOCATION};
use http::request::Parts;
use http::{HeaderValue, Method, Response, StatusCode, Uri};
use s3s::auth::S3Auth as _;
use s3s::dto::{PostResponse, Tagging};
use s3s::post_policy::{PostPolicy, PostPolicyCondition};
use s3s::xml::{Deserialize as _, Deserializer, Serialize as _, Serializer};
use s3s::{Body, S3Error, S3Result, s3_error};

use crate::caller::Keys;
use crate::condition::seconds_of;
use crate::input::{ByteStream, Input};
use crate::listing::encode;
use crate::name;
use crate::request::{STORED, header, to_header};
use crate::service::ChangedKeys;
use crate::signature::{signing_key, verify_v2, verify_v4};

/// The most bytes before the file. Amazon allows 20 KB.
const FIELDS_BYTES_MAX: usize = 64 << 10;

/// Fields that a policy need not mention.
const EXEMPT: [&str; 5] = ["x-amz-signature", "signature", "awsaccesskeyid", "policy", "submit"];

/// A checksum needs no condition, because it can only make an upload fail.
fn is_checksum(field: &str) -> bool {
    field.starts_with(crate::checksum::HEADER)
}

/// The fields before the file.
pub(crate) struct Form {
    /// By their names in lower case.
    fields: BTreeMap<String, String>,
    /// Ends each part.
    delimiter: Vec<u8>,
    /// The least and the most bytes of the file.
    sizes: (u64, u64),
}

/// The boundary of a request that is a form.
pub(crate) fn boundary(request: &Parts) -> Option<String> {
    let kind = header(&request.headers, "content-type").filter(|_| request.method == Method::POST)?;
    parameter(kind, "boundary").filter(|_| kind.to_ascii_lowercase().starts_with("multipart/form-data"))
}

/// A parameter of a header such as `form-data; name="file"`. Browsers encode quotes in values as `%22`.
fn parameter(header: &str, wanted: &str) -> Option<String> {
    let mut is_quoted = false;
    let parts = header.split(|letter| {
        is_quoted ^= letter == '"';
        letter == ';' && !is_quoted
    });
    let mut parameters = parts.filter_map(|part| part.split_once('='));
    let (_, value) = parameters.find(|(name, _)| name.trim().eq_ignore_ascii_case(wanted))?;
    Some(value.trim().trim_matches('"').to_owned())
}

impl Form {
    /// Reads up to the first byte of the file.
    pub(crate) async fn read(input: &mut Input, boundary: &str, bucket: &str) -> S3Result<Self> {
        let delimiter = format!("\r\n--{boundary}").into_bytes();
        let (mut fields, mut left) = (BTreeMap::<String, String>::new(), FIELDS_BYTES_MAX);
        text(input, &delimiter[2..], &mut left).await?;
        let path = loop {
            let headers = text(input, b"\r\n\r\n", &mut left).await?;
            let disposition =
                headers.lines().find(|line| line.to_ascii_lowercase().starts_with("content-disposition:"));
            let disposition = disposition.ok_or_else(malformed)?;
            let name = parameter(disposition, "name").ok_or_else(malformed)?.to_ascii_lowercase();
            if name == "file" {
                break parameter(disposition, "filename").unwrap_or_default();
            }
            fields.insert(name, text(input, &delimiter, &mut left).await?);
        };
        let filename = path.rsplit(['/', '\\']).next().unwrap_or_default();
        for value in fields.values_mut() {
            left = left
                .checked_sub(value.matches("${filename}").count() * filename.len())
                .ok_or_else(malformed)?;
            *value = value.replace("${filename}", filename);
        }
        if fields.insert("bucket".to_owned(), bucket.to_owned()).is_some_and(|named| named != bucket) {
            return Err(s3_error!(AccessDenied, "the form names another bucket than its URL"));
        }
        Ok(Self { fields, delimiter, sizes: (0, u64::MAX) })
    }

    /// A field; empty if it is missing.
    fn field(&self, name: &str) -> &str {
        self.fields.get(name).map_or("", String::as_str)
    }

    /// Verifies the signature and the policy. Returns the access key id; `None` for a form without a signature.
    pub(crate) async fn verify(&mut self, keys: &Keys, now_ms: u64) -> S3Result<Option<String>> {
        let policy = self.field("policy");
        let key = if let Some(signature) = self.fields.get("x-amz-signature") {
            let credential = self.field("x-amz-credential").split_once('/');
            let (id, scope) = credential
                .filter(|(_, scope)| scope.ends_with("/s3/aws4_request") && scope.split('/').count() == 4)
                .ok_or_else(|| {
                    s3_error!(InvalidArgument, "x-amz-credential must be KEY/DATE/REGION/s3/aws4_request")
                })?;
            let secret = keys.get_secret_key(id).await?;
            verify_v4(&signing_key(&secret, scope), policy, signature)?;
            Some(id.to_owned())
        } else if let Some(signature) = self.fields.get("signature") {
            let id = self.field("awsaccesskeyid");
            verify_v2(&keys.get_secret_key(id).await?, policy, signature)?;
            Some(id.to_owned())
        } else if self.fields.contains_key("awsaccesskeyid") || self.fields.contains_key("x-amz-credential") {
            return Err(s3_error!(InvalidArgument, "the form has an access key but no signature"));
        } else {
            None
        };
        if key.is_some() || !policy.is_empty() {
            let policy = parse_policy(policy)?;
            self.apply(&policy, now_ms)?;
        }
        Ok(key)
    }

    fn apply(&mut self, policy: &PostPolicy, now_ms: u64) -> S3Result<()> {
        if now_ms / 1000 >= seconds_of(&policy.expiration) {
            return Err(s3_error!(AccessDenied, "the policy of the form has expired"));
        }
        let mut covered = EXEMPT.to_vec();
        for condition in &policy.conditions {
            let (field, is_met) = match condition {
                PostPolicyCondition::Eq { field, value } => (field, self.field(field) == value),
                // A browser uses the last of several types.
                PostPolicyCondition::StartsWith { field, prefix } if field == "content-type" => {
                    (field, self.field(field).split(',').all(|kind| kind.trim().starts_with(prefix)))
                }
                PostPolicyCondition::StartsWith { field, prefix } => {
                    (field, self.field(field).starts_with(prefix))
                }
                PostPolicyCondition::ContentLengthRange { min, max } => {
                    self.sizes = (self.sizes.0.max(*min), self.sizes.1.min(*max));
                    continue;
                }
            };
            if !is_met {
                return Err(s3_error!(
                    AccessDenied,
                    "the field {field:?} does not meet the policy of the form"
                ));
            }
            covered.push(field);
        }
        match self.fields.keys().find(|name| {
            !covered.contains(&name.as_str()) && !name.starts_with("x-ignore-") && !is_checksum(name)
        }) {
            Some(name) => {
                Err(s3_error!(AccessDenied, "the policy of the form has no condition for {name:?}"))
            }
            None => Ok(()),
        }
    }

    /// Turns the request into the `PUT` that the form describes. Its own headers are not signed, so they are dropped.
    pub(crate) fn rewrite(&self, request: &mut Parts) -> S3Result<()> {
        name::check_key(self.field("key"))?;
        request.method = Method::PUT;
        request.uri = self.location().parse().map_err(|_| s3_error!(InvalidURI))?;
        request.headers.clear();
        request.headers.insert(HOST, HeaderValue::from_static("localhost"));
        for (name, value) in &self.fields {
            let (name, value) = match name.as_str() {
                "x-amz-algorithm" | "x-amz-credential" | "x-amz-signature" => continue,
                "x-amz-copy-source" => return Err(s3_error!(NotImplemented, "a form cannot copy an object")),
                "acl" => to_header("x-amz-acl", value)?,
                "tagging" => to_header("x-amz-tagging", &tags(value)?)?,
                "content-md5" | "if-match" | "if-none-match" => to_header(name, value)?,
                name if name.starts_with("x-amz-") || STORED.contains(&name) => to_header(name, value)?,
                _ => continue,
            };
            request.headers.insert(name, value);
        }
        Ok(())
    }

    fn location(&self) -> String {
        format!("/{}/{}", self.field("bucket"), encode(self.field("key")))
    }

    /// The file, which ends with an error if the policy does not allow its size.
    pub(crate) fn file(&self, input: Input) -> ByteStream {
        let (min, max) = self.sizes;
        let start = (input, self.delimiter.clone(), 0);
        let file = stream::try_unfold(start, move |(mut input, delimiter, size)| async move {
            let bytes = input.before(&delimiter).await?;
            let size = size + bytes.as_ref().map_or(0, |bytes| bytes.len() as u64);
            match bytes {
                _ if size > max => Err(s3_error!(EntityTooLarge, "the policy allows at most {max} bytes")),
                None if size < min => {
                    Err(s3_error!(EntityTooSmall, "the policy demands at least {min} bytes"))
                }
                bytes => Ok(bytes.map(|bytes| (bytes, (input, delimiter, size)))),
            }
        });
        file.boxed()
    }

    /// Turns the response to a successful `PUT` into the one that the form asks for.
    pub(crate) fn respond(&self, response: &mut Response<Body>) -> S3Result<()> {
        let etag = header(response.headers(), "etag").unwrap_or_default().to_owned();
        let (bucket, key) = (self.field("bucket"), self.field("key"));
        response.extensions_mut().insert(ChangedKeys(vec![key.to_owned()]));
        // Amazon, too, ignores a URL that it cannot interpret.
        let redirect = self.fields.get("success_action_redirect").or(self.fields.get("redirect"));
        let redirect = redirect.filter(|url| url.parse::<Uri>().is_ok_and(|url| url.scheme().is_some()));
        *response.status_mut() = match (redirect, self.field("success_action_status")) {
            (Some(url), _) => {
                let (url, fragment) = url.split_at(url.find('#').unwrap_or(url.len()));
                let separator = if url.contains('?') { '&' } else { '?' };
                let url = format!(
                    "{url}{separator}bucket={bucket}&key={}&etag={}{fragment}",
                    encode(key),
                    encode(&etag)
                );
                response.headers_mut().insert(LOCATION, to_header("location", &url)?.1);
                StatusCode::SEE_OTHER
            }
            (None, "200") => StatusCode::OK,
            (None, "201") => {
                let result =
                    PostResponse { location: &self.location(), bucket, key, etag: etag.trim_matches('"') };
                let mut xml = Vec::new();
                let mut writer = Serializer::new(&mut xml);
                writer
                    .decl()
                    .and_then(|()| result.serialize(&mut writer))
                    .map_err(S3Error::internal_error)?;
                *response.body_mut() = xml.into();
                response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/xml"));
                StatusCode::CREATED
            }
            (None, _) => StatusCode::NO_CONTENT,
        };
        Ok(())
    }
}

fn parse_policy(encoded: &str) -> S3Result<PostPolicy> {
    #[derive(serde::Deserialize)]
    struct Dated {
        expiration: String,
    }
    let policy = PostPolicy::from_base64(encoded)
        .map_err(|error| s3_error!(InvalidPolicyDocument, "the policy cannot be read: {error}"))?;
    // `s3s` takes any character between the date and the time.
    let json = STANDARD.decode(encoded).unwrap_or_default();
    if !serde_json::from_slice(&json).is_ok_and(|dated: Dated| dated.expiration.contains('T')) {
        return Err(s3_error!(InvalidPolicyDocument, "write the expiration as 2030-01-31T12:00:00Z"));
    }
    Ok(policy)
}

/// Reads text up to a delimiter and subtracts its length from `left`.
async fn text(input: &mut Input, delimiter: &[u8], left: &mut usize) -> S3Result<String> {
    let text = input.text(delimiter, *left).await.ok().flatten().ok_or_else(malformed)?;
    *left -= text.len();
    Ok(text)
}

/// The XML of the field `tagging` as the header `x-amz-tagging`.
fn tags(xml: &str) -> S3Result<String> {
    let tagging = Tagging::deserialize(&mut Deserializer::new(xml.as_bytes()))
        .map_err(|_| s3_error!(MalformedXML, "the field tagging is not a Tagging document"))?;
    let pairs =
        tagging.tag_set.into_iter().map(|tag| (tag.key.unwrap_or_default(), tag.value.unwrap_or_default()));
    Ok(form_urlencoded::Serializer::new(String::new()).extend_pairs(pairs).finish())
}

fn malformed() -> S3Error {
    let kib = FIELDS_BYTES_MAX >> 10;
    s3_error!(
        MalformedPOSTRequest,
        "a form has at most {kib} KiB of fields in UTF-8, and then the field `file`"
    )
}
