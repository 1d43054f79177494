//! Other clients pull images of docker.

use dockless_oci::Digest;

use super::machine::{Machine, ServedImage, serve};
use crate::inside::layout::GREETING;
use crate::inside::tool::contains_all;
use crate::inside::{Containerd, Layout, Sandbox};

#[test]
fn other_clients_pull_images_of_docker() {
    let (one, sandbox) = (Machine::new(), Sandbox::new());
    let node = serve(&[one.engine.host()], &[]);
    one.build("base:1", 3);
    one.build_on("base:1", "team/app:1", "on top");
    let shown = ServedImage::of(&node, "team/app", "1");
    let by_tag = node.image("team/app:1");
    let by_digest = node.image(&format!("team/app@{}", shown.digest));

    for image in [&by_tag, &by_digest] {
        sandbox.empty_storage();
        node.sends(shown.total(), || {
            sandbox.podman().words("pull --quiet --tls-verify=false").arg(image).ok()
        });
        let run = sandbox.podman().words("run --rm --network none --pull never").arg(image).ok();
        assert_eq!(run.trim(), GREETING);
        let digest = sandbox.podman().words("image inspect --format {{.Digest}}").arg(image).ok();
        assert_eq!(digest.trim(), shown.digest.as_str());
    }

    let inspect = sandbox.tool("skopeo").words("inspect --tls-verify=false");
    let inspected = inspect.arg(format!("docker://{by_tag}")).ok();
    contains_all(&inspected, &[shown.digest.as_str(), &shown.layers[0].0, &shown.layers[1].0, "\"1\""]);
    for (number, image) in [&by_tag, &by_digest].into_iter().enumerate() {
        let folder = sandbox.path(&format!("copy-{number}"));
        let copy = sandbox.tool("skopeo").words("copy --preserve-digests --src-tls-verify=false");
        let copy = copy.arg(format!("docker://{image}")).arg(format!("dir:{}", folder.display()));
        node.sends(shown.total(), || copy.ok());
        let manifest = std::fs::read(folder.join("manifest.json")).unwrap();
        assert_eq!(Digest::sha256(&manifest), shown.manifest);
    }

    let containerd = Containerd::start(&sandbox);
    for (name, image) in [("tag", &by_tag), ("digest", &by_digest)] {
        containerd.empty(&sandbox);
        let pull = containerd.ctr(&sandbox).words("images pull --plain-http").arg(image);
        node.sends(shown.total(), || pull.ok());
        assert_eq!(containerd.run(&sandbox, image, name).trim(), GREETING);
        contains_all(&containerd.ctr(&sandbox).words("images ls").ok(), &[shown.digest.as_str()]);
    }

    let digest = sandbox.tool("crane").words("digest").arg(&by_tag).ok();
    assert_eq!(digest.trim(), shown.digest.as_str());
    let pulled = Layout::new(sandbox.path("crane"));
    let pull = sandbox.tool("crane").words("pull --format oci").arg(&by_tag).arg(pulled.folder());
    node.sends(shown.total(), || pull.ok());
    for (digest, size) in shown.layers.iter().chain([&shown.config]) {
        let digest = Digest::parse(digest).unwrap();
        let bytes = pulled.bytes(&digest);
        assert!(bytes.len() as u64 == *size && Digest::sha256(&bytes) == digest, "{digest}: other bytes");
    }
}
