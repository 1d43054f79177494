//! Which cached content is public, as this agent and the others know it. They serve that while its
//! registry is down.

use std::sync::Arc;

use dockless_oci::manifest::ParsedManifest;
use dockless_oci::{Digest, Reference, RepositoryName};
use dockless_registry::{Registry, SourceError};
use dockless_rest::agents::Publicity;
use dockless_runtime::Clock;

use crate::memory::Memory;
use crate::{Asker, Registries, copies};

/// What an agent has seen its registries show without a login.
pub struct PublicContent {
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) memory: Arc<Memory>,
    pub(crate) registries: Arc<dyn Registries>,
}

/// Stands for all content of a repository among the refusals.
fn whole_repository() -> Digest {
    Digest::sha256(b"without a login")
}

impl PublicContent {
    /// What this agent knows, for itself or for another one. `login` is the hash of a client's.
    pub async fn publicity(
        &self,
        registry: &Registry,
        copy: &RepositoryName,
        reference: &Reference,
        login: Option<&str>,
    ) -> Publicity {
        let in_engine = match reference {
            Reference::Tag(tag) => self.registries.in_engine(copy, tag).await,
            Reference::Digest(_) => None,
        };
        let in_ledger = |tag| {
            let view = registry.stored().view().ok()?;
            let digest = view.tag(copy, tag).ok()??;
            let since_ms = view.tagged_since(copy, tag, &digest).ok()?;
            Some((digest, since_ms.unwrap_or(0)))
        };
        let known = match reference {
            Reference::Tag(tag) => match (in_ledger(tag), self.memory.tag(copy, tag)) {
                (Some(stored), Some(confirmed)) if stored.0 == confirmed.0 => Some(stored.max(confirmed)),
                (stored, confirmed) => stored.or(confirmed),
            },
            Reference::Digest(digest) => Some((digest.clone(), 0)),
        };
        let image = known.as_ref().map(|(digest, _)| digest).or(in_engine.as_ref());
        let (is_public, cached_ms) =
            image.map_or((false, None), |image| self.standing(registry, copy, image));
        let (public, since_ms) = if is_public { known.clone().unzip() } else { (None, None) };
        let is_private = self.is_private(copy);
        let consent = login.and_then(|login| self.memory.consent(copy, login));
        let since_ms = since_ms.unwrap_or(0);
        Publicity { public, since_ms, is_private, tagged: known, in_engine, consent, cached_ms }
    }

    /// Whether content is public, and since when it is cached. The manifests that lead to it count too, unless they are
    /// refused.
    pub(crate) fn standing(
        &self,
        registry: &Registry,
        copy: &RepositoryName,
        digest: &Digest,
    ) -> (bool, Option<u64>) {
        if self.is_refused(registry, copy, digest) {
            return (false, None);
        }
        let mut wholes = Vec::from_iter(copies::with_ancestors(registry, copy, digest));
        wholes.retain(|whole| !self.memory.was_refused(copy, whole));
        // Other registries also deny tags that do not exist, so their refusal says less about the rest.
        let has_become_private = copies::is_of_cluster(copy) && self.is_private(copy);
        let is_public = !has_become_private && wholes.iter().any(|whole| self.memory.was_public(copy, whole));
        (is_public, wholes.iter().filter_map(|whole| self.memory.cached_ms(copy, whole)).min())
    }

    /// Whether the cluster has refused content, or all manifests here that lead to it.
    pub(crate) fn is_refused(&self, registry: &Registry, copy: &RepositoryName, digest: &Digest) -> bool {
        self.is_refused_within(copies::DEPTH_MAX, registry, copy, digest)
    }

    fn is_refused_within(
        &self,
        depth: usize,
        registry: &Registry,
        copy: &RepositoryName,
        digest: &Digest,
    ) -> bool {
        if self.memory.was_refused(copy, digest) {
            return true;
        }
        let parents = if depth == 0 { Vec::new() } else { copies::parents(registry, copy, digest) };
        !parents.is_empty()
            && parents.iter().all(|parent| self.is_refused_within(depth - 1, registry, copy, parent))
    }

    /// Whether the registry has last refused a repository to clients without a login.
    pub(crate) fn is_private(&self, copy: &RepositoryName) -> bool {
        self.memory.was_refused(copy, &whole_repository())
    }

