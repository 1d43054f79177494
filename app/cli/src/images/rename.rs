//! `dockless rename`: gives a repository another name, and says which rules and grants that concerns.

use std::time::Duration;

use clap::Args;
use dockless_config::failure::{Exit, Failure};
use dockless_oci::RepositoryName;
use dockless_oci::target::Target;
use dockless_registry::access::Pattern;
use dockless_rest::operations as op;
use dockless_rest::repositories::{NewName, Renamed};
use dockless_runtime::Runtime;
use serde_json::{Value, json};

use super::interruption::Interruptions;
use crate::NodeArgs;
use crate::admin_client::pages::{PAGE_ITEMS, Pages};
use crate::admin_client::{AdminClient, missing};
use crate::terminal::output;

/// The pause before a cancellation is repeated that has reached the node before its rename.
const CANCELLED_AGAIN_AFTER: Duration = Duration::from_millis(200);

/// `dockless rename REPOSITORY NEW`.
#[derive(Args)]
#[command(after_help = "\
Tags keep their images, signatures and push times. No layer is copied. The old
name is deleted, so clients must use the new one. Rules and grants do not follow:
the command names those that cover only one of the two names.

Pushes to both names wait for the rename. Ctrl-C undoes it, unless the new name is
complete. After a crash the node goes on with it, and the same command waits for
its end, or confirms it. To undo it later, rename the repository back.")]
pub(crate) struct Rename {
    /// The repository
    repository: Target,
    /// Its new name
    #[arg(value_name = "NEW")]
    to: Target,
    #[command(flatten)]
    node: NodeArgs,
}

/// A rule or grant, and the repositories that it is for.
struct Coverage {
    owner: String,
    patterns: Vec<Pattern>,
}

impl Coverage {
    fn covers(&self, repository: &RepositoryName) -> bool {
        self.patterns.iter().any(|pattern| pattern.matches(repository.as_str()))
    }

    fn described(&self) -> String {
        format!("{} for {}", self.owner, Vec::from_iter(self.patterns.iter().map(Pattern::as_str)).join(", "))
    }
}

impl Rename {
    pub(crate) async fn run(&self) -> Result<(), Failure> {
        let (from, to) = (self.repository.whole()?, self.to.whole()?);
        let mut client = self.node.connect().await?;
        let rules = rules_and_grants(&mut client, [from, to]).await?;
        let Renamed { tags, in_bin, was_done } =
            match self.rename(&mut client, from, &NewName { to: to.clone() }).await {
                Ok(renamed) => renamed,
                Err(failure) if failure.exit == Exit::Unreachable => {
                    return Err(failure.hint(
                        "the node goes on with a rename that has begun; the same command waits for it",
                    ));
                }
                Err(failure) => return Err(missing::explain(&mut client, &self.repository, failure).await),
            };
        let only_for = |one, other| {
            let rules = rules.iter().filter(|rule| rule.covers(one) && !rule.covers(other));
            Vec::from_iter(rules.map(Coverage::described))
        };
        let (lost, gained) = (only_for(from, to), only_for(to, from));
        if self.node.json {
            output::json(&json!({
                "from": from, "to": to, "tags": tags, "in_bin": in_bin, "was_done": was_done,
                "no_longer_apply": lost, "now_apply": gained,
            }))?;
        } else {
            let count = output::count(tags, "tag");
            output::line(&if was_done {
                format!("{from} is already renamed to {to}, which has {count}")
            } else {
                format!("renamed {from} to {to}, with {count}")
            })?;
            lost.iter()
                .for_each(|rule| output::note(&format!("no longer applies: {}", output::visible(rule))));
            gained.iter().for_each(|rule| output::note(&format!("now applies: {}", output::visible(rule))));
            output::note(&format!("to undo it: dockless rename {to} {from}"));
        }
        match in_bin.first() {
            None => Ok(()),
            Some(tag) => {
                Err(Failure::failed(format!("{from}:{tag} was pushed meanwhile, and has not moved"))
                    .hint(format!("it is in the bin: see `dockless bin ls {from}`")))
            }
        }
    }

