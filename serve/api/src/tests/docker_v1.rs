//! Docker Registry V1, in the order in which Docker 1.6 sends its requests.

use bytes::Bytes;
use dockless_oci::Digest;
use serde_json::{Value, json};

use super::fixture::{Answer, Node};
use crate::{Protocols, Settings};

const ALICE: &str = "Basic YWxpY2U6c2VjcmV0";
const BOB: &str = "Basic Ym9iOmh1bnRlcjI=";

/// An image of a layer that was built by Docker 1.6.
struct Layer {
    id: String,
    json: String,
    bytes: Vec<u8>,
}

impl Layer {
    fn new(digit: char, parent: Option<char>, bytes: &[u8]) -> Self {
        let id = digit.to_string().repeat(64);
        let parent = parent.map(|parent| format!(r#""parent":"{}","#, parent.to_string().repeat(64)));
        let json = format!(
            r#"{{"id":"{id}",{}"created":"2015-04-07T10:00:00Z","container_config":{{"Cmd":["/bin/sh"]}},"config":{{"Cmd":["sh"],"Env":null}},"architecture":"amd64","os":"linux","Size":{}}}"#,
            parent.unwrap_or_default(),
            bytes.len()
        );
        Self { id, json, bytes: bytes.to_vec() }
    }

    fn checksum(&self) -> String {
        Digest::sha256(&[self.json.as_bytes(), b"\n", &self.bytes].concat()).to_string()
    }
}

/// A client with the session of Docker 1.6: a password for repositories, then a token for images.
struct Client<'a> {
    node: &'a Node,
    password: Option<&'a str>,
    token: Option<String>,
}

impl<'a> Client<'a> {
    fn new(node: &'a Node, password: Option<&'a str>) -> Self {
        Self { node, password, token: None }
    }

    /// A request that asks for a token.
    fn repository(&mut self, line: &str, body: impl Into<Bytes>) -> Answer {
        let mut headers = vec![("x-docker-token", "true"), ("user-agent", "docker/1.6.2 go/go1.4.2")];
        headers.extend(self.password.map(|password| ("authorization", password)));
        let answer = self.node.send(line, &headers, body);
        if !answer.header("x-docker-token").is_empty() {
            self.token = Some(answer.header("x-docker-token").to_owned());
        }
        answer
    }

    /// A request with the token.
    fn image(&self, line: &str, headers: &[(&str, &str)], body: impl Into<Bytes>) -> Answer {
        let token = format!("Token {}", self.token.as_deref().unwrap_or_default());
        let mut headers = headers.to_vec();
        if self.token.is_some() {
            headers.push(("authorization", &token));
        }
        self.node.send(line, &headers, body)
    }

    fn send_image(&self, layer: &Layer) {
        let path = format!("/v1/images/{}", layer.id);
        self.image(&format!("GET {path}/json"), &[], "").expect(404);
        self.image(&format!("PUT {path}/json"), &[], layer.json.clone()).expect(200);
        let unfinished = self.image(&format!("GET {path}/json"), &[], "").expect(400).json();
        assert_eq!(unfinished["error"], "Image is being uploaded, retry later");
        self.image(&format!("PUT {path}/layer"), &[], layer.bytes.clone()).expect(200);
        let checksum = layer.checksum();
        let headers = [("x-docker-checksum", "tarsum+sha256:00"), ("x-docker-checksum-payload", &*checksum)];
        self.image(&format!("PUT {path}/checksum"), &headers, "").expect(200);
    }

    fn push(&mut self, name: &str, tag: &str, layers: &[Layer]) {
        let list = layers.iter().map(|layer| json!({ "id": layer.id, "Tag": "" })).collect::<Vec<_>>();
        let list = json!(list).to_string();
        let begun = self.repository(&format!("PUT /v1/repositories/{name}/"), list.clone()).expect(200);
        assert_eq!(begun.header("x-docker-endpoints"), "node.example:5000");
        assert_eq!(begun.header("www-authenticate"), begun.header("x-docker-token"));
        layers.iter().for_each(|layer| self.send_image(layer));
        let top = json!(layers.last().unwrap().id).to_string();
        self.image(&format!("PUT /v1/repositories/{name}/tags/{tag}"), &[], top).expect(200);
        self.repository(&format!("PUT /v1/repositories/{name}/images"), list).expect(204);
    }

