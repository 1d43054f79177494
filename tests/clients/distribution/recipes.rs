//! The recipes for distribution's image, with that image and with ours. The guide lists the answers that differ.

use std::collections::BTreeSet;

use dockless_testkit::process::binary;
use dockless_testkit::wait::blocking::until;

use super::ACCEPT;
use super::image::Machine;
use crate::guides::{block, read_page};
use crate::inside::Daemon;
use crate::inside::layout::GREETING;
use crate::inside::sandbox::tools;
use crate::inside::tool::Tool;

/// The address of docker's bridge, at which containers reach the servers of the machine.
const MACHINE: &str = "172.17.0.1";

const HTPASSWD: &str = "-v $PWD/auth:/auth -e REGISTRY_AUTH=htpasswd -e REGISTRY_AUTH_HTPASSWD_REALM=Registry \
                        -e REGISTRY_AUTH_HTPASSWD_PATH=/auth/htpasswd";

/// The options of `docker run`, and how clients use the result.
#[derive(Clone, Default)]
struct Recipe {
    name: &'static str,
    options: String,
    /// What follows the name of the image.
    command: &'static str,
    has_tls: bool,
    has_login: bool,
    is_cache: bool,
}

fn recipes() -> Vec<Recipe> {
    let recipe = |name, options: &str| Recipe {
        name,
        options: options.replace("MACHINE", MACHINE),
        ..Recipe::default()
    };
    let tls = "-v $PWD/certs:/certs -e REGISTRY_HTTP_ADDR=0.0.0.0:5000 -e REGISTRY_HTTP_TLS_CERTIFICATE=/certs/domain.crt \
               -e REGISTRY_HTTP_TLS_KEY=/certs/domain.key";
    let s3 = "-e REGISTRY_STORAGE=s3 -e REGISTRY_STORAGE_S3_REGION=us-east-1 -e REGISTRY_STORAGE_S3_BUCKET=images \
              -e REGISTRY_STORAGE_S3_REGIONENDPOINT=http://MACHINE:9000 -e REGISTRY_STORAGE_S3_FORCEPATHSTYLE=true \
              -e REGISTRY_STORAGE_S3_ACCESSKEY=key -e REGISTRY_STORAGE_S3_SECRETKEY=key -e REGISTRY_STORAGE_S3_ROOTDIRECTORY=/$RUN";
    let token = "-v $PWD/token.crt:/token.crt -e REGISTRY_AUTH=token -e REGISTRY_AUTH_TOKEN_REALM=http://MACHINE:6000/v2/token \
                 -e REGISTRY_AUTH_TOKEN_SERVICE=registry -e REGISTRY_AUTH_TOKEN_ISSUER=auth \
                 -e REGISTRY_AUTH_TOKEN_ROOTCERTBUNDLE=/token.crt";
    let data = "-v $RUN:/data -e REGISTRY_STORAGE_FILESYSTEM_ROOTDIRECTORY=/data -e REGISTRY_STORAGE_DELETE_ENABLED=true";
    vec![
        recipe("plain", "-v $RUN:/var/lib/registry"),
        Recipe { has_tls: true, has_login: true, ..recipe("tls", &format!("{tls} {HTPASSWD}")) },
        Recipe { is_cache: true, ..recipe("cache", "-e REGISTRY_PROXY_REMOTEURL=http://MACHINE:6001") },
        recipe("s3", s3),
        Recipe { has_login: true, ..recipe("token", token) },
        Recipe { command: "serve /config.yml", ..recipe("file", "-v $PWD/config.yml:/config.yml") },
        recipe("kind", "--restart=always"),
        Recipe { has_login: true, ..recipe("testcontainers", &format!("{HTPASSWD} {data}")) },
    ]
}

