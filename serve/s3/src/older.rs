//! The calls of the older object service, which sends files in fragments and all parameters as headers.
//!
//! A file is an object of the bucket `oss`. Fragments arrive in any order and are records of their own. The request that
//! completes a file writes the object, which refers to the same blobs.

use std::sync::Arc;

use dockless_meta::ObjectEntry;
use dockless_registry::{Action, Caller};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use http::{HeaderMap, Method, Response, StatusCode, header};
use md5::{Digest as _, Md5};
use s3s::dto::{StreamingBlob, TimestampFormat};
use s3s::{Body as S3Body, S3Error, S3Result, s3_error};
use serde_json::{Value, json};

use crate::bucket::Buckets;
use crate::checksum::Stated;
use crate::delete::{AT_ONCE, DeleteIf};
use crate::listing::{ITEMS_MAX, Item, Query};
use crate::name::{self, FRAGMENT, part_version};
use crate::record::{Head, ObjectRecord, Piece, Summary, timestamp};
use crate::service::{Data, RequestBody};
use crate::store::{ObjectStore, Place};
use crate::upload::{Body, Objects};
use crate::version::Versions;

/// The bucket of the files.
const BUCKET: &str = "oss";

/// The most fragments of a file: 40 GB in fragments of 4 MB, the usual size.
const FRAGMENTS_MAX: u32 = 10_000;

/// The most paths of a list, which has no pages in this protocol.
const PATHS_MAX: usize = 10_000;

/// A fragment as it was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Fragment {
    index: u32,
    first: u64,
    end: u64,
    is_last: bool,
}

impl Fragment {
    fn read(headers: &HeaderMap) -> S3Result<Self> {
        let index = text(headers, "fragment-index")?.parse().ok().filter(|index| *index < FRAGMENTS_MAX);
        let index = index.ok_or_else(|| {
            s3_error!(InvalidArgument, "the header Fragment-Index must be a number below {FRAGMENTS_MAX}")
        })?;
        let (first, end) = range(headers)?;
        let is_last =
            headers.get("is-last").is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(b"true"));
        Ok(Self { index, first, end, is_last })
    }
}

/// The first byte, and the one after the last.
fn range(headers: &HeaderMap) -> S3Result<(u64, u64)> {
    let range = text(headers, "bytes-range")?.split_once('-').and_then(|(first, end)| {
        let (first, end) = (first.trim().parse().ok()?, end.trim().parse().ok()?);
        (first <= end).then_some((first, end))
    });
    range.ok_or_else(|| {
        s3_error!(
            InvalidArgument,
            "the header Bytes-Range must be START-END: the first byte, and the one after the last"
        )
    })
}

/// The value of a header that must be there.
fn text<'a>(headers: &'a HeaderMap, name: &str) -> S3Result<&'a str> {
    let value = headers.get(name).and_then(|value| std::str::from_utf8(value.as_bytes()).ok());
    let value = value.filter(|value| !value.is_empty());
    value.ok_or_else(|| s3_error!(InvalidArgument, "the request needs the header {name}"))
}

fn json_response(status: StatusCode, body: &Value) -> Response<Data> {
    let mut response = Response::new(Data::Memory(body.to_string().into()));
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, http::HeaderValue::from_static("application/json"));
    response
}

fn empty(status: StatusCode) -> Response<Data> {
    let mut response = Response::new(Data::Memory(bytes::Bytes::new()));
    *response.status_mut() = status;
    response
}

/// An error in the form of this service.
fn refused(error: &S3Error) -> Response<Data> {
    let status = error.status_code().unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    json_response(status, &json!({ "message": error.message().unwrap_or(error.code().as_str()) }))
}

/// The older object service below `/oss/`.
pub(crate) struct OlderService {
    pub(crate) store: Arc<ObjectStore>,
    pub(crate) versions: Arc<Versions>,
    pub(crate) objects: Arc<Objects>,
    pub(crate) buckets: Arc<Buckets>,
}

