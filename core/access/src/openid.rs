//! Logins at an OpenID Connect provider: the authorization code flow with PKCE (OpenID Connect Core 1.0, section 3.1; RFC
//! 7636).
//!
//! The ID token comes from the provider itself over TLS, which proves who issued it (section 3.1.3.7, number 6). So its
//! signature is not checked, and a provider without TLS is accepted only on this machine.

mod claims;
mod error;
mod name;
mod provider;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use dockless_runtime::async_trait;

use crate::rows::record::Identity;
pub use error::ProviderError;
pub use provider::{OpenIdProvider, Settings};
pub(crate) use provider::{answer, check_encrypted, client, is_on_this_machine};

/// A login in progress. The browser goes to the provider and comes back with a response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BegunLogin {
    /// The address at the provider.
    pub url: String,
    /// The secret that ties the provider's response to this login. The browser keeps it until then, and no other site
    /// may read it.
    pub proof: String,
}

/// A user whom the provider knows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProvenUser {
    pub identity: Identity,
    /// The user's name at the provider; for an email address, the part before the `@`. Matters only at the first login.
    pub name: String,
    /// How far the name can be relied on.
    pub proof: NameProof,
    /// The user's groups there.
    pub groups: BTreeSet<String>,
}

/// How far a provider vouches for the name of a user.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NameProof {
    /// The operator admits certain domains, and the user has no verified address in them. The user gets no account.
    ForeignDomain,
    /// Anybody could have chosen the name. It may name a new account, but never selects an existing account.
    Unverified,
    /// The name comes from a verified address in a domain that the operator has not listed. Not enough for an
    /// administrator's account.
    AnyDomain,
    /// The name is the provider's user name, or comes from an address in one of the operator's domains.
    Verified,
}

/// A provider of identities, such as one of OpenID Connect.
#[async_trait]
pub trait IdentityProvider: Send + Sync {
    /// The provider's display name.
    fn label(&self) -> &str;

    /// Begins a login. `callback` is the address of this node to which the browser comes back.
    ///
    /// # Errors
    /// Why the provider cannot be used now, for the user.
    async fn begin(&self, callback: &str) -> Result<BegunLogin, ProviderError>;

    /// Ends a login with the `state` and `code` of the answer.
    ///
    /// # Errors
    /// Why the answer is refused, for the user.
    async fn finish(
        &self,
        callback: &str,
        proof: &str,
        state: &str,
        code: &str,
    ) -> Result<ProvenUser, ProviderError>;
}
