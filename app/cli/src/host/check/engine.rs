//! The engines of this machine, and why their pulls fail.

use std::io;

use super::containerd::Containerd;
use super::docker::Docker;
use super::finding::{Finding, Topic};
use super::program;
use crate::admin_client::logins::is_loopback;
use crate::host::client_files::Machine;
use crate::host::mirror::clients::Node;

/// An engine that can be tried.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Kind {
    /// Docker Engine
    Docker,
    /// Podman
    Podman,
    /// containerd, also that of a Kubernetes node
    Containerd,
}

impl Kind {
    pub(super) const ALL: [Self; 3] = [Self::Docker, Self::Podman, Self::Containerd];

    /// Also the name of its program.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Docker => "docker",
            Self::Podman => "podman",
            Self::Containerd => "containerd",
        }
    }

    pub(super) fn is_installed(self) -> bool {
        std::process::Command::new(self.name()).arg("--version").output().is_ok()
    }
}

/// An engine that answers.
pub(crate) enum Engine {
    Docker(Docker),
    Podman,
    Containerd(Box<Containerd>),
}

impl Engine {
    /// The error says why the engine does not answer.
    pub(crate) async fn find(kind: Kind, machine: &Machine<'_>) -> Result<Self, Finding> {
        let found = match kind {
            Kind::Docker => Docker::find().await.map(Self::Docker),
            Kind::Podman => program::run("podman", &["images", "--quiet"], "").await.map(|_| Self::Podman),
            Kind::Containerd => {
                Containerd::find(machine).await.map(|found| Self::Containerd(Box::new(found)))
            }
        };
        let topic = Topic { engine: kind.name(), check: "engine" };
        found.map_err(|error| {
            topic.pending(format!("does not answer: {error}"), "start it, as a user who may use it")
        })
    }

    pub(super) fn name(&self) -> &'static str {
        match self {
            Self::Docker(_) => Kind::Docker,
            Self::Podman => Kind::Podman,
            Self::Containerd(_) => Kind::Containerd,
        }
        .name()
    }

    /// Pulls an image, and removes it again. `node` is its registry, unless the image comes through a mirror.
    pub(super) async fn try_image(&self, image: &str, node: Option<&Node>) -> io::Result<()> {
        let plain = node.filter(|node| !node.https);
        let mut words = vec!["pull", "--quiet", image];
        match self {
            Self::Containerd(containerd) => return containerd.try_image(image, plain.is_some()).await,
            // Elsewhere, the flag would let podman send its password to anybody.
            Self::Podman if plain.is_some_and(|node| is_loopback(&node.host)) => {
                words.insert(1, "--tls-verify=false")
            }
            _ => {}
        }
        program::run(self.name(), &words, "").await?;
        program::run(self.name(), &["rmi", image], "").await.map(drop)
    }
}

/// Why a pull has failed. Engines say that only in words.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    /// The registry's certificate is not trusted.
    Certificate,
    /// The same, but only by the client that fetches tokens.
    TokenCertificate,
    /// The engine demands TLS.
    PlainHttp,
    /// The node has refused the login, or demands one.
    Login,
    /// The node has no such image.
    NotFound,
    /// podman's `policy.json` demands a signature.
    Policy,
    Other,
}

impl Cause {
    pub(super) fn of(error: &io::Error) -> Self {
        let text = error.to_string().to_ascii_lowercase();
        let has = |parts: &[&str]| parts.iter().any(|part| text.contains(part));
        if has(&["x509:"]) {
            if has(&["/token"]) { Self::TokenCertificate } else { Self::Certificate }
        } else if has(&["http response to https client"]) {
            Self::PlainHttp
        } else if has(&["source image rejected"]) {
            Self::Policy
        } else if has(&[
            "unauthorized",
            "access denied",
            "error from registry",
            "authentication required",
            "authorization failed",
            "no basic auth",
            "invalid username/password",
            "access to the resource is denied",
        ]) {
            Self::Login
        } else if has(&["manifest unknown", "name unknown", "latest: not found", "latest not found"]) {
            Self::NotFound
        } else {
            Self::Other
        }
    }
}
