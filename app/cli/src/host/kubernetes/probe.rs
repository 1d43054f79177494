//! Finds the machines whose containerd does not pull through their agent.
//!
//! A DaemonSet asks each machine for an image that only an agent refuses in its own way. containerd's error then names
//! the agent. That tests the running containerd, wherever its configuration is and whatever its defaults are.

use std::collections::BTreeMap;

use clap::Args;
use dockless_config::failure::Failure;
use dockless_node::kubernetes::Api;
use dockless_runtime::Runtime;
use serde_json::Value;

use super::{CHECK_EVERY, WAIT_MAX};

#[derive(Args)]
pub(super) struct Probe {
    /// Also check that the pods of this DaemonSet try to pull their image through an agent
    #[arg(long = "probe", value_name = "NAME", requires_all = ["agent", "config_path"])]
    daemon_set: Option<String>,
    /// The address of the agents on their machines
    #[arg(long, value_name = "HOST:PORT")]
    agent: Option<String>,
    /// The directory that containerd must read
    #[arg(long, value_name = "DIR")]
    config_path: Option<String>,
}

/// By machine, the error of its pull; `None` until there is one.
type Pulls = BTreeMap<String, Option<String>>;

impl Probe {
    /// Waits until each machine has tried.
    pub(super) async fn run(&self, runtime: &Runtime, api: &Api) -> Result<(), Failure> {
        let Self { daemon_set: Some(name), agent: Some(agent), config_path: Some(directory) } = self else {
            return Ok(());
        };
        let (mut pulls, until) = (Pulls::new(), runtime.clock.monotonic() + WAIT_MAX);
        loop {
            let looked = Box::pin(look(api, name, &mut pulls)).await;
            if looked.is_ok() || runtime.clock.monotonic() > until {
                return verdict(&pulls, agent, directory).and(looked);
            }
            runtime.clock.sleep(CHECK_EVERY).await;
        }
    }
}

/// Adds what the pods show now, and fails unless all machines have tried. kubelet shows an error only for some seconds.
async fn look(api: &Api, name: &str, pulls: &mut Pulls) -> Result<(), Failure> {
    let unreadable = |error: dockless_node::kubernetes::ReadError| Failure::failed(error.to_string());
    let set = api.workload(&format!("daemonsets/{name}")).await.map_err(unreadable)?;
    let labels = set["spec"]["selector"]["matchLabels"].as_object().into_iter().flatten();
    let labels: Vec<_> =
        labels.map(|(key, value)| format!("{key}={}", value.as_str().unwrap_or_default())).collect();
    for pod in api.pods(&labels.join(",")).await.map_err(unreadable)? {
        // Those of the previous test may still exist.
        if pod["metadata"]["ownerReferences"][0]["uid"] == set["metadata"]["uid"] {
            note(&pod, pulls);
        }
    }
    let silent: Vec<_> =
        pulls.iter().filter(|(_, error)| error.is_none()).map(|(name, _)| name.as_str()).collect();
    if !silent.is_empty() {
        return Err(Failure::failed(format!("no pull was tried on {}", silent.join(", ")))
            .hint(format!("the events of the pods of daemonsets/{name} say why")));
    }
    let wanted = set["status"]["desiredNumberScheduled"].as_u64().unwrap_or(0);
    if set["status"]["observedGeneration"] != set["metadata"]["generation"] || (pulls.len() as u64) < wanted {
        return Err(Failure::failed(format!("not all machines have a pod of daemonsets/{name}")));
    }
    Ok(())
}

fn note(pod: &Value, pulls: &mut Pulls) {
    let Some(machine) = pod["spec"]["nodeName"].as_str() else { return };
    let waiting = &pod["status"]["containerStatuses"][0]["state"]["waiting"];
    let error = waiting["message"].as_str().filter(|message| match waiting["reason"].as_str() {
        Some("ImagePullBackOff") => message.contains("ErrImagePull"),
        // kubelet limits the rate of pulls.
        Some("ErrImagePull") => !message.contains("QPS exceeded"),
        Some("RegistryUnavailable") => true,
        _ => false,
    });
    let known = pulls.entry(machine.to_owned()).or_default();
    *known = error.map(str::to_owned).or(known.take());
}

fn verdict(pulls: &Pulls, agent: &str, directory: &str) -> Result<(), Failure> {
    let tried = pulls.iter().filter_map(|(machine, error)| Some((machine.as_str(), error.as_deref()?)));
    let (asked, unasked): (Vec<_>, Vec<_>) = tried.partition(|(_, error)| error.contains(agent));
    let (machines, errors): (Vec<_>, Vec<_>) = unasked.into_iter().unzip();
    let Some(error) = errors.first() else { return check_answers(&asked) };
    let message = format!(
        "containerd does not pull through the agent on {}, so pods there cannot start from this registry: {error}",
        machines.join(", ")
    );
    Err(Failure::failed(message).hint(format!(
        "set `config_path = \"{directory}\"` in /etc/containerd/config.toml there, below \
         [plugins.\"io.containerd.grpc.v1.cri\".registry], or with `version = 3` below \
         [plugins.\"io.containerd.cri.v1.images\".registry], and restart containerd. If it reads another directory, \
         name that in `agents.containerd.configPath`"
    )))
}

/// An agent that works answers the probe with 400.
fn check_answers(asked: &[(&str, &str)]) -> Result<(), Failure> {
    let failing = asked.iter().filter(|(_, error)| {
        ["424 Failed Dependency", "503 Service"].iter().any(|status| error.contains(status))
    });
    let machines: Vec<_> = failing.map(|(machine, _)| *machine).collect();
    if machines.is_empty() {
        return Ok(());
    }
    Err(Failure::failed(format!(
        "the agent on {} cannot use all its registries, or does not reach the other agents",
        machines.join(", ")
    ))
    .hint("`dockless status` in its pod says why"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_machine_whose_error_lacks_the_agent_is_named() {
        let mut pulls = Pulls::new();
        for (machine, reason, message) in [
            (
                "node1",
                "ErrImagePull",
                "pulling from host 127.0.0.1:5000 failed with status code: 400 Bad Request",
            ),
            ("node1", "ImagePullBackOff", "Back-off pulling image"),
            ("node2", "ErrImagePull", "dial tcp: lookup registry.svc on 127.0.0.1:53: no such host"),
            ("node3", "ContainerCreating", ""),
        ] {
            let state = json!({ "state": { "waiting": { "reason": reason, "message": message } } });
            note(
                &json!({ "spec": { "nodeName": machine }, "status": { "containerStatuses": [state] } }),
                &mut pulls,
            );
        }
        assert_eq!(pulls["node3"], None);
        let failure = verdict(&pulls, "127.0.0.1:5000", "/certs.d").unwrap_err();
        assert!(failure.message.contains("the agent on node2, so"), "{}", failure.message);
        assert!(failure.hint.unwrap().contains("config_path = \"/certs.d\""));
        pulls.remove("node2");
        assert!(verdict(&pulls, "127.0.0.1:5000", "/certs.d").is_ok());
        pulls.insert(
            "node3".to_owned(),
            Some("from host 127.0.0.1:5000 failed: 424 Failed Dependency".to_owned()),
        );
        let failure = verdict(&pulls, "127.0.0.1:5000", "/certs.d").unwrap_err();
        assert!(failure.message.contains("the agent on node3 cannot"), "{}", failure.message);
    }
}
