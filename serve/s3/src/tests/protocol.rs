//! What the service refuses, and the less common forms of requests.

use futures_util::{StreamExt as _, stream};
use http_body::Frame;
use http_body_util::StreamBody;

use super::*;
use crate::input::Input;
use crate::payload::{self, Trailers};
use crate::signature::ChunkVerifier;

const LONG_AGO: &str = "Mon, 01 Jan 2001 00:00:00 GMT";
const VERSIONS: &str = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";

async fn with_object() -> Node {
    let node = Node::with_bucket().await;
    node.ask("PUT", "/photos/a", &[], "data").await.expect(200, "");
    node
}

/// A body that arrives in frames of `length` bytes.
fn frames(body: &str, length: usize) -> crate::RequestBody {
    let frames: Vec<_> =
        body.as_bytes().chunks(length).map(|bytes| Ok(Frame::data(Bytes::copy_from_slice(bytes)))).collect();
    StreamBody::new(stream::iter(frames)).boxed_unsync()
}

#[tokio::test]
async fn unknown_options_are_refused_and_change_nothing() {
    let node = with_object().await;
    for query in [
        "renameObject",
        "encryption",
        "annotation&annotationName=a",
        "partNumber=1",
        "retention",
        "x-amz-new=1",
    ] {
        for method in ["PUT", "DELETE"] {
            let refused = node.ask(method, &format!("/photos/a?{query}"), &[], "").await;
            assert!([400, 501].contains(&refused.status.as_u16()), "{method} {query}");
        }
    }
    for header in [
        ("x-amz-write-offset-bytes", "4"),
        ("x-amz-object-lock-mode", "COMPLIANCE"),
        ("x-amz-bucket-object-lock-enabled", "true"),
        ("x-amz-acl", "public-read"),
        ("x-amz-grant-read", "id=x"),
        ("x-amz-storage-class", "GLACIER"),
        ("x-amz-checksum-sha512", "AAAA"),
        ("x-amz-trailer", "x-amz-checksum-md5"),
        ("content-range", "bytes 4-7/8"),
        ("if-modified-since", LONG_AGO),
    ] {
        for path in ["/photos/a", "/vault"] {
            node.ask("PUT", path, &[header], "").await.expect(501, "NotImplemented");
        }
    }
    node.ask("DELETE", "/photos?newConfiguration", &[], "").await.expect(501, "NotImplemented");
    node.ask("DELETE", "/photos/a?tagging&tagging", &[], "").await.expect(400, "InvalidArgument");
    node.ask("DELETE", "/photos/a", &[("x-amz-expected-bucket-owner", "1")], "")
        .await
        .expect(403, "AccessDenied");
    node.get("/photos/a?annotation").await.expect(501, "NotImplemented");
    assert_eq!(node.get("/photos/a?x-id=GetObject&v=3").await.text(), "data");
    assert_eq!(node.get("/").await.elements("Name"), ["photos"]);
}

#[tokio::test]
async fn a_bucket_reports_the_region_that_it_was_created_with() {
    let node = Node::with_bucket().await;
    for (bucket, named, is_kept) in [("/near", "eu-central-1", true), ("/legacy", "US", false)] {
        let body = format!(
            "<CreateBucketConfiguration><LocationConstraint>{named}</LocationConstraint></CreateBucketConfiguration>"
        );
        node.ask("PUT", bucket, &[], body).await.expect(200, "");
        node.ask("PUT", &format!("{bucket}?versioning"), &[], VERSIONS).await.expect(200, "");
        let location = node.get(&format!("{bucket}?location")).await.expect(200, "");
        assert_eq!(location.text().contains(named), is_kept, "{}", location.text());
    }
}

#[tokio::test]
async fn an_object_that_never_existed_has_no_delete_marker() {
    let missing = Node::with_bucket().await.get("/photos/a").await.expect(404, "NoSuchKey");
    assert_eq!(missing.header("x-amz-delete-marker"), "false");
    assert_eq!(missing.header("content-type"), "application/xml");
}

