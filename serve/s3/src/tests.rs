//! Requests to the service over a registry in memory. Signatures are tested with real clients (`tests/clients/`).

mod protocol;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use base64::Engine as _;
use bytes::Bytes;
use dockless_common::browser::Initiator;
use dockless_meta::MemoryLedger;
use dockless_oci::RepositoryName;
use dockless_registry::{Access, Caller, Registry};
use dockless_runtime::clock::real::RealClock;
use dockless_runtime::{BoxFuture, Clock, MetricRegistry, Runtime};
use dockless_store::MemoryStore;
use futures_util::TryStreamExt as _;
use http::{HeaderMap, Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Full};
use md5::{Digest as _, Md5};

use crate::{Data, Expired, Parts, S3Service};

const MIB: usize = 1 << 20;

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// The real time and what a test adds to it.
struct Later(RealClock, AtomicU64);

impl Clock for Later {
    fn monotonic(&self) -> Duration {
        self.0.monotonic()
    }

    fn unix_ms(&self) -> u64 {
        self.0.unix_ms() + self.1.load(Ordering::Relaxed)
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        self.0.sleep(duration)
    }
}

struct Node {
    service: S3Service,
    clock: Arc<Later>,
    registry: Registry,
    /// Who causes the requests.
    initiator: Initiator,
}

struct Answer {
    status: StatusCode,
    headers: HeaderMap,
    body: Vec<u8>,
}

impl Answer {
    async fn read(response: Response<Data>) -> Self {
        let (parts, data) = response.into_parts();
        let mut body = Vec::new();
        match data {
            Data::Memory(bytes) => body.extend_from_slice(&bytes),
            Data::Stream(length, stream) => {
                body = stream.try_collect::<Vec<Bytes>>().await.unwrap().concat();
                assert_eq!(body.len() as u64, length);
            }
            Data::Blobs(ranges) => {
                for (blob, mut at, end) in ranges {
                    while at < end {
                        let bytes = blob.read(at, usize::try_from(end - at).unwrap()).await.unwrap();
                        at += bytes.len() as u64;
                        body.extend_from_slice(&bytes);
                    }
                }
            }
        }
        Self { status: parts.status, headers: parts.headers, body }
    }

    fn text(&self) -> &str {
        std::str::from_utf8(&self.body).unwrap()
    }

    /// The first text between two tags.
    fn element(&self, name: &str) -> &str {
        let (_, rest) = self.text().split_once(&format!("<{name}>")).unwrap_or_default();
        rest.split_once(&format!("</{name}>")).unwrap_or_default().0
    }

    /// Every text between two tags.
    fn elements(&self, name: &str) -> Vec<&str> {
        let tag = format!("<{name}>");
        let parts = self.text().split(&tag).skip(1);
        parts.map(|part| part.split_once('<').unwrap().0).collect()
    }

    fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", |value| value.to_str().unwrap())
    }

    #[track_caller]
    fn expect(self, status: u16, code: &str) -> Self {
        assert_eq!((self.status.as_u16(), self.element("Code")), (status, code), "{:?}", self.text());
        self
    }
}

impl Node {
    fn new(access: Access) -> Self {
        Self::with_domains(access, Vec::new())
    }

    fn with_domains(access: Access, domains: Vec<String>) -> Self {
        let runtime = Runtime::real();
        let registry = Registry::new(dockless_registry::Parts {
            ledger: MemoryLedger::new(),
            blobs: MemoryStore::new(runtime.clone(), dockless_store::Settings::default()),
            runtime: runtime.clone(),
            settings: dockless_registry::Settings::default(),
            sources: Vec::new(),
            names: None,
            metrics: &MetricRegistry::new(),
        });
        let access = Arc::new(access);
        let clock = Arc::new(Later(RealClock::new(), AtomicU64::new(0)));
        let runtime = Runtime { clock: clock.clone(), ..runtime };
        let parts = Parts { registry: registry.clone(), access, runtime, keys: Vec::new(), domains };
        Self { service: S3Service::new(parts), clock, registry, initiator: Initiator::Direct }
    }

