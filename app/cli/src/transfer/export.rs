//! `dockless export`: images as files, to be carried where no network is.

mod since;
mod target;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::Args;
use dockless_backup::images::{Bundle, NamedImage, Output};
use dockless_config::failure::{Exit, Failure};
use dockless_oci::descriptor::Descriptor;
use dockless_oci::layout::Saved;
use dockless_oci::layout::blob_path;
use dockless_oci::manifest::ReferenceKind;
use dockless_oci::target::{Target, TargetError};
use dockless_oci::{Digest, ImageManifest, Reference, RepositoryName, Tag};
use dockless_registry::{Manifest, SourceError, UNVERIFIED_HEADER, signature_subject};
use dockless_rest::repositories::RepositoryRow;
use dockless_runtime::disk::RealDisk;
use dockless_runtime::{Disk, Runtime};
use dockless_sync::{Copier, Options, Plan, Route};
use serde_json::json;

use self::since::{Blob, Earlier};
use self::target::{LayoutFiles, Written};
use super::foreign;
use super::image_list::{self, ImageArgument, ImageList, ImagePattern};
use crate::NodeArgs;
use crate::admin_client::addresses::without_scheme;
use crate::admin_client::{AdminClient, logins, missing};
use crate::terminal::output;
use crate::terminal::progress::CopyBar;

/// The header with which a user who may push reads what the trust policy refuses.
const UNVERIFIED: &[(&str, &str)] = &[(UNVERIFIED_HEADER, "true")];

/// `dockless export [IMAGE]... --to PATH`.
#[derive(Args)]
#[command(after_help = "\
Writes an OCI image layout: a directory, or one file when PATH ends in .tar.
Signatures and other referrers are exported with their image. If the directory
already holds images, only missing content is copied. FAT file systems limit
files to 4 GiB: use a directory there.

  dockless export you/app:1 --to /media/stick/images
  dockless export @images.txt --platform linux/amd64 --to images.tar
  dockless import /media/stick/images            on the target machine

docker, podman, skopeo and containerd read the same files.

With --since, only what the target machine lacks is written, and rebuilt layers
as deltas. Only `dockless import` reads such files.

  dockless export @images.txt --since receipt.json --to update.tar
  dockless export you/app:2 --since you/app:1 --to update.tar")]
pub(crate) struct Export {
    /// REPOSITORY:TAG, REPOSITORY@DIGEST, or REPOSITORY for all its tags; `*` and `**` match as for `copy`. @FILE is a
    /// list of images, or a YAML file that names them
    #[arg(required_unless_present = "all", value_name = "IMAGE", value_parser = image_or_list)]
    images: Vec<String>,
    /// Every tag of every repository
    #[arg(long, conflicts_with = "images")]
    all: bool,
    /// The directory or archive to write
    #[arg(long, value_name = "PATH")]
    to: PathBuf,
    /// Write only this platform, such as linux/amd64; can be repeated. The image keeps its digest
    #[arg(long = "platform", value_name = "PLATFORM", value_delimiter = ',', value_parser = super::copy::platform)]
    platforms: Vec<String>,
    /// What the target machine has: the directory, .tar or receipt of the previous delivery, or an image (repeatable)
    #[arg(long, value_name = "PATH|IMAGE")]
    since: Vec<String>,
    /// Also write images that the trust policy of the node refuses
    #[arg(long)]
    unverified: bool,
    #[command(flatten)]
    node: NodeArgs,
}

fn image_or_list(text: &str) -> Result<String, TargetError> {
    if !text.starts_with('@') && !text.contains('*') {
        without_scheme(text).parse::<Target>()?;
    }
    Ok(text.to_owned())
}

/// An image to export, and the tag that it gets although it is named by its digest.
type Wanted = (Target, Option<Tag>);

