//! The guides to accounts, tokens and the logins of CI jobs.

use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair as _};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use serde_json::{Value, json};

use super::{Lan, Machine, block, blocks, commands, fill};
use crate::inside::tool::contains_all;

const ACCOUNTS: &str = "docs/guides/accounts.md";
const TOKENS: &str = "docs/guides/tokens.md";
const CI: &str = "docs/guides/ci.md";

/// A command that pushes the image `you/app:1` under another name.
fn push(image: &str) -> String {
    format!("docker tag you/app:1 {image}\ndocker push {image}")
}

fn machine_with_an_image() -> Machine {
    let machine = Machine::new();
    machine.docker().build(&machine.sandbox, "you/app:1", 7);
    machine
}

#[test]
fn a_team_member_pushes_until_the_account_is_disabled() {
    let machine = machine_with_an_image();
    let lines = commands(ACCOUNTS, "Turn on logins");
    let [serve, add_root, add_alice, add_bob, of_alice @ ..] = &lines[..] else { panic!("{lines:?}") };
    machine.serve(serve);
    let [_, alice, bob] = [add_root, add_alice, add_bob].map(|line| machine.add_user(line));
    machine.run("dockless trust registry.lan:5000 --yes");
    machine.run(&of_alice[1]);
    machine.shell(&of_alice[2]).fails();
    contains_all(&machine.as_user("alice", &alice, of_alice), &["Login Succeeded", "Pushed"]);

    machine.run(&block(ACCOUNTS, "Share with a team"));
    let to_site = push("registry.lan:5000/acme/web/site:1");
    machine.as_user("bob", &bob, &[of_alice[0].clone(), to_site.clone()]);
    contains_all(&machine.shell(&push("registry.lan:5000/acme/other:1")).fails(), &["bob may not push here"]);

    contains_all(&machine.run(&block(ACCOUNTS, "Set rules for an organisation")), &["builds", "releases"]);
    machine.run(&push("registry.lan:5000/acme/web/site:v1"));
    contains_all(&machine.shell("dockless rm acme/web/site:v1").fails(), &["immutable"]);

    machine.run(&block(ACCOUNTS, "Take access away"));
    // Everybody may see that the registry has this image, which must not let the push succeed.
    contains_all(&machine.shell(&to_site).fails(), &["password or token is wrong"]);
    machine.run("docker logout registry.lan:5000; docker pull registry.lan:5000/acme/web/site:1");
    machine.shell("docker pull registry.lan:5000/alice/app:1").fails();
}

#[test]
fn tokens_log_in_until_they_are_revoked() {
    let machine = machine_with_an_image();
    machine.serve("dockless serve --listen 0.0.0.0:5000 --accounts");
    let password = machine.add_user("dockless user add alice");
    machine.run("dockless org add acme; dockless trust registry.lan:5000 --yes");
    let login = "docker login registry.lan:5000".to_owned();
    machine.as_user("alice", &password, std::slice::from_ref(&login));
    let add = |section: &str| -> Value {
        serde_json::from_str(&machine.shell(&format!("{} --json", commands(TOKENS, section)[0])).ok())
            .unwrap()
    };
    let laptop = add("A token for a laptop");
    let of_laptop = [login, push("registry.lan:5000/alice/app:1")];
    machine.as_user("alice", laptop["token"].as_str().unwrap(), &of_laptop);

    let robot = add("A robot for a program");
    let of_robot = &commands(TOKENS, "A robot for a program")[1..];
    machine.run(&of_robot[1]);
    let login = fill(&of_robot[0], &[("login", "login --password-stdin")]);
    machine.shell(&login).input(robot["token"].as_str().unwrap()).ok();
    contains_all(&machine.run(&of_robot[2]), &["digest: sha256:"]);
    machine.shell(&of_laptop[1]).fails();

    let revoke = fill(&block(TOKENS, "Revoke a token"), &[("ID", robot["id"].as_str().unwrap())]);
    contains_all(&machine.run(&revoke), &["laptop", "acme+ci"]);
    contains_all(&machine.shell(&of_robot[2]).fails(), &["password or token is wrong"]);
}

