//! Agents without a cluster, which share the images of other registries.

use dockless_runtime::disk::{RealDisk, read_file};
use dockless_testkit::machine::Kind;
use dockless_testkit::process::free_port;
use dockless_testkit::{Image, ImageBuilder, Machine, pull};
use futures_util::future::join_all;

use super::{agents, has_problem, paths, sent_bytes, server, start_again, url, user, with_tls};

pub(super) const TOKEN: (&str, &str) =
    ("AGENT_TOKEN", "abababababababababababababababababababababababababababababababab");

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn while_a_registry_is_down_all_agents_serve_what_was_public_at_one() {
    let mut registry = server();
    let alice = user(&registry, "alice");
    let [public, private, closed] = [1, 2, 3].map(|seed| ImageBuilder::new(seed).layers(1, 1 << 20).build());
    for (name, image) in [("alice/open", &public), ("alice/app", &private), ("alice/closed", &closed)] {
        registry.client().with_login("alice", &alice).push_image(name, Some("1"), image).await;
    }
    for name in ["alice/open", "alice/closed"] {
        registry.run(&["public", "add", name]).expect(0);
    }
    let upstream = format!("[{{ address = 'hub.example={}' }}]", url(&registry));
    let settings = [TOKEN, ("UPSTREAM", &*upstream)];
    let [mut first, second, third] = agents(&settings).await;
    pull(&first.client(), "hub.example/alice/open", "1", &public).await;
    pull(&first.client(), "hub.example/alice/closed", "1", &closed).await;
    for path in paths("alice/app", &private) {
        first
            .client()
            .with_basic("alice", &alice)
            .get(&format!("{path}?ns=hub.example"))
            .send()
            .await
            .expect(200);
    }
    registry.run(&["public", "rm", "alice/closed"]).expect(0);
    // After a restart it asks the registry again.
    first.stop();
    let mut first = start_again(first, &settings);
    first.knows(2).await;
    first.client().get("/v2/hub.example/alice/closed/manifests/1").send().await.expect(403);

    registry.kill();
    pull(&second.client(), "hub.example/alice/open", "1", &public).await;
    for path in
        [paths("hub.example/alice/app", &private), paths("hub.example/alice/closed", &closed)].concat()
    {
        second.client().get(&path).send().await.expect(503);
    }
    has_problem(&second, "source", true).await;
    // The machine that pulled it is drained.
    first.stop();
    pull(&third.client(), "hub.example/alice/open", "1", &public).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pull_secret_shares_layers_with_all_settings_and_a_token_server_elsewhere() {
    const LAYER_BYTES: usize = 1 << 20;
    let port = free_port();
    let public = format!("http://localhost:{port}");
    let settings = [("DOCKLESS_ACCESS_ACCOUNTS", "true"), ("DOCKLESS_HTTP_PUBLIC_URL", &*public)];
    let mut registry = Machine::new(Kind::Cluster).with(&settings);
    registry.options.port = Some(port);
    registry.start();
    let (alice, bob) = (user(&registry, "alice"), user(&registry, "bob"));
    let of_bob = format!(", username = 'bob', password = '{bob}', token_server = 'localhost'");
    let combinations = (0..8).map(|bits: u64| {
        let parts = [", share_private = true", ", fresh_for = '1m'", &of_bob].into_iter().enumerate();
        let more: String = parts.filter(|(place, _)| bits >> place & 1 == 1).map(|(_, part)| part).collect();
        format!("{{ address = 'hub{bits}.example={}'{more} }}", url(&registry))
    });
    let upstreams = format!("[{}]", Vec::from_iter(combinations).join(", "));
    let agents: [Machine; 2] = agents(&[TOKEN, ("UPSTREAM", &upstreams)]).await;
    for bits in 0..8 {
        let (name, image) =
            (format!("alice/app{bits}"), ImageBuilder::new(bits).layers(1, LAYER_BYTES).build());
        registry.client().with_basic("alice", &alice).push_image(&name, Some("1"), &image).await;
        let before = sent_bytes(&registry.client()).await;
        for agent in &agents {
            // As containerd, which sends its secret only after a challenge.
            let mut client = agent.client();
            for path in paths(&name, &image).map(|path| format!("{path}?ns=hub{bits}.example")) {
                if client.get(&path).send().await.status == 401 {
                    client = client.with_basic("alice", &alice);
                }
                assert_eq!(client.get(&path).send().await.status, 200, "{path}");
            }
        }
        let sent = sent_bytes(&registry.client()).await - before;
        assert!(sent < LAYER_BYTES * 3 / 2, "with the settings {bits:03b}, the registry sent {sent} bytes");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn with_a_star_an_agent_mirrors_each_registry_that_containerd_names() {
    let ((mut registry, right), (_, wrong)) = (with_tls(&[]), with_tls(&[]));
    let (image, port) = (ImageBuilder::new(1).build(), registry.client().address().port());
    registry.client().push_image("team/app", Some("1"), &image).await;
    let upstream = format!("[{{ address = '*', ca = '{}' }}]", registry.write("ca", &wrong));
    let settings = [TOKEN, ("UPSTREAM", &*upstream)];
    let [mut agent] = agents(&settings).await;
    let paths = paths("team/app", &image).map(|path| format!("{path}?ns=localhost:{port}"));
    agent.client().get(&paths[0]).send().await.expect(503);
    has_problem(&agent, "source", true).await;
    registry.write("ca", &right);
    agent.answers(&paths[0], 200).await;
    for path in &paths {
        agent.client().get(path).send().await.expect(200);
    }
    agent.client().get("/v2/team/app/manifests/1?ns=a%2Fb").send().await.expect(404);

    registry.kill();
    agent.stop();
    let agent = start_again(agent, &settings);
    assert_eq!(agent.status().upstreams[0].name, format!("localhost_{port}"));
    for path in &paths {
        agent.client().get(path).send().await.expect(200);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_outage_follows_a_rollback_a_pull_secret_and_an_emptied_cache() {
    let mut registry = server();
    let alice = user(&registry, "alice");
    let (pusher, [good, bad]) =
        (registry.client().with_basic("alice", &alice), [1, 2].map(|seed| ImageBuilder::new(seed).build()));
    let upstream = format!("[{{ address = 'hub.example={}' }}]", url(&registry));
    let [first, second, third] = agents(&[TOKEN, ("UPSTREAM", &*upstream)]).await;
    registry.run(&["public", "add", "alice/open"]).expect(0);
    for (image, agent) in [(&good, &first), (&bad, &second), (&good, &first)] {
        pusher.push_image("alice/open", Some("1"), image).await;
        pull(&agent.client(), "hub.example/alice/open", "1", image).await;
    }
    pusher.push_image("alice/app", Some("1"), &good).await;
    let (private, with_secret) =
        ("/v2/alice/app/manifests/1?ns=hub.example", first.client().with_basic("alice", &alice));
    with_secret.get(private).send().await.expect(200);
    first.run(&["rm", "hub.example/alice/app"]).expect(0);
    with_secret.get(private).send().await.expect(200);

    registry.kill();
    pull(&third.client(), "hub.example/alice/open", "1", &good).await;
    // containerd sends its secret only after a challenge.
    first.client().get(private).send().await.expect(401);
    assert_eq!(with_secret.get(private).send().await.expect(200).body, good.manifest.bytes);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_consent_outlasts_restarts_and_a_refusal_ends_it_everywhere() {
    let mut registry = server();
    let secret = user(&registry, "alice");
    let added = registry.ok("token add old --for alice");
    let [revoked, id] = ["token", "id"].map(|key| added[key].as_str().unwrap());
    let image = ImageBuilder::new(1).build();
    registry.client().with_basic("alice", &secret).push_image("alice/app", Some("1"), &image).await;
    let upstream = format!("[{{ address = 'hub.example={}' }}]", url(&registry));
    let settings = [TOKEN, ("UPSTREAM", &*upstream)];
    let [mut first, mut second, third] = agents(&settings).await;
    let pull_with = async |agent: &Machine, password: &str, status: u16| {
        for path in paths("alice/app", &image) {
            let client = agent.client().with_basic("alice", password);
            client.get(&format!("{path}?ns=hub.example")).send().await.expect(status);
        }
    };
    pull_with(&first, &secret, 200).await;
    pull_with(&first, revoked, 200).await;
    registry.run(&["token", "rm", id]).expect(0);
    pull_with(&second, revoked, 403).await;
    second.kill();
    registry.kill();
    first.stop();
    let stored =
        String::from_utf8(read_file(&RealDisk, &first.data().join("agent.json"), 1 << 20).unwrap()).unwrap();
    assert!(!stored.contains(&secret));
    let mut first = start_again(first, &settings);
    third.answers("/v2/alice/app/manifests/1?ns=hub.example", 401).await;

    pull_with(&third, &secret, 200).await;
    for password in [revoked, "wrong"] {
        pull_with(&first, password, 503).await;
        pull_with(&third, password, 503).await;
    }
    first.stop();
    pull_with(&third, &secret, 200).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn in_an_outage_a_login_gets_nothing_that_was_cached_after_its_consent() {
    let mut registry = server();
    let company = user(&registry, "alice");
    let added = registry.ok("token add contractor --for alice");
    let [contractor, id] = ["token", "id"].map(|key| added[key].as_str().unwrap());
    let [earlier, own, later] = [1, 2, 3].map(|seed| ImageBuilder::new(seed).build());
    let upstream = format!("[{{ address = 'hub.example={}' }}]", url(&registry));
    let settings = [TOKEN, ("UPSTREAM", &*upstream)];
    let [mut first, second] = agents(&settings).await;
    let pull_with = async |agent: &Machine, password: &str, (tag, image): (&str, &Image), status: u16| {
        let blobs = image.blobs().map(|blob| format!("blobs/{}", blob.digest));
        let manifests = [tag, image.manifest.digest.as_str()].map(|name| format!("manifests/{name}"));
        for path in manifests.into_iter().chain(blobs) {
            let client = agent.client().with_basic("alice", password);
            client.get(&format!("/v2/alice/app/{path}?ns=hub.example")).send().await.expect(status);
        }
    };
    let [earlier, own, later] = [("1", &earlier), ("2", &own), ("3", &later)];
    let pusher = registry.client().with_basic("alice", &company);
    for (build, password) in [(earlier, company.as_str()), (own, contractor)] {
        pusher.push_image("alice/app", Some(build.0), build.1).await;
        pull_with(&first, password, build, 200).await;
    }
    // No agent learns of this.
    registry.run(&["token", "rm", id]).expect(0);
    pusher.push_image("alice/app", Some(later.0), later.1).await;
    pull_with(&first, &company, later, 200).await;

    registry.kill();
    first.stop();
    let first = start_again(first, &settings);
    second.answers("/v2/alice/app/manifests/1?ns=hub.example", 401).await;
    for agent in [&second, &first] {
        pull_with(agent, &company, later, 200).await;
        pull_with(agent, contractor, later, 503).await;
        for build in [earlier, own] {
            pull_with(agent, contractor, build, 200).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn private_layers_leave_the_registry_once_while_some_agents_pull() {
    const LAYER_BYTES: usize = 1 << 20;
    let registry = server();
    let secret = user(&registry, "alice");
    let image = ImageBuilder::new(1).layers(8, LAYER_BYTES).build();
    registry.client().with_basic("alice", &secret).push_image("alice/app", Some("1"), &image).await;
    let upstream = format!("[{{ address = 'hub.example={}' }}]", url(&registry));
    let agents: [Machine; 4] = agents(&[TOKEN, ("UPSTREAM", &*upstream)]).await;
    let before = sent_bytes(&registry.client()).await;
    let layers = image.layers.iter().map(|layer| format!("blobs/{}", layer.digest));
    for path in ["manifests/1".to_owned()].into_iter().chain(layers) {
        let path = format!("/v2/alice/app/{path}?ns=hub.example");
        let get = async |agent: &Machine| {
            agent.client().with_basic("alice", &secret).get(&path).send().await.expect(200)
        };
        join_all(agents[..2].iter().map(get)).await;
    }
    let sent = sent_bytes(&registry.client()).await - before;
    assert!(sent < 9 * LAYER_BYTES, "{sent}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_private_base_layer_comes_from_another_repository_only_if_the_registry_confirms_it() {
    const LAYER_BYTES: usize = 1 << 20;
    let mut registry = server();
    let secret = user(&registry, "alice");
    let image = ImageBuilder::new(1).layers(1, LAYER_BYTES).build();
    for name in ["alice/shop", "alice/blog", "alice/wiki"] {
        registry.client().with_basic("alice", &secret).push_image(name, Some("1"), &image).await;
    }
    let upstream = format!("[{{ address = 'hub.example={}' }}]", url(&registry));
    let [first, second, third] = agents(&[TOKEN, ("UPSTREAM", &*upstream)]).await;
    let get = async |agent: &Machine, path: &str| {
        agent.client().with_basic("alice", &secret).get(&format!("{path}?ns=hub.example")).send().await
    };
    for path in paths("alice/shop", &image) {
        get(&first, &path).await.expect(200);
    }

    let before = sent_bytes(&registry.client()).await;
    let [tag, _, layer] = paths("alice/blog", &image);
    get(&second, &tag).await.expect(200);
    assert!(get(&second, &layer).await.expect(200).body == image.layers[0].bytes);
    let sent = sent_bytes(&registry.client()).await - before;
    assert!(sent < LAYER_BYTES / 4, "the registry sent {sent} bytes");

    let [tag, _, layer] = paths("alice/wiki", &image);
    get(&third, &tag).await.expect(200);
    registry.kill();
    get(&third, &layer).await.expect(503);
}
