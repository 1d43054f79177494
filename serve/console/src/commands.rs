//! The commands with which clients get an artifact.

use dockless_common::connection::Scheme;
use dockless_oci::Reference;
use dockless_registry::kind::{
    BUILD_CACHE, DOCKER_MODEL, FLUX_ARTIFACT, HELM_CHART, IMAGE, KITOPS_MODEL, MODELPACK_MODEL, OLLAMA_MODEL,
};
use maud::{Markup, html};

use super::{ImageName, Visit};

/// The commands that pull an artifact of this kind.
pub(super) fn pull_commands(visit: &Visit<'_>, name: &ImageName, kind: &str) -> Markup {
    // Clients need to be told that a registry has no certificate that they trust. docker is told in its configuration.
    let flag = |flag| if visit.scheme == Scheme::Http { flag } else { "" };
    let (host, plain) = (&visit.host, flag(" --plain-http"));
    let commands = match (kind, &name.reference) {
        (IMAGE, _) => vec![
            ("docker", format!("docker pull {host}/{name}")),
            ("podman", format!("podman pull{} {host}/{name}", flag(" --tls-verify=false"))),
            ("containerd", format!("ctr images pull{plain} {host}/{name}")),
        ],
        // Helm writes the `+` of a version as `_` in its tag.
        (HELM_CHART, Reference::Tag(tag)) => {
            let (chart, version) = (&name.repository, tag.as_str().replace('_', "+"));
            vec![("Helm", format!("helm pull{plain} oci://{host}/{chart} --version {version}"))]
        }
        (HELM_CHART, _) => vec![("Helm", format!("helm pull{plain} oci://{host}/{name}"))],
        (FLUX_ARTIFACT, _) => {
            vec![(
                "Flux",
                format!("flux pull artifact{} oci://{host}/{name} --output .", flag(" --insecure-registry")),
            )]
        }
        // ollama reads only `HOST/NAMESPACE/MODEL:TAG`. With another name, it would ask its own registry or refuse.
        (OLLAMA_MODEL, Reference::Tag(_)) if name.repository.as_str().matches('/').count() == 1 => {
            vec![("Ollama", format!("ollama pull{} {host}/{name}", flag(" --insecure")))]
        }
        (DOCKER_MODEL, _) => vec![("docker", format!("docker model pull {host}/{name}"))],
        (MODELPACK_MODEL, _) => vec![("modctl", format!("modctl pull{plain} {host}/{name}"))],
        (KITOPS_MODEL, _) => vec![("KitOps", format!("kit pull{plain} {host}/{name}"))],
        (BUILD_CACHE, _) => {
            let cache = format!("type=registry,ref={host}/{name}");
            let tool = "buildctl build --frontend dockerfile.v0 --local context=. --local dockerfile=.";
            vec![
                ("docker", format!("docker buildx build --cache-from {cache} .")),
                ("BuildKit", format!("{tool} --import-cache {cache}")),
            ]
        }
        _ => vec![("ORAS", format!("oras pull{plain} {host}/{name}"))],
    };
    html! {
        dl class="commands" {
            @for (tool, command) in commands { dt { (tool) } dd { pre { code { (command) } } } }
        }
    }
}
