//! No secret of the configuration or the settings appears in any output. `app/config` tries every key by itself.

use dockless_testkit::Machine;
use dockless_testkit::command::run;
use dockless_testkit::machine::{Kind, free_address};
use dockless_testkit::wait::until;
use rustix::process::Signal;

const MARK: &str = "Zx81kQp";

#[tokio::test]
async fn neither_a_failing_service_nor_a_typing_error_shows_a_secret() {
    let down = free_address();
    let webhook =
        |path| format!("[[webhook]]\nurl = 'http://{down}/{path}/{MARK}'\nauthorization = '{MARK}'\n");
    let upstream =
        format!("[[upstream]]\naddress = 'hub.example=http://{down}'\nusername = 'a'\npassword = ");
    let mut node =
        Machine::new(Kind::Cluster).configured(&format!("{}{upstream}'{MARK}'\n", webhook("file"))).started();
    node.apply_settings(&webhook("stored"));
    node.push("1", &dockless_testkit::ImageBuilder::new(1).build()).await;
    node.client().get("/v2/hub.example/base/manifests/1").send().await;
    node.process().problems().show("webhook", "warning", "").await;
    let (file, data) = (node.write("good.toml", &webhook("file")), node.data());
    let shown = run(&["config", "--config", &file, "--data", data.to_str().unwrap()]).expect(0).stdout;
    assert_eq!(shown.matches(&format!("http://{down}/...")).count(), 2, "{shown}");

    let mistyped = format!("{upstream}\"{MARK}\\w\"\n");
    node.configure(&mistyped);
    node.process().signal(Signal::HUP);
    until("the mistake is listed", async || node.ok("status").to_string().contains("line 4")).await;
    let refused = run(&["config", "--config", &node.write("bad.toml", &mistyped)]).expect(2);
    refused.assert_stderr("in `password`");
    let mut outputs =
        vec![shown, refused.stderr, run(&["config", "--config", &file, "--json"]).expect(0).stdout];
    for command in ["status", "settings history", "config"] {
        outputs.push(node.ok(command).to_string());
    }
    for path in ["/readyz", "/metrics", "/problems", "/api/v1/problems"] {
        outputs.push(String::from_utf8_lossy(&node.client().get(path).send().await.body).into_owned());
    }
    outputs.push(node.process().stderr());
    assert_eq!(outputs.iter().find(|output| output.contains(MARK)), None);
}
