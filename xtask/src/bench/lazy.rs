//! The rows of lazy start: containerd with ordinary pulls, with soci-snapshotter and with this snapshotter.

mod images;
mod machine;

use std::path::Path;
use std::process::Stdio;
use std::time::Instant;

use self::images::IMAGES;
use self::machine::{Machine, Way};
use super::Plan;
use super::hosts::{Hosts, Node};
use super::table::{Row, Rule, Table};

/// The rate of the link between the registry and the machine.
const MBIT: u32 = 100;
const WAYS: [Way; 3] = [Way::Ordinary, Way::Soci, Way::Dockless];

/// What a container does, one after the other. Each step prints a line.
const STARTS: [(&str, &str); 3] = [
    ("first output", "echo started"),
    ("a large program answers", "podman --version"),
    ("every file read", "tar -c /usr /etc /var 2>/dev/null | wc -c"),
];
/// What the container of each of the images reads.
const SHARED_FILES: &str = "cat /usr/bin/podman /usr/sbin/dockerd /usr/bin/perl >/dev/null";

pub(crate) fn rows(root: &Path, plan: &Plan, table: &mut Table) -> Result<(), String> {
    let (folder, debian) = (plan.scratch.join("lazy"), root.join("target/tools/trixie"));
    if !debian.join("usr/bin/soci").exists() {
        return Err("the Debian 13 root is missing: `cargo xtask test --clients` makes it".to_owned());
    }
    std::fs::create_dir_all(&folder).map_err(|error| error.to_string())?;
    let _hosts = Hosts::make(2, MBIT)?;
    let mut origin = Hosts::within(0, &super::driver::program(root, "dockless").display().to_string());
    origin.args(["serve", "--trusted-network", "--tls-name=10.78.0.1", "--listen=0.0.0.0:5000", "--data"]);
    origin
        .arg(folder.join("origin"))
        .env("DOCKLESS_INDEX_SOCI", "**")
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    let _origin = Node(origin.spawn().map_err(|error| format!("{origin:?}: {error}"))?);
    let soci_indexes = images::push(&debian, &folder)?;

    let bar = |name| (name == STARTS[0].0).then_some(("<= soci", Rule::MostTimes(1.0, "soci")));
    let mut starts = STARTS.map(|(name, _)| {
        let time = Row::new(&format!("lazy start, {name}"), "s", bar(name));
        [time, Row::new(&format!("lazy start, received until {name}"), "MB", bar(name))]
    });
    let bar = Some(("<= 1.3 x ordinary", Rule::MostTimes(1.3, "ordinary")));
    let mut memory = Row::new(&format!("lazy start, memory of {IMAGES} images on one base"), "MiB", bar);
    for way in WAYS.repeat(plan.rounds) {
        let machine = Machine::start(root, &folder, way)?;
        let (began, before) = (Instant::now(), Hosts::traffic(1)?.0);
        machine.pull(0, &soci_indexes[0])?;
        let mut container = machine.run("start", 0, &STARTS.map(|(_, script)| script).join("; "))?;
        for [time, bytes] in &mut starts {
            container.next_line()?;
            time.add(way.name(), began.elapsed().as_secs_f64());
            bytes.add(way.name(), (Hosts::traffic(1)?.0 - before) / 1e6);
        }
        container.wait()?;
        memory.add(way.name(), memory_of_all(&machine, &soci_indexes)?);
    }
    starts.into_iter().flatten().chain([memory]).for_each(|row| table.push(row));
    Ok(())
}

/// Runs a container of each image. The first image was pulled before.
fn memory_of_all(machine: &Machine, soci_indexes: &[String]) -> Result<f64, String> {
    soci_indexes.iter().enumerate().skip(1).try_for_each(|(image, index)| machine.pull(image, index))?;
    let before = machine.empty_page_cache()?;
    let (script, mut containers) = (format!("{SHARED_FILES}; echo read; sleep 600"), Vec::new());
    for image in 0..IMAGES {
        let mut container = machine.run(&format!("bench{image}"), image, &script)?;
        container.next_line()?;
        containers.push(container);
    }
    Ok(machine.memory_mib()? - before)
}
