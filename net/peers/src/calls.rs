//! All calls between the members of a swarm, each with its path, permission, time limit, request and response. Callers
//! build their requests from this table, and the router of `net/swarm` finds and authorizes calls by it.
//!
//! An entry has the form `Name(arguments) = METHOD "path", Permission + options, time limit; Body => Response;`. A path
//! without a leading slash is below `/peer/v1/`. A member responds with 404 both if it lacks the content and if the
//! caller lacks the permission. Members of the previous release make the same calls, so an entry cannot simply change.

mod declaration;
mod typed;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dockless_oci::{Digest, Reference, RepositoryName, Tag};
use dockless_registry::gc::uses::Uses;
use dockless_registry::{BlobLink, PartRequest};
use dockless_rest::agents::Publicity;
use dockless_rest::nodes::NodeProgress;
use dockless_store::UploadId;
use dockless_store::shared_uploads::{self, HeldUpload};
use serde_json::Value;

pub use self::declaration::{Declaration, Description, Permission};
pub(crate) use self::typed::Untyped;
use self::typed::calls;
pub use self::typed::{Done, Outgoing, Raw, Reply, Streamed, Text};
use crate::wire::{self, accounts};

/// The beginning of the paths that only members use.
pub(crate) const PREFIX: &str = "/peer/v1/";

/// How long a lookup waits for a member that it needs, such as a writer. Other calls about names share the limit.
pub const LOOKUP_ANSWER_MAX: Duration = secs(3);

/// The interval between heartbeats, and their timeout.
pub const HEARTBEAT_EVERY: Duration = secs(3);

/// How long an attempt to set an immutable tag waits for connected voters. The lookup before it may take 12 seconds,
/// and clients give up after 30.
pub const VOTED_WITHIN: Duration = secs(10);

/// The time limit for a response during replication. A member that is still copying says so after five seconds.
pub const REPLICATION_ANSWER_MAX: Duration = secs(15);

/// The time limit for a member to store a change of the accounts.
pub const ACCOUNTS_STORED_WITHIN: Duration = secs(2);

/// The time limit for a page of accounts, and for the response to a notice that makes the receiver fetch the change.
pub const ACCOUNTS_FETCHED_WITHIN: Duration = secs(20);

/// How long another guest may take to say whether it has a blob. Then the members are asked.
pub const GUEST_ANSWER_MAX: Duration = secs(3);

const fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

