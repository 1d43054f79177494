//! What operators do to a cluster: move, clone, roll back, repair, remove, rotate, recover, and configure unevenly.

use std::net::TcpListener;
use std::time::Duration;

use dockless_store::blob_path;
use dockless_testkit::command::on;
use dockless_testkit::machine::cluster::{leader_first, settle};
use dockless_testkit::machine::{Kind, form, free_address, start_all};
use dockless_testkit::wait::{let_pass, until};
use dockless_testkit::{Content, Image, ImageBuilder, Machine, pull};
use rustix::process::Signal;

fn image(seed: u64) -> Image {
    ImageBuilder::new(seed).build()
}

/// A cluster with `app:1`, the leader first.
async fn three(prepare: impl FnOnce(&mut [Machine; 3])) -> [Machine; 3] {
    let mut machines = [(); 3].map(|()| Machine::new(Kind::Cluster));
    prepare(&mut machines);
    form(&mut machines).await;
    machines[0].push("1", &image(1)).await;
    settle(&machines).await;
    leader_first(&mut machines);
    machines
}

/// Configures the machines as the Helm chart does.
fn as_founders(machines: &mut [Machine; 3]) {
    let founders = machines.each_ref().map(|machine| machine.address.clone()).join(",");
    for machine in machines {
        machine.set("DOCKLESS_CLUSTER_FOUNDERS", &founders);
        machine.set("DOCKLESS_CLUSTER_TOKEN", &"ab".repeat(32));
    }
}

/// Checks that a node takes no pushes, attracts no pulls, and denies no image.
async fn assert_fenced(machine: &Machine) {
    let client = machine.client();
    client.put_manifest("app", "alone", &image(1).manifest).await.expect(503);
    for target in ["/readyz", "/readyz?for=pulls", "/v2/app/manifests/other", "/v2/other/tags/list"] {
        client.get(target).send().await.expect(503);
    }
}

#[tokio::test]
async fn an_unreachable_joiner_is_refused_and_both_nodes_go_on() {
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut machines = [Machine::new(Kind::Cluster), Machine::new(Kind::Cluster)];
    machines[1].set("DOCKLESS_CLUSTER_ADVERTISE", &silent.local_addr().unwrap().to_string());
    start_all(&mut machines);
    let token = machines[0].token("create");
    machines[1].run(&["cluster", "join", &token]).expect(1).assert_stderr("correct `cluster.advertise`");
    assert!(!machines[1].cluster().joined);
    settle(&machines[..1]).await;
    for machine in &machines {
        machine.push("1", &image(1)).await;
    }
}

#[tokio::test]
async fn rolled_back_and_moved_members_heal_and_a_clone_is_refused() {
    let mut machines = three(|_| {}).await;
    machines[2].stop();
    let (snapshot, cloned) = (machines[2].snapshot(), machines[2].snapshot());
    machines[2].start();
    machines[0].push("2", &image(2)).await;
    settle(&machines).await;

    let mut clone = Machine { directory: cloned, ..Machine::new(Kind::Cluster) };
    clone.start();
    clone.reports("a copy of this data directory").await;
    assert_fenced(&clone).await;
    drop(clone);

    machines[2].kill();
    machines[2].directory = snapshot;
    machines[2].start();
    machines[2].pull("2", &image(2)).await;

    // One member moves, then a majority, then all.
    for first in [2, 1, 0] {
        for machine in &mut machines[first..] {
            machine.kill();
            machine.address = free_address();
        }
        if first == 0 {
            as_founders(&mut machines);
        }
        start_all(&mut machines);
        settle(&machines).await;
    }
    machines[2].push("3", &image(3)).await;
    machines[0].pull("3", &image(3)).await;
}

#[tokio::test]
async fn a_removed_founder_is_neither_ready_nor_writable() {
    let machines = three(as_founders).await;
    // The leader, through a follower.
    machines[1].run(&["cluster", "remove", &machines[0].own().id]).expect(0);
    settle(&machines[1..]).await;
    let [mut removed, others @ ..] = machines;
    removed.reports("was removed").await;
    assert_fenced(&removed).await;
    drop(others);
    removed.stop();
    removed.start();
    removed.reports("was removed").await;
    assert_fenced(&removed).await;

    removed.stop();
    removed.options.environment.clear();
    removed.start();
    removed.push("2", &image(2)).await;
    removed.pull("1", &image(1)).await;
}

