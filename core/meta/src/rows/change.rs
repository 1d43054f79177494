//! Rows of [`Table::Changes`](crate::tables::Table::Changes), and the encoding of this node's identity in a swarm.
//!
//! A swarm is a group of nodes that serve each other's images and exchange their changes of tags and manifests. Each
//! change has a stamp (a time and a node id), and the newest stamp wins.

use dockless_oci::digest::Digest;

use crate::change::{Member, NodeId, SIGNATURE_BYTES, Stamp};
use crate::field::{FieldReader, FieldWriter, RecordError};

/// The newest known change of a tag or manifest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ChangeRow {
    /// The manifest that the tag points to, or the manifest itself; `None` after a deletion.
    pub(crate) target: Option<Digest>,
    pub(crate) stamp: Stamp,
    /// Whether the node that made the change has user accounts.
    pub(crate) accounts: bool,
    /// That node's signature; `None` for a change made on this node.
    pub(crate) signature: Option<[u8; SIGNATURE_BYTES]>,
    /// When the change arrived from another node, by this node's clock. `None` for changes by clients of this node, and
    /// in rows of earlier releases.
    pub(crate) arrived_ms: Option<u64>,
    /// See [`NameChange::last_target`](crate::NameChange::last_target).
    pub(crate) last_target: Option<Digest>,
}

impl ChangeRow {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut writer = FieldWriter::with_capacity(160);
        self.write(&mut writer);
        if let Some(last_target) = &self.last_target {
            // Fields are recognised by their position, so 0 stands for a missing time.
            writer.integer(self.arrived_ms.unwrap_or(0));
            writer.digest(last_target);
        } else if let Some(arrived_ms) = self.arrived_ms {
            writer.integer(arrived_ms);
        }
        writer.finish()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, RecordError> {
        let mut reader = FieldReader::new(bytes);
        let mut row = Self::read(&mut reader)?;
        if !reader.is_empty() {
            row.arrived_ms = Some(reader.integer()?);
        }
        if !reader.is_empty() {
            row.arrived_ms = row.arrived_ms.filter(|arrived_ms| *arrived_ms != 0);
            row.last_target = Some(reader.digest()?);
        }
        reader.end()?;
        Ok(row)
    }

    /// Writes all fields except `arrived_ms` and `last_target`. The write-ahead log stores changes in this form.
    pub(crate) fn write(&self, writer: &mut FieldWriter) {
        writer.optional(self.target.as_ref(), FieldWriter::digest);
        writer.integer(self.stamp.time_ms);
        writer.raw(&self.stamp.node.0);
        writer.flag(self.accounts);
        writer.optional(self.signature.as_ref(), |writer, signature| writer.raw(signature));
    }

    pub(crate) fn read(reader: &mut FieldReader<'_>) -> Result<Self, RecordError> {
        Ok(Self {
            target: reader.optional(FieldReader::digest)?,
            stamp: Stamp { time_ms: reader.integer()?, node: node(reader)? },
            accounts: reader.flag()?,
            signature: reader.optional(array)?,
            arrived_ms: None,
            last_target: None,
        })
    }
}

pub(crate) fn encode_member(member: &Member) -> Vec<u8> {
    let mut writer = FieldWriter::with_capacity(33);
    write_member(&mut writer, member);
    writer.finish()
}

pub(crate) fn decode_member(bytes: &[u8]) -> Result<Member, RecordError> {
    read_member(&mut FieldReader::new(bytes))
}

pub(crate) fn write_member(writer: &mut FieldWriter, member: &Member) {
    writer.raw(&member.node.0);
    writer.flag(member.accounts);
}

pub(crate) fn read_member(reader: &mut FieldReader<'_>) -> Result<Member, RecordError> {
    Ok(Member { node: node(reader)?, accounts: reader.flag()? })
}

fn node(reader: &mut FieldReader<'_>) -> Result<NodeId, RecordError> {
    array(reader).map(NodeId)
}

fn array<const N: usize>(reader: &mut FieldReader<'_>) -> Result<[u8; N], RecordError> {
    let mut bytes = [0; N];
    bytes.copy_from_slice(reader.raw(N)?);
    Ok(bytes)
}
