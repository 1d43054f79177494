//! The Helm chart on a real Kubernetes, by the commands of `docs/guides/kubernetes*.md`.

mod lab;
mod lazy;
mod running;
mod second_day;
mod sharing;

use std::fs;

use dockless_testkit::process;
use lab::{Lab, Load, PASSWORD};
use serde_json::Value;

use crate::guides::{block, fill};
use crate::inside::tool::contains_all;

const GUIDE: &str = "docs/guides/kubernetes.md";
const SECURITY: &str = "docs/guides/kubernetes-security.md";
const STORAGE: &str = "docs/guides/kubernetes-storage.md";
const REGISTRY: &str = "registry-dockless.registry.svc:5000";
const UPGRADE: &str =
    "helm upgrade registry deploy/helm/dockless -n registry --reset-then-reuse-values --wait";
const SERVER: &str = "kubectl -n registry exec registry-dockless-0 -- dockless";
const SECRETS: &str =
    "kubectl -n registry get secret registry-dockless-{,agent-}token -o jsonpath={..data.token}";

/// Pulls with containerd through the agent of its machine.
const PULLS: &str = r#"count=0 failed=
    while [ ! -e $WORK/stop ] && ((count++ < 3600)); do
      ctr -n load images pull --hosts-dir /etc/containerd/certs.d -u you:$PASSWORD $0/you/app:1 >$WORK/pull 2>&1 ||
        { failed=1; date; tail -3 $WORK/pull; }
      ctr -n load images rm --sync $0/you/app:1 >/dev/null; sleep 1
    done
    echo "{\"requests\": $count, \"failures\": [$failed]}""#;

/// Pushes and pulls through the Service, through an agent, and with containerd.
fn start_load(lab: &Lab) -> [Load; 3] {
    let service =
        lab.run(0, "kubectl -n registry get service registry-dockless -o jsonpath={.spec.clusterIP}");
    let load = "python3 tests/clients/kubernetes/load.py $WORK";
    [
        lab.start(0, "service", &format!("{load} service {service}:5000")),
        lab.start(1, "agent", &format!("{load} agent {service}:5000 127.0.0.1:5000")),
        lab.start(2, "containerd", &PULLS.replace("$0", REGISTRY)),
    ]
}

/// Waits until the cluster has just these servers, and each has everything.
fn has_servers(lab: &Lab, count: usize) {
    let all = "[member['name'] for member in members if member['following'] and member['role'] != 'joining']";
    let check = format!(
        "members = json.load(sys.stdin)['members']; assert len(members) == len({all}) == {count}, members"
    );
    lab.until(0, &format!("{SERVER} cluster status --json | python3 -c \"import json, sys; {check}\""));
}

/// Starts a pod on a machine, and returns `Running` or why its image was not pulled.
fn pod(lab: &Lab, (name, machine): (&str, u8), image: &str, secret: Option<&str>) -> String {
    let secrets: Vec<Value> = secret.iter().map(|name| serde_json::json!({ "name": name })).collect();
    let spec =
        serde_json::json!({ "spec": { "nodeName": format!("node{machine}"), "imagePullSecrets": secrets } });
    lab.run(
        0,
        &format!("kubectl run {name} --image={image} --image-pull-policy=Always --overrides='{spec}'"),
    );
    let state =
        lab.until(0, &format!("kubectl get pod {name} | grep -Eo 'Running|ErrImagePull|ImagePullBackOff'"));
    lab.run(0, &format!("kubectl delete pod {name} --wait=false"));
    state.trim().replace("ImagePullBackOff", "ErrImagePull")
}

