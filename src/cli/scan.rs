//! `dockless scan`: what the scans say about an image.

use std::time::Duration;

use clap::Args;
use dockless_oci::Reference;
use dockless_registry::scans::Severity;
use dockless_runtime::Runtime;
use serde_json::{Value, json};

use super::admin_client::{AdminClient, escaped};
use super::target::Target;
use super::{NodeArgs, missing};
use crate::config::units::Period;
use crate::failure::Failure;
use crate::output::{self, Table};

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
        let answer = match self.fetch(&mut client).await {
            Ok(answer) => answer,
            Err(failure) => return Err(missing::explain(&mut client, &self.image, failure).await),
        };
        if self.node.json {
            output::json(&answer)?;
        } else if answer["state"].is_string() {
            output::text(&shown(&answer))?;
        }
        match answer["state"].as_str() {
            Some("passed")
                if rows(&answer["report"]["vulnerabilities"]).any(|row| row["refused"] == true) =>
            {
                Err(Failure::failed("the image has vulnerabilities that the trust policy does not accept"))
            }
            Some("passed") => Ok(()),
            Some("failed") => Err(Failure::failed("the image failed a scan")),
            Some("error") => Err(Failure::failed("a scanner could not examine the image")
                .hint("remove the cause above, then run this with `--again`")),
            Some(_) => Err(Failure::failed("the image, or one of its platforms, is not scanned yet")
                .hint("`--wait` waits for pushed images, and `--again` also scans those of other places")),
            None => Err(Failure::failed("it has no scans")
                .hint("only images are scanned, and only where a `[[scan]]` says so")),
        }
    }

    /// The scans with all pages of the report.
    async fn fetch(&self, client: &mut AdminClient) -> Result<Value, Failure> {
        let path = |reference: &str| format!("repositories/{}/scans/{reference}", self.image.repository);
        let named = path(self.image.reference.as_ref().map_or("latest", Reference::as_str));
        let first: Value = if self.again {
            client.post(&named, &json!({})).await?
        } else {
            client.get(&format!("{named}?n=1")).await?
        };
        // The tag may move meanwhile.
        let path = path(first["digest"].as_str().unwrap_or_default());
        let clock = Runtime::real().clock;
        let until = clock.monotonic().saturating_add(self.timeout.0);
        while (self.again || self.wait) && is_pending(&client.get(&format!("{path}?n=1")).await?) {
            if clock.monotonic() >= until {
                return Err(Failure::failed(format!("the scans have not ended within {}", self.timeout))
                    .hint("the log of the node tells what its scanner does; `--timeout` waits longer"));
            }
            clock.sleep(POLL_EVERY).await;
        }
        let given = |value: &Option<String>| escaped(value.as_deref().unwrap_or_default());
        let path = format!(
            "{path}?scan={}&image={}&severity={}",
            given(&self.name),
            given(&self.platform),
            given(&self.severity)
        );
        let mut answer: Value = client.get(&path).await?;
        let mut next = answer["report"].as_object_mut().and_then(|report| report.remove("next"));
        while let Some(Value::String(after)) = next {
            let mut page: Value = client.get(&format!("{path}&after={after}")).await?;
            if let (Value::Array(all), Value::Array(more)) =
                (&mut answer["report"]["vulnerabilities"], page["report"]["vulnerabilities"].take())
            {
                all.extend(more);
            }
            next = Some(page["report"]["next"].take());
        }
        Ok(answer)
    }
}

fn rows(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// Whether the node is going to scan something.
fn is_pending(answer: &Value) -> bool {
    rows(&answer["scans"])
        .any(|row| row["requested"] == true || (row["state"] == "unscanned" && row["held"] == true))
}

/// Numbers of vulnerabilities as text, the worst first; `None` if they are unknown.
pub(super) fn counts(counts: &Value) -> Option<String> {
    let counts = counts.as_object()?;
    let levels = Severity::ALL.map(Severity::as_str);
    let parts: Vec<_> =
        levels.iter().filter_map(|level| Some(format!("{} {level}", counts.get(*level)?))).collect();
    Some(if parts.is_empty() { "none".to_owned() } else { parts.join(", ") })
}

fn shown(answer: &Value) -> String {
    let word = |value: &Value| value.as_str().unwrap_or("-").to_owned();
    let mut scans = Table::new(&["SCAN", "PLATFORM", "STATE", "SCANNED", "VULNERABILITIES"]);
    for row in rows(&answer["scans"]) {
        let result = &row["result"];
        let unknown = || "-".to_owned();
        let at = result["at_ms"].as_u64().map_or_else(unknown, output::date);
        let found = counts(&result["vulnerabilities"]).unwrap_or_else(unknown);
        scans.row(vec![word(&row["name"]), word(&row["platform"]), word(&row["state"]), at, found]);
    }
    let (mut text, report) = (scans.render(), &answer["report"]);
    if rows(&answer["scans"]).count() > 1 {
        let title = format!(
            "{} {}",
            word(&report["scan"]["name"]),
            report["scan"]["platform"].as_str().unwrap_or_default()
        );
        text.push_str(&format!("\nthe report of {}:\n", output::visible(title.trim_end())));
    }
    if rows(&report["vulnerabilities"]).next().is_some() {
        let mut table = Table::new(&["SEVERITY", "ID", "PACKAGE", "INSTALLED", "FIXED IN", "POLICY"]);
        for row in rows(&report["vulnerabilities"]) {
            let mut cells =
                Vec::from(["severity", "id", "package", "installed", "fixed"].map(|name| word(&row[name])));
            cells.push(if row["refused"] == true { "refused" } else { "" }.to_owned());
            table.row(cells);
        }
        text.push_str(&format!("\n{}", table.render()));
    }
    let error = &report["scan"]["error"];
    let parts = [&error["problem"], &report["output"], if error.is_null() { error } else { &report["log"] }];
    for part in parts.into_iter().filter_map(Value::as_str).filter(|part| !part.trim().is_empty()) {
        text.push('\n');
        text.extend(part.lines().map(|line| output::visible(&line.replace('\t', " ")) + "\n"));
    }
    text
}
