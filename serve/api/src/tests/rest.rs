//! `/api/v1`: the permissions are those of the registry, and responses match the OpenAPI description.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use dockless_common::connection::{Connection, Peer, Scheme};
use dockless_oci::Digest;
use dockless_registry::access::Action;
use dockless_rest::declaration::Requirement;
use dockless_rest::operations::Operation;
use serde_json::{Value, json};

use super::fixture::{Answer, Node, OCI_MANIFEST, manifest};

/// The `Authorization` of alice and bob.
const ALICE: &str = "Basic YWxpY2U6c2VjcmV0";
const BOB: &str = "Basic Ym9iOmh1bnRlcjI=";

/// A node where alice may do everything, bob may pull and list `team/**`, and everybody may pull and list `public/**`.
fn node() -> Node {
    let lists: [(&str, &str, &[Action]); 2] =
        [("bob", "team/**", &[Action::Catalog]), ("anonymous", "public/**", &[Action::Catalog])];
    let node = Node::guarded_by(&lists, Default::default());
    for repository in ["public/web", "secret/plans", "team/app"] {
        let headers = [("authorization", ALICE), ("content-type", OCI_MANIFEST)];
        node.send(
            &format!("POST /v2/{repository}/blobs/uploads/?digest={}", Digest::sha256(b"{}")),
            &headers,
            "{}",
        )
        .expect(201);
        node.send(&format!("PUT /v2/{repository}/manifests/v1"), &headers, manifest(repository)).expect(201);
    }
    node
}

fn names(answer: &Answer) -> Vec<String> {
    let rows = answer.json()["repositories"].as_array().unwrap().clone();
    rows.iter().map(|row| row["name"].as_str().unwrap().to_owned()).collect()
}

#[test]
fn callers_find_what_they_may_see() {
    let node = node();
    let find = |authorization: Option<&str>, query: &str| {
        let headers: Vec<_> = authorization.iter().map(|value| ("authorization", *value)).collect();
        names(&node.send(&format!("GET /api/v1/repositories{query}"), &headers, "").expect(200))
    };
    assert_eq!(find(None, ""), ["public/web"]);
    assert_eq!(find(Some(BOB), ""), ["public/web", "team/app"]);
    assert_eq!(find(Some(ALICE), ""), ["public/web", "secret/plans", "team/app"]);
    assert_eq!(find(Some(ALICE), "?q=P+PLAN"), ["secret/plans"]);
    assert_eq!(find(Some(BOB), "?q=plan"), [""; 0]);
    let page = node.ask_as(ALICE, "GET /api/v1/repositories?n=2").expect(200);
    assert_eq!((names(&page).len(), &page.json()["next"]), (2, &json!("secret/plans")));
    assert_eq!(find(Some(ALICE), "?n=2&after=secret/plans"), ["team/app"]);
}

#[test]
fn a_private_repository_looks_like_one_that_does_not_exist() {
    let node = node();
    for (method, path) in [
        ("GET", "repositories/NAME/tags"),
        ("GET", "repositories/NAME/inspect/v1"),
        ("GET", "usage?repository=NAME"),
        ("GET", "gc/plan?repository=NAME"),
        ("DELETE", "repositories/NAME/tags/v1"),
        ("DELETE", "repositories?name=NAME"),
    ] {
        for authorization in [Some(BOB), None] {
            let headers: Vec<_> = authorization.iter().map(|value| ("authorization", *value)).collect();
            let ask = |name: &str| {
                let line = format!("{method} /api/v1/{}", path.replace("NAME", name));
                let answer = node.send(&line, &headers, "");
                (answer.status.as_u16(), String::from_utf8_lossy(&answer.body).replace(name, "NAME"))
            };
            let (status, body) = ask("secret/plans");
            assert_eq!(status, if authorization.is_some() { 403 } else { 401 }, "{method} {path}: {body}");
            assert_eq!((status, body), ask("secret/nothing"), "{method} {path}");
        }
    }
}

