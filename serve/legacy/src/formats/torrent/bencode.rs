//! The encoding of BitTorrent (BEP 3).

use std::collections::BTreeMap;

/// A value that can be encoded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    /// Bytes or text.
    Bytes(Vec<u8>),
    /// A number.
    Integer(u64),
    /// Values in order.
    List(Vec<Value>),
    /// Values by name, sorted.
    Dictionary(BTreeMap<Vec<u8>, Value>),
}

impl Value {
    #[must_use]
    pub fn text(text: &str) -> Self {
        Self::Bytes(text.as_bytes().to_vec())
    }

    #[must_use]
    pub fn number(number: u64) -> Self {
        Self::Integer(number)
    }

    /// Values by name.
    pub fn dictionary<'a>(members: impl IntoIterator<Item = (&'a str, Self)>) -> Self {
        let members = members.into_iter().map(|(name, value)| (name.as_bytes().to_vec(), value));
        Self::Dictionary(members.collect())
    }

    /// The encoded value.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut encoded = Vec::new();
        self.write(&mut encoded);
        encoded
    }

    fn write(&self, to: &mut Vec<u8>) {
        match self {
            Self::Bytes(bytes) => write_bytes(bytes, to),
            Self::Integer(number) => to.extend_from_slice(format!("i{number}e").as_bytes()),
            Self::List(values) => {
                to.push(b'l');
                values.iter().for_each(|value| value.write(to));
                to.push(b'e');
            }
            Self::Dictionary(members) => {
                to.push(b'd');
                for (name, value) in members {
                    write_bytes(name, to);
                    value.write(to);
                }
                to.push(b'e');
            }
        }
    }
}

fn write_bytes(bytes: &[u8], to: &mut Vec<u8>) {
    to.extend_from_slice(format!("{}:", bytes.len()).as_bytes());
    to.extend_from_slice(bytes);
}
