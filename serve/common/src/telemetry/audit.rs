//! The audit log: a line of JSON for each change, each login, each refused attempt and each unconfirmed tag.
//!
//! A response is sent only after its entry was queued, and the queue is bounded: when the disk does not keep up, changes
//! wait.

use std::io::{self, ErrorKind, Write as _};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use dockless_oci::{RepositoryName, Tag};
use dockless_registry::{Caller, DeletedTags, Doubt};
use dockless_runtime::disk::{self, DiskFile, OpenMode};
use dockless_runtime::entropy::hex_id;
use dockless_runtime::{Disk, Lru, ProblemKind, Runtime};
use http::{HeaderMap, Method, Response, StatusCode, header};
use serde::Serialize;
use tokio::sync::{mpsc, oneshot};

use crate::auth::credentials::credentials;
use crate::telemetry::description::{Facts, RETENTION, UNCONFIRMED};
use crate::telemetry::details::Details;
use crate::telemetry::recent::{Class, RecentEvents};
use crate::telemetry::record::RequestRecord;

/// The entries that wait to be written, about 400 bytes each.
const QUEUE_MAX: usize = 1024;

/// The longest user name of a refused login that is logged. Longer ones are rather secrets in the wrong place.
const CLAIMED_BYTES_MAX: usize = 64;

/// The beginning of tokens, which some clients send as the user.
const TOKEN_PREFIX: &str = "dockless_";

/// How often a client is logged that sends its credentials with every request or pull.
const LOGIN_EVERY: Duration = Duration::from_secs(3600);

/// Where the entries go.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AuditTarget {
    /// Standard output.
    Output,
    /// A file, which only the node's user may read. It may be renamed or truncated at any time; the next entry creates it
    /// again.
    File(PathBuf),
}

/// Writes the audit log. Clones share it.
#[derive(Clone, Debug)]
pub struct AuditLog {
    /// `None` without a target.
    sender: Option<mpsc::Sender<Message>>,
    recent: Option<Arc<RecentEvents>>,
    /// When each combination of user, token and address was last logged as a login.
    logins: Arc<Lru<String, Duration>>,
}

#[derive(Debug)]
enum Message {
    Entry(Vec<u8>),
    Flush(oneshot::Sender<()>),
}

/// One line.
#[derive(Debug, Default, Serialize)]
pub struct AuditLine<'a> {
    /// RFC 3339, UTC.
    time: String,
    /// `done`, `refused` or `interrupted`.
    result: &'static str,
    /// `login` or `logout`; absent for changes.
    #[serde(skip_serializing_if = "Option::is_none")]
    event: Option<&'static str>,
    /// The user; `-` without a login.
    user: &'a str,
    /// The id of the personal token or robot's token that was used.
    #[serde(skip_serializing_if = "Option::is_none")]
    token: Option<&'a str>,
    /// The user of a refused login, as the client sent it.
    #[serde(skip_serializing_if = "Option::is_none")]
    claimed: Option<String>,
    /// The client's address.
    address: &'a str,
    method: &'a str,
    /// Path and query without secrets.
    target: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    repository: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    organisation: Option<&'a str>,
    /// The manifest or blob that was stored.
    #[serde(skip_serializing_if = "Option::is_none")]
    digest: Option<&'a str>,
    #[serde(skip_serializing_if = "serde_json::Map::is_empty")]
    details: serde_json::Map<String, serde_json::Value>,
    status: u16,
    request_id: &'a str,
    client: &'a str,
    /// The monotonic time of a login that clients repeat by themselves.
    #[serde(skip)]
    routine: Option<Duration>,
    #[serde(skip)]
    route: &'a str,
}

