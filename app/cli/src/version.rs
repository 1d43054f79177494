//! `dockless version`: which version this is.

use clap::Args;
use dockless_config::failure::Failure;
use serde::Serialize;

use crate::output;

/// `dockless version [--json]`.
#[derive(Args)]
pub(crate) struct Version {
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// The output with `--json`.
#[derive(Serialize)]
struct Output {
    version: &'static str,
}

impl Version {
    /// Prints the version.
    pub(crate) fn run(&self) -> Result<(), Failure> {
        let version = env!("CARGO_PKG_VERSION");
        if self.json {
            return output::json(&Output { version });
        }
        output::line(&format!("dockless {version}"))
    }
}
