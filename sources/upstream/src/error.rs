//! Errors of the client for other registries.

use std::time::Duration;

use dockless_http::{DownloadError, SendError, root_cause};
use dockless_runtime::TaskLost;
use http::StatusCode;

use crate::address::UpstreamAddressError;
use crate::credential_program::CredentialHelperError;

/// Why the client for a registry cannot be created.
#[derive(Debug, thiserror::Error)]
pub enum UpstreamSetupError {
    /// A certificate, key or proxy is invalid.
    #[error(transparent)]
    Settings(#[from] dockless_http::SetupError),
    /// The HTTP library rejects the settings.
    #[error("cannot create the HTTP client: {}", root_cause(.0))]
    Client(#[from] reqwest::Error),
    /// The address of the registry is invalid.
    #[error(transparent)]
    Address(#[from] UpstreamAddressError),
    /// The addresses of an agent's cluster are invalid.
    #[error("an address is missing or invalid")]
    Servers,
    /// The token of an agent cannot be sent in a header.
    #[error("the token is invalid")]
    Token,
}

/// Why a request to a registry failed. Each message continues a sentence whose subject is the registry.
#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    /// No connection was established.
    #[error("cannot be reached: {}", root_cause(.0))]
    Unreachable(#[source] SendError),
    /// The server answered the TLS handshake with plain text.
    #[error("cannot be reached with TLS: if it speaks plain HTTP, write `http://` before its address")]
    PlainHttp(#[source] SendError),
    /// The connection failed during the request.
    #[error("broke off: {}", root_cause(.0))]
    Interrupted(#[source] SendError),
    /// The headers of the response did not arrive in time.
    #[error("does not answer within {0:?}")]
    Timeout(Duration),
    /// The body of the response stalled, or does not match the request.
    #[error(transparent)]
    Download(#[from] DownloadError),
    /// The body exceeds this number of bytes.
    #[error("returned more than {0} bytes")]
    TooLarge(usize),
    /// The response has an unexpected status.
    #[error("answers {0}")]
    Status(StatusCode),
    /// The same, with the reason that the server gives.
    #[error("answers {0}: {1}")]
    Refusal(StatusCode, String),
    /// The token server has answered 429. That counts as the response of the registry.
    #[error("uses a token server that answers 429 Too Many Requests")]
    TokenLimit(Box<reqwest::Response>),
    /// The path cannot be part of a URL.
    #[error("does not accept the path {0}")]
    InvalidPath(String),
    /// `Location` is not a URL.
    #[error("redirects to an invalid address")]
    InvalidRedirect,
    /// Following the redirect would give up TLS.
    #[error("redirects from HTTPS to an unencrypted address")]
    InsecureRedirect,
    /// There are more redirects than this.
    #[error("redirects more than {0} times")]
    TooManyRedirects(usize),
    /// The credential helper failed.
    #[error("requires a login: {0}")]
    CredentialHelper(#[from] CredentialHelperError),
    /// The task that reads the files with the logins failed.
    #[error("requires a login, and its file was not read: {0}")]
    AccountFiles(#[from] TaskLost),
    /// The registry has no token server that could take the identity token.
    #[error("requires a password, but the node has only an identity token")]
    PasswordRequired,
    /// The login of this user is not accepted.
    #[error("rejects the login of {0}")]
    LoginRejected(String),
    /// The realm of the challenge is not a URL.
    #[error("does not name a valid token server")]
    InvalidRealm,
    /// The token server on this host must not get the password.
    #[error(
        "requires sending the password to another host, {0}: if that is correct, set it in `token_server` of its \
         settings, or with `--token-server`"
    )]
    UntrustedTokenServer(String),
    /// The request to the token server failed.
    #[error("uses the token server {host}, which {source}")]
    TokenServer {
        /// The host of the token server.
        host: String,
        /// Why its request failed.
        source: Box<Self>,
    },
    /// The response of the token server has no usable token.
    #[error("returned no valid token")]
    InvalidToken,

    /// A rotation has ended the token of a guest.
    #[error(
        "says that the guest token was replaced: start this node with that of `dockless swarm token --guest`"
    )]
    TokenReplaced,
    /// The response of a member to the greeting of a guest cannot be read.
    #[error("sent an invalid list of members: {0}")]
    InvalidWelcome(#[source] serde_json::Error),
}

impl From<SendError> for RequestError {
    fn from(error: SendError) -> Self {
        match error {
            // The error of rustls is wrapped in I/O errors that hide its type.
            SendError::Connect(_) if root_cause(&error).to_string().contains("InvalidContentType") => {
                Self::PlainHttp(error)
            }
            SendError::Connect(_) | SendError::TimedOut(_) => Self::Unreachable(error),
            SendError::Interrupted(_) => Self::Interrupted(error),
        }
    }
}

impl From<reqwest::Error> for RequestError {
    fn from(error: reqwest::Error) -> Self {
        SendError::from(error).into()
    }
}