    /// Pulls a tag; returns the descriptions and layers from the top.
    fn pull(&mut self, name: &str, tag: &str) -> Vec<(Value, Bytes)> {
        let images = self.repository(&format!("GET /v1/repositories/{name}/images"), "").expect(200).json();
        let tags = self.image(&format!("GET /v1/repositories/{name}/tags"), &[], "").expect(200).json();
        let top = tags[tag].as_str().unwrap();
        let ancestry = self.image(&format!("GET /v1/images/{top}/ancestry"), &[], "").expect(200).json();
        let fetch = |id: &Value| {
            assert!(images.as_array().unwrap().contains(&json!({ "id": id })), "{id}");
            let path = format!("/v1/images/{}", id.as_str().unwrap());
            let described = self.image(&format!("GET {path}/json"), &[], "").expect(200);
            let layer = self.image(&format!("GET {path}/layer"), &[], "").expect(200);
            assert_eq!(described.header("x-docker-size"), layer.body.len().to_string());
            (described.json(), layer.body)
        };
        ancestry.as_array().unwrap().iter().map(fetch).collect()
    }
}

fn layers() -> [Layer; 2] {
    [Layer::new('a', None, b"the lower layer"), Layer::new('b', Some('a'), b"the upper layer")]
}

#[test]
fn an_image_pushed_over_v1_is_pulled_over_v2_and_v1() {
    let node = Node::open();
    let layers = layers();
    Client::new(&node, None).push("team/app", "1.0", &layers);
    let manifest = node.ask("GET /v2/team/app/manifests/1.0").expect(200).json();
    for (layer, pushed) in manifest["layers"].as_array().unwrap().iter().zip(&layers) {
        let digest = layer["digest"].as_str().unwrap();
        assert_eq!(node.ask(&format!("GET /v2/team/app/blobs/{digest}")).expect(200).body, pushed.bytes);
    }
    let configuration = manifest["config"]["digest"].as_str().unwrap();
    let configuration = node.ask(&format!("GET /v2/team/app/blobs/{configuration}")).expect(200).json();
    let contents = layers.each_ref().map(|layer| Digest::sha256(&layer.bytes));
    assert_eq!(configuration["rootfs"]["diff_ids"], json!(contents));
    assert_eq!(configuration["config"]["Cmd"], json!(["sh"]));
    let mut client = Client::new(&node, None);
    let pulled = client.pull("team/app", "1.0");
    let expected = |layer: &Layer| {
        (serde_json::from_str::<Value>(&layer.json).unwrap(), Bytes::from(layer.bytes.clone()))
    };
    assert_eq!(pulled, layers.iter().rev().map(expected).collect::<Vec<_>>());
    let described = client.image(&format!("GET /v1/images/{}/json", layers[1].id), &[], "");
    assert_eq!(described.body, layers[1].json);
    assert_eq!(described.header("x-docker-checksum-payload"), layers[1].checksum());
}

#[test]
fn the_tags_of_a_name_without_a_namespace_are_found_below_library() {
    let node = Node::open();
    let mut docker = Client::new(&node, None);
    docker.push("library/app", "1", &layers()[..1]);
    docker.push("app", "1", &layers());
    for (name, layer) in ["library/app", "app"].into_iter().zip(layers()) {
        docker.repository(&format!("GET /v1/repositories/{name}/images"), "").expect(200);
        let tags = docker.image("GET /v1/repositories/library/app/tags", &[], "").expect(200).json();
        let tag = docker.image("GET /v1/repositories/library/app/tags/1", &[], "").expect(200).json();
        assert_eq!((tags, tag), (json!({ "1": layer.id }), json!(layer.id)), "{name}");
    }
}

#[test]
fn an_image_pushed_over_v2_is_pulled_over_v1() {
    let node = Node::open();
    push_over_v2(&node, "team/app", "1.0");
    let pulled = Client::new(&node, None).pull("team/app", "1.0");
    let layers: Vec<_> = pulled.iter().map(|(_, layer)| layer.as_ref()).collect();
    assert_eq!(layers, [&b"second"[..], b"first"]);
    assert_eq!(pulled[0].0["parent"], pulled[1].0["id"]);
    assert_eq!(pulled[0].0["config"]["Cmd"], json!(["run"]));
    assert_eq!(Client::new(&node, None).pull("team/app", "1.0"), pulled);
}

/// Pushes an image of two layers.
fn push_over_v2(node: &Node, name: &str, tag: &str) {
    let contents = [&b"first"[..], b"second"];
    let configuration = json!({
        "architecture": "amd64", "os": "linux", "config": { "Cmd": ["run"] },
        "rootfs": { "type": "layers", "diff_ids": contents.map(Digest::sha256) },
    });
    let configuration = configuration.to_string();
    let descriptor = |kind: &str, bytes: &[u8]| {
        let digest = upload(node, name, bytes);
        json!({ "mediaType": format!("application/vnd.oci.image.{kind}"), "digest": digest, "size": bytes.len() })
    };
    let manifest = json!({
        "schemaVersion": 2,
        "mediaType": super::fixture::OCI_MANIFEST,
        "config": descriptor("config.v1+json", configuration.as_bytes()),
        "layers": contents.map(|content| descriptor("layer.v1.tar", content)),
    });
    let line = format!("PUT /v2/{name}/manifests/{tag}");
    let headers = [("authorization", ALICE), ("content-type", super::fixture::OCI_MANIFEST)];
    node.send(&line, &headers, manifest.to_string()).expect(201);
}

fn upload(node: &Node, name: &str, bytes: &[u8]) -> Digest {
    let digest = Digest::sha256(bytes);
    let line = format!("POST /v2/{name}/blobs/uploads/?digest={digest}");
    node.send(&line, &[("authorization", ALICE)], bytes.to_vec()).expect(201);
    digest
}

#[test]
fn a_repeated_push_sends_nothing_again() {
    let node = Node::open();
    let layers = layers();
    let mut client = Client::new(&node, None);
    client.push("team/app", "1.0", &layers);
    let path = format!("/v1/images/{}", layers[0].id);
    client.image(&format!("GET {path}/json"), &[], "").expect(200);
    let refused = client.image(&format!("PUT {path}/json"), &[], layers[0].json.clone()).expect(409);
    assert_eq!(refused.body, r#"{"error":"Image already exists"}"#);
    let id = json!(layers[1].id).to_string();
    client.image("PUT /v1/repositories/team/app/tags/2.0", &[], id).expect(200);
    let digest = |tag: &str| {
        let manifest = node.ask(&format!("GET /v2/team/app/manifests/{tag}")).expect(200);
        manifest.header("docker-content-digest").to_owned()
    };
    assert_eq!(digest("1.0"), digest("2.0"));
    let lower = json!(layers[0].id).to_string();
    client.image("PUT /v1/repositories/team/app/tags/lower", &[], lower).expect(200);
    let lower = node.ask("GET /v2/team/app/manifests/lower").expect(200).json();
    assert_eq!(lower["layers"].as_array().unwrap().len(), 1);
}

#[test]
fn an_unfinished_push_is_not_visible() {
    let node = Node::open();
    let layers = layers();
    let mut client = Client::new(&node, None);
    let list = json!([{ "id": layers[0].id }]).to_string();
    client.repository("PUT /v1/repositories/team/app/", list).expect(200);
    client.send_image(&layers[0]);
    let id = json!(layers[0].id).to_string();
    client.image("PUT /v1/repositories/team/app/tags/1.0", &[], id).expect(200);
    node.ask("GET /v2/team/app/manifests/1.0").expect(404);
    node.ask("GET /v1/repositories/team/app/tags/1.0").expect(404);
}

#[test]
fn wrong_input_is_refused_with_a_reason() {
    let node = Node::open();
    let layer = &layers()[0];
    let mut client = Client::new(&node, None);
    for body in ["", "{}", r#"[{"id":"abc"}]"#, "[1]"] {
        let refused = client.repository("PUT /v1/repositories/team/app/", body).expect(400).json();
        assert!(refused["error"].as_str().unwrap().contains("list of images"), "{refused}");
    }
    client.repository("PUT /v1/repositories/team/app/", "[]").expect(200);
    let path = format!("/v1/images/{}", layer.id);
    client.image(&format!("PUT {path}/layer"), &[], "x").expect(404);
    client.image(&format!("PUT {path}/json"), &[], "{").expect(400);
    client.image(&format!("PUT {path}/json"), &[], layers()[1].json.clone()).expect(400);
    client.image(&format!("PUT {path}/json"), &[], layer.json.clone()).expect(200);
    client.image(&format!("PUT {path}/checksum"), &[], "").expect(412);
    client.image(&format!("PUT {path}/layer"), &[], "BZh91AY").expect(400);
    client.image(&format!("PUT {path}/layer"), &[], layer.bytes.clone()).expect(200);
    let wrong = [("x-docker-checksum-payload", "sha256:00")];
    let refused = client.image(&format!("PUT {path}/checksum"), &wrong, "").expect(400).json();
    assert!(refused["error"].as_str().unwrap().contains(&layer.checksum()), "{refused}");
    client.image("PUT /v1/repositories/team/app/tags/x", &[], "\"abc\"").expect(400);
    let unknown = json!("f".repeat(64)).to_string();
    client.image("PUT /v1/repositories/team/app/tags/x", &[], unknown).expect(404);
    client.image("GET /v1/images/abc/json", &[], "").expect(404);
    node.ask(&format!("GET {path}/json")).expect(401);
    node.ask("POST /v1/_ping").expect(405);
    node.ask("GET /v1/repositories/A/tags").expect(400);
}

#[test]
fn layers_are_resumed_and_images_cached() {
    let node = Node::open();
    let layers = layers();
    let mut client = Client::new(&node, None);
    client.push("app", "1.0", &layers);
    let line = format!("GET /v1/images/{}/layer", layers[0].id);
    let rest = client.image(&line, &[("range", "bytes=4-")], "").expect(206);
    assert_eq!(rest.header("content-range"), "bytes 4-14/15");
    assert_eq!(rest.body, "lower layer");
    assert_eq!(rest.header("last-modified"), "Thu, 01 Jan 1970 00:00:00 GMT");
    client.image(&line, &[("if-modified-since", "Thu, 01 Jan 1970 00:00:00 GMT")], "").expect(304);
}

#[test]
fn private_images_need_a_token_of_a_caller_who_may_pull() {
    let node = Node::guarded();
    push_over_v2(&node, "secret/app", "1.0");
    push_over_v2(&node, "team/app", "1.0");
    let mut alice = Client::new(&node, Some(ALICE));
    let pulled = alice.pull("secret/app", "1.0");
    let top = pulled[0].0["id"].as_str().unwrap();
    for (password, name, status) in [(None, "secret/app", 401), (Some(BOB), "secret/app", 403)] {
        for part in ["images", "tags", "tags/1.0", "json", "properties"] {
            let line = format!("GET /v1/repositories/{name}/{part}");
            let refused = Client::new(&node, password).repository(&line, "").expect(status);
            assert!(refused.header("x-docker-token").is_empty());
            assert!(!refused.body.windows(64).any(|text| text == top.as_bytes()));
        }
    }
    // The token of another repository, whose name is then changed.
    let mut bob = Client::new(&node, Some(BOB));
    bob.pull("team/app", "1.0");
    bob.token = bob.token.map(|token| token.replace("team/app", "secret/app"));
    for part in ["json", "ancestry", "layer"] {
        let line = format!("GET /v1/images/{top}/{part}");
        assert!(matches!(bob.image(&line, &[], "").status.as_u16(), 401 | 403), "{part}");
        let cookie = [("cookie", "docker-v1-repository=secret/app"), ("authorization", BOB)];
        node.send(&line, &cookie, "").expect(403);
        node.send(&line, &cookie[..1], "").expect(401);
    }
    // A token for reading does not write.
    let line = format!("PUT /v1/images/{top}/json");
    bob.token = bob.token.map(|token| token.replace("secret/app", "team/app"));
    assert!(matches!(bob.image(&line, &[], "{}").status.as_u16(), 401 | 403));
}

#[test]
fn a_password_with_the_cookie_is_as_good_as_a_token() {
    let node = Node::guarded();
    push_over_v2(&node, "team/app", "1.0");
    let mut bob = Client::new(&node, Some(BOB));
    let answer = bob.repository("GET /v1/repositories/team/app/images", "").expect(200);
    let cookie = answer.header("set-cookie").split(';').next().unwrap().to_owned();
    let id = answer.json()[0]["id"].as_str().unwrap().to_owned();
    let headers = [("cookie", &*cookie), ("authorization", BOB)];
    node.send(&format!("GET /v1/images/{id}/json"), &headers, "").expect(200);
}

#[test]
fn logins_are_checked_as_docker_login_expects() {
    let node = Node::guarded();
    let refused = node.send("POST /v1/users/", &[], r#"{"username":"bob"}"#).expect(401);
    assert_eq!(refused.header("www-authenticate"), "Token");
    node.ask_as(BOB, "GET /v1/users/").expect(200);
    node.ask_as("Basic Ym9iOndyb25n", "GET /v1/users/").expect(401);
    let open = Node::open().send("POST /v1/users/", &[], "{}").expect(400);
    assert_eq!(open.body, "\"Username or email already exists.\"");
}

#[test]
fn v1_can_be_switched_off_but_search_stays() {
    let ping = Node::open().ask("GET /v1/_ping").expect(200);
    assert_eq!((ping.header("x-docker-registry-standalone"), &*ping.body), ("True", &b"true"[..]));
    let protocols = Protocols { docker_v1: false, ..Protocols::default() };
    let node = Node::guarded_with(Settings { protocols, ..Settings::default() });
    node.ask("GET /v1/_ping").expect_error(404, "UNSUPPORTED");
    node.ask_as(ALICE, "GET /v1/repositories/a/tags").expect_error(404, "UNSUPPORTED");
    node.ask_as(ALICE, "GET /v1/search?q=").expect(200);
}
