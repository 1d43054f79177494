//! `dockless copy`: copies images between this node and other registries.

mod journal;
mod names;

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use clap::Args;
use dockless_config::failure::{Exit, Failure, InvalidArgument};
use dockless_config::replication::is_platform;
use dockless_oci::{Digest, Reference, RepositoryName, Tag};
use dockless_registry::public_name::DOCKER;
use dockless_registry::{CopyEndpoint, SourceError, signature_subject};
use dockless_runtime::Runtime;
use dockless_sync::{Copied, Copier, IMAGES_AT_ONCE, Listed, Options, Route, Transfers};
use dockless_upstream::RemoteRegistry;
use futures_util::stream::{self, StreamExt as _};
use serde::Serialize;

use self::journal::UploadFiles;
use self::names::Selection;
use super::image_list::{self, ImageList};
use crate::NodeArgs;
use crate::admin_client::logins::{self, ClientFiles};
use crate::terminal::output;
use crate::terminal::progress::{CopyBar, DRAW_EVERY};

/// The note after a copy from a mirror without its upstream.
pub(super) const ONLY_CACHED: &str =
    "an upstream registry does not answer, so only the signatures and referrers in the cache were taken";

/// `dockless copy SOURCE TARGET`.
#[derive(Args)]
#[command(after_help = "\
A name that begins with a host means that registry, as for docker. Any other
name means this node, and so does one that begins with `/`.

  dockless copy docker.io/alpine:3.20 base/alpine       one image
  dockless copy you/app ghcr.io/you/app                 all tags of a repository
  dockless copy 'team/**:v*' backup.lan:5000            a pattern, under the same names
  dockless copy 'old.lan/team/*' http://new.lan/acme/   team/app becomes acme/app
  dockless copy @images.txt site.lan                    a list, under its public names

Images keep their digests, and take their platforms, referrers and signatures
along. What the target has is skipped, so repeating the command resumes it.
The logins of `dockless login`, podman and docker are used. What cannot be
copied is named, the rest is copied, and the command then exits with 1.")]
pub(crate) struct CopyImages {
    /// An image, a repository, a pattern with `*`, a whole registry, or @FILE with a list of images
    source: String,
    /// An image, a repository, a path that ends with `/`, or a registry
    target: String,
    /// Copy only this platform, such as linux/amd64; can be repeated. The image then gets another digest
    #[arg(long = "platform", value_name = "PLATFORM", value_delimiter = ',', value_parser = platform)]
    platforms: Vec<String>,
    /// Show what would be copied, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// The host of a registry's token server, which receives the password, if it is another one
    #[arg(long, value_name = "HOST")]
    token_server: Option<String>,
    #[command(flatten)]
    node: NodeArgs,
}

pub(super) fn platform(text: &str) -> Result<String, InvalidArgument> {
    is_platform(text)
        .then(|| text.to_owned())
        .ok_or_else(|| InvalidArgument::new(text, "a platform such as linux/amd64"))
}

/// The output with `--json`.
#[derive(Default, Serialize)]
struct Report {
    dry_run: bool,
    images: Vec<ImageRow>,
    failures: Vec<FailureRow>,
    /// The bytes of the blobs that were transferred.
    bytes: u64,
    #[serde(skip)]
    is_of_cache: bool,
}

#[derive(Serialize)]
struct ImageRow {
    source: String,
    target: String,
    digest: Digest,
    /// False if the target had all of it.
    copied: bool,
    bytes: u64,
}

#[derive(Serialize)]
struct FailureRow {
    source: String,
    error: String,
}

/// One image to copy.
struct Task {
    route: Arc<Route>,
    image: Reference,
    tag: Option<Tag>,
}

/// A registry, and what comes before the names of its images in the output.
#[derive(Clone)]
struct Side {
    registry: Arc<RemoteRegistry>,
    prefix: String,
}

impl Side {
    fn name(&self, repository: &RepositoryName, reference: &Reference) -> String {
        let separator = if matches!(reference, Reference::Tag(_)) { ':' } else { '@' };
        format!("{}{repository}{separator}{reference}", self.prefix)
    }
}