    /// Applies the lifecycle rules after some more days.
    async fn expire_after(&self, days: u32) -> Expired {
        let passed = u64::try_from((DAY * days).as_millis()).unwrap();
        self.clock.1.fetch_add(passed, Ordering::Relaxed);
        self.service.expire().await.unwrap()
    }

    async fn with_bucket() -> Self {
        let node = Self::new(Access::anonymous());
        node.ask("PUT", "/photos", &[], "").await.expect(200, "");
        node
    }

    async fn ask(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: impl Into<Bytes>,
    ) -> Answer {
        let body: Bytes = body.into();
        let mut request = Request::builder().method(method).uri(path).extension(self.initiator.clone());
        if !headers.iter().any(|(name, _)| *name == "host") {
            request = request.header("host", "localhost");
        }
        if !headers.iter().any(|(name, _)| *name == "content-length") {
            request = request.header("content-length", body.len());
        }
        let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
        let body = Full::new(body).map_err(Into::into).boxed_unsync();
        Answer::read(self.service.answer(request.body(body).unwrap()).await.response).await
    }

    /// A call of the older object service.
    async fn call(&self, method: &str, path: &str, headers: &[(&str, &str)], body: &'static str) -> Answer {
        let request = Request::builder().method(method).uri(format!("/oss/{path}"));
        let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
        let body = Full::new(Bytes::from_static(body.as_bytes())).map_err(Into::into).boxed_unsync();
        let caller = Caller::anonymous();
        Answer::read(self.service.answer_older(&caller, path, request.body(body).unwrap()).await).await
    }

    async fn get(&self, path: &str) -> Answer {
        self.ask("GET", path, &[], "").await
    }
}

fn base64(bytes: &[u8]) -> String {
    base64::engine::general_purpose::STANDARD.encode(bytes)
}

#[tokio::test]
async fn an_object_is_written_read_listed_and_deleted() {
    let node = Node::with_bucket().await;
    let headers = [("content-type", "text/plain"), ("x-amz-meta-colour", "red")];
    let put = node.ask("PUT", "/photos/a%20b/%C3%BC.txt", &headers, "hello world").await.expect(200, "");
    assert_eq!(put.header("etag"), "\"5eb63bbbe01eeed093cb22bb8f5acdc3\"");
    let got = node.get("/photos/a%20b/%C3%BC.txt").await.expect(200, "");
    assert_eq!((got.text(), got.header("content-type")), ("hello world", "text/plain"));
    assert_eq!((got.header("x-amz-meta-colour"), got.header("content-length")), ("red", "11"));
    let range = node.ask("GET", "/photos/a%20b/%C3%BC.txt", &[("range", "bytes=6-")], "").await;
    assert_eq!((range.status.as_u16(), range.text()), (206, "world"));
    assert_eq!(range.header("content-range"), "bytes 6-10/11");
    let head = node.ask("HEAD", "/photos/a%20b/%C3%BC.txt", &[], "").await;
    assert_eq!((head.header("content-length"), head.header("etag")), ("11", put.header("etag")));
    let list = node.get("/photos?list-type=2").await;
    assert_eq!((list.element("Key"), list.element("Size")), ("a b/ü.txt", "11"));
    node.ask("DELETE", "/photos/a%20b/%C3%BC.txt", &[], "").await.expect(204, "");
    node.get("/photos/a%20b/%C3%BC.txt").await.expect(404, "NoSuchKey");
    assert_eq!(node.get("/photos?list-type=2").await.element("KeyCount"), "0");
}

#[tokio::test]
async fn an_empty_object_has_no_blob_and_a_replaced_one_is_gone() {
    let node = Node::with_bucket().await;
    for body in ["first", ""] {
        node.ask("PUT", "/photos/a", &[], body).await.expect(200, "");
        assert_eq!(node.get("/photos/a").await.expect(200, "").text(), body);
    }
    let repository = RepositoryName::parse("s3/photos").unwrap();
    let usage = node.registry.stored().view().unwrap().usage(&repository).unwrap();
    assert_eq!(usage.manifests, 2, "the bucket and the newest object");
}

