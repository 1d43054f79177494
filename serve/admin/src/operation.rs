//! The operations of the REST API that are served on the ordinary port: who may use them, and how they are described.
//!
//! An operation that is not in [`OPERATIONS`] is answered on the admin socket only, so that none is undescribed.

use dockless_common::auth::challenge::RequiredScope;
use dockless_common::call::Call;
use dockless_common::error::ApiError;
use dockless_common::query::Query;
use dockless_common::swarm::Group;
use dockless_oci::{ErrorCode, RepositoryName};
use dockless_registry::access::Action;
use dockless_rest::{
    accounts, activity, images, node, nodes, replication, repositories, scans, settings, storage, volumes,
};
use dockless_tls::Trust;
use http::{Method, StatusCode};

use super::openapi::{Describe, schema};
use super::{Item, Place, repository};

/// The permission that an operation needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Requirement {
    /// None.
    Nothing,
    /// To list repositories. The answer has those that the caller may see.
    List,
    /// This action in the repository of the path, or in the one that the query names.
    Repository(Action),
    /// As the body says, which the operation reads.
    InBody(Action),
    /// To be logged in. Accounts check the rest.
    Login,
    /// To see the state of the node ([`Call::require_state`]).
    State,
    /// To manage the node.
    Administrator,
}

/// A parameter in the query.
#[derive(Clone, Copy, Debug)]
pub(super) struct Parameter {
    pub(super) name: &'static str,
    pub(super) meaning: &'static str,
    /// `string`, `integer` or `boolean`.
    pub(super) kind: &'static str,
    pub(super) required: bool,
}

/// One operation.
#[derive(Debug)]
pub(super) struct Operation {
    pub(super) method: Method,
    /// Below `/api/v1`.
    pub(super) path: &'static str,
    pub(super) summary: &'static str,
    pub(super) requires: Requirement,
    pub(super) query: &'static [Parameter],
    /// The type of the request body.
    pub(super) body: Option<Describe>,
    /// The type of the response; `None` for a download and for the OpenAPI document.
    pub(super) answer: Option<Describe>,
}

const fn parameter(name: &'static str, meaning: &'static str) -> Parameter {
    Parameter { name, meaning, kind: "string", required: false }
}

const N: Parameter = Parameter {
    name: "n",
    meaning: "The maximum number of items on the page; 1,000 if it is missing or larger",
    kind: "integer",
    required: false,
};
const AFTER: Parameter = parameter("after", "The `next` of the previous page");
const PATH: Parameter = parameter("path", "A path in the image; links are followed within it");
const ARCHITECTURE: Parameter =
    parameter("architecture", "Which image of an index; that for the node's machine if it is missing");
const REPOSITORY: Parameter = Parameter { required: true, ..parameter("repository", "The repository") };

