//! Images of an engine with access control.

use dockless_registry::Rule;
use dockless_registry::access::{Action, Pattern, Settings};
use dockless_runtime::disk::write_file_durable;

use super::*;

/// The output of `htpasswd -nbB -C 4`. This password is not used.
const HASH: &str = "$2b$04$abcdefghijklmnopqrstuu2r9OfJnfCsdneAXAGHnS4UpFFP8WIrW";

/// An engine with rules, each consisting of a user and a pattern of images to pull.
pub(super) fn guarded(fake: Fake, rules: &[(&str, &str)]) -> Place {
    let mut place = Place::with(fake, Share::All);
    let users = place.directory.path().join("users");
    let runtime = Runtime { clock: place.clock.clone(), ..Runtime::real() };
    let known = ["alice", "bob", "carol", "dave", "root"].map(|user| format!("{user}:{HASH}\n")).concat();
    write_file_durable(&*runtime.disk, &users, known.as_bytes(), true).unwrap();
    let rule = |(user, pattern): &(&str, &str)| Rule {
        users: vec![(*user).to_owned()],
        repositories: vec![Pattern::parse(pattern).unwrap()],
        actions: vec![Action::Pull],
    };
    let rules = rules.iter().map(rule).collect();
    let access = Access::from_htpasswd(runtime.clone(), users, rules, [1; 32], Settings::default()).unwrap();
    let address = format!("unix://{}", place.directory.path().join("engine.sock").display());
    let settings = EngineSettings {
        address: address.parse().unwrap(),
        share: Share::All,
        spool: place.directory.path().join("spool"),
        spool_bytes_max: 64 << 20,
    };
    place.engine = Arc::new(Engine::new(runtime, settings, Arc::new(access), &EngineMetrics::default()));
    place
}

/// A request for this spelling; the text after `?` is the registry in `ns`.
fn spelled(spelling: &str, principal: Principal) -> RequestContext {
    let (path, namespace) = match spelling.split_once('?') {
        Some((path, namespace)) => (path, Some(namespace.into())),
        None => (spelling, None),
    };
    RequestContext { namespace, principal, ..context(path) }
}

fn user(name: &str) -> Principal {
    Principal::User(name.into())
}

#[tokio::test]
async fn rules_apply_to_the_listed_name_for_every_spelling() {
    let names = ["ghcr.io/public/app:1", "secret:1", "public/free:1", "UPPER.io/public/app:1"];
    let image = FakeImage::new(&[b"1"], &names);
    let rules =
        [("anonymous", "public/**"), ("anonymous", "library/**"), ("alice", "ghcr.io/**"), ("root", "**")];
    let place = guarded(Fake::new(vec![image.clone()]), &rules);
    assert!(place.engine.traits().private);
    let (one, anybody) = (Reference::parse("1").unwrap(), Principal::Anonymous);
    for (spelling, principal, answered) in [
        ("public/free", anybody.clone(), true),
        ("public/free?docker.io", anybody.clone(), true),
        ("docker.io/public/free", anybody.clone(), true),
        ("public/app?ghcr.io", anybody.clone(), false),
        ("ghcr.io/public/app", anybody.clone(), false),
        ("public/app?UPPER.io", anybody.clone(), false),
        ("library/secret", anybody.clone(), false),
        ("docker.io/library/secret", anybody.clone(), false),
        ("secret", anybody, false),
        ("public/app?ghcr.io", user("alice"), true),
        ("ghcr.io/public/app", user("alice"), true),
        ("library/secret", user("alice"), false),
        ("public/app?UPPER.io", user("alice"), false),
        ("public/app?UPPER.io", user("root"), true),
        ("library/secret", user("root"), true),
        ("library/secret", Principal::Owner, true),
    ] {
        let context = spelled(spelling, principal);
        let manifest = place.engine.manifest(&context, &one).await.unwrap();
        assert_eq!(manifest.is_some(), answered, "{context:?}");
        let blob = place.engine.blob(&context, &image.id()).await.unwrap();
        assert_eq!(blob.is_some(), answered, "{context:?}");
        assert_eq!(place.engine.tags(&context).await.unwrap().is_some(), answered, "{context:?}");
    }
}

