//! Rows of large registries: the work that grows with the images, at a million of them and at a tenth of that.

use std::path::Path;
use std::process::Command;
use std::time::Instant;

use serde_json::Value;

use super::cluster::command;
use super::servers::{self, Server, free_address};
use super::table::{Row, Rule, Table};
use super::{Plan, driver, measure};

/// The columns, and the repositories of each.
const TENTH: &str = "dockless, 100,000 images";
const SIZES: [(&str, u64); 2] = [(TENTH, 100), ("dockless", 1_000)];

/// The images of a repository, and how many of them the retention rule keeps.
const IMAGES: u64 = 1_000;
const KEPT: u64 = 900;

/// The steps, in the order of [`measure_steps`]. The first two take too little CPU time for a ratio.
const STEPS: [&str; 6] = ["stop", "start", "backup", "retention", "gc", "join of a member"];

/// What a step has cost.
struct Cost {
    seconds: f64,
    /// Of the nodes and the command.
    cpu_seconds: f64,
    /// The peak of a node since its start.
    megabytes: f64,
}

pub(crate) fn rows(root: &Path, plan: &Plan, table: &mut Table) -> Result<(), String> {
    // Filling a registry takes minutes, so each round works on a copy.
    let filled = |repositories| plan.scratch.join(format!("scale-{repositories}"));
    for (_, repositories) in SIZES {
        fill(root, &filled(repositories), repositories)?;
    }
    let folder = plan.scratch.join("scale");
    for _ in 0..plan.rounds {
        let mut sizes = Vec::new();
        for (column, repositories) in SIZES {
            driver::run(Command::new("cp").arg("-a").arg(filled(repositories)).arg(&folder))?;
            driver::run(Command::new("sync").arg("-f").arg(&folder))?;
            sizes.push((column, measure_steps(root, &folder, repositories)?));
            std::fs::remove_dir_all(&folder).map_err(|error| error.to_string())?;
        }
        push_round(&sizes, table);
    }
    Ok(())
}

fn push_round(sizes: &[(&'static str, [Cost; 6])], table: &mut Table) {
    for (number, step) in STEPS.into_iter().enumerate() {
        let name = |figure: &str| format!("scale: {step}, 1,000,000 images, {figure}");
        let cpu_bar = ("<= 12 x 100,000 images", Rule::MostTimes(12.0, TENTH));
        let memory_bar = ("<= 2 x 100,000 images", Rule::MostTimes(2.0, TENTH));
        let mut time = Row::new(&name("time"), "s", None);
        let mut cpu = Row::new(&name("CPU"), "CPU s", Some(cpu_bar));
        let mut memory = Row::new(&name("memory"), "MB resident", Some(memory_bar));
        for (column, costs) in sizes {
            time.add(column, costs[number].seconds);
            cpu.add(column, costs[number].cpu_seconds);
            memory.add(column, costs[number].megabytes);
        }
        table.push(time);
        if number >= 2 {
            table.push(cpu);
            table.push(memory);
        }
    }
}

fn fill(root: &Path, folder: &Path, repositories: u64) -> Result<(), String> {
    std::fs::create_dir_all(folder).map_err(|error| error.to_string())?;
    let node = start(root, folder, "first")?;
    for number in 0..repositories {
        let words = [
            "put-manifests".to_owned(),
            format!("to={}", node.address),
            format!("repository=team/app{number}"),
            format!("seed={number}"),
            format!("count={IMAGES}"),
            "connections=32".to_owned(),
        ];
        driver::load(root, &words)?;
    }
    command(root, &node, &["stop"]).map(drop)
}

fn measure_steps(root: &Path, folder: &Path, repositories: u64) -> Result<[Cost; 6], String> {
    let (node, started) = cost(&[], || start(root, folder, "first"))?;
    let copy = folder.join("backup").display().to_string();
    let (_, backup) = cost(&[&node], || command(root, &node, &["backup", &copy]))?;
    // Without `--now` the images wait for the grace period, so only their tags go.
    let (tags, retention) = cost(&[&node], || collect(root, &node, &["gc", "--json"], "tags"))?;
    let (manifests, gc) = cost(&[&node], || collect(root, &node, &["gc", "--now", "--json"], "manifests"))?;
    // Tags of the same millisecond are kept together.
    if tags < repositories * (IMAGES - KEPT) / 2 || manifests != tags {
        return Err(format!("retention removed {tags} tags, and the collection {manifests} manifests"));
    }
    let (_, stop) = cost(&[], || command(root, &node, &["stop"]))?;
    drop(node);
    let node = start(root, folder, "first")?;
    let created = command(root, &node, &["cluster", "create"])?;
    let (token, second) =
        (created.split_whitespace().last().unwrap_or_default(), start(root, folder, "second")?);
    let (_, join) = cost(&[&node, &second], || command(root, &second, &["cluster", "join", token]))?;
    Ok([stop, started, backup, retention, gc, join])
}

/// A node whose retention rule applies only on request, since the first background collection comes after an hour.
fn start(root: &Path, folder: &Path, name: &str) -> Result<Server, String> {
    let config = folder.join(format!("{name}.toml"));
    let text = format!(
        "[cluster]\nlisten = ['{}']\n[[gc.retention]]\nrepositories = 'team/**'\nkeep_newest = {KEPT}\n",
        free_address()?
    );
    std::fs::write(&config, text).map_err(|error| error.to_string())?;
    servers::dockless_with(root, &folder.join(name), &["--config", &config.display().to_string()])
}

/// Runs `dockless gc`; returns how many of `what` it removed.
fn collect(root: &Path, node: &Server, words: &[&str], what: &str) -> Result<u64, String> {
    let output: Value =
        serde_json::from_str(&command(root, node, words)?).map_err(|error| error.to_string())?;
    output[what].as_u64().ok_or(format!("no {what} in {output}"))
}

fn cost<T>(nodes: &[&Server], work: impl FnOnce() -> Result<T, String>) -> Result<(T, Cost), String> {
    let cpu = || -> Result<f64, String> {
        let of_nodes: Result<f64, String> = nodes.iter().map(|node| measure::cpu_seconds(node.pid())).sum();
        Ok(of_nodes? + measure::used_by_children()?.cpu_seconds)
    };
    let (before, begun) = (cpu()?, Instant::now());
    let result = work()?;
    let mut cost =
        Cost { seconds: begun.elapsed().as_secs_f64(), cpu_seconds: cpu()? - before, megabytes: 0.0 };
    for node in nodes {
        cost.megabytes = cost.megabytes.max(measure::status_number(node.pid(), "VmHWM")? * 1024.0 / 1e6);
    }
    Ok((result, cost))
}
