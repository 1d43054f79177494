//! `dockless scan`: what the scans say about an image.

use std::time::Duration;

use clap::Args;
use dockless_config::failure::Failure;
use dockless_config::units::Period;
use dockless_oci::Reference;
use dockless_oci::target::Target;
use dockless_registry::scans::{Counts, ScanState, Severity};
use dockless_rest::operations as op;
use dockless_rest::scans::{Report, RequestedScans, Scans, VulnerabilityRow};
use dockless_runtime::Runtime;

use crate::NodeArgs;
use crate::admin_client::{AdminClient, missing};
use crate::terminal::output::{self, JsonList, Table};

const POLL_EVERY: Duration = Duration::from_millis(500);

/// `dockless scan IMAGE`.
#[derive(Args)]
#[command(after_help = "\
Lists the scans of all platforms, then the vulnerabilities or the output of the
worst one. Exits with 0 only if all scans have passed, and the trust policy
accepts the listed vulnerabilities.

  dockless scan team/app:1 --wait                in CI, after the push
  dockless scan team/app:1 --again --severity high")]
pub(crate) struct Scan {
    /// The image: REPOSITORY:TAG or REPOSITORY@DIGEST
    image: Target,
    /// Scan the image again, and wait for the result
    #[arg(long)]
    again: bool,
    /// Wait until the image is scanned
    #[arg(long)]
    wait: bool,
    /// How long to wait
    #[arg(long, value_name = "TIME", default_value = "30m")]
    timeout: Period,
    /// Report on the scan of this name
    #[arg(long, value_name = "SCAN")]
    name: Option<String>,
    /// Report on this platform, such as linux/arm64
    #[arg(long)]
    platform: Option<String>,
    /// List only vulnerabilities of this severity or worse
    #[arg(long, value_parser = Severity::ALL.map(Severity::as_str))]
    severity: Option<String>,
    #[command(flatten)]
    node: NodeArgs,
}

impl Scan {
    /// Prints the scans.
    pub(crate) async fn run(&self) -> Result<(), Failure> {
        let mut client = self.node.connect().await?;
        let answer = match self.first_page(&mut client).await {
            Ok(answer) => answer,
            Err(failure) => return Err(missing::explain(&mut client, &self.image, failure).await),
        };
        if !self.node.json && answer.summary.state.is_some() {
            output::text(&heading(&answer))?;
        }
        if self.node.json && answer.report.is_none() {
            output::json(&answer)?;
        }
        let is_refused = match &answer.report {
            Some(report) => self.print_report(&mut client, &answer, report).await?,
            None => false,
        };
        match answer.summary.state {
            Some(ScanState::Passed) if is_refused => {
                Err(Failure::failed("the image has vulnerabilities that the trust policy does not accept"))
            }
            Some(ScanState::Passed) => Ok(()),
            Some(ScanState::Failed) => Err(Failure::failed("the image failed a scan")),
            Some(ScanState::Error) => Err(Failure::failed("a scanner could not examine the image")
                .hint("remove the cause above, then run this with `--again`")),
            Some(ScanState::Unscanned) => {
                Err(Failure::failed("the image, or one of its platforms, is not scanned yet")
                    .hint("`--wait` waits for pushed images, and `--again` also scans those of other places"))
            }
            None => Err(Failure::failed(format!("`{}` has no scans", self.image))
                .hint("only images are scanned, and only where a `[[scan]]` says so")),
        }
    }

    /// Prints all pages of a report. Returns whether the trust policy refuses one of its vulnerabilities.
    async fn print_report(
        &self,
        client: &mut AdminClient,
        answer: &Scans,
        first: &Report,
    ) -> Result<bool, Failure> {
        let request = op::ShowScans::at(&answer.repository, &answer.digest)
            .with("scan", &first.scan.name)
            .with("image", &first.scan.digest)
            .with("severity", self.severity.as_deref().unwrap_or_default());
        let list_of = |report: &Report| report.scan.result.as_ref().and_then(|result| result.table.clone());
        let mut json = JsonList::at(&["report", "vulnerabilities"]);
        let mut table = Table::new(&["SEVERITY", "ID", "PACKAGE", "INSTALLED", "FIXED IN", "POLICY"]);
        if !self.node.json && !first.vulnerabilities.is_empty() {
            output::line("")?;
        }
        let mut is_refused = false;
        let mut page = first.clone();
        loop {
            is_refused |= page.vulnerabilities.iter().any(|row| row.refused);
            if self.node.json {
                json.extend(&page.vulnerabilities)?;
            } else {
                add_rows(&mut table, &page.vulnerabilities);
                table.print_if_long()?;
            }
            let Some(after) = &page.next else { break };
            page = match client.ask::<_, Scans>(request.with("after", after)).await?.report {
                Some(next) if list_of(&next) == list_of(first) => next,
                _ => {
                    return Err(Failure::failed("the image was scanned again while its report was read")
                        .hint("run this command again"));
                }
            };
        }
        if self.node.json {
            json.finish(&Scans { report: Some(Report { next: None, ..first.clone() }), ..answer.clone() })?;
            return Ok(is_refused);
        }
        if !first.vulnerabilities.is_empty() {
            output::text(&table.render())?;
        }
        print_output(first)?;
        Ok(is_refused)
    }

