//! The web console: pages and changes depend on the permissions of the user.

use dockless_oci::Digest;
use dockless_registry::access::Action;

use super::fixture::{Answer, Node, OCI_MANIFEST, manifest};
use crate::Settings;

/// The `Accept` header of browsers.
const ACCEPT: &str = "text/html,application/xhtml+xml,application/xml;q=0.9,*/*;q=0.8";

/// The `Authorization` of alice.
const ALICE: &str = "Basic YWxpY2U6c2VjcmV0";

fn text(answer: &Answer) -> String {
    String::from_utf8(answer.body.to_vec()).unwrap()
}

fn browse(node: &Node, target: &str) -> (Answer, String) {
    browse_as(node, "", target)
}

fn browse_as(node: &Node, cookie: &str, target: &str) -> (Answer, String) {
    let headers = [("accept", ACCEPT), ("cookie", cookie)];
    let answer = node.send(&format!("GET {target}"), &headers, "").expect(200);
    assert_eq!(answer.header("content-type"), "text/html; charset=utf-8");
    let text = text(&answer);
    assert!(text.matches("<script").count() == 1 && !text.contains(" style="), "{text}");
    (answer, text)
}

/// Logs in and returns the cookie.
fn log_in(node: &Node, user: &str, password: &str) -> String {
    let answer = node.send("POST /login", &[], format!("user={user}&password={password}")).expect(303);
    answer.header("set-cookie").split(';').next().unwrap().to_owned()
}

/// Pushes an image with a configuration and two tags.
fn push_image(node: &Node, repository: &str, tag: &str, command: &str) -> Digest {
    let config = format!(
        r#"{{"os":"linux","architecture":"amd64","rootfs":{{}},"config":{{"Cmd":["{command}"]}},
            "history":[{{"created_by":"RUN <b>{command}</b>"}}]}}"#
    );
    let (config_digest, layer) =
        (node.push_blob(repository, config.as_bytes()), node.push_blob(repository, b"layer"));
    let manifest = format!(
        r#"{{"schemaVersion":2,"mediaType":"{OCI_MANIFEST}",
            "config":{{"mediaType":"application/vnd.oci.image.config.v1+json","digest":"{config_digest}","size":{}}},
            "layers":[{{"mediaType":"application/vnd.oci.image.layer.v1.tar","digest":"{layer}","size":5}}]}}"#,
        config.len()
    );
    node.push_manifest(repository, tag, manifest.as_bytes()).expect(201);
    Digest::sha256(manifest.as_bytes())
}

#[test]
fn browsers_see_repositories_tags_and_images() {
    let node = Node::open();
    let (answer, text) = browse(&node, "/");
    assert!(text.contains("docker push node.example:5000/IMAGE"), "{text}");
    assert!(answer.header("content-security-policy").starts_with("default-src 'none'; style-src 'self'"));
    let digest = push_image(&node, "team/app", "v1", "one");
    push_image(&node, "team/app", "latest", "two");
    let (_, text) = browse(&node, "/?q=APP");
    assert!(text.contains("href=\"/repositories/team/app\"") && text.contains("2 tags"), "{text}");
    assert!(browse(&node, "/?q=none").1.contains("Show all"));
    let (_, text) = browse(&node, "/repositories/team/app");
    for part in [
        "docker pull node.example:5000/team/app:latest",
        "podman pull --tls-verify=false node.example:5000/team/app:latest",
        "ctr images pull --plain-http node.example:5000/team/app:latest",
        "href=\"/images/team/app:v1\"",
    ] {
        assert!(text.contains(part), "{part}: {text}");
    }
    for name in ["team/app:v1".to_owned(), format!("team/app@{digest}")] {
        let (_, text) = browse(&node, &format!("/images/{name}"));
        for part in ["linux/amd64", "RUN &lt;b&gt;one&lt;/b&gt;", digest.as_str(), "5 B"] {
            assert!(text.contains(part), "{part}: {text}");
        }
    }
}