impl OlderService {
    /// Answers a call; `path` is what follows `/oss/`.
    pub(crate) async fn answer(
        &self,
        caller: &Caller,
        path: &str,
        request: http::Request<RequestBody>,
    ) -> Response<Data> {
        let (parts, body) = request.into_parts();
        let headers = &parts.headers;
        let done = match (parts.method, path) {
            (Method::POST, "api/file" | "v1/file") => self.put_fragment(caller, headers, body).await,
            (Method::GET, "api/file" | "v1/file") => self.get_fragment(caller, headers).await,
            (Method::DELETE, "api/file" | "v1/file") => self.delete_file(caller, headers).await,
            (Method::GET, "api/file/info" | "v1/fileinfo") => self.file_info(caller, headers).await,
            (Method::GET, "v1/list_directory") => self.list_files(caller, headers, Some("/")).await,
            (Method::GET, "v1/list_descendant") => self.list_files(caller, headers, None).await,
            (Method::POST, "v1/move") => self.move_file(caller, headers).await,
            (Method::POST, "v1/_ping") => Ok(Response::new(Data::Memory("{OK}".into()))),
            (_, "chunkserver" | "chunkserver/info") => Err(s3_error!(
                NotImplemented,
                "there are no chunk servers: the nodes keep the files, and `dockless cluster status` shows them"
            )),
            _ => {
                let mut error = s3_error!(InvalidRequest, "the object service has no such call");
                error.set_status_code(StatusCode::NOT_FOUND);
                Err(error)
            }
        };
        done.unwrap_or_else(|error| refused(&error))
    }

    async fn put_fragment(
        &self,
        caller: &Caller,
        headers: &HeaderMap,
        body: RequestBody,
    ) -> S3Result<Response<Data>> {
        let path = text(headers, "path")?;
        name::check_key(path)?;
        let fragment = Fragment::read(headers)?;
        self.buckets.ensure_bucket(caller, BUCKET, "").await?;
        let place = self.store.place(caller, BUCKET, Action::Push).await?;
        let length = i64::try_from(fragment.end - fragment.first).ok();
        let stated = Stated::default();
        let stream = Some(StreamingBlob::from(S3Body::http_body_unsync(body)));
        let received = self.objects.receive(&place, Body { stream, length, md5: None, stated }).await;
        let received = received.map_err(|error| {
            if *error.code() == s3s::S3ErrorCode::IncompleteBody {
                return s3_error!(InvalidArgument, "the body does not have the length of Bytes-Range");
            }
            error
        })?;
        let summary = Summary {
            size: received.size(),
            etag: received.etag(),
            time_ms: self.store.now_ms(),
            first: fragment.first,
            is_last: fragment.is_last,
            ..Summary::default()
        };
        let head = Head { id: self.store.new_id(), ..Head::default() };
        let record = ObjectRecord {
            name: path.to_owned(),
            summary,
            head,
            pieces: received.piece.into_iter().collect(),
        };
        self.store.write(&place, FRAGMENT, &fragment_version(fragment.index), &record, None).await?;
        self.join_fragments(&place, path).await?;
        Ok(empty(StatusCode::OK))
    }

    /// The fragments of a file that is not complete.
    async fn fragments(&self, place: &Place, path: &str) -> S3Result<Vec<(ObjectEntry, Summary)>> {
        let (mut fragments, mut from) = (Vec::new(), [path.as_bytes(), &[0]].concat());
        loop {
            let entries = self.store.entries(place, FRAGMENT, path, &from, ITEMS_MAX).await?;
            let mut own = entries.into_iter().take_while(|entry| entry.name == path).peekable();
            if own.peek().is_none() {
                return Ok(fragments);
            }
            for entry in own {
                from = [path.as_bytes(), &[0], entry.version.as_bytes(), &[0]].concat();
                let summary = Summary::parse(&entry.summary)?;
                fragments.push((entry, summary));
            }
        }
    }

