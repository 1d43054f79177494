//! Rows of volumes: fio, PostgreSQL and files on one node and on three, beside ext4 on a plain loop device.

mod postgres;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use serde_json::Value;

use self::postgres::Postgres;
use super::servers::{self, Server};
use super::table::{Row, Rule, Table};
use super::{Plan, cluster, driver, measure};

const PLAIN: &str = "plain loop device";
const THREE: &str = "dockless, 3 nodes";

/// The bytes that the random writes change in a file of 1 GiB.
const SCATTERED_BYTES: u32 = 16 << 20;

/// A mounted file system, with the nodes that store it.
struct Place<'a> {
    root: &'a Path,
    name: &'static str,
    directory: PathBuf,
    nodes: Vec<Server>,
}

impl<'a> Place<'a> {
    fn plain(root: &'a Path, folder: &Path) -> Result<Self, String> {
        let (image, directory) = (folder.join("plain.img"), folder.join("plain"));
        let options = "-q -b 4096 -E lazy_itable_init=0,lazy_journal_init=0".split(' ');
        driver::run(Command::new("mkfs.ext4").args(options).arg(&image).arg("8G"))?;
        driver::run(
            Command::new("mount").args(["--mkdir", "-o", "loop,noatime"]).arg(&image).arg(&directory),
        )?;
        Ok(Self { root, name: PLAIN, directory, nodes: Vec::new() })
    }

    fn volume(root: &'a Path, name: &'static str, nodes: Vec<Server>) -> Result<Self, String> {
        let place = Self { root, name, directory: nodes[0].data.with_extension("mount"), nodes };
        place.command(&["create", "data", "--size", "8GiB"])?;
        place.command(&["mount", "data", &place.directory.display().to_string()])?;
        Ok(place)
    }

    fn command(&self, words: &[&str]) -> Result<(), String> {
        cluster::command(self.root, &self.nodes[0], &[&["volume"], words].concat()).map(drop)
    }

    /// Runs fio, and returns its writes per second.
    fn fio(&self, options: &str) -> Result<f64, String> {
        let mut fio = Command::new("fio");
        fio.args("--output-format=json --group_reporting --randrepeat=0 --refill_buffers".split(' '));
        let output = fio.args(options.split(' ')).current_dir(&self.directory).output();
        let output = output.map_err(|error| format!("fio: {error}: apt-get install fio"))?;
        let report: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
        let rate = report["jobs"][0]["write"]["iops"].as_f64().filter(|_| output.status.success());
        rate.ok_or_else(|| format!("fio: {}", String::from_utf8_lossy(&output.stderr)))
    }

    /// The bytes that each node has written to its disk, once the log is compacted and all have the result.
    fn written(&self) -> Result<Vec<f64>, String> {
        let is_zero = |node: &Server, metric: &str| {
            let page = servers::page(node.address, "/metrics").unwrap_or_default();
            page.lines().any(|line| line == format!("dockless_volume_{metric} 0"))
        };
        let is_settled = |node| is_zero(node, "log_bytes") && is_zero(node, "lacking_chunks");
        let settled = (0..100).any(|_| {
            let was_settled = self.nodes.iter().all(is_settled);
            std::thread::sleep(std::time::Duration::from_secs(3));
            was_settled && self.nodes.iter().all(is_settled)
        });
        let of = |node: &Server| {
            let text = std::fs::read_to_string(format!("/proc/{}/io", node.pid())).ok()?;
            text.lines().find_map(|line| line.strip_prefix("write_bytes: ")?.parse().ok())
        };
        let written = self.nodes.iter().map(of).collect::<Option<_>>().filter(|_| settled);
        written.ok_or_else(|| {
            "the nodes do not come to rest, or the kernel does not count their writes".to_owned()
        })
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        let unmounted = match self.nodes.is_empty() {
            true => driver::run(Command::new("umount").arg(&self.directory)),
            false => self.command(&["unmount", "data", "--force"]),
        };
        unmounted.unwrap_or_else(|problem| eprintln!("{}: {problem}", self.directory.display()));
    }
}

pub(crate) fn rows(root: &Path, plan: &Plan, table: &mut Table) -> Result<(), String> {
    let folder = plan.scratch.join("volumes");
    for _ in 0..plan.rounds {
        std::fs::create_dir_all(&folder).map_err(|error| error.to_string())?;
        round(root, plan, &folder, table)?;
        std::fs::remove_dir_all(&folder).map_err(|error| error.to_string())?;
    }
    Ok(())
}

