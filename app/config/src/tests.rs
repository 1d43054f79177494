//! Tests of the configuration: precedence, unknown keys, values that do not fit.

use std::path::Path;
use std::time::Duration;

use dockless_engines::Share;
use dockless_runtime::disk::RealDisk;

use super::*;

/// An environment.
type Variables = &'static [(&'static str, &'static str)];

/// Loads `file`, `environment` and `flags` (TOML) as a start of the node would.
fn load(file: &str, environment: &[(&str, &str)], flags: &str) -> Result<Settings, ConfigError> {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("dockless.toml");
    disk::write_file_durable(&RealDisk, &path, file.as_bytes(), false).unwrap();
    let environment: Vec<_> = environment.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect();
    let sources = Sources {
        distribution: None,
        file: Some(&path),
        environment: &environment,
        flags: flags.parse().unwrap(),
    };
    Settings::load(&RealDisk, sources)
}

/// The error of a file, a variable or flags that must be refused, and its hint.
fn refusal(file: &str, environment: &[(&str, &str)]) -> (String, String) {
    let error = load(file, environment, "").unwrap_err();
    (error.to_string(), error.hint().unwrap_or_default())
}

#[test]
fn later_sources_win_key_by_key() {
    let table: [(&str, Variables, &str, &str); 6] = [
        ("", &[], "", "info"),
        ("log.level = 'warn'", &[], "", "warn"),
        ("log.level = 'warn'", &[("DOCKLESS_LOG_LEVEL", "error")], "", "error"),
        ("log.level = 'warn'", &[("DOCKLESS_LOG_LEVEL", "error")], "log.level = 'debug'", "debug"),
        ("log.level = 'warn'", &[("DOCKLESS_LOG_FORMAT", "json")], "", "warn"),
        ("log.level = 'warn'", &[("DOCKLESS_LOG_LEVEL", "")], "", "warn"),
    ];
    for (file, environment, flags, level) in table {
        let settings = load(file, environment, flags).unwrap();
        assert_eq!(
            Value::try_from(settings.log.level).unwrap().as_str(),
            Some(level),
            "{file} {environment:?}"
        );
    }
}

#[test]
fn a_registry_beside_the_node_must_be_local_and_use_a_known_certificate() {
    let certificate = "swarm.beside_ca = '/etc/registry.pem'";
    for (file, expected) in [
        (
            "swarm.beside = 'http://registry.lan:5000'".to_owned(),
            "`swarm.beside`: write it with an IP address",
        ),
        (
            "swarm.beside = 'http://192.0.2.1:5000'".to_owned(),
            "must be on this machine or in a private network",
        ),
        ("swarm.beside = 'https://127.0.0.1:5000'".to_owned(), "`swarm.beside_ca`"),
        (
            format!("swarm.beside = 'http://127.0.0.1:5000'\n{certificate}"),
            "names no registry that speaks HTTPS",
        ),
        (certificate.to_owned(), "names no registry that speaks HTTPS"),
    ] {
        let (error, _) = refusal(&file, &[]);
        assert!(error.contains(expected), "{file}: {error}");
    }
    let settings = load(&format!("swarm.beside = 'https://localhost:5000'\n{certificate}"), &[], "").unwrap();
    assert_eq!(settings.swarm.beside().unwrap().unwrap().to_string(), "https://127.0.0.1:5000");
}

#[test]
fn a_list_replaces_a_list() {
    let file = "listen = ['127.0.0.1:1', '127.0.0.1:2']";
    let settings = load(file, &[("DOCKLESS_LISTEN", "unix:/run/x.sock, 127.0.0.1:3")], "").unwrap();
    assert_eq!(settings.listen, ["unix:/run/x.sock", "127.0.0.1:3"]);
    let settings = load(file, &[], "listen = ['127.0.0.1:4']").unwrap();
    assert_eq!(settings.listen, ["127.0.0.1:4"]);
}

