//! What users change, and the requests for it.

use std::collections::BTreeSet;

use bytes::Bytes;
use dockless_oci::Algorithm;
use dockless_testkit::image::index;
use dockless_testkit::push::with_parameter;
use dockless_testkit::{Content, Image, ImageBuilder, Response};
use serde_json::{Value, json};

use crate::Checked;
use crate::front::FRONT;
use crate::host::{Caller, Host, PORT};
use crate::plan::{APP, EXPIRING, FrontKind, IMMUTABLE, Setup};

/// The first images are independent of each other, apart from one layer. Then come a referrer and an index.
pub(crate) const PLAIN_IMAGES: usize = 4;
pub(crate) const IMAGES: usize = 6;
pub(crate) const REFERRER: usize = 4;
pub(crate) const INDEX: usize = 5;

/// The image in the index.
pub(crate) const PLATFORM: usize = 1;

/// The password of the user who is removed and added again.
const PASSWORD: &str = "correct horse";

const QUOTAS: &str = "settings/rules/storage.quotas";
const OWN_RULES: &str = "organisations/acme/rules/immutable";

/// No image is signed with it.
const PUBLIC_KEY: &str = "-----BEGIN PUBLIC KEY-----
MFkwEwYHKoZIzj0CAQYIKoZIzj0DAQcDQgAEfmQ2VtlE2M+OyGE1Uco/HWGJ67Aa
8t/JeZJQhLc42s0cZD4lqjpdqvUfZxZpbhwero7xFub75TIJV08uvG/0yA==
-----END PUBLIC KEY-----";

