//! Serves and applies binary deltas, which rebuild a layer from a similar *base* layer. A delta consists of *windows*,
//! each of which rebuilds one range of the layer.
//!
//! A delta reveals the content of both layers, so the caller must be allowed to read both. A `Gate` checks the caller's
//! permissions and the trust policy before it reads content.

use bytes::Bytes;
use dockless_delta::Window;
use dockless_fetch::{DELTA_WINDOWS_MAX, DeltaAnswer, DeltaRequest, RequestContext};
use dockless_local::Error;
use dockless_oci::Digest;
use dockless_runtime::BoxFuture;
use dockless_store::UploadId;

use super::Gate;

/// The maximum number of similar layers that are listed. The limit is generous, because the registry that asks may only
/// have a much older version of the image.
const SIMILAR_MAX: usize = 32;

impl<'a> Gate<'a> {
    /// Answers another node's request for a delta that rebuilds the layer `digest` from one of `bases`. Returns a part
    /// of the delta, for the layer's bytes from `offset` on.
    pub fn delta(
        self,
        context: &'a RequestContext,
        digest: &'a Digest,
        bases: &'a [Digest],
        offset: u64,
    ) -> BoxFuture<'a, Result<DeltaAnswer<Bytes>, Error>> {
        Box::pin(async move {
            self.admit_blob(context, digest).await?;
            let repository = context.repository.clone();
            let bases = self.readable(context, bases).await?;
            self.registry
                .deltas()
                .answer(&DeltaRequest { repository, digest: digest.clone(), bases, offset })
                .await
        })
    }

    /// The layers of a repository from which this node may make a delta to `digest`, the most promising first.
    pub fn similar_layers(
        self,
        context: &'a RequestContext,
        digest: &'a Digest,
    ) -> BoxFuture<'a, Result<Vec<Digest>, Error>> {
        Box::pin(async move {
            self.admit_blob(context, digest).await?;
            let mut shown = Vec::new();
            for base in self.registry.deltas().bases(&context.repository, digest, SIMILAR_MAX).await? {
                if self.registry.contents().shows_layer(self.caller, &context.repository, &base)? {
                    shown.push(base);
                }
            }
            self.readable(context, &shown).await
        })
    }

    /// Applies consecutive delta windows to a base layer of the repository, and appends the result to an upload.
    /// Returns the new size of the upload. The digest is checked only when the upload is finished.
    pub fn append_delta(
        self,
        context: &'a RequestContext,
        upload: &'a UploadId,
        mut bytes: &'a [u8],
    ) -> BoxFuture<'a, Result<u64, Error>> {
        Box::pin(async move {
            let deltas = self.registry.deltas();
            let repository = &context.repository;
            let invalid = |why: &str| Error::BlobUploadInvalid(format!("{why}: upload the layer itself"));
            let mut windows = Vec::new();
            while !bytes.is_empty() && windows.len() < DELTA_WINDOWS_MAX {
                windows
                    .push(Window::take(&mut bytes, u64::MAX).map_err(|error| invalid(&error.to_string()))?);
            }
            let is_consecutive =
                |pair: &[Window]| pair[0].target.end == pair[1].target.start && pair[0].base == pair[1].base;
            let is_valid = bytes.is_empty() && !windows.is_empty() && windows.windows(2).all(is_consecutive);
            if !is_valid {
                return Err(invalid(&format!("a delta needs 1 to {DELTA_WINDOWS_MAX} windows in a row")));
            }
            let first = &windows[0];

            // The base must be a layer that the caller may read, and to which a delta can be applied.
            let base = self.readable(context, Digest::parse(&first.base).ok().as_slice()).await?.pop();
            let base = base.filter(|base| matches!(deltas.patchable_size(repository, base), Ok(Some(_))));
            let base = base.ok_or_else(|| invalid("the base of the delta is not available"))?;
            let base = self.registry.local.blob(repository, &base).await?.0.into_blob();

            // An interrupted request may have written a part of the first window. Those bytes are skipped.
            let uploaded = self.registry.upkeep.uploads.upload(self.caller, repository, upload).await?.offset;
            let write_offset = if first.target.contains(&uploaded) { uploaded } else { first.target.start };
            let mut bytes_to_skip = (write_offset - first.target.start) as usize;
            let mut writer = self
                .registry
                .upkeep
                .uploads
                .append(self.caller, repository, upload, Some(write_offset))
                .await?;
            let received = windows.iter().map(|window| window.to_bytes().len() as u64).sum();
            let mut rebuilt = 0;
            for window in windows {
                let bytes =
                    deltas.apply_window(&base, window).await?.map_err(|error| invalid(&error.to_string()))?;
                rebuilt += bytes.len() as u64;
                writer.write(bytes.slice(bytes_to_skip..)).await?;
                bytes_to_skip = 0;
            }
            deltas.saved_bytes.inc_by(rebuilt.saturating_sub(received));
            Ok(writer.close().await?)
        })
    }

    /// The `blobs` that the repository has on this node, and that the trust policy admits.
    async fn readable(self, context: &RequestContext, blobs: &[Digest]) -> Result<Vec<Digest>, Error> {
        let mut readable = Vec::new();
        for blob in blobs {
            let is_here = self.registry.local.blob_size(&context.repository, blob).is_ok();
            if is_here && self.blob_refusal(context, blob).await?.is_none() {
                readable.push(blob.clone());
            }
        }
        Ok(readable)
    }
}