#[test]
fn an_index_shows_its_platforms_and_referrers_are_linked() {
    let node = Node::open();
    let digest = push_image(&node, "app", "amd64", "one");
    let head = node.ask("HEAD /v2/app/manifests/amd64").expect(200);
    let index = format!(
        r#"{{"schemaVersion":2,"mediaType":"application/vnd.oci.image.index.v1+json","manifests":[{{
            "mediaType":"{OCI_MANIFEST}","digest":"{digest}","size":{},
            "platform":{{"os":"linux","architecture":"amd64"}}}}]}}"#,
        head.header("content-length")
    );
    let headers = [("content-type", "application/vnd.oci.image.index.v1+json")];
    node.send("PUT /v2/app/manifests/v1", &headers, index.clone()).expect(201);
    let subject = format!(
        r#""subject":{{"mediaType":"{OCI_MANIFEST}","digest":"{}","size":{}}},"layers""#,
        Digest::sha256(index.as_bytes()),
        index.len()
    );
    let signature = String::from_utf8(manifest("s")).unwrap().replace(r#""layers""#, &subject);
    let signature = signature.replace("vnd.oci.empty.v1", "vnd.dev.cosign.artifact.sig.v1");
    node.push_manifest("app", Digest::sha256(signature.as_bytes()).as_str(), signature.as_bytes())
        .expect(201);
    let (_, text) = browse(&node, "/images/app:v1");
    assert!(text.contains(&format!("href=\"/images/app@{digest}\">linux/amd64")), "{text}");
    assert!(text.contains("signature (cosign)"), "{text}");
}

#[test]
fn two_images_are_compared() {
    let node = Node::open();
    push_image(&node, "app", "v1", "one");
    push_image(&node, "app", "v2", "two");
    let (_, text) = browse(&node, "/compare?from=app:v1&to=v2");
    for part in ["Both have 1 layer of 5 B", "− one", "+ two"] {
        assert!(text.contains(part), "{part}: {text}");
    }
    assert!(browse(&node, "/compare?from=app:v1&to=app:v1").1.contains("the same image"));
    for bad in ["from=A&to=v2", "from=app:v1&to=!"] {
        node.ask(&format!("GET /compare?{bad}")).expect(400);
    }
    node.ask("GET /compare?from=app:v1&to=none").expect(404);
}

#[test]
fn other_clients_get_the_readiness_instead_of_the_start_page() {
    let node = Node::open();
    for accept in ["*/*", "application/json", "text/plain, */*"] {
        assert_eq!(node.send("GET /", &[("accept", accept)], "").expect(200).json()["ready"], true);
    }
    node.send("POST /", &[("accept", ACCEPT)], "").expect_error(404, "UNSUPPORTED");
    node.send("GET /index.html", &[("accept", ACCEPT)], "").expect_error(404, "UNSUPPORTED");
}

#[test]
fn a_long_list_continues_on_the_next_page() {
    let node = Node::open();
    for number in 10..70 {
        node.push_manifest(&format!("app{number}"), "v1", &manifest("m")).expect(201);
    }
    let (_, first) = browse(&node, "/?q=app&sort=name");
    assert!(first.contains("/app59\"") && !first.contains("/app60\""));
    let link = first.split("rel=\"next\" href=\"").nth(1).unwrap().split('"').next().unwrap();
    let (_, second) = browse(&node, &link.replace("&amp;", "&"));
    assert!(second.contains("/app60\"") && second.contains("/app69\"") && !second.contains("rel=\"next\""));
}

/// A node where bob may pull and list `team/**`, and only alice may do more.
fn guarded() -> Node {
    let node = Node::guarded_by(&[("bob", "team/**", &[Action::Catalog])], Default::default());
    for repository in ["secret/plans", "team/app"] {
        let headers = [("content-type", OCI_MANIFEST), ("authorization", ALICE)];
        node.send(&format!("PUT /v2/{repository}/manifests/v1"), &headers, manifest("m")).expect(201);
    }
    node
}

