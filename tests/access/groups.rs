//! Company logins: groups of the provider, robots of several organisations, and the page to which a login returns.

use dockless_testkit::process::binary;
use serde_json::json;

use super::site::{PASSWORD, Site, between, cookie, post, text};
use super::until;

const GROUPS: &str = "openid.allowed_groups = ['staff']\nopenid.administrator_groups = ['ops']";

/// Logs in at the provider and makes a token without limits.
async fn token_of(site: &Site, login: &str) -> String {
    let session = cookie(&site.openid(login).await.expect(303));
    let page = site.form(&session, "/account", "do=token&name=laptop&permission=all").await.expect(200);
    format!("dockless_{}", between(&text(&page), "dockless_", "<"))
}

/// The statuses of a pull, a push and a request for administrators.
async fn rights(site: &Site, user: &str, token: &str) -> [u16; 3] {
    let client = site.client(user, token);
    [
        client.get("/v2/acme/app/manifests/1").send().await.status,
        client.post("/v2/acme/app/blobs/uploads/").send().await.status,
        client.get("/api/v1/status").send().await.status,
    ]
}

#[tokio::test]
async fn rights_follow_the_groups_of_the_last_login() {
    let site = Site::start_with(&binary(), GROUPS).await;
    site.run("org team acme web --group web --grant acme/**=push");
    let refused = site.openid("eve~web").await.expect(403);
    assert!(text(&refused).contains("openid.allowed_groups"), "{refused:?}");
    assert!(!site.run("user ls").to_string().contains("eve"));

    let token = token_of(&site, "dana~staff~web").await;
    assert_eq!(rights(&site, "dana", &token).await, [200, 202, 403]);
    let site = site.restart();
    assert_eq!(rights(&site, "dana", &token).await, [200, 202, 403]);
    for (login, status, expected) in
        [("dana~ops", 303, [200, 202, 200]), ("dana~staff", 303, [403; 3]), ("dana~web", 403, [401; 3])]
    {
        site.openid(login).await.expect(status);
        assert_eq!(rights(&site, "dana", &token).await, expected, "{login}");
    }
    site.run("org member acme dana");
    site.openid("dana~staff").await.expect(303);
    assert_eq!(rights(&site, "dana", &token).await, [200, 403, 403], "a login keeps what an owner granted");
}

#[tokio::test]
async fn tokens_pause_without_a_login() {
    let site = Site::start_with(&binary(), "openid.groups_valid_for = '3s'").await;
    site.run("org team acme web --group web --grant acme/**=push");
    let token = token_of(&site, "dana~web").await;
    until("the token pauses", async || rights(&site, "dana", &token).await == [401; 3]).await;
    let users = site.run("user ls");
    assert!(
        users["users"]
            .as_array()
            .unwrap()
            .iter()
            .any(|user| user["name"] == "dana" && user["paused"] == true)
    );
    site.openid("dana~web").await.expect(303);
    site.client("dana", &token).get("/v2/acme/app/manifests/1").send().await.expect(200);
}

#[tokio::test]
async fn a_robot_reaches_the_organisations_of_its_maker() {
    let site = Site::start().await;
    site.run("org add beta --owner alice");
    site.run("org add other --owner fred");
    let alice = site.client("alice", PASSWORD);
    let robot = |owner: &str, second: &str| {
        let grants = [format!("{owner}/**"), format!("{second}/**")]
            .map(|one| json!({ "repositories": one, "permission": "push" }));
        json!({ "owner": owner, "name": "ci", "robot": true, "grants": grants })
    };
    for (owner, second) in [("acme", "other"), ("acme", "*"), ("alice", "beta")] {
        alice.post("/api/v1/tokens").body(robot(owner, second).to_string()).send().await.expect(400);
    }
    let made = post(&alice, "tokens", robot("acme", "beta")).await;
    let client = site.client("acme+ci", made["token"].as_str().unwrap());
    let push = async |name: &str| client.post(&format!("/v2/{name}/app/blobs/uploads/")).send().await.status;
    assert_eq!([push("acme").await, push("beta").await, push("other").await], [202, 202, 403]);

    site.run("user add bea --openid");
    site.run("org member beta bea --owner");
    let bea = cookie(&site.openid("bea").await.expect(303));
    let page = site.node.client().get("/organisations/beta").header("cookie", &bea).send().await.expect(200);
    assert!(text(&page).contains("acme+ci"), "the owners of each organisation see it");
    site.run("org rm beta");
    site.run("org add beta");
    assert_eq!([push("acme").await, push("beta").await], [202, 403]);
}

#[tokio::test]
async fn a_login_returns_only_to_pages_of_this_node() {
    let site = Site::start().await;
    let hidden = site.node.client().get("/repositories/acme/app?q=v1").send().await.expect(404);
    let link = format!("/login?{}", between(&text(&hidden), "href=\"/login?", "\""));
    let form = text(&site.node.client().get(&link).send().await.expect(200));
    let by_provider = format!("/login/openid{}", between(&form, "href=\"/login/openid", "\""));
    assert_eq!(
        site.openid_from(&by_provider, "olga").await.expect(303).header("location").unwrap(),
        "/repositories/acme/app?q=v1"
    );
    for (next, expected) in [
        (between(&form, "name=\"next\" value=\"", "\""), "/repositories/acme/app?q=v1"),
        ("https://other.test/", "/"),
        ("//other.test", "/"),
        ("/%5Cother.test", "/"),
        ("/%09/other.test", "/"),
    ] {
        let done = site.form("", "/login", &format!("user=alice&password={PASSWORD}&next={next}")).await;
        assert_eq!(done.expect(303).header("location").unwrap(), expected);
    }
}
