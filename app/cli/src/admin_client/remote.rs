//! Connects to a node on another machine, with the logins and certificates of this user.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use dockless_config::failure::{Failure, InvalidArgument};
use dockless_runtime::Runtime;
use http::{HeaderMap, HeaderValue, header};
use rustls::pki_types::ServerName;
use tokio_rustls::TlsConnector;

use super::{AdminClient, unreachable};
use crate::admin_client::host::{Host, USUAL_PORT_HINT};
use crate::admin_client::logins::{self, ClientFiles};

/// The time limit for connecting, including the TLS handshake. Short, because a user waits for it.
const CONNECT_MAX: Duration = Duration::from_secs(10);

/// The address of a node on another machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Remote {
    host: Host,
    /// Whether to use TLS. Nodes accept plain HTTP from their own machine.
    tls: bool,
    /// The path below which a proxy serves the REST API, or nothing. The registry API is always at the root.
    prefix: String,
}

impl Remote {
    /// `HOST:PORT`.
    pub(crate) fn address(&self) -> String {
        self.host.to_string()
    }
}

impl FromStr for Remote {
    type Err = InvalidArgument;

    fn from_str(text: &str) -> Result<Self, InvalidArgument> {
        // Without a scheme, a path would rather be the name of a repository.
        let path_at = text.find("://").and_then(|at| Some(at + 3 + text[at + 3..].find('/')?));
        let (address, prefix) = text.split_at(path_at.unwrap_or(text.len()));
        if !prefix.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/-._~%".contains(&byte)) {
            return Err(InvalidArgument::new(text, "an address such as https://HOST or https://HOST/PREFIX"));
        }
        let prefix = prefix.trim_end_matches('/').to_owned();
        if let Some(host) = address.strip_prefix("http://") {
            let host =
                Host::parse(host, 80).ok_or_else(|| InvalidArgument::new(text, "HOST or HOST:PORT"))?;
            return Ok(Self { host, tls: false, prefix });
        }
        let host: Host = address.parse()?;
        Ok(Self {
            tls: text.starts_with("https://") || !host.is_loopback() || host.has_default_port(),
            host,
            prefix,
        })
    }
}

impl fmt::Display for Remote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}", if self.tls { "https" } else { "http" }, self.host)
    }
}

/// The authority that `dockless trust` installed for the host of an `https` URL.
pub(crate) fn installed_authority(url: &str) -> Result<Option<Vec<u8>>, Failure> {
    let url = url.parse::<http::Uri>().ok().filter(|url| url.scheme_str() == Some("https"));
    let host = url.and_then(|url| format!("{}:{}", url.host()?, url.port_u16().unwrap_or(443)).parse().ok());
    let files = ClientFiles::find()?;
    Ok(host.and_then(|host: Host| files.authorities(&host.names().collect::<Vec<_>>())))
}

impl AdminClient {
    /// Connects to a node on another machine.
    ///
    /// # Errors
    /// `Unreachable` if it does not answer or its certificate is not trusted.
    pub(crate) async fn connect_remote(remote: &Remote) -> Result<Self, Failure> {
        let runtime = Runtime::real();
        let files = ClientFiles::find()?;
        let (place, api) = (remote.to_string(), format!("{}/api/v1", remote.prefix));
        let mut headers = HeaderMap::new();
        let host = HeaderValue::from_str(&remote.host.to_string());
        headers.insert(header::HOST, host.map_err(|error| Failure::usage(error.to_string()))?);
        let account = files.password(&runtime, &remote.address()).await;
        headers.extend(account.as_ref().and_then(logins::basic).map(|login| (header::AUTHORIZATION, login)));
        let connect = async {
            let stream = dockless_http::connect(&place).await;
            let stream = stream.map_err(|error| {
                let failure = unreachable(&place, &error.to_string());
                if remote.host.has_default_port() {
                    return failure.hint(USUAL_PORT_HINT);
                }
                failure
            })?;
            if !remote.tls {
                return Self::over(runtime.clone(), stream, place.clone(), &api, headers).await;
            }
            let stream = connector(remote, &files)?.connect(server_name(remote)?, stream).await;
            let stream = stream.map_err(|error| {
                unreachable(&place, &error.to_string())
                    .hint(format!("if its certificate is not trusted here: dockless trust {}", remote.host))
            })?;
            Self::over(runtime.clone(), stream, place.clone(), &api, headers).await
        };
        let client = dockless_runtime::timeout(&*runtime.clock, CONNECT_MAX, connect)
            .await
            .map_err(|_| unreachable(&place, &format!("no answer within {} s", CONNECT_MAX.as_secs())))??;
        Ok(Self { remote: Some(remote.clone()), ..client })
    }

    /// Replaces a connection that has ended between two requests. No request is sent twice.
    pub(super) async fn reconnect(&mut self) -> Result<(), Failure> {
        let Some(remote) = &self.remote else { return Ok(()) };
        let ready = dockless_runtime::timeout(&*self.runtime.clock, CONNECT_MAX, self.sender.ready()).await;
        if !matches!(ready, Ok(Ok(()))) {
            self.sender = Box::pin(Self::connect_remote(remote)).await?.sender;
        }
        Ok(())
    }
}

fn server_name(remote: &Remote) -> Result<ServerName<'static>, Failure> {
    let name = remote.host.name().to_owned();
    ServerName::try_from(name).map_err(|error| Failure::usage(format!("`{}`: {error}", remote.host)))
}

/// Trusts the authorities of this machine, and those that `dockless trust` installed for this host.
fn connector(remote: &Remote, files: &ClientFiles) -> Result<TlsConnector, Failure> {
    let names: Vec<String> = remote.host.names().collect();
    let pem = files.authorities(&names);
    let trusted = dockless_http::also_trusting(pem.as_deref(), None)
        .map_err(|error| Failure::failed(error.to_string()))?;
    Ok(TlsConnector::from(Arc::new(trusted)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_address_determines_the_scheme() {
        let read = |text: &str| text.parse::<Remote>().map(|remote| remote.to_string());
        assert_eq!(read("registry.lan").unwrap(), "https://registry.lan:443");
        assert_eq!(read("registry.lan:5000").unwrap(), "https://registry.lan:5000");
        assert_eq!(read("http://registry.lan").unwrap(), "http://registry.lan:80");
        assert_eq!(read("127.0.0.1:5001").unwrap(), "http://127.0.0.1:5001");
        assert_eq!(read("https://localhost").unwrap(), "https://localhost:443");
        assert_eq!(read("[::1]:5000").unwrap(), "http://[::1]:5000");
        assert!(read("registry.lan/team").is_err());
    }

    #[test]
    fn a_path_after_a_scheme_is_a_prefix() {
        let read = |text: &str| text.parse::<Remote>().map(|remote| (remote.address(), remote.prefix));
        assert_eq!(
            read("https://tools.lan/registry/").unwrap(),
            ("tools.lan:443".into(), "/registry".into())
        );
        assert_eq!(read("http://[::1]:8080/").unwrap(), ("[::1]:8080".into(), String::new()));
        assert!(read("https://tools.lan/registry?q=app").is_err());
    }
}
