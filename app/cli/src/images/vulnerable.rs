//! `dockless vulnerable`: the images whose scans list a vulnerability or package.

use clap::Args;
use dockless_config::failure::Failure;
use dockless_registry::scans::Severity;
use dockless_rest::operations as op;
use dockless_rest::running::Running;
use dockless_rest::scans::{self, Finding};

use crate::NodeArgs;
use crate::admin_client::pages::Pages;
use crate::terminal::output::{self, JsonList, Table};

/// `dockless vulnerable ID|PACKAGE`.
#[derive(Args)]
#[command(after_help = "\
Searches the stored scans of all tagged images that you may pull, and scans
nothing anew. Exits with 1 if a part of the registry could not be searched.

  dockless vulnerable CVE-2024-3094
  dockless vulnerable CVE-2024-3094 --running
  dockless vulnerable openssl --severity high --csv >openssl.csv")]
pub(crate) struct Vulnerable {
    /// The id of a vulnerability, or a part of the name of a package
    #[arg(value_name = "ID|PACKAGE")]
    sought: String,
    /// List only vulnerabilities of this severity or worse
    #[arg(long, value_parser = Severity::ALL.map(Severity::as_str))]
    severity: Option<String>,
    /// Search only the images that have containers, also those without a tag
    #[arg(long)]
    running: bool,
    /// Print a table for spreadsheets
    #[arg(long, conflicts_with = "json")]
    csv: bool,
    #[command(flatten)]
    node: NodeArgs,
}

impl Vulnerable {
    pub(crate) async fn run(&self) -> Result<(), Failure> {
        let mut client = self.node.connect().await?;
        let mut request = op::FindVulnerable::at().with("q", &self.sought);
        if self.running {
            // A node of 0.4.0 would ignore the parameter, and list all images. It refuses this request.
            let _: Running = client.ask(op::ListRunning::at().with("after", "~")).await?;
            request = request.with("running", true);
        }
        let mut pages = Pages::of(request.with("severity", self.severity.as_deref().unwrap_or_default()));
        let mut json = JsonList::new("findings");
        let mut titles = vec!["IMAGE", "PLATFORM", "SEVERITY", "ID", "PACKAGE", "INSTALLED", "FIXED IN"];
        if self.running {
            titles.push("WHERE");
        }
        let mut table = Table::new(&titles);
        let mut csv_header = scans::Vulnerable::CSV_HEADER;
        let mut found = scans::Vulnerable::default();
        let mut count = 0;
        while let Some(page) = pages.next(&mut client).await? {
            if self.node.json {
                json.extend(&page.findings)?;
            } else if self.csv {
                output::text(&(std::mem::take(&mut csv_header).to_owned() + &page.csv_rows()))?;
            } else {
                add_rows(&mut table, &page.findings, self.running)?;
            }
            count += page.findings.len() as u64;
            found.add_totals(page);
        }
        if self.node.json {
            json.finish(&found)?;
        } else if !self.csv && count > 0 {
            output::text(&table.render())?;
        }
        let findings = output::count(count, "finding");
        output::note(&format!("{findings} in the scans of {}", output::count(found.searched, "image")));
        if found.unscanned > 0 {
            let images = output::count(found.unscanned, "further image");
            output::note(&format!(
                "warning: the vulnerabilities of {images} are unknown, for lack of a scan"
            ));
        }
        if found.gaps.is_empty() {
            return Ok(());
        }
        found.gaps.iter().for_each(|gap| output::note(&output::visible(gap)));
        Err(Failure::failed("not all images could be searched"))
    }
}

fn add_rows(table: &mut Table, findings: &[Finding], with_machines: bool) -> Result<(), Failure> {
    for Finding { repository, tags, digest, platform, vulnerability, running } in findings {
        let mut names = Vec::from_iter(tags.iter().map(|tag| format!("{repository}:{tag}")));
        if names.is_empty() {
            names.push(format!("{repository}@{digest}"));
        }
        for name in names {
            let mut cells = vec![
                name,
                platform.as_deref().unwrap_or("-").to_owned(),
                vulnerability.severity.as_str().to_owned(),
                vulnerability.id.clone(),
                vulnerability.package.clone(),
                vulnerability.installed.clone(),
                vulnerability.fixed.as_deref().unwrap_or("-").to_owned(),
            ];
            if with_machines {
                cells.push(running.in_words().unwrap_or_default());
            }
            table.row(cells);
            table.print_if_long()?;
        }
    }
    Ok(())
}
