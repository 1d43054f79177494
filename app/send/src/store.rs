//! Chooses the image store of a machine: of several, the one whose containers will run the image.
//!
//! A machine may have docker, the user's and root's podman, and the namespaces of containerd, k3s and RKE2. A store whose
//! containers use one of the repositories wins, else one that has containers at all. Between two of these the user
//! chooses, and also if a store may have containers but cannot be asked. If nothing runs, the first installed engine
//! gets the image.

use std::str::FromStr;

use dockless_config::failure::{Failure, InvalidArgument};
use dockless_engines::TaggedName;

use crate::shell::{CommandError, Shell};

/// These print the programs of a machine, and signs of engines that the user may not be allowed to ask.
const SURVEY: [&str; 9] = [
    "for p in ctr k3s podman /var/lib/rancher/rke2/bin/ctr; do command -v $p >/dev/null && echo $p; done",
    "case $(docker --version 2>/dev/null) in Docker*) echo docker;; esac",
    r#"s=${CONTAINERD_ADDRESS:-/run/containerd/containerd.sock}; [ -e "$s" ] && echo ctr-listens; [ -w "$s" ] && echo ctr-is-open"#,
    "[ -e /run/containerd/io.containerd.runtime.v2.task/k8s.io ] && echo ctr-has-pods",
    "[ -e /run/k3s/containerd ] && echo k3s-has-pods",
    "case $CONTAINERD_ADDRESS in /run/k3s/*) echo ctr-is-of-k3s;; esac",
    r#"[ "$(id -u)" != 0 ] && grep -l "^Name:.conmon" /proc/[0-9]*/status 2>/dev/null | xargs grep -q "^Uid:.0[^0-9]" 2>/dev/null && echo root-has-conmon"#,
    r#"grep -qs "^Name:.conmon" /proc/[0-9]*/status && echo has-conmon"#,
    "true",
];

/// What docker and ctr say if nothing listens at their socket, in lower case.
const NOT_LISTENING: [&str; 3] =
    ["cannot connect to the docker daemon at unix:", "connect: no such file", "connect: connection refused"];

/// The namespaces of docker and BuildKit.
pub(crate) const FOREIGN_NAMESPACES: [&str; 2] = ["moby", "buildkit"];

pub(crate) const KUBERNETES: &str = "k8s.io";

/// RKE2 has the socket of k3s, and a `ctr` that is on no `PATH`.
const RKE2_CTR: &str = "/var/lib/rancher/rke2/bin/ctr";
const RKE2_SOCKET: &str = " -a /run/k3s/containerd/containerd.sock";

/// A kind of container engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EngineKind {
    Docker,
    Podman,
    Containerd,
    K3s,
    Rke2,
}

impl EngineKind {
    /// In the order of preference. docker brings a containerd with it.
    const ALL: [Self; 5] = [Self::Docker, Self::Podman, Self::Containerd, Self::K3s, Self::Rke2];

    /// The name of the product.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Docker => "docker",
            Self::Podman => "podman",
            Self::Containerd => "containerd",
            Self::K3s => "k3s",
            Self::Rke2 => "rke2",
        }
    }

    fn program(self) -> &'static str {
        match self {
            Self::Containerd => "ctr",
            Self::Rke2 => RKE2_CTR,
            _ => self.name(),
        }
    }

    /// Whether it is a distribution of Kubernetes with its own containerd.
    fn is_kubernetes(self) -> bool {
        matches!(self, Self::K3s | Self::Rke2)
    }

    /// Whether `ctr` drives it.
    pub(crate) fn has_namespaces(self) -> bool {
        self == Self::Containerd || self.is_kubernetes()
    }
}

impl FromStr for EngineKind {
    type Err = InvalidArgument;

    fn from_str(text: &str) -> Result<Self, InvalidArgument> {
        let found = Self::ALL.into_iter().find(|kind| kind.name() == text);
        found.ok_or_else(|| InvalidArgument::new(text, "docker, podman, containerd, k3s or rke2"))
    }
}

