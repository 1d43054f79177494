//! `dockless gc`: removes content that nothing uses any more.

use clap::Args;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::NodeArgs;
use super::admin_client::AdminClient;
use super::target::Target;
use crate::failure::Failure;
use crate::output::{self, Table};

/// The number of manifests in a page.
const PAGE_ITEMS: usize = 1_000;

/// The maximum number of dates that are listed separately.
const DATES_MAX: usize = 3;

/// `dockless gc`.
#[derive(Args)]
#[command(after_help = "\
A node also collects garbage automatically, without blocking pushes or pulls. It
deletes unreferenced content after a day (`gc.grace`), and unused untagged
manifests after 30 days (`gc.untagged_after`).")]
pub(crate) struct Gc {
    /// Do not wait for `gc.grace`; content of running uploads and pushes is kept
    #[arg(long, conflicts_with = "dry_run")]
    now: bool,
    /// Only show whether each manifest will be kept, and why
    #[arg(long)]
    dry_run: bool,
    /// With --dry-run: only these repositories
    #[arg(requires = "dry_run", value_name = "REPOSITORY")]
    repositories: Vec<Target>,
    #[command(flatten)]
    node: NodeArgs,
}

/// Content that will be deleted unless it is used again.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(super) struct Unused {
    /// The number of bytes.
    pub(super) bytes: u64,
    /// The number of files.
    pub(super) files: u64,
    /// The bytes by the time of their deletion.
    pub(super) freed: Vec<Freed>,
}

/// Bytes that will be deleted at the same time.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Freed {
    /// Milliseconds since 1970.
    pub(super) at_ms: u64,
    /// Bytes.
    pub(super) bytes: u64,
}

/// The result of a collection.
#[derive(Default, Serialize, Deserialize)]
struct Collected {
    tags: u64,
    manifests: u64,
    blobs: u64,
    files: u64,
    bytes: u64,
    #[serde(skip_serializing)]
    complete: bool,
    /// Why content that may have expired was kept.
    #[serde(skip_serializing_if = "Option::is_none")]
    warning: Option<String>,
}

/// The output with `--json`.
#[derive(Serialize)]
struct Output {
    #[serde(flatten)]
    collected: Collected,
    unused: Unused,
}

impl Gc {
    /// Collects until all unused content is deleted.
    pub(crate) async fn run(&self) -> Result<(), Failure> {
        let mut client = self.node.connect().await?;
        let mut all = Collected::default();
        if self.dry_run {
            return self.show_plan(&mut client).await;
        }
        while !all.complete {
            let run: Collected = client.post("gc", &json!({ "now": self.now })).await?;
            all.tags += run.tags;
            all.manifests += run.manifests;
            all.blobs += run.blobs;
            all.files += run.files;
            all.bytes += run.bytes;
            all.complete = run.complete;
            all.warning = run.warning;
        }
        if let Some(warning) = &all.warning {
            output::note(warning);
        }
        let unused: Unused = client.get("gc").await?;
        if self.node.json {
            return output::json(&Output { collected: all, unused });
        }
        let manifests = output::count(all.manifests, "manifest");
        let files = output::count(all.files, "blob");
        output::line(&format!("freed {}: {manifests}, {files}", output::size(all.bytes)))?;
        output::text(&outlook(&unused))
    }
}

/// What will happen to a manifest.
#[derive(Serialize, Deserialize)]
struct Planned {
    repository: String,
    digest: String,
    tags: Vec<String>,
    /// The time of its deletion, in milliseconds since 1970; absent if it is kept.
    goes_at_ms: Option<u64>,
    reason: String,
}

/// A page of planned deletions.
#[derive(Default, Serialize, Deserialize)]
struct Plan {
    manifests: Vec<Planned>,
}

impl Gc {
    async fn show_plan(&self, client: &mut AdminClient) -> Result<(), Failure> {
        let mut repositories = Vec::new();
        for target in &self.repositories {
            repositories.push(target.whole()?.to_string());
        }
        if repositories.is_empty() {
            let all = client.repositories().await?;
            repositories.extend(all.iter().filter(|one| one.held).map(|one| one.name.to_string()));
        }
        let mut plan = Plan::default();
        for repository in repositories {
            let mut after = String::new();
            loop {
                let path = format!("gc/plan?repository={repository}&n={PAGE_ITEMS}&after={after}");
                let page: Plan = client.get(&path).await?;
                let whole = page.manifests.len() < PAGE_ITEMS;
                plan.manifests.extend(page.manifests);
                match plan.manifests.last() {
                    Some(last) if !whole => after.clone_from(&last.digest),
                    _ => break,
                }
            }
        }
        if self.node.json {
            return output::json(&plan);
        }
        let mut table = Table::new(&["GOES", "WHY", "MANIFEST"]);
        for Planned { repository, digest, goes_at_ms, reason, .. } in plan.manifests {
            let goes = goes_at_ms.map_or_else(|| "stays".to_owned(), output::date);
            table.row(vec![goes, reason, format!("{repository}@{digest}")]);
        }
        output::text(&table.render())
    }
}

/// A line about the bytes that will be freed, and when; empty if there are none.
pub(super) fn outlook(unused: &Unused) -> String {
    let Some(last) = unused.freed.last() else { return String::new() };
    let one = |freed: &Freed| format!("{} on {}", output::size(freed.bytes), output::date(freed.at_ms));
    let times = if unused.freed.len() <= DATES_MAX {
        unused.freed.iter().map(one).collect::<Vec<_>>().join(", ")
    } else {
        let first = unused.freed.first().map(one).unwrap_or_default();
        format!("{first}, {} until {}", output::size(unused.bytes), output::date(last.at_ms))
    };
    format!("unused, will be freed: {times}\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn freed_bytes_are_shown_with_their_time() {
        let unused = |count: u64| {
            let freed = (1..=count).map(|day| Freed { at_ms: day * 86_400_000, bytes: 1024 }).collect();
            Unused { bytes: 1024 * count, files: count, freed }
        };
        assert_eq!(outlook(&unused(0)), "");
        assert_eq!(outlook(&unused(1)), "unused, will be freed: 1.00 KiB on 1970-01-02 00:00\n");
        assert_eq!(
            outlook(&unused(5)),
            "unused, will be freed: 1.00 KiB on 1970-01-02 00:00, 5.00 KiB until 1970-01-06 00:00\n"
        );
    }
}
