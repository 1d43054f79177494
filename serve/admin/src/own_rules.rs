//! The rules that owners set for their organisation. [`settings`] changes them.

use dockless_common::call::Call;
use dockless_common::error::ApiError;
use dockless_common::readable::count;
use dockless_registry::access::AccountError;
use dockless_rest::settings::OwnRules;

use super::{Node, settings};

/// The rules of an organisation. The caller has checked the permission.
pub async fn list(node: &Node<'_>, organisation: &str) -> Result<OwnRules, ApiError> {
    Ok(settings::of(node)?.own_rules(organisation).await?)
}

/// Refuses a rule for a name that is no organisation, which is probably mistyped.
pub(super) async fn check_exists(call: &Call<'_>, name: &str) -> Result<(), ApiError> {
    let all = call.access.accounts().ok_or_else(ApiError::no_accounts)?.organisations(&call.caller).await?;
    if all.iter().any(|(other, _)| other == name) {
        return Ok(());
    }
    Err(AccountError::Unknown(format!("there is no organisation {name}")).into())
}

/// A sentence for the administrator who removes an organisation: its rules stay with its repositories.
pub(super) async fn leftover(node: &Node<'_>, organisation: &str) -> Option<String> {
    let rules = list(node, organisation).await.ok().filter(|own| !own.rules.is_empty())?.rules;
    let rules = count(rules.len() as u64, "rule");
    Some(format!(
        "the repositories keep {rules} of the owners; `dockless org rule {organisation}` shows and removes them"
    ))
}
