//! The Helm chart: valid for Kubernetes, and its pods become one cluster. Three processes stand in for the pods, with the
//! environment and the host names that Kubernetes would give them.

use std::process::Command;

use dockless_rest::nodes::{ClusterMember, ClusterStatus};
use dockless_testkit::wait::blocking::eventually;
use dockless_testkit::{admin, process};
use serde_json::Value;

use crate::inside::sandbox::tools;
use crate::inside::tool::{Tool, contains_all};
use crate::inside::{Daemon, Sandbox};

const CHART: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy/helm/dockless");
const TOKEN: &str = "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef";

fn template(sandbox: &Sandbox, settings: &[&str]) -> Tool {
    // Built from source, helm assumes a Kubernetes that is older than the chart allows.
    let helm = sandbox.tool("helm").words("template --kube-version 1.31.0 registry").arg(CHART);
    settings.iter().fold(helm, |helm, setting| helm.arg("--set").arg(setting))
}

/// The value in a Secret or ConfigMap that a variable refers to.
fn referred(resources: &Value, from: &Value) -> String {
    let (kind, field, reference) = match from.get("secretKeyRef") {
        Some(reference) => ("Secret", "stringData", reference),
        None => ("ConfigMap", "data", &from["configMapKeyRef"]),
    };
    let is_it =
        |resource: &&Value| resource["kind"] == kind && resource["metadata"]["name"] == reference["name"];
    let resource = resources.as_array().unwrap().iter().find(is_it).unwrap();
    resource[field][reference["key"].as_str().unwrap()].as_str().unwrap().to_owned()
}

#[test]
fn the_chart_publishes_no_registry_without_logins() {
    let sandbox = Sandbox::new();
    let is_trusted =
        |settings: &[&str]| template(&sandbox, settings).ok().contains("DOCKLESS_ACCESS_TRUSTED_NETWORK");
    assert!(is_trusted(&[]) && !is_trusted(&["accounts.enabled=true"]));
    for published in ["ingress.enabled=true", "service.type=LoadBalancer", "service.type=NodePort"] {
        for nothing in ["replicas=3", "config=#accounts = true"] {
            let refusal = template(&sandbox, &[published, nothing]).fails();
            assert!(refusal.contains("accounts.enabled=true, or trustedNetwork=true"), "{refusal}");
        }
        assert!(is_trusted(&[published, "trustedNetwork=true"]));
        for logins in [
            "accounts.enabled=true",
            "config=access.htpasswd = '/users'",
            "env[0].name=DOCKLESS_ACCESS_HTPASSWD,env[0].value=/users",
        ] {
            assert!(!is_trusted(&[published, logins]), "{published} with {logins}");
        }
    }
}

