//! The section `scan` of the configuration.

use dockless_registry::access::Pattern;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::units::Period;

/// A program that runs after each push to some repositories, with the files of the image at hand.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Scan {
    /// The name of the scan, by which its results are known. Each image is scanned once for each name.
    pub(crate) name: String,
    /// A pattern of the repositories.
    #[schemars(with = "String")]
    pub(crate) repositories: Pattern,
    /// The program with its arguments. It runs in a directory with the image as OCI image layout, whose path replaces
    /// `{directory}`. What it writes to standard output is stored; exit code 0 means that the image passed.
    pub(crate) command: Vec<String>,
    /// How long the program may take.
    #[serde(default = "time_max")]
    pub(crate) time_max: Period,
}

impl From<Scan> for dockless_scan::Scan {
    fn from(Scan { name, repositories, command, time_max }: Scan) -> Self {
        Self { name, repositories, command, time_max: time_max.0 }
    }
}

/// Scanners of packages take some minutes for large images.
fn time_max() -> Period {
    Period(std::time::Duration::from_secs(15 * 60))
}
