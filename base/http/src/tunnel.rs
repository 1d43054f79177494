//! TCP connections for callers that speak TLS or HTTP themselves.

use std::io;

use http::Uri;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::client::proxy::matcher::Matcher;
use reqwest::Url;
use tokio::net::TcpStream;
use tower_service::Service as _;

use crate::proxy::Proxies;
use crate::root_cause;

/// Connects to an origin such as `https://registry.lan:5000`: directly, or with `CONNECT` through the proxy of the
/// environment. The caller sets a time limit.
///
/// # Errors
/// If the host or the proxy cannot be reached, or the proxy refuses.
pub async fn connect(origin: &str) -> io::Result<TcpStream> {
    let url = Url::parse(origin).map_err(io::Error::other)?;
    let target: Uri = origin.parse().map_err(io::Error::other)?;
    let proxies = Proxies::from_environment();
    // The matcher turns the user and password in the address into a header.
    let proxy = proxies.select(&url).map_err(io::Error::other)?;
    let proxy = proxy.map(|proxy| Matcher::builder().all(proxy.to_string()).build());
    let Some(proxy) = proxy.and_then(|proxy| proxy.intercept(&target)) else {
        let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
        return TcpStream::connect((host, url.port_or_known_default().unwrap_or_default())).await;
    };
    let failed = |why: &dyn std::fmt::Display| {
        io::Error::other(format!("the proxy {}: {why} (NO_PROXY lists hosts to reach directly)", proxy.uri()))
    };
    if proxy.uri().scheme_str() != Some("http") {
        return Err(failed(&"this command needs a proxy with an http:// address"));
    }
    let mut tunnel = Tunnel::new(proxy.uri().clone(), HttpConnector::new());
    if let Some(login) = proxy.basic_auth() {
        tunnel = tunnel.with_auth(login.clone());
    }
    Ok(tunnel.call(target).await.map_err(|error| failed(&root_cause(&error)))?.into_inner())
}
