//! All operations of the REST API, each with its path, permission, request and response. The server routes by this
//! table, the commands build their requests from it, and the OpenAPI document describes it.
//!
//! An entry has the form `Name(path placeholders) = Method "path", permission; [query] RequestBody => Response;`. Its
//! doc comment becomes the operation's summary in the OpenAPI document. If several paths match a request, the first
//! entry applies.
//!
//! The *ledger* is the node's metadata database, and the *bin* holds deleted images. Clusters and swarms are groups of
//! nodes (*members*). An *agent* is a node that caches images for one machine. A *guest* pulls through members without
//! being one. A *robot* is an account for automation. The permission `Operator` requires the local admin socket.

mod typed;

use dockless_registry::access::Action::{Delete, Pull, Push};

use self::typed::operations;
pub use self::typed::{Request, Typed};
use crate::declaration::Requirement::{
    Administrator, InBody, List, Login, Nothing, Operator, Owner, Repository, State,
};
use crate::declaration::{NoBody, Parameter, Untyped, flag, text};
use crate::{
    accounts, activity, agents, bin, caches, guests, images, node, nodes, prefetch, replication,
    repositories, running, scans, settings, storage, volumes,
};

const N: Parameter = Parameter {
    kind: "integer",
    ..text("n", "The maximum number of items on the page; 1,000 if it is missing or larger")
};
const N_OR_ALL: Parameter = Parameter {
    kind: "integer",
    ..text("n", "The maximum number of items on the page, at most 1,000; the whole list if it is missing")
};
const AFTER: Parameter = text("after", "The `next` of the previous page");
const PATH: Parameter = text("path", "A path in the image; links are followed within it");
const ARCHITECTURE: Parameter =
    text("architecture", "Which image of an index; that for the node's machine if it is missing");
const REPOSITORY: Parameter = text("repository", "The repository").required();
const VERSION: Parameter = text("version", "The version that the stored settings must have");
const DRY_RUN: Parameter = flag("dry_run", "Only show the change and its effects");
const FORCE: Parameter = flag("force", "Even if it has an image that runs");
const UPLOAD: Parameter = text("id", "Only the upload with this id");
const UPLOADS_OF: Parameter = text("user", "Only those of this user");
const UPLOADS_TO: Parameter = text("repository", "Only those to this repository");

