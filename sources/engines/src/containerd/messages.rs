//! The messages of containerd's API, with only the fields that are used. The numbers are those of its `.proto` files.

use std::collections::BTreeMap;
use std::fmt::Debug;

use bytes::Bytes;
use prost::Message;

/// Any message of which only the text in field 1 matters: a name, id, digest, filter or version.
#[derive(Message)]
pub(crate) struct Text {
    #[prost(string, tag = 1)]
    pub(crate) text: String,
}

/// A response that wraps one message in field 1.
#[derive(Message)]
pub(crate) struct One<T: Message + Default + Debug> {
    #[prost(message, required, tag = 1)]
    pub(crate) item: T,
}

/// A response that lists messages in field 1. A `List<()>` counts them without allocating.
#[derive(Message)]
pub(super) struct List<T: Message + Default + Debug> {
    #[prost(message, repeated, tag = 1)]
    pub(super) items: Vec<T>,
}

/// `google.protobuf.FieldMask`.
#[derive(Message)]
pub(super) struct FieldMask {
    #[prost(string, repeated, tag = 1)]
    pub(super) paths: Vec<String>,
}

/// A request to create an object, or to update the fields in the mask.
#[derive(Message)]
pub(super) struct Change<T: Message + Default + Debug> {
    #[prost(message, required, tag = 1)]
    pub(super) item: T,
    #[prost(message, optional, tag = 2)]
    pub(super) mask: Option<FieldMask>,
}

/// `introspection.v1.Plugin`.
#[derive(Message)]
pub(super) struct Plugin {
    #[prost(btree_map = "string, string", tag = 5)]
    pub(super) exports: BTreeMap<String, String>,
}

/// `images.v1.Image`.
#[derive(Message)]
pub(super) struct Image {
    #[prost(string, tag = 1)]
    pub(super) name: String,
    #[prost(message, required, tag = 3)]
    pub(super) target: Descriptor,
}

/// `types.Descriptor`.
#[derive(Message)]
pub(super) struct Descriptor {
    #[prost(string, tag = 1)]
    pub(super) media_type: String,
    #[prost(string, tag = 2)]
    pub(super) digest: String,
    #[prost(uint64, tag = 3)]
    pub(super) size: u64,
}

/// `content.v1.Info`.
#[derive(Message)]
pub(super) struct Info {
    #[prost(string, tag = 1)]
    pub(super) digest: String,
    #[prost(uint64, tag = 2)]
    pub(super) size: u64,
    #[prost(btree_map = "string, string", tag = 5)]
    pub(super) labels: BTreeMap<String, String>,
}

/// `content.v1.ReadContentResponse`.
#[derive(Message)]
pub(super) struct ReadResponse {
    #[prost(bytes = "bytes", tag = 2)]
    pub(super) data: Bytes,
}

/// `content.v1.WriteContentRequest`.
#[derive(Message)]
pub(super) struct WriteRequest {
    #[prost(int32, tag = 1)]
    pub(super) action: i32,
    #[prost(string, tag = 2)]
    pub(super) reference: String,
    #[prost(uint64, tag = 3)]
    pub(super) total: u64,
    #[prost(string, tag = 4)]
    pub(super) expected: String,
    #[prost(uint64, tag = 5)]
    pub(super) offset: u64,
    #[prost(bytes = "bytes", tag = 6)]
    pub(super) data: Bytes,
}

/// `content.v1.WriteContentResponse`.
#[derive(Message)]
pub(crate) struct WriteResponse {
    #[prost(uint64, tag = 4)]
    pub(crate) offset: u64,
}

/// `leases.v1.CreateRequest`.
#[derive(Message)]
pub(super) struct CreateLease {
    #[prost(btree_map = "string, string", tag = 3)]
    pub(super) labels: BTreeMap<String, String>,
}

/// `leases.v1.DeleteRequest`.
#[derive(Message)]
pub(super) struct DeleteLease {
    #[prost(string, tag = 1)]
    pub(super) id: String,
    #[prost(bool, tag = 2)]
    pub(super) sync: bool,
}

impl From<&str> for Text {
    fn from(text: &str) -> Self {
        Self { text: text.to_owned() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The recorded response of containerd 1.6.20 to `Get`.
    const RECORDED: &[u8] = b"\n\xf9\x01\n\rghcr.io/x/y:2\x1a\xcb\x01\n*application/vnd.oci.image.manifest.v1+json\x12Gsha256:706fa2f108c6a22f17ebde122792682f129681146e53b18b95252f5245a49979\x18\xcd\x05*&\n!org.opencontainers.image.ref.name\x12\x012*)\n\x18io.containerd.image.name\x12\rghcr.io/x/y:2:\x0c\x08\x82\xb1\x87\xd8\x06\x10\xc2\x83\xae\x9c\x02B\x0c\x08\xd2\xb9\x87\xd8\x06\x10\xa1\xb1\xa8\xb7\x01";
    /// Recorded responses of containerd 1.6.20 to the messages of a write.
    const STATED: &[u8] = b"\x12\x0c\x08\xb6\xf2\x87\xd8\x06\x10\xa6\xa4\xff\xb2\x01\x1a\x0c\x08\xb6\xf2\x87\xd8\x06\x10\xa6\xa4\xff\xb2\x01(\xa7\x022Gsha256:e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";
    const COMMITTED: &[u8] = b"\x08\x02\x12\x0c\x08\xb6\xf2\x87\xd8\x06\x10\xa6\xa4\xff\xb2\x01\x1a\x0c\x08\xb6\xf2\x87\xd8\x06\x10\xa6\xa4\xff\xb2\x01 \xa7\x02(\xa7\x022Gsha256:04ff794d596556bf83776f19d915d0a12fbf1adeebab878e7a594fe5d8bb1417";
    /// The recorded response to a new lease.
    const LEASED: &[u8] = b"\nR\n\x0e371497534-gSW1\x12\x0c\x08\xb6\xf2\x87\xd8\x06\x10\xb5\xa6\x95\xb1\x01\x1a2\n\x17containerd.io/gc.expire\x12\x172026-11-21T21:04:06.37Z";

    #[test]
    fn recorded_answers_are_parsed() {
        let Image { name, target } = One::decode(RECORDED).unwrap().item;
        let digest = "sha256:706fa2f108c6a22f17ebde122792682f129681146e53b18b95252f5245a49979";
        assert_eq!((&*name, &*target.digest, target.size), ("ghcr.io/x/y:2", digest, 717));
    }

    #[test]
    fn answers_to_changes_are_parsed() {
        assert_eq!(One::<Text>::decode(LEASED).unwrap().item.text, "371497534-gSW1");
        assert_eq!(WriteResponse::decode(STATED).unwrap().offset, 0);
        assert_eq!(WriteResponse::decode(COMMITTED).unwrap().offset, 295);
    }

    #[test]
    fn the_last_value_counts_and_unknown_fields_are_skipped() {
        let message = b"\x0a\x03old\x38\x01\x0a\x03new\x49\0\0\0\0\0\0\0\0\x4d\0\0\0\0";
        assert_eq!(Text::decode(&message[..]).unwrap().text, "new");
    }

    #[test]
    fn malformed_messages_are_refused() {
        for bytes in [
            &[0x0a, 2, b'a'][..],
            &[0x0a],
            &[0x10, 0x80],
            &[9 << 3 | 1, 0],
            &[0x10, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x02],
            &[0x0a, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x01],
            &[0x00, 0x00],
            &[0x0b],
            &[0x0f],
            &[0x0a, 1, 0xff],
        ] {
            assert!(Text::decode(bytes).is_err(), "{bytes:?}");
        }
    }
}
