//! PostgreSQL and SQLite on a volume of a cluster whose hosts die or are cut off. No committed row may be lost.

use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Instant;

use dockless_testkit::wait::blocking::{let_pass, until};

use super::host::Host;
use crate::inside::ethernet::Ethernet;
use crate::inside::network::ip;
use crate::inside::tool::Tool;

const PATH: &str = "/usr/lib/postgresql/15/bin:/usr/sbin:/usr/bin";
const AS_POSTGRES: &str = "setpriv --reuid=postgres --regid=postgres --clear-groups --pdeathsig=keep";

/// A shell command in namespaces of its own, so that all its processes end with it.
struct Job(Child);

impl Job {
    fn start(script: &str, directory: &Path, log: &Path) -> Self {
        let mut command = Command::new("unshare");
        command.args(["--ipc", "--pid", "--kill-child", "sh", "-c", script]).arg(directory);
        command.env_clear().env("PATH", PATH).current_dir("/").stdin(Stdio::null());
        command
            .stdout(File::create(log).unwrap())
            .stderr(File::create(log.with_extension("errors")).unwrap());
        Self(command.spawn().unwrap())
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn shell(script: &str, directory: &Path) -> Tool {
    Tool::new("/bin/sh").words("-c").arg(script).arg(directory).env("PATH", PATH).within("/")
}

/// Both databases on the mounted volume. In the scripts, `$0` is the host's directory.
struct Databases {
    directory: PathBuf,
    _server: Job,
}

/// The command that reads SQL, and an expression for 2 KiB that do not compress to nothing.
const CLIENTS: [(&str, &str); 2] = [
    ("psql -qAt -v ON_ERROR_STOP=1 -h $0/socket -U postgres", "repeat(md5(random()::text), 60)"),
    ("stdbuf -oL sqlite3 -bail -cmd 'pragma synchronous = extra' $0/mount/sqlite.db", "randomblob(2000)"),
];

impl Databases {
    fn start(host: &Host) -> Self {
        let directory = host.path("");
        fs::set_permissions(&directory, fs::Permissions::from_mode(0o755)).unwrap();
        let prepare = format!(
            "install -d -o postgres $0/socket && rm -f $0/socket/.s.* $0/mount/pg/postmaster.pid && \
             {{ test -d $0/mount/pg || {{ install -d -o postgres $0/mount/pg && {AS_POSTGRES} initdb -k $0/mount/pg; }} }}"
        );
        shell(&prepare, &directory).ok();
        let serve = format!(
            "exec {AS_POSTGRES} postgres -D $0/mount/pg -k $0/socket -c listen_addresses= -c dynamic_shared_memory_type=sysv"
        );
        let server = Job::start(&serve, &directory, &host.path("server.log"));
        until("PostgreSQL has recovered", || {
            shell("pg_isready -h $0/socket -U postgres", &directory).run().succeeded()
        });
        let databases = Self { directory, _server: server };
        databases.query("create table if not exists rows (id integer primary key, content text);");
        databases
    }

    fn query(&self, sql: &str) -> [String; 2] {
        CLIENTS.map(|(client, _)| shell(client, &self.directory).input(sql).ok().trim().to_owned())
    }

    /// The number of rows of each, which must have no gaps.
    fn rows(&self) -> [u64; 2] {
        assert_eq!(self.query("select count(*) - coalesce(max(id), 0) from rows;"), ["0", "0"]);
        self.query("select count(content) from rows;").map(|count| count.parse().unwrap())
    }

    /// Commits one row after the other in both, and logs the number of each afterwards.
    fn write(&self) -> Writers {
        let rows = self.rows();
        let logs = [0, 1].map(|number| self.directory.join(format!("committed-{number}.log")));
        let jobs = [0, 1].map(|number| {
            let ((client, content), first) = (CLIENTS[number], rows[number] + 1);
            let script = format!("seq {first} 200000 | sed 's/.*/insert into rows values (&, {content});\\nselect &;/' | {client}");
            Job::start(&script, &self.directory, &logs[number])
        });
        Writers { logs, _jobs: jobs.into() }
    }

    /// Checks both databases, and the file system while it is frozen.
    fn check(&self) {
        shell(
            "pg_amcheck --install-missing --heapallindexed -h $0/socket -U postgres -t rows postgres",
            &self.directory,
        )
        .ok();
        let sqlite = shell(CLIENTS[1].0, &self.directory).input("pragma integrity_check;").ok();
        assert_eq!(sqlite.trim(), "ok");
        let check = "device=$(findmnt -no SOURCE -v $0/mount) && fsfreeze -f $0/mount && \
                     { e2fsck -fn $device; status=$?; fsfreeze -u $0/mount; exit $status; }";
        shell(check, &self.directory).ok();
    }
}

struct Writers {
    logs: [PathBuf; 2],
    _jobs: Vec<Job>,
}

impl Writers {
    fn committed(&self) -> [u64; 2] {
        let last = |log| fs::read_to_string(log).unwrap().lines().filter_map(|line| line.parse().ok()).max();
        self.logs.each_ref().map(|log| last(log).unwrap_or(0))
    }

    #[track_caller]
    fn go_on(&self) {
        until("the first rows are committed", || !self.committed().contains(&0));
        let before = self.committed();
        until("more rows are committed", || {
            self.committed().iter().zip(before).all(|(now, before)| *now > before + 20)
        });
    }
}

/// Mounts the volume on another host, where both databases must have all that the writers have committed.
#[expect(clippy::print_stderr, reason = "the fail-over times in the manual")]
fn take_over(host: &Host, writers: &Writers, event: &str) -> Databases {
    let began = Instant::now();
    host.mount("data", "mount");
    eprintln!("mounted {:.1?} after {event}", began.elapsed());
    let databases = Databases::start(host);
    let (rows, committed) = (databases.rows(), writers.committed());
    assert!(
        rows[0] >= committed[0] && rows[1] >= committed[1],
        "after {event}: {rows:?} of {committed:?} rows"
    );
    databases.check();
    databases
}

fn unmount(host: &Host) {
    until("the volume is unmounted", || host.volume("unmount data --force").run().succeeded());
}

#[test]
#[ignore = "long: runs PostgreSQL through five faults"]
fn databases_lose_no_committed_row_when_hosts_die_or_are_cut_off() {
    let mut net = Ethernet::new();
    let places = [1, 2, 3]
        .map(|number| format!("198.51.100.{number}"))
        .map(|address| (net.host(&format!("db{}", &address[11..]), &address), address));
    let start = |(namespace, address): &(String, String)| {
        Host::configured(&format!("cluster.listen = ['{address}:5001']"), Some(namespace))
    };
    let mut hosts = Host::join(places.each_ref().map(start));
    hosts[0].volume("create data --size 10GiB").ok();
    hosts[0].mount("data", "mount");
    let databases = Databases::start(&hosts[0]);
    let writers = databases.write();

    // Whichever node leads the volumes is killed in one of these rounds.
    for host in &mut hosts {
        writers.go_on();
        host.kill();
        let_pass(std::time::Duration::from_secs(3));
        host.start_again();
    }
    writers.go_on();

    hosts[0].crash();
    let next = take_over(&hosts[1], &writers, "the crash of the host");
    drop((writers, databases));
    hosts[0].start_again();
    unmount(&hosts[0]);
    let (writers, databases) = (next.write(), next);
    writers.go_on();

    ip(&format!("-n {} link set outside down", places[1].0));
    let next = take_over(&hosts[2], &writers, "the partition of the writer");
    let before = writers.committed();
    ip(&format!("-n {} link set outside up", places[1].0));
    let have_failed =
        || writers.logs.iter().all(|log| fs::metadata(log.with_extension("errors")).unwrap().len() > 0);
    until("the former writers fail", have_failed);
    assert_eq!(writers.committed(), before, "the former holder has committed more");
    drop((writers, databases));
    unmount(&hosts[1]);
    let (writers, databases) = (next.write(), next);
    writers.go_on();

    let Writers { logs, _jobs: jobs } = writers;
    drop((jobs, databases));
    until("the volume is unmounted", || hosts[2].volume("unmount data").run().succeeded());
    drop(take_over(&hosts[0], &Writers { logs, _jobs: Vec::new() }, "a clean unmount"));
    unmount(&hosts[0]);
}
