//! A client of the REST API. Connects to a node on this machine through the admin socket in its data directory
//! (`/admin/v1`), or to another machine (`/api/v1`).

pub(crate) mod addresses;
mod answer;
pub(crate) mod guest;
pub(crate) mod host;
pub(crate) mod jobs;
pub(crate) mod logins;
pub(crate) mod missing;
pub(crate) mod pages;
pub(crate) mod registry;
pub(crate) mod remote;

use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use dockless_config::failure::{Exit, Failure};
use dockless_node::processes::{ForeignNode, PROC};
use dockless_oci::error_code::ErrorBody;
use dockless_registry::UNVERIFIED_HEADER;
use dockless_rest::declaration::NoBody;
use dockless_rest::operations::{Request as Operation, Typed};
use dockless_runtime::{Disk, Runtime};
use dockless_store::DataDirectory;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, header};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use hyper::client::conn::http1::SendRequest;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::UnixStream;

pub(crate) use answer::{Decoded, Received};

/// The node gives its own commands no fallback for a tag.
const USER_AGENT: HeaderValue = HeaderValue::from_static(concat!("dockless/", env!("CARGO_PKG_VERSION")));

/// The maximum size of a response. Pages of lists stay below 1 MiB; a manifest can have 4 MiB, and twice that in JSON.
const ANSWER_BYTES_MAX: usize = 16 << 20;

/// The same for the result of long work. A restore or purge names up to 500,000 images, each in less than 1 KiB.
const RESULT_BYTES_MAX: usize = 512 << 20;

/// The time limit for a response. Lists have pages, and longer work is a job (`jobs.rs`).
const ANSWER_TIME_MAX: Duration = Duration::from_secs(60);

/// The body of a request.
pub(crate) type Body = UnsyncBoxBody<Bytes, std::io::Error>;

/// A connection to a node.
pub(crate) struct AdminClient {
    runtime: Runtime,
    /// The socket or address, for messages.
    place: String,
    /// The prefix of all paths.
    api: String,
    /// Headers for all requests.
    headers: HeaderMap,
    sender: SendRequest<Body>,
    /// Where to connect again, because a proxy may close the connection after any response.
    remote: Option<remote::Remote>,
    has_time_limit: bool,
    guest: Option<guest::Guest>,
}

impl AdminClient {
    /// Connects to the node with the data directory `data`.
    ///
    /// # Errors
    /// `Unreachable` if no node is running there, `Failed` if this user may not connect to it.
    pub(crate) async fn connect(data: &Path) -> Result<Self, Failure> {
        let runtime = Runtime::real();
        let socket = DataDirectory::find_admin_socket(&*runtime.disk, data);
        let stream = UnixStream::connect(&socket).await;
        let stream = stream.map_err(|error| not_connected(&*runtime.disk, data, &socket, &error))?;
        let headers = HeaderMap::from_iter([(header::HOST, HeaderValue::from_static("localhost"))]);
        Self::over(runtime, stream, socket.display().to_string(), "/admin/v1", headers).await
    }

    /// Starts HTTP on a connection.
    async fn over(
        runtime: Runtime,
        stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        place: String,
        api: &str,
        headers: HeaderMap,
    ) -> Result<Self, Failure> {
        let broken = |error: hyper::Error| unreachable(&place, &error.to_string());
        let sender = dockless_http::handshake(&runtime, stream).await.map_err(broken)?;
        Ok(Self {
            runtime,
            place,
            api: api.to_owned(),
            headers,
            sender,
            remote: None,
            has_time_limit: true,
            guest: None,
        })
    }

    /// Lets later requests read images that the trust policy refuses, where this user may push.
    pub(crate) fn skip_trust_policy(&mut self) {
        self.headers.insert(UNVERIFIED_HEADER, HeaderValue::from_static("true"));
    }

    /// Lifts the time limit of later requests. They must be awaited with [`follow`](super::jobs::follow).
    pub(crate) fn wait_for_jobs(&mut self) {
        self.has_time_limit = false;
    }

