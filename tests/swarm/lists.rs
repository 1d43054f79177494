//! A list is complete, or says that it may not be.

use super::*;

fn signature(seed: u64, image: &Image) -> Image {
    ImageBuilder::new(seed).artifact("example/signature").subject(&image.manifest).build()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lists_say_that_a_member_is_silent_or_away() {
    let [a, b, _c] = swarm_of(144, &[("DOCKLESS_SWARM_COPIES", "1")]).await;
    let image = ImageBuilder::new(1).build();
    a.client().push_image("app", Some("v1"), &image).await;
    a.client().push_image("app", None, &signature(2, &image)).await;
    let referrers = format!("/v2/app/referrers/{}", image.manifest.digest);
    let lists = [referrers.as_str(), "/v2/app/tags/list", "/v2/_catalog"];
    for path in lists {
        assert_eq!(a.client().get(path).send().await.expect(200).header("warning"), None, "{path}");
    }
    b.client().push_image("app", None, &signature(3, &image)).await;
    b.process.signal(Signal::STOP);
    a.client().get(&referrers).send().await.expect(503);
    drop(b);
    a.knows(1).await;
    for path in lists {
        let answer = a.client().get(path).send().await.expect(200);
        assert!(answer.header("warning").is_some_and(|text| text.contains("may be incomplete")), "{path}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn more_than_a_hundred_referrers_of_another_member_are_listed() {
    let [a, b] = swarm_of(145, &[("DOCKLESS_SWARM_COPIES", "1")]).await;
    let (image, client) = (ImageBuilder::new(1).build(), a.client());
    let numbered = |number: u32| {
        let builder = ImageBuilder::new(2).artifact("example/signature").subject(&image.manifest);
        builder.member("annotations", serde_json::json!({ "number": number.to_string() })).build()
    };
    let signatures: Vec<Image> = (0..105).map(numbered).collect();
    client.push_image("app", Some("first"), &signatures[0]).await;
    for one in &signatures[1..] {
        client.push_manifest("app", one.manifest.digest.as_str(), &one.manifest).await;
    }
    // The answers about all tags say nothing about referrers.
    tags(&b.client(), "app").await;
    let path = format!("/v2/app/referrers/{}", image.manifest.digest);
    crate::cluster::until("the referrers are not listed", async || {
        let answer = b.client().get(&path).send().await;
        assert!(
            answer.status == 503 || answer.json()["manifests"].as_array().unwrap().len() == signatures.len()
        );
        answer.status == 200
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_tag_list_of_several_pages_is_complete_or_refused() {
    let a = member(187, None, &[("DOCKLESS_SWARM_COPIES", "1")], &[]);
    let (image, client) = (ImageBuilder::new(1).build(), a.client());
    client.push_image("app", Some("first"), &image).await;
    for round in 0..12 {
        let tags: Vec<String> = (0..60).map(|number| format!("tag=v{round}-{number}")).collect();
        let reference = format!("{}?{}", image.manifest.digest, tags.join("&"));
        client.push_manifest("app", &reference, &image.manifest).await;
    }
    let b =
        member(187, Some(a.port), &[("DOCKLESS_SWARM_COPIES", "1"), ("DOCKLESS_SWARM_ROLE", "cache")], &[]);
    b.knows(1).await;
    crate::cluster::until("the tags are not listed", async || {
        let answer = b.client().get("/v2/app/tags/list").send().await;
        let is_whole = answer.status == 200 && answer.header("warning").is_none();
        assert!(!is_whole || answer.json()["tags"].as_array().unwrap().len() == 721);
        is_whole
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cache_refuses_a_tag_list_while_the_only_holder_is_silent() {
    let a = member(188, None, &[("DOCKLESS_SWARM_COPIES", "1")], &[]);
    let b =
        member(188, Some(a.port), &[("DOCKLESS_SWARM_COPIES", "1"), ("DOCKLESS_SWARM_ROLE", "cache")], &[]);
    b.knows(1).await;
    let image = ImageBuilder::new(1).build();
    a.client().push_image("app", Some("v1"), &image).await;
    a.client().push_manifest("app", "v2", &image.manifest).await;
    pull(&b.client(), "app", "v1", &image).await;
    a.process.signal(Signal::STOP);
    b.client().get("/v2/app/tags/list").send().await.expect(503);
}
