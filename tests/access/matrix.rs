//! Every route, with every kind of credential, before and after every kind of revocation, and under every
//! kind of trust policy.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use dockless_oci::Digest;
use dockless_testkit::client::basic;
use dockless_testkit::{Machine, tier};

use super::credentials::Origin::{
    Administrator, Anonymous, ConfiguredKey, DerivedToken, FileUser, OpenId, OrganisationRobot, Password,
    PullToken, Token, UserRobot,
};
use super::credentials::{Credential, Form, Origin};
use super::policies::Policy;
use super::routes::{self, Level, Request, Route};
use super::signature::sign;
use super::site::{PASSWORD, Site, text};
use super::until;

/// All that belongs to `alice`.
const OF_ALICE: &[Origin] = &[Password, Token, DerivedToken, PullToken, UserRobot, ConfiguredKey];

/// Checks that each credential is allowed exactly what its `level` says. With a `stride` above 1, each tries only some routes
/// of each protocol: always the first, and otherwise others than the credential before it.
pub(super) async fn sweep(
    site: &Site,
    credentials: &[Credential],
    stride: usize,
    level: impl Fn(&Credential) -> Level,
) {
    let (routes, mut sent) = (routes::all(), 0_u32);
    let mut wrong: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (number, credential) in credentials.iter().enumerate() {
        let (Credential { origin, form, .. }, mut shown) = (credential, credential.clone());
        if *form == Form::RefreshToken {
            let tokens = site
                .exchange(*origin, &format!("grant_type=refresh_token&refresh_token={}", shown.secret))
                .await;
            shown.secret = tokens["token"].as_str().unwrap_or("refused").to_owned();
        }
        let (protocols, limit) = form.reach();
        for protocol in protocols.split(' ') {
            // These robots have no buckets.
            let limit = if protocol == "oss" && credential.name.contains('+') { Level::Login } else { limit };
            for (index, route) in routes.iter().filter(|route| route.protocol == protocol).enumerate() {
                // Signed files are no images, so no scan is required of them.
                let is_refused =
                    site.policy.is_some_and(|policy| policy != Policy::Scans || protocol != "files");
                // A request for a torrent file with a token ends with 400 before any content is read.
                let reads_nothing = route.template.ends_with("/torrent")
                    && matches!(form, Form::RegistryToken | Form::RefreshToken);
                let needs_if_refused = route.needs_if_refused.filter(|_| is_refused && !reads_nothing);
                let is_sampled =
                    index == 0 || needs_if_refused.is_some() || (index + number).is_multiple_of(stride);
                if !is_sampled || (route.needs == Level::Nothing && *form != Form::None) {
                    continue;
                }
                // No robot has volumes, and a token reaches them only if it names them.
                let is_foreign = route.template.contains("/volume")
                    && (credential.name.contains('+') || *origin == PullToken);
                let limit = if is_foreign { Level::Login } else { limit };
                let expected = needs_if_refused.unwrap_or(route.needs) <= level(credential).min(limit)
                    && (route.needs != Level::Login || *origin != Anonymous);
                sent += 1;
                let (allowed, status) = ask(site, route, &shown, sent).await;
                if allowed != expected || status >= 500 {
                    wrong
                        .entry(&route.template)
                        .or_default()
                        .push(format!("{origin:?} as {form:?}: {status}, allowed: {allowed}"));
                }
            }
        }
    }
    let lines: Vec<_> =
        wrong.iter().map(|(route, cells)| format!("{route}\n    {}", cells.join("; "))).collect();
    assert!(sent > 0 && lines.is_empty(), "unexpected results among {sent}:\n{}", lines.join("\n"));
}