#[test]
fn variables_are_read_by_the_type_of_their_key() {
    let environment = [
        ("DOCKLESS_READ_ONLY", "true"),
        ("DOCKLESS_UPLOADS_OPEN_MAX", "7"),
        ("DOCKLESS_UPLOADS_BYTES_MAX", "3GiB"),
        ("DOCKLESS_HTTP_IDLE_TIMEOUT", "5m"),
        ("DOCKLESS_ACCESS_HTPASSWD", "/etc/passwords"),
        ("DOCKLESS_ACCESS_RULES", "[{ users = ['ci'], repositories = ['**'], actions = ['push'] }]"),
        ("DOCKLESS_CONFIG", "ignored here"),
        ("HOME", "/root"),
    ];
    let settings = load("", &environment, "").unwrap();
    assert!(settings.read_only);
    assert_eq!(settings.uploads.open_max, 7);
    assert_eq!(settings.uploads.bytes_max, Size(3 << 30));
    assert_eq!(settings.http.idle_timeout, Period(Duration::from_secs(300)));
    assert_eq!(settings.access.rules[0].users, ["ci"]);
}

#[test]
fn an_unknown_key_is_refused_with_its_line_and_the_nearest_key() {
    let table = [
        ("lisen = []", "`lisen`", 1, "`listen`"),
        ("\n[http]\npublic_ulr = 'x'", "`http.public_ulr`", 3, "`http.public_url`"),
        ("[manifests]\nrequire_blobs = true\nimmutable = []", "`manifests.immutable`", 3, "`tags.immutable`"),
        ("[upload]\nbytes_max = 1", "`upload`", 1, "`uploads`"),
        (
            "[access]\nhtpasswd = 'f'\n[[access.rules]]\nuser = ['a']",
            "`access.rules[].user`",
            4,
            "`access.rules[].users`",
        ),
    ];
    for (file, key, line, nearest) in table {
        let (message, hint) = refusal(file, &[]);
        assert!(message.contains(&format!("unknown key {key} in ")), "{message}");
        assert!(message.ends_with(&format!("on line {line}")), "{message}");
        assert_eq!(hint, format!("did you mean {nearest}?"));
    }
}

#[test]
fn a_merely_similar_key_of_another_section_is_not_suggested() {
    let (_, hint) = refusal("[ldap]\nclient_secrets = 'x'", &[]);
    assert!(!hint.contains("openid"), "{hint}");
}

#[test]
fn an_unknown_variable_is_refused_with_the_nearest() {
    let (message, hint) = refusal("", &[("DOCKLESS_LISTN", "x")]);
    assert_eq!(message, "unknown environment variable `DOCKLESS_LISTN`");
    assert_eq!(hint, "did you mean `DOCKLESS_LISTEN`?");
    let (_, hint) = refusal("", &[("DOCKLESS_QQQ", "x")]);
    assert!(hint.contains("dockless reference configuration"), "{hint}");
}

#[test]
fn variables_about_neighbours_are_left_out() {
    let injected = [
        ("DOCKLESS_SERVICE_HOST", "10.0.0.9"),
        ("DOCKLESS_SERVICE_PORT", "5000"),
        ("DOCKLESS_SERVICE_PORT_REGISTRY", "5000"),
        ("DOCKLESS_PORT", "tcp://10.0.0.9:5000"),
        ("DOCKLESS_PORT_5000_TCP", "tcp://10.0.0.9:5000"),
        ("DOCKLESS_PORT_5000_TCP_ADDR", "10.0.0.9"),
        ("DOCKLESS_PORT_53_UDP_PROTO", "udp"),
        ("DOCKLESS_UI_SERVICE_HOST", "10.0.0.8"),
        ("DOCKLESS_UI_PORT_80_TCP_PORT", "80"),
        ("DOCKLESS_NAME", "/web/dockless"),
        ("DOCKLESS_ENV_DOCKLESS_LISTEN", "0.0.0.0:5000"),
        ("DOCKLESS_ENV_PATH", ""),
    ];
    assert_eq!(load("", &injected, "").unwrap(), load("", &[], "").unwrap());
    // What looks alike but describes nobody is still a mistake.
    for mistake in
        [("DOCKLESS_PORT", "5001"), ("DOCKLESS_NAME", "x"), ("DOCKLESS_ENV_A", "b"), ("DOCKLESS_PORT_X", "1")]
    {
        assert!(refusal("", &[mistake]).0.contains(mistake.0));
    }
}

