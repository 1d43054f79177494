//! Configurations of distribution as people write them, and what a node makes of them.

use std::path::Path;

use dockless_registry::Action;
use dockless_runtime::disk::{RealDisk, write_file_durable};
use toml::Table;

use super::table::{KEYS, Rule};
use crate::{ConfigError, Settings, Sources};

/// The default file of `registry:2`.
const VERSION_2: &str = "\
version: 0.1
log:
  fields:
    service: registry
storage:
  cache:
    blobdescriptor: inmemory
  filesystem:
    rootdirectory: /var/lib/registry
http:
  addr: :5000
  headers:
    X-Content-Type-Options: [nosniff]
health:
  storagedriver:
    enabled: true
";

/// Loads a file, and variables that are written `NAME=VALUE`.
fn load(file: &[u8], variables: &[&str]) -> Result<Settings, ConfigError> {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("config.yml");
    write_file_durable(&RealDisk, &path, file, false).unwrap();
    let pairs = variables.iter().map(|pair| pair.split_once('=').unwrap());
    let environment: Vec<_> = pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
    Settings::load(
        &RealDisk,
        Sources { file: None, distribution: Some(&path), environment: &environment, flags: Table::new() },
    )
}

fn with(variables: &[&str]) -> Settings {
    load(VERSION_2.as_bytes(), variables).unwrap()
}

/// The value of a dotted key in TOML; empty if it is not set.
fn value(settings: &Settings, key: &str) -> String {
    let all = toml::Value::try_from(settings).unwrap();
    key.split('.').try_fold(&all, |value, name| value.get(name)).map(ToString::to_string).unwrap_or_default()
}

#[test]
fn the_default_file_keeps_what_distribution_guarantees() {
    let settings = with(&[]);
    assert_eq!(settings.listen, ["0.0.0.0:5000", "[::]:5000"]);
    assert_eq!(settings.data.as_deref(), Some(Path::new("/var/lib/registry/dockless")));
    assert_eq!(settings.distribution.barred().iter().collect::<Vec<_>>(), [Action::Delete]);
    assert_eq!(value(&settings, "manifests.require_blobs"), "true");
    let [warning] = &settings.distribution.warnings[..] else {
        panic!("{:?}", settings.distribution.warnings)
    };
    assert!(
        warning.starts_with("`log.fields.service` in `") && warning.contains("has no effect"),
        "{warning}"
    );
}

