//! `kill -9` while clients push, pull and delete, and unused content is removed: tagged images stay complete, and in
//! the end the disk contains nothing else. `DOCKLESS_KILLS=200` increases the number of kills.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use dockless_runtime::clock::real::RealClock;
use dockless_runtime::disk::RealDisk;
use dockless_runtime::simulation::Random;
use dockless_runtime::{Disk as _, Runtime, timeout};
use dockless_testkit::command::on;
use dockless_testkit::process::Options;
use dockless_testkit::push::with_parameter;
use dockless_testkit::wait::eventually;
use dockless_testkit::{Client, Content, Image, ImageBuilder, Process};
use futures_util::future::join_all;

const KILLS: u64 = 30;
const CLIENTS: u64 = 4;
/// A small number, so that images share layers.
const LAYERS: u64 = 12;
const TAGS: usize = 3;
fn options() -> Options {
    let settings = [("DOCKLESS_GC_GRACE", "20s"), ("DOCKLESS_GC_UNTAGGED_AFTER", "1s")];
    let environment = settings.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
    Options { environment: environment.collect(), ..Options::default() }
}

/// The state of the only client that changes a repository.
#[derive(Default)]
struct Known {
    tags: BTreeMap<String, Image>,
    /// The tag that was being changed when the node was killed, with its new image unless it was being deleted.
    doubtful: Option<(String, Option<Image>)>,
}

async fn work(
    client: &Client,
    repository: &str,
    known: &RefCell<Known>,
    random: &mut Random,
) -> Result<(), String> {
    loop {
        let tag = format!("t{}", random.below(TAGS));
        let image = known.borrow().tags.get(&tag).cloned();
        match (random.below(6), image) {
            (0, Some(image)) => {
                known.borrow_mut().doubtful = Some((tag.clone(), None));
                let path = format!("/v2/{repository}/manifests/{}", image.manifest.digest);
                let _ = client.delete(&path).try_send().await?.expect(202);
                known.borrow_mut().tags.remove(&tag);
            }
            (1..=2, Some(image)) => pull(client, repository, &tag, &image).await?,
            _ => {
                let layers = (0..=random.below(3)).map(|_| random.bits() % LAYERS).collect::<BTreeSet<_>>();
                let layers = layers.into_iter().map(|seed| Content::random(seed, 50_000)).collect();
                let image = ImageBuilder::new(random.bits() >> 1).with_layers(layers).build();
                push(client, repository, &tag, &image, known).await?;
                known.borrow_mut().tags.insert(tag, image);
            }
        }
        known.borrow_mut().doubtful = None;
    }
}

/// Pushes an image like a client: only blobs that the registry does not have.
async fn push(
    client: &Client,
    repository: &str,
    tag: &str,
    image: &Image,
    known: &RefCell<Known>,
) -> Result<(), String> {
    for blob in image.blobs() {
        let held = client.head(&format!("/v2/{repository}/blobs/{}", blob.digest)).try_send().await?;
        if held.status == 200 {
            continue;
        }
        let begun = client.post(&format!("/v2/{repository}/blobs/uploads/")).try_send().await?.expect(202);
        let target = with_parameter(&begun.location(), &format!("digest={}", blob.digest));
        let _ = client.put(&target).body(blob.bytes.clone()).try_send().await?.expect(201);
    }
    known.borrow_mut().doubtful = Some((tag.to_owned(), Some(image.clone())));
    let request = client.put(&format!("/v2/{repository}/manifests/{tag}"));
    let request =
        request.header("content-type", &image.manifest.media_type).body(image.manifest.bytes.clone());
    let _ = request.try_send().await?.expect(201);
    Ok(())
}

