//! A guest whose program was modified: it has the guest token, and asks for more than its users may read.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use dockless_meta::NodeId;
use dockless_oci::Digest;
use dockless_pieces::{Control, HEADER_BYTES, Message, PieceSet, Status, message_length};
use dockless_runtime::Runtime;
use dockless_testkit::client::basic;
use dockless_testkit::machine::swarm::member;
use dockless_testkit::process::free_port;
use dockless_testkit::wait::until;
use dockless_testkit::{Machine, pull};
use dockless_transport::{
    Discovery, GuestToken, Issuer, NodeKey, PeerStream, Permit, Secret, SecureChannel, Settings,
};
use dockless_upstream::Members;
use futures_util::TryStreamExt as _;
use futures_util::future::Either;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use super::{ACCOUNTS, LAYER_BYTES, SECRET, guest, guest_token, image, paths, reaches, user};
use crate::encryption::key;

/// What the members sign with. A guest does not have it.
pub(super) fn issuer() -> Issuer {
    Issuer::new(&Secret([SECRET; 32]))
}

/// All that a modified guest has received from other guests.
#[derive(Default)]
struct Received {
    /// Requests, and the lines that open exchanges.
    text: String,
    /// The types of the messages of exchanges.
    kinds: Vec<u8>,
    /// Whether it sends wrong bytes instead of taking part in exchanges.
    sends_wrong_bytes: bool,
}

struct ModifiedGuest {
    key: NodeKey,
    discovery: Discovery,
    members: Arc<Members>,
    received: Arc<Mutex<Received>>,
    _directory: tempfile::TempDir,
}

impl ModifiedGuest {
    async fn start(token: &str, knows: &Machine) -> Self {
        let (runtime, key) = (Runtime::real(), NodeKey::from_seed([200; 32]));
        let token: GuestToken = token.parse().unwrap();
        let settings = Settings {
            secret: token.secret.clone(),
            former: Vec::new(),
            note: dockless_transport::SecretNote::default(),
            key: key.clone(),
            listen: vec![SocketAddr::from(([127, 0, 0, 1], free_port()))],
            advertise: Vec::new(),
            bootstrap: vec![format!("127.0.0.1:{}", knows.port())],
            remembered: Vec::new(),
            mdns: false,
            name: "modified".to_owned(),
            accounts: true,
            shares_accounts: true,
            is_cache: false,
            is_agent: true,
            zone: String::new(),
            upstreams: vec!["cluster".to_owned()],
        };
        let (discovery, mut incoming) = Discovery::start(&runtime, settings).await.unwrap();
        let received = Arc::new(Mutex::default());
        let (tasks, noted) = (runtime.clone(), Arc::clone(&received));
        runtime.spawn("modified guest", async move {
            while let Some(connection) = incoming.next().await {
                let noted = Arc::clone(&noted);
                // The connection ends when the other guest has enough of it.
                tasks.spawn("modified guest", async move { drop(answer(connection.stream, &noted).await) });
            }
        });
        let directory = tempfile::tempdir().unwrap();
        let (tls, file) = (token.tls(&key, Arc::default()).unwrap(), directory.path().join("members"));
        let members = Members::open(runtime, tls, token.addresses, file, Arc::default()).await.unwrap();
        Self { key, discovery, members, received, _directory: directory }
    }

    /// The status of a member's response, its permit and its body.
    async fn ask_member(&self, request: &str, login: Option<(&str, &str)>) -> (u16, Option<String>, String) {
        let (method, target) = request.split_once(' ').unwrap();
        let mut request = http::Request::builder().method(method).uri(target).header("if-none-match", "*");
        if let Some((user, password)) = login {
            request = request.header("authorization", basic(user, password));
        }
        let request = request.body(Either::Left(Bytes::new())).unwrap();
        let (head, body) = self.members.servers().forward(request).await.unwrap().into_parts();
        let permit = head.headers.get("dockless-permit").map(|permit| permit.to_str().unwrap().to_owned());
        let body: Vec<Bytes> = body.try_collect().await.unwrap();
        (head.status.as_u16(), permit, String::from_utf8_lossy(&body.concat()).into_owned())
    }

    /// The status of another guest's response.
    async fn ask_guest(&self, guest: &NodeId, request: &str, body: &str) -> u16 {
        let mut stream = self.discovery.connect(guest).await.unwrap();
        let request =
            format!("{request} HTTP/1.1\r\nhost: member\r\ncontent-length: {}\r\n\r\n{body}", body.len());
        stream.write_all(request.as_bytes()).await.unwrap();
        stream.flush().await.unwrap();
        read_until(&mut stream, "\r\n\r\n").await.unwrap()[9..12].parse().unwrap()
    }