#[test]
fn changes_need_the_rights_of_the_registry() {
    let node = node();
    let tag = |authorization: &str, repository: &str, body: Value| {
        let line = format!("POST /api/v1/repositories/{repository}/tags");
        node.send(&line, &[("authorization", authorization)], body.to_string())
    };
    tag(BOB, "team/app", json!({ "tag": "v2", "from": "v1" })).expect_error(403, "DENIED");
    tag(ALICE, "team/app", json!({ "tag": "v2", "from": "v1" })).expect(200);
    let from_secret = json!({ "tag": "x", "from": "v1", "from_repository": "secret/plans" });
    tag(ALICE, "team/copy", from_secret.clone()).expect(200);
    node.ask_as(BOB, "DELETE /api/v1/repositories/team/app/tags/v2").expect_error(403, "DENIED");
    node.ask_as(ALICE, "DELETE /api/v1/repositories/team/app/tags/v2").expect(200);
    let prune = json!({ "repository": "team/app", "dry_run": true }).to_string();
    node.send("POST /api/v1/prune", &[("authorization", BOB)], prune.clone()).expect_error(403, "DENIED");
    node.send("POST /api/v1/prune", &[("authorization", ALICE)], prune).expect(200);
    let node = Node::guarded_by(&[("bob", "drop/**", &[Action::Push])], Default::default());
    let line = "POST /api/v1/repositories/drop/x/tags";
    node.send(line, &[("authorization", BOB)], from_secret.to_string()).expect_error(403, "DENIED");
}

#[test]
fn the_node_is_managed_by_administrators_only() {
    for (node, anonymous) in [(node(), 401), (Node::open(), 403)] {
        for path in ["status", "gc", "usage", "pulls", "engines", "swarm", "swarm/transfers", "cluster"] {
            node.ask(&format!("GET /api/v1/{path}")).expect(anonymous);
            node.ask_as(ALICE, &format!("GET /api/v1/{path}")).expect_error(403, "DENIED");
        }
        node.ask_as(ALICE, "POST /api/v1/backup").expect_error(403, "DENIED");
        node.ask_as(ALICE, "PUT /api/v1/prune").expect_error(405, "UNSUPPORTED");
    }
}

#[test]
fn without_a_login_the_own_machine_sees_the_state() {
    let mut node = Node::open();
    node.connection = Connection::new(Peer::Tcp("127.0.0.1:4711".parse().unwrap()), Scheme::Http, false);
    let get = |path: &str, host: &str| node.send(&format!("GET /api/v1/{path}"), &[("host", host)], "");
    for path in ["gc", "usage", "pulls"] {
        get(path, "localhost:5000").expect(200);
        // A page from elsewhere whose name has the address of this machine.
        get(path, "elsewhere.example:5000").expect_error(403, "DENIED");
    }
    get("status", "localhost:5000").expect_error(403, "DENIED");
    node.send("POST /api/v1/gc", &[("host", "localhost:5000")], "{}").expect_error(403, "DENIED");
}

#[test]
fn changes_are_listed_to_those_who_may_see_them() {
    let node = node();
    node.ask_as(ALICE, "DELETE /api/v1/repositories/team/app/tags/v1").expect(200);
    let list = |authorization: &str, query: &str| {
        let answer = node.ask_as(authorization, &format!("GET /api/v1/changes{query}")).expect(200).json();
        let rows = answer["changes"].as_array().unwrap().clone();
        let row = |row: &Value| {
            assert!(row["at_ms"].is_u64(), "{row}");
            format!("{} {}", row["action"].as_str().unwrap(), row["repository"].as_str().unwrap())
        };
        (rows.iter().map(row).collect::<Vec<_>>(), answer["next"].as_str().map(str::to_owned))
    };
    let team = ["delete team/app", "push team/app"];
    assert_eq!(list(BOB, "").0, ["push public/web"]);
    assert_eq!(list(ALICE, "").0, [&team[..], &["push secret/plans", "push public/web"]].concat());
    let (first, next) = list(ALICE, "?n=1");
    assert_eq!(first, team[..1]);
    assert_eq!(list(ALICE, &format!("?n=1&after={}", next.unwrap())).0, team[1..]);
    node.ask_as(ALICE, "GET /api/v1/changes?after=x").expect_error(400, "UNSUPPORTED");
}

#[test]
fn the_largest_repositories_come_first() {
    let node = Node::open();
    for (name, bytes) in [("a", 10), ("b", 3000), ("c", 200), ("d", 200)] {
        node.push_blob(name, &vec![0; bytes]);
        node.push_blob(name, b"{}");
        node.push_manifest(name, "v1", &manifest("m")).expect(201);
    }
    let first = node.ask("GET /api/v1/repositories?sort=size&n=3").expect(200);
    assert_eq!(names(&first), ["b", "c", "d"]);
    let next = first.json()["next"].as_str().unwrap().to_owned();
    let rest = node.ask(&format!("GET /api/v1/repositories?sort=size&n=3&after={next}")).expect(200);
    assert_eq!((names(&rest), &rest.json()["next"]), (vec!["a".to_owned()], &Value::Null));
    node.ask("GET /api/v1/repositories?sort=age").expect_error(400, "UNSUPPORTED");
}

