//! Situations that need particular steps, or have expectations that the model of the random plans lacks.

mod acknowledgements;
mod chains;
mod clocks;
mod departures;
mod disks;
mod exclusions;
mod immutable;
mod joins;
mod mirrors;
mod names;
mod objects;
mod operations;
mod outages;
mod packing;
mod partitions;
mod reconnections;
mod releases;
mod removals;
mod replication;
mod rollouts;
mod rules;
mod safety;
mod shortened;
mod sites;
mod tombstones;
mod uploads;

use std::time::Duration;

use bytes::Bytes;
use dockless_testkit::Response;
use serde_json::{Value, json};

use crate::change::{Change, INDEX, PLATFORM, REFERRER, Upload, Users};
use crate::group::Group;
use crate::host::{Caller, Host, shown};
use crate::observation::{Observer, Seen};
use crate::plan::{APP, Fault, Kind, Setup};
use crate::run::simulate;

/// The image that has a referrer.
const IMAGE: usize = 0;

struct Scene {
    group: Group,
    users: Users,
}

/// Runs `steps` on a group whose members have joined. `configuration` is for all of them.
fn play(setup: Setup, configuration: &'static str, steps: impl AsyncFnOnce(&Scene) + Send + 'static) {
    play_with_seed(1, setup, configuration, steps);
}

fn play_with_seed(
    seed: u64,
    setup: Setup,
    configuration: &'static str,
    steps: impl AsyncFnOnce(&Scene) + Send + 'static,
) {
    simulate(seed, async move |simulation| {
        let _logging = crate::seeds::log_to_test(simulation);
        let group = Group::found(simulation, &setup, seed, configuration).await.unwrap();
        for number in 1..setup.members {
            group.join(number).await.unwrap();
        }
        steps(&Scene { group, users: Users::new(&setup) }).await;
    });
}

/// The effects in a plan.
fn descriptions(plan: &Value) -> Vec<String> {
    let effects = plan["effects"].as_array().unwrap().iter();
    effects.map(|effect| effect["description"].as_str().unwrap().to_owned()).collect()
}

/// The sum of the series that begin with `name`.
async fn metric(host: &Host, name: &str) -> usize {
    let metrics = host.send(&Caller::Owner, "GET", "/metrics", &[], Bytes::new()).await.expect(200);
    let metrics = String::from_utf8_lossy(&metrics.body);
    let lines = metrics.lines().filter(|line| line.starts_with(name));
    lines.map(|line| line.rsplit(' ').next().unwrap().parse::<usize>().unwrap()).sum()
}

fn swarm(members: usize, copies: usize) -> Setup {
    Setup::plain(Kind::Swarm, members, copies)
}

impl Scene {
    async fn wait(&self, seconds: u64) {
        self.group.world.clock.sleep(Duration::from_secs(seconds)).await;
    }

    async fn push(&self, at: usize, repository: &'static str, tag: &'static str, image: usize) {
        let push = Change::Push { repository, tag, image, upload: Upload::Whole };
        let pushed = async || match self.users.change(self.group.host(at), push).await {
            response if response.status == 201 => Ok(()),
            response => Err(shown(&response)),
        };
        self.group.eventually(pushed).await.unwrap();
    }

    async fn pull(&self, at: usize, tag: &str, image: usize) {
        let observer = Observer { users: &self.users, host: self.group.host(at) };
        assert_eq!(observer.pull(APP, tag).await, Ok(Seen::Image(image)));
    }

    async fn get(&self, at: usize, target: &str) -> Response {
        self.users.send(self.group.host(at), "GET", target, None).await
    }

    async fn admin(&self, at: usize, method: &str, path: &str, body: Value) -> Value {
        self.group.host(at).must(method, path, body).await.unwrap()
    }

    async fn start(&self, number: usize) {
        self.group.host(number).start().await.unwrap();
    }

    async fn stop(&self, number: usize) {
        self.group.host(number).stop().await.unwrap();
    }

    /// Applies all settings, and returns the effects.
    async fn apply(&self, at: usize, text: &str) -> Vec<String> {
        descriptions(&self.admin(at, "POST", "settings", json!({ "text": text })).await)
    }

