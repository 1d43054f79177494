//! `dockless du`: how much the repositories and the data directory hold.

use clap::Args;
use dockless_config::failure::Failure;
use dockless_oci::target::Target;
use dockless_registry::gc::USAGE_JOB;
use dockless_rest::operations as op;
use dockless_rest::repositories::{RepositoryRow, Totals};
use dockless_rest::storage::{DataUsage, Unused};
use serde::Serialize;

use super::gc;
use crate::NodeArgs;
use crate::admin_client::pages::{PAGE_ITEMS, Pages};
use crate::admin_client::{jobs, missing};
use crate::terminal::output::{self, JsonList, Table};

/// `dockless du [REPOSITORY]`.
#[derive(Args)]
#[command(after_help = "\
Sizes include manifests and blobs. A shared blob counts in each repository that
references it, and once in the total. Unreferenced content counts until garbage
collection deletes it; a note below the table says when that is due. A second
table accounts for all files of the data directory.")]
pub(crate) struct Du {
    /// Only this repository
    repository: Option<Target>,
    #[command(flatten)]
    node: NodeArgs,
}

/// What follows the repositories in the output with `--json`.
#[derive(Serialize)]
struct Output<'a> {
    total: Option<&'a Totals>,
    unused: &'a Unused,
    disk: Option<&'a DataUsage>,
}

impl Du {
    /// Prints the usage, the largest repository first.
    pub(crate) async fn run(&self) -> Result<(), Failure> {
        let repository = self.repository.as_ref().map(Target::whole).transpose()?;
        let mut client = self.node.connect().await?;
        if let Some(repository) = repository {
            let repository = client.usage(repository).await.map_err(missing::about(repository))?;
            if self.node.json {
                return output::json(&repository);
            }
            return output::text(&one(&repository));
        }
        client.note_cache_only();
        // On another machine, only administrators may see the whole node.
        let totals = client.totals().await?;
        let request = op::ListRepositories::at().with("scope", "node").with("sort", "size");
        let mut pages = Pages::of(request.with("n", PAGE_ITEMS));
        let mut json = JsonList::new("repositories");
        let mut table = Table::new(&[">SIZE", ">BLOBS", "REPOSITORY"]);
        while let Some(page) = pages.next(&mut client).await? {
            // The layers of an unfinished push count for quotas, although `ls` does not list their repository.
            let rows = page.repositories.into_iter().filter(|row| row.manifests > 0 || row.bytes > 0);
            if self.node.json {
                json.extend(rows)?;
                continue;
            }
            for RepositoryRow { name, bytes, blobs, manifests, .. } in rows {
                let name = if manifests > 0 {
                    name.to_string()
                } else {
                    format!("{name} (layers without an image)")
                };
                table.row(vec![output::size(bytes), blobs.to_string(), name]);
            }
            table.print_if_long()?;
        }
        client.wait_for_jobs();
        let unused: Unused = match totals {
            None => Unused::default(),
            Some(_) => jobs::follow(&self.node, USAGE_JOB, client.ask(op::ShowUnused::at())).await?,
        };
        let disk: Option<DataUsage> =
            jobs::follow(&self.node, USAGE_JOB, client.ask_optional(op::ShowDisk::at())).await?;
        if self.node.json {
            return json.finish(&Output { total: totals.as_ref(), unused: &unused, disk: disk.as_ref() });
        }
        if let Some(Totals { bytes, blobs, .. }) = totals {
            table.row(vec![output::size(bytes), blobs.to_string(), "(total, each once)".to_owned()]);
        }
        let files = disk.as_ref().map(files).unwrap_or_default();
        output::text(&format!("{}{}{files}", table.render(), gc::outlook(&unused)))
    }
}

/// The text for one repository.
fn one(usage: &RepositoryRow) -> String {
    format!(
        "{} in {}, {}, {}\n",
        output::size(usage.bytes),
        output::count(usage.blobs, "blob"),
        output::count(usage.manifests, "manifest"),
        output::count(usage.tags, "tag"),
    )
}

/// The text for the data directory.
fn files(disk: &DataUsage) -> String {
    let mut table = Table::new(&[">ON DISK", "FILES"]);
    for kind in &disk.kinds {
        table.row(vec![output::size(kind.bytes), kind.description.clone()]);
    }
    table.row(vec![output::size(disk.bytes), "(the data directory)".to_owned()]);
    format!("\n{}{}", table.render(), disk.packed.map(gc::packed).unwrap_or_default())
}
