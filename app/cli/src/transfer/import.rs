//! `dockless import`: imports images from files and from the storage of another registry.

pub(super) mod parts;
mod rebuild;
mod source;

use std::collections::HashSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use clap::Args;
use dockless_backup::images::{Bundle, Image};
use dockless_config::failure::{Exit, Failure};
use dockless_oci::manifest::ReferenceKind;
use dockless_oci::target::Target;
use dockless_oci::{Digest, Reference, RepositoryName};
use dockless_registry::{CopyTarget, Manifest, signature_subject};
use dockless_runtime::disk::RealDisk;
use dockless_runtime::{Disk, Runtime};
use dockless_sync::{Copier, Options, Route};
use serde_json::json;

use self::parts::{Parts, Step};
use self::source::ImageFiles;
use super::foreign;
use super::receipt::Receipt;
use crate::NodeArgs;
use crate::admin_client::{AdminClient, logins};
use crate::terminal::output;
use crate::terminal::progress::CopyBar;

/// `dockless import PATH`.
#[derive(Args)]
#[command(after_help = "\
PATH is an OCI image layout (a directory or a .tar, as `dockless export`,
skopeo and buildah write it), an archive that `docker load` reads, or
the storage directory of a CNCF distribution registry (registry:2) or of
distribd. Only blobs that the node does not have are copied. The blobs of a
registry on the same file system are hard-linked instead, and the old directory
can be used or deleted afterwards.

Tags keep their push times where PATH has them. A damaged or unsupported image
is reported and skipped, and the command then exits with 1. So is an image of
`dockless export --since` whose earlier image the node does not have.

  dockless import /media/stick/images --receipt /media/stick/receipt.json
  dockless import app.tar --as you/app:1
  dockless import /var/lib/registry
  distribd export > export.json; dockless import /var/lib/distribd --names export.json")]
pub(crate) struct Import {
    /// The directory or archive to read
    #[arg(value_name = "PATH")]
    path: PathBuf,
    /// Another name for the image, or for the repository of all images
    #[arg(long = "as", value_name = "REPOSITORY[:TAG]")]
    name: Option<Target>,
    /// The output of `distribd export`, for the storage directory of distribd, which has no names of images
    #[arg(long, value_name = "FILE")]
    names: Option<PathBuf>,
    /// Copy the blobs of a registry instead of hard-linking them
    #[arg(long)]
    copy: bool,
    /// Write what has arrived into this file, or print it with `-`, for `dockless export --since`
    #[arg(long, value_name = "FILE")]
    receipt: Option<PathBuf>,
    #[arg(skip)]
    keeps_tags: bool,
    #[command(flatten)]
    node: NodeArgs,
}

/// An image with the name that it gets on the node.
struct Planned<'a> {
    repository: RepositoryName,
    reference: Reference,
    image: &'a Image,
}

/// A number of blobs and their total size.
#[derive(Default)]
struct Count {
    blobs: u64,
    bytes: u64,
}

impl Count {
    fn add(&mut self, bytes: u64) {
        self.blobs += 1;
        self.bytes += bytes;
    }
}

/// The result of an import.
#[derive(Default)]
struct Done {
    copied: Count,
    /// Blobs whose files the node shares with the other registry.
    shared: Count,
    /// Images that are incomplete, and the reason.
    left_out: Vec<(String, String)>,
    /// The manifests of images that need an earlier one, and of their signatures.
    without_base: HashSet<Digest>,
}

impl Import {
    /// Copies the images to the node.
    pub(crate) async fn run(&self) -> Result<(), Failure> {
        if self.prints_receipt() && self.node.json {
            return Err(
                Failure::usage("`--receipt -` and `--json` would both print").hint("give `--receipt` a file")
            );
        }
        let disk: Arc<dyn Disk> = Arc::new(RealDisk);
        self.add(Bundle::open(&disk, &self.path, self.names.as_deref(), &self.scratch()?)?).await
    }

    /// Copies images that another command has read from `path`. No tag is moved.
    pub(crate) async fn of_bundle(node: &NodeArgs, path: &Path, bundle: Bundle) -> Result<(), Failure> {
        Self {
            path: path.to_owned(),
            name: None,
            names: None,
            copy: true,
            receipt: None,
            keeps_tags: true,
            node: node.clone(),
        }
        .add(bundle)
        .await
    }

