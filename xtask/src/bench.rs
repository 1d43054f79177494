//! `cargo xtask bench`: this registry and the peers it finds, interleaved on loopback in one run.
//!
//! Every row is measured in several rounds, server after server, and the median is reported: a shared machine drifts, a
//! ratio within one run does not. Server CPU comes from the kernel's own account of the process.

mod chart;
mod client;
mod cluster;
mod collecting;
mod connections;
mod console;
mod containers;
mod copy;
mod debian_image;
mod deltas;
mod driver;
mod engines;
mod fast;
mod faults;
mod files;
mod holders;
mod hosts;
mod images;
mod lazy;
mod links;
mod measure;
mod mirror;
mod misuse;
mod ndn;
mod objects;
mod only;
mod pieces;
mod pushes;
mod report;
mod results;
mod rows;
mod scale;
mod seed;
mod send;
mod servers;
mod starts;
mod swarm;
mod table;
mod team;
mod volumes;

use std::path::{Path, PathBuf};

use only::Only;
use results::Results;
use table::Table;

type Measure = fn(&Path, &Plan, &mut Table) -> Result<(), String>;

/// The groups of rows. Their titles are also the headings of `docs/benchmarks/methods.md`.
const GROUPS: [(&str, Measure); 25] = [
    ("Pulls", rows::request_rows),
    ("Pushes", pushes::rows),
    ("Fast networks", fast::rows),
    ("Images in files", files::rows),
    ("Container engines", engines::rows),
    ("Connections", connections::rows),
    ("Size and start", starts::rows),
    ("Console and REST API", console::rows),
    ("Garbage collection", collecting::rows),
    ("Large registries", scale::rows),
    ("Swarm", swarm::rows),
    ("One layer for many hosts", pieces::rows),
    ("One image for many hosts", images::rows),
    ("Mirror", mirror::rows),
    ("Deltas", deltas::rows),
    ("Deltas of a huge layer", deltas::huge_rows),
    ("Lazy start", lazy::rows),
    ("From a push to running containers", containers::rows),
    ("Copy", copy::rows),
    ("Send", send::rows),
    ("A local image for a team", team::rows),
    ("Cluster", cluster::rows),
    ("Volumes", volumes::rows),
    ("Object storage", objects::rows),
    ("Named Data Networking", ndn::rows),
];

/// The folder of the recorded results.
const RECORDED: &str = "docs/benchmarks";

/// The media type of the manifests. Some registries have them only for clients that accept it.
const OCI_MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";

/// What one run was asked to do.
pub(crate) struct Plan {
    /// Scratch directory; it is removed at the end.
    pub(crate) scratch: PathBuf,
    /// Where the table and the chart go.
    pub(crate) output: PathBuf,
    /// Rounds per row.
    pub(crate) rounds: usize,
    /// Seconds of each timed request loop.
    pub(crate) seconds: u64,
    /// MiB of the large blob.
    pub(crate) large_mib: u64,
    /// The rate of the links in the rollouts of images, in Mbit/s. Lower it where the processors would be the limit.
    pub(crate) mbit: u32,
    /// The hosts that pull in the rollouts of images over shaped links.
    pub(crate) hosts: usize,
    /// Whether to build first. Otherwise the programs of the profile are measured as they are.
    pub(crate) builds: bool,
    /// The cargo profile. The figures of `tune` are not recorded.
    profile: &'static str,
    /// The titles of the groups to measure.
    groups: Vec<&'static str>,
    /// The rows to measure.
    pub(crate) only: Only,
}

