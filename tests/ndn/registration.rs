//! Signed registrations, and the variables of `NDNts`. The keys and certificates were made with `NDNts`.

use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use dockless_ndn::protocol::tlv::Reader;
use dockless_ndn::protocol::{
    Data, DataFields, Interest, InterestFields, LpPacket, Signer, Verifier, keychain,
};
use dockless_runtime::clock::real::RealClock;
use dockless_runtime::disk::read_file;
use dockless_runtime::timeout;
use dockless_testkit::command::run_with;
use tokio::net::UdpSocket;

use super::*;

/// The time limit for a packet on a loaded machine.
const PATIENCE: Duration = Duration::from_secs(60);

const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../sources/ndn/fixtures");

const SERVE: [&str; 6] = ["ndn", "serve", "--registry", "http://127.0.0.1:1", "--name", "/example"];

fn certificate(text: &str) -> Data {
    let letters: String = text.split_whitespace().collect();
    Data::decode(&BASE64_STANDARD.decode(letters).unwrap().into()).unwrap()
}

/// Acts as NFD with `localhop_security`: fetches the certificate that a registration names from its sender.
async fn verify_registration(router: &UdpSocket) {
    let receive = async || {
        let mut bytes = vec![0; 9000];
        let (length, sender) =
            timeout(&RealClock::new(), PATIENCE, router.recv_from(&mut bytes)).await.unwrap().unwrap();
        bytes.truncate(length);
        (LpPacket::decode(&bytes.into()).unwrap().payload, sender)
    };
    let own = certificate(include_str!("../../sources/ndn/fixtures/server.ndncert"));
    let (registration, sender) = receive().await;
    router.send_to(&InterestFields::default().encode(&own.name), sender).await.unwrap();
    while receive().await.0 != own.wire {}

    let name = Interest::decode(&registration).unwrap().name.split_last().unwrap().0;
    let mut fields = Reader::new(Reader::new(&registration).read().unwrap().unwrap().value);
    let fields = Vec::from_iter(std::iter::from_fn(|| fields.read().unwrap()));
    let [.., parameters, info, signature] = &fields[..] else { panic!("the registration is not signed") };
    assert!(info.value.windows(own.name.value().len()).any(|part| part == &own.name.value()[..]));
    let signed = [&name.value()[..], parameters.wire, info.wire].concat();
    assert!(Verifier::new(&own.content).unwrap().verifies(3, &signed, signature.value));
}

#[tokio::test]
async fn a_registration_is_signed_with_the_key_of_a_flag_or_of_a_node() {
    let (key, own) = (format!("{FIXTURES}/server.key"), format!("{FIXTURES}/server.ndncert"));
    let router = async || {
        let router = UdpSocket::bind(loopback()).await.unwrap();
        (format!("udp://{}", router.local_addr().unwrap()), router)
    };
    let (uplink, socket) = router().await;
    let flags = ["--uplink", &uplink, "--registration-key", &key, "--registration-certificate", &own];
    let _server = Process::start_command(loopback(), &[&SERVE[..], &flags].concat());
    verify_registration(&socket).await;

    let (uplink, socket) = router().await;
    let _node = configured(&format!(
        "[ndn]\nname = '/example'\nfaces = ['{uplink}']\nserve = ['**']\nregistration_key = '{key}'\n\
         registration_certificates = ['{own}']"
    ));
    verify_registration(&socket).await;
}

#[test]
fn a_key_chain_gives_the_key_under_the_name_of_its_issued_certificate() {
    let read = |file| read_file(&RealDisk, format!("{FIXTURES}/keychain/{file}").as_ref(), 1 << 20).unwrap();
    let (keys, certificates) = (read(keychain::KEYS_FILE), read(keychain::CERTIFICATES_FILE));
    let signer = |name: &str| {
        let identity = keychain::identity(&keys, &certificates, &name.parse().unwrap());
        identity.map(|identity| identity.signer)
    };
    let own = certificate(include_str!("../../sources/ndn/fixtures/server.ndncert"));
    let key = signer("/example").unwrap();
    let signed = Data::decode(&DataFields::default().encode(&own.name, b"", &key)).unwrap();
    assert!(signed.is_signed_by(&Verifier::new(&own.content).unwrap()));
    assert!(matches!(key, Signer::Key(key) if format!("{key:?}").contains(&own.name.to_string())));
    assert_eq!(signer("/other").unwrap().kind(), 5);
    assert!(signer("/nobody").is_err());
}

#[test]
fn what_cannot_work_is_refused_by_name() {
    for (name, value, cause) in [
        ("NDNTS_UPLINK", "autoconfig:", "`autoconfig:` is not supported"),
        ("NDNTS_UPLINK", "ndndpdk-memif:", "is not supported"),
        ("NDNTS_UPLINK", "unix:///nowhere/a?backup=/nowhere/b", "`fallback=/PATH`"),
        ("NDNTS_NFDREG", "no", "0, 1, false or true"),
        ("NDNTS_NFDREGANN", "1", "not supported"),
        ("NDNTS_PKTTRACE", "true", "not supported"),
        ("NDNTS_NDNDPDK_LOCAL", "127.0.0.1", "not supported"),
        ("NDNTS_KEY", "/example", "NDNTS_KEYCHAIN is not set"),
        ("NDNTS_KEYCHAIN", FIXTURES, "it has no key"),
    ] {
        let refused = run_with(&[(name, value)], &SERVE).expect(2);
        [name, cause].into_iter().for_each(|part| refused.assert_stderr(part));
    }
    let (key, other) = (format!("{FIXTURES}/server.key"), format!("{FIXTURES}/root.ndncert"));
    let flags = ["--registration-key", &key, "--registration-certificate", &other];
    run_with(&[], &[&SERVE[..], &flags].concat()).expect(2).assert_stderr("none of the certificates");
}