    /// Writes the object if its fragments are complete.
    async fn join_fragments(&self, place: &Place, path: &str) -> S3Result<()> {
        let fragments = self.fragments(place, path).await?;
        if !is_complete(fragments.iter().map(|(_, summary)| summary)) {
            return Ok(());
        }
        let reading = fragments
            .into_iter()
            .map(|(entry, _)| async move { self.store.find(place, FRAGMENT, path, &entry.version).await });
        let found: Vec<_> = stream::iter(reading).buffered(AT_ONCE).try_collect().await?;
        let Some(found) = found.into_iter().collect::<Option<Vec<_>>>() else {
            // A request at the same time has joined them.
            return Ok(());
        };
        let mut md5 = Md5::new();
        for part in &found {
            md5.update(dockless_oci::hex::decode(&part.record.summary.etag).unwrap_or_default());
        }
        let etag = format!("{}-{}", dockless_oci::hex::encode(&md5.finalize()), found.len());
        let pieces: Vec<Piece> = found.iter().flat_map(|part| part.record.pieces.clone()).collect();
        let size = pieces.iter().map(|piece| piece.size).sum();
        let summary = Summary { size, etag, time_ms: self.store.now_ms(), ..Summary::default() };
        let head = Head { id: self.store.new_id(), ..Head::default() };
        let object = ObjectRecord { name: path.to_owned(), summary, head, pieces };
        self.versions.write_object(place, object, None).await?;
        let removing =
            found.into_iter().map(|part| async move { self.store.remove(place, &part.digest).await });
        stream::iter(removing).buffer_unordered(AT_ONCE).try_collect::<Vec<bool>>().await?;
        Ok(())
    }

    async fn get_fragment(&self, caller: &Caller, headers: &HeaderMap) -> S3Result<Response<Data>> {
        let place = self.store.place(caller, BUCKET, Action::Pull).await?;
        let record = self.versions.object(&place, text(headers, "path")?, None).await?.record;
        let range = match headers.contains_key("bytes-range") {
            true => {
                let (first, end) = range(headers)?;
                if first >= end || end > record.summary.size {
                    let size = record.summary.size;
                    return Err(s3_error!(
                        InvalidArgument,
                        "the range is outside the file, which has {size} bytes"
                    ));
                }
                Some(s3s::dto::Range::Int { first, last: Some(end - 1) })
            }
            false => None,
        };
        let (length, data) = self.objects.read(&place, &record, range.as_ref())?;
        Ok(Response::new(Data::Stream(length, data.boxed())))
    }

    async fn delete_file(&self, caller: &Caller, headers: &HeaderMap) -> S3Result<Response<Data>> {
        let place = self.store.place(caller, BUCKET, Action::Delete).await?;
        let path = text(headers, "path")?;
        let fragments = self.fragments(&place, path).await?;
        if fragments.is_empty() {
            self.versions.object(&place, path, None).await?;
        }
        for (fragment, _) in fragments {
            self.store.remove(&place, &fragment.digest).await?;
        }
        self.versions.delete_object(&place, path, None, &DeleteIf::default()).await?;
        self.store.secure_deletions(&place).await?;
        Ok(empty(StatusCode::NO_CONTENT))
    }

    async fn file_info(&self, caller: &Caller, headers: &HeaderMap) -> S3Result<Response<Data>> {
        let place = self.store.place(caller, BUCKET, Action::Pull).await?;
        let path = text(headers, "path")?;
        let mut list = Vec::new();
        let mut add = |index: usize, first: u64, size: u64, is_last: bool, time_ms: u64| {
            let mut time = Vec::new();
            // Writing to memory does not fail.
            let _ = timestamp(time_ms).format(TimestampFormat::DateTime, &mut time);
            list.push(json!({
                "Index": index, "Start": first, "End": first + size, "GroupId": 0, "FileId": index, "IsLast": is_last,
                "ModTime": String::from_utf8_lossy(&time),
            }));
        };
        match self.versions.object(&place, path, None).await {
            Ok(found) => {
                let ObjectRecord { summary, pieces, .. } = found.record;
                let mut first = 0;
                for (index, piece) in pieces.iter().enumerate() {
                    add(index, first, piece.size, index + 1 == pieces.len(), summary.time_ms);
                    first += piece.size;
                }
                if pieces.is_empty() {
                    add(0, 0, 0, true, summary.time_ms);
                }
            }
            Err(missing) => {
                for (entry, summary) in self.fragments(&place, path).await? {
                    let index = entry.version.parse().unwrap_or_default();
                    add(index, summary.first, summary.size, summary.is_last, summary.time_ms);
                }
                if list.is_empty() {
                    return Err(missing);
                }
            }
        }
        Ok(json_response(StatusCode::OK, &json!({ "fragment-info": list })))
    }

