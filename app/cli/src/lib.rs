//! The command line: the commands, what they share, and how they end.

mod accounts;
pub(crate) mod admin_client;
mod container;
mod disk;
mod host;
mod images;
mod members;
mod node;
mod signing;
mod terminal;
mod transfer;

use std::path::PathBuf;
use std::time::Duration;

use admin_client::AdminClient;
use admin_client::remote::Remote;
use clap::{Args, CommandFactory, FromArgMatches as _, Parser, Subcommand};
use dockless_config::failure::{Exit, Failure};
use dockless_config::{self as config, Settings, Sources};
use dockless_oci::target;
use dockless_runtime::Runtime;
use dockless_runtime::disk::RealDisk;

use self::accounts::{login, org, public, token, user};
use self::admin_client::addresses;
use self::disk::{backup, du, fsck, garbage_collect, gc, prune, restore, storage};
use self::host::{check, commit, kubernetes, mirror, mount, snapshotter, trust, volume};
use self::images::{
    about, bin, changes, files, history, inspect, ls, rename, rm, running, scan, tag, tags, unreserve,
    vulnerable,
};
use self::members::{cluster, join, ndn, swarm};
use self::node::{
    check_config, engines, healthcheck, hold_mounts, pulls, serve, settings, status, stop, uploads, version,
};
use self::signing::{client, encryption, sign, verify};
use self::terminal::{completion, exit, help, output, reference};
use self::transfer::{copy, export, import, move_in, prefetch, receive, replicate, send};

/// The text of `dockless help all` after the list of commands.
const AFTER_HELP: &str = "\
Start a node and use it:
  dockless serve                         a registry on 127.0.0.1:5000
  docker push 127.0.0.1:5000/you/app:1   push to it
  dockless ls                            list its repositories
  dockless serve --engine unix:///var/run/docker.sock
                                         serve the images of this machine's docker too

Reach it from other machines:
  dockless serve --listen 0.0.0.0:5000 --accounts
  dockless user add NAME --administrator
  dockless trust HOST:5000               on each of them, as root

Manage a node from another machine:
  docker login HOST:5000                 or podman login, or dockless login
  dockless --host HOST:5000 ls

Exit codes:
  0  done
  1  failed
  2  the command line or the configuration is wrong
  3  the repository, tag, manifest or blob does not exist
  4  no node answers";

/// A container registry without a dock: one binary, every machine that runs it is the registry.
#[derive(Parser)]
#[command(name = "dockless", version, after_help = AFTER_HELP, max_term_width = 100)]
pub(crate) struct Cli {
    /// Manage the node at this address, with the login that docker or podman has for it
    #[arg(long = "host", value_name = "HOST", global = true)]
    remote: Option<Remote>,
    #[command(subcommand)]
    command: Commands,
}

