//! What export and import check, and the public names of imported images. The guide has the whole journey.

use std::path::{Path, PathBuf};

use dockless_oci::layout::blob_path;
use dockless_testkit::command::on;
use dockless_testkit::machine::swarm::swarm_of;
use dockless_testkit::process::Options;
use dockless_testkit::{Content, ImageBuilder, Process, pull};
use serde_json::json;

use super::{copy, digest, has, image, push, push_index, start};

fn beside(node: &Process, name: &str) -> String {
    node.directory().path().join(name).to_str().unwrap().to_owned()
}

fn file_of(stick: &str, content: &Content) -> PathBuf {
    Path::new(stick).join(blob_path(&content.digest))
}

fn mirror_of(hub: &Process) -> Process {
    let arguments = vec!["--upstream".to_owned(), format!("docker.io=http://{}", hub.address())];
    Process::start(&Options { arguments, ..Options::default() })
}

#[tokio::test]
async fn a_lost_file_moves_no_tag_and_is_written_again() {
    let (source, site) = (start(), start());
    let ((index, platforms), stick) = (push_index(&source.client()).await, beside(&source, "stick"));
    push(&site, "app:1", &image(1)).await;
    let export = || {
        on(&source.data(), &["export", "app:1", "--platform", "linux/amd64,linux/arm64", "--to", &stick])
            .expect(0)
    };
    let (arm, import) = (&platforms[1], || on(&site.data(), &["import", &stick]));
    for lost in [&arm.manifest, &arm.layers[0], &arm.config] {
        export();
        std::fs::remove_file(file_of(&stick, lost)).unwrap();
        import().expect(1).assert_stderr("app:1: the platform linux/arm64");
    }
    for damaged in [&arm.manifest, &arm.layers[0]] {
        export();
        std::fs::write(file_of(&stick, damaged), vec![0; damaged.bytes.len()]).unwrap();
        import().expect(1).assert_stderr("app:1: ");
    }
    assert!(has(&site.client(), "app:1", &image(1)).await);
    export();
    assert!(!import().expect(0).stderr.contains("s390x"), "it was left out on purpose");
    assert_eq!(digest(&site.client(), "app:1").await, Some(index.digest.to_string()));
    pull(&site.client(), "app", arm.manifest.digest.as_str(), arm).await;
}

#[tokio::test]
async fn a_foreign_layer_is_named() {
    let (source, site, foreign) = (start(), start(), Content::random(1, 100));
    let mut layer = foreign.descriptor();
    layer["mediaType"] = json!("application/vnd.oci.image.layer.nondistributable.v1.tar+gzip");
    layer["urls"] = json!(["https://vendor.example/base"]);
    push(&source, "app:1", &ImageBuilder::new(1).member("layers", json!([layer])).build()).await;
    let stick = beside(&source, "app.tar");
    on(&source.data(), &["export", "app:1", "--to", &stick])
        .expect(0)
        .assert_stderr("https://vendor.example/base");
    on(&site.data(), &["import", &stick]).expect(0).assert_stderr("app:1: the files lack its foreign layer");
}

