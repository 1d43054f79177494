//! Settings of the blob store.

/// Limits of the blob store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Settings {
    /// The maximum size of an upload. The default is 1 TiB, which is more than any known layer. The intermediate hash
    /// states that verify the pieces of such a blob still fit in 8 MiB.
    pub upload_bytes_max: u64,
    /// The maximum number of unfinished uploads, including abandoned ones. The default is 4,096.
    ///
    /// A hundred clients that each push twenty layers at a time need less than half of that number. At the limit, the
    /// uploads take a few MiB of memory.
    pub uploads_max: usize,
}

impl Default for Settings {
    fn default() -> Self {
        Self { upload_bytes_max: 1 << 40, uploads_max: 4096 }
    }
}
