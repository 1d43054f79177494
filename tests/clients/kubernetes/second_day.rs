//! A seeded sequence of what operators do to a release, while a pod reads a lazy image and writes a volume.

use dockless_testkit::image::random_bytes;

use super::lab::Lab;
use super::lazy::is_lazy;
use super::{CLAIM, REGISTRY, UPGRADE, has_servers};

/// The files of a machine that the chart may touch.
const FILES: &str =
    "find /etc/containerd /etc/dockless /etc/systemd/system/dockless* /opt/* /var/lib/dockless* 2>/dev/null |
    grep -v 'dockless-volumes\\|certs.d$' | sort; cat /etc/containerd/config.toml";

/// Reads another file of its image each second, and syncs its checksum to the volume. It ends at the first error.
const WORKER: &str = "set -e -o pipefail; trap exit TERM
    while :; do for file in /files/*; do sha256sum $file >>/data/sums; sync /data/sums; sleep 1; done; done";

const DRIVER: &str = "kubectl -n registry exec daemonset/registry-dockless-volumes-node1 -- dockless";

#[derive(Clone, Copy, Debug)]
enum Step {
    Upgrade,
    Rollback,
    DeletePods,
    Drain,
    LoseDisk,
    SecondRelease,
    ApplyHook,
}

/// Each step once, in the order of `DOCKLESS_SEED`.
fn steps() -> Vec<(u8, Step)> {
    use Step::{ApplyHook, DeletePods, Drain, LoseDisk, Rollback, SecondRelease, Upgrade};
    let seed = std::env::var("DOCKLESS_SEED").map_or(1, |seed| seed.parse().unwrap());
    let all = [Upgrade, Rollback, DeletePods, Drain, LoseDisk, SecondRelease, ApplyHook];
    let mut steps: Vec<_> = random_bytes(seed, all.len()).iter().copied().zip(all).collect();
    steps.sort_by_key(|(number, _)| *number);
    eprintln!("seed {seed}: {steps:?}");
    steps
}

/// `number` chooses among the machines and pods.
fn take(lab: &Lab, step: Step, number: u8) {
    let (server, other) = (number % 3, 2 + number % 2);
    let trial = "trial deploy/helm/dockless -n trial --create-namespace --set replicas=1";
    lab.enter(&match step {
        Step::Upgrade => format!("{UPGRADE} --timeout 400s --set image.tag=$VERSION"),
        Step::Rollback => "helm rollback registry -n registry --wait --timeout 400s".to_owned(),
        Step::DeletePods => "kubectl -n registry delete pods --field-selector spec.nodeName=node1".to_owned(),
        Step::Drain => {
            format!("kubectl drain node{other} --ignore-daemonsets --delete-emptydir-data; kubectl uncordon node{other}")
        }
        Step::LoseDisk => format!(
            "kubectl -n registry delete pvc/data-registry-dockless-{server} pod/registry-dockless-{server}"
        ),
        Step::SecondRelease => format!("helm install {trial}; sleep 10; helm uninstall trial -n trial --wait"),
        Step::ApplyHook => {
            "helm get hooks registry -n registry | awk '/^# Source/ { on = /clean-up/ } on' >$WORK/hooks.yaml
            kubectl -n registry apply -f $WORK/hooks.yaml
            kubectl -n registry wait job/registry-dockless-clean-up --for=condition=Complete --timeout=3m
            kubectl -n registry delete -f $WORK/hooks.yaml"
                .to_owned()
        }
    });
    lab.enter("kubectl -n registry rollout status daemonsets,statefulsets --timeout=5m");
    has_servers(lab, 3);
}

fn push(lab: &Lab, name: &str) {
    lab.enter(&format!(
        "kubectl -n registry port-forward service/registry-dockless 5050:5000 &
        docker push 127.0.0.1:5050/{name}"
    ));
}

/// Starts a pod on a machine, and waits until it has read its image.
fn run(lab: &Lab, name: &str, machine: usize) {
    let spec = serde_json::json!({ "spec": { "nodeName": format!("node{machine}") } });
    lab.enter(&format!(
        "kubectl run new --image={REGISTRY}/{name} --image-pull-policy=Always --restart=Never --overrides='{spec}' -- sha256sum /noise
        kubectl wait pod/new --for=jsonpath={{.status.phase}}=Succeeded --timeout=3m; kubectl delete pod new"
    ));
}

/// Installs all parts. The sidecars of the CSI driver only sleep, so the claim is bound by hand.
fn install(lab: &Lab) {
    let entry = r#"ENTRYPOINT ["sh", "-c", "trap exit TERM; sleep inf & wait"]"#;
    lab.run(0, &format!("tar -c -C $LAB_DIR/image/root . | docker import -c '{entry}' - lab/idle:1; docker save lab/idle:1 >$WORK/idle.tar"));
    for machine in 1..=3 {
        lab.run(machine, "ctr -n k8s.io images import $WORK/idle.tar");
    }
    // The first revision is what a rollback finds if no upgrade came before it.
    lab.enter(
        "helm install registry deploy/helm/dockless -n registry --create-namespace --wait --timeout 400s \
        --set 'csi.enabled=true,csi.machines={node1,node2,node3},csi.provisionerImage=lab/idle:1,csi.resizerImage=lab/idle:1'",
    );
    lab.enter(&format!("{UPGRADE} --timeout 400s --set snapshotter.enabled=true,snapshotter.setup=apply"));
    lab.until(0, &format!("{DRIVER} volume create data --size 64MiB"));
    lab.run(0, CLAIM);
}

fn start_worker(lab: &Lab) {
    lab.run(
        0,
        "mkdir $WORK/files; for number in $(seq 900); do head -c 40000 /dev/urandom >$WORK/files/$number; done
        tar -c -C $LAB_DIR/image/root . -C $WORK files | docker import - 127.0.0.1:5050/worker:1",
    );
    push(lab, "worker:1");
    let spec = serde_json::json!({ "spec": {
        "nodeSelector": { "kubernetes.io/hostname": "node1" },
        "containers": [{
            "name": "worker",
            "image": format!("{REGISTRY}/worker:1"),
            "command": ["/bin/sh", "-c", WORKER],
            "volumeMounts": [{ "name": "data", "mountPath": "/data" }],
        }],
        "volumes": [{ "name": "data", "persistentVolumeClaim": { "claimName": "data" } }],
    } });
    lab.enter(&format!(
        "kubectl run worker --image=none --restart=Never --overrides='{spec}'
        kubectl wait pod/worker --for=condition=Ready --timeout=3m"
    ));
    assert!(is_lazy(lab, "worker"));
}

#[test]
#[ignore = "long: needs Kubernetes"]
fn pods_keep_running_on_the_second_day_and_an_uninstall_restores_the_machines() {
    let lab = Lab::up();
    let files = || [1, 2, 3].map(|machine| lab.run(machine, &format!("set +e; {FILES}")));
    let before = files();
    install(&lab);
    start_worker(&lab);
    let (steps, sums) = (steps(), "kubectl exec worker -- cat /data/sums");
    for (index, (number, step)) in steps.iter().enumerate() {
        lab.make_image(&format!("127.0.0.1:5050/app:{index}"));
        push(&lab, &format!("app:{index}"));
        take(&lab, *step, *number);
        let written = lab.until(0, sums).lines().count();
        run(&lab, &format!("app:{index}"), 1 + index % 3);
        lab.until(0, &format!("test $({sums} | wc -l) -gt {written}"));
    }
    lab.run(0, &format!("{sums} | sed 's| /| |' | (cd $WORK; sha256sum --quiet -c)"));
    lab.enter(&format!(
        "kubectl -n registry port-forward service/registry-dockless 5050:5000 &
        docker image prune -af; for tag in $(seq 0 {}); do docker pull 127.0.0.1:5050/app:$tag; done",
        steps.len() - 1
    ));

    // The last values have neither the snapshotter nor agents.
    lab.enter(&format!(
        "kubectl delete pod worker; {UPGRADE} --set snapshotter.enabled=false,agents.enabled=false"
    ));
    lab.enter("helm uninstall registry -n registry --wait");
    for machine in 1..=3 {
        lab.until(machine, "test ! -e /opt/dockless");
    }
    assert_eq!(files(), before);
    lab.enter(
        "kubectl run after --image=lab/busybox:1; kubectl wait pod/after --for=condition=Ready --timeout=2m",
    );
}