/// Whether a request gets past access control, and its status.
async fn ask(site: &Site, route: &Route, credential: &Credential, serial: u32) -> (bool, u16) {
    let Credential { origin, form, name, secret } = credential;
    let (missing, login) = (Digest::sha256(b"missing"), name.replace('+', "%2B"));
    let mut template =
        route.template.replace("{repository}", "{owner}/app").replace("{organisation}/", "{owner}/");
    for (placeholders, value) in [
        ("{owner}", origin.owner()),
        ("{tag} {user} {team} {token} {organisation} {volume} {rule}", "none"),
        ("{kind}", "retention"),
        ("{reference}", "1"),
        ("{digest}", missing.as_str()),
        ("{layer}", site.image.layers[0].digest.hex()),
        ("{manifest}", site.image.manifest.digest.hex()),
        ("{login}", &login),
        ("{secret}", secret),
    ] {
        template =
            placeholders.split(' ').fold(template, |text, placeholder| text.replace(placeholder, value));
    }
    // In a swarm, each member has volumes of its own.
    let site = if template.contains("/volumes | shows") { site } else { site.next() };
    let mut request = Request::parse(&template);
    if route.protocol == "ndn" {
        return (sends_segment(site, &request.target).await, 0);
    }
    let mut header = |name: &str, value| drop(request.headers.insert(name.to_owned(), value));
    match form {
        Form::None | Form::TorrentLink => {}
        Form::Basic => header("authorization", basic(name, secret)),
        Form::Bearer | Form::RegistryToken | Form::RefreshToken => {
            header("authorization", format!("Bearer {secret}"))
        }
        Form::V1Token => header("authorization", secret.clone()),
        Form::Session => {
            let port = site.guest.as_ref().map_or(site.node.client(), Machine::client).address().port();
            header(
                "cookie",
                format!("dockless-{port}={}", secret.split_once('=').map_or("", |(_, value)| value)),
            );
        }
        Form::Signature | Form::PresignedUrl => {
            sign(&mut request, (name, secret), *form == Form::PresignedUrl)
        }
    }
    // Each request is that of another client behind a proxy, so that revoked passwords are not delayed.
    request.headers.insert("x-forwarded-for".into(), Ipv4Addr::from_bits((10 << 24) + serial).to_string());
    // A guest has its own health and metrics, and speaks no older protocols.
    let is_passed_on = ["login", "registry", "rest", "console"].contains(&&*route.protocol)
        && !["/metrics", "/torrent", " /volume/"].iter().any(|part| route.template.contains(part))
        && route.template != "GET /volume";
    let client = match &site.guest {
        Some(guest) if is_passed_on => guest.client(),
        _ if route.protocol == "s3" => site.objects.clone(),
        _ => site.node.client(),
    };
    let response = request.send(&client).await;
    let is_hidden = route.protocol == "console" && request.method == "GET" && response.status == 404;
    let is_refused = is_hidden || [401, 403, 422].contains(&response.status);
    (
        request
            .shows
            .map_or(!is_refused, |parts| parts.split(" or ").any(|part| text(&response).contains(part))),
        response.status,
    )
}

/// Whether an Interest for the layer is answered with its data.
pub(super) async fn sends_segment(site: &Site, repository: &str) -> bool {
    crate::ndn::sends_segment(site.ndn_port, repository, &site.image.layers[0]).await
}

/// A node with all credentials.
struct Matrix(Site, Vec<Credential>);

impl Matrix {
    /// The credentials are used once, so that whatever the node caches about them is there.
    async fn new() -> Self {
        let site = Site::start().await;
        let credentials = site.credentials("1d").await;
        sweep(&site, &credentials, usize::MAX, |credential| credential.origin.level()).await;
        Self(site, credentials)
    }

    async fn after(commands: &[&str]) -> Self {
        let matrix = Self::new().await;
        for command in commands {
            matrix.0.run(command);
        }
        matrix
    }

    /// Checks that the credentials of some origins have only the level `left`, and that all others are unaffected.
    async fn expect(&self, affected: &[Origin], left: Level) {
        let level = |one: &Credential| if affected.contains(&one.origin) { left } else { one.origin.level() };
        sweep(&self.0, &self.1, tier::count(16, 1), level).await;
    }
}