pub(crate) fn images() -> Vec<Image> {
    let base = Content::random(100, 2_000);
    // The larger layers travel in pieces.
    let layers =
        |number: u64| vec![base.clone(), Content::random(number, [1_000, 150_000][number as usize % 2])];
    let mut images: Vec<_> = (0..PLAIN_IMAGES as u64)
        .map(|number| ImageBuilder::new(number).with_layers(layers(number)).build())
        .collect();
    images.push(
        ImageBuilder::new(9).artifact("application/vnd.example.note").subject(&images[0].manifest).build(),
    );
    let manifest = index(Algorithm::Sha256, &[&images[1].manifest], &json!({}));
    images.push(Image { manifest, ..images[1].clone() });
    images
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Upload {
    Whole,
    Chunks,
    /// From another repository, if that has the blob.
    Mount,
}

/// Something that is allowed or not, independently of the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Right {
    /// An access rule names the user.
    ByRule(&'static str),
    ByTeam(&'static str),
    AsOwner,
    AsAdministrator,
    Public,
    Enabled,
    Exists,
    Organisation,
    /// It is never given again.
    Token,
}

impl Right {
    pub(crate) const RULES: [Self; 2] = [Self::ByRule("bob"), Self::ByRule("carol")];
    pub(crate) const TEAM: [Self; 2] = [Self::ByTeam("bob"), Self::ByTeam("carol")];
    pub(crate) const ALL: [Self; 11] = [
        Self::Exists,
        Self::Organisation,
        Self::RULES[0],
        Self::RULES[1],
        Self::TEAM[0],
        Self::TEAM[1],
        Self::AsOwner,
        Self::AsAdministrator,
        Self::Public,
        Self::Enabled,
        Self::Token,
    ];
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    Push {
        repository: &'static str,
        tag: &'static str,
        image: usize,
        upload: Upload,
    },
    SetTag {
        repository: &'static str,
        tag: &'static str,
        image: usize,
    },
    DeleteTag {
        repository: &'static str,
        tag: &'static str,
        by_rest: bool,
    },
    DeleteManifest {
        repository: &'static str,
        image: usize,
        by_rest: bool,
    },
    /// Of the last layer.
    DeleteBlob {
        repository: &'static str,
        image: usize,
        by_rest: bool,
    },
    CancelUpload(&'static str),
    RemoveRepository(&'static str),
    Prune(&'static str),
    Scan(&'static str),
    RunRule,
    /// One rule of the settings alone. It concerns no repository of a plan, because quotas are approximate in a swarm.
    AddQuota(&'static str),
    EditQuota(&'static str),
    RemoveQuota,
    UndoSettings,
    /// A rule of an owner. It concerns no repository of a plan either.
    AddOwnRule,
    EditOwnRule,
    RemoveOwnRule,
    Right {
        right: Right,
        is_given: bool,
    },
    RemoveRule,
    RemoveTeam,
    /// A personal token, and a robot whose permissions are then changed.
    AddToken,
    Link,
    Unlink,
}

/// The users of one registry: a group, or the single node that it is compared with.
pub(crate) struct Users {
    pub(crate) setup: Setup,
    pub(crate) images: Vec<Image>,
    /// The name, id and secret of each token; empty while the registry needs no logins.
    tokens: Vec<(&'static str, String, String)>,
}

impl Users {
    pub(crate) fn new(setup: &Setup) -> Self {
        Self { setup: setup.clone(), images: images(), tokens: Vec::new() }
    }

    pub(crate) fn have_logins(&self) -> bool {
        !self.tokens.is_empty()
    }

    /// That of the token with this name.
    pub(crate) fn secret(&self, name: &str) -> Option<&str> {
        self.tokens.iter().find(|(token, ..)| *token == name).map(|(_, _, secret)| secret.as_str())
    }

    pub(crate) fn caller(&self, name: &str) -> Caller {
        let login = match self.secret(name) {
            Some(secret) => Some((if name == "ci" { "root" } else { name }, secret)),
            None => (name == "erin").then_some((name, PASSWORD)),
        };
        Caller::Client(login.map(|(user, secret)| dockless_testkit::client::basic(user, secret)))
    }

    /// The settings of the registry, with an access rule for these users.
    pub(crate) fn settings(&self, has_logins: bool, by_rule: &BTreeSet<String>) -> Value {
        let Setup { has_retention, has_immutable_tags, has_quota, has_policy, front, .. } = self.setup;
        let sections = [
            (true, "# Empty settings are refused.".to_owned()),
            (has_logins, "access.accounts = true".to_owned()),
            (
                !by_rule.is_empty(),
                format!(
                    "[[access.rules]]\nusers = {}\nrepositories = ['vault/**']\nactions = ['pull']",
                    json!(by_rule)
                ),
            ),
            (has_retention, format!("[[gc.retention]]\nrepositories = '{EXPIRING}'\nkeep_newest = 1")),
            (has_immutable_tags, format!("[[tags.immutable]]\nrepositories = '{IMMUTABLE}'\ntags = 'v*'")),
            (
                front == Some(FrontKind::Target),
                format!(
                    "[[replication]]\nname = 'out'\nto = 'http://10.0.0.{FRONT}:{PORT}'\nrepositories = ['{APP}']\ndelete = true"
                ),
            ),
            (has_quota, "[[storage.quotas]]\nrepositories = 'team/small'\nbytes = '1B'".to_owned()),
            (has_policy, format!("[[trust.policy]]\nrepositories = 'team/signed'\nkeys = [{PUBLIC_KEY:?}]")),
        ];
        json!({ "text": Vec::from_iter(sections.into_iter().filter(|(is_set, _)| *is_set).map(|(_, text)| text)).join("\n") })
    }

    /// Turns logins on, and gives all rights.
    pub(crate) async fn require_logins(&mut self, host: &Host) -> Checked {
        host.must("POST", "settings", self.settings(true, &BTreeSet::new())).await?;
        for name in ["root", "bob", "carol", "dave", "frank"] {
            host.must("POST", "users", json!({ "name": name, "administrator": name == "root" })).await?;
        }
        for name in ["root", "ci", "bob", "carol", "dave", "frank"] {
            let owner = if name == "ci" { "root" } else { name };
            let token = host.must("POST", "tokens", json!({ "owner": owner, "name": name })).await?;
            let [id, secret] = ["id", "token"].map(|field| token[field].as_str().unwrap().to_owned());
            self.tokens.push((name, id, secret));
        }
        for name in ["acme", "labs"] {
            host.must("POST", "organisations", json!({ "name": name, "owner": "root" })).await?;
        }
        for user in ["bob", "carol"] {
            host.must("POST", &format!("organisations/acme/members/{user}"), json!({ "role": "member" }))
                .await?;
        }
        for right in Right::ALL {
            let response = self.set_right(host, right, true).await;
            if response.status != 200 {
                return Err(format!("{right:?} cannot be given: {}", crate::host::shown(&response)));
            }
        }
        Ok(())
    }

    /// The response to the last request, or to the first that failed.
    pub(crate) async fn change(&self, host: &Host, change: Change) -> Response {
        let digest = |image: usize| self.images[image].manifest.digest.clone();
        let delete = async |by_rest: bool, repository: &str, item: String| match by_rest {
            true => host.admin("DELETE", &format!("repositories/{repository}/{item}"), Value::Null).await,
            false => {
                self.send(
                    host,
                    "DELETE",
                    &format!("/v2/{repository}/{}", item.replace("tags/", "manifests/")),
                    None,
                )
                .await
            }
        };
        let post = async |path: &str, body: Value| host.admin("POST", path, body).await;
        let quota = |repository| json!({ "value": { "name": "full", "repositories": format!("{repository}/spare"), "bytes": "1B" } });
        let own_rule =
            |tags| json!({ "value": { "name": "kept", "repositories": "acme/spare", "tags": tags } });
        let remove = async |path: &str| host.admin("DELETE", path, Value::Null).await;
        match change {
            Change::Push { repository, tag, image, upload } => {
                self.push(host, repository, tag, image, upload).await
            }
            Change::SetTag { repository, tag, image } => {
                post(
                    &format!("repositories/{repository}/tags"),
                    json!({ "tag": tag, "digest": digest(image) }),
                )
                .await
            }
            Change::DeleteTag { repository, tag, by_rest } => {
                delete(by_rest, repository, format!("tags/{tag}")).await
            }
            Change::DeleteManifest { repository, image, by_rest } => {
                delete(by_rest, repository, format!("manifests/{}", digest(image))).await
            }
            Change::DeleteBlob { repository, image, by_rest } => {
                delete(
                    by_rest,
                    repository,
                    format!("blobs/{}", self.images[image].layers.last().unwrap().digest),
                )
                .await
            }
            // One by its client, and one by the operator.
            Change::CancelUpload(repository) => {
                let target = format!("/v2/{repository}/blobs/uploads/");
                let begun = self.send(host, "POST", &target, None).await;
                if begun.status != 202 {
                    return begun;
                }
                let cancelled = self.send(host, "DELETE", &begun.location(), None).await;
                self.send(host, "POST", &target, None).await;
                remove(&format!("uploads?repository={repository}")).await;
                cancelled
            }
            Change::RemoveRepository(repository) => loop {
                let response = remove(&format!("repositories?name={repository}")).await;
                if response.status != 200 || response.json()["complete"] == true {
                    return response;
                }
            },
            Change::Prune(repository) => post("prune", json!({ "repository": repository, "keep": 1 })).await,
            Change::Scan(repository) => {
                post(&format!("repositories/{repository}/scans/latest"), Value::Null).await
            }
            Change::RunRule => post("replication", json!({ "name": "none" })).await,
            Change::AddQuota(repository) => post(QUOTAS, quota(repository)).await,
            Change::EditQuota(repository) => post(&format!("{QUOTAS}/full"), quota(repository)).await,
            Change::RemoveQuota => remove(&format!("{QUOTAS}/full")).await,
            Change::UndoSettings => post("settings/undo", json!({})).await,
            Change::AddOwnRule => post(OWN_RULES, own_rule("v*")).await,
            Change::EditOwnRule => post(&format!("{OWN_RULES}/kept"), own_rule("*")).await,
            Change::RemoveOwnRule => remove(&format!("{OWN_RULES}/kept")).await,
            Change::Right { right, is_given } => self.set_right(host, right, is_given).await,
            Change::RemoveRule => post("settings", self.settings(true, &BTreeSet::new())).await,
            Change::RemoveTeam => remove("organisations/acme/teams/web").await,
            Change::AddToken => {
                let grants = |permission| json!([{ "repositories": "bob/spare", "permission": permission }]);
                let robot = json!({ "owner": "bob", "name": "ci", "robot": true, "grants": grants("pull") });
                for token in [json!({ "owner": "bob", "name": "laptop" }), robot] {
                    let response = post("tokens", token).await;
                    if response.status >= 500 {
                        return response;
                    }
                }
                post("tokens/bob+ci", json!({ "grants": grants("push") })).await
            }
            Change::Link => post("users/bob/identity", json!({ "subject": "1" })).await,
            Change::Unlink => remove("users/bob/identity").await,
        }
    }

    /// A request of the administrator's client.
    pub(crate) async fn send(
        &self,
        host: &Host,
        method: &str,
        target: &str,
        content: Option<&Content>,
    ) -> Response {
        let (media_type, body) =
            content.map_or(("*/*", Bytes::new()), |one| (&one.media_type, one.bytes.clone()));
        host.send(
            &self.caller("root"),
            method,
            target,
            &[("content-type", media_type), ("accept", "*/*")],
            body,
        )
        .await
    }

    async fn push(
        &self,
        host: &Host,
        repository: &str,
        tag: &str,
        number: usize,
        upload: Upload,
    ) -> Response {
        let image = &self.images[number];
        for blob in image.blobs() {
            let response = self.push_blob(host, repository, blob, upload).await;
            if response.status >= 300 {
                return response;
            }
        }
        if image.manifest.media_type.contains("index") {
            let platform = &self.images[1].manifest;
            let target = format!("/v2/{repository}/manifests/{}", platform.digest);
            let response = self.send(host, "PUT", &target, Some(platform)).await;
            if response.status >= 500 || [400, 413].contains(&response.status) {
                return response;
            }
        }
        self.send(host, "PUT", &format!("/v2/{repository}/manifests/{tag}"), Some(&image.manifest)).await
    }

    async fn push_blob(&self, host: &Host, repository: &str, blob: &Content, upload: Upload) -> Response {
        let (blobs, digest) = (format!("/v2/{repository}/blobs"), &blob.digest);
        let known = self.send(host, "HEAD", &format!("{blobs}/{digest}"), None).await;
        let begun = match upload {
            _ if known.status == 200 => return known,
            Upload::Whole => {
                return self
                    .send(host, "POST", &format!("{blobs}/uploads/?digest={digest}"), Some(blob))
                    .await;
            }
            Upload::Chunks => self.send(host, "POST", &format!("{blobs}/uploads/"), None).await,
            Upload::Mount => {
                self.send(host, "POST", &format!("{blobs}/uploads/?mount={digest}&from={APP}"), None).await
            }
        };
        if begun.status != 202 {
            return begun;
        }
        match self.send(host, "PATCH", &begun.location(), Some(blob)).await {
            sent if sent.status == 202 => {
                self.send(host, "PUT", &with_parameter(&sent.location(), &format!("digest={digest}")), None)
                    .await
            }
            failed => failed,
        }
    }

    /// Lists of users are read and written again, as an administrator does.
    pub(crate) async fn set_right(&self, host: &Host, right: Right, is_given: bool) -> Response {
        let edited = |lists: Vec<&Value>, user: &str| {
            let names = lists.into_iter().flat_map(|list| list.as_array()).flatten().flat_map(Value::as_str);
            let others = names.filter(|name| *name != user).chain(is_given.then_some(user));
            others.map(str::to_owned).collect::<BTreeSet<_>>()
        };
        let set = async |path: &str, body: Value, item: &str| match is_given {
            true => host.admin("POST", path, body).await,
            false => host.admin("DELETE", &format!("{path}{item}"), Value::Null).await,
        };
        match right {
            Right::ByRule(user) => {
                let read = host.admin("GET", "settings", Value::Null).await;
                let Some(stored) = (read.status == 200).then(|| read.json()) else { return read };
                let rules = stored["settings"]["access"]["rules"].as_array().into_iter().flatten();
                let mut users = edited(rules.map(|rule| &rule["users"]).collect(), user);
                users.insert("dave".to_owned());
                host.admin("POST", "settings", self.settings(true, &users)).await
            }
            Right::ByTeam(user) => {
                let changed =
                    set(&format!("organisations/acme/teams/web/members/{user}"), Value::Null, "").await;
                // Otherwise there is no such team or member.
                if changed.status != 404 {
                    return changed;
                }
                let read = host.admin("GET", "organisations", Value::Null).await;
                let Some(stored) = (read.status == 200).then(|| read.json()) else { return read };
                let members = edited(vec![&stored["organisations"][0]["teams"]["web"]["members"]], user);
                let grants = json!([{ "repositories": "acme/**", "permission": "delete" }]);
                host.admin(
                    "POST",
                    "organisations/acme/teams/web",
                    json!({ "members": members, "grants": grants }),
                )
                .await
            }
            Right::AsOwner => set("organisations/labs/members/carol", json!({ "role": "owner" }), "").await,
            Right::AsAdministrator => {
                host.admin("POST", "users/frank", json!({ "administrator": is_given })).await
            }
            Right::Public => {
                host.admin("POST", "public", json!({ "repositories": "labs/open", "public": is_given })).await
            }
            Right::Enabled => host.admin("POST", "users/dave", json!({ "disabled": !is_given })).await,
            Right::Exists => set("users", json!({ "name": "erin", "password": PASSWORD }), "/erin").await,
            Right::Organisation => {
                set("organisations", json!({ "name": "spare", "owner": "root" }), "/spare").await
            }
            Right::Token if is_given => host.admin("GET", "tokens", Value::Null).await,
            Right::Token => set("tokens", Value::Null, &format!("/{}", self.tokens[1].1)).await,
        }
    }
}
