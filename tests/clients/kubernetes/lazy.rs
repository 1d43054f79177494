//! Lazy start under a real kubelet, from the switch of a used machine to the undo.

use super::lab::Lab;
use super::{REGISTRY, SECURITY, SERVER, UPGRADE};

const SNAPSHOTTER: &str = "docs/guides/kubernetes-snapshotter.md";
const IMAGES: &str = "ctr -n k8s.io images ls -q";

/// Starts a pod with the image `you/NAME:1`, whose container may use 20 MiB of disk.
fn start(lab: &Lab, pod: &str, name: &str) {
    let spec = serde_json::json!({ "spec": {
        "imagePullSecrets": [{ "name": "login" }],
        "terminationGracePeriodSeconds": 0,
        "containers": [{
            "name": pod,
            "image": format!("{REGISTRY}/you/{name}:1"),
            "resources": { "limits": { "ephemeral-storage": "20Mi" } },
        }],
    } });
    lab.enter(&format!(
        "kubectl run {pod} --image=none --overrides='{spec}'
        kubectl wait pod/{pod} --for=condition=Ready --timeout=3m"
    ));
}

/// Whether the root of a pod has lazy layers.
pub(super) fn is_lazy(lab: &Lab, pod: &str) -> bool {
    lab.run(0, &format!("kubectl exec {pod} -- head -1 /proc/mounts")).contains("/layer/0")
}

#[track_caller]
fn reads_its_files(lab: &Lab, pod: &str, name: &str) {
    lab.run(0, &format!("kubectl exec {pod} -- cat /noise | cmp - $WORK/noise-{name}"));
}

fn wait_for_switch(lab: &Lab) {
    lab.enter("kubectl -n registry rollout status daemonset/registry-dockless-switch --timeout=5m");
}

#[test]
#[ignore = "long: needs Kubernetes"]
fn a_used_machine_starts_pods_lazily_and_can_be_switched_back() {
    let lab = Lab::of(1);
    lab.run(1, "echo containerd.discard_unpacked_layers = true >>/etc/containerd/config.toml; systemctl restart containerd");
    let original = lab.run(1, "cat /etc/containerd/config.toml");
    lab.enter("helm install registry deploy/helm/dockless -n registry --create-namespace --wait --set replicas=1,accounts.enabled=true");
    lab.run(
        0,
        &format!("echo $PASSWORD | {} user add you --password-stdin", SERVER.replace("exec", "exec -i")),
    );
    lab.documented(SECURITY, "Accounts", 2);
    for name in ["old", "app", "greedy"] {
        lab.make_image(&format!("127.0.0.1:5050/you/{name}:1"));
        lab.enter(&format!(
            "kubectl -n registry port-forward service/registry-dockless 5050:5000 &
            cp $WORK/noise $WORK/noise-{name}; docker login -u you -p $PASSWORD 127.0.0.1:5050
            docker push 127.0.0.1:5050/you/{name}:1"
        ));
    }
    start(&lab, "before", "old");
    // Keeps the sandbox image from being collected, which containerd 1.6 does not do itself.
    lab.run(0, "kubectl run keeper --image=lab/busybox:1");
    lab.until(
        1,
        "ctr -n k8s.io leases create --id collect; ctr -n k8s.io leases rm --sync collect
        ctr -n k8s.io images check | grep 'you/old:1 .* incomplete'",
    );

    lab.documented(SNAPSHOTTER, "Snapshotter", 1);
    wait_for_switch(&lab);
    for (pod, name) in [("again", "old"), ("private", "app"), ("greedy", "greedy")] {
        start(&lab, pod, name);
        assert!(is_lazy(&lab, pod), "{pod}");
    }
    reads_its_files(&lab, "before", "old");

    lab.enter("kubectl exec greedy -- dd if=/dev/zero of=/tmp/full bs=1M count=40");
    lab.until(0, "kubectl get pod greedy -o jsonpath={.status.reason} | grep Evicted");
    lab.enter("kubectl delete pod greedy");
    // Five minutes after its start, kubelet collects the unused images that it found then.
    lab.run(1, "sed -i s/Percent:.100/Percent:\\ 1/ /etc/kubelet.yaml
        printf 'imageGCLowThresholdPercent: 0\\nimageMinimumGCAge: 1s\\n' >>/etc/kubelet.yaml; systemctl restart kubelet");
    lab.until(0, "kubectl exec before -- true");

    lab.enter(&format!("{UPGRADE} --set image.tag=$VERSION"));
    wait_for_switch(&lab);
    lab.enter("kubectl -n registry rollout status daemonset/registry-dockless-agent");
    reads_its_files(&lab, "private", "app");
    reads_its_files(&lab, "again", "old");

    let pins = "ls /var/lib/dockless-agent/agent/mounts/pins | wc -l";
    lab.enter("echo the unused image is collected");
    lab.run(1, &format!("until test -z \"$({IMAGES} | grep greedy)\" -a $({pins}) = 2; do sleep 2; done"));

    lab.documented(SNAPSHOTTER, "Snapshotter", 2);
    wait_for_switch(&lab);
    start(&lab, "after", "app");
    assert!(!is_lazy(&lab, "after"));
    ["after", "private"].into_iter().for_each(|pod| reads_its_files(&lab, pod, "app"));

    // The last step waits until no container uses the snapshotter.
    lab.enter("kubectl delete pods --all --grace-period=1; helm uninstall registry -n registry --wait");
    lab.until(1, "test ! -e /opt/dockless");
    assert_eq!(lab.run(1, "cat /etc/containerd/config.toml"), original);
}