/// Each round has new nodes, because the peak memory of a process counts from its start.
fn round(root: &Path, plan: &Plan, folder: &Path, table: &mut Table) -> Result<(), String> {
    let places = [
        Place::plain(root, folder)?,
        Place::volume(root, "dockless", vec![servers::dockless(root, &folder.join("alone"))?])?,
        Place::volume(root, THREE, cluster::three(root, &folder.join("nodes"))?)?,
    ];
    sync_rows(plan, &places, table)?;
    scattered_row(&places, table)?;
    file_rows(&places, table)?;
    database_row(plan, &places, table)?;
    let mut row =
        Row::new("volumes: most memory of the holder", "MiB", Some(("<= 128 MiB", Rule::Most(128.0))));
    for place in &places[1..] {
        row.add(place.name, measure::status_number(place.nodes[0].pid(), "VmHWM")? / 1024.0);
    }
    table.push(row);
    Ok(())
}

fn sync_rows(plan: &Plan, places: &[Place<'_>], table: &mut Table) -> Result<(), String> {
    for (jobs, name) in [(1, "volumes: 4 KiB syncs, one job"), (8, "volumes: 4 KiB syncs, eight jobs")] {
        let bar = (">= 0.7 x plain loop device", Rule::LeastTimes(0.7, PLAIN));
        let mut row = Row::new(name, "operations/s", Some(bar));
        let options = format!(
            "--name=syncs --rw=randwrite --bs=4k --size=16m --overwrite=1 --fdatasync=1 --numjobs={jobs} --time_based --runtime={}",
            plan.seconds
        );
        for place in places {
            row.add(place.name, place.fio(&options)?);
        }
        table.push(row);
    }
    Ok(())
}

fn scattered_row(places: &[Place<'_>], table: &mut Table) -> Result<(), String> {
    let name = "volumes: random 8 KiB writes, disk writes of the busiest node";
    let mut row = Row::new(name, "x the bytes written", Some(("<= 4", Rule::Most(4.0))));
    for place in &places[1..] {
        let file = "--name=table --size=1g --end_fsync=1";
        place.fio(&format!("{file} --rw=write --bs=1m"))?;
        let before = place.written()?;
        place.fio(&format!("{file} --rw=randwrite --bs=8k --fdatasync=32 --io_size={SCATTERED_BYTES}"))?;
        let added = place.written()?.into_iter().zip(before).map(|(after, before)| after - before);
        row.add(place.name, added.fold(0.0, f64::max) / f64::from(SCATTERED_BYTES));
    }
    table.push(row);
    Ok(())
}

fn file_rows(places: &[Place<'_>], table: &mut Table) -> Result<(), String> {
    let bar = Some(("<= 1.5 x plain loop device", Rule::MostTimes(1.5, PLAIN)));
    let mut small = Row::new("volumes: /usr/include copied and synced", "s", bar);
    let mut large = Row::new("volumes: 256 MiB written and synced", "s", bar);
    for place in places {
        let began = Instant::now();
        let script = "cp -r /usr/include include; sync -f .";
        driver::run(Command::new("sh").args(["-ec", script]).current_dir(&place.directory))?;
        small.add(place.name, began.elapsed().as_secs_f64());
        let began = Instant::now();
        place.fio("--name=large --size=256m --rw=write --bs=1m --end_fsync=1")?;
        large.add(place.name, began.elapsed().as_secs_f64());
    }
    table.push(small);
    table.push(large);
    Ok(())
}

fn database_row(plan: &Plan, places: &[Place<'_>], table: &mut Table) -> Result<(), String> {
    let bar = Some((">= 0.7 x plain loop device", Rule::LeastTimes(0.7, PLAIN)));
    let mut row = Row::new("volumes: pgbench, 1 GiB, four clients", "transactions/s", bar);
    let databases =
        places.iter().map(|place| Postgres::fill(&place.directory)).collect::<Result<Vec<_>, _>>()?;
    // The compaction of the new tables would use the same cores and disk.
    places[1..].iter().try_for_each(|place| place.written().map(drop))?;
    for (place, database) in places.iter().zip(&databases) {
        row.add(place.name, database.transactions_per_second(5 * plan.seconds)?);
    }
    table.push(row);
    Ok(())
}
