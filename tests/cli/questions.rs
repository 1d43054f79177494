//! Commands that take much away ask on a terminal, and say how much. Scripts go on.

use dockless_testkit::command::{on, typed_on};
use dockless_testkit::process::Options;
use dockless_testkit::{ImageBuilder, Process, pull};

/// A node with the organisation acme, whose team dev has bob and carla.
fn node_with_team() -> Process {
    let node = Process::start(&Options { arguments: vec!["--accounts".to_owned()], ..Options::default() });
    for command in [
        "user add alice",
        "user add bob",
        "user add carla",
        "org add acme --owner alice",
        "org team acme dev --grant acme/**=push",
        "org team-member acme dev bob",
        "org team-member acme dev carla",
    ] {
        on(&node.data(), &words(command)).expect(0);
    }
    node
}

fn words(command: &str) -> Vec<&str> {
    command.split(' ').collect()
}

#[tokio::test]
async fn a_forgotten_tag_does_not_remove_the_repository() {
    let (node, image) = (Process::start(&Options::default()), ImageBuilder::new(1).build());
    for tag in ["1", "2", "3"] {
        node.client().push_image("you/app", Some(tag), &image).await;
    }
    typed_on(&node.data(), &["rm", "you/app:3"], "n").expect(0);
    typed_on(&node.data(), &["rm", "you/app"], "").expect(1).assert_stderr("you/app with 2 tags?");
    pull(&node.client(), "you/app", "1", &image).await;
    typed_on(&node.data(), &["rm", "you/app"], "y").expect(0);
    node.client().get("/v2/you/app/manifests/1").send().await.expect(404);
    typed_on(&node.data(), &["rm", "you/app"], "n").expect(3);
}

#[test]
fn accounts_stay_until_the_question_is_answered_with_yes() {
    let node = node_with_team();
    let data = node.data();
    on(&data, &words("token add laptop --for bob")).expect(0);
    let robot =
        on(&data, &words("token add ci --for acme --robot --grant acme/**=push --json")).expect(0).json();
    let remove_robot = format!("token rm {}", robot["id"].as_str().unwrap());
    let state =
        || ["org ls", "user ls", "token ls"].map(|command| on(&data, &words(command)).expect(0).stdout);
    for (command, question) in [
        ("org team acme dev --member bob", "drops 1 member (carla) and 1 permission (acme/**=push)"),
        ("org team acme dev --rm", "the team dev with 1 member (bob)?"),
        ("user rm bob", "bob with 1 token and 0 robots?"),
        (remove_robot.as_str(), "the robot acme+ci (acme/**=push)?"),
        ("org rm acme", "acme with 2 members, 0 teams and 0 robots?"),
    ] {
        let before = state();
        typed_on(&data, &words(command), "n").expect(1).assert_stderr(question);
        assert_eq!(state(), before, "{command}");
        typed_on(&data, &words(&format!("{command} --yes")), "n").expect(0);
        assert_ne!(state(), before, "{command}");
    }
}

#[test]
fn one_member_of_a_team_is_changed_without_the_others() {
    let node = node_with_team();
    let data = node.data();
    on(&data, &words("org team-member acme dev alice")).expect(0);
    on(&data, &words("org team-member acme dev bob --rm")).expect(0);
    on(&data, &words("org team-member acme dev bob --rm")).expect(3).assert_stderr("not in the team");
    on(&data, &words("org team-member acme ops dora")).expect(3).assert_stderr("no team ops");
    let listed = on(&data, &words("org ls")).expect(0).stdout;
    let rows = Vec::from_iter(listed.lines().map(|line| Vec::from_iter(line.split_whitespace()).join(" ")));
    assert_eq!(rows[1..], ["acme - alice (owner), bob, carla pull", "acme dev alice, carla acme/**=push"]);
}

#[test]
fn a_script_is_told_what_it_dropped_and_what_a_bare_name_covers() {
    let node = node_with_team();
    let replaced = on(&node.data(), &words("org team acme dev --member bob --grant acme/**=pull")).expect(0);
    replaced.assert_stderr("dropped 1 member (carla) and 1 permission (acme/**=push)");
    on(&node.data(), &words("org team acme dev --grant acme=pull")).expect(1).assert_stderr("acme/**");
    on(&node.data(), &words("token add ci --for acme --robot --grant acme=push"))
        .expect(0)
        .assert_stderr("'acme/**'");
}
