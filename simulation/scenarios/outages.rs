//! An agent or guest whose servers are away.

use std::time::Duration;

use bytes::Bytes;
use dockless_testkit::Response;
use dockless_testkit::client::basic;
use serde_json::json;

use super::{APP, Caller, Change, Fault, IMAGE, Kind, REFERRER, Scene, Setup, Upload, Users, play};
use crate::change::Right;
use crate::front::Front;
use crate::host::Host;
use crate::plan::FrontKind;

const RELEASE: usize = 2;
const DELETED: usize = 3;

/// A repository whose images a trust policy may refuse.
const SIGNED: &str = "team/signed";

/// A cache in front of one server with logins.
struct Site<'a> {
    scene: &'a Scene,
    users: Users,
    cache: Host,
}

fn setup(kind: FrontKind) -> Setup {
    let of_servers = if kind == FrontKind::Agent { Kind::Cluster } else { Kind::Swarm };
    Setup { front: Some(kind), ..Setup::plain(of_servers, 1, 1) }
}

impl<'a> Site<'a> {
    async fn start(scene: &'a Scene, kind: FrontKind) -> Self {
        let mut users = Users::new(&scene.group.setup);
        users.require_logins(scene.group.host(0)).await.unwrap();
        let front = Front::new(&scene.group, kind, 1);
        front.connect(&scene.group, &users).await.unwrap();
        Self { scene, users, cache: front.host }
    }

    /// Pushes an image, and lets the administrator pull it through the cache.
    async fn release(&self, repository: &'static str, tag: &'static str, image: usize) {
        let push = Change::Push { repository, tag, image, upload: Upload::Whole };
        self.users.change(self.scene.group.host(0), push).await.expect(201);
        for path in self.paths(repository, tag, image) {
            self.get(&self.users.caller("root"), &path).await.expect(200);
        }
    }

    fn paths(&self, repository: &str, tag: &str, image: usize) -> Vec<String> {
        let image = &self.users.images[image];
        let manifests = [tag, image.manifest.digest.as_str()].map(|name| format!("manifests/{name}"));
        let blobs = image.blobs().map(|blob| format!("blobs/{}", blob.digest));
        manifests.into_iter().chain(blobs).map(|path| format!("/v2/{repository}/{path}")).collect()
    }

    async fn get(&self, caller: &Caller, target: &str) -> Response {
        self.cache.send(caller, "GET", target, &[("accept", "*/*")], Bytes::new()).await
    }

    /// The response with 200 that the cache gives within a second, after it has forgotten its last failure.
    async fn get_at_once(&self, caller: &Caller, target: &str) -> Response {
        self.scene.wait(2).await;
        let clock = &self.scene.group.world.clock;
        let began = clock.monotonic();
        let response = self.get(caller, target).await.expect(200);
        assert!(clock.monotonic() - began < Duration::from_secs(1), "{target}");
        response
    }

    async fn token(&self, user: &str, query: &str) -> Caller {
        let issued = self.get_at_once(&self.users.caller(user), &format!("/v2/token{query}")).await.json();
        Caller::Client(Some(format!("Bearer {}", issued["token"].as_str().unwrap())))
    }

    /// Lets the cache hear of the latest changes. Then the server fails, and the cache crashes.
    async fn lose_the_server(&self, fault: Fault) {
        self.scene.wait(30).await;
        self.scene.group.inflict(0, fault);
        self.cache.kill();
        self.cache.start().await.unwrap();
    }
}

#[test]
fn a_deployment_works_for_six_days_without_servers_and_ends_after_seven() {
    for kind in [FrontKind::Agent, FrontKind::Guest] {
        for fault in [Fault::Kill, Fault::Pause, Fault::PowerCut] {
            play(setup(kind), "", async move |scene| {
                let site = Site::start(scene, kind).await;
                let ci = site.users.caller("ci");
                // This login never pulls while the server is there.
                site.get(&ci, "/v2/token").await.expect(200);
                for (tag, image) in [("v1", IMAGE), ("signature", REFERRER), ("v2", RELEASE)] {
                    site.release(APP, tag, image).await;
                }
                site.lose_the_server(fault).await;
                site.cache.set_clock_ahead(6 * 24 * 3_600_000);

                site.get(&Caller::Client(None), "/v2/").await.expect(401);
                site.get_at_once(&site.token("ci", "").await, "/v2/").await;
                let token = site.token("ci", &format!("?scope=repository:{APP}:pull")).await;
                for path in site.paths(APP, "v2", RELEASE) {
                    site.get_at_once(&token, &path).await;
                }
                let listed =
                    site.get_at_once(&token, &format!("/v2/{APP}/tags/list?last=signature&n=1")).await;
                assert_eq!(listed.json()["tags"], json!(["v1"]));
                assert!(listed.header("warning").is_some() && listed.header("link").is_some());
                let [subject, referrer] =
                    [IMAGE, REFERRER].map(|image| &site.users.images[image].manifest.digest);
                let listed = site.get_at_once(&token, &format!("/v2/{APP}/referrers/{subject}")).await;
                assert_eq!(listed.json()["manifests"][0]["digest"], referrer.as_str());

                site.cache.set_clock_ahead(7 * 24 * 3_600_000);
                site.get(&ci, &format!("/v2/{APP}/manifests/v2")).await.expect(503);
            });
        }
    }
}