/// The commands of `dockless`.
#[derive(Subcommand)]
enum Commands {
    /// Run a node: a complete registry, until it is stopped
    Serve(serve::Serve),
    /// Connect the node to others, as a token says
    Join(join::Join),
    /// Stop the node on this machine
    Stop(stop::Stop),
    /// Check the configuration, and show it with the steps of an upgrade
    #[command(name = "config")]
    CheckConfig(check_config::CheckConfig),
    /// Show and change the settings of the registry, without a restart
    Settings(settings::Command),
    /// List the repositories
    Ls(ls::Ls),
    /// Show a repository: what it is, its signature, scans and pulls, and who can see it
    About(about::About),
    /// List the tags of a repository
    Tags(tags::Tags),
    /// Show a manifest: its type, size, references and referrers
    Inspect(inspect::Inspect),
    /// List the files of an image, without pulling it
    Files(files::Files),
    /// Print a file of an image, without pulling it
    Cat(files::Cat),
    /// Mount an image before its layers have arrived, or list the mounted images
    Mount(mount::Mount),
    /// Unmount an image
    Unmount(mount::Unmount),
    /// Make an image from a directory, or from the changes in a mounted image
    Commit(commit::Commit),
    /// Let containerd start containers before their images have arrived
    Snapshotter(snapshotter::Snapshotter),
    /// Add a tag to a manifest
    Tag(tag::Tag),
    /// List the images that a tag has named, to go back to one
    History(history::History),
    /// Remove tags, manifests, blobs or repositories
    Rm(rm::Rm),
    /// List deleted images, restore them, or remove them for good
    Bin(bin::Bin),
    /// Give a repository another name
    Rename(rename::Rename),
    /// Free the name of a removed repository
    Unreserve(unreserve::Unreserve),
    /// Sign an image for cosign and notation
    Sign(sign::Sign),
    /// Check the signatures of an image, and show who signed
    Verify(verify::Verify),
    /// Show the scans and vulnerabilities of an image, or scan it again
    Scan(scan::Scan),
    /// List the images that have a vulnerability, or a vulnerable package
    Vulnerable(vulnerable::Vulnerable),
    /// List the images that have containers, and on which machines
    Running(running::Running),
    /// Show the disk usage of repositories
    Du(du::Du),
    /// Copy images between this node and other registries
    Copy(copy::CopyImages),
    /// Put images into the engines of other machines over ssh
    Send(send::SendImage),
    /// The other end of `send`
    #[command(hide = true, subcommand)]
    Receive(receive::Receive),
    /// Take over the images of a running registry, without downtime
    MoveIn(move_in::MoveIn),
    /// Run a replication rule now, and compare all its tags
    Replicate(replicate::Replicate),
    /// Log in to a registry, for `copy`, `move-in` and `--host`
    Login(login::Login),
    /// Remove a login of `dockless login`
    Logout(login::Logout),
    /// Write images to a directory or an archive, for machines without a network
    Export(export::Export),
    /// Import images from a directory, an archive or the storage of another registry
    Import(import::Import),
    /// Encrypt the layers of an image, or add recipients to an encrypted one
    Encrypt(encryption::Encrypt),
    /// Decrypt the layers of an image
    Decrypt(encryption::Decrypt),
    /// List the recipients of an encrypted image
    Recipients(encryption::Recipients),
    /// Back up the whole registry to a directory
    Backup(backup::Backup),
    /// Create the data directory of a new node from a backup
    Restore(restore::Restore),
    /// Check the data of a stopped node, and repair it
    Fsck(fsck::Fsck),
    /// Run garbage collection: delete unreferenced content
    Gc(gc::Gc),
    /// The command of distribution; see `gc` and `prune`
    #[command(hide = true)]
    GarbageCollect(garbage_collect::GarbageCollect),
    /// Remove old tags of a repository
    Prune(prune::Prune),
    /// Show the latest pushes and deletions
    Changes(changes::Changes),
    /// List the container engines whose images the node serves
    Engines(engines::Engines),
    /// Show the latest pulls: which images, by whom, and where the bytes came from
    Pulls(pulls::Pulls),
    /// List or cancel unfinished uploads
    Uploads(uploads::Uploads),
    /// Serve images together with other nodes: create, token, status
    Swarm(swarm::Swarm),
    /// Lose no push when a node fails, by raft: create, token, status
    Cluster(cluster::Cluster),
    /// Manage file systems for containers: create, mount, snapshot, clone
    Volume(volume::Volume),
    /// Manage the storage backend: move
    Storage(storage::Storage),
    /// Show the state of the node
    Status(status::Status),
    /// Manage users
    User(user::User),
    /// Manage organisations with their members and teams
    Org(org::Org),
    /// Manage tokens and robots
    Token(token::Token),
    /// Choose which repositories everybody may pull
    Public(public::Public),
    /// Make docker and other clients here trust a node's certificate
    Trust(trust::Trust),
    /// Let docker, podman, containerd and BuildKit on this machine pull through a node
    Mirror(mirror::Mirror),
    /// Try whether docker, podman and containerd on this machine use a node
    Check(check::Check),
    /// Fetch images of mirrored registries into the cache
    Prefetch(prefetch::Prefetch),
    /// Push and pull signed files of any kind
    Client(client::Client),
    /// Pull images over Named Data Networking: serve, client, forward
    Ndn(Box<ndn::Ndn>),
    /// Exit with 0 when the node on this machine works
    Healthcheck(healthcheck::Healthcheck),
    /// Commands that the Helm chart runs in its pods
    #[command(hide = true)]
    Kubernetes(kubernetes::Kubernetes),
    /// Keep the mounts of a node open while it restarts
    #[command(hide = true)]
    HoldMounts(hold_mounts::HoldMounts),
    /// Serve the files of a shared volume
    #[command(hide = true)]
    ShareVolume(volume::ShareVolume),
    /// Print the completion script of a shell
    Completion(completion::Completion),
    /// Print the reference pages of this version
    Reference(reference::Reference),
    /// Print the version
    Version(version::Version),
}

