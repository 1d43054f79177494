//! The messages of `containerd.services.snapshots.v1.Snapshots`, and its filters.

use std::collections::BTreeMap;

use dockless_grpc::Status;
use prost::{Enumeration, Message};
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Enumeration, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Kind {
    Unknown = 0,
    View = 1,
    Active = 2,
    Committed = 3,
}

/// The request of `Prepare` and `View`.
#[derive(Clone, Message)]
pub(super) struct Create {
    #[prost(string, tag = "2")]
    pub(super) key: String,
    #[prost(string, tag = "3")]
    pub(super) parent: String,
    #[prost(btree_map = "string, string", tag = "4")]
    pub(super) labels: BTreeMap<String, String>,
}

/// The request of `Mounts`, `Stat`, `Usage` and `Remove`.
#[derive(Message)]
pub(super) struct Key {
    #[prost(string, tag = "2")]
    pub(super) key: String,
}

#[derive(Message)]
pub(super) struct Commit {
    #[prost(string, tag = "2")]
    pub(super) name: String,
    #[prost(string, tag = "3")]
    pub(super) key: String,
    #[prost(btree_map = "string, string", tag = "4")]
    pub(super) labels: BTreeMap<String, String>,
    #[prost(string, tag = "5")]
    pub(super) parent: String,
}

#[derive(Message)]
pub(super) struct Update {
    #[prost(message, optional, tag = "2")]
    pub(super) info: Option<Info>,
    #[prost(message, optional, tag = "3")]
    pub(super) mask: Option<FieldMask>,
}

#[derive(Message)]
pub(super) struct FieldMask {
    #[prost(string, repeated, tag = "1")]
    pub(super) paths: Vec<String>,
}

#[derive(Message)]
pub(super) struct List {
    #[prost(string, repeated, tag = "2")]
    pub(super) filters: Vec<String>,
}

#[derive(Clone, Message)]
pub(super) struct Info {
    #[prost(string, tag = "1")]
    pub(super) name: String,
    #[prost(string, tag = "2")]
    pub(super) parent: String,
    #[prost(enumeration = "Kind", tag = "3")]
    pub(super) kind: i32,
    #[prost(message, optional, tag = "4")]
    pub(super) created: Option<Timestamp>,
    #[prost(message, optional, tag = "5")]
    pub(super) updated: Option<Timestamp>,
    #[prost(btree_map = "string, string", tag = "6")]
    pub(super) labels: BTreeMap<String, String>,
}

#[derive(Clone, Message)]
pub(super) struct Timestamp {
    #[prost(uint64, tag = "1")]
    pub(super) seconds: u64,
}

/// The response of `Stat` and `Update`.
#[derive(Message)]
pub(super) struct OneInfo {
    #[prost(message, optional, tag = "1")]
    pub(super) info: Option<Info>,
}

#[derive(Message)]
pub(super) struct Infos {
    #[prost(message, repeated, tag = "1")]
    pub(super) info: Vec<Info>,
}

#[derive(Message)]
pub(super) struct Mounts {
    #[prost(message, repeated, tag = "1")]
    pub(super) mounts: Vec<Mount>,
}

#[derive(Message)]
pub(super) struct Mount {
    #[prost(string, tag = "1")]
    pub(super) kind: String,
    #[prost(string, tag = "2")]
    pub(super) source: String,
    #[prost(string, repeated, tag = "4")]
    pub(super) options: Vec<String>,
}

#[derive(Message)]
pub(super) struct Usage {
    #[prost(uint64, tag = "1")]
    pub(super) size: u64,
    #[prost(uint64, tag = "2")]
    pub(super) inodes: u64,
}

/// The user namespace of a container, from the labels of its snapshot.
pub(super) struct IdMapping {
    /// The options with which containerd maps the owners of a mount.
    pub(super) options: [String; 2],
    /// The user and group that root is on the machine.
    pub(super) root: (u32, u32),
}

impl IdMapping {
    /// Each label is a list of `INSIDE:OUTSIDE:COUNT`.
    pub(super) fn of(labels: &BTreeMap<String, String>) -> Result<Option<Self>, Status> {
        let label = |kind: &str| labels.get(&format!("containerd.io/snapshot/{kind}mapping"));
        let Some((uids, gids)) = label("uid").zip(label("gid")) else { return Ok(None) };
        let root = |ranges: &str| {
            let outside = ranges.split(',').find_map(|range| range.strip_prefix("0:")?.split(':').next());
            let outside = outside.and_then(|id| id.parse().ok());
            outside.ok_or_else(|| {
                Status::invalid_argument(format!("the mapping `{ranges}` has no range for root"))
            })
        };
        Ok(Some(Self {
            options: [format!("uidmap={uids}"), format!("gidmap={gids}")],
            root: (root(uids)?, root(gids)?),
        }))
    }
}

/// The snapshots that meet all conditions of one of the filters. containerd passes on only comparisons with `==`.
pub(super) fn filter(infos: Vec<Info>, filters: &[String]) -> Result<Vec<Info>, Status> {
    let unsupported =
        |condition: &str| Status::invalid_argument(format!("the filter `{condition}` is not supported"));
    let meets = |info: &Info, condition: &str| {
        let (field, value) = condition.split_once("==").ok_or_else(|| unsupported(condition))?;
        let actual = match field {
            "name" => Some(&info.name),
            "parent" => Some(&info.parent),
            _ => info
                .labels
                .get(field.strip_prefix("labels.").ok_or_else(|| unsupported(condition))?.trim_matches('"')),
        };
        Ok::<_, Status>(actual.is_some_and(|actual| actual == value.trim_matches('"')))
    };
    let mut found = Vec::new();
    for info in infos {
        let mut is_wanted = filters.is_empty();
        for filter in filters {
            is_wanted |= filter
                .split(',')
                .try_fold(true, |all, condition| Ok::<_, Status>(all & meets(&info, condition)?))?;
        }
        found.extend(is_wanted.then_some(info));
    }
    Ok(found)
}