/// `cargo xtask bench [group=TITLE,…] [rounds=3] [seconds=2] [large_mib=1024] [mbit=50] [hosts=16] [build=yes] [only=TEXT]
/// [profile=release] [output=DIR]`.
///
/// Each whole group replaces its earlier figures in `docs/benchmarks`. With `only` or `profile=tune`, the output
/// goes to `target/bench`.
pub(crate) fn run(root: &Path, words: &[&str]) -> Result<(), String> {
    let plan = parse(root, words)?;
    let mut results = Results::read(&plan.output.join(report::RESULTS))?;
    if plan.groups.contains(&"Container engines") {
        engines::require_programs()?;
    }
    if plan.groups.contains(&"Object storage") {
        objects::require_peer()?;
    }
    if plan.builds {
        driver::build(root, plan.profile)?;
    }
    driver::select(root, plan.profile)?;
    let about_scratch = |error| format!("{}: {error}", plan.scratch.display());
    let mut failed = Vec::new();
    for (title, measure) in GROUPS.into_iter().filter(|(title, _)| plan.groups.contains(title)) {
        let mut table = Table::about_this_machine(&plan);
        std::fs::create_dir_all(&plan.scratch).map_err(about_scratch)?;
        let outcome = measure(root, &plan, &mut table);
        let group = table.into_group(title);
        // A run takes hours, so a group that fails does not end it. It keeps its earlier figures.
        if let Err(problem) = outcome {
            eprintln!("{title}: {problem}");
            failed.push(title);
        } else if !group.rows.is_empty() {
            results.replace(group, &titles());
            report::write(&plan.output, &results)?;
        }
        std::fs::remove_dir_all(&plan.scratch).map_err(about_scratch)?;
    }
    if failed.is_empty() { Ok(()) } else { Err(format!("these groups failed: {}", failed.join(", "))) }
}

fn titles() -> Vec<&'static str> {
    GROUPS.iter().map(|(title, _)| *title).collect()
}

fn title_of(name: &str) -> Result<&'static str, String> {
    let title = titles().into_iter().find(|title| title.eq_ignore_ascii_case(name.trim()));
    title.ok_or_else(|| format!("{name:?} is no group; there are {}", titles().join(", ")))
}

fn parse(root: &Path, words: &[&str]) -> Result<Plan, String> {
    let scratch = std::env::temp_dir().join(format!("dockless-bench-{}", std::process::id()));
    let mut plan = Plan {
        scratch,
        output: PathBuf::new(),
        rounds: 3,
        seconds: 2,
        large_mib: 1024,
        mbit: 50,
        hosts: 16,
        builds: true,
        groups: titles(),
        profile: "release",
        only: Only::default(),
    };
    for word in words {
        let (key, value) = word.split_once('=').ok_or(format!("{word:?} is not key=value"))?;
        let number = || value.parse::<u64>().map_err(|_| format!("{key}={value} is not a number"));
        match key {
            "rounds" => plan.rounds = number()?.clamp(1, 50) as usize,
            "seconds" => plan.seconds = number()?.clamp(1, 60),
            "large_mib" => plan.large_mib = number()?.clamp(1, 8192),
            "mbit" => plan.mbit = number()?.clamp(1, 10_000) as u32,
            "hosts" => plan.hosts = number()?.clamp(4, 200) as usize,
            "build" if matches!(value, "yes" | "no") => plan.builds = value == "yes",
            "build" => return Err(format!("build={value} is neither yes nor no")),
            "group" => plan.groups = value.split(',').map(title_of).collect::<Result<_, _>>()?,
            "only" => {
                plan.only =
                    Only::rows_with(value, &Results::read(&root.join(RECORDED).join(report::RESULTS))?)?
            }
            "profile" => {
                let known = ["release", "dist", "seeds", "tune"].into_iter().find(|name| *name == value);
                plan.profile = known.ok_or(format!("profile={value} is not release, dist, seeds or tune"))?;
            }
            "output" => plan.output = root.join(value),
            _ => {
                return Err(format!(
                    "unknown word {key:?}; there are group, rounds, seconds, large_mib, mbit, hosts, build, only, profile, output"
                ));
            }
        }
    }
    plan.groups.retain(|title| plan.only.has_group(title));
    if plan.groups.is_empty() {
        return Err("the rows of only= are in other groups than those of group=".to_owned());
    }
    if plan.output.as_os_str().is_empty() {
        let is_recorded = plan.only.is_all() && plan.profile != "tune";
        plan.output = root.join(if is_recorded { RECORDED } else { "target/bench" });
    }
    Ok(plan)
}
