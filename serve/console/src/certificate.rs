//! Offers browsers the node's own CA, constrained to the name under which they have reached it.

use dockless_common::body::response::ResponseBody;
use dockless_common::connection::Scheme;
use dockless_common::error::ApiError;
use dockless_common::reply;
use http::{Response, StatusCode, header};
use maud::{Markup, html};

use super::frame::page;
use super::{Visit, html as respond};

pub(super) const PATH: &str = "/certificate";

/// The host of the registry without its port, and without the brackets of an IPv6 address.
pub(super) fn host<'a>(visit: &'a Visit<'_>) -> &'a str {
    match visit.host.strip_prefix('[') {
        Some(address) => address.split(']').next().unwrap_or_default(),
        None => visit.host.split(':').next().unwrap_or_default(),
    }
}

/// Whether the browser got a certificate of the node's own CA.
pub(super) fn is_own(visit: &Visit<'_>) -> bool {
    visit.scheme == Scheme::Https && visit.node.tls.is_some_and(|tls| tls.is_own_for(host(visit)))
}

/// The link at the end of each page.
pub(super) fn footer(visit: &Visit<'_>) -> Markup {
    html! {
        @if is_own(visit) && visit.path != PATH {
            footer class="second" { a href=(PATH) { "Does your browser warn about this site?" } }
        }
    }
}

pub(super) fn show(visit: &Visit<'_>) -> Result<Response<ResponseBody>, ApiError> {
    let host = host(visit);
    if visit.call.query.get("format") == Some("pem") {
        let pem = visit.node.tls.and_then(|tls| tls.authority_for_browsers(host));
        let pem = pem.ok_or_else(ApiError::no_such_endpoint)?;
        let mut response = reply::content(StatusCode::OK, "application/x-pem-file", pem.into());
        // A host with other characters than those of a name or address gets no certificate.
        let disposition = format!("attachment; filename=\"{}.crt\"", host.replace(':', "-"));
        reply::set(response.headers_mut(), header::CONTENT_DISPOSITION, &disposition);
        return Ok(response);
    }
    let content = html! {
        h1 { "Trust this registry" }
        @if is_own(visit) {
            p {
                "This registry has its own certificate authority. The copy below is valid only for " strong { (host) }
                @if host.parse::<std::net::IpAddr>().is_ok() { " and the other names of its machine" }
                ", so the registry cannot use it to pose as another site."
            }
            p { a class="button" href={ (PATH) "?format=pem" } { "Download the certificate" } }
            dl class="commands" {
                dt { "Chrome, Edge" } dd { "Open " code { "chrome://certificate-manager" } ", and import it under Local certificates, Custom, as trusted." }
                dt { "Firefox" } dd { "Under Settings, Privacy & Security, View Certificates, import it as an authority for websites." }
            }
            p { "If others can intercept this connection, get the file from your administrator instead." }
            p { "For docker, podman and containerd, run this as root:" }
            pre { code { "dockless trust " (visit.host) } }
        } @else {
            p { "This address does not use the certificate authority of the node, so there is nothing to import." }
        }
    };
    Ok(respond(StatusCode::OK, page(visit, "Trust this registry", &content)))
}
