//! Data: named content with a signature.

use std::time::Duration;

use aws_lc_rs::digest::{SHA256, digest};
use bytes::Bytes;

use super::interest::{name, offset, outer};
use super::name::{Name, kind};
use super::signature::{self, SIGNATURE_TYPE, Signer, Verifier};
use super::tlv::{self, Fields, Malformed};

/// The type of Data.
pub const DATA: u32 = 6;
const META_INFO: u32 = 0x14;
const CONTENT: u32 = 0x15;
const SIGNATURE_INFO: u32 = 0x16;
const SIGNATURE_VALUE: u32 = 0x17;
const ORDER: [u32; 5] = [super::name::NAME, META_INFO, CONTENT, SIGNATURE_INFO, SIGNATURE_VALUE];
const CONTENT_TYPE: u32 = 0x18;
const FRESHNESS: u32 = 0x19;
const FINAL_BLOCK: u32 = 0x1A;
const META_ORDER: [u32; 3] = [CONTENT_TYPE, FRESHNESS, FINAL_BLOCK];
const SIGNATURE_ORDER: [u32; 2] = [SIGNATURE_TYPE, signature::KEY_LOCATOR];

/// The types of content.
pub mod content_type {
    /// Bytes.
    pub const BLOB: u64 = 0;
    /// The producer does not have what was asked for.
    pub const NACK: u64 = 3;
}

/// Data that was received.
#[derive(Clone, Debug)]
pub struct Data {
    pub name: Name,
    /// The type of its content.
    pub content_type: u64,
    /// How long a cache may answer with it when fresh Data is asked for.
    pub freshness: Duration,
    /// The last component of the name of the last segment.
    pub final_block: Option<Bytes>,
    pub content: Bytes,
    /// The whole packet.
    pub wire: Bytes,
    signature_kind: u64,
    signed: Bytes,
    signature: Bytes,
}

impl Data {
    /// Reads a packet.
    ///
    /// # Errors
    /// If it is no valid Data.
    pub fn decode(wire: &Bytes) -> Result<Self, Malformed> {
        let value = outer(wire, DATA, "not Data")?;
        let mut fields = Fields::new(value, &ORDER);
        let mut data = Self {
            name: name(wire, fields.read()?)?,
            content_type: content_type::BLOB,
            freshness: Duration::ZERO,
            final_block: None,
            content: Bytes::new(),
            wire: wire.clone(),
            signature_kind: signature::kind::NULL,
            signed: Bytes::new(),
            signature: Bytes::new(),
        };
        // Such a name would answer an Interest for another packet with this digest.
        if data.name.components().any(|component| component.kind == kind::IMPLICIT_DIGEST) {
            return Err(Malformed("the name of Data has an implicit digest"));
        }
        while let Some(field) = fields.read()? {
            match field.kind {
                META_INFO => data.read_meta_info(field.value)?,
                CONTENT => data.content = wire.slice_ref(field.value),
                SIGNATURE_INFO => {
                    let kind = Fields::new(field.value, &SIGNATURE_ORDER).read()?;
                    let kind = kind.filter(|kind| kind.kind == SIGNATURE_TYPE);
                    data.signature_kind = kind.ok_or(Malformed("a signature has no type"))?.number()?;
                    let end = offset(value, field.wire) + field.wire.len();
                    data.signed = wire.slice_ref(&value[..end]);
                }
                SIGNATURE_VALUE => data.signature = wire.slice_ref(field.value),
                _ => {}
            }
        }
        if data.signed.is_empty() {
            return Err(Malformed("Data has no signature"));
        }
        Ok(data)
    }

    fn read_meta_info(&mut self, value: &[u8]) -> Result<(), Malformed> {
        let mut fields = Fields::new(value, &META_ORDER);
        while let Some(field) = fields.read()? {
            match field.kind {
                CONTENT_TYPE => self.content_type = field.number()?,
                FRESHNESS => self.freshness = Duration::from_millis(field.number()?),
                _ => self.final_block = Some(self.wire.slice_ref(field.value)),
            }
        }
        Ok(())
    }

    /// The number of the last segment, if stated.
    #[must_use]
    pub fn final_segment(&self) -> Option<u64> {
        let name = Name::decode(self.final_block.clone()?).ok()?;
        let mut components = name.components();
        components.next()?.segment().filter(|_| components.next().is_none())
    }

    /// The name with the SHA-256 of this packet.
    #[must_use]
    pub fn full_name(&self) -> Name {
        self.name.with(kind::IMPLICIT_DIGEST, digest(&SHA256, &self.wire).as_ref())
    }

    /// Whether it was signed with the key of `verifier`.
    #[must_use]
    pub fn is_signed_by(&self, verifier: &Verifier) -> bool {
        verifier.verifies(self.signature_kind, &self.signed, &self.signature)
    }

    /// Whether it has a digest as its signature, and the right one.
    #[must_use]
    pub fn has_right_digest(&self) -> bool {
        self.signature_kind == signature::kind::DIGEST
            && digest(&SHA256, &self.signed).as_ref() == &self.signature[..]
    }
}

/// What Data states besides its name and its content.
#[derive(Clone, Copy, Debug, Default)]
pub struct DataFields {
    /// The type of its content.
    pub content_type: u64,
    /// How long a cache may answer with it when fresh Data is asked for.
    pub freshness: Duration,
    /// The number of the last segment.
    pub final_segment: Option<u64>,
}

/// The most bytes that type and length of a packet up to 64 KiB need.
const HEADER_BYTES_MAX: usize = 4;

impl DataFields {
    /// Writes and signs Data.
    #[must_use]
    pub fn encode(&self, name: &Name, content: &[u8], signer: &Signer) -> Bytes {
        // Space for the header, whose length is known only after signing.
        let mut wire = Vec::with_capacity(name.value().len() + content.len() + 256);
        wire.resize(HEADER_BYTES_MAX, 0);
        tlv::put(&mut wire, super::name::NAME, name.value());
        let mut meta = Vec::with_capacity(32);
        if self.content_type != content_type::BLOB {
            tlv::put_number(&mut meta, CONTENT_TYPE, self.content_type);
        }
        if !self.freshness.is_zero() {
            let freshness = u64::try_from(self.freshness.as_millis()).unwrap_or(u64::MAX);
            tlv::put_number(&mut meta, FRESHNESS, freshness);
        }
        if let Some(last) = self.final_segment {
            let last = Name::default().with_number(kind::SEGMENT, last);
            tlv::put(&mut meta, FINAL_BLOCK, last.value());
        }
        if !meta.is_empty() {
            tlv::put(&mut wire, META_INFO, &meta);
        }
        tlv::put(&mut wire, CONTENT, content);
        tlv::put(&mut wire, SIGNATURE_INFO, &signer.info());
        let signature = signer.sign(&wire[HEADER_BYTES_MAX..]);
        tlv::put(&mut wire, SIGNATURE_VALUE, &signature);
        let mut header = Vec::with_capacity(HEADER_BYTES_MAX);
        tlv::put_header(&mut header, DATA, wire.len() - HEADER_BYTES_MAX);
        let Some(start) = HEADER_BYTES_MAX.checked_sub(header.len()) else {
            // Longer than any packet may be: only from a caller with too much content.
            return tlv::element(DATA, &wire[HEADER_BYTES_MAX..]).into();
        };
        wire[start..HEADER_BYTES_MAX].copy_from_slice(&header);
        Bytes::from(wire).slice(start..)
    }
}