#[test]
fn pages_show_what_their_user_may_see() {
    let node = guarded();
    // Browsers send a known password automatically.
    let answer = node.send("GET /", &[("accept", ACCEPT), ("authorization", ALICE)], "").expect(200);
    assert!(text(&answer).contains("docker login node.example:5000") && !text(&answer).contains("team/app"));
    let bob = log_in(&node, "bob", "hunter2");
    let (_, list) = browse_as(&node, &bob, "/");
    assert!(list.contains("team/app") && !list.contains("secret") && list.contains("Log out"), "{list}");
    let get = |target: &str| text(&node.send(&format!("GET {target}"), &[("cookie", &bob)], "").expect(404));
    for (path, absent) in [
        ("/repositories/secret/plans", "/repositories/secret/other"),
        ("/images/secret/plans:v1", "/images/secret/other:v1"),
        ("/compare?from=secret/plans:v1&to=team/app:v1", "/compare?from=secret/other:v1&to=team/app:v1"),
        ("/delete?repository=secret/plans", "/delete?repository=secret/other"),
    ] {
        assert_eq!(get(path), get(absent), "{path}");
    }
    assert!(!browse_as(&node, &bob, "/images/team/app:v1").1.contains("Delete"));
    let alice = log_in(&node, "alice", "secret");
    assert!(browse_as(&node, &alice, "/images/team/app:v1").1.contains("Delete this tag"));
}

#[test]
fn only_who_may_delete_deletes_and_no_other_site_does() {
    let node = guarded();
    let (alice, bob) = (log_in(&node, "alice", "secret"), log_in(&node, "bob", "hunter2"));
    let delete = |cookie: &str, from: &str| {
        let headers = [("cookie", cookie), ("origin", from)];
        node.send("POST /delete", &headers, "image=team/app:v1")
    };
    let own = "http://node.example:5000";
    delete(&bob, own).expect(403);
    delete("", own).expect(401);
    delete(&alice, "http://evil.example").expect_error(403, "DENIED");
    assert!(browse_as(&node, &alice, "/delete?image=team/app:v1").1.contains("Delete team/app:v1?"));
    assert_eq!(delete(&alice, own).expect(303).header("location"), "/repositories/team/app");
    node.ask_as(ALICE, "HEAD /v2/team/app/manifests/v1").expect(404);
    let headers = [("cookie", alice.as_str())];
    node.send("POST /delete", &headers, "repository=secret/plans").expect(303);
    node.ask_as(ALICE, "GET /v2/secret/plans/tags/list").expect_error(404, "NAME_UNKNOWN");
    node.send("GET /delete?image=", &headers, "").expect(400);
}

#[test]
fn a_login_ends_with_logout_or_a_wrong_password() {
    let node = guarded();
    let answer = node.send("POST /login", &[], "user=bob&password=wrong").expect(422);
    assert!(text(&answer).contains("password is wrong") && answer.header("set-cookie").is_empty());
    let answer = node.send("POST /login", &[], "user=bob&password=hunter2").expect(303);
    let cookie = answer.header("set-cookie");
    assert!(cookie.contains("HttpOnly") && cookie.contains("SameSite=Lax") && !cookie.contains("Secure"));
    let ended = node.ask("POST /logout").expect(303);
    assert!(ended.header("set-cookie").starts_with("dockless-5000=;"), "{}", ended.header("set-cookie"));
    // A cookie of another node at this address.
    browse_as(&node, "dockless-5000=nonsense", "/");
    // A session cannot be used as a token.
    let session = cookie.split(['=', ';']).nth(1).unwrap();
    node.ask_as(&format!("Bearer {session}"), "GET /v2/").expect(401);
}

#[test]
fn pages_redirects_and_cookies_stay_below_a_path_prefix() {
    let public_url = Some("https://example.org/tools/registry/".to_owned());
    let node = Node::guarded_with(Settings { public_url, ..Settings::default() });
    // The second path is that of a browser that bypasses the proxy.
    for path in ["/", "/tools/registry"] {
        let (_, page) = browse(&node, path);
        assert!(page.contains("docker login example.org<"), "{page}");
        assert_eq!(page.matches("=\"/").count(), page.matches("=\"/tools/registry/").count(), "{page}");
    }
    let answer = node.send("POST /login", &[], "user=bob&password=hunter2&next=/disk").expect(303);
    assert_eq!(answer.header("location"), "/tools/registry/disk");
    assert!(answer.header("set-cookie").contains("; Path=/tools/registry;"));
    let forwarded = Node::open().send("GET /login", &[("x-forwarded-prefix", "/r")], "").expect(200);
    assert!(text(&forwarded).contains("href=\"/r/style.css"));
}

#[test]
fn the_stylesheet_may_be_kept() {
    let node = Node::open();
    let (_, page) = browse(&node, "/");
    let style = page.split("stylesheet\" href=\"").nth(1).unwrap().split('"').next().unwrap();
    let answer = node.ask(&format!("GET {style}")).expect(200);
    assert!(answer.header("cache-control").contains("immutable"));
    assert_eq!(answer.header("content-type"), "text/css; charset=utf-8");
}

