//! The settings of access control.

use std::time::Duration;

use crate::issuer::TokenServer;
use crate::rows::groups::GroupRules;

/// The minimum `token_lifetime`. The library containers/image, on which podman is built, uses each token for at least
/// this long.
pub const TOKEN_LIFETIME_MIN: Duration = Duration::from_secs(60);

/// The settings of [`Access`](super::Access).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// The service name in challenges and tokens.
    pub service: String,
    /// The lifetime of tokens. Rights are checked for each request anyway, so this only limits how long a stolen token
    /// is useful, and how often clients request new ones.
    pub token_lifetime: Duration,
    /// The lifetime of refresh tokens. With `None`, they are valid until the password changes.
    pub refresh_lifetime: Option<Duration>,
    /// How long a successful login is remembered.
    pub login_remembered: Duration,
    /// The maximum number of concurrent password checks. Each check keeps one core busy.
    pub logins_at_once: usize,
    /// Whether the accounts in the node's metadata database are used.
    pub accounts: bool,
    /// Whether users of an identity provider get accounts at their first login.
    pub create_users: bool,
    /// The address of the identity provider.
    pub issuer: Option<String>,
    /// Earlier addresses of the same identity provider. Its users had the same ids (the claim `sub`) there.
    pub former_issuers: Vec<String>,
    /// Which groups of the identity provider may log in, and which are administrators.
    pub groups: GroupRules,
    /// The names of the mirrored registries. On this node, the name of a mirrored repository begins with the name of
    /// its registry.
    pub upstreams: Vec<String>,
    /// Users who may manage the node and its accounts, in addition to the users whose account is marked as an
    /// administrator.
    pub administrators: Vec<String>,
    /// How often the password file is checked for changes.
    pub password_file_checked: Duration,
    /// An external server that issues tokens for this registry.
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
