//! What users see at one member.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use dockless_oci::Digest;
use dockless_testkit::Response;
use serde_json::Value;

use crate::Checked;
use crate::change::{Change, INDEX, PLATFORM, Right, Users};
use crate::host::{Host, shown};
use crate::objects::Objects;
use crate::plan::{Action, HOME, Step, TAGS};

/// Something that has a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Name {
    Tag(&'static str, &'static str),
    Manifest(&'static str, usize),
    /// Only a single node can say whether these must exist.
    InCatalog(&'static str),
    Referrer(&'static str),
    Right(Right),
    /// A key of the bucket.
    Object(&'static str),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Seen {
    Absent,
    /// For all names but tags and objects.
    Present,
    /// The image was pulled whole.
    Image(usize),
    /// Of an object.
    Version(usize),
    /// By the trust policy.
    Refused,
    /// The manifest of this image came, but a blob or its platform is unknown.
    Incomplete(usize),
    /// The member has said that it cannot answer.
    Unavailable,
}

pub(crate) type State = BTreeMap<Name, Seen>;

/// What the steps of a plan concern. Most of the time of a run goes into looking at it.
#[derive(Default)]
pub(crate) struct Scope {
    /// The images of each repository.
    pub(crate) images: BTreeMap<&'static str, BTreeSet<usize>>,
    pub(crate) rights: BTreeSet<Right>,
    pub(crate) has_objects: bool,
}

/// A list of tags that a member has not refused.
pub(crate) struct TagList {
    pub(crate) tags: Vec<Value>,
    /// Whether the response warns that it may be outdated.
    pub(crate) is_marked: bool,
}

impl Scope {
    pub(crate) fn of(steps: &[Step]) -> Self {
        let mut scope = Self::default();
        for Step(_, action) in steps {
            match *action {
                Action::Change(change)
                | Action::Interrupted(change, ..)
                | Action::Demand(change)
                | Action::PushAtFront(change)
                | Action::DeployAcross(_, change)
                | Action::PushAndLoseDisk(change) => scope.add(change),
                Action::Together(change, _, _, other) => {
                    other.into_iter().chain([change]).for_each(|one| scope.add(one))
                }
                Action::JoinWithImage(image) => scope.images.entry(HOME).or_default().extend([image]),
                Action::RequireLogins => scope.rights.extend(Right::ALL),
                Action::Object(_) => scope.has_objects = true,
                _ => {}
            }
        }
        scope
    }

    fn add(&mut self, change: Change) {
        match change {
            Change::Push { repository, image, .. } | Change::SetTag { repository, image, .. } => {
                self.images.entry(repository).or_default().insert(image);
            }
            Change::Right { right: Right::ByRule(_), .. } | Change::RemoveRule => {
                self.rights.extend(Right::RULES)
            }
            Change::Right { right: Right::ByTeam(_), .. } | Change::RemoveTeam => {
                self.rights.extend(Right::TEAM)
            }
            Change::Right { right, .. } => self.rights.extend([right]),
            _ => {}
        }
    }
}

fn present_if(is_so: bool) -> Seen {
    if is_so { Seen::Present } else { Seen::Absent }
}

fn unexpected<T>(target: &str, response: &Response) -> Checked<T> {
    Err(format!("a response is wrong: {target}: {}", shown(response)))
}

fn entries(target: &str, response: &Response, field: &str) -> Checked<Option<Vec<Value>>> {
    match response.status {
        200 => Ok(Some(response.json()[field].as_array().cloned().unwrap_or_default())),
        404 => Ok(Some(Vec::new())),
        503.. => Ok(None),
        _ => unexpected(target, response),
    }
}

pub(crate) struct Observer<'a> {
    pub(crate) users: &'a Users,
    pub(crate) host: &'a Host,
}

impl Observer<'_> {
    pub(crate) async fn pull(&self, repository: &str, reference: &str) -> Checked<Seen> {
        self.pull_if(true, repository, reference).await
    }

    async fn pull_if(&self, with_blobs: bool, repository: &str, reference: &str) -> Checked<Seen> {
        let target = format!("/v2/{repository}/manifests/{reference}");
        let response = self.users.send(self.host, "GET", &target, None).await;
        let number = self.users.images.iter().position(|image| image.manifest.bytes == response.body);
        let number = match (response.status, number) {
            (200, Some(number)) => number,
            (403, _) => return Ok(Seen::Refused),
            (404, _) => return Ok(Seen::Absent),
            (503.., _) => {
                tracing::info!(response = shown(&response), "a pull is refused");
                return Ok(Seen::Unavailable);
            }
            _ => return unexpected(&target, &response),
        };
        if number == INDEX {
            let target =
                format!("/v2/{repository}/manifests/{}", self.users.images[PLATFORM].manifest.digest);
            if self.users.send(self.host, "GET", &target, None).await.status == 404 {
                return Ok(Seen::Incomplete(number));
            }
        }
        for blob in self.users.images[number].blobs().filter(|_| with_blobs) {
            let target = format!("/v2/{repository}/blobs/{}", blob.digest);
            let response = self.users.send(self.host, "GET", &target, None).await;
            match response.status {
                200 if response.body == blob.bytes => {}
                404 => return Ok(Seen::Incomplete(number)),
                503.. => return Ok(Seen::Unavailable),
                // A bucket that sends wrong bytes counts as a failed disk.
                500 if self.users.setup.has_bucket && self.users.setup.has_faults => {
                    return Ok(Seen::Unavailable);
                }
                _ => return unexpected(&target, &response),
            }
        }
        Ok(Seen::Image(number))
    }

    /// The `field` of a list; `None` if the member refuses it.
    async fn list(&self, target: &str, field: &str) -> Checked<Option<Vec<Value>>> {
        entries(target, &self.users.send(self.host, "GET", target, None).await, field)
    }

    pub(crate) async fn marked_tags(&self, repository: &str) -> Checked<Option<TagList>> {
        let target = format!("/v2/{repository}/tags/list");
        let response = self.users.send(self.host, "GET", &target, None).await;
        let is_marked = response.header("warning").is_some();
        Ok(entries(&target, &response, "tags")?.map(|tags| TagList { tags, is_marked }))
    }

    pub(crate) async fn tags(&self, repository: &str) -> Checked<Option<Vec<Value>>> {
        Ok(self.marked_tags(repository).await?.map(|list| list.tags))
    }

    pub(crate) async fn right(&self, right: Right) -> Checked<Seen> {
        let nothing = Digest::sha256(b"");
        let (user, method, target) = match right {
            Right::ByRule(user) => (user, "GET", "/v2/vault/app/tags/list".to_owned()),
            Right::ByTeam(user) => (user, "DELETE", format!("/v2/acme/app/manifests/{nothing}")),
            Right::AsOwner => ("carol", "GET", "/v2/labs/app/tags/list".to_owned()),
            Right::AsAdministrator => ("frank", "GET", "/api/v1/settings".to_owned()),
            Right::Public => ("anonymous", "GET", "/v2/labs/open/tags/list".to_owned()),
            Right::Enabled => ("dave", "GET", "/v2/".to_owned()),
            Right::Exists => ("erin", "GET", "/v2/".to_owned()),
            Right::Token => ("ci", "GET", "/v2/".to_owned()),
            Right::Organisation => {
                let all = self.list("/api/v1/organisations", "organisations").await?;
                return Ok(all.map_or(Seen::Unavailable, |all| {
                    present_if(all.iter().any(|one| one["name"] == "spare"))
                }));
            }
        };
        let response = self.host.send(&self.users.caller(user), method, &target, &[], Bytes::new()).await;
        match response.status {
            200 | 404 => Ok(Seen::Present),
            401 | 403 => Ok(Seen::Absent),
            429 | 503.. => Ok(Seen::Unavailable),
            _ => unexpected(&target, &response),
        }
    }

    /// Lists come first, because a pull makes the member know more. Without blobs, an image counts as whole.
    pub(crate) async fn state(&self, scope: &Scope, with_blobs: bool) -> Checked<State> {
        let (mut state, images) = (State::new(), &self.users.images);
        let has = |list: &Option<Vec<Value>>, holds: &dyn Fn(&Value) -> bool| {
            list.as_ref().map_or(Seen::Unavailable, |list| present_if(list.iter().any(holds)))
        };
        let catalog = self.list("/v2/_catalog", "repositories").await?;
        for (&repository, numbers) in &scope.images {
            let listed = self.tags(repository).await?;
            let referrers = self
                .list(&format!("/v2/{repository}/referrers/{}", images[0].manifest.digest), "manifests")
                .await?;
            state.insert(Name::Referrer(repository), has(&referrers, &|_| true));
            for tag in TAGS {
                let (seen, in_list) =
                    (self.pull_if(with_blobs, repository, tag).await?, has(&listed, &|one| one == tag));
                if in_list != present_if(seen != Seen::Absent) {
                    return Err(format!(
                        "a list differs from a pull: {repository}:{tag} is {in_list:?} and {seen:?}"
                    ));
                }
                state.insert(Name::Tag(repository, tag), seen);
            }
            // Blobs without a manifest keep a repository in the catalog only of the member that has them.
            if listed.is_some_and(|tags| !tags.is_empty()) {
                state.insert(Name::InCatalog(repository), has(&catalog, &|one| one == repository));
            }
            for &number in numbers {
                let is_pulled =
                    TAGS.iter().any(|tag| state[&Name::Tag(repository, tag)] == Seen::Image(number));
                let seen = match self
                    .pull_if(with_blobs && !is_pulled, repository, images[number].manifest.digest.as_str())
                    .await?
                {
                    Seen::Image(_) => Seen::Present,
                    other => other,
                };
                state.insert(Name::Manifest(repository, number), seen);
            }
        }
        for &right in scope.rights.iter().filter(|_| self.users.have_logins()) {
            state.insert(Name::Right(right), self.right(right).await?);
        }
        if scope.has_objects {
            for (key, listed) in Objects(self.host).list().await? {
                let seen = Objects(self.host).get(key).await?;
                if seen != listed {
                    return Err(format!(
                        "a list differs from a pull: the object {key} is {listed:?} and {seen:?}"
                    ));
                }
                state.insert(Name::Object(key), seen);
            }
        }
        Ok(state)
    }
}

/// The first name with different values.
pub(crate) fn difference(one: &State, other: &State) -> Option<String> {
    let name = one.keys().chain(other.keys()).find(|name| one.get(name) != other.get(name))?;
    Some(format!("{name:?} is {:?}, not {:?}", one.get(name), other.get(name)))
}
