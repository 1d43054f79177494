//! Lists the bin page by page: first the latest [`SORTED_MAX`] images, the latest first, and then the rest by repository.
//!
//! The ledger orders the bin by repository, so sorting all of it would take memory in proportion to its length. A page
//! of the sorted part reads the whole bin, and keeps only the images that it returns. A page of the rest reads only
//! its own entries. The node keeps nothing between two pages.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use dockless_local::Error;
use dockless_meta::{BinScope, RowKind};
use dockless_oci::RepositoryName;
use dockless_runtime::BoxFuture;

use super::batches::Batches;
use super::{Bin, BinContents, DeletedImage};

/// The number of images that are sorted by time: one page of a command.
const SORTED_MAX: usize = 1_000;

/// A place in the sorted part: the time of the deletion, and `REPOSITORY REFERENCE`.
type Position = (Reverse<u64>, String);

fn position(image: &DeletedImage) -> Position {
    (Reverse(image.deleted_ms), format!("{} {}", image.repository, image.reference()))
}

/// Where a page of the bin ends. Its text is `MILLISECONDS REPOSITORY REFERENCE #COUNT`, or `... #KEY`.
#[derive(Debug)]
pub struct BinCursor {
    /// The last image of the sorted part so far.
    position: Position,
    part: Part,
}

#[derive(Debug)]
enum Part {
    /// This many images have been listed.
    Sorted(usize),
    /// The rest continues after the entry with this key.
    Rest(String),
}

impl BinCursor {
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (text, part) = text.split_once(" #").unwrap_or((text, "0"));
        let (deleted_ms, name) = text.split_once(' ')?;
        let part = part.parse().map_or_else(|_| Part::Rest(part.to_owned()), Part::Sorted);
        Some(Self { position: (Reverse(deleted_ms.parse().ok()?), name.to_owned()), part })
    }

    fn text(&self) -> String {
        let (Reverse(deleted_ms), name) = &self.position;
        match &self.part {
            Part::Sorted(count) => format!("{deleted_ms} {name} #{count}"),
            Part::Rest(key) => format!("{deleted_ms} {name} #{key}"),
        }
    }
}

type Images = (Vec<DeletedImage>, Option<BinCursor>);

impl Bin {
    /// At most `limit` images of [`Bin::list`], and the text of the next [`BinCursor`] if the list may continue.
    pub fn page<'a>(
        &'a self,
        scope: &'a BinScope,
        is_visible: &'a (dyn Fn(&RepositoryName) -> bool + Sync),
        after: Option<BinCursor>,
        limit: usize,
    ) -> BoxFuture<'a, Result<(BinContents, Option<String>), Error>> {
        Box::pin(async move {
            let key = match &after {
                Some(BinCursor { part: Part::Rest(key), .. }) => Some(key.clone()),
                _ => None,
            };
            let mut batches = Batches::after(self, scope, is_visible, key).await?;
            let (images, next) = match after {
                None => latest(&mut batches, None, 0, limit).await?,
                Some(BinCursor { position, part: Part::Sorted(count) }) => {
                    latest(&mut batches, Some(position), count, limit).await?
                }
                Some(BinCursor { position, part: Part::Rest(_) }) => {
                    rest(&mut batches, position, limit).await?
                }
            };
            Ok((BinContents { images, missing: batches.missing }, next.map(|next| next.text())))
        })
    }
}

/// A page of the sorted part, of which `count` images have been listed.
async fn latest(
    batches: &mut Batches<'_>,
    after: Option<Position>,
    count: usize,
    limit: usize,
) -> Result<Images, Error> {
    let limit = limit.min(SORTED_MAX.saturating_sub(count).max(1));
    let mut page = BTreeSet::new();
    let mut has_more = false;
    while let Some(batch) = batches.next().await? {
        for (_, image) in batch {
            let position = position(&image);
            if after.as_ref().is_none_or(|after| position > *after) {
                page.insert((position, image));
            }
            if page.len() > limit {
                page.pop_last();
                has_more = true;
            }
        }
    }
    let count = count.saturating_add(page.len());
    let part = if count < SORTED_MAX {
        Part::Sorted(count)
    } else {
        Part::Rest(RowKind::BinEntry.prefix().to_owned())
    };
    let next = match page.last() {
        Some((position, _)) if has_more => Some(BinCursor { position: position.clone(), part }),
        _ => None,
    };
    Ok((page.into_iter().map(|(_, image)| image).collect(), next))
}

/// A page of the images that are older than the sorted part, which has ended at `sorted_until`.
async fn rest(batches: &mut Batches<'_>, sorted_until: Position, limit: usize) -> Result<Images, Error> {
    while let Some(mut batch) = batches.next().await? {
        batch.retain(|(_, image)| position(image) > sorted_until);
        if batch.is_empty() {
            continue;
        }
        let key = if batch.len() > limit {
            batch.truncate(limit);
            batch.last().map(|(key, _)| key.clone())
        } else {
            batches.continues_after()
        };
        let next = key.map(|key| BinCursor { position: sorted_until, part: Part::Rest(key) });
        return Ok((batch.into_iter().map(|(_, image)| image).collect(), next));
    }
    Ok((Vec::new(), None))
}
