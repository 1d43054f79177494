//! Referrers and signatures: finds them at the source, and lists them under the tags at which clients of the target look.

use std::collections::BTreeMap;

use bytes::Bytes;
use dockless_oci::index::referrers_index;
use dockless_oci::{Descriptor, Digest, Reference, Tag, media_type};
use dockless_registry::scans::{REQUEST_TYPE, RESULT_TYPE};
use dockless_registry::{Manifest, SourceError, signature_subject, signature_tags, with_signatures};
use serde::Deserialize;

use super::plan::{Part, Plan};
use super::{Copier, Route, all, unchanged_from};

/// How often a tag is read and written while others change it too.
const ATTEMPTS_MAX: usize = 5;

#[derive(Default, Deserialize)]
struct ReferrersIndex {
    manifests: Vec<Descriptor>,
}

/// The entries of the index under a tag of the referrers tag schema; `None` if it is something else.
pub(crate) fn fallback_entries(subject: &Digest, manifest: &Manifest) -> Option<Vec<Descriptor>> {
    let index = serde_json::from_slice::<ReferrersIndex>(&manifest.bytes).ok();
    index.filter(|_| manifest.digest != *subject).map(|index| index.manifests)
}

fn new_manifest(media_type: &str, bytes: Bytes) -> Manifest {
    Manifest { digest: Digest::sha256(&bytes), media_type: media_type.to_owned(), bytes }
}

impl Copier {
    /// The manifests that are attached to one, each with its tag if cosign finds it by that.
    pub(super) async fn attachments(
        &self,
        route: &Route,
        subject: &Digest,
    ) -> Result<Vec<(Option<Tag>, Digest)>, SourceError> {
        let mut referrers = Vec::new();
        if self.source_apis.get(&route.from) != Some(false) {
            let listed = self.source_referrers(route, subject).await?;
            self.source_apis.insert(route.from.clone(), listed.is_some());
            referrers = listed.unwrap_or_default();
        }
        let may_exist = |tag: &Tag| route.signature_tags.as_ref().is_none_or(|listed| listed.contains(tag));
        let tags = signature_tags(subject).into_iter().filter(may_exist);
        let resolving: Vec<_> = tags.map(|tag| self.source_tag(route, tag)).collect();
        let mut found = Vec::new();
        for (tag, digest) in all(resolving).await?.into_iter().flatten() {
            if tag.as_str().contains('.') {
                found.push((Some(tag), digest));
            } else if let Some(index) = self.read(route, &Reference::Digest(digest)).await? {
                referrers.extend(fallback_entries(subject, &index.manifest).unwrap_or_default());
            }
        }
        let is_scan =
            |one: &Descriptor| matches!(one.artifact_type.as_deref(), Some(RESULT_TYPE | REQUEST_TYPE));
        referrers.retain(|one| self.options.takes_scans || !is_scan(one));
        found.extend(referrers.into_iter().map(|one| (None, one.digest)));
        Ok(found)
    }

    async fn source_referrers(
        &self,
        route: &Route,
        subject: &Digest,
    ) -> Result<Option<Vec<Descriptor>>, SourceError> {
        let (source, repository) = (&self.source, &route.from);
        if self.options.takes_cache {
            if self.cached.get(&route.upstream()).is_none() {
                match source.endpoint.referrers(repository, subject).await {
                    Err(SourceError::Unavailable(_)) => {}
                    listed => return listed,
                }
            }
            if let Ok(Some(cached)) = source.endpoint.cached_referrers(repository, subject).await {
                self.cached.insert(route.upstream(), ());
                return Ok(Some(cached));
            }
        }
        source.ask(|source| source.referrers(repository, subject)).await
    }

    async fn source_tag(&self, route: &Route, tag: Tag) -> Result<Option<(Tag, Digest)>, SourceError> {
        let (is_listed, is_cached) =
            (route.signature_tags.is_some(), self.cached.get(&route.upstream()).is_some());
        let digest = self.source.find_tag((&route.from, &tag), is_cached, is_listed).await?;
        Ok(digest.map(|digest| (tag, digest)))
    }

    /// The image to which a tag such as `sha256-HEX.sig` attaches something, if the source has it. Copying that image
    /// takes care of the tag.
    ///
    /// # Errors
    /// If the source does not answer.
    pub async fn subject_of(&self, route: &Route, tag: &Tag) -> Result<Option<Digest>, SourceError> {
        let Some(subject) = signature_subject(tag).filter(|subject| signature_tags(subject).contains(tag))
        else {
            return Ok(None);
        };
        let name = Reference::Digest(subject.clone());
        if self.source.ask(|source| source.resolve(&route.from, &name, false)).await?.is_none() {
            return Ok(None);
        }
        if tag.as_str().contains('.') {
            return Ok(Some(subject));
        }
        let Some((_, digest)) = self.source_tag(route, tag.clone()).await? else { return Ok(None) };
        let index = self.read(route, &Reference::Digest(digest)).await?;
        Ok(index.and_then(|index| fallback_entries(&subject, &index.manifest)).map(|_| subject))
    }

