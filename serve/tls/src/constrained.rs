//! A copy of a node's CA certificate that is valid for one host only.
//!
//! A node's CA can sign for any name, so it must not be in a store that programs use for all hosts. The copy has the
//! same subject and key, with name constraints (RFC 5280, section 4.2.1.10).

use std::net::IpAddr;

use aws_lc_rs::digest::{SHA256, digest};
use rcgen::{
    BasicConstraints, CertificateParams, CidrSubnet, ExtendedKeyUsagePurpose, GeneralSubtree, IsCa, Issuer,
    KeyPair, KeyUsagePurpose, NameConstraints, PKCS_ED25519, SerialNumber, SubjectPublicKeyInfo,
};
use rustls::pki_types::CertificateDer;
use x509_parser::certificate::X509Certificate;

use super::addresses::is_dns_name;
use super::authority::{SUBJECT, name, serial};
use super::given::parse;
use super::leaf;
use super::named::{LOOPBACK, NamedLeaves};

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
    let mut names = vec![host];
    if names[0].parse::<IpAddr>().is_ok() {
        names.extend(LOOPBACK.map(|address| address.to_string()));
    }
    let params = constrained_copy(&original, &names, [&[0x40], &seed.as_ref()[..15]].concat().into())?;
    // Nobody checks the signature of a trusted certificate, and nobody trusts this key, so it need not be secret.
    let signer = [&ED25519_PREFIX[..], seed.as_ref()].concat();
    let signer = KeyPair::from_pkcs8_der_and_sign_algo(&signer.into(), &PKCS_ED25519).ok()?;
    let mut issuer = CertificateParams::default();
    issuer.distinguished_name = name("dockless trust");
    let key = SubjectPublicKeyInfo::from_der(original.public_key().raw).ok()?;
    params.signed_by(&key, &Issuer::new(issuer, signer)).ok().map(Into::into)
}

/// The copy in PEM for a host that a browser has asked for. Browsers import only an authority that has signed itself.
pub(super) fn for_browsers(leaves: &NamedLeaves, host: &str) -> Option<String> {
    let mut names = vec![host.to_ascii_lowercase()];
    if host.parse::<IpAddr>().is_ok() {
        // An address may get the leaf with all names of the machine, and each of them must be permitted.
        names.extend(LOOPBACK.map(|address| address.to_string()));
        names.extend(leaf::names_of(&parse(leaves.default_leaf.cert.first()?)?));
        names.sort();
        names.dedup();
    }
    let original = leaves.authority.der()?;
    let params = constrained_copy(&parse(&original)?, &names, serial(&*leaves.entropy))?;
    params.self_signed(&leaves.authority.key).ok().map(|copy| copy.pem())
}

fn constrained_copy(
    original: &X509Certificate<'_>,
    names: &[String],
    serial: SerialNumber,
) -> Option<CertificateParams> {
    let mut params = CertificateParams::default();
    params.distinguished_name = name(SUBJECT);
    params.serial_number = Some(serial);
    params.not_before = original.validity().not_before.to_datetime();
    params.not_after = original.validity().not_after.to_datetime();
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    params.name_constraints = Some(constraints(names)?);
    Some(params)
}

/// Permits exactly these addresses and host names. `None` if one is neither.
fn constraints(names: &[String]) -> Option<NameConstraints> {
    let (mut permitted, mut excluded) = (Vec::new(), Vec::new());
    for name in names {
        match name.parse::<IpAddr>() {
            Ok(IpAddr::V4(address)) => {
                permitted.push(GeneralSubtree::IpAddress(CidrSubnet::V4(address.octets(), [0xff; 4])))
            }
            Ok(IpAddr::V6(address)) => {
                permitted.push(GeneralSubtree::IpAddress(CidrSubnet::V6(address.octets(), [0xff; 16])))
            }
            Err(_) if is_dns_name(name) => {
                permitted.push(GeneralSubtree::DnsName(name.clone()));
                let subdomains = format!(".{name}");
                if !names.iter().any(|other| other.ends_with(&subdomains)) {
                    excluded.push(GeneralSubtree::DnsName(subdomains));
                }
            }
            Err(_) => return None,
        }
    }
    // A kind of name of which none is permitted would have no constraint at all.
    let is_address = |subtree: &GeneralSubtree| matches!(subtree, GeneralSubtree::IpAddress(_));
    if permitted.iter().all(is_address) {
        // It never resolves (RFC 6761, section 6.4).
        permitted.push(GeneralSubtree::DnsName("invalid".to_owned()));
    } else if !permitted.iter().any(is_address) {
        excluded.push(GeneralSubtree::IpAddress(CidrSubnet::V4([0; 4], [0; 4])));
        excluded.push(GeneralSubtree::IpAddress(CidrSubnet::V6([0; 16], [0; 16])));
    }
    Some(NameConstraints { permitted_subtrees: permitted, excluded_subtrees: excluded })
}