/// The error for a registry that does not answer, or rejects the login.
pub(crate) fn unusable(error: SourceError) -> Failure {
    let message = error.to_string();
    match message.contains("certificate") {
        true => Failure::failed(message).hint(
            "for a node of Dockless, run `dockless trust HOST:PORT`; otherwise put the certificate of its authority into \
             /etc/docker/certs.d/HOST/ca.crt",
        ),
        false => Failure::failed(message),
    }
}

/// Public images can be read although the login has expired.
async fn check_source(source: &Side) -> Result<(), SourceError> {
    match source.registry.check().await {
        Err(SourceError::Denied(_)) => Ok(()),
        checked => checked,
    }
}

fn note_wait(registry: &str, pause: Duration) {
    output::note(&format!("{registry} asks for a pause; waiting {} s", pause.as_secs()));
}

impl CopyImages {
    /// Copies all that it can.
    pub(crate) async fn run(&self) -> Result<(), Failure> {
        let (files, list) = (ClientFiles::find()?, ImageList::of_argument(&self.source)?);
        list.iter().for_each(ImageList::note_mentioned);
        let mut report = Report { dry_run: self.dry_run, ..Report::default() };
        let Some(list) = list else {
            let (source, from) = Box::pin(self.open(&self.source, &files)).await?;
            let (target, to) = Box::pin(self.open(&self.target, &files)).await?;
            let selection = Selection::new(&from, &to)?;
            let checks = tokio::join!(check_source(&source), target.registry.check());
            checks.0.and(checks.1).map_err(unusable)?;
            Box::pin(self.begin(source, target, &mut report)?.copy(selection)).await?;
            return self.conclude(&report);
        };
        let (target, to) = Box::pin(self.open(&self.target, &files)).await?;
        let by_registry = Box::pin(self.tasks_of(list, to.trim_end_matches('/'))).await?;
        target.registry.check().await.map_err(unusable)?;
        for (registry, tasks) in by_registry {
            let (source, _) = Box::pin(self.open(&format!("{registry}/"), &files)).await?;
            if let Err(error) = check_source(&source).await {
                for task in tasks {
                    fail(&mut report, source.name(&task.route.from, &task.image), error.to_string());
                }
                continue;
            }
            Box::pin(
                self.begin(source, target.clone(), &mut report)?.copy_all(tasks, Some("it does not exist")),
            )
            .await?;
        }
        self.conclude(&report)
    }

    /// The images of a list by their registry, which is empty for this node. They keep their public names, below `path`.
    async fn tasks_of(&self, list: ImageList, path: &str) -> Result<BTreeMap<String, Vec<Task>>, Failure> {
        let mut own = HashSet::new();
        if !list.is_yaml && list.images.iter().any(|image| image.host.is_none()) {
            let hint = "without a node, write `docker.io/` before the images of Docker Hub";
            own = image_list::own_repositories(
                &mut self.node.connect().await.map_err(|failure| failure.hint(hint))?,
            )
            .await?;
        }
        let mut by_registry = BTreeMap::<_, Vec<_>>::new();
        for image in list.images {
            let (registry, from, name) = match image.host {
                None if own.contains(&image.path) => (String::new(), image.path.to_string(), &image.path),
                Some(host) if host != DOCKER => (host, image.path.to_string(), &image.repository),
                _ => (DOCKER.to_owned(), names::with_library(image.path.as_str()), &image.repository),
            };
            let parse = |name: &str| {
                RepositoryName::parse(name).map_err(|error| {
                    Failure::usage(format!("`{name}`: {error}"))
                        .hint("the target of a list is a registry or a path")
                })
            };
            let to = parse(format!("{path}/{name}").trim_start_matches('/'))?;
            let route = Arc::new(Route { from: parse(&from)?, to, signature_tags: None });
            by_registry.entry(registry).or_default().push(Task {
                route,
                image: image.reference,
                tag: image.tag,
            });
        }
        Ok(by_registry)
    }

