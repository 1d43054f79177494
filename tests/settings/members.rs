//! The settings on the members of a cluster or swarm.

use dockless_testkit::machine::cluster::settle;
use dockless_testkit::machine::{Kind, form, free_address};
use dockless_testkit::wait::until;
use rustix::process::Signal;

use super::*;

async fn warns(machine: &Machine, part: &str, expected: bool) {
    until(&format!("`{part}` is reported: {}", !expected), async || {
        machine.status().warnings.iter().any(|warning| warning.contains(part)) == expected
    })
    .await;
}

#[tokio::test]
async fn the_next_request_at_another_member_meets_the_change() {
    let mut machines =
        [Machine::new(Kind::Cluster), Machine::new(Kind::Cluster), Machine::new(Kind::Cluster)];
    form(&mut machines).await;
    push(&machines[0].client(), "app", "v1", 1).await;
    for round in 0..6 {
        let (changed, asked, is_free) = (&machines[round % 3], &machines[(round + 1) % 3], round % 2 == 1);
        apply(changed, if is_free { "" } else { IMMUTABLE });
        assert_eq!(can_move(&asked.client(), "app", "v1", 10 + round as u64).await, is_free, "{round}");
    }
    machines[2].stop();
    apply(&machines[0], ACCOUNTS);
    assert_eq!(pull(&machines[1].client(), "app", "v1").await, 401);
    machines[2].start();
    assert_eq!(pull(&machines[2].client(), "app", "v1").await, 401);
}

#[tokio::test]
async fn an_open_node_that_joins_a_cluster_with_accounts_never_serves_openly() {
    let mut machines = [node(ACCOUNTS), node("")];
    let password = add_user(&machines[0], &["root", "--administrator"]);
    push(&machines[0].client().with_basic("root", &password), "app", "1", 1).await;
    let token = machines[0].token("create");
    assert!(show(&machines[0]).contains("accounts = true"));
    let (data, client) = (machines[1].data(), machines[1].client());
    let joining = std::thread::spawn(move || on(&data, &["cluster", "join", &token]).expect(0));
    while !joining.is_finished() {
        assert_ne!(pull(&client, "app", "1").await, 200);
    }
    joining.join().unwrap();
    assert_eq!(pull(&client, "app", "1").await, 401);
    assert_eq!(pull(&client.with_basic("root", &password), "app", "1").await, 200);
    settle(&machines).await;
    machines[1].stop();
    machines[1].start();
    assert_eq!(pull(&machines[1].client(), "app", "1").await, 401);
}

#[tokio::test]
async fn the_status_names_members_whose_files_differ() {
    for group in ["cluster", "swarm"] {
        let file =
            |rules: &str, address: &str| format!("{rules}[swarm]\nmdns = false\nlisten = ['{address}']");
        let rule = "[[trust.policy]]\nrepositories = '**'\nrequire_encryption = true\n";
        let address = free_address();
        let (first, mut second) = (node(&file(rule, &free_address())), node(&file("", &address)));
        let token = first.run(&[group, "create", "--json"]).expect(0).json()["token"].take();
        second.run(&[group, "join", token.as_str().unwrap()]).expect(0);
        warns(&first, "other settings of the registry", true).await;
        second.configure(&file(rule, &address));
        second.process().signal(Signal::HUP);
        warns(&first, "other settings of the registry", false).await;
    }
}

#[tokio::test]
async fn a_swarm_member_leaves_out_an_upstream_that_would_take_its_pushed_images() {
    let file = |more: &str| format!("[swarm]\nmdns = false\nlisten = ['{}']\n{more}", free_address());
    // The first member does not see the repositories of the second, as if that one were away.
    let (first, mut second, hub) = (node(&file("")), node(&file("share = ['team/**']")), node(""));
    let address = hub.process().address();
    let upstream = |name: &str| format!("[[upstream]]\naddress = '{name}=http://{address}'\n");
    let both = format!("{}{}", upstream("hub.example"), upstream("other.example"));
    push(&hub.client(), "base", "1", 1).await;
    let token = first.run(&["swarm", "create", "--json"]).expect(0).json()["token"].take();
    second.run(&["swarm", "join", token.as_str().unwrap()]).expect(0);
    push(&second.client(), "hub.example/app", "1", 2).await;
    until("the settings are refused", async || try_apply(&first, &both).code == Some(0)).await;
    for restarts in [false, true] {
        if restarts {
            second.stop();
            second.start();
        }
        warns(&second, "hub.example/app into a cache", true).await;
        warns(&second, "`other.example`", false).await;
        assert_eq!(pull(&second.client(), "hub.example/app", "1").await, 200);
        assert_eq!(pull(&second.client(), "other.example/base", "1").await, 200);
    }
}
