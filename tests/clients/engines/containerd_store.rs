//! docker with containerd's image store, and containerd 1.7. Their images keep their exact bytes.

use super::machine::{Machine, ServedImage, repositories, serve, tags};
use crate::inside::engines::docker_version;
use crate::inside::tool::contains_all;
use crate::inside::{Containerd, DockerdOptions, Flavour, Layout, Node, Sandbox, Stored};

/// A docker whose data may be hidden from the node.
fn machine(hidden: bool) -> Machine {
    Machine::with(&DockerdOptions { hidden, ..Default::default() })
}

/// A repository with an index tagged `multi` and an image tagged `single`.
struct Upstream {
    node: Node,
    layout: Layout,
    index: Stored,
    single: Stored,
}

impl Upstream {
    const NAME: &str = "team/app";

    fn start(sandbox: &Sandbox, flavour: Flavour) -> Self {
        let (node, mut layout) = (Node::start(), Layout::new(sandbox.path("layout")));
        let index = crate::multi_arch(&mut layout);
        let single = layout.runnable("single", flavour, 2);
        node.push(Self::NAME, "multi", &layout, &index);
        node.push(Self::NAME, "single", &layout, &single);
        Self { node, layout, index, single }
    }

    fn image(&self, tag: &str) -> String {
        self.node.image(&format!("{}:{tag}", Self::NAME))
    }

    /// The image in the index for this platform, and the other images.
    fn images(&self) -> (&Stored, &[Stored]) {
        self.index.children.split_first().unwrap()
    }
}

/// Checks that the node serves the pulled image exactly as upstream, including the image of the index for this
/// platform.
#[track_caller]
fn answers_the_original(node: &Node, upstream: &Upstream) {
    let Upstream { layout, index, single, .. } = upstream;
    node.holds(Upstream::NAME, "single", layout, single);
    let (digest, bytes) = node.manifest(Upstream::NAME, "multi");
    assert_eq!((&digest, &bytes), (&index.digest, &layout.bytes(&index.digest)));
    let (own, others) = upstream.images();
    node.holds(Upstream::NAME, own.digest.as_str(), layout, own);
    for other in others {
        let target = format!("/v2/{}/manifests/{}", Upstream::NAME, other.digest);
        node.get(&target).expect_error(404, "MANIFEST_UNKNOWN");
    }
}

/// Copies an image with skopeo and compares all bytes with the original.
#[track_caller]
fn is_copied(node: &Node, upstream: &Upstream, reference: &str, stored: &Stored) {
    let sandbox = Sandbox::new();
    let copied = Layout::new(sandbox.path("copied"));
    let copy = sandbox.tool("skopeo").words("copy --preserve-digests --src-tls-verify=false");
    let image = node.image(&format!("{}{reference}", Upstream::NAME));
    node.sends(stored.total(), || copy.arg(format!("docker://{image}")).arg(copied.name("1")).ok());
    copied.is_copy_of(&upstream.layout, stored);
}

