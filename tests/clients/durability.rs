//! Traces the system calls of a real push. Only the simulated disk can lose power, so nothing else would notice that the
//! real one is never synced.

use std::fs;

use crate::inside::{Daemon, Flavour, Layout, Node, Sandbox};

#[test]
fn each_acknowledgement_follows_the_syncs_of_its_data() {
    let (node, sandbox) = (Node::start(), Sandbox::new());
    let mut layout = Layout::new(sandbox.path("layout"));
    let image = layout.runnable("v1", Flavour::Oci, 1);
    let (calls, log) = (sandbox.path("calls"), sandbox.path("strace.log"));
    let mut strace = sandbox.command("strace");
    strace.args(["--follow-forks", "--decode-fds=path", "--successful-only"]);
    strace.arg("--trace=fdatasync,fsync,write,writev,sendto,sendmsg").arg("--output").arg(&calls);
    strace.arg(format!("--attach={}", node.id()));
    let is_attached = || fs::read_to_string(&log).is_ok_and(|text| text.contains("attached"));
    let tracer = Daemon::start(strace, log.clone(), is_attached);
    node.push("app", "v1", &layout, &image);
    drop(tracer);

    let calls = fs::read_to_string(calls).unwrap();
    let mut requests: Vec<&str> = calls.split("HTTP/1.1 201").collect();
    requests.pop();
    assert_eq!(requests.len(), image.children.len() + 1, "{calls}");
    let syncs = |calls: &str, call: &str, folder: &str| {
        calls.lines().any(|line| line.contains(&format!(" {call}(")) && line.contains(folder))
    };
    for blob in &requests[..image.children.len()] {
        assert!(syncs(blob, "fdatasync", "/store/uploads/"), "the bytes of a blob:\n{blob}");
        assert!(syncs(blob, "fsync", "/store/blobs/"), "the name of a blob:\n{blob}");
    }
    for request in requests {
        assert!(syncs(request, "fdatasync", "/journal/"), "the journal:\n{request}");
    }
}