/// The content to write.
#[derive(Default)]
struct Content {
    /// Each image with its attachments, and the repository that has them.
    plans: Vec<(Target, Route, Plan)>,
    /// The images that the user has named by their digests.
    asked_for: HashSet<String>,
    images: Vec<NamedImage>,
    manifests: BTreeMap<Digest, Manifest>,
    /// The size of each blob, and a repository that contains it.
    blobs: BTreeMap<Digest, (u64, RepositoryName)>,
    /// The names in `images`.
    named: HashSet<String>,
    /// For each of these names, the requested image that has brought it.
    brought_by: HashMap<String, String>,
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
        crate::container::note_if_lost(&self.to)?;
        if self.unverified {
            client.skip_trust_policy();
        }
        let (mut targets, repositories) = self.named(&mut client).await?;
        let named = HashSet::from_iter(targets.iter().map(|(target, _)| target.to_string()));
        targets.extend(self.tags_of(&mut client, repositories).await?);
        let node = Arc::new(logins::open_node(
            (&self.node, &client),
            None,
            if self.unverified { UNVERIFIED } else { &[] },
        )?);
        let copier_to = |target| {
            Copier::new(
                Runtime::real(),
                node.clone(),
                target,
                Options {
                    platforms: self.platforms.clone(),
                    keeps_index: true,
                    needs_all_platforms: true,
                    takes_scans: true,
                    takes_cache: true,
                    ..Options::default()
                },
            )
        };
        // Nothing is written before all images are found, and planning reads only the source.
        let (mut content, planner) = (Content::default(), copier_to(node.clone()));
        for target in targets {
            let name = target.0.clone();
            if let Err(failure) = Box::pin(content.add(&mut client, &planner, target)).await {
                let failure = image_list::explain_unmirrored(&mut client, &name.repository, failure).await;
                self.skip_if_deleted(&mut client, &name, failure).await?;
                content.leave_out(&name);
            }
        }
        content.earlier = Earlier::read(&mut client, &self.since, &named, &self.to).await?;
        let output = Output::open(Arc::new(RealDisk), &self.to)?;
        if !output.is_archive() && (!self.since.is_empty() || output.has_differences()) {
            content.earlier.exported =
                Bundle::open(&(Arc::new(RealDisk) as Arc<dyn Disk>), &self.to, None, &self.to).ok();
        }
        let files = Arc::new(LayoutFiles::new(format!("`{}`", self.to.display()), output));
        let progress = CopyBar::of(content.blobs.values().map(|(size, _)| size).sum());
        let (mut copied, saved) = content
            .write_differences(&mut client, &mut *files.state.lock().await, &self.to, &progress)
            .await?;
        let copier = copier_to(files.clone());
        let mut deleted = Vec::new();
        for (target, route, image) in &content.plans {
            progress.begin(target.to_string());
            let name = Reference::Digest(image.digest().clone());
            let copying = Box::pin(copier.copy_plan(route, image, &name, None));
            match progress.follow(copier.progress(), copying).await {
                Ok(done) => copied += done.bytes,
                Err(error) => {
                    // The node closes a connection that was idle during a long copy.
                    let mut client = self.node.connect().await?;
                    self.skip_if_deleted(&mut client, target, unreadable(target, &error)).await?;
                    deleted.push(target.clone());
                }
            }
        }
        drop(progress);
        deleted.iter().for_each(|target| content.leave_out(target));
        let Written { output, digests } = &mut *files.state.lock().await;
        content.finish(output, saved == 0).map_err(failed(&self.to))?;
        if !self.since.is_empty() {
            content.earlier.prove_import(&self.to, &content.images)?;
        }
        content.note_gaps(digests);
        if self.all {
            content.note_earlier_tags(output, &self.to);
        }
        let images = content.images.iter().filter(|image| content.is_asked_for(&image.target));
        if self.node.json {
            let row = |image: &NamedImage| json!({ "image": image.target.to_string(), "digest": image.manifest.digest });
            return output::json(
                &json!({ "images": images.map(row).collect::<Vec<_>>(), "copied_bytes": copied, "saved_bytes": saved }),
            );
        }
        for image in images {
            output::fitted_line(&format!("exported {}", image.target))?;
        }
        let saved = if self.since.is_empty() {
            String::new()
        } else {
            format!(", {} saved by --since", output::size(saved))
        };
        output::line(&format!("{} written to {}{saved}", output::size(copied), self.to.display()))
    }

    /// Passes on the `failure` of an image, unless all images are wanted and this one no longer exists.
    async fn skip_if_deleted(
        &self,
        client: &mut AdminClient,
        target: &Target,
        failure: Failure,
    ) -> Result<(), Failure> {
        let (true, Some(Reference::Tag(tag))) = (self.all, &target.reference) else { return Err(failure) };
        let is_deleted = match client.tags(&target.repository).await {
            Ok(rows) => rows.iter().all(|row| row.tag != *tag),
            Err(listing) => listing.exit == Exit::NotFound,
        };
        if !is_deleted {
            return Err(failure);
        }
        output::note(&format!("{target} was deleted meanwhile, and is left out"));
        Ok(())
    }

    /// What the arguments name: images with a tag or digest, and whole repositories.
    async fn named(&self, client: &mut AdminClient) -> Result<(Vec<Wanted>, Vec<Target>), Failure> {
        let (mut images, mut repositories) = (Vec::new(), Vec::new());
        for argument in &self.images {
            if let Some(list) = ImageList::of_argument(argument)? {
                images
                    .extend(list.on_node(client).await?.into_iter().map(|image| (image.target(), image.tag)));
                continue;
            }
            if argument.contains('*') {
                images.extend(
                    ImagePattern::parse(argument)?
                        .on_node(client)
                        .await?
                        .into_iter()
                        .map(|image| (image, None)),
                );
                continue;
            }
            match ImageArgument::resolve(client, argument).await? {
                ImageArgument { target, .. } if target.reference.is_none() => repositories.push(target),
                ImageArgument { target, tag } => images.push((target, tag)),
            }
        }
        Ok((images, repositories))
    }

    /// The tags of some repositories, and with `--all` those of every other.
    async fn tags_of(
        &self,
        client: &mut AdminClient,
        mut targets: Vec<Target>,
    ) -> Result<Vec<Wanted>, Failure> {
        let (mut tagged, mut elsewhere) = (Vec::new(), HashSet::new());
        if self.all {
            for RepositoryRow { name, held, .. } in client.repositories().await? {
                elsewhere.extend((!held).then(|| name.clone()));
                targets.push(Target { repository: name, reference: None });
            }
        }
        for target in targets {
            let mut tags = match client.tags(&target.repository).await {
                // It was deleted meanwhile, or has only untagged manifests on other members.
                Err(failure) if failure.exit == Exit::NotFound && self.all => continue,
                Err(failure) => return Err(missing::explain(client, &target, failure).await),
                Ok(tags) => tags,
            };
            // A tag without a digest is one of an engine, and was never pushed.
            tags.retain(|row| row.digest.is_some() || !elsewhere.contains(&target.repository));
            if tags.is_empty() && !self.all {
                let message = format!("the repository `{}` has no tag", target.repository);
                return Err(Failure { exit: Exit::NotFound, message, hint: None });
            }
            let tag =
                |tag| Target { repository: target.repository.clone(), reference: Some(Reference::Tag(tag)) };
            tagged.extend(tags.into_iter().map(|row| (tag(row.tag), None)));
        }
        Ok(tagged)
    }
}

