//! Memory usage of response bodies for slow clients.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use dockless_common::body::response::{BlobPart, ResponseBody};
use dockless_common::connection::activity::Activity;
use dockless_runtime::async_trait;
use dockless_store::{Blob, BlobRead, READ_BYTES_FIRST, StoreError};
use http_body::Body as _;

use super::fixture::Node;

/// A blob of zeros that is always in memory.
struct Zeros;

#[async_trait]
impl BlobRead for Zeros {
    fn try_read(&self, _offset: u64, max: usize) -> Option<Result<Bytes, StoreError>> {
        Some(Ok(Bytes::from(vec![0; max])))
    }

    async fn read(&self, _offset: u64, max: usize) -> Result<Bytes, StoreError> {
        Ok(Bytes::from(vec![0; max]))
    }
}

/// The length of the next frame; `None` while the body waits for the socket.
fn next(body: &mut ResponseBody) -> Option<usize> {
    match Pin::new(body).poll_frame(&mut Context::from_waker(Waker::noop())) {
        Poll::Pending => None,
        Poll::Ready(frame) => Some(frame.unwrap().unwrap().into_data().unwrap().len()),
    }
}

#[test]
fn one_frame_is_in_flight_and_grows_only_for_fast_readers() {
    let node = Node::open();
    let size = 64 << 20;
    let part = BlobPart::new(node.handler.registry.clone(), Blob::new(size, Arc::new(Zeros)), 0, size);
    let mut body = ResponseBody::blob(part);
    let activity = Arc::new(Activity::default());
    body.pace(activity.clone());
    assert_eq!(next(&mut body), Some(READ_BYTES_FIRST));
    assert_eq!(next(&mut body), None, "the first frame is not in the socket yet");
    let mut sent = READ_BYTES_FIRST;
    while sent < 8 << 20 {
        activity.flushed();
        assert_eq!(next(&mut body), Some(READ_BYTES_FIRST));
        sent += READ_BYTES_FIRST;
    }
    activity.flushed();
    assert_eq!(next(&mut body), Some(256 << 10));
    activity.mark_slow();
    activity.flushed();
    assert_eq!(next(&mut body), Some(READ_BYTES_FIRST), "the client had stalled");
}