#[tokio::test]
async fn each_credential_allows_exactly_what_was_granted() {
    let Matrix(site, credentials) = Matrix::new().await;
    sweep(&site, &credentials, 1, |credential| credential.origin.level()).await;
}

#[tokio::test]
async fn a_guest_allows_exactly_what_its_member_does() {
    let site = Site::start_with_guest().await;
    let credentials = site.credentials("1d").await;
    sweep(&site, &credentials, tier::count(3, 1), |credential| credential.origin.level()).await;
}

/// The whole matrix, then each kind of revocation, with each request at another member than the one before.
async fn sweep_members(group: &str) {
    let site = Site::start_group(group).await;
    let credentials = site.credentials("1d").await;
    sweep(&site, &credentials, 1, |credential| credential.origin.level()).await;
    let (mut revoked, sessions) = (Vec::<Origin>::new(), |one: &&Credential| one.form == Form::Session);
    for credential in credentials.iter().filter(sessions).filter(|one| one.origin == Administrator) {
        site.form(&credential.secret, "/logout", "").await.expect(303);
    }
    for (command, origins) in [
        ("user password alice", &[Password][..]),
        ("user unlink olga", &[OpenId][..]),
        ("user set alice --disabled true", OF_ALICE),
        ("user rm root", &[Administrator][..]),
    ] {
        site.run(command);
        revoked.extend(origins);
        let level = |one: &Credential| {
            let is_logged_out = one.origin == Administrator && one.form == Form::Session;
            if is_logged_out || revoked.contains(&one.origin) { Level::Nothing } else { one.origin.level() }
        };
        sweep(&site, &credentials, 16, level).await;
    }
}

#[tokio::test]
#[ignore = "long: the whole matrix on three nodes"]
async fn every_member_of_a_swarm_allows_the_same() {
    sweep_members("swarm").await;
}

#[tokio::test]
#[ignore = "long: the whole matrix on three nodes"]
async fn every_member_of_a_cluster_allows_the_same() {
    sweep_members("cluster").await;
}

async fn sweep_under(policy: Policy) {
    let site = Site::start().await;
    // No torrent link is issued for a refused image.
    let credentials = site.credentials("1d").await;
    sweep(&site.with_policy(policy), &credentials, tier::count(16, 1), |one| one.origin.level()).await;
}

#[tokio::test]
async fn no_credential_pulls_an_unsigned_image() {
    sweep_under(Policy::Signatures).await;
}

#[tokio::test]
async fn no_credential_pulls_a_plain_image_where_encryption_is_required() {
    sweep_under(Policy::Encryption).await;
}

#[tokio::test]
async fn no_credential_pulls_an_image_that_fails_its_scan() {
    sweep_under(Policy::Scans).await;
}

#[tokio::test]
async fn disabling_a_user_revokes_all_of_the_user() {
    let matrix = Matrix::after(&["user set alice --disabled true", "user set olga --disabled true"]).await;
    matrix.expect(&[OF_ALICE, &[OpenId]].concat(), Level::Nothing).await;
}

#[tokio::test]
async fn removing_a_user_is_final_even_if_the_name_returns() {
    let matrix =
        Matrix::after(&["user rm alice", "user rm olga", "user rm root", "user add root --administrator"])
            .await;
    matrix.expect(&[OF_ALICE, &[OpenId, Administrator]].concat(), Level::Nothing).await;
}

#[tokio::test]
async fn a_new_password_or_an_unlink_revokes_what_that_login_gave() {
    Matrix::after(&["user password alice", "user unlink olga"])
        .await
        .expect(&[Password, OpenId], Level::Nothing)
        .await;
}

