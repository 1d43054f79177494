//! Volumes on the hosts of a cluster.

use std::fs;
use std::os::unix::net::UnixDatagram;
use std::time::Duration;

use dockless_testkit::wait::blocking::until;

use super::engines::{plugin, shell, stop};
use super::host::Host;
use super::shared::{flock, hold_lock, write_during};
use crate::inside::tool::contains_all;
use crate::inside::{Dockerd, Sandbox};

#[test]
#[ignore = "long: waits for a lease to expire"]
fn docker_finds_the_data_on_another_host_after_a_crash() {
    let (plugins, sandbox) = ([plugin(), plugin(), plugin()], Sandbox::new());
    let mut hosts = Host::cluster(|number| plugins[number].1.clone());
    let dockerd = Dockerd::start(&sandbox, None);
    let docker = || dockerd.docker(&sandbox);
    dockerd.build(&sandbox, "app:1", 1);
    docker().words("volume create --opt size=64m data --driver").arg(&plugins[1].0).ok();
    assert_eq!(docker().words("volume inspect --format {{.Scope}} data").ok(), "global\n");
    until("the first host knows the volume", || hosts[0].volume("inspect data").run().succeeded());
    super::write_synced(&hosts[0].mount("data", "mount").join("file"), b"synced");
    contains_all(&shell(docker(), "true").fails(), &["is in use on"]);

    hosts[0].crash();
    until("the second host takes over", || {
        let output = shell(docker(), "/bin/busybox cat /volume/file").run();
        output.succeeded() && output.ok() == "synced"
    });
    until("the lease is given back", || hosts[1].inspect("data")["holder"].is_null());

    hosts[2].kill();
    contains_all(&docker().words("volume ls").ok(), &["data"]);
    contains_all(&shell(docker(), "true").fails(), &["the cluster has no quorum"]);
    for number in [2, 0] {
        hosts[number].start_again();
    }
    hosts[0].unmount_all();
    for (host, (driver, _)) in hosts.into_iter().zip(&plugins) {
        stop(host, driver);
    }
}

#[test]
fn a_plugin_that_starts_first_is_ready_only_with_a_quorum() {
    let (_, settings) = plugin();
    let mut hosts = Host::cluster(|number| if number == 0 { settings.clone() } else { String::new() });
    hosts[0].volume("create data --size 64MiB").ok();
    hosts.iter_mut().for_each(Host::stop);
    let path = hosts[0].path("notify");
    let manager = UnixDatagram::bind(&path).unwrap();
    manager.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    let told = || {
        let mut buffer = [0; 256];
        let length = manager.recv(&mut buffer).unwrap();
        String::from_utf8_lossy(&buffer[..length]).into_owned()
    };
    hosts[0].set_variable("NOTIFY_SOCKET", path.to_str().unwrap());
    hosts[0].start_again();
    contains_all(&told(), &["wait for a quorum", "EXTEND_TIMEOUT_USEC"]);
    hosts[1].start_again();
    until("the node is ready", || told() == "READY=1\n");
    hosts[0].mount("data", "mount");
    hosts[0].unmount_all();
    hosts[0].stop();
}

#[test]
fn hosts_share_files_and_locks_and_outlive_the_holder() {
    let mut hosts = Host::cluster(|_| String::new());
    hosts[0].volume("create data --size 64MiB --access shared").ok();
    let [first, second, third] = hosts.each_ref().map(|host| {
        until("the host knows the volume", || host.volume("inspect data").run().succeeded());
        host.mount("data", "mount")
    });
    for round in 0..20 {
        fs::write(second.join("new"), round.to_string()).unwrap();
        fs::rename(second.join("new"), second.join("file")).unwrap();
        assert_eq!(fs::read_to_string(third.join("file")).unwrap(), round.to_string());
    }
    write_during(&[&first, &second, &third], 2, |round| {
        hosts[round].kill();
        hosts[round].start_again();
    });

    let mut locker = hold_lock(&second);
    assert_eq!(flock(&third, "--nonblock").run().code(), Some(1));
    hosts[0].crash();
    assert_eq!(fs::read_to_string(third.join("lock")).unwrap(), "synced");
    flock(&third, "--nonblock").ok();
    assert!(!locker.wait().unwrap().success(), "it has written without its lock");

    hosts.iter_mut().for_each(Host::unmount_all);
    until("the lease is given back", || hosts.iter().all(|host| host.mounts().is_empty()));
}
