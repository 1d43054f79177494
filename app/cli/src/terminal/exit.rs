//! The end of the process.

use std::io::Write;

/// Ends the process with `code`, without the exit handlers of C libraries.
///
/// Other threads may still be running, and these handlers destroy state that they use. For example, aws-lc aborts the
/// process if a thread asks for random bytes afterwards.
pub(crate) fn immediately(code: u8) -> ! {
    // A return from `main` does the same: it flushes the last partial line and ignores errors.
    let _ = super::output::out().flush();
    signal_hook::low_level::exit(code.into())
}
