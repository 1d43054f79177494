//! Fetches content from other members of the swarm: a [`manifest`], a [`blob`], a [`delta`], or [`ranges`] of a layer.
//!
//! For a blob, the [`holder`] module chooses the member that sends it. If that member fails or is slow, the registry's
//! fetcher asks for another sender.

mod blob;
mod delta;
mod first_manifest;
mod holder;
mod manifest;
mod other_repository;
mod progress;
mod ranges;
mod whole_image;

use std::sync::Arc;

use dockless_exchange::Pieces;
use dockless_oci::RepositoryName;
use dockless_peers::{Asked, GONE_AFTER, Locator, PeerError, Peers, SILENT_AFTER, Search, label};
use dockless_registry::SourceError;
use dockless_transport::Member;

use self::delta::DeltaTrees;
use self::holder::Suspects;
use self::progress::DirectDownloads;
use self::ranges::PartHolders;
use self::whole_image::WholeImages;
use crate::names::NameResolver;

/// The downloads of this node from other members.
pub(crate) struct Downloader {
    peers: Arc<Peers>,
    locator: Arc<Locator>,
    /// Looks up tags and digests on other members.
    names: Arc<NameResolver>,
    /// The downloads in which many members exchange pieces of a blob.
    pieces: Arc<Pieces>,
    /// The members that may have sent wrong bytes.
    suspects: Suspects,
    /// The members to ask for a byte range or the index of a layer.
    part_holders: PartHolders,
    delta_trees: DeltaTrees,
    whole_images: WholeImages,
    /// The progress of the downloads that come from a single member.
    pub(crate) direct: DirectDownloads,
}

impl Downloader {
    pub(crate) fn new(
        peers: Arc<Peers>,
        locator: Arc<Locator>,
        names: Arc<NameResolver>,
        pieces: Arc<Pieces>,
    ) -> Arc<Self> {
        let (suspects, part_holders, delta_trees, whole_images, direct) = Default::default();
        Arc::new(Self {
            peers,
            locator,
            names,
            pieces,
            suspects,
            part_holders,
            delta_trees,
            whole_images,
            direct,
        })
    }

    /// Whether an upstream registry has the content as well. If so, this node does not wait for unresponsive members.
    fn is_hurried(&self, repository: &RepositoryName) -> bool {
        self.peers.registry.has_working_upstream(repository)
    }

    /// Waits for a request about content of a repository, unless the member turns out to be silent.
    async fn ask<T>(
        &self,
        member: &Member,
        repository: &RepositoryName,
        request: impl Future<Output = Result<T, PeerError>>,
    ) -> Result<T, PeerError> {
        let patience = if self.is_hurried(repository) { SILENT_AFTER } else { GONE_AFTER };
        self.peers.unless_silent(&member.node, Asked::Content, patience, Box::pin(request)).await
    }

    /// Begins a search for the members that have some content. `is_expected` says that the content should exist. That
    /// is also assumed during a push, because any member may have received the pushed layers.
    fn search_members<'a>(&'a self, repository: &'a RepositoryName, is_expected: bool) -> Search<'a> {
        self.locator.search(repository, is_expected || self.names.is_pushing(repository))
    }
}

fn unavailable(member: &Member, error: &PeerError) -> SourceError {
    SourceError::Unavailable(format!("{}: {error}", label(member)))
}
