//! `dockless prefetch`: fetches images from the registries that a node mirrors, before anybody asks for them.

use std::io::{IsTerminal as _, Write as _};
use std::path::Path;

use clap::Args;
use dockless_oci::{Digest, Platform, RepositoryName, Tag};
use futures_util::stream::{self, StreamExt as _};
use serde::Deserialize;
use serde_json::{Value, json};

use super::NodeArgs;
use super::admin_client::AdminClient;
use super::target::without_host;
use crate::failure::Failure;
use crate::output;

/// The number of blobs that are fetched at the same time, like clients do.
const AT_ONCE: usize = 3;

/// `dockless prefetch`.
#[derive(Args)]
#[command(after_help = "\
Examples:
  dockless prefetch docker.io/library/alpine:3.20 quay.io/org/app
  dockless prefetch --dry-run 'docker.io/library/debian:bookworm*'

`sync` in the configuration file prefetches images periodically.")]
pub(crate) struct Prefetch {
    #[command(flatten)]
    node: NodeArgs,
    /// The images, by their full names on the node; `*` matches any text in a tag or within one component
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

#[derive(Deserialize)]
struct Images {
    images: Vec<Image>,
}

#[derive(Deserialize)]
struct Image {
    repository: RepositoryName,
    tag: Tag,
}

#[derive(Deserialize)]
struct Plan {
    digest: Digest,
    blobs: Vec<Blob>,
}

#[derive(Deserialize)]
struct Blob {
    digest: Digest,
    size: u64,
    here: bool,
}

#[derive(Deserialize)]
struct Progress {
    received: u64,
    done: bool,
}

impl Prefetch {
    /// Fetches the images one after another.
    pub(crate) async fn run(&self) -> Result<(), Failure> {
        let data = self.node.data()?;
        let mut client = AdminClient::connect(&data).await?;
        let mut fetched: Vec<Value> = Vec::new();
        for pattern in &self.images {
            let body = json!({ "pattern": without_host(pattern) });
            let Images { images } = client.post("prefetch/images", &body).await?;
            if images.is_empty() {
                output::note(&format!("no image matches `{pattern}`"));
            }
            for image in images {
                fetched.push(self.fetch(&data, &mut client, &image).await?);
            }
        }
        if self.node.json { output::json(&json!({ "images": fetched })) } else { Ok(()) }
    }

    async fn fetch(&self, data: &Path, client: &mut AdminClient, image: &Image) -> Result<Value, Failure> {
        let Image { repository, tag } = image;
        let body = json!({
            "repository": repository,
            "reference": tag,
            "platforms": self.platforms(),
            "referrers": self.referrers,
        });
        let plan: Plan = client.post("prefetch/plan", &body).await?;
        let missing: Vec<&Blob> = plan.blobs.iter().filter(|blob| !blob.here).collect();
        let size = missing.iter().map(|blob| blob.size).sum::<u64>();
        let name = format!("{repository}:{tag}");
        if !self.dry_run {
            let bar = Bar::new(&name, size);
            let fetch = missing.iter().map(|blob| bar.fetch(data, repository, blob));
            let mut fetching = stream::iter(fetch).buffer_unordered(AT_ONCE);
            while let Some(done) = fetching.next().await {
                done?;
            }
            bar.end();
        }
        if !self.node.json {
            let verb = if self.dry_run { "to fetch" } else { "fetched" };
            let (count, size) = (output::count(missing.len() as u64, "blob"), output::size(size));
            output::line(&format!("{name}  {}  {count}, {size} {verb}", plan.digest))?;
        }
        Ok(json!({ "image": name, "digest": plan.digest, "blobs": missing.len(), "bytes": size }))
    }

    fn platforms(&self) -> Vec<String> {
        match (self.all_platforms, self.platform.as_slice()) {
            (true, _) => Vec::new(),
            (false, []) => vec![format!("linux/{}", Platform::own_architecture())],
            (false, platforms) => platforms.to_vec(),
        }
    }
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
        let body = json!({ "repository": repository, "digest": blob.digest });
        let mut before = 0;
        loop {
            let Progress { received, done } = client.post("prefetch/blob", &body).await?;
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
            let text = format!(
                "\r\u{1b}[K{}  {percent} %  {} of {}",
                self.name,
                output::size(received),
                output::size(size)
            );
            let mut terminal = std::io::stderr().lock();
            // An error means that the terminal is gone, so it does not matter.
            let _ = terminal.write_all(text.as_bytes()).and_then(|()| terminal.flush());
        }
    }

    fn end(&self) {
        if self.shown {
            let mut terminal = std::io::stderr().lock();
            let _ = terminal.write_all(b"\r\x1b[K").and_then(|()| terminal.flush());
        }
    }
}
