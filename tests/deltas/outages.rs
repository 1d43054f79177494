//! Transfers go on at their offset after an outage or a restart.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use dockless_testkit::image::random_bytes;
use dockless_testkit::layer::{Packing, file, image_of};
use dockless_testkit::process::Options;
use dockless_testkit::wait::{let_pass, until};
use dockless_testkit::{Image, Process, pull};

use super::{Link, mirror, registry_with};
use crate::copy::{apply, has};

/// An image with a layer of 16 MB. That of each version has a fifth of its own.
fn release(version: u64) -> Image {
    let content = |number: u64| {
        random_bytes(if number.is_multiple_of(5) { number + 1_000 * version } else { number }, 200_000)
    };
    let files = Vec::from_iter((0..80).map(|number| file(&format!("lib/{number}"), content(number))));
    image_of(&[(Packing::Tar, &[file("system", "same")]), (Packing::Tar, &files)])
}

/// Has a rule copy `image` over a link that fails after `cut_at` bytes, and restarts its node meanwhile. Returns the
/// bytes that have crossed the link.
async fn bytes_with_restart(direction: &str, held: &[&Image], image: &Image, cut_at: usize) -> usize {
    let (source, target) = (registry_with(&[held, &[image]].concat()).await, registry_with(held).await);
    let (client, port) = (target.client(), Some(target.address().port()));
    let (node, other, port) = if direction == "to" { (source, target, None) } else { (target, source, port) };
    let link = Arc::new(Link { is_slow: true.into(), ..Link::default() });
    // The buffers of the relay would look like a fast link to a sender.
    let limit = if held.is_empty() { "" } else { "bandwidth = '512KiB'" };
    apply(
        &node,
        &format!(
            "[[replication]]\nname = 'r'\n{direction} = 'http://{}'\n{limit}",
            link.to(other.address()).await
        ),
    )
    .expect(0);
    link.has_carried(cut_at).await;
    link.is_cut.store(true, Ordering::Relaxed);
    let_pass(Duration::from_secs(3)).await;
    let _node = Process::start_in(node.stop().1, &Options { port, ..Options::default() });
    link.is_slow.store(false, Ordering::Relaxed);
    link.is_cut.store(false, Ordering::Relaxed);
    let tag = (held.len() + 1).to_string();
    until("the image arrives", async || has(&client, &format!("app:{tag}"), image).await).await;
    pull(&client, "app", &tag, image).await;
    link.sent.load(Ordering::Relaxed)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_layer_goes_on_after_an_outage_and_a_restart() {
    let image = release(1);
    let (pushed, pulled) = tokio::join!(
        Box::pin(bytes_with_restart("to", &[], &image, 3_000_000)),
        Box::pin(bytes_with_restart("from", &[], &image, 3_000_000))
    );
    assert!(pushed.max(pulled) < 17_500_000, "{pushed} and {pulled}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_delta_goes_on_after_an_outage_and_a_restart() {
    let (old, new) = (release(1), release(2));
    let held = [&old];
    let (pushed, pulled) = tokio::join!(
        Box::pin(bytes_with_restart("to", &held, &new, 3_000_000)),
        Box::pin(bytes_with_restart("from", &held, &new, 3_000_000))
    );
    assert!(pushed.max(pulled) < 8_000_000, "{pushed} and {pulled}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_delta_of_a_mirror_outlasts_an_outage() {
    let (old, new) = (release(1), release(2));
    let (registry, link) = (registry_with(&[&old, &new]).await, Arc::new(Link::default()));
    let node = mirror(&registry, &link, &old).await;
    let outage = async {
        link.has_carried(2_000_000).await;
        link.is_cut.store(true, Ordering::Relaxed);
        let_pass(Duration::from_secs(3)).await;
        link.is_cut.store(false, Ordering::Relaxed);
    };
    let client = node.client();
    link.sent.store(0, Ordering::Relaxed);
    let (percent, ()) = tokio::join!(link.share_of_pull(&client, "hub/app", "2", &new), outage);
    assert!(percent < 50, "{percent} %\n{}", node.stderr());
}

/// Pulls the last of `images` through a mirror whose link fails after 3 MB. The pull fails or the mirror is killed
/// before the link returns. Returns the bytes that have crossed the link.
async fn bytes_of_two_pulls(images: &[&Image], is_killed: bool) -> usize {
    let (registry, link) = (registry_with(images).await, Arc::new(Link::default()));
    let arguments =
        vec!["--upstream".to_owned(), format!("hub=http://{}", link.to(registry.address()).await)];
    let options = Options { arguments, ..Options::default() };
    let mut node = Process::start(&options);
    if let [old, _] = images {
        pull(&node.client(), "hub/app", "1", old).await;
    }
    let (client, tag, image) = (node.client(), images.len().to_string(), images[images.len() - 1]);
    link.sent.store(0, Ordering::Relaxed);
    link.is_slow.store(true, Ordering::Relaxed);
    let _ = client.get(&format!("/v2/hub/app/manifests/{tag}")).send().await.expect(200);
    let layer = client.get(&format!("/v2/hub/app/blobs/{}", image.layers[1].digest)).try_send();
    let outage = async {
        link.has_carried(3_000_000).await;
        link.is_cut.store(true, Ordering::Relaxed);
        if is_killed {
            let_pass(Duration::from_secs(1)).await;
            node = Process::start_in(node.kill(), &options);
        }
        node
    };
    let (failed, node) = tokio::join!(layer, outage);
    assert!(failed.is_err());
    link.is_cut.store(false, Ordering::Relaxed);
    let client = node.client();
    let path = format!("/v2/hub/app/blobs/{}", image.layers[1].digest);
    until("the layer arrives", async || {
        client.get(&path).try_send().await.is_ok_and(|got| got.status == 200)
    })
    .await;
    pull(&client, "hub/app", &tag, image).await;
    link.sent.load(Ordering::Relaxed)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_mirror_goes_on_after_a_failed_pull_and_after_a_kill() {
    let (old, new) = (release(1), release(2));
    let files =
        Vec::from_iter((0..30).map(|number| file(&format!("{number}"), random_bytes(number, 200_000))));
    let small = image_of(&[(Packing::Tar, &[file("system", "same")]), (Packing::Tar, &files)]);
    let (layer, delta) = ([&small], [&old, &new]);
    let bytes = tokio::join!(
        Box::pin(bytes_of_two_pulls(&layer, false)),
        Box::pin(bytes_of_two_pulls(&layer, true)),
        Box::pin(bytes_of_two_pulls(&delta, true))
    );
    // What is under way at the cut is sent again. Beginning anew would take 9 MB.
    assert!(bytes.0.max(bytes.1) < 7_500_000 && bytes.2 < 8_000_000, "{bytes:?}");
}
