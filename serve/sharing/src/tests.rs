//! The server with the messages of clients, on a real directory.
#![expect(clippy::disallowed_methods, reason = "the tests look at the real directory")]

use std::fs;

use bytes::{Buf as _, Bytes};
use dockless_fuse::{Errno, ROOT_INODE, Request, operation as op};
use proptest::prelude::*;
use rustix::fs::OFlags;
use tempfile::TempDir;

use crate::deleted::{FILES_MAX, GRACE_TICKS};
use crate::inodes::CACHED_MAX;
use crate::listener::raise_open_files_limit;
use crate::message::{Message, Reply, encode_ids};
use crate::server::{REPLIES_MAX, SESSION_TICKS, Server};

/// A server of `root`, beside which is a file `secret`. Clients 1 and 2 have sessions.
struct Fixture {
    directory: TempDir,
    server: Server,
}

impl Fixture {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        fs::create_dir_all(directory.path().join("root/a/b")).unwrap();
        fs::write(directory.path().join("root/file"), "").unwrap();
        fs::write(directory.path().join("secret"), "secret").unwrap();
        Self::serve(directory, 0)
    }

    fn serve(directory: TempDir, watermark: u64) -> Self {
        let fixture = Self { server: Server::new(&directory.path().join("root")).unwrap(), directory };
        for client in [1, 2] {
            fixture.send(&Message::Hello { client, watermark });
        }
        fixture
    }

    fn send(&self, message: &Message) -> Reply {
        Reply::decode(self.server.answer(message.encode()).into()).unwrap()
    }

    /// Sends a request as a retry, which the server cannot tell from a first attempt that got lost.
    fn call(
        &self,
        (client, id): (u64, u64),
        operation: u32,
        inode: u64,
        body: &[&[u8]],
    ) -> Result<Bytes, Errno> {
        let (uid, gid) = (rustix::process::geteuid().as_raw(), rustix::process::getegid().as_raw());
        let request = Request { id, operation, inode, uid, gid, body: body.concat().into() };
        match self.send(&Message::Request { client, retry: true, request }) {
            Reply::Done(result) => result,
            Reply::NoSession => Err(Errno::NOTCONN),
        }
    }

    fn lookup(&self, directory: u64, name: &str) -> Result<u64, Errno> {
        self.call((1, 0), op::LOOKUP, directory, &[name.as_bytes()]).map(|mut entry| entry.get_u64_ne())
    }

    /// Opens `file` with the handle 2, and returns its id.
    fn open(&self, client: u64) -> u64 {
        let file = self.lookup(ROOT_INODE, "file").unwrap();
        self.call((client, 2), op::OPEN, file, &[&[0; 8]]).unwrap();
        file
    }

    fn append(&self, id: u64, file: u64) -> Result<Bytes, Errno> {
        let flags = OFlags::APPEND.bits().to_ne_bytes();
        self.call((1, id), op::WRITE, file, &[&2_u64.to_ne_bytes(), &[0; 24], &flags, &[0; 4], b"x"])
    }

    fn lock(&self, request: (u64, u64), file: u64) -> Result<Bytes, Errno> {
        self.call(request, op::SETLK, file, &[&2_u64.to_ne_bytes(), &[0; 24], &1_u32.to_ne_bytes(), &[0; 12]])
    }

    fn read(&self, path: &str) -> String {
        fs::read_to_string(self.directory.path().join(path)).unwrap()
    }
}

#[test]
fn a_repeated_append_or_rename_runs_once() {
    let fixture = Fixture::new();
    let file = fixture.open(1);
    for id in [4, 4, 6, 4] {
        fixture.append(id, file).unwrap();
    }
    for _ in 0..2 {
        fixture.call((1, 8), op::RENAME, ROOT_INODE, &[&ROOT_INODE.to_ne_bytes(), b"file\0new\0"]).unwrap();
    }
    assert_eq!(fixture.read("root/new"), "xx");
}

#[test]
fn a_change_whose_reply_was_dropped_fails_instead_of_running_again() {
    let fixture = Fixture::new();
    let file = fixture.open(1);
    for id in 0..=REPLIES_MAX as u64 {
        fixture.append(4 + id, file).unwrap();
    }
    assert_eq!(fixture.append(4, file), Err(Errno::IO));
    assert_eq!(fixture.read("root/file").len(), REPLIES_MAX + 1);
}

#[test]
fn a_new_server_finds_directories_and_refuses_old_handles_and_changes() {
    let old = Fixture::new();
    let (file, directory) = (old.open(1), old.lookup(old.lookup(ROOT_INODE, "a").unwrap(), "b").unwrap());
    let new = Fixture::serve(old.directory, 10);
    assert_eq!(new.lookup(ROOT_INODE, "file"), Ok(file));
    assert_eq!(new.append(12, file), Err(Errno::IO));
    let mkdir =
        |id| new.call((1, id), op::MKDIR, directory, &[&0o700_u32.to_ne_bytes(), &[0; 4], b"c"]).map(drop);
    assert_eq!((mkdir(10), mkdir(14)), (Err(Errno::IO), Ok(())));
    assert!(new.directory.path().join("root/a/b/c").is_dir());
}

