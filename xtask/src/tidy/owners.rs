//! Owners: which crates may use certain dependencies and system interfaces.

use super::crates::Crate;
use super::finding::Finding;
use super::source::{RustFile, words};

/// Packages that only these folders may depend on. `deny.toml` checks the same for
/// dependencies of third-party crates.
const PACKAGES: &[(&[&str], &[&str])] = &[
    (&["async-trait"], &["serve/s3", "core/store"]),
    (&["redb"], &["core/meta"]),
    (&["aws-lc-sys"], &["base/sha256"]),
    (&["libz-rs-sys"], &["base/inflate"]),
    (
        &["reqwest"],
        &[
            "base/http",
            "base/telemetry",
            "sources/upstream",
            "core/access",
            "serve/tls",
            "sources/ndn",
            "workers/webhooks",
        ],
    ),
    (&["tokio-tungstenite"], &["sources/ndn"]),
    (&["instant-acme"], &["serve/tls"]),
    (&["rcgen"], &["serve/tls", "net/transport"]),
    (&["x509-parser"], &["serve/tls", "net/transport", "core/trust", "app/config", "app/cli"]),
    (
        &["hyper", "hyper-util"],
        &[
            "serve/api",
            "base/grpc",
            "base/http",
            "serve/drivers",
            "serve/proxy",
            "sources/engines",
            "net/peers",
            "net/swarm",
            "app/cli",
            "testkit",
            "testkit/load",
        ],
    ),
    (
        &["rustls", "tokio-rustls"],
        &["serve/api", "serve/tls", "net/transport", "base/http", "app/config", "app/node", "app/cli"],
    ),
    (&["clap", "clap_complete", "clap_mangen"], &["app/cli", "app/config"]),
    (&["tracing-subscriber"], &["app/node", "app/cli", "base/telemetry", "simulation"]),
    (
        &[
            "opentelemetry",
            "opentelemetry-http",
            "opentelemetry-otlp",
            "opentelemetry_sdk",
            "tracing-opentelemetry",
        ],
        &["base/telemetry"],
    ),
    (&["opentelemetry-proto"], &["tests"]),
    (&["tonic"], &["base/grpc"]),
    (&["toml"], &["app/config", "app/node", "app/cli", "xtask"]),
    (&["prometheus-client", "getrandom"], &["base/runtime"]),
    (&["bcrypt", "hmac", "ldap3"], &["core/access"]),
    (&["object_store"], &["core/store"]),
    (&["openraft"], &["net/cluster"]),
    (&["libp2p", "libp2p-stream"], &["net/transport"]),
    (&["s3s"], &["serve/s3"]),
    (&["pgp", "pem", "cbor4ii"], &["core/trust"]),
    (&["bt_bencode"], &["serve/legacy"]),
];

const ONLY_TESTS: &str = "this exists only for tests";

/// Paths in code that only files with these prefixes may use. Tests may use all.
const USES: &[(&str, &[&str], &str)] = &[
    (
        "std::fs",
        &["base/runtime/src/disk/real", "serve/mount/", "xtask/", "testkit/", "build.rs"],
        "use Disk of dockless_runtime",
    ),
    ("reqwest::Client::builder", &["base/http/"], "use dockless_http::client"),
    ("reqwest::Client::new", &[], "use dockless_http::client"),
    (
        "dockless_runtime::simulation",
        // These use libraries or settings that take no runtime as an argument, so they ask for the simulated one.
        &[
            "testkit/",
            "simulation/",
            "core/meta/examples/",
            "net/cluster/src/raft_runtime.rs",
            "core/store/src/bucket/client.rs",
            "base/http/src/send.rs",
            "app/config/src/host_name.rs",
            // These lower the cost of password hashes for simulated nodes, which no setting must be able to do.
            "core/access/src/htpasswd.rs",
            "serve/agent/src/password.rs",
        ],
        ONLY_TESTS,
    ),
    ("Caller::with_rules", &[], ONLY_TESTS),
    ("Caller::with_push_token", &[], ONLY_TESTS),
    ("tokio::fs", &[], "use Disk of dockless_runtime"),
    ("hyper::server", &["base/grpc/", "serve/", "testkit/"], "only the servers in serve/ accept connections"),
    ("hyper_util::server", &["serve/", "testkit/"], "only the servers in serve/ accept connections"),
    (
        "hyper::client",
        &["base/grpc/", "base/http/", "sources/", "net/", "app/", "testkit/"],
        "only the crates in sources/ and net/ and the command line connect to others",
    ),
    (
        "InternalRegistry",
        &["core/", "net/", "workers/", "app/node/", "sources/distribution/src/takeover.rs"],
        "code that serves clients reads through a Gate",
    ),
    ("manifest_record", &["core/", "net/", "app/node/"], "code that serves clients reads through a Gate"),
    (
        "for_read_back",
        &["core/registry/", "serve/common/src/call.rs"],
        "only Call::gate_for_tools exempts a client from the trust policy",
    ),
    (
        "owner_gate",
        &[
            "core/registry/",
            "serve/legacy/src/appc/keys.rs",
            "serve/mount/",
            "serve/s3/src/store.rs",
            "sources/distribution/src/takeover.rs",
            "app/node/",
        ],
        "use the gate of the request's caller",
    ),
    (
        "std::env::var",
        &["app/config/", "base/http/src/proxy", "xtask/", "testkit/", "simulation/", "build.rs"],
        "only app/config reads the environment",
    ),
];

/// Finds dependencies that belong to other crates.
pub(crate) fn check_dependencies(crates: &[Crate]) -> Vec<Finding> {
    let mut findings = Vec::new();
    for one in crates.iter().filter(|one| one.folder != super::features::FOLDER) {
        for dependency in &one.dependencies {
            let owners = PACKAGES.iter().find(|(names, _)| names.contains(&dependency.name.as_str()));
            let Some((_, owners)) = owners else { continue };
            if !owners.contains(&one.folder.as_str()) {
                let rule = format!("{} may only be used by {}", dependency.name, owners[0]);
                findings.push(Finding::refuse(one.manifest(), rule));
            }
        }
    }
    findings
}

/// Finds paths in code that belong to other files.
pub(crate) fn check_uses(source: &RustFile<'_>) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (number, line) in source.code.lines().enumerate() {
        if source.in_test(number) {
            continue;
        }
        for (path, places, instead) in USES {
            let allowed = places.iter().any(|place| source.path.starts_with(place));
            if !allowed && (!words(line, path).is_empty() || imports(line, path)) {
                findings.push(Finding::refuse(
                    format!("{}:{}", source.path, number + 1),
                    format!("{path}: {instead}"),
                ));
            }
        }
    }
    findings
}

/// Whether a line imports `path` through a list in braces: `use std::{fs, io};`.
fn imports(line: &str, path: &str) -> bool {
    let Some((parent, last)) = path.rsplit_once("::") else { return false };
    let Some(list) = line.split_once(&format!("use {parent}::{{")).map(|(_, list)| list) else {
        return false;
    };
    !words(list, last).is_empty()
}
