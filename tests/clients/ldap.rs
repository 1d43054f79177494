//! Logins at Debian's slapd: the walk-through of `docs/guides/ldap.md`, odd names, outages, and removals seen by all members.

mod administration;
mod slapd;

use std::net::TcpListener;
use std::time::Duration;

use dockless_testkit::Response;
use dockless_testkit::client::basic;
use dockless_testkit::process::{Options, free_port};
use dockless_testkit::wait::blocking::{let_pass, until};
use serde_json::Value;

use self::slapd::{PASSWORD, Slapd, dn};
use crate::guides::{Machine, blocks};
use crate::inside::Node;
use crate::inside::tool::contains_all;

const PAGE: &str = "docs/guides/ldap.md";

#[test]
fn section_connect_a_directory() {
    let machine = Machine::new();
    // The first server is down.
    machine.sandbox.write("etc/hosts", "192.168.77.1 ldap1.example.org\n192.168.77.2 ldap2.example.org\n");
    let serve = format!("{} -h 'ldaps://192.168.77.2 ldap://127.0.0.1'", slapd::prepare(&machine.sandbox));
    let _slapd = machine.start("slapd", &serve, "ldapwhoami -x -H ldap://127.0.0.1");
    let _node = machine.start("node", "dockless serve", "dockless healthcheck");
    let engine = machine.docker();
    engine.build(&machine.sandbox, "you/app:1", 1);
    let settings = &blocks(PAGE, "Connect a directory", "toml")[0];
    machine.sandbox.write("ldap.toml", &format!("{settings}check_every = '1s'"));
    let commands = blocks(PAGE, "Connect a directory", "sh");
    machine.shell(&commands[0]).ok();
    let of_alice: Vec<String> = commands[1].lines().map(str::to_owned).collect();
    contains_all(&machine.as_user("alice", PASSWORD, &of_alice), &["Login Succeeded", "digest: sha256:"]);
    assert!(!machine.shell("dockless settings show").ok().contains("reader"));

    let login =
        |user: &str| machine.shell(&format!("{} -u {user} --password-stdin", of_alice[0])).input(PASSWORD);
    contains_all(&login("carol").fails(), &["none of `ldap.allowed_groups`"]);
    machine.shell(&slapd::modify("ldap://127.0.0.1")).input(&removal("Alice")).ok();
    machine.until(&format!("{} 2>&1 | grep 'password or token is wrong'", of_alice[2]));

    machine.shell("dockless user add bob").ok();
    login("bob").fails();
    machine.shell(&blocks(PAGE, "Move an account to the directory", "sh")[0]).ok();
    login("bob").ok();
    contains_all(&machine.shell("dockless user ls").ok(), &["administrator by group"]);
    contains_all(&machine.shell("dockless user password bob").fails(), &["change the password there"]);
    let of_windows = format!("access.accounts = true\n{}", blocks(PAGE, "Active Directory", "toml")[0]);
    machine.shell("dockless settings diff -").input(&of_windows).ok();
}

fn removal(cn: &str) -> String {
    format!("dn: {}\nchangetype: delete\n", dn(cn))
}

fn start(variables: &[(&str, &str)]) -> Node {
    let environment = variables.iter().map(|(name, value)| (format!("DOCKLESS_{name}"), (*value).to_owned()));
    Node::with(&Options { environment: environment.collect(), ..Options::default() })
}

/// Applies the settings of the manual, with other servers and further lines.
#[track_caller]
fn connect(node: &Node, slapd: &Slapd, servers: &[String], further: &str) {
    let key_of = |line: &str| line.split(' ').next().unwrap().to_owned();
    let own = format!("servers = {servers:?}\n{further}");
    let replaced: Vec<_> = own.lines().map(key_of).chain(["allowed_groups".to_owned()]).collect();
    let manual = &blocks(PAGE, "Connect a directory", "toml")[0];
    let kept: Vec<_> = manual.lines().filter(|line| !replaced.contains(&key_of(line))).collect();
    let text = format!("{}\n{own}", kept.join("\n"));
    // Members say which settings they understand soon after they have joined.
    until("the settings are applied", || {
        let output = node.command("settings apply -").within(slapd.sandbox.path("")).input(&text).run();
        assert!(output.succeeded() || output.to_string().contains("would ignore"), "{output}");
        output.succeeded()
    });
}

fn get(node: &Node, target: &str, (header, value): (&str, &str)) -> Response {
    node.block_on(node.client().get(target).header(header, value).send())
}

