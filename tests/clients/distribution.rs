//! A node in the place of CNCF distribution, with that registry's configuration and storage.

mod configuration;
mod image;
mod recipes;
mod storage;

use std::ffi::OsStr;
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::Command;

use dockless_oci::distribution::{ROOT, blob_path};
use dockless_testkit::process::{binary, free_port};
use dockless_testkit::wait::blocking::until;

use crate::inside::tool::Tool;
use crate::inside::{Daemon, Flavour, Layout, Sandbox, Stored};

/// The media types of all manifests.
const ACCEPT: &str = "Accept: application/vnd.oci.image.manifest.v1+json, application/vnd.oci.image.index.v1+json, \
                      application/vnd.docker.distribution.manifest.v2+json";

const TAKEN_OVER: &str = "all images of the old registry are taken over";

/// One `config.yml`, on which Debian's docker-registry and a node run in turn.
struct Site {
    sandbox: Sandbox,
    layout: Layout,
    port: u16,
}

impl Site {
    /// One with its files in the folder `volume`, whose clients may delete.
    fn new() -> Self {
        let sandbox = Sandbox::new();
        let site = Self { layout: Layout::new(sandbox.path("layout")), sandbox, port: free_port() };
        site.configure("delete: {enabled: true}", "", "");
        site
    }

    /// Writes the file with further keys of `storage` and `http`, and further sections.
    fn configure(&self, storage: &str, http: &str, rest: &str) {
        let volume = self.sandbox.path("volume");
        let driver = format!("filesystem: {{rootdirectory: {}}}", volume.display());
        let driver = if storage.contains("s3:") { "" } else { &driver };
        let port = self.port;
        let text = format!(
            "version: 0.1\nstorage:\n  {driver}\n  {storage}\nhttp:\n  addr: 127.0.0.1:{port}\n  {http}\n{rest}\n"
        );
        self.sandbox.write("config.yml", &text);
    }

    #[track_caller]
    fn start(&self, program: impl AsRef<OsStr>, variables: &[(&str, &str)]) -> Daemon {
        let mut command = Command::new(program);
        command.arg("serve").arg(self.sandbox.path("config.yml")).env_clear().envs(variables.iter().copied());
        let ready = || TcpStream::connect(("127.0.0.1", self.port)).is_ok();
        let daemon = Daemon::start(command, self.sandbox.path("registry.log"), ready);
        until("the registry answers", || self.curl("", "/").run().succeeded());
        daemon
    }

    #[track_caller]
    fn old(&self) -> Daemon {
        self.start("/usr/bin/docker-registry", &[])
    }

    #[track_caller]
    fn node(&self) -> Daemon {
        self.start(binary(), &[])
    }

    fn log(&self) -> String {
        std::fs::read_to_string(self.sandbox.path("registry.log")).unwrap()
    }

    #[track_caller]
    fn logs(&self, part: &str) {
        until(part, || self.log().contains(part));
    }

    /// The file of the last layer in the old storage.
    fn old_layer(&self, image: &Stored) -> PathBuf {
        self.sandbox.path("volume").join(ROOT).join(blob_path(&image.children.last().unwrap().digest))
    }

    /// A command for the node.
    fn dockless(&self, words: &str) -> Tool {
        Tool::new(binary())
            .words(words)
            .env("DOCKLESS_DATA", self.sandbox.path("volume/dockless"))
            .within(self.sandbox.path(""))
    }

    fn curl(&self, options: &str, path: &str) -> Tool {
        let curl = self.sandbox.tool("curl").args(["--silent", "--header", ACCEPT]).words(options);
        curl.arg(format!("http://127.0.0.1:{}{path}", self.port))
    }

    #[track_caller]
    fn status(&self, options: &str, path: &str) -> u16 {
        self.curl(&format!("--output /dev/null --write-out %{{http_code}} {options}"), path)
            .ok()
            .parse()
            .unwrap()
    }

    /// Makes an image that no other has, and pushes it.
    #[track_caller]
    fn push_new(&mut self, name: &str, seed: u64) -> Stored {
        let data = crate::inside::tar::Entry::Large { seed, length: 300 << 10 };
        let stored =
            self.layout.image(&seed.to_string(), Flavour::Oci, "amd64", &[vec![("data".to_owned(), data)]]);
        self.push(&seed.to_string(), name).ok();
        stored
    }

    fn push(&self, tag: &str, name: &str) -> Tool {
        let copy = self.sandbox.tool("skopeo").words("copy --all --preserve-digests --dest-tls-verify=false");
        copy.arg(self.layout.name(tag)).arg(format!("docker://127.0.0.1:{}/{name}", self.port))
    }

    /// Checks that a pull of `name` gives this image, byte for byte.
    #[track_caller]
    fn serves(&self, name: &str, image: &Stored) {
        let folder = tempfile::tempdir_in(self.sandbox.path("tmp")).unwrap();
        let pulled = Layout::new(folder.path().to_owned());
        let copy = self.sandbox.tool("skopeo").words("copy --all --preserve-digests --src-tls-verify=false");
        copy.arg(format!("docker://127.0.0.1:{}/{name}", self.port)).arg(pulled.name("x")).ok();
        pulled.is_copy_of(&self.layout, image);
    }
}
