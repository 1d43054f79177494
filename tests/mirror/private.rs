//! A public mirror with a login at its upstream publishes only what the upstream shows without that login.

use dockless_testkit::machine::Kind;
use dockless_testkit::{Client, Image, ImageBuilder, Machine, pull};

struct Site {
    upstream: Machine,
    /// The login that owns `acme/` at the upstream.
    password: String,
    mirror: Machine,
    image: Image,
}

impl Site {
    /// The upstream has the public `acme/open` and the private `acme/secret`. The mirror has accounts.
    async fn start(settings: &str) -> Self {
        let upstream = Machine::new(Kind::Swarm).configured("access.accounts = true").started();
        let (password, image) = (upstream.add_user("acme"), ImageBuilder::new(1).layers(1, 100).build());
        for name in ["acme/open", "acme/secret"] {
            upstream.client().with_login("acme", &password).push_image(name, Some("1"), &image).await;
        }
        upstream.ok("public add acme/open");
        let mut site = Self { upstream, password, mirror: Machine::new(Kind::Swarm), image };
        site.restart(&format!("{settings}\n{}", site.upstream_with(&site.login())));
        site
    }

    fn login(&self) -> String {
        format!("username = 'acme'\npassword = '{}'", self.password)
    }

    fn upstream_with(&self, keys: &str) -> String {
        format!("[[upstream]]\naddress = 'docker.io=http://{}'\n{keys}", self.upstream.client().address())
    }

    fn restart(&mut self, settings: &str) {
        self.mirror.kill();
        self.mirror.configure(&format!("access.accounts = true\n{settings}"));
        self.mirror.start();
    }

    fn administrator(&self) -> Client {
        let added = self.mirror.ok("user add root --administrator");
        self.mirror.client().with_login("root", added["password"].as_str().unwrap())
    }

    async fn is_public(&self, name: &str) -> bool {
        let (client, layer) = (self.mirror.client(), &self.image.layers[0].digest);
        let mut statuses = Vec::new();
        for repository in [name.to_owned(), format!("docker.io/{name}")] {
            for rest in ["manifests/1".to_owned(), format!("blobs/{layer}")] {
                statuses.push(client.get(&format!("/v2/{repository}/{rest}")).send().await.status);
            }
        }
        let listed = client.get("/v2/_catalog").send().await;
        let is_listed = String::from_utf8_lossy(&listed.body).contains(name);
        assert!(
            statuses == [401; 4] && !is_listed || statuses[2..] == [200; 2] && is_listed,
            "{name}: {statuses:?}"
        );
        is_listed
    }
}

#[tokio::test]
async fn no_wildcard_publishes_a_private_repository_even_after_the_login_is_gone() {
    let mut site = Site::start("").await;
    site.mirror.ok("public add docker.io/**");
    // As docker does, it asks for a token first.
    let token =
        site.mirror.client().get("/v2/token?scope=repository:acme/open:pull").send().await.expect(200).json();
    let bearer = format!("Bearer {}", token["token"].as_str().unwrap());
    site.mirror
        .client()
        .get("/v2/acme/open/manifests/1")
        .header("authorization", bearer)
        .send()
        .await
        .expect(200);
    assert!(site.is_public("acme/open").await && !site.is_public("acme/secret").await);
    site.mirror.client().get("/v2/docker.io/acme/secret/tags/list").send().await.expect(401);
    pull(&site.administrator(), "docker.io/acme/secret", "1", &site.image).await;
    assert!(!site.is_public("acme/secret").await);

    let (with_login, without_login) = (site.upstream_with(&site.login()), site.upstream_with(""));
    site.restart(&without_login);
    assert!(site.is_public("acme/open").await && !site.is_public("acme/secret").await);
    site.upstream.kill();
    for settings in [&with_login, &without_login, ""] {
        site.restart(settings);
        assert!(site.is_public("acme/open").await && !site.is_public("acme/secret").await, "{settings}");
    }
    site.mirror.ok("public add docker.io/acme/secret");
    assert!(site.is_public("acme/secret").await);
}

#[tokio::test]
async fn a_repository_that_becomes_private_stops_being_public_with_its_next_image() {
    let rule =
        "access.rules = [{ users = ['anonymous'], repositories = ['**'], actions = ['pull', 'catalog'] }]";
    let mut site = Site::start(rule).await;
    assert!(site.is_public("acme/open").await && !site.is_public("acme/secret").await);
    site.upstream.ok("public rm acme/open");
    let later = ImageBuilder::new(2).build();
    site.upstream
        .client()
        .with_login("acme", &site.password)
        .push_image("acme/open", Some("2"), &later)
        .await;
    site.restart(&format!("{rule}\n{}", site.upstream_with(&site.login())));
    for reference in [later.manifest.digest.as_str(), "2"] {
        let response =
            site.mirror.client().get(&format!("/v2/docker.io/acme/open/manifests/{reference}")).send().await;
        assert!([401, 403].contains(&response.status), "{response:?}");
    }

    site.restart(&format!(
        "{rule}\n{}",
        site.upstream_with(&format!("{}\nshare_private = true", site.login()))
    ));
    assert!(site.is_public("acme/secret").await);
}

#[tokio::test]
async fn what_a_mirror_without_logins_has_cached_stays_private_when_it_gets_some() {
    let mut site = Site::start("").await;
    let with_login = site.upstream_with(&site.login());
    site.mirror.wipe();
    site.mirror.configure(&with_login);
    site.mirror.start();
    for name in ["acme/open", "acme/secret"] {
        pull(&site.mirror.client(), name, "1", &site.image).await;
    }
    site.restart(&site.upstream_with(""));
    site.mirror.ok("public add docker.io/**");
    assert!(site.is_public("acme/open").await && !site.is_public("acme/secret").await);
}

#[tokio::test]
async fn the_tags_of_a_repository_that_has_become_private_are_not_listed() {
    let mut site = Site::start("").await;
    site.mirror.ok("public add docker.io/**");
    assert!(site.is_public("acme/open").await);
    site.upstream.ok("public rm acme/open");
    site.restart(&site.upstream_with(&site.login()));
    for status in [503, 401] {
        site.mirror.client().get("/v2/docker.io/acme/open/tags/list").send().await.expect(status);
    }
}
