//! The guides on signatures, encryption and scans.

use serde_json::json;

use super::sample::push;
use super::{Machine, block, blocks, commands};
use crate::inside::layout::GREETING;
use crate::inside::tool::contains_all;

#[test]
fn docker_pulls_only_the_signed_image() {
    let (page, machine) = ("docs/guides/trust.md", Machine::new());
    machine.serve("dockless serve");
    push(&machine, "production/app:1", 0);
    push(&machine, "production/app:2", 1);
    machine.run(&block(page, "Sign an image"));

    let section = "Require the signature";
    machine.run("install -D release.pub /etc/dockless/release.pub");
    machine.serve_with(&blocks(page, section, "toml").concat());
    machine.docker();
    let pulls = commands(page, section);
    contains_all(&machine.run(&pulls[0]), &["Downloaded newer image"]);
    contains_all(&machine.shell(&pulls[1]).fails(), &[printed_refusal(page).as_str()]);
}

/// The line in which a page shows docker's error.
fn printed_refusal(page: &str) -> String {
    super::read_page(page).lines().find(|line| line.starts_with("the trust policy ")).unwrap().to_owned()
}

#[test]
fn an_encrypted_image_is_read_with_each_key_and_run_by_docker() {
    let (page, machine) = ("docs/guides/encryption.md", Machine::new());
    machine.serve("dockless serve");
    let image = push(&machine, "you/app:1", 0);
    machine.run(&block(page, "Encrypt and decrypt"));
    let manifest = |name: &str| machine.run(&format!("skopeo inspect --raw --tls-verify=false {name}"));
    contains_all(&manifest("docker://127.0.0.1:5000/secret/app:1"), &["+encrypted"]);
    let plain: Vec<&str> = image.children.iter().map(|blob| blob.digest.as_str()).collect();
    contains_all(&manifest("docker://127.0.0.1:5000/you/again:1"), &plain);
    contains_all(&manifest("oci:app"), &plain);

    machine.run(
        "openssl ecparam -name secp384r1 -genkey -out colleague.key
         openssl pkey -in colleague.key -pubout -out colleague.pub",
    );
    let decrypt = || machine.shell("dockless decrypt secret/app:1 colleague/app:1 --key colleague.key");
    decrypt().fails();
    contains_all(&machine.run(&block(page, "Add a recipient")), &["RSA", "P-384"]);
    decrypt().ok();

    machine.run("install -D you.key /etc/dockless/you.key");
    machine.serve_with(&blocks(page, "For plain docker", "toml").concat());
    machine.docker();
    contains_all(&machine.run(&block(page, "For plain docker")), &[GREETING]);
}

/// A script stands in for Trivy, which needs its database from the internet.
#[test]
fn a_scan_lists_vulnerabilities_and_its_rule_refuses_the_image() {
    let (page, machine) = ("docs/guides/scans.md", Machine::new());
    let findings = [
        ("CVE-2023-45853", "CRITICAL", "zlib1g"),
        ("CVE-2024-3094", "CRITICAL", "liblzma5"),
        ("CVE-2022-0563", "LOW", "util-linux"),
    ];
    let findings = findings.map(|(id, severity, package)| {
        json!({
            "VulnerabilityID": id, "Severity": severity, "PkgName": package,
            "InstalledVersion": "1", "FixedVersion": "2",
        })
    });
    let results = json!([{ "Target": "debian", "Vulnerabilities": findings }]);
    let report = json!({ "SchemaVersion": 2, "ArtifactName": "image", "Results": results });
    let runs = machine.sandbox.path("runs");
    let script =
        format!("#!/bin/sh -e\ntest -f \"$6/index.json\"\necho >> {}\necho '{report}'\n", runs.display());
    machine.sandbox.write("bin/trivy", &script);
    machine.run("chmod +x bin/trivy");

    let scan = blocks(page, "Scan every image", "toml").concat();
    machine.serve_with(&scan);
    push(&machine, "team/app:1", 0);
    let printed: Vec<String> =
        commands(page, "Scan every image").iter().map(|line| machine.run(line)).collect();
    contains_all(&printed[0], &["CVE-2024-3094", "CVE-2022-0563"]);
    assert!(printed[1].contains("CVE-2024-3094") && !printed[1].contains("CVE-2022-0563"), "{}", printed[1]);
    assert_eq!(std::fs::read_to_string(runs).unwrap().lines().count(), 2, "after the push, and again");

    let found = machine.run(&block(page, "Find the images with a vulnerability"));
    contains_all(&found, &["team/app:1", "liblzma5"]);
    contains_all(&machine.run("cat findings.csv"), &["\"team/app\"", "CVE-2024-3094"]);

    let section = "Refuse vulnerable images";
    machine.serve_with(&(scan + &blocks(page, section, "toml").concat()));
    push(&machine, "production/app:2", 1);
    machine.docker();
    machine.shell("dockless scan production/app:2 --wait").fails();
    contains_all(&machine.shell(&block(page, section)).fails(), &[printed_refusal(page).as_str()]);
}