    /// Sends a request that has no body.
    pub(crate) async fn ask<O: Typed<Body = NoBody>, T: Decoded<O::Answer>>(
        &mut self,
        request: Operation<O>,
    ) -> Result<T, Failure> {
        self.tell(request, &NoBody {}).await
    }

    /// Sends a request with a body.
    pub(crate) async fn tell<O: Typed, T: Decoded<O::Answer>>(
        &mut self,
        request: Operation<O>,
        body: &O::Body,
    ) -> Result<T, Failure> {
        let (method, path) = self.target(&request);
        let body = if method == Method::POST { encode(body)? } else { Bytes::new() };
        match self.send(method, &path, body).await? {
            (status, answer) if status.is_success() => decode(&path, &answer),
            (status, answer) => Err(self.refusal(status, &answer)),
        }
    }

    /// Like [`AdminClient::ask`], but returns a refusal with the status 409 apart from other failures, with its code.
    pub(crate) async fn ask_or_conflict<O: Typed<Body = NoBody>, T: Decoded<O::Answer>>(
        &mut self,
        request: Operation<O>,
    ) -> Result<Result<T, (dockless_oci::ErrorCode, Failure)>, Failure> {
        let (method, path) = self.target(&request);
        let (status, answer) = self.send(method, &path, Bytes::new()).await?;
        if status.is_success() {
            return decode(&path, &answer).map(Ok);
        }
        let body = serde_json::from_slice::<ErrorBody>(&answer);
        let failure = self.refusal(status, &answer);
        match body.ok().and_then(|body| body.errors.into_iter().next()) {
            Some(error) if status == StatusCode::CONFLICT => Ok(Err((error.code, failure))),
            _ => Err(failure),
        }
    }

    /// Like [`AdminClient::ask`], for a part of the output that is left out if the node has none, or if this user may
    /// not see it. Every other failure is an error.
    pub(crate) async fn ask_optional<O: Typed<Body = NoBody>>(
        &mut self,
        request: Operation<O>,
    ) -> Result<Option<O::Answer>, Failure> {
        let (method, path) = self.target(&request);
        match self.send(method, &path, Bytes::new()).await? {
            (StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN | StatusCode::NOT_FOUND, _) => Ok(None),
            (status, answer) if status.is_success() => decode(&path, &answer).map(Some),
            (status, answer) => Err(self.refusal(status, &answer)),
        }
    }

    /// Sends a request without a time limit, and returns the body of its response.
    pub(crate) async fn download<O: Typed>(
        &mut self,
        request: Operation<O>,
        body: &O::Body,
    ) -> Result<Incoming, Failure> {
        let (method, path) = self.target(&request);
        let body = if method == Method::POST { encode(body)? } else { Bytes::new() };
        let request = Request::builder().method(method).uri(path);
        let request = request.header(header::CONTENT_TYPE, "application/json").body(full(body));
        Ok(self.exchange(request).await?.into_body())
    }

    /// Sends a request for work that may take any time.
    pub(crate) async fn without_limit<O: Typed>(
        &mut self,
        request: Operation<O>,
        body: &O::Body,
    ) -> Result<O::Answer, Failure> {
        let path = request.to_string();
        let response = self.download(request, body).await?;
        decode(&path, &self.whole(response, RESULT_BYTES_MAX).await?)
    }

    fn target<O: Typed>(&self, request: &Operation<O>) -> (Method, String) {
        let method = Method::from_bytes(O::OPERATION.declaration().method.as_str().as_bytes());
        (method.unwrap_or_default(), format!("{}{request}", self.api))
    }

    /// The status and body of `GET path`, even if it is an error.
    pub(crate) async fn probe(&mut self, path: &str) -> Result<(StatusCode, String), Failure> {
        let (status, body) = self.send(Method::GET, path, Bytes::new()).await?;
        Ok((status, String::from_utf8_lossy(&body).into_owned()))
    }

