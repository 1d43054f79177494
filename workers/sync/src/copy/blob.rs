//! Brings a blob into a repository of the target: it is skipped, mounted or transferred.

use std::ops::Range;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};

use dockless_oci::Digest;
use dockless_oci::manifest::ReferenceFact;
use dockless_registry::{BlobUpload, SourceError};
use futures_util::stream::{self, StreamExt as _};

use super::transfer::Transfer;
use super::{Copier, Route};

impl Copier {
    fn missing_at_source(&self, digest: &Digest) -> SourceError {
        SourceError::BlobMissing { registry: self.source.endpoint.name().to_owned(), digest: digest.clone() }
    }

    /// Returns the bytes that were transferred; `None` if the repository had the blob.
    pub(super) async fn copy_blob(
        &self,
        route: &Route,
        blob: &ReferenceFact,
    ) -> Result<Option<u64>, SourceError> {
        let (digest, transfers) = (&blob.digest, &self.options.transfers);
        let holders = &transfers.holders;
        let present = self.present.get_or_insert_with(&(route.to.clone(), digest.clone()), 0, Arc::default);
        let mut is_present = present.lock().await;
        if *is_present {
            return Ok(None);
        }
        let first = transfers.first.get_or_insert_with(digest, 0, Arc::default).lock_owned().await;
        let holder = if self.is_one_registry() { Some(route.from.clone()) } else { holders.get(digest) };
        let holder = holder.filter(|holder| *holder != route.to);
        let _first = holder.is_none().then_some(first);
        let _permit = transfers.permits(blob.size).acquire().await;
        let held = self.or_absent(self.target.ask(|target| target.blob_size(&route.to, digest)).await)?;
        let added = if held.is_some() {
            None
        } else if !self.source_has(route, blob).await? {
            // Clients get a foreign layer from the address in its descriptor. Any other must not be mounted, or naming a
            // blob in a manifest would be enough to get it.
            return if blob.foreign { Ok(None) } else { Err(self.missing_at_source(digest)) };
        } else if self.options.is_dry_run {
            Some(if holder.is_some() { 0 } else { blob.size })
        } else {
            Some(Box::pin(Transfer::run(self, route, blob, holder.as_ref())).await?)
        };
        *is_present = true;
        if holder.is_none() || added.is_some_and(|bytes| bytes > 0) {
            holders.insert(digest.clone(), route.to.clone());
        }
        Ok(added)
    }

    async fn source_has(&self, route: &Route, blob: &ReferenceFact) -> Result<bool, SourceError> {
        if self.source.ask(|source| source.blob_size(&route.from, &blob.digest)).await?.is_some() {
            return Ok(true);
        }
        // A proxy project of Harbor knows a blob only once it was asked for its content.
        Ok(!blob.foreign
            && self
                .source
                .ask(|source| source.read_blob(&route.from, &blob.digest, 0..blob.size))
                .await?
                .is_some())
    }

    /// Streams the `rest` of a blob from the source into an upload.
    pub(super) async fn send(
        &self,
        route: &Route,
        upload: &mut BlobUpload,
        rest: Range<u64>,
    ) -> Result<(), SourceError> {
        let digest = upload.digest.clone();
        let bytes = match rest.is_empty() {
            true => Some(stream::empty().boxed()),
            false => self.source.ask(|source| source.read_blob(&route.from, &digest, rest.clone())).await?,
        };
        let bytes = bytes.ok_or_else(|| self.missing_at_source(&digest))?;
        let bytes = self.options.transfers.limited(bytes);
        self.progress().total.fetch_add(rest.end - rest.start, Ordering::Relaxed);
        // The target only sees that the request broke off.
        let (progress, cause) = (self.options.transfers.progress.clone(), Arc::new(OnceLock::new()));
        let noted = cause.clone();
        let bytes = bytes.inspect(move |next| match next {
            Ok(bytes) => drop(progress.sent.fetch_add(bytes.len() as u64, Ordering::Relaxed)),
            Err(error) => drop(noted.set(error.clone())),
        });
        let sent = self.target.endpoint.upload(upload, rest, bytes.boxed()).await;
        sent.map_err(|error| cause.get().cloned().unwrap_or(error))
    }
}
