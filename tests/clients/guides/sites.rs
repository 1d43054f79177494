//! The guide on sites: docker and helm deploy a release through a line that has been cut for six days.

use std::time::Duration;

use dockless_testkit::wait::blocking::let_pass;

use super::{Lan, Machine, blocks, fill};
use crate::inside::layout::GREETING;
use crate::inside::network::ip;
use crate::inside::tool::contains_all;
use crate::inside::{Flavour, Layout};

const PAGE: &str = "docs/guides/sites.md";

fn console(heading: &str) -> String {
    blocks(PAGE, heading, "console").concat()
}

/// Pushes an image and a chart, as the pipeline does.
fn release(centre: &Machine, token: &str, number: u8) {
    let version = format!("1.{}.0", number - 1);
    centre.run(&format!(
        "skopeo copy --dest-tls-verify=false --dest-creds prod+ci:{token} oci:layout:v{number} \
             docker://127.0.0.1:5000/prod/app:{number}
         helm package chart --version {version}
         helm push --insecure-skip-tls-verify --username prod+ci --password {token} \
             chart-{version}.tgz oci://127.0.0.1:5000/prod"
    ));
}

/// Starts the node of a machine again, with a calendar that is so many days ahead.
fn restart_after(machine: &Machine, days: u8) {
    let library = "LD_PRELOAD='/usr/$LIB/faketime/libfaketimeMT.so.1'";
    machine.serve(&format!("{library} FAKETIME=+{days}d DONT_FAKE_MONOTONIC=1 dockless serve"));
}

#[test]
fn a_site_deploys_a_new_release_after_six_days_without_its_line() {
    let lan = Lan::new(&["centre", "site"]);
    let (centre, site) = (lan.machine("centre"), lan.machine("site"));
    let printed = lan.run(&console("The centre"));
    let mut tokens = Vec::from_iter(printed.split_whitespace().filter(|word| word.starts_with("dockless_")));
    tokens.dedup();
    let [.., of_pipeline, of_site] = tokens[..] else { panic!("two robots need a token:\n{printed}") };
    let mut layout = Layout::new(centre.sandbox.path("layout"));
    layout.runnable("v1", Flavour::Oci, 1);
    layout.runnable("v2", Flavour::Oci, 2);
    layout.runnable("v3", Flavour::Oci, 3);
    centre.run("helm create chart");
    release(centre, of_pipeline, 1);

    site.docker();
    let login = format!("echo {of_site} | docker login --password-stdin");
    lan.run(&fill(&console("A site"), &[("dockless_…", of_site), ("docker login", &login)]));
    release(centre, of_pipeline, 2);
    centre.until("dockless status | grep 'has all tags (4)'");
    // The site asks within a second who may pull a new image.
    let_pass(Duration::from_secs(4));

    let line = |state: &str| ip(&format!("-n {} link set lan {state}", centre.network.name()));
    line("down");
    restart_after(site, 6);
    site.run("docker logout 127.0.0.1:5000");
    site.shell("docker pull 127.0.0.1:5000/prod/app:2").fails();
    let deployed = lan.run(&fill(&console("An outage"), &[("docker login", &login)]));
    contains_all(&deployed, &["Login Succeeded", "prod/chart:1.1.0", GREETING]);
    site.run("test -s chart-1.1.0.tgz");

    release(centre, of_pipeline, 3);
    centre.until("dockless status | grep 'lacks  *prod/app:3'");
    contains_all(&lan.run(&console("Watch the sites")), &["last contact", "2 lacking"]);
    restart_after(site, 8);
    site.shell("docker pull 127.0.0.1:5000/prod/app:1").fails();

    line("up");
    site.serve("dockless serve");
    centre.until("dockless status | grep 'has all tags (6)'");
}