#[tokio::test]
async fn lists_have_pages_and_common_prefixes() {
    let node = Node::with_bucket().await;
    for name in ["a/1", "a/2", "b", "c/1", "d"] {
        node.ask("PUT", &format!("/photos/{name}"), &[], name).await.expect(200, "");
    }
    let first = node.get("/photos?list-type=2&delimiter=/&max-keys=2").await;
    assert_eq!(first.elements("Key"), ["b"]);
    assert_eq!(first.elements("IsTruncated"), ["true"]);
    assert!(first.text().contains("<CommonPrefixes><Prefix>a/</Prefix></CommonPrefixes>"));
    let token = first.element("NextContinuationToken");
    let second = node.get(&format!("/photos?list-type=2&delimiter=/&continuation-token={token}")).await;
    assert_eq!((second.elements("Key"), second.elements("IsTruncated")), (vec!["d"], vec!["false"]));
    let old = node.get("/photos?prefix=a/&max-keys=1").await;
    assert_eq!((old.element("Key"), old.element("NextMarker")), ("a/1", "a/1"));
    assert_eq!(node.get("/photos?prefix=a/&marker=a/1").await.elements("Key"), ["a/2"]);
    node.get("/photos?list-type=2&continuation-token=xyz").await.expect(400, "InvalidArgument");
    assert_eq!(node.get("/").await.elements("Name"), ["photos"]);
}

#[tokio::test]
async fn one_of_two_writers_who_expect_no_object_wins() {
    let node = Node::with_bucket().await;
    let absent = [("if-none-match", "*")];
    let both = ["one", "two"].map(|body| node.ask("PUT", "/photos/lock", &absent, body));
    let [one, two] = both;
    let (one, two) = futures_util::future::join(one, two).await;
    let mut codes = [one.status.as_u16(), two.status.as_u16()];
    codes.sort_unstable();
    assert_eq!(codes, [200, 412]);
    let etag = node.get("/photos/lock").await.header("etag").to_owned();
    node.ask("PUT", "/photos/lock", &[("if-match", "\"x\"")], "three")
        .await
        .expect(412, "PreconditionFailed");
    node.ask("PUT", "/photos/lock", &[("if-match", &etag)], "three").await.expect(200, "");
}

#[tokio::test]
async fn wrong_data_is_refused_and_nothing_is_stored() {
    let node = Node::with_bucket().await;
    let wrong = base64(&Md5::digest(b"other"));
    let long = format!("/photos/{}", "x".repeat(1025));
    let checksum = [("x-amz-checksum-crc32", "AAAAAA==")];
    /// Path, headers, status and code of the error.
    type Case<'a> = (&'a str, &'a [(&'a str, &'a str)], u16, &'a str);
    let table: [Case<'_>; 6] = [
        ("/photos/a", &[("content-md5", &wrong)], 400, "BadDigest"),
        ("/photos/a", &[("content-md5", "?")], 400, "InvalidDigest"),
        ("/photos/a", &checksum, 400, "BadDigest"),
        ("/photos/a", &[("content-length", "5368709121")], 400, "EntityTooLarge"),
        ("/photos/a", &[("content-length", "5")], 400, "IncompleteBody"),
        (&long, &[], 400, "KeyTooLongError"),
    ];
    for (path, headers, status, code) in table {
        node.ask("PUT", path, headers, "data").await.expect(status, code);
    }
    node.ask("PUT", "/missing/a", &[], "data").await.expect(404, "NoSuchBucket");
    node.ask("PUT", "/Bad_Name", &[], "").await.expect(400, "InvalidBucketName");
    node.ask("PUT", "/photos/a", &[("x-amz-server-side-encryption", "AES256")], "")
        .await
        .expect(501, "NotImplemented");
    assert_eq!(node.get("/photos").await.elements("Key"), [""; 0]);
}

