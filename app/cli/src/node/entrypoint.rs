//! The entry point of the container image, which also runs a shell or a script as that of distribution does.

use std::ffi::OsString;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use dockless_config::container::is_in_image;
use dockless_config::failure::Failure;

/// Replaces this process by the program that the first argument names, if this is the image. Returns only if the
/// arguments are meant for Dockless, or with the reason why that program cannot run.
pub(crate) fn run_other_program(words: &[OsString]) -> Option<Failure> {
    let [_, program, arguments @ ..] = words else { return None };
    if !is_other_program(program.to_str()?) || !is_in_image(&dockless_config::environment().ok()?) {
        return None;
    }
    let error = Command::new(program).args(arguments).exec();
    Some(Failure::failed(format!("cannot run `{}`: {error}", program.display())))
}

/// Other tools need their path, so that a mistyped command such as `dockless sync` stays an error.
fn is_other_program(word: &str) -> bool {
    word == "sh" || word == "ash" || word.starts_with('/') || word.starts_with("./")
}
