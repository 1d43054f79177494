//! The challenge DNS-01 (RFC 8555, section 8.4). A program of the user sets the record, with the arguments of lego's
//! provider `exec`: `present` or `cleanup`, the name of the record, and its text.

use std::io::{self, Read as _};
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use dockless_runtime::{Runtime, timeout};
use hickory_resolver::TokioResolver;
use hickory_resolver::proto::rr::{RData, RecordType};

/// The time limit of the program, which may wait until all name servers have the record.
pub(super) const PROGRAM_MAX: Duration = Duration::from_secs(180);

/// The wait after the program, for those that end as soon as the provider has accepted the record.
pub(super) const PROPAGATION: Duration = Duration::from_secs(20);

/// The limits for following the CNAMEs of a record.
const LOOKUP_MAX: Duration = Duration::from_secs(10);
const ALIASES_MAX: usize = 20;

const EXIT_CHECKED_EVERY: Duration = Duration::from_millis(50);

/// How much of the program's error output is shown.
const QUOTED_BYTES_MAX: u64 = 500;

#[derive(Debug, thiserror::Error)]
pub(super) enum ProgramError {
    #[error("cannot be run: {0}")]
    Io(#[from] io::Error),
    #[error("has failed ({0}): {1}")]
    Failed(ExitStatus, String),
    #[error("did not end within {} s", PROGRAM_MAX.as_secs())]
    Timeout,
}

/// The TXT record of one challenge.
pub(super) struct DnsRecord {
    program: PathBuf,
    name: String,
    text: String,
}

impl DnsRecord {
    /// As for lego, the record is at the end of the CNAMEs that delegate it to another zone.
    pub(super) async fn find(runtime: &Runtime, program: PathBuf, domain: &str, digest: &[u8; 32]) -> Self {
        let mut name = format!("_acme-challenge.{domain}.");
        let _keeps_last_name = timeout(&*runtime.clock, LOOKUP_MAX, follow_aliases(&mut name)).await;
        Self { program, name, text: URL_SAFE_NO_PAD.encode(digest) }
    }

    pub(super) async fn present(&self, runtime: &Runtime) -> Result<(), ProgramError> {
        self.run(runtime, "present").await?;
        runtime.clock.sleep(PROPAGATION).await;
        Ok(())
    }

    pub(super) async fn clean_up(&self, runtime: &Runtime) {
        if let Err(error) = self.run(runtime, "cleanup").await {
            tracing::warn!(record = self.name, "`tls.acme_dns_program` {error}; the record may stay behind");
        }
    }

    async fn run(&self, runtime: &Runtime, action: &str) -> Result<(), ProgramError> {
        let mut command = Command::new(&self.program);
        command.args([action, &self.name, &self.text]);
        let mut program =
            KilledOnDrop(command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn()?);
        let mut errors = program.0.stderr.take().ok_or(io::Error::from(io::ErrorKind::BrokenPipe))?;
        let read = runtime.blocking("output of the DNS program", move || {
            let mut start = Vec::new();
            errors.by_ref().take(QUOTED_BYTES_MAX).read_to_end(&mut start)?;
            io::copy(&mut errors, &mut io::sink()).map(|_| start)
        });
        let wait = async {
            let said = read.await.map_err(io::Error::other)??;
            loop {
                match program.0.try_wait()? {
                    Some(status) if status.success() => return Ok(()),
                    Some(status) => {
                        let said = String::from_utf8_lossy(&said).trim().replace(char::is_control, " ");
                        return Err(ProgramError::Failed(status, said));
                    }
                    None => runtime.clock.sleep(EXIT_CHECKED_EVERY).await,
                }
            }
        };
        timeout(&*runtime.clock, PROGRAM_MAX, wait).await.unwrap_or(Err(ProgramError::Timeout))
    }
}

/// Replaces a name by its CNAME, for as long as the machine's name servers know one.
async fn follow_aliases(name: &mut String) -> Option<()> {
    let resolver = TokioResolver::builder_tokio().ok()?.build().ok()?;
    for _ in 0..ALIASES_MAX {
        let found = resolver.lookup(name.as_str(), RecordType::CNAME).await.ok()?;
        *name = found.answers().iter().find_map(|record| match &record.data {
            RData::CNAME(target) => Some(target.0.to_ascii()),
            _ => None,
        })?;
    }
    Some(())
}

struct KilledOnDrop(Child);

impl Drop for KilledOnDrop {
    fn drop(&mut self) {
        if self.0.kill().is_ok() {
            let _status = self.0.wait();
        }
    }
}
