//! `dockless serve`: runs a node until it is told to stop.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use dockless_config as config;
use dockless_config::agent::HostsDirectory;
use dockless_config::failure::Failure;
use dockless_config::join::Role;
use dockless_config::settings::{LogFormat, LogLevel, Settings};
use dockless_engines::EngineAddress;
use dockless_node as node;
use dockless_node::joining::with_joined_token;
use dockless_node::notify::Notifier;
use dockless_node::{BeforeServing, Ended, Start, activation, logging};
use dockless_runtime::disk::{RealDisk, is_pipe};
use dockless_telemetry::Tracer;
use dockless_upstream::UpstreamAddress;
use toml::{Table, Value};

use super::packaged_file::PackagedFile;
use crate::path_value;

/// How long the tasks of a node may take to end, before it starts again in this process.
const TASKS_END_WITHIN: Duration = Duration::from_secs(30);

/// `dockless serve`.
#[derive(Args, Default)]
#[command(after_help = "\
The first line of output has the addresses and the data directory; logs go to
standard error. After SIGTERM or SIGINT the node finishes running requests and
stops; a second signal stops it immediately. SIGHUP reloads the certificates,
the log settings, and the rules that `dockless settings` can also set.

Examples:
  dockless serve
      for this machine only
  dockless serve --listen 0.0.0.0:5000 --accounts
      for other machines too, with TLS and logins; then add the first user:
      dockless user add alice --administrator
  dockless serve --domain registry.example.org --accounts
      on the internet, with a certificate that every client trusts
  dockless serve --engine unix:///var/run/docker.sock
      the images of this machine's docker, too: no push, no copy
  dockless serve --upstream docker.io
      a mirror of Docker Hub: docker pull 127.0.0.1:5000/docker.io/library/alpine
  dockless serve --config /etc/dockless/dockless.toml
      with a configuration; see: dockless reference configuration")]
pub(crate) struct Serve {
    /// The configuration file of a distribution registry (registry:3) that this node replaces
    ///
    /// Its `REGISTRY_*` variables apply too, and its images are served; see: dockless reference distribution
    #[arg(value_name = "CONFIG.yml")]
    distribution: Option<PathBuf>,
    /// The configuration file, in TOML (also DOCKLESS_CONFIG)
    ///
    /// Default: /etc/dockless/dockless.toml, for a node in the data directory of that file or in /var/lib/dockless.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// The directory for everything that the node stores
    ///
    /// Default: /var/lib/dockless for root, $XDG_DATA_HOME/dockless or ~/.local/share/dockless for others.
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// An address to listen on; may be given several times
    ///
    /// Default: `127.0.0.1:5000` and `[::1]:5000`. Addresses that other machines can reach need logins or
    /// --trusted-network, and accept only TLS unless --plain-http is given.
    #[arg(long, value_name = "ADDR:PORT|unix:PATH")]
    listen: Vec<String>,
    /// A file with users and bcrypt hashes; if given, everybody must log in
    #[arg(long, value_name = "FILE")]
    htpasswd: Option<PathBuf>,
    /// Manage users, organisations and tokens in the node, see `dockless user`; everybody must log in
    #[arg(long)]
    accounts: bool,
    /// Start without logins although the data directory had them, which makes its private images public
    #[arg(long)]
    open: bool,
    /// Serve other machines without logins: all that reach the node may pull, push and delete
    ///
    /// Without logins and without this flag, the node listens only on loopback, and refuses requests of proxies. It has no
    /// effect on a node with logins.
    #[arg(long)]
    trusted_network: bool,
    /// A public name of this node, with a certificate from Let's Encrypt; may be given several times
    ///
    /// The node orders and renews the certificate by ACME, which accepts the terms of the authority. Port 443 of the name
    /// must lead to the node, which listens there unless --listen is given. Requires logins. `tls.acme_directory` in the
    /// configuration file names another authority.
    #[arg(long, value_name = "NAME")]
    domain: Vec<String>,
    /// Another name or address for the node's own certificate; may be given several times
    ///
    /// The names and addresses of this machine are always included, and certificates for other host names are created
    /// on demand. Only an address that a router translates has to be given.
    #[arg(long, value_name = "NAME")]
    tls_name: Vec<String>,
    /// Serve the images of a container engine of this machine; may be given several times
    ///
    /// The socket of docker, podman or containerd, such as unix:///var/run/docker.sock. Also DOCKLESS_ENGINE.
    /// Other machines get only the images that `engine.share` names (also DOCKLESS_ENGINE_SHARE).
    #[arg(long, value_name = "unix:///PATH")]
    engine: Vec<EngineAddress>,
    /// Load pushed images into the engines too
    #[arg(long)]
    engine_load: bool,
    /// Mirror another registry as a pull-through cache; may be given several times
    ///
    /// Such as docker.io, quay.io or http://127.0.0.1:5001. Its images are pulled from this node by their full name:
    /// 127.0.0.1:5000/docker.io/library/alpine. Logins are set by `upstream` in the configuration file.
    #[arg(long, value_name = "REGISTRY")]
    upstream: Vec<UpstreamAddress>,
    /// Become a member of a swarm or cluster, a guest or an agent, as the token says
    ///
    /// `dockless swarm token` and `dockless cluster token` print it on a member. A guest or an agent needs it at each start.
    // The upgrade steps of 0.4.0 show the alias.
    #[arg(long, value_name = "TOKEN", alias = "swarm-token")]
    join: Option<String>,
    /// For a guest or an agent: fetch these images as they are pushed, and never evict them; may be given several times
    ///
    /// Such as 'prod/**' for all tags of these repositories, or 'prod/**:v*'.
    #[arg(long, value_name = "PATTERN")]
    keep: Vec<String>,
    /// For a guest with --keep: the token of a user or robot that may pull these images
    #[arg(long, value_name = "TOKEN")]
    pull_token: Option<String>,
    /// A server for an agent in place of the one in its token, such as `https://a.lan:5000`; may be given several times
    #[arg(long, value_name = "URL")]
    agent_of: Vec<String>,
    /// Run as the volume plugin `dockless` of docker and podman; needs root
    ///
    /// This is the default for a node that runs as root with the default data directory.
    #[arg(long)]
    volume_plugin: bool,
    /// Accept plain HTTP on all addresses, for a proxy that terminates TLS
    #[arg(long)]
    plain_http: bool,
    /// Refuse pushes and deletes
    #[arg(long)]
    read_only: bool,
    /// The format of log messages [default: text]
    #[arg(long, value_enum, value_name = "FORMAT")]
    log_format: Option<LogFormat>,
    /// The minimum level of logged messages [default: info]
    #[arg(long, value_enum, value_name = "LEVEL")]
    log_level: Option<LogLevel>,
    /// Print the first line of output as JSON; logs follow --log-format
    #[arg(long)]
    json: bool,
    #[arg(skip)]
    containerd_hosts: Option<HostsDirectory>,
}