operations! {
    /// This description
    Describe() = Get "/openapi.json", Nothing;
        NoBody => Untyped;

    /// List or search the repositories that the caller may see
    ListRepositories() = Get "/repositories", List;
        [
            text("q", "Words that the names must have, in any order"),
            text("sort", "`name`, or `size` for those of this node, the largest first"),
            text("scope", "`registry`, or `node` to leave out what only other members of a swarm have"),
            N,
            AFTER,
        ]
        NoBody => repositories::Repositories;

    /// Delete a repository with all its tags, manifests and blobs. Ask again until `complete` is true
    DeleteRepository() = Delete "/repositories", Repository(Delete);
        [text("name", "The repository").required(), FORCE]
        NoBody => repositories::RemovedRepository;

    /// Free the name of a removed repository, so that it can stand for a repository of Docker Hub again
    UnreserveName() = Post "/unreserve", Administrator;
        [REPOSITORY]
        NoBody => repositories::Removed;

    /// Give a repository another name, or wait for that rename if it is running. Needs the permissions to pull from it, and to push to the new name
    RenameRepository() = Post "/rename", Repository(Delete);
        [REPOSITORY]
        repositories::NewName => repositories::Renamed;

    /// Ask for a running rename to be undone. The response to the rename says whether it was
    CancelRename() = Post "/rename/cancel", Repository(Delete);
        [REPOSITORY]
        repositories::NewName => repositories::CancelledRename;

    /// List the deleted images of the repositories to which the caller may push, the latest deletion first
    ListBin() = Get "/bin", List;
        [text("repository", "Only those of this repository"), N, AFTER]
        NoBody => bin::BinPage;

    /// Bring deleted images back, with their signatures and push times
    RestoreImages() = Post "/bin/restore", Repository(Push);
        [REPOSITORY]
        bin::Restore => bin::Restored;

    /// Remove deleted images from all members for good
    PurgeImages() = Post "/bin/purge", Repository(Delete);
        [REPOSITORY]
        bin::Purge => bin::Purged;

    /// List the purged manifests and layers that a restore of the repository leaves out
    ListPurged() = Get "/bin/purged", Repository(Push);
        [REPOSITORY, AFTER]
        NoBody => bin::PurgedContent;

    /// List the tags of a repository
    ListTags(repository) = Get "/repositories/{repository}/tags", Repository(Pull);
        [
            text("sort", "`name`, or `pushed` for the newest first"),
            text("q", "Text that the tags must have; needs `sort=pushed`"),
            N,
            AFTER,
        ]
        NoBody => repositories::Tags;

    /// Set a tag to a manifest that the repository, or another one, has
    SetTag(repository) = Post "/repositories/{repository}/tags", Repository(Push);
        repositories::NewTag => repositories::SetTag;

    /// Delete a tag. Its manifest stays
    DeleteTag(repository, tag) = Delete "/repositories/{repository}/tags/{tag}", Repository(Delete);
        [FORCE]
        NoBody => repositories::Removed;

    /// Delete a manifest and all tags that point to it
    DeleteManifest(repository, digest) = Delete "/repositories/{repository}/manifests/{digest}", Repository(Delete);
        [FORCE]
        NoBody => repositories::Removed;

    /// Delete a blob that no manifest of the repository references
    DeleteBlob(repository, digest) = Delete "/repositories/{repository}/blobs/{digest}", Repository(Delete);
        NoBody => repositories::Removed;

    /// Show a manifest: platforms, layers and the commands that made them, tags and referrers
    Inspect(repository, reference) = Get "/repositories/{repository}/inspect/{reference}", Repository(Pull);
        NoBody => images::Details;

    /// Show the scans of an image or of all platforms, and the vulnerabilities or output of one scan
    ShowScans(repository, reference) = Get "/repositories/{repository}/scans/{reference}", Repository(Pull);
        [
            text("scan", "The name of the scan to report on; the worst if it is missing"),
            text("image", "The platform or digest to report on; the worst if it is missing"),
            text("severity", "The lowest severity that is listed"),
            text("q", "Text that the id or package of a vulnerability must have"),
            N,
            AFTER,
        ]
        NoBody => scans::Scans;

    /// Scan an image, or all platforms, again. `requested` is true in its scans until that is done
    RequestScans(repository, reference) = Post "/repositories/{repository}/scans/{reference}", Repository(Push);
        NoBody => scans::RequestedScans;

    /// Find a vulnerability or package in the scans of the tagged images that the caller may pull. A page can be empty
    /// although the search continues
    FindVulnerable() = Get "/vulnerabilities", List;
        [
            text("q", "The id of a vulnerability, or text that the name of its package must have").required(),
            text("severity", "The lowest severity that is listed"),
            flag("running", "Whether to search the images that run instead, with or without a tag"),
            AFTER,
        ]
        NoBody => scans::Vulnerable;

    /// List the images that have containers on some machine, and that the caller may pull
    ListRunning() = Get "/running", List;
        [
            text("repository", "Only those of this repository"),
            text("reference", "Only the image of this tag or digest, and the earlier ones of the tag; needs `repository`"),
            AFTER,
        ]
        NoBody => running::Running;

    /// Forget the containers of a machine, until it reports again
    ForgetMachine() = Delete "/running", Administrator;
        [text("machine", "Its name").required()]
        NoBody => running::ForgottenMachines;

    /// List the images that a tag has named and that still exist, the latest first
    ShowHistory(repository, tag) = Get "/repositories/{repository}/history/{tag}", Repository(Pull);
        NoBody => activity::History;

    /// Show a repository: its pulls, who can pull from it, and the manifest of `latest` or the newest tag
    ShowOverview() = Get "/overview", Repository(Pull);
        [REPOSITORY]
        NoBody => repositories::Overview;

    /// List the files of an image
    ListFiles(repository, reference) = Get "/repositories/{repository}/files/{reference}", Repository(Pull);
        [PATH, flag("recursive", "Whether to list what is below subdirectories too"), ARCHITECTURE, N, AFTER]
        NoBody => images::FileList;

    /// Download a file of an image. The answer is its bytes, not JSON
    DownloadFile(repository, reference) = Get "/repositories/{repository}/content/{reference}", Repository(Pull);
        [PATH.required(), ARCHITECTURE]
        NoBody => Untyped;

    /// Show a blob or manifest: its size, the repositories that have it, and the nodes
    ShowDigest(digest) = Get "/digests/{digest}", Administrator;
        NoBody => images::DigestDetails;

    /// Show how much a repository holds; without one, the whole node, for those who may see its state
    ShowUsage() = Get "/usage", Repository(Pull);
        [text("repository", "The repository")]
        NoBody => repositories::Usage;

    /// List the manifests of a repository that will be deleted, with the reason
    PlanCollection() = Get "/gc/plan", Repository(Push);
        [REPOSITORY, N, AFTER]
        NoBody => storage::Plan;

    /// Delete old tags and untagged manifests of a repository, or list them with `dry_run`
    Prune() = Post "/prune", InBody(Delete);
        storage::Prune => storage::Pruned;

    /// Show what the files of the data directory take, by their kind
    ShowDisk() = Get "/disk", State;
        NoBody => storage::DataUsage;

    /// List the unfinished uploads of this node
    ListUploads() = Get "/uploads", State;
        [UPLOAD, UPLOADS_OF, UPLOADS_TO]
        NoBody => storage::OpenUploads;

    /// Cancel unfinished uploads of this node. At least one parameter is needed
    CancelUploads() = Delete "/uploads", Administrator;
        [UPLOAD, UPLOADS_OF, UPLOADS_TO]
        NoBody => storage::OpenUploads;

    /// Show the progress of long work, such as garbage collection
    ListJobs() = Get "/jobs", State;
        NoBody => node::Jobs;

    /// Show the settings of the registry, without secrets
    ShowSettings() = Get "/settings", Administrator;
        NoBody => settings::StoredSettings;

    /// Replace all or some settings of the registry, or compare them with new ones
    ApplySettings() = Post "/settings", Administrator;
        settings::NewSettings => settings::AppliedSettings;

    /// Add a rule to a list of the settings, such as `gc.retention`, or replace the one with its name
    AddRule(key) = Post "/settings/rules/{key}", Administrator;
        settings::NewRule => settings::AppliedSettings;

    /// Replace a rule, by its id or name
    ReplaceRule(key, rule) = Post "/settings/rules/{key}/{rule}", Administrator;
        settings::NewRule => settings::AppliedSettings;

    /// Remove a rule, by its id or name
    RemoveRule(key, rule) = Delete "/settings/rules/{key}/{rule}", Administrator;
        [VERSION, DRY_RUN]
        NoBody => settings::AppliedSettings;

    /// Show the last run, the last error and the used space of each rule
    ListRuleStates() = Get "/settings/states", Administrator;
        NoBody => settings::RuleStates;

    /// List the last changes of the settings
    ListSettingsChanges() = Get "/settings/history", Administrator;
        NoBody => settings::SettingsHistory;

    /// Undo a change of the settings
    UndoSettings() = Post "/settings/undo", Administrator;
        settings::Undo => settings::AppliedSettings;

    /// Have all tags of a replication rule compared and copied now. `/status` has the result
    RunReplication() = Post "/replication", Administrator;
        replication::RunRule => replication::RequestedRun;

    /// Show how much space unused content takes, and when it will be freed
    ShowUnused() = Get "/gc", State;
        NoBody => storage::Unused;

    /// Remove unused content. Ask again until `complete` is true
    Collect() = Post "/gc", Administrator;
        storage::Collect => storage::Collected;

    /// Show the state of the node
    ShowStatus() = Get "/status", Administrator;
        NoBody => node::Status;

    /// List the agents and guests, with their last contact and the subscribed tags that they lack
    ListCaches() = Get "/caches", Administrator;
        NoBody => caches::Caches;

    /// List the problems of all members, with their remedies
    ListProblems() = Get "/problems", State;
        NoBody => node::RegistryProblems;

    /// Show the certificate that clients must trust
    ShowTrust() = Get "/trust", Administrator;
        NoBody => node::Trust;

    /// List the container engines whose images the node serves
    ListEngines() = Get "/engines", Administrator;
        NoBody => node::Engines;

    /// List the latest pulls, newest first
    ListPulls() = Get "/pulls", State;
        [N]
        NoBody => activity::Pulls;

    /// List the latest pushes and deletions in the repositories that the caller may see, newest first
    ListChanges() = Get "/changes", List;
        [N, AFTER]
        NoBody => activity::Changes;

    /// List the latest audit events of all members, newest first. Owners get those of their organisations
    ListAuditEvents() = Get "/audit", Login;
        [
            text("kind", "A kind such as `image.delete`, or its first word"),
            text("user", "The user or robot"),
            text("repository", "A name or pattern of repositories"),
            text("organisation", "The organisation"),
            text("since", "The first day or time, such as `2026-12-01` or `2026-12-01T08:00:00Z`"),
            text("until", "The last day or time"),
            N,
            AFTER,
        ]
        NoBody => activity::AuditEvents;

    /// Show the node's part in a swarm
    ShowSwarm() = Get "/swarm", State;
        NoBody => nodes::SwarmStatus;

    /// Show whether the machine of a member of a swarm may be switched off
    ShowSwarmSafety() = Get "/swarm/safety", State;
        NoBody => nodes::SwarmSafety;

    /// List the large layers that the node exchanges with other members now
    ListTransfers() = Get "/swarm/transfers", State;
        NoBody => nodes::Transfers;

    /// Show the nodes of the cluster, and what they still have to replicate
    ShowCluster() = Get "/cluster", State;
        NoBody => nodes::ClusterStatus;

    /// List the volumes that the caller may see
    ListVolumes() = Get "/volumes", List;
        [N, AFTER]
        NoBody => volumes::VolumeList;

    /// Show a volume. Its repository is `volumes/NAME`
    ShowVolume(volume) = Get "/volumes/{volume}", Repository(Pull);
        NoBody => volumes::Status;

    /// Create a volume: empty, or from an image, a snapshot or a volume that the caller may pull
    CreateVolume(volume) = Post "/volumes/{volume}", Repository(Push);
        volumes::NewVolume => volumes::Status;

    /// Remove a volume. Its snapshots stay
    RemoveVolume(volume) = Delete "/volumes/{volume}", Repository(Delete);
        [flag("force", "Even if it is in use")]
        NoBody => volumes::RemovedVolume;

    /// Make a volume larger
    ResizeVolume(volume) = Post "/volumes/{volume}/resize", Repository(Push);
        volumes::NewSize => volumes::Status;

    /// List the snapshots of a volume, oldest first
    ListSnapshots(volume) = Get "/volumes/{volume}/snapshots", Repository(Pull);
        [N_OR_ALL, AFTER] NoBody => volumes::Snapshots;

    /// Take a snapshot of a volume
    TakeSnapshot(volume) = Post "/volumes/{volume}/snapshots", Repository(Push);
        volumes::NewSnapshot => volumes::SnapshotRow;

    /// Replace the content of a volume by a snapshot that the caller may pull
    RestoreVolume(volume) = Post "/volumes/{volume}/restore", Repository(Delete);
        volumes::Restore => volumes::Status;

    /// Show who the caller is
    ShowCaller() = Get "/user", Login;
        NoBody => accounts::CurrentUser;

    /// List the users: all for an administrator, else the caller
    ListUsers() = Get "/users", Login;
        [N_OR_ALL, AFTER] NoBody => accounts::Users;

    /// Add a user, as an administrator
    AddUser() = Post "/users", Login;
        accounts::NewUser => accounts::Changed;

    /// Let a user of the OpenID provider log in as this user
    LinkUser(user) = Post "/users/{user}/identity", Administrator;
        accounts::NewIdentity => accounts::Changed;

    /// Stop the user's logins at the OpenID provider
    UnlinkUser(user) = Delete "/users/{user}/identity", Administrator;
        NoBody => accounts::RemovedAccount;

    /// Change a user: the password, or for administrators also the permissions
    ChangeUser(user) = Post "/users/{user}", Login;
        accounts::ChangedUser => accounts::Changed;

    /// Remove a user with all tokens. The repositories stay
    RemoveUser(user) = Delete "/users/{user}", Login;
        NoBody => accounts::RemovedAccount;

    /// List the organisations of the caller with their members and teams
    ListOrganisations() = Get "/organisations", Login;
        [N_OR_ALL, AFTER] NoBody => accounts::Organisations;

    /// Add an organisation, as an administrator
    AddOrganisation() = Post "/organisations", Login;
        accounts::NewOrganisation => accounts::Changed;

    /// Remove an organisation with its teams and robots. The repositories stay
    RemoveOrganisation(organisation) = Delete "/organisations/{organisation}", Login;
        NoBody => accounts::RemovedAccount;

    /// Add a member, or change the role
    SetMember(organisation, user) = Post "/organisations/{organisation}/members/{user}", Login;
        accounts::NewMember => accounts::Changed;

    /// Remove a member, also from all teams
    RemoveMember(organisation, user) = Delete "/organisations/{organisation}/members/{user}", Login;
        NoBody => accounts::RemovedAccount;

    /// Add or replace a team
    SetTeam(organisation, team) = Post "/organisations/{organisation}/teams/{team}", Login;
        accounts::NewTeam => accounts::Changed;

    /// Remove a team
    RemoveTeam(organisation, team) = Delete "/organisations/{organisation}/teams/{team}", Login;
        NoBody => accounts::RemovedAccount;

    /// Add a user to a team, and to the organisation if necessary
    AddTeamMember(organisation, team, user) = Post "/organisations/{organisation}/teams/{team}/members/{user}", Login;
        NoBody => accounts::Changed;

    /// Remove a user from a team, but not from the organisation
    RemoveTeamMember(organisation, team, user) = Delete "/organisations/{organisation}/teams/{team}/members/{user}", Login;
        NoBody => accounts::RemovedAccount;

    /// List the rules that the owners of an organisation have set
    ListOwnRules(organisation) = Get "/organisations/{organisation}/rules", Owner;
        NoBody => settings::OwnRules;

    /// Add a rule of the kind `retention`, `immutable` or `policy`, or replace the one with its name
    AddOwnRule(organisation, kind) = Post "/organisations/{organisation}/rules/{kind}", Owner;
        settings::NewRule => settings::AppliedSettings;

    /// Replace a rule of an organisation, by its id or name
    ReplaceOwnRule(organisation, kind, rule) = Post "/organisations/{organisation}/rules/{kind}/{rule}", Owner;
        settings::NewRule => settings::AppliedSettings;

    /// Remove a rule of an organisation, by its id or name
    RemoveOwnRule(organisation, kind, rule) = Delete "/organisations/{organisation}/rules/{kind}/{rule}", Owner;
        [VERSION, DRY_RUN]
        NoBody => settings::AppliedSettings;

    /// List the tokens of the caller and of the organisations that the caller owns
    ListTokens() = Get "/tokens", Login;
        [N_OR_ALL, AFTER] NoBody => accounts::Tokens;

    /// Make a personal token or a robot. Only this answer has the secret
    AddToken() = Post "/tokens", Login;
        accounts::NewToken => accounts::MadeToken;

    /// Replace the permissions of a robot, by its id or name. It keeps its secret
    ChangeRobot(token) = Post "/tokens/{token}", Login;
        accounts::ChangedRobot => accounts::Changed;

    /// Delete a token. It ends at once
    RemoveToken(token) = Delete "/tokens/{token}", Login;
        NoBody => accounts::RemovedAccount;

    /// List the issuers whose OIDC tokens a robot can accept as its password
    ListIssuers() = Get "/issuers", Login;
        NoBody => accounts::Issuers;

    /// List the patterns of public repositories that the caller may change
    ListPublic() = Get "/public", Login;
        [N_OR_ALL, AFTER] NoBody => accounts::PublicRepositories;

    /// Make repositories public, or private again
    SetPublic() = Post "/public", Login;
        accounts::NewVisibility => accounts::Changed;

    /// Take over a file that the caller has put into the store
    AdoptBlob(repository, digest) = Post "/repositories/{repository}/blobs/{digest}", Operator;
        NoBody => repositories::AdoptedBlob;

    /// Write a snapshot of the ledger. The caller copies the rest
    BeginBackup() = Post "/backup", Operator;
        [flag("swarm", "Whether to add what only other members have")]
        NoBody => storage::BackupSnapshot;

    /// Record that a complete backup has ended
    NoteBackup() = Post "/backup/end", Operator;
        storage::BackupEnd => storage::BackupTime;

    /// Move blobs to where new ones are kept. Ask again until `complete` is true
    MoveBlobs() = Post "/storage/move", Operator;
        storage::Move => storage::Moved;

    /// List the images of upstreams that match a pattern
    FindImages() = Post "/prefetch/images", Operator;
        prefetch::FindImages => prefetch::Images;

    /// Fetch the manifests of an image, and list its blobs
    PlanImage() = Post "/prefetch/plan", Operator;
        prefetch::PlanImage => prefetch::ImageBlobs;

    /// Fetch a blob for a second. Ask again until it is done
    FetchBlob() = Post "/prefetch/blob", Operator;
        prefetch::FetchBlob => prefetch::BlobProgress;

    /// Mount a volume on the node's machine
    MountVolume(volume) = Post "/volumes/{volume}/mount", Operator;
        volumes::User => volumes::Status;

    /// Unmount a volume
    UnmountVolume(volume) = Post "/volumes/{volume}/unmount", Operator;
        volumes::Unmount => volumes::Status;

    /// Create a swarm
    CreateSwarm() = Post "/swarm/create", Operator;
        NoBody => nodes::JoinToken;

    /// Join a swarm
    JoinSwarm() = Post "/swarm/join", Operator;
        nodes::Join => nodes::SwarmStatus;

    /// Leave the swarm
    LeaveSwarm() = Post "/swarm/leave", Operator;
        nodes::Leave => nodes::Left;

    /// Show the token for members
    ShowSwarmToken() = Get "/swarm/token", Operator;
        NoBody => nodes::JoinToken;

    /// Replace the secret of the swarm
    RotateSwarm() = Post "/swarm/rotate", Operator;
        nodes::Rotate => nodes::Rotated;

    /// Forget a member that is gone
    ForgetMember() = Post "/swarm/forget", Operator;
        nodes::Forget => nodes::Forgotten;

    /// Plan or make the merge of accounts and settings
    MergeSwarm() = Post "/swarm/merge", Operator;
        nodes::Merge => nodes::MergePlan;

    /// Accept the outcome of conflicts of names
    ResolveConflicts() = Post "/swarm/resolve", Operator;
        nodes::Resolve => nodes::Resolve;

    /// List the known members
    ListSwarmMembers() = Get "/swarm/members", Operator;
        NoBody => nodes::SwarmMembers;

    /// Read a part of the volume of another member, for a backup. The answer is not always JSON
    ReadMemberVolume(member, name, part) = Get "/swarm/members/{member}/volumes/{name}/{part}", Operator;
        NoBody => Untyped;

    /// Show how far the members are with the running transfers
    ShowRollout() = Get "/swarm/rollout", Operator;
        NoBody => nodes::Rollout;

    /// List the repositories of all members
    ListSwarmRepositories() = Get "/swarm/repositories", Operator;
        [N_OR_ALL, AFTER] NoBody => nodes::SwarmRepositories;

    /// List the members that have a repository
    LocateRepository(repository) = Get "/swarm/repositories/{repository}", Operator;
        NoBody => nodes::Providers;

    /// List the members that have a blob or manifest
    LocateInSwarm(digest) = Get "/swarm/providers/{digest}", Operator;
        NoBody => nodes::Providers;

    /// Show the token for guests of the swarm or cluster
    ShowGuestToken() = Get "/swarm/guest-token", Operator;
        NoBody => nodes::JoinToken;

    /// Show the state of a guest
    ShowGuest() = Get "/swarm/guest", Operator;
        NoBody => guests::GuestStatus;

    /// Let a guest greet its members, and show its state
    RefreshGuest() = Post "/swarm/guest", Operator;
        NoBody => guests::GuestStatus;

    /// Create a cluster
    CreateCluster() = Post "/cluster/create", Operator;
        NoBody => nodes::JoinToken;

    /// Join a cluster
    JoinCluster() = Post "/cluster/join", Operator;
        nodes::JoinToken => nodes::ClusterStatus;

    /// Show the token for members
    ShowClusterToken() = Get "/cluster/token", Operator;
        NoBody => nodes::JoinToken;

    /// Show the token for agents
    ShowAgentToken() = Get "/cluster/agent-token", Operator;
        NoBody => agents::AgentTokens;

    /// Replace the secret of the cluster
    RotateCluster() = Post "/cluster/rotate", Operator;
        NoBody => nodes::JoinToken;

    /// Go on without the members that are lost
    RecoverCluster() = Post "/cluster/recover", Operator;
        NoBody => nodes::ClusterStatus;

    /// Remove a member from the cluster
    RemoveNode() = Post "/cluster/remove", Operator;
        nodes::RemoveNode => nodes::ClusterStatus;

    /// List the members that have a blob or manifest
    LocateInCluster(digest) = Get "/cluster/providers/{digest}", Operator;
        NoBody => nodes::Providers;
}
