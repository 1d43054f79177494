//! `dockless tags`: the tags of a repository.

use clap::Args;
use dockless_config::failure::Failure;
use dockless_oci::target::Target;
use dockless_rest::operations as op;
use dockless_rest::repositories::{self, TagRow};

use super::scan;
use crate::NodeArgs;
use crate::admin_client::missing;
use crate::admin_client::pages::{PAGE_ITEMS, Pages};
use crate::terminal::output::{self, JsonList, Table};

/// `dockless tags REPOSITORY`.
#[derive(Args)]
#[command(after_help = "\
PUSHED is when the tag was set to its digest, in UTC. SIZE is the size of the whole
image; for an index, the total of all its platforms.")]
pub(crate) struct Tags {
    /// The repository
    repository: Target,
    /// List the newest first, with their pulls from this node, their scans and who pushed them
    #[arg(long)]
    newest: bool,
    /// List only tags that contain this text, in the format of `--newest`
    #[arg(long, value_name = "TEXT")]
    filter: Option<String>,
    #[command(flatten)]
    node: NodeArgs,
}

impl Tags {
    /// Prints the list.
    pub(crate) async fn run(&self) -> Result<(), Failure> {
        let repository = self.repository.whole()?;
        let mut client = self.node.connect().await?;
        let is_by_time = self.newest || self.filter.is_some();
        let (request, filter) = (op::ListTags::at(repository), self.filter.as_deref().unwrap_or_default());
        let request = if is_by_time { request.with("sort", "pushed").with("q", filter) } else { request };
        let mut pages = Pages::of(request.with("n", PAGE_ITEMS));
        let mut json = JsonList::new("tags");
        let mut table = Table::new(&["TAG", "PUSHED", ">SIZE", "DIGEST"]);
        let mut columns = None;
        loop {
            let page = match pages.next(&mut client).await {
                Ok(Some(page)) => page,
                Ok(None) => break,
                Err(failure) => return Err(missing::explain(&mut client, &self.repository, failure).await),
            };
            if self.node.json {
                json.extend(page.tags)?;
            } else if is_by_time {
                let count = *columns.get_or_insert_with(|| {
                    // Later pages may name users.
                    let has_users =
                        page.next.is_some() || page.tags.iter().any(|row| row.pushed_by.is_some());
                    let count = USE_COLUMNS.len() - usize::from(!has_users);
                    table = Table::new(&USE_COLUMNS[..count]);
                    count
                });
                add_rows_with_use(&mut table, &page.tags, count);
            } else {
                add_rows(&mut table, &page.tags);
            }
            table.print_if_long()?;
        }
        if self.node.json {
            return json.finish(&repositories::Tags {
                repository: repository.clone(),
                tags: Vec::new(),
                next: None,
            });
        }
        output::text(&table.render())
    }
}

fn add_rows(table: &mut Table, tags: &[TagRow]) {
    for row in tags {
        let unknown = || "-".to_owned();
        let place = if row.in_engine { "in an engine" } else { "not on this node" };
        table.row(vec![
            row.tag.to_string(),
            row.pushed_ms.map_or_else(unknown, output::date),
            row.size.map_or_else(unknown, output::size),
            row.digest.as_ref().map_or(place.into(), ToString::to_string),
        ]);
        if row.hides {
            let told = "in an engine too: the one above is served".to_owned();
            table.row(vec![row.tag.to_string(), unknown(), unknown(), told]);
        }
    }
}

const USE_COLUMNS: [&str; 8] =
    ["TAG", "PUSHED", ">SIZE", ">PULLS", "LAST PULL", "SCANS", "VULNERABILITIES", "BY"];

/// Fills the first `count` of the [`USE_COLUMNS`].
fn add_rows_with_use(table: &mut Table, tags: &[TagRow], count: usize) {
    for row in tags {
        let cells = [
            Some(row.tag.to_string()),
            row.pushed_ms.map(output::date),
            row.size.map(output::size),
            row.pulls.map(|pulls| pulls.count.to_string()),
            row.pulls.and_then(|pulls| pulls.last_ms).map(output::date),
            row.scan.map(|state| state.as_str().to_owned()),
            row.vulnerabilities.as_ref().map(scan::counts),
            row.pushed_by.clone(),
        ];
        table.row(cells.into_iter().take(count).map(|cell| cell.unwrap_or_else(|| "-".to_owned())).collect());
    }
}
