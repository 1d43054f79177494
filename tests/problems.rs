//! Each outside dependency of a node breaks in turn: every place shows the problem until it is repaired. The disk and the
//! LDAP directory are in the tests with clients.

use dockless_testkit::machine::swarm::swarm_of;
use dockless_testkit::machine::{Kind, free_address, group_of};
use dockless_testkit::process::free_port;
use dockless_testkit::wait::until;
use dockless_testkit::{ImageBuilder, Machine};

use crate::bucket::service::Bucket;
use crate::webhooks::Receiver;

fn with_bucket(bucket: &Bucket, settings: &[(&str, &str)]) -> Machine {
    let mut machine = Machine::new(Kind::Cluster);
    machine.options.environment = bucket.settings(settings);
    machine.started()
}

#[tokio::test]
async fn a_bucket_that_refuses_requests() {
    for (refused, code, impact) in [("", "bucket", "changes"), ("/metadata", "snapshots", "warning")] {
        let bucket = Bucket::start();
        let node = with_bucket(&bucket, &[("SAVE_METADATA_EVERY", "1s")]);
        let image = ImageBuilder::new(1).build();
        node.push("1", &image).await;
        bucket.state().refuses = Some("/metadata");
        node.client().put_manifest("app", "2", &image.manifest).await.expect(503);
        bucket.state().refuses = Some(refused);
        let views = node.process().problems();
        views.show(code, impact, "AccessDenied").await;
        let public = node.client().get("/readyz").send().await.json().to_string();
        assert!(!public.contains(&bucket.address.to_string()), "{public}");
        bucket.state().refuses = None;
        views.clear(code).await;
    }
}

#[tokio::test]
async fn a_member_with_a_mistyped_prefix() {
    let bucket = Bucket::start();
    let mut machines = [(); 2].map(|()| with_bucket(&bucket, &[("S3_SHARED_PREFIX", "all")]));
    dockless_testkit::machine::form(&mut machines).await;
    machines[0].push("1", &ImageBuilder::new(1).build()).await;
    let [_, member] = &mut machines;
    for prefix in ["al", "all"] {
        member.stop();
        member.set("DOCKLESS_STORAGE_S3_SHARED_PREFIX", prefix);
        member.start();
        match prefix {
            "al" => member.process().problems().show("bucket", "pulls", "`al/`").await,
            _ => member.process().problems().clear("bucket").await,
        }
    }
}

#[tokio::test]
async fn an_upstream_that_is_down() {
    let (mut upstream, port, image) =
        (Machine::new(Kind::Cluster), free_port(), ImageBuilder::new(1).build());
    upstream.options.port = Some(port);
    let settings = format!("[[upstream]]\naddress = 'docker.io=http://127.0.0.1:{port}'");
    let node = Machine::new(Kind::Cluster).configured(&settings).started();
    node.client().get("/v2/docker.io/team/app/manifests/1").send().await;
    node.process().problems().show("source", "warning", "docker.io").await;
    upstream.start();
    upstream.client().push_image("team/app", Some("1"), &image).await;
    node.answers("/v2/docker.io/team/app/manifests/1", 200).await;
    node.process().problems().clear("source").await;
}

