//! `dockless send`: hands images to other machines over ssh, fetches them from one, or offers one on the LAN.

mod images;
mod offer;
pub(crate) mod plugin;
mod report;

use std::io::IsTerminal as _;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use clap::{ArgGroup, Args};
use dockless_config as config;
use dockless_config::failure::{Exit, Failure, InvalidArgument};
use dockless_config::replication::is_platform;
use dockless_engines::EngineAddress;
use dockless_oci::Platform;
use dockless_runtime::{Runtime, timeout};
use dockless_send::{
    Delivery, Destination, EngineKind, ImageSource, Login, Scratch, Shell, StoreChoice, Target,
    parse_platform,
};
use tokio::runtime::Handle;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::Semaphore;

use self::report::Report;
use crate::terminal::progress::{CopyBar, DRAW_EVERY};
use crate::terminal::{exit, output};
use crate::{Environment, NodeArgs};

/// The machines that get the image at the same time. Each has its own compression.
const TRANSFERS_AT_ONCE: usize = 8;

/// The logins at the same time: the sshd of a jump host drops connections above ten. A machine that has waited this long
/// for its turn begins anyway, because those before it may be off.
const LOGINS_AT_ONCE: usize = 8;
const LOGIN_WAIT_MAX: Duration = Duration::from_secs(1);

/// The machines that have a thread and a connection.
const HOSTS_AT_ONCE: usize = 64;

/// `dockless send IMAGE [USER@HOST...]`.
#[derive(Args)]
#[command(group = ArgGroup::new("machines").args(["targets", "from"]).multiple(true))]
#[command(after_help = "\
The image is the one that docker, podman or containerd means by the name, or
else that of this machine's node. A name that begins with `/` means the node.

  dockless send app:1 you@web1 you@web2   over ssh, into their engines
  dockless send app:1,db:2 you@web1       several images
  dockless send @compose.yaml you@web1    those of a project, or of any list
  dockless send --from you@build app:1    from another machine into this one
  dockless send app:1                     offer it on the LAN until Ctrl-C

Only missing layers are sent, compressed. If a target has dockless too, a
rebuilt layer goes as a delta, and an interrupted transfer resumes. If one
fails, its tag stays as it was, and the command exits with 1.")]
pub(crate) struct SendImage {
    /// The name or id of an image, several with commas, @FILE with a list, or an archive
    image: String,
    /// The machines, as for ssh, with `:PORT` if needed
    #[arg(value_name = "USER@HOST")]
    targets: Vec<Destination>,
    /// Take the images from the engine of this machine; without targets, they go into the engine here
    #[arg(long, value_name = "USER@HOST", conflicts_with_all = ["engine", "remote", "docker_options"])]
    from: Option<Destination>,
    /// The engine of that machine; by default the first that has the image
    #[arg(long, value_name = "ENGINE", requires = "from")]
    from_engine: Option<EngineKind>,
    /// The engine of the targets: docker, podman, containerd, k3s or rke2; by default the one that runs their containers
    #[arg(long, value_name = "ENGINE", requires = "machines")]
    into: Option<EngineKind>,
    /// The namespace of their containerd, such as k8s.io
    #[arg(long, value_name = "NAME", requires = "machines")]
    namespace: Option<String>,
    /// Use their engine with sudo, as for root's podman; by default where that is needed
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", requires = "machines")]
    sudo: Option<bool>,
    /// An option for ssh, such as User=deploy; can be repeated
    #[arg(short = 'o', long = "ssh-option", value_name = "OPTION", requires = "machines")]
    ssh_options: Vec<String>,
    /// The private key for ssh; can be repeated
    #[arg(short = 'i', long, value_name = "FILE", requires = "machines")]
    identity: Vec<PathBuf>,
    /// The configuration file of ssh
    #[arg(short = 'F', long, value_name = "FILE", requires = "machines")]
    ssh_config: Option<PathBuf>,
    /// Send the image for this platform, such as linux/arm64; by default that of each target
    #[arg(long, value_name = "PLATFORM", value_parser = platform)]
    platform: Option<Platform>,
    /// Take the image from the engine at this socket, such as unix:///var/run/docker.sock
    #[arg(long, value_name = "ADDRESS", conflicts_with = "remote")]
    engine: Option<EngineAddress>,
    /// The address at which the image is offered; by default a free port of all interfaces
    #[arg(long, value_name = "IP:PORT", conflicts_with = "machines")]
    listen: Option<SocketAddr>,
    /// What preceded `send` in `docker ... send`
    #[arg(long = "docker-option", hide = true, allow_hyphen_values = true)]
    docker_options: Vec<String>,
    #[command(flatten)]
    node: NodeArgs,
}