#[tokio::test]
async fn an_object_is_uploaded_in_parts() {
    let node = Node::with_bucket().await;
    let begun = node.ask("POST", "/photos/big?uploads", &[("content-type", "video/mp4")], "").await;
    let id = begun.element("UploadId").to_owned();
    let parts = [vec![b'a'; 5 * MIB], vec![b'b'; 5 * MIB], b"end".to_vec()];
    let mut etags = Vec::new();
    for (number, data) in parts.iter().enumerate() {
        let path = format!("/photos/big?partNumber={}&uploadId={id}", number + 1);
        let part = node.ask("PUT", &path, &[], data.clone()).await.expect(200, "");
        etags.push(part.header("etag").to_owned());
    }
    let listed = node.get(&format!("/photos/big?uploadId={id}&max-parts=2")).await;
    assert_eq!((listed.elements("PartNumber"), listed.element("IsTruncated")), (vec!["1", "2"], "true"));
    assert_eq!(node.get("/photos?uploads").await.elements("UploadId"), [id.as_str()]);
    assert_eq!(node.get("/photos").await.elements("Key"), [""; 0], "the object does not exist yet");
    let complete = |numbers: &[usize]| {
        let part = |number: &usize| {
            let etag = etags[number - 1].replace('"', "&quot;");
            format!("<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag></Part>")
        };
        let parts: String = numbers.iter().map(part).collect();
        format!("<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>")
    };
    let path = format!("/photos/big?uploadId={id}");
    node.ask("POST", &path, &[], complete(&[2, 1])).await.expect(400, "InvalidPartOrder");
    node.ask("POST", &path, &[], complete(&[3, 3])).await.expect(400, "InvalidPartOrder");
    let wrong = complete(&[1]).replace("<PartNumber>1<", "<PartNumber>2<");
    node.ask("POST", &path, &[], wrong).await.expect(400, "InvalidPart");
    let done = node.ask("POST", &path, &[], complete(&[1, 2, 3])).await.expect(200, "");
    assert!(done.element("ETag").ends_with("-3&quot;") || done.element("ETag").ends_with("-3\""));
    node.ask("POST", &path, &[], complete(&[1, 2, 3])).await.expect(200, "");
    let got = node.get("/photos/big").await.expect(200, "");
    assert_eq!((got.body == parts.concat(), got.header("content-type")), (true, "video/mp4"));
    let range = format!("bytes={}-{}", 5 * MIB - 1, 5 * MIB);
    assert_eq!(node.ask("GET", "/photos/big", &[("range", &range)], "").await.text(), "ab");
    assert_eq!(node.get("/photos/big?partNumber=3").await.text(), "end");
    node.ask("PUT", &format!("/photos/big?partNumber=1&uploadId={id}"), &[], "x")
        .await
        .expect(404, "NoSuchUpload");
}

#[tokio::test]
async fn a_small_part_in_the_middle_is_refused_and_an_upload_can_be_aborted() {
    let node = Node::with_bucket().await;
    let id = node.ask("POST", "/photos/big?uploads", &[], "").await.element("UploadId").to_owned();
    for number in [1, 2] {
        let path = format!("/photos/big?partNumber={number}&uploadId={id}");
        node.ask("PUT", &path, &[], "small").await.expect(200, "");
    }
    let part = |number: u8| format!("<Part><PartNumber>{number}</PartNumber></Part>");
    let body = format!("<CompleteMultipartUpload>{}{}</CompleteMultipartUpload>", part(1), part(2));
    let path = format!("/photos/big?uploadId={id}");
    node.ask("POST", &path, &[], body).await.expect(400, "EntityTooSmall");
    node.ask("DELETE", &path, &[], "").await.expect(204, "");
    node.ask("DELETE", &path, &[], "").await.expect(404, "NoSuchUpload");
    node.ask("DELETE", "/photos", &[], "").await.expect(204, "");
    node.get("/photos").await.expect(404, "NoSuchBucket");
}