calls! {
    // Membership

    /// Finds out whether a member is alive. It responds with 404. The time limit allows for a new connection.
    Probe() = HEAD "probe", Member + for_guests, secs(5);
        => Done;

    /// Exchanges the status with a member.
    SendHeartbeat() = POST "heartbeat", Member, HEARTBEAT_EVERY;
        wire::Heartbeat => wire::HeartbeatReply;

    /// Announces that the caller leaves the swarm.
    Leave() = POST "leave", Member, HEARTBEAT_EVERY;
        () => Done;

    /// Passes on when members left, by id.
    SendDepartures() = POST "departures", Member, HEARTBEAT_EVERY;
        BTreeMap<String, u64> => Done;

    /// Passes on a new secret of the swarm. The response says whether the member accepts it.
    Rotate() = POST "rotate", Member, secs(10);
        wire::Rotation => bool;

    /// Lists all members that a member knows, before tombstones are removed. No client waits for this.
    ListMembers() = GET "roll", Member, secs(30);
        => wire::Roll;

    /// Asks whether the caller, a new member, has received all replicas that it should hold.
    ShowShare(instance: u64) = GET "share?instance={instance}", Filtered, HEARTBEAT_EVERY;
        => wire::ShareProgress;

    // Names

    /// Lists the latest changes of names. `Peers::page_of_changes` adds the other parameters.
    ListChanges(repository: &RepositoryName, limit: Duration) =
        GET "changes?repository={repository}", Reader + described_if_private, limit;
        => wire::Changes;

    /// Lists the manifests that need replicas, or `all`, beginning `after` a digest.
    ListManifests(repository: &RepositoryName) =
        GET "manifests?repository={repository}", Reader + described_if_private, LOOKUP_ANSWER_MAX;
        => wire::Names;

    /// Lists the digests of the blobs in a repository.
    ListBlobs(repository: &RepositoryName) =
        GET "linked?repository={repository}", Reader + described_if_private, LOOKUP_ANSWER_MAX;
        => wire::Names;

    /// Lists the repositories that have a blob, or checks one `repository`.
    ListLinks(digest: &Digest) = GET "links?digest={digest}", Filtered + described_if_private, LOOKUP_ANSWER_MAX;
        => Vec<BlobLink>;

    /// Lists the referrers of a manifest, beginning after `last`.
    ListReferrers(repository: &RepositoryName, subject: &Digest) =
        GET "/v2/{repository}/referrers/{subject}", Reader, LOOKUP_ANSWER_MAX;
        => Raw;

    /// Lists the repositories, beginning `after` a name. A client waits for the list.
    ListRepositories() = GET "repositories?", Filtered, secs(2);
        => wire::Names;

    /// Lists the tags that a member shares from its container engines. A client waits for the list.
    ListEngineTags(repository: &RepositoryName) = GET "engine-tags?repository={repository}", Reader, secs(2);
        => wire::Names;

    /// Asks which image a member's engines have under a tag. With `content`, the member may have to export the image
    /// and compress its layers, so the time limit is long.
    ShowBuilds(repository: &RepositoryName, tag: &Tag) =
        GET "builds?repository={repository}&tag={tag}", Reader, secs(3600);
        => wire::BuildAnswer;

    /// Announces deleted manifests and blobs.
    SendDeletions(repository: &RepositoryName) =
        POST "deletions?repository={repository}", Reader + described_if_private, LOOKUP_ANSWER_MAX;
        Vec<wire::Change> => Done;

    /// Makes a member apply old tombstones, or `remove` them. The response has the names that it has not applied. No
    /// client waits for this.
    SendTombstones(repository: &RepositoryName) =
        POST "tombstones?repository={repository}", Filtered + described_if_private + delegated, secs(30);
        Vec<wire::Change> => Vec<String>;

    /// Withdraws the caller's announcement of a change that has not happened.
    Withdraw() = POST "withdrawal", Member, secs(10);
        wire::Withdrawal => Done;

    /// Hands over the records of which nodes have which repositories.
    HandOverClaims() = POST "directory", Filtered, secs(10);
        Vec<wire::HandedClaim> => Done;

    /// Asks for a vote on a new immutable tag. A 404 counts as consent, so only a member without a say sends it.
    Vote(repository: &RepositoryName) =
        POST "vote?repository={repository}", Writer + described_if_private + delegated, VOTED_WITHIN;
        wire::VoteRequest => wire::VoteResponse;

    /// Tells a voter that an attempt has ended.
    EndAttempt(repository: &RepositoryName) =
        POST "attempt?repository={repository}", Writer + described_if_private, VOTED_WITHIN;
        wire::Ended => Done;

    /// Asks whether a member's attempt has ended; `None` while it is open. Another push may be waiting for the vote.
    ShowAttempt(repository: &RepositoryName, tag: &Tag, id: u64) =
        GET "attempt?repository={repository}&tag={tag}&id={id}", Reader + described_if_private, secs(2);
        => Option<wire::Ended>;

    // Content

    /// Reads a manifest like a client. An engine may have to create it first.
    PullManifest(repository: &RepositoryName, reference: &Reference) =
        GET "/v2/{repository}/manifests/{reference}", Reader, secs(20);
        => Raw;

    /// Makes a mirror fetch a manifest from its upstream registry. The caller asks that registry itself long before the
    /// time limit.
    FetchManifest(repository: &RepositoryName, digest: &Digest) =
        GET "upstream-manifest?repository={repository}&digest={digest}", Reader, secs(20);
        => Done;

    /// Asks whether a member has all blobs of an image. The search for the layer runs meanwhile.
    HasWholeImage(repository: &RepositoryName, digest: &Digest) =
        GET "whole-image?repository={repository}&digest={digest}", Reader, secs(10);
        => Done;

    /// Asks for the size of a blob. With `linked`, only this very repository counts.
    HasBlob(repository: &RepositoryName, digest: &Digest, limit: Duration) =
        HEAD "blobs/{digest}?repository={repository}", Filtered + for_guests, limit;
        => Raw;

    /// Downloads a blob. A guest needs a permit.
    ReadBlob(repository: &RepositoryName, digest: &Digest, limit: Duration) =
        GET "blobs/{digest}?repository={repository}", Filtered + for_guests, limit;
        => Streamed;

    /// Asks an agent for another repository of the same registry in which it has a blob. A pull waits for the answers.
    FindOtherRepository(repository: &RepositoryName, digest: &Digest) =
        GET "other-repository?repository={repository}&digest={digest}", Reader, Duration::from_millis(500);
        => RepositoryName;

    /// Shows another guest the permit to read a blob.
    ShowPermit() = POST "permit", Guest + for_guests, GUEST_ANSWER_MAX;
        wire::PermitRequest => wire::PermitResponse;

    /// Like `ShowPermit`, but also makes the head of a chain fetch the blob. It responds once the blob begins to arrive.
    FetchPermitted() = POST "permitted-fetch", Guest + for_guests, secs(10);
        wire::PermitRequest => wire::PermitResponse;

    /// Downloads the index of a layer, or a range of its bytes.
    ReadLayerPart(limit: Duration) = POST "layer-part", ReaderInBody, limit;
        PartRequest => Streamed;

    /// Asks which member sends a delta; `None` if the holder sends it itself.
    ChooseDeltaSender(limit: Duration) = POST "delta-sender", ReaderInBody, limit;
        wire::SenderRequest => Option<String>;

    /// Downloads a delta. `path` is that of a `DeltaRequest`.
    ReadDelta(repository: &RepositoryName, path: &str, limit: Duration) =
        GET "/v2/{repository}/{path}", Reader, limit;
        => Streamed;

    /// Asks for the last place in the chain of nodes that pull from a repository.
    TakeTicket(limit: Duration) = POST "ticket", ReaderInBody, limit;
        wire::TicketRequest => wire::TicketAnswer;

    /// Asks for the last place in the chain of agents or guests that pull an image.
    TakeImageTicket(limit: Duration) = POST "image-ticket", Member + for_guests, limit;
        wire::ImageTicketRequest => wire::TicketAnswer;

    /// Asks an arbiter for the id of the node that fetches some content, other than one that has `failed`. The time
    /// limit allows for a busy arbiter.
    ElectFetcher(digest: &Digest) = POST "fetcher?digest={digest}", Member, secs(5);
        => String;

    /// Makes a member fetch a blob for all. It responds once the blob begins to arrive.
    FetchBlob() = POST "fetch", ReaderInBody, secs(10);
        wire::FetchRequest => Done;

    /// Asks whether a member holds an upload.
    ShowUpload(id: &UploadId) = GET "upload?id={id}", Filtered, shared_uploads::ANSWER_MAX;
        => HeldUpload;

    // Replication and retention

    /// Compares the checksums of a repository. The response has the equal buckets, or the status 202.
    CompareReplica() = POST "summary", Filtered + described_if_private + delegated, REPLICATION_ANSWER_MAX;
        wire::Summary => BTreeSet<usize>;

    /// Offers changes and manifests. The status is 202 while the member is copying, and 403 if it stores no replica.
    OfferReplica() = POST "replicas", Filtered + described_if_private + delegated, REPLICATION_ANSWER_MAX;
        wire::Offer => wire::Receipt;

    /// Reads an offered manifest. Unlike a pull, this does not count as a use.
    ReadManifest(repository: &RepositoryName, digest: &Digest) =
        GET "manifest?repository={repository}&digest={digest}", Reader, REPLICATION_ANSWER_MAX;
        => Raw;

    /// Lists when the images were last used, for retention rules. The time limit allows for a large repository.
    ListUses(repository: &RepositoryName) = GET "uses?repository={repository}", KnownOrReader, secs(5);
        => Uses;

    /// Announces when images were last used.
    SendUses(repository: &RepositoryName) = POST "uses?repository={repository}", KnownOrReader, secs(5);
        Uses => Done;

    // Status and backup

    /// Asks whether a member has a blob or manifest in any repository. An operator waits for the answers.
    HasDigest(digest: &Digest) = GET "has/{digest}", Filtered, secs(2);
        => Done;

    /// Asks whether a member has any manifest of a repository. An operator waits for the answers.
    HasRepository(repository: &RepositoryName) = GET "holds?repository={repository}", Reader, secs(2);
        => Done;

    /// Asks for a member's transfers, and which of the comma-separated `layers` it has.
    ShowProgress(layers: &str, limit: Duration) = GET "progress?layers={layers}", Filtered, limit;
        => NodeProgress;

    /// Lists what a member has, beginning `after` a repository. No client waits for this.
    ListInventory() = GET "inventory", Filtered + described, secs(30);
        => wire::Inventory;

    /// Reads a part of a volume. For the first part, the member compacts the volume's log.
    ReadVolume(name: &str, part: &str) =
        GET "volume?name={name}&part={part}", Filtered + described + delegated, secs(600);
        => Raw;

    // Jobs

    /// Exchanges the offers of jobs. A failed exchange is repeated.
    ExchangeOffers() = POST "jobs", Trusted, secs(3);
        wire::Announcement => wire::Announcement;

    /// Asks a worker a question, whose declaration has the time limit.
    AskWorker(kind: &str, repository: &RepositoryName, limit: Duration) =
        POST "job?kind={kind}&repository={repository}", TrustedReader + delegated, limit;
        Value => Value;

    /// Like `AskWorker`, for a request that concerns no repository.
    QueryWorker(kind: &str, limit: Duration) = POST "query?kind={kind}", TrustedSharer + delegated, limit;
        Value => Value;

    // Accounts

    /// Pushes changed records, or compares the checksums.
    SendAccounts() = POST "accounts/notice", Accounts, ACCOUNTS_STORED_WITHIN;
        accounts::Notice => accounts::Receipt;

    /// Reads a page of the records that differ.
    ListAccounts() = POST "accounts/page", Accounts, ACCOUNTS_FETCHED_WITHIN;
        accounts::PageRequest => accounts::Page;

    /// Asks whether a member shares the accounts, or offers its own for a merge.
    ShowOwnAccounts() = POST "accounts/own", Accounts, secs(10);
        () => accounts::Standpoint;

    /// Asks what a merge would mean for a member's repositories. The member has to examine all of them.
    ForecastMerge() = POST "accounts/effects", Accounts, secs(30);
        accounts::Question => accounts::Outlook;

    /// Makes a member merge its accounts, if they still have this checksum. It fetches the shared ones first.
    MergeAccounts() = POST "accounts/merge", Accounts, secs(60);
        String => bool;

    // Agents. The body is the hash of a login, because paths are logged.

    /// Asks another agent whether an image is public, or allowed for a login. A pull waits for the answers.
    ShowPublicity(repository: &RepositoryName, reference: &Reference) =
        POST "publicity?repository={repository}&reference={reference}", Agent, secs(2);
        Text => Publicity;

    /// Tells another agent that a login was refused.
    SendRefusal(repository: &RepositoryName) = POST "refusal?repository={repository}", Agent, secs(2);
        Text => Done;
}

