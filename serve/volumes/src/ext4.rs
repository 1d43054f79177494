//! Makes, checks, grows and mounts the file system of a volume.

use std::path::Path;

use bytes::Buf as _;
use dockless_volume::{BLOCK_BYTES, Device, Error};

use crate::programs::{Programs, succeeded};

/// The directory with the user's files. `lost+found` is beside it: databases and docker expect an empty directory.
pub(crate) const FILES: &str = "files";

/// `discard` gives the space of deleted files back. Whoever may create a volume chooses its first files, so neither
/// set-user-ID bits nor devices work.
const MOUNT_OPTIONS: &str = "noatime,nosuid,nodev,discard,errors=remount-ro";

/// ext4 leaves a last group of blocks unused that has no room for its tables, which take less than this.
const UNUSED_BYTES_MAX: u64 = 8 << 20;

const SUPERBLOCK_OFFSET: usize = 1024;
const MAGIC: u16 = 0xef53;
const STATE_HAS_ERRORS: u16 = 2;

/// The facts of a superblock.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Superblock {
    bytes: u64,
    pub(crate) has_errors: bool,
}

impl Superblock {
    /// `None` if the device was never formatted to the end: `mkfs.ext4` writes the first block last.
    pub(crate) async fn read(device: &dyn Device) -> Result<Option<Self>, Error> {
        Self::parse(&device.read(0, BLOCK_BYTES as usize).await?)
    }

    fn parse(block: &[u8]) -> Result<Option<Self>, Error> {
        let at = |offset: usize| &block[SUPERBLOCK_OFFSET + offset..];
        let is_whole = block.len() == BLOCK_BYTES as usize;
        if is_whole && block.iter().all(|byte| *byte == 0) {
            return Ok(None);
        }
        if !is_whole || at(56).get_u16_le() != MAGIC {
            return Err(Error::Failed(
                "the volume has data, but no ext4 file system: restore a snapshot".to_owned(),
            ));
        }
        let bytes = u64::from(at(4).get_u32_le()) * BLOCK_BYTES;
        Ok(Some(Self { bytes, has_errors: at(58).get_u16_le() & STATE_HAS_ERRORS != 0 }))
    }

    pub(crate) fn can_grow_to(&self, device_bytes: u64) -> bool {
        device_bytes >= self.bytes + UNUSED_BYTES_MAX
    }
}

/// Makes a file system with a copy of the directory `content`.
pub(crate) async fn format(programs: &Programs, device: &Path, content: &Path) -> Result<(), Error> {
    // Zeroing costs nothing here. `-T default` gives a volume that is small now the layout that suits it when it grows.
    let eager = "lazy_itable_init=0,lazy_journal_init=0";
    let arguments: crate::programs::Arguments<'_> =
        &[&"-qF", &"-T", &"default", &"-b4096", &"-I256", &"-m0", &"-E", &eager, &"-d", &content, &device];
    match programs.run("mkfs.ext4", arguments).await {
        Err(Error::Failed(message)) if message.contains("Could not allocate") => Err(Error::Invalid(
            "the files of the image do not fit into the volume: choose a larger size".to_owned(),
        )),
        other => other.map(drop),
    }
}

/// Repairs what is safe to repair. The file system is not mounted.
pub(crate) async fn check(programs: &Programs, device: &Path) -> Result<(), Error> {
    let output = programs.output("e2fsck", &[&"-fp", &device]).await?;
    // These codes mean that all errors were corrected.
    if matches!(output.status.code(), Some(0..4)) {
        return Ok(());
    }
    succeeded("e2fsck", &output).map(drop).map_err(|error| {
        Error::Failed(format!("the file system of the volume is damaged; restore a snapshot: {error}"))
    })
}

/// Makes the file system as large as its device. If it is mounted, that needs `CAP_SYS_RESOURCE`; if not, [`check`]
/// first.
pub(crate) async fn grow(programs: &Programs, device: &Path) -> Result<(), Error> {
    programs.run("resize2fs", &[&device]).await.map(drop)
}

pub(crate) async fn mount(programs: &Programs, device: &Path, point: &Path) -> Result<(), Error> {
    match programs.run("mount", &[&"-t", &"ext4", &"-o", &MOUNT_OPTIONS, &device, &point]).await {
        Err(Error::Failed(message)) if message.contains("unknown filesystem type") => {
            Err(Error::Unsupported("the kernel has no ext4: run `modprobe ext4`".to_owned()))
        }
        other => other.map(drop),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_block_of_zeros_counts_as_not_formatted() {
        let mut block = vec![0; 4096];
        assert_eq!(Superblock::parse(&block), Ok(None));
        assert!(Superblock::parse(&block[1..]).is_err());
        block[1024 + 5] = 1;
        assert!(Superblock::parse(&block).is_err());
        block[1024 + 56..][..3].copy_from_slice(&[0x53, 0xef, 3]);
        assert_eq!(Superblock::parse(&block), Ok(Some(Superblock { bytes: 1 << 20, has_errors: true })));
    }
}
