//! Interests: requests for Data.

use std::time::Duration;

use aws_lc_rs::digest::{SHA256, digest};
use bytes::Bytes;

use super::name::{NAME, Name, kind};
use super::signature::Signer;
use super::tlv::{self, Element, Fields, Malformed, Reader};

/// The type of an Interest.
pub const INTEREST: u32 = 5;
const CAN_BE_PREFIX: u32 = 0x21;
const MUST_BE_FRESH: u32 = 0x12;
const FORWARDING_HINT: u32 = 0x1E;
const NONCE: u32 = 0x0A;
const LIFETIME: u32 = 0x0C;
const HOP_LIMIT: u32 = 0x22;
const PARAMETERS: u32 = 0x24;
const SIGNATURE_INFO: u32 = 0x2C;
const SIGNATURE_VALUE: u32 = 0x2E;
const ORDER: [u32; 10] = [
    NAME,
    CAN_BE_PREFIX,
    MUST_BE_FRESH,
    FORWARDING_HINT,
    NONCE,
    LIFETIME,
    HOP_LIMIT,
    PARAMETERS,
    SIGNATURE_INFO,
    SIGNATURE_VALUE,
];

const SIGNATURE_NONCE: u32 = 0x26;
const SIGNATURE_TIME: u32 = 0x28;

/// The lifetime of an Interest that states none.
pub const LIFETIME_DEFAULT: Duration = Duration::from_secs(4);

/// An Interest that was received.
#[derive(Clone, Debug)]
pub struct Interest {
    /// The name that is asked for.
    pub name: Name,
    /// Whether Data with a longer name is an answer.
    pub can_be_prefix: bool,
    /// Whether only fresh Data is an answer.
    pub must_be_fresh: bool,
    /// Recognises an Interest that returns to a forwarder.
    pub nonce: Option<[u8; 4]>,
    /// How long an answer is useful.
    pub lifetime: Duration,
    /// How many more forwarders may pass the Interest on.
    pub hop_limit: Option<u8>,
    /// The whole packet.
    pub wire: Bytes,
    /// Where in `wire` the hop limit is.
    hop_limit_at: usize,
    /// Where in `wire` a nonce belongs.
    nonce_at: usize,
}

impl Interest {
    /// Reads a packet.
    ///
    /// # Errors
    /// If it is no valid Interest, or its parameters do not have the digest in its name.
    pub fn decode(wire: &Bytes) -> Result<Self, Malformed> {
        let value = outer(wire, INTEREST, "not an Interest")?;
        let mut fields = Fields::new(value, &ORDER);
        let name = name(wire, fields.read()?)?;
        let mut interest = Self {
            nonce_at: offset(wire, name.value()) + name.value().len(),
            name,
            can_be_prefix: false,
            must_be_fresh: false,
            nonce: None,
            lifetime: LIFETIME_DEFAULT,
            hop_limit: None,
            wire: wire.clone(),
            hop_limit_at: 0,
        };
        let mut parameters = None;
        while let Some(field) = fields.read()? {
            let start = offset(wire, field.wire);
            match field.kind {
                CAN_BE_PREFIX => interest.can_be_prefix = true,
                MUST_BE_FRESH => interest.must_be_fresh = true,
                NONCE => {
                    let nonce =
                        field.value.try_into().map_err(|_| Malformed("a nonce is not 4 bytes long"))?;
                    interest.nonce = Some(nonce);
                }
                LIFETIME => interest.lifetime = Duration::from_millis(field.number()?),
                HOP_LIMIT => {
                    let [limit] = field.value else {
                        return Err(Malformed("a hop limit is not 1 byte long"));
                    };
                    interest.hop_limit = Some(*limit);
                    interest.hop_limit_at = offset(wire, field.value);
                }
                PARAMETERS => parameters = Some(start),
                _ => {}
            }
            if matches!(field.kind, CAN_BE_PREFIX | MUST_BE_FRESH | FORWARDING_HINT) {
                interest.nonce_at = start + field.wire.len();
            }
        }
        let stated = interest.name.components().find(|part| part.kind == kind::PARAMETERS_DIGEST);
        let actual = parameters.map(|start| digest(&SHA256, &wire[start..]));
        if stated.map(|stated| stated.value) != actual.as_ref().map(AsRef::as_ref) {
            return Err(Malformed("the parameters of an Interest do not have the digest in its name"));
        }
        Ok(interest)
    }

