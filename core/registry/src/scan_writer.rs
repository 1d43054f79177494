//! Stores the results of image scans, such as vulnerability scans. Each result is an OCI referrer of the scanned image.
//! A request for a new scan is stored as a referrer too.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use dockless_access::Caller;
use dockless_fetch::RequestContext;
use dockless_local::{Error, LocalStorage, Uploads};
use dockless_oci::{Descriptor, Digest, Reference, RepositoryName, media_type};
use dockless_runtime::BoxFuture;
use dockless_runtime::entropy::hex_id;
use serde_json::{Value, json};

use crate::push::{Pusher, PutRequest};

pub(crate) use dockless_contents::scans::{
    Counts, NewResult, REQUEST_TYPE, RESULT_TYPE, ScanResult, ScanResults,
};
/// Stores scan results and scan requests.
pub struct ScanWriter {
    pub(crate) local: Arc<LocalStorage>,
    pub(crate) uploads: Arc<Uploads>,
    pub(crate) pusher: Arc<Pusher>,
    pub(crate) scans: Arc<ScanResults>,
}

impl ScanWriter {
    /// Asks for new scans of an image, or of all platforms of an index; returns the number of images.
    pub fn rescan<'a>(
        &'a self,
        context: &'a RequestContext,
        digest: &'a Digest,
    ) -> BoxFuture<'a, Result<usize, Error>> {
        Box::pin(async move {
            let images = self.scans.runnable_images(context, digest).await?;
            for image in &images {
                self.request_scan(&context.repository, image).await?;
            }
            Ok(images.len())
        })
    }

    /// Attaches the result of the scan `name` to an image; returns the digest of the result's manifest. `requests` are
    /// the scan requests that existed before the scan ran.
    pub fn store_scan<'a>(
        &'a self,
        repository: &'a RepositoryName,
        image: &'a Descriptor,
        name: &'a str,
        new: NewResult,
        requests: &'a [Digest],
    ) -> BoxFuture<'a, Result<Digest, Error>> {
        Box::pin(async move {
            let NewResult { outcome, problem, output, log, mut vulnerabilities } = new;
            let mut counts = vulnerabilities.as_ref().map(|_| Counts::new());
            if let Some((list, counts)) = vulnerabilities.as_mut().zip(counts.as_mut()) {
                // Sort the most severe first, drop duplicates, and count the vulnerabilities of each severity.
                list.sort_by(|one, other| other.severity.cmp(&one.severity).then_with(|| one.cmp(other)));
                list.dedup_by(|one, other| {
                    (&one.id, &one.package, &one.installed) == (&other.id, &other.package, &other.installed)
                });
                for vulnerability in &*list {
                    *counts.entry(vulnerability.severity).or_default() += 1;
                }
            }
            let output = self.store_part(repository, "text/plain", output).await?;
            let mut layers = vec![output.clone()];
            let log = if log.is_empty() {
                None
            } else {
                let layer = self.store_part(repository, "text/plain", log).await?;
                layers.push(layer.clone());
                Some(layer.digest)
            };
            // The digest of the layer that lists the vulnerabilities.
            let mut table = None;
            if let Some(list) = vulnerabilities {
                let bytes = Bytes::from(json!(list).to_string());
                let layer = self.store_part(repository, "application/json", bytes).await?;
                table = Some(layer.digest.clone());
                layers.push(layer);
            }
            let at_ms = self.local.runtime.clock.unix_ms();
            let name = name.to_owned();
            let output = output.digest;
            let result =
                ScanResult { name, outcome, at_ms, problem, vulnerabilities: counts, output, log, table };
            let annotations = self.scans.annotations(repository, &image.digest, result, requests).await?;
            self.attach(repository, image, RESULT_TYPE, layers, annotations).await
        })
    }

    /// Asks for new scans of an image, unless an earlier request is still waiting.
    async fn request_scan(&self, repository: &RepositoryName, image: &Descriptor) -> Result<(), Error> {
        let scans = self.scans.image_scans(repository, &image.digest)?;
        if !scans.has_waiting_request() {
            // A random annotation gives each request a new digest. Otherwise, the other nodes of a swarm could mistake
            // the request for an earlier request that was deleted.
            let unique =
                BTreeMap::from([("vnd.dockless.scan.request", hex_id(&*self.local.runtime.entropy, 8))]);
            self.attach(repository, image, REQUEST_TYPE, Vec::new(), json!(unique)).await?;
        }
        Ok(())
    }

    /// Stores `bytes` as a blob, and returns a descriptor with the media type `kind`.
    async fn store_part(
        &self,
        repository: &RepositoryName,
        kind: &str,
        bytes: Bytes,
    ) -> Result<Descriptor, Error> {
        let size = bytes.len() as u64;
        let digest = self.uploads.store_blob(&Caller::administrator(), repository, bytes).await?;
        Ok(Descriptor::new(kind, digest, size))
    }

    /// Pushes an artifact manifest whose subject is `image`, and returns the manifest's digest.
    async fn attach(
        &self,
        repository: &RepositoryName,
        image: &Descriptor,
        artifact_type: &str,
        mut layers: Vec<Descriptor>,
        annotations: Value,
    ) -> Result<Digest, Error> {
        let empty = self.store_part(repository, media_type::OCI_EMPTY, Bytes::from_static(b"{}")).await?;
        if layers.is_empty() {
            layers.push(empty.clone());
        }
        let manifest = json!({
            "schemaVersion": 2,
            "mediaType": media_type::OCI_MANIFEST,
            "artifactType": artifact_type,
            "config": empty,
            "layers": layers,
            "subject": image,
            "annotations": annotations,
        });
        let bytes = Bytes::from(manifest.to_string());
        let request =
            PutRequest::new(Reference::Digest(Digest::sha256(&bytes)), media_type::OCI_MANIFEST, bytes);
        Ok(self.pusher.put_manifest(&RequestContext::by_owner(repository), request).await?.digest)
    }
}