    /// The caller saves the change.
    pub(crate) fn set_private(&self, copy: &RepositoryName, is_private: bool) {
        if is_private {
            self.memory.add_refused(copy, &whole_repository());
        } else {
            self.memory.forget_refused(copy, &whole_repository());
        }
    }

    /// Remembers and returns the public content of a tag or digest in the answers of agents.
    pub(crate) fn adopt(
        &self,
        copy: &RepositoryName,
        reference: &Reference,
        answers: &[Publicity],
    ) -> Option<Digest> {
        let (digest, since_ms) = newest(reference, answers.to_vec())?;
        self.memory.note_public(copy, &digest);
        if let Reference::Tag(tag) = reference {
            self.memory.note_tag(copy, tag, (digest.clone(), since_ms));
        }
        Some(digest)
    }

    /// The parts of a public manifest are public. Without room on the disk, the ledger does not know them.
    pub(crate) fn note_parts(&self, copy: &RepositoryName, manifest: &[u8], media_type: Option<&str>) {
        for part in
            ParsedManifest::parse(manifest, media_type).iter().flat_map(|parsed| &parsed.facts.references)
        {
            self.memory.note_public(copy, &part.digest);
        }
    }

    /// Records whether the registry has shown a repository to a client without a login.
    pub(crate) async fn note_repository(&self, registry: &Registry, copy: &RepositoryName, is_public: bool) {
        if is_public {
            self.memory.forget_refused(copy, &whole_repository());
        } else if !self.is_private(copy) && registry.stored().has_repository(copy).unwrap_or(true) {
            // Names that a client makes up must not displace the other entries.
            self.memory.note_refused(copy, &whole_repository()).await;
        }
    }

    /// Asks the registry about an image that an engine of this machine has got without the agent.
    pub async fn learn(&self, copy: &RepositoryName, name: &Reference, digest: Digest) {
        self.memory.note_cached(copy, &digest, self.clock.unix_ms());
        let is_known = match name {
            Reference::Tag(tag) => self.memory.tag(copy, tag).is_some(),
            Reference::Digest(_) => self.memory.was_public(copy, &digest),
        };
        if is_known || self.is_private(copy) {
            return;
        }
        match self.registries.serves(copy, &format!("manifests/{digest}"), Asker::Background).await {
            Ok(true) => {
                self.memory.note_public(copy, &digest);
                if let Reference::Tag(tag) = name {
                    self.memory.note_tag(copy, tag, (digest, 0));
                }
            }
            Err(SourceError::Denied(_)) => self.memory.note_refused(copy, &whole_repository()).await,
            Ok(false) | Err(_) => {}
        }
    }
}

/// The latest public content in the answers of other agents; `None` if one of them has seen the repository refused.
fn newest(reference: &Reference, answers: Vec<Publicity>) -> Option<(Digest, u64)> {
    if answers.iter().any(|answer| answer.is_private) {
        return None;
    }
    let public = answers.into_iter().filter_map(|answer| Some((answer.public?, answer.since_ms)));
    let is_meant =
        |(digest, _): &(Digest, u64)| !matches!(reference, Reference::Digest(asked) if asked != digest);
    public.filter(is_meant).max_by_key(|(_, since_ms)| *since_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_latest_image_counts_unless_an_agent_has_seen_a_refusal() {
        let (old, new, tag) =
            (Digest::sha256(b"old"), Digest::sha256(b"new"), Reference::parse("1").unwrap());
        let public = |digest: &Digest, since_ms| Publicity {
            public: Some(digest.clone()),
            since_ms,
            ..Publicity::default()
        };
        let answers = vec![public(&new, 9), Publicity::default(), public(&old, 2)];
        assert_eq!(newest(&tag, answers.clone()), Some((new, 9)));
        assert_eq!(newest(&Reference::Digest(old.clone()), answers.clone()), Some((old, 2)));
        assert_eq!(newest(&Reference::Digest(Digest::sha256(b"other")), answers.clone()), None);
        let refused = Publicity { is_private: true, ..Publicity::default() };
        assert_eq!(newest(&tag, [answers, vec![refused]].concat()), None);
    }
}
