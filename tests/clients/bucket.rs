//! A node that keeps its blobs in a bucket: of servers that others wrote for the protocols of Amazon, Azure and Google, and of
//! another node.

mod azure;
mod gateway;
mod google;

use std::process::Command;

use dockless_oci::digest::Digest;
use dockless_runtime::Runtime;
use dockless_store::conformance::{Case, cases, check_blob, content, push, settings};
use dockless_store::{AzureLogin, BucketSettings, BucketStore, FilesystemStore, S3Login, Service, Settings};
use dockless_testkit::process::{Options, free_port};
use futures_util::{StreamExt as _, stream};

use crate::inside::sandbox::tools;
use crate::inside::tool::contains_all;
use crate::inside::{Containerd, Daemon, Dockerd, Flavour, Layout, Node, Sandbox};
use crate::objects::{KEY, Objects, aws};

/// Cases that run at the same time: they mostly wait for the disk and the server.
const AT_ONCE: usize = 8;

/// Returns the names of all objects of a service.
type List = Box<dyn Fn(&Sandbox) -> Vec<String>>;

/// A service with the bucket `images`.
struct Cloud {
    /// The value of `storage.driver`.
    driver: &'static str,
    /// Its section of the configuration.
    section: String,
    endpoint: String,
    service: Service,
    /// The names of all objects.
    list: List,
    _daemon: Option<Daemon>,
}

impl Cloud {
    fn settings(&self, prefix: &str) -> BucketSettings {
        BucketSettings {
            service: self.service.clone(),
            endpoint: self.endpoint.clone(),
            bucket: "images".to_owned(),
            prefix: prefix.to_owned(),
            shared_prefix: None,
            redirects: false,
            leaving: false,
            ca: None,
        }
    }

    #[track_caller]
    fn is_empty(&self, sandbox: &Sandbox) {
        assert_eq!((self.list)(sandbox), Vec::<String>::new(), "{}", self.driver);
    }
}

fn list_with_aws(endpoint: &str) -> List {
    let endpoint = endpoint.to_owned();
    Box::new(move |sandbox| {
        let found = aws(sandbox, &endpoint, (KEY, KEY)).words("s3 ls --recursive s3://images").ok();
        found.lines().map(str::to_owned).collect()
    })
}

/// A service with the protocol of Amazon.
fn amazon(endpoint: String, daemon: Option<Daemon>) -> Cloud {
    Cloud {
        driver: "s3",
        section: format!(
            "[storage.s3]\nendpoint = '{endpoint}'\nbucket = 'images'\naccess_key_id = '{KEY}'\n\
             secret_access_key = '{KEY}'\n"
        ),
        service: Service::S3 {
            region: "us-east-1".to_owned(),
            login: S3Login::Key { id: KEY.to_owned(), secret: KEY.to_owned(), session_token: None },
            encryption: None,
        },
        list: list_with_aws(&endpoint),
        endpoint,
        _daemon: daemon,
    }
}

/// Starts moto with an empty bucket.
fn moto(sandbox: &Sandbox) -> Cloud {
    let port = free_port();
    let mut command = Command::new(tools().join("python/bin/python"));
    command.args(["-m", "moto.server", "-H", "127.0.0.1", "-p", &port.to_string()]);
    command.env_clear().env("PATH", "/usr/bin:/bin");
    let ready = || std::net::TcpStream::connect(("127.0.0.1", port)).is_ok();
    let daemon = Daemon::start(command, sandbox.path("moto.log"), ready);
    let endpoint = format!("http://127.0.0.1:{port}");
    aws(sandbox, &endpoint, (KEY, KEY)).words("s3 mb s3://images").ok();
    amazon(endpoint, Some(daemon))
}

/// Runs the cases of every store, and sends a blob in several parts.
fn behaves_like_every_store(sandbox: &Sandbox, cloud: &Cloud) {
    let open = async |name: &str| {
        let limits = Settings { upload_bytes_max: 64 << 20, ..settings() };
        let limits = if name == "parts" { limits } else { settings() };
        let disk = FilesystemStore::open(Runtime::real(), sandbox.path(name), limits).await.unwrap();
        BucketStore::open(Runtime::real(), disk, &cloud.settings(name), "node", false).await.unwrap()
    };
    let run = async {
        let cases = stream::iter(cases().into_iter().enumerate());
        let run =
            async |(number, case): (usize, Case)| (case.run)(open(&format!("case-{number}")).await).await;
        cases.for_each_concurrent(AT_ONCE, run).await;
        let store = open("parts").await;
        let bytes = content(1, 20 << 20);
        let digest = Digest::sha256(&bytes);
        push(&*store, &bytes, &digest).await.unwrap();
        check_blob(&*store, &digest, &bytes).await;
    };
    tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap().block_on(run);
}

#[test]
fn a_store_in_a_bucket_behaves_like_every_store() {
    let sandbox = Sandbox::new();
    behaves_like_every_store(&sandbox, &moto(&sandbox));
}

#[test]
fn a_store_in_azure_behaves_like_every_store() {
    let sandbox = Sandbox::new();
    behaves_like_every_store(&sandbox, &azure::start(&sandbox));
}

#[test]
fn a_store_at_google_behaves_like_every_store() {
    let sandbox = Sandbox::new();
    behaves_like_every_store(&sandbox, &google::start(&sandbox));
}

#[test]
fn images_move_to_a_bucket_and_back_while_the_node_runs() {
    let sandbox = Sandbox::new();
    moves_images(&sandbox, &[moto(&sandbox)]);
}

#[test]
fn images_move_to_azure_then_to_google_and_back() {
    let sandbox = Sandbox::new();
    moves_images(&sandbox, &[azure::start(&sandbox), google::start(&sandbox)]);
}

