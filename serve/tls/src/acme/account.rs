//! The ACME account that all names and members share. Authorities limit new accounts much more than orders.

use std::sync::Arc;

use dockless_registry::access::{AccountStore, RowError};
use rcgen::KeyPair;

use super::row::Row;

/// The name of its row. Domains have a dot.
const ROW: &str = "account";

pub(super) struct SharedAccount(Row);

impl SharedAccount {
    pub(super) fn new(rows: Arc<dyn AccountStore>) -> Self {
        Self(Row::new(rows, ROW))
    }

    /// Its key in PEM. The first caller stores `registered`, the key of an account that exists already, or a new one.
    pub(super) async fn key(&self, registered: Option<&str>) -> Result<Option<String>, RowError> {
        let stored = self.0.update(|state| {
            if state.account_key.is_some() {
                return None;
            }
            let new = || KeyPair::generate().ok().map(|key| key.serialize_pem());
            state.account_key = Some(registered.map(str::to_owned).or_else(new)?);
            Some(())
        });
        stored.await?;
        Ok(self.0.read()?.account_key)
    }
}
