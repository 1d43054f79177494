//! Every kind of credential: where it comes from, and the forms in which clients show it.

use serde_json::{Value, json};

use super::routes::Level;
use super::site::{PASSWORD, Site, between, cookie, post, text};

/// What registry tokens are asked for.
const SCOPES: &str = "scope=registry:catalog:*&scope=repository:s3/oss:*&scope=repository:{owner}/app:*\
                      &scope=repository:{owner}/none:*&scope=repository:{owner}/pubkeys:*\
                      &scope=repository:volumes/none:*";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    Anonymous,
    Administrator,
    FileUser,
    OpenId,
    /// This and the following ones are those of `alice`.
    Password,
    Token,
    /// Made with `Token`.
    DerivedToken,
    /// Made in the console, for pulling, without naming repositories.
    PullToken,
    UserRobot,
    ConfiguredKey,
    /// Of `acme`, and for object storage of `s3`.
    OrganisationRobot,
}

impl Origin {
    pub(super) fn level(self) -> Level {
        match self {
            Self::Anonymous => Level::Nothing,
            Self::Administrator => Level::Administer,
            Self::PullToken => Level::Pull,
            Self::UserRobot => Level::Delete,
            Self::OrganisationRobot => Level::Push,
            _ => Level::Own,
        }
    }

    /// The namespace in which it has that level.
    pub(super) fn owner(self) -> &'static str {
        if self == Self::UserRobot { "alice" } else { "acme" }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Form {
    None,
    Basic,
    Bearer,
    RegistryToken,
    RefreshToken,
    V1Token,
    Session,
    TorrentLink,
    Signature,
    PresignedUrl,
}

impl Form {
    /// The sections of `routes.txt` in which it can be used, and the most that it allows.
    pub(super) fn reach(self) -> (&'static str, Level) {
        match self {
            Self::None => ("registry rest v1 appc files oss console s3 ndn", Level::Pull),
            Self::Basic => ("login registry rest v1 appc files oss", Level::Administer),
            Self::Bearer => ("registry rest v1 appc files oss", Level::Administer),
            Self::RegistryToken | Self::RefreshToken => ("registry rest v1 appc files oss", Level::Delete),
            Self::V1Token => ("v1", Level::Pull),
            Self::Session => ("console", Level::Administer),
            Self::TorrentLink => ("torrent", Level::Pull),
            Self::Signature | Self::PresignedUrl => ("s3", Level::Delete),
        }
    }
}

#[derive(Clone)]
pub(super) struct Credential {
    pub(super) origin: Origin,
    pub(super) form: Form,
    /// The user, or the id of an access key.
    pub(super) name: String,
    pub(super) secret: String,
}

impl Credential {
    fn new(origin: Origin, form: Form, name: &str, secret: &str) -> Self {
        Self { origin, form, name: name.to_owned(), secret: secret.to_owned() }
    }

    pub(super) fn anonymous() -> Self {
        Self::new(Origin::Anonymous, Form::None, "", "")
    }
}

impl Site {
    /// All origins in all their forms. Tokens other than the console's expire after `lifetime`.
    pub(super) async fn credentials(&self, lifetime: &str) -> Vec<Credential> {
        let session = cookie(&self.openid("olga").await.expect(303));
        let mut all =
            vec![Credential::anonymous(), Credential::new(Origin::OpenId, Form::Session, "olga", &session)];
        all.extend(keys(Origin::ConfiguredKey, &json!({ "id": "configured", "signing_secret": PASSWORD })));
        for (origin, user) in
            [(Origin::Administrator, "root"), (Origin::FileUser, "fred"), (Origin::Password, "alice")]
        {
            all.extend(self.forms(origin, user, PASSWORD).await);
        }
        let session = self.session("alice", PASSWORD).await;
        let page = self.form(&session, "/account", "do=token&name=pull&repositories=&permission=pull").await;
        all.extend(self.forms(Origin::PullToken, "alice", between(&text(&page), "<pre><code>", "<")).await);
        let add = |words: &str| self.run(&format!("token add ci --expires {lifetime} --for {words}"));
        all.extend(keys(Origin::OrganisationRobot, &add("s3 --robot --grant s3/**=push")));
        let token = add("alice");
        let holder = self.client("alice", token["token"].as_str().unwrap());
        let derived = post(&holder, "tokens", json!({ "name": "derived" })).await;
        for (origin, made) in [
            (Origin::Token, token),
            (Origin::DerivedToken, derived),
            (Origin::UserRobot, add("alice --robot --grant alice/**=delete")),
            (Origin::OrganisationRobot, add("acme --robot --grant acme/**=push")),
        ] {
            all.extend(
                self.forms(origin, made["user"].as_str().unwrap(), made["token"].as_str().unwrap()).await,
            );
            if made["user"] == "alice" {
                all.extend(keys(origin, &made));
            }
        }
        all
    }

    /// A password or token, and all that it can be exchanged for.
    async fn forms(&self, origin: Origin, user: &str, password: &str) -> Vec<Credential> {
        let grant = format!("grant_type=password&username={user}&password={password}&access_type=offline");
        let tokens = self.exchange(origin, &grant).await;
        let mut all = self.read_only_forms(origin, user, password).await;
        let mut add = |form, secret: &str| all.push(Credential::new(origin, form, user, secret));
        add(Form::Basic, password);
        add(Form::RegistryToken, tokens["token"].as_str().unwrap());
        add(Form::RefreshToken, tokens["refresh_token"].as_str().unwrap());
        add(Form::Session, &self.session(user, password).await);
        if password != PASSWORD {
            add(Form::Bearer, password);
        }
        all
    }

    /// What anybody gets who may pull. Without a user and a password, the caller is anonymous.
    pub(super) async fn read_only_forms(
        &self,
        origin: Origin,
        user: &str,
        password: &str,
    ) -> Vec<Credential> {
        let (client, owner) = (self.client(user, password), origin.owner());
        let v1 = client.get(&format!("/v1/repositories/{owner}/app/images")).send().await.expect(200);
        let torrent = client.get(&format!("/v2/{owner}/app/manifests/1/torrent")).send().await.expect(200);
        vec![
            Credential::new(origin, Form::V1Token, user, v1.header("x-docker-token").unwrap()),
            Credential::new(origin, Form::TorrentLink, user, between(&text(&torrent), "/torrents/", "/")),
        ]
    }

    /// The response of the token endpoint.
    pub(super) async fn exchange(&self, origin: Origin, grant: &str) -> Value {
        self.form("", "/v2/token", &format!("{grant}&{}", SCOPES.replace("{owner}", origin.owner())))
            .await
            .json()
    }
}

fn keys(origin: Origin, made: &Value) -> [Credential; 2] {
    let [id, secret] = ["id", "signing_secret"].map(|key| made[key].as_str().unwrap());
    [Form::Signature, Form::PresignedUrl].map(|form| Credential::new(origin, form, id, secret))
}