/// All operations of the ordinary port.
pub(super) static OPERATIONS: &[Operation] = &[
    Operation {
        method: Method::GET,
        path: "/openapi.json",
        summary: "This description",
        requires: Requirement::Nothing,
        query: &[],
        body: None,
        answer: None,
    },
    Operation {
        method: Method::GET,
        path: "/repositories",
        summary: "List or search the repositories that the caller may see",
        requires: Requirement::List,
        query: &[
            parameter("q", "Words that the names must have, in any order"),
            parameter("sort", "`name`, or `size` for those of this node, the largest first"),
            parameter("scope", "`registry`, or `node` to leave out what only other members of a swarm have"),
            N,
            AFTER,
        ],
        body: None,
        answer: Some(schema::<repositories::Repositories>),
    },
    Operation {
        method: Method::DELETE,
        path: "/repositories",
        summary: "Delete a repository with all its tags, manifests and blobs. Ask again until `complete` is true",
        requires: Requirement::Repository(Action::Delete),
        query: &[Parameter { required: true, ..parameter("name", "The repository") }],
        body: None,
        answer: Some(schema::<repositories::RemovedRepository>),
    },
    Operation {
        method: Method::GET,
        path: "/repositories/{repository}/tags",
        summary: "List the tags of a repository",
        requires: Requirement::Repository(Action::Pull),
        query: &[
            parameter("sort", "`name`, or `pushed` for the newest first"),
            parameter("q", "Text that the tags must have; needs `sort=pushed`"),
            N,
            AFTER,
        ],
        body: None,
        answer: Some(schema::<repositories::Tags>),
    },
    Operation {
        method: Method::POST,
        path: "/repositories/{repository}/tags",
        summary: "Set a tag to a manifest that the repository, or another one, has",
        requires: Requirement::Repository(Action::Push),
        query: &[],
        body: Some(schema::<repositories::NewTag>),
        answer: Some(schema::<repositories::SetTag>),
    },
    Operation {
        method: Method::DELETE,
        path: "/repositories/{repository}/tags/{tag}",
        summary: "Delete a tag. Its manifest stays",
        requires: Requirement::Repository(Action::Delete),
        query: &[],
        body: None,
        answer: Some(schema::<repositories::Removed>),
    },
    Operation {
        method: Method::DELETE,
        path: "/repositories/{repository}/manifests/{digest}",
        summary: "Delete a manifest and all tags that point to it",
        requires: Requirement::Repository(Action::Delete),
        query: &[],
        body: None,
        answer: Some(schema::<repositories::Removed>),
    },
    Operation {
        method: Method::DELETE,
        path: "/repositories/{repository}/blobs/{digest}",
        summary: "Delete a blob that no manifest of the repository references",
        requires: Requirement::Repository(Action::Delete),
        query: &[],
        body: None,
        answer: Some(schema::<repositories::Removed>),
    },
    Operation {
        method: Method::GET,
        path: "/repositories/{repository}/inspect/{reference}",
        summary: "Show a manifest: platforms, layers and the commands that made them, tags and referrers",
        requires: Requirement::Repository(Action::Pull),
        query: &[],
        body: None,
        answer: Some(schema::<images::Details>),
    },
    Operation {
        method: Method::GET,
        path: "/repositories/{repository}/scans/{reference}",
        summary: "Show the scans of an image or of all platforms, and the vulnerabilities or output of one scan",
        requires: Requirement::Repository(Action::Pull),
        query: &[
            parameter("scan", "The name of the scan to report on; the worst if it is missing"),
            parameter("image", "The platform or digest to report on; the worst if it is missing"),
            parameter("severity", "The lowest severity that is listed"),
            parameter("q", "Text that the id or package of a vulnerability must have"),
            N,
            AFTER,
        ],
        body: None,
        answer: Some(schema::<scans::Scans>),
    },
    Operation {
        method: Method::POST,
        path: "/repositories/{repository}/scans/{reference}",
        summary: "Scan an image, or all platforms, again. `requested` is true in its scans until that is done",
        requires: Requirement::Repository(Action::Push),
        query: &[],
        body: None,
        answer: Some(schema::<scans::RequestedScans>),
    },
    Operation {
        method: Method::GET,
        path: "/repositories/{repository}/history/{tag}",
        summary: "List the images that a tag has named and that still exist, the latest first",
        requires: Requirement::Repository(Action::Pull),
        query: &[],
        body: None,
        answer: Some(schema::<activity::History>),
    },
    Operation {
        method: Method::GET,
        path: "/overview",
        summary: "Show a repository: its pulls, who can pull from it, and the manifest of `latest` or the newest tag",
        requires: Requirement::Repository(Action::Pull),
        query: &[REPOSITORY],
        body: None,
        answer: Some(schema::<repositories::Overview>),
    },
    Operation {
        method: Method::GET,
        path: "/repositories/{repository}/files/{reference}",
        summary: "List the files of an image",
        requires: Requirement::Repository(Action::Pull),
        query: &[
            PATH,
            Parameter {
                kind: "boolean",
                ..parameter("recursive", "Whether to list what is below subdirectories too")
            },
            ARCHITECTURE,
            N,
            AFTER,
        ],
        body: None,
        answer: Some(schema::<images::FileList>),
    },
    Operation {
        method: Method::GET,
        path: "/repositories/{repository}/content/{reference}",
        summary: "Download a file of an image. The answer is its bytes, not JSON",
        requires: Requirement::Repository(Action::Pull),
        query: &[Parameter { required: true, ..PATH }, ARCHITECTURE],
        body: None,
        answer: None,
    },
    Operation {
        method: Method::GET,
        path: "/digests/{digest}",
        summary: "Show a blob or manifest: its size, the repositories that have it, and the nodes",
        requires: Requirement::Administrator,
        query: &[],
        body: None,
        answer: Some(schema::<images::DigestDetails>),
    },
    Operation {
        method: Method::GET,
        path: "/usage",
        summary: "Show how much a repository holds; without one, the whole node, for those who may see its state",
        requires: Requirement::Repository(Action::Pull),
        query: &[parameter("repository", "The repository")],
        body: None,
        answer: Some(schema::<repositories::Usage>),
    },
    Operation {
        method: Method::GET,
        path: "/gc/plan",
        summary: "List the manifests of a repository that will be deleted, with the reason",
        requires: Requirement::Repository(Action::Pull),
        query: &[REPOSITORY, N, AFTER],
        body: None,
        answer: Some(schema::<storage::Plan>),
    },
    Operation {
        method: Method::POST,
        path: "/prune",
        summary: "Delete old tags and untagged manifests of a repository, or list them with `dry_run`",
        requires: Requirement::InBody(Action::Delete),
        query: &[],
        body: Some(schema::<storage::Prune>),
        answer: Some(schema::<storage::Pruned>),
    },
    Operation {
        method: Method::GET,
        path: "/disk",
        summary: "Show what the files of the data directory take, by their kind",
        requires: Requirement::State,
        query: &[],
        body: None,
        answer: Some(schema::<storage::DataUsage>),
    },
    Operation {
        method: Method::GET,
        path: "/jobs",
        summary: "Show the progress of long work, such as garbage collection",
        requires: Requirement::State,
        query: &[],
        body: None,
        answer: Some(schema::<node::Jobs>),
    },
    Operation {
        method: Method::GET,
        path: "/settings",
        summary: "Show the settings of the registry, without secrets",
        requires: Requirement::Administrator,
        query: &[],
        body: None,
        answer: Some(schema::<settings::StoredSettings>),
    },
    Operation {
        method: Method::POST,
        path: "/settings",
        summary: "Replace all or some settings of the registry, or compare them with new ones",
        requires: Requirement::Administrator,
        query: &[],
        body: Some(schema::<settings::NewSettings>),
        answer: Some(schema::<settings::AppliedSettings>),
    },
    Operation {
        method: Method::POST,
        path: "/settings/rules/{key}",
        summary: "Add a rule to a list of the settings, such as `gc.retention`, or replace the one with its name",
        requires: Requirement::Administrator,
        query: &[],
        body: Some(schema::<settings::NewRule>),
        answer: Some(schema::<settings::AppliedSettings>),
    },
    Operation {
        method: Method::POST,
        path: "/settings/rules/{key}/{rule}",
        summary: "Replace a rule, by its id or name",
        requires: Requirement::Administrator,
        query: &[],
        body: Some(schema::<settings::NewRule>),
        answer: Some(schema::<settings::AppliedSettings>),
    },
    Operation {
        method: Method::DELETE,
        path: "/settings/rules/{key}/{rule}",
        summary: "Remove a rule, by its id or name",
        requires: Requirement::Administrator,
        query: &[
            Parameter {
                name: "version",
                kind: "string",
                required: false,
                meaning: "the version that the stored settings must have",
            },
            Parameter {
                name: "dry_run",
                kind: "boolean",
                required: false,
                meaning: "only show the change and its effects",
            },
        ],
        body: None,
        answer: Some(schema::<settings::AppliedSettings>),
    },
    Operation {
        method: Method::GET,
        path: "/settings/history",
        summary: "List the last changes of the settings",
        requires: Requirement::Administrator,
        query: &[],
        body: None,
        answer: Some(schema::<settings::SettingsHistory>),
    },
    Operation {
        method: Method::POST,
        path: "/settings/undo",
        summary: "Undo a change of the settings",
        requires: Requirement::Administrator,
        query: &[],
        body: Some(schema::<settings::Undo>),
        answer: Some(schema::<settings::AppliedSettings>),
    },
    Operation {
        method: Method::POST,
        path: "/replication",
        summary: "Have all tags of a replication rule compared and copied now. `/status` has the result",
        requires: Requirement::Administrator,
        query: &[],
        body: Some(schema::<replication::RunRule>),
        answer: Some(schema::<replication::RequestedRun>),
    },
    Operation {
        method: Method::GET,
        path: "/gc",
        summary: "Show how much space unused content takes, and when it will be freed",
        requires: Requirement::State,
        query: &[],
        body: None,
        answer: Some(schema::<storage::Unused>),
    },
    Operation {
        method: Method::POST,
        path: "/gc",
        summary: "Remove unused content. Ask again until `complete` is true",
        requires: Requirement::Administrator,
        query: &[],
        body: Some(schema::<storage::Collect>),
        answer: Some(schema::<storage::Collected>),
    },
    Operation {
        method: Method::GET,
        path: "/status",
        summary: "Show the state of the node",
        requires: Requirement::Administrator,
        query: &[],
        body: None,
        answer: Some(schema::<node::Status>),
    },
    Operation {
        method: Method::GET,
        path: "/trust",
        summary: "Show the certificate that clients must trust",
        requires: Requirement::Administrator,
        query: &[],
        body: None,
        answer: Some(schema::<Trust>),
    },
    Operation {
        method: Method::GET,
        path: "/engines",
        summary: "List the container engines whose images the node serves",
        requires: Requirement::Administrator,
        query: &[],
        body: None,
        answer: Some(schema::<node::Engines>),
    },
    Operation {
        method: Method::GET,
        path: "/pulls",
        summary: "List the latest pulls, newest first",
        requires: Requirement::State,
        query: &[N],
        body: None,
        answer: Some(schema::<activity::Pulls>),
    },
    Operation {
        method: Method::GET,
        path: "/changes",
        summary: "List the latest pushes and deletions in the repositories that the caller may see, newest first",
        requires: Requirement::List,
        query: &[N, AFTER],
        body: None,
        answer: Some(schema::<activity::Changes>),
    },
    Operation {
        method: Method::GET,
        path: "/swarm",
        summary: "Show the node's part in a swarm",
        requires: Requirement::State,
        query: &[],
        body: None,
        answer: Some(schema::<nodes::SwarmStatus>),
    },
    Operation {
        method: Method::GET,
        path: "/swarm/transfers",
        summary: "List the large layers that the node exchanges with other members now",
        requires: Requirement::State,
        query: &[],
        body: None,
        answer: Some(schema::<nodes::Transfers>),
    },
    Operation {
        method: Method::GET,
        path: "/cluster",
        summary: "Show the nodes of the cluster, and what they still have to replicate",
        requires: Requirement::State,
        query: &[],
        body: None,
        answer: Some(schema::<nodes::ClusterStatus>),
    },
    Operation {
        method: Method::GET,
        path: "/volumes",
        summary: "List the volumes that the caller may see",
        requires: Requirement::List,
        query: &[N, AFTER],
        body: None,
        answer: Some(schema::<volumes::VolumeList>),
    },
    Operation {
        method: Method::GET,
        path: "/volumes/{volume}",
        summary: "Show a volume. Its repository is `volumes/NAME`",
        requires: Requirement::Repository(Action::Pull),
        query: &[],
        body: None,
        answer: Some(schema::<volumes::Status>),
    },
    Operation {
        method: Method::POST,
        path: "/volumes/{volume}",
        summary: "Create a volume: empty, or from an image, a snapshot or a volume that the caller may pull",
        requires: Requirement::Repository(Action::Push),
        query: &[],
        body: Some(schema::<volumes::NewVolume>),
        answer: Some(schema::<volumes::Status>),
    },
    Operation {
        method: Method::DELETE,
        path: "/volumes/{volume}",
        summary: "Remove a volume. Its snapshots stay",
        requires: Requirement::Repository(Action::Delete),
        query: &[Parameter { kind: "boolean", ..parameter("force", "Even if it is in use") }],
        body: None,
        answer: Some(schema::<volumes::RemovedVolume>),
    },
    Operation {
        method: Method::POST,
        path: "/volumes/{volume}/resize",
        summary: "Make a volume larger",
        requires: Requirement::Repository(Action::Push),
        query: &[],
        body: Some(schema::<volumes::NewSize>),
        answer: Some(schema::<volumes::Status>),
    },
    Operation {
        method: Method::GET,
        path: "/volumes/{volume}/snapshots",
        summary: "List the snapshots of a volume, oldest first",
        requires: Requirement::Repository(Action::Pull),
        query: &[],
        body: None,
        answer: Some(schema::<volumes::Snapshots>),
    },
    Operation {
        method: Method::POST,
        path: "/volumes/{volume}/snapshots",
        summary: "Take a snapshot of a volume",
        requires: Requirement::Repository(Action::Push),
        query: &[],
        body: Some(schema::<volumes::NewSnapshot>),
        answer: Some(schema::<volumes::SnapshotRow>),
    },
    Operation {
        method: Method::POST,
        path: "/volumes/{volume}/restore",
        summary: "Replace the content of a volume by a snapshot that the caller may pull",
        requires: Requirement::Repository(Action::Delete),
        query: &[],
        body: Some(schema::<volumes::Restore>),
        answer: Some(schema::<volumes::Status>),
    },
    Operation {
        method: Method::GET,
        path: "/user",
        summary: "Show who the caller is",
        requires: Requirement::Login,
        query: &[],
        body: None,
        answer: Some(schema::<accounts::CurrentUser>),
    },
    Operation {
        method: Method::GET,
        path: "/users",
        summary: "List the users: all for an administrator, else the caller",
        requires: Requirement::Login,
        query: &[],
        body: None,
        answer: Some(schema::<accounts::Users>),
    },
    Operation {
        method: Method::POST,
        path: "/users",
        summary: "Add a user, as an administrator",
        requires: Requirement::Login,
        query: &[],
        body: Some(schema::<accounts::NewUser>),
        answer: Some(schema::<accounts::Changed>),
    },
    Operation {
        method: Method::POST,
        path: "/users/{user}",
        summary: "Change a user: the password, or for administrators also the permissions",
        requires: Requirement::Login,
        query: &[],
        body: Some(schema::<accounts::ChangedUser>),
        answer: Some(schema::<accounts::Changed>),
    },
    Operation {
        method: Method::DELETE,
        path: "/users/{user}",
        summary: "Remove a user with all tokens. The repositories stay",
        requires: Requirement::Login,
        query: &[],
        body: None,
        answer: Some(schema::<accounts::RemovedAccount>),
    },
    Operation {
        method: Method::POST,
        path: "/users/{user}/identity",
        summary: "Let a user of the OpenID provider log in as this user",
        requires: Requirement::Administrator,
        query: &[],
        body: Some(schema::<accounts::NewIdentity>),
        answer: Some(schema::<accounts::Changed>),
    },
    Operation {
        method: Method::DELETE,
        path: "/users/{user}/identity",
        summary: "Stop the user's logins at the OpenID provider",
        requires: Requirement::Administrator,
        query: &[],
        body: None,
        answer: Some(schema::<accounts::RemovedAccount>),
    },
    Operation {
        method: Method::GET,
        path: "/organisations",
        summary: "List the organisations of the caller with their members and teams",
        requires: Requirement::Login,
        query: &[],
        body: None,
        answer: Some(schema::<accounts::Organisations>),
    },
    Operation {
        method: Method::POST,
        path: "/organisations",
        summary: "Add an organisation, as an administrator",
        requires: Requirement::Login,
        query: &[],
        body: Some(schema::<accounts::NewOrganisation>),
        answer: Some(schema::<accounts::Changed>),
    },
    Operation {
        method: Method::DELETE,
        path: "/organisations/{organisation}",
        summary: "Remove an organisation with its teams and robots. The repositories stay",
        requires: Requirement::Login,
        query: &[],
        body: None,
        answer: Some(schema::<accounts::RemovedAccount>),
    },
    Operation {
        method: Method::POST,
        path: "/organisations/{organisation}/members/{user}",
        summary: "Add a member, or change the role",
        requires: Requirement::Login,
        query: &[],
        body: Some(schema::<accounts::NewMember>),
        answer: Some(schema::<accounts::Changed>),
    },
    Operation {
        method: Method::DELETE,
        path: "/organisations/{organisation}/members/{user}",
        summary: "Remove a member, also from all teams",
        requires: Requirement::Login,
        query: &[],
        body: None,
        answer: Some(schema::<accounts::RemovedAccount>),
    },
    Operation {
        method: Method::POST,
        path: "/organisations/{organisation}/teams/{team}",
        summary: "Add or replace a team",
        requires: Requirement::Login,
        query: &[],
        body: Some(schema::<accounts::NewTeam>),
        answer: Some(schema::<accounts::Changed>),
    },
    Operation {
        method: Method::DELETE,
        path: "/organisations/{organisation}/teams/{team}",
        summary: "Remove a team",
        requires: Requirement::Login,
        query: &[],
        body: None,
        answer: Some(schema::<accounts::RemovedAccount>),
    },
    Operation {
        method: Method::GET,
        path: "/tokens",
        summary: "List the tokens of the caller and of the organisations that the caller owns",
        requires: Requirement::Login,
        query: &[],
        body: None,
        answer: Some(schema::<accounts::Tokens>),
    },
    Operation {
        method: Method::POST,
        path: "/tokens",
        summary: "Make a personal token or a robot. Only this answer has the secret",
        requires: Requirement::Login,
        query: &[],
        body: Some(schema::<accounts::NewToken>),
        answer: Some(schema::<accounts::MadeToken>),
    },
    Operation {
        method: Method::DELETE,
        path: "/tokens/{token}",
        summary: "Delete a token. It ends at once",
        requires: Requirement::Login,
        query: &[],
        body: None,
        answer: Some(schema::<accounts::RemovedAccount>),
    },
    Operation {
        method: Method::GET,
        path: "/issuers",
        summary: "List the issuers whose OIDC tokens a robot can accept as its password",
        requires: Requirement::Login,
        query: &[],
        body: None,
        answer: Some(schema::<accounts::Issuers>),
    },
    Operation {
        method: Method::GET,
        path: "/public",
        summary: "List the patterns of public repositories that the caller may change",
        requires: Requirement::Login,
        query: &[],
        body: None,
        answer: Some(schema::<accounts::PublicRepositories>),
    },
    Operation {
        method: Method::POST,
        path: "/public",
        summary: "Make repositories public, or private again",
        requires: Requirement::Login,
        query: &[],
        body: Some(schema::<accounts::NewVisibility>),
        answer: Some(schema::<accounts::Changed>),
    },
];

