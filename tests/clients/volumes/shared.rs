//! Shared volumes.
//!
//! Only other processes keep files open. A child of the test would close them when it starts, and wait for a node that is
//! not running.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use dockless_testkit::wait::blocking::until;

use super::host::Host;
use crate::inside::tool::Tool;

/// Appends numbered lines, and renames a file back and forth, until its input ends. Prints the number of lines.
const WRITER: &str = r#"
import os, select, sys
name, count = sys.argv[1], 0
log = os.open("log", os.O_WRONLY | os.O_APPEND | os.O_CREAT)
open(f"{name}-0", "w").close()
while not select.select([0], [], [], 0)[0]:
    os.write(log, f"{name} {count}\n".encode())
    os.rename(f"{name}-{count % 2}", f"{name}-{(count + 1) % 2}")
    count += 1
print(count)
"#;

fn spawn(directory: &Path, words: &[&str]) -> Child {
    let mut command = Command::new(words[0]);
    command
        .args(&words[1..])
        .current_dir(directory)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap()
}

/// A process that has locked and written the file `lock`. When its input ends, it writes again and exits.
pub(super) fn hold_lock(directory: &Path) -> Child {
    let script =
        "exec 3>lock; flock 3; printf synced >&3; sync lock; echo locked; read none; printf more >&3";
    let (mut child, mut line) = (spawn(directory, &["sh", "-c", script]), String::new());
    BufReader::new(child.stdout.as_mut().unwrap()).read_line(&mut line).unwrap();
    assert_eq!(line, "locked\n");
    child
}

/// `flock` with these options on that file.
pub(super) fn flock(directory: &Path, options: &str) -> Tool {
    Tool::new("/usr/bin/flock").words(options).arg(directory.join("lock")).arg("/bin/true")
}

/// Runs a writer in each directory while `disturb` is called, and checks that each line is there once and in order.
pub(super) fn write_during(directories: &[&Path], rounds: usize, mut disturb: impl FnMut(usize)) {
    let start =
        |(name, directory): (usize, &&Path)| spawn(directory, &["python3", "-c", WRITER, &name.to_string()]);
    let writers: Vec<_> = directories.iter().enumerate().map(start).collect();
    let log = directories[0].join("log");
    let length = || fs::metadata(&log).map_or(0, |file| file.len());
    for round in 0..=rounds {
        let before = length();
        until("the writers go on", || length() > before + 100);
        if round < rounds {
            disturb(round);
        }
    }
    let finish = |writer: Child| String::from_utf8(writer.wait_with_output().unwrap().stdout).unwrap();
    let counts: Vec<u64> = writers.into_iter().map(|writer| finish(writer).trim().parse().unwrap()).collect();
    let log = fs::read_to_string(log).unwrap();
    for (name, count) in counts.into_iter().enumerate() {
        let numbers =
            log.lines().filter_map(|line| line.strip_prefix(&format!("{name} "))?.parse::<u64>().ok());
        assert!(numbers.eq(0..count), "the lines of writer {name} are not 0 to {count}");
    }
}

#[test]
fn appends_renames_and_locks_survive_kills_of_the_node() {
    let mut host = Host::start("");
    host.volume("create data --size 64MiB --access shared").ok();
    let directory = host.mount("data", "mount");
    let mut locker = hold_lock(&directory);
    write_during(&[&directory, &directory], 3, |_| {
        host.kill();
        host.start_again();
    });
    // A signal ends the wait.
    assert_eq!(flock(&directory, "--timeout 0.2").run().code(), Some(1));
    assert!(locker.wait().unwrap().success());
    flock(&directory, "").ok();
    host.volume("unmount data").ok();
    until("the lease is given back", || host.inspect("data")["holder"].is_null());
    assert_eq!(host.mounts(), [""; 0]);
}

#[test]
fn random_calls_on_a_shared_volume_and_an_image_end_as_on_ext4() {
    let host = Host::start("");
    host.volume("create ext4 --size 64MiB").ok();
    host.volume("create data --size 64MiB --access shared").ok();
    let [ext4, shared] = ["ext4", "data"].map(|name| host.mount(name, &format!("at-{name}")).join("files"));
    let compare = |kind: &str, actual: &Path| {
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/clients/volumes/compare.py");
        let rarest =
            Tool::new("/usr/bin/python3").args([script, "1", "10000", kind]).arg(&ext4).arg(actual).ok();
        assert_ne!(rarest.trim(), "0", "one kind of call has never succeeded");
    };
    Tool::new("/bin/mkdir").arg(&ext4).arg(&shared).ok();
    compare("change", &shared);

    let image = host.path("image");
    host.command("commit").arg(&ext4).arg("you/files:1").ok();
    host.command("mount you/files:1").arg(&image).ok();
    compare("read", &image);
}

#[test]
fn a_mounted_file_outlasts_its_replacement_and_deleted_files_make_room() {
    let host = Host::start("");
    host.volume("create data --size 64MiB --access shared").ok();
    let script = "echo old >conf; touch ../inside; mount --bind conf ../inside
        echo new >next; mv next conf; sleep 5; cat ../inside conf; umount ../inside
        for round in 1 2 3; do head -c 36M /dev/zero >large; rm large; done";
    let shell = Tool::new("/bin/sh").env("PATH", "/usr/bin").args(["-ec", script]);
    assert_eq!(shell.within(host.mount("data", "mount")).ok(), "old\nnew\n");
}