#[tokio::test]
async fn the_last_survivor_recovers_the_cluster_and_former_members_are_fenced() {
    let [mut one, mut other, survivor] = three(|_| {}).await;
    survivor.run(&["cluster", "recover"]).expect(1).assert_stderr("the cluster still has a quorum");
    one.kill();
    other.kill();
    survivor.answers("/readyz", 503).await;
    survivor.answers("/readyz?for=pulls", 200).await;
    survivor.client().get("/v2/app/manifests/2").send().await.expect(503);

    // An empty node cannot join without a quorum, and denies nothing meanwhile.
    let mut empty = Machine::new(Kind::Cluster);
    empty.start();
    let (data, token) = (empty.data(), survivor.token("token"));
    let runtime = dockless_runtime::Runtime::real();
    let join = runtime.blocking("join", move || on(&data, &["cluster", "join", &token]));
    let recover = async {
        empty.answers("/v2/app/tags/list", 503).await;
        assert_fenced(&empty).await;
        survivor.run(&["cluster", "recover"]).expect(0);
    };
    tokio::join!(join, recover).0.unwrap().expect(0);
    survivor.push("2", &image(2)).await;

    // The two would be a majority of the old cluster.
    let mut former = [one, other];
    start_all(&mut former);
    for machine in &former {
        assert_fenced(machine).await;
        machine.reports("recovered without this node").await;
    }
    let mut machines = [survivor, empty];
    machines.iter_mut().for_each(Machine::kill);
    start_all(&mut machines);
    settle(&machines).await;
    machines[1].pull("1", &image(1)).await;
    machines[1].pull("2", &image(2)).await;
}

#[tokio::test]
async fn rotation_locks_out_the_old_token_also_after_restarts() {
    let mut machines = three(as_founders).await;
    let old = machines[0].token("token");
    machines[2].stop();
    machines[1].run(&["cluster", "rotate"]).expect(1).assert_stderr("does not answer");
    assert_eq!(machines[0].token("token"), old);
    let snapshot = machines[2].snapshot();
    machines[2].start();
    let (between, new) = (machines[1].token("rotate"), machines[0].token("rotate"));

    // The configuration still has the first secret.
    machines.iter_mut().for_each(Machine::kill);
    start_all(&mut machines);
    machines[0].reports("`cluster.token` is not the one in use").await;
    let mut joiner = Machine::new(Kind::Cluster);
    joiner.start();
    for token in [&old, &between] {
        joiner.run(&["cluster", "join", token]).expect(1).assert_stderr("the token is the current one");
    }
    joiner.run(&["cluster", "join", &new]).expect(0);
    joiner.push("2", &image(2)).await;

    // A disk from before the rotation takes the secret from the configuration.
    machines[2].kill();
    machines[2].directory = snapshot;
    machines[2].set("DOCKLESS_CLUSTER_TOKEN", &new);
    machines[2].start();
    machines[2].pull("2", &image(2)).await;
}

#[tokio::test]
async fn a_login_token_works_on_all_members_until_the_secret_is_replaced() {
    let mut machines = [Machine::new(Kind::Cluster), Machine::new(Kind::Cluster)];
    machines.iter_mut().for_each(|machine| machine.set("DOCKLESS_ACCESS_ACCOUNTS", "true"));
    machines[0].start();
    let user = machines[0].run(&["user", "add", "alice", "--json"]).expect(0).json();
    let log_in = async |machine: &Machine| {
        let client = machine.client().with_basic("alice", user["password"].as_str().unwrap());
        format!(
            "Bearer {}",
            client.get("/v2/token").send().await.expect(200).json()["token"].as_str().unwrap()
        )
    };
    let status = async |machine: &Machine, token: &str| {
        machine.client().get("/v2/").header("authorization", token).send().await.status
    };
    let before = log_in(&machines[0]).await;
    form(&mut machines).await;
    assert_eq!(status(&machines[0], &before).await, 200);
    let token = log_in(&machines[1]).await;
    assert_eq!(status(&machines[0], &token).await, 200);
    machines[0].token("rotate");
    assert_eq!(status(&machines[0], &token).await, 401);
    assert_eq!(status(&machines[1], &log_in(&machines[0]).await).await, 200);
}

