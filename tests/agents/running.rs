//! The reports of containers: who may send and see them, and how they reach the member that deletes.

use dockless_oci::{Digest, hex};
use dockless_runtime::Disk as _;
use dockless_runtime::disk::RealDisk;
use dockless_testkit::command::typed_on;
use dockless_testkit::machine::{Kind, group_of};
use dockless_testkit::wait::until;
use dockless_testkit::{Client, Image, ImageBuilder, Machine, Response, pull};
use dockless_transport::Secret;
use serde_json::{Value, json};

use super::{server, url};

const NEWEST: &str = "[[gc.retention]]\nrepositories = '**'\nkeep_newest = 1\n";

fn group(image: &str, digest: &Digest) -> Value {
    json!({
        "image": format!("registry.lan:5000/{image}"), "digests": [digest],
        "namespace": "shop", "workload": "deployment/web", "running": 2, "stopped": 0, "since_ms": 1000,
    })
}

async fn report(client: &Client, machine: &str, groups: Vec<Value>) -> Response {
    let report = json!({ "id": "1", "name": machine, "groups": groups });
    client.post("/agent/v1/containers").body(report.to_string()).send().await
}

/// Pushes `old` and `new`, and returns the first.
async fn push_two(client: &Client, repository: &str) -> Image {
    let old = ImageBuilder::new(1).build();
    client.push_image(repository, Some("old?pushed_ms=1000"), &old).await;
    client.push_image(repository, Some("new"), &ImageBuilder::new(2).build()).await;
    old
}

fn has_report(member: &Machine) -> bool {
    RealDisk.list(&member.data().join("machines")).is_ok_and(|files| !files.is_empty())
}

#[tokio::test]
async fn a_report_outlasts_the_member_that_took_it() {
    for kind in [Kind::Swarm, Kind::Cluster] {
        let [first, second, mut third] = group_of(kind, [NEWEST; 3]).await;
        let old = push_two(&first.client(), "app").await;
        report(&third.client(), "edge-1", vec![group("app:old", &old.config.digest)]).await.expect(200);
        until("the report was not passed on", async || has_report(&first) && has_report(&second)).await;
        third.kill();

        until("the members do not collect", async || {
            [&first, &second].iter().all(|member| member.run(&["gc", "--now"]).code == Some(0))
        })
        .await;
        let listed = second.run(&["running"]).expect(0).stdout;
        assert!(
            listed.contains("app:old") && listed.contains("edge-1 shop/deployment/web"),
            "{kind:?}: {listed}"
        );
        let pruned = second.run(&["prune", "app", "--keep", "1"]).expect(0).stdout;
        assert!(pruned.contains("app:old kept: runs on 1 machine"), "{kind:?}: {pruned}");
        first.pull("old", &old).await;

        first.run(&["running", "--forget", "edge-2"]).expect(3).assert_stderr("no machine");
        first.run(&["running", "--forget", "edge-1"]).expect(0);
        third.start();
        until("the image stays", async || {
            for member in [&third, &second, &first] {
                member.run(&["gc"]);
            }
            third.client().get("/v2/app/manifests/old").send().await.status == 404
        })
        .await;
    }
}

