//! The trials of one engine, and the fix for each way in which they fail.

use std::io;

use dockless_common::probe::Audience;
use dockless_config::failure::Failure;
use tokio::net::UnixStream;

use super::containerd::Containerd;
use super::docker::{Docker, daemon_json};
use super::engine::{Cause, Engine};
use super::finding::{Finding, State, Topic};
use super::node::AskedNode;
use super::program;
use crate::admin_client::logins::is_loopback;
use crate::host::client_files::Machine;
use crate::host::mirror::clients::Registry;
use crate::host::mirror::{self, config_path};
use crate::host::snapshotter::containerd::NAME as SNAPSHOTTER;

/// An engine with the node that it should use.
pub(crate) struct Trials<'a> {
    pub(crate) machine: &'a Machine<'a>,
    pub(crate) node: &'a AskedNode,
    pub(crate) engine: &'a Engine,
}

impl Trials<'_> {
    /// Everything that the engine is configured for.
    pub(super) async fn all(&self) -> Result<Vec<Finding>, Failure> {
        let (machine, address) = (self.machine, &self.node.address);
        let registries = match self.engine {
            Engine::Docker(docker) => mirror::docker::mirrored(machine, docker, address),
            Engine::Podman => mirror::podman::mirrored(machine, address)?,
            Engine::Containerd(containerd) => {
                mirror::containerd::mirrored(machine, &containerd.hosts, address)?
            }
        };
        let mut findings = Vec::new();
        for registry in &registries {
            findings.push(self.mirror(registry).await);
        }
        // A mirror on the LAN needs no TLS, but engines refuse it as a registry.
        if registries.is_empty() || address.https || is_loopback(&address.host) {
            findings.extend(self.registry().await);
        }
        findings.extend(self.snapshotter().await);
        Ok(findings)
    }

    /// Whether the engine gets the images of a registry from the node.
    pub(crate) async fn mirror(&self, registry: &Registry) -> Finding {
        let topic = self.topic("mirror");
        if let Engine::Docker(docker) = self.engine
            && !mirror::docker::has_read(self.machine, docker, &self.node.address)
        {
            if !docker.reads_files_of(self.machine) {
                let message = "runs as root, and does not read the configuration of this user";
                return topic.pending(message, "run `dockless mirror setup` with sudo");
            }
            return topic.pending("has not read its new configuration", "systemctl reload docker");
        }
        let Some(probe) = self.node.mirrored_probe(registry).await else {
            return topic
                .pending("cannot be tried, because the node serves no probe", "see `dockless status`");
        };
        let url = self.node.address.url();
        let cache = if registry.is_any() { "REGISTRY".to_owned() } else { registry.there() };
        let registry = &registry.0;
        let Err(error) = self.engine.try_image(&probe.image, None).await else {
            if let Some(private) = &probe.private
                && self.engine.try_image(private, None).await.is_err()
            {
                let message = format!("has no login for {url} as a mirror, so it goes past it");
                return topic.pending(message, format!("on the node: dockless public add '{cache}/**'"));
            }
            return topic.confirmed(format!("pulls {registry} through {url}"));
        };
        if let Engine::Containerd(containerd) = self.engine
            && let Some(obstacle) = obstacle_to_hosts(containerd, topic)
        {
            return obstacle;
        }
        if !self.node.is_trusted().await {
            return topic.pending(format!("does not trust the certificate of {url}"), self.trust_command());
        }
        if Cause::of(&error) == Cause::Policy {
            return refused_by_policy(topic);
        }
        let name = self.engine.name();
        topic.failed(
            format!("does not pull {registry} through {url}: {error}"),
            format!(
                "run `dockless mirror setup --for {name} --node {url} --registry '{registry}'`; if that changes nothing, \
                 {name} has another configuration file, or a proxy that does not reach the node"
            ),
        )
    }

    /// Whether the engine accepts the node's certificate, also when it fetches a token.
    pub(crate) async fn certificate(&self) -> Finding {
        self.connection(&self.pull_as_user().await)
    }

    /// Whether the engine pulls by the node's own name, with its login.
    async fn registry(&self) -> Vec<Finding> {
        let pulled = self.pull_as_user().await;
        let mut findings = vec![self.connection(&pulled)];
        // containerd keeps no logins: each pull brings its own.
        let has_login = self.node.has_logins && !matches!(self.engine, Engine::Containerd(_));
        if !has_login || findings[0].state != State::Confirmed {
            return findings;
        }
        let (topic, host) = (self.topic("login"), &self.node.address.host);
        findings.push(match &pulled {
            Ok(()) => topic.confirmed(format!("is logged in at {host}")),
            Err(error) => topic.failed(
                format!("has no valid login for {host}: {error}"),
                format!("{} login {host}, as the user who runs this check", self.engine.name()),
            ),
        });
        // Before docker 23, `docker build` does not use BuildKit.
        if pulled.is_ok() && matches!(self.engine, Engine::Docker(docker) if docker.version.0 >= 23) {
            findings.extend(self.build().await);
        }
        findings
    }

    async fn pull_as_user(&self) -> io::Result<()> {
        self.engine.try_image(&self.node.probe(Audience::Users), Some(&self.node.address)).await
    }

    /// What a pull by the node's name says about the connection. A refusal of the node shows that it works.
    fn connection(&self, pulled: &io::Result<()>) -> Finding {
        let address = &self.node.address;
        let topic = self.topic(if address.https { "certificate" } else { "pull" });
        let reached = || topic.confirmed(format!("reaches {}", address.url()));
        let Err(error) = pulled else { return reached() };
        let message = format!("cannot pull from {}: {error}", address.url());
        match (Cause::of(error), self.engine) {
            (Cause::Login | Cause::NotFound, _) => reached(),
            (Cause::Policy, _) => refused_by_policy(topic),
            (Cause::TokenCertificate, Engine::Docker(_)) => topic.pending(
                message,
                format!(
                    "before 29.5, docker fetches tokens with the system's authorities, and reads them once: \
                     {}, then systemctl restart docker",
                    self.trust_command()
                ),
            ),
            (Cause::Certificate | Cause::TokenCertificate, Engine::Containerd(containerd)) => {
                obstacle_to_hosts(containerd, topic)
                    .unwrap_or_else(|| topic.failed(message, self.trust_command()))
            }
            (Cause::Certificate | Cause::TokenCertificate, _) => topic.failed(message, self.trust_command()),
            (Cause::PlainHttp, _) => {
                topic.failed(message, "start the node without `--plain-http`, and give `--node https://…`")
            }
            (Cause::Other, _) => {
                topic.failed(message, "see the engine's log; if it has a proxy, add the node to NO_PROXY")
            }
        }
    }

    /// Whether BuildKit gets a token, which docker's client fetches for it. `None` without buildx.
    async fn build(&self) -> Option<Finding> {
        program::run("docker", &["buildx", "version"], "").await.ok()?;
        let (topic, host) = (self.topic("build"), &self.node.address.host);
        let dockerfile = format!("FROM {}\n", self.node.probe(Audience::Users));
        let words = ["build", "--quiet", "--output", "type=cacheonly", "-"];
        Some(match program::run("docker", &words, &dockerfile).await {
            Ok(_) => topic.confirmed(format!("builds from private images of {host}")),
            Err(error) => topic.failed(
                format!("cannot build from private images of {host}: {error}"),
                format!("{}, and give `docker build` the variable if that prints one", self.trust_command()),
            ),
        })
    }

    /// Whether the engine uses the snapshotter, and that reaches its node. `None` if it is not set up.
    pub(crate) async fn snapshotter(&self) -> Option<Finding> {
        match self.engine {
            Engine::Containerd(containerd) => self.snapshotter_of_containerd(containerd).await,
            Engine::Docker(docker) => self.snapshotter_of_docker(docker).await,
            Engine::Podman => None,
        }
    }

    async fn snapshotter_of_docker(&self, docker: &Docker) -> Option<Finding> {
        let topic = self.topic("snapshotter");
        if docker.driver == SNAPSHOTTER {
            let pulled =
                self.engine.try_image(&self.node.probe(Audience::Everybody), Some(&self.node.address)).await;
            return Some(self.snapshotter_finding(pulled));
        }
        // Other users often may not read the file.
        let text = self.machine.text(&daemon_json(self.machine)).unwrap_or_default().unwrap_or_default();
        let settings: serde_json::Value = serde_json::from_str(&text).unwrap_or_default();
        let fix = "start `dockless snapshotter`, then: systemctl restart containerd docker";
        (settings["storage-driver"] == SNAPSHOTTER)
            .then(|| topic.pending("has not read its new configuration", fix))
    }

    async fn snapshotter_of_containerd(&self, containerd: &Containerd) -> Option<Finding> {
        let topic = self.topic("snapshotter");
        let socket = containerd.config.plugin_socket()?;
        if let Err(error) = UnixStream::connect(socket).await {
            let restart = if containerd.needs_restart { ", then: systemctl restart containerd" } else { "" };
            let message = format!("has no snapshotter at {}: {error}", socket.display());
            return Some(topic.pending(message, format!("start `dockless snapshotter`{restart}")));
        }
        if containerd.needs_restart {
            return Some(outdated_containerd(topic));
        }
        let (image, address) = (self.node.probe(Audience::Everybody), &self.node.address);
        if containerd.serves_pods && containerd.config.snapshotter() == SNAPSHOTTER {
            return Some(self.snapshotter_finding(containerd.try_image(&image, !address.https).await));
        }
        let platform = format!("linux/{}", dockless_oci::Platform::own_architecture());
        let hosts = containerd.hosts.display().to_string();
        let mut words =
            vec!["images", "pull", "--local=false", "--platform", &platform, "--snapshotter", SNAPSHOTTER];
        if containerd.config.is_of_containerd_2() {
            words.extend(["--hosts-dir", &hosts]);
        }
        Some(self.snapshotter_finding(containerd.try_with_ctr(&words, &image).await))
    }

    fn snapshotter_finding(&self, pulled: io::Result<()>) -> Finding {
        let topic = self.topic("snapshotter");
        let Err(error) = pulled else { return topic.confirmed("pulls through the snapshotter") };
        let fix = if Cause::of(&error) == Cause::Certificate {
            format!("{}; containerd 1.7 needs the authority in its SSL_CERT_FILE", self.trust_command())
        } else {
            "give `dockless snapshotter` the node's `--data`, and run `dockless snapshotter setup` again; ctr must be 1.7 \
             or later"
                .to_owned()
        };
        topic.failed(format!("cannot pull through the snapshotter: {error}"), fix)
    }

    fn topic(&self, check: &'static str) -> Topic {
        Topic { engine: self.engine.name(), check }
    }

    fn trust_command(&self) -> String {
        format!("sudo dockless trust https://{}", self.node.address.host)
    }
}

/// What keeps containerd from reading its `hosts.toml` files for pods.
fn obstacle_to_hosts(containerd: &Containerd, topic: Topic) -> Option<Finding> {
    if !containerd.serves_pods {
        return None;
    }
    if containerd.config.unchecked.is_none() && !containerd.config.reads_hosts() {
        return Some(topic.pending("reads no hosts.toml for pods", config_path::fix(&containerd.hosts)));
    }
    containerd.needs_restart.then(|| outdated_containerd(topic))
}

fn outdated_containerd(topic: Topic) -> Finding {
    topic.pending("has not read its new configuration", "systemctl restart containerd")
}

fn refused_by_policy(topic: Topic) -> Finding {
    topic.pending(
        "refuses the probe, which is not signed",
        "pull a signed image, and look for it in `dockless pulls`",
    )
}