    /// Sets the tags for the attachments of an image, whose manifests were copied; returns whether any changed.
    pub(super) async fn attach(&self, route: &Route, plan: &Plan) -> Result<bool, SourceError> {
        let mut is_changed = false;
        for (tag, digest) in &plan.signatures {
            if let Some(part) = plan.parts.iter().find(|part| part.manifest.digest == *digest)
                && self.target_tag(route, tag).await?.as_ref() != Some(digest)
            {
                is_changed |=
                    self.update(route, tag, |current| Ok(with_signatures(current, &part.manifest))).await?;
            }
        }
        let mut referrers = BTreeMap::<&Digest, Vec<&Part>>::new();
        for part in &plan.parts {
            if let Some(subject) = &part.facts.subject {
                referrers.entry(subject).or_default().push(part);
            }
        }
        for (subject, parts) in referrers {
            if !self.has_referrers_api(route, subject).await?
                && let Some(tag) = signature_tags(subject).first()
            {
                let change = |current: Option<&Manifest>| {
                    let listed =
                        current.map_or(Some(Vec::new()), |current| fallback_entries(subject, current));
                    let listed = listed.ok_or_else(|| {
                        SourceError::Refused(format!(
                            "the target has no referrers API, and an image has the tag {}:{tag} that would list \
                             them: remove that tag",
                            route.to
                        ))
                    })?;
                    Ok(with_referrers(listed, &parts))
                };
                is_changed |= self.update(route, tag, change).await?;
            }
        }
        Ok(is_changed)
    }

    /// Some registries send `OCI-Subject` without having the API, so it is tried.
    async fn has_referrers_api(&self, route: &Route, subject: &Digest) -> Result<bool, SourceError> {
        if let Some(known) = self.target_apis.get(&route.to) {
            return Ok(known);
        }
        let has_api = self.target.ask(|target| target.referrers(&route.to, subject)).await?.is_some();
        self.target_apis.insert(route.to.clone(), has_api);
        Ok(has_api)
    }

    /// Replaces the manifest under a tag of the target by what `change` makes of it, if anything.
    async fn update(
        &self,
        route: &Route,
        tag: &Tag,
        change: impl Fn(Option<&Manifest>) -> Result<Option<Manifest>, SourceError>,
    ) -> Result<bool, SourceError> {
        let (name, lock) = (Reference::Tag(tag.clone()), self.tag_lock(route, tag));
        let _alone = lock.lock().await;
        for _ in 0..ATTEMPTS_MAX {
            let digest = self.target.find_tag((&route.to, tag), true, false).await?;
            let current = match digest.clone().map(Reference::Digest) {
                Some(stored) => self.target.ask(|target| target.manifest(&route.to, &stored)).await?,
                None => None,
            };
            let Some(new) = change(current.as_ref())? else { return Ok(false) };
            let only_if = Some(unchanged_from(digest));
            if self.options.is_dry_run
                || self
                    .target
                    .ask(|target| target.put_manifest(&route.to, &name, &new, only_if.clone(), None))
                    .await?
            {
                return Ok(true);
            }
        }
        Err(SourceError::Refused(format!("others keep changing {}:{tag}", route.to)))
    }

    /// Two tags of one image are copied at once, and most registries have no conditional requests.
    pub(super) fn tag_lock(&self, route: &Route, tag: &Tag) -> std::sync::Arc<tokio::sync::Mutex<()>> {
        self.tag_locks.get_or_insert_with(&(route.to.clone(), tag.clone()), 0, Default::default)
    }
}

/// The index of the referrers tag schema with these referrers too; `None` if it has them.
fn with_referrers(mut listed: Vec<Descriptor>, parts: &[&Part]) -> Option<Manifest> {
    let before = listed.len();
    for Part { manifest, facts } in parts {
        if listed.iter().all(|entry| entry.digest != manifest.digest) {
            listed.push(Descriptor {
                artifact_type: facts.artifact_type.clone(),
                annotations: Some(facts.annotations.clone()).filter(|annotations| !annotations.is_empty()),
                ..Descriptor::new(&manifest.media_type, manifest.digest.clone(), manifest.bytes.len() as u64)
            });
        }
    }
    (listed.len() > before).then(|| new_manifest(media_type::OCI_INDEX, referrers_index(&listed).into()))
}