    /// Waits until a response of the admin socket is the same at all these members, and returns it.
    async fn agreed(&self, members: &[usize], path: &str) -> Value {
        let agreed = async || {
            let first = self.group.host(members[0]).must("GET", path, Value::Null).await?;
            for member in &members[1..] {
                let other = self.group.host(*member).must("GET", path, Value::Null).await?;
                if other != first {
                    return Err(format!("{path}: {other} is not {first}"));
                }
            }
            Ok(first)
        };
        self.group.eventually(agreed).await.unwrap()
    }

    /// Waits until the status of the swarm has a text.
    async fn reports(&self, at: usize, text: &str) {
        let reported = async || {
            let status = self.group.host(at).must("GET", "swarm", Value::Null).await?.to_string();
            if status.contains(text) { Ok(()) } else { Err(status) }
        };
        self.group.eventually(reported).await.unwrap();
    }

    /// Pushes an image with a referrer, and waits for their copies. Returns the lists with it, each with its entry.
    async fn push_listed(&self, at: usize) -> [(String, String); 5] {
        self.push(at, APP, "v1", IMAGE).await;
        self.push(at, APP, "note", REFERRER).await;
        self.wait(5).await;
        self.group.settle().await.unwrap();
        let [image, referrer] = [IMAGE, REFERRER].map(|number| &self.users.images[number].manifest.digest);
        [
            (format!("/v2/{APP}/tags/list"), "\"v1\"".to_owned()),
            (format!("/api/v1/repositories/{APP}/tags"), "\"v1\"".to_owned()),
            (format!("/v2/{APP}/referrers/{image}"), referrer.to_string()),
            ("/v2/_catalog".to_owned(), APP.to_owned()),
            ("/api/v1/repositories".to_owned(), APP.to_owned()),
        ]
    }

    /// Expects each list with its entry, and with the code of a warning or none.
    async fn expect_lists(&self, at: usize, lists: &[(String, String)], warning: Option<&str>) {
        for (target, entry) in lists {
            let response = self.get(at, target).await;
            let has_entry = response.status == 200 && String::from_utf8_lossy(&response.body).contains(entry);
            assert!(has_entry, "{target}: {}", shown(&response));
            assert_eq!(response.header("warning").map(|text| &text[..3]), warning, "{target}");
        }
    }
}

#[test]
fn lists_stay_complete_while_one_holder_is_silent_or_away() {
    play(swarm(4, 2), "", async |scene| {
        let lists = scene.push_listed(0).await;
        scene.group.inflict(1, Fault::Pause);
        scene.wait(2).await;
        scene.expect_lists(2, &lists, None).await;
        scene.group.heal().await.unwrap();
        scene.group.inflict(0, Fault::Kill);
        scene.wait(2).await;
        for member in 1..4 {
            scene.expect_lists(member, &lists, None).await;
        }
    });
}

#[test]
fn a_holder_that_is_cut_off_lists_its_replica_and_a_cache_refuses() {
    play(Setup { has_cache: true, ..swarm(3, 2) }, "", async |scene| {
        let (lists, cache) = (scene.push_listed(1).await, 2);
        scene.pull(cache, "v1", IMAGE).await;
        (0..cache).for_each(|holder| scene.group.inflict(holder, Fault::Kill));
        scene.wait(2).await;
        for (target, _) in &lists {
            let response = scene.get(cache, target).await.expect(503);
            assert!(String::from_utf8_lossy(&response.body).contains("dockless swarm status"), "{target}");
            assert_eq!(response.header("retry-after"), Some("5"), "{target}");
        }
        scene.group.inflict(cache, Fault::Kill);
        scene.start(0).await;
        scene.wait(40).await;
        for list in &lists {
            // One of two storage members answers alone for referrers.
            let warning = if list.0.contains("/referrers/") { None } else { Some("110") };
            scene.expect_lists(0, std::slice::from_ref(list), warning).await;
        }
    });
}

#[test]
fn a_cache_refuses_a_tag_list_while_the_only_holder_is_silent() {
    play(Setup { has_cache: true, ..swarm(2, 1) }, "", async |scene| {
        scene.push(0, APP, "v1", IMAGE).await;
        scene.push(0, APP, "v2", IMAGE).await;
        scene.pull(1, "v1", IMAGE).await;
        scene.group.inflict(0, Fault::Pause);
        scene.get(1, &format!("/v2/{APP}/tags/list")).await.expect(503);
    });
}