#[tokio::test]
async fn copies_share_the_data_and_keep_or_replace_the_metadata() {
    let node = Node::with_bucket().await;
    node.ask("PUT", "/other", &[], "").await.expect(200, "");
    let tagged = [("x-amz-meta-a", "1"), ("x-amz-tagging", "k=v")];
    node.ask("PUT", "/photos/a", &tagged, "data").await.expect(200, "");
    let copy = [("x-amz-copy-source", "/photos/a")];
    node.ask("PUT", "/other/b", &copy, "").await.expect(200, "");
    let got = node.get("/other/b").await;
    assert_eq!((got.text(), got.header("x-amz-meta-a")), ("data", "1"));
    assert_eq!(node.get("/other/b?tagging").await.element("Value"), "v");
    node.ask("PUT", "/photos/a", &copy, "").await.expect(400, "InvalidRequest");
    let replace = [copy[0], ("x-amz-metadata-directive", "REPLACE"), ("x-amz-meta-b", "2")];
    node.ask("PUT", "/photos/a", &replace, "").await.expect(200, "");
    let got = node.get("/photos/a").await;
    assert_eq!((got.header("x-amz-meta-a"), got.header("x-amz-meta-b")), ("", "2"));
    node.ask("DELETE", "/other", &[], "").await.expect(409, "BucketNotEmpty");
}

#[tokio::test]
async fn many_objects_are_deleted_at_once() {
    let node = Node::with_bucket().await;
    for name in ["a", "b", "c"] {
        node.ask("PUT", &format!("/photos/{name}"), &[], name).await.expect(200, "");
    }
    let object = |name: &str| format!("<Object><Key>{name}</Key></Object>");
    let body = format!("<Delete>{}{}{}</Delete>", object("a"), object("b"), object("never-was"));
    let md5 = base64(&Md5::digest(&body));
    let deleted = node.ask("POST", "/photos?delete", &[("content-md5", &md5)], body).await.expect(200, "");
    assert_eq!(deleted.elements("Key"), ["a", "b", "never-was"]);
    assert_eq!(node.get("/photos").await.elements("Key"), ["c"]);
}

#[tokio::test]
async fn only_what_was_created_is_a_bucket() {
    let node = Node::with_bucket().await;
    node.get("/pictures").await.expect(404, "NoSuchBucket");
    node.ask("PUT", "/photos", &[], "").await.expect(200, "");
}