#[tokio::test]
async fn every_way_to_delete_a_running_image_asks_or_refuses() {
    let node = Machine::new(Kind::Cluster).started();
    let client = node.client();
    let old = push_two(&client, "app").await;
    let digest = &old.manifest.digest;
    report(&client, "edge-1", vec![group("app:old", digest)]).await.expect(200);

    for target in ["app:old", &format!("app@{digest}"), "app"] {
        node.run(&["rm", "--yes", target]).expect(1).assert_stderr("runs on 1 machine");
    }
    typed_on(&node.data(), &["rm", "app:old"], "n").expect(1).assert_stderr("nothing was changed");
    client.delete(&format!("/v2/app/manifests/{digest}")).send().await.expect_error(409, "DENIED");
    let page = async |path: &str| {
        let page = client.get(path).header("accept", "text/html").send().await.expect(200);
        String::from_utf8(page.body.to_vec()).unwrap()
    };
    assert!(page("/retention?repository=app&keep=1").await.contains("kept: runs on 1 machine"));
    assert!(page("/delete?image=app:old").await.contains(r#"name="force" value="app:old""#));
    let form = |fields: &'static str| {
        let request = client.post("/delete").header("content-type", "application/x-www-form-urlencoded");
        request.header("sec-fetch-site", "same-origin").body(fields).send()
    };
    form("image=app:old").await.expect(409);
    node.pull("old", &old).await;

    form("image=app:old&force=app:old").await.expect(303);
    node.run(&["bin", "restore", "app:old"]).expect(0);
    typed_on(&node.data(), &["rm", "app:old"], "y").expect(0);
    node.run(&["bin", "restore", "app:old"]).expect(0);
    node.run(&["rm", "--force", "app:old"]).expect(0);
    assert_eq!(node.ok("running app:old")["images"][0]["tag_has_moved"], true);
    node.run(&["bin", "purge", "app:old"]).expect(0).assert_stderr("still runs on 1 machine: edge-1");
    assert!(node.run(&["running"]).stdout.contains("not in this registry"));
}

#[tokio::test]
async fn users_see_their_own_images_and_no_machines() {
    let server = server();
    let add = |name| server.ok(&format!("user add {name}"))["password"].as_str().unwrap().to_owned();
    let password = add("alice");
    let alice = server.client().with_basic("alice", &password);
    let bob = server.client().with_basic("bob", &add("bob"));
    let old = push_two(&alice, "alice/app").await;
    let groups =
        || vec![group("alice/app:old", &old.manifest.digest), group("pause:3", &Digest::sha256(b"pause"))];
    for client in [&server.client(), &alice] {
        report(client, "edge-1", groups()).await.expect(401);
    }
    let token = server.ok("cluster token --agent")["token"].take();
    let token =
        Secret(hex::decode(token.as_str().unwrap().trim_start_matches("dla1-")).unwrap().try_into().unwrap());
    let as_agent = async |groups: Vec<Value>| {
        let report = json!({ "id": "1", "name": "edge-1", "groups": groups }).to_string();
        let login = format!("Bearer {}", hex::encode(&token.derive("agent login")));
        server.client().post("/agent/v1/containers").header("authorization", login).body(report).send().await
    };
    as_agent(groups()).await.expect(200);
    as_agent(vec![groups().remove(0); 2_001]).await.expect(413);

    let all = server.ok("running")["images"].take();
    assert_eq!((&all[0]["places"][0]["machine"], &all[1]["repository"]), (&json!("edge-1"), &Value::Null));
    let own = alice.get("/api/v1/running").send().await.expect(200).json();
    assert_eq!((own["images"].as_array().unwrap().len(), &own["images"][0]["machine_count"]), (1, &json!(1)));
    let browser = server.client();
    let login =
        browser.post("/login").body(format!("user=alice&password={password}")).send().await.expect(303);
    let (session, _) = login.header("set-cookie").unwrap().split_once(';').unwrap();
    let page = browser.get("/images/alice/app:old").header("cookie", session).send().await.expect(200);
    let page = String::from_utf8(page.body.to_vec()).unwrap();
    assert!(page.contains("runs on 1 machine"), "{page}");
    assert!(
        ![own.to_string(), page]
            .iter()
            .any(|text| text.contains("edge-1") || text.contains("deployment/web"))
    );
    assert_eq!(bob.get("/api/v1/running").send().await.expect(200).json()["images"], json!([]));
    bob.get("/api/v1/running?repository=alice/app").send().await.expect(403);
}

#[tokio::test]
async fn a_mirror_evicts_no_layer_of_an_image_that_runs() {
    let upstream = Machine::new(Kind::Cluster).started();
    let configuration =
        format!("limits.copies_bytes_max = '1KiB'\n[[upstream]]\naddress = 'hub={}'\n", url(&upstream));
    let mirror = Machine::new(Kind::Cluster).configured(&configuration).started();
    let running = ImageBuilder::new(1).layers(2, 100_000).build();
    let idle = ImageBuilder::new(2).with_layers(running.layers[..1].to_vec()).build();
    report(&mirror.client(), "edge-1", vec![group("app:running", &running.manifest.digest)])
        .await
        .expect(200);
    for (tag, image) in [("running", &running), ("idle", &idle)] {
        upstream.push(tag, image).await;
        pull(&mirror.client(), "hub/app", tag, image).await;
    }
    until("the idle image stays", async || !mirror.stores(&idle)).await;
    assert!(mirror.stores(&running));
}