    async fn show(&self, guest: &NodeId, permit: &str) -> u16 {
        self.ask_guest(guest, "POST /peer/v1/permit", &format!(r#"{{"permit":"{permit}"}}"#)).await
    }

    /// Whether another guest sends a blob: as a whole, and in pieces.
    async fn gets(&self, guest: &NodeId, digest: &Digest) -> [bool; 2] {
        let whole = format!("GET /peer/v1/blobs/{digest}?repository=cluster/alice/app");
        let mut stream = self.discovery.connect(guest).await.unwrap();
        stream.write_all(b"PIECES/1 link\n").await.unwrap();
        stream.flush().await.unwrap();
        assert_eq!(read_until(&mut stream, "\n").await.unwrap(), "ok link\n");
        let open = Control::Open(format!("{digest} cluster/alice/app chain"));
        stream.write_all(&[Control::Channel(1).encode(), open.encode()].concat()).await.unwrap();
        stream.flush().await.unwrap();
        assert_eq!(read_control(&mut stream).await.unwrap().1, Some(Control::Channel(1)));
        let in_pieces = matches!(read_control(&mut stream).await.unwrap().1, Some(Control::Accept { .. }));
        [self.ask_guest(guest, &whole, "").await == 200, in_pieces]
    }
}

async fn read_until(stream: &mut PeerStream, end: &str) -> io::Result<String> {
    let mut text = Vec::new();
    while !text.ends_with(end.as_bytes()) {
        text.push(stream.read_u8().await?);
    }
    Ok(String::from_utf8_lossy(&text).into_owned())
}

/// The type of the next message on a link, and the message if it is about a channel.
async fn read_control(stream: &mut PeerStream) -> io::Result<(u8, Option<Control>)> {
    let mut header = [0; HEADER_BYTES];
    stream.read_exact(&mut header).await?;
    let mut rest = vec![0; message_length(header).unwrap()];
    stream.read_exact(&mut rest).await?;
    Ok((header[0], Control::decode(header[0], &rest).unwrap()))
}

/// Claims to have every blob, without a permit.
async fn answer(mut stream: PeerStream, received: &Mutex<Received>) -> io::Result<()> {
    loop {
        let mut head = read_until(&mut stream, "\n").await?;
        let sends_wrong_bytes = received.lock().unwrap().sends_wrong_bytes;
        if head.starts_with("PIECES/1") {
            received.lock().unwrap().text += &head;
            stream.write_all(if sends_wrong_bytes { b"no\n".as_slice() } else { b"ok link\n" }).await?;
            stream.flush().await?;
            return ask_for_pieces(stream, received).await;
        }
        head += &read_until(&mut stream, "\r\n\r\n").await?;
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        let mut body = vec![0; length.unwrap_or(0)];
        stream.read_exact(&mut body).await?;
        received.lock().unwrap().text += &format!("{head}{}", String::from_utf8_lossy(&body));
        let body = match head.starts_with("GET") {
            true => vec![7; image(1).layers[0].bytes.len()],
            false => br#"{"has":true,"permit":null}"#.to_vec(),
        };
        stream
            .write_all(format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n", body.len()).as_bytes())
            .await?;
        stream.write_all(&body).await?;
        stream.flush().await?;
    }
}

/// Accepts each exchange that the other guest opens, and asks for all pieces.
async fn ask_for_pieces(mut stream: PeerStream, received: &Mutex<Received>) -> io::Result<()> {
    let size = image(1).layers[0].bytes.len() as u64;
    let all = PieceSet::full(usize::try_from(size.div_ceil(dockless_store::piece_bytes(size))).unwrap());
    let mut channel = 0;
    loop {
        let (kind, control) = read_control(&mut stream).await?;
        received.lock().unwrap().kinds.push(kind);
        match control {
            Some(Control::Channel(number)) => channel = number,
            Some(Control::Open(line)) => {
                received.lock().unwrap().text += &line;
                stream.write_all(&Control::Channel(channel).encode()).await?;
                stream.write_all(&Control::Accept { size, is_relay: false }.encode()).await?;
                stream
                    .write_all(&Message::Status(Status { lacks: all.clone(), inbound: 0, next: 0 }).encode())
                    .await?;
                stream.write_all(&Message::Asks(all.clone()).encode()).await?;
                stream.flush().await?;
            }
            _ => {}
        }
    }
}

/// A member with the private image `alice/app:1`, the guest token, and the password of alice.
async fn registry() -> (Machine, String, String) {
    let server = member(SECRET, None, &[ACCOUNTS], &[]);
    let (token, alice) = (guest_token(&server), user(&server, &["alice"]));
    server.client().with_login("alice", &alice).push_image("alice/app", Some("1"), &image(1)).await;
    (server, token, alice)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_and_guests_refuse_a_guest_without_a_permit() {
    let ((server, token, alice), private) = (registry().await, image(1));
    let (bob, honest) = (user(&server, &["bob"]), guest(&token));
    pull(&honest.client().with_login("alice", &alice), "alice/app", "1", &private).await;
    let modified = ModifiedGuest::start(&token, &honest).await;
    reaches(&honest, 1, 1).await;
    let ([tag, manifest, layer], digest) = (paths("alice/app", &private), &private.layers[0].digest);

    // A manifest of one's own that names the layer gives no permit for it.
    server.client().with_login("bob", &bob).push_mention("bob/app", "1", &private.manifest).await;
    let requests = [
        format!("GET {tag}"),
        format!("GET {manifest}"),
        format!("GET {layer}"),
        format!("GET /v2/bob/app/blobs/{digest}"),
        format!("GET /peer/v1/blobs/{digest}"),
        "GET /v2/alice/app/tags/list".to_owned(),
        "POST /v2/alice/app/blobs/uploads/".to_owned(),
        "GET /peer/v1/repositories".to_owned(),
        "GET /peer/v1/changes?repository=alice/app".to_owned(),
        "POST /peer/v1/accounts/page".to_owned(),
        "POST /peer/v1/rotate".to_owned(),
        "GET /api/v1/settings".to_owned(),
        "GET /admin/v1/swarm/token".to_owned(),
        "GET /metrics".to_owned(),
    ];
    for login in [None, Some(("bob", &*bob))] {
        for request in &requests {
            let (status, permit, _) = modified.ask_member(request, login).await;
            assert!([401, 403, 404].contains(&status) && permit.is_none(), "{request}: {status}");
        }
        assert!(!modified.ask_member("GET /v2/_catalog", login).await.2.contains("alice"));
    }
    let secret = token.parse::<GuestToken>().unwrap().secret;
    let as_member = SecureChannel::new(&secret, &modified.key, b"http/1.1").unwrap();
    assert!(
        as_member.connect(TcpStream::connect(("127.0.0.1", server.port())).await.unwrap()).await.is_err()
    );

    let other: NodeId = honest.id().parse().unwrap();
    let (own, soon_ms) = (modified.key.id(), Runtime::real().clock.unix_ms() + 60_000);
    let of_another = issuer().permit(other, digest.clone(), soon_ms);
    let invalid = [
        of_another.to_string(),
        of_another.to_string().replace(&other.to_string(), &own.to_string()),
        issuer().permit(own, digest.clone(), soon_ms - 61_000).to_string(),
        Issuer::new(&secret).permit(own, digest.clone(), soon_ms).to_string(),
    ];
    for permit in &invalid {
        assert_eq!(modified.show(&other, permit).await, 404, "{permit}");
    }
    let of_config = issuer().permit(own, private.config.digest.clone(), soon_ms);
    assert_eq!(modified.show(&other, &of_config.to_string()).await, 200);
    assert_eq!(modified.gets(&other, digest).await, [false; 2]);

    // A valid permit opens its layer, and nothing else.
    let (_, permit, _) = modified.ask_member(&format!("GET {layer}"), Some(("alice", &alice))).await;
    let permit = Permit::parse(&permit.unwrap()).unwrap();
    assert!(permit.expires_ms < soon_ms + 5 * 60_000);
    assert_eq!(modified.show(&other, &permit.to_string()).await, 200);
    assert_eq!(modified.gets(&other, digest).await, [true; 2]);
    let (name, manifest) = ("repository=cluster/alice/app", &private.manifest.digest);
    let gossip = r#"{"age_ms":0,"without":[],"told":[],"replaces_keys":true,"replaces":""}"#;
    let rotation = format!(
        r#"{{"token":"{}","members":[],"gossip":{gossip}}}"#,
        dockless_swarm::Token::new(Secret([1; 32]), Vec::new())
    );
    for (request, body) in [
        ("GET /v2/cluster/alice/app/manifests/1".to_owned(), ""),
        ("GET /v2/cluster/alice/app/tags/list".to_owned(), ""),
        (format!("GET /peer/v1/manifest?{name}&digest={manifest}"), ""),
        (format!("GET /peer/v1/has/{manifest}"), ""),
        (format!("GET /peer/v1/changes?{name}"), ""),
        ("GET /peer/v1/repositories".to_owned(), ""),
        ("POST /peer/v1/accounts/page".to_owned(), "{}"),
        ("POST /peer/v1/accounts/notice".to_owned(), "{}"),
        ("POST /peer/v1/replicas".to_owned(), "{}"),
        ("POST /peer/v1/rotate".to_owned(), &*rotation),
    ] {
        assert_eq!(modified.ask_guest(&other, &request, body).await, 404, "{request}");
    }
    // A permit that was shown in time ends with its time.
    let brief = || issuer().permit(own, digest.clone(), Runtime::real().clock.unix_ms() + 500).to_string();
    until("the permit is not accepted", async || modified.show(&other, &brief()).await == 200).await;
    until("the permit does not expire", async || modified.gets(&other, digest).await == [false; 2]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_guest_that_claims_to_have_a_layer_gets_none_of_it_and_spoils_no_pull() {
    let ((_server, token, alice), private) = (registry().await, image(1));
    let first = guest(&token);
    let modified = ModifiedGuest::start(&token, &first).await;
    modified.received.lock().unwrap().sends_wrong_bytes = true;
    reaches(&first, 1, 1).await;
    let (client, [tag, _, layer]) =
        (first.client().with_login("alice", &alice), paths("alice/app", &private));
    assert_eq!(client.get(&tag).send().await.expect(200).body, private.manifest.bytes);
    let range = client.get(&layer).header("range", "bytes=0-99").send().await.expect(206);
    assert_eq!(range.body, private.layers[0].bytes[..100]);
    if let Ok(response) = client.get(&layer).try_send().await {
        assert!(
            response.status != 200 || response.body == private.layers[0].bytes,
            "a wrong layer is complete"
        );
    }
    pull(&client, "alice/app", "1", &private).await;
    assert!(modified.received.lock().unwrap().text.contains("GET /peer/v1/blobs/"), "it was not asked");

    // The second guest receives pieces from the first, while the modified one asks for them.
    modified.received.lock().unwrap().sends_wrong_bytes = false;
    let second = guest(&token);
    reaches(&second, 1, 2).await;
    pull(&second.client().with_login("alice", &alice), "alice/app", "1", &private).await;
    assert!(super::from_members(&second).await < LAYER_BYTES);
    let [open, block, list] = [10, 3, 6];
    until("no exchange is opened", async || modified.received.lock().unwrap().kinds.contains(&open)).await;
    let received = modified.received.lock().unwrap();
    assert!(!received.kinds.contains(&block) && !received.kinds.contains(&list), "{:?}", received.kinds);
    for secret in ["alice", "cluster/", "authorization", &alice] {
        assert!(!received.text.contains(secret), "{secret}: {}", received.text);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn neither_a_push_permission_nor_a_refused_image_opens_a_layer() {
    let rules = "[{ users = ['bob'], repositories = ['alice/app'], actions = ['push'] }]";
    let policy = format!("[{{ repositories = 'alice/signed', keys = ['{}'] }}]", key("keys/p256.pub"));
    let settings = [ACCOUNTS, ("DOCKLESS_ACCESS_RULES", rules), ("DOCKLESS_TRUST_POLICY", &*policy)];
    let (server, private) = (member(SECRET, None, &settings, &[]), image(1));
    let (token, alice, bob) = (guest_token(&server), user(&server, &["alice"]), user(&server, &["bob"]));
    let honest = guest(&token);
    let (as_alice, as_bob) =
        (honest.client().with_basic("alice", &alice), honest.client().with_basic("bob", &bob));
    for repository in ["alice/app", "alice/signed"] {
        as_alice.push_image(repository, Some("1"), &private).await;
    }
    pull(&as_alice, "alice/app", "1", &private).await;
    let ([_, manifest, layer], unsigned) = (paths("alice/app", &private), paths("alice/signed", &private));
    as_bob.head(&manifest).send().await.expect(200);
    as_bob.get(&layer).send().await.expect(403);
    for path in &unsigned {
        as_alice.get(path).send().await.expect(403);
    }
    let modified = ModifiedGuest::start(&token, &honest).await;
    for (request, login) in [
        (format!("HEAD {layer}"), ("bob", &*bob)),
        (format!("GET {layer}"), ("bob", &*bob)),
        (format!("HEAD {}", unsigned[2]), ("alice", &*alice)),
        (format!("GET {}", unsigned[2]), ("alice", &*alice)),
    ] {
        assert_eq!(modified.ask_member(&request, Some(login)).await.1, None, "{request}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_guest_cannot_pose_as_a_member() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let token = issuer().token(vec![listener.local_addr().unwrap().to_string()]);
    let posing =
        SecureChannel::new(&token.secret, &NodeKey::from_seed([200; 32]), b"dockless-guest/1").unwrap();
    let honest = guest(&token.to_string());
    let mut refused = 0;
    let accept = async {
        while posing.accept(listener.accept().await.unwrap().0).await.is_err() {
            refused += 1;
        }
    };
    let client = honest.client();
    tokio::select! {
        () = accept => panic!("the guest completed the handshake"),
        status = super::login_status(&client, "alice", "secret") => assert_eq!(status, 503),
    }
    assert!(refused > 0);
}
