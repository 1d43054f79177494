//! `dockless ls`: the repositories of a node.

use std::collections::HashSet;

use clap::Args;
use dockless_config::failure::Failure;
use dockless_oci::{RepositoryName, target};
use dockless_rest::node::Engines;
use dockless_rest::nodes::{SwarmMembers, SwarmRepositories};
use dockless_rest::operations as op;
use dockless_rest::repositories::{Repositories, RepositoryRow};
use dockless_upstream::CLUSTER;
use http::StatusCode;

use crate::NodeArgs;
use crate::admin_client::AdminClient;
use crate::admin_client::pages::{PAGE_ITEMS, Pages};
use crate::terminal::output::{self, JsonList, Table};

/// `dockless ls [PREFIX]`.
#[derive(Args)]
pub(crate) struct Ls {
    /// Only list repositories whose names begin with this
    prefix: Option<String>,
    /// List the names of the repositories of all reachable swarm members
    #[arg(long)]
    swarm: bool,
    #[command(flatten)]
    node: NodeArgs,
}

impl Ls {
    /// Prints the list.
    pub(crate) async fn run(&self) -> Result<(), Failure> {
        let mut client = self.node.connect().await?;
        let prefix = target::without_host(self.prefix.as_deref().unwrap_or_default());
        let is_guest = client.guest().is_some();
        if self.swarm && !is_guest {
            return self.of_swarm(&mut client, prefix).await;
        }
        let is_cache = is_guest && prefix.starts_with(&format!("{CLUSTER}/"));
        if is_cache {
            client.note_cache_only();
        }
        let is_remote = self.node.remote.is_some() || (is_guest && !is_cache);
        // A remote node lists the whole registry, also what only other members store.
        let elsewhere = match (is_remote, is_guest) {
            (true, true) => "on another member",
            (true, false) => "not on this node",
            (false, _) => "in an engine",
        };
        let mut pages = pages_in(if is_remote { "registry" } else { "node" });
        let mut json = JsonList::new("repositories");
        let mut table = Table::new(&["REPOSITORY", ">TAGS", ">MANIFESTS", ">BLOBS", ">SIZE"]);
        let mut names = SwarmNames::new(self.node.json);
        let mut of_engines = HashSet::new();
        let (mut total, mut listed) = (0, 0);
        while let Some(Repositories { mut repositories, .. }) = pages.next(&mut client).await? {
            total += repositories.len();
            repositories.retain(|repository| repository.name.as_str().starts_with(prefix));
            listed += repositories.len();
            if !is_remote {
                of_engines.extend(repositories.iter().filter(|row| !row.held).map(|row| row.name.clone()));
            }
            if self.swarm {
                let page = Vec::from_iter(repositories.into_iter().map(|row| row.name));
                names.print(&page, page.clone())?;
            } else if self.node.json {
                json.extend(repositories)?;
            } else {
                add_rows(&mut table, &repositories, elsewhere);
                table.print_if_long()?;
            }
        }
        let more = match client.guest() {
            // A member that needs no login lists everything.
            Some(guest) if !is_cache => match guest.login_hint() {
                Some(hint) if client.probe("/v2/").await?.0 == StatusCode::UNAUTHORIZED => {
                    Some(format!("only public repositories are listed; {hint}"))
                }
                _ => None,
            },
            _ if is_remote || is_guest => None,
            _ => more_in_swarm(&mut client, &of_engines, prefix).await,
        };
        // For a node on another machine, only administrators can list its engines.
        let engines = if is_guest { None } else { client.ask_optional(op::ListEngines::at()).await? };
        for engine in left_out(&engines.unwrap_or_default()) {
            output::note(&format!("without the images of {engine}"));
        }
        more.iter().for_each(|note| output::note(note));
        if self.swarm {
            return names.finish();
        }
        if self.node.json {
            return json.finish(&Repositories { repositories: Vec::new(), next: None });
        }
        if listed == 0 && more.is_some() {
            return Ok(());
        }
        if listed == 0 {
            output::note(&match total {
                0 => "no repositories yet; push one, for example with `docker push 127.0.0.1:5000/you/app:1`"
                    .to_owned(),
                1 => format!("there is 1 repository, but none begins with {prefix}"),
                others => format!("there are {others} repositories, but none begins with {prefix}"),
            });
            return Ok(());
        }
        output::text(&table.render())
    }
}

