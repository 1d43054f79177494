//! `dockless export`: images as files, to be carried where no network is.

mod since;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::Args;
use dockless_backup::images::{Bundle, NamedImage, Output, Saved};
use dockless_config::failure::{Exit, Failure};
use dockless_oci::descriptor::Descriptor;
use dockless_oci::digest::Hasher;
use dockless_oci::layout::blob_path;
use dockless_oci::manifest::{ParsedManifest, ReferenceKind};
use dockless_oci::{Digest, ImageManifest, ImageWalk, Reference, RepositoryName, Tag};
use dockless_registry::{Manifest, signature_subject};
use dockless_rest::repositories::RepositoryRow;
use dockless_runtime::Disk;
use dockless_runtime::disk::RealDisk;
use http_body_util::BodyExt as _;
use serde_json::json;

use self::since::{Blob, Earlier};
use super::admin_client::AdminClient;
use super::progress::Progress;
use super::target::Target;
use super::{NodeArgs, missing};
use crate::output;

/// `dockless export [IMAGE]... --to PATH`.
#[derive(Args)]
#[command(after_help = "\
Writes an OCI image layout: a directory, or one file when PATH ends in .tar.
Signatures and other referrers are exported with their image. If the directory
already holds images, only missing content is copied. FAT file systems limit
files to 4 GiB: use a directory there.

  dockless export you/app:1 --to /media/stick/images
  dockless import /media/stick/images            on the target machine

docker, podman, skopeo and containerd read the same files.

With --since, only the difference from an image that the target machine has is
written: no blob of that image, and deltas for rebuilt layers. Only
`dockless import` reads such files.

  dockless export you/app:2 --since you/app:1 --to update.tar")]
pub(crate) struct Export {
    /// REPOSITORY:TAG, REPOSITORY@DIGEST, or REPOSITORY for all its tags
    #[arg(required_unless_present = "all", value_name = "IMAGE")]
    images: Vec<Target>,
    /// Every tag of every repository
    #[arg(long, conflicts_with = "images")]
    all: bool,
    /// The directory or archive to write
    #[arg(long, value_name = "PATH")]
    to: PathBuf,
    /// An image that the target machine has: write only the difference from it (repeatable)
    #[arg(long, value_name = "IMAGE")]
    since: Vec<Target>,
    /// Also write images that the trust policy of the node refuses
    #[arg(long)]
    unverified: bool,
    #[command(flatten)]
    node: NodeArgs,
}

/// The content to write.
#[derive(Default)]
struct Plan {
    images: Vec<NamedImage>,
    manifests: BTreeMap<Digest, Manifest>,
    /// The size of each blob, and a repository that contains it.
    blobs: BTreeMap<Digest, (u64, RepositoryName)>,
    /// Manifests in an index that the node does not have.
    missing: Vec<Digest>,
    /// The names in `images`.
    named: HashSet<String>,
    tags: HashMap<RepositoryName, Arc<Tags>>,
    earlier: Earlier,
    /// A manifest that references each blob.
    parents: HashMap<Digest, Digest>,
}

/// What the tag list of a repository adds to its images.
#[derive(Default)]
struct Tags {
    pushed_ms: HashMap<Tag, u64>,
    /// Signature tags by the manifest that they belong to.
    signatures: HashMap<Digest, Vec<Tag>>,
}

impl Export {
    /// Writes the images.
    pub(crate) async fn run(&self) -> Result<(), Failure> {
        let mut client = self.node.connect().await?;
        if self.unverified {
            client.skip_trust_policy();
        }
        let mut plan = Plan::default();
        for target in self.targets(&mut client).await? {
            plan.add(&mut client, target).await?;
        }
        plan.earlier = Earlier::read(&mut client, &self.since).await?;
        let mut output = Output::open(Arc::new(RealDisk), &self.to)?;
        if !output.is_archive() && (!self.since.is_empty() || output.has_differences()) {
            plan.earlier.exported = Bundle::open(&(Arc::new(RealDisk) as Arc<dyn Disk>), &self.to, None).ok();
        }
        let (copied, saved) = plan.write(&mut client, &mut output, &self.to).await?;
        output.finish().map_err(failed(&self.to))?;
        for digest in &plan.missing {
            output::note(&format!(
                "the platform {digest} was omitted, because the registry does not have it"
            ));
        }
        let images = plan.images.iter().filter(|image| is_asked_for(&image.target));
        if self.node.json {
            let row = |image: &NamedImage| json!({ "image": image.target.to_string(), "digest": image.manifest.digest });
            return output::json(
                &json!({ "images": images.map(row).collect::<Vec<_>>(), "copied_bytes": copied, "saved_bytes": saved }),
            );
        }
        for image in images {
            output::line(&format!("exported {}", image.target))?;
        }
        let saved = if self.since.is_empty() {
            String::new()
        } else {
            format!(", {} saved by --since", output::size(saved))
        };
        output::line(&format!("{} written to {}{saved}", output::size(copied), self.to.display()))
    }

