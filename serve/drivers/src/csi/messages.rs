//! The messages of `csi.proto` 1.12, with the fields that are used. Messages of the same shape share a type.

use std::collections::BTreeMap;

use prost::Message;

/// `GetPluginInfoResponse`.
#[derive(Clone, PartialEq, Message)]
pub(super) struct PluginInfo {
    #[prost(string, tag = "1")]
    pub(super) name: String,
    #[prost(string, tag = "2")]
    pub(super) vendor_version: String,
}

/// The `type` of a capability of the plugin, a controller or a node, or the `mode` of an access mode.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Kind {
    #[prost(int32, tag = "1")]
    pub(super) value: i32,
}

/// `PluginCapability`, `ControllerServiceCapability` and `NodeServiceCapability`.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Capability {
    #[prost(message, optional, tag = "1")]
    pub(super) service: Option<Kind>,
    #[prost(message, optional, tag = "2")]
    pub(super) volume_expansion: Option<Kind>,
}

/// The responses that list them.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Capabilities {
    #[prost(message, repeated, tag = "1")]
    pub(super) capabilities: Vec<Capability>,
}

/// `ProbeResponse`.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Probe {
    #[prost(message, optional, tag = "1")]
    pub(super) ready: Option<bool>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct CapacityRange {
    #[prost(int64, tag = "1")]
    pub(super) required_bytes: i64,
    #[prost(int64, tag = "2")]
    pub(super) limit_bytes: i64,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct MountVolume {
    #[prost(string, tag = "1")]
    pub(super) fs_type: String,
    #[prost(string, repeated, tag = "2")]
    pub(super) mount_flags: Vec<String>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct VolumeCapability {
    #[prost(message, optional, tag = "1")]
    pub(super) block: Option<()>,
    #[prost(message, optional, tag = "2")]
    pub(super) mount: Option<MountVolume>,
    #[prost(message, optional, tag = "3")]
    pub(super) access_mode: Option<Kind>,
}

/// A message that is only the id of a volume or snapshot.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Id {
    #[prost(string, tag = "1")]
    pub(super) id: String,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct ContentSource {
    #[prost(message, optional, tag = "1")]
    pub(super) snapshot: Option<Id>,
    #[prost(message, optional, tag = "2")]
    pub(super) volume: Option<Id>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Topology {
    #[prost(btree_map = "string, string", tag = "1")]
    pub(super) segments: BTreeMap<String, String>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct TopologyRequirement {
    #[prost(message, repeated, tag = "1")]
    pub(super) requisite: Vec<Topology>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct CreateVolume {
    #[prost(string, tag = "1")]
    pub(super) name: String,
    #[prost(message, optional, tag = "2")]
    pub(super) capacity_range: Option<CapacityRange>,
    #[prost(message, repeated, tag = "3")]
    pub(super) capabilities: Vec<VolumeCapability>,
    #[prost(btree_map = "string, string", tag = "4")]
    pub(super) parameters: BTreeMap<String, String>,
    #[prost(message, optional, tag = "6")]
    pub(super) content_source: Option<ContentSource>,
    #[prost(message, optional, tag = "7")]
    pub(super) accessibility: Option<TopologyRequirement>,
    #[prost(btree_map = "string, string", tag = "8")]
    pub(super) mutable_parameters: BTreeMap<String, String>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Volume {
    #[prost(int64, tag = "1")]
    pub(super) capacity_bytes: i64,
    #[prost(string, tag = "2")]
    pub(super) volume_id: String,
    #[prost(message, optional, tag = "4")]
    pub(super) content_source: Option<ContentSource>,
    #[prost(message, repeated, tag = "5")]
    pub(super) accessible_topology: Vec<Topology>,
}

/// `CreateVolumeResponse`, and an entry of a list.
#[derive(Clone, PartialEq, Message)]
pub(super) struct OneVolume {
    #[prost(message, optional, tag = "1")]
    pub(super) volume: Option<Volume>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct ValidateCapabilities {
    #[prost(string, tag = "1")]
    pub(super) volume_id: String,
    #[prost(message, repeated, tag = "3")]
    pub(super) capabilities: Vec<VolumeCapability>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Confirmed {
    #[prost(message, repeated, tag = "2")]
    pub(super) capabilities: Vec<VolumeCapability>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Validated {
    #[prost(message, optional, tag = "1")]
    pub(super) confirmed: Option<Confirmed>,
    #[prost(string, tag = "2")]
    pub(super) message: String,
}

/// `ListVolumesRequest` and `ListSnapshotsRequest`.
#[derive(Clone, PartialEq, Message)]
pub(super) struct List {
    #[prost(int32, tag = "1")]
    pub(super) max_entries: i32,
    #[prost(string, tag = "2")]
    pub(super) starting_token: String,
    #[prost(string, tag = "3")]
    pub(super) source_volume_id: String,
    #[prost(string, tag = "4")]
    pub(super) snapshot_id: String,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Volumes {
    #[prost(message, repeated, tag = "1")]
    pub(super) entries: Vec<OneVolume>,
    #[prost(string, tag = "2")]
    pub(super) next_token: String,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct CreateSnapshot {
    #[prost(string, tag = "1")]
    pub(super) source_volume_id: String,
    #[prost(string, tag = "2")]
    pub(super) name: String,
    #[prost(btree_map = "string, string", tag = "4")]
    pub(super) parameters: BTreeMap<String, String>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Timestamp {
    #[prost(int64, tag = "1")]
    pub(super) seconds: i64,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Snapshot {
    #[prost(int64, tag = "1")]
    pub(super) size_bytes: i64,
    #[prost(string, tag = "2")]
    pub(super) snapshot_id: String,
    #[prost(string, tag = "3")]
    pub(super) source_volume_id: String,
    #[prost(message, optional, tag = "4")]
    pub(super) creation_time: Option<Timestamp>,
    #[prost(bool, tag = "5")]
    pub(super) ready_to_use: bool,
}

/// `CreateSnapshotResponse`, and an entry of a list.
#[derive(Clone, PartialEq, Message)]
pub(super) struct OneSnapshot {
    #[prost(message, optional, tag = "1")]
    pub(super) snapshot: Option<Snapshot>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Snapshots {
    #[prost(message, repeated, tag = "1")]
    pub(super) entries: Vec<OneSnapshot>,
    #[prost(string, tag = "2")]
    pub(super) next_token: String,
}

/// `ControllerExpandVolumeRequest`.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Expand {
    #[prost(string, tag = "1")]
    pub(super) volume_id: String,
    #[prost(message, optional, tag = "2")]
    pub(super) capacity_range: Option<CapacityRange>,
}

/// The responses of both calls that expand. That of the node has only the capacity.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Expanded {
    #[prost(int64, tag = "1")]
    pub(super) capacity_bytes: i64,
    #[prost(bool, tag = "2")]
    pub(super) node_expansion_required: bool,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Publish {
    #[prost(string, tag = "1")]
    pub(super) volume_id: String,
    #[prost(string, tag = "4")]
    pub(super) target_path: String,
    #[prost(message, optional, tag = "5")]
    pub(super) capability: Option<VolumeCapability>,
    #[prost(bool, tag = "6")]
    pub(super) readonly: bool,
}

/// The requests to unpublish a volume, to get its statistics and to expand it on a node.
#[derive(Clone, PartialEq, Message)]
pub(super) struct AtPath {
    #[prost(string, tag = "1")]
    pub(super) volume_id: String,
    #[prost(string, tag = "2")]
    pub(super) path: String,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Usage {
    #[prost(int64, tag = "1")]
    pub(super) available: i64,
    #[prost(int64, tag = "2")]
    pub(super) total: i64,
    #[prost(int64, tag = "3")]
    pub(super) used: i64,
    #[prost(int32, tag = "4")]
    pub(super) unit: i32,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Condition {
    #[prost(bool, tag = "1")]
    pub(super) abnormal: bool,
    #[prost(string, tag = "2")]
    pub(super) message: String,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Statistics {
    #[prost(message, repeated, tag = "1")]
    pub(super) usage: Vec<Usage>,
    #[prost(message, optional, tag = "2")]
    pub(super) condition: Option<Condition>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct NodeInfo {
    #[prost(string, tag = "1")]
    pub(super) node_id: String,
    #[prost(message, optional, tag = "3")]
    pub(super) accessible_topology: Option<Topology>,
}

/// `PluginInfo` of the kubelet's plugin registration.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Registration {
    #[prost(string, tag = "1")]
    pub(super) kind: String,
    #[prost(string, tag = "2")]
    pub(super) name: String,
    #[prost(string, tag = "3")]
    pub(super) endpoint: String,
    #[prost(string, repeated, tag = "4")]
    pub(super) supported_versions: Vec<String>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct RegistrationStatus {
    #[prost(bool, tag = "1")]
    pub(super) registered: bool,
    #[prost(string, tag = "2")]
    pub(super) error: String,
}