    async fn add(&self, bundle: Bundle) -> Result<(), Failure> {
        let bundle = Arc::new(bundle);
        let mut done = Done { left_out: bundle.unreadable.clone(), ..Done::default() };
        let images = self.plan(&bundle, &mut done)?;
        if images.is_empty() && done.left_out.is_empty() {
            return Err(Failure::failed(format!(
                "`{}` ({}) holds no images",
                self.path.display(),
                bundle.format
            )));
        }
        // Files can only be shared with a node on this machine.
        let data = self.node.remote.is_none().then(|| self.node.data()).transpose()?;
        let mut client = self.node.connect().await?;
        let registry: Arc<dyn CopyTarget> = Arc::new(logins::open_node((&self.node, &client), None, &[])?);
        let data = data.as_deref().filter(|_| !self.copy && client.guest().is_none());
        let from = Origin {
            bundle: &bundle,
            node: &self.node,
            registry: &registry,
            data,
            keeps_tags: self.keeps_tags,
        };
        let mut imported = Vec::new();
        let mut receipt = Receipt::new();
        let progress = CopyBar::of(
            images
                .iter()
                .flat_map(|planned| Parts::of(&bundle, &planned.image.manifest))
                .map(|parts| parts.size())
                .sum(),
        );
        let mut waiting: Vec<_> = images.iter().collect();
        while !waiting.is_empty() {
            let (before, mut later) = (imported.len(), Vec::new());
            for planned in std::mem::take(&mut waiting) {
                progress.begin(planned.name());
                let failure = match Box::pin(done.add_image(&mut client, from, planned, &progress)).await {
                    Ok(parts) => {
                        receipt.add(&planned.repository, &planned.image.manifest, &parts);
                        imported.push((planned.name(), planned.image.manifest.clone()));
                        continue;
                    }
                    Err(failure) => failure,
                };
                if done.without_base.contains(&planned.image.manifest) {
                    later.push((planned, failure.message));
                } else {
                    done.left_out.push((planned.name(), failure.message));
                }
                // A failed upload ends the connection. If the node is gone, so does the import.
                client = self.node.connect().await?;
            }
            if imported.len() == before {
                done.left_out.extend(later.into_iter().map(|(planned, why)| (planned.name(), why)));
            } else {
                // The earlier image that one needs may have come after it.
                done.without_base.clear();
                waiting.extend(later.into_iter().map(|(planned, _)| planned));
            }
        }
        drop(progress);
        let written = self.receipt.as_deref().map_or(Ok(()), |path| receipt.write(path));
        self.tell(&done, &imported).and(written)
    }

    fn prints_receipt(&self) -> bool {
        self.receipt.as_deref() == Some(Path::new("-"))
    }

    /// The directory for what must be unpacked. `/tmp` is often in memory, and a container may have none.
    fn scratch(&self) -> Result<PathBuf, Failure> {
        let environment = dockless_config::environment()?;
        let usual = ["/var/tmp", "/tmp"].into_iter().map(Path::new).find(|path| RealDisk.stat(path).is_ok());
        match dockless_config::directory(&environment, "TMPDIR").or(usual) {
            Some(directory) => Ok(directory.to_owned()),
            None => Ok(self.node.data()?),
        }
    }