async fn pull(client: &Client, repository: &str, tag: &str, image: &Image) -> Result<(), String> {
    let manifest = client.get(&format!("/v2/{repository}/manifests/{tag}")).try_send().await?.expect(200);
    assert_eq!(manifest.body, image.manifest.bytes, "{repository}:{tag}");
    for blob in image.blobs() {
        let answer =
            client.get(&format!("/v2/{repository}/blobs/{}", blob.digest)).try_send().await?.expect(200);
        assert!(answer.body == blob.bytes, "{repository}:{tag} {}", blob.digest);
    }
    Ok(())
}

/// Determines the result of the last request, and pulls all images.
async fn check(client: &Client, repository: &str, known: &RefCell<Known>) {
    let doubtful = known.borrow_mut().doubtful.take();
    if let Some((tag, image)) = doubtful {
        let found = client.get(&format!("/v2/{repository}/manifests/{tag}")).send().await;
        let mut known = known.borrow_mut();
        match image {
            Some(image) if found.body == image.manifest.bytes => drop(known.tags.insert(tag, image)),
            None if found.status == 404 => drop(known.tags.remove(&tag)),
            _ => {}
        }
    }
    let tags = known.borrow().tags.clone();
    for (tag, image) in &tags {
        pull(client, repository, tag, image).await.unwrap();
    }
}

/// The digests of all files in a store.
fn stored(data: &Path) -> BTreeSet<String> {
    let blobs = data.join("store/blobs/sha256");
    let shards = RealDisk.list(&blobs).unwrap();
    let files = shards.into_iter().flat_map(|shard| RealDisk.list(&blobs.join(shard.name)).unwrap());
    files.map(|file| format!("sha256:{}", file.name.to_string_lossy())).collect()
}

#[expect(clippy::disallowed_methods, reason = "a parameter of the test, not of the product")]
fn kills() -> u64 {
    std::env::var("DOCKLESS_KILLS").map_or(dockless_testkit::tier::count(KILLS / 3, KILLS), |text| {
        text.parse().expect("DOCKLESS_KILLS is a number")
    })
}

#[tokio::test]
async fn tagged_images_are_complete_after_kills_during_collections() {
    let (runtime, mut random) = (Runtime::real(), Random::new(12));
    let known: Vec<(String, RefCell<Known>)> =
        (0..CLIENTS).map(|number| (format!("client/{number}"), RefCell::default())).collect();
    let mut node = Process::start(&options());
    for number in 0..kills() {
        let client = node.client();
        join_all(known.iter().map(|(repository, known)| check(&client, repository, known))).await;
        let seeds: Vec<u64> = known.iter().map(|_| random.bits()).collect();
        let clients = known.iter().zip(seeds).map(|((repository, known), seed)| {
            let client = &client;
            async move { work(client, repository, known, &mut Random::new(seed)).await }
        });
        let collector = async {
            loop {
                let data = node.data();
                // This command fails if the node is killed.
                let _ = runtime.blocking("gc", move || drop(on(&data, &["gc", "--now"]))).await;
            }
        };
        let time = Duration::from_millis(200 + random.below(1_500) as u64);
        let working = futures_util::future::select(Box::pin(join_all(clients)), Box::pin(collector));
        let was_alive = timeout(&RealClock::new(), time, working).await.is_ok();
        assert!(!was_alive, "a client ended in round {number}");
        node = Process::start_in(node.kill(), &options());
    }
    let client = node.client();
    join_all(known.iter().map(|(repository, known)| check(&client, repository, known))).await;
    let images =
        known.iter().flat_map(|(_, known)| known.borrow().tags.values().cloned().collect::<Vec<_>>());
    let expected: BTreeSet<String> = images
        .flat_map(|image| image.blobs().map(|blob| blob.digest.to_string()).collect::<Vec<_>>())
        .collect();
    eventually(async || {
        on(&node.data(), &["gc", "--now"]).expect(0);
        let left = stored(&node.data());
        if left == expected {
            Ok(())
        } else {
            Err(format!("{} files are left, {} are used", left.len(), expected.len()))
        }
    })
    .await;
}
