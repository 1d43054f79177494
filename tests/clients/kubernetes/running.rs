//! The agents of the chart report the pods of their machines, and retention keeps the images of these.

use super::lab::Lab;
use super::{REGISTRY, SERVER};
use crate::inside::tool::contains_all;

#[test]
#[ignore = "long: needs Kubernetes"]
fn retention_keeps_the_image_of_a_pod_also_while_its_machine_is_cut_off() {
    let lab = Lab::with_containerd_2();
    lab.enter(
        "helm install registry deploy/helm/dockless -n registry --create-namespace --set replicas=1 --wait",
    );
    let service =
        lab.run(0, "kubectl -n registry get service registry-dockless -o jsonpath={.spec.clusterIP}");
    let push = |tag: &str| {
        lab.make_image(&format!("shop:{tag}"));
        lab.run(0, &format!(
            "docker save shop:{tag} -o $WORK/app.tar
            skopeo copy --dest-tls-verify=false docker-archive:$WORK/app.tar docker://{service}:5000/you/app:{tag}"
        ));
    };
    push("1");
    lab.run(0, &format!(
        r#"kubectl create deployment shop --image={REGISTRY}/you/app:1 --replicas=0
        kubectl patch deployment shop -p '{{"spec": {{"replicas": 2, "template": {{"spec": {{"nodeName": "node2"}}}}}}}}'
        kubectl rollout status deployment shop"#
    ));
    lab.until(0, &format!("{SERVER} running you/app | grep 'node2 default/deployment/shop  *2 running'"));
    push("2");
    let rule = "[[gc.retention]]\nrepositories = 'you/**'\nkeep_newest = 1\n";
    std::fs::write(lab.work().join("rule.toml"), rule).unwrap();
    lab.run(0, &format!("{} settings apply --yes - <$WORK/rule.toml", SERVER.replace(" exec ", " exec -i ")));
    let tags = format!("{SERVER} gc --now >/dev/null; curl -fsS {service}:5000/v2/you/app/tags/list");
    contains_all(&lab.run(0, &tags), &[r#"["1","2"]"#]);

    lab.run(2, "iptables -I OUTPUT -p tcp --dport 5000 ! -o lo -j DROP");
    lab.run(
        0,
        "kubectl -n registry delete pod registry-dockless-0; kubectl -n registry rollout status statefulset",
    );
    contains_all(&lab.until(0, &tags), &[r#"["1","2"]"#]);
    contains_all(&lab.run(0, &format!("{SERVER} gc --dry-run")), &["kept: runs on 1 machine"]);

    lab.run(2, "iptables -D OUTPUT -p tcp --dport 5000 ! -o lo -j DROP");
    lab.run(0, "kubectl delete deployment shop");
    lab.until(0, &format!(r#"({tags}) | grep -F '["2"]'"#));
}