#[cfg(test)]
mod tests {
    use http::Method;

    use super::*;

    /// What release 0.4.0 sends and permits, and the calls that were added since.
    const GOLDEN: &str = "\
HEAD probe Member
POST heartbeat Member
POST leave Member
POST departures Member
POST rotate Member
GET roll Member
GET share?instance={instance} Filtered
GET changes?repository={repository} Reader
GET manifests?repository={repository} Reader
GET linked?repository={repository} Reader
GET links?digest={digest} Filtered
GET /v2/{repository}/referrers/{subject} Reader
GET repositories? Filtered
GET engine-tags?repository={repository} Reader
GET builds?repository={repository}&tag={tag} Reader
POST deletions?repository={repository} Reader
POST tombstones?repository={repository} Filtered
POST withdrawal Member
POST directory Filtered
POST vote?repository={repository} Writer
POST attempt?repository={repository} Writer
GET attempt?repository={repository}&tag={tag}&id={id} Reader
GET /v2/{repository}/manifests/{reference} Reader
GET upstream-manifest?repository={repository}&digest={digest} Reader
GET whole-image?repository={repository}&digest={digest} Reader
HEAD blobs/{digest}?repository={repository} Filtered
GET blobs/{digest}?repository={repository} Filtered
GET other-repository?repository={repository}&digest={digest} Reader
POST permit Guest
POST permitted-fetch Guest
POST layer-part ReaderInBody
POST delta-sender ReaderInBody
GET /v2/{repository}/{path} Reader
POST ticket ReaderInBody
POST image-ticket Member
POST fetcher?digest={digest} Member
POST fetch ReaderInBody
GET upload?id={id} Filtered
POST summary Filtered
POST replicas Filtered
GET manifest?repository={repository}&digest={digest} Reader
GET uses?repository={repository} KnownOrReader
POST uses?repository={repository} KnownOrReader
GET has/{digest} Filtered
GET holds?repository={repository} Reader
GET progress?layers={layers} Filtered
GET inventory Filtered
GET volume?name={name}&part={part} Filtered
POST jobs Trusted
POST job?kind={kind}&repository={repository} TrustedReader
POST query?kind={kind} TrustedSharer
POST accounts/notice Accounts
POST accounts/page Accounts
POST accounts/own Accounts
POST accounts/effects Accounts
POST accounts/merge Accounts
POST publicity?repository={repository}&reference={reference} Agent
POST refusal?repository={repository} Agent
";

