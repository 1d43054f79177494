//! Errors of backups, imports and exports.

/// Why files were not read or written.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The arguments do not fit the files.
    #[error("{message}")]
    Usage {
        /// The cause.
        message: String,
        /// The fix.
        hint: Option<String>,
    },
    /// The files are damaged or unusable, or the disk failed.
    #[error("{message}")]
    Failed {
        /// The cause.
        message: String,
        /// The fix, if one is known.
        hint: Option<String>,
    },
}

impl Error {
    pub(crate) fn usage(message: String) -> Self {
        Self::Usage { message, hint: None }
    }

    pub(crate) fn failed(message: String) -> Self {
        Self::Failed { message, hint: None }
    }

    pub(crate) fn hint(mut self, text: impl Into<String>) -> Self {
        let (Self::Usage { hint, .. } | Self::Failed { hint, .. }) = &mut self;
        *hint = Some(text.into());
        self
    }
}
