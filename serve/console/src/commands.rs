//! The commands with which clients get an artifact.

use dockless_admin::about::{FLUX_ARTIFACT, HELM_CHART, IMAGE};
use dockless_common::connection::Scheme;
use dockless_oci::Reference;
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
        _ => vec![("ORAS", format!("oras pull{plain} {host}/{name}"))],
    };
    html! {
        dl class="commands" {
            @for (tool, command) in commands { dt { (tool) } dd { pre { code { (command) } } } }
        }
    }
}