#[tokio::test]
async fn a_list_is_copied_under_its_public_names() {
    let (node, other) = (start(), start());
    push(&node, "own:1", &image(1)).await;
    push(&other, "team/app:1", &image(2)).await;
    let (list, host, pinned) = (beside(&node, "images.txt"), other.address(), image(2).manifest.digest);
    std::fs::write(&list, format!("\u{feff}own:1\r\n{host}/team/app:2@{pinned}\r\n{host}/none\r\n")).unwrap();
    let pins = beside(&node, "pins.txt");
    std::fs::write(&pins, format!("own@{}", image(1).manifest.digest)).unwrap();
    on(&node.data(), &["export", &format!("@{pins}"), "--to", &beside(&node, "stick")]).expect(0);
    on(&other.data(), &["import", &beside(&node, "stick")]).expect(0);
    assert!(
        has(&other.client(), &format!("own:pinned-{:.12}", image(1).manifest.digest.hex()), &image(1)).await
    );
    copy(&node, &format!("@{list}"), "site", &[]).expect(1).assert_stderr("none:latest: it does not exist");
    assert!(has(&node.client(), "site/own:1", &image(1)).await);
    assert!(has(&node.client(), &format!("site/127.0.0.1_{}/team/app:2", host.port()), &image(2)).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_member_serves_what_a_mirror_has_exported_without_its_upstream() {
    let (hub, signature) = (start(), format!("sha256-{}.sig", image(1).manifest.digest.hex()));
    push(&hub, "library/nginx:1", &image(1)).await;
    push(&hub, &format!("library/nginx:{signature}"), &image(3)).await;
    push(&hub, "acme/app:1", &image(4)).await;
    let (mirror, names) = (mirror_of(&hub), ["docker.io/library/nginx:1", "docker.io/acme/app:1"]);
    push(&mirror, "nginx:1", &image(2)).await;
    on(&mirror.data(), &[&["prefetch", "--referrers"], &names[..]].concat()).expect(0);
    let empty_mirror = mirror_of(&hub);
    drop(hub.kill());
    let stick = beside(&mirror, "stick");
    on(&mirror.data(), &[&["export", "nginx:1", "--to", &stick], &names[..]].concat())
        .expect(0)
        .assert_stderr("in the cache");
    copy(&mirror, &format!("/{}", names[0]), "kept", &[]).expect(0);
    assert!(has(&mirror.client(), &format!("kept:{signature}"), &image(3)).await);
    on(&empty_mirror.data(), &["import", &stick]).expect(1).assert_stderr("remove the upstream");

    let [first, second] = swarm_of(97, &[("COPIES", "1")]).await;
    first.run(&["import", &stick]).expect(0);
    let named = second.client().get("/v2/nginx/manifests/1?ns=docker.io").send().await;
    assert_eq!(named.expect(200).body, image(1).manifest.bytes);
    second
        .client()
        .get("/v2/acme/app/manifests/1")
        .header("user-agent", "docker/28.0")
        .send()
        .await
        .expect(200);
    pull(&second.client(), "acme/app", "1", &image(4)).await;
    pull(&second.client(), "nginx", "1", &image(2)).await;
    assert!(has(&second.client(), &format!("docker.io/library/nginx:{signature}"), &image(3)).await);
}

#[tokio::test]
async fn arguments_mean_what_lists_mean_and_mentioned_images_come_along() {
    let (hub, site) = (start(), start());
    for (name, seed) in
        [("library/alpine:3", 1), ("acme/operator:1", 2), ("acme/solver:1", 3), ("acme/chart:1", 4)]
    {
        push(&hub, name, &image(seed)).await;
    }
    let node = mirror_of(&hub);
    let (manifest, stick) = (beside(&node, "operator.yaml"), beside(&node, "stick"));
    let container = "image: acme/operator:1\nargs: [--solver-image=acme/solver:1, --listen=host:80]\n\
                     env: [{name: SIDECAR_IMAGE, value: 'acme/absent:1'}]\n";
    std::fs::write(&manifest, container).unwrap();
    let manifest = format!("@{manifest}");
    let names = ["alpine:3", "oci://docker.io/acme/chart:1", &manifest];
    let said = on(&node.data(), &[&["prefetch"], &names[..]].concat()).expect(0).stderr;
    assert!(said.contains("line 3 seems to name the image docker.io/acme/absent:1"), "{said}");
    assert!(!said.contains("host:80"), "{said}");
    on(&node.data(), &[&["export", "--to", &stick], &names[..]].concat()).expect(0);
    on(&site.data(), &["import", &stick]).expect(0);
    for (name, seed) in
        [("library/alpine:3", 1), ("acme/operator:1", 2), ("acme/solver:1", 3), ("acme/chart:1", 4)]
    {
        assert!(has(&site.client(), &format!("docker.io/{name}"), &image(seed)).await, "{name}");
    }
}

#[tokio::test]
async fn a_name_or_list_that_cannot_be_used_is_explained() {
    let hub = start();
    let (node, alone) = (mirror_of(&hub), start());
    let fails = |node: &Process, arguments: &[&str], cause: &str| {
        let result = on(&node.data(), arguments);
        assert!(result.code != Some(0) && result.stderr.contains(cause), "{arguments:?}: {}", result.stderr);
    };
    let [chart, list, stick] = ["chart.tgz", "images.txt", "stick"].map(|name| beside(&node, name));
    fails(&node, &["prefetch", "quay.io/acme/app:1"], "--upstream quay.io");
    fails(&node, &["prefetch", "oci://quay.io/acme/chart"], "--upstream quay.io");
    fails(&node, &["export", "quay.io/acme/app:1", "--to", &stick], "--upstream quay.io");
    fails(&alone, &["export", "alpine", "--to", &stick], "`alpine`");
    std::fs::write(&chart, [0x1f, 0x8b, 8, 0, 0xff]).unwrap();
    fails(&node, &["prefetch", &format!("@{chart}")], "helm template");
    std::fs::write(&list, "# the images\rabsent:1\r").unwrap();
    fails(&node, &["prefetch", &format!("@{list}")], "absent:1");
}

#[tokio::test]
async fn the_start_page_keeps_cached_images_behind_a_filter() {
    let hub = start();
    push(&hub, "library/nginx:1", &image(1)).await;
    let node = mirror_of(&hub);
    on(&node.data(), &["prefetch", "nginx:1"]).expect(0);
    let shown = async |path: &str| {
        let page = String::from_utf8(
            node.client().get(path).header("accept", "text/html").send().await.expect(200).body.to_vec(),
        )
        .unwrap();
        ["acme/shop", "docker.io/library/nginx"].map(|name| page.contains(&format!("/repositories/{name}")))
    };
    assert_eq!(shown("/").await, [false, true], "a mere mirror shows its cache");
    push(&node, "acme/shop:1", &image(2)).await;
    assert_eq!(shown("/").await, [true, false]);
    assert_eq!(shown("/?source=cached").await, [false, true]);
    assert_eq!(shown("/?source=all").await, [true, true]);
    assert_eq!(shown("/?q=nginx").await, [false, true]);
}
