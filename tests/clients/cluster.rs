//! docker with a cluster of three nodes: what it pushes to one, it pulls from another, also after the leader was killed.

mod partitions;

use dockless_rest::nodes::ClusterStatus;
use dockless_testkit::admin;
use dockless_testkit::process::{Options, free_port};

use crate::inside::{Dockerd, Node, Sandbox};

fn leads(node: &Node) -> bool {
    let status: ClusterStatus = admin::get(&node.data(), "cluster");
    status.members.iter().any(|member| member.own && member.role == "leader")
}

#[test]
fn docker() {
    let start = |_| {
        let listen = ("DOCKLESS_CLUSTER_LISTEN".to_owned(), format!("127.0.0.1:{}", free_port()));
        Node::with(&Options { environment: vec![listen], ..Options::default() })
    };
    let mut nodes: Vec<Node> = (0..3).map(start).collect();
    let join = nodes[0].command("cluster create").ok();
    for node in &nodes[1..] {
        node.command(join.strip_prefix("dockless ").unwrap()).ok();
    }
    let (sandbox, other_sandbox) = (Sandbox::new(), Sandbox::new());
    let (engine, other) = (Dockerd::start(&sandbox, None), Dockerd::start(&other_sandbox, None));
    let id = |engine: &Dockerd, sandbox: &Sandbox, image: &str| {
        engine.docker(sandbox).words("image inspect --format {{.Id}}").arg(image).ok()
    };
    let push_and_pull = |from: &Node, to: &Node, tag: &str| {
        let (pushed, pulled) = (from.image(&format!("you/app:{tag}")), to.image(&format!("you/app:{tag}")));
        engine.build(&sandbox, &pushed, 3);
        engine.docker(&sandbox).words("push").arg(&pushed).ok();
        other.empty(&other_sandbox);
        other.docker(&other_sandbox).words("pull").arg(&pulled).ok();
        assert_eq!(id(&other, &other_sandbox, &pulled), id(&engine, &sandbox, &pushed));
    };
    push_and_pull(&nodes[0], &nodes[2], "1");
    let leader = nodes.iter().position(leads).unwrap();
    // Killed when it is dropped.
    drop(nodes.remove(leader));
    push_and_pull(&nodes[0], &nodes[1], "2");
}
