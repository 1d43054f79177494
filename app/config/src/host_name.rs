//! The name of this machine.

use dockless_runtime::simulation::ambient;

/// The name by which other members know this machine. That of the real one would change the run of a simulation.
#[must_use]
pub fn host_name() -> String {
    match ambient::current() {
        Some(_) => "pc".to_owned(),
        None => rustix::system::uname().nodename().to_string_lossy().into_owned(),
    }
}
