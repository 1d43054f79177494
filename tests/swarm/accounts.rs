//! Members share accounts and settings: logins anywhere, revocations, name conflicts, and merges of separate accounts.

use dockless_meta::{AccountChange, Command, Ledger as _, LocalLedger};
use serde_json::json;

use super::*;

const ACCOUNTS: (&str, &str) = ("DOCKLESS_ACCESS_ACCOUNTS", "true");

async fn status_of(member: &Machine, (user, password): (&str, &str), path: &str) -> u16 {
    member.client().with_basic(user, password).get(path).send().await.status
}

/// A registry token without scopes.
async fn bearer_of(member: &Machine, user: &str, password: &str) -> String {
    let answer = member.client().with_basic(user, password).get("/v2/token").send().await.expect(200).json();
    format!("Bearer {}", answer["token"].as_str().unwrap())
}

async fn accepts(member: &Machine, bearer: &str) -> bool {
    member.client().get("/v2/").header("authorization", bearer).send().await.status == 200
}

async fn labelled(member: &Machine, name: &str, label: &str) -> u64 {
    let body = member.client().get("/metrics").send().await.expect(200).body;
    let text = String::from_utf8_lossy(&body);
    let lines = text.lines().filter(|line| line.starts_with(name) && line.contains(label));
    lines.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap()).sum()
}

/// A member with accounts, and members that join it without any setting.
pub(super) async fn team<const N: usize>(secret: u8) -> [Machine; N] {
    let mut first = None;
    let members = [(); N].map(|()| {
        let member = member(secret, first, if first.is_none() { &[ACCOUNTS] } else { &[] }, &[]);
        first.get_or_insert(member.port());
        member
    });
    for member in &members {
        member.client().get("/v2/").send().await.expect(401);
    }
    for member in &members {
        member.knows(N - 1).await;
    }
    members
}

