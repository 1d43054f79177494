//! What this node stores: the usage of its repositories and its disk, and moving its blobs to another backend. In a swarm,
//! other members may have more.

use dockless_common::body::response::ResponseBody;
use dockless_common::call::Call;
use dockless_common::error::ApiError;
use dockless_common::query::Query;
use dockless_meta::{Usage, View};
use dockless_oci::RepositoryName;
use dockless_registry::{Error, PackedTotals, Page, Registry, SearchTerms};
use dockless_rest::operations as op;
use dockless_rest::repositories::{NodeUsage, RepositoryRow, Totals, Usage as DiskUsage};
use dockless_rest::storage::{DataUsage, KindUsage, Move, Moved, MovedBlobs, PackedLayers};
use http::Response;

use super::gc::RUN_MAX;
use super::{json, read};

fn repository_row(name: &RepositoryName, view: &View) -> Result<RepositoryRow, Error> {
    let held = view.repository_exists(name)?;
    let Usage { manifests, tags, blobs, bytes } = view.usage(name)?;
    Ok(RepositoryRow { name: name.clone(), held, manifests, tags, blobs, bytes })
}

/// The usage of repositories on this node.
pub fn repository_rows(registry: &Registry, names: &[RepositoryName]) -> Result<Vec<RepositoryRow>, Error> {
    let view = registry.stored().view()?;
    names.iter().map(|name| repository_row(name, &view)).collect()
}

/// A page of the repositories of this node and its engines.
pub(super) async fn by_name(
    call: &Call<'_>,
    terms: &SearchTerms,
    n: usize,
    after: Option<&str>,
) -> Result<Page<RepositoryName>, Error> {
    call.registry.stored().search(&call.caller, terms, Some(n), after).await
}

/// A page of the repositories of this node, the largest first.
pub(super) async fn by_size(
    call: &Call<'_>,
    terms: &SearchTerms,
    n: usize,
    after: Option<&str>,
) -> Result<Page<RepositoryName>, Error> {
    call.registry.stored().largest(&call.caller, terms, n, after).await
}

/// `GET usage[?repository=]`
pub(super) fn usage(registry: &Registry, query: &Query) -> Result<Response<ResponseBody>, ApiError> {
    let view = registry.stored().view()?;
    if let Some(name) = query.get("repository") {
        let repository = super::repository(name)?;
        if !view.repository_exists(&repository).map_err(Error::from)? {
            return Err(Error::NameUnknown.into());
        }
        return json::<op::ShowUsage>(&DiskUsage::Repository(repository_row(&repository, &view)?));
    }
    let all = view.totals().map_err(Error::from)?;
    let totals = Totals {
        repositories: all.repositories,
        manifests: all.manifests,
        tags: all.tags,
        blobs: all.blobs,
        bytes: all.bytes,
    };
    json::<op::ShowUsage>(&DiskUsage::Node(NodeUsage { totals, orphans: all.orphans }))
}

/// `GET disk`
pub(super) async fn disk(registry: &Registry) -> Result<Response<ResponseBody>, ApiError> {
    let usage = registry.stored().disk_usage().await?;
    let kinds = usage.iter().map(|(content, &bytes)| {
        let (kind, description) = content.names();
        KindUsage { kind: kind.to_owned(), description: description.to_owned(), bytes }
    });
    let packed = registry.stored().packed_layers().and_then(packed_layers);
    json::<op::ShowDisk>(&DataUsage { bytes: usage.values().sum(), kinds: kinds.collect(), packed })
}

/// `None` if there are no packed layers.
pub(super) fn packed_layers(totals: PackedTotals) -> Option<PackedLayers> {
    let PackedTotals { layers, whole_bytes, bytes } = totals;
    (layers > 0).then_some(PackedLayers { layers, whole_bytes, bytes })
}

/// `POST storage/move`
pub(super) async fn settle(call: &mut Call<'_>) -> Result<Response<ResponseBody>, ApiError> {
    let Move { after } = read::<op::MoveBlobs>(call).await?;
    let done = call.registry.stored().settle_blobs(after, RUN_MAX).await?;
    let moved = MovedBlobs { blobs: done.blobs, bytes: done.bytes, damaged: done.damaged };
    json::<op::MoveBlobs>(&Moved { moved, after: done.after, complete: done.complete })
}
