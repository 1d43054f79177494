//! OIDC tokens of workloads as the passwords of robots.

use std::sync::{Arc, Mutex};

use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::rsa::KeySize;
use aws_lc_rs::signature::{
    ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair as _, RSA_PKCS1_SHA256, RsaKeyPair,
};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use dockless_runtime::Runtime;
use dockless_runtime::disk::{RealDisk, write_file_durable};
use dockless_testkit::command::{CommandResult, on};
use dockless_testkit::process::Options;
use dockless_testkit::{ImageBuilder, Process};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;

use super::site::text;
use super::until;

enum Key {
    Rsa(RsaKeyPair),
    Curve(EcdsaKeyPair),
}

impl Key {
    fn curve() -> Self {
        Self::Curve(EcdsaKeyPair::generate(&ECDSA_P256_SHA256_FIXED_SIGNING).unwrap())
    }

    fn set(&self, id: &str) -> Value {
        let key = match self {
            Self::Rsa(key) => {
                let (n, e) = (key.public_key().modulus(), key.public_key().exponent());
                let [n, e] = [n.big_endian_without_leading_zero(), e.big_endian_without_leading_zero()]
                    .map(|part| BASE64.encode(part));
                json!({ "kty": "RSA", "kid": id, "n": n, "e": e })
            }
            Self::Curve(key) => {
                let (x, y) = key.public_key().as_ref()[1..].split_at(32);
                json!({ "kty": "EC", "kid": id, "crv": "P-256", "x": BASE64.encode(x), "y": BASE64.encode(y) })
            }
        };
        json!({ "keys": [key] })
    }

    fn sign(&self, id: &str, claims: &Value) -> String {
        let header =
            json!({ "alg": if matches!(self, Self::Rsa(_)) { "RS256" } else { "ES256" }, "kid": id });
        let signed = format!("{}.{}", BASE64.encode(header.to_string()), BASE64.encode(claims.to_string()));
        let signature = match self {
            Self::Rsa(key) => {
                let mut signature = vec![0; key.public_modulus_len()];
                key.sign(&RSA_PKCS1_SHA256, &SystemRandom::new(), signed.as_bytes(), &mut signature).unwrap();
                signature
            }
            Self::Curve(key) => key.sign(&SystemRandom::new(), signed.as_bytes()).unwrap().as_ref().to_vec(),
        };
        format!("{signed}.{}", BASE64.encode(signature))
    }
}

/// Serves a description and `keys`; returns the address.
async fn issuer(keys: Arc<Mutex<Value>>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = format!("http://{}", listener.local_addr().unwrap());
    let description = json!({ "jwks_uri": format!("{address}/keys") });
    Runtime::real().spawn("issuer", async move {
        while let Ok((socket, _)) = listener.accept().await {
            let (mut socket, mut request) = (BufReader::new(socket), String::new());
            while !request.ends_with("\r\n\r\n") && socket.read_line(&mut request).await.unwrap() > 0 {}
            let body = if request.starts_with("GET /keys") {
                keys.lock().unwrap().clone()
            } else {
                description.clone()
            };
            socket
                .write_all(format!("HTTP/1.1 200 OK\r\nconnection: close\r\n\r\n{body}").as_bytes())
                .await
                .unwrap();
        }
    });
    address
}

/// A node with the organisation `acme`, and the files of its configuration.
fn start(issuers: &str, files: &[(&str, String)]) -> Process {
    let directory = Arc::new(tempfile::tempdir().unwrap());
    let settings = (
        "node.toml",
        format!("access = {{ accounts = true, refresh_lifetime = '1d', issuers = [{issuers}] }}"),
    );
    for (name, text) in files.iter().chain([&settings]) {
        write_file_durable(&RealDisk, &directory.path().join(name), text.as_bytes(), true).unwrap();
    }
    let arguments = vec!["--config".to_owned(), "node.toml".to_owned()];
    let node = Process::start_in(directory, &Options { arguments, ..Options::default() });
    run(&node, "org add acme").expect(0);
    node
}

fn run(node: &Process, command: &str) -> CommandResult {
    on(&node.data(), &command.split(' ').collect::<Vec<_>>())
}

fn now_s() -> u64 {
    Runtime::real().clock.unix_ms() / 1000
}

const ROBOT: &str = "token add ci --for acme --robot --grant acme/app=push --json";