    fn begin<'a>(
        &'a self,
        source: Side,
        mut target: Side,
        report: &'a mut Report,
    ) -> Result<Run<'a>, Failure> {
        if target.prefix == source.prefix {
            target.registry = source.registry.clone();
        }
        let options = Options {
            platforms: self.platforms.clone(),
            needs_all_platforms: true,
            takes_cache: true,
            is_dry_run: self.dry_run,
            guesses_times: target.prefix.is_empty(),
            transfers: Arc::new(Transfers::new(&Runtime::real(), None, Arc::new(UploadFiles::find()?))),
            ..Options::default()
        };
        let copier = Copier::new(Runtime::real(), source.registry.clone(), target.registry.clone(), options);
        Ok(Run { command: self, copier, source, target, report, copied: HashSet::new() })
    }

    /// The registry that an argument means, and the rest of the argument.
    async fn open(&self, argument: &str, files: &ClientFiles) -> Result<(Side, String), Failure> {
        let token_server = self.token_server.as_deref();
        if let Some(text) = names::address(argument) {
            let (address, path) = logins::split_address(text).await?;
            let prefix = format!("{}/", address.host());
            let path = if prefix == "docker.io/" { names::with_library(path) } else { path.to_owned() };
            let registry = logins::open(files.settings(address, token_server))?.without_deletions();
            return Ok((Side { registry: registry.patient(note_wait).into(), prefix }, path));
        }
        // It explains best why no node answers.
        let client = self.node.connect().await?;
        let registry = logins::open_node((&self.node, &client), token_server, &[])?.without_deletions();
        let path = argument.strip_prefix('/').unwrap_or(argument);
        if argument.is_empty() {
            return Err(Failure::usage("an argument is empty").hint("`/` means all of this node"));
        }
        Ok((Side { registry: registry.patient(note_wait).into(), prefix: String::new() }, path.to_owned()))
    }

    fn conclude(&self, report: &Report) -> Result<(), Failure> {
        let (images, failed) = (report.images.len(), report.failures.len());
        if images + failed == 0 {
            let failure = Failure::failed(format!("there is no image `{}`", self.source));
            return Err(Failure { exit: Exit::NotFound, ..failure });
        }
        if report.is_of_cache {
            output::note(ONLY_CACHED);
        }
        let copied = report.images.iter().filter(|image| image.copied).count();
        if self.node.json {
            output::json(report)?;
        } else if images + failed > 1 {
            let (verb, size) = (if self.dry_run { "to copy" } else { "copied" }, output::size(report.bytes));
            output::line(&format!(
                "{copied} {verb} ({size}), {} already there, {failed} failed",
                images - copied
            ))?;
        }
        match report.failures.as_slice() {
            [] => Ok(()),
            _ => Err(Failure::failed(format!("the copy is incomplete: {failed} failed"))
                .hint("repeat the command when the cause is gone; it continues where it stopped")),
        }
    }
}

/// The failure of a tag that a registry lists.
const ONLY_LISTED: &str = "it is listed, but does not exist";

struct Run<'a> {
    command: &'a CopyImages,
    copier: Copier,
    source: Side,
    target: Side,
    report: &'a mut Report,
    /// The manifests whose signatures were copied with them.
    copied: HashSet<(RepositoryName, Digest)>,
}