    /// The requested images, each with a tag or digest.
    async fn targets(&self, client: &mut AdminClient) -> Result<Vec<Target>, Failure> {
        let (mut targets, mut elsewhere) = (self.images.clone(), HashSet::new());
        if self.all {
            for RepositoryRow { name, held, .. } in client.repositories().await? {
                elsewhere.extend((!held).then(|| name.clone()));
                targets.push(Target { repository: name, reference: None });
            }
        }
        let mut tagged = Vec::new();
        for target in targets {
            if target.reference.is_some() {
                tagged.push(target);
                continue;
            }
            let mut tags = match client.tags(&target.repository).await {
                // It has only untagged manifests on other members.
                Err(failure) if failure.exit == Exit::NotFound && elsewhere.contains(&target.repository) => {
                    continue;
                }
                tags => tags?,
            };
            // A tag without a digest is one of an engine, and was never pushed.
            tags.retain(|row| row.digest.is_some() || !elsewhere.contains(&target.repository));
            if tags.is_empty() && !self.all {
                let message = format!("the repository `{}` has no tag", target.repository);
                return Err(Failure { exit: Exit::NotFound, message, hint: None });
            }
            let tag =
                |tag| Target { repository: target.repository.clone(), reference: Some(Reference::Tag(tag)) };
            tagged.extend(tags.into_iter().map(|row| tag(row.tag)));
        }
        Ok(tagged)
    }
}

/// Whether the user requested an image, instead of finding it by a reference.
fn is_asked_for(target: &Target) -> bool {
    matches!(target.reference, Some(Reference::Tag(_)))
}

fn failed(path: &Path) -> impl Fn(io::Error) -> Failure {
    let path = path.display().to_string();
    move |error| Failure::failed(format!("cannot write `{path}`: {error}"))
}

impl Plan {
    /// Adds an image with everything that it refers to, and its signatures.
    async fn add(&mut self, client: &mut AdminClient, target: Target) -> Result<(), Failure> {
        let repository = target.repository.clone();
        let reference = target.reference.as_ref().map(Reference::as_str).unwrap_or_default().to_owned();
        let Some(top) = self.manifest(client, &repository, &reference).await? else {
            let message = format!("there is no image `{target}`");
            return Err(Failure {
                exit: Exit::NotFound,
                message,
                hint: Some("`dockless ls` and `dockless tags` list them".to_owned()),
            });
        };
        let tags = self.tags(client, &repository).await;
        self.name(target, top.clone(), &tags);
        let mut walk = ImageWalk::new(top.digest);
        while let Some(digest) = walk.next() {
            let Some(found) = self.manifests.get(&digest) else { continue };
            let parsed = ParsedManifest::parse(&found.bytes, Some(&found.media_type))
                .map_err(|error| Failure::failed(format!("the manifest {digest} cannot be read: {error}")))?;
            for part in parsed.facts.references {
                if part.kind == ReferenceKind::Manifest {
                    match self.manifest(client, &repository, part.digest.as_str()).await? {
                        Some(_) => drop(walk.add(&part.digest)),
                        None => self.missing.push(part.digest),
                    }
                } else if !part.foreign {
                    self.parents.insert(part.digest.clone(), digest.clone());
                    self.blobs.insert(part.digest, (part.size, repository.clone()));
                }
            }
            let referrers = client.referrers(&repository, &digest).await?;
            let referrers = referrers.into_iter().map(|referrer| Reference::Digest(referrer.digest));
            let tagged = tags.signatures.get(&digest).into_iter().flatten().cloned().map(Reference::Tag);
            for reference in referrers.chain(tagged) {
                if let Some(manifest) = self.manifest(client, &repository, reference.as_str()).await? {
                    walk.add(&manifest.digest);
                    self.name(
                        Target { repository: repository.clone(), reference: Some(reference) },
                        manifest,
                        &tags,
                    );
                }
            }
            walk.check().map_err(|error| {
                Failure::failed(format!("cannot export `{repository}:{reference}`: {error}"))
            })?;
        }
        Ok(())
    }

    fn name(&mut self, target: Target, manifest: Descriptor, tags: &Tags) {
        let pushed_ms = match &target.reference {
            Some(Reference::Tag(tag)) => tags.pushed_ms.get(tag).copied(),
            _ => None,
        };
        if self.named.insert(target.to_string()) {
            self.images.push(NamedImage { target, manifest, pushed_ms });
        }
    }