fn platform(text: &str) -> Result<Platform, InvalidArgument> {
    let parsed = parse_platform(text).filter(|_| is_platform(text));
    parsed.ok_or_else(|| InvalidArgument::new(text, "a platform such as linux/amd64"))
}

/// What the blocking work of a run needs.
struct Run {
    command: SendImage,
    environment: Environment,
    runtime: Runtime,
    handle: Handle,
    scratch: Arc<Scratch>,
    counters: dockless_send::SendProgress,
    transfers: Semaphore,
}

impl SendImage {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let (environment, runtime) = (config::environment()?, Runtime::real());
        self.check(&environment)?;
        let words = images::words_of(&self.image, variable(&environment, "COMPOSE_PROJECT_NAME"))?;
        let user = rustix::process::getuid().as_raw();
        let cache = config::cache_directory(&environment).map(|cache| cache.join("send"));
        let scratch = cache.and_then(|cache| Scratch::create(&runtime, &cache).ok()).map_or_else(
            || Scratch::create(&runtime, &std::env::temp_dir().join(format!("dockless-send-{user}"))),
            Ok,
        );
        let scratch = scratch
            .map_err(|error| Failure::failed(format!("cannot make a temporary directory: {error}")))?;
        let run = Arc::new(Run {
            command: self,
            environment,
            runtime,
            handle: Handle::current(),
            scratch: Arc::new(scratch),
            counters: Default::default(),
            transfers: Semaphore::new(TRANSFERS_AT_ONCE),
        });
        let mut images = Box::pin(run.find(words)).await?;
        if !run.command.is_offer() {
            let what = run.command.image.clone();
            return run.blocking(&what, move |run, bar| run.deliver_all(&images.all, bar)).await?;
        }
        match images.all.pop() {
            Some(image) if images.all.is_empty() => Box::pin(offer::offer(&run, image)).await,
            _ => Err(Failure::usage("only one image can be offered").hint("name the machines that get them")),
        }
    }

    fn is_offer(&self) -> bool {
        self.targets.is_empty() && self.from.is_none()
    }

    fn check(&self, environment: &Environment) -> Result<(), Failure> {
        if self.namespace.is_some() && matches!(self.into, Some(EngineKind::Docker | EngineKind::Podman)) {
            return Err(
                Failure::usage("only containerd and k3s have namespaces").hint("leave out `--namespace`")
            );
        }
        let is_ci = variable(environment, "CI").is_some_and(|value| !["", "0", "false"].contains(&value));
        let has_terminal = std::io::stdin().is_terminal() || std::io::stderr().is_terminal();
        if self.is_offer() && self.listen.is_none() && is_ci && !has_terminal {
            return Err(Failure::usage("no machine is named")
                .hint("to offer the image to the network from a CI job, add `--listen IP:PORT`"));
        }
        Ok(())
    }

    fn ssh_arguments(&self) -> Vec<String> {
        let option = |flag: &str, value: String| [flag.to_owned(), value];
        let keys = self.identity.iter().map(|key| option("-i", key.display().to_string()));
        let file = self.ssh_config.iter().map(|file| option("-F", file.display().to_string()));
        let options = self.ssh_options.iter().map(|text| option("-o", text.clone()));
        keys.chain(file).chain(options).flatten().collect()
    }
}

fn variable<'a>(environment: &'a Environment, wanted: &str) -> Option<&'a str> {
    environment.iter().find(|(name, _)| name == wanted).map(|(_, value)| value.as_str())
}