fn failed(path: &Path) -> impl Fn(io::Error) -> Failure {
    let path = path.display().to_string();
    move |error| Failure::failed(format!("cannot write `{path}`: {error}"))
}

fn unreadable(target: &Target, error: &SourceError) -> Failure {
    let message = format!("cannot export `{target}`: {error}");
    let hint = "if a mirror has only some platforms and lacks its upstream, name these with --platform";
    Failure {
        exit: if matches!(error, SourceError::BlobMissing { .. }) { Exit::NotFound } else { Exit::Failed },
        hint: matches!(error, SourceError::Unavailable(_)).then(|| hint.to_owned()),
        message,
    }
}

impl Content {
    /// Adds an image with everything that it refers to, and its signatures.
    async fn add(
        &mut self,
        client: &mut AdminClient,
        copier: &Copier,
        (target, mut pinned_tag): Wanted,
    ) -> Result<(), Failure> {
        self.asked_for.insert(target.to_string());
        let (repository, mut wanted) = (target.repository.clone(), Vec::from_iter(target.reference.clone()));
        let (tags, mut is_asked_for) = (self.tags(client, &repository).await?, true);
        // Signature tags are exported as they are, like images.
        let route =
            Route { from: repository.clone(), to: repository.clone(), signature_tags: Some(Arc::default()) };
        let named = |reference| Target { repository: repository.clone(), reference: Some(reference) };
        while let Some(reference) = wanted.pop() {
            let name = pinned_tag.clone().map_or_else(|| reference.clone(), Reference::Tag);
            if self.named.contains(&named(name).to_string()) {
                continue;
            }
            let plan = copier.plan(&route, &reference).await;
            let plan = plan.map_err(|error| unreadable(&target, &error))?;
            let Some(plan) = plan else {
                if !is_asked_for {
                    continue;
                }
                let (message, hint) =
                    (format!("there is no image `{target}`"), "`dockless ls` and `dockless tags` list them");
                return Err(Failure { exit: Exit::NotFound, message, hint: Some(hint.to_owned()) });
            };
            is_asked_for = false;
            let mut reference = Some(reference);
            for (manifest, facts) in plan.manifests() {
                let Manifest { digest, media_type, bytes } = manifest;
                let as_referrer = || facts.subject.as_ref().map(|_| Reference::Digest(digest.clone()));
                let names = [pinned_tag.take().map(Reference::Tag), reference.take().or_else(as_referrer)];
                for name in names.into_iter().flatten() {
                    let missing = plan.missing.iter().filter_map(|digest| digest.parse().ok());
                    let omitted = plan.omitted.iter().cloned().chain(missing).collect();
                    let subject = match &name {
                        Reference::Tag(tag) => signature_subject(tag),
                        Reference::Digest(_) => facts.subject.clone(),
                    };
                    self.brought_by
                        .entry(named(name.clone()).to_string())
                        .or_insert_with(|| target.to_string());
                    self.name(
                        named(name),
                        Descriptor::new(media_type, digest.clone(), bytes.len() as u64),
                        &tags,
                        omitted,
                        subject,
                    );
                }
                for blob in
                    facts.references.iter().filter(|one| one.kind == ReferenceKind::Blob && !one.foreign)
                {
                    self.parents.insert(blob.digest.clone(), digest.clone());
                    self.blobs.insert(blob.digest.clone(), (blob.size, repository.clone()));
                }
                wanted.extend(tags.signatures.get(digest).into_iter().flatten().cloned().map(Reference::Tag));
                self.manifests.insert(digest.clone(), manifest.clone());
            }
            self.plans.push((target.clone(), route.clone(), plan));
        }
        Ok(())
    }

