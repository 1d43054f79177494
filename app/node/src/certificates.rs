//! Sets up the certificates of the listeners.

use std::sync::Arc;

use dockless_config::Settings;
use dockless_config::failure::Failure;
use dockless_meta::Ledger;
use dockless_registry::LedgerAccounts;
use dockless_runtime::Runtime;
use dockless_store::DataDirectory;
use dockless_tls::{Acme, Certificates};

use super::{Context, failed};

/// Reads the configured certificates, or else those of the node's own authority.
pub(super) async fn open(
    runtime: &Runtime,
    settings: &Settings,
    directory: &DataDirectory,
) -> Result<Option<Arc<Certificates>>, Failure> {
    if settings.http.plain_http {
        return Ok(None);
    }
    let refused = failed("cannot open the certificates");
    let opened = match (&settings.tls.certificate, &settings.tls.key) {
        (Some(certificate), Some(key)) => {
            let opened = Certificates::given(runtime, certificate, key).await;
            let hint = "`tls.certificate` and `tls.key` must name PEM files that this user may read";
            opened.map_err(|error| refused(error).hint(hint))?
        }
        _ => Certificates::own(runtime, &directory.keys(), &settings.tls.names).await.map_err(refused)?,
    };
    Ok(Some(opened))
}

/// Registers the metrics, and adds the names of `tls.domains`, whose certificates are in the ledger.
pub(super) async fn connect(
    context: &Context<'_>,
    certificates: &Arc<Certificates>,
    ledger: Arc<dyn Ledger>,
) -> Result<(), Failure> {
    let Context { runtime, settings, metrics, .. } = context;
    certificates.register(metrics);
    if settings.tls.domains.is_empty() {
        return Ok(());
    }
    let (tls, disk, certificates) = (settings.tls.clone(), runtime.disk.clone(), certificates.clone());
    let add = move || -> Result<(), Failure> {
        let (directory, ca) = (tls.acme_directory().to_owned(), tls.acme_ca(&*disk)?);
        let rows = Arc::new(LedgerAccounts(ledger));
        let acme = Acme {
            external_account: tls.external_account(&*disk)?,
            dns_program: tls.acme_dns_program,
            domains: tls.domains,
            directory,
            ca,
            contact: tls.acme_contact,
            rows,
        };
        certificates.add_domains(&acme).map_err(|error| Failure::usage(error.to_string()))
    };
    runtime.blocking("open domains", add).await.map_err(failed("cannot open the certificates"))?
}
