//! The volume API of Dockyard, with curl.

use std::fs;

use dockless_runtime::disk::RealDisk;
use dockless_store::DataDirectory;
use serde_json::{Value, json};

use super::host::Host;
use crate::inside::tool::{Tool, contains_all};

#[test]
fn volumes_are_added_applied_freed_and_removed() {
    let host = Host::start("dockyard = 'DIR/applied'");
    let over_port = Tool::new("/usr/bin/curl").arg(format!("http://{}/volume", host.process().address()));
    contains_all(&over_port.ok(), &["DENIED"]);
    let socket = DataDirectory::find_admin_socket(&RealDisk, &host.process().data());
    let call = |method: &str, path: &str, body: Value| -> Value {
        let curl = Tool::new("/usr/bin/curl").words("--silent --unix-socket").arg(&socket);
        let curl = curl.arg("--request").arg(method).arg(format!("http://localhost/volume{path}"));
        serde_json::from_str(&curl.arg("--data").arg(body.to_string()).ok()).unwrap()
    };
    let refusal = |answer: Value| answer["errors"][0]["message"].as_str().unwrap().to_owned();
    let count = |query: &str| call("GET", query, json!({})).as_array().unwrap().len();
    host.volume("create private --size 16MiB").ok();
    let device = json!({ "path": "/dev/sda1", "type": "ext4", "paras": "rw" });
    let description =
        json!({ "host": "192.168.100.1", "device": device, "capbility": { "whole": "32M", "used": "1M" } });
    let [first, second] =
        [(); 2].map(|()| format!("/{}", call("PUT", "", description.clone())["ID"].as_str().unwrap()));
    call("POST", &first, json!({ "capability": { "whole": "64M", "used": "3M" } }));
    let detail = call("GET", &first, json!({}));
    assert_eq!((&detail["capability"]["whole"], &detail["device"]), (&json!("64M"), &device));
    assert_eq!((count(""), count("?pagesize=1&page=2"), count("?pagesize=2&page=2")), (2, 1, 0));

    let apply = |path| call("POST", &format!("{first}/apply"), json!({ "path": host.path(path) }));
    for outside in ["elsewhere", "applied/..", "applied/a/b"] {
        assert!(refusal(apply(outside)).contains("must be directly in"), "{outside}");
    }
    assert_eq!(apply("applied/mine")["path"], json!(host.path("applied/mine")));
    fs::write(host.path("applied/mine/file"), "kept").unwrap();
    let any = call("POST", "/apply", json!({}));
    assert_eq!(any["path"], json!(host.path(&format!("applied{second}"))));
    assert!(refusal(call("POST", "/apply", json!({}))).contains("no volume is free"));
    assert!(refusal(call("POST", "/private/apply", json!({}))).contains("no such volume"));
    assert_eq!(count("?status=in%20used"), 2);

    Tool::new("/usr/bin/umount").arg(any["path"].as_str().unwrap()).ok();
    call("POST", "/gc", json!({}));
    call("POST", &format!("{first}/free"), json!({}));
    assert_eq!(count("?status=in%20used"), 0);
    apply("applied/mine");
    assert_eq!(fs::read_to_string(host.path("applied/mine/file")).unwrap(), "kept");
    assert!(refusal(call("DELETE", &first, json!({ "force": false }))).contains("in use"));
    call("DELETE", &first, json!({ "force": true }));
    assert_eq!((count(""), host.path("applied/mine/file").exists()), (1, false));
}
