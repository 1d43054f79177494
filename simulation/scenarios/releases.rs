//! Members whose releases do not work with this one.

use serde_json::{Value, json};

use super::{IMAGE, Scene, play, swarm};
use crate::change::PLATFORM;
use crate::plan::APP;

const OTHER: usize = 1;

impl Scene {
    async fn restart_announcing(&self, words: &'static str) {
        self.stop(OTHER).await;
        self.group.host(OTHER).announces.set(words);
        self.start(OTHER).await;
        self.wait(30).await;
    }

    /// The messages of the first member's problems with the code `release`.
    async fn refusals(&self) -> Vec<String> {
        let status = self.admin(0, "GET", "status", Value::Null).await;
        let refusals =
            status["problems"].as_array().into_iter().flatten().filter(|one| one["code"] == "release");
        refusals.map(|one| one["message"].as_str().unwrap().to_owned()).collect()
    }
}

#[test]
fn a_refused_member_counts_as_away_until_it_is_upgraded() {
    for (words, reason) in
        [(" protocol=4", "before 0.4.0"), (" protocol=100 minimum=99", "upgrade this node")]
    {
        play(swarm(2, 1), "", async move |scene| {
            scene.push(0, APP, "here", IMAGE).await;
            scene.push(OTHER, "there", "v1", PLATFORM).await;
            scene.group.settle().await.unwrap();
            scene.restart_announcing(words).await;

            let member = scene.admin(0, "GET", "swarm", Value::Null).await["members"][0].clone();
            assert_eq!(member["connected"], false);
            let refusals = scene.refusals().await;
            let id = &member["id"].as_str().unwrap()[..8];
            assert!(
                matches!(&refusals[..], [one] if one.contains(id) && one.contains(reason)),
                "{refusals:?}"
            );
            scene.get(0, "/v2/there/manifests/v1").await.expect(503);
            assert_ne!(scene.get(OTHER, &format!("/v2/{APP}/manifests/here")).await.status, 200);

            // As 0.4.0 does.
            scene.restart_announcing(" protocol=5 minimum=0").await;
            assert_eq!(scene.refusals().await, [""; 0]);
            scene.get(0, "/v2/there/manifests/v1").await.expect(200);
            scene.pull(OTHER, "here", IMAGE).await;
        });
    }
}

#[test]
fn a_forgotten_member_is_no_problem_but_stays_refused() {
    play(swarm(2, 2), "", async |scene| {
        scene.restart_announcing(" protocol=4").await;
        assert_eq!(scene.refusals().await.len(), 1);
        let id = scene.admin(OTHER, "GET", "swarm", Value::Null).await["id"].clone();
        scene.admin(0, "POST", "swarm/forget", json!({ "member": id })).await;
        scene.push(0, APP, "v1", IMAGE).await;
        scene.wait(60).await;
        assert_eq!(scene.refusals().await, [""; 0]);
        assert_ne!(scene.get(OTHER, &format!("/v2/{APP}/manifests/v1")).await.status, 200);
        assert!(scene.group.host(OTHER).blobs().is_empty());
    });
}
