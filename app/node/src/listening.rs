//! The first line of output: the addresses of a node, and warnings about what others can access.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use dockless_api::OpenTo;
use dockless_config::Settings;
use dockless_config::failure::Failure;
use dockless_oci::RepositoryName;
use dockless_registry::access::{Access, Action, Credentials};
use dockless_runtime::Runtime;
use dockless_tls::Certificates;
use serde::Serialize;
use tokio::net::UnixStream;

use super::address::{Address, HTTPS_PORT};
use super::bind::Bound;
use crate::PrintLine;

/// The addresses of a node, for its user.
#[derive(Default)]
pub(super) struct Listening {
    /// A URL for each address.
    pub(super) urls: Vec<String>,
    /// The addresses that other machines can reach.
    wide: Vec<String>,
    /// The configured engines.
    engines: Vec<String>,
    /// The engines that can be connected to, and that share images.
    running_engines: Vec<String>,
    /// The paths of unix sockets that this node opened.
    sockets: Vec<PathBuf>,
    /// A URL for each address of object storage.
    objects: Vec<String>,
}

impl Listening {
    /// Collects the addresses of the sockets, and checks whether the engines can be connected to.
    pub(super) async fn new(bound: &[Bound], objects: &[Bound], settings: &Settings) -> Self {
        let mut listening = Self::default();
        let shares_images = settings.engine.share.as_ref().is_none_or(|patterns| !patterns.is_empty());
        for address in &settings.engine.addresses {
            listening.engines.push(address.to_string());
            if shares_images && UnixStream::connect(address.0.path()).await.is_ok() {
                listening.running_engines.push(address.to_string());
            }
        }
        for (bound, is_objects) in
            bound.iter().map(|one| (one, false)).chain(objects.iter().map(|one| (one, true)))
        {
            let urls = if is_objects { &mut listening.objects } else { &mut listening.urls };
            match bound {
                Bound::Unix(_, path) => {
                    urls.push(format!("unix:{}", path.display()));
                    listening.sockets.push(path.clone());
                }
                Bound::PassedUnix(_, path) => urls.push(format!("unix:{}", path.display())),
                Bound::Tcp(_, address) => {
                    let local = Address::Tcp(*address).is_local();
                    let scheme = if local || settings.http.plain_http { "http" } else { "https" };
                    urls.push(format!("{scheme}://{address}"));
                    if !local {
                        listening.wide.push(address.to_string());
                    }
                }
            }
        }
        listening
    }

    /// The `HOST:PORT` of `tls.names` with the ports of the registry, and those of `tls.domains` and `http.public_url`.
    pub(super) fn declared_names(&self, settings: &Settings) -> Vec<String> {
        let ports = self.urls.iter().filter_map(|url| url.rsplit_once(':')?.1.parse::<u16>().ok());
        let with_port = |port| settings.tls.names.iter().map(move |name| format!("{name}:{port}"));
        let public = settings.http.public_url.as_deref().and_then(|url| {
            let url: http::Uri = url.parse().ok()?;
            let default_port = if url.scheme_str() == Some("http") { 80 } else { 443 };
            Some(format!("{}:{}", url.host()?, url.port_u16().unwrap_or(default_port)))
        });
        let domains = settings.tls.domains.iter().map(|name| format!("{name}:{HTTPS_PORT}"));
        ports.flat_map(with_port).chain(domains).chain(public).collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// Deletes the files of closed unix sockets.
    pub(super) fn remove_sockets(&self, runtime: &Runtime, admin: &Path) {
        for path in self.sockets.iter().map(PathBuf::as_path).chain([admin]) {
            // The next start deletes any that remain.
            let _ = runtime.disk.remove(path);
        }
    }

    /// Warns about what a node exposes that other machines can reach.
    pub(super) fn warn(&self, settings: &Settings, login: bool, tls: Option<&Certificates>) {
        if settings.replaces_distribution() {
            // k3d and test libraries wait for these words of distribution.
            self.wide.iter().for_each(|address| tracing::info!("listening on {address}"));
        }
        if self.wide.is_empty() || settings.agent.local_only {
            return;
        }
        let addresses = self.wide.join(", ");
        if let Some(trust) =
            tls.map(Certificates::trust).filter(|trust| trust.own && trust.domains.is_empty())
        {
            let fingerprint = trust.fingerprint;
            tracing::info!(
                fingerprint,
                "other machines accept this node after `dockless trust HOST:PORT` there"
            );
        }
        if !self.engines.is_empty() && settings.engine.share.is_none() && !settings.agent.is_on() {
            tracing::info!(
                "only clients on loopback get the images of {}; `engine.share` names those that others get too",
                self.engines.join(", ")
            );
        }
        if !login {
            if settings.is_plain_without_logins() && !settings.http.plain_http {
                tracing::info!("the node answers plain HTTP too, as long as it has no logins");
            }
            if settings.open_to() != OpenTo::Machine {
                tracing::info!(
                    "this node has no logins: every client that reaches {addresses} may pull, push and delete"
                );
            }
        } else if settings.http.plain_http {
            tracing::warn!(
                "passwords cross the network unencrypted on {addresses}; {}, \
                 or put a proxy that speaks TLS in front",
                match settings.distribution.keys.iter().any(|key| key == "http.plain_http") {
                    true => "give the node a certificate",
                    false => "leave out `--plain-http`",
                }
            );
        }
    }

    /// Says why docker will not use this node as its mirror. docker itself says nothing.
    pub(super) async fn explain_private_hub(settings: &Settings, access: &Access) {
        if settings.agent.is_on() || !access.has_mirrored("docker.io") {
            return;
        }
        let (Ok(nobody), Ok(name)) =
            (access.authenticate(Credentials::None).await, RepositoryName::parse("docker.io/library/alpine"))
        else {
            return;
        };
        if !nobody.is_entitled(&name, Action::Pull) && !nobody.awaits_upstream(&name) {
            tracing::info!(
                "docker cannot log in to a mirror, and goes to Docker Hub instead; `dockless public add 'docker.io/**'`, \
                 or a rule for `anonymous`, lets it use this cache"
            );
        }
    }

    /// Writes the first line of output; with `json` as one object.
    pub(super) fn announce(&self, data: &Path, json: bool, print_line: PrintLine<'_>) {
        let version = env!("CARGO_PKG_VERSION");
        let urls = self.urls.join(" ");
        let written = if json {
            let (listeners, engines) = (&self.urls, &self.engines);
            serde_json::to_string(&Announcement { version, listeners, objects: &self.objects, engines, data })
                .map_err(|error| Failure::failed(error.to_string()))
                .and_then(|line| print_line(&line))
        } else {
            let mut line = format!("dockless {version} listens on {urls}, its data is in {}", data.display());
            if !self.objects.is_empty() {
                line.push_str(&format!(", object storage is at {}", self.objects.join(" ")));
            }
            if !self.running_engines.is_empty() {
                line.push_str(&format!(", it serves the images of {}", self.running_engines.join(" ")));
            }
            print_line(&line)
        };
        // The node works even if nobody reads its output.
        if let Err(failure) = written {
            tracing::warn!("{}", failure.message);
        }
    }
}

/// The first line of output in JSON.
#[derive(Serialize)]
struct Announcement<'a> {
    version: &'a str,
    listeners: &'a [String],
    #[serde(skip_serializing_if = "<[String]>::is_empty")]
    objects: &'a [String],
    engines: &'a [String],
    data: &'a Path,
}
