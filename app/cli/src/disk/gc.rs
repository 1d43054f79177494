//! `dockless gc`: removes content that nothing uses any more.

mod plan;

use clap::Args;
use dockless_config::failure::Failure;
use dockless_oci::target::Target;
use dockless_registry::gc::{COLLECTION_JOB, USAGE_JOB};
use dockless_rest::operations as op;
use dockless_rest::storage::{Collect, Collected, Deleted, Freed, PackedLayers, Unused};
use serde::Serialize;

use crate::NodeArgs;
use crate::admin_client::{AdminClient, jobs};
use crate::terminal::output;

/// The maximum number of dates that are listed separately.
const DATES_MAX: usize = 3;

/// `dockless gc`.
#[derive(Args)]
#[command(after_help = "\
A node also collects garbage automatically, without blocking pushes or pulls. It
removes deleted and unreferenced content after a day (`gc.grace`). Images that
have lost their tag to another one stay, unless `gc.untagged_after` is set.")]
pub(crate) struct Gc {
    /// Do not wait for `gc.grace`, and pack cold layers; content of running uploads and pushes is kept
    #[arg(long, conflicts_with = "dry_run")]
    now: bool,
    /// Only show which tags and manifests will be deleted, and why
    #[arg(long)]
    dry_run: bool,
    /// With --dry-run: only these repositories
    #[arg(requires = "dry_run", conflicts_with = "now", value_name = "REPOSITORY")]
    repositories: Vec<Target>,
    #[command(flatten)]
    node: NodeArgs,
}

/// The output with `--json`.
#[derive(Serialize)]
struct Output {
    #[serde(flatten)]
    deleted: Deleted,
    #[serde(skip_serializing_if = "Option::is_none")]
    warning: Option<String>,
    unused: Unused,
}

impl Gc {
    /// With `--dry-run`.
    pub(super) fn dry_run(node: NodeArgs) -> Self {
        Self { now: false, dry_run: true, repositories: Vec::new(), node }
    }

    /// Collects until all unused content is deleted.
    pub(crate) async fn run(&self) -> Result<(), Failure> {
        let mut client = self.node.connect().await?;
        if self.repositories.is_empty() {
            client.note_cache_only();
        }
        if self.dry_run {
            return plan::show(&self.node, &mut client, &self.repositories).await;
        }
        client.wait_for_jobs();
        let mut all = Deleted::default();
        let request = Collect { now: self.now, ..Collect::default() };
        let warning =
            jobs::follow(&self.node, COLLECTION_JOB, collect(&mut client, request, &mut all)).await?;
        if let Some(warning) = &warning {
            output::note(warning);
        }
        let unused: Unused = jobs::follow(&self.node, USAGE_JOB, client.ask(op::ShowUnused::at())).await?;
        if self.node.json {
            return output::json(&Output { deleted: all, warning, unused });
        }
        show_freed(&all)?;
        output::text(&outlook(&unused))
    }
}

/// Adds what the node deletes to `all`; returns its warning.
pub(super) async fn collect(
    client: &mut AdminClient,
    mut request: Collect,
    all: &mut Deleted,
) -> Result<Option<String>, Failure> {
    loop {
        let Collected { deleted, complete, after, warning } =
            client.tell(op::Collect::at(), &request).await?;
        all.tags += deleted.tags;
        all.manifests += deleted.manifests;
        all.blobs += deleted.blobs;
        all.files += deleted.files;
        all.bytes += deleted.bytes;
        all.packed = deleted.packed;
        if complete {
            return Ok(warning);
        }
        request.after = after;
    }
}

pub(super) fn show_freed(all: &Deleted) -> Result<(), Failure> {
    if all.tags > 0 {
        output::note(&format!("retention removed {}", output::count(all.tags, "tag")));
    }
    let manifests = output::count(all.manifests, "manifest");
    let files = output::count(all.files, "blob");
    output::line(&format!("freed {}: {manifests}, {files}", output::size(all.bytes)))?;
    output::text(&all.packed.map(packed).unwrap_or_default())
}

/// A line about packed layers.
pub(super) fn packed(packed: PackedLayers) -> String {
    let layers = output::count(packed.layers, "layer");
    format!(
        "packed {layers}: {} instead of {}\n",
        output::size(packed.bytes),
        output::size(packed.whole_bytes)
    )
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