#[test]
fn a_file_is_found_by_its_id_after_a_walk_and_by_a_new_server() {
    raise_open_files_limit().unwrap();
    let old = Fixture::new();
    let root = old.directory.path().join("root");
    let file = old.lookup(ROOT_INODE, "file").unwrap();
    for number in 0..=CACHED_MAX {
        fs::write(root.join(number.to_string()), "").unwrap();
        old.lookup(ROOT_INODE, &number.to_string()).unwrap();
    }
    old.call((1, 2), op::OPEN, file, &[&[0; 8]]).unwrap();
    fs::rename(root.join("file"), root.join("a/b/moved")).unwrap();
    let new = Fixture::serve(old.directory, 0);
    new.call((1, 2), op::OPEN, file, &[&[0; 8]]).unwrap();
    new.append(4, file).unwrap();
    assert_eq!(new.read("root/a/b/moved"), "x");
    assert_eq!(new.call((1, 6), op::GETATTR, file ^ 1 << 40, &[]), Err(Errno::STALE));
}

#[test]
fn a_deleted_file_stays_until_all_kernels_have_forgotten_it() {
    raise_open_files_limit().unwrap();
    let fixture = Fixture::new();
    let file = fixture.lookup(ROOT_INODE, "file").unwrap();
    let report = |client, ids: &[u64]| fixture.send(&Message::Forgotten { client, ids: ids.to_vec() });
    let after_ticks = || {
        (0..2 * GRACE_TICKS).for_each(|_| drop(fixture.send(&Message::Tick { stop: false })));
        fixture.call((1, 0), op::GETATTR, file, &[]).map(drop)
    };
    report(1, &[]);
    report(2, &[]);
    fixture.call((1, 2), op::UNLINK, ROOT_INODE, &[b"file"]).unwrap();
    assert_eq!(after_ticks(), Ok(()));
    assert_eq!(report(2, &[]), Reply::Done(Ok(encode_ids(&[file]))));
    report(1, &[file]);
    for id in 0..=FILES_MAX as u64 {
        fs::write(fixture.directory.path().join("root/flood"), "").unwrap();
        fixture.call((1, 4 + id), op::UNLINK, ROOT_INODE, &[b"flood"]).unwrap();
    }
    assert_eq!(after_ticks(), Ok(()));
    report(2, &[file]);
    assert_eq!(after_ticks(), Err(Errno::STALE));
}

#[test]
fn changes_after_the_first_new_request_are_retried_without_a_ping() {
    let fixture = Fixture::serve(Fixture::new().directory, u64::MAX);
    let body = Bytes::from_static(&[0; 16]);
    let request = Request { id: 10, operation: op::GETATTR, inode: ROOT_INODE, uid: 0, gid: 0, body };
    fixture.send(&Message::Request { client: 1, retry: false, request });
    let mode = 0o700_u32.to_ne_bytes();
    let mkdir = |id| fixture.call((1, id), op::MKDIR, ROOT_INODE, &[&mode, &[0; 4], b"c"]).map(drop);
    assert_eq!((mkdir(8), mkdir(12)), (Err(Errno::IO), Ok(())));
}

#[test]
fn a_silent_client_loses_its_locks_and_handles() {
    let fixture = Fixture::new();
    let (file, _) = (fixture.open(1), fixture.open(2));
    fixture.lock((1, 4), file).unwrap();
    for _ in 0..=SESSION_TICKS {
        assert_eq!(fixture.lock((2, 4), file), Err(Errno::AGAIN));
        fixture.send(&Message::Tick { stop: true });
    }
    fixture.lock((2, 4), file).unwrap();
    assert_eq!(fixture.append(6, file), Err(Errno::NOTCONN));
    fixture.send(&Message::Hello { client: 1, watermark: 6 });
    assert_eq!(fixture.append(8, file), Err(Errno::IO));
    assert!(!fixture.server.has_stopped());
}

#[test]
fn no_name_or_link_leads_out_of_the_directory() {
    let fixture = Fixture::new();
    for name in ["..", ".", "../secret", "a/../../secret"] {
        assert_eq!(fixture.lookup(ROOT_INODE, name), Err(Errno::INVAL), "{name}");
        let rename = [&ROOT_INODE.to_ne_bytes()[..], b"file\0", name.as_bytes()];
        assert_eq!(fixture.call((1, 2), op::RENAME, ROOT_INODE, &rename), Err(Errno::INVAL));
    }
    let link =
        |id, body: &[u8]| fixture.call((1, id), op::SYMLINK, ROOT_INODE, &[body]).unwrap().get_u64_ne();
    let (to_parent, to_secret) = (link(4, b"up\0..\0"), link(6, b"out\0../secret\0"));
    assert_eq!(fixture.lookup(to_parent, "secret"), Err(Errno::NOTDIR));
    assert_eq!(fixture.call((1, 8), op::OPEN, to_secret, &[&[0; 8]]), Err(Errno::INVAL));
    let secret = || fs::metadata(fixture.directory.path().join("secret")).unwrap();
    let before = secret();
    // Mode, size and modification time, each set to 0.
    for valid in [1_u32, 8, 32] {
        let _ = fixture.call(
            (1, 10 + u64::from(valid)),
            op::SETATTR,
            to_secret,
            &[&valid.to_ne_bytes(), &[0; 84]],
        );
    }
    assert_eq!(
        (secret().permissions(), secret().modified().unwrap()),
        (before.permissions(), before.modified().unwrap())
    );
    assert_eq!(fixture.read("secret"), "secret");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]
    #[test]
    fn any_message_gets_a_reply(requests in prop::collection::vec((0_u32..50, any::<Vec<u8>>()), 0..40)) {
        let fixture = Fixture::new();
        for (id, (operation, body)) in (2..).zip(requests) {
            // With arbitrary bytes these would create devices, or take the test's own permissions away.
            if ![op::MKNOD, op::SETATTR].contains(&operation) {
                let _ = fixture.call((1, id), operation, ROOT_INODE, &[&body]);
            }
            prop_assert!(Reply::decode(fixture.server.answer(body.into()).into()).is_some());
        }
    }
}
