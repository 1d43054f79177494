//! An agent follows its cluster and the files with its secrets, and says when it cannot.

use dockless_runtime::Disk as _;
use dockless_runtime::disk::{RealDisk, read_file};
use dockless_testkit::machine::{Kind, group_of};
use dockless_testkit::wait::until;
use dockless_testkit::{ImageBuilder, Machine, pull};

use super::{agents, has_problem, start_again, stopped_agent, url, with_tls};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_agent_learns_the_other_servers_and_leaves_a_removed_one() {
    let [mut first, second, _third] = group_of(Kind::Cluster, [""; 3]).await;
    let [old, new, pushed] = [1, 2, 3].map(|seed| ImageBuilder::new(seed).build());
    first.client().push_image("app", Some("1"), &old).await;
    let (secret, servers) = (first.run(&["cluster", "token", "--agent"]).expect(0).stdout, url(&first));
    let settings = [("AGENT_TOKEN", &*secret), ("AGENT_SERVERS", &*servers)];
    let [mut agent] = agents(&settings).await;
    pull(&agent.client(), "app", "1", &old).await;
    let knows_others = async || {
        let file = read_file(&RealDisk, &agent.data().join("servers.json"), 1 << 20);
        file.is_ok_and(|file| String::from_utf8_lossy(&file).contains(&url(&second)))
    };
    until("the agent learns no other server", knows_others).await;

    second.run(&["cluster", "remove", &first.own().id]).expect(0);
    until("the removed server goes on", async || !first.cluster().joined).await;
    second.client().push_image("app", Some("1"), &new).await;
    pull(&agent.client(), "app", "1", &new).await;
    agent.client().push_image("app", Some("2"), &pushed).await;
    pull(&second.client(), "app", "2", &pushed).await;

    // It remains a registry of its own, but not for the agents of its cluster.
    first.stop();
    first.start();
    pull(&first.client(), "app", "1", &old).await;
    first.client().get("/v2/app/manifests/1").header("dockless-agent", "1").send().await.expect(503);
    agent.stop();
    pull(&start_again(agent, &settings).client(), "app", "1", &new).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_authority_and_a_new_token_are_taken_from_their_files() {
    let (first, second) = ("ab".repeat(32), "cd".repeat(32));
    let files = Machine::new(Kind::Cluster);
    let (of_server, of_agent) = (files.write("server", &first), files.write("agent", &first));
    let ((server, right), (_, wrong)) =
        (with_tls(&[("DOCKLESS_CLUSTER_AGENT_TOKEN_FILE", &of_server)]), with_tls(&[]));
    let image = ImageBuilder::new(1).build();
    server.client().push_image("app", Some("1"), &image).await;
    let (ca, servers) =
        (files.write("ca", &wrong), format!("https://localhost:{}", server.client().address().port()));
    let mut agent = stopped_agent(
        None,
        &[("AGENT_TOKEN_FILE", &of_agent), ("AGENT_SERVERS", &servers), ("AGENT_CA", &ca)],
    );
    agent.options.port = Some(dockless_testkit::process::free_port());
    agent.start();
    has_problem(&agent, "source", true).await;
    files.write("ca", &right);
    has_problem(&agent, "source", false).await;
    pull(&agent.client(), "app", "1", &image).await;

    files.write("ca", "half written");
    has_problem(&agent, "secret", true).await;
    pull(&agent.client(), "app", "1", &image).await;
    files.write("ca", &right);

    files.write("server", &second);
    files.write("agent", &second);
    assert!(agent.process().stderr_line("starting again").contains("new token"));
    let mut number = 1;
    until("the agent does not cache with the new token", async || {
        number += 1;
        server.client().push_image(&format!("new{number}"), Some("1"), &image).await;
        let pulled = agent.client().get(&format!("/v2/new{number}/manifests/1")).try_send().await;
        pulled.is_ok() && agent.run(&["ls"]).stdout.contains(&format!("cluster/new{number}"))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_agent_takes_no_images_and_reports_a_refused_token_and_a_lost_server() {
    let token = "ab".repeat(32);
    let mut server = Machine::new(Kind::Cluster).with(&[("DOCKLESS_CLUSTER_AGENT_TOKEN", &token)]).started();
    let (image, servers) = (ImageBuilder::new(1).layers(1, 1 << 20).build(), url(&server));
    server.client().push_image("app", Some("1"), &image).await;
    let [stranger] = agents(&[("AGENT_TOKEN", &"cd".repeat(32)), ("AGENT_SERVERS", &servers)]).await;
    has_problem(&stranger, "agent", true).await;

    let [agent, other] = agents(&[("AGENT_TOKEN", &token), ("AGENT_SERVERS", &servers)]).await;
    pull(&agent.client(), "app", "1", &image).await;
    pull(&other.client(), "app", "1", &image).await;
    let [first, second] = [&agent, &other].map(|one| one.status().received.unwrap());
    let layers = [first.from_upstream + second.from_upstream, first.from_peers + second.from_peers]
        .map(|bytes| bytes >> 20);
    assert_eq!(layers, [1, 1], "{first:?} {second:?}");

    let archive = agent.directory.path().join("app.tar").display().to_string();
    server.run(&["export", "app:1", "--to", &archive]).expect(0);
    for command in [&["import", &archive, "--as", "mine"][..], &["tag", "cluster/app:1", "mine:1"]] {
        agent.run(command).expect(1).assert_stderr("only a cache");
    }
    assert!(!agent.run(&["ls"]).stdout.contains("mine"));

    let probe = format!("/v2/dockless/probe/manifests/sha256:{}", "0".repeat(64));
    agent.client().get(&probe).send().await.expect(400);
    server.kill();
    agent.client().get("/v2/other/manifests/1").send().await.expect(503);
    has_problem(&agent, "source", true).await;
    agent.client().get(&probe).send().await.expect(424);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_token_outlives_the_certificates_of_its_server() {
    let (mut server, former) = with_tls(&[]);
    server.token("create");
    let image = ImageBuilder::new(1).build();
    server.client().push_image("app", Some("1"), &image).await;
    let public_url = format!("https://localhost:{}", server.client().address().port());
    server.stop();
    server.set("DOCKLESS_HTTP_PUBLIC_URL", &public_url);
    server.start();
    let token = server.ok("cluster token --agent")["join"].as_str().unwrap().to_owned();
    assert!(token.contains(&format!("@{public_url},")), "the token lacks the public address");

    server.stop();
    for file in ["authority.pem", "authority.key"] {
        RealDisk.remove(&server.data().join("keys").join(file)).unwrap();
    }
    server.start();
    assert_ne!(server.ok("status")["trust"]["pem"], former);

    let mut agent = stopped_agent(None, &[]);
    agent.options.port = Some(dockless_testkit::process::free_port());
    agent.start();
    let (without_key, _) = token.rsplit_once(',').unwrap();
    let with_other_key = format!("{without_key},{}", "ab".repeat(32));
    agent.run(&["join", &with_other_key]).expect(1).assert_stderr("certificate");
    agent.run(&["join", &token]).expect(0);
    until("the agent does not trust the new authority", async || {
        agent.client().get("/v2/app/manifests/1").send().await.status == 200
    })
    .await;
    pull(&agent.client(), "app", "1", &image).await;
}
