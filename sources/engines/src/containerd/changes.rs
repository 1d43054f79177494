//! The calls that change containerd's state: leases, blobs, labels and names.

use std::time::Duration;

use bytes::Bytes;
use dockless_fetch::Manifest;
use dockless_oci::Digest;
use futures_util::stream::{self, StreamExt as _};
use prost::Message as _;
use tokio::sync::mpsc;

use super::super::socket::STALL_TIME_MAX;
use super::grpc::{CallError, RESPONSE_BYTES_MAX, ResponseStream, Scope};
use super::messages::{
    Change, CreateLease, DeleteLease, Descriptor, FieldMask, Image, Info, One, Text, WriteRequest,
    WriteResponse,
};
use super::services::Services;

/// The actions of a write message.
const STAT: i32 = 0;
const WRITE: i32 = 1;
const COMMIT: i32 = 2;

/// The label with a lease's expiry time.
const EXPIRE_LABEL: &str = "containerd.io/gc.expire";
/// Time limit for committing a blob after all bytes were sent. A slow disk writes about 30 GB in that time.
const COMMIT_TIME_MAX: Duration = Duration::from_secs(10 * 60);
/// The longest response to a label change. It repeats all labels: one per reference of a manifest, 250 bytes each.
const LABELS_BYTES_MAX: usize = 4 << 20;

/// A blob that is being written. If it is dropped, the written bytes stay until the lease ends.
pub(crate) struct Writing {
    requests: mpsc::Sender<Vec<u8>>,
    responses: ResponseStream,
    /// Bytes written so far.
    offset: u64,
}

impl Services {
    /// Creates a lease that expires at a time in RFC 3339, and returns its id.
    pub(crate) async fn begin_lease(&self, namespace: &str, until: &str) -> Result<String, CallError> {
        let path = "/containerd.services.leases.v1.Leases/Create";
        let request = CreateLease { labels: [(EXPIRE_LABEL.to_owned(), until.to_owned())].into() };
        let id = self.0.call::<One<Text>>(namespace.into(), path, &request).await?.item.text;
        if id.is_empty() { Err(self.0.broken("made a lease without an id")) } else { Ok(id) }
    }

    /// Deletes a lease. Content that nothing else references is then removed: before the call returns if `collect`,
    /// otherwise later.
    pub(crate) async fn end_lease(&self, namespace: &str, id: &str, collect: bool) -> Result<(), CallError> {
        let path = "/containerd.services.leases.v1.Leases/Delete";
        self.0.call(namespace.into(), path, &DeleteLease { id: id.to_owned(), sync: collect }).await
    }

    /// Starts writing a blob. `None` if it exists; the lease then includes it. `reference` must be unique among all
    /// writes.
    pub(crate) async fn begin_write(
        &self,
        scope: Scope<'_>,
        reference: &str,
        digest: &Digest,
        size: u64,
    ) -> Result<Option<Writing>, CallError> {
        let path = "/containerd.services.content.v1.Content/Write";
        let (reference, expected) = (reference.to_owned(), digest.to_string());
        let first = WriteRequest { action: STAT, reference, total: size, expected, ..Default::default() };
        let (requests, mut queue) = mpsc::channel(1);
        let later = stream::poll_fn(move |context| queue.poll_recv(context));
        let all = stream::iter([first.encode_to_vec()]).chain(later).boxed();
        let begun = async {
            let responses = self.0.stream(scope, path, all, RESPONSE_BYTES_MAX).await?;
            let mut writing = Writing { requests, responses, offset: 0 };
            writing.offset = writing.receive(STALL_TIME_MAX).await?;
            Ok(writing)
        };
        match begun.await {
            Err(CallError::Exists(_)) => Ok(None),
            Ok(Writing { offset, .. }) if offset > size => {
                Err(self.0.broken(&format!("has {offset} bytes of {digest}, which has {size}")))
            }
            begun => begun.map(Some),
        }
    }

    /// Adds labels to a blob.
    pub(crate) async fn label(
        &self,
        scope: Scope<'_>,
        digest: &Digest,
        labels: &[(String, &Digest)],
    ) -> Result<(), CallError> {
        let path = "/containerd.services.content.v1.Content/Update";
        let paths = labels.iter().map(|(key, _)| format!("labels.{key}")).collect();
        let labels = labels.iter().map(|(key, value)| (key.clone(), value.to_string())).collect();
        let item = Info { digest: digest.to_string(), size: 0, labels };
        let request = Change { item, mask: Some(FieldMask { paths }) };
        self.0.call_undecoded(scope, path, &request, LABELS_BYTES_MAX).await.map(drop)
    }

    /// Points a name to this manifest, replacing an existing one.
    pub(crate) async fn name(
        &self,
        scope: Scope<'_>,
        name: &str,
        target: &Manifest,
    ) -> Result<(), CallError> {
        let target = Descriptor {
            media_type: target.media_type.to_string(),
            digest: target.digest.to_string(),
            size: target.bytes.len() as u64,
        };
        let mut request = Change { item: Image { name: name.to_owned(), target }, mask: None };
        match self.0.call(scope, "/containerd.services.images.v1.Images/Create", &request).await {
            Err(CallError::Exists(_)) => {
                request.mask = Some(FieldMask { paths: vec!["target".to_owned()] });
                self.0.call(scope, "/containerd.services.images.v1.Images/Update", &request).await
            }
            created => created,
        }
    }
}

impl Writing {
    /// Bytes written so far; the next write continues there.
    pub(crate) fn offset(&self) -> u64 {
        self.offset
    }

    /// Writes the next bytes, at most 1 MiB, as containerd's limit for a message is 16 MiB.
    ///
    /// # Errors
    /// [`CallError`]; the write has then ended.
    pub(crate) async fn write(&mut self, data: &Bytes) -> Result<(), CallError> {
        let after = self.exchange(WRITE, data.clone(), STALL_TIME_MAX).await?;
        self.offset += data.len() as u64;
        if after != self.offset {
            return Err(self
                .responses
                .channel
                .broken(&format!("wrote up to {after} bytes of a blob and not to {}", self.offset)));
        }
        Ok(())
    }

    /// Finishes a blob after all its bytes were written. containerd verifies the digest.
    pub(crate) async fn commit(mut self) -> Result<(), CallError> {
        match self.exchange(COMMIT, Bytes::new(), COMMIT_TIME_MAX).await {
            // Another client was faster.
            Err(CallError::Exists(_)) => return Ok(()),
            committed => committed?,
        };
        drop(self.requests);
        while self.responses.next::<()>(STALL_TIME_MAX).await?.is_some() {}
        Ok(())
    }

    /// Sends a message, and waits at most `limit` for the response. Returns the bytes written so far.
    async fn exchange(&mut self, action: i32, data: Bytes, limit: Duration) -> Result<u64, CallError> {
        let request = WriteRequest { action, offset: self.offset, data, ..Default::default() };
        // If the call does not accept messages any more, its response has the reason.
        let send = async { self.requests.send(request.encode_to_vec()).await.or(Ok(())) };
        self.responses.channel.within(STALL_TIME_MAX, "accepted no data for", send).await?;
        self.receive(limit).await
    }

    async fn receive(&mut self, limit: Duration) -> Result<u64, CallError> {
        let response: Option<WriteResponse> = self.responses.next(limit).await?;
        Ok(response.ok_or_else(|| self.responses.channel.broken("ended a call too early"))?.offset)
    }
}
