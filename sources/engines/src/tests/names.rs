//! The names of images in requests and lists.

use std::sync::atomic::Ordering;

use dockless_registry::access::Pattern;

use super::*;

async fn repositories(place: &Place) -> Vec<String> {
    let listed = place.engine.repositories(&Principal::Anonymous).await.unwrap();
    listed.iter().map(ToString::to_string).collect()
}

async fn tags(place: &Place, repository: &str) -> Option<Vec<String>> {
    let tags = place.engine.tags(&context(repository)).await.unwrap()?;
    Some(tags.iter().map(ToString::to_string).collect())
}

#[tokio::test]
async fn lists_match_those_of_the_engine() {
    let place = Place::new(vec![
        FakeImage::new(&[b"1"], &["app:1", "app:latest", "localhost:5000/app:3"]),
        FakeImage::new(&[b"2"], &["app:2", "team/app:1", "ghcr.io/x/y:1", "UPPER.io/x:1"]),
        FakeImage::new(&[b"3"], &["<none>:<none>"]),
        FakeImage::new(&[b"4"], &[]),
    ]);
    assert_eq!(
        repositories(&place).await,
        ["app", "ghcr.io/x/y", "localhost_5000/app", "team/app", "upper.io/x"]
    );
    for (repository, expected) in [
        ("app", Some(vec!["1", "2", "latest"])),
        ("library/app", Some(vec!["1", "2", "latest"])),
        ("docker.io/library/app", Some(vec!["1", "2", "latest"])),
        ("localhost_5000/app", Some(vec!["3"])),
        ("team/app", Some(vec!["1"])),
        ("team/other", None),
    ] {
        let expected = expected.map(|tags| tags.into_iter().map(str::to_owned).collect());
        assert_eq!(tags(&place, repository).await, expected, "{repository}");
    }
    let namespace = Some("ghcr.io".into());
    let meant = RequestContext { namespace, ..context("x/y") };
    let reference = Reference::parse("1").unwrap();
    assert!(place.engine.manifest(&meant, &reference).await.unwrap().is_some());
    assert!(place.engine.manifest(&context("x/y"), &reference).await.unwrap().is_none());
}

#[tokio::test]
async fn podman_short_names_come_after_docker_io() {
    let images = vec![
        FakeImage::new(&[b"1"], &["localhost/app:1", "localhost/app:2", "localhost/own:1"]),
        FakeImage::new(&[b"2"], &["docker.io/library/app:2"]),
    ];
    let place = Place::with(Fake { podman: true, ..Fake::new(images) }, Share::All);
    assert_eq!(repositories(&place).await, ["app", "localhost/app", "own"]);
    // Each name of the engine is listed once.
    for (repository, expected) in [("app", &["2"][..]), ("localhost/app", &["1", "2"]), ("own", &["1"])] {
        assert_eq!(tags(&place, repository).await.unwrap(), expected, "{repository}");
    }
    let local = parts(&place.tagged("app", "1").await.unwrap().unwrap());
    let pulled = parts(&place.tagged("app", "2").await.unwrap().unwrap());
    assert_eq!((&local[1].0, &pulled[1].0), (&Digest::sha256(b"1"), &Digest::sha256(b"2")));
    assert_eq!(parts(&place.tagged("localhost/app", "2").await.unwrap().unwrap()), local);
    assert_eq!(place.engine.status().await.description, "podman 4.3.1, overlay2");
}

#[tokio::test]
async fn parts_of_a_pulled_image_are_found_without_listing() {
    let image = FakeImage::new(&[b"1", b"2"], &["app:1"]);
    let place = Place::new(vec![FakeImage::new(&[b"3"], &["app:2"]), image.clone()]);
    let manifest = place.tagged("app", "1").await.unwrap().unwrap();
    assert_eq!(place.tagged("app", manifest.digest.as_str()).await, Ok(Some(manifest)));
    for digest in image.digests().into_iter().chain([image.id()]) {
        assert!(place.read("app", &digest).await.is_some());
    }
    assert_eq!(place.fake.lists.load(Ordering::SeqCst), 0);
    assert!(place.read("app", &Digest::sha256(b"3")).await.is_some(), "of another image of the repository");
    assert_eq!(place.fake.lists.load(Ordering::SeqCst), 1);
}

#[tokio::test]
async fn unshared_images_are_unknown() {
    let image = FakeImage::new(&[b"1"], &["team/app:1", "secret:1"]);
    let share = Share::Patterns(vec![Pattern::parse("team/**").unwrap()]);
    let place = Place::with(Fake::new(vec![image.clone()]), share);
    assert_eq!(repositories(&place).await, ["team/app"]);
    assert_eq!(tags(&place, "secret").await, None);
    assert_eq!(place.tagged("secret", "1").await, Ok(None));
    assert_eq!(place.read("secret", &image.id()).await, None);
    assert_eq!(place.engine.status().await.images, Some(1));
    for spelling in ["team/app", "docker.io/team/app"] {
        assert!(place.tagged(spelling, "1").await.unwrap().is_some());
    }
    let place = Place::with(Fake::new(vec![image]), Share::None);
    assert_eq!(repositories(&place).await, [""; 0]);
    assert_eq!(place.tagged("team/app", "1").await, Ok(None));
}

