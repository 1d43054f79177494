//! Says what a request has done: its [`Kind`], and a sentence such as "olga deleted acme/shop:v1.2".
//!
//! Clients, the REST API and the console ask for the same change in different ways. Each way is read as one [`Change`],
//! so that all get the same words. A sentence names no other repository than that of its event.

use dockless_rest::activity::AuditEvent;
use dockless_rest::operations::Operation;
use dockless_rest::route::Route;
use serde_json::{Map, Value};

use super::kind::Kind;
use crate::query::percent_decode;

/// The user of the deletions by retention rules.
pub(super) const RETENTION: &str = "(retention)";

/// The detail that says why an answer was not confirmed.
pub(super) const UNCONFIRMED: &str = "unconfirmed";

/// The tags that a sentence names.
const NAMED_MAX: usize = 5;

/// The fields of an event from which it is described.
pub(super) struct Facts<'a> {
    pub(super) route: &'a str,
    pub(super) result: &'a str,
    pub(super) event: Option<&'a str>,
    pub(super) user: &'a str,
    pub(super) method: &'a str,
    pub(super) target: &'a str,
    pub(super) repository: Option<&'a str>,
    pub(super) organisation: Option<&'a str>,
    pub(super) details: &'a Map<String, Value>,
}

/// A change, with the names that it concerns.
enum Change<'a> {
    Push(String),
    Tag(String),
    Delete(String),
    Scan(String),
    DeleteRepository,
    SetPublic(bool),
    AddUser(&'a str),
    /// With the `do` of the console's form.
    EditUser(&'a str, &'a str),
    DeleteUser(&'a str),
    AddOrganisation(&'a str),
    DeleteOrganisation,
    SetMember(&'a str),
    RemoveMember(&'a str),
    SetTeam(&'a str),
    RemoveTeam(&'a str),
    /// With the user and the team.
    AddToTeam(&'a str, &'a str),
    RemoveFromTeam(&'a str, &'a str),
    AddToken {
        is_renewal: bool,
    },
    SetRobot,
    DeleteToken,
    Settings,
    Collect,
    /// One that only a single protocol has.
    Single(Kind, Verb, String),
}

/// The infinitive, and the past tense.
type Verb = (&'static str, &'static str);

const ADD: Verb = ("add", "added");
const CHANGE: Verb = ("change", "changed");
const DELETE: Verb = ("delete", "deleted");
const MAKE: Verb = ("make", "made");
const REMOVE: Verb = ("remove", "removed");
const RESTORE: Verb = ("restore", "restored");
const RUN: Verb = ("run", "ran");

/// Adds kind and sentence to an event that an earlier release has written.
pub fn complete(event: &mut AuditEvent) {
    if !event.kind.is_empty() {
        return;
    }
    let route = match event.target.split('/').nth(1) {
        Some("v2") if event.target.contains("/manifests/") => "manifest",
        Some("v2") if event.target.contains("/blobs/uploads/") => "upload",
        Some("v2") => "blob",
        Some("api" | "admin") => "admin",
        _ if event.repository.as_ref().is_some_and(|name| name.starts_with("s3/")) => "objects",
        _ => "page",
    };
    let facts = Facts {
        route,
        result: &event.result,
        event: event.event.as_deref(),
        user: event.claimed.as_ref().unwrap_or(&event.user),
        method: &event.method,
        target: &event.target,
        repository: event.repository.as_deref(),
        organisation: event.organisation.as_deref(),
        details: &event.details,
    };
    let (kind, summary) = facts.describe();
    (event.kind, event.summary) = (kind.name().to_owned(), summary);
}

impl Facts<'_> {
    /// The kind and the sentence.
    pub(super) fn describe(&self) -> (Kind, String) {
        let path = self.target.split('?').next().unwrap_or_default();
        let path = percent_decode(path, false).unwrap_or_else(|| path.to_owned());
        let api = ["/api/v1", "/admin/v1"].iter().find_map(|start| path.strip_prefix(start));
        let route =
            api.filter(|_| self.route == "admin").and_then(|path| Route::find(self.method, path).ok());
        let single = |kind, verb, object: &str| Some(Change::Single(kind, verb, object.to_owned()));
        let change = match (self.event, self.route) {
            (Some("logout"), _) => single(Kind::Logout, ("log", "logged"), "out"),
            (Some(_), _) => single(Kind::Login, ("log", "logged"), "in"),
            _ if self.user == RETENTION => self.deleted_tags().map(Change::Delete),
            _ if ["GET", "HEAD"].contains(&self.method) && self.details.contains_key(UNCONFIRMED) => {
                let image = self.image(path.rsplit('/').next().unwrap_or_default());
                single(Kind::ImageUnconfirmed, ("pull", "pulled"), &format!("{image}, which may be outdated"))
            }
            _ if ["GET", "HEAD"].contains(&self.method) => {
                single(Kind::Read, ("read", "read"), self.repository.unwrap_or(&path))
            }
            (_, "admin") => route.as_ref().and_then(|route| self.of_api(route)),
            (_, "page") => self.of_console(&path),
            _ => self.of_client(&path),
        };
        let (kind, (infinitive, past), object) = match change {
            Some(change) => self.words(change),
            None => (Kind::Other, ("send", "sent"), format!("{} {path}", self.method)),
        };
        let user = match self.user {
            RETENTION => "retention",
            "-" | "anonymous" => "a client without a login",
            user => user,
        };
        let sentence = match self.result {
            "done" => format!("{user} {past} {object}"),
            "refused" => format!("{user} was not allowed to {infinitive} {object}"),
            _ => format!("{user} began to {infinitive} {object}"),
        };
        (kind, sentence)
    }

    fn words(&self, change: Change<'_>) -> (Kind, Verb, String) {
        let (repository, organisation) = (self.repository(), self.organisation.unwrap_or("an organisation"));
        match change {
            Change::Push(image) if self.details.contains_key(UNCONFIRMED) => {
                (Kind::ImagePush, ("push", "pushed"), format!("{image}, with one copy"))
            }
            Change::Push(image) => (Kind::ImagePush, ("push", "pushed"), image),
            Change::Tag(image) => (Kind::ImageTag, ("set", "set"), format!("the tag {image}")),
            Change::Delete(image) => (Kind::ImageDelete, DELETE, self.deleted_tags().unwrap_or(image)),
            Change::Scan(image) => (Kind::ImageScan, ("request", "requested"), format!("a scan of {image}")),
            Change::DeleteRepository => {
                (Kind::RepositoryDelete, DELETE, format!("the repository {repository}"))
            }
            Change::SetPublic(true) => (Kind::RepositoryVisibility, MAKE, format!("{repository} public")),
            Change::SetPublic(false) => (Kind::RepositoryVisibility, MAKE, format!("{repository} private")),
            Change::AddUser(name) => {
                let noun = if self.flag("administrator") == Some(true) { "administrator" } else { "user" };
                (Kind::UserAdd, ADD, format!("the {noun} {name}"))
            }
            Change::EditUser(name, action) => {
                let (verb, object) = match action {
                    "promote" => (MAKE, format!("{name} an administrator")),
                    "demote" => (MAKE, format!("{name} an ordinary user")),
                    "disable" => (("disable", "disabled"), format!("the user {name}")),
                    "enable" => (("enable", "enabled"), format!("the user {name}")),
                    "password" => (CHANGE, format!("the password of {name}")),
                    _ => (CHANGE, format!("the user {name}")),
                };
                (Kind::UserChange, verb, object)
            }
            Change::DeleteUser(name) => (Kind::UserDelete, DELETE, format!("the user {name}")),
            Change::AddOrganisation(name) => (Kind::OrganisationAdd, ADD, format!("the organisation {name}")),
            Change::DeleteOrganisation => {
                (Kind::OrganisationDelete, DELETE, format!("the organisation {organisation}"))
            }
            Change::SetMember(name) => {
                let role = if self.text("role") == "owner" { "an owner" } else { "a member" };
                (Kind::OrganisationMember, MAKE, format!("{name} {role} of {organisation}"))
            }
            Change::RemoveMember(name) => {
                (Kind::OrganisationMember, REMOVE, format!("{name} from {organisation}"))
            }
            Change::SetTeam(name) => {
                (Kind::OrganisationTeam, ("save", "saved"), format!("the team {name} of {organisation}"))
            }
            Change::RemoveTeam(name) => {
                (Kind::OrganisationTeam, DELETE, format!("the team {name} of {organisation}"))
            }
            Change::AddToTeam(user, team) => {
                (Kind::OrganisationTeam, ADD, format!("{user} to the team {team} of {organisation}"))
            }
            Change::RemoveFromTeam(user, team) => {
                (Kind::OrganisationTeam, REMOVE, format!("{user} from the team {team} of {organisation}"))
            }
            Change::AddToken { is_renewal: true } => (Kind::TokenAdd, ("renew", "renewed"), self.token()),
            Change::AddToken { is_renewal: false } => (Kind::TokenAdd, ADD, self.token()),
            Change::SetRobot => (Kind::TokenChange, CHANGE, format!("the permissions of {}", self.token())),
            Change::DeleteToken => (Kind::TokenDelete, DELETE, self.token()),
            Change::Settings => {
                let own = self.organisation.map(|name| format!("the rules of {name}"));
                (Kind::Settings, CHANGE, own.unwrap_or_else(|| "the settings".to_owned()))
            }
            Change::Collect => (Kind::Maintenance, RUN, "garbage collection".to_owned()),
            Change::Single(kind, verb, object) => (kind, verb, object),
        }
    }

    fn of_client(&self, path: &str) -> Option<Change<'static>> {
        let (last, repository) = (path.rsplit('/').next().unwrap_or_default(), self.repository());
        let verb = if self.method == "DELETE" { DELETE } else { ("write", "wrote") };
        Some(match (self.route, self.method) {
            ("manifest", "DELETE") => Change::Delete(self.image(last)),
            ("manifest", _) => Change::Push(self.image(last)),
            ("upload", _) => {
                Change::Single(Kind::BlobUpload, ("upload", "uploaded"), format!("a blob to {repository}"))
            }
            ("blob", "DELETE") => Change::Single(Kind::BlobDelete, DELETE, format!("a blob of {repository}")),
            ("signatures", _) => Change::Push(format!("a signature to {repository}")),
            ("objects", _) if self.details.contains_key("keys") => {
                Change::Single(Kind::Object, CHANGE, format!("objects in {repository}"))
            }
            ("objects", _) => Change::Single(Kind::Object, verb, format!("{path} in object storage")),
            _ => return None,
        })
    }

    fn of_api<'a>(&'a self, route: &'a Route) -> Option<Change<'a>> {
        use Operation as O;
        let part = |name| route.get(name).unwrap_or_default();
        let volume = |verb, noun| Change::Single(Kind::Volume, verb, format!("{noun} {}", part("volume")));
        let upkeep = |verb, object: &str| Change::Single(Kind::Maintenance, verb, object.to_owned());
        let nodes = |verb, object: &str| Change::Single(Kind::Nodes, verb, object.to_owned());
        let blob =
            |kind, verb, word| Change::Single(kind, verb, format!("a blob {word} {}", self.repository()));
        Some(match route.operation {
            O::SetTag => Change::Tag(self.image(self.text("tag"))),
            O::DeleteTag => Change::Delete(self.image(part("tag"))),
            O::DeleteManifest => Change::Delete(self.image(part("digest"))),
            O::Prune => Change::Delete(format!("old images of {}", self.repository())),
            O::DeleteRepository => Change::DeleteRepository,
            O::RenameRepository => {
                Change::Single(Kind::RepositoryRename, ("rename", "renamed"), self.repository().to_owned())
            }
            O::CancelRename => {
                upkeep(("cancel", "cancelled"), &format!("the rename of {}", self.repository()))
            }
            O::UnreserveName => upkeep(("free", "freed"), &format!("the name {}", self.repository())),
            O::RestoreImages => self.of_bin(Kind::ImageRestore, RESTORE),
            O::PurgeImages => self.of_bin(Kind::ImagePurge, ("purge", "purged")),
            O::RequestScans => Change::Scan(self.image(part("reference"))),
            O::SetPublic => Change::SetPublic(self.flag("public") == Some(true)),
            O::DeleteBlob => blob(Kind::BlobDelete, DELETE, "of"),
            O::AdoptBlob => blob(Kind::BlobUpload, ADD, "to"),
            O::AddUser => Change::AddUser(self.text("name")),
            O::ChangeUser => {
                let action = match (self.flag("administrator"), self.flag("disabled")) {
                    (Some(true), _) => "promote",
                    (Some(false), _) => "demote",
                    (None, Some(true)) => "disable",
                    (None, Some(false)) => "enable",
                    (None, None) => "password",
                };
                Change::EditUser(part("user"), action)
            }
            O::LinkUser | O::UnlinkUser => Change::EditUser(part("user"), ""),
            O::RemoveUser => Change::DeleteUser(part("user")),
            O::AddOrganisation => Change::AddOrganisation(self.text("name")),
            O::RemoveOrganisation => Change::DeleteOrganisation,
            O::SetMember => Change::SetMember(part("user")),
            O::RemoveMember => Change::RemoveMember(part("user")),
            O::SetTeam => Change::SetTeam(part("team")),
            O::RemoveTeam => Change::RemoveTeam(part("team")),
            O::AddTeamMember => Change::AddToTeam(part("user"), part("team")),
            O::RemoveTeamMember => Change::RemoveFromTeam(part("user"), part("team")),
            O::AddToken => Change::AddToken { is_renewal: self.flag("renew") == Some(true) },
            O::ChangeRobot => Change::SetRobot,
            O::RemoveToken => Change::DeleteToken,
            O::ApplySettings | O::UndoSettings | O::AddRule | O::ReplaceRule | O::RemoveRule => {
                Change::Settings
            }
            O::AddOwnRule | O::ReplaceOwnRule | O::RemoveOwnRule => Change::Settings,
            O::Collect => Change::Collect,
            O::RunReplication => upkeep(RUN, &format!("the replication rule {}", self.text("name"))),
            O::ForgetMachine => upkeep(("forget", "forgot"), "the containers of a machine"),
            O::CancelUploads => upkeep(("cancel", "cancelled"), "uploads"),
            O::BeginBackup => upkeep(("start", "started"), "a backup"),
            O::NoteBackup if self.flag("forget_schedule") == Some(true) => {
                upkeep(("end", "ended"), "regular backups")
            }
            O::NoteBackup => upkeep(("complete", "completed"), "a backup"),
            O::MoveBlobs => upkeep(("move", "moved"), "blobs between stores"),
            O::FindImages | O::PlanImage | O::FetchBlob => upkeep(("prefetch", "prefetched"), "content"),
            O::RefreshGuest => upkeep(("refresh", "refreshed"), "the members that this guest knows"),
            O::CreateVolume => volume(ADD, "the volume"),
            O::RemoveVolume => volume(DELETE, "the volume"),
            O::ResizeVolume => volume(("resize", "resized"), "the volume"),
            O::TakeSnapshot => volume(("take", "took"), "a snapshot of"),
            O::RestoreVolume => volume(RESTORE, "the volume"),
            O::MountVolume => volume(("mount", "mounted"), "the volume"),
            O::UnmountVolume => volume(("unmount", "unmounted"), "the volume"),
            O::CreateSwarm => nodes(("create", "created"), "a swarm"),
            O::CreateCluster => nodes(("create", "created"), "a cluster"),
            O::JoinSwarm => nodes(ADD, "a node to the swarm"),
            O::JoinCluster => nodes(ADD, "a node to the cluster"),
            O::LeaveSwarm | O::ForgetMember => nodes(REMOVE, "a node from the swarm"),
            O::RemoveNode => nodes(REMOVE, "a node from the cluster"),
            O::RotateSwarm | O::RotateCluster => nodes(("rotate", "rotated"), "the secret of the members"),
            O::MergeSwarm => nodes(("merge", "merged"), "the accounts of members"),
            O::ResolveConflicts => nodes(REMOVE, "accounts whose names were in conflict"),
            O::RecoverCluster => nodes(("recover", "recovered"), "the cluster from one member"),
            _ => return None,
        })
    }

    /// The path may begin with the prefix of a proxy.
    fn of_console(&self, path: &str) -> Option<Change<'_>> {
        let (action, last) = (self.text("do"), path.rsplit(['/', '@']).next().unwrap_or_default());
        let reference = last.split_once(':').filter(|_| !path.contains('@')).map_or(last, |(_, tag)| tag);
        path.split('/').find_map(|page| {
            Some(match (page, action) {
                ("delete", _) if self.details.contains_key("repository") => Change::DeleteRepository,
                ("delete", _) if self.details.contains_key("image") => {
                    let image = self.text("image");
                    let name = image.split_once('@').or(image.split_once(':')).map(|(_, name)| name);
                    Change::Delete(self.image(name.unwrap_or("latest")))
                }
                ("delete" | "retention", _) => Change::Delete(format!("images of {}", self.repository())),
                ("bin", _) => self.of_bin(Kind::ImageRestore, RESTORE),
                ("images", _) => Change::Tag(self.image(self.text("tag"))),
                ("history", _) => Change::Tag(self.image(reference)),
                ("scans", _) => Change::Scan(self.image(reference)),
                ("repositories", _) => Change::SetPublic(self.flag("public") == Some(true)),
                ("disk", _) => Change::Collect,
                ("settings" | "rules", _) => Change::Settings,
                ("organisations", _) if path.contains("/rules/") => Change::Settings,
                ("users", "add") => Change::AddUser(self.text("name")),
                ("users", "remove") => Change::DeleteUser(self.text("name")),
                ("users", _) => Change::EditUser(self.text("name"), action),
                ("account", "password") => Change::EditUser(self.user, action),
                ("account" | "organisations", "token" | "renew") => {
                    Change::AddToken { is_renewal: action == "renew" }
                }
                ("account" | "organisations", "delete-token") => Change::DeleteToken,
                ("organisations", _) if self.organisation.is_none() => {
                    Change::AddOrganisation(self.text("name"))
                }
                ("organisations", "robot") => Change::SetRobot,
                ("organisations", "delete") => Change::DeleteOrganisation,
                ("organisations", "member") => Change::SetMember(self.text("user")),
                ("organisations", "remove-member") => Change::RemoveMember(self.text("user")),
                ("organisations", "team") => Change::SetTeam(self.text("team")),
                ("organisations", "remove-team") => Change::RemoveTeam(self.text("team")),
                _ => return None,
            })
        })
    }

    fn of_bin(&self, kind: Kind, verb: Verb) -> Change<'static> {
        match self.text("image") {
            "" => Change::Single(kind, verb, format!("deleted images of {}", self.repository())),
            image => Change::Single(kind, verb, self.image(image)),
        }
    }

    fn repository(&self) -> &str {
        self.repository.unwrap_or("a repository")
    }

    fn text(&self, field: &str) -> &str {
        self.details.get(field).and_then(Value::as_str).unwrap_or_default()
    }

    /// Forms send it as text.
    fn flag(&self, field: &str) -> Option<bool> {
        self.details.get(field).map(|value| *value == true || *value == "true")
    }

    /// With the first digits of a digest.
    fn image(&self, reference: &str) -> String {
        match reference.split_once(':') {
            Some((algorithm, digits)) => format!("{}@{algorithm}:{digits:.12}", self.repository()),
            None => format!("{}:{reference}", self.repository()),
        }
    }

    fn token(&self) -> String {
        match (self.text("user"), self.text("name")) {
            (robot, _) if robot.contains('+') => format!("the robot {robot}"),
            (_, "") => "a token".to_owned(),
            ("", name) => format!("the token {name}"),
            (user, name) => format!("the token {name} of {user}"),
        }
    }

    /// The tags that were deleted without being named by the request.
    fn deleted_tags(&self) -> Option<String> {
        let tags = self.details.get("deleted_tags")?.as_array()?;
        let named = Vec::from_iter(tags.iter().take(NAMED_MAX).filter_map(Value::as_str));
        let unlisted = self.details.get("more_deleted_tags").and_then(Value::as_u64).unwrap_or(0);
        let more = match (tags.len() - named.len()) as u64 + unlisted {
            0 => String::new(),
            more => format!(" and {more} more"),
        };
        Some(format!("{}:{}{more}", self.repository(), named.join(", ")))
    }
}

#[cfg(test)]
mod tests {
    use dockless_rest::declaration::Method;
    use serde_json::json;

    use super::*;

    fn described(result: &str, request: &str, details: &Value) -> String {
        let (method, target) = request.split_once(' ').unwrap();
        let event = json!({
            "result": result, "user": "olga", "method": method, "target": target, "details": details,
            "repository": "acme/shop", "organisation": target.contains("/acme").then_some("acme"),
        });
        let mut event = serde_json::from_value(event).unwrap();
        complete(&mut event);
        format!("{}: {}", event.kind, event.summary)
    }

    #[test]
    fn each_way_to_a_change_gives_the_same_event() {
        let by_digest = format!("DELETE /v2/acme/shop/manifests/sha256:{}", "a".repeat(64));
        let deletions = vec![
            ("DELETE /v2/acme/shop/manifests/v1.2", json!({})),
            (by_digest.as_str(), json!({ "deleted_tags": ["v1.2"] })),
            ("DELETE /admin/v1/repositories/acme/shop/tags/v1.2", json!({})),
            ("POST /api/v1/prune", json!({ "deleted_tags": ["v1.2"] })),
            ("POST /registry/delete", json!({ "image": "acme/shop:v1.2" })),
        ];
        let promotions = vec![
            ("POST /api/v1/users/bob", json!({ "administrator": true })),
            ("POST /users", json!({ "do": "promote", "name": "bob" })),
        ];
        let owners = vec![
            ("POST /api/v1/organisations/acme/members/bob", json!({ "role": "owner" })),
            ("POST /organisations/acme", json!({ "do": "member", "user": "bob", "role": "owner" })),
        ];
        for (ways, expected) in [
            (deletions, "image.delete: olga deleted acme/shop:v1.2"),
            (promotions, "user.change: olga made bob an administrator"),
            (owners, "organisation.member: olga made bob an owner of acme"),
        ] {
            ways.iter()
                .for_each(|(request, details)| assert_eq!(described("done", request, details), expected));
        }
        let refused = described("refused", "PUT /v2/acme/shop/manifests/v1", &json!({}));
        assert_eq!(refused, "image.push: olga was not allowed to push acme/shop:v1");
    }

    #[test]
    fn every_change_of_the_api_has_a_kind() {
        for declaration in Operation::ALL.iter().map(|operation| operation.declaration()) {
            let path = declaration.path.replace(['{', '}'], "");
            let event =
                described("done", &format!("{} /api/v1{path}", declaration.method.as_str()), &json!({}));
            assert!(declaration.method == Method::Get || !event.starts_with("other"), "{event}");
        }
    }
}
