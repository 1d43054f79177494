//! Requests as browsers, proxies and other programs send them.

use super::{Arrival, Guard, GuardError, Initiator};

const BROWSER: (&str, &str) = ("user-agent", "Mozilla/5.0 (X11; Linux x86_64)");

fn initiator(host: &str, headers: &[(&str, &str)]) -> Initiator {
    let origins = ["HTTPS://UI.example.org:443/".to_owned()];
    let guard = Guard::new(&origins, ["Known.example.org:5000", "*.s3.example.org"]).unwrap();
    let request = http::Request::builder().header("host", host);
    let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
    let arrival = Arrival { any_host: false, outer_hosts: [Some("proxy.lan"), None] };
    guard.initiator(&request.body(()).unwrap().into_parts().0, arrival)
}

#[test]
fn pages_of_other_origins_are_recognised() {
    let of = |headers: &[(&str, &str)]| initiator("registry.lan:5000", headers);
    for own in [
        &[][..],
        &[("origin", "http://registry.lan:5000")],
        &[("origin", "http://proxy.lan")],
        &[("sec-fetch-site", "same-origin"), ("origin", "https://behind-a-proxy.lan")],
    ] {
        assert_eq!(of(own), Initiator::Direct, "{own:?}");
    }
    for other in [
        ("origin", "http://registry.lan"),
        ("origin", "null"),
        ("origin", "http://ui.example.org"),
        ("origin", "https://ui.example.org.other.test"),
        ("sec-fetch-site", "same-site"),
        ("sec-fetch-site", "cross-site"),
    ] {
        assert_eq!(of(&[other]), Initiator::OtherOrigin, "{other:?}");
    }
    assert!(matches!(of(&[("origin", "https://ui.example.org")]), Initiator::AllowedOrigin(_)));
}

#[test]
fn browsers_without_tls_need_a_known_host() {
    for host in ["127.0.0.1:5000", "[::1]", "nas", "hub.lan.:80", "known.example.org", "a.s3.example.org"] {
        assert_eq!(initiator(host, &[BROWSER]), Initiator::Direct, "{host}");
    }
    for host in ["localhost.other.test", "127.0.0.1.other.test", "unknown.example.org", "xs3.example.org"] {
        let origin = format!("http://{host}");
        for header in [BROWSER, ("accept-language", "*"), ("origin", origin.as_str())] {
            let headers = [header, ("x-forwarded-host", "localhost"), ("x-forwarded-proto", "https")];
            assert_eq!(initiator(host, &headers), Initiator::UnknownHost(host.to_owned()), "{header:?}");
        }
    }
}

#[test]
fn other_programs_and_tls_proxies_may_use_any_host() {
    for headers in [
        &[("user-agent", "docker/26.1.5")][..],
        &[("user-agent", "Mozilla/5.0 (Windows NT 10.0) PowerShell/7.4.0")],
        &[("user-agent", "node"), ("accept-language", "*"), ("sec-fetch-mode", "cors")],
        &[BROWSER, ("sec-fetch-site", "none")],
        &[BROWSER, ("origin", "https://any.example.org")],
    ] {
        assert_eq!(initiator("any.example.org", headers), Initiator::Direct, "{headers:?}");
    }
}

#[test]
fn invalid_entries_are_refused() {
    for origin in ["*", "null", "ui.example.org", "https://*.example.org", "https://a.lan/ui", "https://"] {
        let refused = Guard::new(&[origin.to_owned()], []).unwrap_err();
        assert_eq!(refused, GuardError::Origin(origin.to_owned()));
    }
    for host in ["", "*", "http://a.lan", "a b"] {
        assert_eq!(Guard::new(&[], [host]).unwrap_err(), GuardError::Host(host.to_owned()));
    }
}
