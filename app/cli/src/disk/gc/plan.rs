//! `dockless gc --dry-run`: what will be deleted, and why.

use dockless_config::failure::Failure;
use dockless_oci::RepositoryName;
use dockless_oci::target::Target;
use dockless_registry::gc::USAGE_JOB;
use dockless_rest::operations as op;
use dockless_rest::storage::{Plan, PlannedManifest};
use serde_json::json;

use crate::NodeArgs;
use crate::admin_client::pages::{PAGE_ITEMS, Pages};
use crate::admin_client::{AdminClient, jobs, missing};
use crate::terminal::output::{self, JsonList, Table};

/// Prints the plan for these repositories, or else for all of the node.
pub(super) async fn show(
    node: &NodeArgs,
    client: &mut AdminClient,
    targets: &[Target],
) -> Result<(), Failure> {
    let named = targets.iter().map(Target::whole).collect::<Result<Vec<_>, _>>()?;
    let mut printer = Printer {
        node,
        json: JsonList::new("manifests"),
        table: Table::new(&["GOES", "WHY", "MANIFEST"]),
        unsorted: Vec::new(),
        deleted_tags: 0,
        deleted_manifests: 0,
    };
    client.wait_for_jobs();
    for repository in named {
        printer.add_repository(client, repository).await?;
    }
    if targets.is_empty() {
        let mut pages = Pages::of(op::ListRepositories::at().with("scope", "node").with("n", PAGE_ITEMS));
        while let Some(page) = jobs::follow(node, USAGE_JOB, pages.next(client)).await? {
            for row in page.repositories.iter().filter(|row| row.held) {
                printer.add_repository(client, &row.name).await?;
            }
        }
    }
    printer.finish()
}

struct Printer<'a> {
    node: &'a NodeArgs,
    json: JsonList,
    table: Table,
    /// The manifests that are not in the table yet.
    unsorted: Vec<PlannedManifest>,
    deleted_tags: u64,
    deleted_manifests: u64,
}

impl Printer<'_> {
    async fn add_repository(
        &mut self,
        client: &mut AdminClient,
        repository: &RepositoryName,
    ) -> Result<(), Failure> {
        let request = op::PlanCollection::at().with("repository", repository).with("n", PAGE_ITEMS);
        let mut after = Some(String::new());
        while let Some(last) = after.take() {
            let page = jobs::follow(self.node, USAGE_JOB, client.ask(request.with("after", last))).await;
            let Plan { manifests, .. } = page.map_err(missing::about(repository))?;
            if manifests.len() >= PAGE_ITEMS {
                after = manifests.last().map(|last| last.digest.to_string());
            }
            if self.node.json {
                self.json.extend(manifests)?;
                continue;
            }
            self.unsorted.extend(manifests);
            if self.unsorted.len() >= PAGE_ITEMS {
                self.add_rows();
                self.table.print_if_long()?;
            }
        }
        Ok(())
    }

    /// Adds what goes, the earliest first, and then what stays.
    fn add_rows(&mut self) {
        for PlannedManifest { repository, expired_tags, .. } in &self.unsorted {
            for tag in expired_tags {
                let why = "retention deletes this tag".to_owned();
                self.table.row(vec!["at the next run".to_owned(), why, format!("{repository}:{tag}")]);
                self.deleted_tags += 1;
            }
        }
        self.unsorted.sort_by_key(|one| one.goes_at_ms.unwrap_or(u64::MAX));
        for PlannedManifest { repository, digest, goes_at_ms, reason, .. } in self.unsorted.drain(..) {
            let goes = goes_at_ms.map_or_else(|| "stays".to_owned(), output::date);
            self.table.row(vec![goes, reason, format!("{repository}@{digest}")]);
            self.deleted_manifests += u64::from(goes_at_ms.is_some());
        }
    }

    fn finish(mut self) -> Result<(), Failure> {
        if self.node.json {
            return self.json.finish(&json!({}));
        }
        self.add_rows();
        output::text(&self.table.render())?;
        let tags = output::count(self.deleted_tags, "tag");
        let manifests = output::count(self.deleted_manifests, "manifest");
        output::note(&format!("{tags} and {manifests} will be deleted"));
        Ok(())
    }
}
