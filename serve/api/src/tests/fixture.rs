//! A node in memory, with short functions for requests.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use dockless_common::connection::{Connection, Peer, Scheme};
use dockless_meta::MemoryLedger;
use dockless_oci::Digest;
use dockless_registry::access::{Access, Action, Pattern, Rule};
use dockless_registry::{LedgerAccounts, Parts, Registry, Source};
use dockless_runtime::disk::write_file_durable;
use dockless_runtime::simulation::Simulation;
use dockless_runtime::{Disk as _, MetricRegistry, Runtime};
use dockless_store::MemoryStore;
use http::{HeaderMap, Request, StatusCode};
use http_body_util::{BodyExt as _, Full};
use serde_json::Value;

use crate::{Handler, HandlerParts, NodeFacts, OpenTo, Settings, Telemetry};

/// The users `alice:secret` and `bob:hunter2`, with bcrypt at its lowest cost.
const HTPASSWD: &str = "alice:$2y$05$pmSmFUWRsxz8WqigIjVXquFkHN1JWSYnpOqQZBRRpAqEfR2f.0k06\n\
                        bob:$2y$05$Ghud5urZ7Hv60dCpqKB6PeJaWT/Um8l8smA8KhPTKOTfiTDfspyLG\n";

/// The media type of the pushed manifests.
pub(super) const OCI_MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";

pub(super) struct Node {
    pub(super) simulation: Simulation,
    pub(super) handler: Arc<Handler>,
    pub(super) connection: Connection,
}

pub(super) struct Answer {
    pub(super) status: StatusCode,
    pub(super) headers: HeaderMap,
    pub(super) body: Bytes,
}

/// The client of the tests is on another machine.
pub(super) fn trusting() -> Settings {
    Settings { open_to: OpenTo::Network, ..Settings::default() }
}

impl Node {
    /// A node without access control that serves these clients.
    pub(super) fn open_to(open_to: OpenTo) -> Self {
        let settings = Settings { open_to, ..Settings::default() };
        Self::new(Simulation::new(7), Access::anonymous(), settings, Default::default(), Vec::new())
    }

    /// A node without access control.
    pub(super) fn open() -> Self {
        let simulation = Simulation::new(7);
        Self::new(
            simulation,
            Access::anonymous(),
            trusting(),
            dockless_registry::Settings::default(),
            Vec::new(),
        )
    }

    /// A node without access control, with other settings of the registry.
    pub(super) fn with(registry: dockless_registry::Settings) -> Self {
        Self::new(Simulation::new(7), Access::anonymous(), trusting(), registry, Vec::new())
    }

    /// A node where alice may do everything, bob may pull `team/**`, and everybody may pull `public/**`.
    pub(super) fn guarded() -> Self {
        Self::guarded_with(Settings::default())
    }

    /// As [`Node::guarded`], with other settings of the handler.
    pub(super) fn guarded_with(settings: Settings) -> Self {
        Self::guarded_with_sources(settings, |_| Vec::new())
    }

    /// As [`Node::guarded_with`], with sources.
    pub(super) fn guarded_with_sources(
        settings: Settings,
        sources: impl FnOnce(&Runtime) -> Vec<Arc<dyn Source>>,
    ) -> Self {
        let simulation = Simulation::new(7);
        let sources = sources(&simulation.runtime());
        let access = access(&simulation, &[], Default::default());
        Self::new(simulation, access, settings, dockless_registry::Settings::default(), sources)
    }

    /// As [`Node::guarded`], with additional rules and other settings of access control.
    pub(super) fn guarded_by(
        rules: &[(&str, &str, &[Action])],
        settings: dockless_registry::access::Settings,
    ) -> Self {
        let simulation = Simulation::new(7);
        let access = access(&simulation, rules, settings);
        Self::new(simulation, access, Settings::default(), dockless_registry::Settings::default(), Vec::new())
    }

    /// As [`Node::guarded`], with other settings of access control and of the handler.
    pub(super) fn guarded_by_with(
        of_access: dockless_registry::access::Settings,
        settings: Settings,
    ) -> Self {
        let simulation = Simulation::new(7);
        let access = access(&simulation, &[], of_access);
        Self::new(simulation, access, settings, dockless_registry::Settings::default(), Vec::new())
    }

    fn new(
        simulation: Simulation,
        access: Access,
        settings: Settings,
        registry: dockless_registry::Settings,
        sources: Vec<Arc<dyn Source>>,
    ) -> Self {
        let runtime = simulation.runtime();
        let metrics = Arc::new(MetricRegistry::new());
        let ledger = MemoryLedger::new();
        access.connect(Arc::new(LedgerAccounts(ledger.clone())));
        let parts = Parts {
            ledger,
            blobs: MemoryStore::new(runtime.clone(), dockless_store::Settings::default()),
            runtime: runtime.clone(),
            settings: registry,
            sources,
            names: None,
            metrics: &metrics,
        };
        let facts = NodeFacts { version: "1.2.3".to_owned(), ..NodeFacts::default() };
        let handler = Handler::new(HandlerParts {
            registry: Registry::new(parts),
            access: Arc::new(access),
            runtime,
            settings,
            metrics,
            tls: None,
            facts,
            swarm: None,
            keys: Some("/keys".into()),
            telemetry: Telemetry::default(),
        });
        let peer = Peer::Tcp("192.0.2.1:4711".parse().unwrap());
        Self { simulation, handler: handler.unwrap(), connection: Connection::new(peer, Scheme::Http, false) }
    }