#[tokio::test]
async fn conditions_count_for_every_operation() {
    let node = with_object().await;
    node.ask("PUT", "/photos/b", &[], "other").await.expect(200, "");
    let upload = format!(
        "/photos/a?uploadId={}",
        node.ask("POST", "/photos/a?uploads", &[], "").await.element("UploadId")
    );
    let (part, source) = (format!("{upload}&partNumber=1"), ("x-amz-copy-source", "/photos/b"));
    node.ask("PUT", &part, &[source], "").await.expect(200, "");
    let parts = "<CompleteMultipartUpload><Part><PartNumber>1</PartNumber></Part></CompleteMultipartUpload>";
    for condition in [("if-match", "\"x\""), ("if-none-match", "*"), ("if-unmodified-since", LONG_AGO)] {
        let of_source = format!("x-amz-copy-source-{}", condition.0);
        for (method, path, headers, body) in [
            ("PUT", "/photos/a", vec![condition], ""),
            ("PUT", "/photos/a", vec![condition, source], ""),
            ("DELETE", "/photos/a", vec![condition], ""),
            ("POST", &upload, vec![condition], parts),
            ("PUT", &part, vec![(&of_source, condition.1), source], ""),
        ] {
            node.ask(method, path, &headers, body).await.expect(412, "PreconditionFailed");
        }
    }
    node.ask("DELETE", &upload, &[("x-amz-if-match-initiated-time", LONG_AGO)], "")
        .await
        .expect(412, "PreconditionFailed");
    node.ask("POST", &upload, &[("x-amz-mp-object-size", "6")], parts).await.expect(400, "InvalidRequest");
    let etag = node.get("/photos/a").await.header("etag").to_owned();
    for (known, text) in [(etag.as_str(), "ta"), ("\"x\"", "data"), (LONG_AGO, "data")] {
        assert_eq!(
            node.ask("GET", "/photos/a", &[("range", "bytes=2-"), ("if-range", known)], "").await.text(),
            text
        );
    }
    let headers = [("if-match", &*format!("\"x\", {etag}")), source, ("x-amz-checksum-algorithm", "CRC32")];
    assert_eq!(
        node.ask("PUT", "/photos/a", &headers, "").await.expect(200, "").element("ChecksumCRC32"),
        "2Vg1IA=="
    );
}

#[tokio::test]
async fn versions_are_listed_once_while_pages_are_deleted() {
    for (deletes, size) in [(true, 1), (true, 2), (false, 1)] {
        let node = Node::with_bucket().await;
        // The version `null` is in the middle of those of `a`, and the latest of `b`.
        for (status, keys) in [("Enabled", "aab"), ("Suspended", "ab"), ("Enabled", "a")] {
            node.ask("PUT", "/photos?versioning", &[], VERSIONS.replace("Enabled", status))
                .await
                .expect(200, "");
            for key in keys.chars() {
                node.ask("PUT", &format!("/photos/{key}"), &[], "x").await.expect(200, "");
            }
        }
        let (all, mut seen, mut marker) = (node.get("/photos?versions").await, Vec::new(), String::new());
        for _ in 0..6 / size {
            let page = node.get(&format!("/photos?versions&max-keys={size}{marker}")).await;
            for (key, id) in page.elements("Key").into_iter().zip(page.elements("VersionId")) {
                seen.push(id.to_owned());
                if deletes {
                    node.ask("DELETE", &format!("/photos/{key}?versionId={id}"), &[], "")
                        .await
                        .expect(204, "");
                }
            }
            let (key, version) = (page.element("NextKeyMarker"), page.element("NextVersionIdMarker"));
            marker = format!("&key-marker={key}&version-id-marker={version}");
        }
        assert_eq!(seen, all.elements("VersionId"));
    }
}

#[tokio::test]
async fn a_version_is_restored_by_a_copy_onto_its_name() {
    let node = with_object().await;
    node.ask("PUT", "/photos?versioning", &[], VERSIONS).await.expect(200, "");
    node.ask("PUT", "/photos/a", &[], "bad").await.expect(200, "");
    node.ask("PUT", "/photos/a", &[("x-amz-copy-source", "/photos/a?versionId=null")], "")
        .await
        .expect(200, "");
    assert_eq!(node.get("/photos/a").await.text(), "data");
}

