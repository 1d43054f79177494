//! The release of a node, and the steps of an upgrade that `dockless config` prints.
#![expect(clippy::disallowed_methods, reason = "the test changes the files of a real node")]

use dockless_testkit::Machine;
use dockless_testkit::command::run;
use dockless_testkit::machine::Kind;

fn created_by(node: &Machine, line: &str) {
    std::fs::write(node.data().join("format"), format!("dockless data directory, format 1\n{line}")).unwrap();
}

#[test]
fn version_and_status_show_number_and_commit() {
    let version = run(&["version", "--json"]).expect(0).json();
    let commit = version["commit"].as_str().expect("the tests run in a clone of the repository");
    assert!(commit.len() >= 12 && commit.bytes().all(|digit| digit.is_ascii_hexdigit()), "{commit}");
    let text = format!("{} (commit {commit})\n", env!("CARGO_PKG_VERSION"));
    assert_eq!(run(&["version"]).expect(0).stdout, format!("dockless {text}"));
    let node = Machine::new(Kind::Swarm).started();
    assert!(node.run(&["status"]).expect(0).stdout.starts_with(&format!("version      {text}")));
}

#[test]
fn an_upgraded_node_shows_its_steps_for_thirty_days() {
    let mut node = Machine::new(Kind::Swarm).started();
    let steps = |node: &Machine| node.run(&["config"]).expect(0).stdout;
    assert!(!steps(&node).contains("upgrade"));
    node.stop();
    created_by(&node, "created by 0.4.0\n");
    assert!(steps(&node).contains("Release 0.4.0 has run this node"));
    node.start();
    let shown = steps(&node);
    assert!(shown.contains("Release 0.4.0") && !shown.contains("opens directly"), "{shown}");
    assert!(shown.contains("If you push a manifest before") && !shown.contains("LDAP"), "{shown}");
    std::fs::write(node.data().join("upgraded"), concat!("0.4.0 1000 ", env!("CARGO_PKG_VERSION"))).unwrap();
    assert!(!steps(&node).contains("upgrade"));
}

#[test]
fn a_node_of_the_previous_release_learns_of_the_trusted_network() {
    let mut node = Machine::new(Kind::Swarm).started();
    node.stop();
    created_by(&node, "created by 0.4.0\n");
    let file = node.write("wide.toml", "listen = ['0.0.0.0:5000']");
    let shown = node.run(&["config", "--config", &file]).expect(0).stdout;
    assert!(shown.contains("Release 0.4.0") && shown.contains("`access.trusted_network = true`"), "{shown}");
    assert!(!shown.contains("name them in `engine.share`"), "{shown}");
}

#[test]
fn a_member_of_an_older_release_is_told_which_one_to_pass_through() {
    const PASS_THROUGH: &str = "bring every member to 0.4.0";
    for kind in [Kind::Swarm, Kind::Cluster] {
        let mut node = Machine::new(kind).started();
        created_by(&node, "created by 0.3.0\n");
        assert!(!node.run(&["config"]).expect(0).stderr.contains(PASS_THROUGH), "a single node need not");
        node.token("create");
        node.run(&["config"]).expect(0).assert_stderr(PASS_THROUGH);
        node.stop();
        node.start();
        let upgraded = node.run(&["config"]).expect(0);
        assert!(!upgraded.stderr.contains(PASS_THROUGH), "{}", upgraded.stderr);
        assert!(upgraded.stdout.contains("`dockless config` of 0.4.0"), "{}", upgraded.stdout);
    }
}

#[test]
fn the_last_release_is_found_in_the_records_of_all_earlier_ones() {
    for (line, record, release) in [
        ("", None, "0.1.0"),
        ("created by 0.2.0\n", None, "0.2.0"),
        ("", Some("19208d8d 1000\n"), "0.2.0"),
        ("created by 0.2.0\n", Some("0.3.0 1000 0.4.0\n"), "0.4.0"),
    ] {
        let mut node = Machine::new(Kind::Swarm).started();
        node.stop();
        created_by(&node, line);
        if let Some(record) = record {
            std::fs::write(node.data().join("upgraded"), record).unwrap();
        }
        node.start();
        let shown = node.run(&["config"]).expect(0).stdout;
        assert!(shown.contains(&format!("Release {release} has run this node")), "{shown}");
    }
}