#[test]
fn many_users_and_organisations_have_a_second_page() {
    let administrators = vec!["alice".to_owned()];
    let settings =
        dockless_registry::access::Settings { accounts: true, administrators, ..Default::default() };
    let node = Node::guarded_by(&[], settings);
    let alice = log_in(&node, "alice", "secret");
    for (path, name) in [("/users", "user"), ("/organisations", "team")] {
        for number in 0..=1_000 {
            let form = format!("do=add&name={name}{number:04}");
            node.send(&format!("POST {path}"), &[("cookie", &alice)], form).expect(303);
        }
        let next = format!("{path}?after={name}0999");
        let (first, second) = (browse_as(&node, &alice, path).1, browse_as(&node, &alice, &next).1);
        assert!(first.contains(&next) && !first.contains(&format!("{name}1000")));
        assert!(second.contains(&format!(">{name}1000<")) && !second.contains(&format!(">{name}0999<")));
        assert!(!second.contains("rel=\"next\""));
    }
}

#[test]
fn accounts_are_managed_in_the_browser() {
    let administrators = vec!["alice".to_owned()];
    let settings =
        dockless_registry::access::Settings { accounts: true, administrators, ..Default::default() };
    let node = Node::guarded_by(&[], settings);
    let alice = log_in(&node, "alice", "secret");
    let send = |cookie: &str, path: &str, form: &str| {
        node.send(&format!("POST {path}"), &[("cookie", cookie)], form.to_owned())
    };
    send(&alice, "/users", "do=add&name=carol&password=correct+horse").expect(303);
    let carol = log_in(&node, "carol", "correct+horse");
    assert!(browse_as(&node, &alice, "/users").1.contains("carol"));
    node.send("GET /users", &[("cookie", &carol)], "").expect(404);
    send(&carol, "/users", "do=add&name=dave&password=correct+horse").expect(403);

    send(&alice, "/organisations", "name=acme&owner=carol").expect(303);
    send(&carol, "/organisations/acme", "do=member&user=bob&role=member").expect(303);
    send(&carol, "/organisations/acme", "do=team&team=web&members=bob&repositories=acme/**&permission=push")
        .expect(303);
    let robot =
        send(&carol, "/organisations/acme", "do=token&name=ci&repositories=acme/**&permission=push&days=30");
    assert!(text(&robot.expect(200)).contains("docker login -u acme+ci node.example:5000"));
    let (_, page) = browse_as(&node, &carol, "/organisations/acme");
    for part in ["bob", "web", "acme+ci", "New robot"] {
        assert!(page.contains(part), "{part}: {page}");
    }
    send(&carol, "/organisations/acme", "do=team&team=web&members=carol&repositories=acme/**").expect(400);
    let (_, question) = browse_as(&node, &carol, "/organisations/acme?ask=remove-team&team=web");
    assert!(question.contains("It has 1 member, 0 groups and 1 permission."), "{question}");
    let link = page.split('"').find(|text| text.contains("ask=delete-token")).unwrap().replace("&amp;", "&");
    assert!(browse_as(&node, &carol, &link).1.contains("Delete the robot acme+ci?"));
    let bob = log_in(&node, "bob", "hunter2");
    let (_, page) = browse_as(&node, &bob, "/organisations/acme");
    assert!(page.contains("web") && !page.contains("New robot") && !page.contains("acme+ci"), "{page}");
    send(&bob, "/organisations/acme", "do=remove-member&user=carol").expect(403);

    let headers = [("content-type", OCI_MANIFEST), ("authorization", ALICE)];
    node.send("PUT /v2/acme/app/manifests/v1", &headers, manifest("m")).expect(201);
    assert!(browse_as(&node, &bob, "/repositories/acme/app").1.contains("private"));
    send(&bob, "/repositories/acme/app", "public=true").expect(403);
    send(&carol, "/repositories/acme/app", "public=true").expect(303);
    assert!(browse(&node, "/").1.contains("acme/app"));

    let token = send(&carol, "/account", "do=token&name=laptop&days=0").expect(200);
    assert!(text(&token).contains("docker login -u carol"));
    assert!(browse_as(&node, &carol, "/account").1.contains("laptop"));
    send(&carol, "/account", "do=password&current=wrong&new=battery+staple").expect(400);
    send(&carol, "/account", "do=password&current=correct+horse&new=battery+staple").expect(303);
    assert!(browse_as(&node, &carol, "/").1.contains("Log in"), "the session has ended");
    log_in(&node, "carol", "battery+staple");
}