/// Prepares the files and servers that the recipes name.
fn prepare(machine: &Machine) -> Vec<Daemon> {
    let sandbox = &machine.sandbox;
    machine.shell(&block("docs/guides/token-server.md", "Make the key pair")).ok();
    machine.shell(
        "mkdir auth certs; htpasswd -Bbn alice secret > auth/htpasswd
         openssl req -newkey rsa:2048 -nodes -keyout certs/domain.key -x509 -subj /CN=registry -out certs/domain.crt",
    ).ok();
    sandbox.write(
        "config.yml",
        "version: 0.1\nstorage: {filesystem: {rootdirectory: /srv}}\nhttp: {addr: ':5000'}\n",
    );
    sandbox.write("upstream.yml", "version: 0.1\nstorage: {inmemory: {}}\nhttp: {addr: ':6001'}\n");
    sandbox.write(
        "tokens.toml",
        "data = 'tokens'\nlisten = ['0.0.0.0:6000']\nhttp.plain_http = true\naccess.htpasswd = 'auth/htpasswd'\n\
         [access.token]\nissuer = 'auth'\nprivate_key = 'token.key'\ncertificate = 'token.crt'\nservices = ['registry']\n",
    );
    let servers = [
        (6000, format!("{} serve --config tokens.toml", binary().display())),
        (6001, "docker-registry serve upstream.yml".to_owned()),
        (9000, format!("{} -m moto.server -H 0.0.0.0 -p 9000", tools().join("python/bin/python").display())),
    ];
    let servers = servers.iter().map(|(port, line)| machine.serve(*port, line)).collect();
    machine.shell("curl --fail --silent --request PUT http://127.0.0.1:9000/images").ok();
    machine.engine.build(sandbox, "app", 1);
    machine.docker("tag app 127.0.0.1:6001/team/app:1").ok();
    machine.docker("push 127.0.0.1:6001/team/app:1").ok();
    servers
}

impl Recipe {
    /// Runs it with an engine and an image, uses it with both clients, and returns its answers to some requests.
    fn run(&self, machine: &Machine, engine: &str, image: &str) -> Vec<(String, String)> {
        let run = format!("{}-{engine}-{image}", self.name);
        eprintln!("recipe {run}");
        let engine =
            |words: &str| if engine == "docker" { machine.docker(words) } else { machine.podman(words) };
        let network = if run.contains("podman") { "--network host" } else { "-p 5000:5000" };
        let options =
            self.options.replace("$PWD/", machine.sandbox.path("").to_str().unwrap()).replace("$RUN", &run);
        engine(&format!("run -d --name registry {network} {options} {image} {}", self.command)).ok();
        until("the registry answers", || self.curl(machine, "--fail", "/").run().succeeded());

        let name = "127.0.0.1:5000/team/app:1";
        machine.docker("tag app").arg(name).ok();
        if self.has_login || self.is_cache {
            machine.docker("push").arg(name).fails();
        }
        if self.has_login {
            machine.docker("login -u alice --password-stdin 127.0.0.1:5000").input("secret").ok();
            machine
                .podman("login --tls-verify=false -u alice --password-stdin 127.0.0.1:5000")
                .input("secret")
                .ok();
        }
        if !self.is_cache {
            machine.docker("push").arg(name).ok();
        }
        machine.docker("rmi").arg(name).ok();
        machine.docker("pull").arg(name).ok();
        assert_eq!(
            machine.podman("run --rm --network none --pull always --tls-verify=false").arg(name).ok().trim(),
            GREETING
        );
        if !self.is_cache {
            machine.podman("push --tls-verify=false").args([name, "127.0.0.1:5000/team/app:2"]).ok();
        }
        let answers = self.answers(machine);
        engine("rm --force --volumes registry").ok();
        machine.docker("logout 127.0.0.1:5000").ok();
        machine.podman("logout --all").ok();
        answers
    }

    fn curl(&self, machine: &Machine, options: &str, path: &str) -> Tool {
        let scheme = if self.has_tls { "https" } else { "http" };
        let curl = machine.tool("curl").args(["--silent", "--insecure", "--header", ACCEPT]).words(options);
        curl.arg(format!("{scheme}://127.0.0.1:5000{path}"))
    }

