//! Entry points for fuzzing: one total function for each reader of foreign bytes, with its invariants inside.

use bytes::Bytes;
use futures_util::{FutureExt as _, TryStreamExt as _, stream};
use http::request::Parts;
use http::{Request, Uri};
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use s3s::dto::{BucketLifecycleConfiguration, CORSConfiguration};
use s3s::xml::{Deserialize, Deserializer};

use crate::condition::Conditions;
use crate::cors::CorsRule;
use crate::form::{self, Form};
use crate::input::{ByteStream, Input};
use crate::lifecycle::Rule;
use crate::request::{self, Query, to_header};
use crate::{payload, upload};

/// A function that takes any bytes and panics only when an invariant of ours is broken.
pub type Target = fn(&[u8]);

/// All targets with the names of their corpus folders.
pub const TARGETS: [(&str, Target); 4] =
    [("chunks", chunks), ("form", form), ("head", head), ("rules", rules)];

/// Reads a body in one frame and in small ones, which must give the same data.
fn in_any_frames(bytes: &[u8], read: impl Fn(Input) -> Option<ByteStream>) {
    let [whole, small] = [usize::MAX, 3].map(|length| {
        let frames = bytes.chunks(length).map(|bytes| Ok(Frame::data(Bytes::copy_from_slice(bytes))));
        let data = read(Input::new(StreamBody::new(stream::iter(Vec::from_iter(frames))).boxed_unsync()))?;
        Some(ready(data.try_collect::<Vec<_>>()).ok()?.concat())
    });
    assert!(whole == small && whole.is_none_or(|data| data.len() <= bytes.len()));
}

fn ready<T>(work: impl Future<Output = T>) -> T {
    work.now_or_never().expect("the body is in memory")
}

/// A `POST` with the header lines that are valid.
fn post<'a>(headers: impl IntoIterator<Item = &'a str>) -> Parts {
    let (mut request, ()) = Request::post("/").body(()).expect("the request is valid").into_parts();
    let headers = headers.into_iter().filter_map(|line| line.split_once(": "));
    request.headers.extend(headers.filter_map(|(name, value)| to_header(name, value).ok()));
    request
}

/// A body in the encoding `aws-chunked`.
pub fn chunks(bytes: &[u8]) {
    let headers =
        ["x-amz-content-sha256: STREAMING-UNSIGNED-PAYLOAD-TRAILER", "x-amz-decoded-content-length: 5"];
    in_any_frames(bytes, |input| payload::decode(&mut post(headers), input, None).ok());
}

/// An HTML form with the boundary `edge`. It cannot leave its bucket.
pub fn form(bytes: &[u8]) {
    in_any_frames(bytes, |mut input| {
        let (form, mut request) = (ready(Form::read(&mut input, "edge", "photos")).ok()?, post([]));
        form.rewrite(&mut request).ok()?;
        assert!(request.uri.path().starts_with("/photos/") && request.uri.query().is_none());
        Some(form.file(input))
    });
}

/// The target of a request in the first line, and its headers in the others.
pub fn head(bytes: &[u8]) {
    let mut lines = str::from_utf8(bytes).unwrap_or_default().lines();
    let Some(uri) = lines.next().and_then(|target| target.parse::<Uri>().ok()) else { return };
    let mut request = post(lines);
    request.uri = uri;
    let Ok(mut query) = Query::parse(&request.uri) else { return };
    let _ = query.move_to_headers(&mut request.headers);
    let _ = form::boundary(&request);
    let _ = request::header(&request.headers, "x-amz-tagging").map(upload::parse_tags);
    let _ = ["", "x-amz-copy-source-"].map(|prefix| Conditions::parse(&request.headers, prefix));
    let _ = request::normalise(&mut request, &query);
}

/// The XML of lifecycle and CORS rules. A rule that is accepted is returned in a form that is accepted again.
pub fn rules(bytes: &[u8]) {
    let lifecycle = BucketLifecycleConfiguration::deserialize(&mut Deserializer::new(bytes));
    for rule in lifecycle.into_iter().flat_map(|lifecycle| lifecycle.rules) {
        if let Ok(rule) = Rule::read(rule, || "id".to_owned()) {
            assert_eq!(Rule::read(rule.write(), String::new).ok(), Some(rule));
        }
    }
    let cors = CORSConfiguration::deserialize(&mut Deserializer::new(bytes));
    for rule in cors.into_iter().flat_map(|cors| cors.cors_rules) {
        if let Ok(rule) = CorsRule::parse(rule) {
            assert_eq!(CorsRule::parse(rule.clone().into_protocol()).ok(), Some(rule));
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn every_target_survives_its_corpus_and_mutations_of_it() {
        dockless_corpus::replay(env!("CARGO_MANIFEST_DIR"), &super::TARGETS, dockless_corpus::TEXT);
    }
}
