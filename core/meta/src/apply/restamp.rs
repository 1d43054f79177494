//! Replaces the stamps (time and node) of changes that come from another swarm or from a wrong clock.

use dockless_oci::Reference;

use super::change::{self, ALONE};
use super::counts::Counts;
use super::{Outcome, tag};
use crate::change::{NewStamp, Restamp, Stamp};
use crate::rows::change::ChangeRow;
use crate::rows::{self, key};
use crate::tables::{Table, TableError, TableWrite};

pub(super) fn restamp(tables: &mut dyn TableWrite, names: &[Restamp]) -> Result<Outcome, TableError> {
    for one in names {
        let known = change::find(tables, &one.repository, &one.name)?;
        if known.as_ref().map(|known| known.stamp.time_ms) != one.from_ms {
            continue;
        }
        let row = match (one.to, known, change::member(tables)?) {
            (NewStamp::Forgotten, ..) => {
                forget(tables, one)?;
                continue;
            }
            (NewStamp::Brought(time_ms), ..) => {
                let target = match &one.name {
                    Reference::Tag(tag) => tag::current(tables, &one.repository, tag)?,
                    Reference::Digest(digest) => Some(digest.clone()),
                };
                let stamp = Stamp { time_ms, node: ALONE };
                ChangeRow { target, stamp, accounts: false, signature: None, arrived_ms: None }
            }
            (NewStamp::Corrected(time_ms), Some(known), Some(member)) => {
                ChangeRow { stamp: Stamp { time_ms, node: member.node }, signature: None, ..known }
            }
            (NewStamp::Corrected(_), ..) => continue,
        };
        if let (Reference::Tag(tag), Some(digest)) = (&one.name, &row.target)
            && rows::tagged_since(tables, &one.repository, digest, tag)? > Some(row.stamp.time_ms)
        {
            let key = key::of_tagged(&one.repository, digest, tag);
            tables.put(Table::Tagged, &key, &rows::encode_integer(row.stamp.time_ms))?;
        }
        change::put(tables, &one.repository, &one.name, &row)?;
    }
    Ok(Ok(Vec::new()))
}

/// Removes the stored change of a name, and also the tag if only other nodes have its manifest. This causes no event,
/// because no user deleted the tag.
fn forget(tables: &mut dyn TableWrite, Restamp { repository, name, .. }: &Restamp) -> Result<(), TableError> {
    tables.delete(Table::Changes, &key::of_name(repository, name))?;
    if let Reference::Tag(tag) = name
        && let Some(digest) = tag::current(tables, repository, tag)?
        && tables.get(Table::Manifests, &key::of_content(repository, &digest))?.is_none()
    {
        let mut counts = Counts::default();
        tag::remove(tables, &mut counts, repository, tag, &digest)?;
        counts.settle(tables, Some(repository))?;
    }
    Ok(())
}
