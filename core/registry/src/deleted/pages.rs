//! Lists the bin page by page, the latest deletion first.
//!
//! The ledger orders the bin by repository, and in a swarm each member has a part of it. So the first page reads and
//! sorts the bin. If the list is long, the node keeps it for a minute, and the cursor names it. Without that list, as
//! at another member, a page sorts again and continues at the position in the cursor.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use dockless_local::Error;
use dockless_meta::BinScope;
use dockless_oci::RepositoryName;
use dockless_runtime::entropy::hex_id;
use dockless_runtime::{BoxFuture, Lru};

use super::{Bin, BinContents, DeletedImage};

/// A shorter list is sorted for each page, within milliseconds.
const KEPT_FROM: usize = 1_000;

/// How long a sorted list is used. It shows no later restore or purge.
const KEPT_FOR: Duration = Duration::from_secs(60);

/// The lists that are kept, and their images together: about 100 MB.
const LISTS_MAX: usize = 8;
const IMAGES_MAX: u64 = 500_000;

const ID_BYTES: usize = 8;

/// A place in the list: the time of the deletion, and `REPOSITORY REFERENCE`.
type Position = (Reverse<u64>, String);

fn position(image: &DeletedImage) -> Position {
    (Reverse(image.deleted_ms), format!("{} {}", image.repository, image.reference()))
}

/// Where a page of the bin ends. Its text is `MILLISECONDS REPOSITORY REFERENCE`, and then ` #ID` if the list is kept.
#[derive(Debug)]
pub struct BinCursor {
    position: Position,
    list: Option<String>,
}

impl BinCursor {
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (text, list) =
            text.split_once(" #").map_or((text, None), |(text, id)| (text, Some(id.to_owned())));
        let (deleted_ms, name) = text.split_once(' ')?;
        Some(Self { position: (Reverse(deleted_ms.parse().ok()?), name.to_owned()), list })
    }
}

struct Sorted {
    id: Option<String>,
    scope: BinScope,
    contents: BinContents,
    until: Duration,
}

/// The lists whose last page has not been read yet, by their ids.
pub(crate) struct SortedLists(Lru<String, Arc<Sorted>>);

impl Default for SortedLists {
    fn default() -> Self {
        Self(Lru::with_cost(LISTS_MAX, IMAGES_MAX))
    }
}

impl Bin {
    /// At most `limit` images of [`Bin::list`], and the text of the next [`BinCursor`] if the list continues.
    pub fn page<'a>(
        &'a self,
        scope: &'a BinScope,
        is_visible: &'a (dyn Fn(&RepositoryName) -> bool + Sync),
        after: Option<BinCursor>,
        limit: usize,
    ) -> BoxFuture<'a, Result<(BinContents, Option<String>), Error>> {
        Box::pin(async move {
            let kept = after.as_ref().and_then(|after| self.sorted.0.get(after.list.as_ref()?));
            let sorted = match kept {
                Some(kept) if kept.scope == *scope && self.local.runtime.clock.monotonic() < kept.until => {
                    kept
                }
                _ => self.sort(scope, is_visible, limit).await?,
            };
            let all = &sorted.contents.images;
            let start =
                after.map_or(0, |after| all.partition_point(|image| position(image) <= after.position));
            // The list may have been sorted for other permissions.
            let mut rest = all[start..].iter().filter(|image| is_visible(&image.repository));
            let images = Vec::from_iter(rest.by_ref().take(limit).cloned());
            let next = rest.next().and(images.last()).map(|last| {
                let (Reverse(deleted_ms), name) = position(last);
                let list = sorted.id.as_ref().map(|id| format!(" #{id}")).unwrap_or_default();
                format!("{deleted_ms} {name}{list}")
            });
            if let (None, Some(id)) = (&next, &sorted.id) {
                self.sorted.0.remove(id);
            }
            Ok((BinContents { images, missing: sorted.contents.missing.clone() }, next))
        })
    }

    async fn sort(
        &self,
        scope: &BinScope,
        is_visible: &(dyn Fn(&RepositoryName) -> bool + Sync),
        limit: usize,
    ) -> Result<Arc<Sorted>, Error> {
        let runtime = &self.local.runtime;
        let mut contents = self.list(scope, is_visible).await?;
        contents.images.sort_by_cached_key(position);
        let count = contents.images.len();
        let id = (count > limit.max(KEPT_FROM)).then(|| hex_id(&*runtime.entropy, ID_BYTES));
        let until = runtime.clock.monotonic() + KEPT_FOR;
        let sorted = Arc::new(Sorted { id, scope: scope.clone(), contents, until });
        if let Some(id) = &sorted.id {
            self.sorted.0.insert_with_cost(id.clone(), sorted.clone(), count as u64);
        }
        Ok(sorted)
    }
}