#[test]
fn a_tag_may_be_called_tags() {
    let node = Node::open();
    node.push_manifest("a", "tags", &manifest("x")).expect(201);
    node.ask("DELETE /api/v1/repositories/a/tags/tags").expect(200);
    node.ask("HEAD /v2/a/manifests/tags").expect(404);
}

#[test]
fn docker_search_finds_what_the_caller_may_see() {
    let node = node();
    let find = |headers: &[(&str, &str)]| {
        let answer = node.send("GET /v1/search?q=e&n=25", headers, "").expect(200).json();
        answer["results"].as_array().unwrap().iter().map(|row| row["name"].clone()).collect::<Vec<_>>()
    };
    assert_eq!(find(&[("user-agent", "docker/26.1.5")]), ["public/web"]);
    assert_eq!(find(&[("authorization", BOB)]), ["public/web", "team/app"]);
    // podman does not send credentials here, but does for `/v2/_catalog`, which it tries next.
    node.send("GET /v1/search?q=e", &[("user-agent", "containers/5.24")], "")
        .expect_error(404, "UNSUPPORTED");
    Node::open().send("GET /v1/search?q=e", &[("user-agent", "containers/5.24")], "").expect(200);
}

/// Checks a value with a schema, including all referenced ones.
fn check(document: &Value, schema: &Value, value: &Value, place: &str) {
    if let Some(name) = schema["$ref"].as_str() {
        let name = name.rsplit('/').next().unwrap();
        return check(document, &document["components"]["schemas"][name], value, name);
    }
    // Of several forms, the first applies whose required fields the value has.
    if let Some(forms) = schema["anyOf"].as_array() {
        let fits = |form: &&Value| {
            let mut required = form["required"].as_array().into_iter().flatten();
            (form["type"] == "null") == value.is_null()
                && required.all(|name| value.get(name.as_str().unwrap()).is_some())
        };
        let form =
            forms.iter().find(fits).unwrap_or_else(|| panic!("{place} has none of its forms: {value}"));
        return check(document, form, value, place);
    }
    // Whether it may be null is checked with its type.
    if let Some(properties) = schema["properties"].as_object().filter(|_| !value.is_null()) {
        let object = value.as_object().unwrap_or_else(|| panic!("{place}: {value}"));
        for required in schema["required"].as_array().into_iter().flatten() {
            assert!(object.contains_key(required.as_str().unwrap()), "{place} lacks {required}: {value}");
        }
        for (name, value) in object {
            let schema = properties.get(name).unwrap_or_else(|| panic!("{place}: {name} is not described"));
            check(document, schema, value, &format!("{place}.{name}"));
        }
    }
    if let (Some(schema), Some(object)) = (schema.get("additionalProperties"), value.as_object()) {
        object.values().for_each(|value| check(document, schema, value, place));
    }
    if let Some(items) = schema.get("items") {
        value.as_array().unwrap().iter().for_each(|item| check(document, items, item, place));
    }
    let kind = match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(number) if number.is_f64() => "number",
        Value::Number(_) => "integer",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    };
    let fits = match &schema["type"] {
        Value::String(expected) => expected == kind,
        Value::Array(kinds) => kinds.contains(&json!(kind)),
        _ => true,
    };
    assert!(fits, "{place} is {kind}: {schema}");
}

/// The body of a request with this schema.
fn body(schema: &str, repository: &str) -> Value {
    let grant = json!({ "repositories": "o/**", "permission": "push" });
    match schema {
        "NewTag" => json!({ "tag": "v2", "from": "v1" }),
        "Prune" => json!({ "repository": repository }),
        "Collect" => json!({ "now": true }),
        "NewUser" => json!({ "name": "new", "password": "correct horse" }),
        "ChangedUser" => json!({ "administrator": true }),
        "NewOrganisation" => json!({ "name": "new-one" }),
        "NewIdentity" => json!({ "subject": "1" }),
        "NewMember" => json!({ "role": "owner" }),
        "Team" => json!({ "members": ["u"], "grants": [grant] }),
        "NewToken" => json!({ "owner": "o", "name": "ci", "robot": true, "grants": [grant] }),
        "ChangedRobot" => json!({ "grants": [grant] }),
        "Visibility" => json!({ "repositories": "o/a", "public": true }),
        "ImagesToRestore" | "ImagesToPurge" => json!({ "image": "v1" }),
        "NewName" => json!({ "to": "team/renamed" }),
        other => panic!("{other} needs a body here"),
    }
}

