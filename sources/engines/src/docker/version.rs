//! Negotiation of docker's API version.

use std::fmt;
use std::str::FromStr;

use http::{Method, StatusCode};

use super::super::socket::{CALL_TIME_MAX, Socket, SocketError, empty};
use super::api::{ABOUT_BYTES_MAX, Version};

/// The newest version in use. From 1.53 on, `GET /images/{name}/json` looks for signatures, for which the engine may
/// contact registries.
const NEWEST: ApiVersion = ApiVersion { major: 1, minor: 52 };

/// The header with the newest version that the engine supports.
const HEADER: &str = "api-version";

/// An API version, as in request paths.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct ApiVersion {
    major: u32,
    minor: u32,
}

/// The socket for requests in the newest common version.
///
/// # Errors
/// [`SocketError`]; `Foreign` and `Silent` if this may be another kind of engine.
pub(crate) async fn negotiate(socket: &Socket) -> Result<Socket, SocketError> {
    let offered = match ping(socket).await? {
        Some(offered) => Some(offered),
        // A proxy may remove the header, or block the request.
        None => {
            let version = socket.json::<Version>("/version", ABOUT_BYTES_MAX).await?;
            version.and_then(|version| version.api_version.parse().ok())
        }
    };
    // Without a version this is not docker. The next request shows what it is.
    Ok(offered.map_or_else(|| socket.clone(), |offered| socket.below(&format!("/v{}", offered.min(NEWEST)))))
}

/// The version from the one request that needs none.
async fn ping(socket: &Socket) -> Result<Option<ApiVersion>, SocketError> {
    let _permit = socket.permit().await;
    let answer = socket.send(Method::GET, "/_ping", empty(), CALL_TIME_MAX).await?;
    let said = answer.headers.get(HEADER).and_then(|version| version.to_str().ok()?.parse().ok());
    Ok(said.filter(|_| answer.status == StatusCode::OK))
}

impl FromStr for ApiVersion {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let (major, minor) = text.split_once('.').ok_or(())?;
        let number = |text: &str| text.parse().map_err(drop);
        Ok(Self { major: number(major)?, minor: number(minor)? })
    }
}

impl fmt::Display for ApiVersion {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}.{}", self.major, self.minor)
    }
}