#[tokio::test]
async fn a_job_logs_in_with_the_token_of_its_platform() {
    let key = Key::Rsa(RsaKeyPair::generate(KeySize::Rsa2048).unwrap());
    let keys = Arc::new(Mutex::new(key.set("1")));
    let url = issuer(keys.clone()).await;
    let node = start(&format!("{{ name = 'github', url = '{url}', audience = 'registry' }}"), &[]);
    for (words, reason) in [
        ("--issuer other --claim repository=acme/app", "it has: github"),
        ("--issuer github --claim ref=refs/heads/main", "whose workload"),
        ("--issuer github --claim repository=acme*", "whose workload"),
    ] {
        run(&node, &format!("{ROBOT} {words}")).expect(1).assert_stderr(reason);
    }
    let words = format!("{ROBOT} --issuer github --claim repository=acme/app --claim ref=refs/tags/*");
    let made = run(&node, &words).expect(0).json();
    assert_eq!((&made["token"], &made["signing_secret"]), (&Value::Null, &Value::Null));

    let good = json!({ "iss": url, "aud": "registry", "exp": now_s() + 600, "repository": "acme/app", "ref": "refs/tags/v1" });
    let with = |name: &str, value: Value| {
        let mut claims = good.clone();
        claims[name] = value;
        key.sign("1", &claims)
    };
    let token = key.sign("1", &good);
    let job = node.client().with_login("acme+ci", &token);
    job.push_image("acme/app", Some("1"), &ImageBuilder::new(1).build()).await;
    job.post("/v2/acme/other/blobs/uploads/").send().await.expect(403);

    let log_in = async |user: &str, token: &str| {
        let target = "/v2/token?offline_token=true&scope=repository:acme/app:pull";
        node.client().with_basic(user, token).get(target).send().await
    };
    let unsigned = format!("{}.{}.", BASE64.encode(r#"{"alg":"none"}"#), BASE64.encode(good.to_string()));
    for (user, token, reason) in [
        ("acme+other", token.clone(), "no robot"),
        ("acme+ci", with("repository", "acme/app2".into()), "no robot"),
        ("acme+ci", with("ref", Value::Null), "no robot"),
        ("acme+ci", with("aud", "cloud".into()), "another audience"),
        ("acme+ci", with("exp", (now_s() - 1).into()), "expired"),
        ("acme+ci", with("exp", Value::Null), "lacks"),
        ("acme+ci", with("nbf", (now_s() + 300).into()), "not valid yet"),
        ("acme+ci", with("iss", "https://other.test".into()), "access.issuers"),
        ("acme+ci", Key::curve().sign("1", &good), "no key"),
        ("acme+ci", unsigned, "no key"),
    ] {
        let refused = log_in(user, &token).await.expect(401);
        assert!(text(&refused).contains(reason), "{reason}: {refused:?}");
    }

    // Nothing that it gets outlasts the token or the robot.
    let issued = log_in("acme+ci", &with("exp", (now_s() + 100).into())).await.expect(200).json();
    assert!(issued["expires_in"].as_u64().unwrap() <= 100 && issued["refresh_token"].is_null(), "{issued}");
    node.client().post("/login").body(format!("user=acme%2Bci&password={token}")).send().await.expect(422);
    let derived = json!({ "owner": "acme", "name": "more", "robot": true, "grants": [{ "repositories": "acme/app", "permission": "pull" }] });
    node.client()
        .with_basic("acme+ci", &token)
        .post("/api/v1/tokens")
        .body(derived.to_string())
        .send()
        .await
        .expect(403);

    let next = Key::curve();
    *keys.lock().unwrap() = next.set("2");
    until("the new key counts", async || log_in("acme+ci", &next.sign("2", &good)).await.status == 200).await;
    log_in("acme+ci", &token).await.expect(401);

    let bearer = format!("Bearer {}", issued["token"].as_str().unwrap());
    let pull =
        async || node.client().get("/v2/acme/app/manifests/1").header("authorization", &bearer).send().await;
    pull().await.expect(200);
    run(&node, &format!("token rm {}", made["id"].as_str().unwrap())).expect(0);
    pull().await.expect(401);
}

#[tokio::test]
async fn clusters_with_the_same_address_are_told_apart_by_their_keys() {
    let (url, keys) = ("https://kubernetes.default.svc", [Key::curve(), Key::curve()]);
    let issuers = ["test", "live"].map(|name| {
        format!("{{ name = '{name}', url = '{url}', audience = 'registry', keys_file = '{name}' }}")
    });
    let node = start(
        &issuers.join(","),
        &[("test", keys[0].set("1").to_string()), ("live", keys[1].set("1").to_string())],
    );
    run(&node, &format!("{ROBOT} --issuer live --claim kubernetes.io.namespace=ci")).expect(0);
    for (key, namespace, status) in [(1, "ci", 200), (1, "default", 401), (0, "ci", 401)] {
        let claims = json!({ "iss": url, "aud": ["registry"], "exp": now_s() + 600, "kubernetes.io": { "namespace": namespace } });
        node.client()
            .with_basic("acme+ci", &keys[key].sign("1", &claims))
            .get("/v2/")
            .send()
            .await
            .expect(status);
    }
}