#[tokio::test]
async fn a_member_deletes_nothing_that_another_protects() {
    const EAGER: &str =
        "gc.untagged_after = '1s'\ngc.retention = [{ repositories = 'app', keep_newest = 1 }]";
    const CAREFUL: &str = "tags.immutable = [{ repositories = 'app', tags = 'v*' }]\n\
        storage.quotas = [{ repositories = '**', bytes = '1GiB' }]";
    let mut machines = [(); 3].map(|()| Machine::new(Kind::Cluster));
    for (machine, text) in machines.iter_mut().zip([EAGER, EAGER, CAREFUL]) {
        machine.configure(text);
    }
    form(&mut machines).await;
    let untagged = image(4).manifest.digest.to_string();
    let images = [(untagged.as_str(), image(4)), ("v1", image(1)), ("2", image(2)), ("3", image(3))];
    for (reference, image) in &images {
        machines[0].push(reference, image).await;
    }
    // The protection outlasts the absence of the member and a restart.
    machines[0].reports("`tags.immutable`, `gc.untagged_after`, `gc.retention`, `storage.quotas`").await;
    machines[2].stop();
    machines[0].stop();
    // A short grace period would endanger the pushes above on a loaded machine.
    machines[0].set("DOCKLESS_GC_GRACE", "1s");
    machines[0].start();
    machines[0].answers("/readyz", 200).await;
    let client = machines[0].client();
    for reference in ["v1", image(1).manifest.digest.as_str()] {
        client.delete(&format!("/v2/app/manifests/{reference}")).send().await.expect(409);
    }
    client.put_manifest("app", "v1", &image(2).manifest).await.expect(409);
    machines[2].start();
    settle(&machines).await;
    let_pass(Duration::from_secs(1)).await;
    machines[0].run(&["gc", "--now"]).expect(0);
    for (reference, image) in &images {
        pull(&client, "app", reference, image).await;
    }

    // Once the members agree, the rules apply.
    for machine in &mut machines[1..] {
        machine.stop();
        machine.configure(EAGER);
        machine.set("DOCKLESS_GC_GRACE", "1s");
        machine.start();
    }
    machines[0].answers("/v2/app/manifests/2", 404).await;
    until("the untagged image stays", async || {
        machines[0].run(&["inspect", &untagged, "--json"]).stdout.matches("\"app\"").count() == 0
    })
    .await;
    assert_eq!(machines[0].cluster().problems, [""; 0]);
}

#[tokio::test]
#[expect(clippy::disallowed_methods, reason = "the files of real processes")]
async fn repair_after_a_power_cut_removes_no_file() {
    let mut machines = three(|_| {}).await;
    machines[0].push("2", &image(2)).await;
    machines.iter_mut().for_each(Machine::kill);
    // The tables may have had a checkpoint just in time, but they surely lack this file.
    let unlisted = Content::random(7, 100);
    for machine in &machines {
        let path = blob_path(&machine.data().join("store"), &unlisted.digest);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(&path, &unlisted.bytes).unwrap();
        assert!(machine.run(&["fsck", "--repair"]).stdout.contains("unlisted"));
        assert!(path.exists());
        assert!(
            !machine.run(&["fsck"]).stdout.contains("unlisted"),
            "garbage collection does not know the file"
        );
    }
    start_all(&mut machines);
    settle(&machines).await;
    machines[2].pull("2", &image(2)).await;
}