#[tokio::test]
async fn a_bucket_keeps_versions_from_when_it_is_told_to() {
    let node = Node::with_bucket().await;
    node.ask("PUT", "/photos/a", &[], "zero").await.expect(200, "");
    let versioning = |status: &str| {
        format!("<VersioningConfiguration><Status>{status}</Status></VersioningConfiguration>")
    };
    node.ask("PUT", "/photos?versioning", &[], versioning("Enabled")).await.expect(200, "");
    assert_eq!(node.get("/photos?versioning").await.element("Status"), "Enabled");
    let mut ids = vec!["null".to_owned()];
    for body in ["one", "two"] {
        let put = node.ask("PUT", "/photos/a", &[], body).await.expect(200, "");
        ids.push(put.header("x-amz-version-id").to_owned());
    }
    for (id, body) in ids.iter().zip(["zero", "one", "two"]) {
        assert_eq!(node.get(&format!("/photos/a?versionId={id}")).await.expect(200, "").text(), body);
    }
    let gone = node.ask("DELETE", "/photos/a", &[], "").await.expect(204, "");
    assert_eq!(gone.header("x-amz-delete-marker"), "true");
    ids.push(gone.header("x-amz-version-id").to_owned());
    let missing = node.get("/photos/a").await.expect(404, "NoSuchKey");
    assert_eq!(missing.header("x-amz-delete-marker"), "true");
    assert_eq!(node.get("/photos?list-type=2").await.elements("Key"), [""; 0]);
    node.get(&format!("/photos/a?versionId={}", ids[3])).await.expect(405, "MethodNotAllowed");
    let mut listed = Vec::new();
    let mut from = String::new();
    loop {
        let page = node.get(&format!("/photos?versions&max-keys=1{from}")).await.expect(200, "");
        listed.extend(page.elements("VersionId").into_iter().map(str::to_owned));
        let (key, id) = (page.element("NextKeyMarker"), page.element("NextVersionIdMarker"));
        if page.element("IsTruncated") == "false" {
            break;
        }
        from = format!("&key-marker={key}&version-id-marker={id}");
    }
    let newest_first: Vec<_> = ids.iter().rev().cloned().collect();
    assert_eq!(listed, newest_first);
    node.ask("DELETE", &format!("/photos/a?versionId={}", ids[3]), &[], "").await.expect(204, "");
    assert_eq!(node.get("/photos/a").await.expect(200, "").text(), "two", "the marker is gone");
    node.ask("DELETE", &format!("/photos/a?versionId={}", ids[2]), &[], "").await.expect(204, "");
    assert_eq!(node.get("/photos/a").await.text(), "one");
    node.ask("PUT", "/photos?versioning", &[], versioning("Suspended")).await.expect(200, "");
    for body in ["three", "four"] {
        node.ask("PUT", "/photos/a", &[], body).await.expect(200, "");
    }
    let page = node.get("/photos?versions").await;
    assert_eq!(page.elements("VersionId"), ["null", &ids[1]], "writes replace the version null");
    node.get(&format!("/photos/a?versionId={}", ids[2])).await.expect(404, "NoSuchVersion");
}

#[tokio::test]
async fn objects_and_uploads_end_by_the_rules_of_their_bucket() {
    let node = Node::with_bucket().await;
    node.get("/photos?lifecycle").await.expect(404, "NoSuchLifecycleConfiguration");
    let rules = "<LifecycleConfiguration><Rule><ID>logs</ID><Filter><Prefix>logs/</Prefix></Filter>\
                 <Status>Enabled</Status><Expiration><Days>2</Days></Expiration></Rule>\
                 <Rule><Filter><Tag><Key>keep</Key><Value>no</Value></Tag></Filter>\
                 <Status>Enabled</Status><Expiration><Days>1</Days></Expiration></Rule>\
                 <Rule><Filter/><Status>Enabled</Status><AbortIncompleteMultipartUpload>\
                 <DaysAfterInitiation>1</DaysAfterInitiation></AbortIncompleteMultipartUpload></Rule>\
                 </LifecycleConfiguration>";
    node.ask("PUT", "/photos?lifecycle", &[], rules).await.expect(200, "");
    let read = node.get("/photos?lifecycle").await.expect(200, "");
    assert_eq!((read.elements("Days"), read.elements("ID").len()), (vec!["2", "1"], 3), "{}", read.text());
    let put = node.ask("PUT", "/photos/logs/a", &[], "a").await.expect(200, "");
    assert!(put.header("x-amz-expiration").contains("rule-id=\"logs\""), "{:?}", put.headers);
    for (name, tagging) in [("b", "keep=no"), ("c", "keep=yes")] {
        let tagging = [("x-amz-tagging", tagging)];
        node.ask("PUT", &format!("/photos/{name}"), &tagging, name).await.expect(200, "");
    }
    node.ask("POST", "/photos/d?uploads", &[], "").await.expect(200, "");
    assert_eq!(node.expire_after(0).await, Expired::default());
    assert_eq!(node.expire_after(2).await, Expired { objects: 1, versions: 0, uploads: 1 });
    assert_eq!(node.get("/photos").await.elements("Key"), ["c", "logs/a"]);
    node.ask("DELETE", "/photos?lifecycle", &[], "").await.expect(204, "");
    assert_eq!(node.expire_after(9).await, Expired::default());
}

