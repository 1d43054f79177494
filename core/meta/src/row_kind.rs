//! The kinds of rows in the table of accounts, a key-value table of the ledger (a node's metadata database).
//!
//! The ledger's file formats cannot change, so all small state of a registry is stored as text in this one table. The
//! ledger does not interpret the values. In the list of kinds, "by X" means that X follows the prefix in the key.
//!
//! A cluster is a group of nodes that replicate one ledger with Raft. A swarm is a group of nodes with separate
//! ledgers, which merge some kinds of rows. The nodes of either group are its members. A bucket is external object
//! storage for blobs.

/// Which nodes have a copy of a row.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Sharing {
    /// Only the nodes with this ledger: a single node, or the members of one cluster.
    Ledger,
    /// All members of a swarm. Earlier releases merge only rows with the prefixes that they know, so a new kind must
    /// begin with one of those prefixes.
    Swarm,
}

macro_rules! kinds {
    ($($(#[$doc:meta])* $kind:ident = $prefix:literal, $sharing:ident;)*) => {
        /// The kind of a row, which the prefix of its key determines. Each kind has its own
        /// [revision](crate::View::revision): the number of the last command that changed a row of that kind.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum RowKind {
            $($(#[$doc])* $kind,)*
        }

        impl RowKind {
            /// All kinds. If one prefix extends another, the kind with the longer prefix comes first.
            pub const ALL: &[Self] = &[$(Self::$kind),*];

            /// What the keys of its rows begin with.
            #[must_use]
            pub const fn prefix(self) -> &'static str {
                match self {
                    $(Self::$kind => $prefix,)*
                }
            }

            const fn sharing(self) -> Sharing {
                match self {
                    $(Self::$kind => Sharing::$sharing,)*
                }
            }
        }
    };
}

kinds! {
    /// `access::User`, by name.
    User = "user/", Swarm;
    /// `access::Organisation`, by name.
    Organisation = "organisation/", Swarm;
    /// `access::Token`, by id.
    Token = "token/", Swarm;
    /// A marker that makes repositories public, by the pattern of their names.
    Public = "public/", Swarm;
    /// Repositories that only administrators may access because their account has lost its name, by that name. Each
    /// member derives this row itself.
    Withheld = "withheld/", Ledger;
    /// The ended sessions of a user.
    Logout = "logout/", Swarm;
    /// A value of the configuration, by its key and the id of its entry.
    Setting = "settings/", Swarm;
    /// A list of rules as it was last written, by its configuration key. After concurrent changes, the row has several
    /// lists.
    RuleOrder = "job/settings/order/", Swarm;
    /// A change of the settings, by time and id.
    SettingsChange = "job/settings/change/", Swarm;
    /// A part of the rows that a change of the settings has replaced.
    SettingsUndo = "job/settings/undo/", Swarm;
    /// A marker that a member's own configuration protects the registry, by the kind of protection.
    MemberProtection = "job/settings/protection/", Swarm;
    /// The status of a replication rule, or what the rule has copied for a tag.
    Replication = "job/replication/", Swarm;
    /// A marker that exists once images have been started lazily, that is, before they were fully downloaded.
    LazyStart = "job/index/lazy-start", Swarm;
    /// When the latest backups ended.
    Backups = "job/backups", Swarm;
    /// A marker that an account was removed, by its name.
    FormerAccount = "job/former-account/", Swarm;
    /// Whether the name of a repository is reserved or was freed, by that name.
    NameState = "job/name/", Swarm;
    /// A part of a `registry::Session`: the state that is kept between the requests of a client.
    Job = "job/", Swarm;
    /// A secret key, by purpose and id.
    Key = "key/", Swarm;
    /// The number of the last command that a webhook has delivered, by the webhook's URL.
    WebhookCursor = "webhook/", Ledger;
    /// An [`EarlierTarget`](crate::EarlierTarget) of a tag.
    TagHistory = "history/", Ledger;
    /// A [`BinEntry`](crate::BinEntry): an item in the recycle bin.
    BinEntry = "bin/", Ledger;
    /// The text of a manifest in the bin.
    BinManifest = "bin-manifests/", Ledger;
    /// A marker that exists while the bin has a blob, by digest and repository.
    BinBlob = "bin-blobs/", Ledger;
    /// When a repository last lost a tag or manifest, by its name.
    LastRemoval = "last-removal/", Ledger;
    /// The users who have made a push or deletion, by repository, tag and digest.
    Author = "author/", Ledger;
    /// The secret key that authenticates scan results. Earlier releases read the key only from this row.
    ScanKey = "scan/key", Ledger;
    /// The tags of a repository that retention is removing.
    ExpiringTags = "expiring/", Ledger;
    /// The record of the rename that keeps other changes out of a repository, by its name.
    Hold = "hold/", Ledger;
    /// A part of the record of an unfinished purge, by repository, image and id.
    Purge = "purge/", Ledger;
    /// The last contact of an agent or guest that a purge must wait for, by its id.
    KnownCache = "known-cache/", Ledger;
    /// A `registry::TagConflict`: another member's attempt to move or delete an immutable tag.
    TagConflict = "immutable/conflict/", Ledger;
    /// A `registry::Vote` of this node for a new immutable tag, by repository and tag.
    TagVote = "immutable/vote/", Ledger;
    /// The time at which each rule for immutable tags came into force.
    RuleAges = "immutable/rules", Ledger;
    /// Whether the upstream of a cached repository shows it without a login, by repository.
    CacheVisibility = "cache-visibility/", Ledger;
    /// The members of a cluster with which the Raft group for volumes begins.
    VolumeFounders = "volumes/founders", Ledger;
    /// A batch of hashes that identify the items taken over from the storage of a CNCF Distribution registry.
    TakenOver = "taken-over/", Ledger;
    /// A [`SharedBlob`](crate::SharedBlob) of a bucket, by digest.
    SharedBlob = "~bucket/blobs/", Ledger;
    /// The record that this ledger owns its bucket.
    BucketOwner = "~bucket/owner", Ledger;
    /// A marker that the cluster has left its key prefix in a bucket, so that it may begin in another prefix.
    BucketLeft = "~bucket/left", Ledger;
    /// A part of a merge record. The members of a swarm exchange these records and derive the shared rows from them.
    MergeRecord = "~merge/", Ledger;
    /// The swarm with which the rows are shared.
    SwarmMarker = "~shared", Ledger;
    /// The members from which shared rows have come.
    Provenance = "~provenance", Ledger;
    /// Which settings protected the registry. This row exists only in the ledger snapshots that are stored in a bucket.
    Protection = "~protection", Ledger;
    /// The revisions of all other kinds.
    Revisions = "~revisions", Ledger;
}

impl RowKind {
    /// The kinds of rows that authentication and authorization read.
    pub const ACCOUNTS: [Self; 6] =
        [Self::User, Self::Organisation, Self::Token, Self::Public, Self::Withheld, Self::FormerAccount];

    /// What the keys of those rows of [`RowKind::Job`] begin with that list purged content.
    pub const PURGED_PREFIX: &'static str = "job/purged/";

    /// The kind of a row; `None` if a later release wrote it.
    #[must_use]
    pub fn of(key: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|kind| key.starts_with(kind.prefix()))
    }

    /// Whether the members of a swarm share its rows.
    #[must_use]
    pub fn is_shared(self) -> bool {
        self.sharing() == Sharing::Swarm
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_is_found_by_its_prefix() {
        for kind in RowKind::ALL {
            assert_eq!(RowKind::of(kind.prefix()), Some(*kind));
        }
    }
}