#[tokio::test]
#[expect(clippy::disallowed_methods, reason = "an operator removes a file")]
async fn a_private_upstream_without_its_login_file() {
    let node = Machine::new(Kind::Cluster).with(&[("DOCKLESS_ACCESS_ACCOUNTS", "true")]);
    let (file, port) = (node.write("password", "first"), free_port());
    let address = format!("corp.test=http://127.0.0.1:{port}");
    let settings = format!("[[upstream]]\naddress = '{address}'\nusername = 'ci'\npassword_file = '{file}'");
    let node = node.configured(&settings).started();
    node.run(&["inspect", "corp.test/team/app:1"]);
    node.process().problems().show("source", "warning", "corp.test").await;
    let ready = node.client().get("/readyz").send().await.json();
    assert!(!ready.to_string().contains("corp.test"), "{ready}");

    let mut upstream = Machine::new(Kind::Cluster).with(&[("DOCKLESS_ACCESS_ACCOUNTS", "true")]);
    upstream.options.port = Some(port);
    upstream.start();
    let password = upstream.add_user("ci");
    upstream
        .client()
        .with_login("ci", &password)
        .push_image("ci/app", Some("1"), &ImageBuilder::new(1).build())
        .await;
    let inspect = || node.run(&["inspect", "corp.test/ci/app:1"]);
    std::fs::remove_file(&file).unwrap();
    until("the file is not missed", async || {
        inspect();
        node.ok("status").to_string().contains("cannot reload the login")
    })
    .await;
    node.process().problems().show("secret", "warning", "corp.test").await;
    node.write("password", &password);
    until("the new login is not used", async || inspect().code == Some(0)).await;
    node.process().problems().clear("secret").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_webhook_that_is_down() {
    let (node, address) = (Machine::new(Kind::Cluster).started(), free_address());
    node.apply_settings(&format!(
        "[[webhook]]\nurl = 'http://{address}/hook'\nauthorization = 'Bearer secret'"
    ));
    node.push("1", &ImageBuilder::new(1).build()).await;
    node.process().problems().show("webhook", "warning", &address).await;
    Receiver::at(&address).await.changes(1).await;
    node.process().problems().clear("webhook").await;
}

#[tokio::test]
async fn a_scanner_that_cannot_run() {
    let node = Machine::new(Kind::Cluster);
    let script = node.write("scan.sh", "kill -9 $$");
    let node = node
        .configured(&format!(
            "[[scan]]\nname = 'packages'\nrepositories = '**'\ncommand = ['sh', '{script}']"
        ))
        .started();
    node.push("1", &ImageBuilder::new(1).build()).await;
    node.process().problems().show("scanner", "warning", "packages").await;
    node.write("scan.sh", "true");
    until("the scan fails", async || node.run(&["scan", "app:1", "--again", "--wait"]).code == Some(0)).await;
    node.process().problems().clear("scanner").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_of_a_cluster_that_are_away() {
    let mut machines = group_of(Kind::Cluster, [""; 3]).await;
    let views = machines[0].process().problems();
    machines[1].kill();
    views.show("members", "warning", "away").await;
    machines[2].kill();
    views.show("ledger", "changes", "").await;
    dockless_testkit::machine::start_all(&mut machines);
    views.clear("members").await;
}

/// Runs the commands that the remedy of a problem names, with `argument` for the last one.
fn follow_remedy(machine: &Machine, code: &str, argument: &[&str]) {
    let status = machine.status();
    let remedy = &status.problems.iter().find(|problem| problem.code == code).unwrap().remedy;
    let commands = remedy.split('`').filter_map(|text| text.strip_prefix("dockless "));
    let mut commands = Vec::from_iter(commands.map(|command| Vec::from_iter(command.split(' '))));
    commands.last_mut().expect("the remedy names a command").extend(argument);
    for command in commands {
        machine.run(&command).expect(0);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_remedies_for_members_that_are_gone_for_good_work() {
    let mut machines = group_of(Kind::Cluster, [""; 3]).await;
    let (views, image) = (machines[0].process().problems(), ImageBuilder::new(1).build());
    machines[0].push("1", &image).await;
    let id = machines[2].own().id;
    machines[2].kill();
    views.show("members", "warning", "away").await;
    follow_remedy(&machines[0], "members", &[&id]);
    views.clear("members").await;

    machines[1].kill();
    views.show("ledger", "changes", "no quorum").await;
    assert!(machines[0].run(&["cluster", "status"]).stdout.contains("`dockless cluster recover`"));
    follow_remedy(&machines[0], "ledger", &[]);
    views.clear("ledger").await;
    machines[0].pull("1", &image).await;
    machines[0].push("2", &image).await;

    let [first, mut second] = swarm_of(76, &[]).await;
    first.remembers(1).await;
    let id = second.id();
    second.kill();
    first.process().problems().show("members", "warning", "do not answer").await;
    follow_remedy(&first, "members", &[&id]);
    first.process().problems().clear("members").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_of_a_swarm_that_is_away() {
    let [first, mut second] = swarm_of(74, &[]).await;
    first.remembers(1).await;
    second.kill();
    first.process().problems().show("members", "warning", "do not answer").await;
    second.start();
    first.process().problems().clear("members").await;
}

#[tokio::test]
async fn each_member_shows_the_problems_of_all() {
    for kind in [Kind::Cluster, Kind::Swarm] {
        let upstream = format!("[[upstream]]\naddress = 'hub.example=http://{}'", free_address());
        let mut machines = group_of(kind, ["", "", &upstream]).await;
        machines[2].client().get("/v2/hub.example/base/manifests/1").send().await;
        let client = machines[0].client();
        let has = async |path: &str, part: &str| {
            String::from_utf8_lossy(&client.get(path).send().await.expect(200).body).contains(part)
        };
        for (path, part) in [
            ("/api/v1/problems", "hub.example"),
            ("/problems", "hub.example"),
            ("/problems", "Remedy: "),
            ("/activity", "The registry has"),
        ] {
            until(&format!("{path} has {part}"), async || has(path, part).await).await;
        }
        machines[2].kill();
        until("a member is unknown", async || has("/problems", "Its problems are unknown").await).await;
    }
}

#[tokio::test]
#[expect(clippy::disallowed_methods, reason = "the test changes the files of a real node")]
async fn background_work_that_keeps_failing() {
    let [node] = swarm_of(188, &[]).await;
    // A directory with content cannot be replaced by the temporary file.
    let obstacle = node.data().join("swarm/members.new");
    std::fs::create_dir_all(obstacle.join("content")).unwrap();
    let _other = dockless_testkit::machine::swarm::member(188, Some(node.port()), &[], &[]);
    let views = node.process().problems();
    views.show("worker", "warning", "saving the list of members: cannot write").await;
    std::fs::remove_dir_all(obstacle).unwrap();
    views.clear("worker").await;
}