    /// Sends `METHOD TARGET` with headers and a body.
    pub(super) fn send(&self, line: &str, headers: &[(&str, &str)], body: impl Into<Bytes>) -> Answer {
        let (method, target) = line.split_once(' ').unwrap();
        let body = body.into();
        let mut request = Request::builder().method(method).uri(target);
        if headers.iter().all(|(name, _)| *name != "host") {
            request = request.header("host", "node.example:5000");
        }
        if !body.is_empty() {
            request = request.header("content-length", body.len());
        }
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let request = request.body(Full::new(body)).unwrap();
        self.simulation.block_on(async {
            let response = self.handler.handle(request, &self.connection).await;
            let (parts, body) = response.into_parts();
            let body = body.collect().await.unwrap().to_bytes();
            Answer { status: parts.status, headers: parts.headers, body }
        })
    }

    /// Sends `METHOD TARGET` without headers and body.
    pub(super) fn ask(&self, line: &str) -> Answer {
        self.send(line, &[], Bytes::new())
    }

    /// Sends `METHOD TARGET` as a user.
    pub(super) fn ask_as(&self, authorization: &str, line: &str) -> Answer {
        self.send(line, &[("authorization", authorization)], Bytes::new())
    }

    /// Pushes a blob in one request.
    pub(super) fn push_blob(&self, repository: &str, bytes: &[u8]) -> Digest {
        let digest = Digest::sha256(bytes);
        let line = format!("POST /v2/{repository}/blobs/uploads/?digest={digest}");
        self.send(&line, &[], bytes.to_vec()).expect(201);
        digest
    }

    /// Pushes a manifest for a tag or digest.
    pub(super) fn push_manifest(&self, repository: &str, reference: &str, bytes: &[u8]) -> Answer {
        let line = format!("PUT /v2/{repository}/manifests/{reference}");
        self.send(&line, &[("content-type", OCI_MANIFEST)], bytes.to_vec())
    }
}

/// The rules of [`Node::guarded`], and `further` ones.
fn access(
    simulation: &Simulation,
    further: &[(&str, &str, &[Action])],
    settings: dockless_registry::access::Settings,
) -> Access {
    let disk = simulation.disk();
    disk.create_dir_all(Path::new("/etc")).unwrap();
    write_file_durable(&*disk, Path::new("/etc/htpasswd"), HTPASSWD.as_bytes(), true).unwrap();
    let usual: [(&str, &str, &[Action]); 3] = [
        ("alice", "**", &Action::ALL),
        ("bob", "team/**", &[Action::Pull]),
        ("anonymous", "public/**", &[Action::Pull]),
    ];
    let rule = |(user, pattern, actions): &(&str, &str, &[Action])| Rule {
        users: vec![(*user).to_owned()],
        repositories: vec![Pattern::parse(pattern).unwrap()],
        actions: actions.to_vec(),
    };
    let rules = usual.iter().chain(further).map(rule).collect();
    Access::from_htpasswd(simulation.runtime(), "/etc/htpasswd".into(), rules, [1; 32], settings).unwrap()
}

impl Answer {
    /// Checks the status.
    #[track_caller]
    pub(super) fn expect(self, status: u16) -> Self {
        assert_eq!(self.status.as_u16(), status, "{}", String::from_utf8_lossy(&self.body));
        self
    }

    /// Checks that it is an error with this code, in the usual format.
    #[track_caller]
    pub(super) fn expect_error(self, status: u16, code: &str) -> Self {
        let answer = self.expect(status);
        assert_eq!(answer.header("content-type"), "application/json");
        assert_eq!(answer.json()["errors"][0]["code"], code);
        answer
    }

    /// The value of a header; empty if it is missing.
    pub(super) fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", |value| value.to_str().unwrap())
    }

    pub(super) fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap()
    }
}

/// An image manifest. `note` makes its bytes unique.
pub(super) fn manifest(note: &str) -> Vec<u8> {
    let config = Digest::sha256(b"{}");
    format!(
        r#"{{"schemaVersion":2,"mediaType":"{OCI_MANIFEST}","config":{{"mediaType":"application/vnd.oci.empty.v1+json","digest":"{config}","size":2,"urls":["https://example.org/config"]}},"layers":[],"annotations":{{"note":"{note}"}}}}"#
    )
    .into_bytes()
}