impl Run {
    /// Runs work that blocks, and shows its progress unless `what` is empty. A signal ends the process.
    async fn blocking<T: Send + 'static>(
        self: &Arc<Self>,
        what: &str,
        work: impl FnOnce(&Self, &CopyBar) -> T + Send + 'static,
    ) -> Result<T, Failure> {
        let (run, bar) = (self.clone(), Arc::new(CopyBar::of(0)));
        let of_work = bar.clone();
        let mut work = std::pin::pin!(self.runtime.blocking("send", move || work(&run, &of_work)));
        let follow = async {
            loop {
                if let Ok(done) = timeout(&*self.runtime.clock, DRAW_EVERY, &mut work).await {
                    return done.map_err(|error| Failure::failed(error.to_string()));
                }
                let total = self.counters.total.load(Ordering::Relaxed);
                if !what.is_empty() && total > 0 {
                    bar.set(self.counters.done.load(Ordering::Relaxed), total);
                    bar.begin(what);
                }
            }
        };
        tokio::select! {
            done = follow => return done,
            interrupted = interruption() => interrupted?,
        }
        self.scratch.remove();
        output::failure(&Failure::failed("interrupted"));
        exit::immediately(Exit::Failed as u8)
    }

    /// Logs in to a machine. Blocks.
    fn connect(
        &self,
        host: &Destination,
        with_terminal: &(dyn Fn(&mut dyn FnMut()) + Sync),
    ) -> Result<Shell, Failure> {
        let (arguments, shell) = (self.command.ssh_arguments(), variable(&self.environment, "SHELL"));
        Shell::connect(&Login { arguments: &arguments, shell, scratch: &self.scratch, with_terminal }, host)
    }

    /// Gives the images to each machine, or else to this one, and reports each result when it is known. Blocks.
    fn deliver_all(&self, images: &[ImageSource], bar: &CopyBar) -> Result<(), Failure> {
        let mut hosts = Vec::from_iter(self.command.targets.iter().map(Some));
        if hosts.is_empty() {
            hosts.push(None);
        }
        let report = Report::new(images, self.command.node.json, bar);
        let threads = Semaphore::new(HOSTS_AT_ONCE);
        let logins = Semaphore::new(LOGINS_AT_ONCE);
        std::thread::scope(|scope| {
            for (number, host) in hosts.iter().enumerate() {
                let thread_permit = self.handle.block_on(threads.acquire());
                let login_permit = self.handle.block_on(async {
                    timeout(&*self.runtime.clock, LOGIN_WAIT_MAX, logins.acquire()).await
                });
                let report = &report;
                scope.spawn(move || {
                    let name = host.map_or_else(|| "this machine".to_owned(), ToString::to_string);
                    let shell = match host {
                        // The bar lets only one at a time print, and so ask for a password.
                        Some(host) => self.connect(host, &|login| bar.above(login)),
                        None => Ok(Shell::local(self.scratch.clone())),
                    };
                    drop(login_permit);
                    let add = |image: &ImageSource, result| report.add(number, &name, image, result);
                    if let Err(failure) = shell.and_then(|shell| self.deliver_to(&shell, images, add)) {
                        report.add_for_all(number, &name, &failure);
                    }
                    drop(thread_permit);
                });
            }
        });
        report.finish(hosts.len())
    }

    /// One image after the other, so that the engine has the shared layers of the next. Fails if it can try none.
    fn deliver_to(
        &self,
        shell: &Shell,
        images: &[ImageSource],
        report: impl Fn(&ImageSource, Result<dockless_send::Delivered, Failure>),
    ) -> Result<(), Failure> {
        let SendImage { into, namespace, sudo, platform, .. } = &self.command;
        let choice = StoreChoice { engine: *into, namespace: namespace.clone(), sudo: *sudo };
        let target = Target::probe(shell, &choice, &Vec::from_iter(images.iter().map(|image| &image.name)))?;
        let _permit = self.handle.block_on(self.transfers.acquire());
        let delivery =
            Delivery { runtime: &self.runtime, platform: platform.as_ref(), progress: &self.counters };
        for image in images {
            if target.is_lost() {
                report(
                    image,
                    Err(Failure::failed("it was not tried, because the machine no longer answers")),
                );
            } else {
                report(image, delivery.deliver(&target, image));
            }
        }
        Ok(())
    }
}

/// Waits for Ctrl-C or SIGTERM.
async fn interruption() -> Result<(), Failure> {
    let listen =
        |kind| signal(kind).map_err(|error| Failure::failed(format!("cannot listen for signals: {error}")));
    let (mut interrupt, mut terminate) = (listen(SignalKind::interrupt())?, listen(SignalKind::terminate())?);
    tokio::select! {
        _ = interrupt.recv() => Ok(()),
        _ = terminate.recv() => Ok(()),
    }
}
