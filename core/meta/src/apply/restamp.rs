//! Replaces the stamps (time and node) of changes that come from another swarm or from a wrong clock.
//!
//! A swarm is a group of nodes that exchange changes of *names*: tags and manifest digests. For each name, the change
//! with the latest stamp wins.

use dockless_oci::Reference;

use super::change::{self, ALONE};
use super::counts::Counts;
use super::{Outcome, tag};
use crate::change::{NewStamp, Restamp, Stamp};
use crate::event::Event;
use crate::rows::change::ChangeRow;
use crate::rows::{self, key};
use crate::tables::{Table, TableError, TableWrite};

/// Replaces the stamp of each name. Skips a name that has changed since the command was created.
pub(super) fn restamp(tables: &mut dyn TableWrite, names: &[Restamp]) -> Result<Outcome, TableError> {
    let mut renewals = Vec::new();
    for request in names {
        let stored = change::find(tables, &request.repository, &request.name)?;
        if stored.as_ref().map(|stored| stored.stamp.time_ms) != request.from_ms {
            continue;
        }
        let row = match (request.to, stored, change::member(tables)?) {
            (NewStamp::Forgotten, ..) => {
                renewals.extend(forget(tables, request)?);
                continue;
            }
            // The node brings the name into a swarm. `ALONE` is a placeholder for this node's id, which may still
            // change.
            (NewStamp::Brought(time_ms), ..) => {
                let target = match &request.name {
                    Reference::Tag(tag) => tag::current(tables, &request.repository, tag)?,
                    Reference::Digest(digest) => Some(digest.clone()),
                };
                let stamp = Stamp { time_ms, node: ALONE };
                ChangeRow {
                    target,
                    stamp,
                    accounts: false,
                    signature: None,
                    arrived_ms: None,
                    last_target: None,
                }
            }
            // The stored time was in the future. The change becomes this node's own, with the corrected time.
            (NewStamp::Corrected(time_ms), Some(stored), Some(member)) => {
                ChangeRow { stamp: Stamp { time_ms, node: member.node }, signature: None, ..stored }
            }
            (NewStamp::Corrected(_), ..) => continue,
        };
        // Move the tag's push time back if it is later than the new stamp.
        if let (Reference::Tag(tag), Some(digest)) = (&request.name, &row.target)
            && rows::tagged_since(tables, &request.repository, digest, tag)? > Some(row.stamp.time_ms)
        {
            let key = key::of_tagged(&request.repository, digest, tag);
            tables.put(Table::Tagged, &key, &rows::encode_integer(row.stamp.time_ms))?;
            renewals.push(Event::renewal(&request.repository, tag, digest));
        }
        change::put(tables, &request.repository, &request.name, &row)?;
    }
    Ok(Ok(renewals))
}

/// Removes the stored change of a name. If the name is a tag whose manifest this node lacks, removes the tag too. This
/// causes only a renewal, because no user deleted the tag.
fn forget(
    tables: &mut dyn TableWrite,
    Restamp { repository, name, .. }: &Restamp,
) -> Result<Option<Event>, TableError> {
    tables.delete(Table::Changes, &key::of_name(repository, name))?;
    if let Reference::Tag(tag) = name
        && let Some(digest) = tag::current(tables, repository, tag)?
        && tables.get(Table::Manifests, &key::of_content(repository, &digest))?.is_none()
    {
        let mut counts = Counts::default();
        tag::remove(tables, &mut counts, repository, tag, &digest)?;
        counts.store(tables, Some(repository))?;
        return Ok(Some(Event::renewal(repository, tag, &digest)));
    }
    Ok(None)
}