impl Place {
    /// The path in [`OPERATIONS`]; `None` for what only the admin socket answers.
    fn template(&self) -> Option<&'static str> {
        Some(match self {
            Self::Description => "/openapi.json",
            Self::Accounts(place) => place.template(),
            Self::Repositories => "/repositories",
            Self::Tags(_) => "/repositories/{repository}/tags",
            Self::Files(..) => "/repositories/{repository}/files/{reference}",
            Self::Content(..) => "/repositories/{repository}/content/{reference}",
            Self::Inspect(..) => "/repositories/{repository}/inspect/{reference}",
            Self::Item(_, Item::Named(dockless_oci::Reference::Tag(_))) => {
                "/repositories/{repository}/tags/{tag}"
            }
            Self::Item(_, Item::Named(dockless_oci::Reference::Digest(_))) => {
                "/repositories/{repository}/manifests/{digest}"
            }
            Self::Item(_, Item::Blob(_)) => "/repositories/{repository}/blobs/{digest}",
            Self::Digest(_) => "/digests/{digest}",
            Self::Scans(..) => "/repositories/{repository}/scans/{reference}",
            Self::History(..) => "/repositories/{repository}/history/{tag}",
            Self::Overview => "/overview",
            Self::Usage => "/usage",
            Self::Plan => "/gc/plan",
            Self::Prune => "/prune",
            Self::Disk => "/disk",
            Self::Jobs => "/jobs",
            Self::Gc => "/gc",
            Self::Status => "/status",
            Self::Settings(part) => part.template(),
            Self::Replication => "/replication",
            Self::Trust => "/trust",
            Self::Engines => "/engines",
            Self::Pulls => "/pulls",
            Self::Changes => "/changes",
            Self::Volumes => "/volumes",
            Self::Volume(_, part) => part.template()?,
            Self::Nodes(Group::Swarm, path) if path.is_empty() => "/swarm",
            Self::Nodes(Group::Swarm, path) if path == "transfers" => "/swarm/transfers",
            Self::Nodes(Group::Cluster, path) if path.is_empty() => "/cluster",
            // They read or write files of the node, hand out its keys, or take long.
            Self::Nodes(..) | Self::Backup | Self::Settle | Self::Prefetch(_) => return None,
        })
    }

    fn repository(&self) -> Option<RepositoryName> {
        match self {
            Self::Tags(name)
            | Self::Inspect(name, _)
            | Self::Scans(name, _)
            | Self::History(name, _)
            | Self::Files(name, _)
            | Self::Content(name, _)
            | Self::Item(name, _) => Some(name.clone()),
            Self::Volume(name, _) => Some(name.repository()),
            _ => None,
        }
    }
}

