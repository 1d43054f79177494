//! Which bucket a request addresses: the one in its host name, or else the one in its path.

use std::net::IpAddr;
use std::sync::Arc;

use dockless_common::browser::host_name;
use http::request::Parts;
use percent_encoding::percent_decode_str;
use s3s::S3Result;
use s3s::host::{S3Host, VirtualHost};
use s3s::path::check_bucket_name;

use crate::request::header;

/// A domain of every node, because its subdomains resolve without any setup.
const LOCALHOST: &str = "localhost";

/// The configured domains of the service.
#[derive(Clone)]
pub(crate) struct Hosts(Arc<[String]>);

/// What a request addresses.
pub(crate) struct Target {
    pub(crate) bucket: Option<String>,
    /// Whether the path names an object.
    pub(crate) is_object: bool,
    /// Whether the host is a domain of the service, or below one.
    pub(crate) is_own_host: bool,
    /// Another bucket that the client may mean: the first label of the host, while no domain is configured.
    pub(crate) alternative: Option<String>,
}

impl Hosts {
    pub(crate) fn new(domains: &[String]) -> Self {
        Self(domains.iter().map(|domain| host_name(domain)).collect())
    }

    /// What precedes the longest matching domain in a host name; empty for the domain itself.
    fn subdomain<'a>(&self, host: &'a str) -> Option<&'a str> {
        let domains = self.0.iter().map(String::as_str).chain([LOCALHOST]);
        let before = domains.filter_map(|domain| match host.strip_suffix(domain)? {
            "" => Some(""),
            before => before.strip_suffix('.'),
        });
        before.min_by_key(|before| before.len())
    }

    fn bucket(&self, host: &str) -> Option<String> {
        self.subdomain(host).filter(|bucket| check_bucket_name(bucket)).map(str::to_owned)
    }

    pub(crate) fn target(&self, request: &Parts) -> Target {
        let host = host_name(header(&request.headers, "host").unwrap_or_default());
        let path = percent_decode_str(request.uri.path()).decode_utf8_lossy();
        let path = path.strip_prefix('/').unwrap_or_default();
        let (bucket, key) = match self.bucket(&host) {
            Some(bucket) => (bucket, path),
            None => {
                let (bucket, key) = path.split_once('/').unwrap_or((path, ""));
                (bucket.to_owned(), key)
            }
        };
        let is_own_host = self.subdomain(&host).is_some();
        let is_unclear = self.0.is_empty() && !is_own_host && host.parse::<IpAddr>().is_err();
        let label = host.split_once('.').map(|(label, _)| label);
        Target {
            alternative: label.filter(|label| is_unclear && *label != bucket).map(str::to_owned),
            bucket: Some(bucket).filter(|bucket| check_bucket_name(bucket)),
            is_object: !key.is_empty(),
            is_own_host,
        }
    }
}

impl S3Host for Hosts {
    fn parse_host_header<'a>(&'a self, host: &'a str) -> S3Result<VirtualHost<'a>> {
        Ok(match self.bucket(&host_name(host)) {
            Some(bucket) => VirtualHost::new(host).with_bucket(bucket),
            None => VirtualHost::new(host),
        })
    }
}
