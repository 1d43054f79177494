//! Why credentials, settings or scopes are refused.

use std::path::PathBuf;

use super::htpasswd::HtpasswdError;
use super::policy::PolicyError;
use super::token::TOKEN_BYTES_MAX;

/// Why credentials are refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The user is unknown, the password is wrong, or the token is not from this node. Results in `401`.
    #[error("the user name, password or token is wrong")]
    Invalid,
    /// An expired token. Results in `401` with `error="invalid_token"`.
    #[error("the token has expired: ask for a new one")]
    Expired,
    /// Too many logins are waiting. Results in `429` with `Retry-After`.
    #[error("too many logins at once, or too many wrong passwords: try again in a moment")]
    TooMany,
    /// The OpenID Connect token of a workload, such as a CI job, is refused. Holds the reason; results in `401`.
    #[error("the OIDC token is refused: {0}")]
    Workload(&'static str),
    /// The credential is correct, but has expired, or its user may not log in here. Holds the reason; results in `401`.
    #[error("{0}")]
    Account(String),
    /// The LDAP directory or the accounts cannot be read. Results in `503` with `Retry-After`.
    #[error("the login cannot be checked: {0}")]
    Unavailable(&'static str),
}

/// Why a node cannot start with its access control.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The file cannot be read.
    #[error("the password file {path} cannot be read: {source}")]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// The error of the disk.
        source: std::io::Error,
    },
    /// The file has an invalid line.
    #[error("{path}: {cause}")]
    Htpasswd {
        /// The file.
        path: PathBuf,
        /// The line and the reason.
        #[source]
        cause: HtpasswdError,
    },
    /// The rules are invalid.
    #[error(transparent)]
    Policy(#[from] PolicyError),
}

/// The requested scopes do not fit into one token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the requested scopes do not fit into one token of {TOKEN_BYTES_MAX} bytes: request fewer at once")]
pub struct ScopesTooLong;
