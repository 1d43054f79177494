//! An agent or guest chooses among its servers.

use bytes::Bytes;
use dockless_runtime::Runtime;
use futures_util::future::Either;
use http::{HeaderMap, Method};

use super::mock::{Mock, Reply};
use crate::Servers;

#[tokio::test]
async fn a_push_goes_to_a_server_that_has_room() {
    let (full, other) = (
        Mock::start(|_| Reply::new(413, "{}").header("retry-after", "5")).await,
        Mock::start(|_| Reply::new(202, "")).await,
    );
    let servers = Servers::new(Runtime::real(), &[full.url(), other.url()], None).unwrap();
    let status = async |method, target| {
        let sent = servers.send(&method, target, &HeaderMap::new(), Either::Left(Bytes::new())).await;
        sent.unwrap().status().as_u16()
    };
    servers.prefer_other_than(&[other.url().into()]);
    assert_eq!(status(Method::POST, "/v2/app/blobs/uploads/").await, 202);

    servers.prefer_other_than(&[other.url().into()]);
    assert_eq!(status(Method::PUT, "/v2/app/blobs/uploads/1").await, 413, "no other server has this upload");
    assert_eq!(servers.preferred(), other.url());
}
