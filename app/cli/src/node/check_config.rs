//! `dockless config`: checks the configuration and shows it with the settings and the steps of an upgrade.

use std::path::{Path, PathBuf};

use clap::Args;
use dockless_config as config;
use dockless_config::Settings;
use dockless_config::failure::Failure;
use dockless_rest::operations as op;
use dockless_rest::settings::StoredSettings;
use toml::{Table, Value};
use toml_edit::{DocumentMut, Item};

use super::packaged_file::PackagedFile;
use super::upgrade_steps;
use crate::admin_client::AdminClient;
use crate::terminal::output;

/// `dockless config`.
#[derive(Args)]
#[command(after_help = "\
Reads the configuration as `dockless serve` would, from the file and the environment,
and says where each value comes from. Errors are reported with exit code 2.
If the node runs, the settings in its ledger follow as comments.

Before an upgrade and for 30 days after it, the steps that concern this node follow too.")]
pub(crate) struct CheckConfig {
    /// The configuration file of a distribution registry, as for `serve`
    #[arg(value_name = "CONFIG.yml")]
    distribution: Option<PathBuf>,
    /// The configuration file (also DOCKLESS_CONFIG)
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// The data directory of the running node, if the configuration names none
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// Show also the keys that have their default values
    #[arg(long)]
    all: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

impl CheckConfig {
    /// Prints the settings as TOML. Secrets are not shown.
    pub(crate) async fn run(&self) -> Result<(), Failure> {
        let packaged =
            PackagedFile::find(self.config.as_deref(), self.distribution.as_deref(), self.data.as_deref())?;
        let file = self.config.clone().or(packaged.path());
        let (settings, environment) = crate::load_with(file, self.distribution.as_deref(), Table::new())?;
        let warnings = settings.distribution.warnings.iter().cloned().chain(packaged.warning());
        warnings.for_each(|warning| output::note(&format!("warning: {warning}")));
        settings.http().check().map_err(|error| Failure::usage(error.to_string()))?;
        settings.trust.rules(&dockless_runtime::disk::RealDisk)?;
        let unprintable =
            |error: &dyn std::fmt::Display| Failure::failed(format!("the settings cannot be shown: {error}"));
        let mut table = Table::try_from(&settings).map_err(|error| unprintable(&error))?;
        let defaults = Table::try_from(Settings::default()).map_err(|error| unprintable(&error))?;
        let given = changed(table.clone(), &defaults);
        if !self.all {
            table = given.clone();
        }
        if self.json {
            return output::json(&table);
        }
        if table.is_empty() {
            output::line(
                "# No file or variable changes a default; `dockless config --all` shows the defaults.",
            )?;
            output::line(
                "# Flags of `dockless serve` are not shown; `dockless status` describes the running node.",
            )?;
        }
        let text = toml::to_string(&table).map_err(|error| unprintable(&error))?;
        let mut document = text.parse::<DocumentMut>().map_err(|error| unprintable(&error))?;
        let variables = config::keys_in_environment(&environment)?;
        let (mut translated, mut of_image) = (Table::new(), Table::new());
        settings.distribution.keys.iter().for_each(|key| config::insert(&mut translated, key, true.into()));
        for key in ["data", "listen"].into_iter().filter(|_| settings.is_in_image) {
            config::insert(&mut of_image, key, true.into());
        }
        let origins = [
            ("environment", &variables),
            ("distribution", &translated),
            ("image", &of_image),
            ("file", &given),
        ];
        name_origins(document.as_table_mut(), &origins);
        output::document(&document.to_string())?;
        let Some(data) = self.data.clone().or_else(|| crate::data_directory(&settings, &environment).ok())
        else {
            return Ok(());
        };
        let stored = show_running(&data, settings.stated.has_file).await?;
        let of_node = stored.iter().flat_map(|stored| [&stored.text, &stored.file]);
        let keys: Vec<Table> = of_node.filter_map(|text| text.parse().ok()).chain([given]).collect();
        upgrade_steps::show(&data, &keys, stored.is_some()).await
    }
}

/// Adds a comment to each value: the first of `origins` that has its key.
fn name_origins(table: &mut toml_edit::Table, origins: &[(&str, &Table)]) {
    for (key, item) in table.iter_mut() {
        let values = || origins.iter().filter_map(|(name, table)| Some((*name, table.get(key.get())?)));
        let origin = &format!(" # {}", values().next().map_or("default", |(name, _)| name));
        match item {
            Item::Table(inner) => {
                let sections: Vec<_> =
                    values().filter_map(|(name, value)| Some((name, value.as_table()?))).collect();
                name_origins(inner, &sections);
            }
            Item::ArrayOfTables(entries) => {
                entries.iter_mut().for_each(|entry| entry.decor_mut().set_suffix(origin))
            }
            Item::Value(value) => value.decor_mut().set_suffix(origin),
            Item::None => {}
        }
    }
}

/// Prints the settings of a running node as comments, so that the output stays a configuration file. `has_file`: whether
/// this command has read one, which the node's own rules would only repeat.
async fn show_running(data: &Path, has_file: bool) -> Result<Option<StoredSettings>, Failure> {
    let stored: Result<Option<StoredSettings>, Failure> =
        async { AdminClient::connect(data).await?.ask_optional(op::ShowSettings::at()).await }.await;
    let commented = |title: &str, lines: &[&str]| {
        output::text(&format!("\n# {title}\n"))?;
        lines.iter().try_for_each(|line| output::line(format!("# {line}").trim_end()))
    };
    match stored {
        Ok(Some(stored)) => {
            if !has_file && !stored.file.is_empty() {
                let title = "Rules with which the running node was started; give `--config FILE` to see all of its file:";
                commented(title, &Vec::from_iter(stored.file.lines()))?;
            }
            match Vec::from_iter(config::without_secret_urls(&stored.text).lines().skip(1)).as_slice() {
                [] => {}
                lines => commented("From the ledger (`dockless settings`); these apply too:", lines)?,
            }
            Ok(Some(stored))
        }
        Ok(None) => Ok(None),
        Err(failure) => {
            output::note(&format!("note: settings in the ledger are not shown: {}", failure.message));
            Ok(None)
        }
    }
}

/// The values that differ from their defaults.
fn changed(table: Table, defaults: &Table) -> Table {
    let differing = table.into_iter().filter_map(|(key, value)| match (value, defaults.get(&key)) {
        (value, Some(default)) if value == *default => None,
        (Value::Table(inner), Some(Value::Table(defaults))) => {
            Some((key, Value::Table(changed(inner, defaults))))
        }
        (value, _) => Some((key, value)),
    });
    differing.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_changed_values_are_shown() {
        let defaults: Table = toml::from_str("a = 1\n[b]\nc = 2\nd = []\n[e]\nf = 1").unwrap();
        let table: Table = toml::from_str("a = 1\nnew = 'x'\n[b]\nc = 3\nd = []\n[e]\nf = 1").unwrap();
        assert_eq!(changed(table, &defaults), toml::from_str("new = 'x'\n[b]\nc = 3").unwrap());
    }
}
