//! Finds images in the container engines that the user's commands reach, without any configuration.
//!
//! An engine at a socket is read layer by layer. Any other exports the image with its own command.

use std::collections::HashMap;
use std::io;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Child, Stdio};
use std::sync::Arc;
use std::time::Duration;

use dockless_access::Access;
use dockless_config::failure::Failure;
use dockless_engines::{Engine, EngineAddress, EngineMetrics, EngineSettings, Share, TaggedName};
use dockless_fetch::SourceError;
use dockless_runtime::{MetricRegistry, Runtime};
use tokio::runtime::Handle;

use crate::background::{pause, tied_to_input};
use crate::scratch::{Scratch, write_file};
use crate::shell::{CommandError, Shell};
use crate::source::{ImageSource, Known, Place, Wanted};
use crate::ssh::quoted;

const DOCKER: &str = "unix:///var/run/docker.sock";
const CONTAINERD: [&str; 2] =
    ["unix:///run/containerd/containerd.sock", "unix:///run/k3s/containerd/containerd.sock"];

/// How long podman's service may take to listen, and how often that is checked.
const STARTED_WITHIN: Duration = Duration::from_secs(30);
const CHECK_EVERY: Duration = Duration::from_millis(20);

const OTHER_SOURCES: &str =
    "`--engine` names another engine, and a `/` before the name means this machine's node";

/// The engines of this machine. Their images can be read for as long as this exists.
pub struct LocalEngines {
    runtime: Runtime,
    handle: Handle,
    shell: Shell,
    /// The command `docker`, with the options that the user has given it.
    docker: String,
    /// The only engine to use.
    named: Option<EngineAddress>,
    open: HashMap<EngineAddress, Arc<Engine>>,
    /// The service of podman, once it was needed. It ends when its input is closed.
    podman: Option<(EngineAddress, Child)>,
}

impl LocalEngines {
    /// The engine at the `named` address, or else docker, podman and containerd.
    pub fn new(
        (runtime, handle): (&Runtime, &Handle),
        scratch: Arc<Scratch>,
        docker_options: &[String],
        named: Option<EngineAddress>,
    ) -> Self {
        let options = String::from_iter(docker_options.iter().map(|option| format!(" {}", quoted(option))));
        Self {
            runtime: runtime.clone(),
            handle: handle.clone(),
            shell: Shell::local(scratch),
            docker: format!("docker{options}"),
            named,
            open: HashMap::new(),
            podman: None,
        }
    }

    /// The image of the first engine that has it.
    ///
    /// # Errors
    /// An engine runs, and may have the image, but cannot be read. Another one might have an older image of this name.
    pub fn find(&mut self, wanted: &Wanted) -> Result<Option<ImageSource>, Failure> {
        if let Some(address) = self.named.clone() {
            return self.at_socket(&address, "the engine", &wanted.name);
        }
        if let Some(image) = self.in_docker(wanted)? {
            return Ok(Some(image));
        }
        if let Some(image) = self.in_podman(wanted)? {
            return Ok(Some(image));
        }
        // docker brings a containerd, which its users may not read.
        let mut containerd = CONTAINERD.into_iter().filter_map(|text| text.parse::<EngineAddress>().ok());
        let readable = containerd.find(|address| UnixStream::connect(address.path()).is_ok());
        readable.map_or(Ok(None), |address| self.at_socket(&address, "containerd", &wanted.name))
    }

    fn in_docker(&mut self, wanted: &Wanted) -> Result<Option<ImageSource>, Failure> {
        let docker = self.docker.clone();
        // The command may be missing, or be podman under another name.
        let answer = self.shell.ask(&format!(
            r#"case $(docker --version) in Docker*) {docker} context inspect --format "{{{{.Endpoints.docker.Host}}}}" || echo unknown;; podman*) echo podman;; *) echo "$DOCKER_HOST";; esac"#
        ));
        let answer = answer.map_err(|error| unreadable(error, wanted, "docker"))?;
        let address = match answer.trim() {
            "podman" => return Ok(None),
            "" => DOCKER,
            address => address,
        };
        if let Ok(socket) = address.parse::<EngineAddress>() {
            if !is_running(socket.path()) {
                return Ok(None);
            }
            let found = self.at_socket(&socket, "docker", &wanted.name)?;
            if found.is_some() || !wanted.may_be_id() {
                return Ok(found);
            }
        }
        let known =
            wanted.inspect(&self.shell, &docker).map_err(|error| unreadable(error, wanted, "docker"))?;
        known.map(|known| self.exported(&docker, "docker", known)).transpose()
    }

