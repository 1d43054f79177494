//! Engines that are down, hang, close connections or send wrong data; and clients that disconnect.

use std::future::poll_fn;
use std::sync::atomic::Ordering;
use std::task::Poll;

use futures_util::FutureExt as _;
use futures_util::future::join_all;

use super::*;

/// Polls a future once.
async fn polled<F: Future + Unpin>(future: &mut F) -> Poll<F::Output> {
    poll_fn(|context| Poll::Ready(future.poll_unpin(context))).await
}

fn damaged<T: fmt::Debug>(result: Result<T, SourceError>) -> String {
    match result {
        Err(SourceError::Damaged(words)) => words,
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn twenty_requests_share_one_export() {
    let place = Place::new(vec![app()]);
    let asks: Vec<_> = (0..20).map(|_| place.tagged("app", "1")).collect();
    let manifests = join_all(asks).await;
    assert!(
        manifests
            .iter()
            .all(|manifest| manifest == &manifests[0] && manifest.as_ref().is_ok_and(Option::is_some))
    );
    assert_eq!(place.fake.saves(), 1);
}

#[tokio::test]
async fn an_export_stops_when_nobody_waits_for_it() {
    let place = Place::new(vec![app()]);
    place.fake.gate.forget_permits(usize::MAX);
    let ask = async || place.tagged("app", "1").await;
    let (mut one, mut two) = (Box::pin(ask()), Box::pin(ask()));
    while place.fake.saves() == 0 {
        assert!(polled(&mut one).await.is_pending() && polled(&mut two).await.is_pending());
        tokio::task::yield_now().await;
    }
    drop(one);
    assert!(polled(&mut two).await.is_pending(), "the other request continues");
    assert!(place.fake.given_up.notified().now_or_never().is_none());
    drop(two);
    place.fake.given_up.notified().await;
    while !place.half_files().is_empty() {
        tokio::task::yield_now().await;
    }
    place.fake.gate.add_permits(1);
    assert!(ask().await.unwrap().is_some());
    assert_eq!(place.fake.saves(), 2);
}

#[tokio::test]
async fn failed_exports_leave_nothing_and_can_be_repeated() {
    let place = Place::new(vec![app()]);
    for at in [0, 100, 600, 5_000, 1_200_000] {
        place.fake.behave(Behaviour::Cuts(at));
        let words = refused(place.tagged("app", "1").await);
        assert!(words.contains("broke off"), "{at}: {words}");
    }
    place.fake.behave(Behaviour::Garbage);
    let words = damaged(place.tagged("app", "1").await);
    assert!(words.contains("a header of the archive is damaged"), "{words}");
    for behaviour in [Behaviour::Lacks, Behaviour::Turns] {
        place.fake.behave(behaviour);
        let words = damaged(place.tagged("app", "1").await);
        let missing = Digest::sha256(&[0; 1024]);
        assert!(words.contains(&format!("{missing} is not in it")), "{words}");
        assert!(words.contains(app().id().as_str()), "{words}");
    }
    place.fake.behave(Behaviour::Normal);
    assert!(place.tagged("app", "1").await.unwrap().is_some());
    while !place.half_files().is_empty() {
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn a_listed_image_that_is_not_exported_is_not_unknown() {
    let place = Place::new(vec![app()]);
    place.fake.behave(Behaviour::Says("/get", 404));
    let words = refused(place.tagged("app", "1").await);
    assert!(words.contains("app:1, but does not export it"), "{words}");
}

#[tokio::test]
async fn an_image_larger_than_the_spool_is_refused() {
    let place = Place::new(vec![app()]);
    let engine = Place::engine(place.directory.path(), place.clock.clone(), Share::All, 1_000_000);
    let words = refused(engine.manifest(&context("app"), &Reference::parse("1").unwrap()).await);
    assert!(
        words.contains("1500000 more bytes") && words.contains("whose limit is 1000000 bytes; allow more"),
        "{words}"
    );
}

#[tokio::test]
async fn a_partly_evicted_large_image_is_exported_again() {
    let image = app();
    let place = Place::new(vec![image.clone()]);
    // Enough space for the image, but not for two copies of its large layer.
    let engine = Place::engine(place.directory.path(), place.clock.clone(), Share::All, 2_000_000);
    let ask = async || engine.manifest(&context("app"), &Reference::parse("1").unwrap()).await;
    assert!(ask().await.unwrap().is_some());
    let blobs = place.directory.path().join("spool/blobs/sha256");
    for (number, (digest, bytes)) in image.digests().iter().zip(&image.layers).enumerate().skip(2) {
        #[expect(clippy::disallowed_methods, reason = "somebody removes it")]
        std::fs::remove_file(blobs.join(&digest.hex()[..2]).join(digest.hex())).unwrap();
        let blob = engine.blob(&context("app"), digest).await.unwrap();
        let Some(SourceBlob::InPlace(blob)) = blob else { panic!("{blob:?}") };
        assert_eq!(read(&blob).await, bytes);
        assert_eq!(place.fake.saves(), number);
    }
    assert_eq!(place.fake.saves(), 3);
}

#[tokio::test]
async fn a_layer_in_use_is_not_stored_twice_by_a_second_export() {
    let image = app();
    let place = Place::new(vec![image.clone()]);
    let engine = Place::engine(place.directory.path(), place.clock.clone(), Share::All, 2_000_000);
    assert!(engine.manifest(&context("app"), &Reference::parse("1").unwrap()).await.unwrap().is_some());
    let open = async |digest: &Digest| match engine.blob(&context("app"), digest).await {
        Ok(Some(SourceBlob::InPlace(blob))) => blob,
        other => panic!("{other:?}"),
    };
    let mut layers: Vec<_> = image.digests().into_iter().zip(&image.layers).collect();
    layers.sort_by_key(|(_, bytes)| bytes.len());
    let [small, .., large] = &layers[..] else { panic!("some layers") };
    let reading = open(&large.0).await;
    let blobs = place.directory.path().join("spool/blobs/sha256");
    #[expect(clippy::disallowed_methods, reason = "somebody removes it")]
    std::fs::remove_file(blobs.join(&small.0.hex()[..2]).join(small.0.hex())).unwrap();
    assert_eq!(read(&open(&small.0).await).await, small.1);
    assert_eq!(read(&reading).await, large.1);
    assert_eq!(place.fake.saves(), 2);
}

#[tokio::test]
async fn a_stopped_engine_is_reported_and_found_again() {
    let mut place = Place::new(vec![app()]);
    assert!(place.tagged("app", "1").await.unwrap().is_some());
    place.stop();
    let words = unavailable(place.tagged("app", "1").await);
    let socket = format!("unix://{}/engine.sock", place.directory.path().display());
    assert_eq!(words, format!("the engine at {socket} is not there: no such socket; is it running?"));
    let status = place.engine.status().await;
    assert_eq!((status.images, status.problem), (None, Some(words)));
    // The engine returns as another kind.
    place.fake = Arc::new(Fake { podman: true, ..Fake::new(vec![app()]) });
    place.start();
    assert!(place.tagged("app", "1").await.unwrap().is_some());
    let status = place.engine.status().await;
    assert_eq!(status.description, "podman 4.3.1, overlay2");
    assert_eq!((status.images, status.problem), (Some(1), None));
}

#[tokio::test]
async fn unreadable_storage_is_reported() {
    let place = Place::new(vec![app()]);
    let status = place.engine.status().await;
    assert_eq!(status.description, "docker 20.10.24+dfsg1, overlay2");
    let note = status.note.unwrap();
    assert!(note.contains("/nowhere/at/all"), "{note}");
}

#[tokio::test]
async fn a_hanging_engine_times_out() {
    let place = Place::new(vec![app()]);
    for (path, limit, words) in [
        ("/_ping", 5, "did not identify itself within 5 s: does it hang?"),
        ("/version", 10, "did not answer within 10 s: does it hang?"),
        ("/info", 10, "did not answer within 10 s: does it hang?"),
        ("/images/docker.io", 10, "did not answer within 10 s: does it hang?"),
        ("/get", 15 * 60, "did not answer within 900 s: does it hang?"),
    ] {
        place.fake.behave(Behaviour::Hangs(path));
        let mut ask = Box::pin(place.tagged("app", "1"));
        tokio::select! {
            biased;
            early = &mut ask => panic!("{path}: {early:?}"),
            () = place.fake.hanging.notified() => {}
        }
        place.clock.advance(Duration::from_secs(limit - 1));
        for _ in 0..10 {
            tokio::task::yield_now().await;
            assert!(polled(&mut ask).await.is_pending(), "{path}");
        }
        place.clock.advance(Duration::from_secs(1));
        let told = match path {
            // This affects only one image.
            "/get" => refused(ask.await),
            _ => unavailable(ask.await),
        };
        assert!(told.ends_with(words), "{path}: {told}");
        // After a slow failure, the next attempt is delayed.
        if path == "/_ping" {
            assert_eq!(unavailable(place.tagged("app", "1").await), told);
        }
        place.clock.advance(Duration::from_secs(limit));
    }
    place.fake.behave(Behaviour::Normal);
    assert!(place.tagged("app", "1").await.unwrap().is_some());
}

#[tokio::test]
async fn a_stalled_export_times_out() {
    let place = Place::new(vec![app()]);
    place.fake.gate.forget_permits(usize::MAX);
    let mut ask = Box::pin(place.tagged("app", "1"));
    while place.fake.saves() == 0 {
        assert!(polled(&mut ask).await.is_pending());
        tokio::task::yield_now().await;
    }
    let told = loop {
        place.clock.advance(Duration::from_secs(60));
        match polled(&mut ask).await {
            Poll::Ready(told) => break refused(told),
            Poll::Pending => tokio::task::yield_now().await,
        }
    };
    assert!(told.ends_with("sent nothing for 60 s: does it hang?"), "{told}");
    place.fake.given_up.notified().await;
}

#[tokio::test]
async fn an_unknown_kind_of_server_is_reported() {
    let place = Place::new(vec![app()]);
    place.fake.behave(Behaviour::Fails);
    let told = unavailable(place.tagged("app", "1").await);
    assert!(told.ends_with("answered 500 to /version: the disk is on fire"), "{told}");
    // It uses HTTP/2, but is not containerd.
    place.fake.behave(Behaviour::Foreign);
    let told = unavailable(place.tagged("app", "1").await);
    assert!(told.contains("did not respond like containerd"), "{told}");
    // A closed connection may come from any engine.
    place.fake.behave(Behaviour::Closes);
    let told = unavailable(place.tagged("app", "1").await);
    assert!(told.contains("did not respond like a container engine"), "{told}");
    place.fake.behave(Behaviour::Normal);
    assert!(place.tagged("app", "1").await.unwrap().is_some());
}

#[tokio::test]
async fn an_image_with_an_invalid_config_has_no_manifest() {
    let mut image = app();
    // docker uses the manifest as the id when it keeps manifests.
    image.config = br#"{"schemaVersion":2,"config":{},"layers":[]}"#.to_vec();
    for form in [Form::Folders, Form::Layout] {
        let place = Place::with(Fake { form, ..Fake::new(vec![image.clone()]) }, Share::All);
        let told = damaged(place.tagged("app", "1").await);
        assert!(told.contains("its config cannot be read: missing field `rootfs`"), "{told}");
        assert_eq!(damaged(place.tagged("app", "1").await), told);
        assert_eq!(place.fake.saves(), 1, "the exported files are kept");
    }
}

#[tokio::test]
async fn a_damaged_image_hides_no_other_in_its_repository() {
    let mut bad = FakeImage::new(&[b"bad"], &["app:1"]);
    bad.config = b"{}".to_vec();
    let mut place = Place::new(vec![bad, FakeImage::new(&[b"good"], &["app:2"])]);
    let _held_now = damaged(place.tagged("app", "1").await);
    let good = place.tagged("app", "2").await.unwrap().unwrap();
    place.restart();
    assert_eq!(place.tagged("app", good.digest.as_str()).await, Ok(Some(good)));
    let told = damaged(place.tagged("app", Digest::sha256(b"of none").as_str()).await);
    assert!(told.contains("its config cannot be read"), "{told}");
}

#[tokio::test]
async fn slowly_failing_images_hide_others_only_in_large_numbers() {
    let names = ["app:1", "app:2", "app:3", "app:4", "app:5", "app:6", "app:7", "app:8"];
    let image = |name: &&'static str| FakeImage::new(&[b"base", name.as_bytes()], &[*name]);
    let place = Place::new(names.iter().map(image).collect());
    let get = |name: &'static str| format!("/{}/get", image(&name).id()).leak();
    let (repository, digest) = (context("app"), Digest::sha256(b"base"));
    // The first image fails after a quarter of an hour, the second one contains the blob.
    place.fake.behave(Behaviour::Hangs(get("app:1")));
    let mut ask = Box::pin(place.engine.blob(&repository, &digest));
    tokio::select! {
        biased;
        early = &mut ask => panic!("{early:?}"),
        () = place.fake.hanging.notified() => {}
    }
    place.clock.advance(Duration::from_secs(15 * 60));
    assert!(ask.await.unwrap().is_some());
    // Only the last image could contain the blob, so the errors of the others are reported.
    let place = Place::new(names.iter().map(image).collect());
    place.fake.behave(Behaviour::Hangs("/get"));
    let mut ask = Box::pin(place.engine.blob(&repository, &digest));
    let mut exports = 0;
    let told = loop {
        tokio::select! {
            biased;
            told = &mut ask => break refused(told),
            () = place.fake.hanging.notified() => {
                exports += 1;
                place.clock.advance(Duration::from_secs(15 * 60));
            }
        }
    };
    assert!(told.ends_with("did not answer within 900 s: does it hang?"), "{told}");
    assert_eq!(exports, 6);
}

#[tokio::test]
async fn a_slow_answer_does_not_change_the_known_kind_of_engine() {
    let place = Place::new(vec![app()]);
    assert!(place.tagged("app", "1").await.unwrap().is_some());
    place.fake.behave(Behaviour::Hangs("/info"));
    place.clock.advance(Duration::from_secs(3));
    let mut ask = Box::pin(place.tagged("app", "1"));
    tokio::select! {
        biased;
        early = &mut ask => panic!("{early:?}"),
        () = place.fake.hanging.notified() => {}
    }
    place.clock.advance(Duration::from_secs(2));
    assert!(ask.await.unwrap().is_some());
    place.fake.behave(Behaviour::Says("/info", 500));
    place.clock.advance(Duration::from_secs(3));
    assert!(place.tagged("app", "1").await.unwrap().is_some());
    assert_eq!(place.fake.versions.load(Ordering::SeqCst), 1);
    // The request itself determines the kind.
    place.fake.behave(Behaviour::Fails);
    place.clock.advance(Duration::from_secs(3));
    assert!(refused(place.tagged("app", "1").await).contains("answered 500 to /v1.41/images/"));
}

#[tokio::test]
async fn a_refused_image_is_not_a_failure_of_the_engine() {
    let place = Place::new(vec![app(), FakeImage::new(&[b"other"], &["b:1"])]);
    assert!(place.tagged("b", "1").await.unwrap().is_some());
    let id = app().id().to_string().leak();
    for (path, status) in [(&*id, 500), (id, 409), ("/images/docker.io/library/app:1/json", 500)] {
        place.fake.behave(Behaviour::Says(path, status));
        let told = refused(place.tagged("app", "1").await);
        let words =
            [format!("answered {status} to /v1.41/images/"), "file integrity checksum failed".to_owned()];
        assert!(words.iter().all(|words| told.contains(words)), "{told}");
        assert!(place.tagged("b", "1").await.unwrap().is_some());
    }
    // An invalid name means that the engine does not have the image.
    place.fake.behave(Behaviour::Says("/images/docker.io/library/app:1/json", 400));
    assert_eq!(place.tagged("app", "1").await, Ok(None));
    place.fake.behave(Behaviour::Cuts(5_000));
    assert!(refused(place.tagged("app", "1").await).contains("broke off"));
    assert_eq!(place.fake.versions.load(Ordering::SeqCst), 1, "its kind must not be requested again");
}

#[tokio::test]
async fn the_newest_common_api_version_is_used() {
    for api in [("1.24", "1.24"), ("1.52", "1.52"), ("1.53", "1.52"), ("2.0", "1.52")] {
        let place = Place::with(Fake { api, ..Fake::new(vec![app()]) }, Share::All);
        // The fake rejects all other versions.
        assert!(place.tagged("app", "1").await.unwrap().is_some(), "{api:?}");
    }
    // A proxy that hides the response with the version.
    let place = Place::new(vec![app()]);
    place.fake.behave(Behaviour::Says("/_ping", 403));
    assert!(place.tagged("app", "1").await.unwrap().is_some());
}

#[tokio::test]
async fn images_are_served_if_a_proxy_hides_the_engine_info() {
    let place = Place::new(vec![app()]);
    for status in [401, 403, 404, 405] {
        place.fake.behave(Behaviour::Says("/info", status));
        assert!(place.tagged("app", "1").await.unwrap().is_some(), "{status}");
        place.clock.advance(Duration::from_secs(61));
    }
    let status = place.engine.status().await;
    assert_eq!((&*status.description, status.images), ("docker 20.10.24+dfsg1", Some(1)));
    let note = status.note.unwrap();
    assert!(note.contains("there is no /info") || note.contains("answered 405 to /v1.41/info"), "{note}");
    // Errors of required requests are reported.
    place.fake.behave(Behaviour::Says("/images/json", 403));
    let told = place.engine.status().await.problem.unwrap();
    assert!(told.contains("answered 403 to /v1.41/images/json"), "{told}");
}

#[tokio::test]
async fn a_slow_image_list_is_replaced_by_the_previous_one() {
    let place = Place::new(vec![app()]);
    let slow = async |place: &Place| {
        place.fake.behave(Behaviour::Hangs("/images/json"));
        let mut status = Box::pin(place.engine.status());
        tokio::select! {
            biased;
            early = &mut status => panic!("{early:?}"),
            () = place.fake.hanging.notified() => {}
        }
        place.clock.advance(Duration::from_secs(4));
        status.await
    };
    let first = slow(&place).await;
    assert_eq!((first.images, first.problem), (None, None));
    assert!(first.note.unwrap().contains("takes more than 4 s to list its images: lists leave them out"));
    place.fake.behave(Behaviour::Normal);
    place.clock.advance(Duration::from_secs(300));
    while place.engine.repositories(&Principal::Anonymous).await.is_err() {
        tokio::task::yield_now().await;
    }
    let later = slow(&place).await;
    assert_eq!((later.images, later.problem), (Some(1), None));
    assert!(later.note.unwrap().contains("lists show an earlier state"));
}