#[test]
fn an_empty_variable_lifts_no_restriction() {
    let restrictions = [
        ("DOCKLESS_ACCESS_ACCOUNTS", "access.accounts = true"),
        ("DOCKLESS_ACCESS_HTPASSWD", "access.htpasswd = 'users'"),
        ("DOCKLESS_ACCESS_RULES", "access = { htpasswd = 'users', rules = [] }"),
        ("DOCKLESS_AGENT_LOCAL_ONLY", "agent.local_only = false"),
        ("DOCKLESS_ENGINE_SHARE", "engine.share = []"),
        ("DOCKLESS_LDAP_ALLOWED_GROUPS", "ldap.allowed_groups = []"),
        (
            "DOCKLESS_LDAP_USER_FILTER",
            "access.accounts = true\nldap = { servers = ['ldaps://a'], user_base = 'o=a', user_filter = '(a=b)' }",
        ),
        ("DOCKLESS_OPENID_ALLOWED_GROUPS", "openid.allowed_groups = []"),
        ("DOCKLESS_MANIFESTS_REQUIRE_BLOBS", "manifests.require_blobs = true"),
        ("DOCKLESS_READ_ONLY", "read_only = true"),
        ("DOCKLESS_TAGS_IMMUTABLE", "tags.immutable = []"),
        ("DOCKLESS_TRUST_POLICY", "trust.policy = []"),
        ("DOCKLESS_CONFIG", ""),
    ];
    for (variable, elsewhere) in restrictions {
        let environment = [(variable.to_owned(), String::new())];
        let sources = |flags: &str| Sources {
            distribution: None,
            file: None,
            environment: &environment,
            flags: flags.parse().unwrap(),
        };
        let error = Settings::load(&RealDisk, sources("")).unwrap_err().to_string();
        assert!(error.contains(&format!("`{variable}`: it is empty")), "{error}");
        load(elsewhere, &[(variable, "")], "").unwrap();
    }
    let others = keys::keys().into_iter().filter(|key| key.is_whole()).map(|key| key.variable());
    let others: Vec<_> = others.filter(|name| restrictions.iter().all(|(known, _)| known != name)).collect();
    let others: Vec<_> = others.iter().map(|name| (name.as_str(), "")).collect();
    assert_eq!(load("", &others, "").unwrap(), load("", &[], "").unwrap());
}

#[test]
fn values_that_do_not_fit_are_refused_with_their_place() {
    let (message, _) = refusal("[uploads]\nbytes_max = 'big'", &[]);
    assert!(message.contains("line 2") && message.contains("`big` is not a size"), "{message}");
    let rules =
        "[access]\nhtpasswd = 'f'\n[[access.rules]]\nusers = []\nrepositories = ['a b']\nactions = []";
    let (message, _) = refusal(rules, &[]);
    assert!(message.contains("line 5") && message.contains("\"a b\""), "{message}");
    let (message, _) = refusal("log.level = 'loud'", &[]);
    assert!(message.contains("`loud`") && message.contains("`debug`"), "{message}");
    let (message, _) = refusal("", &[("DOCKLESS_READ_ONLY", "yes")]);
    assert!(message.contains("`DOCKLESS_READ_ONLY`") && message.contains("`true`"), "{message}");
    let (message, _) = refusal("", &[("DOCKLESS_LOG_LEVEL", "loud")]);
    assert!(message.contains("`DOCKLESS_LOG_LEVEL`") && message.contains("`loud`"), "{message}");
}