    /// Waits for the rename. Ctrl-C cancels it, and its response then says how it has ended.
    async fn rename(
        &self,
        client: &mut AdminClient,
        from: &RepositoryName,
        to: &NewName,
    ) -> Result<Renamed, Failure> {
        let mut interruptions = Interruptions::catch()?;
        let mut renaming =
            Box::pin(client.without_limit(op::RenameRepository::at().with("repository", from), to));
        if let Some(result) = interruptions.during(&mut renaming).await {
            return result;
        }
        output::note("stopping the rename; press Ctrl-C again to leave without waiting");
        let stopping = async {
            tokio::select! {
                biased;
                result = renaming => result,
                Err(failure) = Box::pin(self.cancel(from, to)) => {
                    Err(Failure::failed(format!("the rename was not stopped, and goes on: {}", failure.message)))
                }
            }
        };
        let Some(result) = interruptions.during(stopping).await else {
            return Err(Failure::failed("the rename has not ended: the node finishes it or undoes it")
                .hint(format!("`dockless tags {from}` shows whether the old name still exists")));
        };
        result.inspect(|_| output::note("it was too late to stop the rename"))
    }

    async fn cancel(&self, from: &RepositoryName, to: &NewName) -> Result<(), Failure> {
        let mut client = self.node.connect().await?;
        while !client.without_limit(op::CancelRename::at().with("repository", from), to).await?.was_running {
            Runtime::real().clock.sleep(CANCELLED_AGAIN_AFTER).await;
        }
        Ok(())
    }
}

/// The rules that this user may see, and such grants for one of the `names`.
async fn rules_and_grants(
    client: &mut AdminClient,
    names: [&RepositoryName; 2],
) -> Result<Vec<Coverage>, Failure> {
    let mut found = Vec::new();
    if let Some(settings) = client.ask_optional(op::ShowSettings::at()).await? {
        find_rules("", &settings.settings, &mut found);
        find_rules("", &toml::from_str(&settings.file).unwrap_or_default(), &mut found);
    }
    let mut add = |owner: String, pattern| {
        let grant = Coverage { owner, patterns: vec![pattern] };
        if names.iter().any(|name| grant.covers(name)) {
            found.push(grant);
        }
    };
    let mut pages = Pages::of(op::ListOrganisations::at().with("n", PAGE_ITEMS));
    while let Some(page) = pages.next_optional(client).await? {
        for row in page.organisations {
            for (name, team) in row.organisation.teams {
                for grant in team.grants {
                    add(format!("the grant of the team {name} of {}", row.name), grant.repositories);
                }
            }
        }
    }
    let mut pages = Pages::of(op::ListTokens::at().with("n", PAGE_ITEMS));
    while let Some(page) = pages.next_optional(client).await? {
        for token in page.tokens {
            let owner = if token.robot {
                format!("the grant of the robot {}", token.user)
            } else {
                format!("the grant of the token {} of {}", token.name, token.owner)
            };
            token.grants.into_iter().for_each(|grant| add(owner.clone(), grant.repositories));
        }
    }
    let mut pages = Pages::of(op::ListPublic::at().with("n", PAGE_ITEMS));
    while let Some(page) = pages.next_optional(client).await? {
        for pattern in page.repositories.iter().filter_map(|pattern| Pattern::parse(pattern).ok()) {
            add("public access".to_owned(), pattern);
        }
    }
    Ok(found)
}

/// Adds each table with `repositories` that is at or below the setting `key`.
fn find_rules(key: &str, value: &Value, found: &mut Vec<Coverage>) {
    match value {
        Value::Array(entries) => entries.iter().for_each(|entry| find_rules(key, entry, found)),
        Value::Object(table) => {
            for (name, inner) in table {
                if name != "repositories" {
                    find_rules(format!("{key}.{name}").trim_start_matches('.'), inner, found);
                    continue;
                }
                let texts = inner.as_array().map_or(std::slice::from_ref(inner), Vec::as_slice);
                let patterns = texts.iter().filter_map(|text| Pattern::parse(text.as_str()?).ok());
                found.push(Coverage { owner: format!("the rule of {key}"), patterns: patterns.collect() });
            }
        }
        _ => {}
    }
}