    /// The packet for the next forwarder: with a nonce, and with the hop limit that is left.
    #[must_use]
    pub fn forwarded(&self, new_nonce: [u8; 4], hop_limit: Option<u8>) -> Bytes {
        if self.nonce.is_some() && hop_limit == self.hop_limit {
            return self.wire.clone();
        }
        let mut wire = self.wire.to_vec();
        if let Some(hop_limit) = hop_limit.filter(|_| self.hop_limit.is_some()) {
            wire[self.hop_limit_at] = hop_limit;
        }
        if self.nonce.is_none() {
            wire.splice(self.nonce_at..self.nonce_at, tlv::element(NONCE, &new_nonce));
        }
        let value_at = offset(&self.wire, outer(&self.wire, INTEREST, "").unwrap_or_default());
        tlv::element(INTEREST, &wire[value_at..]).into()
    }
}

/// What an Interest asks for besides its name.
#[derive(Clone, Copy, Debug, Default)]
pub struct InterestFields {
    /// Whether Data with a longer name is an answer.
    pub can_be_prefix: bool,
    /// Whether only fresh Data is an answer.
    pub must_be_fresh: bool,
    /// New for each Interest, also for a repeated one.
    pub nonce: [u8; 4],
    /// How long an answer is useful; 4 s by default.
    pub lifetime: Option<Duration>,
}

impl InterestFields {
    /// Writes an Interest for `name`.
    #[must_use]
    pub fn encode(&self, name: &Name) -> Bytes {
        self.encode_with(name, &[])
    }

    /// Writes a signed Interest (format v0.3) without parameters. `time` are milliseconds since 1970, which must
    /// increase with each Interest of a key.
    #[must_use]
    pub fn encode_signed(&self, name: &Name, time: u64, signature_nonce: [u8; 8], signer: &Signer) -> Bytes {
        let mut signed = tlv::element(PARAMETERS, &[]);
        let mut info = signer.info();
        tlv::put(&mut info, SIGNATURE_NONCE, &signature_nonce);
        tlv::put_number(&mut info, SIGNATURE_TIME, time);
        tlv::put(&mut signed, SIGNATURE_INFO, &info);
        let signature = signer.sign(&[&name.value()[..], &signed].concat());
        tlv::put(&mut signed, SIGNATURE_VALUE, &signature);
        let name = name.with(kind::PARAMETERS_DIGEST, digest(&SHA256, &signed).as_ref());
        self.encode_with(&name, &signed)
    }

    fn encode_with(&self, name: &Name, tail: &[u8]) -> Bytes {
        let mut value = name.to_element();
        if self.can_be_prefix {
            tlv::put(&mut value, CAN_BE_PREFIX, &[]);
        }
        if self.must_be_fresh {
            tlv::put(&mut value, MUST_BE_FRESH, &[]);
        }
        tlv::put(&mut value, NONCE, &self.nonce);
        if let Some(lifetime) = self.lifetime {
            tlv::put_number(&mut value, LIFETIME, u64::try_from(lifetime.as_millis()).unwrap_or(u64::MAX));
        }
        value.extend_from_slice(tail);
        tlv::element(INTEREST, &value).into()
    }
}

/// The value of the one element in `wire`, which must have the type `kind`.
pub(super) fn outer<'a>(wire: &'a [u8], kind: u32, error: &'static str) -> Result<&'a [u8], Malformed> {
    let element = Reader::new(wire).read()?.filter(|element| element.kind == kind);
    let element = element.filter(|element| element.wire.len() == wire.len());
    Ok(element.ok_or(Malformed(error))?.value)
}

/// The name, which must be the first field of a packet.
pub(super) fn name(wire: &Bytes, field: Option<Element<'_>>) -> Result<Name, Malformed> {
    let field = field.filter(|field| field.kind == NAME && !field.value.is_empty());
    Name::decode(wire.slice_ref(field.ok_or(Malformed("a packet does not begin with a name"))?.value))
}

/// Where `part` begins in `whole`.
pub(super) fn offset(whole: &[u8], part: &[u8]) -> usize {
    part.as_ptr().addr() - whole.as_ptr().addr()
}