impl Run<'_> {
    async fn copy(&mut self, selection: Selection) -> Result<(), Failure> {
        let listing = match selection {
            Selection::Image(route, image, tag) => {
                return self.copy_all(vec![Task { route: Arc::new(route), image, tag }], None).await;
            }
            Selection::Tags(route, tags) => self.copier.list_repository(route, &[tags]).await,
            Selection::Set(images) => self.copier.list(&images).await,
        };
        for (repository, error) in listing.failures {
            let name = repository.map(|repository| format!("{}{repository}", self.source.prefix));
            fail(self.report, name.unwrap_or_else(|| self.command.source.clone()), error.to_string());
        }
        for (name, why) in listing.invalid {
            fail(self.report, format!("{}{name}", self.source.prefix), why);
        }
        let tasks = listing.repositories.into_iter().flat_map(|Listed { route, tags }| {
            tags.into_iter().map(move |tag| Task {
                route: route.clone(),
                image: Reference::Tag(tag.clone()),
                tag: Some(tag),
            })
        });
        let subject = |task: &Task| task.tag.as_ref().and_then(signature_subject);
        let (mut signatures, images): (Vec<_>, Vec<_>) = tasks.partition(|task| subject(task).is_some());
        self.copy_all(images, Some(ONLY_LISTED)).await?;
        // What is left belongs to images without a tag, or to platforms that were left out.
        signatures.retain(|task| {
            let is_copied = |subject| self.copied.contains(&(task.route.from.clone(), subject));
            let is_attached = task.tag.as_ref().is_some_and(|tag| tag.as_str().contains('.'));
            !(is_attached && subject(task).is_some_and(is_copied))
        });
        let mut rest = Vec::new();
        for task in signatures {
            let Some(tag) = &task.tag else { continue };
            match self.copier.subject_of(&task.route, tag).await {
                Ok(None) => rest.push(task),
                Ok(Some(subject)) => {
                    if self.command.platforms.is_empty()
                        && self.copied.insert((task.route.from.clone(), subject.clone()))
                    {
                        rest.push(Task { route: task.route, image: Reference::Digest(subject), tag: None });
                    }
                }
                Err(error) => {
                    fail(self.report, self.source.name(&task.route.from, &task.image), error.to_string())
                }
            }
        }
        self.copy_all(rest, Some(ONLY_LISTED)).await
    }

    /// An image that does not exist fails with `if_absent`, or is left out of the report.
    async fn copy_all(&mut self, tasks: Vec<Task>, if_absent: Option<&str>) -> Result<(), Failure> {
        let Self { command, copier, source, target, report, copied: seen } = self;
        let (copier, clock, progress, count) = (&*copier, Runtime::real().clock, CopyBar::of(0), tasks.len());
        let copy = |task: Task| {
            Box::pin(async move { (copier.copy(&task.route, &task.image, task.tag.as_ref()).await, task) })
        };
        let (mut running, mut ended) = (stream::iter(tasks).map(copy).buffer_unordered(IMAGES_AT_ONCE), 0);
        loop {
            let bytes = copier.progress();
            progress.set(bytes.sent.load(Ordering::Relaxed), bytes.total.load(Ordering::Relaxed));
            progress.begin(format!("{ended} of {count} images"));
            let Ok(next) = dockless_runtime::timeout(&*clock, DRAW_EVERY, running.next()).await else {
                continue;
            };
            let Some((result, Task { route, image, tag })) = next else { return Ok(()) };
            ended += 1;
            let name = source.name(&route.from, &image);
            let Copied { digest, is_changed, bytes, manifests, missing, is_of_cache } = match result {
                Ok(Some(copied)) => copied,
                Ok(None) => {
                    if let Some(why) = if_absent {
                        progress.above(|| fail(report, name, why.to_owned()));
                    }
                    continue;
                }
                Err(error) => {
                    progress.above(|| fail(report, name, error.to_string()));
                    continue;
                }
            };
            report.is_of_cache |= is_of_cache;
            if !missing.is_empty() {
                let why =
                    format!("copied without the platforms that the source lacks: {}", missing.join(", "));
                progress.above(|| fail(report, name.clone(), why));
            }
            if route.signature_tags.as_ref().is_some_and(|tags| !tags.is_empty()) {
                seen.extend(manifests.into_iter().map(|digest| (route.from.clone(), digest)));
            }
            let copy = target
                .name(&route.to, &tag.map_or_else(|| Reference::Digest(digest.clone()), Reference::Tag));
            if !command.node.json {
                let state = match (is_changed, command.dry_run) {
                    (false, _) => "already there".to_owned(),
                    (true, true) => format!("would copy {}", output::size(bytes)),
                    (true, false) => format!("copied {}", output::size(bytes)),
                };
                progress.above(|| {
                    output::line(&format!("{name} -> {copy}  {}  {state}", output::digits(&digest)))
                })?;
            }
            report.bytes += bytes;
            report.images.push(ImageRow { source: name, target: copy, digest, copied: is_changed, bytes });
        }
    }
}

fn fail(report: &mut Report, source: String, error: String) {
    output::note(&output::visible(&format!("{source}: {error}")));
    report.failures.push(FailureRow { source, error });
}