impl Commands {
    /// Whether the command mounts, or serves mounts.
    fn needs_linux(&self) -> bool {
        matches!(
            self,
            Self::Mount(_)
                | Self::Unmount(_)
                | Self::Snapshotter(_)
                | Self::HoldMounts(_)
                | Self::ShareVolume(_)
        )
    }

    /// Whether the command is about a node that may be elsewhere. Those with [`NodeArgs`] decide by themselves.
    fn takes_host(&self) -> bool {
        !matches!(
            self,
            Self::Serve(_)
                | Self::Stop(_)
                | Self::CheckConfig(_)
                | Self::Restore(_)
                | Self::Fsck(_)
                | Self::GarbageCollect(_)
                | Self::Trust(_)
                | Self::Login(_)
                | Self::Logout(_)
                | Self::Client(_)
                | Self::Mirror(_)
                | Self::Check(_)
                | Self::Snapshotter(_)
                | Self::Ndn(_)
                | Self::Receive(_)
                | Self::Kubernetes(_)
                | Self::HoldMounts(_)
                | Self::ShareVolume(_)
                | Self::Completion(_)
                | Self::Reference(_)
                | Self::Version(_)
        )
    }
}

/// Which node a command connects to, and the format of its output.
#[derive(Args, Clone)]
pub(crate) struct NodeArgs {
    /// Manage the node at this address, with the login that docker or podman has for it
    #[arg(long = "host", value_name = "HOST")]
    remote: Option<Remote>,
    /// The data directory of the node
    ///
    /// The command connects to the node's admin socket in it. Also DOCKLESS_DATA, or `data` in the configuration
    /// file.
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// The configuration file of the node (also DOCKLESS_CONFIG)
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

impl NodeArgs {
    /// Connects to the node.
    async fn connect(&self) -> Result<AdminClient, Failure> {
        match &self.remote {
            Some(remote) => AdminClient::connect_remote(remote).await,
            None => {
                let data = self.data()?;
                let mut client = AdminClient::connect(&data).await?;
                Box::pin(client.log_in_at_guest(&data)).await?;
                Ok(client)
            }
        }
    }

    /// For the commands that follow `dockless serve &` in a script: waits briefly for the node of this machine.
    async fn connect_once_started(&self) -> Result<AdminClient, Failure> {
        const STARTED_WITHIN: Duration = Duration::from_secs(5);
        let clock = Runtime::real().clock;
        let until = clock.monotonic() + STARTED_WITHIN;
        loop {
            match self.connect().await {
                Err(Failure { exit: Exit::Unreachable, .. })
                    if self.remote.is_none() && clock.monotonic() < until => {}
                connected => return connected,
            }
            clock.sleep(Duration::from_millis(100)).await;
        }
    }