#[test]
fn an_outage_undoes_no_revocation_that_only_the_servers_have_seen() {
    for kind in [FrontKind::Agent, FrontKind::Guest] {
        play(setup(kind), "", async move |scene| {
            let (site, server) = (Site::start(scene, kind).await, scene.group.host(0));
            let (root, nobody) = (site.users.caller("root"), Caller::Client(None));
            for (repository, tag, image) in
                [(APP, "v1", IMAGE), (APP, "v2", DELETED), (SIGNED, "v1", IMAGE), ("labs/open", "v1", IMAGE)]
            {
                site.release(repository, tag, image).await;
            }
            let (private, public) = (format!("/v2/{APP}/manifests/v1"), "/v2/labs/open/manifests/v1");
            for (user, status) in [("ci", 200), ("frank", 200), ("bob", 403)] {
                site.get(&site.users.caller(user), "/v2/token").await.expect(200);
                site.get(&site.users.caller(user), &private).await.expect(status);
            }
            site.get(&nobody, public).await.expect(200);
            scene.wait(30).await;

            for right in [Right::Token, Right::AsAdministrator, Right::Public] {
                site.users.set_right(server, right, false).await.expect(200);
            }
            let deletion = Change::DeleteManifest { repository: APP, image: DELETED, by_rest: false };
            site.users.change(server, deletion).await.expect(202);
            let with_policy = Users::new(&Setup { has_policy: true, ..setup(kind) });
            scene.admin(0, "POST", "settings", with_policy.settings(true, &Default::default())).await;
            site.lose_the_server(Fault::Kill).await;

            site.get(&root, &private).await.expect(200);
            assert_eq!(site.get(&root, &format!("/v2/{APP}/tags/list")).await.json()["tags"], json!(["v1"]));
            for path in site.paths(APP, "v2", DELETED)[..3].iter().chain(&site.paths(SIGNED, "v1", IMAGE)) {
                let refusal = site.get(&root, path).await.expect(503);
                assert!(String::from_utf8_lossy(&refusal.body).contains("trust policy"), "{path}");
            }
            let wrong = Caller::Client(Some(basic("root", "wrong")));
            site.get(&wrong, "/v2/token").await.expect(503);
            for caller in ["ci", "frank", "bob"].map(|user| site.users.caller(user)).iter().chain([&wrong]) {
                for path in site.paths(APP, "v1", IMAGE).into_iter().chain([format!("/v2/{APP}/tags/list")]) {
                    site.get(caller, &path).await.expect(503);
                }
            }
            let for_another = site.token("root", "?scope=repository:labs/open:pull").await;
            site.get(&for_another, &private).await.expect(401);
            site.get(&nobody, public).await.expect(401);
            site.get(&nobody, "/v2/never/seen/manifests/v1").await.expect(503);
        });
    }
}

#[test]
fn a_cache_of_a_registry_without_logins_asks_for_none() {
    for kind in [FrontKind::Agent, FrontKind::Guest] {
        play(setup(kind), "", async move |scene| {
            let front = Front::new(&scene.group, kind, 1);
            front.connect(&scene.group, &scene.users).await.unwrap();
            let site = Site { scene, users: Users::new(&scene.group.setup), cache: front.host };
            site.release(APP, "v1", IMAGE).await;
            site.lose_the_server(Fault::Pause).await;
            let nobody = Caller::Client(None);
            for path in site.paths(APP, "v1", IMAGE).into_iter().chain(["/v2/".to_owned()]) {
                site.get_at_once(&nobody, &path).await;
            }
            site.get(&nobody, &format!("/v2/{APP}/manifests/v2")).await.expect(503);
        });
    }
}

#[test]
fn a_cache_moves_on_from_a_server_that_was_switched_off() {
    for (kind, servers) in [(FrontKind::Agent, Kind::Cluster), (FrontKind::Guest, Kind::Swarm)] {
        for lost in 0..3 {
            play(Setup { front: Some(kind), ..Setup::plain(servers, 3, 3) }, "", async move |scene| {
                let front = Front::new(&scene.group, kind, 1);
                front.connect(&scene.group, &scene.users).await.unwrap();
                scene.push(0, APP, "v1", IMAGE).await;
                scene.wait(70).await;
                let site = Site { scene, users: Users::new(&scene.group.setup), cache: front.host };
                let clock = &scene.group.world.clock;
                scene.group.inflict(lost, Fault::PowerCut);
                let began = clock.monotonic();
                site.get(&Caller::Client(None), "/v2/token").await;
                assert!(clock.monotonic() - began < Duration::from_secs(4), "{kind:?} {lost}");
                for path in site.paths(APP, "v1", IMAGE) {
                    site.get(&Caller::Client(None), &path).await.expect(200);
                }
            });
        }
    }
}
