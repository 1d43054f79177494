//! Connects to the addresses in new settings, before they are stored.

use std::sync::Arc;
use std::time::Duration;

use dockless_config::failure::Failure;
use dockless_config::shared::Document;
use dockless_registry::{CopyEndpoint as _, RemoteEndpoint as _};
use dockless_rest::settings::ConnectionTest;
use dockless_runtime::{BoxFuture, timeout};
use dockless_swarm::Forecast as _;
use dockless_upstream::RemoteRegistry;
use futures_util::future::join_all;

use super::LiveSettings;
use super::loaded::Loaded;
use crate::failed;

/// The time limit of a test: below that of a command, and of most proxies.
const ANSWER_WITHIN: Duration = Duration::from_secs(15);

/// Tests all entries of `addresses` at once, with new clients. Fails if one is invalid.
pub(super) async fn test(
    live: &Arc<LiveSettings>,
    addresses: &Document,
) -> Result<Vec<ConnectionTest>, Failure> {
    let (within, settings) = (live.clone(), addresses.settings()?);
    let load = move || -> Result<_, Failure> {
        let (loader, runtime) = (&within.loader, &within.runtime);
        let mut registries = Vec::new();
        for upstream in settings.upstreams(&*runtime.disk)? {
            let via = Some(loader.via.clone());
            let registry =
                RemoteRegistry::new(runtime.clone(), dockless_upstream::Settings { via, ..upstream });
            registries.push(registry.map_err(|error| Failure::usage(format!("`upstream`: {error}")))?);
        }
        let loaded = loader.all(settings, 1, &Loaded::default())?;
        let provider =
            loaded.openid.as_ref().map(|openid| loader.provider(&loaded.settings.openid, openid, &[]));
        Ok((registries, provider.transpose()?, loaded))
    };
    let (registries, provider, loaded) =
        live.runtime.blocking("load settings", load).await.map_err(failed("cannot load the settings"))??;

    let mut own = if loaded.rules.is_empty() { Vec::new() } else { live.repositories().await.0 };
    own.retain(|repository| live.registry.holds_own_images(repository));
    let mut tests: Vec<(&str, String, BoxFuture<'_, Option<String>>)> = Vec::new();
    for registry in &registries {
        let check = async { registry.test().await.err().map(|error| error.to_string()) };
        tests.push(("upstream", registry.name().to_owned(), Box::pin(check)));
    }
    for rule in &loaded.rules {
        let check = async { rule.made.test(&own).await.err().map(|error| error.to_string()) };
        tests.push(("replication", rule.made.remote.name().to_owned(), Box::pin(check)));
    }
    for webhook in &loaded.webhooks {
        let address = dockless_webhooks::without_secret(&webhook.made.url);
        tests.push(("webhook", address, Box::pin(webhook.made.test(&live.runtime))));
    }
    if let Some(provider) = &provider {
        // Only reads the provider's description. No browser is sent to the callback.
        let check = async { provider.made.begin("").await.err().map(|error| error.to_string()) };
        tests.push(("openid", provider.entry.issuer.clone().unwrap_or_default(), Box::pin(check)));
    }
    let mut running = Vec::new();
    for (key, address, test) in tests {
        running.push(async move {
            let late = |_| Some(format!("no answer within {} s", ANSWER_WITHIN.as_secs()));
            let problem = timeout(&*live.runtime.clock, ANSWER_WITHIN, test).await.unwrap_or_else(late);
            ConnectionTest { key: key.to_owned(), address, problem }
        });
    }
    let directory = async {
        let Some(ldap) = &loaded.ldap else { return Vec::new() };
        let servers = ldap.made.test().await.into_iter();
        servers
            .map(|(address, problem)| ConnectionTest { key: "ldap".to_owned(), address, problem })
            .collect()
    };
    let (results, servers) = tokio::join!(join_all(running), directory);
    Ok([results, servers].concat())
}
