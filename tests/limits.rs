//! One client uses up what it can, and another one goes on. `simulation/scenarios/uploads.rs` has abandoned uploads.

use std::net::SocketAddr;

use dockless_testkit::machine::Kind;
use dockless_testkit::wait::until;
use dockless_testkit::{Client, ImageBuilder, Machine};
use futures_util::future::join_all;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpSocket, TcpStream};

/// A node with logins, and clients of alice and bob.
fn with_users(configuration: &str) -> (Machine, [Client; 2]) {
    let node =
        Machine::new(Kind::Cluster).configured(&format!("access.accounts = true\n{configuration}")).started();
    let clients = ["alice", "bob"].map(|name| node.client().with_basic(name, &node.add_user(name)));
    (node, clients)
}

/// Sends a request from a second address of the loopback interface, and reads nothing.
async fn send_from_elsewhere(node: SocketAddr, request: &str) -> TcpStream {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(4096).unwrap();
    socket.bind("127.0.0.2:0".parse().unwrap()).unwrap();
    let mut stream = socket.connect(node).await.unwrap();
    stream.write_all(request.as_bytes()).await.unwrap();
    stream
}

async fn post(client: &Client, path: &str, body: Value) -> dockless_testkit::Response {
    let request = client.request("POST", &format!("/api/v1/{path}"));
    request.header("content-type", "application/json").body(body.to_string()).send().await
}

#[tokio::test]
async fn a_user_with_many_uploads_is_refused_alone_until_the_operator_cancels_them() {
    let (node, [alice, bob]) = with_users("uploads.open_max = 16");
    let begin = async || alice.post("/v2/alice/app/blobs/uploads/").send().await;
    let responses = join_all((0..40).map(|_| begin())).await;
    let refused = Vec::from_iter(responses.iter().filter(|response| response.status != 202));
    assert!(
        refused.len() >= 28
            && refused[0].json().to_string().contains("alice has used up its share of the 16")
    );
    bob.push_image("bob/app", Some("1"), &ImageBuilder::new(1).build()).await;
    node.process().problems().show("limits", "warning", "alice").await;

    assert!(node.run(&["uploads"]).expect(0).stdout.contains("alice/app"));
    node.run(&["uploads", "--cancel"]).expect(2);
    assert_eq!(node.ok("uploads --user bob --cancel")["uploads"], json!([]));
    node.ok("uploads --user alice --cancel");
    alice.get(&responses.iter().find(|one| one.status == 202).unwrap().location()).send().await.expect(404);
    begin().await.expect(202);
}

#[tokio::test]
async fn connections_of_one_address_make_room_whether_idle_or_stalled() {
    let stalled = "PUT /v2/app/manifests/1 HTTP/1.1\r\nHost: x\r\nContent-Length: 100\r\n\r\n";
    for request in ["", "GET /v2/ HTTP/1.1\r\nHost: x\r\n\r\n", stalled] {
        let node = Machine::new(Kind::Cluster).configured("limits.connections_max = 8").started();
        let held = join_all((0..12).map(|_| send_from_elsewhere(node.client().address(), request))).await;
        node.push("1", &ImageBuilder::new(1).build()).await;
        assert!(
            node.ok("status").to_string().contains("the address 127.0.0.2 has used up its share"),
            "{request}"
        );
        drop(held);
    }
}

#[tokio::test]
async fn slow_readers_share_a_manifest_and_cannot_take_all_memory() {
    let node = Machine::new(Kind::Cluster).started();
    let (client, image) = (node.client(), ImageBuilder::new(1).build());
    node.push("small", &image).await;
    for number in 0..20 {
        let mut manifest: Value = serde_json::from_slice(&image.manifest.bytes).unwrap();
        manifest["annotations"] = json!({ "number": number.to_string(), "notes": "x".repeat(4_190_000) });
        let put = client
            .put(&format!("/v2/app/manifests/{number}"))
            .header("content-type", &*image.manifest.media_type);
        put.body(manifest.to_string()).send().await.expect(201);
    }
    let mut held = Vec::new();
    let mut status_of = async |tag: usize| {
        // The kernel would take most of one response.
        let request = format!("GET /v2/app/manifests/{tag} HTTP/1.1\r\nHost: x\r\n\r\n").repeat(3);
        let (mut stream, mut head) = (send_from_elsewhere(client.address(), &request).await, [0; 12]);
        stream.read_exact(&mut head).await.unwrap();
        held.push(stream);
        String::from_utf8_lossy(&head[9..]).into_owned()
    };
    for _ in 0..30 {
        assert_eq!(status_of(0).await, "200");
    }
    let mut statuses = Vec::new();
    for tag in 1..20 {
        statuses.push(status_of(tag).await);
    }
    assert!(statuses.contains(&"503".to_owned()), "{statuses:?}");
    client.get("/v2/app/manifests/19").send().await.expect(200);
    drop(held);
    until("the memory is free", async || {
        let mut head = [0; 12];
        let request = "GET /v2/app/manifests/18 HTTP/1.1\r\nHost: x\r\n\r\n";
        send_from_elsewhere(client.address(), request).await.read_exact(&mut head).await.unwrap();
        head.ends_with(b"200")
    })
    .await;
}

#[tokio::test]
async fn an_expired_token_gives_up_its_name() {
    let (_node, [alice, _]) = with_users("");
    let expires_ms = dockless_runtime::Runtime::real().clock.unix_ms() + 3_000;
    let first =
        post(&alice, "tokens", json!({ "name": "job", "expires_ms": expires_ms })).await.expect(200).json();
    until("the name is free", async || post(&alice, "tokens", json!({ "name": "job" })).await.status == 200)
        .await;
    assert!(dockless_runtime::Runtime::real().clock.unix_ms() >= expires_ms);
    let listed = alice.get("/api/v1/tokens").send().await.expect(200).json().to_string();
    assert!(!listed.contains(first["id"].as_str().unwrap()), "{listed}");
}

#[tokio::test]
async fn concurrent_changes_of_different_organisations_all_succeed() {
    let (node, [alice, _]) = with_users("");
    for number in 0..10 {
        node.ok(&format!("org add team{number} --owner alice"));
    }
    let provide = async |number: usize| {
        for rule in 0..3 {
            let value = json!({ "repositories": format!("team{number}/part{rule}/**"), "keep_newest": 5 });
            post(&alice, &format!("organisations/team{number}/rules/retention"), json!({ "value": value }))
                .await
                .expect(200);
        }
    };
    join_all((0..10).map(provide)).await;
    assert!((0..10).all(|number| node.ok(&format!("org rule team{number}")).to_string().contains("part2")));
}