    #[test]
    fn methods_paths_and_permissions_stay_as_released() {
        let lines = Call::ALL.iter().map(|call| {
            let Declaration { method, path, permission, .. } = call.declaration();
            format!("{method} {path} {permission:?}\n")
        });
        assert_eq!(lines.collect::<String>(), GOLDEN);
    }

    #[test]
    fn each_call_is_found_by_its_method_and_path() {
        for call in Call::ALL {
            let Declaration { method, path, .. } = call.declaration();
            let expected = if path.starts_with('/') { None } else { Some(*call) };
            assert_eq!(Call::find(method, path.split('?').next().unwrap()), expected);
        }
        assert_eq!(Call::find(&Method::HEAD, "manifests"), Some(Call::ListManifests));
        assert_eq!(Call::find(&Method::GET, "rotate"), None);
        assert_eq!(Call::find(&Method::GET, "blobs"), None);
        assert_eq!(Call::find(&Method::GET, "roll/"), None);
    }

    #[test]
    fn requests_have_their_arguments_and_parameters() {
        let repository = RepositoryName::parse("a/b").unwrap();
        let manifests = ListManifests::request(&repository).flag("all").with("after", "x");
        assert_eq!(manifests.untyped.target, "/peer/v1/manifests?repository=a/b&all&after=x");
        assert_eq!(ListInventory::request().with("after", "x").untyped.target, "/peer/v1/inventory?after=x");
        assert_eq!(ReadDelta::request(&repository, "x", secs(1)).untyped.target, "/v2/a/b/x");
        assert_eq!(Leave::request(&()).untyped.body, "null");
        assert_eq!(SendRefusal::request(&repository, &Text("hash".to_owned())).untyped.body, "hash");
    }
}
