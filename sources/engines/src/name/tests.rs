//! Tests of all rows of the name table, in both directions.

use dockless_fetch::{Principal, RequestContext};
use dockless_oci::{Digest, RepositoryName, Tag};
use proptest::prelude::*;

use super::{EngineName, Version, candidates, listed, listed_among};

fn context(repository: &str, namespace: Option<&str>) -> RequestContext {
    RequestContext {
        repository: RepositoryName::parse(repository).unwrap(),
        namespace: namespace.map(Into::into),
        host: None,
        principal: Principal::Anonymous,
        is_prefetch: false,
    }
}

#[test]
fn a_repository_maps_to_engine_names_in_order() {
    let docker = [
        ("app", None, &["docker.io/library/app"][..]),
        ("library/app", None, &["docker.io/library/app"]),
        ("docker.io/library/app", None, &["docker.io/library/app"]),
        ("docker.io/app", None, &["docker.io/library/app"]),
        ("index.docker.io/team/app", None, &["docker.io/team/app"]),
        ("team/app", None, &["docker.io/team/app"]),
        ("a/b/c", None, &["docker.io/a/b/c"]),
        ("app.v2", None, &["docker.io/library/app.v2"]),
        ("ghcr.io/x/y", None, &["ghcr.io/x/y"]),
        ("localhost/app", None, &["localhost/app"]),
        ("localhost_5000/app", None, &["localhost:5000/app", "docker.io/localhost_5000/app"]),
        (
            "registry.example_5000/app",
            None,
            &["registry.example:5000/app", "docker.io/registry.example_5000/app"],
        ),
        ("10.0.0.1_80/app", None, &["10.0.0.1:80/app", "docker.io/10.0.0.1_80/app"]),
        ("my_app_1/x", None, &["docker.io/my_app_1/x"]),
        ("host_65536/x", None, &["docker.io/host_65536/x"]),
        ("a__b/x", None, &["docker.io/a__b/x"]),
        ("x/y", Some("ghcr.io"), &["ghcr.io/x/y"]),
        ("app", Some("localhost:5000"), &["localhost:5000/app"]),
        ("library/app", Some("docker.io"), &["docker.io/library/app"]),
        ("app", Some("registry-1.docker.io"), &["docker.io/library/app"]),
        ("app", Some("a/b"), &[]),
        ("app", Some(""), &[]),
        ("app", Some("[::1]:5000"), &[]),
        ("app", Some("x:+80"), &[]),
        ("app", Some("x:"), &[]),
    ];
    for (repository, namespace, expected) in docker {
        assert_eq!(
            candidates(&context(repository, namespace), false),
            expected,
            "{repository} {namespace:?}"
        );
    }
    let podman = [
        ("app", None, &["docker.io/library/app", "localhost/app"][..]),
        ("library/app", None, &["docker.io/library/app", "localhost/app", "localhost/library/app"]),
        ("team/app", None, &["docker.io/team/app", "localhost/team/app"]),
        ("localhost/app", None, &["localhost/app"]),
        ("ghcr.io/x/y", None, &["ghcr.io/x/y"]),
        ("app", Some("docker.io"), &["docker.io/library/app"]),
    ];
    for (repository, namespace, expected) in podman {
        assert_eq!(candidates(&context(repository, namespace), true), expected, "{repository} {namespace:?}");
    }
}

#[test]
fn the_host_used_by_the_client_may_be_part_of_the_name() {
    let rows = [
        ("10.0.0.1:5000", "team/app", None, &["docker.io/team/app", "10.0.0.1:5000/team/app"][..]),
        ("Registry.lan", "app", None, &["docker.io/library/app", "registry.lan/app"]),
        ("localhost:5000", "app", None, &["docker.io/library/app", "localhost:5000/app"]),
        ("registry.lan", "registry.lan/app", None, &["registry.lan/app", "registry.lan/registry.lan/app"]),
        // None of these can be a host in a name.
        ("registry", "app", None, &["docker.io/library/app"]),
        ("[::1]:5000", "app", None, &["docker.io/library/app"]),
        ("", "app", None, &["docker.io/library/app"]),
        ("10.0.0.1:5000", "app", Some("ghcr.io"), &["ghcr.io/app"]),
    ];
    for (host, repository, namespace, expected) in rows {
        let context = RequestContext { host: Some(host.into()), ..context(repository, namespace) };
        assert_eq!(candidates(&context, false), expected, "{host} {repository}");
    }
}

#[test]
fn names_too_long_for_an_engine_are_skipped() {
    let (fits, too_long) = ("a".repeat(237), "a".repeat(238));
    assert_eq!(candidates(&context(&fits, None), false), [format!("docker.io/library/{fits}")]);
    assert_eq!(candidates(&context(&too_long, None), false), [""; 0]);
    assert_eq!(candidates(&context(&too_long, None), true), [format!("localhost/{too_long}")]);
    assert_eq!(candidates(&context(&too_long, Some("registry.example:5000")), false), [""; 0]);
    assert!(EngineName::parse(&fits).is_some() && EngineName::parse(&too_long).is_none());
}