#[tokio::test]
async fn blob_lookups_do_not_leak_between_users() {
    let image = FakeImage::new(&[b"1"], &["localhost/library/app:1"]);
    let fake = Fake { podman: true, ..Fake::new(vec![image.clone()]) };
    // The spelling `library/app` may mean `docker.io/library/app`, which is listed as `app`, or this name.
    let place = guarded(fake, &[("*", "app"), ("alice", "library/app"), ("alice", "localhost/**")]);
    for (name, answered) in [("bob", false), ("alice", true), ("bob", false)] {
        let context = spelled("library/app", user(name));
        let blob = place.engine.blob(&context, &image.id()).await.unwrap();
        assert_eq!(blob.is_some(), answered, "{name}");
    }
}

#[tokio::test]
async fn without_rules_everybody_may_pull() {
    let place = guarded(Fake::new(vec![FakeImage::new(&[b"1"], &["secret:1"])]), &[]);
    assert!(!place.engine.traits().private);
    let context = spelled("library/secret", user("alice"));
    assert!(place.engine.manifest(&context, &Reference::parse("1").unwrap()).await.unwrap().is_some());
}

#[tokio::test]
async fn rules_apply_to_podman_names_as_listed_now() {
    let (pulled, own) = (
        FakeImage::new(&[b"1"], &["docker.io/library/app:1"]),
        FakeImage::new(&[b"2"], &["localhost/app:2", "localhost/lone:2"]),
    );
    let fake = Fake { podman: true, ..Fake::new(vec![pulled, own]) };
    let rules = [("bob", "app"), ("bob", "lone"), ("alice", "localhost/**"), ("carol", "**")];
    let place = guarded(fake, &rules);
    let answered = async |name: &str, spelling: &str| {
        let (context, two) = (spelled(spelling, user(name)), Reference::parse("2").unwrap());
        place.engine.manifest(&context, &two).await.unwrap().is_some()
    };
    // The short name belongs to the repository of docker.io, so this one is listed with its long name.
    for spelling in ["app", "library/app", "app?localhost", "localhost/app"] {
        assert!(!answered("bob", spelling).await, "{spelling}");
        assert!(answered("alice", spelling).await, "{spelling}");
        assert!(answered("carol", spelling).await, "{spelling}");
    }
    for (name, expected) in [("bob", &["app", "lone"][..]), ("alice", &["localhost/app"])] {
        let listed = place.engine.repositories(&user(name)).await.unwrap();
        assert_eq!(listed.iter().map(RepositoryName::as_str).collect::<Vec<_>>(), expected, "{name}");
    }
    // A unique short name is listed as such.
    assert!(answered("bob", "lone").await && answered("bob", "localhost/lone").await);
    assert!(!answered("alice", "lone").await && !answered("alice", "localhost/lone").await);
    place.fake.images.lock().unwrap().remove(0);
    assert!(answered("bob", "app").await && !answered("alice", "localhost/app").await);
}

#[tokio::test]
async fn images_are_listed_per_request_only_if_rules_need_it() {
    let fake = Fake { podman: true, ..Fake::new(vec![FakeImage::new(&[b"1"], &["localhost/app:1"])]) };
    let place = guarded(fake, &[("bob", "app"), ("carol", "**")]);
    for (name, lists) in [("carol", 0), ("dave", 0), ("bob", 1)] {
        let context = spelled("app", user(name));
        let found = place.engine.manifest(&context, &Reference::parse("1").unwrap()).await.unwrap();
        assert_eq!(found.is_some(), name != "dave");
        assert_eq!(place.fake.lists.load(std::sync::atomic::Ordering::SeqCst), lists, "{name}");
    }
}
