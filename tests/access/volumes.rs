//! The rights for the source of a volume.

use serde_json::json;

use super::site::Site;

#[tokio::test]
async fn a_volume_is_filled_only_from_what_the_caller_may_pull() {
    let site = Site::start().await;
    site.run("volume snapshot existing secret");
    let robot = site.run("token add ci --for volumes --robot --grant volumes/own*=delete");
    let client = site.client(robot["user"].as_str().unwrap(), robot["token"].as_str().unwrap());
    let post = |path: &str, body: serde_json::Value| {
        client.post(&format!("/api/v1/volumes/{path}")).body(body.to_string()).send()
    };
    for source in [
        json!({ "volume": "existing" }),
        json!({ "snapshot": "existing:secret" }),
        json!({ "image": "acme/app:1" }),
    ] {
        post("own", source).await.expect(403);
    }
    post("own", json!({})).await.expect(200);
    post("own/restore", json!({ "snapshot": "existing:secret" })).await.expect(403);
    post("own-copy", json!({ "volume": "own" })).await.expect(200);
    let listed = client.get("/api/v1/volumes?n=1").send().await.expect(200).json();
    assert_eq!((&listed["volumes"][0]["name"], &listed["next"]), (&json!("own"), &json!("own")));
}