    /// Lists the tags of a repository once. A mirror without its upstream registry may have images but no list.
    async fn tags(&mut self, client: &mut AdminClient, repository: &RepositoryName) -> Arc<Tags> {
        if let Some(known) = self.tags.get(repository) {
            return known.clone();
        }
        let rows = client.tags(repository).await.unwrap_or_else(|failure| {
            output::note(&format!("signature tags of `{repository}` are omitted: {}", failure.message));
            Vec::new()
        });
        let mut tags = Tags::default();
        for row in rows {
            if let Some(subject) = signature_subject(&row.tag) {
                tags.signatures.entry(subject).or_default().push(row.tag.clone());
            }
            tags.pushed_ms.extend(row.pushed_ms.map(|pushed_ms| (row.tag, pushed_ms)));
        }
        self.tags.entry(repository.clone()).or_insert(Arc::new(tags)).clone()
    }

    async fn manifest(
        &mut self,
        client: &mut AdminClient,
        repository: &RepositoryName,
        reference: &str,
    ) -> Result<Option<Descriptor>, Failure> {
        let Some(found) = client.manifest(repository, reference).await? else { return Ok(None) };
        let descriptor = Descriptor::new(&found.media_type, found.digest.clone(), found.bytes.len() as u64);
        self.manifests.insert(found.digest.clone(), found);
        Ok(Some(descriptor))
    }

    /// Writes all content. Returns the number of bytes that did not exist yet, and of those that differences have saved.
    async fn write(
        &self,
        client: &mut AdminClient,
        output: &mut Output,
        path: &Path,
    ) -> Result<(u64, u64), Failure> {
        let progress = Progress::of(self.blobs.values().map(|(size, _)| size).sum());
        let failed = failed(path);
        let (mut copied, mut saved) = (0, 0);
        for (digest, (size, repository)) in &self.blobs {
            progress.begin(repository.to_string());
            let parent = self.parents.get(digest).and_then(|parent| self.manifests.get(parent));
            let image: Option<ImageManifest> =
                parent.and_then(|parent| serde_json::from_slice(&parent.bytes).ok());
            let blob = Blob { repository, digest, size: *size, image: image.as_ref() };
            if let Some(written) = self.earlier.write(client, output, &blob, &failed).await? {
                (copied, saved) = (copied + written, saved + size - written);
                progress.add(*size);
                continue;
            }
            let Some(mut file) = output.begin(&blob_path(digest), *size).map_err(&failed)? else {
                progress.add(*size);
                continue;
            };
            let mut body = client
                .blob(repository, digest)
                .await
                .map_err(missing::about(format!("{repository}@{digest}")))?;
            let (mut hasher, mut read) = (Hasher::new(digest.algorithm()), 0);
            while let Some(frame) = body.frame().await {
                let frame = frame.map_err(|error| {
                    Failure::failed(format!("the transfer of the blob {digest} was interrupted: {error}"))
                })?;
                let Ok(bytes) = frame.into_data() else { continue };
                read += bytes.len() as u64;
                if read > *size {
                    break;
                }
                hasher.update(&bytes);
                file.write(&bytes).map_err(&failed)?;
                progress.add(bytes.len() as u64);
            }
            if read != *size || hasher.finish() != *digest {
                return Err(Failure::failed(format!("the blob {digest} does not match its digest")));
            }
            output.end(&file).map_err(&failed)?;
            copied += size;
        }
        for (digest, manifest) in &self.manifests {
            output.put(&blob_path(digest), &manifest.bytes).map_err(&failed)?;
        }
        // A difference may need the image that a tag has had before.
        let replaced =
            if output.has_differences() { self.earlier.replaced_by(&self.images) } else { Vec::new() };
        for image in replaced.iter().chain(&self.images) {
            output.add(image);
        }
        // Engines could not load an image that lacks layers.
        if output.is_archive() && saved == 0 {
            let bytes = |digest: &Digest| self.manifests.get(digest).map(|manifest| &*manifest.bytes);
            let tagged = self.images.iter().filter(|image| image.is_for_engines());
            let saved = tagged.filter_map(|image| {
                Saved::of(&image.target.to_string(), bytes(&image.manifest.digest)?, bytes)
            });
            let list =
                serde_json::to_vec(&saved.collect::<Vec<_>>()).map_err(|error| failed(error.into()))?;
            output.put("manifest.json", &list).map_err(&failed)?;
        }
        Ok((copied, saved))
    }
}
