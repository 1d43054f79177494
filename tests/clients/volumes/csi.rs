//! The CSI driver, with curl as the kubelet. docs/reference/conformance.md has the result of the official suite.

use std::fs;

use super::host::Host;
use crate::inside::tool::{Tool, contains_all};

/// A field of a protobuf message that is a string or a message.
fn field(tag: u8, value: impl AsRef<[u8]>) -> Vec<u8> {
    let length = i8::try_from(value.as_ref().len()).unwrap();
    [&[tag << 3 | 2, length.cast_unsigned()], value.as_ref()].concat()
}

/// The headers, trailers and body of the response.
fn call(host: &Host, method: &str, fields: &[Vec<u8>]) -> String {
    let message = fields.concat();
    let length = u32::try_from(message.len()).unwrap().to_be_bytes();
    let request = tempfile::NamedTempFile::new().unwrap();
    fs::write(&request, [&[0], &length[..], &message].concat()).unwrap();
    let curl = Tool::new("/usr/bin/curl").within(host.path("")).words(
        "--silent --include --output - --http2-prior-knowledge --header content-type:application/grpc",
    );
    let curl = curl.arg("--data-binary").arg(format!("@{}", request.path().display()));
    let socket = if method.starts_with("csi") { "csi.sock" } else { "plugins_registry/dockless.sock" };
    curl.arg("--unix-socket").arg(socket).arg(format!("http://localhost/{method}")).ok()
}

#[test]
fn a_volume_is_created_published_and_deleted_with_repeated_calls() {
    let host = Host::start("kubelet = 'DIR'\ncsi_socket = 'DIR/csi.sock'\ndefault_size = '32MiB'");
    let succeeds = |method: &str, fields: &[Vec<u8>]| {
        for _ in 0..2 {
            contains_all(&call(&host, method, fields), &["grpc-status: 0"]);
        }
    };
    contains_all(
        &call(&host, "pluginregistration.Registration/GetInfo", &[]),
        &["CSIPlugin", "/csi.sock", "grpc-status: 0"],
    );
    // A file system for one writer, and a block device.
    let [files, block] = [2, 1].map(|kind| [field(kind, ""), field(3, [8, 1])].concat());
    let (id, target) = (field(1, "claim"), host.path("pod"));
    contains_all(
        &call(&host, "csi.v1.Controller/CreateVolume", &[id.clone(), field(3, block)]),
        &["grpc-status: 3"],
    );
    succeeds("csi.v1.Controller/CreateVolume", &[id.clone(), field(3, &files)]);

    let path = target.to_str().unwrap();
    succeeds("csi.v1.Node/NodePublishVolume", &[id.clone(), field(4, path), field(5, &files)]);
    fs::write(target.join("file"), "kept").unwrap();
    succeeds("csi.v1.Node/NodeGetVolumeStats", &[id.clone(), field(2, path)]);
    contains_all(
        &call(&host, "csi.v1.Controller/DeleteVolume", std::slice::from_ref(&id)),
        &["grpc-status: 9"],
    );
    // A file that stays open prevents the unmount, and one that is closed a moment later does not.
    let (open, at_target) = (fs::File::open(target.join("file")).unwrap(), [id.clone(), field(2, path)]);
    contains_all(&call(&host, "csi.v1.Node/NodeUnpublishVolume", &at_target), &["grpc-status: 9"]);
    let mut holder = std::process::Command::new("sleep").arg("0.3").stdin(open).spawn().unwrap();
    succeeds("csi.v1.Node/NodeUnpublishVolume", &at_target);
    holder.wait().unwrap();
    assert!(!target.exists());

    assert_eq!(fs::read_to_string(host.mount("claim", "again").join("file")).unwrap(), "kept");
    host.volume("unmount claim").ok();
    succeeds("csi.v1.Controller/DeleteVolume", &[id]);
    assert_eq!(host.volume("inspect claim").run().code(), Some(3));
}

#[test]
fn concurrent_identical_calls_all_succeed() {
    let host = Host::start("csi_socket = 'DIR/csi.sock'\ndefault_size = '32MiB'");
    let all_succeed = |method: &str, fields: &[Vec<u8>]| {
        std::thread::scope(|scope| {
            for _ in 0..6 {
                scope.spawn(|| {
                    contains_all(&call(&host, &format!("csi.v1.{method}"), fields), &["grpc-status: 0"])
                });
            }
        });
    };
    let (id, files, target) =
        (field(1, "claim"), [field(2, ""), field(3, [8, 1])].concat(), host.path("pod"));
    all_succeed("Controller/CreateVolume", &[id.clone(), field(3, &files)]);
    all_succeed(
        "Node/NodePublishVolume",
        &[id.clone(), field(4, target.to_str().unwrap()), field(5, &files)],
    );
    all_succeed("Controller/CreateSnapshot", &[id.clone(), field(2, "one")]);
    let source = field(6, field(1, field(1, "claim:one")));
    all_succeed("Controller/CreateVolume", &[field(1, "copy"), field(3, &files), source]);
    all_succeed("Controller/DeleteSnapshot", &[field(1, "claim:one")]);
    all_succeed("Node/NodeUnpublishVolume", &[id.clone(), field(2, target.to_str().unwrap())]);
    all_succeed("Controller/DeleteVolume", &[id]);
}

#[test]
fn the_topology_survives_a_restart_and_a_restore() {
    let mut host = Host::start("csi_socket = 'DIR/csi.sock'");
    let topology = |host: &Host| {
        let info = call(host, "csi.v1.Node/NodeGetInfo", &[]);
        info.split_once("dockless/volumes").unwrap().1[2..34].to_owned()
    };
    let first = topology(&host);
    host.stop();
    host.start_again();
    assert_eq!(topology(&host), first);
    host.command("backup").arg(host.path("backup")).ok();
    host.stop();
    fs::remove_dir_all(host.path("data")).unwrap();
    host.command("restore").arg(host.path("backup")).ok();
    host.start_again();
    assert_eq!(topology(&host), first);
}