    /// Names the images. Signatures come last, because retention removes old ones whose image is missing.
    fn plan<'a>(&self, bundle: &'a Bundle, done: &mut Done) -> Result<Vec<Planned<'a>>, Failure> {
        let (mut signatures, mut images): (Vec<_>, Vec<_>) =
            bundle.images.iter().partition(|image| is_signature(bundle, image));
        if images.is_empty() {
            images = std::mem::take(&mut signatures);
        }
        let path = self.path.display();
        let given = self.name.as_ref().and_then(|name| name.reference.as_ref());
        if given.is_some() && images.len() > 1 {
            let message = format!("`{path}` holds {} images, which cannot all have one tag", images.len());
            return Err(Failure::usage(message).hint("give only a repository with --as"));
        }
        let has_names = bundle.images.iter().any(|image| image.repository.is_some());
        let signatures = signatures.into_iter().map(|image| (image, None));
        let mut planned = Vec::new();
        for (image, given) in images.into_iter().map(|image| (image, given)).chain(signatures) {
            let digest = &image.manifest;
            let reference = given.or(image.reference.as_ref()).cloned();
            let reference = reference.unwrap_or_else(|| Reference::Digest(digest.clone()));
            match self.name.as_ref().map(|name| &name.repository).or(image.repository.as_ref()) {
                Some(repository) => {
                    planned.push(Planned { repository: repository.clone(), reference, image })
                }
                None if has_names => {
                    done.left_out.push((digest.to_string(), "it has no name; use --as".to_owned()))
                }
                None => {
                    let message = format!("`{path}` does not say what the image {digest} is called");
                    return Err(Failure::usage(message).hint("name it: --as REPOSITORY:TAG"));
                }
            }
        }
        Ok(planned)
    }

    fn tell(&self, done: &Done, imported: &[(String, Digest)]) -> Result<(), Failure> {
        if self.node.json {
            let row = |(image, digest): &(String, Digest)| json!({ "image": image, "digest": digest });
            let left = |(image, why): &(String, String)| json!({ "image": image, "error": why });
            output::json(&json!({
                "images": imported.iter().map(row).collect::<Vec<_>>(),
                "left_out": done.left_out.iter().map(left).collect::<Vec<_>>(),
                "copied_blobs": done.copied.blobs,
                "copied_bytes": done.copied.bytes,
                "shared_blobs": done.shared.blobs,
                "shared_bytes": done.shared.bytes,
            }))?;
        } else if !self.prints_receipt() {
            for (image, _) in imported {
                output::fitted_line(&format!("imported {image}"))?;
            }
            output::line(&format!(
                "{} in {} copied",
                output::size(done.copied.bytes),
                output::count(done.copied.blobs, "blob")
            ))?;
            if done.shared.blobs > 0 {
                let advice = if done.left_out.is_empty() { ", which is not needed any more" } else { "" };
                output::line(&format!(
                    "{} in {} shared with `{}`{advice}",
                    output::size(done.shared.bytes),
                    output::count(done.shared.blobs, "blob"),
                    self.path.display()
                ))?;
            }
        }
        if done.left_out.is_empty() {
            return Ok(());
        }
        for (image, why) in &done.left_out {
            output::note(&format!("{image}: {why}"));
        }
        let message = format!("{} could not be imported", output::count(done.left_out.len() as u64, "image"));
        let is_mirror = done.left_out.iter().any(|(_, why)| why.contains("mirrors another registry"));
        let hint = "a cache takes no imports: remove the upstream, and the node serves imported images under the same names; or use --as";
        Err(Failure { exit: Exit::Failed, message, hint: is_mirror.then(|| hint.to_owned()) })
    }
}

impl Planned<'_> {
    fn name(&self) -> String {
        Target { repository: self.repository.clone(), reference: Some(self.reference.clone()) }.to_string()
    }
}

/// Whether an entry belongs to another image, by its tag or its subject.
fn is_signature(bundle: &Bundle, image: &Image) -> bool {
    subject(bundle, image).is_some()
}

fn subject(bundle: &Bundle, image: &Image) -> Option<Digest> {
    match &image.reference {
        Some(Reference::Tag(tag)) => signature_subject(tag),
        _ if bundle.subjects.contains_key(&image.manifest) => bundle.subjects.get(&image.manifest).cloned(),
        _ => bundle.manifest(&image.manifest).ok()??.1.facts.subject,
    }
}

/// Where the blobs of an import come from.
#[derive(Clone, Copy)]
struct Origin<'a> {
    bundle: &'a Arc<Bundle>,
    node: &'a NodeArgs,
    /// The node as the target of copies.
    registry: &'a Arc<dyn CopyTarget>,
    /// The data directory of the node, if files may be hard-linked into it instead of copied.
    data: Option<&'a Path>,
    /// As [`Options::keeps_tags`].
    keeps_tags: bool,
}

impl Done {
    /// Imports an image. Its name is set last.
    async fn add_image(
        &mut self,
        client: &mut AdminClient,
        from: Origin<'_>,
        planned: &Planned<'_>,
        progress: &CopyBar,
    ) -> Result<Parts, Failure> {
        let (Planned { repository, image, .. }, name) = (planned, planned.name());
        let parts = Parts::of(from.bundle, &image.manifest).map_err(Failure::failed)?;
        if let Some(why) = self.lacking_base(client, from.bundle, planned, &parts).await? {
            self.without_base.extend(parts.seen);
            return Err(Failure::failed(why));
        }
        for step in &parts.steps {
            self.add_without_copy(client, from, repository, step, progress).await?;
        }
        self.copy(from, planned, &parts.steps, progress).await?;
        // An export records the platforms that its user has left out.
        if !parts.omitted.is_empty() && !from.bundle.omitted.contains_key(&image.manifest) {
            let platforms = parts.omitted.join(", ");
            progress.above(|| {
                output::note(&output::visible(&format!(
                    "{name} lacks a platform, which the files leave out: {platforms}"
                )))
            });
        }
        for step in &parts.steps {
            let is_lacking = |digest| !matches!(from.bundle.blob(digest), Ok(Some(_)));
            for layer in
                step.parsed.facts.references.iter().filter(|one| one.foreign && is_lacking(&one.digest))
            {
                progress.above(|| foreign::note(&name, &step.bytes, &layer.digest));
            }
        }
        Ok(parts)
    }