#[test]
#[ignore = "long: needs Kubernetes"]
fn no_request_fails_during_accounts_upgrade_and_scaling() {
    let lab = Lab::up();
    let notes = lab.documented(GUIDE, "Install", 1);
    let commands: String =
        notes.lines().filter_map(|line| line.strip_prefix("  ")).flat_map(|line| [line, "\n"]).collect();
    lab.enter(&commands.replace("IMAGE", "$IMAGE"));
    lab.run(
        0,
        "kubectl wait pod/app --for=condition=Ready --timeout=2m; kubectl delete pod app --wait=false",
    );
    lab.documented(GUIDE, "Install", 2);
    let secrets = lab.run(0, SECRETS);
    // Other machines get the metrics of an agent, and no images.
    contains_all(&lab.run(0, "curl -fsS 10.88.0.11:5000/metrics"), &["dockless_http_requests"]);
    contains_all(
        &lab.run(0, "curl -sS -X POST 10.88.0.11:5000/v2/a/blobs/uploads/"),
        &["only its own machine"],
    );

    let load = start_load(&lab);
    lab.documented(SECURITY, "Accounts", 1);
    fs::write(lab.work().join("next-login"), format!("you:{PASSWORD}")).unwrap();
    fs::rename(lab.work().join("next-login"), lab.work().join("login")).unwrap();
    lab.documented(SECURITY, "Accounts", 2);
    lab.documented(SECURITY, "Accounts", 3);
    let app = format!("{REGISTRY}/you/app:1");
    assert_eq!(pod(&lab, ("without", 3), &app, None), "ErrImagePull");
    assert_eq!(pod(&lab, ("with", 3), &app, Some("login")), "Running");
    lab.run(
        0,
        "helm package deploy/helm/dockless --app-version $VERSION --version 99.0.0 --destination $WORK",
    );
    lab.enter(&block(GUIDE, "Upgrade").replace("deploy/helm/dockless", "$WORK/dockless-99.0.0.tgz"));
    let images = lab.run(0, "kubectl -n registry get statefulsets,daemonsets -o jsonpath={..image}");
    assert_eq!(images, "dockless:next dockless:next");
    for (number, count) in [(1, 5), (2, 3), (1, 5)] {
        lab.documented(GUIDE, "Scale", number);
        has_servers(&lab, count);
    }
    contains_all(&lab.enter(&format!("{UPGRADE} --set persistence.size=60Gi")), &["patch pvc", "60Gi"]);
    fs::write(lab.work().join("stop"), "").unwrap();
    load.into_iter().for_each(Load::check);
    let restarts = lab.run(0, "kubectl -n registry get pods -o jsonpath={..restartCount}");
    assert!(restarts.split(' ').all(|count| count == "0"), "{restarts}");

    let tags = format!("{SERVER} tags you/load-service --json");
    let before = lab.run(0, &tags);
    lab.documented(GUIDE, "Uninstall", 1);
    for machine in 1..=3 {
        assert_eq!(
            lab.run(
                machine,
                "find /etc/containerd/certs.d /var/lib/ -mindepth 1 -maxdepth 1 -path '*dockless*'"
            ),
            ""
        );
    }
    lab.until(0, "test -z \"$(kubectl -n registry get pods,daemonsets,jobs,roles -o name)\"");
    lab.enter("helm install registry deploy/helm/dockless -n registry --set replicas=5,accounts.enabled=true --wait");
    assert_eq!((lab.run(0, SECRETS), lab.run(0, &tags)), (secrets, before));
    assert_eq!(pod(&lab, ("again", 2), &app, Some("login")), "Running");
}

