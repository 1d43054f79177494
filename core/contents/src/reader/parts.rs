//! Fetches the parts of an image (manifests, blobs and referrers) that this node lacks. They come from *sources*:
//! other member nodes, upstream registries and container engines.

use std::collections::HashMap;

use dockless_fetch::RequestContext;
use dockless_local::{Error, Missing, signature_tags};
use dockless_oci::manifest::{ParsedManifest, ReferenceKind};
use dockless_oci::{Digest, ImageWalk, Index, Reference, RepositoryName};

use super::Holder;
use crate::reader::Reader;

impl Reader {
    /// Fetches the parts of an image that only sources have. Call this before copying the image to another repository,
    /// because the sources would not find the parts under the new name.
    ///
    /// A part that was never pushed to this registry stays missing. That is no error, because clients may push only
    /// some platforms of an index.
    ///
    /// Fails with [`Error::Unavailable`] if a part cannot be fetched, or if an upstream registry lacks it. The message
    /// names the part.
    pub async fn fetch_parts(&self, context: &RequestContext, image: &Digest) -> Result<(), Error> {
        if self.fetcher.sources.is_empty() {
            return Ok(());
        }
        let repository = &context.repository;
        let mut walk = ImageWalk::new(image.clone());
        // The names of the pending manifests in error messages, by digest.
        let mut names = HashMap::new();
        while let Some(digest) = walk.next() {
            let name = names.remove(&digest).unwrap_or_else(|| digest.to_string());
            match self.fetch_manifest_and_blobs(context, digest.clone()).await {
                Ok(parts) => {
                    for (part, label) in parts {
                        if walk.add(&part) {
                            names.insert(part, label);
                        }
                    }
                    walk.check()?;
                }
                Err(Error::ManifestUnknown)
                    if digest == *image || !self.fetcher.sources.is_mirrored(repository) => {}
                Err(Error::ManifestUnknown) => {
                    return Err(Error::Unavailable(format!("the registry of {repository} lacks {name}")));
                }
                Err(Error::Unavailable(why) | Error::Denied(why)) => {
                    return Err(Error::Unavailable(format!("cannot fetch {name} of {repository}: {why}")));
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Fetches a manifest and its blobs. Returns the manifests to fetch next, each with a name for error messages: the
    /// entries of an index, and the referrers that other members have.
    async fn fetch_manifest_and_blobs(
        &self,
        context: &RequestContext,
        digest: Digest,
    ) -> Result<Vec<(Digest, String)>, Error> {
        let (manifest, _) = self.fetcher.find_manifest(context, &Reference::Digest(digest.clone())).await?;
        let parsed = ParsedManifest::parse(&manifest.bytes, Some(&manifest.media_type))
            .map_err(|error| Error::ManifestInvalid(error.to_string()))?;
        for (blob, kind) in self.local.missing_references(&context.repository, &parsed.facts).await? {
            if kind == ReferenceKind::Blob {
                let copied = self.fetcher.copy(context, &blob).await;
                match self.fetcher.unless_unreachable(&context.repository, Missing::Blob(&blob), copied).await
                {
                    Err(Error::BlobUnknown) if self.fetcher.sources.is_mirrored(&context.repository) => {
                        return Err(Error::Unavailable(format!("its registry lacks the blob {blob}")));
                    }
                    Ok(_) | Err(Error::BlobUnknown) => {}
                    Err(error) => return Err(error),
                }
            }
        }
        let index: Index = serde_json::from_slice(&manifest.bytes).unwrap_or_default();
        let children = parsed.facts.references.iter().filter(|part| part.kind == ReferenceKind::Manifest);
        let mut parts: Vec<_> =
            children.map(|part| (part.digest.clone(), part_name(&index, &part.digest))).collect();
        let attachments = self.attachments_of_members(&context.repository, &digest).await?;
        parts.extend(
            attachments.into_iter().map(|(holder, _)| (holder.clone(), format!("the referrer {holder}"))),
        );
        Ok(parts)
    }

    /// The manifests that are attached to `image`: those under cosign's tags, and all referrers.
    pub fn attachments(&self, repository: &RepositoryName, image: &Digest) -> Result<Vec<Holder>, Error> {
        let mut attachments = Vec::new();
        for tag in signature_tags(image) {
            if let Some(digest) =
                self.local.unrecorded.latest_target(&self.local.view()?, repository, &tag)?
            {
                attachments.push((digest, Some(tag)));
            }
        }
        let mut after = None;
        loop {
            let page = self.referrers(repository, image, &[], after.as_ref())?;
            attachments.extend(page.descriptors.into_iter().map(|referrer| (referrer.digest, None)));
            after = page.next;
            if after.is_none() {
                return Ok(attachments);
            }
        }
    }

    /// Learns from the other members what is attached to an image.
    async fn attachments_of_members(
        &self,
        repository: &RepositoryName,
        image: &Digest,
    ) -> Result<Vec<Holder>, Error> {
        // `names` exchanges tags and referrers with the other members. Without it, there is nobody to ask.
        let Some(names) = self.fetcher.names.0.as_ref() else {
            return Ok(Vec::new());
        };
        if self.fetcher.sources.is_mirrored(repository) {
            return Ok(Vec::new());
        }
        names.gather_referrers(repository, image).await.complete()?.0?;
        names
            .catch_up(repository, &Vec::from_iter(signature_tags(image).into_iter().map(Reference::Tag)))
            .await;
        self.attachments(repository, image)
    }
}

/// Describes an entry of `index` for messages, by its digest and, if the index states one, its platform.
pub fn part_name(index: &Index, digest: &Digest) -> String {
    let entry = index.manifests.iter().find(|entry| entry.digest == *digest);
    match entry.and_then(|entry| entry.platform.as_ref()) {
        Some(platform) => format!("the platform {platform} ({digest})"),
        None => digest.to_string(),
    }
}
