//! The keys of distribution that have no key of Dockless.

use dockless_oci::distribution::ROOT;
use dockless_testkit::process::binary;
use dockless_testkit::wait::blocking::until;

use super::{Site, TAKEN_OVER};
use crate::inside::Stored;
use crate::inside::network::Network;
use crate::inside::tool::contains_all;

#[test]
fn a_password_file_may_arrive_after_the_start() {
    let site = Site::new();
    let file = site.sandbox.path("auth/htpasswd");
    let variables = [
        ("REGISTRY_AUTH_HTPASSWD_REALM", "The \"team\""),
        ("REGISTRY_AUTH_HTPASSWD_PATH", file.to_str().unwrap()),
    ];
    let _node = site.start(binary(), &variables);
    let line = site.sandbox.tool("htpasswd").words("-nbB alice secret").ok();
    contains_all(&site.curl("--head", "/v2/").ok(), &["401", r#"Basic realm="The \"team\"""#]);
    std::fs::write(&file, line).unwrap();
    assert_eq!(site.status("--user alice:secret", "/v2"), 200);
    assert_eq!(site.status("--request POST", "/v2/app/blobs/uploads/"), 401);
    assert_eq!(site.status("", "/"), 200);
}

#[test]
fn no_protocol_deletes_unless_that_is_enabled() {
    let mut site = Site::new();
    site.configure("", "", "");
    let _node = site.node();
    let image = site.push_new("app:1", 1);
    let manifest = format!("/v2/app/manifests/{}", image.digest);
    for path in [
        &manifest,
        "/v2/app/manifests/1",
        "/api/v1/repositories/app/tags/1",
        "/api/v1/repositories?name=app",
        "/v1/repositories/app/tags/1",
    ] {
        assert_eq!(site.status("--request DELETE", path), 405, "{path}");
    }
    site.serves("app:1", &image);
    site.dockless("rm app:1").ok();
    assert_eq!(site.status("", "/v2/app/manifests/1"), 404);
}

#[test]
fn a_proxy_answers_for_all_names_and_takes_no_pushes() {
    let (mut upstream, mut site) = (Site::new(), Site::new());
    let remote = upstream.old();
    let (cached, other) = (upstream.push_new("team/app:1", 1), upstream.push_new("other:1", 2));
    std::mem::swap(&mut site.layout, &mut upstream.layout);
    site.configure("", "", &format!("proxy: {{remoteurl: 'http://127.0.0.1:{}'}}", upstream.port));
    let old = site.old();
    site.serves("team/app:1", &cached);
    drop(old);

    let _node = site.node();
    site.logs(TAKEN_OVER);
    site.serves("team/app:1", &cached);
    let layer = cached.children[1].digest.hex();
    assert_eq!(
        site.sandbox.tool("find").words(&format!("volume/dockless/store/blobs -name {layer} -links 1")).ok(),
        "",
        "a second copy"
    );
    assert_eq!(site.status("", "/v2/other/manifests/1?ns=docker.io"), 200);
    site.serves("other:1", &other);
    site.push("1", "other:1").fails();
    assert_eq!(site.status("--request POST", "/v2/new/blobs/uploads/"), 405);
    drop(remote);
    site.serves("other:1", &other);
}

#[test]
fn an_old_cache_is_served_without_its_upstream_until_it_expires() {
    let (mut upstream, mut site) = (Site::new(), Site::new());
    let remote = upstream.old();
    let cached = upstream.push_new("team/app:1", 1);
    std::mem::swap(&mut site.layout, &mut upstream.layout);
    site.configure("", "", &format!("proxy: {{remoteurl: 'http://127.0.0.1:{}'}}", upstream.port));
    let old = site.old();
    site.serves("team/app:1", &cached);
    // The old registry stores each blob in the background, after it has sent it, and writes the link last.
    let links = site.sandbox.path("volume").join(ROOT).join("repositories/team/app/_layers/sha256");
    let is_linked = |blob: &Stored| links.join(blob.digest.hex()).join("link").exists();
    until("the old cache has all blobs", || cached.children.iter().all(is_linked));
    drop((old, remote));

    let node = site.node();
    site.logs(TAKEN_OVER);
    site.serves("team/app:1", &cached);
    drop(node);

    let _node = site.start(binary(), &[("REGISTRY_PROXY_TTL", "1s")]);
    until("both names of the layer are gone", || {
        let large = site.sandbox.tool("find").words("volume/docker volume/dockless/store -size +200k").run();
        large.succeeded() && large.everything().is_empty()
    });
}

#[test]
fn foreign_layers_need_an_allowed_address() {
    let mut site = Site::new();
    site.configure("", "", "validation: {manifests: {urls: {allow: ['^https://example[.]com/']}}}");
    for start in [Site::old, Site::node] {
        let _registry = start(&site);
        let config = site.push_new("app:1", 1).children.remove(0);
        for (url, status) in [("https://example.com/layer", 201), ("https://example.org/layer", 400)] {
            let kind = "application/vnd.docker.distribution.manifest.v2+json";
            let manifest = serde_json::json!({
                "schemaVersion": 2,
                "mediaType": kind,
                "config": { "mediaType": "application/vnd.docker.container.image.v1+json", "digest": config.digest, "size": config.size },
                "layers": [{
                    "mediaType": dockless_oci::media_type::DOCKER_LAYER_FOREIGN,
                    "digest": dockless_oci::Digest::sha256(b"elsewhere"),
                    "size": 9,
                    "urls": [url],
                }],
            });
            site.sandbox.write("manifest.json", &manifest.to_string());
            let put = format!("--request PUT --header Content-Type:{kind} --data-binary @manifest.json");
            let answer = site.status(&put, "/v2/app/manifests/foreign");
            // Distribution 2 refuses with 500.
            assert_eq!(answer.min(400), status, "{url}");
        }
    }
}

#[test]
fn below_a_prefix_all_addresses_have_it() {
    let mut site = Site::new();
    site.configure("", "prefix: /my/registry/", "");
    let _node = site.node();
    site.push_new("app:1", 1);
    site.push("1", "app:2").ok();
    let begun = site.curl("--include --request POST", "/my/registry/v2/app/blobs/uploads/").ok();
    let upload = begun.lines().find_map(|line| line.strip_prefix("Location: ")).unwrap();
    assert!(upload.starts_with("/my/registry/v2/app/blobs/uploads/"), "{upload}");
    assert_eq!(site.status("", upload), 204);
    contains_all(
        &site.curl("--include", "/my/registry/v2/app/tags/list?n=1").ok(),
        &["Link: </my/registry/v2/app/tags/list?"],
    );
    assert_eq!(site.status("", "/my/registry/"), 200);
}

#[test]
fn scripts_find_headers_with_their_capitals_in_both_registries() {
    let mut site = Site::new();
    let old = site.old();
    let digest = format!("\nDocker-Content-Digest: {}", site.push_new("app:1", 1).digest);
    let options = "--head --header Accept:application/vnd.oci.image.manifest.v1+json";
    let expected = [digest.as_str(), "\nContent-Type: ", "\nContent-Length: ", "\nEtag: "];
    contains_all(&site.curl(options, "/v2/app/manifests/1").ok(), &expected);
    drop(old);
    let _node = site.node();
    contains_all(&site.curl(options, "/v2/app/manifests/1").ok(), &expected);
}

#[test]
fn the_debug_port_has_the_health_and_the_metrics_and_nothing_else() {
    let (site, debug) = (Site::new(), Site::new());
    let keys =
        format!("debug: {{addr: '127.0.0.1:{}', prometheus: {{enabled: true, path: /m}}}}", debug.port);
    site.configure("", &keys, "");
    let _node = site.node();
    assert_eq!(debug.status("", "/debug/health"), 200);
    contains_all(&debug.curl("", "/m").ok(), &["# TYPE dockless_"]);
    for path in ["/", "/v2/", "/v2/_catalog", "/metrics", "/api/v1/status"] {
        assert_eq!(debug.status("", path), 404, "{path}");
    }
}

#[test]
fn plain_http_ends_when_logins_begin() {
    let (site, network) = (Site::new(), Network::new());
    let listen = format!("127.0.0.1:{0},{1}:{0}", site.port, network.outside());
    let status = |scheme: &str| {
        let curl = site
            .sandbox
            .tool("curl")
            .words("--silent --insecure --output /dev/null --write-out %{http_code}");
        curl.arg(format!("{scheme}://{}:{}/v2/", network.outside(), site.port)).ok()
    };
    let outside = site.start(binary(), &[("DOCKLESS_LISTEN", &listen)]);
    assert_eq!([status("http"), status("https")], ["200", "200"]);
    drop(outside);

    let data = site.sandbox.path("volume/dockless");
    let variables = [
        ("DOCKLESS_LISTEN", &*listen),
        ("DOCKLESS_IN_IMAGE", "true"),
        ("DOCKLESS_DATA", data.to_str().unwrap()),
    ];
    let _node = site.start(binary(), &variables);
    assert_eq!([status("http"), status("https")], ["200", "200"]);
    site.sandbox.write("settings.toml", "access.accounts = true");
    site.dockless("settings apply --yes settings.toml").ok();
    assert_eq!([status("http"), status("https")], ["400", "401"]);
}

#[test]
fn in_the_image_a_second_node_on_the_volume_answers_and_takes_over() {
    let (mut site, mut next) = (Site::new(), Site::new());
    let data = site.sandbox.path("volume/dockless");
    let variables = [("DOCKLESS_IN_IMAGE", "true"), ("DOCKLESS_DATA", data.to_str().unwrap())];
    let first = site.start(binary(), &variables);
    let before = site.push_new("app:1", 1);
    // One that is withdrawn frees its port.
    drop(next.start(binary(), &variables));
    until("the port is free", || std::net::TcpListener::bind(("127.0.0.1", next.port)).is_ok());

    let _second = next.start(binary(), &variables);
    let during = next.push_new("app:2", 2);
    contains_all(&site.curl("--head", "/v2/app/manifests/2").ok(), &[during.digest.as_str()]);
    drop(first);
    next.serves("app:2", &during);
    contains_all(&next.curl("--head", "/v2/app/manifests/1").ok(), &[before.digest.as_str()]);
    next.push_new("app:3", 3);
}

#[test]
fn in_the_image_a_second_node_says_why_it_cannot_answer() {
    let (site, next) = (Site::new(), Site::new());
    let first = site.node();
    let data = site.sandbox.path("volume/dockless");
    let _second =
        next.start(binary(), &[("DOCKLESS_IN_IMAGE", "true"), ("DOCKLESS_DATA", data.to_str().unwrap())]);
    assert_eq!(next.status("", "/"), 200);
    contains_all(&next.curl("--head", "/v2/").ok(), &["503", "takes over when"]);
    drop(first);
    until("it serves", || next.curl("--fail", "/v2/").run().succeeded());
}
