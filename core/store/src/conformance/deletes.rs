//! Conformance tests for deleting blobs.
#![allow(clippy::unwrap_used, reason = "a case fails by panicking")]

use dockless_oci::digest::Digest;

use super::{Case, Store, check_blob, content, push};

pub(super) fn cases() -> Vec<Case> {
    vec![Case {
        name: "a deleted blob is gone until it is pushed again, and its readers go on",
        run: |s| Box::pin(deleted(s)),
    }]
}

async fn deleted(store: Store) {
    let large = content(30, 700_000);
    let small = content(31, 10);
    let digests = [Digest::sha256(&large), Digest::sha256(&small)];
    push(&*store, &large, &digests[0]).await.unwrap();
    push(&*store, &small, &digests[1]).await.unwrap();
    let blob = store.open(&digests[0]).await.unwrap().unwrap();
    assert_eq!(store.delete(&[digests[0].clone(), Digest::sha256(b"never pushed")]).await, Ok(700_000));
    assert_eq!(store.delete(&digests[..1]).await, Ok(0), "it is gone already");
    assert!(store.open(&digests[0]).await.unwrap().is_none());
    assert_eq!(blob.read(300_000, 5).await.unwrap(), large.slice(300_000..300_005));
    check_blob(&*store, &digests[1], &small).await;
    push(&*store, &large, &digests[0]).await.unwrap();
    check_blob(&*store, &digests[0], &large).await;
}