/// Pulls images into docker, stops upstream, and checks that the node serves them from that docker.
fn keeps_what_it_pulled(hidden: bool) {
    let one = machine(hidden);
    let upstream = Upstream::start(&one.sandbox, Flavour::Docker);
    for tag in ["multi", "single"] {
        let image = upstream.image(tag);
        one.docker("pull").arg(&image).ok();
        one.docker("tag").arg(&image).arg(format!("{}:{tag}", Upstream::NAME)).ok();
        one.docker("rmi").arg(&image).ok();
    }
    assert_eq!(one.id("team/app:multi"), upstream.index.digest.as_str());
    let node = serve(&[one.engine.host()], &[]);
    assert_eq!(repositories(&node), [Upstream::NAME]);
    assert_eq!(tags(&node, Upstream::NAME), ["multi", "single"]);
    answers_the_original(&node, &upstream);
    let engines = node.command("engines").ok();
    contains_all(&engines, &[&format!("docker {}", docker_version()), "over containerd", "answers"]);
    assert_eq!(engines.contains("exported"), hidden, "{engines}");

    is_copied(&node, &upstream, ":single", &upstream.single);
    let (own, _) = upstream.images();
    is_copied(&node, &upstream, &format!("@{}", own.digest), own);
    let older = Machine::classic();
    let image = node.image("team/app:multi");
    let printed = node.sends(own.total(), || older.docker("pull").arg(&image).ok());
    contains_all(&printed, &[&format!("Digest: {}", upstream.index.digest)]);
    older.runs(&image);
    // Another docker pulls the image and serves it with the same digest.
    let other = machine(false);
    node.sends(own.total(), || other.docker("pull").arg(&image).ok());
    assert_eq!(other.id(&image), upstream.index.digest.as_str());
    other.runs(&image);
    let second = serve(&[other.engine.host()], &[]);
    let listed = format!("127.0.0.1_{}/{}", node.address().port(), Upstream::NAME);
    assert_eq!(second.manifest(&listed, "multi"), node.manifest(Upstream::NAME, "multi"));

    one.docker("rmi team/app:multi").ok();
    node.get("/v2/team/app/manifests/multi").expect_error(404, "MANIFEST_UNKNOWN");
}

#[test]
fn images_of_docker_are_served_unchanged() {
    keeps_what_it_pulled(false);
}

#[test]
fn exported_images_of_docker_are_served_unchanged() {
    keeps_what_it_pulled(true);
}

#[test]
fn images_built_by_docker_are_served_with_its_digest() {
    let one = machine(false);
    let node = serve(&[one.engine.host()], &[]);
    one.build("base:1", 3);
    one.build_on("base:1", "app:1", "on top");
    let shown = ServedImage::of(&node, "app", "1");
    assert_eq!(shown.digest.as_str(), one.id("app:1"));
    let archive = one.sandbox.path("app.tar");
    one.docker("save app:1 --output").arg(&archive).ok();
    one.docker("rmi app:1 base:1").ok();
    node.get("/v2/app/manifests/1").expect_error(404, "MANIFEST_UNKNOWN");
    one.docker("load --input").arg(&archive).ok();
    assert_eq!(ServedImage::of(&node, "app", "1"), shown);
    let older = Machine::classic();
    let image = node.image("app:1");
    let printed = node.sends(shown.total(), || older.docker("pull").arg(&image).ok());
    contains_all(&printed, &[&format!("Digest: {}", shown.digest)]);
    older.has(&image, &shown);
    older.runs(&image);
}

#[test]
fn images_of_containerd_1_7_are_served_unchanged() {
    let sandbox = Sandbox::trixie();
    let engine = Containerd::start(&sandbox);
    let upstream = Upstream::start(&sandbox, Flavour::Zstd);
    for tag in ["multi", "single"] {
        let image = upstream.image(tag);
        engine.ctr(&sandbox).words("images pull --plain-http --all-platforms").arg(&image).ok();
        let name = format!("docker.io/{}:{tag}", Upstream::NAME);
        engine.ctr(&sandbox).words("images tag").arg(&image).arg(name).ok();
        engine.ctr(&sandbox).words("images rm").arg(&image).ok();
    }
    let node = serve(&[&format!("unix://{}", engine.address().display())], &[]);
    assert_eq!(repositories(&node), [Upstream::NAME]);
    let Upstream { layout, index, single, .. } = &upstream;
    node.holds(Upstream::NAME, "multi", layout, index);
    node.holds(Upstream::NAME, "single", layout, single);
    contains_all(&node.command("engines").ok(), &["containerd 1.7", "answers"]);
    is_copied(&node, &upstream, ":single", single);
    engine.ctr(&sandbox).words("images rm --sync docker.io/team/app:multi").ok();
    node.get("/v2/team/app/manifests/multi").expect_error(404, "MANIFEST_UNKNOWN");
}
