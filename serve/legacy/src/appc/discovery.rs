//! Discovery pages: they tell clients the addresses of images, of keys and for pushes.

use bytes::Bytes;
use dockless_common::body::response::ResponseBody;
use dockless_common::reply;
use dockless_oci::RepositoryName;
use http::{Response, StatusCode, header};
use maud::{DOCTYPE, html};

use crate::Address;
use crate::formats::appc::AciName;

/// The end of addresses, which clients fill in.
const FILE: &str = "{version}-{os}-{arch}.{ext}";

/// The page for the name of a repository, or for the whole registry. It is the same whether or not the repository exists,
/// as new ones are pushed with it, too.
pub(super) fn page(address: &Address, name: &str) -> Response<ResponseBody> {
    let repository = RepositoryName::parse(name).ok();
    let own = repository.as_ref().and_then(|name| AciName::new(&address.host, name.as_str()));
    // AppC names have no port.
    let host = address.host.rsplit_once(':').map_or(address.host.as_str(), |(name, _)| name);
    let (prefix, fetch, push) = match (&own, &repository) {
        (Some(own), Some(repository)) => {
            let file = repository.as_str().rsplit('/').next().unwrap_or_default();
            let url = |action: &str| address.url(&format!("/appc/{repository}/{action}/{file}-{FILE}"));
            (own.as_str(), url("fetch"), Some(url("push")))
        }
        _ => (host, address.url(&format!("/{{name}}-{FILE}")), None),
    };
    let tag = |url: &str| format!("{prefix} {url}");
    let page = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                title { (prefix) }
                meta name="ac-discovery" content=(tag(&fetch));
                meta name="ac-discovery-pubkeys" content=(tag(&address.url("/pubkeys")));
                @if let Some(push) = push {
                    meta name="ac-push-discovery" content=(tag(&push));
                }
            }
            body { p { "This page tells clients of AppC where the images of " (prefix) " are." } }
        }
    };
    let mut response =
        reply::content(StatusCode::OK, "text/html; charset=utf-8", Bytes::from(page.into_string()));
    reply::set(response.headers_mut(), header::CACHE_CONTROL, "no-cache");
    response
}
