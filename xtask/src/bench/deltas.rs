//! Rows of deltas: a member pulls a rebuilt layer from another one, with the earlier layer and without it.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use super::hosts::{Hosts, Node};
use super::seed::{digest_of, random_file};
use super::swarm::pull_at_once;
use super::table::{Row, Rule, Table};
use super::{OCI_MANIFEST, Plan, driver, measure, servers};

/// The column of a member that lacks the earlier layer.
const PLAIN: &str = "plain pull";

/// Rates of the link in Mbit/s. The huge layer gets the fastest at which a delta is used.
const SLOW_MBIT: u32 = 10;
const FAST_MBIT: u32 = 1_000;
const HUGE_MBIT: u32 = 50;

/// Compresses its input as docker and BuildKit do. It is also the Go program, with a server that makes it larger.
const GO_PROGRAM: &str = r#"package main

import ("compress/gzip"; "io"; "net/http"; _ "net/http/pprof"; "os")

func main() {
	if len(os.Args) > 1 { panic(http.ListenAndServe(os.Args[1], nil)) }
	packed := gzip.NewWriter(os.Stdout)
	io.Copy(packed, os.Stdin)
	packed.Close()
	// CHANGE
}
"#;

/// Fills the directories `1` and `2` with the same packages, but another release of Django.
pub(super) const PYTHON_RELEASES: &str = "\
    pip install -q --target 1 numpy pandas requests cryptography Django==5.1.3
    pip install -q --target 2 numpy pandas requests cryptography Django==5.1.4";

