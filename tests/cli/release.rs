//! The release of a node, and the steps of an upgrade that `dockless config` prints.
#![expect(clippy::disallowed_methods, reason = "the test changes the files of a real node")]

use dockless_testkit::Machine;
use dockless_testkit::command::run;
use dockless_testkit::machine::Kind;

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
    let retention = node.write("settings.toml", "[[gc.retention]]\nrepositories = 'a/**'\nkeep_newest = 1");
    node.run(&["settings", "apply", &retention]).expect(0);
    assert!(!steps(&node).contains("upgrade"));
    node.stop();
    // The files of 19208d8d.
    std::fs::write(node.data().join("format"), "dockless data directory, format 1\n").unwrap();
    std::fs::remove_file(node.data().join("ballast")).unwrap();
    assert!(steps(&node).contains("A build up to 19208d8d has run this node"));
    node.start();
    let shown = steps(&node);
    let expected = ["up to 19208d8d", "If you send SIGHUP", "If you have a retention rule where"];
    assert!(expected.iter().all(|text| shown.contains(text)), "{shown}");
    assert!(
        ["LDAP", "registry UI", "use volumes", "two teams"].iter().all(|text| !shown.contains(text)),
        "{shown}"
    );
    std::fs::write(node.data().join("upgraded"), concat!("19208d8d 1000 ", env!("CARGO_PKG_VERSION")))
        .unwrap();
    assert!(!steps(&node).contains("upgrade"));
}

#[test]
fn a_node_of_the_previous_release_learns_of_the_trusted_network() {
    let mut node = Machine::new(Kind::Swarm).started();
    node.stop();
    std::fs::write(node.data().join("format"), "dockless data directory, format 1\ncreated by 0.4.0\n")
        .unwrap();
    let file = node.write("wide.toml", "listen = ['0.0.0.0:5000']");
    let shown = node.run(&["config", "--config", &file]).expect(0).stdout;
    assert!(shown.contains("up to 0.4.0") && shown.contains("`access.trusted_network = true`"), "{shown}");
    assert!(!shown.contains("name them in `engine.share`") && !shown.contains("--stop-timeout"), "{shown}");
}

#[test]
fn a_node_of_an_earlier_release_gets_only_its_own_steps() {
    let mut node = dockless_testkit::machine::swarm::member(1, None, &[], &[]);
    node.stop();
    std::fs::write(node.data().join("format"), "dockless data directory, format 1\ncreated by 0.3.0\n")
        .unwrap();
    node.start();
    let shown = node.run(&["config"]).expect(0).stdout;
    assert!(shown.contains("up to 0.3.0") && shown.contains("--stop-timeout 180"), "{shown}");
    assert!(!shown.contains("If you use quotas") && !shown.contains("If you have alerts"), "{shown}");
}

#[test]
fn a_node_of_the_first_release_gets_only_the_steps_since_then() {
    let created = ("format", "dockless data directory, format 1\ncreated by 0.2.0\n");
    for (file, text) in [created, ("upgraded", "19208d8d 1000\n")] {
        let mut node = Machine::new(Kind::Swarm).started();
        node.stop();
        std::fs::write(node.data().join(file), text).unwrap();
        node.start();
        let shown = node.run(&["config"]).expect(0).stdout;
        assert!(shown.contains("up to 0.2.0") && shown.contains("If you have alerts or scripts"), "{shown}");
        assert!(!shown.contains("SIGHUP"), "{shown}");
        let record = std::fs::read_to_string(node.data().join("upgraded")).unwrap();
        assert!(
            record.starts_with("0.2.0 ") && record.trim().ends_with(env!("CARGO_PKG_VERSION")),
            "{record}"
        );
    }
}
