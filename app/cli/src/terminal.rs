//! What the commands print and ask, and how the process ends.
pub(crate) mod completion;
pub(crate) mod exit;
pub(crate) mod help;
pub(crate) mod output;
pub(crate) mod progress;
pub(crate) mod reference;

use std::io::{self, BufRead as _, IsTerminal as _, Write as _};

use dockless_api::visible::Form;
use dockless_config::failure::Failure;

/// The maximum length of an answer on the terminal, which is one word.
const ANSWER_BYTES_MAX: u64 = 64;

/// Whether [`ask_if_possible`] asks.
pub(crate) fn will_ask(is_confirmed: bool) -> bool {
    !is_confirmed && io::stdin().is_terminal()
}

/// As [`consent`], but a script without a terminal goes on.
pub(crate) fn ask_if_possible(question: &str, is_confirmed: bool) -> Result<(), Failure> {
    consent(question, !will_ask(is_confirmed), "--yes")
}

/// Asks for confirmation on the terminal, unless a flag already gives it.
pub(crate) fn consent(question: &str, answered: bool, instead: &str) -> Result<(), Failure> {
    if answered {
        return Ok(());
    }
    if !io::stdin().is_terminal() {
        return Err(Failure::usage("cannot ask for confirmation, because standard input is not a terminal")
            .hint(format!("give {instead}")));
    }
    let mut terminal = output::err(Form::Message);
    let _ = write!(terminal, "{question} [y/N] ").and_then(|()| terminal.flush());
    let mut answer = String::new();
    let read = io::Read::take(io::stdin().lock(), ANSWER_BYTES_MAX).read_line(&mut answer);
    match (read, answer.trim().to_ascii_lowercase().as_str()) {
        (Ok(_), "y" | "yes") => Ok(()),
        _ => Err(Failure::failed("nothing was changed")),
    }
}
