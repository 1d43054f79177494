//! Publishing a finished upload as a blob.

use dockless_oci::digest::Digest;

use super::session::{Session, Stage};
use super::work::remove_files;
use crate::error::StoreError;
use crate::filesystem::blobs::files::BlobFiles;
use crate::filesystem::context::Context;
use crate::filesystem::prepare::Shards;

/// Renames the data file of a sealed (verified and synced) upload to the path of its blob, and syncs the blob's
/// directory. The caller holds the lock of the digest. Blocks.
pub(crate) fn publish(
    files: &BlobFiles,
    shards: &Shards,
    session: &Session,
    stage: &mut Stage,
    digest: &Digest,
) -> Result<(), StoreError> {
    let context = files.context();
    let work = session.work(context, stage)?;
    if !work.is_sealed_as(digest) {
        return Err(StoreError::NotSealed);
    }
    let list = work.chain(digest);
    shards.ensure(context, digest)?;
    // If a verified file of this blob already exists, keep that file, so that its readers are not disturbed.
    let replaces = !files.has_verified(digest)?;
    if replaces {
        context
            .disk()
            .rename(&context.layout.data(session.live_status.id()), &context.layout.blob(digest))?;
    }
    // From here on the upload is a blob, even if something fails.
    *stage = Stage::Gone;
    // Sync even if the existing file is kept: an earlier process may not have synced its name.
    let synced = context.disk().sync_dir(&context.layout.shard(digest));
    if replaces {
        files.published(digest, list)?;
    }
    remove_upload_files(context, session);
    Ok(synced?)
}

fn remove_upload_files(context: &Context, session: &Session) {
    if let Err(error) = remove_files(context, &session.live_status) {
        tracing::warn!(upload = %session.live_status.id(), %error, "cannot remove the files of a finished upload; the next start removes them");
    }
}
