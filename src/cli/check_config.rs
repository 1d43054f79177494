//! `dockless config`: checks the configuration and shows the settings in force.

use std::path::PathBuf;

use clap::Args;
use toml::{Table, Value};

use crate::config::Settings;
use crate::failure::Failure;
use crate::output;

/// `dockless config`.
#[derive(Args)]
#[command(after_help = "\
Reads the configuration as `dockless serve` would, from the file and the environment.
Errors are reported with exit code 2. A running node is not queried: it read its
configuration when it started.")]
pub(crate) struct CheckConfig {
    /// The configuration file (also DOCKLESS_CONFIG)
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Show also the settings that have their default values
    #[arg(long)]
    all: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

impl CheckConfig {
    /// Prints the settings as TOML. Secrets are not shown.
    pub(crate) fn run(&self) -> Result<(), Failure> {
        let (settings, _) = super::load(self.config.clone(), Table::new())?;
        settings.http().check().map_err(|error| Failure::usage(error.to_string()))?;
        settings.trust.rules(&dockless_runtime::disk::RealDisk)?;
        let unprintable =
            |error: &dyn std::fmt::Display| Failure::failed(format!("the settings cannot be shown: {error}"));
        let mut table = Table::try_from(&settings).map_err(|error| unprintable(&error))?;
        if !self.all {
            let defaults = Table::try_from(Settings::default()).map_err(|error| unprintable(&error))?;
            table = changed(table, &defaults);
        }
        if self.json {
            return output::json(&table);
        }
        if table.is_empty() {
            return output::line(
                "# Every setting has its default value; `dockless config --all` shows them.",
            );
        }
        output::text(&toml::to_string(&table).map_err(|error| unprintable(&error))?)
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