    /// Forgets an image, and its signatures.
    fn leave_out(&mut self, target: &Target) {
        let requested = target.to_string();
        self.plans.retain(|(planned, ..)| planned.to_string() != requested);
        self.named.retain(|name| self.brought_by.get(name) != Some(&requested));
        self.images.retain(|image| self.named.contains(&image.target.to_string()));
    }

    /// Whether the user requested an image, instead of finding it by a reference.
    fn is_asked_for(&self, target: &Target) -> bool {
        matches!(target.reference, Some(Reference::Tag(_))) || self.asked_for.contains(&target.to_string())
    }

    /// Says what the files lack of each image. They have the content with the `written` digests.
    fn note_gaps(&self, written: &HashSet<Digest>) {
        for (target, _, plan) in &self.plans {
            for digest in &plan.missing {
                output::note(&format!(
                    "{target}: the platform {digest} was omitted, because the registry does not have it"
                ));
            }
            for (manifest, facts) in plan.manifests() {
                for layer in
                    facts.references.iter().filter(|one| one.foreign && !written.contains(&one.digest))
                {
                    foreign::note(&target.to_string(), &manifest.bytes, &layer.digest);
                }
            }
        }
        if self.plans.iter().any(|(_, _, plan)| plan.is_of_cache) {
            output::note(super::copy::ONLY_CACHED);
        }
    }

