//! Robots that expire, the last owner, and what owners read in the audit events.

use dockless_testkit::wait::until;
use dockless_testkit::{Content, Machine};

use crate::agents::{server, user};

fn with_acme() -> (Machine, String) {
    let node = server();
    let password = user(&node, "olga");
    node.run(&["org", "add", "acme", "--owner", "olga"]).expect(0);
    (node, password)
}

#[tokio::test]
async fn an_expired_robot_is_told_so_and_is_renewed_under_its_name() {
    let (node, _) = with_acme();
    let secret = |command: &str| node.ok(command)["token"].as_str().unwrap().to_owned();
    let log_in =
        async |secret: &str| node.client().with_basic("acme+ci", secret).get("/v2/token").send().await;
    let old = secret("token add ci --for acme --robot --grant acme/**=push --expires 2s");
    until("it expires", async || log_in(&old).await.status == 401).await;
    assert!(String::from_utf8_lossy(&log_in(&old).await.body).contains("acme+ci has expired"));
    assert!(node.run(&["token", "ls"]).stdout.contains("expired"));
    let (first, second) = (secret("token renew acme+ci --expires 1y"), secret("token renew acme+ci"));
    assert_eq!((log_in(&old).await.status, log_in(&first).await.status), (401, 401));
    node.client().with_basic("acme+ci", &second).push_blob("acme/app", &Content::random(1, 10)).await;
    let tokens = node.ok("token ls");
    assert_eq!(tokens["tokens"].as_array().unwrap().iter().filter(|one| one["robot"] == true).count(), 1);
}

#[tokio::test]
async fn a_robot_keeps_its_secret_when_its_permissions_change_and_shows_its_last_use() {
    let (mut node, _) = with_acme();
    let made = node.ok("token add ci --for acme --robot --grant acme/old=push");
    let last_use = |node: &Machine| {
        let listed = node.ok("token ls");
        listed["tokens"].as_array().unwrap().iter().find(|one| one["robot"] == true).unwrap()["last_used_ms"]
            .as_u64()
    };
    let robot = node.client().with_basic("acme+ci", made["token"].as_str().unwrap());
    let may_push =
        async |name: &str| robot.post(&format!("/v2/{name}/blobs/uploads/")).send().await.status == 202;
    assert_eq!(last_use(&node), None);
    assert!(may_push("acme/old").await && !may_push("acme/new").await);

    node.ok("token set acme+ci --grant acme/new=push");
    assert!(!may_push("acme/old").await && may_push("acme/new").await);
    node.run(&["token", "set", "acme+absent", "--grant", "acme/new=push"]).assert_stderr("acme+absent");

    let used_ms = last_use(&node);
    assert!(used_ms.is_some());
    node.stop();
    node.start();
    assert_eq!(last_use(&node), used_ms);
}

#[test]
fn an_organisation_keeps_an_owner_and_takes_no_impossible_member() {
    let (node, _) = with_acme();
    node.run(&["org", "member", "acme", "olga"]).expect(1).assert_stderr("the only owner");
    node.run(&["org", "member", "acme", "Bob"]).expect(3).assert_stderr("there is no user");
}

#[tokio::test]
async fn an_owner_does_not_learn_where_a_layer_was_mounted_from() {
    let ((node, olga), layer) = (with_acme(), Content::random(1, 10));
    let root = node.client().with_basic("bob", &user(&node, "bob"));
    node.run(&["user", "set", "bob", "--administrator", "true"]).expect(0);
    root.push_blob("other/plan", &layer).await;
    root.post(&format!("/v2/acme/app/blobs/uploads/?mount={}&from=other/plan", layer.digest))
        .send()
        .await
        .expect(201);
    for (client, sees) in [(root, true), (node.client().with_basic("olga", &olga), false)] {
        let events =
            client.get("/api/v1/audit?organisation=acme").send().await.expect(200).json().to_string();
        assert!(events.contains("mount=") && events.contains("plan") == sees, "{events}");
    }
}