impl Serve {
    /// An agent that fetches through the hosts of its machine's containerd.
    pub(crate) fn behind_containerd(containerd_hosts: Option<HostsDirectory>) -> Self {
        Self { containerd_hosts, ..Self::default() }
    }

    /// Runs the node. One with work `before_serving` is an agent in Kubernetes, which has a standby process.
    pub(crate) fn run(mut self, before_serving: Option<BeforeServing<'_>>) -> Result<(), Failure> {
        let packaged =
            PackagedFile::find(self.config.as_deref(), self.distribution.as_deref(), self.data.as_deref())?;
        self.config = self.config.or(packaged.path());
        let (settings, environment) = self.load()?;
        let data = crate::data_directory(&settings, &environment)?;
        let sockets = activation::take()?;
        let tracer = settings.telemetry.otlp_endpoint.as_deref();
        let tracer =
            tracer.map(|endpoint| Tracer::new(endpoint, env!("CARGO_PKG_VERSION"), &environment)).transpose();
        let tracer = tracer.map_err(|error| Failure::usage(error.to_string()))?;
        let log = logging::start(&settings.log, tracer.as_ref());
        let warnings = settings.distribution.warnings.iter().cloned().chain(packaged.warning());
        warnings.for_each(|warning| tracing::warn!("{warning}"));
        #[cfg(target_os = "linux")]
        if settings.volumes.is_plugin(&data) || settings.volumes.csi().is_some() {
            // The node's allocations then never wait for pages that only the node can write. Threads inherit this, and
            // it needs CAP_SYS_RESOURCE.
            let _ = rustix::process::configure_io_flusher_behavior(true);
        }
        let file = crate::configuration_file(self.config.clone(), &environment);
        let is_from_pipe = file.as_deref().is_some_and(is_pipe);
        let again = || -> Result<Settings, Failure> {
            if is_from_pipe {
                return Err(Failure::usage("it came from a pipe, which can be read only once"));
            }
            with_joined_token(self.load()?.0, &RealDisk, &data)
        };
        let run_once = |settings: &Settings| {
            let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
            let runtime = runtime.map_err(|error| Failure::failed(format!("cannot start: {error}")))?;
            let start = Start {
                settings: with_joined_token(settings.clone(), &RealDisk, &data)?,
                data: data.clone(),
                sockets: sockets.iter().map(activation::PassedSocket::duplicate).collect::<Result<_, _>>()?,
                log: log.clone(),
                notifier: Notifier::new(&environment),
                load_settings: &again,
                json: self.json,
                print_line: &crate::terminal::output::line,
                before_serving,
                has_standby: before_serving.is_some(),
            };
            crate::node::allocator::keep_returning_memory(&dockless_runtime::Runtime::on(
                runtime.handle().clone(),
            ));
            let ended = runtime.block_on(node::run(start));
            match ended {
                Ok(Ended::Joined) => runtime.shutdown_timeout(TASKS_END_WITHIN),
                // Remaining tasks already had time to end.
                _ => runtime.shutdown_background(),
            }
            ended
        };
        let mut settings = settings;
        let ended = loop {
            match run_once(&settings) {
                // The token in the file has changed.
                Ok(Ended::Joined) if settings.agent.file_of_token().is_some() => {
                    settings = again().unwrap_or(settings)
                }
                Ok(Ended::Joined) => {}
                ended => break ended.map(drop),
            }
        };
        if let Some(tracer) = tracer {
            tracer.stop();
        }
        ended
    }

