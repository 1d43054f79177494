//! Access control: passwords, tokens, accounts, and rules that say who may do what in which repositories.
//!
//! [`Access`] authenticates a request and gives a [`Caller`], who is asked before each operation.

mod access;
mod accounts;
mod agent;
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
mod namespace;
pub mod openid;
mod passwords;
mod pattern;
mod policy;
mod public;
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
pub use accounts::merge;
pub use accounts::{AccessChange, Comparison, Difference, without_secrets};
pub use accounts::{
    AccountError, AccountStore, Accounts, Audience, Grant, GroupRules, Identity, Namespaces, NewToken,
    Organisation, PASSWORD_CHARS_MIN, PUBLIC_PATTERNS_MAX, PasswordHistory, Permission, PublicKey, Reader,
    Role, RowChange, RowError, Rows, TOKENS_MAX, Team, Token, TokenRequest, User, Visibility, Workload,
};
pub use agent::TokenKey;
pub use caller::{Caller, Principal};
pub use error::{OpenError, Refusal, ScopesTooLong};
pub use htpasswd::{Htpasswd, HtpasswdError};
pub use issuer::{NoSigningKey, TokenServer, TokenSigner, VerifyingKey};
pub use key::{KeyError, TOKEN_KEY_FILE, open_or_create_key};
pub use last_use::{LastUses, UseTimes};
pub use logouts::SESSION_LIFETIME;
pub use namespace::{Namespace, RuleKind};
pub use openid::{BegunLogin, IdentityProvider, NameProof, ProvenUser, ProviderError};
pub use pattern::{PATTERN_BYTES_MAX, Pattern, PatternError};
pub use policy::{ANONYMOUS, AUTHENTICATED, Action, Policy, PolicyError, RULES_MAX, Rule};
pub use rules::AccessRules;
pub use scope::{Actions, Resource, SCOPES_MAX, Scope, ScopeError};
pub use secret_file::{NotText, SecretSource, decode_text, read_secret_file};
pub use settings::{Settings, TOKEN_LIFETIME_MIN};
pub use swarm_keys::{is_exposed_key, token_key_row};
pub use token::{KEY_BYTES, TOKEN_BYTES_MAX};
pub use workload::{IssuerKeys, IssuerSettings, WorkloadIssuer};
