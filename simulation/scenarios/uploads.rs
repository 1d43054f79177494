//! Abandoned uploads give way, and skipped ones leave no incomplete image.

use dockless_testkit::Content;

use super::{APP, Change, Fault, IMAGE, Kind, PLATFORM, Setup, Upload, play, swarm};

const PUSH: Change = Change::Push { repository: APP, tag: "v1", image: PLATFORM, upload: Upload::Chunks };

#[test]
fn abandoned_uploads_give_up_their_places_also_after_a_restart() {
    play(swarm(1, 1), "uploads.open_max = 8\n", async |scene| {
        let (host, target) = (scene.group.host(0), format!("/v2/{APP}/blobs/uploads/"));
        for restarts in [false, true] {
            while scene.users.send(host, "POST", &target, None).await.status == 202 {}
            assert!(scene.problems(0).await.contains("share of the 8 open uploads"));
            if restarts {
                scene.stop(0).await;
                scene.start(0).await;
            }
            scene.wait(20).await;
            scene.users.send(host, "POST", &target, None).await.expect(202);
        }
    });
}

#[test]
fn abandoned_uploads_give_up_their_part_of_a_quota() {
    play(swarm(1, 1), "storage.quotas = [{ repositories = 'team/**', bytes = '200KiB' }]\n", async |scene| {
        let host = scene.group.host(0);
        let begun = scene.users.send(host, "POST", "/v2/team/other/blobs/uploads/", None).await;
        scene
            .users
            .send(host, "PATCH", &begun.location(), Some(&Content::random(1, 190_000)))
            .await
            .expect(202);
        let refusal = scene.users.change(host, PUSH).await.expect(403).json().to_string();
        assert!(refusal.contains("unfinished uploads have 185.5 KiB, and `dockless uploads`"), "{refusal}");
        scene.users.send(host, "GET", &begun.location(), None).await.expect(204);
        scene.wait(20).await;
        scene.users.change(host, PUSH).await.expect(201);
        scene.users.send(host, "GET", &begun.location(), None).await.expect(404);
    });
}

#[test]
fn abandoned_uploads_give_up_their_space() {
    play(swarm(1, 1), "", async |scene| {
        let host = scene.group.host(0);
        let begun = scene.users.send(host, "POST", "/v2/team/other/blobs/uploads/", None).await;
        scene
            .users
            .send(host, "PATCH", &begun.location(), Some(&Content::random(1, 4 << 20)))
            .await
            .expect(202);
        scene.group.inflict(0, Fault::FullDisk { free: 100_000 });
        scene.users.change(host, PUSH).await.expect(413);
        scene.wait(30).await;
        scene.users.change(host, PUSH).await.expect(201);
    });
}

#[test]
fn a_push_does_not_succeed_with_layers_that_an_outdated_member_has_reported() {
    play(Setup::plain(Kind::Cluster, 3, 3), "", async |scene| {
        scene.push(0, APP, "v1", IMAGE).await;
        scene.wait(5).await;
        scene.group.inflict(1, Fault::Isolate);
        scene.users.change(scene.group.host(0), Change::RemoveRepository(APP)).await.expect(200);
        let (outdated, image) = (scene.group.host(1), &scene.users.images[IMAGE]);
        for blob in image.blobs() {
            scene
                .users
                .send(outdated, "HEAD", &format!("/v2/{APP}/blobs/{}", blob.digest), None)
                .await
                .expect(200);
        }
        scene.group.heal().await.unwrap();
        let target = format!("/v2/{APP}/manifests/v1");
        scene.users.send(outdated, "PUT", &target, Some(&image.manifest)).await.expect(400);
        scene.get(0, &target).await.expect(404);
        scene.push(1, APP, "v1", IMAGE).await;
        scene.pull(0, "v1", IMAGE).await;
    });
}

#[test]
fn a_push_uploads_a_layer_again_whose_only_member_is_lost() {
    play(Setup::plain(Kind::Cluster, 3, 3), "", async |scene| {
        let (group, layer) = (&scene.group, scene.users.images[PLATFORM].layers.last().unwrap());
        // So that the others learn of the layer, but cannot copy it.
        group.inflict(1, Fault::Firewall);
        let target = format!("/v2/{APP}/blobs/uploads/?digest={}", layer.digest);
        scene.users.send(group.host(1), "POST", &target, Some(layer)).await.expect(201);
        group.inflict(1, Fault::Kill);
        scene.wait(10).await;
        assert!(!group.host(0).has_intact(layer));
        scene.users.change(group.host(0), PUSH).await.expect(201);
        scene.pull(2, "v1", PLATFORM).await;
    });
}

#[test]
fn a_push_does_not_succeed_without_a_layer_that_it_has_left_at_an_absent_member() {
    for fault in [None, Some(Fault::Kill), Some(Fault::Pause), Some(Fault::Isolate)] {
        for (members, first, second) in [(3, 0, 1), (3, 1, 2), (3, 2, 0), (2, 0, 1)] {
            play(swarm(members, 2), "", async move |scene| {
                scene.push(0, APP, "v2", 2).await;
                scene.group.settle().await.unwrap();
                let image = &scene.users.images[IMAGE];
                for blob in image.blobs() {
                    let target = format!("/v2/{APP}/blobs/uploads/?digest={}", blob.digest);
                    scene.users.send(scene.group.host(first), "POST", &target, Some(blob)).await.expect(201);
                }
                match fault {
                    Some(fault) => scene.group.inflict(first, fault),
                    None => scene.stop(first).await,
                }
                let target = format!("/v2/{APP}/manifests/v1");
                let host = scene.group.host(second);
                scene.users.send(host, "PUT", &target, Some(&image.manifest)).await.expect(503);
                scene.push(second, APP, "v1", IMAGE).await;
                scene.pull(second, "v1", IMAGE).await;
            });
        }
    }
}

#[test]
fn an_incomplete_image_gets_400_while_all_members_answer_or_one_is_long_gone() {
    play(swarm(3, 2), "", async |scene| {
        scene.group.settle().await.unwrap();
        let target = format!("/v2/{APP}/manifests/v1");
        let manifest = Some(&scene.users.images[IMAGE].manifest);
        scene.users.send(scene.group.host(0), "PUT", &target, manifest).await.expect(400);
        scene.stop(2).await;
        scene.wait(60).await;
        scene.group.calendar.jump_wall(25 * 3_600_000);
        scene.wait(60).await;
        let manifest = Some(&scene.users.images[IMAGE].manifest);
        scene
            .users
            .send(scene.group.host(0), "PUT", "/v2/team/other/manifests/v1", manifest)
            .await
            .expect(400);
    });
}