#[tokio::test]
async fn old_versions_and_lone_markers_end_by_rules() {
    let node = Node::with_bucket().await;
    let enabled = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
    node.ask("PUT", "/photos?versioning", &[], enabled).await.expect(200, "");
    let rules = "<LifecycleConfiguration><Rule><Filter/><Status>Enabled</Status><Expiration><Days>9</Days>\
                 </Expiration><NoncurrentVersionExpiration><NewerNoncurrentVersions>1</NewerNoncurrentVersions>\
                 <NoncurrentDays>3</NoncurrentDays></NoncurrentVersionExpiration></Rule></LifecycleConfiguration>";
    node.ask("PUT", "/photos?lifecycle", &[], rules).await.expect(200, "");
    for body in ["one", "two", "three"] {
        node.ask("PUT", "/photos/a", &[], body).await.expect(200, "");
    }
    assert_eq!(node.expire_after(2).await, Expired::default());
    assert_eq!(node.expire_after(2).await, Expired { versions: 1, ..Expired::default() });
    assert_eq!(node.get("/photos?versions").await.elements("Size"), ["5", "3"]);
    assert_eq!(node.expire_after(6).await, Expired { objects: 1, ..Expired::default() });
    node.get("/photos/a").await.expect(404, "NoSuchKey");
    let versions = node.get("/photos?versions").await;
    assert_eq!((versions.elements("Size").len(), versions.elements("VersionId").len()), (2, 3));
}

#[tokio::test]
async fn rules_that_cannot_be_meant_change_nothing() {
    let node = Node::with_bucket().await;
    let day = "<Expiration><Days>1</Days></Expiration>";
    let table = [
        ("<Status>Enabled</Status><Expiration><Days>0</Days></Expiration><Filter/>", 400, "InvalidArgument"),
        (&format!("<Status>enabled</Status>{day}<Filter/>"), 400, "MalformedXML"),
        (&format!("<Status>Enabled</Status>{day}"), 400, "MalformedXML"),
        ("<Status>Enabled</Status><Filter/>", 400, "InvalidRequest"),
        (
            "<Status>Enabled</Status><Filter/><Transition><Days>1</Days><StorageClass>GLACIER</StorageClass></Transition>",
            501,
            "NotImplemented",
        ),
    ];
    for (rule, status, code) in table {
        let text = format!("<LifecycleConfiguration><Rule>{rule}</Rule></LifecycleConfiguration>");
        node.ask("PUT", "/photos?lifecycle", &[], text).await.expect(status, code);
    }
    node.get("/photos?lifecycle").await.expect(404, "NoSuchLifecycleConfiguration");
}

#[tokio::test]
async fn the_older_service_joins_fragments_in_any_order() {
    let node = Node::new(Access::anonymous());
    let send = async |index: &str, range: &str, last: &str, body: &'static str| {
        let headers =
            [("path", "/a/b"), ("fragment-index", index), ("bytes-range", range), ("is-last", last)];
        node.call("POST", "api/file", &headers, body).await
    };
    let path = [("path", "/a/b")];
    assert_eq!(send("1", "5-9", "true", "12345").await.status, 400);
    assert_eq!(node.call("GET", "api/file/info", &path, "").await.status, 404);
    assert_eq!(send("1", "5-9", "true", "1234").await.status, 200);
    let info = node.call("GET", "api/file/info", &path, "").await;
    assert!(
        info.text().contains("\"Start\":5") && info.text().contains("\"IsLast\":true"),
        "{}",
        info.text()
    );
    assert_eq!(node.call("GET", "api/file", &path, "").await.status, 404);
    assert_eq!(send("0", "0-5", "false", "hello").await.status, 200);
    assert_eq!(node.call("GET", "api/file", &path, "").await.text(), "hello1234");
    let range = [("path", "/a/b"), ("fragment-index", "1"), ("bytes-range", "5-9")];
    assert_eq!(node.call("GET", "v1/file", &range, "").await.text(), "1234");
    assert_eq!(node.get("/oss//a/b").await.text(), "hello1234", "S3 shows the same file");
    let moving = [("source-path", "/a/b"), ("dest-path", "/a/c/d")];
    assert_eq!(node.call("POST", "v1/move", &moving, "").await.status, 200);
    let root = [("path", "/a")];
    assert_eq!(node.call("GET", "v1/list_directory", &root, "").await.text(), "{\"file-list\":[\"/a/c\"]}");
    let all = node.call("GET", "v1/list_descendant", &root, "").await;
    assert_eq!(all.text(), "{\"path-descendant\":[\"/a/c/d\"]}");
    assert_eq!(node.call("DELETE", "api/file", &[("path", "/a/c/d")], "").await.status, 204);
    assert_eq!(node.call("DELETE", "api/file", &[("path", "/a/c/d")], "").await.status, 404);
    assert_eq!(node.call("GET", "v1/list_directory", &root, "").await.status, 404);
    assert_eq!(node.call("POST", "v1/_ping", &[], "").await.text(), "{OK}");
}

