//! The kinds of audit events.

macro_rules! kinds {
    ($($variant:ident = $name:literal, $label:literal;)*) => {
        /// What an audit event is about, whichever protocol has caused it.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Kind {
            $(#[doc = $label] $variant,)*
        }

        impl Kind {
            /// All kinds, in the order of a list.
            pub const ALL: &[Self] = &[$(Self::$variant),*];

            /// Its name in the log and in filters.
            #[must_use]
            pub fn name(self) -> &'static str {
                match self { $(Self::$variant => $name),* }
            }

            /// Its name for people.
            #[must_use]
            pub fn label(self) -> &'static str {
                match self { $(Self::$variant => $label),* }
            }
        }
    };
}

kinds! {
    ImagePush = "image.push", "Pushes";
    ImageTag = "image.tag", "New tags";
    ImageDelete = "image.delete", "Deletions of images";
    ImageRestore = "image.restore", "Restored images";
    ImagePurge = "image.purge", "Purged images";
    ImageScan = "image.scan", "Requested scans";
    ImageUnconfirmed = "image.unconfirmed", "Unconfirmed pulls";
    RepositoryDelete = "repository.delete", "Deletions of repositories";
    RepositoryRename = "repository.rename", "Renamed repositories";
    RepositoryVisibility = "repository.visibility", "Changes of visibility";
    BlobUpload = "blob.upload", "Uploads of blobs";
    BlobDelete = "blob.delete", "Deletions of blobs";
    UserAdd = "user.add", "New users";
    UserChange = "user.change", "Changes of users";
    UserDelete = "user.delete", "Deletions of users";
    OrganisationAdd = "organisation.add", "New organisations";
    OrganisationMember = "organisation.member", "Changes of members";
    OrganisationTeam = "organisation.team", "Changes of teams";
    OrganisationDelete = "organisation.delete", "Deletions of organisations";
    TokenAdd = "token.add", "New tokens and robots";
    TokenChange = "token.change", "Changes of robots";
    TokenDelete = "token.delete", "Deletions of tokens and robots";
    Settings = "settings", "Changes of settings and rules";
    Maintenance = "maintenance", "Maintenance";
    Nodes = "nodes", "Changes of the swarm or cluster";
    Volume = "volume", "Changes of volumes";
    Object = "object", "Changes of objects";
    Login = "login", "Logins";
    Logout = "logout", "Logouts";
    Read = "read", "Refused reads";
    Other = "other", "Other requests";
}

/// Whether a kind is the one that a filter names, or one of its group.
#[must_use]
pub fn matches(filter: &str, kind: &str) -> bool {
    kind == filter || kind.split('.').next() == Some(filter)
}