/// The permission that a request needs, and the repository.
fn needed(
    place: &Place,
    method: &Method,
    query: &Query,
) -> Result<(Requirement, Option<RepositoryName>), ApiError> {
    let template = place.template().ok_or_else(|| {
        let message =
            "this operation is served only on the admin socket: run `dockless` on the node's own machine";
        ApiError::new(StatusCode::FORBIDDEN, ErrorCode::Denied, message)
    })?;
    let method = if *method == Method::HEAD { &Method::GET } else { method };
    let mut of_path = OPERATIONS.iter().filter(|operation| operation.path == template);
    let Some(operation) = of_path.find(|operation| operation.method == *method) else {
        return Err(ApiError::wrong_method(allow(template)));
    };
    let Requirement::Repository(_) = operation.requires else { return Ok((operation.requires, None)) };
    // Only the parameter that the operation reads: permission for another repository must not count.
    let parameter = if *place == Place::Repositories { "name" } else { "repository" };
    let named = match place.repository() {
        Some(name) => Some(name),
        None => query.get(parameter).map(repository).transpose()?,
    };
    // Without a repository it is about all of them.
    let of_all = if *method == Method::GET { Requirement::State } else { Requirement::Administrator };
    Ok(if named.is_some() { (operation.requires, named) } else { (of_all, None) })
}

