//! Errors of commands: an exit code, a message and a hint.

use dockless_oci::target::{NotARepository, TargetError};
use dockless_trust::encryption::EncryptionError;

use crate::ConfigError;

/// The exit codes, which `dockless --help` documents.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Exit {
    /// The command failed.
    Failed = 1,
    /// The command line or the configuration is wrong. clap uses this code too.
    Usage = 2,
    /// The repository, tag, manifest or blob does not exist.
    NotFound = 3,
    /// No node is running.
    Unreachable = 4,
}

/// The error of a command.
#[derive(Debug)]
pub struct Failure {
    /// The exit code.
    pub exit: Exit,
    /// The message, without a full stop.
    pub message: String,
    /// A hint for solving the problem.
    pub hint: Option<String>,
}

impl Failure {
    /// The command failed.
    pub fn failed(message: impl Into<String>) -> Self {
        Self { exit: Exit::Failed, message: message.into(), hint: None }
    }

    /// The command line or the configuration is wrong.
    pub fn usage(message: impl Into<String>) -> Self {
        Self { exit: Exit::Usage, message: message.into(), hint: None }
    }

    /// Adds a hint.
    pub fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }
}

/// A value on the command line does not have the form of its argument.
#[derive(Debug, thiserror::Error)]
#[error("`{text}` is not {expected}")]
pub struct InvalidArgument {
    text: String,
    expected: &'static str,
}

impl InvalidArgument {
    /// `expected` describes the form, with an example.
    pub fn new(text: &str, expected: &'static str) -> Self {
        Self { text: text.to_owned(), expected }
    }
}

impl From<ConfigError> for Failure {
    fn from(error: ConfigError) -> Self {
        Self { exit: Exit::Usage, message: error.to_string(), hint: error.hint() }
    }
}

impl From<EncryptionError> for Failure {
    fn from(error: EncryptionError) -> Self {
        Self::failed(error.to_string())
    }
}

impl From<TargetError> for Failure {
    fn from(error: TargetError) -> Self {
        Self::usage(error.to_string())
    }
}

impl From<NotARepository> for Failure {
    fn from(error: NotARepository) -> Self {
        let hint = format!("write `{}`, or use `dockless inspect {}`", error.0.repository, error.0);
        Self::usage(error.to_string()).hint(hint)
    }
}

impl From<dockless_backup::Error> for Failure {
    fn from(error: dockless_backup::Error) -> Self {
        match error {
            dockless_backup::Error::Usage { message, hint } => Self { exit: Exit::Usage, message, hint },
            dockless_backup::Error::Failed { message, hint } => Self { exit: Exit::Failed, message, hint },
        }
    }
}

impl From<dockless_mount::Error> for Failure {
    fn from(error: dockless_mount::Error) -> Self {
        let (exit, message) = match error {
            dockless_mount::Error::NotFound(message) => (Exit::NotFound, message),
            dockless_mount::Error::NoNode(message) => (Exit::Unreachable, message),
            dockless_mount::Error::Failed(message) => (Exit::Failed, message),
        };
        Self { exit, message, hint: None }
    }
}

#[cfg(test)]
mod tests {
    use dockless_oci::target::Target;

    use super::*;

    #[test]
    fn a_tag_is_not_a_whole_repository() {
        let whole = |text: &str| text.parse::<Target>().unwrap().whole().cloned().map_err(Failure::from);
        assert_eq!(whole("you/app").unwrap().as_str(), "you/app");
        assert!(whole("you/app:1").unwrap_err().hint.unwrap().contains("write `you/app`"));
    }
}
