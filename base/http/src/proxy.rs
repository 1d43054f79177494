//! The proxy variables, read by the rules of Go, so that values written for docker and containerd mean the same here.
//! The rules of reqwest differ: it sends loopback traffic to the proxy, and ignores `*.domain` and `host:port`.

use std::net::IpAddr;

use ipnet::IpNet;
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use reqwest::{ClientBuilder, Proxy, Url};

use crate::SetupError;

/// Ends the host that stands for a proxy that cannot be used. The scheme of the request precedes it.
const UNUSABLE: &str = ".unusable-proxy.invalid";

/// A proxy, or the variable whose value is none that can be used.
type Choice = Result<Url, &'static str>;

/// The proxies of the environment.
#[derive(Clone)]
pub(crate) struct Proxies {
    http: Option<Choice>,
    https: Option<Choice>,
    /// The entries of `NO_PROXY`, in lower case.
    exceptions: Vec<String>,
}

impl Proxies {
    #[expect(clippy::disallowed_methods, reason = "by convention these variables apply to the whole process")]
    pub(crate) fn from_environment() -> Self {
        Self::read(|name| std::env::var(name).ok())
    }

    fn read(variable: impl Fn(&str) -> Option<String>) -> Self {
        let value = |name: &str| {
            let spellings = [variable(name), variable(&name.to_ascii_lowercase())];
            spellings.into_iter().flatten().find(|value| !value.trim().is_empty())
        };
        let proxy = |name| value(name).map(|address| parse(name, &address).map_err(|_| name));
        // It often names a SOCKS proxy for other programs, which container engines ignore too.
        let fallback = proxy("ALL_PROXY").filter(Result::is_ok);
        let exceptions = value("NO_PROXY").unwrap_or_default().to_ascii_lowercase();
        let exceptions = exceptions.split([',', ' ']).map(str::trim).filter(|entry| !entry.is_empty());
        Self {
            http: proxy("HTTP_PROXY").or_else(|| fallback.clone()),
            https: proxy("HTTPS_PROXY").or(fallback),
            exceptions: exceptions.map(str::to_owned).collect(),
        }
    }

    /// The proxy for a request; `None` for a direct connection. Fails if the request needs one that cannot be used.
    pub(crate) fn select(&self, url: &Url) -> Result<Option<&Url>, SetupError> {
        let proxy = if url.scheme() == "https" { &self.https } else { &self.http };
        let host = bare(url.host_str().unwrap_or_default());
        let port = url.port_or_known_default().unwrap_or_default();
        let is_loopback = host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
        if is_loopback || self.exceptions.iter().any(|entry| matches(entry, host, port)) {
            return Ok(None);
        }
        proxy.as_ref().map(|proxy| proxy.as_ref().map_err(|name| SetupError::Proxy(name))).transpose()
    }

    /// Lets a client use them. reqwest cannot fail while it chooses a proxy, so a request that needs an unusable one
    /// gets a host that [`Resolver`] refuses.
    pub(crate) fn apply(self, mut builder: ClientBuilder) -> ClientBuilder {
        if [&self.http, &self.https].into_iter().flatten().any(Result::is_err) {
            builder = builder.dns_resolver(Resolver);
        }
        builder.proxy(Proxy::custom(move |url| match self.select(url) {
            Ok(proxy) => proxy.cloned(),
            Err(_) => Url::parse(&format!("http://{}{UNUSABLE}", url.scheme())).ok(),
        }))
    }
}

/// The resolver of the system, except for the hosts that end in [`UNUSABLE`].
struct Resolver;

impl Resolve for Resolver {
    fn resolve(&self, name: Name) -> Resolving {
        Box::pin(async move {
            match name.as_str().strip_suffix(UNUSABLE) {
                Some("http") => Err(SetupError::Proxy("HTTP_PROXY").into()),
                Some(_) => Err(SetupError::Proxy("HTTPS_PROXY").into()),
                None => Ok(Box::new(tokio::net::lookup_host((name.as_str().to_owned(), 0)).await?) as Addrs),
            }
        })
    }
}

