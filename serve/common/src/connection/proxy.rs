//! Reverse proxies in front of the node: which forwarding headers are trusted, and how clients reach the node.

use std::net::IpAddr;
use std::str::FromStr;

use http::{HeaderMap, HeaderName, Uri, header};

use crate::connection::{Connection, Peer, Scheme};
use crate::settings::SettingsError;

/// Hops read from `X-Forwarded-For` or `Forwarded`: more than any real chain of proxies.
const HOPS_MAX: usize = 32;

/// The longest accepted host: a DNS name of 253 bytes, a port and brackets.
const HOST_BYTES_MAX: usize = 262;

/// Headers that show that a proxy forwarded the request.
const FORWARDING: [&str; 5] =
    ["x-forwarded-for", "x-forwarded-proto", "x-forwarded-host", "forwarded", "x-real-ip"];

/// Proxies whose forwarding headers are trusted.
#[derive(Clone, Debug, Default)]
pub struct TrustedProxies {
    networks: Vec<Network>,
    unix: bool,
}

/// A network in CIDR notation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Network {
    address: IpAddr,
    prefix: u8,
}

/// How the client reached this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestOrigin {
    /// `https` or `http`.
    pub scheme: Scheme,
    /// Host and port as the client wrote them; `None` if no header says so.
    pub host: Option<String>,
    /// The client's address, if known.
    pub client: Option<IpAddr>,
    /// Why `scheme` and `host` may differ from what the client uses.
    pub doubt: Option<Doubt>,
}

/// Why clients may be sent to a wrong address for their token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Doubt {
    /// A sender that is not trusted forwards for another address, such as `https://registry.example.org`.
    Untrusted {
        /// The peer that sent the headers.
        sender: IpAddr,
        /// The address of this node that they name.
        address: String,
    },
    /// A proxy does not say that clients use TLS.
    PlainHttp,
}

#[derive(Debug, thiserror::Error)]
#[error("{0:?} is neither an IP address nor a network such as 10.0.0.0/8")]
struct NotANetwork(String);

impl FromStr for Network {
    type Err = NotANetwork;

    fn from_str(text: &str) -> Result<Self, NotANetwork> {
        let wrong = || NotANetwork(text.to_owned());
        let (address, prefix) = text.split_once('/').map_or((text, None), |(a, p)| (a, Some(p)));
        let address: IpAddr = address.trim().parse().map_err(|_| wrong())?;
        let bits = if address.is_ipv4() { 32 } else { 128 };
        let prefix = match prefix {
            None => bits,
            Some(prefix) => prefix.trim().parse().ok().filter(|prefix| *prefix <= bits).ok_or_else(wrong)?,
        };
        Ok(Self { address, prefix })
    }
}

impl Network {
    fn contains(self, other: IpAddr) -> bool {
        match (self.address, canonical(other)) {
            (IpAddr::V4(network), IpAddr::V4(other)) => {
                let shift = 32 - u32::from(self.prefix);
                u32::from(network).checked_shr(shift) == u32::from(other).checked_shr(shift)
            }
            (IpAddr::V6(network), IpAddr::V6(other)) => {
                let shift = 128 - u32::from(self.prefix);
                u128::from(network).checked_shr(shift) == u128::from(other).checked_shr(shift)
            }
            _ => false,
        }
    }
}

/// Turns an IPv4-mapped IPv6 address into the IPv4 address.
fn canonical(address: IpAddr) -> IpAddr {
    address.to_canonical()
}

impl TrustedProxies {
    /// Reads the setting `http.trusted_proxies`.
    pub fn parse(entries: &[String]) -> Result<Self, SettingsError> {
        let mut proxies = Self::default();
        for entry in entries {
            if entry == "unix" {
                proxies.unix = true;
            } else {
                let network = entry.parse().map_err(|error: NotANetwork| SettingsError {
                    key: "http.trusted_proxies",
                    reason: error.to_string(),
                })?;
                proxies.networks.push(network);
            }
        }
        Ok(proxies)
    }

