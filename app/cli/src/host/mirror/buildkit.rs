//! BuildKit's `buildkitd.toml`.

use dockless_config::failure::Failure;
use toml_edit::{Item, Table, value};

use super::clients::{Node, Registry};
use super::docker::CERTIFICATES;
use crate::host::client_files::edit::{EditError, Edits, prepend, strings, table};

/// Makes the node the first mirror of a registry.
pub(super) fn add(edits: &mut Edits<'_>, node: &Node, registry: &Registry) -> Result<(), Failure> {
    let machine = edits.machine;
    // BuildKit has no directory for certificates, so it is pointed to that of docker.
    let authorities = machine.files(&machine.configuration(CERTIFICATES).join(&node.host), "crt")?;
    edits.toml(&machine.configuration("buildkit/buildkitd.toml"), |root| {
        let registries = table(root, "registry")?;
        prepend(table(registries, &registry.0)?, "mirrors", &node.host)?;
        let own = table(registries, &node.host)?;
        if is_plain(own) == node.https {
            own["http"] = value(!node.https);
        }
        authorities.iter().try_for_each(|authority| trust(root, &node.host, &machine.as_seen(authority)))
    })
}

/// Adds an authority for a host, if that is a mirror with HTTPS.
pub(super) fn trust(root: &mut Table, host: &str, authority: &str) -> Result<(), EditError> {
    let registries = table(root, "registry")?;
    let is_mirror = registries.iter().any(|(_, registry)| strings(registry.get("mirrors")).contains(&host));
    let own = table(registries, host)?;
    if is_mirror && !is_plain(own) { prepend(own, "ca", authority) } else { Ok(()) }
}

fn is_plain(registry: &Table) -> bool {
    registry.get("http").and_then(Item::as_bool) == Some(true)
}
