//! The audit log.

use dockless_api::{AuditLog, AuditTarget};
use dockless_config::Settings;
use dockless_config::failure::Failure;
use dockless_runtime::Runtime;

/// Opens the audit log, if there is one.
///
/// # Errors
/// The file cannot be written. Then nothing is served, because changes would go unnoticed.
pub(super) async fn open(runtime: &Runtime, settings: &Settings) -> Result<Option<AuditLog>, Failure> {
    let Some(target) = settings.audit.target() else { return Ok(None) };
    let name = match &target {
        AuditTarget::Output => "standard output".to_owned(),
        AuditTarget::File(path) => format!("`{}`", path.display()),
    };
    let opened = AuditLog::open(runtime, target).await;
    opened.map(Some).map_err(|error| {
        Failure::failed(format!("cannot write the audit log to {name}: {error}"))
            .hint("`audit.file` must name a file that this user may write, in a directory that exists")
    })
}