#[test]
fn a_pattern_that_matches_nothing_is_refused_with_the_one_that_was_meant() {
    let rule = "access.htpasswd = 'f'\n[[access.rules]]\nusers = ['*']\nactions = ['pull']\n";
    let table = [
        (format!("{rule}repositories = ['Team/**']"), "line 5", "did you mean \"team/**\"?"),
        (
            "[[tags.immutable]]\ntags = 'v*'\nrepositories = 'team/'".to_owned(),
            "line 3",
            "did you mean \"team/**\"?",
        ),
        (
            "[[tags.immutable]]\nrepositories = '**'\ntags = 'v*/'".to_owned(),
            "line 3",
            "did you mean \"v*\"?",
        ),
        ("[engine]\nshare = ['/team/**']".to_owned(), "line 2", "did you mean \"team/**\"?"),
    ];
    for (file, line, meant) in table {
        let (message, _) = refusal(&file, &[]);
        assert!(message.contains(line) && message.contains(meant), "{message}");
    }
    let (message, _) = refusal("", &[("DOCKLESS_ENGINE_SHARE", "Team/**")]);
    assert!(message.contains("`DOCKLESS_ENGINE_SHARE`") && message.contains("did you mean"), "{message}");
    load("[[tags.immutable]]\nrepositories = '**'\ntags = 'V*'", &[], "").unwrap();
}

#[test]
fn settings_that_contradict_each_other_are_refused() {
    let table = [
        ("tls.key = 'k'", "`tls.certificate` is not"),
        ("tls.certificate = 'c'", "`tls.key` is not"),
        ("[access]\ntoken_key = 'a'\ntoken_key_file = 'f'", "both set"),
        ("[[access.rules]]\nusers = []\nrepositories = []\nactions = []", "nobody could log in"),
    ];
    for (file, expected) in table {
        let (message, _) = refusal(file, &[]);
        assert!(message.contains(expected), "{message}");
    }
}

#[test]
fn a_value_that_would_stop_the_node_from_working_is_refused() {
    let table = [
        ("http.header_timeout = '0s'", "`http.header_timeout` is 0"),
        ("http.keep_alive_timeout = '0s'", "`http.keep_alive_timeout` is 0"),
        ("http.idle_timeout = '0s'", "`http.idle_timeout` is 0"),
        ("access.token_lifetime = '0s'", "`access.token_lifetime` must be at least `1m`"),
        ("access.token_lifetime = '59s'", "`access.token_lifetime` must be at least `1m`"),
        ("access.refresh_lifetime = '3s'", "`access.refresh_lifetime` must be at least `1m`"),
        ("uploads.expire_after = '0s'", "`uploads.expire_after` is 0"),
        ("limits.connections_max = 0", "`limits.connections_max` is 0"),
        ("manifests.bytes_max = '5MiB'", "at most `4MiB`"),
    ];
    for (file, expected) in table {
        let (message, _) = refusal(file, &[]);
        assert!(message.contains(expected), "{message}");
    }
    let least = "http.drain_timeout = '0s'\nmanifests.bytes_max = '4MiB'\naccess.token_lifetime = '60s'";
    load(least, &[], "").unwrap();
}

#[test]
fn a_variable_of_ours_that_is_no_text_is_refused_and_any_other_left_out() {
    use std::os::unix::ffi::OsStringExt as _;
    let odd = || OsString::from_vec(vec![b'/', 0xff]);
    let good = ("HOME".into(), "/home/a".into());
    let others = texts([good, ("OTHER".into(), odd())].into_iter()).unwrap();
    assert_eq!(others, [("HOME".to_owned(), "/home/a".to_owned())]);
    let error = texts([("DOCKLESS_DATA".into(), odd())].into_iter()).unwrap_err();
    assert!(error.to_string().contains("`DOCKLESS_DATA`"), "{error}");
}

#[test]
fn a_file_that_cannot_be_read_is_named_with_what_to_do() {
    let path = Path::new("/nowhere/dockless.toml");
    let sources = Sources { distribution: None, file: Some(path), environment: &[], flags: Table::new() };
    let error = Settings::load(&RealDisk, sources).unwrap_err();
    assert!(
        error.to_string().contains("`/nowhere/dockless.toml`") && error.hint().unwrap().contains("--config")
    );
}

#[test]
fn the_data_directory_follows_the_user() {
    let table: [(bool, Variables, Option<&str>); 5] = [
        (true, &[("HOME", "/root")], Some("/var/lib/dockless")),
        (false, &[("HOME", "/home/a")], Some("/home/a/.local/share/dockless")),
        (false, &[("HOME", "/home/a"), ("XDG_DATA_HOME", "/data/a")], Some("/data/a/dockless")),
        (false, &[("HOME", "/home/a"), ("XDG_DATA_HOME", "relative")], Some("/home/a/.local/share/dockless")),
        (false, &[], None),
    ];
    for (root, environment, expected) in table {
        let environment: Vec<_> =
            environment.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect();
        assert_eq!(default_data(&environment, root).ok().as_deref(), expected.map(Path::new));
    }
}

