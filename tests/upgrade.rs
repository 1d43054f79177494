//! Rolling upgrades from the previous release, by the steps of `docs/upgrade.md`, while clients push, pull and delete.

mod load;
mod refusal;

use dockless_testkit::machine::cluster::settle;
use dockless_testkit::machine::swarm::meet;
use dockless_testkit::machine::{Kind, Machine, form};
use dockless_testkit::process::{binary, free_port, old_binary};
use dockless_testkit::{Client, pull};

use load::{Load, image};

const ACCOUNTS: (&str, &str) = ("DOCKLESS_ACCESS_ACCOUNTS", "true");

/// A push is then available while any one member is stopped.
const ACKNOWLEDGE: (&str, &str) = ("DOCKLESS_SWARM_ACKNOWLEDGE", "2");

/// Three members of the previous release, whose clients find them at the same port after a restart.
async fn earlier(kind: Kind, settings: &[(&str, &str)]) -> [Machine; 3] {
    let mut machines = [(); 3].map(|()| {
        let mut machine = Machine { binary: old_binary(), ..Machine::new(kind) }.with(settings);
        machine.options.port = Some(free_port());
        machine
    });
    form(&mut machines).await;
    machines
}

/// Clients with a token of a new user, which is faster to check than a password.
fn logins(machines: &[Machine], caches: &[Machine]) -> Vec<Client> {
    machines[0].add_user("team");
    let added = machines[0].ok("token add ci --for team");
    machines
        .iter()
        .chain(caches)
        .map(|machine| machine.client().with_basic("team", added["token"].as_str().unwrap()))
        .collect()
}

/// A guest or agent of the previous release.
fn earlier_cache(settings: &[(&str, &str)]) -> Machine {
    let mut cache = Machine { binary: old_binary(), ..Machine::new(Kind::Swarm) }.with(settings);
    cache.options.port = Some(free_port());
    cache.started()
}

async fn upgrade(machine: &mut Machine, load: &Load) {
    load.advance().await;
    machine.stop();
    load.advance().await;
    machine.binary = binary();
    machine.start();
    machine.answers("/readyz", 200).await;
}

async fn upgrade_under_load(machines: &mut [Machine], clients: Vec<Client>) {
    upgrade_with_caches(machines, &mut [], clients).await;
}

/// Upgrades the first cache before the members and the other after them, so that each release meets the other.
async fn upgrade_with_caches(machines: &mut [Machine], caches: &mut [Machine], clients: Vec<Client>) {
    let (kind, load) = (machines[0].kind, Load::start(clients.clone()));
    let (early, late) = caches.split_at_mut(caches.len() / 2);
    for cache in early {
        upgrade(cache, &load).await;
    }
    for number in 0..machines.len() {
        upgrade(&mut machines[number], &load).await;
        if kind == Kind::Swarm {
            meet(machines).await;
        }
    }
    for cache in late {
        upgrade(cache, &load).await;
    }
    load.advance().await;
    let history = load.finish().await;

    for machine in machines.iter() {
        match kind {
            Kind::Swarm => machine.has_enough_copies().await,
            Kind::Cluster => settle(machines).await,
        }
    }
    for client in &clients {
        for number in &history.kept {
            pull(client, load::REPOSITORY, &number.to_string(), &image(*number)).await;
        }
        for number in &history.deleted {
            client.get(&load::manifest_path(*number)).send().await.expect(404);
        }
    }
    for machine in caches.iter_mut().chain(machines) {
        machine.stop();
        machine.run(&["fsck"]).expect(0);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: needs the binary of the previous release"]
async fn an_open_swarm_is_upgraded_under_load() {
    let mut machines = earlier(Kind::Swarm, &[ACKNOWLEDGE]).await;
    let clients = machines.iter().map(Machine::client).collect();
    upgrade_under_load(&mut machines, clients).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: needs the binary of the previous release"]
async fn a_swarm_with_shared_accounts_is_upgraded_under_load() {
    let mut machines = earlier(Kind::Swarm, &[ACKNOWLEDGE, ACCOUNTS]).await;
    let clients = logins(&machines, &[]);
    upgrade_under_load(&mut machines, clients).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: needs the binary of the previous release"]
async fn a_cluster_is_upgraded_under_load() {
    let mut machines = earlier(Kind::Cluster, &[ACCOUNTS]).await;
    let clients = logins(&machines, &[]);
    settle(&machines).await;
    upgrade_under_load(&mut machines, clients).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: needs the binary of the previous release"]
async fn a_swarm_behind_guests_is_upgraded_under_load() {
    let mut machines = earlier(Kind::Swarm, &[ACKNOWLEDGE, ACCOUNTS]).await;
    let token = crate::guests::guest_token(&machines[0]);
    let mut guests = [(); 2].map(|()| earlier_cache(&[("DOCKLESS_SWARM_TOKEN", &token)]));
    let clients = logins(&machines, &guests);
    upgrade_with_caches(&mut machines, &mut guests, clients).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: needs the binary of the previous release"]
async fn a_cluster_behind_agents_is_upgraded_under_load() {
    let mut machines = earlier(Kind::Cluster, &[ACCOUNTS]).await;
    settle(&machines).await;
    let token = machines[0].run(&["cluster", "token", "--agent"]).expect(0).stdout;
    let servers = machines.each_ref().map(|server| format!("http://{}", server.client().address())).join(",");
    let settings = [("DOCKLESS_AGENT_TOKEN", token.trim()), ("DOCKLESS_AGENT_SERVERS", &servers)];
    let first = earlier_cache(&settings);
    let known = format!("127.0.0.1:{}", first.port());
    let second = earlier_cache(&[settings[0], settings[1], ("DOCKLESS_SWARM_BOOTSTRAP", &known)]);
    let mut agents = [first, second];
    meet(&agents).await;
    let clients = logins(&machines, &agents);
    upgrade_with_caches(&mut machines, &mut agents, clients).await;
}
