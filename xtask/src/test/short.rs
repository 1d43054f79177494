//! The short tier, which is the README's test command: the crates' own tests, and a sample of the slow programs.

/// A test program of which the short tier runs only a part.
pub(super) struct SlowProgram {
    pub(super) package: &'static str,
    pub(super) name: &'static str,
    /// Parts of the names of its tests in the short tier.
    pub(super) sample: &'static [&'static str],
}

pub(super) const PRODUCT: SlowProgram = SlowProgram {
    package: crate::workspace::PRODUCT_TESTS,
    name: "it",
    // The conformance cases, and one test for each feature.
    sample: &[
        "conformance::",
        "access::the_audit_log_says_who_changed_what_and_who_logged_in",
        "agents::private_layers_leave_the_cluster_once_and_reach_only_its_users",
        "audit::administrators_filter_all_events_and_owners_see_their_own",
        "bucket::a_node_with_its_own_prefix_is_restored_from_a_backup_and_from_the_bucket",
        "cli::backup::a_backup_is_restored_as_a_new_node",
        "cli::engines::an_engine_is_announced_listed_and_served",
        "cli::images::images_and_signatures_are_exported_and_imported",
        "cluster::a_push_whose_requests_reach_different_nodes_succeeds",
        "contracts::a_tag_in_another_repository_takes_all_referrers_along",
        "copy::an_image_takes_its_platforms_referrers_and_signatures_along",
        "deltas::an_agent_gets_a_delta_from_its_servers",
        "encryption::commands::each_kind_of_key_restores_the_image_with_its_digest",
        "formats::data_in_the_first_format_is_read_completely",
        "guests::guests_share_a_layer_act_as_their_users_and_end_with_a_rotation",
        "kill::nothing_acknowledged_is_lost_in_many_kills",
        "lazy::files_are_listed_and_read_in_every_compression",
        "limits::a_user_with_many_uploads_is_refused_alone_until_the_operator_cancels_them",
        "listing::the_examples_of_the_manual_find_what_it_says",
        "long_lists::the_name_of_a_package_neither_stops_a_list_nor_controls_a_terminal",
        "losses::a_lost_or_empty_layer_is_absent_for_every_way_to_push",
        "metrics::every_metric_of_the_dashboard_and_the_alerts_moves",
        "mirror::all_spellings_work_also_when_the_upstream_is_down",
        "names::a_short_name_works_at_a_member_without_the_upstream",
        "ndn::an_image_is_pulled_over_ndn_and_then_from_the_cache",
        "objects::a_killed_node_has_every_object_that_it_acknowledged",
        "once::replication::every_member_of_a_swarm_falls_through",
        "overview::a_repository_is_described_by_its_image_and_counts_pulls",
        "packing::old_releases_are_packed_and_no_reader_notices",
        "problems::an_upstream_that_is_down",
        "purged_copies::an_agent_deletes_spans_and_keeps_the_copies_of_other_registries",
        "releases::",
        "retention::uses_on_a_member_without_the_rule_count_also_after_it_left",
        "scans::each_pushed_image_gets_the_result_of_the_program",
        "schema1::a_push_comes_back_under_its_digest_and_as_schema_2",
        "secrets::neither_a_failing_service_nor_a_typing_error_shows_a_secret",
        "settings::section_lists_of_patterns",
        "signing::verify_names_the_signer_or_the_cause",
        "skipped_pushes::a_pusher_skips_nothing_that_only_an_upstream_has",
        "space::gc_deletes_removed_content_from_the_disk",
        "swarm::the_last_push_and_deletion_win_on_all_nodes",
        "telemetry::requests_and_what_sources_answer_are_one_trace",
        "typed_names::the_public_name_of_the_node_is_no_part_of_a_repository",
        "undo::members_of_a_swarm_undo_and_purge",
        "webhooks::a_webhook_is_told_every_change_once_and_in_order",
    ],
};

pub(super) const SIMULATION: SlowProgram =
    SlowProgram { package: "dockless-simulation", name: "simulation", sample: &["seeds::the_first_seeds_"] };

/// Which tests of the selected packages run.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Share {
    Short,
    /// All that the short tier leaves out.
    Rest,
    All,
}

impl Share {
    /// The arguments that select it for nextest.
    pub(super) fn filterset(self) -> Vec<String> {
        let left_out = [PRODUCT, SIMULATION].map(|SlowProgram { package, name, sample }| {
            let tests = Vec::from_iter(sample.iter().map(|test| format!("test({test})"))).join("|");
            format!("(package({package}) - (binary({name}) & ({tests})))")
        });
        match self {
            Self::Short => vec![format!("--filterset=not ({})", left_out.join("|"))],
            Self::Rest => vec![format!("--filterset={}", left_out.join("|"))],
            Self::All => Vec::new(),
        }
    }

    /// The arguments that select it for libtest, in one of the slow programs.
    pub(super) fn filter(self, program: &SlowProgram) -> Vec<&'static str> {
        match self {
            Self::Short => program.sample.to_vec(),
            Self::Rest => program.sample.iter().flat_map(|test| ["--skip", test]).collect(),
            Self::All => Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Modules of `tests/` that are a way of testing, or have only long tests.
    const NO_FEATURES: [&str; 6] = ["arm64", "bad_input", "model", "pieces", "sim", "upgrade"];

    fn read(path: &str) -> String {
        std::fs::read_to_string(crate::root().join(path)).unwrap()
    }

    #[test]
    fn each_name_of_a_sample_selects_a_test() {
        for (folder, program) in [("tests", PRODUCT), ("simulation", SIMULATION)] {
            for name in program.sample {
                let (module, test) = name.rsplit_once("::").unwrap();
                let source = read(&format!("{folder}/{}.rs", module.replace("::", "/")));
                assert!(source.contains(&format!("fn {test}")), "there is no test {name}");
            }
        }
    }

    #[test]
    fn only_named_tests_get_a_second_attempt() {
        let settings: toml::Table = read(".config/nextest.toml").parse().unwrap();
        for profile in settings["profile"].as_table().unwrap().values() {
            assert!(profile.get("retries").is_none());
            let overrides = profile.get("overrides").and_then(toml::Value::as_array).into_iter().flatten();
            let filters = overrides.filter(|one| one.get("retries").is_some()).map(|one| &one["filter"]);
            for term in filters.flat_map(|filter| filter.as_str().unwrap().split('|')) {
                let name = term.trim().strip_prefix("test(=").and_then(|rest| rest.strip_suffix(')'));
                let (module, test) = name.and_then(|name| name.rsplit_once("::")).expect("one test");
                let source = read(&format!("tests/clients/{}.rs", module.replace("::", "/")));
                assert!(source.contains(&format!("fn {test}(")), "there is no {term}");
            }
        }
    }

    #[test]
    fn each_feature_has_a_test_in_the_short_tier() {
        let main = read("tests/main.rs");
        let modules = main.lines().filter_map(|line| line.strip_prefix("mod ")?.strip_suffix(';'));
        let sampled = PRODUCT.sample.iter().filter_map(|name| name.split("::").next());
        let mut covered = Vec::from_iter(sampled.chain(NO_FEATURES));
        covered.sort_unstable();
        covered.dedup();
        assert_eq!(covered, Vec::from_iter(modules));
    }
}
