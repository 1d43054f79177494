//! A container that scans each pushed image.

use dockless_testkit::process::Options;
use dockless_testkit::wait::blocking::eventually;

use crate::inside::{Flavour, Layout, Node, Sandbox};

#[test]
fn podman_runs_the_container_of_a_scan() {
    let sandbox = Sandbox::new();
    sandbox.podman().words("build --quiet --tag localhost/scanner").arg(sandbox.context(5)).ok();
    // The node starts podman without the environment of the sandbox.
    let environment = sandbox.environment();
    let environment = environment.iter().map(|(name, value)| format!("{name}={}", value.to_string_lossy()));
    let temporary = sandbox.path("run/libpod").display().to_string();
    let podman = ["podman", "--tmpdir", &temporary, "run", "--rm", "--network=none", "--volume"];
    let program =
        ["{directory}:/image:ro", "localhost/scanner", "/bin/cat", "/image/index.json", "/app/greeting"];
    let command: Vec<String> = std::iter::once("env".to_owned())
        .chain(environment)
        .chain(podman.into_iter().chain(program).map(str::to_owned))
        .collect();
    let text = format!("[[scan]]\nname = \"contents\"\nrepositories = \"**\"\ncommand = {command:?}\n");
    let config = sandbox.write("scan.toml", &text);
    let arguments = vec!["--config".to_owned(), config.display().to_string()];
    let node = Node::with(&Options { arguments, ..Options::default() });
    let mut layout = Layout::new(sandbox.path("layout"));
    let stored = layout.runnable("1", Flavour::Oci, 0);
    node.push("team/app", "1", &layout, &stored);
    let shown = eventually(|| {
        let shown = node.command("inspect team/app:1").ok();
        if shown.contains("contents: ") {
            Ok(shown)
        } else {
            Err(format!("the image was not scanned: {shown}"))
        }
    });
    assert!(shown.contains("contents: passed"), "{shown}");
}