#[test]
fn an_image_is_not_copied_to_another_repository_while_its_signatures_are_unknown() {
    play(Setup { has_cache: true, ..swarm(3, 1) }, "", async |scene| {
        let tag = json!({ "tag": "v1", "digest": scene.users.images[IMAGE].manifest.digest, "from_repository": APP });
        scene.push(0, APP, "v1", IMAGE).await;
        scene.pull(2, "v1", IMAGE).await;
        scene.stop(0).await;
        scene.wait(2).await;
        scene.group.host(2).admin("POST", "repositories/copy/tags", tag.clone()).await.expect(503);
        scene.group.heal().await.unwrap();
        scene.admin(2, "POST", "repositories/copy/tags", tag).await;
    });
}

#[test]
fn a_member_that_has_deleted_a_tag_still_asks_the_holder() {
    for has_pulled in [false, true] {
        play(swarm(2, 1), "", async move |scene| {
            let old = json!(scene.users.images[IMAGE].manifest.digest);
            scene.push(0, APP, "v1", IMAGE).await;
            scene.push(0, APP, "v2", PLATFORM).await;
            if has_pulled {
                scene.pull(1, "v1", IMAGE).await;
            }
            scene.admin(1, "DELETE", &format!("repositories/{APP}/tags/v1"), Value::Null).await;
            let history = scene.admin(1, "GET", &format!("repositories/{APP}/history/v1"), Value::Null).await;
            assert_eq!(history["images"][0]["digest"], old);
            let pruned =
                scene.admin(1, "POST", "prune", json!({ "repository": APP, "untagged_ms": 0 })).await;
            assert_eq!(pruned["untagged"], json!([old]));
            scene.get(0, &format!("/v2/{APP}/manifests/{}", old.as_str().unwrap())).await.expect(404);
            scene.pull(1, "v2", PLATFORM).await;
        });
    }
}

#[test]
fn a_member_that_has_only_pulled_a_platform_does_not_prune_it_from_an_index_in_use() {
    for setup in [swarm(2, 1), Setup { has_cache: true, ..swarm(2, 1) }] {
        play(setup, "", async |scene| {
            let path =
                |image: usize| format!("/v2/{APP}/manifests/{}", scene.users.images[image].manifest.digest);
            scene.push(0, APP, "v1", INDEX).await;
            scene.admin(0, "DELETE", &format!("repositories/{APP}/tags/v1"), Value::Null).await;
            scene.get(1, &path(PLATFORM)).await.expect(200);
            (0..2).for_each(|member| scene.group.host(member).set_clock_ahead(2 * 3_600_000));
            scene.get(0, &path(INDEX)).await.expect(200);
            let pruned =
                scene.admin(1, "POST", "prune", json!({ "repository": APP, "untagged_ms": 3_600_000 })).await;
            assert_eq!(pruned["untagged"], json!([]));
            scene.get(0, &path(PLATFORM)).await.expect(200);
        });
    }
}

#[test]
fn a_cache_finds_the_tags_and_digests_of_repositories_that_are_shared() {
    play(Setup { has_cache: true, ..swarm(2, 1) }, "swarm.share = ['team/**']\n", async |scene| {
        scene.push(0, APP, "nightly", IMAGE).await;
        scene.push(0, "diary", "nightly", IMAGE).await;
        scene.wait(5).await;
        for text in ["nightly", scene.users.images[IMAGE].manifest.digest.as_str()] {
            let (target, html) = (format!("/?q={text}"), [("accept", "text/html")]);
            let page = scene
                .group
                .host(1)
                .send(&Caller::Client(None), "GET", &target, &html, Bytes::new())
                .await
                .expect(200);
            let page = String::from_utf8_lossy(&page.body);
            assert!(page.contains(APP) && !page.contains("diary"), "{text}: {page}");
        }
    });
}