/// Scripts that fill the directories `1` and `2` with two releases. The first one builds the compressor.
const RELEASES: [(&str, &str); 3] = [
    (
        "a Go program with one more line",
        r#"go mod init app 2>/dev/null; go build -ldflags='-s -w' -o ../../pack .; cp ../../pack 1/app
           sed -i 's|// CHANGE|println("packed", os.Getpid())|' main.go; go build -ldflags='-s -w' -o 2/app ."#,
    ),
    ("Python packages with a patch release of Django", PYTHON_RELEASES),
    (
        "an upgrade of Debian packages",
        r#"for name in bash coreutils git libc6 libcurl4 libgnutls30 libperl5.36 libssl3 libxml2 openssl perl-base systemd tzdata; do
             versions=$(apt-cache madison $name | awk '/Packages/ { print $3 }')
             for release in "1 $(tail -1 <<<"$versions")" "2 $(head -1 <<<"$versions")"; do
               apt-get -qq download $name=${release#* } 2>/dev/null; dpkg-deb -x ./*.deb ${release% *}; rm ./*.deb
             done
           done
           if diff -qr --no-dereference 1 2 >/dev/null; then echo "apt knows no two versions of these packages" >&2; exit 1; fi"#,
    ),
];

/// A file with its digest and size.
struct Layer {
    file: PathBuf,
    digest: String,
    bytes: u64,
}

/// What a pull took.
struct Pulled {
    seconds: f64,
    received_bytes: f64,
    /// The most memory of the sender and the receiver.
    memory_mib: [f64; 2],
}

pub(crate) fn rows(root: &Path, plan: &Plan, table: &mut Table) -> Result<(), String> {
    servers::which("zstd")
        .and(servers::which("pip"))
        .ok_or("zstd or pip is missing: apt-get install zstd python3-pip")?;
    let folder = plan.scratch.join("deltas");
    for (number, (name, script)) in RELEASES.into_iter().enumerate() {
        if !plan.only.has(&format!("deltas: {name}")) {
            continue;
        }
        let work = folder.join(format!("releases/{number}"));
        std::fs::create_dir_all(&work).map_err(|error| error.to_string())?;
        std::fs::write(work.join("main.go"), GO_PROGRAM).map_err(|error| error.to_string())?;
        let script = format!(
            "set -e; mkdir 1 2; {script}\nfor n in 1 2; do tar -C $n --sort=name -cf $n.tar .; ../../pack <$n.tar >$n.gz; done
             zstd -q -3 --long=28 --patch-from 1.tar 2.tar -o patch"
        );
        driver::run(Command::new("bash").args(["-c", &script]).current_dir(&work))?;
        release_rows(root, plan, table, name, &work)?;
    }
    Ok(())
}

fn release_rows(root: &Path, plan: &Plan, table: &mut Table, name: &str, work: &Path) -> Result<(), String> {
    let [old, new, patch] = ["1.gz", "2.gz", "patch"].map(|file| Layer::of(work.join(file)));
    let (old, new, patch) = (old?, new?, patch?);
    let has_targets = name.starts_with("Python");
    let name = format!("deltas: {name}, {} MB", new.bytes / 1_000_000);
    let bar = |text, rule| has_targets.then_some((text, rule));
    let mut bytes = Row::new(
        &format!("{name}, bytes at {SLOW_MBIT} Mbit/s"),
        "% of the layer",
        bar("<= 3 %", Rule::Most(3.0)),
    );
    let quarter = bar("<= 0.25 x plain pull", Rule::MostTimes(0.25, PLAIN));
    let mut slow = Row::new(&format!("{name}, pull at {SLOW_MBIT} Mbit/s"), "s", quarter);
    let no_slower = Some(("<= 1.05 x plain pull", Rule::MostTimes(1.05, PLAIN)));
    let mut fast = Row::new(&format!("{name}, pull at {FAST_MBIT} Mbit/s"), "s", no_slower);
    bytes.add("zstd --patch-from", 100.0 * patch.bytes as f64 / new.bytes as f64);
    for _ in 0..plan.rounds {
        for (column, has_old) in [("dockless", true), (PLAIN, false)] {
            let pulled = pull(root, work, SLOW_MBIT, [&old, &new], has_old)?;
            bytes.add(column, 100.0 * pulled.received_bytes / new.bytes as f64);
            slow.add(column, pulled.seconds);
            fast.add(column, pull(root, work, FAST_MBIT, [&old, &new], has_old)?.seconds);
        }
    }
    [bytes, slow, fast].into_iter().for_each(|row| table.push(row));
    Ok(())
}

/// A layer of random bytes whose two halves change places.
pub(crate) fn huge_rows(root: &Path, plan: &Plan, table: &mut Table) -> Result<(), String> {
    let (mib, folder) = (4 * plan.large_mib, &plan.scratch);
    let name = format!("deltas: {mib} MiB layer whose halves are swapped");
    if !plan.only.has_like(&name) {
        return Ok(());
    }
    random_file(&folder.join("old"), mib << 20)?;
    let swap = format!("{{ tail -c {0}M old; head -c {0}M old; }} >new", mib / 2);
    driver::run(Command::new("sh").args(["-c", &swap]).current_dir(folder))?;
    let (old, new) = (Layer::of(folder.join("old"))?, Layer::of(folder.join("new"))?);
    for _ in 0..plan.rounds {
        let pulled = pull(root, folder, HUGE_MBIT, [&old, &new], true)?;
        for (node, memory) in ["sender", "receiver"].into_iter().zip(pulled.memory_mib) {
            let bar = Some(("<= 256 MiB".to_owned(), Rule::Most(256.0)));
            table.push(Row::of(&format!("{name}, most memory of the {node}"), "MiB", bar, memory));
        }
        let percent = 100.0 * pulled.received_bytes / new.bytes as f64;
        table.push(Row::of(&format!("{name}, bytes at {HUGE_MBIT} Mbit/s"), "% of the layer", None, percent));
    }
    Ok(())
}

/// Pulls the new layer through a new member, so that a delta is made on demand.
fn pull(
    root: &Path,
    work: &Path,
    mbit: u32,
    [old, new]: [&Layer; 2],
    has_old: bool,
) -> Result<Pulled, String> {
    let (_hosts, data) = (Hosts::make(2, mbit)?, work.join("data"));
    let start = |host: usize| Node::start(root, host, 5000, &data.join(host.to_string()));
    let nodes = [start(0)?, start(1)?];
    // They get to know each other.
    std::thread::sleep(Duration::from_secs(5));
    for host in 0..=usize::from(has_old) {
        old.push(host, "old")?;
    }
    new.push(0, "v1")?;
    let before = Hosts::traffic(1)?.0;
    let seconds = pull_at_once(1, "http://127.0.0.1:5000", &new.digest)?;
    let received_bytes = Hosts::traffic(1)?.0 - before;
    let [sender, receiver] = nodes.map(|node| measure::status_number(node.0.id(), "VmHWM"));
    std::fs::remove_dir_all(&data).map_err(|error| error.to_string())?;
    Ok(Pulled { seconds, received_bytes, memory_mib: [sender? / 1024.0, receiver? / 1024.0] })
}

impl Layer {
    fn of(file: PathBuf) -> Result<Self, String> {
        let bytes = std::fs::metadata(&file).map_err(|error| format!("{}: {error}", file.display()))?.len();
        Ok(Self { digest: digest_of(&file)?, file, bytes })
    }

    /// Pushes it as the only layer of an image.
    fn push(&self, host: usize, tag: &str) -> Result<(), String> {
        const EMPTY: &str = "sha256:44136fa355b3678a1146ad16f7e8649e94fb4fc21fe77e8310c060f61caaff8a";
        let Self { file, digest, bytes } = self;
        let manifest = serde_json::json!({
            "schemaVersion": 2,
            "mediaType": OCI_MANIFEST,
            "config": { "mediaType": "application/vnd.oci.empty.v1+json", "digest": EMPTY, "size": 2 },
            "layers": [{ "mediaType": "application/vnd.oci.image.layer.v1.tar+gzip", "digest": digest, "size": bytes }],
        });
        let script = format!(
            "set -e; base=http://127.0.0.1:5000/v2/bench/app
             curl -sf -d '{{}}' \"$base/blobs/uploads/?digest={EMPTY}\"
             curl -sf -XPOST -T - \"$base/blobs/uploads/?digest={digest}\" <'{}'
             curl -sf -XPUT -H 'content-type: {OCI_MANIFEST}' -d '{manifest}' $base/manifests/{tag}",
            file.display()
        );
        driver::run(Hosts::within(host, "sh").args(["-c", &script]).stdout(Stdio::null()))
    }
}