#[test]
fn the_chart_is_valid_and_its_pods_form_a_cluster() {
    let sandbox = Sandbox::new();
    let python = |program: &str| Tool::new(tools().join("python/bin").join(program));
    let token = format!("token.value={TOKEN}");
    let more = [
        "tls.secretName=a,ingress.enabled=true,ingress.tlsSecretName=b,config=read_only=true,networkPolicy.enabled=true",
        "accounts.enabled=true,accounts.anonymous={pull},agents.upstreams[0].address=docker.io,agents.config=#",
        "agents.containerd.share=true,snapshotter.enabled=true,csi.enabled=true,csi.machines={a,b.lan,c}",
        "bucket.name=images,bucket.endpoint=https://s3.example.org,bucket.existingSecret=s3,bucket.keySecret=s3,bucket.redirect=true",
    ];
    // Values with a token mean servers alone.
    let servers = template(&sandbox, &[&token]).ok();
    assert!(!servers.contains("DaemonSet"));
    let default = sandbox.write("default.yaml", &servers);
    let full = sandbox.write("full.yaml", &template(&sandbox, &more).ok());
    let switched = template(&sandbox, &["snapshotter.enabled=true,snapshotter.setup=apply"]).ok();
    let switched = sandbox.write("switched.yaml", &switched);
    python("kubernetes-validate").words("--strict").arg(&default).arg(full).arg(switched).ok();
    let without_cluster = [
        "token.existingSecret=a,agents.token.existingSecret=b,csi.token.existingSecret=c,agents.enabled=true,podSecurity=privileged",
        more[2],
    ];
    let [one, other] = [(); 2].map(|()| template(&sandbox, &without_cluster).arg("--no-hooks").ok());
    assert!(one == other && !one.contains("clean-up") && !one.contains("OnDelete"));
    for (wrong, cause) in [
        ("token.value=short", "64 hexadecimal digits"),
        ("agents.enable=true", "enable"),
        ("servers.enabled=false", "agents.servers"),
        ("csi.enabled=true", "csi.machines"),
        ("bucket.name=images", "bucket.endpoint"),
        ("podSecurity=restricted,agents.enabled=true", "privileged namespace"),
    ] {
        contains_all(&template(&sandbox, &[wrong]).fails(), &[cause]);
    }

    let read = "import json, sys, yaml; print(json.dumps(list(yaml.safe_load_all(open(sys.argv[1])))))";
    let resources: Value =
        serde_json::from_str(&python("python").arg("-c").arg(read).arg(default).ok()).unwrap();
    let of_kind = |kind: &str| resources.as_array().unwrap().iter().find(|resource| resource["kind"] == kind);
    let pods = of_kind("StatefulSet").unwrap();
    let name = pods["metadata"]["name"].as_str().unwrap();
    let service = pods["spec"]["serviceName"].as_str().unwrap();
    let hosts: String = (0..3).map(|pod| format!("127.0.1.{}\t{name}-{pod}.{service}\n", pod + 1)).collect();
    let hosts = sandbox.write("hosts", &format!("127.0.0.1\tlocalhost\n{hosts}"));

    let start = |pod: usize| {
        let pod_name = format!("{name}-{pod}");
        let data = sandbox.path(&pod_name);
        let mut command = Command::new("unshare");
        command.env_clear().env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin");
        command.args(["--mount", "sh", "-c", "mount --bind \"$0\" /etc/hosts && exec \"$@\""]);
        command.arg(&hosts).arg(process::binary()).arg("serve");
        for variable in pods["spec"]["template"]["spec"]["containers"][0]["env"].as_array().unwrap() {
            let key = variable["name"].as_str().unwrap();
            let value = match (key, variable["value"].as_str()) {
                ("POD_NAME", _) => pod_name.clone(),
                // It needs the API of Kubernetes.
                ("DOCKLESS_CLUSTER_STATEFUL_SET", _) => continue,
                ("DOCKLESS_DATA", _) => data.display().to_string(),
                // Each pod has all addresses for itself; here they share one machine.
                ("DOCKLESS_LISTEN", _) => format!("127.0.1.{}:5000", pod + 1),
                (_, Some(value)) => value.replace("$(POD_NAME)", &pod_name),
                (_, None) => referred(&resources, &variable["valueFrom"]),
            };
            command.env(key, value);
        }
        command.env("DOCKLESS_CLUSTER_LISTEN", format!("127.0.1.{}:5001", pod + 1));
        Daemon::start(command, sandbox.path(&format!("{pod_name}.log")), || true)
    };
    let _pods: Vec<Daemon> = (0..3).map(start).collect();
    let is_voter = |member: &&ClusterMember| ["leader", "follower"].contains(&member.role.as_str());
    eventually(|| {
        // The node may not answer yet.
        let status = admin::try_get::<ClusterStatus>(&sandbox.path(&format!("{name}-2")), "cluster");
        if status.is_ok_and(|status| status.members.iter().filter(is_voter).count() == 3) {
            return Ok(());
        }
        let log = std::fs::read_to_string(sandbox.path(&format!("{name}-0.log"))).unwrap();
        Err(format!("the pods are no cluster:\n{log}"))
    });
}
