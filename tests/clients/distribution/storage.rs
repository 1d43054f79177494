//! The images that the old registry has left in its directory or bucket.

use std::fs;
use std::io::Read as _;
use std::net::TcpListener;
use std::os::unix::fs::MetadataExt as _;

use dockless_testkit::process::binary;
use dockless_testkit::wait::blocking::{eventually, until};

use super::{Site, TAKEN_OVER};
use crate::inside::Stored;
use crate::inside::tool::contains_all;
use crate::objects::{KEY, Objects};

impl Site {
    #[track_caller]
    fn delete(&self, repository: &str, image: &Stored) {
        assert_eq!(
            self.status("--request DELETE", &format!("/v2/{repository}/manifests/{}", image.digest)),
            202
        );
    }

    /// The names and checksums of all files of the old storage.
    fn old_files(&self) -> String {
        self.sandbox.tool("sh").args(["-c", "find volume/docker -type f | sort | xargs sha256sum"]).ok()
    }
}

#[test]
fn old_images_are_linked_and_the_old_registry_runs_again() {
    let mut site = Site::new();
    let old = site.old();
    let index = crate::multi_arch(&mut site.layout);
    site.push("multi", "team/multi:1").ok();
    let (earlier, app) = (site.push_new("app:1", 1), site.push_new("app:1", 2));
    site.push("2", "team/multi/app:1").ok();
    drop(old);
    let before = site.old_files();

    let node = site.node();
    site.serves("team/multi:1", &index);
    site.logs(TAKEN_OVER);
    for (name, image) in
        [("app:1", &app), ("team/multi/app:1", &app), (&format!("app@{}", earlier.digest), &earlier)]
    {
        site.serves(name, image);
        assert_eq!(
            fs::metadata(site.old_layer(image)).unwrap().nlink(),
            2,
            "{name} is not one file with two names"
        );
    }
    contains_all(&site.curl("", "/v2/_catalog").ok(), &[r#"["app","team/multi","team/multi/app"]"#]);
    let pushed = site.push_new("app:2", 3);
    drop(node);
    assert_eq!(site.old_files(), before);

    let old = site.old();
    site.serves("team/multi:1", &index);
    drop(old);
    fs::remove_dir_all(site.sandbox.path("volume/docker")).unwrap();
    let _node = site.node();
    site.serves("team/multi:1", &index);
    site.serves("app:2", &pushed);
}

#[test]
fn changes_at_the_node_outlast_a_return_to_the_old_registry() {
    let mut site = Site::new();
    let old = site.old();
    let deleted = site.push_new("app:deleted", 1);
    site.push_new("app:replaced", 2);
    site.push_new("app:moved", 3);
    drop(old);

    let node = site.node();
    site.logs(TAKEN_OVER);
    let by_digest = format!("/v2/app/manifests/{}", deleted.digest);
    assert_eq!(site.status("--request DELETE", &by_digest), 202);
    let is_gone = |site: &Site| {
        assert_eq!([site.status("", &by_digest), site.status("", "/v2/app/manifests/deleted")], [404, 404]);
        assert!(!site.curl("", "/v2/app/tags/list").ok().contains("deleted"));
    };
    is_gone(&site);
    let replaced = site.push_new("app:replaced", 4);
    drop(node);

    let old = site.old();
    site.push_new("app:replaced", 5);
    let (moved, added) = (site.push_new("app:moved", 6), site.push_new("other:1", 7));
    drop(old);

    let _node = site.node();
    site.logs(TAKEN_OVER);
    is_gone(&site);
    for (name, image) in [("app:replaced", &replaced), ("app:moved", &moved), ("other:1", &added)] {
        site.serves(name, image);
    }
}

#[test]
fn a_read_only_node_serves_old_images_from_where_they_are() {
    let mut site = Site::new();
    let old = site.old();
    let (app, damaged) = (site.push_new("team/app:1", 1), site.push_new("damaged:1", 2));
    drop(old);
    let layer = site.old_layer(&damaged);
    fs::write(&layer, vec![0; fs::read(&layer).unwrap().len()]).unwrap();
    site.configure("maintenance: {readonly: {enabled: true}}", "", "");

    let _node = site.node();
    site.serves("team/app:1", &app);
    assert_eq!(fs::metadata(site.old_layer(&app)).unwrap().nlink(), 1);
    contains_all(&site.curl("", "/v2/_catalog").ok(), &["team/app"]);
    contains_all(&site.curl("", "/v2/team/app/tags/list").ok(), &[r#"["1"]"#]);
    let digest = &app.children[1].digest;
    assert_eq!(site.status("", &format!("/v2/damaged/blobs/{digest}")), 404, "a blob of another repository");
    assert_eq!(site.status("--request POST", "/v2/team/app/blobs/uploads/"), 405);
    let digest = &damaged.children[1].digest;
    site.curl("--fail --output /dev/null", &format!("/v2/damaged/blobs/{digest}")).fails();
}

#[test]
fn a_damaged_old_image_is_a_problem_and_stops_no_other() {
    let mut site = Site::new();
    let old = site.old();
    let (damaged, whole) = (site.push_new("app:damaged", 1), site.push_new("app:whole", 2));
    drop(old);
    fs::write(site.old_layer(&damaged), "rotten").unwrap();

    let _node = site.node();
    until("the problem is listed", || site.dockless("status").ok().contains("were not taken over"));
    site.logs("cannot take over app:damaged");
    site.serves("app:whole", &whole);
    assert_eq!(fs::metadata(site.old_layer(&whole)).unwrap().nlink(), 2);
    assert_eq!(fs::read(site.old_layer(&damaged)).unwrap(), b"rotten");
    assert!(!site.log().contains(TAKEN_OVER));
}

#[test]
fn old_images_cause_no_notifications() {
    let mut site = Site::new();
    let old = site.old();
    site.push_new("old:1", 1);
    site.push_new("old:1", 2);
    drop(old);
    let receiver = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}/hook", receiver.local_addr().unwrap());
    site.configure("", "", &format!("notifications: {{endpoints: [{{name: ci, url: '{url}', headers: {{Authorization: [Bearer x]}}}}]}}"));

    let _node = site.node();
    site.logs(TAKEN_OVER);
    site.push_new("new:1", 3);
    receiver.set_nonblocking(true).unwrap();
    let (mut connection, _) = eventually(|| receiver.accept().map_err(|error| error.to_string()));
    let mut request = String::new();
    while !request.contains("\"repository\"") || !request.ends_with('}') {
        let mut part = [0; 4096];
        let length = connection.read(&mut part).unwrap();
        assert!(length > 0, "{request}");
        request.push_str(&String::from_utf8_lossy(&part[..length]));
    }
    contains_all(&request, &["authorization: Bearer x", r#""repository":"new""#]);
}

#[test]
fn garbage_collect_frees_both_names_of_a_layer_in_any_state_of_the_node() {
    let mut site = Site::new();
    let old = site.old();
    let (first, second) = (site.push_new("app:1", 1), site.push_new("app:1", 2));
    let (deleted, kept) = (site.push_new("app:deleted", 4), site.push_new("app:kept", 5));
    site.push("1", "other:1").ok();
    let orphan = site.push_new("app:orphan", 6);
    site.delete("app", &orphan);
    drop(old);
    // An image without a tag that has just been pushed may be a platform whose index is about to follow.
    site.sandbox.tool("find").words("volume -name link -exec touch --date yesterday {} +").ok();
    let has = |site: &Site, image: &Stored| {
        site.status("--get", &format!("/v2/app/manifests/{}", image.digest)) == 200
    };

    let node = site.node();
    site.logs(TAKEN_OVER);
    contains_all(&site.dockless("garbage-collect config.yml").ok(), &["freed 30"]);
    assert!(!site.old_layer(&orphan).exists());
    contains_all(
        &site.dockless("garbage-collect --dry-run -m config.yml").ok(),
        &["would remove", first.digest.as_str()],
    );
    assert!(has(&site, &first));
    let printed = site.dockless("garbage-collect config.yml --delete-untagged=true").run().everything();
    contains_all(&printed, &["removed 1 untagged manifest", "freed 0"]);
    assert!(!has(&site, &first));
    let third = site.push_new("app:1", 3);
    site.delete("app", &deleted);
    drop(node);

    contains_all(&site.dockless("garbage-collect config.yml").ok(), &["freed 30"]);
    assert!(!site.old_layer(&deleted).exists() && site.old_layer(&second).exists());

    site.configure("maintenance: {readonly: {enabled: true}}", "", "");
    let node = site.node();
    contains_all(&site.dockless("garbage-collect -m config.yml").ok(), &["next start"]);
    drop(node);
    site.configure("", "", "");
    let node = site.node();
    site.logs("freed the space of deleted images");
    assert!(!has(&site, &second) && !site.old_layer(&second).exists());
    site.serves("app:1", &third);
    drop(node);

    let _old = site.old();
    site.serves("app:kept", &kept);
    site.serves("other:1", &first);
    contains_all(&site.curl("", "/v2/app/tags/list").ok(), &[r#"["kept"]"#]);
}

#[test]
fn whoever_can_read_the_old_images_can_back_up_the_new_ones() {
    let mut site = Site::new();
    let old = site.old();
    site.push_new("app:old", 1);
    drop(old);
    let node = site.node();
    let pushed = site.push_new("app:new", 2);
    drop(node);
    let as_nobody = |site: &Site, words: &str| {
        let setpriv = site.sandbox.tool("setpriv").words("--reuid=65534 --regid=65534 --clear-groups");
        setpriv.words(words).within(site.sandbox.path("volume"))
    };
    site.sandbox.tool("install").words("--directory --mode=777 volume/backup").ok();
    as_nobody(&site, "tar --create --ignore-failed-read --file backup/all.tar docker dockless").ok();
    site.sandbox.tool("rm").words("--recursive volume/docker volume/dockless").ok();
    site.sandbox.tool("tar").words("--extract --directory volume --file volume/backup/all.tar").ok();

    let _node = site.node();
    site.serves("app:new", &pushed);
    site.sandbox.write("settings.toml", "access.accounts = true");
    site.dockless("settings apply --yes settings.toml").ok();
    until("the ledger is private", || !as_nobody(&site, "ls dockless/ledger").run().succeeded());
}

#[test]
fn a_bucket_keeps_old_and_new_images_without_a_volume() {
    let (mut site, objects) = (Site::new(), Objects::start());
    objects.aws(&site.sandbox).words("s3 mb s3://images").ok();
    let old = site.old();
    let app = site.push_new("team/app:1", 1);
    let (deleted, replaced) = (site.push_new("team/app:deleted", 3), site.push_new("team/app:latest", 4));
    drop(old);
    objects.aws(&site.sandbox).words("s3 sync volume s3://images/root").ok();
    let s3 = format!(
        "region: us-east-1, bucket: images, rootdirectory: /root, accesskey: {KEY}, secretkey: {KEY}"
    );
    let storage =
        format!("s3: {{{s3}, regionendpoint: '{}'}}\n  delete: {{enabled: true}}", objects.endpoint());
    site.configure(&storage, "", "");
    let start = |site: &Site, data: &str| {
        site.start(binary(), &[("DOCKLESS_DATA", site.sandbox.path(data).to_str().unwrap())])
    };

    let node = start(&site, "first");
    site.serves("team/app:1", &app);
    contains_all(&site.curl("", "/v2/_catalog").ok(), &["team/app"]);
    let pushed = site.push_new("team/app:2", 2);
    let second = site.dockless("serve config.yml --listen 127.0.0.1:0 --data second").fails();
    contains_all(&second, &["still runs on", "one node at a time"]);
    drop(node);
    // A job without the node's directory must leave the bucket to it.
    contains_all(&site.dockless("garbage-collect config.yml").fails(), &["no node has run"]);
    let node = start(&site, "first");
    site.logs("are taken over");
    site.dockless("backup saved --data first").ok();
    let saved = site.sandbox.path("saved/store");
    assert!(dockless_store::blob_path(&saved, &app.children.last().unwrap().digest).exists());
    site.delete("team/app", &deleted);
    let withdrawn = site.push_new("team/app:latest", 5);
    site.delete("team/app", &withdrawn);

    let mut next = Site::new();
    next.configure(&storage, "", "");
    let data = next.sandbox.path("third");
    let _next =
        next.start(binary(), &[("DOCKLESS_IN_IMAGE", "true"), ("DOCKLESS_DATA", data.to_str().unwrap())]);
    contains_all(&next.curl("--head", "/v2/").ok(), &["503", "another node uses the bucket"]);
    let last = site.push_new("team/app:3", 6);
    drop(node);
    next.logs("are taken over");
    std::mem::swap(&mut site.layout, &mut next.layout);
    contains_all(&next.curl("", "/v2/team/app/tags/list").ok(), &[r#"["1","2","3"]"#]);
    assert_eq!(next.status("", "/v2/team/app/manifests/latest"), 404);

    next.dockless("garbage-collect config.yml").env("DOCKLESS_DATA", &data).ok();
    let keys = objects.aws(&site.sandbox).words("s3 ls --recursive s3://images/root/docker").ok();
    let has = |image: &Stored| keys.contains(image.children.last().unwrap().digest.hex());
    assert_eq!([&app, &replaced, &deleted].map(has), [true, true, false]);
    for (name, image) in [("team/app:1", &app), ("team/app:2", &pushed), ("team/app:3", &last)] {
        next.serves(name, image);
    }
}

#[test]
fn pushes_that_the_old_registry_takes_during_a_rollout_arrive() {
    let (mut before, site) = (Site::new(), Site::new());
    let _old = before.old();
    before.push_new("app:1", 1);
    let volume = before.sandbox.path("volume");
    let _node =
        site.start(binary(), &[("REGISTRY_STORAGE_FILESYSTEM_ROOTDIRECTORY", volume.to_str().unwrap())]);
    site.logs(TAKEN_OVER);
    let (moved, added) = (before.push_new("app:1", 2), before.push_new("other:1", 3));
    for (repository, image) in [("app", moved), ("other", added)] {
        until("the node has the tag", || {
            let head = site.curl("--head", &format!("/v2/{repository}/manifests/1")).ok();
            head.contains(image.digest.as_str())
                && fs::metadata(before.old_layer(&image)).unwrap().nlink() == 2
        });
    }
}
