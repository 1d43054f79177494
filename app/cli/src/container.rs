//! Says where a command in the container image would not do what its user expects of the machine.

use std::path::Path;

use dockless_config as config;
use dockless_config::container::Container;
use dockless_config::failure::Failure;
use dockless_config::join::{AgentInvitation, Role};
use dockless_runtime::disk::RealDisk;

use crate::terminal::output;

/// Whether what is written at `path` stays inside the container.
fn is_inside(path: &Path) -> Result<bool, Failure> {
    Ok(Container::find(&RealDisk, &config::environment()?).is_some_and(|container| !container.keeps(path)))
}

/// Refuses a file for the programs of the machine that they would never see.
pub(crate) fn refuse_if_unseen(path: &Path) -> Result<(), Failure> {
    if !is_inside(path)? {
        return Ok(());
    }
    Err(Failure::usage(format!(
        "`{}` is inside this container, where no client of the machine reads it; nothing was written",
        path.display()
    ))
    .hint("run the command on the machine itself; this copies the program there: docker cp CONTAINER:/dockless /usr/local/bin/"))
}

/// Says that files which are meant to last would be lost with the container.
pub(crate) fn note_if_lost(path: &Path) -> Result<(), Failure> {
    if is_inside(path)? {
        output::note(&format!(
            "note: `{}` is inside this container, and is lost with it; copy it out with `docker cp`, or mount a directory there",
            path.display()
        ));
    }
    Ok(())
}

/// Asks for an address of the machine, if a join token has only those of the container's own network.
pub(crate) fn ask_for_address(token: &str) {
    let Ok((settings, environment)) = crate::load(None, toml::Table::new()) else { return };
    // Pods reach each other on all machines.
    let is_pod = environment.iter().any(|(name, _)| name == "KUBERNETES_SERVICE_HOST");
    let is_private =
        Container::find(&RealDisk, &environment).is_some_and(|container| container.has_private_network());
    if !is_private || is_pod {
        return;
    }
    let Some((_, addresses)) = token.split_once('@') else { return };
    let (is_advertised, addresses, options, command) = match Role::of(token) {
        Ok(Role::Agent) => (
            settings.http.public_url.is_some() || !settings.tls.domains.is_empty(),
            AgentInvitation::parse(token).servers.join(","),
            "-e DOCKLESS_HTTP_PUBLIC_URL=https://ADDRESS:PORT",
            "cluster token --agent",
        ),
        Ok(Role::ClusterMember) => (
            !settings.cluster.advertise.is_empty(),
            addresses.to_owned(),
            "-p 5001:5001 -e DOCKLESS_CLUSTER_ADVERTISE=ADDRESS:5001",
            "cluster token",
        ),
        _ => (
            !settings.swarm.advertise.is_empty() || !settings.cluster.advertise.is_empty(),
            addresses.to_owned(),
            "-p 5001:5001 -e DOCKLESS_SWARM_ADVERTISE=ADDRESS:5001",
            "swarm token",
        ),
    };
    if !is_advertised {
        output::note(&format!(
            "note: {addresses} is in the network of this container, which other machines usually cannot reach. Start the \
             container with `--network host`, or with `{options}` for an ADDRESS of this machine. `dockless {command}` then \
             prints the right command."
        ));
    }
}