impl Ls {
    async fn of_swarm(&self, client: &mut AdminClient, prefix: &str) -> Result<(), Failure> {
        let mut pages = Pages::of(op::ListSwarmRepositories::at().with("n", PAGE_ITEMS));
        let mut names = SwarmNames::new(self.node.json);
        while let Some(SwarmRepositories { mut repositories, elsewhere, .. }) = pages.next(client).await? {
            repositories.retain(|name| name.as_str().starts_with(prefix));
            names.print(&repositories, elsewhere)?;
        }
        names.finish()
    }
}

/// The output with `--swarm`.
struct SwarmNames {
    json: Option<JsonList>,
    /// The second list of the JSON, which can be printed only after the first.
    elsewhere: Vec<RepositoryName>,
    is_empty: bool,
}

impl SwarmNames {
    fn new(is_json: bool) -> Self {
        Self { json: is_json.then(|| JsonList::new("repositories")), elsewhere: Vec::new(), is_empty: true }
    }

    fn print(&mut self, names: &[RepositoryName], elsewhere: Vec<RepositoryName>) -> Result<(), Failure> {
        self.is_empty &= names.is_empty();
        let Some(json) = &mut self.json else {
            return output::text(&String::from_iter(names.iter().flat_map(|name| [name.as_str(), "\n"])));
        };
        self.elsewhere.extend(elsewhere);
        json.extend(names)
    }

    fn finish(self) -> Result<(), Failure> {
        if let Some(json) = self.json {
            return json.finish(&SwarmRepositories {
                repositories: Vec::new(),
                elsewhere: self.elsewhere,
                next: None,
            });
        }
        if self.is_empty {
            output::note("no member that answers shares such a repository");
        }
        Ok(())
    }
}

fn pages_in(scope: &str) -> Pages<op::ListRepositories> {
    Pages::of(op::ListRepositories::at().with("scope", scope).with("n", PAGE_ITEMS))
}

/// A note if other members of a swarm have, or may have, repositories that this node and its engines lack.
async fn more_in_swarm(
    client: &mut AdminClient,
    of_engines: &HashSet<RepositoryName>,
    prefix: &str,
) -> Option<String> {
    let is_in_swarm = client
        .ask::<_, SwarmMembers>(op::ListSwarmMembers::at())
        .await
        .is_ok_and(|swarm| swarm.members.is_some());
    if !is_in_swarm {
        return None;
    }
    let is_elsewhere = |row: &&RepositoryRow| {
        row.name.as_str().starts_with(prefix) && !row.held && !of_engines.contains(&row.name)
    };
    let mut pages = pages_in("registry");
    let mut count = 0;
    loop {
        match pages.next(client).await {
            Ok(Some(page)) => count += page.repositories.iter().filter(is_elsewhere).count(),
            Ok(None) => break,
            Err(_) => {
                return Some(
                    "the swarm may have more repositories; `dockless ls --swarm` lists them".to_owned(),
                );
            }
        }
    }
    match count {
        0 => None,
        1 => Some("the swarm has 1 more repository; `dockless ls --swarm` lists it".to_owned()),
        more => Some(format!("the swarm has {more} more repositories; `dockless ls --swarm` lists them")),
    }
}

/// The engines whose images are not in the list, with the reason.
fn left_out(answer: &Engines) -> Vec<String> {
    let without = answer.engines.iter().filter(|engine| engine.images.is_none());
    let reasons = without.map(|engine| {
        let why =
            engine.problem.as_deref().or(engine.note.as_deref()).unwrap_or("it does not list its images");
        format!("{}: {why}", engine.label)
    });
    reasons.collect()
}

/// The text output. A repository that the node does not store has `elsewhere` in place of its size.
fn add_rows(table: &mut Table, repositories: &[RepositoryRow], elsewhere: &str) {
    for RepositoryRow { name, held, manifests, tags, blobs, bytes } in repositories {
        let [tags, manifests, blobs] = [tags, manifests, blobs].map(ToString::to_string);
        let row = if *held {
            vec![name.to_string(), tags, manifests, blobs, output::size(*bytes)]
        } else {
            vec![name.to_string(), "-".into(), "-".into(), "-".into(), elsewhere.into()]
        };
        table.row(row);
    }
}
