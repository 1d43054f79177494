//! Logins at an OpenID Connect provider: the authorization code flow with PKCE (OpenID Connect Core 1.0, section 3.1;
//! RFC 7636).
//!
//! The node gets the ID token directly from the provider over TLS, which proves who issued the token (section 3.1.3.7,
//! number 6). So the token's signature is not checked, and a provider without TLS is accepted only if it runs on this
//! machine.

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
    /// The provider's URL to which the browser is sent.
    pub url: String,
    /// The secret that ties the provider's response to this login. The browser keeps the secret until the response
    /// arrives, and no other site may read it.
    pub proof: String,
}

/// A user whom the provider knows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProvenUser {
    pub identity: Identity,
    /// The user's name at the provider. An email address loses its domain only if it is verified and in one of the
    /// operator's domains. The name matters only at the first login.
    pub name: String,
    /// How far the name can be relied on.
    pub proof: NameProof,
    /// The user's groups at the provider.
    pub groups: BTreeSet<String>,
    /// Whether the provider has more groups than it puts into a token. `groups` is then empty.
    pub are_groups_left_out: bool,
}

/// Explains [`ProvenUser::are_groups_left_out`].
pub(crate) const GROUPS_LEFT_OUT: &str = "the provider has left the groups out, because the user has too many. Its \
     administrator can limit the claim to the groups that are assigned to this application";

/// How far a provider vouches for the name of a user.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NameProof {
    /// The operator admits certain domains, and the user has no verified address in them. The user gets no account.
    ForeignDomain,
    /// Anybody could have chosen the name. It may be given to a new account, but never selects an existing account.
    Unverified,
    /// The name is the provider's user name, or comes from an address in one of the operator's domains.
    Verified,
}

/// An identity provider, such as an OpenID Connect provider.
#[async_trait]
pub trait IdentityProvider: Send + Sync {
    /// The provider's display name.
    fn label(&self) -> &str;

    /// Begins a login. `callback` is the address of this node to which the browser comes back.
    ///
    /// # Errors
    /// The provider cannot be used now. The message is shown to the user.
    async fn begin(&self, callback: &str) -> Result<BegunLogin, ProviderError>;

    /// Completes a login. `proof` is the secret from `begin`; `state` and `code` come from the provider's response.
    ///
    /// # Errors
    /// The response is refused. The message is shown to the user.
    async fn finish(
        &self,
        callback: &str,
        proof: &str,
        state: &str,
        code: &str,
    ) -> Result<ProvenUser, ProviderError>;
}
