//! `dockless move-in`: takes over the images of a running registry, with a replication rule that it adds and removes.

use std::collections::HashSet;
use std::path::PathBuf;

use clap::Args;
use dockless_config::failure::{Exit, Failure};
use dockless_config::shared::TEXT_BYTES_MAX;
use dockless_rest::node::Status;
use dockless_rest::operations as op;
use dockless_rest::replication::RuleStatus;
use dockless_rest::repositories::Usage;
use dockless_rest::settings::{AppliedSettings, NewSettings, StoredSettings};
use dockless_runtime::decode_text;
use dockless_runtime::disk::{RealDisk, read_file_or_pipe};
use dockless_upstream::{Credentials, UpstreamAddress};
use toml::{Table, Value};

use super::replicate;
use crate::NodeArgs;
use crate::admin_client::AdminClient;
use crate::admin_client::logins::{self, ClientFiles};
use crate::terminal::output;

/// The key of the rules in the settings.
const KEY: &str = "replication";

/// The beginning of the names of the rules that this command adds.
const NAME_PREFIX: &str = "move-in-";

const REPLACES_HINT: &str =
    "if the old registry has another address now: dockless move-in NEW --replaces OLD";

/// `dockless move-in REGISTRY`.
#[derive(Args)]
#[command(after_help = "\
The node copies all images under their names, and the command ends with a
comparison of all tags. From its start until `--finish`, pulls of what has not
arrived are served from the old registry, and the node looks there for news every
ten minutes. A tag that was pushed or deleted here is never changed.

  dockless move-in old.lan:5000             then point the clients at this registry
  dockless move-in old.lan:5000 --finish    once nobody pushes to the old one

Your login for the old registry is stored in the settings until `--finish`.")]
pub(crate) struct MoveIn {
    /// The old registry, as for `docker login`. With a path, only the repositories below it are moved
    registry: String,
    /// Repositories or patterns to move instead of all. A registry without a catalog needs the names
    #[arg(value_name = "NAME")]
    repositories: Vec<String>,
    /// A file with such names, one on each line
    #[arg(long, value_name = "FILE")]
    names: Option<PathBuf>,
    /// End the move if nothing fails: the old registry is not asked any more
    #[arg(long)]
    finish: bool,
    /// End the move although something has failed. That is named, and stays behind
    #[arg(long, requires = "finish")]
    skip_failed: bool,
    /// The address by which the move has known the same registry so far
    #[arg(long, value_name = "REGISTRY")]
    replaces: Option<String>,
    /// The host of the registry's token server, which receives the password, if it is another one
    #[arg(long, value_name = "HOST")]
    token_server: Option<String>,
    #[command(flatten)]
    node: NodeArgs,
}