fn log_in(node: &Node, user: &str, password: &str) -> Response {
    get(node, "/v2/token?scope=repository:acme/app:push", ("authorization", &basic(user, password)))
}

fn log_in_to_console(node: &Node, user: &str) -> Response {
    let form = format!("user={user}&password={}", PASSWORD.replace(' ', "+"));
    node.block_on(node.client().post("/login").body(form).send())
}

/// The value of the cookie of a new session.
fn session(node: &Node, user: &str) -> String {
    let response = log_in_to_console(node, user).expect(303);
    response.header("set-cookie").unwrap().split(['=', ';']).nth(1).unwrap().to_owned()
}

fn page(node: &Node, target: &str, session: &str) -> Response {
    get(node, target, ("cookie", &format!("dockless-{}={session}", node.address().port())))
}

fn token(node: &Node, user: &str) -> String {
    let added = node.command(&format!("token add laptop --json --for {user}")).ok();
    serde_json::from_str::<Value>(&added).unwrap()["token"].as_str().unwrap().to_owned()
}

fn text(response: Response) -> String {
    String::from_utf8_lossy(&response.body).into_owned()
}

#[test]
fn names_stay_text_and_an_empty_password_never_binds() {
    let (slapd, node) = (Slapd::new(), Node::start());
    let image = dockless_testkit::ImageBuilder::new(1).build();
    node.block_on(node.client().push_image("team/app", Some("1"), &image));
    connect(&node, &slapd, &[format!("ldap://127.0.0.1:{}", slapd.plain_port)], "");
    for (user, password) in [
        ("alice", ""),
        ("alice", "\0"),
        ("", PASSWORD),
        ("ali*", PASSWORD),
        ("*", PASSWORD),
        ("alice)(uid=alice", PASSWORD),
        (r"\61lice", PASSWORD),
        ("alice ", PASSWORD),
    ] {
        log_in(&node, user, password).expect(401);
    }
    assert!(!slapd.log().contains("BIND dn=\"cn=Alice"), "{}", slapd.log());
    for _ in 0..2 {
        log_in(&node, "carol", "wrong").expect(401);
    }
    assert_eq!(slapd.log().matches(&format!("BIND dn=\"{}\" method", dn("Carol"))).count(), 1);
    log_in(&node, "ALICE", PASSWORD).expect(200);
    contains_all(&slapd.log(), &["STARTTLS", "BIND dn=\"cn=Alice"]);
    log_in(&node, "Dana (*)", PASSWORD).expect(200);
    let users: Value = serde_json::from_str(&node.command("user ls --json").ok()).unwrap();
    let users =
        users["users"].as_array().unwrap().iter().map(|user| format!("{} {}", user["name"], user["groups"]));
    assert_eq!(Vec::from_iter(users), [r#""alice" ["web-developers"]"#, r#""dana" ["web-developers"]"#]);

    // No first login takes over a namespace, or the account of an earlier person.
    slapd.change(&format!("{}\n{}", removal("Carol"), slapd::person("dana", "Carol")));
    for user in ["library", "team", "dana"] {
        contains_all(&text(log_in(&node, user, PASSWORD).expect(401)), &["dockless user link"]);
    }
    contains_all(&text(log_in_to_console(&node, "team").expect(403)), &["images below team/"]);
    node.command("user add team --ldap --take-over").ok();
    log_in(&node, "team", PASSWORD).expect(200);
}

#[test]
fn a_group_counts_by_its_dn_or_by_a_name_that_no_other_group_has() {
    let (slapd, node) = (Slapd::new(), Node::start());
    let servers = [format!("ldaps://127.0.0.1:{}", slapd.tls_port)];
    slapd.change(&format!(
        "dn: ou=clubs,ou=groups,dc=example,dc=org\nobjectClass: organizationalUnit\n\n\
         dn: cn=Platform,ou=clubs,ou=groups,dc=example,dc=org\nobjectClass: groupOfNames\n\
         cn: cn=platform,ou=groups,dc=example,dc=org\nmember: {}\n",
        dn("Carol")
    ));
    let statuses = || {
        ["bob", "carol"]
            .map(|user| get(&node, "/api/v1/status", ("authorization", &basic(user, PASSWORD))).status)
    };
    connect(&node, &slapd, &servers, "");
    assert_eq!(statuses(), [403, 403]);
    connect(&node, &slapd, &servers, "administrator_groups = ['CN=platform, ou=groups,dc=example,dc=org']");
    assert_eq!(statuses(), [200, 403]);
    connect(&node, &slapd, &servers, "administrator_groups = ['cn=platform,ou=groups,dc=example,dc=org']");
    assert_eq!(statuses(), [200, 403]);
}

#[test]
fn an_account_that_has_ended_loses_its_tokens() {
    let (slapd, node) = (Slapd::new(), Node::start());
    connect(&node, &slapd, &[format!("ldaps://127.0.0.1:{}", slapd.tls_port)], "check_every = '1s'");
    log_in(&node, "carol", PASSWORD).expect(200);
    let token = token(&node, "carol");
    log_in(&node, "carol", &token).expect(200);
    // Only the control "relax rules" lets a client write this attribute.
    slapd.change(&format!(
        "dn: {}\ncontrol: 1.3.6.1.4.1.4203.666.5.12\nchangetype: modify\nadd: pwdEndTime\npwdEndTime: 20240101000000Z\n",
        dn("Carol")
    ));
    until("the token is refused", || log_in(&node, "carol", &token).status == 401);
}

#[test]
fn an_outage_is_503_and_revokes_nothing() {
    let (mut slapd, node) = (Slapd::new(), Node::start());
    let server = format!("ldaps://127.0.0.1:{}", slapd.tls_port);
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    connect(
        &node,
        &slapd,
        &[format!("ldaps://{}", silent.local_addr().unwrap()), server.clone()],
        "check_every = '1s'",
    );
    let (session, token) = (session(&node, "alice"), token(&node, "alice"));
    drop(silent);
    node.command("user add root --password-stdin").input(PASSWORD).ok();
    slapd.stop();
    until("the last check is too old", || log_in(&node, "alice", &token).status == 503);
    for password in [PASSWORD, "wrong"] {
        log_in(&node, "alice", password).expect_error(503, "UNAVAILABLE");
    }
    log_in_to_console(&node, "alice").expect(503);
    contains_all(&text(page(&node, "/account", &session).expect(503)), &["<html", "cannot be checked"]);
    page(&node, "/login", &session).expect(200);
    log_in(&node, "root", PASSWORD).expect(200);
    node.block_on(node.problems().show("access", "warning", &server));
    node.command("public add acme/**").ok();
    let of_alice = ("authorization", &basic("alice", PASSWORD)[..]);
    get(&node, "/v2/token?scope=repository:acme/app:pull", of_alice).expect(200);
    get(&node, "/v2/acme/app/tags/list", of_alice).expect(404);
    get(&node, "/v2/alice/app/tags/list", of_alice).expect(503);
    slapd.start();
    node.block_on(node.problems().clear("access"));
    until("the directory is back", || log_in(&node, "alice", &token).status == 200);
    page(&node, "/account", &session).expect(200);

    // Nor does a mistake in the settings count as a removal.
    slapd.sandbox.write("wrong-password", "wrong");
    for (server, mistake) in [
        (server.clone(), "bind_password_file = 'wrong-password'"),
        (server.clone(), "user_base = 'ou=nobody,dc=example,dc=org'"),
        (server.clone(), "group_base = 'ou=nobody,dc=example,dc=org'"),
        (server.replace("127.0.0.1", "localhost"), ""),
    ] {
        connect(&node, &slapd, &[server], mistake);
        assert_eq!(log_in(&node, "alice", &token).status, 503, "{mistake}");
    }
    connect(&node, &slapd, &[server], "");
    page(&node, "/account", &session).expect(200);
}

#[test]
fn a_login_for_docker_hub_never_reaches_the_directory() {
    let (slapd, hub) = (Slapd::new(), Node::start());
    let node = Node::start();
    let upstream = format!("[[upstream]]\naddress = 'docker.io=http://{}'", hub.host());
    connect(&node, &slapd, &[format!("ldaps://127.0.0.1:{}", slapd.tls_port)], &upstream);
    node.command("public add docker.io/**").ok();
    for (password, scope, status) in [
        ("of the hub", "library/alpine:pull", 200),
        ("dckr_pat_1", "library/alpine:pull", 200),
        ("dckr_pat_1", "alice/app:push", 401),
    ] {
        let client = node.client().with_basic("alice", password);
        let request =
            client.get(&format!("/v2/token?scope=repository:{scope}")).header("user-agent", "docker/28");
        node.block_on(request.send()).expect(status);
    }
    assert!(!slapd.log().contains("BIND dn=\"cn=Alice"), "{}", slapd.log());
}

#[test]
fn without_ids_a_token_does_not_pass_to_the_next_owner_of_the_name() {
    let (slapd, node) = (Slapd::without_ids(), Node::start());
    connect(&node, &slapd, &[format!("ldaps://127.0.0.1:{}", slapd.tls_port)], "check_every = '1s'");
    log_in(&node, "carol", PASSWORD).expect(200);
    let token = token(&node, "carol");
    log_in(&node, "carol", &token).expect(200);
    // The directory counts in seconds, and the last check expires.
    let_pass(Duration::from_secs(2));
    slapd.change(&format!("{}\n{}", removal("Carol"), slapd::person("carol", "Carol")));
    log_in(&node, "carol", &token).expect(401);
    contains_all(&text(log_in(&node, "carol", PASSWORD).expect(401)), &["dockless user link"]);
    node.command("user link carol --subject ldap:carol").ok();
    log_in(&node, "carol", PASSWORD).expect(200);
}

/// Logs in at one node, and follows changes of the directory at the other one and through `front`.
fn follows_the_directory(first: &Node, second: &Node, front: &Node) {
    let slapd = Slapd::new();
    connect(first, &slapd, &[format!("ldaps://127.0.0.1:{}", slapd.tls_port)], "check_every = '1s'");
    first.command("org add acme").ok();
    // The directory spells it in lower case.
    first.command("org team acme web --group Web-Developers --grant acme/**=push").ok();
    until("the other member has the team", || second.command("org ls").run().to_string().contains("acme"));
    let issued = log_in(front, "alice", PASSWORD).expect(200).json();
    let bearer = format!("Bearer {}", issued["token"].as_str().unwrap());
    for node in [first, second] {
        until("all have the account", || node.command("user ls").ok().contains("alice"));
    }
    let (personal, of_bob, of_alice) =
        (token(first, "alice"), session(first, "bob"), session(first, "alice"));
    let credentials = [bearer, basic("alice", PASSWORD), basic("alice", &personal)];
    let all_get = |status: u16| {
        for (node, credential) in
            [first, second, front].into_iter().flat_map(|node| credentials.iter().map(move |one| (node, one)))
        {
            until(&format!("{credential} gets {status}"), || {
                let upload =
                    node.client().post("/v2/acme/app/blobs/uploads/").header("authorization", credential);
                node.block_on(upload.send()).status == status
            });
        }
    };
    all_get(202);
    let has_session = |session: &str| page(second, "/account", session).status == 200;
    until("the sessions work at the other member", || has_session(&of_alice) && has_session(&of_bob));

    let group = "dn: cn=web-developers,ou=groups,dc=example,dc=org\nchangetype: modify";
    slapd.change(&format!("{group}\ndelete: member\nmember: {}\n", dn("Alice")));
    all_get(403);
    slapd.change(&removal("Alice"));
    until("the session ends", || !has_session(&of_alice));
    all_get(401);
    slapd.change(&format!(
        "dn: {}\nchangetype: modify\nreplace: userPassword\nuserPassword: new\n",
        dn("Bob")
    ));
    until("a new password ends sessions", || !has_session(&of_bob));
    log_in(front, "bob", "new").expect(200);
}

#[test]
fn a_cluster_and_its_agent_follow_the_directory() {
    let [first, second] =
        [(); 2].map(|()| start(&[("CLUSTER_LISTEN", &format!("127.0.0.1:{}", free_port()))]));
    second.command(first.command("cluster create").ok().strip_prefix("dockless ").unwrap()).ok();
    let agent = start(&[
        ("AGENT_TOKEN", first.command("cluster token --agent").ok().trim()),
        ("AGENT_SERVERS", &format!("http://{}", second.host())),
        ("SWARM_LISTEN", &format!("127.0.0.1:{}", free_port())),
        ("SWARM_MDNS", "false"),
    ]);
    let says = |login: &str| agent.command("status").ok().contains(&format!("login        {login}"));
    until("the agent of an open cluster needs no login", || says("not needed"));
    follows_the_directory(&first, &second, &agent);
    until("it needs one now", || says("needed"));
}

#[test]
fn a_swarm_follows_the_directory() {
    let member =
        || start(&[("SWARM_LISTEN", &format!("127.0.0.1:{}", free_port())), ("SWARM_MDNS", "false")]);
    let (first, second) = (member(), member());
    let created = first.command("swarm create").ok();
    second.command("swarm join").arg(created.split_whitespace().last().unwrap()).ok();
    follows_the_directory(&first, &second, &second);
}