impl<'a> AuditLine<'a> {
    /// An entry with what is known without the response.
    fn new(record: &'a RequestRecord, result: &'static str, status: StatusCode) -> Self {
        Self {
            time: time(record.clock.unix_ms()),
            result,
            event: None,
            user: &record.subject,
            token: record.token.as_deref(),
            claimed: None,
            address: &record.peer,
            method: record.method.as_str(),
            target: &record.target,
            repository: record.repository.as_ref().map(|name| name.as_str()),
            organisation: record.organisation.as_deref(),
            digest: None,
            details: record.known_details().map(|details| details.0).unwrap_or_default(),
            status: status.as_u16(),
            request_id: &record.request_id,
            client: &record.user_agent,
            routine: None,
            route: record.route,
        }
    }

    fn class(&self) -> Class {
        let is_read = ["GET", "HEAD"].contains(&self.method);
        let is_change = self.result != REFUSED && self.event.is_none() && !is_read;
        if is_change && !["upload", "objects"].contains(&self.route) { Class::Change } else { Class::Routine }
    }

    fn line(&self) -> Vec<u8> {
        #[derive(Serialize)]
        struct Line<'a> {
            #[serde(flatten)]
            entry: &'a AuditLine<'a>,
            kind: &'static str,
            summary: String,
        }
        let Self { route, result, event, method, target, repository, organisation, .. } = *self;
        let (user, details) = (self.claimed.as_deref().unwrap_or(self.user), &self.details);
        let facts = Facts { route, result, event, user, method, target, repository, organisation, details };
        let (kind, summary) = facts.describe();
        let line = Line { entry: self, kind: kind.name(), summary };
        let mut line = serde_json::to_vec(&line).expect("strings and integers always serialise");
        line.push(b'\n');
        line
    }
}

fn time(unix_ms: u64) -> String {
    let time = i64::try_from(unix_ms).ok().and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok());
    time.unwrap_or_default().to_string()
}

impl AuditLog {
    /// Starts to write to a target, and to the recent events.
    ///
    /// # Errors
    /// If the file cannot be opened or created.
    pub async fn open(
        runtime: &Runtime,
        target: Option<AuditTarget>,
        recent: Option<Arc<RecentEvents>>,
    ) -> io::Result<Self> {
        let Some(target) = target else { return Ok(Self { sender: None, recent, logins: Arc::default() }) };
        let (disk, opened) = (runtime.disk.clone(), target.clone());
        let open = move || match &opened {
            AuditTarget::Output => Ok(None),
            AuditTarget::File(path) => open(&*disk, path).map(Some),
        };
        let file = runtime.blocking("open audit log", open).await.map_err(io::Error::other)??;
        let (sender, receiver) = mpsc::channel(QUEUE_MAX);
        runtime.spawn("audit log", run(runtime.clone(), target, file, receiver));
        Ok(Self { sender: Some(sender), recent, logins: Arc::default() })
    }

    /// Whether requests get entries. The recent events alone are kept only while there are users.
    #[must_use]
    pub fn is_on(&self, has_logins: bool) -> bool {
        self.sender.is_some() || (has_logins && self.recent.is_some())
    }

    /// The latest entries.
    #[must_use]
    pub fn recent(&self) -> Option<&Arc<RecentEvents>> {
        self.recent.as_ref()
    }

    /// Adds an entry.
    pub async fn write(&self, entry: &AuditLine<'_>) {
        if let Some(now) = entry.routine {
            let client = format!("{} {} {}", entry.address, entry.token.unwrap_or_default(), entry.user);
            if self.logins.get(&client).is_some_and(|logged| now < logged + LOGIN_EVERY) {
                return;
            }
            self.logins.insert(client, now);
        }
        let line = entry.line();
        self.recent.iter().for_each(|recent| recent.add(entry.class(), line.clone()));
        if let Some(sender) = &self.sender {
            // The writer ends only with the process.
            let _ = sender.send(Message::Entry(line)).await;
        }
    }

    /// Adds a change whose client disconnected before the response. It may have been made nevertheless.
    pub(crate) fn write_interrupted(&self, record: &RequestRecord, status: StatusCode) {
        if record.method.is_safe() || ["member", "token", "upload"].contains(&record.route) {
            return;
        }
        self.write_at_once(Class::Routine, &AuditLine::new(record, "interrupted", status));
    }

