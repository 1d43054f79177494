//! Secrets, bad input, versions, and who may change the settings.

use dockless_testkit::Response;
use serde_json::json;

use super::*;

async fn post(client: &Client, body: serde_json::Value) -> Response {
    client.post("/api/v1/settings").body(body.to_string()).send().await
}

#[track_caller]
fn assert_refused(response: Response, status: u16, reason: &str) {
    assert!(String::from_utf8_lossy(&response.body).contains(reason), "{reason}: {response:?}");
    let _ = response.expect(status);
}

fn administrator(node: &Machine) -> Client {
    node.client().with_basic("root", &add_user(node, &["root", "--administrator"]))
}

#[tokio::test]
async fn secrets_are_written_but_never_read_and_follow_no_other_address() {
    let mut node = node(&format!("{ACCOUNTS}audit.file = 'audit.log'"));
    let (root, file) = (administrator(&node), node.directory.path().join("password"));
    std::fs::write(&file, "hunter-1\r\n").unwrap();
    let mut seen = apply(
        &node,
        &format!(
            "[openid]\nissuer = 'http://127.0.0.1:1'\nclient_secret = 'hunter-2'\n\
             [[upstream]]\naddress = 'a.example=http://127.0.0.1:2'\nusername = 'u'\npassword_file = '{}'\n\
             proxy = 'http://u:hunter-3@127.0.0.1:4'\n\
             [[webhook]]\nurl = 'http://127.0.0.1:3/private-path'\nauthorization = 'hunter-4'\n",
            file.display()
        ),
    );
    let shown = show(&node);
    assert_eq!(apply(&node, &shown), "no changes\n");
    for (from, to) in [
        ("127.0.0.1:1", "127.0.0.1:9"),
        ("127.0.0.1:2", "127.0.0.1:9"),
        ("private-path", "other"),
        ("proxy = \"(secret)\"", "proxy = 'http://127.0.0.1:9'"),
        ("username", "token_server = '127.0.0.1:9'\nusername"),
    ] {
        try_apply(&node, &shown.replace(from, to)).expect(1).assert_stderr("write the secret itself");
    }
    assert_eq!(show(&node), shown);
    seen += &apply(&node, &shown.replace("password = \"(secret)\"", "password = 'hunter-5'"));
    assert_ne!(show(&node), shown, "the version changes");
    let other_path = shown
        .replace("private-path", "other-path")
        .replace("authorization = \"(secret)\"", "authorization = 'hunter-4'");
    let changed = apply(&node, &other_path);
    assert!(changed.starts_with("~ webhook") && !changed.contains("-path"), "{changed}");
    seen += &changed;
    seen += &String::from_utf8_lossy(&root.get("/api/v1/settings").send().await.expect(200).body);
    seen += &node.run(&["config"]).expect(0).stdout;
    seen += &node.process().stderr();
    node.stop();
    let audit = std::fs::read_to_string(node.directory.path().join("audit.log")).unwrap();
    assert!(
        audit.contains("+ webhook") && audit.contains("another secret") && !audit.contains("private-path"),
        "{audit}"
    );
    assert!(![seen.as_str(), &shown, &audit].concat().contains("hunter"), "{seen}{audit}");
}

#[tokio::test]
async fn bad_files_change_nothing_and_those_of_windows_work() {
    let node = node("");
    let windows = format!("\u{feff}{}", IMMUTABLE.replace('\n', "\r\n"));
    assert!(
        settings(&node.data(), &["diff"], windows.as_bytes())
            .expect(0)
            .stdout
            .starts_with("+ tags.immutable")
    );
    assert!(!show(&node).contains("immutable"));
    settings(&node.data(), &["apply"], windows.as_bytes()).expect(0);
    let shown = show(&node);
    settings(&node.data(), &["apply"], b"\n").expect(2).assert_stderr("is empty");
    settings(&node.data(), &["apply"], b"\xff").expect(2);
    settings(&node.data(), &["apply", "--if-version", "0"], b"# none")
        .expect(1)
        .assert_stderr("have changed");
    for (text, code, reason) in [
        ("[[tags.imutable]]", 2, "tags.immutable"),
        ("listen = ['127.0.0.1:1']", 2, "`listen` is a setting of one node"),
        ("access.htpasswd = 'users'", 2, "`access.htpasswd` is a setting of one node"),
        (
            "[[scan]]\nname = 'a'\nrepositories = '**'\ncommand = ['true']",
            2,
            "`scan` is a setting of one node",
        ),
        ("[[upstream]]\naddress = 'http://127.0.0.1:1'\nauth_file = 'a'", 2, "`auth_file`"),
        ("[[trust.policy]]\nrepositories = '**'\nkeys = ['absent']", 2, "absent"),
        ("[[trust.policy]]\nrepositories = '**'\nkeys = ['{}']", 1, "trust.policy"),
        ("[[trust.policy]]\nrepositories = '**'\nrequire_scans = true", 1, "[[scan]]"),
        ("[[gc.retention]]\nrepositories = '**'", 1, "keeps nothing"),
        ("[[sync]]\nimages = ['a.example/b:1']", 1, "nothing to fetch"),
        (
            "[[access.rules]]\nusers = ['a']\nrepositories = ['a']\nactions = ['pull']",
            1,
            "nobody could log in",
        ),
        ("[[webhook]]\nurl = 'hook'", 1, "is not an address"),
        ("[[webhook]]\nurl = 'http://a:b@127.0.0.1:1/'", 1, "has a login"),
    ] {
        try_apply(&node, text).expect(code).assert_stderr(reason);
    }
    assert_eq!(show(&node), shown);
}

