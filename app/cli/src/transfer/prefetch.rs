//! `dockless prefetch`: fetches images from the registries that a node mirrors, before anybody asks for them.

use std::io::IsTerminal as _;
use std::path::Path;

use clap::Args;
use dockless_config::failure::{Exit, Failure};
use dockless_oci::target::{Target, without_host};
use dockless_oci::{Digest, Platform, Reference, RepositoryName};
use dockless_rest::operations as op;
use dockless_rest::prefetch::{
    Blob, BlobProgress, FetchBlob, FindImages, Image, ImageBlobs, Images, PlanImage,
};
use futures_util::stream::{self, StreamExt as _};
use serde::Serialize;
use serde_json::json;

use super::image_list::{self, ImageArgument, ImageList, Listed};
use crate::NodeArgs;
use crate::admin_client::AdminClient;
use crate::admin_client::addresses::without_scheme;
use crate::terminal::output;

/// The number of blobs that are fetched at the same time, like clients do.
const AT_ONCE: usize = 3;

/// `dockless prefetch`.
#[derive(Args)]
#[command(after_help = "\
Examples:
  dockless prefetch alpine:3.20 oci://quay.io/org/charts/app:1.0.0
  dockless prefetch --dry-run 'docker.io/library/debian:bookworm*'
  helm template my-chart | dockless prefetch @-

An image that cannot be fetched completely is named, and the command fails after it
has fetched the others. `sync` in the configuration file prefetches images periodically.")]
pub(crate) struct Prefetch {
    #[command(flatten)]
    node: NodeArgs,
    /// The images, as for `docker pull`. In a full name, `*` matches any text in a tag or within one component.
    /// @FILE is a list of images, or a YAML file that names them
    #[arg(value_name = "IMAGE", required = true)]
    images: Vec<String>,
    /// Only for this platform, such as linux/arm64; may be given several times [default: this machine's]
    #[arg(long, value_name = "OS/ARCH")]
    platform: Vec<String>,
    /// For all platforms
    #[arg(long, conflicts_with = "platform")]
    all_platforms: bool,
    /// Also fetch the referrers of the images, such as signatures and SBOMs
    #[arg(long)]
    referrers: bool,
    /// Fetch manifests only, and say what would be fetched
    #[arg(long)]
    dry_run: bool,
}

/// An image in the output with `--json`, with the blobs that the node lacked.
#[derive(Serialize)]
struct Fetched {
    image: String,
    digest: Digest,
    blobs: usize,
    bytes: u64,
}

impl Prefetch {
    /// Fetches the images one after another. A failure does not keep the others from being fetched.
    pub(crate) async fn run(&self) -> Result<(), Failure> {
        let data = self.node.data()?;
        let lists = self.images.iter().map(|argument| ImageList::of_argument(argument));
        let lists = lists.collect::<Result<Vec<_>, _>>()?;
        let mut client = AdminClient::connect(&data).await?;
        let (mut fetched, mut failures) = (Vec::new(), Vec::new());
        for (argument, list) in self.images.iter().zip(lists) {
            let pattern = &match list {
                Some(_) => argument.clone(),
                None => name_on_node(&mut client, argument).await,
            };
            let images = match list {
                Some(list) => list.on_node(&mut client).await?.iter().map(Listed::target).collect(),
                None if pattern.contains('@') => vec![pattern.parse()?],
                None => match matching(&mut client, pattern).await {
                    Ok(Images { images, unlisted }) => {
                        failures.extend(unlisted.into_iter().map(Failure::failed));
                        let target = |Image { repository, tag }| Target {
                            repository,
                            reference: Some(Reference::Tag(tag)),
                        };
                        images.into_iter().map(target).collect()
                    }
                    Err(failure) => {
                        let failure = match Listed::parse(argument) {
                            Ok(image) => {
                                image_list::explain_unmirrored(&mut client, &image.repository, failure).await
                            }
                            Err(_) => failure,
                        };
                        failures.push(about(pattern, failure)?);
                        continue;
                    }
                },
            };
            for image in images {
                match self.fetch(&data, &mut client, &image).await {
                    Ok(done) => fetched.push(done),
                    Err(failure) => {
                        let failure =
                            image_list::explain_unmirrored(&mut client, &image.repository, failure).await;
                        failures.push(about(&image.to_string(), failure)?);
                    }
                }
            }
        }
        if self.node.json {
            let errors: Vec<&str> = failures.iter().map(|failure| failure.message.as_str()).collect();
            output::json(&json!({ "images": fetched, "errors": errors }))?;
        }
        let is_only_missing = failures.iter().all(|failure| failure.exit == Exit::NotFound);
        let Some(last) = failures.pop() else { return Ok(()) };
        failures.iter().for_each(output::failure);
        Err(Failure { exit: if is_only_missing { Exit::NotFound } else { Exit::Failed }, ..last })
    }

