//! `dockless org rule`: the rules that owners set for their organisation.

use std::path::PathBuf;

use clap::Args;
use dockless_config::failure::Failure;
use dockless_config::retention::KeepFlags;
use dockless_config::{FileOrText, read_key_file};
use dockless_rest::operations as op;
use dockless_rest::settings::{NewRule, OwnRules};
use dockless_runtime::disk::RealDisk;
use serde_json::{Value, json};

use crate::NodeArgs;
use crate::admin_client::Received;
use crate::node::settings::{self, Mode};
use crate::terminal::output::{self, Table};

/// `dockless org rule`.
#[derive(Args)]
#[command(group(clap::ArgGroup::new("fields").multiple(true)), after_help = "\
These rules apply beside those of administrators. They cannot make a tag mutable or admit an unsigned image, but an \
owner's retention can keep tags that an administrator's would delete. A rule replaces the one of its kind and name.

  dockless org rule acme
  dockless org rule acme retention builds --repositories 'acme/ci/**' --keep-newest 20
  dockless org rule acme immutable releases --tags 'v*'
  dockless org rule acme policy signed --key cosign.pub
  dockless org rule acme retention builds --rm")]
pub(super) struct Rule {
    /// The organisation
    #[arg(value_parser = crate::admin_client::addresses::path_segment)]
    organisation: String,
    /// The kind of the rule; without it, the rules are listed
    #[arg(value_parser = ["retention", "immutable", "policy"], requires = "name")]
    kind: Option<String>,
    /// The name of the rule; to remove one, also its id
    name: Option<String>,
    /// A pattern of its repositories; may be given several times [default: ORGANISATION/**]
    #[arg(long, value_name = "PATTERN", requires = "name", group = "fields")]
    repositories: Vec<String>,
    #[command(flatten)]
    keep: KeepFlags,
    /// immutable: the tags that can be neither moved nor deleted; retention: the tags to which the rule applies; may be
    /// given several times
    #[arg(long, value_name = "PATTERN", requires = "name", group = "fields")]
    tags: Vec<String>,
    /// policy: a file with a public key or certificate, one of which must have signed; may be given several times
    #[arg(long, value_name = "FILE", requires = "name", group = "fields")]
    key: Vec<PathBuf>,
    /// policy: serve other images with a warning
    #[arg(long, requires = "name", group = "fields")]
    warn: bool,
    /// Remove the rule
    #[arg(long, requires = "name", conflicts_with = "fields")]
    rm: bool,
    /// Show the effect, and change nothing
    #[arg(long, requires = "name", conflicts_with = "yes")]
    dry_run: bool,
    /// Do not ask on a terminal before tags are deleted, or a protection is changed
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    node: NodeArgs,
}

impl Rule {
    /// Sends the request and prints the result.
    pub(super) async fn run(&self) -> Result<(), Failure> {
        let Self { organisation, node, .. } = self;
        let Some((kind, name)) = self.kind.as_ref().zip(self.name.as_ref()) else { return self.list().await };
        let mode = if self.dry_run { Mode::DryRun } else { Mode::of(self.yes) };
        if self.rm {
            let request = op::RemoveOwnRule::at(organisation, kind, name);
            let removed = node.connect().await?.ask(request.with("dry_run", self.dry_run)).await?;
            return settings::report(node, &removed, mode, false);
        }
        let value = self.value(name)?;
        let body = |version, dry_run| NewRule { value: value.clone(), version, dry_run, test: false };
        settings::send(node, || op::AddOwnRule::at(organisation, kind), mode, None, body).await
    }

    /// The node refuses the fields of another kind.
    fn value(&self, name: &str) -> Result<Value, Failure> {
        let read =
            |path: &PathBuf| read_key_file(&RealDisk, path).map(|content| FileOrText::value_of(&content));
        let keys = self.key.iter().map(read).collect::<Result<Vec<_>, _>>();
        let all = [format!("{}/**", self.organisation)];
        let mut value = json!({
            "name": name,
            "repositories": if self.repositories.is_empty() { &all[..] } else { &self.repositories },
            "tags": self.tags,
            "keys": keys.map_err(|error| Failure::usage(error.to_string()))?,
            "mode": self.warn.then_some("warn"),
        });
        if let Some(fields) = value.as_object_mut() {
            fields.extend(self.keep.fields());
            fields.retain(|_, value| !value.is_null() && *value != json!([]));
        }
        Ok(value)
    }

    async fn list(&self) -> Result<(), Failure> {
        let own: Received<OwnRules> =
            self.node.connect().await?.ask(op::ListOwnRules::at(&self.organisation)).await?;
        if self.node.json {
            return output::json(&own);
        }
        if own.rules.is_empty() {
            output::note(&format!("the owners of {} have set no rules", self.organisation));
            return Ok(());
        }
        let mut table = Table::new(&["KIND", "NAME", "RULE"]);
        for rule in &own.rules {
            let fields = rule.value.as_object().into_iter().flatten().filter(|(field, _)| *field != "name");
            let fields = fields.map(|(field, value)| match value.as_array().filter(|_| field == "keys") {
                Some(keys) => format!("keys=({})", keys.len()),
                None => format!("{field}={value}"),
            });
            let name = rule.value["name"].as_str().unwrap_or(&rule.id).to_owned();
            table.row(vec![rule.key.clone(), name, Vec::from_iter(fields).join(" ")]);
        }
        output::text(&table.render())
    }
}
