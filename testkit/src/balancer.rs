//! Spreads the requests of a [`Client`](crate::Client) over several nodes, as a load balancer does.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use http::HeaderValue;

use crate::response::Response;

/// Chooses the next node for each request.
#[derive(Debug)]
pub struct Balancer {
    addresses: Vec<SocketAddr>,
    next: AtomicUsize,
    /// Whether a node has responded with 503.
    pub(crate) was_unavailable: AtomicBool,
    /// A namespace as the test names it, and as the nodes know it.
    alias: Option<(String, String)>,
}

impl Balancer {
    /// A balancer that begins with the first address.
    #[must_use]
    pub fn new(addresses: Vec<SocketAddr>) -> Self {
        Self { addresses, next: AtomicUsize::new(0), was_unavailable: AtomicBool::new(false), alias: None }
    }

    /// Stores the repositories below `namespace` under another one, so that tests with the same names can share nodes.
    #[must_use]
    pub fn with_alias(self, namespace: &str, stored_as: &str) -> Self {
        Self { alias: Some((format!("{namespace}/"), format!("{stored_as}/"))), ..self }
    }

    pub(crate) fn first_address(&self) -> SocketAddr {
        self.addresses[0]
    }

    pub(crate) fn next_address(&self) -> SocketAddr {
        self.addresses[self.next.fetch_add(1, Ordering::Relaxed) % self.addresses.len()]
    }

    /// The target of a request as the nodes get it.
    pub(crate) fn target(&self, target: &str) -> String {
        self.alias.as_ref().map_or_else(|| target.to_owned(), |(named, stored)| target.replace(named, stored))
    }

    /// A response as the test gets it. Of the bodies, only lists of tags have the name of their repository.
    pub(crate) fn response(&self, mut response: Response) -> Response {
        self.was_unavailable.fetch_or(response.status == 503, Ordering::Relaxed);
        let Some((named, stored)) = &self.alias else { return response };
        let rename = |bytes: &[u8]| String::from_utf8_lossy(bytes).replace(stored, named);
        for value in response.headers.values_mut() {
            *value = HeaderValue::from_str(&rename(value.as_bytes())).expect("a name is valid in a header");
        }
        if response.body.starts_with(b"{\"name\":") {
            response.body = rename(&response.body).into();
        }
        response
    }
}
