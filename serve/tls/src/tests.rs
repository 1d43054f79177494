//! Certificates on a simulated machine: created, kept, renewed and replaced.

mod given;

use std::path::Path;
use std::time::Duration;

use dockless_runtime::disk::{read_file, write_file_durable};
use dockless_runtime::simulation::Simulation;
use dockless_runtime::{Clock as _, Disk as _, shutdown};
use rustls::client::danger::ServerCertVerifier as _;
use rustls::pki_types::CertificateDer;

use super::*;

const DAY_MS: i64 = 86_400_000;

fn own(simulation: &Simulation, names: &[&str]) -> Arc<Certificates> {
    let names: Vec<String> = names.iter().map(|&name| name.to_owned()).collect();
    simulation.block_on(Certificates::own(&simulation.runtime(), Path::new("/keys"), &names)).unwrap()
}

fn leaf(certificates: &Certificates) -> Vec<u8> {
    certificates.served.current.read().key.cert[0].to_vec()
}

#[test]
fn the_authority_and_the_leaf_survive_a_restart() {
    let simulation = Simulation::new(1);
    let first = own(&simulation, &["registry.example.org"]);
    let again = own(&simulation, &["registry.example.org"]);
    assert_eq!((first.trust(), leaf(&first)), (again.trust(), leaf(&again)));
    assert!(first.trust().own && first.trust().fingerprint.len() == 95);
    let text =
        String::from_utf8(read_file(&*simulation.disk(), Path::new("/keys/authority.pem"), 1 << 20).unwrap());
    assert_eq!(text.unwrap(), first.trust().pem);
}

#[test]
fn a_new_machine_name_causes_a_new_leaf() {
    let simulation = Simulation::new(1);
    let first = own(&simulation, &[]);
    let bytes = leaf(&first);
    let (_, certificate) = x509_parser::parse_x509_certificate(&bytes).unwrap();
    let names = certificate.subject_alternative_name().unwrap().unwrap().value.general_names.clone();
    let names = names.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ");
    assert!(names.contains("localhost") && names.contains("7f:00:00:01"), "{names}");
    let second = own(&simulation, &["other.example.org", "10.9.8.7"]);
    assert_ne!(leaf(&second), bytes);
    assert_eq!(second.trust(), first.trust(), "the authority must not change");
}

/// The names in the certificate for a client that requests `name`.
fn shown_to(certificates: &Certificates, name: &str) -> String {
    let key = certificates.served.for_name(Some(name));
    let (_, leaf) = x509_parser::parse_x509_certificate(&key.cert[0]).unwrap();
    let names = leaf.subject_alternative_name().unwrap().unwrap().value.general_names.clone();
    names.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ")
}

#[test]
fn a_client_may_ask_for_any_name() {
    let simulation = Simulation::new(1);
    let certificates = own(&simulation, &["*.example.org"]);
    let hub = certificates.served.for_name(Some("hub.lan"));
    assert_eq!(shown_to(&certificates, "Hub.LAN"), "DNSName(hub.lan)");
    assert!(Arc::ptr_eq(&hub, &certificates.served.for_name(Some("hub.lan"))), "made once");
    hub.keys_match().unwrap();
    for name in ["localhost", "a.example.org", "a.b.example.org"] {
        assert_eq!(shown_to(&certificates, name), format!("DNSName({name})"));
    }
    for number in 0..200 {
        certificates.served.for_name(Some(&format!("n{number}.lan")));
    }
    let named = certificates.served.current.read().named.clone().unwrap();
    assert_eq!(named.issued.len(), 100);
}

/// Whether a client that trusts `root` accepts the certificate for a name or address.
fn accepts(
    simulation: &Simulation,
    certificates: &Certificates,
    root: &CertificateDer<'static>,
    name: &str,
) -> bool {
    let mut roots = rustls::RootCertStore::empty();
    roots.add(root.clone()).unwrap();
    let provider = Arc::new(aws_lc_rs::default_provider());
    let verifier = rustls::client::WebPkiServerVerifier::builder_with_provider(roots.into(), provider);
    let now =
        rustls::pki_types::UnixTime::since_unix_epoch(Duration::from_millis(simulation.clock().unix_ms()));
    let served = &certificates.served;
    let key =
        name.parse().map_or_else(|_| served.for_name(Some(name)), |address| served.for_address(address));
    let chain = &key.cert;
    let name = name.try_into().unwrap();
    verifier.build().unwrap().verify_server_cert(&chain[0], &chain[1..], &name, &[], now).is_ok()
}