    async fn fetch(&self, data: &Path, client: &mut AdminClient, image: &Target) -> Result<Fetched, Failure> {
        let Target { repository, reference } = image;
        let body = PlanImage {
            repository: repository.clone(),
            reference: reference.as_ref().map_or("latest", Reference::as_str).to_owned(),
            platforms: self.platforms(),
            referrers: self.referrers,
        };
        let plan: ImageBlobs = client.without_limit(op::PlanImage::at(), &body).await?;
        let missing: Vec<&Blob> = plan.blobs.iter().filter(|blob| !blob.here).collect();
        let size = missing.iter().map(|blob| blob.size).sum::<u64>();
        let name = image.to_string();
        if !self.dry_run {
            let bar = Bar::new(&name, size);
            let fetch = missing.iter().map(|blob| bar.fetch(data, repository, blob));
            let mut fetching = stream::iter(fetch).buffer_unordered(AT_ONCE);
            let mut result = Ok(());
            while let Some(done) = fetching.next().await {
                result = result.and(done);
            }
            bar.end();
            result?;
        }
        if !plan.problems.is_empty() {
            return Err(Failure::failed(plan.problems.join("; ")));
        }
        if !self.node.json {
            let verb = if self.dry_run { "to fetch" } else { "fetched" };
            let (count, size) = (output::count(missing.len() as u64, "blob"), output::size(size));
            let digest = if name.contains('@') { String::new() } else { format!("  {}", plan.digest) };
            output::fitted_line(&format!("{name}{digest}  {count}, {size} {verb}"))?;
        }
        Ok(Fetched { image: name, digest: plan.digest, blobs: missing.len(), bytes: size })
    }

    fn platforms(&self) -> Vec<String> {
        match (self.all_platforms, self.platform.as_slice()) {
            (true, _) => Vec::new(),
            (false, []) => vec![format!("linux/{}", Platform::own_architecture())],
            (false, platforms) => platforms.to_vec(),
        }
    }
}

/// A pattern stays as it is.
async fn name_on_node(client: &mut AdminClient, argument: &str) -> String {
    match ImageArgument::resolve(client, argument).await {
        Ok(image) => image.target.to_string(),
        Err(_) => without_scheme(argument).to_owned(),
    }
}

/// The images of a pattern. It is an error if there is none.
async fn matching(client: &mut AdminClient, pattern: &str) -> Result<Images, Failure> {
    let found: Images = client
        .without_limit(op::FindImages::at(), &FindImages { pattern: without_host(pattern).to_owned() })
        .await?;
    if found.images.is_empty() && found.unlisted.is_empty() {
        return Err(Failure { exit: Exit::NotFound, ..Failure::failed("no image matches") });
    }
    Ok(found)
}

/// Adds the name of an image to its failure. If the node is gone, that ends the command.
fn about(image: &str, failure: Failure) -> Result<Failure, Failure> {
    let failure = Failure { message: format!("`{image}`: {}", failure.message), ..failure };
    if failure.exit == Exit::Unreachable { Err(failure) } else { Ok(failure) }
}

/// The progress of an image, as one line on the terminal.
struct Bar<'a> {
    name: &'a str,
    size: u64,
    received: std::cell::Cell<u64>,
    shown: bool,
}

impl<'a> Bar<'a> {
    fn new(name: &'a str, size: u64) -> Self {
        let shown = std::io::stderr().is_terminal() && size > 0;
        Self { name, size, received: std::cell::Cell::new(0), shown }
    }

    /// Fetches a blob on a separate connection.
    async fn fetch(&self, data: &Path, repository: &RepositoryName, blob: &Blob) -> Result<(), Failure> {
        let mut client = AdminClient::connect(data).await?;
        let body = FetchBlob { repository: repository.clone(), digest: blob.digest.clone() };
        let mut before = 0;
        loop {
            let progress = client.tell(op::FetchBlob::at(), &body).await;
            let BlobProgress { received, done } = progress.map_err(|failure| Failure {
                message: format!("{}: {}", blob.digest, failure.message),
                ..failure
            })?;
            let received = received.max(before);
            self.received.set(self.received.get() + received - before);
            before = received;
            self.show();
            if done {
                return Ok(());
            }
        }
    }

    fn show(&self) {
        if self.shown {
            let (received, size) = (self.received.get(), self.size);
            let percent = received * 100 / size.max(1);
            let text =
                format!("{}  {percent} %  {} of {}", self.name, output::size(received), output::size(size));
            output::replace_line(&text);
        }
    }

    fn end(&self) {
        if self.shown {
            output::replace_line("");
        }
    }
}
