//! What lies between a node and other servers: proxies, and links that stall.

use std::net::SocketAddr;
use std::sync::Arc;

use dockless_runtime::Runtime;
use dockless_testkit::process::{Options, binary};
use dockless_testkit::{ImageBuilder, Process};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, copy, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;

use super::pull;

/// Accepts connections, and lets `pass` join each with a new one to `target`.
async fn relay<F>(target: SocketAddr, pass: impl Fn(TcpStream, TcpStream) -> F + Send + 'static) -> SocketAddr
where
    F: Future<Output = std::io::Result<()>> + Send + 'static,
{
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    Runtime::real().spawn("relay", async move {
        while let (Ok((client, _)), Ok(server)) = (listener.accept().await, TcpStream::connect(target).await)
        {
            let passing = pass(client, server);
            Runtime::real().spawn("relayed connection", async move { drop(passing.await) });
        }
    });
    address
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_command_line_and_the_mirror_use_the_proxy_of_the_environment() {
    // Only the proxy knows this name.
    let names = vec![("DOCKLESS_TLS_NAMES".to_owned(), "registry.invalid".to_owned())];
    let registry = Process::start(&Options { environment: names, ..Options::default() });
    let image = ImageBuilder::new(1).build();
    registry.client().push_image("app", Some("1"), &image).await;
    let proxy = relay(registry.address(), |mut client, mut server| async move {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            head.push(client.read_u8().await?.into());
        }
        assert!(head.starts_with("CONNECT registry.invalid:5000 ") && head.contains("Basic YTpi"), "{head}");
        client.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await?;
        copy_bidirectional(&mut client, &mut server).await.map(drop)
    })
    .await;
    let environment =
        ["HTTPS_PROXY", "HTTP_PROXY"].map(|name| (name.to_owned(), format!("http://a:b@{proxy}")));
    let root = tempfile::tempdir().unwrap();
    let mut trust = std::process::Command::new(binary());
    trust.env_clear().envs(environment.clone()).args(["trust", "registry.invalid:5000", "--yes", "--root"]);
    let trusted = trust.arg(root.path()).output().unwrap();
    assert!(trusted.status.success(), "{trusted:?}");
    let text = format!(
        "[[upstream]]\naddress = 'far=registry.invalid:5000'\nca = '{}'\n[[upstream]]\naddress = 'near=http://{}'",
        root.path().join("etc/docker/certs.d/registry.invalid:5000/ca.crt").display(),
        registry.address(),
    );
    let arguments = vec!["--config".to_owned(), super::config(root.path(), &text)];
    let node =
        Process::start(&Options { arguments, environment: environment.to_vec(), ..Options::default() });
    pull(&node.client(), "far/app", "", &image).await;
    pull(&node.client(), "near/app", "", &image).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_resumes_an_upload_whose_confirmation_never_comes() {
    let [source, target] = [(); 2].map(|()| Process::start(&Options::default()));
    let image = ImageBuilder::new(3).build();
    source.client().push_image("app", Some("1"), &image).await;
    let stalls = Arc::new(Semaphore::new(1));
    let left = stalls.clone();
    let link = relay(target.address(), move |mut client, mut server| {
        let left = left.clone();
        async move {
            let (mut requests, mut to_client) = client.split();
            let (mut responses, mut to_server) = server.split();
            let forward = async {
                let mut bytes = vec![0; 1 << 16];
                while let length @ 1.. = requests.read(&mut bytes).await? {
                    if bytes.starts_with(b"PUT /v2/app/blobs/") && left.forget_permits(1) == 1 {
                        return copy(&mut requests, &mut tokio::io::sink()).await;
                    }
                    to_server.write_all(&bytes[..length]).await?;
                }
                Ok(0)
            };
            tokio::try_join!(forward, copy(&mut responses, &mut to_client)).map(drop)
        }
    })
    .await;
    let clock = Runtime::real().clock;
    let began = clock.monotonic();
    dockless_testkit::command::on(&source.data(), &["copy", "app:1", &format!("http://{link}/app:1")])
        .expect(0);
    assert_eq!(stalls.available_permits(), 0);
    assert!((30..120).contains(&(clock.monotonic() - began).as_secs()));
    pull(&target.client(), "app", "", &image).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_range_may_be_cached_only_after_its_blob_is_verified() {
    let registry = Process::start(&Options::default());
    let image = ImageBuilder::new(2).layers(1, 12 << 20).build();
    registry.client().push_image("app", Some("1"), &image).await;
    let gate = Arc::new(Semaphore::new(0));
    let waiting = gate.clone();
    let link = relay(registry.address(), move |mut client, mut server| {
        let gate = waiting.clone();
        async move {
            let ((mut requests, mut to_client), (mut responses, mut to_server)) =
                (client.split(), server.split());
            let stalling = async {
                copy(&mut (&mut responses).take(5 << 20), &mut to_client).await?;
                drop(gate.acquire().await);
                copy(&mut responses, &mut to_client).await
            };
            tokio::try_join!(copy(&mut requests, &mut to_server), stalling).map(drop)
        }
    })
    .await;
    let arguments = vec!["--upstream".to_owned(), format!("hub=http://{link}")];
    let node = Process::start(&Options { arguments, ..Options::default() });
    let (client, layer) = (node.client(), &image.layers[0]);
    client.get("/v2/hub/app/manifests/1").send().await.expect(200);
    let caching = async || {
        let request = client.get(&format!("/v2/hub/app/blobs/{}", layer.digest));
        let range = request.header("range", "bytes=100-4999999").send().await.expect(206);
        assert!(range.body == layer.bytes.slice(100..5_000_000), "the bytes differ");
        range.header("cache-control").unwrap().to_owned()
    };
    // The second reader is behind the download, and is served from the file of the upload.
    assert_eq!([caching().await, caching().await], ["no-store"; 2]);
    gate.close();
    pull(&client, "hub/app", "", &image).await;
    assert!(caching().await.contains("immutable"));
}