    /// Whether the forwarding headers of this address are believed.
    pub fn trusts(&self, address: IpAddr) -> bool {
        self.networks.iter().any(|network| network.contains(address))
    }

    /// Derives how the client reached this node from the connection, the request target and forwarding headers.
    ///
    /// Headers of trusted proxies are trusted completely. Those of other senders only influence where the client is
    /// sent for a token, so a client that lies harms only itself: from this machine, scheme and host are taken; from
    /// elsewhere only the information that clients use TLS, so that no password follows in clear text.
    pub fn origin(&self, connection: &Connection, uri: &Uri, headers: &HeaderMap) -> RequestOrigin {
        let own_host = uri.authority().map(|a| a.as_str()).or_else(|| text(headers, &header::HOST));
        let (trusted, peer) = match connection.peer {
            Peer::Tcp(address) => (self.trusts(address.ip()), Some(canonical(address.ip()))),
            Peer::Unix => (self.unix, None),
            Peer::Member(_) => (false, None),
            Peer::Guest(guest) => (false, guest.address.map(canonical)),
        };
        let host = own_host.and_then(sane_host);
        let direct = RequestOrigin { scheme: connection.scheme, host, client: peer, doubt: None };
        if !is_forwarded(headers) {
            return direct;
        }
        let mut forwarded_origin = direct.clone();
        self.apply_headers(&mut forwarded_origin, headers);
        let mut origin = match peer {
            _ if trusted => forwarded_origin,
            // The way from a guest is encrypted, whatever its browser uses.
            _ if matches!(connection.peer, Peer::Guest(_)) => {
                return RequestOrigin { client: peer, ..forwarded_origin };
            }
            Some(sender) if !sender.is_loopback() => from_untrusted_sender(direct, forwarded_origin, sender),
            _ => RequestOrigin { client: peer, ..forwarded_origin },
        };
        if origin.doubt.is_none() && origin.scheme == Scheme::Http {
            origin.doubt = Some(Doubt::PlainHttp);
        }
        origin
    }

    /// Applies `Forwarded` (RFC 7239) if present, else the older `X-Forwarded-*` headers.
    fn apply_headers(&self, origin: &mut RequestOrigin, headers: &HeaderMap) {
        if let Some(hops) = forwarded(headers) {
            // The client is the last hop that is not a trusted proxy. Hops before it could be forged.
            let mut chosen = None;
            for hop in hops.iter().rev() {
                chosen = Some(hop);
                if !hop.for_address.is_some_and(|address| self.trusts(address)) {
                    break;
                }
            }
            let Some(hop) = chosen else { return };
            origin.client = hop.for_address.or(origin.client);
            origin.scheme = hop.scheme.unwrap_or(origin.scheme);
            origin.host = hop.host.clone().or_else(|| origin.host.take());
            return;
        }
        // Proxies append to the header or add another one, so the last entry comes from the nearest proxy.
        let lines = headers.get_all("x-forwarded-for").iter().rev().map_while(|line| line.to_str().ok());
        for hop in lines.flat_map(|line| line.rsplit(',')).take(HOPS_MAX).map_while(node_address) {
            origin.client = Some(hop);
            if !self.trusts(hop) {
                break;
            }
        }
        // Each proxy appends its value, so the first one describes the client's own request.
        let first =
            |name| text(headers, &HeaderName::from_static(name)).and_then(|list| list.split(',').next());
        if let Some(scheme) = first("x-forwarded-proto").and_then(scheme) {
            origin.scheme = scheme;
        }
        if let Some(host) = first("x-forwarded-host").and_then(sane_host) {
            origin.host = Some(host);
        }
    }
}

/// Whether a request has forwarding headers, whoever wrote them.
pub fn is_forwarded(headers: &HeaderMap) -> bool {
    // A lookup would parse each of these names again for every request.
    headers.keys().any(|name| FORWARDING.contains(&name.as_str()))
}

