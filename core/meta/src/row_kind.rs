//! The kinds of rows in the table of accounts. The format of the journal is frozen, so all small state of a registry
//! is text in this one table. The ledger does not read the values.

/// Which nodes have a copy of a row.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Sharing {
    /// One node, or the members of one cluster.
    Ledger,
    /// Also the members of a swarm. Earlier releases merge only rows with the prefixes that they know, so a new kind
    /// must begin with one of those prefixes.
    Swarm,
}

macro_rules! kinds {
    ($($(#[$doc:meta])* $kind:ident = $prefix:literal, $sharing:ident;)*) => {
        /// What a row is, by the beginning of its key. Each kind has its own [revision](crate::View::revision).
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
    /// An empty record, by the pattern of public repositories.
    Public = "public/", Swarm;
    /// The repositories of accounts that have lost a name, by that name. Each member derives it.
    Withheld = "withheld/", Ledger;
    /// The ended sessions of a user.
    Logout = "logout/", Swarm;
    /// A value of the configuration, by its key and the id of its entry.
    Setting = "settings/", Swarm;
    /// A list of rules as it was last written, by its key; several lists after concurrent changes.
    RuleOrder = "job/settings/order/", Swarm;
    /// A change of the settings, by time and id.
    SettingsChange = "job/settings/change/", Swarm;
    /// A part of the rows that a change of the settings has replaced.
    SettingsUndo = "job/settings/undo/", Swarm;
    /// The status of a replication rule, or what it has copied for a tag.
    Replication = "job/replication/", Swarm;
    /// A marker that exists once images have been started lazily.
    LazyStart = "job/index/lazy-start", Swarm;
    /// When the latest backups ended.
    Backups = "job/backups", Swarm;
    /// A part of a `registry::Session`.
    Job = "job/", Swarm;
    /// A secret key, by purpose and id.
    Key = "key/", Swarm;
    /// The number of the last command that a webhook has delivered, by its address.
    WebhookCursor = "webhook/", Ledger;
    /// An [`EarlierTarget`](crate::EarlierTarget) of a tag.
    TagHistory = "history/", Ledger;
    /// A [`BinEntry`](crate::BinEntry).
    BinEntry = "bin/", Ledger;
    /// The text of a manifest in the bin.
    BinManifest = "bin-manifests/", Ledger;
    /// A marker that exists while the bin has a blob, by digest and repository.
    BinBlob = "bin-blobs/", Ledger;
    /// The users who have made a push or deletion, by repository and name.
    Author = "author/", Ledger;
    /// The key for the seals of scan results, as earlier releases read it.
    ScanKey = "scan/key", Ledger;
    /// The tags of a repository that retention is removing.
    ExpiringTags = "expiring/", Ledger;
    /// A `registry::TagConflict`.
    TagConflict = "immutable/conflict/", Ledger;
    /// Since when each rule for immutable tags is in force.
    RuleAges = "immutable/rules", Ledger;
    /// The members of a cluster that had volumes before they joined.
    VolumeFounders = "volumes/founders", Ledger;
    /// Some of the things that were taken over from the bucket of a distribution registry.
    TakenOver = "taken-over/", Ledger;
    /// A [`SharedBlob`](crate::SharedBlob) of a bucket, by digest.
    SharedBlob = "~bucket/blobs/", Ledger;
    /// The claim of this ledger to its bucket.
    BucketOwner = "~bucket/owner", Ledger;
    /// The bucket that the blobs have left.
    BucketLeft = "~bucket/left", Ledger;
    /// A part of the record from which a swarm derives a shared row.
    MergeRecord = "~merge/", Ledger;
    /// The swarm with which the rows are shared.
    SwarmMarker = "~shared", Ledger;
    /// The members from which shared rows have come.
    Provenance = "~provenance", Ledger;
    /// How the registry was protected; only in the snapshots in a bucket.
    Protection = "~protection", Ledger;
    /// The revisions of all other kinds.
    Revisions = "~revisions", Ledger;
}

impl RowKind {
    /// The kinds that requests are checked against.
    pub const ACCOUNTS: [Self; 5] =
        [Self::User, Self::Organisation, Self::Token, Self::Public, Self::Withheld];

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
