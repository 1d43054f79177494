//! The sessions of clients, in which a request that changes something runs at most once.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::path::Path;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use dockless_fuse::{Errno, Request, operation as op};
use parking_lot::Mutex;
use rustix::fs::{Mode, OFlags};

use crate::files::Files;
use crate::inodes::Inodes;
use crate::message::{ClientId, Message, Reply, encode_ids};

/// The ticks without a message after which a client loses its open files and locks. A restart of its node takes less.
pub(crate) const SESSION_TICKS: u32 = 60;
/// Replies that are kept for each client: many times the requests that it has under way.
pub(crate) const REPLIES_MAX: usize = 4096;
/// Mounts of one directory.
const SESSIONS_MAX: usize = 256;

/// The reply to a request. A second attempt waits here while the first one runs.
type Outcome = Arc<OnceLock<Result<Bytes, Errno>>>;

/// Serves a directory to clients.
pub struct Server {
    files: Files,
    /// `None` once the server has stopped.
    sessions: Mutex<Option<HashMap<ClientId, Session>>>,
}

#[derive(Default)]
struct Session {
    silent_ticks: u32,
    /// Requests up to this id may have been run by an earlier server or session.
    watermark: u64,
    /// The highest id whose reply was dropped.
    forgotten: u64,
    replies: BTreeMap<u64, Outcome>,
}

impl Server {
    /// Opens the directory.
    ///
    /// # Errors
    /// It cannot be opened.
    pub fn new(root: &Path) -> io::Result<Self> {
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let inodes = Inodes::new(rustix::fs::open(root, flags, Mode::empty())?);
        Ok(Self { files: Files::new(inodes), sessions: Mutex::new(Some(HashMap::new())) })
    }

    /// Answers a message. Blocks.
    pub fn answer(&self, message: Bytes) -> Vec<u8> {
        let done = |()| Reply::Done(Ok(Bytes::new()));
        let reply = match Message::decode(message) {
            Some(Message::Request { client, retry, request }) => self.run(client, retry, &request),
            Some(Message::Hello { client, watermark }) => self.begin(client, watermark).map(done),
            Some(Message::Ping { client, watermark }) => self.session(client, |session| {
                // A client that had just restarted did not know it yet.
                if session.watermark == u64::MAX {
                    session.watermark = watermark;
                }
                done(())
            }),
            Some(Message::Forgotten { client, ids }) => self.session(client, |_| {
                Reply::Done(Ok(encode_ids(&self.files.inodes.deleted.lock().report(client, &ids))))
            }),
            Some(Message::Goodbye { client }) => {
                self.end(client);
                None
            }
            Some(Message::Tick { stop }) => Some(Reply::Done(Ok(vec![self.tick(stop).into()].into()))),
            Some(Message::Abort) => self.sessions.lock().take().map(drop).map(done),
            None => Some(Reply::Done(Err(Errno::PROTO))),
        };
        reply.unwrap_or(Reply::NoSession).encode()
    }

    pub(crate) fn has_stopped(&self) -> bool {
        self.sessions.lock().is_none()
    }

    fn session<T>(&self, client: ClientId, act: impl FnOnce(&mut Session) -> T) -> Option<T> {
        let mut sessions = self.sessions.lock();
        let session = sessions.as_mut()?.get_mut(&client)?;
        session.silent_ticks = 0;
        Some(act(session))
    }

    fn begin(&self, client: ClientId, watermark: u64) -> Option<()> {
        let mut sessions = self.sessions.lock();
        let sessions = sessions.as_mut().filter(|sessions| sessions.len() < SESSIONS_MAX)?;
        sessions.entry(client).or_insert_with(|| Session { watermark, ..Session::default() });
        Some(())
    }

    fn end(&self, client: ClientId) {
        self.files.close_all(client);
        self.sessions.lock().as_mut().and_then(|sessions| sessions.remove(&client));
    }

    /// Whether the server has stopped.
    fn tick(&self, stop: bool) -> bool {
        let mut expired = Vec::new();
        for (client, session) in self.sessions.lock().iter_mut().flatten() {
            session.silent_ticks += 1;
            expired.extend((session.silent_ticks > SESSION_TICKS).then_some(*client));
        }
        for client in expired {
            self.end(client);
        }
        let released = self.files.inodes.deleted.lock().tick();
        drop(released);
        let mut sessions = self.sessions.lock();
        sessions.take_if(|sessions| stop && sessions.is_empty());
        sessions.is_none()
    }

    fn run(&self, client: ClientId, retry: bool, request: &Request) -> Option<Reply> {
        let run = || self.files.answer(client, request).map(Bytes::from);
        let outcome = match self.session(client, |session| session.outcome(retry, request))? {
            Ok(Some(outcome)) => outcome,
            Ok(None) => return Some(Reply::Done(run())),
            Err(error) => return Some(Reply::Done(Err(error))),
        };
        let reply = outcome.get_or_init(run).clone();
        if reply == Err(Errno::AGAIN) {
            // The client asks again for a lock that it waits for.
            self.session(client, |session| session.replies.remove(&request.id));
        }
        Some(Reply::Done(reply))
    }
}

impl Session {
    /// Where the reply is kept; `None` if the request may run any number of times. `EIO` for a change of which it is
    /// unknown whether it has run.
    fn outcome(&mut self, retry: bool, request: &Request) -> Result<Option<Outcome>, Errno> {
        // A client that had no request at its `Hello` gave no watermark. No earlier server has seen its first new
        // request, or a later one.
        if !retry && self.watermark == u64::MAX {
            self.watermark = request.id.saturating_sub(1);
        }
        if let Some(known) = self.replies.get(&request.id) {
            return Ok(Some(known.clone()));
        }
        match request.operation {
            op::LOOKUP | op::GETATTR | op::READLINK | op::READ | op::READDIR | op::STATFS => return Ok(None),
            op::GETXATTR | op::LISTXATTR | op::GETLK | op::FSYNC | op::FSYNCDIR => return Ok(None),
            op::RELEASE | op::RELEASEDIR => return Ok(None),
            // They change only what ends with the session.
            op::OPEN | op::OPENDIR | op::SETLK | op::SETLKW | op::FLUSH => {}
            _ if request.id <= self.forgotten || (retry && request.id <= self.watermark) => {
                return Err(Errno::IO);
            }
            _ => {}
        }
        if self.replies.len() >= REPLIES_MAX
            && let Some((id, _)) = self.replies.pop_first()
        {
            self.forgotten = self.forgotten.max(id);
        }
        Ok(Some(self.replies.entry(request.id).or_default().clone()))
    }
}