#[tokio::test]
async fn sharing_patterns_match_the_listed_name() {
    let images = || {
        vec![
            FakeImage::new(&[b"1"], &["docker.io/library/app:1"]),
            FakeImage::new(&[b"2"], &["localhost/app:2"]),
        ]
    };
    for (pattern, answered, listed) in [("app", false, "app"), ("localhost/**", true, "localhost/app")] {
        let share = Share::Patterns(vec![Pattern::parse(pattern).unwrap()]);
        let place = Place::with(Fake { podman: true, ..Fake::new(images()) }, share);
        for spelling in ["app", "localhost/app"] {
            assert_eq!(place.tagged(spelling, "2").await.unwrap().is_some(), answered, "{spelling}");
        }
        assert_eq!(repositories(&place).await, [listed]);
        assert_eq!(place.engine.status().await.images, Some(1));
    }
}

#[tokio::test]
async fn podman_images_for_several_platforms_form_an_index() {
    for finds_by_name in [true, false] {
        check_several_platforms(finds_by_name).await;
    }
}

async fn check_several_platforms(finds_by_name: bool) {
    let machines = ["amd64", "arm64"];
    let images: Vec<_> =
        machines.iter().map(|machine| FakeImage::new(&[b"base", machine.as_bytes()], &[])).collect();
    let several: Vec<_> = images.iter().cloned().zip(machines).collect();
    // An image whose name is only in the list.
    let mut listed = several.clone();
    listed.push((FakeImage::new(&[b"elsewhere"], &[]), "s390x"));
    let several_in_podman = Some(("localhost/team/app:1", listed));
    let fake = Fake { podman: true, finds_by_name, several: several_in_podman, ..Fake::new(images) };
    let place = Place::with(fake, Share::All);
    assert_eq!(repositories(&place).await, ["team/app"]);
    assert_eq!(tags(&place, "team/app").await.unwrap(), ["1"]);
    let index = place.tagged("team/app", "1").await.unwrap().unwrap();
    let entries: serde_json::Value = serde_json::from_slice(&index.bytes).unwrap();
    for (number, (image, machine)) in several.iter().enumerate() {
        let entry = &entries["manifests"][number];
        assert_eq!(entry["platform"], serde_json::json!({"architecture": machine, "os": "linux"}));
        let manifest = place.tagged("team/app", entry["digest"].as_str().unwrap()).await.unwrap().unwrap();
        assert_eq!(
            (entry["size"].as_u64(), &parts(&manifest)[0].0),
            (Some(manifest.bytes.len() as u64), &image.id())
        );
        for (digest, bytes) in image.digests().iter().zip(&image.layers) {
            assert_eq!(place.read("team/app", digest).await.as_deref(), Some(&bytes[..]));
        }
    }
    assert_eq!(entries["manifests"].as_array().unwrap().len(), 2);
    assert_eq!(place.tagged("team/app", index.digest.as_str()).await, Ok(Some(index)));
    assert_eq!(place.tagged("team/other", "1").await, Ok(None));
}

#[tokio::test]
async fn hosts_match_regardless_of_case() {
    let image = FakeImage::new(&[b"1"], &["Registry.Lan:5000/team/app:V1"]);
    let place = Place::new(vec![image]);
    assert_eq!(repositories(&place).await, ["registry.lan_5000/team/app"]);
    assert_eq!(tags(&place, "registry.lan_5000/team/app").await.unwrap(), ["V1"]);
    let manifest = place.tagged("registry.lan_5000/team/app", "V1").await.unwrap().unwrap();
    let digest = manifest.digest.clone();
    assert_eq!(place.tagged("registry.lan_5000/team/app", digest.as_str()).await, Ok(Some(manifest)));
    assert!(place.read("registry.lan_5000/team/app", &Digest::sha256(b"1")).await.is_some());
}

#[tokio::test]
async fn an_image_named_after_the_nodes_address_is_found() {
    let image = FakeImage::new(&[b"1"], &["registry.lan:5000/team/app:1"]);
    let place = Place::new(vec![image]);
    let reference = Reference::parse("1").unwrap();
    for (host, found) in [("registry.lan:5000", true), ("registry.lan", false), ("other.lan:5000", false)] {
        let context = RequestContext { host: Some(host.into()), ..context("team/app") };
        assert_eq!(place.engine.manifest(&context, &reference).await.unwrap().is_some(), found, "{host}");
        assert_eq!(
            place.engine.blob(&context, &Digest::sha256(b"1")).await.unwrap().is_some(),
            found,
            "{host}"
        );
    }
}
