//! Agents that are installed only to share the images of other registries.

use dockless_testkit::process;

use super::lab::Lab;
use super::{UPGRADE, pod};
use crate::inside::tool::contains_all;

const APP: &str = "registry.lan:5000/app:1";
const EARLIER: &str = "registry.lan:5000/earlier:1";
const IMPORTED: &str = "local.test/tool:1";

/// Runs `dockless` in the agent of a machine.
fn in_agent(machine: u8, arguments: &str) -> String {
    let pod = format!(
        "kubectl -n registry get pods --field-selector spec.nodeName=node{machine} -o name | grep agent"
    );
    format!("kubectl -n registry exec $({pod}) -- dockless {arguments}")
}

#[test]
#[ignore = "long: needs Kubernetes"]
fn a_drained_pod_starts_from_another_containerd_while_its_registry_is_down() {
    let lab = Lab::with_containerd_2();
    let dockless = process::binary().display().to_string();
    let serve =
        format!("{dockless} serve --data $WORK/other --listen 0.0.0.0:5000 --plain-http --trusted-network");
    lab.run(0, &format!("{serve} >$WORK/other.log 2>&1 & echo $! >$WORK/other.pid"));
    for name in ["app", "earlier"] {
        lab.make_image(&format!("127.0.0.1:5000/{name}:1"));
        lab.until(0, &format!("docker push 127.0.0.1:5000/{name}:1"));
    }
    let hosts = "/etc/containerd/certs.d/registry.lan:5000/hosts.toml";
    for machine in 1..=3 {
        lab.run(
            machine,
            &format!("mkdir -p $(dirname {hosts}); echo '[host.\"http://registry.lan:5000\"]' >{hosts}"),
        );
    }
    assert_eq!(pod(&lab, ("before", 1), EARLIER, None), "Running");

    let pinned = lab.run(1, "ctr -n k8s.io images ls -q | grep earlier@");

    let values = "servers.enabled=false,agents.upstreams[0].address=http://registry.lan:5000,\
                  agents.upstreams[1].address=*,agents.imported[0]=local.test/**";
    lab.enter(&format!(
        "helm install registry deploy/helm/dockless -n registry --create-namespace --wait --set '{values}'"
    ));
    lab.enter("helm test registry -n registry");
    lab.make_image(IMPORTED);
    lab.run(0, &format!("docker save {IMPORTED} >$WORK/imported.tar"));
    lab.run(2, "ctr -n k8s.io images import $WORK/imported.tar");
    assert_eq!(pod(&lab, ("imported", 3), IMPORTED, None), "Running");
    lab.run(0, "kubectl cordon node2 node3");
    lab.run(
        0,
        &format!("kubectl create deployment app --image={APP}; kubectl rollout status deployment/app"),
    );
    lab.run(0, "kubectl uncordon node2 node3");
    // Only containerd keeps the layer.
    assert_ne!(lab.run(0, &in_agent(1, "ls")), "");
    lab.until(1, "test -z \"$(find /var/lib/dockless-agent/agent/store -type f -size +1M)\"");

    lab.run(0, "kill $(cat $WORK/other.pid)");
    lab.enter("kubectl drain node1 --ignore-daemonsets --force --grace-period=1; kubectl rollout status deployment/app");
    let machine = lab.run(0, "kubectl get pods -l app=app -o jsonpath={..nodeName}");
    let status = lab.run(0, &in_agent(machine.trim_start_matches("node").parse().unwrap(), "status"));
    contains_all(&status, &["MiB from peers, 0 B from upstream", "cannot be reached"]);
    assert_eq!(pod(&lab, ("after", 2), EARLIER, None), "Running");
    assert_eq!(pod(&lab, ("pinned", 3), pinned.trim(), None), "Running");
    let failed = lab.run(0, "! helm test registry -n registry --logs 2>&1");
    assert!(failed.contains("cannot use all its registries"), "{failed}");
}

#[test]
#[ignore = "long: needs Kubernetes"]
fn running_agents_stay_when_the_token_moves_to_an_own_secret() {
    let lab = Lab::of(1);
    lab.enter(
        "helm install registry deploy/helm/dockless -n registry --create-namespace --wait --set replicas=1",
    );
    let token =
        "kubectl -n registry get secret registry-dockless-token -o jsonpath={.data.token} | base64 -d";
    lab.run(0, &format!("kubectl -n registry create secret generic own --from-literal=token=$({token})"));
    let agents = "kubectl -n registry get daemonsets -o name";
    lab.enter(&format!("{UPGRADE} --set token.existingSecret=own"));
    assert_eq!(lab.run(0, agents), "daemonset.apps/registry-dockless-agent\n");
    lab.enter(&format!("{UPGRADE} --set agents.enabled=false"));
    lab.until(0, &format!("test -z \"$({agents})\""));
}
