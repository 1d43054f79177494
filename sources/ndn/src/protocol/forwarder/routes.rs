//! The routes of a forwarder.

use std::collections::HashMap;
use std::time::Duration;

use super::{FaceId, Name};

/// The most routes. Programs register a handful of prefixes; a faulty one must not fill the memory.
const ROUTES_MAX: usize = 10_000;

/// Next hops by prefix.
#[derive(Debug, Default)]
pub(super) struct Routes {
    by_prefix: HashMap<Name, Vec<Hop>>,
    count: usize,
}

#[derive(Clone, Copy, Debug)]
struct Hop {
    face: FaceId,
    cost: u64,
    expires: Option<Duration>,
}

impl Routes {
    /// Adds or replaces a route; `false` if there are too many.
    pub(super) fn add(&mut self, prefix: Name, face: FaceId, cost: u64, expires: Option<Duration>) -> bool {
        self.remove(&prefix, face);
        if self.count >= ROUTES_MAX {
            return false;
        }
        let hops = self.by_prefix.entry(prefix).or_default();
        hops.push(Hop { face, cost, expires });
        hops.sort_by_key(|hop| hop.cost);
        self.count += 1;
        true
    }

    pub(super) fn remove(&mut self, prefix: &Name, face: FaceId) {
        if let Some(hops) = self.by_prefix.get_mut(prefix) {
            hops.retain(|hop| hop.face != face);
        }
        self.clean();
    }

    pub(super) fn remove_face(&mut self, face: FaceId) {
        self.by_prefix.values_mut().for_each(|hops| hops.retain(|hop| hop.face != face));
        self.clean();
    }

    pub(super) fn expire(&mut self, now: Duration) {
        self.by_prefix
            .values_mut()
            .for_each(|hops| hops.retain(|hop| hop.expires.is_none_or(|until| until > now)));
        self.clean();
    }

    fn clean(&mut self) {
        self.by_prefix.retain(|_, hops| !hops.is_empty());
        self.count = self.by_prefix.values().map(Vec::len).sum();
    }

    /// Prefix, face and cost of all routes.
    pub(super) fn all(&self) -> impl Iterator<Item = (&Name, FaceId, u64)> {
        self.by_prefix
            .iter()
            .flat_map(|(prefix, hops)| hops.iter().map(move |hop| (prefix, hop.face, hop.cost)))
    }

    /// The usable next hops of the longest prefix that has any, cheapest first.
    pub(super) fn find(&self, name: &Name, usable: impl Fn(FaceId) -> bool) -> Vec<FaceId> {
        for length in name.prefix_lengths().into_iter().rev() {
            let hops = self.by_prefix.get(&name.value()[..length]);
            let hops: Vec<_> =
                hops.into_iter().flatten().map(|hop| hop.face).filter(|face| usable(*face)).collect();
            if !hops.is_empty() {
                return hops;
            }
        }
        Vec::new()
    }
}