impl MoveIn {
    /// Adds or updates the rule, runs it, and prints the comparison.
    pub(crate) async fn run(&self) -> Result<(), Failure> {
        let (mut address, path) = logins::split_address(&self.registry).await?;
        let path = path.trim_end_matches('/');
        if logins::is_loopback(&address.host())
            && self.node.remote.as_ref().is_some_and(|node| !logins::is_loopback(&node.address()))
        {
            return Err(Failure::usage(format!(
                "for the node of `--host`, `{}` is its own machine",
                self.registry
            ))
            .hint("name the old registry by an address that the node can reach"));
        }
        let mut client = self.node.connect().await?;
        if logins::is_loopback(&address.host()) && spans_machines(&member_addresses(&mut client).await?) {
            return Err(Failure::usage(format!(
                "other members take part in a move, and for each of them `{}` is its own machine",
                self.registry
            ))
            .hint("name the old registry by an address that all members can reach"));
        }
        let (_, rules, _) = read(&mut client).await?;
        let (name, before) = self.find(&rules, &address, path)?;
        // Without a scheme, the move keeps the one that it has.
        let stored =
            before.as_ref().and_then(|rule| UpstreamAddress::split(rule.get("from")?.as_str()?).ok());
        if let Some((stored, _)) = stored.filter(|(stored, _)| stored.host() == address.host())
            && !self.registry.contains("://")
        {
            address = stored;
        }
        if self.finish && before.is_none() {
            let failure = Failure::failed(format!("no move from `{}` has begun", self.registry));
            return Err(Failure {
                exit: Exit::NotFound,
                ..failure.hint(format!("run the command without `--finish` first, or, {REPLACES_HINT}"))
            });
        }
        if before.is_none()
            && rules.iter().any(|rule| source_of(rule).is_some_and(|(_, other)| other == path))
        {
            output::note(&format!(
                "warning: another move goes on, and this one knows nothing of its tags; {REPLACES_HINT}"
            ));
        }
        let rule = self.rule(&name, address, path, before.clone()).await?;
        if before.is_none()
            && rule.contains_key("username")
            && !client.ask::<_, Status>(op::ShowStatus::at()).await?.login
        {
            output::note(
                "warning: this node needs no login, so everybody who reaches it can pull the moved images",
            );
        }
        let tags_before = count_tags(&mut client).await;
        set_rule(&mut client, &name, Some(rule)).await?;
        let mut status = replicate::compare(&mut client, &name).await?;
        let copied =
            |status: &RuleStatus| status.comparison.as_ref().map_or(0, |comparison| comparison.copied);
        let has_found = status.pending > 0
            || status.comparison.as_ref().is_some_and(|one| one.equal + one.copied + one.kept > 0);
        if before.is_none() && !has_found && status.failed > 0 {
            set_rule(&mut client, &name, None).await?;
            return Err(Failure::failed(format!(
                "the move has not begun: {}",
                output::visible(&status.failures.join("; "))
            )));
        }
        // The old registry may have changed during a long copy.
        let copied_first = copied(&status);
        if copied_first > 0 {
            status = replicate::compare(&mut client, &name).await?;
        }
        // Passes before the last one have copied these, and so has the one that a new rule starts by itself.
        let new_tags = count_tags(&mut client)
            .await
            .zip(tags_before)
            .map_or(0, |(now, before)| now.saturating_sub(before));
        if let Some(last) = &mut status.comparison {
            let earlier = new_tags.saturating_sub(last.copied).max(copied_first).min(last.equal);
            last.equal -= earlier;
            last.copied += earlier;
        }
        match replicate::report(&self.node, &status) {
            Err(_) if self.skip_failed && status.failed > 0 => {
                output::note(&format!("warning: {} failed and will stay behind", status.failed));
            }
            reported => reported.map_err(|failure| {
                failure.hint(
                    "the move goes on; repeat the command when the cause is gone, or end it without what has failed: \
                     --finish --skip-failed",
                )
            })?,
        }
        if self.finish {
            set_rule(&mut client, &name, None).await?;
            output::note("the move is finished: the old registry is not asked any more");
        } else {
            output::note(&format!(
                "point the clients at this registry; when nobody pushes to the old one: dockless move-in {} --finish",
                self.registry
            ));
        }
        Ok(())
    }

    /// The name of the move's rule, and that rule if the move has begun. It keeps its name when its address changes.
    fn find(
        &self,
        rules: &[Value],
        address: &UpstreamAddress,
        path: &str,
    ) -> Result<(String, Option<Table>), Failure> {
        let from = |host: String| {
            rules
                .iter()
                .find(|rule| source_of(rule).is_some_and(|source| source.0 == host && source.1 == path))
        };
        let mut found = from(address.host());
        if let Some(text) = &self.replaces {
            let (former, rest) =
                UpstreamAddress::split(text).map_err(|error| Failure::usage(error.to_string()))?;
            if rest.trim_end_matches('/') != path {
                return Err(Failure::usage(format!("`{text}` and `{}` have different paths", self.registry))
                    .hint("`--replaces` changes only the host and port"));
            }
            match (from(former.host()), found) {
                (Some(old), Some(new)) if old != new => {
                    return Err(Failure::failed(format!("`{}` has a move of its own", self.registry))
                        .hint("remove its rule with `dockless settings` first"));
                }
                (Some(old), _) => found = Some(old),
                // The command is repeated.
                (None, Some(_)) => {}
                (None, None) => {
                    let message = format!("no move from `{text}` has begun");
                    let hint = Some("`dockless status` lists the moves".to_owned());
                    return Err(Failure { exit: Exit::NotFound, message, hint });
                }
            }
        }
        if let Some(rule) = found {
            return Ok((name_of(rule).to_owned(), rule.as_table().cloned()));
        }
        let name = format!("{NAME_PREFIX}{}/{path}", address.host());
        let name =
            name.trim_end_matches('/').replace(|one: char| !one.is_ascii_alphanumeric() && one != '.', "-");
        if rules.iter().any(|rule| name_of(rule) == name) {
            return Err(Failure::failed(format!(
                "the rule `{name}` has another address than `{}`",
                self.registry
            ))
            .hint("use the address that `dockless status` shows for it"));
        }
        Ok((name, None))
    }

