//! `dockless join` and `dockless serve --join` with each kind of token.

use dockless_testkit::command::{on, run_with};
use dockless_testkit::machine::{Kind, free_address};
use dockless_testkit::wait::until;
use dockless_testkit::{Image, ImageBuilder, Machine, pull};

use crate::agents::{server, user};

/// The token that a member prints. Without a terminal, the whole token of agents is only in the JSON.
fn invitation(member: &Machine, command: &str) -> String {
    let printed = member.run(&Vec::from_iter(command.split(' '))).expect(0);
    assert!(!printed.stderr.contains("1-"), "the token would reach the log of a script");
    match command.ends_with("--agent") {
        true => member.ok(command)["join"].as_str().unwrap().to_owned(),
        false => printed.stdout.trim().strip_prefix("dockless join ").unwrap().to_owned(),
    }
}

fn started_with(kind: Kind, token: &str) -> Machine {
    let mut machine = Machine::new(kind);
    machine.options.arguments = vec!["--join".to_owned(), token.to_owned()];
    machine.started()
}

/// Alice gets her image through a cache, and nobody else does.
async fn serves_only_alice(cache: &Machine, password: &str, image: &Image) {
    pull(&cache.client().with_login("alice", password), "alice/app", "1", image).await;
    cache.client().get("/v2/alice/app/manifests/1").send().await.expect(401);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_join_by_the_printed_command_or_at_their_start() {
    for kind in [Kind::Swarm, Kind::Cluster] {
        let (first, image) = (Machine::new(kind).started(), ImageBuilder::new(1).build());
        let token = invitation(&first, &format!("{} create", kind.command()));
        first.push("1", &image).await;
        let second = Machine::new(kind).started();
        second.run(&["join", &token]).expect(0);
        second.pull("1", &image).await;
        let third = started_with(kind, &token);
        let is_in = async || third.ok(&format!("{} status", kind.command()))["joined"] == true;
        until("the node has not joined", is_in).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_running_node_becomes_a_guest_or_an_agent_and_stays_one() {
    let (server, image) = (server(), ImageBuilder::new(1).build());
    let alice = user(&server, "alice");
    server.client().with_login("alice", &alice).push_image("alice/app", Some("1"), &image).await;
    let commands = ["cluster token --guest", "cluster token --agent"];
    let tokens = commands.map(|command| invitation(&server, command));
    let mut caches = [(); 2].map(|()| Machine::new(Kind::Swarm).started());
    for (cache, token) in caches.iter_mut().zip(&tokens) {
        serves_only_alice(&started_with(Kind::Swarm, token), &alice, &image).await;
        cache.run(&["join", token]).expect(0);
        serves_only_alice(cache, &alice, &image).await;
        cache.kill();
        cache.start();
        serves_only_alice(cache, &alice, &image).await;
    }
    caches[0].run(&["join", &tokens[1]]).expect(1).assert_stderr("a guest cannot become an agent");
    caches[0].run(&["swarm", "leave"]).expect(1).assert_stderr("an empty data directory");
    server.run(&["cluster", "rotate"]).expect(0);
    caches[0].run(&["join", &tokens[0]]).expect(1).assert_stderr("keeps trying");
    caches[1].run(&["join", &tokens[1]]).expect(1).assert_stderr("does not accept this token");
    for (cache, command) in caches.iter().zip(commands) {
        cache.run(&["join", &invitation(&server, command)]).expect(0);
        serves_only_alice(cache, &alice, &image).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refused_token_changes_nothing() {
    let (server, image) = (server(), ImageBuilder::new(1).build());
    let [guest, agent] =
        ["--guest", "--agent"].map(|flag| invitation(&server, &format!("cluster token {flag}")));
    let mut node = Machine::new(Kind::Swarm).started();
    node.run(&["join", "password"]).expect(2).assert_stderr("no token to join with");
    node.run(&["join", &guest[..40]]).expect(1).assert_stderr("cut off");
    node.run(&["join", agent.split('@').next().unwrap()]).expect(1).assert_stderr("the whole line");
    node.run(&["join", &format!("{agent},AAAA")]).expect(1).assert_stderr("cut off");
    server.run(&["join", &guest]).expect(1).assert_stderr("member of a cluster");
    node.push("1", &image).await;
    node.run(&["join", &guest]).expect(1).assert_stderr("has images or logins");
    node.stop();
    on(&node.data(), &["join", &guest]).expect(4).assert_stderr("dockless serve --join TOKEN");
    node.start();
    node.pull("1", &image).await;
}

#[test]
fn no_node_is_in_a_swarm_and_in_a_cluster() {
    let [mut swarm, cluster] = [Kind::Swarm, Kind::Cluster].map(|kind| Machine::new(kind).started());
    let (of_swarm, of_cluster) = (swarm.token("create"), cluster.token("create"));
    swarm.run(&["join", &of_cluster]).expect(1).assert_stderr("no node can be in a cluster too");
    cluster.run(&["join", &of_swarm]).expect(1).assert_stderr("no node can be in both");
    swarm.stop();
    let (data, address) = (swarm.data().display().to_string(), free_address());
    let serve = ["serve", "--data", &data, "--listen", "127.0.0.1:0", "--join", &of_cluster];
    run_with(&[("DOCKLESS_SWARM_TOKEN", &of_swarm)], &serve).expect(2).assert_stderr("never in both");
    run_with(&[("DOCKLESS_CLUSTER_LISTEN", &address)], &serve)
        .expect(1)
        .assert_stderr("no node can be in a cluster too");
}
