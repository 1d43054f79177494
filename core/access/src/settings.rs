//! The settings of access control.

use std::time::Duration;

use crate::issuer::TokenServer;
use crate::rows::groups::GroupRules;

/// The shortest `token_lifetime`: containers/image uses each token for at least this long.
pub const TOKEN_LIFETIME_MIN: Duration = Duration::from_secs(60);

/// The settings of [`Access`](super::Access).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// The service name in challenges and tokens.
    pub service: String,
    /// The lifetime of tokens. Rights are checked for each request anyway, so this only limits how long a stolen token
    /// is useful, and how often clients request new ones.
    pub token_lifetime: Duration,
    /// The lifetime of refresh tokens. `None`: until the password changes.
    pub refresh_lifetime: Option<Duration>,
    /// How long a successful login is remembered.
    pub login_remembered: Duration,
    /// The most concurrent password checks. Each keeps one core busy.
    pub logins_at_once: usize,
    /// Whether the accounts in the ledger are used.
    pub accounts: bool,
    /// Whether users of an identity provider get accounts at their first login.
    pub create_users: bool,
    /// The address of the identity provider.
    pub issuer: Option<String>,
    /// Earlier addresses of the identity provider, at which its users had the same subjects.
    pub former_issuers: Vec<String>,
    /// What the groups of the identity provider mean.
    pub groups: GroupRules,
    /// The names of the mirrored registries, which are the first component of their repositories on this node.
    pub upstreams: Vec<String>,
    /// Users who may manage the node and its accounts, beside those whose account says so.
    pub administrators: Vec<String>,
    /// How often the password file is checked for changes.
    pub password_file_checked: Duration,
    /// A server elsewhere that issues tokens for this registry.
    pub token_server: Option<TokenServer>,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            service: "dockless".to_owned(),
            token_lifetime: Duration::from_secs(15 * 60),
            refresh_lifetime: None,
            login_remembered: Duration::from_secs(5 * 60),
            logins_at_once: 4,
            accounts: false,
            create_users: false,
            issuer: None,
            former_issuers: Vec::new(),
            groups: GroupRules::default(),
            upstreams: Vec::new(),
            administrators: Vec::new(),
            password_file_checked: Duration::from_secs(2),
            token_server: None,
        }
    }
}