/// Takes from an untrusted sender only that clients use TLS.
fn from_untrusted_sender(
    direct: RequestOrigin,
    forwarded_origin: RequestOrigin,
    sender: IpAddr,
) -> RequestOrigin {
    let scheme = if forwarded_origin.scheme == Scheme::Https { Scheme::Https } else { direct.scheme };
    let is_other = (forwarded_origin.scheme, &forwarded_origin.host) != (scheme, &direct.host);
    let address = forwarded_origin
        .host
        .filter(|_| is_other)
        .map(|host| format!("{}://{host}", forwarded_origin.scheme.as_str()));
    let doubt = address.map(|address| Doubt::Untrusted { sender, address });
    RequestOrigin { scheme, doubt, ..direct }
}

/// One element of a `Forwarded` header.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Hop {
    for_address: Option<IpAddr>,
    scheme: Option<Scheme>,
    host: Option<String>,
}

/// The elements of all `Forwarded` headers, nearest to the client first; `None` without such a header.
fn forwarded(headers: &HeaderMap) -> Option<Vec<Hop>> {
    let mut hops = Vec::new();
    for value in headers.get_all(header::FORWARDED) {
        let value = value.to_str().ok()?;
        for element in split_unquoted(value, ',') {
            hops.push(read_hop(element));
        }
    }
    if hops.len() > HOPS_MAX {
        hops.drain(..hops.len() - HOPS_MAX);
    }
    (!hops.is_empty()).then_some(hops)
}

fn read_hop(element: &str) -> Hop {
    let mut hop = Hop::default();
    for pair in split_unquoted(element, ';') {
        let Some((name, value)) = pair.split_once('=') else { continue };
        let value = unquote(value.trim());
        match name.trim().to_ascii_lowercase().as_str() {
            "for" => hop.for_address = node_address(&value),
            "proto" => hop.scheme = scheme(&value),
            "host" => hop.host = sane_host(&value),
            _ => {}
        }
    }
    hop
}

/// Splits `text` at separators outside quotes.
fn split_unquoted(text: &str, separator: char) -> Vec<&str> {
    let (mut pieces, mut start, mut quoted, mut escaped) = (Vec::new(), 0, false, false);
    for (at, char) in text.char_indices() {
        match char {
            _ if escaped => escaped = false,
            '\\' if quoted => escaped = true,
            '"' => quoted = !quoted,
            _ if char == separator && !quoted => {
                pieces.push(&text[start..at]);
                start = at + char.len_utf8();
            }
            _ => {}
        }
    }
    pieces.push(&text[start..]);
    pieces
}

/// Unquotes a quoted string (RFC 9110, section 5.6.4); other text is returned as it is.
fn unquote(text: &str) -> String {
    match text.strip_prefix('"').and_then(|text| text.strip_suffix('"')) {
        None => text.to_owned(),
        Some(inside) => {
            let mut escaped = false;
            let plain = |char: &char| {
                escaped = *char == '\\' && !escaped;
                !escaped
            };
            inside.chars().filter(plain).collect()
        }
    }
}

/// Reads `1.2.3.4`, `1.2.3.4:80`, `::1`, `[::1]` or `[::1]:80`. Anything else (`unknown`, `_hidden`) is not an address.
fn node_address(text: &str) -> Option<IpAddr> {
    let text = text.trim();
    let bare = match text.strip_prefix('[') {
        Some(rest) => rest.split_once(']')?.0,
        None => match text.split_once(':') {
            Some((address, port)) if !port.contains(':') => address,
            _ => text,
        },
    };
    bare.parse().ok().map(canonical)
}

fn scheme(text: &str) -> Option<Scheme> {
    let text = text.trim();
    let is = |name| text.eq_ignore_ascii_case(name);
    if is("https") { Some(Scheme::Https) } else { is("http").then_some(Scheme::Http) }
}

/// A host that is safe inside a URL and a header.
pub fn sane_host(text: &str) -> Option<String> {
    let text = text.trim();
    let sane = |byte: u8| byte.is_ascii_alphanumeric() || b".-_:[]".contains(&byte);
    (!text.is_empty() && text.len() <= HOST_BYTES_MAX && text.bytes().all(sane)).then(|| text.to_owned())
}

/// The single value of a header, as text.
fn text<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}

#[cfg(test)]
mod tests;
