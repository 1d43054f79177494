//! The guides on serving buckets, and on keeping blobs in one.

use serde_json::Value;

use super::sample::push;
use super::{Machine, block, blocks, fill};
use crate::inside::tool::contains_all;

/// Keeps aws from looking for a key or region anywhere else.
const NO_METADATA: &str = "export AWS_EC2_METADATA_DISABLED=true";

/// The beginning of a request to a node's S3 port. The access key follows.
const SIGNED: &str = "curl --silent --show-error --fail --aws-sigv4 aws:amz:us-east-1:s3 \
                      --header 'x-amz-content-sha256: UNSIGNED-PAYLOAD' --user";

#[test]
fn aws_fills_a_bucket_and_a_team_gets_access() {
    let (page, machine) = ("docs/guides/object-storage.md", Machine::new());
    machine.serve_with(&blocks(page, "Serve buckets", "toml").concat());
    machine.sandbox.write("holiday.jpg", "a beach");
    let both = [NO_METADATA, &block(page, "Serve buckets"), &block(page, "Expire old objects")].join("\n");
    let printed = machine.shell(&both).ok();
    let url = printed.lines().find(|line| line.starts_with("http://")).unwrap();
    assert_eq!(machine.shell(&format!("curl --fail '{url}'")).ok(), "a beach");
    let rules = machine.shell("curl --fail 'http://127.0.0.1:5003/photos?lifecycle'").ok();
    contains_all(&rules, &["<Prefix>logs/</Prefix>", "<Days>30</Days>"]);

    machine.run("curl --fail -X PUT http://127.0.0.1:5003/downloads");
    machine.serve("dockless serve --config dockless.toml --accounts");
    machine.run("dockless user add alice; dockless user add bob");
    let list = || machine.shell("curl --fail http://127.0.0.1:5003/downloads");
    contains_all(&list().fails(), &["403"]);
    machine.run(&block(page, "Grant access"));
    list().ok();
    let token = machine.shell("dockless token add key --for bob --grant 's3/**=push' --json").ok();
    let token: Value = serde_json::from_str(&token).unwrap();
    let [id, secret] = ["id", "signing_secret"].map(|field| token[field].as_str().unwrap());
    let create = |bucket: &str| {
        machine.shell(&format!("{SIGNED} {id}:{secret} -X PUT http://127.0.0.1:5003/{bucket}"))
    };
    create("web-shop").ok();
    contains_all(&create("other").fails(), &["403"]);
}

/// A second node stands in for Amazon.
#[test]
fn the_blobs_of_a_node_move_to_a_bucket() {
    let (page, machine) = ("docs/guides/bucket.md", Machine::new());
    let _service = machine.start(
        "service",
        "DOCKLESS_S3_LISTEN=127.0.0.1:5003 dockless serve --data service --listen 127.0.0.1:5100",
        "curl --fail -X PUT http://127.0.0.1:5003/images",
    );
    machine.serve("dockless serve");
    let image = push(&machine, "you/app:1", 1);
    machine.run(
        "mkdir /run/secrets; printf REGISTRY > /run/secrets/s3; openssl rand -hex 32 > /run/secrets/metadata",
    );
    let settings = blocks(page, "Move to a bucket", "toml").concat();
    machine
        .serve_with(&fill(&settings, &[("https://s3.eu-central-1.amazonaws.com", "http://127.0.0.1:5003")]));
    machine.run(&block(page, "Move to a bucket"));
    let blobs: Vec<&str> = image.children.iter().map(|blob| blob.digest.hex()).collect();
    contains_all(&machine.run("curl --fail http://127.0.0.1:5003/images"), &blobs);
    machine.run("skopeo copy --src-tls-verify=false docker://127.0.0.1:5000/you/app:1 oci:pulled");
}