    fn load(&self) -> Result<(Settings, crate::Environment), Failure> {
        let (mut settings, environment) =
            crate::load_with(self.config.clone(), self.distribution.as_deref(), self.flags()?)?;
        settings.agent.containerd_hosts.clone_from(&self.containerd_hosts);
        Ok((settings, environment))
    }

    /// The configuration keys that were set by flags.
    fn flags(&self) -> Result<Table, Failure> {
        let mut flags = Table::new();
        let mut set = |key: &str, value: Value| config::insert(&mut flags, key, value);
        if let Some(data) = &self.data {
            set("data", path_value(data)?);
        }
        if !self.listen.is_empty() {
            set("listen", Value::Array(self.listen.iter().cloned().map(Value::String).collect()));
        }
        if !self.engine.is_empty() {
            let addresses = self.engine.iter().map(|address| Value::String(address.to_string()));
            set("engine.addresses", Value::Array(addresses.collect()));
        }
        if !self.domain.is_empty() {
            set("tls.domains", Value::Array(self.domain.iter().cloned().map(Value::String).collect()));
        }
        if !self.tls_name.is_empty() {
            set("tls.names", Value::Array(self.tls_name.iter().cloned().map(Value::String).collect()));
        }
        if self.engine_load {
            set("engine.load", Value::Boolean(true));
        }
        if self.accounts {
            set("access.accounts", Value::Boolean(true));
        }
        if self.open {
            set("access.open", Value::Boolean(true));
        }
        if self.trusted_network {
            set("access.trusted_network", Value::Boolean(true));
        }
        if let Some(htpasswd) = &self.htpasswd {
            set("access.htpasswd", path_value(htpasswd)?);
        }
        if !self.upstream.is_empty() {
            let upstream = |address: &UpstreamAddress| {
                Value::Table(Table::from_iter([("address".to_owned(), Value::String(address.to_string()))]))
            };
            set("upstream", Value::Array(self.upstream.iter().map(upstream).collect()));
        }
        if let Some(token) = &self.join {
            set(Role::of(token)?.key(), Value::String(token.clone()));
        }
        if !self.keep.is_empty() {
            set("agent.keep", Value::Array(self.keep.iter().cloned().map(Value::String).collect()));
        }
        if let Some(token) = &self.pull_token {
            set("agent.pull_token", Value::String(token.clone()));
        }
        if !self.agent_of.is_empty() {
            set("agent.servers", Value::Array(self.agent_of.iter().cloned().map(Value::String).collect()));
        }
        if self.volume_plugin {
            set("volumes.plugin", Value::Boolean(true));
        }
        if self.plain_http {
            set("http.plain_http", Value::Boolean(true));
        }
        if self.read_only {
            set("read_only", Value::Boolean(true));
        }
        if let Some(format) = self.log_format {
            set("log.format", word(format));
        }
        if let Some(level) = self.log_level {
            set("log.level", word(level));
        }
        Ok(flags)
    }
}

/// The value of a flag in the notation of the configuration.
fn word(choice: impl clap::ValueEnum) -> Value {
    let name = choice.to_possible_value().map(|value| value.get_name().to_owned());
    Value::String(name.unwrap_or_default())
}
