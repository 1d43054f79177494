//! Chooses the servers that an agent or a guest prefers: those of its zone, and among them the nearest.

use std::time::Duration;

use dockless_runtime::Lru;
use parking_lot::Mutex;

/// A server counts as far if it takes twice as long as the nearest, and this much more. Servers on one LAN must count
/// as equal, so that their clients spread over them.
const MARGIN: Duration = Duration::from_millis(10);

/// More than an agent or a guest knows.
const REMEMBERED_MAX: usize = 64;

/// A server that has answered.
pub(crate) struct Reached<'a> {
    pub(crate) origin: &'a str,
    pub(crate) zone: &'a str,
}

pub(crate) struct Nearness {
    zone: Mutex<String>,
    /// The shorter of the last two response times of each server, and the last one. A single one may be slow by chance,
    /// and a laptop moves.
    times: Lru<String, (Duration, Duration)>,
}

impl Default for Nearness {
    fn default() -> Self {
        Self { zone: Mutex::default(), times: Lru::new(REMEMBERED_MAX) }
    }
}

impl Nearness {
    pub(crate) fn set_zone(&self, zone: &str) {
        zone.clone_into(&mut self.zone.lock());
    }

    pub(crate) fn note_response(&self, origin: &str, took: Duration) {
        let origin = origin.to_owned();
        let shorter = self.times.get(&origin).map_or(took, |(_, last)| last.min(took));
        self.times.insert(origin, (shorter, took));
    }

    /// The origins of the preferred servers; not empty if `reached` is not.
    pub(crate) fn preferred(&self, mut reached: Vec<Reached<'_>>) -> Vec<String> {
        let zone = self.zone.lock().clone();
        if !zone.is_empty() && reached.iter().any(|server| server.zone == zone) {
            reached.retain(|server| server.zone == zone);
        }
        let time =
            |server: &Reached<'_>| self.times.get(&server.origin.to_owned()).map(|(shorter, _)| shorter);
        if let Some(nearest) = reached.iter().filter_map(time).min() {
            reached.retain(|server| time(server).is_none_or(|took| took <= 2 * nearest + MARGIN));
        }
        reached.into_iter().map(|server| server.origin.to_owned()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each server is its origin, its zone and its response time in milliseconds.
    fn preferred(own_zone: &str, servers: &[(&str, &str, u64)]) -> Vec<String> {
        let nearness = Nearness::default();
        nearness.set_zone(own_zone);
        for (origin, _, took_ms) in servers {
            nearness.note_response(origin, Duration::from_millis(*took_ms));
        }
        nearness.preferred(servers.iter().map(|(origin, zone, _)| Reached { origin, zone }).collect())
    }

    #[test]
    fn the_zone_comes_before_the_distance() {
        let servers = [("a", "office", 90), ("b", "far", 1), ("c", "far", 3)];
        assert_eq!(preferred("office", &servers), ["a"]);
        assert_eq!(preferred("home", &servers), ["b", "c"]);
        assert_eq!(preferred("", &[("a", "", 90), ("b", "far", 1)]), ["b"]);
    }
}