    /// The rule with the present login. Fields that are not given again stay as they are `before`.
    async fn rule(
        &self,
        name: &str,
        address: UpstreamAddress,
        path: &str,
        before: Option<Table>,
    ) -> Result<Table, Failure> {
        let mut names: Vec<Value> = self.repositories()?.into_iter().map(Value::String).collect();
        // Names are added to a move. One without any has all repositories already.
        match before.as_ref().map(|rule| rule.get("repositories").and_then(Value::as_array)) {
            Some(Some(known)) => {
                let given: HashSet<_> = known.iter().filter_map(Value::as_str).collect();
                names.retain(|name| name.as_str().is_none_or(|name| !given.contains(name)));
                names.splice(..0, known.iter().cloned());
            }
            Some(None) => names.clear(),
            None => {}
        }
        let mut rule = before.unwrap_or_default();
        // The node sends a stored password to no other address.
        let needs_login = self.replaces.is_some()
            && rule.contains_key("password")
            && rule.get("from").and_then(Value::as_str).is_some_and(|from| {
                UpstreamAddress::split(from).is_ok_and(|(stored, _)| stored.origin() != address.origin())
            });
        let mut set = |field: &str, value: Value| drop(rule.insert(field.to_owned(), value));
        let from = format!("{}/{path}", address.origin());
        set("name", name.into());
        set("from", from.trim_end_matches('/').into());
        set("move_in", true.into());
        if !path.is_empty() {
            set("prefix", path.into());
        }
        if !names.is_empty() {
            set("repositories", names.into());
        }
        let settings = ClientFiles::find()?.settings(address, self.token_server.as_deref());
        let (certificate, key) = settings.identity.clone().map(|one| (one.certificate, one.key)).unzip();
        let token_server = self.token_server.clone().map(String::into_bytes);
        for (field, bytes) in [
            ("ca", settings.ca.clone()),
            ("certificate", certificate),
            ("key", key),
            ("token_server", token_server),
        ] {
            bytes
                .into_iter()
                .for_each(|bytes| set(field, String::from_utf8_lossy(&bytes).into_owned().into()));
        }
        let registry = logins::open(settings)?;
        let credentials = registry.credentials(path).await;
        match credentials.map_err(|why| Failure::failed(format!("`{}` {why}", self.registry)))? {
            Some(Credentials::Password { username, password }) => {
                set("username", username.into());
                set("password", password.into());
                if let Some(helper) = registry.helper(path).filter(|_| !self.finish) {
                    output::note(&format!(
                        "warning: the password is from the credential helper {helper}, and the node cannot renew it. \
                         Those of cloud providers expire within hours: repeat this command before that, or log in with \
                         a lasting password"
                    ));
                }
            }
            Some(_) => {
                return Err(Failure::failed(format!(
                    "the login for `{}` is a token, which a rule cannot store",
                    self.registry
                ))
                .hint(format!("log in with a password: dockless login {}", self.registry)));
            }
            None if needs_login => {
                return Err(Failure::failed(format!(
                    "the move has a login, but you have none for `{}`",
                    self.registry
                ))
                .hint(format!("log in first: dockless login {}", self.registry)));
            }
            None => {}
        }
        Ok(rule)
    }