#[test]
fn activity_and_disk_space_show_what_their_user_may_see() {
    let administrators = vec!["alice".to_owned()];
    let settings = dockless_registry::access::Settings { administrators, ..Default::default() };
    let node = Node::guarded_by(&[("bob", "team/**", &[Action::Catalog])], settings);
    for repository in ["secret/plans", "team/app"] {
        let headers = [("content-type", OCI_MANIFEST), ("authorization", ALICE)];
        node.send(&format!("PUT /v2/{repository}/manifests/v1"), &headers, manifest("m")).expect(201);
    }
    node.ask_as(ALICE, "GET /v2/secret/plans/manifests/v1").expect(200);
    let (alice, bob) = (log_in(&node, "alice", "secret"), log_in(&node, "bob", "hunter2"));
    for page in ["/activity", "/disk"] {
        let (_, seen) = browse_as(&node, &bob, page);
        assert!(seen.contains("team/app") && !seen.contains("secret") && !seen.contains("Pulls"), "{seen}");
        assert!(browse_as(&node, &alice, page).1.contains("secret/plans"));
        node.ask(&format!("GET {page}")).expect(404);
    }
    assert!(browse_as(&node, &alice, "/activity").1.contains("Pulls"));
    assert!(browse_as(&node, &alice, "/disk").1.contains("Everything is in use"));
    node.send("GET /nodes", &[("cookie", &bob)], "").expect(404);
    let nodes = node.send("GET /nodes", &[("cookie", &alice)], "").expect(200);
    assert!(nodes.header("content-security-policy").contains("connect-src 'self'"));
    let nodes = text(&nodes);
    assert!(nodes.contains("This node works alone") && nodes.contains("href=\"/nodes\""), "{nodes}");
    let script = nodes.split("script src=\"").nth(1).unwrap().split('"').next().unwrap();
    assert!(
        node.ask(&format!("GET {script}")).expect(200).header("content-type").starts_with("text/javascript")
    );
}

#[test]
fn old_tags_are_deleted_after_a_preview() {
    let node = guarded();
    let (alice, bob) = (log_in(&node, "alice", "secret"), log_in(&node, "bob", "hunter2"));
    for tag in ["v2", "v3"] {
        node.simulation.block_on(node.simulation.runtime().clock.sleep(std::time::Duration::from_secs(60)));
        let headers = [("content-type", OCI_MANIFEST), ("authorization", ALICE)];
        node.send(&format!("PUT /v2/team/app/manifests/{tag}"), &headers, manifest(tag)).expect(201);
    }
    let path = "/retention?repository=team/app";
    let (_, page) = browse_as(&node, &alice, path);
    assert!(page.contains("all tags stay") && !page.contains("would be deleted"), "{page}");
    let (_, page) = browse_as(&node, &alice, &format!("{path}&keep=1"));
    for part in ["2 tags would be deleted, and 1 kept", "app:v1", "app:v2", "Delete 2 tags"] {
        assert!(page.contains(part), "{part}: {page}");
    }
    assert!(!browse_as(&node, &bob, &format!("{path}&keep=1")).1.contains("Delete old"));
    node.send("GET /retention?repository=secret/plans", &[("cookie", &bob)], "").expect(404);
    let send = |cookie: &str, form: &'static str| node.send("POST /retention", &[("cookie", cookie)], form);
    send(&bob, "repository=team/app&keep=1").expect(403);
    send(&alice, "repository=team/app&keep=&days=").expect(400);
    send(&alice, "repository=team/app&keep=x").expect(400);
    assert_eq!(
        send(&alice, "repository=team/app&keep=1").expect(303).header("location"),
        "/repositories/team/app"
    );
    let tags = node.ask_as(ALICE, "GET /v2/team/app/tags/list").expect(200).json();
    assert_eq!(tags["tags"], serde_json::json!(["v3"]));
    let (_, page) = browse_as(&node, &alice, path);
    assert!(page.contains("2 of 3 manifests") && page.contains("its tag was removed"), "{page}");
}