/// The methods of a path, for the `Allow` header.
pub(super) fn allow(template: &str) -> &'static str {
    let has = |method| OPERATIONS.iter().any(|one| one.path == template && one.method == method);
    match (has(Method::GET), has(Method::POST), has(Method::DELETE)) {
        (true, true, true) => "GET, HEAD, POST, DELETE",
        (true, true, false) => "GET, HEAD, POST",
        (true, false, true) => "GET, HEAD, DELETE",
        (true, false, false) => "GET, HEAD",
        (false, true, true) => "POST, DELETE",
        (false, true, false) => "POST",
        (false, false, _) => "DELETE",
    }
}

/// The scopes that a challenge for a request asks for.
pub fn required_scopes(place: &Place, method: &Method, query: &Query) -> Vec<RequiredScope> {
    match needed(place, method, query) {
        Ok((Requirement::List, _)) => {
            vec![RequiredScope { repository: None, actions: vec![Action::Catalog] }]
        }
        Ok((Requirement::Repository(action), Some(name))) => {
            vec![RequiredScope { repository: Some(name), actions: vec![action] }]
        }
        _ => Vec::new(),
    }
}

/// Checks that the caller of the ordinary port may send this request.
pub fn authorize(call: &Call<'_>, place: &Place) -> Result<(), ApiError> {
    match needed(place, call.method, &call.query)? {
        (Requirement::Nothing | Requirement::InBody(_), _) => Ok(()),
        (Requirement::List, _) => call.require_list(),
        (Requirement::Login, _) if call.access.required() && call.caller.user().is_none() => {
            Err(call.challenge())
        }
        (Requirement::Login, _) => Ok(()),
        (Requirement::Repository(action), Some(name)) => call.require(&name, action),
        (Requirement::State, _) => call.require_state(),
        (Requirement::Repository(_) | Requirement::Administrator, _) => call.require_administrator(),
    }
}