    /// Adds the deletion of tags by a retention rule.
    pub fn write_expired(&self, runtime: &Runtime, repository: &RepositoryName, tags: &[Tag]) {
        let request_id = hex_id(&*runtime.entropy, 8);
        let entry = AuditLine {
            time: time(runtime.clock.unix_ms()),
            result: DONE,
            user: RETENTION,
            repository: Some(repository.as_str()),
            details: Details::of_deleted(tags, 0).0,
            request_id: &request_id,
            ..AuditLine::default()
        };
        self.write_at_once(Class::Change, &entry);
    }

    /// For callers that cannot wait for the disk.
    fn write_at_once(&self, class: Class, entry: &AuditLine<'_>) {
        self.recent.iter().for_each(|recent| recent.add(class, entry.line()));
        if self.sender.as_ref().is_some_and(|sender| sender.try_send(Message::Entry(entry.line())).is_err()) {
            tracing::error!(entries = %String::from_utf8_lossy(&entry.line()), "cannot write to the audit log");
        }
    }

    /// Waits until all entries so far are written.
    pub async fn flush(&self) {
        let (done, written) = oneshot::channel();
        if let Some(recent) = &self.recent {
            recent.flush().await;
        }
        if let Some(sender) = &self.sender
            && sender.send(Message::Flush(done)).await.is_ok()
        {
            let _ = written.await;
        }
    }
}

const UNWRITTEN: ProblemKind = ProblemKind::warning(
    "audit",
    "cannot write to the audit log",
    "its entries go to the normal log",
    "make `audit.file` writable, or free space there",
);

/// Writes entries until the last sender is gone.
async fn run(
    runtime: Runtime,
    target: AuditTarget,
    mut file: Option<Arc<dyn DiskFile>>,
    mut receiver: mpsc::Receiver<Message>,
) {
    let (mut messages, reporter) = (Vec::new(), runtime.reporter());
    while receiver.recv_many(&mut messages, QUEUE_MAX).await > 0 {
        let (mut lines, mut flushed) = (Vec::new(), Vec::new());
        for message in messages.drain(..) {
            match message {
                Message::Entry(line) => lines.extend(line),
                Message::Flush(done) => flushed.push(done),
            }
        }
        if !lines.is_empty() {
            let (disk, target, opened) = (runtime.disk.clone(), target.clone(), file.take());
            let write = move || {
                let written = match &target {
                    AuditTarget::Output => io::stdout().lock().write_all(&lines).map(|()| None),
                    AuditTarget::File(path) => append(&*disk, path, opened, &lines).map(Some),
                };
                written.map_err(|error| (error, lines))
            };
            match runtime.blocking("write audit log", write).await {
                Ok(Ok(opened)) => {
                    file = opened;
                    reporter.set(None);
                }
                // The next entries try again. These are at least in the other log.
                Ok(Err((error, lines))) => {
                    let entries = String::from_utf8_lossy(&lines);
                    tracing::error!(%error, %entries, "cannot write to the audit log");
                    reporter.replace([UNWRITTEN.with(error)]);
                }
                Err(_) => return,
            }
        }
        for done in flushed {
            let _ = done.send(());
        }
    }
}

/// Appends to the file at `path`, which is another one than before if that was renamed.
fn append(
    disk: &dyn Disk,
    path: &std::path::Path,
    opened: Option<Arc<dyn DiskFile>>,
    lines: &[u8],
) -> io::Result<Arc<dyn DiskFile>> {
    let current = disk.stat(path).ok().map(|stat| stat.inode);
    let same = |file: &Arc<dyn DiskFile>| file.stat().is_ok_and(|stat| Some(stat.inode) == current);
    let file = match opened.filter(same) {
        Some(file) => file,
        None => open(disk, path)?,
    };
    let end = file.stat()?.size;
    disk::write_all_at(&*file, lines, end)?;
    Ok(file)
}

