//! Chooses the latest *build*, the image that a member's container engine has under a tag. The member with
//! that engine is the *builder*. This module does no I/O.

use std::collections::BTreeMap;

use dockless_meta::NodeId;
use dockless_peers::wire::{Build, BuildAnswer};

/// The latest build, and the member that has reported it. A stored build counts only while its builder gives no answer.
pub(super) fn choose(answers: &BTreeMap<NodeId, BuildAnswer>) -> Option<(NodeId, &Build)> {
    let mut by_builder = BTreeMap::<&str, (NodeId, &Build)>::new();
    for (node, answer) in answers {
        let has_answered = |build: &Build| {
            let answer = build.builder.parse::<NodeId>().ok().and_then(|builder| answers.get(&builder));
            answer.is_some_and(|answer| answer.failure.is_none())
        };
        let of_absent_builder = answer.stored.iter().filter(|build| !has_answered(build));
        for build in answer.own.iter().chain(of_absent_builder) {
            // Keep one build per builder. Compare by `seen_ms`, not by `built_ms`, because a builder may have gone back
            // to an earlier image.
            if by_builder.get(&*build.builder).is_none_or(|(_, other)| other.seen_ms < build.seen_ms) {
                by_builder.insert(&build.builder, (*node, build));
            }
        }
    }
    by_builder.into_values().max_by_key(|(_, build)| (build.built_ms, build.seen_ms))
}

#[cfg(test)]
mod tests {
    use dockless_oci::Digest;

    use super::*;

    fn node(number: u8) -> NodeId {
        NodeId([number; 32])
    }

    fn build(builder: u8, built_ms: u64, seen_ms: u64) -> Option<Build> {
        let image = Digest::sha256(&built_ms.to_le_bytes());
        Some(Build { builder: node(builder).to_string(), image, built_ms, seen_ms, manifest: None })
    }

    fn own(own: Option<Build>) -> BuildAnswer {
        BuildAnswer { own, ..BuildAnswer::default() }
    }

    fn stored(stored: Option<Build>) -> BuildAnswer {
        BuildAnswer { stored, ..BuildAnswer::default() }
    }

    /// The number of the member with the chosen build. Members are counted from 1.
    fn chosen<const N: usize>(answers: [BuildAnswer; N]) -> Option<u8> {
        choose(&(1..).map(node).zip(answers).collect()).map(|(node, _)| node.0[0])
    }

    #[test]
    fn the_latest_build_wins_and_equal_times_go_by_first_sight() {
        assert_eq!(chosen([own(build(1, 20, 1)), own(build(2, 10, 9))]), Some(1));
        assert_eq!(chosen([own(build(1, 0, 1)), own(build(2, 0, 9))]), Some(2));
    }

    #[test]
    fn a_stored_build_counts_only_without_an_answer_of_its_builder() {
        assert_eq!(chosen([own(build(1, 10, 1)), stored(build(9, 20, 1))]), Some(2));
        assert_eq!(chosen([own(build(1, 10, 5)), stored(build(1, 20, 1))]), Some(1));
        assert_eq!(chosen([own(None), stored(build(1, 20, 1))]), None);
        let failed = BuildAnswer { failure: Some("down".to_owned()), ..BuildAnswer::default() };
        assert_eq!(chosen([failed, stored(build(1, 20, 1))]), Some(2));
    }

    #[test]
    fn a_rollback_outlasts_its_builder() {
        assert_eq!(chosen([stored(build(9, 20, 1)), stored(build(9, 10, 2))]), Some(2));
    }
}