#[test]
fn a_manifest_left_by_a_deleted_image_is_no_missing_replica() {
    play(swarm(3, 1), "", async |scene| {
        let (platform, away) = (&scene.users.images[PLATFORM], 2);
        scene.push(0, APP, "v1", INDEX).await;
        scene.push(0, APP, "v2", IMAGE).await;
        // Without the index, this member cannot learn that the manifest was deleted.
        scene.get(1, &format!("/v2/{APP}/manifests/{}", platform.manifest.digest)).await.expect(200);
        // Until it has saved the list of members.
        scene.wait(70).await;
        scene.stop(1).await;
        scene.admin(0, "DELETE", &format!("repositories/{APP}/tags/v1"), Value::Null).await;
        scene.admin(0, "POST", "gc", json!({ "now": true })).await;
        assert!(!scene.group.host(0).blobs().contains(&platform.layers[1].digest.to_string()));

        // While a member is away, the layers may be there.
        let id = scene.admin(away, "GET", "swarm", Value::Null).await["id"].clone();
        scene.group.inflict(away, Fault::Kill);
        scene.group.host(1).configuration.replace("swarm.copies = 2".to_owned());
        scene.start(1).await;
        scene.reports(1, "layers of").await;
        scene.wait(5).await;
        scene.admin(1, "POST", "swarm/forget", json!({ "member": id })).await;
        scene.reports(1, "\"too_few_copies\":0").await;
        scene.pull(1, "v2", IMAGE).await;
    });
}

#[test]
fn a_layer_that_all_replicas_lost_is_reported() {
    play(swarm(2, 2), "", async |scene| {
        scene.push_listed(0).await;
        let image = &scene.users.images[IMAGE];
        scene.group.members().for_each(|host| host.kill_and_lose(&image.layers[1].digest));
        scene.start(0).await;
        scene.start(1).await;
        scene.reports(0, &format!("layers of {} are missing", image.manifest.digest)).await;
    });
}

#[test]
fn a_member_removes_a_surplus_copy_that_is_not_used() {
    play(swarm(2, 1), "swarm.surplus_after = '10s'\ngc.grace = '10s'\n", async |scene| {
        let blobs = || [0, 1].map(|member| scene.group.host(member).blobs().len());
        scene.push(0, APP, "v1", IMAGE).await;
        scene.pull(1, "v1", IMAGE).await;
        scene.wait(1).await;
        assert_eq!(blobs(), [3, 3]);
        let removed = async || if blobs() == [3, 0] { Ok(()) } else { Err(format!("{:?}", blobs())) };
        scene.group.eventually(removed).await.unwrap();
        scene.pull(1, "v1", IMAGE).await;
    });
}

#[test]
fn a_member_of_a_cluster_that_is_behind_does_not_call_its_lists_complete() {
    play(Setup::plain(Kind::Cluster, 3, 3), "", async |scene| {
        let lists = scene.push_listed(0).await;
        scene.stop(2).await;
        scene.push(0, APP, "v2", PLATFORM).await;
        scene.push(0, "new", "v1", PLATFORM).await;
        (0..2).for_each(|member| scene.group.inflict(member, Fault::Kill));
        scene.start(2).await;
        scene.get(2, "/v2/new/tags/list").await.expect(503);
        for (target, _) in [&lists[0], &lists[3]] {
            assert!(scene.get(2, target).await.expect(200).header("warning").is_some(), "{target}");
        }
        scene.group.heal().await.unwrap();
        scene.expect_lists(2, &[(lists[0].0.clone(), "\"v2\"".to_owned())], None).await;
    });
}

#[test]
fn a_restarted_member_of_a_cluster_frees_a_blob_that_was_collected_once_before() {
    play(Setup::plain(Kind::Cluster, 3, 3), "", async |scene| {
        for is_restarted in [false, true] {
            scene.push(0, APP, "v1", IMAGE).await;
            scene.group.settle().await.unwrap();
            scene.admin(0, "DELETE", &format!("repositories?name={APP}"), Value::Null).await;
            scene.group.settle().await.unwrap();
            if is_restarted {
                scene.stop(2).await;
                scene.start(2).await;
            }
            for host in scene.group.members() {
                let collected = async || {
                    host.must("POST", "gc", json!({ "now": true })).await?;
                    host.blobs().pop().map_or(Ok(()), Err)
                };
                scene.group.eventually(collected).await.unwrap();
            }
        }
    });
}
