//! Layers: which crate may depend on which, derived from their folders.

use super::crates::Crate;
use super::finding::Finding;

/// The load generator: a separate program, so that its cost is not measured as the server's.
const LOAD: &str = "testkit/load";
/// Replays fuzz corpora in the tests of all layers.
const CORPUS: &str = "testkit/corpus";

/// Crates with the same allowed dependencies, from bottom to top.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Layer {
    /// `base/http`, `base/oci` and `base/runtime`: depend on no other crate of the project.
    Base,
    /// `base/proto`: protocols without I/O, based on `base/oci`.
    Protocol,
    /// `core/*` except the registry: independent of each other.
    Core,
    /// `core/registry`: may use all of core.
    Registry,
    /// `peers/*`.
    Peers,
    /// `serve/*`.
    Serve,
    /// The binary, `testkit` and `tests`: may use everything.
    Product,
    /// `testkit/corpus`: depends on nothing, and only tests use it.
    TestTool,
    /// `xtask`: depends on no other crate of the project.
    DevTool,
}

fn layer(folder: &str) -> Option<Layer> {
    Some(match folder.split_once('/') {
        Some(("base", "http" | "oci" | "runtime")) => Layer::Base,
        Some(("base", "proto")) => Layer::Protocol,
        Some(("core", "registry")) => Layer::Registry,
        Some(("core", name)) if !name.contains('/') => Layer::Core,
        Some(("peers", name)) if !name.contains('/') => Layer::Peers,
        Some(("serve", name)) if !name.contains('/') => Layer::Serve,
        None if matches!(folder, "" | "testkit" | "tests") => Layer::Product,
        None if folder == "xtask" => Layer::DevTool,
        _ if folder == CORPUS => Layer::TestTool,
        _ if folder == LOAD => Layer::Product,
        _ => return None,
    })
}

/// Whether a crate may depend on another.
fn allowed(from: (Layer, &str), to: (Layer, &str), dev: bool) -> bool {
    match (from.0, to.0) {
        (Layer::TestTool, _) => false,
        (_, Layer::TestTool) => dev,
        (Layer::Base | Layer::DevTool, _) | (_, Layer::DevTool) => false,
        (Layer::Protocol, _) => to.1 == "base/oci",
        (Layer::Product, Layer::Product) => to.1 == "testkit" && (dev || from.1 == "tests"),
        (Layer::Product, _) => true,
        (_, Layer::Product) => false,
        (_, Layer::Base | Layer::Protocol) => true,
        (Layer::Registry, Layer::Core) => true,
        (Layer::Peers, Layer::Core | Layer::Registry) => true,
        (Layer::Peers, Layer::Peers) => {
            matches!(to.1, "peers/discovery" | "peers/layers" | "peers/pieces" | "peers/upstream")
        }
        (Layer::Serve, Layer::Core | Layer::Registry) => true,
        (Layer::Serve, Layer::Serve) => to.1 == "serve/common",
        _ => false,
    }
}

/// Checks all dependencies between crates of the workspace.
pub(crate) fn check(crates: &[Crate]) -> Vec<Finding> {
    let mut findings = Vec::new();
    for from in crates {
        let Some(from_layer) = layer(&from.folder) else {
            findings.push(Finding::refuse(
                from.manifest(),
                "unknown layer: put the crate into base, core, peers or serve",
            ));
            continue;
        };
        let bare = from.folder.rsplit('/').next().unwrap_or_default();
        if from_layer != Layer::DevTool && !bare.is_empty() && from.package != format!("dockless-{bare}") {
            findings
                .push(Finding::refuse(from.manifest(), format!("the package must be named dockless-{bare}")));
        }
        for dependency in &from.dependencies {
            let Some(to) = crates.iter().find(|to| to.package == dependency.name) else { continue };
            let Some(to_layer) = layer(&to.folder) else { continue };
            let itself = from.folder == to.folder && dependency.dev;
            if !itself && !allowed((from_layer, &from.folder), (to_layer, &to.folder), dependency.dev) {
                let rule = format!("{} may not depend on {}: only on lower layers", from.package, to.package);
                findings.push(Finding::refuse(from.manifest(), rule));
            }
        }
    }
    findings
}
