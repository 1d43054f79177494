//! Eviction: complete images are removed, the least recently used first, but never pushed ones.

use dockless_fetch::conformance::Offer;
use dockless_oci::{Digest, Reference};
use dockless_registry::PutRequest;

use super::fixture::{Node, answer, context, layer, settings};
use super::mock::Mock;

const SIZE: u32 = 200_000;

#[tokio::test]
async fn the_least_recently_used_copy_is_evicted_completely() {
    let offer = Offer::new("app").image("old", &[layer(1, SIZE)]).image("new", &[layer(2, SIZE)]);
    let offers = [offer.clone()];
    let mock = Mock::start(move |head| answer(&offers, head)).await;
    let node = Node::new(vec![settings(&format!("hub={}", mock.url()))]);
    let (old, _) = node.manifest("hub/app", "old").await.unwrap();
    node.wait(60);
    let (new, _) = node.manifest("hub/app", "new").await.unwrap();
    for digest in offer.blobs.keys() {
        node.blob("hub/app", digest).await.unwrap();
    }
    // An image that was pushed, without a tag and older than the others.
    let own = Offer::new("own").image("1", &[]);
    let manifest = own.manifests.values().next().unwrap();
    let request = PutRequest {
        reference: Reference::Digest(manifest.digest.clone()),
        tags: Vec::new(),
        content_type: Some(manifest.media_type.clone()),
        bytes: manifest.bytes.clone(),
        if_match: None,
    };
    node.push_blobs("own", &own).await;
    node.registry.pusher().put_manifest(&context("own"), request).await.unwrap();

    assert_eq!(node.registry.collector().evict_copies(1 << 30).await.unwrap(), 0);
    let freed = node.registry.collector().evict_copies(u64::from(SIZE) * 3 / 2).await.unwrap();
    assert!(freed >= u64::from(SIZE) && freed < u64::from(SIZE) + 10_000, "{freed}");

    let view = node.registry.stored().view().unwrap();
    let repository = context("hub/app").repository;
    let held = |digest: &Digest| view.blob(&repository, digest).unwrap().is_some();
    let tags = view.tags(&repository, None, 10).unwrap();
    assert_eq!(tags.iter().map(|(tag, _)| tag.as_str()).collect::<Vec<_>>(), ["new"]);
    assert!(view.manifest_head(&repository, &old).unwrap().is_none());
    assert!(view.manifest_head(&repository, &new).unwrap().is_some());
    assert!(!held(&Digest::sha256(&layer(1, SIZE))) && held(&Digest::sha256(&layer(2, SIZE))));
    assert_eq!(
        offer.blobs.keys().filter(|digest| held(digest)).count(),
        2,
        "the config and layer of the newer image"
    );
    assert!(view.manifest_head(&context("own").repository, &manifest.digest).unwrap().is_some());

    // An evicted image can be pulled again.
    assert_eq!(node.manifest("hub/app", "old").await.unwrap().0, old);
    assert!(node.blob("hub/app", &Digest::sha256(&layer(1, SIZE))).await.unwrap() == layer(1, SIZE));
}
