//! A list is complete, or an error.

use dockless_testkit::Response;

use super::absence::with_objects;
use super::*;
use crate::overview::page;

fn signature(seed: u64, image: &Image) -> Image {
    ImageBuilder::new(seed).artifact("example/signature").subject(&image.manifest).build()
}

/// Pushes a signed image as `app:v1`. Returns the paths of the lists with it, each with the text of its entry.
async fn push_signed(member: &Machine) -> [(String, String); 5] {
    let image = ImageBuilder::new(1).build();
    let signature = signature(2, &image);
    member.client().push_image("app", Some("v1"), &image).await;
    member.client().push_image("app", None, &signature).await;
    [
        ("/v2/app/tags/list".to_owned(), "\"v1\"".to_owned()),
        ("/api/v1/repositories/app/tags".to_owned(), "\"v1\"".to_owned()),
        (format!("/v2/app/referrers/{}", image.manifest.digest), signature.manifest.digest.to_string()),
        ("/v2/_catalog".to_owned(), "\"app\"".to_owned()),
        ("/api/v1/repositories".to_owned(), "\"app\"".to_owned()),
    ]
}

/// Expects a list with an entry. Returns the code of its warning.
async fn expect_entry(client: &Client, (path, entry): &(String, String)) -> Option<String> {
    let answer = client.get(path).send().await;
    assert!(answer.status == 200 && text(&answer).contains(entry), "{path}: {answer:?}");
    answer.header("warning").map(|warning| warning[..3].to_owned())
}

/// Expects a refusal that says when to try again, and names this fix.
async fn expect_refusal(client: &Client, path: &str, fix: &str) {
    let answer = client.get(path).send().await;
    assert!(answer.status == 503 && text(&answer).contains(fix), "{path}: {answer:?}");
    assert_eq!(answer.header("retry-after"), Some("5"), "{path}");
}

fn text(answer: &Response) -> String {
    String::from_utf8_lossy(&answer.body).into_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lists_are_refused_until_the_only_holder_of_entries_is_forgotten() {
    let (a, objects) = with_objects(144, None);
    let [b, c] = [(); 2].map(|()| member(144, Some(a.port()), &[("DOCKLESS_SWARM_COPIES", "1")], &[]));
    for member in [&a, &b, &c] {
        member.knows(2).await;
    }
    let (lists, client, id) = (push_signed(&a).await, a.client(), b.id());
    objects.put("/bucket").send().await.expect(200);
    b.client().push_image("app", Some("v2"), &signature(3, &ImageBuilder::new(1).build())).await;
    b.process().signal(Signal::STOP);
    for (path, _) in &lists {
        expect_refusal(&client, path, "dockless swarm forget").await;
    }
    drop(b);
    a.knows(1).await;
    c.knows(1).await;
    // This member has never met the lost one.
    let late = member(144, Some(a.port()), &[("DOCKLESS_SWARM_COPIES", "1")], &[]);
    late.knows(2).await;
    for (path, _) in &lists {
        expect_refusal(&client, path, "dockless swarm forget").await;
        expect_refusal(&late.client(), path, "dockless swarm forget").await;
    }
    for path in ["/", "/bucket?list-type=2"] {
        expect_refusal(&objects, path, "dockless swarm forget").await;
    }
    for command in [&["tags", "app"], &["ls", "--swarm"]] {
        a.run(command).expect(1).assert_stderr("may lack entries");
    }
    assert!(a.run(&["ls"]).expect(0).stdout.contains("app"), "it lists only this node");
    for search in ["/api/v1/repositories?q=ap", "/v1/search?q=ap"] {
        assert_eq!(expect_entry(&client, &(search.to_owned(), "\"app\"".to_owned())).await.unwrap(), "299");
    }
    for path in ["/", "/repositories/app"] {
        assert!(page(&client, path).await.contains("may be incomplete"), "{path}");
    }

    a.run(&["swarm", "forget", &id]).expect(0);
    c.wait_for("the other member forgets it too", |status| !format!("{status:?}").contains(&id)).await;
    for list in &lists {
        until("the list is refused", async || client.get(&list.0).send().await.status == 200).await;
        assert_eq!(expect_entry(&client, list).await, None, "{list:?}");
    }
    assert!(text(&objects.get("/").send().await.expect(200)).contains("bucket"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_only_storage_member_has_complete_lists() {
    let storage = member(148, None, &[], &[]);
    let cache = member(148, Some(storage.port()), &[("DOCKLESS_SWARM_ROLE", "cache")], &[]);
    let lists = push_signed(&storage).await;
    cache.wait_for("it has joined", |status| status.established).await;
    // With its next heartbeat, the cache says that it need not be asked.
    scale::becomes_cheap(&storage, "/v2/other/tags/list", 404, 0).await;
    for list in &lists {
        assert_eq!(expect_entry(&storage.client(), list).await, None, "{list:?}");
    }
    assert_eq!(storage.client().get("/v2/app/manifests/v1").send().await.expect(200).header("warning"), None);
    for path in ["/v2/other/tags/list", "/v2/app/manifests/v2"] {
        storage.client().get(path).send().await.expect(404);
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
    until("the referrers are not listed", async || {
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
        member(187, Some(a.port()), &[("DOCKLESS_SWARM_COPIES", "1"), ("DOCKLESS_SWARM_ROLE", "cache")], &[]);
    b.knows(1).await;
    until("the tags are not listed", async || {
        let answer = b.client().get("/v2/app/tags/list").send().await;
        let is_whole = answer.status == 200;
        assert!(!is_whole || answer.json()["tags"].as_array().unwrap().len() == 721);
        is_whole
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_repositories_of_two_members_are_listed_in_pages() {
    let a = member(151, None, &[("DOCKLESS_SWARM_COPIES", "1")], &[]);
    let b = member(151, Some(a.port()), &[("DOCKLESS_SWARM_COPIES", "1")], &[]);
    a.knows(1).await;
    b.knows(1).await;
    let manifest =
        dockless_testkit::image::index(dockless_oci::Algorithm::Sha256, &[], &serde_json::json!({}));
    let clients = [a.client(), b.client()];
    let names = Vec::from_iter((0..1_010).map(|number| format!("team/{number:04}")));
    for (name, client) in names.iter().zip(clients.iter().cycle()) {
        client.push_manifest(name, "1", &manifest).await;
    }
    assert_eq!(Vec::from_iter(a.run(&["ls", "--swarm"]).expect(0).stdout.lines()), names);
    let listed = b.run(&["ls", "--swarm", "--json"]).expect(0).json();
    assert_eq!(listed["repositories"], serde_json::json!(names));
    assert!(listed["elsewhere"].as_array().unwrap().contains(&"team/1008".into()), "{}", listed["elsewhere"]);
}