    fn repositories(&self) -> Result<Vec<String>, Failure> {
        let mut names = self.repositories.clone();
        let Some(path) = &self.names else { return Ok(names) };
        let unreadable = |why: String| Failure::usage(format!("cannot read `{}`: {why}", path.display()));
        let bytes = read_file_or_pipe(&RealDisk, path, TEXT_BYTES_MAX)
            .map_err(|error| unreadable(error.to_string()))?;
        let text = decode_text(&bytes).map_err(|error| unreadable(error.to_string()))?;
        names.extend(
            text.lines()
                .map(str::trim)
                .filter(|line| !line.is_empty() && !line.starts_with('#'))
                .map(str::to_owned),
        );
        if names.is_empty() { Err(unreadable("it has no names".to_owned())) } else { Ok(names) }
    }
}

/// The tags on the node, if it tells.
async fn count_tags(client: &mut AdminClient) -> Option<u64> {
    match client.ask_optional(op::ShowUsage::at()).await.ok()?? {
        Usage::Node(usage) => Some(usage.totals.tags),
        Usage::Repository(_) => None,
    }
}

/// The addresses of the node and of each other member of its cluster or swarm.
async fn member_addresses(client: &mut AdminClient) -> Result<Vec<Vec<String>>, Failure> {
    let cluster = client.ask_optional(op::ShowCluster::at()).await?.unwrap_or_default();
    let mut all: Vec<_> = cluster.members.into_iter().map(|member| member.addresses).collect();
    if let Some(swarm) = client.ask_optional(op::ShowSwarm::at()).await?.and_then(|swarm| swarm.membership) {
        all.push(swarm.addresses);
        all.extend(swarm.members.into_iter().map(|member| member.addresses));
    }
    Ok(all)
}

/// Whether members with these addresses may be on several machines. One that has just connected has told none yet, but
/// has reached one of the others.
fn spans_machines(members: &[Vec<String>]) -> bool {
    members.len() > 1
        && (members[0].is_empty() || members.iter().flatten().any(|address| !logins::is_loopback(address)))
}

/// The settings of the registry without their rules, these rules, and the version.
async fn read(client: &mut AdminClient) -> Result<(Table, Vec<Value>, String), Failure> {
    let stored: StoredSettings = client.ask(op::ShowSettings::at()).await?;
    let unreadable = |error: toml::de::Error| Failure::failed(format!("cannot read the settings: {error}"));
    let mut settings: Table = stored.text.parse().map_err(unreadable)?;
    let rules = settings.remove(KEY).and_then(|rules| rules.as_array().cloned());
    Ok((settings, rules.unwrap_or_default(), stored.version))
}

fn name_of(rule: &Value) -> &str {
    rule.get("name").and_then(Value::as_str).unwrap_or_default()
}

/// The host and the path of the old registry, if this command has added the rule.
fn source_of(rule: &Value) -> Option<(String, &str)> {
    let (address, path) = UpstreamAddress::split(rule.get("from")?.as_str()?).ok()?;
    name_of(rule).starts_with(NAME_PREFIX).then(|| (address.host(), path.trim_end_matches('/')))
}

/// Replaces, adds or removes a rule.
async fn set_rule(client: &mut AdminClient, name: &str, rule: Option<Table>) -> Result<(), Failure> {
    let (mut settings, mut rules, version) = read(client).await?;
    let at = rules.iter().position(|rule| name_of(rule) == name).unwrap_or(rules.len());
    rules.retain(|rule| name_of(rule) != name);
    rules.splice(at..at, rule.map(Value::Table));
    settings.insert(KEY.to_owned(), rules.into());
    let new = NewSettings {
        text: settings.to_string(),
        version: Some(version),
        dry_run: false,
        partial: false,
        test: false,
    };
    client.tell::<_, AppliedSettings>(op::ApplySettings::at(), &new).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loopback_is_only_for_members_that_are_all_on_it() {
        for (members, expected) in [
            ("", false),
            ("a.lan:1", false),
            ("127.0.0.1:1,[::1]:2 localhost:2,", false),
            ("127.0.0.1:1,b.lan:1", true),
            ("127.0.0.1:1,127.0.0.1:2 192.0.2.1:2", true),
            ("a.lan:1,", true),
            (",127.0.0.1:1", true),
        ] {
            let addresses: Vec<Vec<String>> =
                members.split(',').map(|one| one.split_whitespace().map(str::to_owned).collect()).collect();
            assert_eq!(spans_machines(&addresses), expected, "{members}");
        }
    }
}
