//! Lists the states of a backup, and finds one by its time.

use std::path::Path;
use std::time::Duration;

use dockless_backup::backup::{Origin, State};
use dockless_config::failure::{Exit, Failure};
use dockless_runtime::Runtime;
use dockless_runtime::disk::RealDisk;
use serde_json::json;

use crate::terminal::output::{self, Table};

/// A time in UTC with its seconds, which tell two backups apart.
fn shown(time_ms: u64) -> String {
    format!("{}:{:02}", output::date(time_ms), time_ms / 1_000 % 60)
}

pub(super) fn print(backup: &Path, is_json: bool) -> Result<(), Failure> {
    let states = State::all(&RealDisk, backup)?;
    if is_json {
        return output::json(&json!({ "states": states }));
    }
    let now_ms = Runtime::real().clock.unix_ms();
    let mut table = Table::new(&["DATE (UTC)", ">AGE", "NOTE"]);
    for state in states.iter().rev() {
        let age = output::elapsed(now_ms.saturating_sub(state.time_ms) / 1_000);
        let note = match (state.complete, state.needs_bucket) {
            (false, _) => "incomplete",
            (true, true) => "its blobs are in the bucket, unless they were deleted there",
            (true, false) if state.misdated => "its date was wrong",
            (true, false) => "",
        };
        table.row(vec![shown(state.time_ms), age, note.to_owned()]);
    }
    output::text(&table.render())
}

/// The newest state whose time begins with `date`.
pub(super) fn of_date(backup: &Path, date: &str) -> Result<Origin, Failure> {
    let wanted = date.trim().replace('T', " ");
    let form = wanted.replace(|letter: char| letter.is_ascii_digit(), "0");
    if !["0000-00-00", "0000-00-00 00:00", "0000-00-00 00:00:00"].contains(&form.as_str()) {
        return Err(Failure::usage(format!("`{}` is not a date", output::visible(date)))
            .hint("write it as 2026-03-01, or as '2026-03-01 02:30'"));
    }
    newest(backup, &format!("of {wanted} UTC"), |state| shown(state.time_ms).starts_with(&wanted))
}

pub(super) fn older_than(backup: &Path, age: Duration) -> Result<Origin, Failure> {
    let now_ms = Runtime::real().clock.unix_ms();
    newest(backup, "that is so old", |state| {
        !state.misdated && Duration::from_millis(now_ms.saturating_sub(state.time_ms)) >= age
    })
}

fn newest(backup: &Path, wanted: &str, fits: impl Fn(&State) -> bool) -> Result<Origin, Failure> {
    let states = State::all(&RealDisk, backup)?;
    let Some(state) = states.iter().rev().find(|state| fits(state)) else {
        return Err(Failure {
            exit: Exit::NotFound,
            message: format!("`{}` has no state {wanted}", backup.display()),
            hint: Some("--list shows its states".to_owned()),
        });
    };
    output::note(&format!("taking the state of {} UTC", shown(state.time_ms)));
    Ok(state.open(&RealDisk, backup)?)
}