fn open(disk: &dyn Disk, path: &std::path::Path) -> io::Result<Arc<dyn DiskFile>> {
    match disk.open(path, OpenMode::ReadWrite) {
        Err(error) if error.kind() == ErrorKind::NotFound => disk.open(path, OpenMode::CreateNewPrivate),
        opened => opened,
    }
}

/// What happened to the login of a browser, as an extension of the response.
#[derive(Clone)]
pub enum SessionEvent {
    /// A user logged in.
    Began(Caller),
    /// With the name that was claimed.
    Refused(Option<String>),
    /// The user logged out.
    Ended,
}

/// Marks a response to a request that has only shown what would change, and so is no event.
#[derive(Clone, Copy)]
pub struct Preview;

impl Preview {
    /// Marks a response if it `is_preview`.
    pub fn mark<B>(mut response: Response<B>, is_preview: bool) -> Response<B> {
        if is_preview {
            response.extensions_mut().insert(Self);
        }
        response
    }
}

/// What a request was about, where only its body says so; an extension of the response. Owners see the entries of their
/// organisation.
#[derive(Clone)]
pub enum Concerns {
    /// A repository, or a pattern.
    Repository(String),
    Organisation(String),
}

impl Concerns {
    /// Adds a repository to the entry of a response.
    pub fn repository<B>(mut response: Response<B>, name: &str) -> Response<B> {
        response.extensions_mut().insert(Self::Repository(name.to_owned()));
        response
    }

    /// Adds the owner of a token to the entry of a response. Only a robot can belong to an organisation.
    pub fn owner<B>(mut response: Response<B>, owner: &str, is_robot: bool) -> Response<B> {
        if is_robot {
            response.extensions_mut().insert(Self::Organisation(owner.to_owned()));
        }
        response
    }
}

/// The entry of a request, if it changed something, logged in or was refused.
pub fn entry<'a>(
    record: &'a RequestRecord,
    headers: &HeaderMap,
    response: &'a Response<impl Sized>,
) -> Option<AuditLine<'a>> {
    let status = response.status();
    let (mut user, mut token) = (record.subject.as_str(), record.token.as_deref());
    let (mut in_form, mut routine) = (None, None);
    let claimed = || record.claimed.clone().or_else(|| claimed(headers));
    let (result, event) = match (response.extensions().get(), result(record, headers, response)) {
        (Some(SessionEvent::Began(caller)), _) => {
            (user, token) = (caller.subject(), caller.login_token());
            (DONE, Some(LOGIN))
        }
        (Some(SessionEvent::Refused(name)), _) => {
            in_form = name.as_deref().map(shown);
            (REFUSED, Some(LOGIN))
        }
        (Some(SessionEvent::Ended), _) => (DONE, Some("logout")),
        (None, Some(result)) => (result, (user == "-" && claimed().is_some()).then_some(LOGIN)),
        (None, None) if is_login(record, headers) => {
            // `docker login` asks for a token without a scope.
            let is_explicit =
                record.route == "token" && record.method == Method::GET && !record.target.contains("scope=");
            routine = (!is_explicit).then_some(record.began);
            (DONE, Some(LOGIN))
        }
        (None, None) => return None,
    };
    let digest = response.headers().get("docker-content-digest").and_then(|digest| digest.to_str().ok());
    let mut entry = AuditLine {
        event,
        user,
        token,
        claimed: if result == REFUSED && record.subject == "-" { claimed() } else { in_form },
        digest: digest.filter(|_| result == DONE && event.is_none()),
        routine,
        ..AuditLine::new(record, result, status)
    };
    match response.extensions().get() {
        Some(Concerns::Repository(name)) => entry.repository = Some(name),
        Some(Concerns::Organisation(name)) => entry.organisation = Some(name),
        None => {}
    }
    if let Some(Details(attached)) = response.extensions().get() {
        entry.details.extend(attached.clone());
    }
    if let Some(DeletedTags { tags, more }) = response.extensions().get() {
        entry.details.extend(Details::of_deleted(tags, *more).0);
    }
    if let Some(doubt) = response.extensions().get::<Doubt>() {
        entry.details.insert(UNCONFIRMED.to_owned(), doubt.name().into());
    }
    Some(entry)
}