#[tokio::test]
async fn an_object_is_deleted_only_if_it_is_the_expected_one() {
    let node = Node::with_bucket().await;
    let etag = node.ask("PUT", "/photos/a", &[], "a").await.header("etag").to_owned();
    node.ask("DELETE", "/photos/a", &[("if-match", "\"x\"")], "").await.expect(412, "PreconditionFailed");
    let body = "<Delete><Object><Key>a</Key><ETag>x</ETag></Object><Object><Key>a</Key><Size>7</Size></Object></Delete>";
    let md5 = base64(&Md5::digest(body));
    let refused = node.ask("POST", "/photos?delete", &[("content-md5", &md5)], body).await;
    assert_eq!(refused.elements("Code"), ["PreconditionFailed"; 2], "{}", refused.text());
    let attributes = [("x-amz-object-attributes", "ETag,ObjectSize")];
    let read = node.ask("GET", "/photos/a?attributes", &attributes, "").await.expect(200, "");
    assert_eq!(read.element("ObjectSize"), "1");
    node.ask("DELETE", "/photos/a", &[("if-match", &etag)], "").await.expect(204, "");
    node.ask("DELETE", "/photos/a", &[("if-match", &etag)], "").await.expect(204, "");
}

#[tokio::test]
async fn the_parts_of_an_object_have_their_checksums() {
    let node = Node::with_bucket().await;
    let begun = node.ask("POST", "/photos/big?uploads", &[("x-amz-checksum-algorithm", "SHA256")], "").await;
    let upload = format!("/photos/big?uploadId={}", begun.element("UploadId"));
    let mut checksums = Vec::new();
    let mut named = String::new();
    for (number, data) in [(1, vec![1; 5 * MIB]), (2, vec![2; 3])] {
        checksums.push(base64(aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, &data).as_ref()));
        node.ask("PUT", &format!("{upload}&partNumber={number}"), &[], data).await.expect(200, "");
        named += &format!("<Part><PartNumber>{number}</PartNumber></Part>");
    }
    assert_eq!(node.get(&upload).await.elements("ChecksumSHA256"), checksums);
    let named = format!("<CompleteMultipartUpload>{named}</CompleteMultipartUpload>");
    node.ask("POST", &upload, &[], named).await.expect(200, "");

    let wanted = [("x-amz-object-attributes", "ETag,ObjectParts"), ("x-amz-part-number-marker", "1")];
    let attributes = node.ask("GET", "/photos/big?attributes", &wanted, "").await;
    assert_eq!(
        (attributes.element("ChecksumSHA256"), attributes.elements("Size")),
        (&*checksums[1], vec!["3"])
    );
    assert!(attributes.element("ETag").ends_with("-2"), "{}", attributes.text());
    let part = node.ask("GET", "/photos/big?partNumber=2", &[("x-amz-checksum-mode", "ENABLED")], "").await;
    assert_eq!(part.header("x-amz-checksum-sha256"), checksums[1]);
}