#[test]
fn every_described_operation_answers_as_described() {
    let administrators = vec!["alice".to_owned()];
    let settings = dockless_registry::access::Settings {
        accounts: true,
        issuer: Some("https://login.example".to_owned()),
        administrators,
        ..Default::default()
    };
    let node = Node::guarded_by(&[], settings);
    let post = |path: &str, body: Value| {
        node.send(&format!("POST /api/v1/{path}"), &[("authorization", ALICE)], body.to_string()).json()
    };
    let document = node.ask("GET /api/v1/openapi.json").expect(200).json();
    let mut answered = 0;
    for (path, operations) in document["paths"].as_object().unwrap() {
        for (method, operation) in operations.as_object().unwrap() {
            // Each operation has its own repository, because some delete it.
            let repository = format!("team/{}", operation["operationId"].as_str().unwrap().to_lowercase());
            let headers = [("authorization", ALICE), ("content-type", OCI_MANIFEST)];
            for content in ["{}", "free"] {
                let digest = Digest::sha256(content.as_bytes());
                let line = format!("POST /v2/{repository}/blobs/uploads/?digest={digest}");
                node.send(&line, &headers, content).expect(201);
            }
            let mut pushed = String::from_utf8(manifest("m")).unwrap();
            if path.contains("/files/") || path.contains("/content/") {
                pushed = pushed.replace("oci.empty.v1", "oci.image.config.v1");
            }
            node.send(&format!("PUT /v2/{repository}/manifests/v1"), &headers, pushed).expect(201);
            if path.starts_with("/bin") {
                node.send(&format!("DELETE /v2/{repository}/manifests/v1"), &headers, "").expect(202);
            }
            if path == "/unreserve" {
                node.send(&format!("DELETE /api/v1/repositories?name={repository}"), &headers, "")
                    .expect(200);
            }
            post("users", json!({ "name": "u", "password": "correct horse" }));
            post("organisations", json!({ "name": "o", "owner": "u" }));
            post("organisations/o/members/alice", json!({ "role": "owner" }));
            post("organisations/o/members/u", json!({ "role": "member" }));
            post("organisations/o/teams/t", body("Team", ""));
            let token = match operation["requestBody"].to_string().contains("ChangedRobot") {
                true => post(
                    "tokens",
                    json!({ "owner": "o", "name": "changed", "robot": true, "grants": body("Team", "")["grants"] }),
                ),
                false => post("tokens", json!({ "owner": "u", "name": repository })),
            };
            let free = Digest::sha256(b"free");
            let digest = if path.contains("blobs") { free } else { Digest::sha256(&manifest("m")) };
            let filled = path
                .replace("{repository}", &repository)
                .replace("{tag}", "v1")
                .replace("{reference}", "v1")
                .replace("{digest}", digest.as_str())
                .replace("{user}", "u")
                .replace("{organisation}", "o")
                .replace("{team}", "t")
                .replace("{volume}", "data")
                .replace("{token}", token["id"].as_str().unwrap());
            let named = if method == "delete" && path != "/uploads" { "name" } else { "repository" };
            let named = if path == "/vulnerabilities" { "q" } else { named };
            let line = format!("{} /api/v1{filled}?{named}={repository}", method.to_uppercase());
            // These nodes have no volumes, audit events or settings in the ledger, and the image has no file to download.
            if path == "/settings" {
                node.send(&line, &headers[..1], r##"{"text":"# none"}"##).expect(404);
                continue;
            } else if path.starts_with("/settings/") || path.contains("/rules") || path == "/audit" {
                let (line, body) = (
                    line.replace(['{', '}'], ""),
                    if path.ends_with("undo") { "{}" } else { r#"{"value":1}"# },
                );
                node.send(&line, &headers[..1], body).expect(404);
                continue;
            } else if path == "/replication" {
                node.send(&line, &headers[..1], r#"{"name":"backup"}"#).expect(404);
                continue;
            } else if path == "/running" && method == "delete" {
                // No machine has reported.
                node.send(&line, &headers[..1], "").expect_error(404, "NAME_UNKNOWN");
                continue;
            } else if path.starts_with("/volumes") {
                node.send(&line, &headers[..1], "{}").expect_error(404, "UNSUPPORTED");
                continue;
            } else if path.contains("/scans/") && method == "post" {
                // No scan is configured.
                node.send(&line, &headers[..1], "").expect_error(400, "UNSUPPORTED");
                continue;
            } else if path.contains("/content/") {
                node.send(&format!("{line}&path=/none"), &headers[..1], "").expect(404);
                continue;
            }
            let schema = operation["requestBody"]["content"]["application/json"]["schema"]["$ref"].as_str();
            let body = schema.map(|schema| body(schema.rsplit('/').next().unwrap(), &repository).to_string());
            let answer = node.send(&line, &headers[..1], body.unwrap_or_default());
            // These nodes are not in a swarm and do not use TLS.
            if matches!(
                path.as_str(),
                "/swarm" | "/swarm/transfers" | "/swarm/safety" | "/cluster" | "/caches" | "/trust"
            ) {
                answer.expect_error(404, "UNSUPPORTED");
                continue;
            }
            let schema = &operation["responses"]["200"]["content"]["application/json"]["schema"];
            check(&document, schema, &answer.expect(200).json(), &line);
            answered += 1;
        }
    }
    assert_eq!(answered, 60);
}

#[test]
fn invalid_names_in_a_path_are_refused() {
    let node = node();
    for (method, path) in [("GET", "A/tags"), ("DELETE", "a/blobs/x"), ("DELETE", "a/tags/.x")] {
        node.send(&format!("{method} /api/v1/repositories/{path}"), &[("authorization", ALICE)], "")
            .expect(400);
    }
}

#[test]
fn no_administrator_reaches_the_operations_of_the_admin_socket() {
    let administrators = vec!["alice".to_owned()];
    let settings = dockless_registry::access::Settings { administrators, ..Default::default() };
    let node = Node::guarded_by(&[], settings);
    let all = Operation::ALL.iter().map(|operation| operation.declaration());
    let of_operator = Vec::from_iter(all.filter(|one| one.requires == Requirement::Operator));
    assert!(of_operator.len() > 5);
    for one in of_operator {
        let line = format!("{} /api/v1{}", one.method.as_str(), one.path.replace(['{', '}'], ""));
        node.send(&line, &[("authorization", ALICE)], "{}").expect(403);
    }
}

#[test]
fn accounts_log_in_to_the_registry_and_see_their_repositories() {
    let administrators = vec!["alice".to_owned()];
    let settings =
        dockless_registry::access::Settings { accounts: true, administrators, ..Default::default() };
    let node = Node::guarded_by(&[], settings);
    let post = |authorization: &str, path: &str, body: Value| {
        node.send(&format!("POST /api/v1/{path}"), &[("authorization", authorization)], body.to_string())
    };
    post(ALICE, "users", json!({ "name": "carol", "password": "correct horse" })).expect(200);
    let carol = format!("Basic {}", STANDARD.encode("carol:correct horse"));
    let push = |authorization: &str, repository: &str| {
        let headers = [("authorization", authorization), ("content-type", OCI_MANIFEST)];
        let line = format!("POST /v2/{repository}/blobs/uploads/?digest={}", Digest::sha256(b"{}"));
        let blob = node.send(&line, &headers, "{}");
        if blob.status != 201 {
            return blob;
        }
        node.send(&format!("PUT /v2/{repository}/manifests/v1"), &headers, manifest("m"))
    };
    push(&carol, "carol/app").expect(201);
    push(&carol, "team/app").expect_error(403, "DENIED");
    push(ALICE, "team/app").expect(201);
    let list = node.ask_as(&carol, "GET /api/v1/repositories").expect(200);
    assert_eq!(names(&list), ["carol/app"]);
    node.ask("GET /v2/carol/app/manifests/v1").expect(401);
    post(&carol, "public", json!({ "repositories": "carol/app", "public": true })).expect(200);
    post(&carol, "public", json!({ "repositories": "team/app", "public": true })).expect_error(403, "DENIED");
    node.ask("GET /v2/carol/app/manifests/v1").expect(200);
    assert_eq!(names(&node.ask("GET /api/v1/repositories").expect(200)), ["carol/app"]);
    let token = post(&carol, "tokens", json!({ "name": "laptop" })).expect(200).json();
    let bearer = format!("Bearer {}", token["token"].as_str().unwrap());
    assert_eq!(node.ask_as(&bearer, "GET /api/v1/user").expect(200).json()["user"], "carol");
    node.ask_as(&bearer, &format!("DELETE /api/v1/tokens/{}", token["id"].as_str().unwrap())).expect(200);
    node.ask_as(&bearer, "GET /api/v1/user").expect(401);
    post(&carol, "users", json!({ "name": "dave" })).expect_error(403, "DENIED");
    node.ask("GET /api/v1/users").expect(401);
    Node::open().ask("GET /api/v1/users").expect_error(404, "UNSUPPORTED");
}
