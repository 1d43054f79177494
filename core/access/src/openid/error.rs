//! Errors of OpenID Connect providers. They occur at logins of people, and of workloads such as CI jobs.

use std::io;
use std::path::PathBuf;

use dockless_http::{SetupError, failure_cause};
use dockless_runtime::TaskLost;

/// Why a provider cannot be used, or why a login failed. The messages are shown to the user.
#[derive(Debug, thiserror::Error)]
pub enum ProviderError {
    /// An address is not a URL.
    #[error("{0} is not a URL such as https://login.example.org")]
    InvalidUrl(String),
    /// An address has no TLS, and is not on this machine.
    #[error("{0} is not encrypted: a provider needs https://")]
    NotEncrypted(String),
    /// A trusted certificate or a proxy variable is invalid.
    #[error(transparent)]
    Setup(#[from] SetupError),
    /// The HTTP client cannot be built.
    #[error(transparent)]
    Client(reqwest::Error),
    /// The discovery document names another issuer.
    #[error("{configured} calls itself {announced}: set `openid.issuer` to that")]
    OtherIssuer {
        /// The issuer in the settings.
        configured: String,
        /// The issuer in the document.
        announced: String,
    },
    /// The request failed.
    #[error("the provider does not answer: {}", failure_cause(.0))]
    Unreachable(#[source] reqwest::Error),
    /// The provider refused the request. The text is its error code, or the HTTP status if it sent no code.
    #[error("the provider refuses: {0}")]
    Refused(String),
    /// The response is not the expected JSON.
    #[error("the response of the provider is invalid: {0}")]
    InvalidJson(#[source] serde_json::Error),
    /// The response violates the protocol. The text completes the sentence "the provider sent ...".
    #[error("the provider sent {0}")]
    InvalidResponse(&'static str),
    /// The provider redirected the browser back for a login that this browser did not begin, or that has expired.
    #[error("the login began in another browser, or too long ago: begin again")]
    UnknownLogin,
    /// The file with the keys of an issuer cannot be read.
    #[error("cannot read `{path}`: {source}")]
    UnreadableKeys {
        /// The file.
        path: PathBuf,
        /// The error of the disk.
        source: io::Error,
    },
    /// The file with the keys of an issuer is invalid.
    #[error("`{path}` is not a JSON Web Key Set: {source}")]
    InvalidKeys {
        /// The file.
        path: PathBuf,
        /// The error of the parser.
        source: serde_json::Error,
    },
    /// The node is stopping.
    #[error(transparent)]
    TaskLost(#[from] TaskLost),
}
