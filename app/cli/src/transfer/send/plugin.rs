//! `docker send`: this program as a plugin of docker, under the name `docker-send`.

use std::ffi::OsString;
use std::path::Path;

use dockless_config::failure::Failure;
use serde_json::json;

use crate::terminal::output;

fn is_plugin(words: &[OsString]) -> bool {
    words.first().is_some_and(|program| Path::new(program).ends_with("docker-send"))
}

/// Whether docker asks what the plugin is.
pub(crate) fn is_asked_for_metadata(words: &[OsString]) -> bool {
    is_plugin(words) && words[1..] == ["docker-cli-plugin-metadata"]
}

pub(crate) fn print_metadata() -> Result<(), Failure> {
    output::json(&json!({
        "SchemaVersion": "0.1.0",
        "Vendor": "Dockless",
        "Version": env!("CARGO_PKG_VERSION"),
        "ShortDescription": "Send images to other machines over ssh",
    }))
}

/// docker passes its whole command line, so its own options precede `send`. They choose the engine with the images.
pub(crate) fn translate(words: &mut Vec<OsString>) {
    let Some(at) = words.iter().position(|word| word == "send") else { return };
    if !is_plugin(words) || words[1] == "help" {
        return;
    }
    let options = Vec::from_iter(words.drain(1..at));
    words.splice(2..2, options.into_iter().flat_map(|option| ["--docker-option".into(), option]));
}
