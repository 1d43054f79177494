//! Tests of the headers of proxies.

use http::HeaderValue;
use proptest::prelude::*;

use super::*;

fn origin(peer: &str, trusted: &[&str], headers: &[(&'static str, &str)]) -> String {
    let trusted: Vec<String> = trusted.iter().map(|&entry| entry.to_owned()).collect();
    let proxies = TrustedProxies::parse(&trusted).unwrap();
    let peer = if peer == "unix" { Peer::Unix } else { Peer::Tcp(peer.parse().unwrap()) };
    let connection = Connection::new(peer, Scheme::Http, false);
    let mut map = HeaderMap::new();
    for (name, value) in headers {
        map.append(*name, HeaderValue::from_str(value).unwrap());
    }
    let seen = proxies.origin(&connection, &Uri::from_static("/v2/"), &map);
    let client = seen.client.map_or("-".to_owned(), |address| address.to_string());
    let doubt = match seen.doubt {
        None => String::new(),
        Some(Doubt::Untrusted { sender, address }) => format!(", not {address} as {sender} says"),
        Some(Doubt::PlainHttp) => " in the open".to_owned(),
    };
    format!("{}://{} {client}{doubt}", seen.scheme.as_str(), seen.host.as_deref().unwrap_or("-"))
}

const FORWARDING: [(&str, &str); 4] = [
    ("host", "inside:5000"),
    ("x-forwarded-proto", "https"),
    ("x-forwarded-host", "registry.example.org"),
    ("x-forwarded-for", "6.6.6.6, 203.0.113.7, 10.0.0.9"),
];

#[test]
fn an_untrusted_proxy_is_trusted_only_about_tls() {
    let expected = "https://inside:5000 192.0.2.1, not https://registry.example.org as 192.0.2.1 says";
    assert_eq!(origin("192.0.2.1:9", &["10.0.0.0/8"], &FORWARDING), expected);
    // The configuration in the manual of nginx, which forwards the client's `Host`.
    let usual =
        [("host", "registry.example.org"), ("x-forwarded-proto", "https"), ("x-forwarded-for", "1.1.1.1")];
    assert_eq!(origin("192.0.2.1:9", &[], &usual), "https://registry.example.org 192.0.2.1");
    let connection = Connection::new(Peer::Tcp("192.0.2.1:9".parse().unwrap()), Scheme::Https, false);
    let mut headers = HeaderMap::new();
    headers.insert("host", HeaderValue::from_static("a"));
    headers.insert("x-forwarded-proto", HeaderValue::from_static("http"));
    let seen = TrustedProxies::default().origin(&connection, &Uri::from_static("/v2/"), &headers);
    let doubt = Doubt::Untrusted { sender: "192.0.2.1".parse().unwrap(), address: "http://a".to_owned() };
    assert_eq!((seen.scheme, seen.doubt), (Scheme::Https, Some(doubt)));
}

#[test]
fn a_proxy_that_does_not_mention_tls_raises_a_doubt() {
    let headers = [("host", "registry.example.org"), ("x-real-ip", "1.1.1.1")];
    for (peer, client) in [("127.0.0.1:9", "127.0.0.1"), ("192.0.2.1:9", "192.0.2.1")] {
        let expected = format!("http://registry.example.org {client} in the open");
        assert_eq!(origin(peer, &[], &headers), expected);
        assert_eq!(origin(peer, &[], &headers[..1]), format!("http://registry.example.org {client}"));
    }
}

#[test]
fn a_local_proxy_may_set_scheme_and_host() {
    assert_eq!(origin("127.0.0.1:9", &[], &FORWARDING), "https://registry.example.org 127.0.0.1");
    assert_eq!(origin("[::1]:9", &["10.0.0.0/8"], &FORWARDING), "https://registry.example.org ::1");
    assert_eq!(origin("unix", &[], &FORWARDING), "https://registry.example.org -");
}

#[test]
fn a_trusted_proxy_sets_client_scheme_and_host() {
    let expected = "https://registry.example.org 203.0.113.7";
    assert_eq!(origin("10.1.2.3:9", &["10.0.0.0/8"], &FORWARDING), expected);
    assert_eq!(origin("[::ffff:10.1.2.3]:9", &["10.0.0.0/8"], &FORWARDING), expected);
    assert_eq!(origin("unix", &["unix", "10.0.0.0/8"], &FORWARDING), expected);
}

#[test]
fn repeated_forwarding_headers_form_one_list() {
    // A client cannot hide behind a false first line from a proxy that appends its own line.
    let headers =
        [("x-forwarded-for", "6.6.6.6"), ("x-forwarded-for", "203.0.113.7"), ("x-forwarded-for", "10.0.0.9")];
    assert_eq!(origin("10.1.2.3:9", &["10.0.0.0/8"], &headers), "http://- 203.0.113.7 in the open");
}

#[test]
fn forwarded_may_have_quotes_and_ports() {
    let headers = [
        ("host", "inside"),
        (
            "forwarded",
            "for=6.6.6.6, for=\"[2001:db8::1]:4711\";proto=https;host=\"a.example:8443\", for=10.0.0.9",
        ),
        ("x-forwarded-proto", "http"),
    ];
    assert_eq!(origin("10.1.2.3:9", &["10.0.0.0/8"], &headers), "https://a.example:8443 2001:db8::1");
    let hidden = [("host", "inside"), ("forwarded", "for=_secret;proto=HTTPS")];
    assert_eq!(origin("10.1.2.3:9", &["10.0.0.0/8"], &hidden), "https://inside 10.1.2.3");
}

#[test]
fn a_host_that_is_unsafe_in_a_url_is_ignored() {
    let headers = [("host", "inside"), ("x-forwarded-host", "evil\"/?x"), ("x-forwarded-proto", "gopher")];
    assert_eq!(origin("10.1.2.3:9", &["10.0.0.0/8"], &headers), "http://inside 10.1.2.3 in the open");
}

#[test]
fn networks_match_by_their_prefix() {
    let contains =
        |network: &str, address: &str| network.parse::<Network>().unwrap().contains(address.parse().unwrap());
    assert!(contains("0.0.0.0/0", "1.2.3.4") && contains("::/0", "::1"));
    assert!(contains("10.0.0.0/9", "10.127.0.1") && !contains("10.0.0.0/9", "10.128.0.1"));
    assert!(contains("fd00::/8", "fdff::1") && !contains("fd00::/8", "fe00::1"));
    assert!(contains("127.0.0.1", "127.0.0.1") && !contains("127.0.0.1", "127.0.0.2"));
    for bad in ["10.0.0.0/33", "10.0.0/8", "::/129", "host", ""] {
        assert!(bad.parse::<Network>().is_err(), "{bad}");
    }
}

proptest! {
    #[test]
    fn any_forwarding_header_is_parsed_without_panic(value in "[ -~]{0,120}") {
        origin("10.1.2.3:9", &["10.0.0.0/8"], &[("forwarded", &value)]);
        origin("10.1.2.3:9", &["10.0.0.0/8"], &[("x-forwarded-for", &value), ("x-forwarded-host", &value)]);
    }
}
