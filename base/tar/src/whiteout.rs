//! The entries with which a layer deletes files of the layers below it (image-spec, layer.md).

const PREFIX: &[u8] = b".wh.";
const OPAQUE: &[u8] = b".wh..wh..opq";

/// What an entry deletes in its directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Whiteout<'a> {
    /// Everything that lower layers have there.
    Opaque,
    /// The file or directory with this name.
    Of(&'a [u8]),
}

impl<'a> Whiteout<'a> {
    /// Reads the last component of a path. `None` for an ordinary file.
    #[must_use]
    pub fn parse(name: &'a [u8]) -> Option<Self> {
        if name == OPAQUE { Some(Self::Opaque) } else { name.strip_prefix(PREFIX).map(Self::Of) }
    }

    /// The last component of its path.
    #[must_use]
    pub fn name(self) -> Vec<u8> {
        match self {
            Self::Opaque => OPAQUE.to_vec(),
            Self::Of(deleted) => [PREFIX, deleted].concat(),
        }
    }
}