/// What the user has said about the store.
#[derive(Clone, Debug, Default)]
pub struct StoreChoice {
    /// The engine. `Containerd` includes those of k3s and RKE2.
    pub engine: Option<EngineKind>,
    /// The namespace of containerd.
    pub namespace: Option<String>,
    /// Whether sudo is used; by default where it is needed.
    pub sudo: Option<bool>,
}

/// A place for images on a machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Store {
    pub(crate) kind: EngineKind,
    pub(crate) uses_sudo: bool,
    /// `None` if the images of the namespaces decide.
    pub(crate) namespace: Option<String>,
}

/// A store with containers.
struct Busy {
    store: Store,
    images: Vec<String>,
}

impl Store {
    /// The beginning of its commands, without the namespace. sudo has a shorter `PATH`.
    pub(crate) fn program(&self) -> String {
        let program = self.kind.program();
        let verb = match self.kind {
            EngineKind::K3s => " ctr",
            EngineKind::Rke2 => RKE2_SOCKET,
            _ => "",
        };
        if self.uses_sudo {
            return format!(r#"sudo -n "$(command -v {program})"{verb}"#);
        }
        format!("{program}{verb}")
    }

    /// Runs `work`, and once more with sudo if the engine refuses the user.
    pub(crate) fn with_access<T>(
        &mut self,
        choice: &StoreChoice,
        work: impl Fn(&Self) -> Result<T, CommandError>,
    ) -> Result<T, CommandError> {
        let denied = match work(self) {
            Err(CommandError::Failed(said)) if said.contains("permission denied") => said,
            done => return done,
        };
        if self.uses_sudo || choice.sudo == Some(false) {
            return Err(CommandError::Failed(denied));
        }
        self.uses_sudo = true;
        work(self).map_err(|error| match error {
            CommandError::Failed(said) => CommandError::Failed(format!("{denied}; with sudo: {said}")),
            error => error,
        })
    }

    /// The images of its containers, each with its namespace.
    fn containers(&self, shell: &Shell) -> Result<Vec<(Option<String>, String)>, CommandError> {
        let engine = self.program();
        if !self.kind.has_namespaces() {
            let answer = shell.ask(&format!(r#"{engine} ps --format "{{{{.Image}}}}""#))?;
            return Ok(answer.lines().map(|image| (None, image.to_owned())).collect());
        }
        let answer = shell.ask(&format!(
            r#"all=$({engine} namespaces ls -q) && for n in $all; do {engine} -n $n containers ls | sed "1d; s/^/$n /"; done"#
        ))?;
        let rows = answer.lines().map(|row| Vec::from_iter(row.split_whitespace()));
        let rows = rows.filter(|words| words.len() > 2 && !FOREIGN_NAMESPACES.contains(&words[0]));
        Ok(rows.map(|words| (Some(words[0].to_owned()), words[2].to_owned())).collect())
    }

    /// The options that choose it.
    fn options(&self) -> String {
        let into = format!("--into {}", self.kind.name());
        match (&self.namespace, self.kind) {
            (Some(namespace), kind) if kind.is_kubernetes() && namespace == KUBERNETES => into,
            (Some(namespace), _) => format!("{into} --namespace {namespace}"),
            (None, EngineKind::Podman) if self.uses_sudo => format!("{into} --sudo"),
            (None, EngineKind::Podman) => format!("{into} --sudo=false"),
            (None, _) => into,
        }
    }
}

/// The programs of a machine, and the signs of [`SURVEY`].
pub(crate) struct Survey(Vec<String>);

impl Survey {
    pub(crate) fn take(shell: &Shell) -> Result<Self, Failure> {
        let failure = |error: CommandError| error.failure("cannot run a shell");
        let ask =
            || shell.ask(&SURVEY.join("; ")).map(|answer| Self(answer.lines().map(str::to_owned).collect()));
        let survey = ask().map_err(failure)?;
        // `ctr` may only be a part of a docker that is elsewhere.
        let lacks_k3s = survey.has("k3s-has-pods") && !survey.has("k3s") && !survey.has(RKE2_CTR);
        if (survey.has("docker") || survey.has("podman")) && !lacks_k3s {
            return Ok(survey);
        }
        shell.add_login_path().and_then(|()| ask()).map_err(failure)
    }

    fn has(&self, word: &str) -> bool {
        self.0.iter().any(|own| own == word)
    }

    /// The stores that the choice allows, in the order of preference.
    pub(crate) fn stores(&self, choice: &StoreChoice) -> Result<Vec<Store>, Failure> {
        let is_wanted = |kind: &EngineKind| match choice.engine {
            Some(EngineKind::Containerd) => kind.has_namespaces(),
            Some(wanted) => wanted == *kind,
            None => choice.namespace.is_none() || kind.has_namespaces(),
        };
        let mut stores = Vec::new();
        for kind in EngineKind::ALL.into_iter().filter(is_wanted).filter(|kind| self.has(kind.program())) {
            let namespace = choice.namespace.clone().or(kind.is_kubernetes().then(|| KUBERNETES.to_owned()));
            stores.push(Store { kind, uses_sudo: choice.sudo == Some(true), namespace });
            if kind == EngineKind::Podman && choice.sudo.is_none() && self.has("root-has-conmon") {
                stores.push(Store { kind, uses_sudo: true, namespace: None });
            }
        }
        // `ctr` may be that of k3s, and otherwise waits ten seconds for a socket.
        if stores.len() > 1 && !self.has("ctr-listens") {
            stores.retain(|store| store.kind != EngineKind::Containerd);
        }
        if stores.is_empty() {
            let usual = if choice.namespace.is_some() { "ctr or k3s" } else { "docker, podman, ctr or k3s" };
            let missing = choice.engine.map_or(usual, EngineKind::program);
            return Err(Failure::failed(format!("there is no {missing} on the PATH of its shell")));
        }
        Ok(stores)
    }

    /// The store for images with these names.
    pub(crate) fn choose(
        &self,
        shell: &Shell,
        choice: &StoreChoice,
        names: &[&TaggedName],
    ) -> Result<Store, Failure> {
        let stores = self.stores(choice)?;
        let reaches_pods = self.has("ctr-is-of-k3s") || stores.iter().any(|store| store.kind.is_kubernetes());
        if self.has("k3s-has-pods") && !reaches_pods && choice.engine.is_none() {
            return Err(Failure::failed("k3s or RKE2 runs there, but its program is not found").hint(
                format!("put `k3s` on the PATH, let the user run {RKE2_CTR}, or {}", how_to_choose(&stores)),
            ));
        }
        if let [only] = &stores[..]
            && (only.kind != EngineKind::Containerd || only.namespace.is_some())
        {
            return Ok(only.clone());
        }
        let mut busy = Vec::new();
        for store in &stores {
            let parts = self.busy_parts(shell, choice, store.clone()).map_err(|error| {
                let failure = error.failure(&format!("{} does not answer", store.kind.name()));
                if stores.len() == 1 {
                    return failure;
                }
                failure.hint(format!("it may run the containers; {}", how_to_choose(&stores)))
            });
            busy.extend(parts?);
        }
        Ok(busiest(busy, names)?.unwrap_or_else(|| stores[0].clone()))
    }

    /// The store, or each of its namespaces, if it has containers.
    fn busy_parts(
        &self,
        shell: &Shell,
        choice: &StoreChoice,
        mut store: Store,
    ) -> Result<Vec<Busy>, CommandError> {
        let has_signs = match store.kind {
            EngineKind::K3s | EngineKind::Rke2 => self.has("k3s-has-pods"),
            EngineKind::Containerd => self.has("ctr-has-pods"),
            EngineKind::Podman | EngineKind::Docker => false,
        };
        // Every docker has a containerd that is closed to its users, and sudo reports those who may not use it.
        if store.kind.has_namespaces() && !has_signs && self.has("docker") && !self.has("ctr-is-open") {
            return Ok(Vec::new());
        }
        let containers = match store.with_access(choice, |store| store.containers(shell)) {
            Ok(containers) => containers,
            Err(CommandError::Failed(said)) if self.is_idle(store.kind, &said) => return Ok(Vec::new()),
            Err(error) => return Err(error),
        };
        let mut parts = Vec::<Busy>::new();
        if store.kind.is_kubernetes() && has_signs {
            parts.push(Busy { store: store.clone(), images: Vec::new() });
        }
        for (namespace, image) in containers {
            if store.namespace.is_some() && store.namespace != namespace {
                continue;
            }
            match parts.iter_mut().find(|part| part.store.namespace == namespace) {
                Some(part) => part.images.push(image),
                None => parts.push(Busy { store: Store { namespace, ..store.clone() }, images: vec![image] }),
            }
        }
        Ok(parts)
    }

    /// Whether an engine that has failed with this message certainly runs no containers.
    fn is_idle(&self, kind: EngineKind, message: &str) -> bool {
        let is_stopped = NOT_LISTENING.iter().any(|words| message.to_lowercase().contains(words));
        match kind {
            EngineKind::Docker => is_stopped,
            // Each of its containers has a process `conmon`.
            EngineKind::Podman => !self.has("has-conmon"),
            EngineKind::Containerd => is_stopped && !self.has("ctr-has-pods"),
            EngineKind::K3s | EngineKind::Rke2 => !self.has("k3s-has-pods"),
        }
    }
}

fn how_to_choose<'a>(stores: impl IntoIterator<Item = &'a Store>) -> String {
    let options = Vec::from_iter(stores.into_iter().map(|store| format!("`{}`", store.options())));
    format!("choose one with {}", options.join(" or "))
}

/// The one store that runs these repositories, or else anything; `None` if nothing runs.
fn busiest(mut busy: Vec<Busy>, names: &[&TaggedName]) -> Result<Option<Store>, Failure> {
    let is_sent = |image: &String| {
        let image = TaggedName::parse(image.split('@').next().unwrap_or_default());
        image.is_some_and(|image| names.iter().any(|name| is_same_repository(name, &image)))
    };
    if busy.iter().any(|one| one.images.iter().any(is_sent)) {
        busy.retain(|one| one.images.iter().any(is_sent));
    }
    if busy.len() > 1 {
        return Err(Failure::failed("it runs containers from several image stores")
            .hint(how_to_choose(busy.iter().map(|one| &one.store))));
    }
    Ok(busy.pop().map(|one| one.store))
}

/// Whether an image of an engine belongs to the repository of `name`. podman puts short names below `localhost/`.
pub(crate) fn is_same_repository(name: &TaggedName, other: &TaggedName) -> bool {
    other.complete == name.complete || other.complete.strip_prefix("localhost/") == Some(&name.typed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_store_that_runs_the_repository_wins_and_otherwise_the_user_chooses() {
        let choose = |name: &str| {
            let busy = |kind, uses_sudo, namespace: Option<&str>, image: &str| Busy {
                store: Store { kind, uses_sudo, namespace: namespace.map(str::to_owned) },
                images: vec![image.to_owned(), "both:1".to_owned()],
            };
            let stores = vec![
                busy(EngineKind::Podman, true, None, "localhost/you/app:1"),
                busy(EngineKind::Containerd, false, Some("k8s.io"), "docker.io/library/web:1"),
            ];
            let chosen = busiest(stores, &[&TaggedName::parse(name).unwrap()]);
            chosen.map_or_else(|failure| failure.hint.unwrap(), |store| store.unwrap().options())
        };
        assert_eq!(choose("you/app:2"), "--into podman --sudo");
        assert_eq!(choose("web:2"), "--into containerd --namespace k8s.io");
        for name in ["both:2", "new:1"] {
            assert_eq!(
                choose(name),
                "choose one with `--into podman --sudo` or `--into containerd --namespace k8s.io`"
            );
        }
    }
}