#[tokio::test]
async fn the_api_takes_no_paths_and_keeps_an_administrator() {
    let node = node("");
    assert_eq!(post(&node.client(), json!({ "text": ACCOUNTS })).await.status, 403);
    let listed = format!("{ACCOUNTS}access.administrators = ['carol']\n");
    apply(&node, &listed);
    let carol = node.client().with_basic("carol", &add_user(&node, &["carol"]));
    let file = node.directory.path().join("dockless.toml").display().to_string();
    for (section, field) in [
        ("[[upstream]]\naddress = 'http://127.0.0.1:1'\nusername = 'u'", "password_file"),
        ("[[upstream]]\naddress = 'http://127.0.0.1:1'", "auth_file"),
        ("[[webhook]]\nurl = 'http://127.0.0.1:1'", "ca"),
        ("[[webhook]]\nurl = 'http://127.0.0.1:1'", "authorization_file"),
        ("[openid]\nissuer = 'http://127.0.0.1:1'", "client_secret_file"),
        ("[[trust.policy]]\nrepositories = '**'", "trusted_root"),
    ] {
        let text = format!("{listed}{section}\n{field} = '{file}'");
        assert_refused(post(&carol, json!({ "text": text })).await, 400, &format!("`{field}` of"));
    }
    for text in [ACCOUNTS, "access.open = true"] {
        assert_refused(post(&carol, json!({ "text": text })).await, 409, "no administrator");
    }
    let version = carol.get("/api/v1/settings").send().await.expect(200).json()["version"].take();
    let change = json!({ "text": format!("{listed}{IMMUTABLE}"), "version": version });
    assert_eq!(post(&carol, change.clone()).await.expect(200).json()["changes"][0]["kind"], "added");
    assert_refused(post(&carol, change).await, 409, "have changed");
    apply(&node, ACCOUNTS);
    assert_eq!(carol.get("/api/v1/settings").send().await.status, 403);
}

#[tokio::test]
async fn the_console_compares_and_applies_without_scripts() {
    let node = node(ACCOUNTS);
    let login = format!("user=root&password={}", add_user(&node, &["root", "--administrator"]));
    let client = node.client();
    let session = client.post("/login").body(login).send().await;
    let cookie = session.header("set-cookie").unwrap().split(';').next().unwrap().to_owned();
    let version = node.run(&["settings", "show", "--json"]).expect(0).json()["version"].take();
    let send = async |action: &str, text: &str| {
        let form = format!("do={action}&version={}&text={text}", version.as_str().unwrap());
        let response = client.post("/settings").header("cookie", &cookie).body(form).send().await;
        (response.status, String::from_utf8_lossy(&response.body).into_owned())
    };
    let (status, page) = send("apply", "</textarea><script>").await;
    assert!(status == 400 && page.contains("&lt;/textarea&gt;"), "{page}");
    assert_eq!(page.matches("<script").count(), 1, "only the console's own script may be in {page}");
    let text = "[access]%0D%0Atoken_lifetime%3D'5m'";
    assert!(send("compare", text).await.1.contains("+ access.token_lifetime") && !show(&node).contains("5m"));
    assert!(send("apply", text).await.1.contains("in force") && show(&node).contains("5m"));
    assert_eq!(send("apply", text).await.0, 409);
}