    /// Lists the files below a path: with a delimiter, what is directly in it.
    async fn list_files(
        &self,
        caller: &Caller,
        headers: &HeaderMap,
        delimiter: Option<&str>,
    ) -> S3Result<Response<Data>> {
        let place = self.store.place(caller, BUCKET, Action::Pull).await?;
        let prefix = format!("{}/", text(headers, "path")?.trim_end_matches('/'));
        let (mut paths, mut after) = (Vec::new(), None);
        loop {
            let query = Query { prefix: &prefix, delimiter, after: after.as_deref(), limit: ITEMS_MAX };
            let page = self.store.page(&place, query, false).await?;
            paths.extend(page.items.into_iter().map(|item| match item {
                Item::Object(entry) => entry.name,
                Item::Prefix(prefix) => prefix.trim_end_matches('/').to_owned(),
            }));
            after = page.next;
            if after.is_none() {
                break;
            }
            if paths.len() >= PATHS_MAX {
                return Err(s3_error!(
                    InvalidRequest,
                    "more than {PATHS_MAX} files: list a directory below, or use the protocol of Amazon S3"
                ));
            }
        }
        if paths.is_empty() {
            return Err(s3_error!(NoSuchKey, "there is no file below this path"));
        }
        let name = if delimiter.is_some() { "file-list" } else { "path-descendant" };
        Ok(json_response(StatusCode::OK, &json!({ name: paths })))
    }

    async fn move_file(&self, caller: &Caller, headers: &HeaderMap) -> S3Result<Response<Data>> {
        let place = self.store.place(caller, BUCKET, Action::Delete).await?;
        self.store.place(caller, BUCKET, Action::Push).await?;
        let (from, to) = (text(headers, "source-path")?, text(headers, "dest-path")?);
        name::check_key(to)?;
        let found = self.versions.object(&place, from, None).await?;
        if from != to {
            let head = Head { id: self.store.new_id(), ..found.record.head };
            let summary =
                Summary { time_ms: self.store.now_ms(), version: String::new(), ..found.record.summary };
            let record = ObjectRecord { name: to.to_owned(), summary, head, pieces: found.record.pieces };
            self.versions.write_object(&place, record, None).await?;
            self.versions.delete_object(&place, from, None, &DeleteIf::default()).await?;
        }
        Ok(empty(StatusCode::OK))
    }
}

fn fragment_version(index: u32) -> String {
    part_version(i32::try_from(index).unwrap_or(i32::MAX))
}

/// Whether fragments in the order of their numbers are a whole file.
fn is_complete<'a>(fragments: impl Iterator<Item = &'a Summary>) -> bool {
    let (mut end, mut is_last) = (0, false);
    for fragment in fragments {
        if is_last || fragment.first != end {
            return false;
        }
        (end, is_last) = (fragment.first + fragment.size, fragment.is_last);
    }
    is_last
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_complete_without_a_gap_up_to_the_last_fragment() {
        let fragment = |first, size, is_last| Summary { first, size, is_last, ..Summary::default() };
        let complete = |fragments: &[Summary]| is_complete(fragments.iter());
        assert!(complete(&[fragment(0, 4, false), fragment(4, 2, true)]));
        assert!(complete(&[fragment(0, 0, true)]));
        assert!(!complete(&[]));
        assert!(!complete(&[fragment(0, 4, false)]));
        assert!(!complete(&[fragment(4, 2, true)]));
        assert!(!complete(&[fragment(0, 4, true), fragment(4, 2, true)]));
    }
}
