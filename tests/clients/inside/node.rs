//! The node under test, which also counts the bytes that it sends and receives.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use dockless_oci::digest::Digest;
use dockless_testkit::process::{Options, Process, binary};
use dockless_testkit::push::with_parameter;
use dockless_testkit::{Client, Response};
use serde_json::Value;
use tempfile::TempDir;
use tokio::runtime::Runtime;

use super::layout::{Layout, Stored};
use super::tool::Tool;

/// The maximum overhead of a pull: pings, tokens, repeated manifests, and the metrics page.
const TALK_MAX: u64 = 256 << 10;

/// A running node.
pub(crate) struct Node {
    process: Process,
    runtime: Runtime,
    client: Client,
}

impl Node {
    /// Starts a node without configuration on a free loopback port.
    pub(crate) fn start() -> Self {
        Self::with(&Options::default())
    }

    pub(crate) fn with(options: &Options) -> Self {
        Self::of(Process::start(options))
    }

    /// One whose data is in a directory that exists.
    pub(crate) fn within(directory: Arc<TempDir>, options: &Options) -> Self {
        Self::of(Process::start_in(directory, options))
    }

    fn of(process: Process) -> Self {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let client = process.client();
        Self { process, runtime, client }
    }

    /// Sends all further requests of the test as this user.
    pub(crate) fn asked_by(mut self, user: &str, password: &str) -> Self {
        self.client = self.process.client().with_login(user, password);
        self
    }

    /// Stops the node and starts it again with the same data and port, and the given options.
    pub(crate) fn restarted(self, options: &Options) -> Self {
        let port = Some(self.address().port());
        let (_, directory) = self.process.stop();
        let process = Process::start_in(directory, &Options { port, ..options.clone() });
        let client = process.client();
        Self { process, client, runtime: self.runtime }
    }

    /// Ends the node with SIGKILL, and returns its directory.
    pub(crate) fn kill(self) -> Arc<TempDir> {
        self.process.kill()
    }

    /// Runs a `dockless` command for this node.
    pub(crate) fn command(&self, words: &str) -> Tool {
        Tool::new(binary()).words(words).env("DOCKLESS_DATA", self.data())
    }

    /// The data directory.
    pub(crate) fn data(&self) -> PathBuf {
        self.process.data()
    }

