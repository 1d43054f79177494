//! OpenID Connect: the provider for logins of people, and the issuers of the tokens of workloads.

use std::sync::Arc;

use dockless_registry::access::Access;
use dockless_registry::access::openid::OpenIdProvider;
use dockless_runtime::Runtime;

use crate::config::Settings;
use crate::failure::Failure;

/// Adds the provider and the issuers from the settings. They are first contacted at a login.
pub(super) fn add(access: Access, runtime: &Runtime, settings: &Settings) -> Result<Access, Failure> {
    let issuers = settings.access.issuers.iter().map(|issuer| issuer.load(runtime));
    let access = access.with_issuers(issuers.collect::<Result<_, _>>()?);
    let Some(openid) = settings.identity_provider(&*runtime.disk)? else { return Ok(access) };
    let provider = OpenIdProvider::new(runtime.clone(), openid)
        .map_err(|error| Failure::usage(format!("cannot use `openid`: {error}")))?;
    Ok(access.with_provider(Arc::new(provider)))
}