#[tokio::test]
async fn a_changed_or_removed_line_of_the_password_file_revokes() {
    let matrix = Matrix::new().await;
    for (file, password) in
        [("fred:$2y$05$pmSmFUWRsxz8WqigIjVXquFkHN1JWSYnpOqQZBRRpAqEfR2f.0k06", PASSWORD), ("", "secret")]
    {
        matrix.0.write("users", file.as_bytes());
        until("the file is read", async || {
            matrix.0.client("fred", password).get("/v2/").send().await.status == 401
        })
        .await;
        matrix.expect(&[FileUser], Level::Nothing).await;
    }
}

#[tokio::test]
async fn deleting_a_token_revokes_what_was_made_with_it() {
    let matrix = Matrix::new().await;
    for token in matrix.0.run("token ls")["tokens"]
        .as_array()
        .unwrap()
        .iter()
        .filter(|token| token["name"] != "derived")
    {
        matrix.0.run(&format!("token rm {}", token["id"].as_str().unwrap()));
    }
    matrix.expect(&[Token, DerivedToken, PullToken, UserRobot, OrganisationRobot], Level::Nothing).await;
}

#[tokio::test]
async fn the_expiry_of_a_token_revokes_what_was_made_with_it() {
    let site = Site::start().await;
    let credentials = site.credentials("10s").await;
    let last = credentials.iter().rfind(|credential| credential.form == Form::Basic).unwrap();
    let holder = site.client(&last.name, &last.secret);
    until("the last token expires", async || holder.get("/v2/").send().await.status == 401).await;
    Matrix(site, credentials)
        .expect(&[Token, DerivedToken, UserRobot, OrganisationRobot], Level::Nothing)
        .await;
}

#[tokio::test]
async fn a_logout_revokes_its_session_also_after_a_restart() {
    let Matrix(site, credentials) = Matrix::new().await;
    let other_browser = site.session("alice", PASSWORD).await;
    for credential in credentials.iter().filter(|credential| credential.form == Form::Session) {
        site.form(&credential.secret, "/logout", "").await.expect(303);
    }
    let site = site.restart();
    let level =
        |one: &Credential| if one.form == Form::Session { Level::Nothing } else { one.origin.level() };
    sweep(&site, &credentials, tier::count(16, 1), level).await;
    site.node.client().get("/account").header("cookie", other_browser).send().await.expect(200);
}

#[tokio::test]
async fn losing_a_role_leaves_only_the_login() {
    let matrix = Matrix::after(&["user set root --administrator false"]).await;
    for member in [
        "acme/members/alice",
        "s3/members/alice",
        "volumes/members/alice",
        "acme/members/olga",
        "volumes/members/olga",
    ] {
        matrix
            .0
            .client("setup", PASSWORD)
            .delete(&format!("/api/v1/organisations/{member}"))
            .send()
            .await
            .expect(200);
    }
    matrix
        .expect(
            &[Administrator, OpenId, Password, Token, DerivedToken, PullToken, ConfiguredKey],
            Level::Login,
        )
        .await;
}

#[tokio::test]
async fn removing_an_organisation_revokes_its_robots() {
    let mut matrix = Matrix::after(&["org rm acme", "org rm s3"]).await;
    matrix.1.retain(|credential| credential.origin == OrganisationRobot);
    matrix.expect(&[OrganisationRobot], Level::Nothing).await;
}

#[tokio::test]
async fn making_a_repository_private_revokes_anonymous_access() {
    let site = Site::start().await;
    site.run("public add acme/**");
    site.run("public add s3/**");
    site.run("public add volumes/**");
    // NDN comes first each time: it must not depend on an HTTP request that reads the accounts.
    let site = site.restart();
    assert!(sends_segment(&site, "acme/app").await);
    let mut credentials = site.read_only_forms(Anonymous, "", "").await;
    credentials.push(Credential::anonymous());
    sweep(&site, &credentials, 1, |_| Level::Pull).await;
    site.run("public rm s3/**");
    site.run("public rm volumes/**");
    site.run("public rm acme/**");
    assert!(!sends_segment(&site, "acme/app").await);
    sweep(&site, &credentials, 1, |_| Level::Nothing).await;
}