    /// Copies what the node still lacks of an image, and names it.
    async fn copy(
        &mut self,
        from: Origin<'_>,
        Planned { repository, reference, image }: &Planned<'_>,
        steps: &[Step],
        progress: &CopyBar,
    ) -> Result<(), Failure> {
        let manifest = |step: &Step| Manifest {
            digest: step.digest.clone(),
            media_type: step.parsed.media_type.clone(),
            bytes: step.bytes.clone(),
        };
        let manifests = steps.iter().map(manifest).collect();
        let files = ImageFiles { bundle: from.bundle.clone(), manifests, pushed_ms: image.pushed_ms };
        let options = Options { keeps_tags: from.keeps_tags, ..Options::default() };
        let copier = Copier::new(Runtime::real(), Arc::new(files), from.registry.clone(), options);
        let route =
            Route { from: repository.clone(), to: repository.clone(), signature_tags: Some(Arc::default()) };
        let tag = if let Reference::Tag(tag) = reference { Some(tag) } else { None };
        let copied = progress.follow(copier.progress(), Box::pin(copier.copy(&route, reference, tag))).await;
        let copied = copied.map_err(|error| Failure::failed(error.to_string()))?;
        let copied = copied.ok_or_else(|| Failure::failed(format!("its digest is {}", image.manifest)))?;
        self.copied.blobs += copier.progress().blobs.load(Ordering::Relaxed);
        self.copied.bytes += copied.bytes;
        Ok(())
    }

    /// Why an image cannot be rebuilt, if so. Changes nothing.
    async fn lacking_base(
        &self,
        client: &mut AdminClient,
        bundle: &Bundle,
        Planned { repository, image, .. }: &Planned<'_>,
        parts: &Parts,
    ) -> Result<Option<String>, Failure> {
        if subject(bundle, image).is_some_and(|subject| self.without_base.contains(&subject)) {
            return Ok(Some("the image that it belongs to was not imported".to_owned()));
        }
        for (digest, base) in &parts.bases {
            if rebuild::find(client, repository, base, &base.digest).await?.is_none()
                && rebuild::find(client, repository, base, digest).await?.is_none()
            {
                return Ok(Some(rebuild::lacking(base)));
            }
        }
        Ok(None)
    }

    /// Adds those blobs of a manifest to a repository that are hard-linked, or rebuilt from their difference.
    async fn add_without_copy(
        &mut self,
        client: &mut AdminClient,
        Origin { bundle, node, data, .. }: Origin<'_>,
        repository: &RepositoryName,
        step: &Step,
        progress: &CopyBar,
    ) -> Result<(), Failure> {
        for part in &step.parsed.facts.references {
            if part.kind == ReferenceKind::Manifest || part.foreign {
                continue;
            }
            let shareable = data.zip(bundle.shareable(&part.digest));
            let is_whole = matches!(bundle.blob(&part.digest), Ok(Some(_)));
            if is_whole && shareable.is_none() {
                continue;
            }
            let Some(upload) = client.mount(repository, &part.digest).await? else {
                progress.add(part.size);
                continue;
            };
            if let Some((data, file)) = shareable.filter(|_| is_whole) {
                client.cancel(upload).await?;
                if client.share(data, repository, &part.digest, &file).await {
                    progress.add(part.size);
                    self.shared.add(part.size);
                }
                continue;
            }
            let lost = || Failure::failed(format!("the file of {} is missing", part.digest));
            let difference = bundle.difference(&part.digest).ok().flatten().ok_or_else(lost)?;
            let mut reader = node.connect().await?;
            // The earlier image is only read to be patched, and the digest of the result is checked.
            reader.skip_trust_policy();
            rebuild::upload((client, &mut reader), repository, upload, part, difference, progress).await?;
            self.copied.add(part.size);
        }
        Ok(())
    }
}