    /// The data directory of the node, for commands that need more than a connection.
    fn data(&self) -> Result<PathBuf, Failure> {
        if self.remote.is_some() {
            return Err(only_here());
        }
        let mut flags = toml::Table::new();
        if let Some(data) = &self.data {
            config::insert(&mut flags, "data", path_value(data)?);
        }
        let (settings, environment) = load(self.config.clone(), flags)?;
        data_directory(&settings, &environment)
    }
}

/// The error for `--host` with a command that works on this machine.
fn only_here() -> Failure {
    Failure::usage("this command works on this machine only")
        .hint("run it on the node's own machine, without `--host`")
}

/// The environment, name and value.
type Environment = Vec<(String, String)>;

/// Reads the settings from the named file (or the one that `DOCKLESS_CONFIG` names), the environment and `flags`.
fn load(file: Option<PathBuf>, flags: toml::Table) -> Result<(Settings, Environment), Failure> {
    load_with(file, None, flags)
}

/// As [`load`], with a configuration file of distribution.
fn load_with(
    file: Option<PathBuf>,
    distribution: Option<&std::path::Path>,
    flags: toml::Table,
) -> Result<(Settings, Environment), Failure> {
    let environment = config::environment()?;
    let file = configuration_file(file, &environment);
    let sources = Sources { file: file.as_deref(), distribution, environment: &environment, flags };
    let settings = Settings::load(&RealDisk, sources)?;
    Ok((settings, environment))
}

/// The file of `--config`, or else that of `DOCKLESS_CONFIG`.
fn configuration_file(flag: Option<PathBuf>, environment: &[(String, String)]) -> Option<PathBuf> {
    flag.or_else(|| {
        let (_, path) = environment.iter().find(|(name, _)| name == config::CONFIG_VARIABLE)?;
        (!path.is_empty()).then(|| PathBuf::from(path))
    })
}

/// The data directory that the settings name, or the default of this user.
fn data_directory(settings: &Settings, environment: &[(String, String)]) -> Result<PathBuf, Failure> {
    match &settings.data {
        Some(data) => Ok(data.clone()),
        None => Ok(config::default_data(environment, rustix::process::geteuid().is_root())?),
    }
}

/// A path as a value of the configuration.
fn path_value(path: &std::path::Path) -> Result<toml::Value, Failure> {
    let text = path.to_str().ok_or_else(|| Failure::usage(format!("`{}` is not UTF-8", path.display())))?;
    Ok(toml::Value::String(text.to_owned()))
}

/// Runs the command that was given on the command line, and ends the process with its exit code. `commit` is that of
/// the source.
pub fn main(commit: Option<&'static str>) -> ! {
    if let Some(commit) = commit {
        dockless_node::release::COMMIT.get_or_init(|| commit);
    }
    // Must precede the command, because all TLS connections use this provider. The only possible error is that one is
    // already installed.
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
    exit::immediately(run())
}

fn run() -> u8 {
    if std::env::args_os().skip(1).eq(["help", "all"]) {
        return output::text(&command().render_help().to_string()).map_or(1, |()| 0);
    }
    let mut definition = help::short(Cli::command());
    let mut words: Vec<_> = std::env::args_os().collect();
    if send::plugin::is_asked_for_metadata(&words) {
        return send::plugin::print_metadata().map_or(1, |()| 0);
    }
    send::plugin::translate(&mut words);
    // The image of distribution takes a whole command line, or only its file, as the command.
    if words.get(1).and_then(|word| word.to_str()).is_some_and(config::container::is_program) {
        words.remove(1);
    }
    if words.get(1).and_then(|word| word.to_str()).is_some_and(config::container::is_yaml) {
        words.insert(1, "serve".into());
    }
    if let Some(failure) = node::entrypoint::run_other_program(&words) {
        output::failure(&failure);
        return failure.exit as u8;
    }
    let mut matches = definition.try_get_matches_from_mut(words).unwrap_or_else(|error| error.exit());
    if let Some(words) = addresses::with_default_ports(&definition, &matches) {
        matches = definition.try_get_matches_from_mut(words).unwrap_or_else(|error| error.exit());
    }
    let Cli { remote, command } = Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    let done = if remote.is_some() && !command.takes_host() {
        Err(only_here())
    } else if !cfg!(target_os = "linux") && command.needs_linux() {
        Err(Failure::failed(dockless_fuse::NEEDS_LINUX))
    } else {
        addresses::check(&definition, &matches).and_then(|()| dispatch(command))
    };
    match done {
        Ok(()) => 0,
        Err(failure) => {
            output::failure(&failure);
            failure.exit as u8
        }
    }
}

fn dispatch(command: Commands) -> Result<(), Failure> {
    match command {
        Commands::Serve(serve) => serve.run(None),
        Commands::Join(join) => block_on(join.run()),
        Commands::Stop(stop) => block_on(stop.run()),
        Commands::CheckConfig(check) => block_on(check.run()),
        Commands::Ls(ls) => block_on(ls.run()),
        Commands::About(about) => block_on(about.run()),
        Commands::Scan(scan) => block_on(scan.run()),
        Commands::Vulnerable(vulnerable) => block_on(vulnerable.run()),
        Commands::Running(running) => block_on(running.run()),
        Commands::Tags(tags) => block_on(tags.run()),
        Commands::Inspect(inspect) => block_on(inspect.run()),
        Commands::Files(files) => block_on(files.run()),
        Commands::Cat(cat) => block_on(cat.run()),
        Commands::Mount(mount) => block_on(mount.run()),
        Commands::Unmount(unmount) => unmount.run(),
        Commands::Commit(commit) => block_on(commit.run()),
        Commands::Snapshotter(snapshotter) => snapshotter.run(),
        Commands::Tag(tag) => block_on(tag.run()),
        Commands::Rm(rm) => block_on(rm.run()),
        Commands::Bin(bin) => block_on(bin.run()),
        Commands::Rename(rename) => block_on(rename.run()),
        Commands::Unreserve(unreserve) => block_on(unreserve.run()),
        Commands::Sign(sign) => block_on(sign.run()),
        Commands::Verify(verify) => block_on(verify.run()),
        Commands::Du(du) => block_on(du.run()),
        Commands::History(history) => block_on(history.run()),
        Commands::Copy(copy) => block_on(copy.run()),
        Commands::Send(send) => block_on(send.run()),
        Commands::Receive(receive) => block_on(async { receive.run(&Runtime::real()) }),
        Commands::MoveIn(move_in) => block_on(move_in.run()),
        Commands::Replicate(replicate) => block_on(replicate.run()),
        Commands::Login(login) => block_on(login.run()),
        Commands::Logout(logout) => logout.run(),
        Commands::Export(export) => block_on(export.run()),
        Commands::Import(import) => block_on(import.run()),
        Commands::Encrypt(encrypt) => block_on(encrypt.run()),
        Commands::Decrypt(decrypt) => block_on(decrypt.run()),
        Commands::Recipients(recipients) => block_on(recipients.run()),
        Commands::Backup(backup) => block_on(backup.run()),
        Commands::Restore(restore) => block_on(restore.run()),
        Commands::Fsck(fsck) => block_on(fsck.run()),
        Commands::Gc(gc) => block_on(gc.run()),
        Commands::GarbageCollect(collect) => block_on(collect.run()),
        Commands::Prune(prune) => block_on(prune.run()),
        Commands::Changes(changes) => block_on(changes.run()),
        Commands::Engines(engines) => block_on(engines.run()),
        Commands::Pulls(pulls) => block_on(pulls.run()),
        Commands::Uploads(uploads) => block_on(uploads.run()),
        Commands::Swarm(swarm) => block_on(swarm.run()),
        Commands::Cluster(cluster) => block_on(cluster.run()),
        Commands::Volume(volume) => block_on(volume.run()),
        Commands::ShareVolume(share) => block_on(share.run()),
        Commands::Storage(storage) => block_on(storage.run()),
        Commands::Status(status) => block_on(status.run()),
        Commands::User(user) => block_on(user.run()),
        Commands::Org(org) => block_on(org.run()),
        Commands::Token(token) => block_on(token.run()),
        Commands::Settings(settings) => block_on(settings.run()),
        Commands::Public(public) => block_on(public.run()),
        Commands::Trust(trust) => trust.run(),
        Commands::Check(check) => block_on(Box::pin(check.run())),
        Commands::Mirror(mirror) => mirror.run(),
        Commands::Prefetch(prefetch) => block_on(prefetch.run()),
        Commands::Client(client) => block_on(client.run()),
        Commands::Ndn(ndn) => ndn.run(),
        Commands::Healthcheck(healthcheck) => block_on(healthcheck.run()),
        Commands::Kubernetes(kubernetes) => kubernetes.run(),
        Commands::HoldMounts(hold) => block_on(hold.run()),
        Commands::Completion(completion) => completion.run(),
        Commands::Reference(reference) => reference.run(),
        Commands::Version(version) => version.run(),
    }
}

/// Runs a command that speaks to a node, on this thread.
fn block_on<T>(work: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    // Without the box, tokio's scheduler would be compiled once for each command.
    let work: futures_util::future::LocalBoxFuture<'_, _> = Box::pin(work);
    runtime.map_err(|error| Failure::failed(format!("cannot start: {error}")))?.block_on(work)
}

/// The command line with the list of all commands.
fn command() -> clap::Command {
    help::grouped(Cli::command())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        command().debug_assert();
    }

    #[test]
    fn the_reference_page_names_the_flags_there_are() {
        let command = command();
        let serve = command.find_subcommand("serve").unwrap();
        for (key, flag) in config::reference::FLAGS {
            let found = serve.get_arguments().any(|arg| arg.get_long() == flag.strip_prefix("--"));
            assert!(found, "`{key}` says it is set by `{flag}`");
        }
    }
}