    /// The peak memory usage in bytes, without the pages of the program's file, which are many in a debug build.
    pub(crate) fn memory_peak_bytes(&self) -> u64 {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.process.id())).unwrap();
        let bytes = |name: &str| {
            let line = status.lines().find_map(|line| line.strip_prefix(name)).unwrap();
            line.trim().strip_suffix(" kB").unwrap().parse::<u64>().unwrap() << 10
        };
        bytes("VmHWM:") - bytes("RssFile:")
    }

    /// The total number of bytes read from files and connections.
    pub(crate) fn read_bytes(&self) -> u64 {
        let io = std::fs::read_to_string(format!("/proc/{}/io", self.process.id())).unwrap();
        let line = io.lines().find_map(|line| line.strip_prefix("rchar: ")).unwrap();
        line.parse().unwrap()
    }

    /// The id of the process.
    pub(crate) fn id(&self) -> u32 {
        self.process.id()
    }

    pub(crate) fn signal(&self, signal: rustix::process::Signal) {
        self.process.signal(signal);
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.process.address()
    }

    /// `127.0.0.1:PORT`, the beginning of image names.
    pub(crate) fn host(&self) -> String {
        self.address().to_string()
    }

    /// `127.0.0.1:PORT/NAME`.
    pub(crate) fn image(&self, name: &str) -> String {
        format!("{}/{name}", self.address())
    }

    pub(crate) fn log(&self) -> String {
        self.process.stderr()
    }

    pub(crate) fn get(&self, target: &str) -> Response {
        self.runtime.block_on(self.client.get(target).send())
    }

    /// Runs asynchronous requests of the test.
    pub(crate) fn block_on<T>(&self, work: impl Future<Output = T>) -> T {
        self.runtime.block_on(work)
    }

    pub(crate) fn problems(&self) -> dockless_testkit::ProblemViews {
        self.process.problems()
    }

    pub(crate) fn client(&self) -> &Client {
        &self.client
    }

    /// The value of a counter in `/metrics`.
    pub(crate) fn counter(&self, name: &str) -> u64 {
        let page = self.get("/metrics").expect(200);
        let text = std::str::from_utf8(&page.body).unwrap();
        let line = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        line.and_then(|value| value.parse().ok()).unwrap_or_else(|| panic!("no counter {name} in:\n{text}"))
    }

    fn sent(&self) -> u64 {
        self.counter("dockless_http_sent_bytes_total")
    }

    fn received(&self) -> u64 {
        self.counter("dockless_http_received_bytes_total")
    }

    /// Runs a pull of `content` bytes and checks that the node sent them once.
    #[track_caller]
    pub(crate) fn sends<T>(&self, content: u64, work: impl FnOnce() -> T) -> T {
        let before = self.sent();
        let result = work();
        let sent = self.sent() - before;
        assert!(
            (content..=content + TALK_MAX).contains(&sent),
            "{sent} bytes were sent for a pull of {content} bytes"
        );
        result
    }

    /// Runs a push of `content` bytes and checks that the node received at least that many, but not twice.
    #[track_caller]
    pub(crate) fn receives<T>(&self, content: u64, work: impl FnOnce() -> T) -> T {
        let before = self.received();
        let result = work();
        let received = self.received() - before;
        assert!(
            (content..=content + TALK_MAX).contains(&received),
            "{received} bytes were received for a push of {content} bytes"
        );
        result
    }

    /// Runs a push and returns the number of bytes that the node received.
    pub(crate) fn received_by(&self, work: impl FnOnce()) -> u64 {
        let before = self.received();
        work();
        self.received() - before
    }

    /// The manifest of a tag or digest. Checks the digest in the response.
    #[track_caller]
    pub(crate) fn manifest(&self, name: &str, reference: &str) -> (Digest, Bytes) {
        let accept = "application/vnd.oci.image.manifest.v1+json, application/vnd.oci.image.index.v1+json, \
                      application/vnd.docker.distribution.manifest.v2+json, \
                      application/vnd.docker.distribution.manifest.list.v2+json";
        let ask = self.client.get(&format!("/v2/{name}/manifests/{reference}")).header("accept", accept);
        let answer = self.runtime.block_on(ask.send()).expect(200);
        let digest = Digest::sha256(&answer.body);
        assert_eq!(answer.header("docker-content-digest"), Some(digest.as_str()));
        (digest, answer.body)
    }

    /// Checks that `name:tag` is `stored`, including everything that it refers to, byte for byte.
    #[track_caller]
    pub(crate) fn holds(&self, name: &str, tag: &str, layout: &Layout, stored: &Stored) {
        let (digest, bytes) = self.manifest(name, tag);
        assert_eq!(
            (digest.as_str(), &bytes),
            (stored.digest.as_str(), &layout.bytes(&stored.digest)),
            "{name}:{tag}"
        );
        for child in &stored.children {
            if child.children.is_empty() {
                let blob = self.get(&format!("/v2/{name}/blobs/{}", child.digest)).expect(200);
                assert!(Digest::sha256(&blob.body) == child.digest, "{name}: {}", child.digest);
            } else {
                self.holds(name, child.digest.as_str(), layout, child);
            }
        }
    }

    /// Checks that a pushed image is complete: all blobs of the manifest exist, with the correct size and digest.
    /// Returns the digest of the manifest and the total size of the config and the layers.
    #[track_caller]
    pub(crate) fn holds_pushed(&self, name: &str, tag: &str) -> (Digest, u64) {
        let (digest, bytes) = self.manifest(name, tag);
        let manifest: Value = serde_json::from_slice(&bytes).unwrap();
        if let Some(children) = manifest["manifests"].as_array() {
            let sizes =
                children.iter().map(|child| self.holds_pushed(name, child["digest"].as_str().unwrap()).1);
            return (digest, sizes.sum());
        }
        let layers = manifest["layers"].as_array().into_iter().flatten();
        let mut total = 0;
        for descriptor in layers.chain([&manifest["config"]]) {
            let blob_digest = descriptor["digest"].as_str().unwrap();
            let blob = self.get(&format!("/v2/{name}/blobs/{blob_digest}")).expect(200);
            assert_eq!(Digest::sha256(&blob.body).as_str(), blob_digest);
            assert_eq!(Some(blob.body.len() as u64), descriptor["size"].as_u64());
            total += blob.body.len() as u64;
        }
        (digest, total)
    }

    /// Pushes `stored` from its layout, byte for byte.
    #[track_caller]
    pub(crate) fn push(&self, name: &str, tag: &str, layout: &Layout, stored: &Stored) {
        for child in &stored.children {
            if child.children.is_empty() {
                self.push_blob(name, layout, child);
            } else {
                self.push(name, child.digest.as_str(), layout, child);
            }
        }
        let put = self
            .client
            .put(&format!("/v2/{name}/manifests/{tag}"))
            .header("content-type", &stored.media_type);
        let _ = self.runtime.block_on(put.body(layout.bytes(&stored.digest)).send()).expect(201);
    }

    fn push_blob(&self, name: &str, layout: &Layout, blob: &Stored) {
        let begun =
            self.runtime.block_on(self.client.post(&format!("/v2/{name}/blobs/uploads/")).send()).expect(202);
        let target = with_parameter(&begun.location(), &format!("digest={}", blob.digest));
        let _ = self
            .runtime
            .block_on(self.client.put(&target).body(layout.bytes(&blob.digest)).send())
            .expect(201);
    }
}