    /// The status, the error code and the kind of challenge for each request.
    fn answers(&self, machine: &Machine) -> Vec<(String, String)> {
        let login = match self.name {
            "token" => {
                let scopes = "scope=repository:team/app:pull,push,delete&scope=repository:none:pull&scope=registry:catalog:*";
                let curl = machine.tool("curl").words("--silent --user alice:secret");
                let answer =
                    curl.arg(format!("http://{MACHINE}:6000/v2/token?service=registry&{scopes}")).ok();
                let answer: serde_json::Value = serde_json::from_str(&answer).unwrap();
                format!("--oauth2-bearer {}", answer["token"].as_str().unwrap())
            }
            _ if self.has_login => "--user alice:secret".to_owned(),
            _ => String::new(),
        };
        let head =
            self.curl(machine, &format!("--head {login}"), "/v2/team/app/manifests/1").ok().to_lowercase();
        let digest = head.lines().find_map(|line| line.strip_prefix("docker-content-digest: ")).unwrap();
        let absent = dockless_oci::Digest::sha256(b"absent");
        let config = format!(
            r#"{{"mediaType":"application/vnd.oci.image.config.v1+json","digest":"{absent}","size":6}}"#
        );
        machine
            .sandbox
            .write("manifest.json", &format!(r#"{{"schemaVersion":2,"config":{config},"layers":[]}}"#));
        let manifest =
            "--header Content-Type:application/vnd.oci.image.manifest.v1+json --data-binary @manifest.json";
        let requests = [
            ("GET /", ""),
            ("GET /v2", ""),
            ("GET /v2/", ""),
            ("GET /v2/_catalog", ""),
            ("GET /v2/team/app/tags/list", ""),
            ("GET /v2/none/tags/list", ""),
            ("GET /v2/team/app/manifests/1", ""),
            ("GET /v2/team/app/manifests/none", ""),
            ("GET /v2/none/manifests/1", ""),
            ("GET /v2/team/app/blobs/ABSENT", ""),
            ("GET /v2/team/app/referrers/DIGEST", ""),
            ("GET /metrics", ""),
            ("POST /v2/team/app/blobs/uploads/", ""),
            ("PUT /v2/team/app/manifests/incomplete", manifest),
            ("DELETE /v2/team/app/manifests/2", ""),
            ("DELETE /v2/team/app/manifests/DIGEST", ""),
            ("GET /v2/team/app/manifests/DIGEST", ""),
        ];
        let mut answers = Vec::new();
        for login in BTreeSet::from(["", &login]) {
            for (request, more) in requests {
                let (method, path) = request.split_once(' ').unwrap();
                let path = path.replace("ABSENT", absent.as_str()).replace("DIGEST", digest);
                let text =
                    self.curl(machine, &format!("--include --request {method} {login} {more}"), &path).ok();
                let status = text.split(' ').nth(1).unwrap();
                let after = |part: &str, end: char| {
                    Some(text[text.to_lowercase().find(part)? + part.len()..].split(end).next()?.to_owned())
                };
                let parts =
                    [Some(status.to_owned()), after("\"code\":\"", '"'), after("www-authenticate: ", ' ')];
                answers.push((request.to_owned(), parts.into_iter().flatten().collect::<Vec<_>>().join(" ")));
            }
        }
        answers
    }
}

#[test]
#[ignore = "long: needs a build as it ships, and distribution"]
fn recipes_run_with_only_the_name_changed() {
    let machine = Machine::with(&[&format!("--insecure-registry={MACHINE}:6000")]);
    machine.add_distribution();
    machine.podman("load --quiet --input").arg(crate::image::archive()).ok();
    let _servers = prepare(&machine);
    let mut differences = BTreeSet::new();
    for recipe in recipes() {
        let (theirs, ours) =
            (recipe.run(&machine, "docker", "registry"), recipe.run(&machine, "docker", "dockless"));
        assert_eq!(recipe.run(&machine, "podman", "dockless"), ours, "{} in podman", recipe.name);
        for ((request, theirs), (_, ours)) in theirs.iter().zip(&ours).filter(|(theirs, ours)| theirs != ours)
        {
            eprintln!("{}: {request}: {theirs}, here {ours}", recipe.name);
            differences.insert(format!("| `{request}` | {theirs} | {ours} |"));
        }
    }
    let page = read_page("docs/reference/http.md");
    let rows = page.lines().filter(|line| {
        ["GET", "POST", "PUT", "DELETE"].iter().any(|method| line.starts_with(&format!("| `{method} ")))
    });
    let listed = rows.map(|row| row.split_inclusive('|').take(4).collect::<String>());
    assert_eq!(differences, listed.collect());
}