#[test]
fn a_node_keeps_its_images_in_a_bucket_of_another_node() {
    let (sandbox, objects) = (Sandbox::new(), Objects::start());
    objects.aws(&sandbox).words("s3 mb s3://images").ok();
    moves_images(&sandbox, &[amazon(objects.endpoint(), None)]);
}

/// Moves images from the disk of a node through the empty buckets of `clouds`, and back.
fn moves_images(sandbox: &Sandbox, clouds: &[Cloud]) {
    let mut layout = Layout::new(sandbox.path("layout"));
    let (before, after) =
        (layout.runnable("before", Flavour::Oci, 3), layout.runnable("after", Flavour::Oci, 4));
    let sections: String = clouds.iter().map(|cloud| cloud.section.as_str()).collect();
    let options = |driver: &str| {
        let text = format!("[storage]\ndriver = '{driver}'\n{sections}");
        let config = sandbox.write(&format!("{driver}.toml"), &text).display().to_string();
        Options { arguments: vec!["--config".to_owned(), config], ..Options::default() }
    };
    let all_are_empty_but = |full: Option<&str>| {
        for cloud in clouds {
            if Some(cloud.driver) == full {
                assert!(!(cloud.list)(sandbox).is_empty(), "{}", cloud.driver);
            } else {
                cloud.is_empty(sandbox);
            }
        }
    };
    let mut node = Node::with(&options("filesystem"));
    node.push("app", "before", &layout, &before);
    all_are_empty_but(None);
    for cloud in clouds {
        node = node.restarted(&options(cloud.driver));
        node.push("app", "after", &layout, &after);
        node.holds("app", "before", &layout, &before);
        contains_all(&node.command("storage move").ok(), &["moved"]);
        all_are_empty_but(Some(cloud.driver));
        for (tag, stored) in [("before", &before), ("after", &after)] {
            node.holds("app", tag, &layout, stored);
        }
    }
    let node = node.restarted(&options("filesystem"));
    node.holds("app", "after", &layout, &after);
    contains_all(&node.command("storage move").ok(), &["moved"]);
    all_are_empty_but(None);
    node.holds("app", "after", &layout, &after);
}

#[test]
fn a_wrong_key_or_bucket_is_named_at_the_start() {
    let sandbox = Sandbox::new();
    let (azure, google) = (azure::start(&sandbox), google::start(&sandbox));
    let other_key = AzureLogin::Key("b3RoZXIga2V5".to_owned());
    let wrong = [
        Service::Azure { account: "registry".to_owned(), login: other_key },
        Service::Google { key: google::service_account(&sandbox, "other") },
    ];
    let run = async {
        let disk = FilesystemStore::open(Runtime::real(), sandbox.path("store"), settings()).await.unwrap();
        let refusal = async |settings: &BucketSettings| {
            BucketStore::open(Runtime::real(), disk.clone(), settings, "node", false)
                .await
                .unwrap_err()
                .to_string()
        };
        for (cloud, service) in [&azure, &google].into_iter().zip(wrong) {
            let right = cloud.settings("node");
            let missing = BucketSettings { bucket: "missing".to_owned(), ..right.clone() };
            contains_all(&refusal(&missing).await, &["`missing` does not exist", &cloud.endpoint]);
            contains_all(&refusal(&BucketSettings { service, ..right }).await, &["refuses the key"]);
        }
    };
    tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap().block_on(run);
}

#[test]
fn docker_and_containerd_follow_redirects_to_the_bucket() {
    let (sandbox, objects) = (Sandbox::new(), Objects::start());
    objects.aws(&sandbox).words("s3 mb s3://images").ok();
    let section = amazon(objects.endpoint(), None).section;
    let text = format!("[storage]\ndriver = 's3'\nredirect = true\n{section}shared_prefix = 'all'\n");
    let config = sandbox.write("redirect.toml", &text).display().to_string();
    let node = Node::with(&Options { arguments: vec!["--config".to_owned(), config], ..Options::default() });
    let mut layout = Layout::new(sandbox.path("layout"));
    let stored = layout.runnable("v1", Flavour::Oci, 1);
    node.push("app", "v1", &layout, &stored);
    let image = node.image("app:v1");
    Dockerd::start(&sandbox, None).docker(&sandbox).words("pull").arg(&image).ok();
    Containerd::start(&sandbox).ctr(&sandbox).words("images pull --plain-http").arg(&image).ok();
    let metrics = String::from_utf8_lossy(&node.get("/metrics").body).into_owned();
    assert!(metrics.contains("\"307\""), "{metrics}");
}

#[test]
fn azure_accepts_a_redirect_that_has_no_start() {
    let sandbox = Sandbox::new();
    let cloud = azure::start(&sandbox);
    let Service::Azure { login: AzureLogin::Key(key), .. } = &cloud.service else { panic!("no key") };
    let section = cloud.section.split("sas_token_file").next().unwrap();
    let text = format!("[storage]\ndriver = 'azure'\nredirect = true\n{section}account_key = '{key}'\n");
    let config = sandbox.write("redirect.toml", &text).display().to_string();
    let node = Node::with(&Options { arguments: vec!["--config".to_owned(), config], ..Options::default() });
    let blob = dockless_testkit::Content::random(1, 300_000);
    node.block_on(node.client().push_blob("app", &blob));
    let redirect = node.get(&format!("/v2/app/blobs/{}", blob.digest)).expect(307);
    let signed = redirect.header("location").unwrap();
    assert!(!signed.contains("st="), "{signed}");
    sandbox.tool("curl").words("--fail-with-body --silent --show-error --output blob").arg(signed).ok();
    assert!(std::fs::read(sandbox.path("blob")).unwrap() == blob.bytes);
}