#[test]
fn the_authority_is_valid_for_any_name_and_its_constrained_copy_for_one() {
    let simulation = Simulation::new(1);
    simulation.clock().jump_wall(1_800_000_000_000);
    let certificates = own(&simulation, &["hub"]);
    let root = certificates.served.for_name(None).cert[1].clone();
    let constrained = constrained_authority(&root, "Hub").unwrap();
    for name in ["localhost", "registry.lan", "hub", "app.hub", "github", "127.0.0.1"] {
        assert!(accepts(&simulation, &certificates, &root, name), "{name}");
        assert_eq!(accepts(&simulation, &certificates, &constrained, name), name == "hub", "{name}");
    }
    assert_eq!(constrained_authority(&root, "hub"), Some(constrained));
    assert_eq!(constrained_authority(&root, "a b"), None);
}

#[test]
fn the_copy_for_an_address_is_valid_for_no_other_host() {
    let simulation = Simulation::new(1);
    simulation.clock().jump_wall(1_800_000_000_000);
    let certificates = own(&simulation, &["hub"]);
    let root = certificates.served.for_name(None).cert[1].clone();
    let hosts = ["10.9.8.7", "10.9.8.6", "fd00::1", "hub"];
    for trusted in ["10.9.8.7", "fd00::1"] {
        let constrained = constrained_authority(&root, trusted).unwrap();
        for host in hosts {
            assert!(accepts(&simulation, &certificates, &root, host), "{host}");
            assert_eq!(accepts(&simulation, &certificates, &constrained, host), host == trusted, "{host}");
        }
    }
}

#[test]
fn a_client_behind_nat_or_a_proxy_gets_all_addresses() {
    let simulation = Simulation::new(1);
    for (given, local) in [(&["203.0.113.7"][..], "10.9.8.7"), (&[], "127.0.0.1")] {
        let certificates = own(&simulation, given);
        assert_eq!(
            certificates.served.for_address(local.parse().unwrap()).cert[0].to_vec(),
            leaf(&certificates)
        );
    }
}

#[test]
fn spellings_of_one_name_count_once() {
    let simulation = Simulation::new(1);
    let names = ["FD00:0:0::1", "fd00::1", "::ffff:10.9.8.7", "Registry.Example.org"];
    let first = own(&simulation, &names);
    simulation.block_on(first.refresh()).unwrap();
    assert_eq!(leaf(&own(&simulation, &names)), leaf(&first), "the existing certificate is sufficient");
}

#[test]
fn names_invalid_in_certificates_are_refused() {
    let simulation = Simulation::new(1);
    let open = |names: Vec<String>| {
        let runtime = simulation.runtime();
        let opened = simulation.block_on(Certificates::own(&runtime, Path::new("/keys"), &names));
        opened.err().unwrap().to_string()
    };
    for bad in ["not a name", "https://a", "a:5000", ""] {
        let error = open(vec![bad.to_owned()]);
        assert!(error.contains("tls.names") && error.contains(&format!("`{bad}`")), "{error}");
    }
    let many = (0..101).map(|number| format!("n{number}")).collect();
    assert!(open(many).contains("more than 100"));
}

#[test]
fn the_leaf_is_renewed_before_it_expires() {
    let simulation = Simulation::new(1);
    let certificates = own(&simulation, &[]);
    let before = leaf(&certificates);
    let (trigger, stopping) = shutdown();
    let (running, config) = (certificates.clone(), certificates.server_config());
    simulation.runtime().spawn("renewal", async move { running.keep_fresh(stopping).await });
    simulation.clock().jump_wall(50 * DAY_MS);
    simulation.run_for(Duration::from_secs(60));
    assert_eq!(leaf(&certificates), before, "it is valid for another forty days");
    simulation.clock().jump_wall(15 * DAY_MS);
    simulation.run_for(Duration::from_secs(60));
    assert_ne!(leaf(&certificates), before);
    assert!(Arc::ptr_eq(&config, &certificates.server_config()));
    trigger.trigger();
}

#[test]
fn foreign_files_are_never_replaced() {
    let simulation = Simulation::new(1);
    own(&simulation, &[]);
    let disk = simulation.disk();
    write_file_durable(&*disk, Path::new("/keys/authority.pem"), b"something else", false).unwrap();
    let failed = simulation.block_on(Certificates::own(&simulation.runtime(), Path::new("/keys"), &[]));
    assert!(matches!(failed, Err(TlsError::Unusable { .. })), "{failed:?}");
    disk.remove(Path::new("/keys/authority.key")).unwrap();
    let failed = simulation.block_on(Certificates::own(&simulation.runtime(), Path::new("/keys"), &[]));
    assert!(matches!(failed, Err(TlsError::Unusable { .. })), "{failed:?}");
}

