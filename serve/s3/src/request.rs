//! The query and the headers of a request, and the form in which the operations get them.

use std::collections::BTreeMap;

use http::header::{AUTHORIZATION, Entry};
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Uri};
use s3s::{S3Result, s3_error};

/// The parameters of presigned URLs, versions 4 and 2.
const SIGNATURE: [&str; 9] = [
    "X-Amz-Algorithm",
    "X-Amz-Credential",
    "X-Amz-Date",
    "X-Amz-Expires",
    "X-Amz-SignedHeaders",
    "X-Amz-Signature",
    "AWSAccessKeyId",
    "Expires",
    "Signature",
];

/// Headers that are stored with an object and returned as they were sent.
pub(crate) const STORED: [&str; 6] = [
    "cache-control",
    "content-disposition",
    "content-encoding",
    "content-language",
    "content-type",
    "expires",
];

/// Amazon's library for JavaScript puts this checksum of no data into every presigned upload URL.
const PLACEHOLDER_CHECKSUM: (&str, &str) = ("x-amz-checksum-crc32", "AAAAAA==");

/// The values of [`STORED`]. An extension of the request, because `s3s` accepts only ASCII, and only dates in `Expires`.
#[derive(Clone, Default)]
pub(crate) struct StoredHeaders(pub(crate) BTreeMap<String, String>);

/// The decoded parameters of a request.
#[derive(Default)]
pub(crate) struct Query(pub(crate) BTreeMap<String, String>);

impl Query {
    /// Refuses repeated parameters, which a signature of version 2 would not cover.
    pub(crate) fn parse(uri: &Uri) -> S3Result<Self> {
        let mut parameters = BTreeMap::new();
        for (name, value) in form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes()) {
            if parameters.insert(name.to_string(), value.into_owned()).is_some() {
                return Err(s3_error!(InvalidArgument, "the query has the parameter {name:?} twice"));
            }
        }
        Ok(Self(parameters))
    }

    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// Turns parameters that stand for headers, such as the metadata of a presigned upload, into those headers.
    pub(crate) fn move_to_headers(&mut self, headers: &mut HeaderMap) -> S3Result<()> {
        let is_version_4 = self.get("X-Amz-Signature").is_some() && self.get("Signature").is_none();
        let is_header = |name: &String, _: &mut String| {
            let lower = name.to_ascii_lowercase();
            !SIGNATURE.contains(&name.as_str())
                && (lower.starts_with("x-amz-") || lower == "content-md5" || STORED.contains(&lower.as_str()))
        };
        for (name, value) in self.0.extract_if(.., is_header) {
            if is_version_4 && (name.as_str(), value.as_str()) == PLACEHOLDER_CHECKSUM {
                continue;
            }
            let (name, value) = to_header(&name, &value)?;
            let must_agree = name.as_str().starts_with("x-amz-") && name != "x-amz-content-sha256";
            match headers.entry(name) {
                Entry::Vacant(entry) => drop(entry.insert(value)),
                Entry::Occupied(entry) if must_agree && *entry.get() != value => {
                    return Err(s3_error!(
                        InvalidArgument,
                        "the query and the header {} differ",
                        entry.key()
                    ));
                }
                Entry::Occupied(_) => {}
            }
        }
        Ok(())
    }
}

/// Removes the verified signature from a request, and sets aside the headers that are only stored.
pub(crate) fn normalise(request: &mut Parts, query: &Query) -> S3Result<()> {
    request.headers.remove(AUTHORIZATION);
    // `s3s` takes an empty header for none.
    if header(&request.headers, "content-md5") == Some("") {
        return Err(s3_error!(InvalidDigest, "Content-MD5 is empty"));
    }
    if request.uri.query().is_some() {
        let kept = query.0.iter().filter(|(name, _)| !SIGNATURE.contains(&name.as_str()));
        let kept = form_urlencoded::Serializer::new(String::new()).extend_pairs(kept).finish();
        request.uri = format!("{}?{kept}", request.uri.path()).parse().map_err(|_| s3_error!(InvalidURI))?;
    }
    let mut stored = BTreeMap::new();
    for name in STORED {
        let values: Vec<String> = request.headers.get_all(name).iter().map(decode).collect();
        request.headers.remove(name);
        let value = values.join(",");
        let value = if name == "content-encoding" { without_chunking(&value) } else { value };
        if !value.is_empty() {
            stored.insert(name.to_owned(), value);
        }
    }
    request.extensions.insert(StoredHeaders(stored));
    Ok(())
}

/// A header in UTF-8 or, failing that, in Latin-1.
fn decode(value: &HeaderValue) -> String {
    let bytes = value.as_bytes();
    str::from_utf8(bytes).map_or_else(|_| bytes.iter().copied().map(char::from).collect(), str::to_owned)
}

/// `Content-Encoding` without what concerns only the request.
fn without_chunking(encoding: &str) -> String {
    let own = |part: &&str| !part.is_empty() && !part.eq_ignore_ascii_case("aws-chunked");
    encoding.split(',').map(str::trim).filter(own).collect::<Vec<_>>().join(", ")
}

/// The text of a header. A value that is not UTF-8 counts as present and empty.
pub(crate) fn header<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name).map(|value| str::from_utf8(value.as_bytes()).unwrap_or_default())
}

pub(crate) fn to_header(name: &str, value: &str) -> S3Result<(HeaderName, HeaderValue)> {
    let header = name.parse().ok().zip(HeaderValue::from_bytes(value.as_bytes()).ok());
    header.ok_or_else(|| s3_error!(InvalidArgument, "{name:?} has characters that a header cannot have"))
}
