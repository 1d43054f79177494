//! What the console of one member shows of the others.

use dockless_oci::Algorithm;
use dockless_runtime::Runtime;
use dockless_testkit::ImageBuilder;
use dockless_testkit::machine::swarm::{member, swarm_of};
use dockless_testkit::wait::until;
use rustix::process::Signal;

use crate::overview::page;

/// The walk-through "Watch a rollout" of `docs/guides/console.md`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_show_who_has_how_much_of_a_rollout() {
    let start = |knows: Option<u16>, role: &str| {
        let settings = [
            ("DOCKLESS_SWARM_ROLE", role),
            ("DOCKLESS_SWARM_UPLOAD_LIMIT", "1MiB"),
            ("DOCKLESS_SWARM_COPIES", "1"),
        ];
        member(57, knows, &settings, &[])
    };
    let source = start(None, "storage");
    let [target, viewer] = [(); 2].map(|()| start(Some(source.port()), "cache"));
    source.knows(2).await;
    let image = ImageBuilder::new(1).layers(1, 64 << 20).build();
    source.client().push_image("you/app", Some("v1"), &image).await;
    let (client, layer) = (target.client(), format!("/v2/you/app/blobs/{}", image.layers[0].digest));
    // The download outlasts the test, and ends with its runtime.
    Runtime::real().spawn("pull", async move {
        client.get("/v2/you/app/manifests/v1").send().await.expect(200);
        client.get(&layer).send().await;
    });
    let (own, client) = (source.client(), viewer.client());
    let sender = format!("{:.8} <span class=\"faint\">", source.id());
    let row = format!(" {:.8}\">", target.id());
    until("the source has no report of the target", async || {
        let shown = page(&own, "/nodes").await;
        ["Rollout of", "complete on 1 of 2 nodes", &row, &sender].iter().all(|part| shown.contains(part))
            && !shown.contains("or more")
    })
    .await;
    // Caches need not know each other.
    until("the viewer shows no rollout", async || page(&client, "/nodes").await.contains(&row)).await;
    until("the start page lacks the repository of another member", async || {
        page(&client, "/?q=app").await.contains("href=\"/repositories/you/app\"")
    })
    .await;
}

/// The row of a node in the table of a rollout; empty if it has none.
fn row_of<'a>(page: &'a str, id: &str) -> &'a str {
    let row = page.split_once(&format!(" {id:.8}\">")).and_then(|(_, rest)| rest.split_once("</tr>"));
    row.map_or("", |(row, _)| row)
}

/// A layer with SHA-512 is never exchanged in pieces. It arrives like one whose exchange was too slow.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_download_from_one_busy_sender_is_shown_on_all_members() {
    let settings = [("DOCKLESS_SWARM_UPLOAD_LIMIT", "1MiB"), ("DOCKLESS_SWARM_COPIES", "1")];
    let [sender, receiver, third] = swarm_of(58, &settings).await;
    let image = ImageBuilder::new(1).algorithm(Algorithm::Sha512).layers(1, 48 << 20).build();
    sender.client().push_image("you/app", Some("v1"), &image).await;
    let (client, layer) = (receiver.client(), format!("/v2/you/app/blobs/{}", image.layers[0].digest));
    Runtime::real().spawn("pull", async move {
        client.get("/v2/you/app/manifests/v1").send().await.expect(200);
        client.get(&layer).send().await;
    });
    let (from, to) = (sender.id(), receiver.id());
    let is_whole = |page: &str| {
        let (sending, receiving) = (row_of(page, &from), row_of(page, &to));
        page.contains("complete on 1 of 2 nodes")
            && sending.contains("100 %")
            && sending.contains("passed on")
            && receiving.contains(&format!("{from:.8} <span class=\"faint\">"))
            && !receiving.contains("<span>0 %")
    };
    for member in [&sender, &receiver, &third] {
        until("the download is not shown", async || is_whole(&page(&member.client(), "/nodes").await)).await;
    }
    // Like an answer that waits behind the layer.
    sender.process().signal(Signal::STOP);
    let shown = page(&third.client(), "/nodes").await;
    assert!(is_whole(&shown), "{shown}");
}
