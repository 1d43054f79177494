//! Pulls with the containerd of this machine: as kubelet does if it serves the CRI, and otherwise with `ctr`.

use std::io;
use std::path::{Path, PathBuf};

use dockless_grpc::{Call, GrpcError};
use dockless_runtime::{Runtime, timeout};
use tokio::net::UnixStream;

use super::program::{self, CALL_MAX};
use crate::host::client_files::Machine;
use crate::host::snapshotter::containerd::{CONFIG, Config};

/// The namespace for the pulls of `ctr`. It is removed afterwards.
const NAMESPACE: &str = "dockless-check";

/// The responses of the calls have a digest or a version.
const RESPONSE_BYTES_MAX: usize = 64 << 10;

/// A containerd that runs.
pub(crate) struct Containerd {
    pub(super) config: Config,
    /// The directory with a `hosts.toml` for each registry.
    pub(super) hosts: PathBuf,
    pub(super) serves_pods: bool,
    /// Whether its configuration file was changed after its start.
    pub(super) needs_restart: bool,
}

/// The `PullImageRequest` and `RemoveImageRequest` of the CRI.
#[derive(prost::Message)]
struct ImageRequest {
    #[prost(message, optional, tag = 1)]
    image: Option<ImageSpec>,
}

#[derive(prost::Message)]
struct ImageSpec {
    #[prost(string, tag = 1)]
    image: String,
}

impl Containerd {
    pub(super) async fn find(machine: &Machine<'_>) -> io::Result<Self> {
        let config = Config::current(machine).map_err(|failure| io::Error::other(failure.message))?;
        let socket = config.socket();
        let connected = UnixStream::connect(socket).await;
        connected.map_err(|error| io::Error::other(format!("{}: {error}", socket.display())))?;
        let changed = |path| machine.disk.stat(path).ok().map(|stat| stat.changed_ns);
        let needs_restart = changed(Path::new(CONFIG)) > changed(socket);
        let hosts = config.hosts_of(machine);
        let mut containerd = Self { config, hosts, serves_pods: false, needs_restart };
        let answer = containerd.call("ImageService/ImageFsInfo", &()).await;
        // Any other error is that of a plugin that exists.
        containerd.serves_pods = !answer.is_err_and(|error| error.kind() == io::ErrorKind::Unsupported);
        Ok(containerd)
    }

    /// Pulls an image as its users do, and removes it.
    pub(super) async fn try_image(&self, image: &str, is_plain: bool) -> io::Result<()> {
        if self.serves_pods {
            let request = ImageRequest { image: Some(ImageSpec { image: image.to_owned() }) };
            self.call("ImageService/PullImage", &request).await?;
            return self.call("ImageService/RemoveImage", &request).await;
        }
        let hosts = self.hosts.display().to_string();
        let mut words = vec!["content", "fetch", "--hosts-dir", &hosts];
        if is_plain {
            words.push("--plain-http");
        }
        self.try_with_ctr(&words, image).await
    }

    /// Runs a command of `ctr` that pulls an image, and removes that.
    pub(super) async fn try_with_ctr(&self, words: &[&str], image: &str) -> io::Result<()> {
        let pulled = self.ctr(&[words, &[image]].concat()).await;
        let removed = self.ctr(&["images", "rm", image]).await;
        // The end of a lease starts a garbage collection, also after a failed pull. Another check may be running, so
        // these can fail.
        for words in [
            &["leases", "create", "--id", NAMESPACE][..],
            &["leases", "rm", "--sync", NAMESPACE],
            &["namespaces", "rm", NAMESPACE],
        ] {
            let _: io::Result<()> = self.ctr(words).await;
        }
        pulled.and(removed)
    }

    async fn ctr(&self, words: &[&str]) -> io::Result<()> {
        let socket = self.config.socket().display().to_string();
        program::run("ctr", &[&["--address", &socket, "--namespace", NAMESPACE], words].concat(), "")
            .await
            .map(drop)
    }

    async fn call(&self, method: &str, request: &impl prost::Message) -> io::Result<()> {
        let runtime = Runtime::real();
        let path = format!("/runtime.v1.{method}");
        let call = Call {
            authority: "localhost",
            path: &path,
            metadata: &[],
            response_bytes_max: RESPONSE_BYTES_MAX,
        };
        let connection = UnixStream::connect(self.config.socket()).await?;
        let answer =
            timeout(&*runtime.clock, CALL_MAX, Box::pin(call.unary(&runtime, connection, request))).await;
        match answer.map_err(|_| program::timed_out())? {
            Ok(_) => Ok(()),
            Err(GrpcError::Status { code: dockless_grpc::Code::Unimplemented, message }) => {
                Err(io::Error::new(io::ErrorKind::Unsupported, message))
            }
            Err(GrpcError::Status { message, .. }) => Err(io::Error::other(message)),
            Err(error) => Err(io::Error::other(format!("containerd {error}"))),
        }
    }
}
