//! Moving in from a running registry.

use dockless_testkit::Process;
use dockless_testkit::command::{CommandResult, on};
use serde_json::{Value, json};

use super::{apply, assert_blobs, cutting_proxy, digest, has, image, push, start};

fn move_in(node: &Process, old: &Process, further: &[&str]) -> CommandResult {
    on(&node.data(), &[&["move-in", &old.address().to_string(), "--json"], further].concat())
}

fn kept(result: CommandResult) -> Value {
    result.expect(0).json()["comparison"]["kept_tags"].clone()
}

#[tokio::test]
async fn a_move_follows_the_old_registry_but_never_undoes_a_change_here() {
    let (node, old) = (start(), start());
    let client = node.client();
    for tag in ["moves", "before", "pushed", "same", "deleted"] {
        push(&old, &format!("app:{tag}"), &image(1)).await;
    }
    push(&node, "app:before", &image(2)).await;
    assert_eq!(kept(move_in(&node, &old, &[])), json!(["app:before"]));

    push(&old, "late/app:1", &image(3)).await;
    assert!(has(&client, "late/app:1", &image(3)).await, "falls through");
    assert_blobs(&client, "late/app", &image(3)).await;
    assert_eq!(digest(&client, "late/app:2").await, None);

    push(&node, "app:pushed", &image(2)).await;
    push(&node, "app:same", &image(1)).await;
    on(&node.data(), &["rm", "app:deleted"]).expect(0);
    assert_eq!(digest(&client, "app:deleted").await, None, "does not fall through");
    for tag in ["moves", "before", "pushed", "same", "deleted"] {
        push(&old, &format!("app:{tag}"), &image(4)).await;
    }
    assert_eq!(kept(move_in(&node, &old, &["--finish"])).as_array().unwrap().len(), 4);

    push(&old, "app:after", &image(5)).await;
    for (name, seed) in
        [("app:moves", 4), ("app:before", 2), ("app:pushed", 2), ("app:same", 1), ("late/app:1", 3)]
    {
        assert!(has(&client, name, &image(seed)).await, "{name}");
    }
    assert_eq!((digest(&client, "app:deleted").await, digest(&client, "app:after").await), (None, None));
}

#[tokio::test]
async fn a_move_ends_only_when_nothing_fails() {
    let (node, old) = (start(), start());
    push(&old, "app:1", &image(1)).await;
    push(&old, "other:1", &image(2)).await;
    move_in(&node, &node, &[]).expect(1).assert_stderr("this registry itself");
    move_in(&node, &old, &["--finish"]).expect(3);
    move_in(&node, &old, &["app", "absent"]).expect(1).assert_stderr("absent: the repository does not exist");
    assert!(has(&node.client(), "app:1", &image(1)).await);
    assert_eq!(digest(&node.client(), "other:1").await, None);
    let address = format!("http://{}", old.address());
    drop(old);
    assert_eq!(node.client().get("/v2/app/manifests/2").send().await.status, 503, "unknown is not absent");
    push(&node, "app:3", &image(3)).await;
    on(&node.data(), &["move-in", &address, "--finish"]).expect(1).assert_stderr("cannot be reached");
    assert_eq!(super::rule_status(&node)["failed"], 2);
}

#[tokio::test]
async fn a_repeated_move_adds_names_and_brings_back_nothing_that_was_deleted() {
    let (node, old) = (start(), start());
    let (client, signature) = (node.client(), format!("a:sha256-{}.sig", image(1).manifest.digest.hex()));
    for (name, seed) in [("a:1", 1), (signature.as_str(), 2), ("a:again", 3), ("b:1", 4), ("b:early", 4)] {
        push(&old, name, &image(seed)).await;
    }
    push(&node, "b:early", &image(5)).await;
    on(&node.data(), &["rm", "b:early"]).expect(0);
    move_in(&node, &old, &["a"]).expect(0);
    on(&node.data(), &["rm", &signature]).expect(0);
    on(&old.data(), &["rm", "a:again"]).expect(0);
    move_in(&node, &old, &["b"]).expect(0);
    push(&old, "a:again", &image(6)).await;
    assert_eq!(digest(&client, "b:early").await, None);
    move_in(&node, &old, &["--finish"]).expect(0);
    assert!(has(&client, "a:again", &image(6)).await && has(&client, "b:1", &image(4)).await);
    assert_eq!((digest(&client, &signature).await, digest(&client, "b:early").await), (None, None));
}

#[tokio::test]
async fn a_move_keeps_its_records_when_its_address_is_corrected() {
    let (node, old) = (start(), start());
    let (client, first) = (node.client(), old.address().to_string());
    let [second, third] = [(); 2].map(|()| format!("http://{}", cutting_proxy(old.address(), usize::MAX).0));
    let run = |words: &[&str]| on(&node.data(), &[&["move-in", "--json"], words].concat());
    push(&old, "app:moves", &image(1)).await;
    push(&old, "app:deleted", &image(2)).await;
    run(&[&second, "--replaces", &first]).expect(3);
    move_in(&node, &old, &[]).expect(0);
    on(&node.data(), &["rm", "app:deleted"]).expect(0);

    push(&old, "app:moves", &image(3)).await;
    run(&[&second, "--finish"]).expect(3).assert_stderr("--replaces");
    assert_eq!(kept(run(&[&second, "--replaces", &first])), json!(["app:deleted"]));
    assert!(has(&client, "app:moves", &image(3)).await);
    move_in(&node, &old, &[]).expect(1).assert_stderr("has another address");

    push(&old, "app:moves", &image(4)).await;
    let name = super::rule_status(&node)["name"].clone();
    apply(&node, &format!("[[replication]]\nname = {name}\nmove_in = true\nfrom = '{third}'\n")).expect(0);
    assert_eq!(digest(&client, "app:deleted").await, None, "does not fall through");
    assert_eq!(kept(run(&[&third, "--finish"])), json!(["app:deleted"]));
    assert!(has(&client, "app:moves", &image(4)).await);
    assert_eq!((digest(&client, "app:deleted").await, super::rule_status(&node)), (None, Value::Null));
}
