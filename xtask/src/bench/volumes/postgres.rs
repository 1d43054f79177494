//! PostgreSQL with its default settings and the tables of pgbench.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::bench::driver;

/// This gives tables of 1 GiB.
const SCALE: u32 = 70;

const START: &str = r#"pg_ctl -w -t 300 -l log -o "-k $PWD -c listen_addresses=" start"#;

pub(super) struct Postgres {
    /// It has the data and the socket.
    directory: PathBuf,
}

impl Postgres {
    /// Writes the tables to a new database in `parent`. The server is stopped afterwards, because autovacuum would keep
    /// the volume from coming to rest.
    pub(super) fn fill(parent: &Path) -> Result<Self, String> {
        let directory = parent.join("postgres");
        driver::run(Command::new("install").args(["-d", "-o", "postgres"]).arg(&directory))?;
        let server = Self { directory };
        server.run(&format!(
            "initdb -N -A trust; {START}; pgbench -q -i -s {SCALE}; pg_ctl -w -t 300 stop; sync -f ."
        ))?;
        Ok(server)
    }

    pub(super) fn transactions_per_second(&self, seconds: u64) -> Result<f64, String> {
        let report = self.run(&format!("{START}; pgbench -n -c 4 -T {seconds}; pg_ctl -m immediate stop"))?;
        let rate =
            report.lines().find_map(|line| line.strip_prefix("tps = ")?.split(' ').next()?.parse().ok());
        rate.ok_or_else(|| format!("pgbench has printed no rate: {report}"))
    }

    fn run(&self, script: &str) -> Result<String, String> {
        let script =
            format!("export PATH=$(pg_config --bindir):$PATH PGDATA=$PWD/data PGHOST=$PWD; {script}");
        let mut shell = Command::new("setpriv");
        shell.args(["--reuid=postgres", "--regid=postgres", "--clear-groups", "sh", "-ec", &script]);
        let output = shell.current_dir(&self.directory).output().map_err(|error| error.to_string())?;
        if !output.status.success() {
            return Err(format!(
                "PostgreSQL (apt-get install postgresql): {}",
                String::from_utf8_lossy(&output.stderr)
            ));
        }
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        if let Err(problem) = self.run("test ! -e data/postmaster.pid || pg_ctl -m immediate stop") {
            eprintln!("{problem}");
        }
    }
}
