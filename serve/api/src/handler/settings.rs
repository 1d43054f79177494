//! Makes each request meet the settings that the ledger has when it arrives.

use std::sync::Arc;

use dockless_admin::settings::{SettingsApi, SettingsRefusal};
use dockless_common::connection::Connection;
use dockless_common::error::ApiError;
use http::request::Parts;

use super::Handler;

/// They show no content, and are needed to find out why the ledger cannot be read.
const ALWAYS_ANSWERED: [&str; 6] =
    ["/healthz", "/readyz", "/metrics", "/v2/", "/api/v1/status", "/api/v1/cluster"];

impl Handler {
    /// Connects the settings of the registry, once.
    pub fn add_settings(&self, settings: Arc<dyn SettingsApi>) {
        self.registry_settings.get_or_init(|| settings);
    }

    /// Waits for the settings in force. Fails while they are unknown, as on a node that is joining a cluster.
    pub(super) async fn await_settings(
        &self,
        parts: &Parts,
        connection: &Connection,
    ) -> Result<(), ApiError> {
        self.await_accounts(parts, connection).await?;
        let Some(settings) = self.registry_settings.get().filter(|settings| !settings.is_current()) else {
            return Ok(());
        };
        let is_answered = connection.admin || ALWAYS_ANSWERED.contains(&parts.uri.path());
        match settings.clone().refresh().await {
            Err(refusal) if !is_answered => Err(ApiError::from(refusal).again_later()),
            _ => Ok(()),
        }
    }

    /// Withholds the response to a read that began without logins if they are needed now. It may have content that
    /// arrived together with the settings, as when the node joins a cluster.
    pub(super) async fn refusal_if_closed(&self, parts: &Parts) -> Option<ApiError> {
        let settings = self.registry_settings.get()?;
        let is_known = settings.is_current() || settings.clone().refresh().await.is_ok();
        if (is_known && !self.access.required()) || ALWAYS_ANSWERED.contains(&parts.uri.path()) {
            return None;
        }
        let why = "the settings of the registry have changed during this request: try again";
        Some(ApiError::from(SettingsRefusal::Unavailable(why.to_owned())).again_later())
    }
}