#[test]
fn variables_become_keys() {
    let s3 = "REGISTRY_STORAGE={s3: {bucket: b, region: eu-west-1, rootdirectory: /a/b/}}";
    let (key, secret) = ("AWS_ACCESS_KEY_ID=id", "AWS_SECRET_ACCESS_KEY=secret");
    let table: &[(&[&str], &str, &str)] = &[
        (&["REGISTRY_HTTP_ADDR=[::]:443"], "listen", r#"["0.0.0.0:443", "[::]:443"]"#),
        (&["REGISTRY_HTTP_ADDR=localhost:6000"], "listen", r#"["127.0.0.1:6000"]"#),
        (&["REGISTRY_HTTP_ADDR=/run/r.sock", "REGISTRY_HTTP_NET=unix"], "listen", r#"["unix:/run/r.sock"]"#),
        (
            &["REGISTRY_HTTP_HOST=https://r.lan/", "REGISTRY_HTTP_PREFIX=/a/"],
            "http.public_url",
            r#""https://r.lan/a""#,
        ),
        (&["REGISTRY_HTTP_DRAINTIMEOUT=1m30s"], "http.drain_timeout", r#""90s""#),
        (
            &["REGISTRY_HTTP_HEADERS_Access-Control-Allow-Origin=[http://ui.lan]"],
            "http.allowed_origins",
            r#"["http://ui.lan"]"#,
        ),
        (
            &["REGISTRY_HTTP_HEADERS_Access-Control-Allow-Origin=[http://ui.lan:81/registry/]"],
            "http.allowed_origins",
            r#"["http://ui.lan:81"]"#,
        ),
        (&["REGISTRY_STORAGE_MAINTENANCE_READONLY={\"enabled\":true}"], "read_only", "true"),
        (&["REGISTRY_STORAGE_MAINTENANCE_READONLY_ENABLED=Yes"], "read_only", "true"),
        (&["REGISTRY_AUTH=htpasswd", "REGISTRY_AUTH_HTPASSWD_PATH=\"/a b\""], "access.htpasswd", r#""/a b""#),
        (&["REGISTRY_AUTH_HTPASSWD_PATH=/a"], "http.plain_http", "true"),
        (
            &["REGISTRY_AUTH_HTPASSWD_PATH=/a", "REGISTRY_HTTP_TLS={certificate: c, key: k}"],
            "http.plain_http",
            "false",
        ),
        (
            &["REGISTRY_AUTH_HTPASSWD_PATH=/a", "DOCKLESS_TLS_DOMAINS=r.example.org"],
            "http.plain_http",
            "false",
        ),
        (&["REGISTRY_AUTH=none", "DOCKLESS_ACCESS_ACCOUNTS=true"], "http.plain_http", "false"),
        (&["REGISTRY_HTTP_TLS_LETSENCRYPT_HOSTS=[r.example.org]"], "tls.domains", r#"["r.example.org"]"#),
        (&[s3, key, secret], "storage.s3.endpoint", r#""https://s3.eu-west-1.amazonaws.com""#),
        (&[s3, key, secret], "storage.s3.prefix", r#""a/b/dockless""#),
        (
            &[
                s3,
                key,
                secret,
                "REGISTRY_STORAGE_S3_REGIONENDPOINT=minio:9000",
                "REGISTRY_STORAGE_S3_SECURE=false",
            ],
            "storage.s3.endpoint",
            r#""http://minio:9000""#,
        ),
        (
            &["REGISTRY_STORAGE={azure: {accountname: a, accountkey: a2V5, container: c}}"],
            "storage.driver",
            r#""azure""#,
        ),
        (&["REGISTRY_STORAGE={gcs: {bucket: b, keyfile: /k}}"], "storage.google.key_file", r#""/k""#),
        (&["REGISTRY_LOG_LEVEL=WARN", "REGISTRY_LOG_ACCESSLOG_DISABLED=true"], "log.access", "false"),
        (&["REGISTRY_LOG_LEVEL=warn", "DOCKLESS_LOG_LEVEL=error"], "log.level", r#""error""#),
        (&["REGISTRY_HTTP_ADDR=:6000", "DOCKLESS_LISTEN=127.0.0.1:7000"], "listen", r#"["127.0.0.1:7000"]"#),
    ];
    for (variables, key, expected) in table {
        assert_eq!(value(&with(variables), key), *expected, "{variables:?}");
    }
}

#[test]
fn a_password_stays_as_it_was_written() {
    for password in ["007", "1e3", "true", "a: b", "#a", "*a", "{a", "a'b"] {
        let variable = format!("REGISTRY_PROXY_PASSWORD={password}");
        let settings = with(&[
            "REGISTRY_PROXY_REMOTEURL=https://registry.gitlab.com",
            "REGISTRY_PROXY_USERNAME=u",
            &variable,
        ]);
        let [upstream] = &settings.upstream[..] else { panic!() };
        assert_eq!(upstream.password.as_ref().unwrap().reveal(), password);
        assert!(upstream.is_default && upstream.token_server.as_deref() == Some("*.gitlab.com"));
    }
    let hub = with(&[
        "REGISTRY_PROXY_REMOTEURL=https://registry-1.docker.io",
        "REGISTRY_STORAGE_DELETE_ENABLED=true",
    ]);
    assert_eq!(hub.upstream[0].address.0.name(), "docker.io");
    assert_eq!(hub.distribution.barred().iter().collect::<Vec<_>>(), [Action::Push, Action::Delete]);
}

#[test]
fn paths_and_buckets_are_addressed_as_distribution_does() {
    let nexus = with(&["REGISTRY_PROXY_REMOTEURL=https://nexus.lan/repository/images/"]);
    assert_eq!(nexus.upstream[0].address.0.to_string(), "nexus.lan=https://nexus.lan/repository/images/v2");
    assert!(nexus.is_plain_without_logins());
    for (keys, endpoint) in [
        ("regionendpoint: s3.lan", "https://s3.lan"),
        ("regionendpoint: s3.lan, forcepathstyle: false", "https://{bucket}.s3.lan"),
        ("regionendpoint: 'http://10.0.0.5:9000', forcepathstyle: false", "http://10.0.0.5:9000"),
        ("regionendpoint: oss-cn-beijing.aliyuncs.com", "https://{bucket}.oss-cn-beijing.aliyuncs.com"),
    ] {
        let file =
            format!("version: 0.1\nstorage: {{s3: {{bucket: b, accesskey: a, secretkey: s, {keys}}}}}");
        let settings = load(file.as_bytes(), &[]).unwrap();
        assert_eq!(settings.buckets(&RealDisk).unwrap()[0].endpoint, endpoint);
    }
}

#[test]
fn a_protection_that_would_be_lost_stops_the_start() {
    let s3 = "REGISTRY_STORAGE={s3: {bucket: b, accesskey: a, secretkey: hunter2}}";
    let table: &[(&[&str], &str)] = &[
        (&["REGISTRY_HTTP_TLS_CLIENTCAS=- /ca.pem"], "no certificates"),
        (&["REGISTRY_HTTP_TLS_CLIENTCAS_0=/ca.pem"], "no certificates"),
        (&["REGISTRY_HTTP_TLS_MINIMUMTLS=tls1.3"], "TLS 1.2 and 1.3"),
        (&["REGISTRY_HTTP_TLS={broken"], "must be a section"),
        (&["REGISTRY_AUTH=silly"], "one kind of login"),
        (&["REGISTRY_AUTH_HTPASWD_PATH=/a"], "one kind of login"),
        (&["REGISTRY_AUTH=htpasswd"], "needs `auth.htpasswd.path`"),
        (&["REGISTRY_AUTH_HTPASSWD_PATH="], "needs `auth.htpasswd.path`"),
        (&["REGISTRY_AUTH_HTPASSWD=/a"], "must be a section"),
        (&["REGISTRY_AUTH_TOKEN={realm: 'https://a', service: s, issuer: i}"], "rootcertbundle"),
        (&["REGISTRY_MIDDLEWARE={repository: [{name: acl}]}"], "no middleware"),
        (&["REGISTRY_STORAGE_MAINTENANCE_READONLY_ENABLED=maybe"], "neither `true` nor `false`"),
        (&["REGISTRY_STORAGE_MAINTENANCE_READONLY_ENABLED=[true]"], "one value"),
        (&[s3, "REGISTRY_STORAGE_S3_USEFIPSENDPOINT=true"], "regionendpoint"),
        (&["REGISTRY_VALIDATION_MANIFESTS_URLS_ALLOW=['(']"], "invalid expression"),
    ];
    for (variables, cause) in table {
        let error = load(VERSION_2.as_bytes(), variables).unwrap_err().to_string();
        let variable = variables.last().unwrap().split_once('=').unwrap().0;
        assert!(
            error.contains(cause) && error.contains(variable) && !error.contains("hunter2"),
            "{variables:?}: {error}"
        );
    }
    with(&[s3, "REGISTRY_STORAGE_S3_ENCRYPT=false", "REGISTRY_HTTP_TLS_MINIMUMTLS=tls1.2"]);
    let swift = load(VERSION_2.as_bytes(), &["REGISTRY_STORAGE=swift"]).unwrap_err();
    assert!(swift.to_string().contains("`swift`"), "{swift}");
}

#[test]
fn variables_of_other_programs_are_ignored() {
    let others = [
        "REGISTRY_PORT=tcp://10.0.0.1:5000",
        "REGISTRY_SERVICE_HOST=10.0.0.1",
        "REGISTRY_AUTH_SERVICE_HOST=10.0.0.2",
        "REGISTRY_AUTH_PORT_80_TCP_ADDR=10.0.0.2",
        "REGISTRY_REDIS_PORT=tcp://10.0.0.3:6379",
        "REGISTRY_AUTH_FILE=/run/auth.json",
        "REGISTRY_HTTP_PORT=1",
        "REGISTRY_VERSION=2.8",
    ];
    let mut settings = with(&others);
    assert_eq!(std::mem::take(&mut settings.distribution.warnings).len(), 1);
    let mut plain = with(&[]);
    plain.distribution.warnings.clear();
    assert_eq!(settings, plain);
}

#[test]
fn outside_the_image_variables_need_a_file() {
    let environment = [("REGISTRY_AUTH".to_owned(), "silly".to_owned())];
    let sources = Sources { file: None, distribution: None, environment: &environment, flags: Table::new() };
    assert_eq!(Settings::load(&RealDisk, sources).unwrap(), Settings::default());
}

#[test]
fn files_are_read_as_people_save_them() {
    let text = "version: \"0.1\"\nhook: &hook {url: 'http://a', disabled: true}\nauth:\n  htpasswd: {path: /a}\n\
                notifications:\n  endpoints:\n    - *hook\n    - disabled: no\n      <<: *hook\n";
    let windows = format!("\u{feff}---\n{text}").replace('\n', "\r\n");
    let utf16: Vec<u8> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for bytes in [text.as_bytes(), windows.as_bytes(), &utf16] {
        let settings = load(bytes, &[]).unwrap();
        assert_eq!((settings.access.htpasswd.as_deref(), settings.webhook.len()), (Some(Path::new("/a")), 1));
    }
}

#[test]
fn a_file_that_cannot_be_read_is_refused_with_its_cause() {
    let level =
        |level: usize| format!("a{}: &a{} [{}]\n", level + 1, level + 1, format!("*a{level}, ").repeat(10));
    let aliases = format!("version: 0.1\na0: &a0 x\n{}", (0..12).map(level).collect::<String>());
    for (text, cause) in [
        ("", "version: 0.1"),
        ("listen = ['0.0.0.0:5000']", "--config"),
        ("version: 0.1\nproxy:\n  password: 'hunter2\n", "line "),
        ("version: 0.1\nauth:\n\thtpasswd: {}", "line 3"),
        (&aliases, "more than"),
        (&format!("version: 0.1\na: {}{}", "[".repeat(200), "]".repeat(200)), "more than"),
    ] {
        let error = load(text.as_bytes(), &[]).unwrap_err().to_string();
        assert!(
            error.contains(cause) && error.contains("config.yml") && !error.contains("hunter2"),
            "{error}"
        );
    }
}

#[test]
fn the_table_names_only_keys_that_exist() {
    let known = crate::keys::keys();
    for (path, rule) in KEYS {
        if let Rule::Text(key) | Rule::Switch(key) | Rule::Opposite(key) | Rule::Time(key) = rule {
            assert!(known.iter().any(|known| known.name == *key), "{path}: {key}");
        }
    }
}