#[tokio::test]
async fn stored_headers_come_back_as_they_were_sent() {
    let node = Node::with_bucket().await;
    let headers = [("content-disposition", "attachment; filename=\"Grüße.txt\""), ("expires", "0")];
    node.ask("PUT", "/photos/a?x-amz-meta-colour=dark%20red", &headers, "").await.expect(200, "");
    for method in ["GET", "HEAD"] {
        let got = node.ask(method, "/photos/a?response-content-type=a/b", &[], "").await;
        for (name, value) in
            headers.into_iter().chain([("x-amz-meta-colour", "dark red"), ("content-type", "a/b")])
        {
            assert_eq!(got.headers[name], value);
        }
    }
}

#[tokio::test]
async fn a_bucket_in_the_host_name_is_used_or_refused() {
    let node = Node::with_domains(Access::anonymous(), vec!["store.example.org".to_owned()]);
    node.ask("PUT", "/", &[("host", "my.photos.Store.example.org:5003")], "").await.expect(200, "");
    node.ask("PUT", "/logs/a", &[("host", "my.photos.localhost")], "data").await.expect(200, "");
    for host in ["store.example.org", "other.example.org", "s3.localhost", "[::1]:5003"] {
        assert_eq!(node.ask("GET", "/my.photos/logs/a", &[("host", host)], "").await.text(), "data");
    }
    let (node, unknown) = (Node::with_bucket().await, [("host", "photos.example.org")]);
    node.ask("PUT", "/done.flag", &unknown, "").await.expect(501, "NotImplemented");
    node.ask("PUT", "/photos/a", &unknown, "").await.expect(200, "");
}

#[tokio::test]
async fn web_pages_get_only_what_cors_rules_allow() {
    let mut node = with_object().await;
    let rules = "<CORSConfiguration><CORSRule><AllowedOrigin>https://*.example.org</AllowedOrigin>\
                 <AllowedMethod>PUT</AllowedMethod><AllowedMethod>GET</AllowedMethod>\
                 <AllowedHeader>x-amz-*</AllowedHeader></CORSRule></CORSConfiguration>";
    node.ask("PUT", "/photos?cors", &[], rules).await.expect(200, "");
    node.ask("PUT", "/photos?cors", &[], rules.replace("PUT", "PATCH")).await.expect(400, "InvalidRequest");
    assert_eq!(node.get("/photos?cors").await.elements("AllowedMethod"), ["PUT", "GET"]);
    let (own, other) = (("origin", "https://app.example.org"), ("origin", "https://example.org.test"));
    let put = ("access-control-request-method", "PUT");
    node.initiator = Initiator::OtherOrigin;
    for (method, headers, status) in [
        ("OPTIONS", vec![own, put, ("access-control-request-headers", "X-Amz-Date")], 200),
        ("OPTIONS", vec![own, put, ("access-control-request-headers", "range")], 403),
        ("OPTIONS", vec![other, put], 403),
        ("PUT", vec![own], 200),
        ("PUT", vec![own, ("x-amz-copy-source", "/other/a")], 403),
        ("PUT", vec![other], 403),
        ("DELETE", vec![own], 403),
        ("GET", vec![("referer", other.1)], 403),
        ("GET", vec![("referer", own.1)], 200),
        ("GET", vec![("sec-fetch-dest", "document")], 200),
    ] {
        assert_eq!(node.ask(method, "/photos/a", &headers, "").await.status, status, "{method} {headers:?}");
    }
    assert_eq!(
        node.ask("GET", "/photos/none", &[own], "").await.header("access-control-allow-origin"),
        own.1
    );
    post(&node, &[("key", "a")], "x", 100).await.expect(403, "AccessDenied");
    node.initiator = Initiator::UnknownHost("rebound.test".to_owned());
    node.ask("GET", "/photos/a", &[("host", "rebound.test")], "").await.expect(403, "AccessDenied");
    node.initiator = Initiator::Direct;
    node.ask("DELETE", "/photos?cors", &[], "").await.expect(204, "");
    node.ask("OPTIONS", "/photos/a", &[own, put], "").await.expect(403, "AccessDenied");
}

