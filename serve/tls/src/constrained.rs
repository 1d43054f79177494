//! A copy of a node's CA certificate that is valid for one host only.
//!
//! A node's CA can sign for any name, so it must not be in a store that programs use for all hosts. The copy has the
//! same subject and key, with name constraints (RFC 5280, section 4.2.1.10).

use std::net::IpAddr;

use aws_lc_rs::digest::{SHA256, digest};
use rcgen::{
    BasicConstraints, CertificateParams, CidrSubnet, ExtendedKeyUsagePurpose, GeneralSubtree, IsCa, Issuer,
    KeyPair, KeyUsagePurpose, NameConstraints, PKCS_ED25519, SubjectPublicKeyInfo,
};
use rustls::pki_types::CertificateDer;

use super::addresses::is_dns_name;
use super::authority::{SUBJECT, name};
use super::given::parse;
use super::named::LOOPBACK;

/// What precedes the seed of an Ed25519 key in PKCS#8 (RFC 8410, section 7).
const ED25519_PREFIX: [u8; 16] = [0x30, 0x2e, 2, 1, 0, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 4, 0x22, 4, 0x20];

/// The copy for a host name without its subdomains, or for an address and loopback. The same input gives the same bytes.
/// `None` if `authority` is not that of a node, or `host` is neither.
#[must_use]
pub fn constrained_authority(authority: &CertificateDer<'_>, host: &str) -> Option<CertificateDer<'static>> {
    let original = parse(authority)?;
    let subject = original.subject().iter_common_name().next()?.as_str().ok()?;
    if subject != SUBJECT {
        return None;
    }
    let host = host.to_ascii_lowercase();
    let seed = digest(&SHA256, &[&authority[..], host.as_bytes()].concat());
    let mut params = CertificateParams::default();
    params.distinguished_name = name(SUBJECT);
    params.serial_number = Some([&[0x40], &seed.as_ref()[..15]].concat().into());
    params.not_before = original.validity().not_before.to_datetime();
    params.not_after = original.validity().not_after.to_datetime();
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    params.name_constraints = Some(constraints(host)?);
    // Nobody checks the signature of a trusted certificate, and nobody trusts this key, so it need not be secret.
    let signer = [&ED25519_PREFIX[..], seed.as_ref()].concat();
    let signer = KeyPair::from_pkcs8_der_and_sign_algo(&signer.into(), &PKCS_ED25519).ok()?;
    let mut issuer = CertificateParams::default();
    issuer.distinguished_name = name("dockless trust");
    let key = SubjectPublicKeyInfo::from_der(original.public_key().raw).ok()?;
    params.signed_by(&key, &Issuer::new(issuer, signer)).ok().map(Into::into)
}

fn constraints(host: String) -> Option<NameConstraints> {
    if let Ok(address) = host.parse::<IpAddr>() {
        let only = |address| match address {
            IpAddr::V4(address) => CidrSubnet::V4(address.octets(), [0xff; 4]),
            IpAddr::V6(address) => CidrSubnet::V6(address.octets(), [0xff; 16]),
        };
        let addresses = [address].into_iter().chain(LOOPBACK).map(only).map(GeneralSubtree::IpAddress);
        // Without a permitted name, all would be. This one never resolves (RFC 6761, section 6.4).
        let no_name = GeneralSubtree::DnsName("invalid".to_owned());
        let permitted_subtrees = addresses.chain([no_name]).collect();
        return Some(NameConstraints { permitted_subtrees, excluded_subtrees: Vec::new() });
    }
    if !is_dns_name(&host) {
        return None;
    }
    Some(NameConstraints {
        excluded_subtrees: vec![
            GeneralSubtree::DnsName(format!(".{host}")),
            GeneralSubtree::IpAddress(CidrSubnet::V4([0; 4], [0; 4])),
            GeneralSubtree::IpAddress(CidrSubnet::V6([0; 16], [0; 16])),
        ],
        permitted_subtrees: vec![GeneralSubtree::DnsName(host)],
    })
}
