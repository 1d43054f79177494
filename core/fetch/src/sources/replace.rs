//! Replaces the remote registries among the sources of a running node. These are the upstream registries, which the
//! node mirrors, and the "moved-in" registries, whose content is being migrated to the node.
//!
//! Other code refers to a source by its position in the list, so positions never change.

use std::sync::Arc;

use dockless_oci::Digest;
use dockless_runtime::async_trait;

use super::tracked::TrackedSource;
use crate::source::{
    RequestContext, Source, SourceBlob, SourceError, SourceKind, SourceStatus, SourceTraits,
};
use crate::sources::Sources;

impl Sources {
    pub fn is_moving_in(&self) -> bool {
        self.list.load().iter().any(|tracked| tracked.is_moved_in())
    }

    /// Replaces the upstream and moved-in registries, and returns whether anything has changed.
    ///
    /// After a change, `announce` is called with the labels of all sources before the new list takes effect.
    pub(crate) fn replace(&self, upstreams: &[Arc<dyn Source>], announce: impl FnOnce(&[String])) -> bool {
        let track = |source: Arc<dyn Source>| TrackedSource::new(source, self.answers.clone());
        let mut sources = self.all().to_vec();
        let mut is_changed = false;

        // Put a placeholder in the position of each registry that is no longer listed.
        for tracked in &mut sources {
            let is_registry = tracked.source.upstream().is_some() || tracked.is_moved_in();
            if is_registry && !upstreams.iter().any(|upstream| Arc::ptr_eq(upstream, &tracked.source)) {
                *tracked = track(Arc::new(Removed(tracked.traits.clone())));
                is_changed = true;
            }
        }

        // Add the new registries. One that was listed before gets its old position back.
        for upstream in upstreams {
            let label = &upstream.traits().label;
            match sources
                .iter()
                .position(|tracked| tracked.traits.kind.is_replaceable() && tracked.traits.label == *label)
            {
                Some(at) if sources[at].is_removed() => sources[at] = track(upstream.clone()),
                Some(_) => continue,
                None => sources.push(track(upstream.clone())),
            }
            is_changed = true;
        }
        if is_changed {
            announce(&Vec::from_iter(sources.iter().map(|tracked| tracked.traits.label.clone())));
            self.list.store(Arc::new(sources.into()));
        }
        is_changed
    }
}

impl TrackedSource {
    /// Whether this source is a registry that is being moved in.
    pub(crate) fn is_moved_in(&self) -> bool {
        self.traits.kind == SourceKind::MovedIn && self.source.is_present()
    }

    /// Whether this source is only the placeholder of a removed registry.
    pub(super) fn is_removed(&self) -> bool {
        self.traits.kind.is_replaceable() && self.source.upstream().is_none() && !self.source.is_present()
    }
}

/// An empty placeholder for a removed source, so that the other sources keep their positions.
struct Removed(SourceTraits);

#[async_trait]
impl Source for Removed {
    fn traits(&self) -> &SourceTraits {
        &self.0
    }

    fn is_present(&self) -> bool {
        false
    }

    async fn blob(&self, _: &RequestContext, _: &Digest) -> Result<Option<SourceBlob>, SourceError> {
        Ok(None)
    }

    async fn status(&self) -> SourceStatus {
        SourceStatus { description: self.0.label.clone(), ..Default::default() }
    }
}