/// A node in no swarm.
fn new_single(settings: &[(&str, &str)]) -> Machine {
    Machine::new(Kind::Swarm).with(settings).started()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_user_of_one_member_is_the_same_at_all_others() {
    let [a, b, c] = team(171).await;
    let (password, image) = (b.add_user("alice"), ImageBuilder::new(1).build());
    let bearer = bearer_of(&c, "alice", &password).await;
    assert!(accepts(&a, &bearer).await && accepts(&b, &bearer).await);

    a.ok("org add acme --owner alice");
    assert!(b.run(&["user", "add", "acme"]).expect(1).stderr.contains("there is an organisation acme"));
    c.client().with_login("alice", &password).push_image("acme/app", Some("1"), &image).await;
    for member in [&a, &b] {
        member.wait_for("the private image is replicated", |_| member.stores(&image)).await;
        member.client().get("/v2/acme/app/manifests/1").send().await.expect(401);
        pull(&member.client().with_login("alice", &password), "acme/app", "1", &image).await;
    }

    a.apply_settings("access.accounts = true\ntags.immutable = [{ repositories = 'acme/**', tags = '*' }]");
    let moved = b.client().with_basic("alice", &password).delete("/v2/acme/app/manifests/1").send().await;
    assert!(format!("{moved:?}").contains("immutable"), "{moved:?}");

    a.ok("user set alice --disabled true");
    assert!(!b.admits("alice", &password).await && !accepts(&c, &bearer).await);
    c.ok("user set alice --disabled false");
    assert!(a.admits("alice", &password).await && accepts(&b, &bearer).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_was_stopped_suspended_or_restored_accepts_no_revoked_login() {
    let [a, mut b] = team(172).await;
    let passwords = ["ann", "bob", "cy"].map(|name| a.add_user(name));
    b.remembers(1).await;
    let backup = convergence::copy_of(&b);

    b.process().signal(Signal::STOP);
    a.ok("user rm ann");
    let_pass(Duration::from_secs(1)).await;
    b.process().signal(Signal::CONT);
    assert!(!b.admits("ann", &passwords[0]).await);

    b.kill();
    a.ok("user set bob --disabled true");
    b.start_again(&[]);
    assert!(!b.admits("bob", &passwords[1]).await);

    b.kill();
    b.directory = backup;
    b.start_again(&[]);
    for member in [&b, &a] {
        assert!(!member.admits("ann", &passwords[0]).await && !member.admits("bob", &passwords[1]).await);
    }
    drop(a);
    b.kill();
    b.start_again(&[]);
    assert!(b.admits("cy", &passwords[2]).await, "alone, it goes on");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_starts_without_its_configured_token_still_follows_revocations() {
    let [a, mut b] = team(199).await;
    let password = a.add_user("alice");
    assert!(b.admits("alice", &password).await);
    b.remembers(1).await;
    b.kill();
    a.ok("user set alice --disabled true");
    b.options.environment.clear();
    b.start();
    assert!(!b.admits("alice", &password).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[expect(clippy::disallowed_methods, reason = "a file of a real process")]
async fn a_member_that_has_been_alone_for_a_month_refuses_logins_until_the_others_are_forgotten() {
    let [mut a, b] = team(173).await;
    let (password, lost) = (a.add_user("alice"), b.id());
    a.remembers(1).await;
    let file = a.data().join("swarm/members");
    a.kill();
    drop(b);
    let mut remembered: Value = serde_json::from_slice(&std::fs::read(&file).unwrap()).unwrap();
    remembered["seen_ms"] = json!(RealClock::new().unix_ms() - 31 * 24 * 3_600_000);
    std::fs::write(file, remembered.to_string()).unwrap();
    a.start_again(&[]);
    assert_eq!(status_of(&a, ("alice", &password), "/v2/").await, 503);
    assert!(a.run(&["swarm", "status"]).expect(0).stdout.contains("for 30 days"));
    a.ok(&format!("swarm forget {lost}"));
    a.wait_for("it goes on", |status| status.accounts_problem.is_none()).await;
    assert!(a.admits("alice", &password).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_later_of_two_accounts_with_one_name_is_disabled_and_keeps_its_repositories_from_the_other() {
    let [mut a, mut b] = team(174).await;
    a.remembers(1).await;
    let (ours, theirs) = (ImageBuilder::new(1).build(), ImageBuilder::new(2).build());
    b.kill();
    let password = a.add_user("alice");
    a.ok("org add acme --owner alice");
    a.ok("public add acme/**");
    a.client().with_login("alice", &password).push_image("acme/ours", Some("1"), &ours).await;
    a.kill();
    b.start_again(&[]);
    let other = b.add_user("acme");
    let token = b.ok("token add ci --for acme")["token"].as_str().unwrap().to_owned();
    b.client().with_login("acme", &other).push_image("acme/theirs", Some("1"), &theirs).await;

    a.start_again(&[ACCOUNTS]);
    for member in [&a, &b] {
        member
            .wait_for("the conflict is reported", |status| {
                status.name_conflicts.first().is_some_and(|one| one.kind == "user")
            })
            .await;
        assert!(member.process().stderr_line("the user acme is disabled").contains("WARN"));
        assert!(!member.admits("acme", &other).await && !member.admits("acme", &token).await);
        pull(&member.client(), "acme/ours", "1", &ours).await;
        member.client().get("/v2/acme/theirs/manifests/1").send().await.expect(401);
        assert_eq!(status_of(member, ("alice", &password), "/v2/acme/theirs/manifests/1").await, 403);
    }
    assert!(b.run(&["swarm", "status"]).expect(0).stdout.contains("its repositories: acme/theirs"));
    a.run(&["swarm", "resolve", "alice"]).expect(1).assert_stderr("no account has lost");
    a.ok("swarm resolve acme");
    assert!(b.swarm().name_conflicts.is_empty());
    pull(&b.client().with_login("alice", &password), "acme/theirs", "1", &theirs).await;
    assert!(!b.admits("acme", &token).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_its_own_accounts_keeps_them_separate_until_it_is_merged() {
    let (a, b) = (new_single(&[ACCOUNTS]), new_single(&[ACCOUNTS]));
    let (of_a, of_b, bob) = (a.add_user("alice"), b.add_user("alice"), b.add_user("bob"));
    let (ours, theirs) = (ImageBuilder::new(1).build(), ImageBuilder::new(2).build());
    a.client().with_login("alice", &of_a).push_image("alice/app", Some("1"), &ours).await;
    b.client().with_login("bob", &bob).push_image("bob/app", Some("1"), &theirs).await;
    a.ok("swarm create");
    b.join(&a);
    a.knows(1).await;

    // A user of the same name neither reads nor replaces the private image, even with a public one.
    b.ok("public add alice/**");
    assert_eq!(status_of(&b, ("alice", &of_b), "/v2/alice/app/manifests/1").await, 404);
    b.client().with_login("alice", &of_b).push_image("alice/app", Some("1"), &theirs).await;
    pull(&a.client().with_login("alice", &of_a), "alice/app", "1", &ours).await;
    b.client().with_login("alice", &of_b).push_image("alice/app", Some("2"), &theirs).await;
    assert_eq!(status_of(&a, ("alice", &of_a), "/v2/alice/app/manifests/2").await, 404);
    assert!(!a.admits("bob", &bob).await && !a.stores(&theirs) && !b.stores(&ours));
    assert!(a.run(&["swarm", "status"]).expect(0).stdout.contains("these members have separate accounts"));
    assert!(b.run(&["swarm", "status"]).expect(0).stdout.contains("this node has separate accounts"));

    let from_outside = a.ok("swarm merge --yes");
    assert!(from_outside["left_out"][0].as_str().unwrap().contains("run `dockless swarm merge` there"));
    let shown = b.run(&["swarm", "merge"]).expect(2).stdout;
    assert!(
        shown.contains("conflict: the user alice is disabled") && shown.contains("adds the user bob"),
        "{shown}"
    );
    assert!(b.admits("alice", &of_b).await && !b.swarm().shares_accounts);

    b.ok("swarm merge --yes");
    a.wait_for("the accounts arrive", |status| {
        status.name_conflicts.first().is_some_and(|one| one.name == "alice")
    })
    .await;
    for member in [&a, &b] {
        assert!(member.admits("alice", &of_a).await && !member.admits("alice", &of_b).await);
        pull(&member.client().with_login("bob", &bob), "bob/app", "1", &theirs).await;
        member.client().get("/v2/alice/app/manifests/1").send().await.expect(401);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_command_merges_all_members_that_trust_each_other() {
    let members = [(); 3].map(|()| new_single(&[ACCOUNTS, ("DOCKLESS_SWARM_PRIVATE", "members")]));
    let users: Vec<_> =
        members.iter().zip(["ann", "bob", "cy"]).map(|(at, name)| (name, at.add_user(name))).collect();
    members[0].ok("swarm create");
    members[1..].iter().for_each(|member| member.join(&members[0]));
    members[1].knows(2).await;
    assert_eq!(members[1].ok("swarm merge --yes")["members"].as_array().unwrap().len(), 2);
    for member in &members {
        member
            .wait_for("all users are there", |_| member.ok("user ls")["users"].as_array().unwrap().len() == 3)
            .await;
        for (name, password) in &users {
            assert!(member.admits(name, password).await, "{name}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_joins_by_command_needs_logins_at_once_and_after_it_leaves() {
    let (a, mut b) = (new_single(&[ACCOUNTS]), new_single(&[]));
    let (password, image) = (a.add_user("alice"), ImageBuilder::new(1).build());
    a.client().with_login("alice", &password).push_image("alice/app", Some("1"), &image).await;
    a.ok("swarm create");
    b.join(&a);
    b.client().get("/v2/alice/app/manifests/1").send().await.expect(401);
    pull(&b.client().with_login("alice", &password), "alice/app", "1", &image).await;
    b.ok("swarm leave");
    b.kill();
    b.start();
    b.client().get("/v2/alice/app/manifests/1").send().await.expect(401);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_manifest_of_an_upstream_gets_no_private_layer_from_a_member_in_a_zone() {
    let registry = Process::start(&Options::default());
    let upstream = format!("hub.example=http://{}", registry.address());
    let holder = member(229, None, &[ACCOUNTS, ("DOCKLESS_SWARM_ZONE", "east")], &[]);
    let mirror =
        member(229, Some(holder.port()), &[("DOCKLESS_SWARM_ROLE", "cache")], &["--upstream", &upstream]);
    for member in [&holder, &mirror] {
        member.client().get("/v2/").send().await.expect(401);
        member.knows(1).await;
    }
    let password = holder.ok("user add root --administrator")["password"].as_str().unwrap().to_owned();
    // The holder is asked to fetch a layer if its id is closer to the digest, so for about half of them.
    let private = ImageBuilder::new(1).layers(8, 128 << 10).build();
    holder.client().with_login("root", &password).push_image("alice/app", Some("1"), &private).await;
    let mut foreign: Vec<Value> = private.layers.iter().map(dockless_testkit::Content::descriptor).collect();
    for layer in &mut foreign {
        layer["mediaType"] = json!(dockless_oci::media_type::OCI_LAYER_NONDISTRIBUTABLE);
    }
    let public = ImageBuilder::new(2).member("layers", json!(foreign)).build();
    registry.client().push_image("team/app", Some("1"), &public).await;

    let client = mirror.client().with_login("root", &password);
    client.get("/v2/hub.example/team/app/manifests/1").send().await.expect(200);
    for layer in &private.layers {
        let path = format!("/v2/hub.example/team/app/blobs/{}", layer.digest);
        assert_ne!(client.get(&path).send().await.status, 200, "{path}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_rotation_that_shuts_a_member_out_ends_sessions() {
    let [a, b, stolen] = team(175).await;
    let password = a.add_user("alice");
    let bearer = bearer_of(&b, "alice", &password).await;
    a.ok("swarm rotate");
    for member in [&a, &b, &stolen] {
        member.wait_for("the new secret arrives", |_| member.secret() == a.secret()).await;
        member.knows(2).await;
        assert!(accepts(member, &bearer).await);
    }
    a.ok(&format!("swarm rotate --without {}", stolen.id()));
    let forged = bearer_of(&stolen, "alice", &password).await;
    until("the key is replaced", async || !accepts(&b, &forged).await).await;
    assert!(!accepts(&a, &forged).await && accepts(&a, &bearer_of(&b, "alice", &password).await).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_with_separate_accounts_that_shuts_another_out_ends_sessions_too() {
    let ([a, stolen], separate) = (team(180).await, new_single(&[ACCOUNTS]));
    separate.add_user("bob");
    separate.join(&a);
    separate.knows(2).await;
    let forged = bearer_of(&stolen, "alice", &a.add_user("alice")).await;
    assert!(accepts(&a, &forged).await);
    separate.ok(&format!("swarm rotate --without {}", stolen.id()));
    let status = async || a.client().get("/v2/").header("authorization", &forged).send().await.status;
    until("the key is replaced", async || status().await == 401).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: starts five nodes"]
async fn a_new_token_in_the_configuration_merges_only_with_the_same_swarm() {
    let [a, mut b] = team(176).await;
    let (password, backup) = (a.add_user("alice"), convergence::copy_of(&b));
    b.kill();
    a.ok("swarm rotate");
    a.ok("user set alice --disabled true");
    let token = format!("{}@127.0.0.1:{}", a.secret(), a.port());
    b.start_again(&[("DOCKLESS_SWARM_TOKEN", &token)]);
    assert!(!b.admits("alice", &password).await && b.swarm().shares_accounts);
    drop(a);
    b.kill();

    let [other] = team(177).await;
    let token = format!("{}@127.0.0.1:{}", other.secret(), other.port());
    b.directory = backup;
    b.start_again(&[("DOCKLESS_SWARM_TOKEN", &token)]);
    assert!(b.process().stderr_line("that of another swarm").contains("swarm merge"));
    assert!(b.admits("alice", &password).await && !other.admits("alice", &password).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: waits for the time limit of an acknowledgement"]
async fn a_change_of_accounts_is_acknowledged_like_a_push() {
    let [a, b] = swarm_of(178, &[ACCOUNTS, ("DOCKLESS_SWARM_ACKNOWLEDGE", "2")]).await;
    a.add_user("alice");
    drop(b);
    a.run(&["user", "add", "bob"]).expect(1).assert_stderr("only 1 of the 2 nodes");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: ten thousand accounts"]
async fn ten_thousand_accounts_add_only_a_checksum_to_idle_traffic() {
    let mut a = new_single(&[ACCOUNTS]);
    a.stop();
    let ledger = a.data().join("ledger");
    let ledger =
        LocalLedger::open(Runtime::real(), ledger, dockless_meta::Settings::default()).await.unwrap();
    for thousand in 0..10 {
        let row = |number: usize| AccountChange {
            key: format!("user/u{thousand}-{number}"),
            before: None,
            after: Some(json!({ "version": 1, "password": "x".repeat(60), "created_ms": 1 }).to_string()),
        };
        let changes = (0..1_000).map(row).collect();
        ledger.submit(Command::ChangeAccounts { changes }).await.unwrap().outcome.unwrap();
    }
    ledger.stop().await.unwrap();
    drop(ledger);
    a.start();
    let b = new_single(&[]);
    a.ok("swarm create");
    b.join(&a);
    b.wait_for("it has caught up", |status| !status.catching_up).await;
    let password = b.add_user("alice");
    assert!(a.admits("alice", &password).await);
    a.ok("user set u9-999 --disabled true");

    let counts = async || {
        let sent = async |kind| {
            labelled(&a, "dockless_swarm_requests", kind).await
                + labelled(&b, "dockless_swarm_requests", kind).await
        };
        let received = async |at: &Machine| labelled(at, "dockless_http_received_bytes", "").await;
        [sent("accounts").await, sent("heartbeat").await, received(&a).await + received(&b).await]
    };
    let_pass(Duration::from_secs(10)).await;
    let before = counts().await;
    let_pass(Duration::from_secs(15)).await;
    let after = counts().await;
    let [repairs, heartbeats, bytes] = [0, 1, 2].map(|at| after[at] - before[at]);
    // A heartbeat takes 60 bytes without the checksum, and some 600 with its response and all headers.
    assert!(repairs == 0 && heartbeats > 0 && bytes <= 120 * heartbeats, "{repairs} {heartbeats} {bytes}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_member_serves_nothing_before_it_has_reached_its_swarm() {
    let [mut first] = team(176).await;
    let (password, image) = (first.add_user("alice"), ImageBuilder::new(1).build());
    first.client().with_login("alice", &password).push_image("alice/app", Some("1"), &image).await;
    first.stop();
    let mut new = member(176, Some(first.port()), &[], &[]);
    for _ in 0..2 {
        let refusal = new.client().post("/v2/alice/app/blobs/uploads/").send().await.expect(503);
        assert!(String::from_utf8_lossy(&refusal.body).contains("has not reached its swarm"), "{refusal:?}");
        new.client().get("/readyz").send().await.expect(503);
        assert!(new.ok("status").to_string().contains("has not reached its swarm"));
        new.kill();
        new.start();
    }
    first.start();
    new.answers("/v2/", 401).await;
    new.answers("/readyz", 200).await;
    pull(&new.client().with_login("alice", &password), "alice/app", "1", &image).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pushes_before_the_first_contact_never_reach_a_swarm_with_logins() {
    let [mut first] = team(175).await;
    let (password, [hers, foreign]) =
        (first.add_user("alice"), [1, 2].map(|seed| ImageBuilder::new(seed).build()));
    first.client().with_login("alice", &password).push_image("alice/app", Some("1"), &hers).await;
    first.stop();
    // Without an address of a member, it may be the first.
    let mut new = member(175, None, &[], &[]);
    for tag in ["1", "latest"] {
        new.client().push_image("alice/app", Some(tag), &foreign).await;
    }
    new.stop();
    new.set("DOCKLESS_SWARM_BOOTSTRAP", &first.address);
    first.start();
    new.start();
    new.answers("/v2/", 401).await;
    new.answers("/readyz", 200).await;
    new.process().problems().show("swarm", "warning", "withdrawn.local/alice/app").await;
    for member in [&first, &new] {
        member.knows(1).await;
        let client = member.client().with_login("alice", &password);
        pull(&client, "alice/app", "1", &hers).await;
        for reference in ["latest", foreign.manifest.digest.as_str()] {
            client.get(&format!("/v2/alice/app/manifests/{reference}")).send().await.expect(404);
        }
    }
    new.ok("inspect withdrawn.local/alice/app:latest");
    first.run(&["inspect", "withdrawn.local/alice/app:latest"]).expect(3);
    new.ok("rm withdrawn.local/alice/app");
    new.process().problems().clear("swarm").await;
}