#[test]
fn the_committed_reference_page_is_the_one_the_types_give() {
    let committed = include_str!("../../../docs/reference/configuration.md");
    assert!(
        committed == reference::page(),
        "docs/reference/configuration.md is stale; run: cargo run -- reference configuration > docs/reference/configuration.md"
    );
}

#[test]
fn the_example_of_the_reference_page_is_valid() {
    let page = reference::page();
    let example = page.split("```toml\n").nth(1).and_then(|rest| rest.split("```").next()).unwrap();
    assert_eq!(load(example, &[], "").unwrap().access.rules.len(), 2);
}

#[test]
fn engines_are_named_by_file_variable_or_flag() {
    let engines = |file: &str, environment: &[(&str, &str)], flags: &str| {
        let settings = load(file, environment, flags).unwrap();
        let addresses: Vec<_> = settings.engine.addresses.iter().map(ToString::to_string).collect();
        addresses
    };
    let file = "[engine]\naddresses = ['unix:/run/file.sock']";
    let variable = [("DOCKLESS_ENGINE", "unix:///run/a.sock, unix:///run/b.sock")];
    assert_eq!(engines("", &[], ""), [""; 0]);
    assert_eq!(engines(file, &[], ""), ["unix:///run/file.sock"]);
    assert_eq!(engines(file, &variable, ""), ["unix:///run/a.sock", "unix:///run/b.sock"]);
    assert_eq!(engines(file, &variable, "engine.addresses = ['unix:///run/c.sock']"), ["unix:///run/c.sock"]);
}

#[test]
fn what_is_shared_follows_the_patterns() {
    let shared = |text: &str| {
        let text = format!("engine.addresses = ['unix:///run/a.sock']\n{text}");
        let engines = load(&text, &[], "").unwrap().engines(|address| Path::new("/d").join(address));
        assert_eq!(engines[0].spool, Path::new("/d/unix:/run/a.sock"));
        assert_eq!(engines[0].spool_bytes_max, 20 << 30);
        engines[0].share.clone()
    };
    assert_eq!(shared(""), Share::WithinMachine);
    assert_eq!(shared("engine.share = ['team/**', '**']"), Share::All);
    assert_eq!(shared("engine.share = []"), Share::None);
    let team = shared("engine.share = ['team/**']");
    assert!(team.allows("team/a/b") && !team.allows("other"));
}

#[test]
fn mistakes_about_engines_name_what_would_be_right() {
    let table = [
        ("engine.addresses = ['/var/run/docker.sock']", "such as unix:///var/run/docker.sock"),
        ("engine.addresses = ['tcp://127.0.0.1:2375']", "such as unix:///var/run/docker.sock"),
        ("engine.addresses = ['unix://docker.sock']", "absolute path"),
        ("engine.addresses = ['unix:///a', 'unix:/a']", "names `unix:///a` twice"),
        ("engine.load = true", "`engine.addresses` is not"),
        ("engine.share = ['a b']", "\"a b\""),
        ("engine.share = ['/team/**']", "did you mean \"team/**\"?"),
    ];
    for (file, expected) in table {
        let (message, _) = refusal(file, &[]);
        assert!(message.contains(expected), "{message}");
    }
    let (message, _) = refusal("", &[("DOCKLESS_ENGINE", "docker")]);
    assert!(
        message.contains("`DOCKLESS_ENGINE`") && message.contains("unix:///var/run/docker.sock"),
        "{message}"
    );
    let (_, hint) = refusal("", &[("DOCKLESS_ENGINE_ADDRESSES", "unix:///a")]);
    assert_eq!(hint, "did you mean `DOCKLESS_ENGINE`?");
    let (_, hint) = refusal("[engine]\naddress = []", &[]);
    assert_eq!(hint, "did you mean `engine.addresses`?");
    let (_, hint) = refusal("[engines]\nshare = []", &[]);
    assert_eq!(hint, "did you mean `engine`?");
}