/// The key set of an issuer with one key.
fn key_set(key: &EcdsaKeyPair) -> String {
    let (x, y) = key.public_key().as_ref()[1..].split_at(32);
    let key =
        json!({ "kty": "EC", "kid": "1", "crv": "P-256", "x": BASE64.encode(x), "y": BASE64.encode(y) });
    json!({ "keys": [key] }).to_string()
}

/// The OIDC token of a job, valid for ten minutes.
fn id_token(key: &EcdsaKeyPair, now: u64, mut claims: Value) -> String {
    claims["aud"] = "registry.example.org".into();
    claims["exp"] = (now + 600).into();
    let parts = [json!({ "alg": "ES256", "kid": "1" }), claims].map(|part| BASE64.encode(part.to_string()));
    let signed = parts.join(".");
    format!("{signed}.{}", BASE64.encode(key.sign(&SystemRandom::new(), signed.as_bytes()).unwrap()))
}

#[test]
fn a_job_pushes_with_the_token_of_its_platform() {
    const PLATFORM: &str = "http://127.0.0.1:8000";
    let machine = machine_with_an_image();
    let key = EcdsaKeyPair::generate(&ECDSA_P256_SHA256_FIXED_SIGNING).unwrap();
    machine.run("mkdir -p /etc/dockless/.well-known");
    machine.sandbox.write("etc/dockless/cluster.jwks", &key_set(&key));
    let discovery = json!({ "issuer": PLATFORM, "jwks_uri": format!("{PLATFORM}/cluster.jwks") });
    machine.sandbox.write("etc/dockless/.well-known/openid-configuration", &discovery.to_string());
    let files = "python3 -m http.server --bind 127.0.0.1 --directory /etc/dockless";
    let _platform = machine.start("platform", files, &format!("curl --fail {PLATFORM}"));

    machine.serve("dockless serve --listen 0.0.0.0:443 --accounts");
    let issuers = &blocks(CI, "Name the issuers", "toml")[0];
    let issuers = fill(issuers, &[("https://token.actions.githubusercontent.com", PLATFORM)]);
    machine.shell("dockless settings apply -").input(&format!("access.accounts = true\n{issuers}")).ok();
    machine.run("dockless org add acme; dockless trust https://registry.example.org --yes");
    contains_all(&machine.run(&block(CI, "Add robots")), &["acme+release", "acme+builder"]);

    let now: u64 = machine.shell("date +%s").ok().trim().parse().unwrap();
    let job = |robot: &str, claims: Value| {
        let commands = fill(&block(CI, "Log in from the job"), &[("acme+release", robot)]);
        machine.shell(&commands).env("ID_TOKEN", id_token(&key, now, claims))
    };
    let on = |name: &str| json!({ "iss": PLATFORM, "sub": "job", "repository": "acme/app", "ref": name });
    contains_all(&job("acme+release", on("refs/heads/main")).fails(), &["unauthorized"]);
    contains_all(&job("acme+release", on("refs/tags/v1")).ok(), &["Pushed"]);
    let of_pod =
        json!({ "iss": "https://kubernetes.default.svc", "sub": "system:serviceaccount:ci:builder" });
    contains_all(&job("acme+builder", of_pod).ok(), &["digest: sha256:"]);
}

#[test]
fn a_merge_brings_the_users_of_a_member_to_the_others() {
    let lan = Lan::new(&["a", "b"]);
    lan.run(
        "a$ dockless serve --accounts
         a$ dockless swarm create
         b$ dockless serve --accounts
         b$ dockless user add bob
         b$ dockless swarm join dls1-…",
    );
    let (a, b) = (lan.machine("a"), lan.machine("b"));
    a.until("dockless swarm status | grep 'separate accounts'");
    let lines = commands("docs/guides/merge-accounts.md", "Merge");
    let [dry_run, merge] = &lines[..] else { panic!("{lines:?}") };
    contains_all(&b.run(dry_run), &["adds the user bob"]);
    assert!(!a.run("dockless user ls").contains("bob"));
    b.run(&format!("{merge} --yes"));
    a.until("dockless user ls | grep bob");
}