#[test]
fn engine_names_map_to_listed_repositories() {
    let rows = [
        ("docker.io/library/app:1", false, Some("app")),
        ("app:1", false, Some("app")),
        ("library/app", false, Some("app")),
        ("team/app:1", false, Some("team/app")),
        ("docker.io/library/a/b:1", false, Some("library/a/b")),
        ("ghcr.io/x/y:2", false, Some("ghcr.io/x/y")),
        ("localhost:5000/app:1", false, Some("localhost_5000/app")),
        ("registry:5000/app", false, Some("registry_5000/app")),
        ("docker.io:443/library/app", false, Some("docker.io_443/library/app")),
        ("localhost/app:1", false, Some("localhost/app")),
        ("localhost/app:1", true, Some("app")),
        ("localhost/team/app:1", true, Some("team/app")),
        ("localhost/library/app:1", true, Some("library/app")),
        ("localhost/ghcr.io/x:1", true, Some("localhost/ghcr.io/x")),
        ("localhost/localhost/x:1", true, Some("localhost/localhost/x")),
        ("docker.io/library/app:1", true, Some("app")),
        ("GHCR.io/x/y:2", false, Some("ghcr.io/x/y")),
        ("Registry.Lan:5000/x:2", false, Some("registry.lan_5000/x")),
    ];
    for (name, local, expected) in rows {
        let name = EngineName::parse(name).unwrap();
        let spelled = listed(&name.repository, local);
        assert_eq!(spelled.as_ref().map(RepositoryName::as_str), expected, "{name:?} {local}");
    }
}

#[test]
fn ambiguous_short_names_are_listed_in_full() {
    let there = [
        ("docker.io/library/app", "app"),
        ("localhost/app", "localhost/app"),
        ("localhost/other", "other"),
        ("localhost/library/app", "localhost/library/app"),
        ("localhost:5000/app", "localhost_5000/app"),
        ("docker.io/localhost_5000/app", "docker.io/localhost_5000/app"),
    ];
    for (repository, expected) in there {
        let name = listed_among(repository, true, |other| there.iter().any(|(there, _)| *there == other));
        assert_eq!(name.unwrap().as_str(), expected);
    }
}

#[test]
fn engine_names_are_parsed_and_completed() {
    let digest = Digest::sha256(b"");
    let tag = |text| Version::Tag(Tag::parse(text).unwrap());
    let rows = [
        ("app:1".to_owned(), "docker.io/library/app", tag("1")),
        ("app".to_owned(), "docker.io/library/app", tag("latest")),
        ("localhost:5000/app".to_owned(), "localhost:5000/app", tag("latest")),
        ("localhost:5000/app:V_1".to_owned(), "localhost:5000/app", tag("V_1")),
        (format!("ghcr.io/x/y@{digest}"), "ghcr.io/x/y", Version::Digest(digest.clone())),
        (format!("ghcr.io/x/y:1@{digest}"), "ghcr.io/x/y", Version::Digest(digest)),
    ];
    for (text, repository, version) in rows {
        let parsed = EngineName::parse(&text);
        assert_eq!(parsed, Some(EngineName { repository: repository.to_owned(), version }), "{text}");
    }
    for text in
        ["<none>:<none>", "", ":1", "app:", "app:.x", "a//b", "/a", "[::1]:5000/app", "app@sha256:x", "App"]
    {
        assert_eq!(EngineName::parse(text), None, "{text}");
    }
}

#[test]
fn a_host_that_only_upper_case_marks_has_no_name_here() {
    assert_eq!(EngineName::parse("Team/app:1"), None);
    assert_eq!(EngineName::parse("GHCR.io/x/y:1").unwrap().repository, "ghcr.io/x/y");
}

proptest! {
    #[test]
    fn listed_names_can_be_pulled(
        host in "(docker\\.io/|localhost/|library/|[a-z]{1,3}(\\.[a-z]{1,2})?(:[0-9]{1,5})?/|localhost:[0-9]{1,5}/)?",
        path in "(library/|localhost/|localhost_5000/|[a-z]{1,2}\\.[a-z]{1,2}/)?[a-z]{1,3}([._-][a-z0-9]{1,3})?(/[a-z]{1,2})?",
        local: bool,
    ) {
        let Some(name) = EngineName::parse(&format!("{host}{path}:1")) else { return Ok(()) };
        if let Some(listed) = listed(&name.repository, local) {
            prop_assert!(candidates(&context(listed.as_str(), None), local).contains(&name.repository));
        } else {
            prop_assert!(false, "{name:?} is not addressable");
        }
    }

    #[test]
    fn any_text_is_parsed_without_panic(text in "\\PC{0,40}", local: bool) {
        if let Some(name) = EngineName::parse(&text) {
            let again = EngineName::parse(&format!("{}:1", name.repository));
            prop_assert_eq!(again.map(|again| again.repository), Some(name.repository.clone()));
            let _ = listed(&name.repository, local);
        }
    }
}
