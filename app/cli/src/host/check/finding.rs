//! The results of trying engines, and how a setup ends with them.

use dockless_config::failure::Failure;
use serde::Serialize;

use crate::terminal::output::visible;

/// The result of one trial.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum State {
    /// The engine has shown the effect.
    Confirmed,
    /// A known step is still missing, such as a restart.
    Pending,
    /// It should work, and does not.
    Failed,
}

/// What was found about one engine.
#[derive(Debug, Serialize)]
pub(crate) struct Finding {
    pub(crate) engine: &'static str,
    /// What was tried, such as `mirror`.
    pub(crate) check: &'static str,
    pub(crate) state: State,
    /// Continues a sentence whose subject is the engine.
    pub(crate) message: String,
    pub(crate) fix: Option<String>,
}

/// An engine and what is tried with it.
#[derive(Clone, Copy)]
pub(crate) struct Topic {
    pub(crate) engine: &'static str,
    pub(crate) check: &'static str,
}

impl Topic {
    pub(crate) fn confirmed(self, message: impl Into<String>) -> Finding {
        self.finding(State::Confirmed, message.into(), None)
    }

    pub(crate) fn pending(self, message: impl Into<String>, fix: impl Into<String>) -> Finding {
        self.finding(State::Pending, message.into(), Some(fix.into()))
    }

    pub(crate) fn failed(self, message: impl Into<String>, fix: impl Into<String>) -> Finding {
        self.finding(State::Failed, message.into(), Some(fix.into()))
    }

    fn finding(self, state: State, message: String, fix: Option<String>) -> Finding {
        Finding { engine: self.engine, check: self.check, state, message, fix }
    }
}

impl Finding {
    /// The text for the user.
    pub(crate) fn lines(&self) -> String {
        let state = match self.state {
            State::Confirmed => "ok",
            State::Pending => "pending",
            State::Failed => "FAILED",
        };
        let mut text = format!("{state:8} {:12} {} {}\n", self.check, self.engine, visible(&self.message));
        if let Some(fix) = &self.fix {
            text.push_str(&format!("{:8} {:12} {}\n", "", "fix:", visible(fix)));
        }
        text
    }
}

/// What the engines say after a setup.
#[derive(Default, Serialize)]
pub(crate) struct Confirmation {
    confirmed: bool,
    checks: Vec<Finding>,
    /// Repeats the trials.
    #[serde(skip)]
    command: String,
}

impl Confirmation {
    pub(crate) fn new(checks: Vec<Finding>, command: String) -> Self {
        let confirmed = !checks.is_empty() && checks.iter().all(|check| check.state == State::Confirmed);
        Self { confirmed, checks, command }
    }

    /// The end of a setup's output. `next_step` is printed if no engine was asked.
    pub(crate) fn text(&self, is_written: bool, next_step: &str) -> String {
        let mut text = String::from_iter(self.checks.iter().map(Finding::lines));
        let command = &self.command;
        text.push_str(&if !is_written && (self.confirmed || self.checks.is_empty()) {
            "Nothing to do.\n".to_owned()
        } else if self.confirmed {
            "Done.\n".to_owned()
        } else if self.checks.is_empty() {
            format!("The files are written. {next_step}\n")
        } else {
            format!("The files are in place, but not in effect yet. After the fix, run: {command}\n")
        });
        text
    }

    /// Fails if an engine should work by now, and does not.
    pub(crate) fn result(&self) -> Result<(), Failure> {
        match self.checks.iter().find(|check| check.state == State::Failed) {
            Some(check) => {
                Err(Failure::failed(format!("the files are in place, but {} fails the check", check.engine))
                    .hint("apply its fix; `--undo` restores the files"))
            }
            None => Ok(()),
        }
    }
}