    /// The scans with the first page of the report.
    async fn first_page(&self, client: &mut AdminClient) -> Result<Scans, Failure> {
        let (repository, reference) = (&self.image.repository, self.image.reference.as_ref());
        let named = reference.map_or("latest", Reference::as_str);
        let digest = if self.again {
            client.ask::<_, RequestedScans>(op::RequestScans::at(repository, named)).await?.digest
        } else {
            client.ask::<_, Scans>(op::ShowScans::at(repository, named).with("n", 1)).await?.digest
        };
        // The tag may move meanwhile.
        let request = op::ShowScans::at(repository, digest);
        let clock = Runtime::real().clock;
        let until = clock.monotonic().saturating_add(self.timeout.0);
        while (self.again || self.wait) && is_pending(&client.ask(request.with("n", 1)).await?) {
            if clock.monotonic() >= until {
                return Err(Failure::failed(format!("the scans have not ended within {}", self.timeout))
                    .hint("the log of the node tells what its scanner does; `--timeout` waits longer"));
            }
            clock.sleep(POLL_EVERY).await;
        }
        let given = |value: &Option<String>| value.clone().unwrap_or_default();
        let request = request.with("scan", given(&self.name)).with("image", given(&self.platform));
        client.ask(request.with("severity", given(&self.severity))).await
    }
}

/// Whether the node is going to scan something.
fn is_pending(answer: &Scans) -> bool {
    answer.summary.scans.iter().any(|row| row.requested || (row.state == ScanState::Unscanned && row.held))
}

/// Numbers of vulnerabilities as text, the worst first.
pub(super) fn counts(counts: &Counts) -> String {
    let parts: Vec<_> =
        counts.iter().rev().map(|(level, count)| format!("{count} {}", level.as_str())).collect();
    if parts.is_empty() { "none".to_owned() } else { parts.join(", ") }
}

fn or_dash(cell: Option<String>) -> String {
    cell.unwrap_or_else(|| "-".to_owned())
}

/// The table of the scans, and the title of the report.
fn heading(answer: &Scans) -> String {
    let mut scans = Table::new(&["SCAN", "PLATFORM", "STATE", "SCANNED", "VULNERABILITIES"]);
    for row in &answer.summary.scans {
        let result = row.result.as_ref();
        let at = or_dash(result.map(|result| output::date(result.at_ms)));
        let found = or_dash(result.and_then(|result| result.vulnerabilities.as_ref()).map(counts));
        scans.row(vec![
            row.name.clone(),
            or_dash(row.platform.clone()),
            row.state.as_str().to_owned(),
            at,
            found,
        ]);
    }
    let mut text = scans.render();
    if answer.summary.scans.len() > 1
        && let Some(Report { scan, .. }) = &answer.report
    {
        let title = format!("{} {}", scan.name, scan.platform.as_deref().unwrap_or_default());
        text.push_str(&format!("\nthe report of {}:\n", output::visible(title.trim_end())));
    }
    text
}

fn add_rows(table: &mut Table, rows: &[VulnerabilityRow]) {
    for VulnerabilityRow { vulnerability, refused } in rows.iter().cloned() {
        table.row(vec![
            vulnerability.severity.as_str().to_owned(),
            vulnerability.id,
            vulnerability.package,
            vulnerability.installed,
            or_dash(vulnerability.fixed),
            if refused { "refused" } else { "" }.to_owned(),
        ]);
    }
}

/// Quotes what the scanner has printed.
fn print_output(report: &Report) -> Result<(), Failure> {
    let error = report.scan.error.as_ref();
    let parts = [
        ("the problem", error.and_then(|error| error.problem.as_ref())),
        ("the output of the scanner", Some(&report.output)),
        ("the log of the scanner", error.map(|_| &report.log)),
    ];
    for (title, part) in parts {
        if let Some(part) = part.filter(|part| !part.trim().is_empty()) {
            output::line("")?;
            output::line(&format!("{title}:\n{}", part.trim_end()))?;
        }
    }
    Ok(())
}