    /// Sends a request without a time limit, for content of any size. The response must be read to its end.
    ///
    /// # Errors
    /// If the node refuses the request, possibly while the content is still being sent.
    pub(crate) async fn exchange(
        &mut self,
        request: Result<Request<Body>, http::Error>,
    ) -> Result<Response<Incoming>, Failure> {
        let mut request = request.map_err(|error| Failure::failed(error.to_string()))?;
        request.headers_mut().extend(self.headers.clone());
        request.headers_mut().insert(header::USER_AGENT, USER_AGENT);
        self.reconnect().await?;
        let lost = |error: hyper::Error| {
            let reason =
                std::error::Error::source(&error).map_or_else(|| error.to_string(), ToString::to_string);
            unreachable(&self.place, &reason)
        };
        self.sender.ready().await.map_err(lost)?;
        let answer = self.sender.send_request(request).await.map_err(lost)?;
        if answer.status().is_success() {
            return Ok(answer);
        }
        let status = answer.status();
        Err(self.refusal(status, &self.whole(answer.into_body(), ANSWER_BYTES_MAX).await?))
    }

    fn refusal(&self, status: StatusCode, body: &[u8]) -> Failure {
        let hint =
            self.guest().filter(|_| status == StatusCode::UNAUTHORIZED).and_then(guest::Guest::login_hint);
        Failure { hint, ..refusal(status, body) }
    }

    /// The complete body of a response, up to a maximum size.
    pub(crate) async fn whole(&self, body: Incoming, bytes_max: usize) -> Result<Bytes, Failure> {
        let body = Limited::new(body, bytes_max).collect().await;
        body.map(http_body_util::Collected::to_bytes)
            .map_err(|error| unreachable(&self.place, &error.to_string()))
    }

    /// Sends a request and reads the whole response, both with limits.
    async fn send(
        &mut self,
        method: Method,
        path: &str,
        body: Bytes,
    ) -> Result<(StatusCode, Bytes), Failure> {
        let mut request = Request::builder()
            .method(method)
            .uri(path)
            .header(header::CONTENT_TYPE, "application/json")
            .body(full(body))
            .map_err(|error| Failure::failed(error.to_string()))?;
        request.headers_mut().extend(self.headers.clone());
        request.headers_mut().insert(header::USER_AGENT, USER_AGENT);
        self.reconnect().await?;
        let (clock, has_time_limit) = (self.runtime.clock.clone(), self.has_time_limit);
        let whole = async {
            let sent = self.sender.send_request(request).await;
            let (head, body) =
                sent.map_err(|error| unreachable(&self.place, &error.to_string()))?.into_parts();
            Ok((head.status, self.whole(body, ANSWER_BYTES_MAX).await?))
        };
        if !has_time_limit {
            return whole.await;
        }
        dockless_runtime::timeout(&*clock, ANSWER_TIME_MAX, whole).await.unwrap_or_else(|_| {
            Err(unreachable(&self.place, &format!("no answer within {} s", ANSWER_TIME_MAX.as_secs())))
        })
    }
}

fn full(bytes: Bytes) -> Body {
    Full::new(bytes).map_err(|never| match never {}).boxed_unsync()
}

fn encode(request: &impl Serialize) -> Result<Bytes, Failure> {
    let bytes = serde_json::to_vec(request);
    bytes.map(Bytes::from).map_err(|error| Failure::failed(format!("cannot encode the request: {error}")))
}

fn decode<T: DeserializeOwned>(path: &str, response: &[u8]) -> Result<T, Failure> {
    serde_json::from_slice(response).map_err(|error| {
        Failure::failed(format!("the node sent an invalid response for {path}: {error}"))
            .hint("the node and this command may have different versions; compare `dockless status` and `dockless version`")
    })
}

