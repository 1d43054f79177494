//! `dockless serve --domain` without an authority. `tests/clients/certificates.rs` has one.

use dockless_runtime::disk::{RealDisk, write_file_durable};
use dockless_testkit::Process;
use dockless_testkit::command::{on, run_with};
use dockless_testkit::process::{Options, free_port};

const DIRECTORY: &str = "DOCKLESS_TLS_ACME_DIRECTORY";

/// A directory on this machine where nothing listens.
fn unreachable() -> String {
    format!("https://127.0.0.1:{}/directory", free_port())
}

/// The options of a node with a public name, whose authority does not answer.
pub(crate) fn with_domain(further: &[&str]) -> Options {
    let arguments = ["--domain", "registry.example.org"].iter().chain(further).map(|word| (*word).to_owned());
    let environment = vec![(DIRECTORY.to_owned(), unreachable())];
    Options { arguments: arguments.collect(), environment, ..Options::default() }
}

#[test]
fn invalid_settings_are_refused() {
    let (data, directory) = (tempfile::tempdir().unwrap(), unreachable());
    let serve = ["serve", "--listen", "127.0.0.1:0", "--accounts", "--data", data.path().to_str().unwrap()];
    let refused = |variables: &[(&str, &str)], flags: &[&str], cause: &str| {
        let variables = [&[(DIRECTORY, directory.as_str())], variables].concat();
        run_with(&variables, &[&serve, flags].concat()).expect(2).assert_stderr(cause);
    };
    for name in ["https://a.example.org", "a.example.org:443", "*.example.org", "registry", "192.0.2.1", ""] {
        refused(&[], &["--domain", name], "is not a full host name");
    }
    let domain = ["--domain", "a.example.org"];
    refused(&[], &["--domain", "a.example.org", "--plain-http"], "turns TLS off");
    refused(&[("DOCKLESS_TLS_CERTIFICATE", "a"), ("DOCKLESS_TLS_KEY", "b")], &domain, "remove one of them");
    refused(&[(DIRECTORY, &directory.replace("https", "http"))], &domain, "begins with `https://`");
    refused(&[("DOCKLESS_TLS_ACME_CA", "/dev/null")], &domain, "`tls.acme_ca`");
}

#[test]
fn a_public_name_needs_logins_or_open_at_each_start() {
    let node = Process::start(&with_domain(&["--open"]));
    let data = node.data();
    let _kept = node.stop();
    let serve =
        ["serve", "--listen", "127.0.0.1:0", "--domain", "a.example.org", "--data", data.to_str().unwrap()];
    run_with(&[(DIRECTORY, &unreachable())], &serve).expect(2).assert_stderr("no logins are configured");
}

#[tokio::test]
async fn the_settings_of_the_registry_cannot_open_a_public_name() {
    let node = Process::start(&Options::default());
    let (data, file) = (node.data(), node.directory().path().join("settings.toml"));
    let apply = |text: &str| {
        write_file_durable(&RealDisk, &file, text.as_bytes(), true).unwrap();
        on(&data, &["settings", "apply", file.to_str().unwrap()])
    };
    apply("access.accounts = true").expect(0);
    let node = Process::start_in(node.stop().1, &with_domain(&[]));
    apply("access.open = true").expect(0);
    node.client().get("/v2/").send().await.expect(401);
    assert!(on(&data, &["status"]).expect(0).stdout.contains("needs logins because it has `tls.domains`"));
}

#[tokio::test]
async fn a_node_whose_authority_is_away_serves_and_warns() {
    let node = Process::start(&with_domain(&["--accounts"]));
    let logged = node.stderr_line("registry.example.org has no certificate yet");
    assert!(logged.contains("Connection refused"), "{logged}");
    let ready = node.client().get("/readyz").send().await.expect(200).json();
    assert_eq!(ready["warnings"][0]["code"], "certificate");
    assert!(on(&node.data(), &["status"]).expect(0).stdout.contains("registry.example.org: none yet"));
}