const DONE: &str = "done";
const REFUSED: &str = "refused";
const LOGIN: &str = "login";

/// Whether a request had credentials that were accepted.
fn is_login(record: &RequestRecord, headers: &HeaderMap) -> bool {
    let has_credentials = match record.route {
        "token" | "objects" => true,
        "member" | "page" => false,
        _ => headers.contains_key(header::AUTHORIZATION),
    };
    has_credentials && !["-", "anonymous"].contains(&record.subject.as_str())
}

/// What became of the request, if that belongs into the log.
fn result(
    record: &RequestRecord,
    headers: &HeaderMap,
    response: &Response<impl Sized>,
) -> Option<&'static str> {
    // Members of a swarm pass on what was logged where it was done.
    if record.route == "member" {
        return None;
    }
    let status = response.status();
    let reads = [Method::GET, Method::HEAD, Method::OPTIONS].contains(&record.method);
    // An air-gapped mirror answers every pull without its upstream registry.
    let is_unconfirmed = response.extensions().get::<Doubt>().is_some_and(|doubt| *doubt != Doubt::Upstream);
    match status {
        _ if is_unconfirmed => Some(DONE),
        StatusCode::UNAUTHORIZED => (!is_negotiation(record, headers, response)).then_some(REFUSED),
        StatusCode::FORBIDDEN | StatusCode::TOO_MANY_REQUESTS => Some(REFUSED),
        // A node that is read-only, a tag that is immutable, a disk that is full.
        StatusCode::METHOD_NOT_ALLOWED | StatusCode::CONFLICT | StatusCode::PAYLOAD_TOO_LARGE if !reads => {
            Some(REFUSED)
        }
        // The metrics answer a wrong password as they answer anybody.
        StatusCode::OK if record.route == "metrics" && record.subject == "-" => Some(REFUSED),
        // Without a session.
        StatusCode::SEE_OTHER if record.target == "/logout" => None,
        // Uploads change something when they end.
        StatusCode::ACCEPTED | StatusCode::NO_CONTENT if record.route == "upload" => None,
        _ if reads || record.route == "token" || response.extensions().get::<Preview>().is_some() => None,
        _ => (status.is_success() || status.is_redirection()).then_some(DONE),
    }
}

/// Whether a client only learned how to log in, or which token to get.
fn is_negotiation(record: &RequestRecord, headers: &HeaderMap, response: &Response<impl Sized>) -> bool {
    if !headers.contains_key(header::AUTHORIZATION) {
        // Clients that can log in often begin without. Forms have their password in the body.
        return record.claimed.is_none() && record.route != "page";
    }
    let challenge = response.headers().get(header::WWW_AUTHENTICATE).and_then(|value| value.to_str().ok());
    !["-", "anonymous"].contains(&record.subject.as_str())
        && challenge.is_some_and(|text| text.contains("insufficient_scope"))
}

/// The user of a password that was refused.
fn claimed(headers: &HeaderMap) -> Option<String> {
    match credentials(headers) {
        Ok(dockless_registry::Credentials::Basic { user, .. }) => Some(shown(&user)),
        _ => None,
    }
}

/// A user name from a client, unless it rather is a secret.
pub fn shown(user: &str) -> String {
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.@+$".contains(&byte);
    if user.len() <= CLAIMED_BYTES_MAX && !user.starts_with(TOKEN_PREFIX) && user.bytes().all(allowed) {
        user.to_owned()
    } else {
        "[redacted]".to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_rather_a_secret_than_a_name_is_redacted() {
        for name in ["alice", "robot$ci", "a.b@example.org"] {
            assert_eq!(shown(name), name);
        }
        for secret in ["dockless_0123456789abcdef", "correct horse", "p\u{e4}ssword", &"x".repeat(65)] {
            assert_eq!(shown(secret), "[redacted]");
        }
    }
}