async fn post(node: &Node, fields: &[(&str, &str)], file: &str, frame: usize) -> Answer {
    let part = |name: &str, value: &str| {
        format!("--edge\r\nContent-Disposition: form-data; name={name}\r\n\r\n{value}\r\n")
    };
    let fields: String = fields.iter().map(|(name, value)| part(name, value)).collect();
    let body = format!("{fields}{}--edge--\r\n", part(r#""file"; filename="C:\x\ü; b.txt""#, file));
    let request = Request::post("/photos").header("content-type", "multipart/form-data; boundary=edge");
    let request = request.extension(node.initiator.clone()).body(frames(&body, frame)).unwrap();
    Answer::read(node.service.answer(request).await.response).await
}

#[tokio::test]
async fn a_form_is_parsed_in_any_frames_and_held_to_its_policy() {
    let (node, file) = (Node::with_bucket().await, "a\r\n--edg\r\n");
    for frame in [1, 7, 1000] {
        let posted =
            post(&node, &[("Key", "up/${filename}"), ("success_action_status", "201")], file, frame).await;
        assert_eq!(posted.expect(201, "").element("Key"), "up/ü; b.txt");
        assert_eq!(node.get("/photos/up/%C3%BC;%20b.txt").await.text(), file);
    }
    let conditions = r#"[{"bucket": "photos"}, {"key": "a"}, ["content-length-range", 2, 3]]"#;
    let policy = |year: u16| {
        base64(
            format!(r#"{{"expiration": "{year}-01-01T00:00:00Z", "conditions": {conditions}}}"#).as_bytes(),
        )
    };
    let with_space = format!(r#"{{"expiration": "2999-01-01 00:00:00Z", "conditions": {conditions}}}"#);
    for (field, file, status, code) in [
        (("key", "a"), "1", 400, "EntityTooSmall"),
        (("key", "a"), "1234", 400, "EntityTooLarge"),
        (("key", "b"), "12", 403, "AccessDenied"),
        (("x-amz-meta-a", "b"), "12", 403, "AccessDenied"),
        (("policy", &policy(2001)), "12", 403, "AccessDenied"),
        (("policy", &base64(with_space.as_bytes())), "12", 400, "InvalidPolicyDocument"),
        (("signature", ""), "12", 403, "SignatureDoesNotMatch"),
        (("x-ignore-a", &"x".repeat(70_000)), "12", 400, "MalformedPOSTRequest"),
    ] {
        post(&node, &[("key", "a"), ("policy", &policy(2999)), field], file, 100).await.expect(status, code);
    }
    node.get("/photos/a").await.expect(404, "NoSuchKey");
    post(&node, &[("key", "a"), ("policy", &policy(2999))], "12", 100).await.expect(204, "");
}

/// The example of Amazon's documentation for signed chunks with a trailer.
#[tokio::test]
async fn signed_chunks_stream_and_any_change_is_an_error() {
    let body = format!(
        "10000;chunk-signature=b474d8862b1487a5145d686f57f013e54db672cee1c953b3010fb58501ef5aa2\r\n{}\r\n\
         400;chunk-signature=1c1344b170168f8e65b41376b44b20fe354e373826ccbbe2c1d40a8cae51e5c7\r\n{}\r\n\
         0;chunk-signature=2ca2aba2005185cf7159c6277faf83795951dd77a3a99e6e65d5c9f85863f992\r\n\
         x-amz-checksum-crc32c:sOO8/Q==\r\n\
         x-amz-trailer-signature:d81f82fc3505edab99d459891051a732e8730629a2e4a59689829ca17fe2e435\r\n\r\n",
        "a".repeat(65_536),
        "a".repeat(1024)
    );
    let decode = |body: &str| {
        let request =
            Request::put("/").header("x-amz-content-sha256", "STREAMING-AWS4-HMAC-SHA256-PAYLOAD-TRAILER");
        let (mut request, ()) =
            request.header("x-amz-decoded-content-length", 66_560).body(()).unwrap().into_parts();
        let verifier = ChunkVerifier::new(
            &"wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY".into(),
            "20130524T000000Z",
            "20130524/us-east-1/s3/aws4_request",
            "106e2a8a18243abcf37539882f36619c00e2dfc72633413f02d3b74544bfeb8e",
        );
        let data = payload::decode(&mut request, Input::new(frames(body, 61)), Some(verifier)).unwrap();
        (data, request.extensions.remove::<Trailers>().unwrap())
    };
    let (data, trailers) = decode(&body);
    assert!(data.try_collect::<Vec<_>>().await.unwrap().concat() == [b'a'; 66_560]);
    assert_eq!(trailers.0.get().unwrap()["crc32c"], "sOO8/Q==");
    assert!(decode(&body[..200]).0.next().await.unwrap().is_ok(), "data flows before its chunk ends");
    for changed in
        [&body.replacen("aaaa", "aaab", 1), &body.replace("sOO8", "sOO9"), &body[..65_626], "zz\r\n"]
    {
        assert!(decode(changed).0.try_collect::<Vec<_>>().await.is_err());
    }
}

#[tokio::test]
async fn a_body_without_its_stated_hash_or_trailer_changes_nothing() {
    let node = with_object().await;
    let hash = [("x-amz-content-sha256", &*"0".repeat(64))];
    for path in ["/photos/a", "/photos?versioning"] {
        node.ask("PUT", path, &hash, VERSIONS).await.expect(400, "XAmzContentSHA256Mismatch");
    }
    let chunked = [
        ("x-amz-content-sha256", "STREAMING-UNSIGNED-PAYLOAD-TRAILER"),
        ("x-amz-decoded-content-length", "5"),
        ("x-amz-trailer", "x-amz-checksum-crc32"),
    ];
    for (trailer, status, code, stored) in [
        ("", 400, "IncompleteBody", "data"),
        ("x-amz-checksum-crc32:AAAAAA==", 400, "BadDigest", "data"),
        ("x-amz-checksum-crc32:2Vg1IA==", 200, "", "other"),
    ] {
        node.ask("PUT", "/photos/a", &chunked, format!("5\r\nother\r\n0\r\n{trailer}\r\n\r\n"))
            .await
            .expect(status, code);
        assert_eq!(node.get("/photos/a").await.text(), stored);
    }
}

#[tokio::test]
async fn the_audit_log_learns_a_bucket_and_key_outside_the_path() {
    let node = Node::with_bucket().await;
    let part = "--e\r\nContent-Disposition: form-data; name=";
    let body = frames(&format!("{part}key\r\n\r\na\r\n{part}file\r\n\r\n\r\n--e--"), 100);
    let request = Request::post("/")
        .header("host", "photos.localhost")
        .header("content-type", "multipart/form-data; boundary=e");
    let response = node.service.answer(request.body(body).unwrap()).await.response;
    assert_eq!(response.extensions().get::<RepositoryName>().unwrap().as_str(), "s3/photos");
    assert_eq!(response.extensions().get::<crate::ChangedKeys>().unwrap().0, ["a"]);
}

#[tokio::test]
async fn xml_above_the_limit_is_an_error_of_the_client() {
    let (node, large) = (Node::with_bucket().await, Bytes::from(vec![b' '; 4 * MIB + 1]));
    for (method, path) in [
        ("POST", "/photos?delete"),
        ("PUT", "/photos?cors"),
        ("PUT", "/photos?lifecycle"),
        ("PUT", "/photos/a?tagging"),
        ("POST", "/photos/a?uploadId=1"),
        ("PUT", "/other"),
    ] {
        node.ask(method, path, &[], large.clone()).await.expect(400, "MaxMessageLengthExceeded");
    }
    node.ask("PUT", "/photos/a", &[], large).await.expect(200, "");
}