#[test]
#[ignore = "long: needs Kubernetes"]
fn agents_serve_restricted_servers_and_keep_upstream_images_private() {
    let lab = Lab::up();
    // A private registry, which the machines know already.
    let dockless = process::binary().display().to_string();
    lab.run(0, &format!(
        "htpasswd -cbB $WORK/users you $PASSWORD
        {dockless} serve --data $WORK/other --listen 0.0.0.0:5000 --plain-http --htpasswd $WORK/users >$WORK/other.log 2>&1 &
        echo $! >$WORK/other.pid"
    ));
    lab.until(0, "docker login -u you -p $PASSWORD 127.0.0.1:5000");
    lab.make_image("127.0.0.1:5000/private:1");
    lab.run(0, "docker push 127.0.0.1:5000/private:1");
    let (hosts, known) =
        ("/etc/containerd/certs.d/registry.lan:5000/hosts.toml", "server = \"http://registry.lan:5000\"\n");
    for machine in 1..=3 {
        lab.run(machine, &format!("mkdir -p $(dirname {hosts}); printf '{known}' >{hosts}"));
    }

    lab.documented(SECURITY, "Pod Security", 1);
    let users = lab.run(0, "kubectl -n registry get pods -o jsonpath={..securityContext.runAsUser}");
    assert_eq!(users, "65532 65532 65532");
    lab.documented(GUIDE, "Install", 2);
    lab.documented(SECURITY, "Pod Security", 2);
    lab.documented(GUIDE, "Push and run", 1);
    lab.run(0, "kubectl wait pod/app --for=condition=Ready --timeout=2m");

    let agents = "helm upgrade registry-agents deploy/helm/dockless -n registry-agents --reset-then-reuse-values --wait";
    lab.enter(&format!(
        "{agents} --set 'agents.upstreams[0].address=http://registry.lan:5000,agents.containerd.share=true'"
    ));
    lab.run(0, "kubectl create secret docker-registry other --docker-server=registry.lan:5000 --docker-username=you --docker-password=$PASSWORD");
    let private = "registry.lan:5000/private:1";
    assert_eq!(pod(&lab, ("first", 1), private, Some("other")), "Running");
    assert_eq!(pod(&lab, ("without", 2), private, None), "ErrImagePull");
    assert_eq!(pod(&lab, ("second", 2), private, Some("other")), "Running");
    assert_eq!(pod(&lab, ("later", 2), private, None), "ErrImagePull");
    assert_eq!(
        lab.run(0, "grep -c 'GET.*/blobs/sha256:[0-9a-f]* status=200' $WORK/other.log"),
        "2\n",
        "the configuration and one layer"
    );

    // Agents restart while all their registries are down, and serve what was public.
    let app = format!("{REGISTRY}/you/app:1");
    assert_eq!(pod(&lab, ("before", 3), &app, None), "Running");
    lab.run(
        0,
        "kill $(cat $WORK/other.pid); kubectl -n registry scale statefulset registry-dockless --replicas=0",
    );
    lab.until(0, "test -z \"$(kubectl -n registry get pods -o name)\"");
    let set = "daemonset/registry-agents-dockless-agent -n registry-agents";
    lab.enter(&format!("kubectl rollout restart {set}; kubectl rollout status {set}"));
    assert_eq!(pod(&lab, ("during", 3), &app, None), "Running");
    lab.enter("kubectl -n registry scale statefulset registry-dockless --replicas=3");
    has_servers(&lab, 3);

    lab.enter("helm uninstall registry-agents -n registry-agents --wait");
    for machine in 1..=3 {
        let files = lab.run(
            machine,
            "test ! -e /var/lib/dockless-agent; find /etc/containerd/certs.d -type f -print -exec cat {} ';'",
        );
        assert_eq!(files, format!("{hosts}\n{known}"));
    }
}

#[test]
#[ignore = "long: needs Kubernetes"]
fn helm_test_names_a_machine_whose_containerd_lacks_config_path() {
    let lab = Lab::of(2);
    let edit = |script: &str| {
        lab.run(2, &format!("sed -i '{script}' /etc/containerd/config.toml; systemctl restart containerd"))
    };
    edit("s/^registry.config_path/#&/");
    lab.documented(GUIDE, "Install", 1);
    let failure = lab.enter("! helm test registry -n registry 2>&1");
    contains_all(&failure, &["the agent on node2, so", "config_path = ", "/etc/containerd/certs.d"]);
    edit("s/^#registry/registry/");
    lab.documented(GUIDE, "Install", 2);
    lab.until(0, "! kubectl -n registry get pods,roles -o name | grep test");

    assert!(!lab.run(0, "kubectl -n registry logs registry-dockless-0").contains("docker.sock"));
    let status = lab
        .run(0, "kubectl -n registry exec daemonset/registry-dockless-agent -c dockless -- dockless status");
    contains_all(&status, &["not needed"]);
}