/// Adds to the cause of a failed connection that it went through a proxy. Leaves out the proxy's login.
pub(crate) fn blame(proxy: &Url, cause: &dyn std::fmt::Display) -> String {
    format!("{cause}, through the proxy {}", proxy.origin().ascii_serialization())
}

/// Parses the address of a proxy from the setting or variable `name`. The scheme is optional.
pub(crate) fn parse(name: &'static str, address: &str) -> Result<Url, SetupError> {
    let scheme = if address.contains("://") { "" } else { "http://" };
    let url = Url::parse(&format!("{scheme}{}", address.trim())).ok();
    url.filter(|url| matches!(url.scheme(), "http" | "https")).ok_or(SetupError::Proxy(name))
}

/// A host without the brackets of an IPv6 address and the final dot of a domain.
fn bare(host: &str) -> &str {
    host.trim_matches(['[', ']']).trim_end_matches('.')
}

/// Whether an entry of `NO_PROXY` applies.
fn matches(entry: &str, host: &str, port: u16) -> bool {
    let ip = host.parse::<IpAddr>();
    if let Ok(network) = entry.parse().or_else(|_| bare(entry).parse::<IpAddr>().map(IpNet::from)) {
        return ip.is_ok_and(|ip| network.contains(&ip));
    }
    if let Some((entry, only)) = entry.rsplit_once(':') {
        return only.parse() == Ok(port) && matches(entry, host, port);
    }
    let domain = bare(entry).trim_start_matches(['*', '.']);
    let front = host.strip_suffix(domain).filter(|_| ip.is_err());
    entry == "*" || front.is_some_and(|front| front.is_empty() || front.ends_with('.'))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn select(variables: &[(&str, &str)], url: &str) -> Result<Option<String>, SetupError> {
        let variable = |name: &str| Some(variables.iter().find(|(key, _)| *key == name)?.1.to_owned());
        Ok(Proxies::read(variable).select(&url.parse().unwrap())?.map(ToString::to_string))
    }

    #[test]
    fn loopback_and_the_hosts_in_no_proxy_are_reached_directly() {
        for (exceptions, host, is_direct) in [
            ("", "registry.test", false),
            ("", "localhost:5000", true),
            ("", "127.0.0.2", true),
            ("", "[::1]", true),
            ("*", "192.0.2.1", true),
            ("a.test, Corp.TEST", "registry.corp.test", true),
            (".corp.test", "registry.corp.test", true),
            ("*.corp.test", "registry.corp.test", true),
            ("corp.test,", "megacorp.test", false),
            ("corp.test:5000", "corp.test:5000", true),
            ("corp.test:5000", "corp.test", false),
            ("192.0.2.0/24", "192.0.2.7:5000", true),
            ("192.0.2.7:443", "192.0.2.7", true),
            ("2.7", "192.0.2.7", false),
            ("2001:db8::1", "[2001:db8::1]", true),
            ("[2001:db8::1]:5000", "[2001:db8::1]:5000", true),
        ] {
            let variables = [("HTTPS_PROXY", "proxy.test:3128"), ("no_proxy", exceptions)];
            let proxy = select(&variables, &format!("https://{host}")).unwrap();
            assert_eq!(proxy.is_none(), is_direct, "{exceptions} {host}");
        }
    }

    #[test]
    fn each_scheme_has_its_own_variable() {
        let variables = [("HTTPS_PROXY", ""), ("https_proxy", "a.test:1"), ("ALL_PROXY", "socks5://b.test")];
        assert_eq!(select(&variables, "https://x.test").unwrap().as_deref(), Some("http://a.test:1/"));
        assert_eq!(select(&variables, "http://x.test").unwrap(), None);
    }

    #[test]
    fn an_unusable_proxy_fails_only_the_requests_that_need_it() {
        for address in ["socks5://you:secret@proxy.test", "http://", "proxy.test:port"] {
            let selected = select(&[("HTTPS_PROXY", address)], "https://x.test");
            assert!(matches!(selected, Err(SetupError::Proxy("HTTPS_PROXY"))), "{address}");
            for direct in ["http://x.test", "https://localhost:5000"] {
                assert_eq!(select(&[("HTTPS_PROXY", address)], direct).unwrap(), None);
            }
        }
    }
}
