//! The section `scan` of the configuration.

use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::ConfigError;
use super::patterns::Patterns;
use super::units::{Period, PeriodOrNever};

/// A program that examines the images of some repositories.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Scan {
    /// The name of the scan, which identifies its results.
    pub name: String,
    /// Patterns of the repositories.
    #[schemars(with = "Vec<String>")]
    pub repositories: Patterns,
    /// The program with its arguments. It runs in a directory with the image as OCI image layout, whose path replaces
    /// `{directory}`. Its output is stored, and the JSON of Trivy or Grype becomes a list of vulnerabilities. Exit code
    /// 0 means that the image passed.
    pub command: Vec<String>,
    /// The exit code with which the program rejects an image; any other non-zero code is then a scanner error. If
    /// not set: any code below 125, unless the program wrote only to standard error.
    failure_code: Option<u8>,
    /// How long the program may take.
    #[serde(default = "time_max")]
    pub time_max: Period,
    /// The age at which a result is replaced by a new scan, such as `24h`; `never` is possible.
    #[serde(default = "never")]
    rescan_every: PeriodOrNever,
}

impl Scan {
    /// Validates the scans.
    pub(super) fn check(scans: &[Self]) -> Result<(), ConfigError> {
        for Self { name, command, failure_code, time_max, rescan_every, .. } in scans {
            let mistake = if command.first().is_none_or(String::is_empty) {
                "has no `command`; name the program"
            } else if *failure_code == Some(0) {
                "has the `failure_code` 0, which means that an image passed; choose another"
            } else if time_max.0.is_zero()
                || rescan_every.0.is_some_and(|every| every < Duration::from_secs(1))
            {
                "needs a `time_max` above 0, and a `rescan_every` of at least `1s`"
            } else {
                continue;
            };
            return Err(ConfigError::Contradiction(format!("the scan `{name}` {mistake}")));
        }
        Ok(())
    }

    /// The scan for each of its patterns.
    pub fn by_pattern(&self) -> impl Iterator<Item = dockless_scan::Scan> {
        self.repositories.iter().map(|repositories| dockless_scan::Scan {
            name: self.name.clone(),
            repositories: repositories.clone(),
            command: self.command.clone(),
            failure_code: self.failure_code,
            time_max: self.time_max.0,
            every: self.rescan_every.0,
        })
    }
}

fn never() -> PeriodOrNever {
    PeriodOrNever(None)
}

/// Scanners of packages take some minutes for large images.
fn time_max() -> Period {
    Period(Duration::from_secs(15 * 60))
}