    /// Names the tags of earlier exports that the registry no longer has, because an import brings them back.
    fn note_earlier_tags(&self, files: &Output, path: &Path) {
        const NAMED_MAX: usize = 5;
        let earlier = files.names().filter(|name| !name.contains('@') && !self.named.contains(*name));
        let earlier = Vec::from_iter(earlier);
        if earlier.is_empty() {
            return;
        }
        output::note(&format!(
            "`{}` keeps {} that the registry no longer has, such as {}. An import brings them back; export to an \
             empty directory to leave them out",
            path.display(),
            output::count(earlier.len() as u64, "tag"),
            earlier[..earlier.len().min(NAMED_MAX)].join(", ")
        ));
    }

    fn name(
        &mut self,
        target: Target,
        manifest: Descriptor,
        tags: &Tags,
        omitted: Vec<Digest>,
        subject: Option<Digest>,
    ) {
        let pushed_ms = match &target.reference {
            Some(Reference::Tag(tag)) => tags.pushed_ms.get(tag).copied(),
            _ => None,
        };
        if self.named.insert(target.to_string()) {
            self.images.push(NamedImage { target, manifest, pushed_ms, omitted: Some(omitted), subject });
        }
    }

    /// Lists the tags of a repository once. A mirror without its upstream registry may have images but no list.
    async fn tags(
        &mut self,
        client: &mut AdminClient,
        repository: &RepositoryName,
    ) -> Result<Arc<Tags>, Failure> {
        if let Some(known) = self.tags.get(repository) {
            return Ok(known.clone());
        }
        let rows = match client.tags(repository).await {
            Ok(rows) => rows,
            Err(failure) if failure.exit == Exit::Unreachable => return Err(failure),
            Err(failure) if failure.exit == Exit::NotFound => Vec::new(),
            Err(failure) => {
                output::note(&format!("signature tags of `{repository}` are omitted: {}", failure.message));
                Vec::new()
            }
        };
        let mut tags = Tags::default();
        for row in rows {
            if let Some(subject) = signature_subject(&row.tag) {
                tags.signatures.entry(subject).or_default().push(row.tag.clone());
            }
            tags.pushed_ms.extend(row.pushed_ms.map(|pushed_ms| (row.tag, pushed_ms)));
        }
        Ok(self.tags.entry(repository.clone()).or_insert(Arc::new(tags)).clone())
    }

    /// Writes the blobs that are differences, and notes them and those of earlier exports as done. Returns the number of
    /// bytes that were written, and of those that this has saved.
    async fn write_differences(
        &self,
        client: &mut AdminClient,
        Written { output, digests }: &mut Written,
        path: &Path,
        progress: &CopyBar,
    ) -> Result<(u64, u64), Failure> {
        let (mut copied, mut saved) = (0, 0);
        for (digest, (size, repository)) in &self.blobs {
            progress.begin(repository.to_string());
            let parent = self.parents.get(digest).and_then(|parent| self.manifests.get(parent));
            let image: Option<ImageManifest> =
                parent.and_then(|parent| serde_json::from_slice(&parent.bytes).ok());
            let blob = Blob { repository, digest, size: *size, image: image.as_ref() };
            match self.earlier.write(client, output, &blob, &failed(path)).await? {
                Some(written) => (copied, saved) = (copied + written, saved + size - written),
                None if output.has_intact(&blob_path(digest), digest) => {}
                None => continue,
            }
            digests.insert(digest.clone());
            progress.add(*size);
        }
        Ok((copied, saved))
    }

    /// Names the images. Engines can load an archive only if it `has_all_layers`.
    fn finish(&self, output: &mut Output, has_all_layers: bool) -> io::Result<()> {
        // A difference may need the image that a tag has had before.
        let replaced =
            if output.has_differences() { self.earlier.replaced_by(&self.images) } else { Vec::new() };
        for image in replaced.iter().chain(&self.images) {
            output.add(image);
        }
        if output.is_archive() && has_all_layers {
            let bytes = |digest: &Digest| self.manifests.get(digest).map(|manifest| &*manifest.bytes);
            let tagged = self.images.iter().filter(|image| image.is_for_engines());
            let saved = tagged.filter_map(|image| {
                Saved::of(&image.target.to_string(), bytes(&image.manifest.digest)?, bytes)
            });
            let (name, list) = Saved::file(&Vec::from_iter(saved));
            output.put(name, list.as_bytes())?;
        }
        output.finish()
    }
}
