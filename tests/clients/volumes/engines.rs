//! docker and podman with the volume plugin.

use std::fs;
use std::path::Path;

use dockless_testkit::process::free_port;
use dockless_testkit::wait::blocking::until;

use super::host::Host;
use crate::inside::tool::{Tool, contains_all};
use crate::inside::{Dockerd, Sandbox};

/// Starts a container that has the volume until it is removed.
const WAITING: &str = "run --detach --name waiting --network none --volume data:/volume --entrypoint /bin/busybox app:1 sleep 600";

/// The name and the settings of a plugin. All dockerd of a machine look in one directory, so the name is unique.
pub(super) fn plugin() -> (String, String) {
    let name = format!("dockless-test-{}", free_port());
    (name.clone(), format!("plugin = true\nplugin_socket = '/run/docker/plugins/{name}.sock'"))
}

/// Stops the node, which removes its socket.
pub(super) fn stop(mut host: Host, driver: &str) {
    host.stop();
    assert!(!Path::new(&format!("/run/docker/plugins/{driver}.sock")).exists());
}

pub(super) fn shell(engine: Tool, script: &str) -> Tool {
    engine
        .words("run --rm --network none --volume data:/volume --entrypoint /bin/busybox app:1 sh -c")
        .arg(script)
}

/// What both engines do alike. `engine` has the image `app:1`.
fn use_a_volume(host: &mut Host, driver: &str, engine: impl Fn() -> Tool) {
    let create = || engine().words("volume create --driver").arg(driver);
    contains_all(&create().words("--opt sise=1g data").fails(), &["unknown option", "sise"]);
    create().words("--opt size=64m data").ok();
    assert_eq!(host.inspect("data")["size"], 64 << 20);
    shell(engine(), "echo first > /volume/file").ok();
    until("the lease is given back", || host.inspect("data")["holder"].is_null());

    engine().words(WAITING).ok();
    // The end of one container leaves the volume to the other, also for the next node.
    host.kill();
    host.start_again();
    shell(engine(), "echo second >> /volume/file").ok();
    engine()
        .words("exec waiting /bin/busybox sh -c")
        .arg("echo third >> /volume/file; /bin/busybox sync -f /volume")
        .ok();
    contains_all(&host.volume("rm data").fails(), &["in use", "container"]);
    engine().words("kill waiting").ok();
    engine().words("rm --force waiting").ok();
    assert_eq!(shell(engine(), "/bin/busybox cat /volume/file").ok(), "first\nsecond\nthird\n");
    contains_all(&engine().words("volume ls").ok(), &[driver, "data"]);
    engine().words("volume rm data").ok();
    assert_eq!((host.volume("inspect data").run().code(), host.mounts()), (Some(3), Vec::new()));
}

#[test]
fn docker_keeps_data_in_a_volume() {
    let ((driver, settings), sandbox) = (plugin(), Sandbox::new());
    let (mut host, dockerd) = (Host::start(&settings), Dockerd::start(&sandbox, None));
    dockerd.build(&sandbox, "app:1", 1);
    use_a_volume(&mut host, &driver, || dockerd.docker(&sandbox));
    snapshot_after_a_copy(&host, &driver, || dockerd.docker(&sandbox));
    stop(host, &driver);
}

/// `docker cp` unmounts with the id of the container, which goes on running.
fn snapshot_after_a_copy(host: &Host, driver: &str, docker: impl Fn() -> Tool) {
    docker().words("volume create --opt size=64m data --driver").arg(driver).ok();
    docker().words(WAITING).ok();
    docker().words("cp waiting:/bin/busybox").arg(host.path("copied")).ok();
    docker().words("exec waiting /bin/busybox sh -c").arg("echo cached > /volume/file").ok();
    host.volume("clone data copy").ok();
    assert_eq!(fs::read_to_string(host.mount("copy", "copy").join("file")).unwrap(), "cached\n");
    host.volume("unmount copy").ok();
    docker().words("rm --force waiting").ok();
    until("the lease is given back", || host.inspect("data")["holder"].is_null());
}

#[test]
fn podman_keeps_data_in_a_volume() {
    let (mut host, sandbox) =
        (Host::start("plugin = true\nplugin_socket = 'DIR/plugin.sock'"), Sandbox::new());
    let before = fs::read_to_string(sandbox.path("containers.conf")).unwrap();
    let shipped = include_str!("../../../deploy/podman/dockless.conf");
    let plugin =
        shipped.replace("/run/docker/plugins/dockless.sock", host.path("plugin.sock").to_str().unwrap());
    sandbox.write("containers.conf", &format!("{before}{plugin}"));
    sandbox.podman().words("build --quiet --tag app:1").arg(sandbox.context(1)).ok();
    use_a_volume(&mut host, "dockless", || sandbox.podman());
}