/// A self-signed certificate and its key, in `/given`.
fn give(simulation: &Simulation, name: &str, with_key: bool) {
    let made = rcgen::generate_simple_self_signed(vec![name.to_owned()]).unwrap();
    let disk = simulation.disk();
    disk.create_dir_all(Path::new("/given")).unwrap();
    write_file_durable(&*disk, Path::new("/given/cert.pem"), made.cert.pem().as_bytes(), false).unwrap();
    if with_key {
        let key = made.signing_key.serialize_pem();
        write_file_durable(&*disk, Path::new("/given/key.pem"), key.as_bytes(), true).unwrap();
    }
}

#[test]
fn given_files_are_read_again_when_they_change() {
    let simulation = Simulation::new(1);
    let open = || {
        let (certificate, key) = (Path::new("/given/cert.pem"), Path::new("/given/key.pem"));
        simulation.block_on(Certificates::given(&simulation.runtime(), certificate, key))
    };
    assert!(matches!(open(), Err(TlsError::File { .. })));
    give(&simulation, "one.example.org", true);
    let certificates = open().unwrap();
    assert!(!certificates.trust().own);
    let one = leaf(&certificates);
    give(&simulation, "two.example.org", false);
    assert!(simulation.block_on(certificates.refresh()).is_err(), "the key belongs to the other certificate");
    assert_eq!(leaf(&certificates), one, "the old one is still used");
    give(&simulation, "two.example.org", true);
    simulation.block_on(certificates.refresh()).unwrap();
    assert_ne!(leaf(&certificates), one);
}

/// The first and last day of the certificate that clients trust.
fn trusted_days(certificates: &Certificates) -> (String, String) {
    let (_, pem) = x509_parser::pem::parse_x509_pem(certificates.trust().pem.as_bytes()).unwrap();
    let validity = pem.parse_x509().unwrap().validity().clone();
    let day = |time: x509_parser::time::ASN1Time| time.to_datetime().date().to_string();
    (day(validity.not_before), day(validity.not_after))
}

#[test]
fn a_wrong_clock_at_first_start_does_not_limit_the_authority() {
    let years = |number: i64| number * 365 * DAY_MS;
    for (wrong, last) in [(-years(70), "2045-01-01"), (years(10), "")] {
        let simulation = Simulation::new(1);
        simulation.clock().jump_wall(wrong);
        let before = own(&simulation, &[]).trust();
        simulation.clock().jump_wall(-wrong);
        let certificates = own(&simulation, &[]);
        assert_eq!((certificates.trust(), certificates.problem()), (before, None));
        let days = trusted_days(&certificates);
        assert_eq!(days.0, "2025-01-01");
        assert!(days.1.starts_with(last) && days.1.as_str() > "2044", "{days:?}");
    }
}

/// Writes an authority that is valid in these years to `/keys`.
fn put_authority(simulation: &Simulation, years: (i32, i32)) {
    let key = rcgen::KeyPair::generate().unwrap();
    let mut params = rcgen::CertificateParams::default();
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Constrained(0));
    params.not_before = rcgen::date_time_ymd(years.0, 1, 1);
    params.not_after = rcgen::date_time_ymd(years.1, 1, 1);
    let pem = params.self_signed(&key).unwrap().pem();
    let disk = simulation.disk();
    disk.create_dir_all(Path::new("/keys")).unwrap();
    write_file_durable(&*disk, Path::new("/keys/authority.pem"), pem.as_bytes(), false).unwrap();
    write_file_durable(&*disk, Path::new("/keys/authority.key"), key.serialize_pem().as_bytes(), true)
        .unwrap();
}

#[test]
fn only_an_authority_that_was_never_valid_is_replaced() {
    let simulation = Simulation::new(1);
    put_authority(&simulation, (1970, 1990));
    let certificates = own(&simulation, &[]);
    assert_eq!((trusted_days(&certificates).0.as_str(), certificates.problem()), ("2025-01-01", None));
    for (years, said) in [((2100, 2120), "only from 2100-01-01 on"), ((2025, 2026), "expired on 2026-01-01")]
    {
        let simulation = Simulation::new(1);
        put_authority(&simulation, years);
        simulation.clock().jump_wall(2 * 365 * DAY_MS);
        let certificates = own(&simulation, &[]);
        assert_eq!(trusted_days(&certificates).0, format!("{}-01-01", years.0), "clients may trust it");
        let problem = certificates.problem().unwrap();
        assert!(problem.contains(said) && problem.contains("`authority.key`"), "{problem}");
    }
}
