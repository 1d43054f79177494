//! The profile that a member announces: the formats that it understands, and the settings that all members should
//! share.

use std::time::Duration;

use dockless_meta::record;
use dockless_oci::RepositoryName;
use dockless_registry::access::Pattern;
use dockless_registry::gc::retention::Retention;
use dockless_registry::jobs::Offers;
use dockless_transport::{Incompatible, Protocol};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::entry::Node;

/// The newest versions that a release understands. It understands all earlier ones too.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Versions {
    /// The version of the records in the ledger (the registry's metadata).
    pub(crate) records: u8,
    /// The version of the requests between members. Only 0.4.0 reads it.
    messages: u8,
    /// The version of the settings in the ledger; 0 if the release ignores them.
    #[serde(default)]
    pub(crate) settings: u8,
    /// The version of the storage format of volumes. Only 0.4.0 reads it.
    #[serde(default)]
    volumes: u8,
}

impl Versions {
    /// The versions of this release.
    pub(crate) const OWN: Self = Self {
        messages: 6,
        records: record::v8::VERSION,
        settings: dockless_rest::settings::LEVEL,
        volumes: 1,
    };
    /// The versions of 0.4.0. They are also assumed for a member that has not answered yet: if it is older, it will be
    /// refused, and so gets no record from this node.
    pub(crate) const PREVIOUS: Self = Self { messages: 6, records: 8, settings: 4, volumes: 1 };
}

/// A member's release and settings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Profile {
    pub(crate) release: String,
    /// The number and the minimum of the member's [`Protocol`]. `None` up to 0.4.0.
    pub(crate) protocol: Option<(u32, u32)>,
    pub(crate) versions: Versions,
    pub(crate) policy: Policy,
    /// The jobs that the member offers to run. `None` while it is starting.
    pub(crate) jobs: Option<Offers>,
}

impl Profile {
    pub(crate) fn new(policy: Policy) -> Self {
        let release = env!("CARGO_PKG_VERSION").to_owned();
        let protocol = Some((Protocol::OWN.number, Protocol::OWN.minimum));
        Self { release, protocol, versions: Versions::OWN, policy, jobs: None }
    }

    /// Whether this node works with the member `name`, which has announced `profile`, or none.
    pub(crate) fn check(profile: Option<&Self>, name: &str) -> Result<(), Incompatible> {
        let (number, minimum) = match profile {
            Some(Self { protocol: Some(protocol), .. }) => *protocol,
            Some(Self { release, .. }) if release == "0.4.0" => (5, 0),
            _ => (0, 0),
        };
        Protocol { number, minimum }.check(name)
    }
}

/// A profile with the current addresses of its member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Announcement {
    pub(crate) node: Node,
    pub(crate) profile: Profile,
}

/// The settings that decide what a member keeps and accepts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Policy {
    /// The rules for immutable tags: a pattern of repositories and a pattern of tags.
    pub(crate) immutable: Vec<(String, String)>,
    /// How long garbage collection keeps unused content.
    pub(crate) grace: Duration,
    /// When a manifest without a tag expires; `None` means never.
    pub(crate) untagged_after: Option<Duration>,
    /// For each retention rule, its repository pattern and how long it keeps a manifest without a tag. Empty if no rule
    /// sets such a time.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    untagged_rules: Vec<(String, Option<Duration>)>,
    /// The retention rules. Like the quotas, they are only compared between members.
    pub(crate) retention: Vec<Value>,
    quotas: Vec<Value>,
    /// The upstreams of the member's configuration that it mirrors.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) upstreams: Vec<String>,
    /// A hash of all registry settings in the member's configuration; `None` if the member has not announced one.
    pub(crate) rules: Option<u64>,
}

impl From<&dockless_registry::StorageSettings> for Policy {
    fn from(settings: &dockless_registry::StorageSettings) -> Self {
        let immutable = settings.immutable_tags.iter();
        let mut immutable: Vec<_> =
            immutable.map(|rule| (rule.repositories.to_string(), rule.tags.to_string())).collect();
        immutable.sort();
        let retention = settings.retention.iter().map(Retention::comparable);
        let quotas = settings.quotas.iter().map(|quota| json!([quota.name(), quota.bytes, quota.each]));
        let has_untagged = settings.retention.iter().any(|rule| rule.keep.untagged_for.is_some());
        let untagged_rules = if has_untagged { &settings.retention[..] } else { &[] };
        let untagged_rules =
            untagged_rules.iter().map(|rule| (rule.repositories.to_string(), rule.keep.untagged_for));
        Self {
            immutable,
            grace: settings.gc_grace,
            untagged_after: settings.gc_untagged_after.filter(|time| *time != Duration::MAX),
            upstreams: Vec::new(),
            untagged_rules: untagged_rules.collect(),
            retention: retention.collect(),
            quotas: quotas.collect(),
            rules: None,
        }
    }
}

impl Policy {
    /// How long this policy keeps a manifest without a tag.
    pub(crate) fn untagged_for(&self, repository: &RepositoryName) -> Duration {
        let matches =
            |text: &str| Pattern::parse(text).is_ok_and(|pattern| pattern.matches(repository.as_str()));
        let of_rule = self.untagged_rules.iter().find(|(text, _)| matches(text)).and_then(|(_, time)| *time);
        of_rule.or(self.untagged_after).unwrap_or(Duration::MAX)
    }

    /// The configuration keys in which two policies differ.
    pub(crate) fn differences(&self, other: &Self) -> Vec<&'static str> {
        let keys = [
            ("`tags.immutable`", self.immutable != other.immutable),
            ("`gc.grace`", self.grace != other.grace),
            ("`gc.untagged_after`", self.untagged_after != other.untagged_after),
            ("`gc.retention`", self.retention != other.retention),
            ("`storage.quotas`", self.quotas != other.quotas),
        ];
        keys.into_iter().filter_map(|(key, differs)| differs.then_some(key)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_the_releases_without_a_protocol_only_0_4_0_is_accepted() {
        let check = |release: &str| {
            let versions = json!({ "records": 8, "messages": 6, "settings": 4, "volumes": 1 });
            let profile = json!({ "release": release, "versions": versions, "policy": {} });
            Profile::check(Some(&serde_json::from_value(profile).unwrap()), "b")
        };
        assert_eq!(check("0.4.0"), Ok(()));
        assert_eq!(check("0.3.0"), Err(Incompatible::TooOld("b".to_owned())));
        assert_eq!(Profile::check(None, "b"), check("0.3.0"));
    }

    #[test]
    fn the_announced_record_version_is_the_newest_that_is_decoded() {
        let is_unknown =
            |version| matches!(record::decode(0, &[version]), Err(record::RecordError::Version(_)));
        assert!(!is_unknown(Versions::OWN.records));
        assert!(is_unknown(Versions::OWN.records + 1), "announce the new version in `Versions::OWN`");
    }
}
