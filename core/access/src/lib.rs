//! Access control: passwords, tokens, accounts, and rules that say who may do what in which repositories.
//!
//! [`Access`] authenticates a request and returns a [`Caller`], whose permissions are checked before each operation.

mod access;
mod accounts;
mod caller;
mod error;
pub mod fuzz;
mod guard;
mod htpasswd;
mod issuer;
mod jwt;
mod key;
mod last_use;
pub mod ldap;
mod login;
mod logouts;
pub mod merge;
mod namespace;
pub mod openid;
mod passwords;
mod pattern;
mod policy;
mod private_caches;
mod public;
mod rows;
mod rules;
mod scope;
pub mod seal;
mod secret;
mod secret_file;
mod settings;
mod swarm_keys;
#[cfg(test)]
mod tests;
mod throttle;
mod token;
mod workload;

pub use access::{Access, Credentials, IssuedToken, LINK_LIFETIME};
pub use access::{AccessChange, Audience, Comparison, Difference, Reader, Visibility, without_secrets};
pub use accounts::{
    AccountError, Accounts, IfReserved, Namespaces, NewToken, PASSWORD_CHARS_MIN, PUBLIC_PATTERNS_MAX,
    PublicKey, TOKENS_MAX, TokenRequest,
};
pub use caller::{Caller, Principal};
pub use error::{OpenError, Refusal, ScopesTooLong};
pub use guard::ldap::PasswordHistory;
pub use htpasswd::{Htpasswd, HtpasswdError};
pub use issuer::{NoSigningKey, TokenServer, TokenSigner, VerifyingKey};
pub use key::{KeyError, TOKEN_KEY_FILE, open_or_create_key};
pub use last_use::{LastUses, UseTimes};
pub use logouts::SESSION_LIFETIME;
pub use namespace::{Namespace, RuleKind};
pub use openid::{BegunLogin, IdentityProvider, NameProof, ProvenUser, ProviderError};
pub use pattern::{PATTERN_BYTES_MAX, Pattern, PatternError};
pub use policy::{ANONYMOUS, AUTHENTICATED, Action, Policy, PolicyError, RULES_MAX, Rule};
pub use private_caches::PrivateCaches;
pub use rows::groups::GroupRules;
pub use rows::record::{Grant, Identity, Organisation, Permission, Role, Team, Token, User, Workload};
pub use rows::store::{AccountStore, RowChange, RowError, Rows};
pub use rules::AccessRules;
pub use scope::{Actions, Resource, SCOPES_MAX, Scope, ScopeError};
pub use secret_file::{SecretSource, read_secret_file};
pub use settings::{Settings, TOKEN_LIFETIME_MIN};
pub use swarm_keys::{is_exposed_key, token_key_row};
pub use token::{KEY_BYTES, TOKEN_BYTES_MAX, TokenKey};
pub use workload::{IssuerKeys, IssuerSettings, WorkloadIssuer};