    fn in_podman(&mut self, wanted: &Wanted) -> Result<Option<ImageSource>, Failure> {
        let failure = |error| unreadable(error, wanted, "podman");
        let is_installed = !self.shell.ask("command -v podman; true").map_err(failure)?.is_empty();
        if !is_installed {
            return Ok(None);
        }
        let Some(known) = wanted.inspect(&self.shell, "podman").map_err(failure)? else { return Ok(None) };
        if self.podman.is_none() {
            self.podman = self.start_podman();
        }
        let address = self.podman.as_ref().map(|(address, _)| address.clone());
        let own_name =
            TaggedName::parse(&known.reference).filter(|_| known.name == wanted.name && !wanted.may_be_id());
        if let Some((address, own_name)) = address.zip(own_name)
            && let Some(image) = self.at_socket(&address, "podman", &own_name)?
        {
            return Ok(Some(ImageSource { is_local_name: known.is_local_name(), name: known.name, ..image }));
        }
        self.exported("podman", "podman", known).map(Some)
    }

    fn at_socket(
        &mut self,
        address: &EngineAddress,
        origin: &str,
        name: &TaggedName,
    ) -> Result<Option<ImageSource>, Failure> {
        let Some(context) = name.context() else { return Ok(None) };
        let engine = self.open.entry(address.clone()).or_insert_with(|| {
            let spool = self.shell.scratch.new_file("spool");
            let settings = EngineSettings {
                address: address.clone(),
                share: Share::All,
                spool,
                spool_bytes_max: 1 << 50,
            };
            let metrics = EngineMetrics::new(&MetricRegistry::new());
            Arc::new(Engine::new(self.runtime.clone(), settings, Arc::new(Access::anonymous()), &metrics))
        });
        let place = Place::Engine { handle: self.handle.clone(), engine: engine.clone(), context };
        ImageSource::find(place, name, origin.to_owned()).map_err(|error: SourceError| {
            Failure::failed(format!("cannot read {name} from {origin}: {error}")).hint(OTHER_SOURCES)
        })
    }

    /// The image in the archive that the command `engine` writes.
    fn exported(&self, engine: &str, origin: &str, known: Known) -> Result<ImageSource, Failure> {
        let path = self.shell.scratch.new_file("export");
        let saved =
            self.shell.stream(&format!("{engine} save {}", quoted(&known.reference)), &[], &mut |archive| {
                write_file(&path, |file| io::copy(archive, file).map(drop))
            });
        saved.map_err(|error| unreadable(error, &known.name, origin))?;
        let image = ImageSource::in_files(&self.shell.scratch, &path)?.swap_remove(0);
        Ok(ImageSource {
            is_local_name: known.is_local_name(),
            name: known.name,
            origin: origin.to_owned(),
            ..image
        })
    }

    /// Starts the API of podman, which has no daemon. `None` if it does not start, as for one on another machine.
    fn start_podman(&self) -> Option<(EngineAddress, Child)> {
        let address: EngineAddress =
            format!("unix://{}", self.shell.scratch.new_socket().display()).parse().ok()?;
        let mut podman = tied_to_input("podman");
        podman
            .args(["system", "service", "--time=0", &address.to_string()])
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        let clock = &self.runtime.clock;
        let (mut service, until) = (podman.spawn().ok()?, clock.monotonic() + STARTED_WITHIN);
        while !is_running(address.path()) {
            if service.try_wait().ok()?.is_some() || clock.monotonic() > until {
                return None;
            }
            pause(CHECK_EVERY);
        }
        Some((address, service))
    }
}

fn unreadable(error: CommandError, image: &dyn std::fmt::Display, origin: &str) -> Failure {
    error.failure(&format!("cannot read {image} from {origin}")).hint(OTHER_SOURCES)
}

fn is_running(socket: &Path) -> bool {
    UnixStream::connect(socket).map_or_else(|error| error.kind() == io::ErrorKind::PermissionDenied, |_| true)
}
