//! Settings of the blob store.

/// Limits of the blob store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Settings {
    /// The maximum size of an upload. Default 1 TiB, which is more than any known layer, and whose list of hash states
    /// still fits in 8 MiB.
    pub upload_bytes_max: u64,
    /// The maximum number of unfinished uploads, including abandoned ones. Default 4,096: a hundred clients that each push
    /// twenty layers at a time need less than half of them, and all together take a few MiB of memory.
    pub uploads_max: usize,
}

impl Default for Settings {
    fn default() -> Self {
        Self { upload_bytes_max: 1 << 40, uploads_max: 4096 }
    }
}