/// The error for a failed connection, with a hint.
fn not_connected(disk: &dyn Disk, data: &Path, socket: &Path, error: &std::io::Error) -> Failure {
    match error.kind() {
        ErrorKind::NotFound | ErrorKind::ConnectionRefused => {
            let own = rustix::process::geteuid().as_raw();
            not_running(data, ForeignNode::find(disk, Path::new(PROC), own))
        }
        ErrorKind::PermissionDenied => {
            Failure::failed(format!("this user may not connect to the node at `{}`", data.display()))
                .hint("run it as the user the node runs as, or as root")
        }
        _ => unreachable(&socket.display().to_string(), &error.to_string()),
    }
}

/// The error if no node runs with the data directory `data`; `other` is a node of another user.
fn not_running(data: &Path, other: Option<ForeignNode>) -> Failure {
    let mut message = format!("no node is running at `{}`", data.display());
    let start = format!("start one with `dockless serve --data {}`", data.display());
    let hint = match other {
        None => format!("{start}, or name the data directory of one that runs with `--data DIR`"),
        Some(node) => {
            message.push_str(&format!(", but {} runs one (process {})", node.user_name(), node.process));
            let ask = match node.user {
                0 => "ask that one as root, for example with `sudo`",
                _ => "ask that one as its user, or as root with `--data DIR`",
            };
            format!("{ask}; or {start}")
        }
    };
    Failure { exit: Exit::Unreachable, message, hint: Some(hint) }
}

/// The error for a node that cannot be reached.
fn unreachable(place: &str, reason: &str) -> Failure {
    let message = format!("cannot connect to the node at `{place}`: {reason}");
    Failure { exit: Exit::Unreachable, message, hint: None }
}

/// The error in a response: the error body of the distribution specification.
fn refusal(status: StatusCode, body: &[u8]) -> Failure {
    /// The calls for signed files have errors of their own form.
    #[derive(Deserialize)]
    struct OfSignedFiles {
        #[serde(rename = "Error")]
        message: String,
    }
    let first = serde_json::from_slice(body).ok().and_then(|body: ErrorBody| body.errors.into_iter().next());
    let message = match first {
        Some(error) if error.message.is_empty() => error.code.to_string(),
        Some(error) => error.message,
        None => serde_json::from_slice(body)
            .map_or_else(|_| status.to_string(), |body: OfSignedFiles| body.message),
    };
    let exit = if status == StatusCode::NOT_FOUND { Exit::NotFound } else { Exit::Failed };
    Failure { exit, message, hint: None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_contains_the_message_of_the_node() {
        let table = [
            (
                404,
                r#"{"errors":[{"code":"NAME_UNKNOWN","message":"no repository `a`"}]}"#,
                Exit::NotFound,
                "no repository `a`",
            ),
            (405, r#"{"errors":[{"code":"UNSUPPORTED"}]}"#, Exit::Failed, "UNSUPPORTED"),
            (500, "<html>", Exit::Failed, "500 Internal Server Error"),
        ];
        for (status, body, exit, message) in table {
            let failure = refusal(StatusCode::from_u16(status).unwrap(), body.as_bytes());
            assert_eq!((failure.exit, failure.message.as_str()), (exit, message));
        }
    }

    #[test]
    fn a_user_without_a_node_is_told_about_that_of_root() {
        let node = ForeignNode { process: 7, user: 0 };
        let failure = not_running(Path::new("/home/you/data"), Some(node));
        assert_eq!(failure.exit, Exit::Unreachable);
        assert!(failure.message.ends_with("but root runs one (process 7)"), "{}", failure.message);
        let hint = failure.hint.unwrap();
        assert!(hint.contains("`sudo`") && hint.contains("dockless serve --data /home/you/data"), "{hint}");
    }

    #[tokio::test]
    async fn without_a_node_the_error_explains_how_to_start_one() {
        let directory = tempfile::tempdir().unwrap();
        let failure = AdminClient::connect(directory.path()).await.err().unwrap();
        assert_eq!(failure.exit, Exit::Unreachable);
        assert!(failure.hint.unwrap().contains("dockless serve --data"), "{}", failure.message);
    }
}
