//! What is remembered of a layer.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::LayerError;
use super::assemble::Fault;

/// How long a layer with unreadable files is exported instead.
const FORBIDDEN_TIME: Duration = Duration::from_secs(60);
/// How long a damaged layer is exported instead: longer than clients retry a response that was cut.
const DAMAGED_TIME: Duration = Duration::from_secs(600);

/// Size and last failure of a layer.
#[derive(Clone)]
pub(crate) struct LayerState {
    size: u64,
    /// Whether all of it was verified.
    pub(crate) verified: bool,
    /// Why it could not be read last time.
    refused: Option<Refused>,
}

#[derive(Clone)]
struct Refused {
    why: LayerError,
    /// Until when the engine has to export it.
    until: Duration,
    /// The file that may not be read, relative to the layer's directory; empty for the directory itself.
    forbidden: Option<PathBuf>,
}

impl LayerState {
    /// A layer that was verified completely.
    pub(crate) fn verified(size: u64) -> Self {
        Self { size, verified: true, refused: None }
    }

    /// A layer whose metadata was parsed, perhaps again.
    pub(crate) fn of_size(size: u64, before: Option<Self>) -> Self {
        Self { size, ..before.unwrap_or(Self { size, verified: false, refused: None }) }
    }

    /// The state after a failure; `None` if the failure says nothing about later reads.
    pub(crate) fn of_fault(size: u64, fault: &Fault, now: Duration) -> Option<Self> {
        let (why, time, forbidden) = match fault {
            Fault::Changed(why) => (LayerError::Damaged(why.clone()), DAMAGED_TIME, None),
            Fault::Forbidden { file, why } => {
                (LayerError::Unsupported(why.clone()), FORBIDDEN_TIME, Some(file.clone()))
            }
            Fault::Gone(_) | Fault::Io(_) => return None,
        };
        let refused = Refused { why, until: now + time, forbidden };
        Some(Self { size, verified: false, refused: Some(refused) })
    }

    /// The size, if the layer can be read.
    pub(crate) fn usable(self, now: Duration) -> Result<u64, LayerError> {
        match self.refused {
            Some(refused) if now < refused.until => Err(refused.why),
            _ => Ok(self.size),
        }
    }

    /// The unreadable file, once it is time to try it again.
    pub(crate) fn forbidden(&self, now: Duration) -> Option<PathBuf> {
        let refused = self.refused.as_ref().filter(|refused| now >= refused.until)?;
        refused.forbidden.clone()
    }

    /// The new state if the file is still unreadable, and the error to return.
    pub(crate) fn forbidden_still(&self, error: &io::Error, now: Duration) -> (Self, LayerError) {
        let forbidden = self.refused.as_ref().and_then(|refused| refused.forbidden.clone());
        let shown = forbidden.as_deref().unwrap_or(Path::new("")).display();
        let why = LayerError::Unsupported(format!("{shown}: {error}"));
        let refused = Refused { why: why.clone(), until: now + FORBIDDEN_TIME, forbidden };
        (Self { refused: Some(refused), ..self.clone() }, why)
    }

    /// Whether the last read failed.
    pub(crate) fn was_refused(&self) -> bool {
        self.refused.is_some()
    }

    /// Whether it was found damaged recently.
    pub(crate) fn is_damaged(&self, now: Duration) -> bool {
        let refused = self.refused.as_ref().filter(|refused| now < refused.until);
        refused.is_some_and(|refused| matches!(refused.why, LayerError::Damaged(_)))
    }
}
