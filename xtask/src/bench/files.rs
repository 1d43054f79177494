//! Rows of the commands that read or write whole images, beside copying, hashing and syncing the same bytes.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Instant;

use super::fast::{self, IMAGE_MB};
use super::images::Image;
use super::table::{Row, Rule, Table};
use super::{OCI_MANIFEST, Plan, driver, measure, servers};

/// The commands, in the order in which they run. `$1` is the node that has the image, and `$2` an empty one.
const COMMANDS: [(&str, &str); 5] = [
    ("export", "dockless export bench/app:v1 --to image.tar --data $1"),
    ("import", "dockless import image.tar --data $2"),
    ("first backup", "dockless backup backup --data $1"),
    ("restore", "dockless restore backup --data restored"),
    ("encrypt", "dockless encrypt bench/app:v1 secret/app:v1 --recipient jwe:../key.pub --data $1"),
];

/// The least that each of them must do with the files of the image.
const FLOOR: &str =
    "for file; do cp $file . && openssl dgst -sha256 ${file##*/} && sync --data ${file##*/}; done";

const KEYS: &str = "openssl genrsa -out key 2048 && openssl rsa -in key -pubout -out key.pub 2>/dev/null";

pub(crate) fn rows(root: &Path, plan: &Plan, table: &mut Table) -> Result<(), String> {
    shell(root, &plan.scratch, KEYS, &[])?;
    for mb in IMAGE_MB {
        let image = fast::image(plan, mb)?;
        let mut rows = COMMANDS.map(|(name, _)| {
            let bar = Some(("<= 1 x floor", Rule::MostTimes(1.0, "floor")));
            let name = format!("files: {name} of {mb} MB");
            [Row::new(&name, "s", bar), Row::new(&format!("{name}, CPU"), "s/GiB", None)]
        });
        for _ in 0..plan.rounds {
            let folder = plan.scratch.join("files");
            std::fs::create_dir_all(&folder).map_err(|error| error.to_string())?;
            round(root, &folder, &image, &mut rows)?;
            std::fs::remove_dir_all(&folder).map_err(|error| error.to_string())?;
        }
        rows.into_iter().flatten().for_each(|row| table.push(row));
    }
    Ok(())
}

fn round(root: &Path, folder: &Path, image: &Image, rows: &mut [[Row; 2]]) -> Result<(), String> {
    let nodes =
        [servers::dockless(root, &folder.join("full"))?, servers::dockless(root, &folder.join("empty"))?];
    for blob in image.blobs() {
        driver::push_file(root, nodes[0].address, &blob.file, &blob.digest, "put")?;
    }
    let mut put = Command::new("curl");
    put.args(["-sSf", "-XPUT", "-H", &format!("content-type: {OCI_MANIFEST}"), "-d", &image.manifest()]);
    driver::run(put.arg(format!("http://{}/v2/bench/app/manifests/v1", nodes[0].address)))?;

    let cpu = || -> Result<f64, String> {
        let of_nodes = nodes.iter().map(|node| measure::cpu_seconds(node.pid())).sum::<Result<f64, _>>()?;
        Ok(of_nodes + measure::used_by_children()?.cpu_seconds)
    };
    let timed = |script: &str, arguments: &[&Path]| -> Result<[f64; 2], String> {
        let cpu_before = cpu()?;
        let begun = Instant::now();
        shell(root, folder, script, arguments)?;
        Ok([begun.elapsed().as_secs_f64(), (cpu()? - cpu_before) / image.bytes() * f64::from(1 << 30)])
    };
    let floor = timed(FLOOR, &Vec::from_iter(image.blobs().map(|blob| blob.file.as_path())))?;
    for ((_, command), rows) in COMMANDS.into_iter().zip(rows) {
        let figures = timed(command, &[&nodes[0].data, &nodes[1].data])?;
        for (index, row) in rows.iter_mut().enumerate() {
            row.add("dockless", figures[index]);
            row.add("floor", floor[index]);
        }
    }
    Ok(())
}

fn shell(root: &Path, folder: &Path, script: &str, arguments: &[&Path]) -> Result<(), String> {
    let script = format!("PATH={}:$PATH; {script}", driver::program(root, "").display());
    let mut shell = Command::new("sh");
    driver::run(shell.args(["-ec", &script, "sh"]).args(arguments).current_dir(folder).stdout(Stdio::null()))
}