#[test]
#[ignore = "long: needs Kubernetes"]
fn the_servers_keep_blobs_in_a_bucket() {
    let lab = Lab::of(2);
    // The bucket is on a node without users, which takes any key whose secret is the same text.
    let (dockless, endpoint) = (process::binary().display().to_string(), "http://10.88.0.1:5003");
    let serve = format!(
        "DOCKLESS_S3_LISTEN=0.0.0.0:5003 {dockless} serve --plain-http --trusted-network --data $WORK/s3"
    );
    lab.run(0, &format!("{serve} >$WORK/s3.log 2>&1 &"));
    lab.until(0, &format!("curl -fsS -X PUT {endpoint}/images"));
    lab.documented(GUIDE, "Install", 1);
    let keys = "ln -s $PWD/deploy $WORK; cd $WORK; printf key | tee accessKeyId >secretAccessKey\n";
    lab.enter(&format!(
        "{keys}{}",
        fill(&block(STORAGE, "A bucket"), &[("https://s3.example.org", endpoint)])
    ));
    lab.documented(GUIDE, "Push and run", 1);
    lab.run(0, "kubectl wait pod/app --for=condition=Ready --timeout=2m");
    contains_all(&lab.run(0, &format!("curl -fsS {endpoint}/images")), &["/blobs/"]);
}

/// A claim of the volume `data`. The lab has no provisioner, so it is bound by hand.
const CLAIM: &str = "kubectl apply -f - <<END
apiVersion: v1
kind: PersistentVolume
metadata: { name: data }
spec:
  storageClassName: dockless
  capacity: { storage: 64Mi }
  accessModes: [ReadWriteOnce]
  csi: { driver: dockless, volumeHandle: data }
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: { name: data }
spec: { storageClassName: dockless, volumeName: data, accessModes: [ReadWriteOnce], resources: { requests: { storage: 64Mi } } }
END";

/// Starts the pod `user` on a machine, with the claim at `/data`.
fn use_claim(lab: &Lab, machine: u8) {
    let spec = serde_json::json!({ "spec": {
        "nodeSelector": { "kubernetes.io/hostname": format!("node{machine}") },
        "containers": [{ "name": "user", "image": "lab/busybox:1", "volumeMounts": [{ "name": "data", "mountPath": "/data" }] }],
        "volumes": [{ "name": "data", "persistentVolumeClaim": { "claimName": "data" } }],
    } });
    lab.enter(&format!(
        "kubectl run user --image=lab/busybox:1 --overrides='{spec}'
        kubectl wait pod/user --for=condition=Ready --timeout=3m"
    ));
}

#[test]
#[ignore = "long: needs Kubernetes"]
fn a_claim_survives_a_crash_of_the_driver_and_follows_its_pod() {
    let lab = Lab::up();
    lab.documented(GUIDE, "Install", 1);
    lab.documented(STORAGE, "Volumes", 1);
    lab.until(0, "test $(kubectl get nodes -l dockless/volumes=cluster -o name | wc -l) = 3");
    contains_all(&lab.documented(STORAGE, "Volumes", 2), &["node1", "node2", "node3"]);
    let driver = "kubectl -n registry exec daemonset/registry-dockless-volumes-node1 -c dockless -- dockless";
    lab.run(0, &format!("{driver} volume create data --size 64MiB\n{CLAIM}"));
    use_claim(&lab, 1);
    lab.run(0, "kubectl exec user -- sh -c 'echo before >/data/file && sync /data/file'");

    let status = |field: &str| {
        let path = format!("{{..containerStatuses[?(@.name==\"dockless\")].{field}}}");
        format!("kubectl -n registry get pods -l dockless/machine=node1 -o jsonpath='{path}'")
    };
    let container = lab.run(0, &status("containerID")).replace("containerd://", "");
    lab.run(1, &format!("ctr -n k8s.io tasks kill --signal KILL {container}"));
    lab.enter("kubectl exec user -- sh -c 'echo after >>/data/file && sync /data/file'");
    lab.until(0, &format!("test $({}) -gt 0", status("restartCount")));

    lab.enter("kubectl delete pod user");
    use_claim(&lab, 3);
    assert_eq!(lab.run(0, "kubectl exec user -- cat /data/file"), "before\nafter\n");
    lab.enter("kubectl delete pod user");
    lab.until(0, &format!("{driver} volume rm data"));
}
