//! The pax records of sparse files.

use super::HeaderError;
use super::sparse::{EXTENTS_MAX, Extent};

/// The records about the next file that describe its holes.
#[derive(Default)]
pub(super) struct Records {
    major: Option<String>,
    minor: Option<String>,
    map: Option<String>,
    blocks: Option<String>,
    whole_size: Option<String>,
    real_size: Option<String>,
    /// Alternating offsets and lengths, as version 0.0 of the sparse format repeats them.
    pairs: Vec<String>,
}

impl Records {
    /// Parses the body of an extended header.
    pub(super) fn read(body: &[u8]) -> Result<Self, HeaderError> {
        let mut records = Self::default();
        dockless_tar::records(body).try_for_each(|(key, value)| records.take(key, value))?;
        Ok(records)
    }

    fn take(&mut self, key: &[u8], value: &[u8]) -> Result<(), HeaderError> {
        let place = match key {
            b"GNU.sparse.major" => &mut self.major,
            b"GNU.sparse.minor" => &mut self.minor,
            b"GNU.sparse.map" => &mut self.map,
            b"GNU.sparse.numblocks" => &mut self.blocks,
            b"GNU.sparse.size" => &mut self.whole_size,
            b"GNU.sparse.realsize" => &mut self.real_size,
            b"GNU.sparse.offset" | b"GNU.sparse.numbytes" => {
                let offset_next = self.pairs.len().is_multiple_of(2);
                if offset_next != (key == b"GNU.sparse.offset") || self.pairs.len() >= 2 * EXTENTS_MAX {
                    return Err(HeaderError("a sparse header that cannot be read"));
                }
                self.pairs.push(text(value)?);
                return Ok(());
            }
            _ => return Ok(()),
        };
        *place = Some(text(value)?);
        Ok(())
    }

    /// The total size and the data parts of a sparse file; `None` for other files. `size` is that in the tar.
    pub(super) fn sparse_map(&self, size: u64) -> Result<Option<(u64, Vec<Extent>)>, HeaderError> {
        let joined = (!self.pairs.is_empty()).then(|| self.pairs.join(","));
        let map = given(joined.as_deref()).or(given(self.map.as_deref()));
        match (given(self.major.as_deref()), given(self.minor.as_deref())) {
            (Some("0"), Some("0" | "1")) => {}
            // The map precedes the content, and tar-split does not record it.
            (Some("1"), Some("0")) => {
                return Err(HeaderError("a sparse file of format 1.0, whose map is not recorded"));
            }
            (None, None) if map.is_some() => {}
            _ => return Ok(None),
        }
        let size = match given(self.whole_size.as_deref()).or(given(self.real_size.as_deref())) {
            Some(size) => decimal(size)?,
            None => size,
        };
        let count = decimal(self.blocks.as_deref().unwrap_or_default())?;
        let numbers: Vec<u64> = match map {
            None => Vec::new(),
            Some(map) => map.split(',').map(decimal).collect::<Result<_, _>>()?,
        };
        if Some(numbers.len() as u64) != count.checked_mul(2) || numbers.len() > 2 * EXTENTS_MAX {
            return Err(HeaderError("a sparse header that cannot be read"));
        }
        let extents = numbers.chunks_exact(2).map(|pair| Extent { offset: pair[0], length: pair[1] });
        Ok(Some((size, extents.collect())))
    }
}

/// An empty value deletes an earlier record.
fn given(value: Option<&str>) -> Option<&str> {
    value.filter(|value| !value.is_empty())
}

fn text(value: &[u8]) -> Result<String, HeaderError> {
    String::from_utf8(value.to_vec()).map_err(|_| HeaderError("an extended header that cannot be read"))
}

fn decimal(text: &str) -> Result<u64, HeaderError> {
    text.parse().map_err(|_| HeaderError("an extended header with an invalid number"))
}
