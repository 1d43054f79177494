//! The guides on AppC, BitTorrent and signed files.

use std::fs;

use super::sample::push;
use super::{Machine, block, commands, fill};
use crate::inside::tool::contains_all;

const SERVE: &str = "dockless serve --trusted-network --listen 127.0.0.1:5000 --listen 192.168.77.3:443";

/// A machine whose node is `https://registry.example.org`, and whose programs trust its certificate.
fn registry() -> Machine {
    let machine = Machine::new();
    machine.serve(SERVE);
    machine.run("cat node/keys/authority.pem > /etc/ssl/certs/ca-certificates.crt");
    machine
}

#[test]
fn gpg_verifies_an_aci_and_adds_a_key_for_pushes() {
    let (page, machine) = ("docs/guides/older-clients.md", registry());
    push(&machine, "team/app:1.0", 0);
    let printed = machine.run(&block(page, "Fetch an image as an ACI"));
    contains_all(&printed, &["ACI: https://registry.example.org/", "Good signature"]);
    contains_all(&machine.run("actool cat-manifest *.aci"), &["registry.example.org/team/app"]);

    machine.run(
        "htpasswd -cbB users you secret
         gpg --batch --passphrase= --quick-generate-key you@example.org rsa2048 sign never",
    );
    machine.serve(&format!("{SERVE} --htpasswd users"));
    machine.run(&fill(&block(page, "Allow pushes of ACIs"), &[("-u you", "-u you:secret")]));
    let keys = "curl -u you:secret https://registry.example.org/appc/team/pubkeys | gpg --show-keys";
    contains_all(&machine.run(&format!("{keys}; gpgconf --kill all")), &["you@example.org"]);
}

#[test]
fn aria2_downloads_an_image_that_skopeo_reads() {
    let machine = registry();
    let image = push(&machine, "team/app:1.0", 1);
    machine
        .run("mkdir home/.aria2; printf 'enable-dht=false\\nenable-dht6=false\\n' > home/.aria2/aria2.conf");
    let printed = machine.run(&block("docs/guides/torrents.md", "Download an image"));
    contains_all(&printed, &[&format!("\"Digest\": \"{}\"", image.digest)]);
}

#[test]
fn signed_files_come_back_as_they_were_pushed() {
    let (page, machine) = ("docs/guides/signed-files.md", registry());
    let lines = [commands(page, "Push and pull a file"), commands(page, "Store a file encrypted")].concat();
    // Each file is removed after its push, so that only a download brings it back.
    let remove = |line: &String| match line.split(' ').collect::<Vec<_>>()[..] {
        [_, _, "push", _, file, ..] => format!("{line}; rm {file}"),
        _ => line.clone(),
    };
    let files = [machine.sandbox.write("app.jar", "classes"), machine.sandbox.write("secret.tar", "secrets")];
    let printed = machine.run(&lines.iter().map(remove).collect::<Vec<_>>().join("\n"));
    contains_all(&printed, &["linux/amd64/app.jar"]);
    assert_eq!(files.map(|file| fs::read_to_string(file).unwrap()), ["classes", "secrets"]);
    let list = format!("{}\ndockless client list \"$REPOSITORY\"", lines[0]);
    assert_eq!(machine.shell(&list).ok(), "linux/amd64/app.jar\n");
}