#[tokio::test]
#[expect(clippy::disallowed_methods, reason = "the files of real processes")]
async fn removals_and_pushes_count_only_files_that_are_on_the_disks() {
    // A push would restore the file from the cache in memory.
    let machines =
        three(|all| all.iter_mut().for_each(|one| one.set("DOCKLESS_LIMITS_CACHE_BYTES_MAX", "0"))).await;
    let image = image(1);
    let layer = image.blobs().last().unwrap();
    let file = |number: usize| blob_path(&machines[number].data().join("store"), &layer.digest);
    (0..2).for_each(|number| std::fs::remove_file(file(number)).unwrap());
    machines[0].run(&["cluster", "remove", &machines[2].own().id]).expect(0);
    assert!(file(0).exists() && file(1).exists());

    (0..2).for_each(|number| std::fs::remove_file(file(number)).unwrap());
    let id = machines[1].own().id;
    machines[0].run(&["cluster", "remove", &id]).expect(1).assert_stderr("have all images");
    machines[0].run(&["cluster", "remove", "--force", &id]).expect(0);
    machines[0]
        .wait_for_cluster("the layer is missing", |status| status.members[0].missing_blobs == Some(1))
        .await;
    let client = machines[0].client();
    client.put_manifest("app", "2", &image.manifest).await.expect_error(400, "MANIFEST_BLOB_UNKNOWN");
    client.head(&format!("/v2/app/blobs/{}", layer.digest)).send().await.expect(404);
    machines[0].push("2", &image).await;
    settle(&machines[..1]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_was_skipped_does_not_deny_an_acknowledged_tag() {
    let machines = three(|_| {}).await;
    let (slow, client) = (machines[2].process(), machines[2].client());
    slow.signal(Signal::STOP);
    machines[0].push("2", &image(2)).await;
    // The request waits at the member, and competes with the changes that it has missed.
    let resume = async {
        let_pass(Duration::from_millis(100)).await;
        slow.signal(Signal::CONT);
    };
    let (response, ()) = tokio::join!(client.head("/v2/app/manifests/2").send(), resume);
    assert!([200, 503].contains(&response.status), "{}", response.status);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_upload_outlives_the_delayed_stop_of_its_member() {
    let mut machines =
        three(|machines| machines.iter_mut().for_each(|one| one.set("DOCKLESS_HTTP_STOP_DELAY", "1s"))).await;
    let (stopping, blob) = (machines[2].process.take().unwrap(), Content::random(1, 1_000));
    let client = stopping.client();
    stopping.signal(Signal::TERM);
    until("the node stays ready", async || client.get("/readyz?for=pulls").send().await.status == 503).await;
    let begun = client.post("/v2/app/blobs/uploads/").send().await.expect(202);
    assert_eq!(begun.header("connection"), Some("close"));
    until("the node still listens", async || client.get("/healthz").try_send().await.is_err()).await;
    let_pass(Duration::from_millis(500)).await;
    let end = format!("{}&digest={}", begun.location(), blob.digest);
    machines[0].client().put(&end).body(blob.bytes).send().await.expect(201);
    assert!(stopping.wait().success());
}

#[tokio::test]
async fn a_refusal_names_the_members_whose_disks_are_full() {
    let mut machines = three(|_| {}).await;
    for machine in &mut machines[1..] {
        machine.stop();
        machine.set("DOCKLESS_STORAGE_RESERVE", "1000000GiB");
        machine.start();
    }
    settle(&machines).await;
    let (image, client) = (image(2), machines[0].client());
    let upload = format!("/v2/app/blobs/uploads/?digest={}", image.config.digest);
    let own = machines[1].client().post(&upload).body(image.config.bytes.clone()).send().await.expect(413);
    for blob in image.blobs() {
        client.push_blob("app", blob).await;
    }
    let quorum = client.put_manifest("app", "2", &image.manifest).await.expect(403);
    for (refusal, machine) in [(&own, &machines[1]), (&quorum, &machines[1]), (&quorum, &machines[2])] {
        let text = String::from_utf8_lossy(&refusal.body);
        assert!(text.contains("on the cluster member") && text.contains(&machine.own().name), "{text}");
    }
    machines[1].pull("1", &self::image(1)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_member_is_ready_only_when_it_has_its_copies() {
    let [first, second, mut third] = three(|_| {}).await;
    let mut new = Machine::new(Kind::Cluster).with(&[("DOCKLESS_STORAGE_RESERVE", "1000000GiB")]).started();
    new.join(&first);
    let is_copying = |new: &Machine| new.status().problems.iter().any(|problem| problem.code == "copies");
    until("it does not copy", async || is_copying(&new)).await;
    new.client().get("/readyz?for=pulls").send().await.expect(503);

    // Also after a restart.
    new.stop();
    new.start();
    until("it has forgotten it", async || is_copying(&new)).await;
    new.stop();
    new.set("DOCKLESS_STORAGE_RESERVE", "1MiB");
    new.start();
    new.answers("/readyz?for=pulls", 200).await;
    assert!(new.stores(&image(1)));

    // A member that only lacks the latest pushes stays in the load balancer.
    third.stop();
    third.set("DOCKLESS_STORAGE_RESERVE", "1000000GiB");
    third.start();
    second.push("2", &image(2)).await;
    third.answers("/readyz?for=pulls", 200).await;
}
