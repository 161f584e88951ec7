//! The messages of CSI 1 and of the kubelet's plugin registration, with the fields that the driver uses.

use std::collections::BTreeMap;

use prost::Message;

/// Without an endpoint, the kubelet makes its further calls on the same socket.
#[derive(Message)]
pub(super) struct PluginInfo {
    #[prost(string, tag = "1")]
    pub(super) kind: String,
    #[prost(string, tag = "2")]
    pub(super) name: String,
    #[prost(string, repeated, tag = "4")]
    pub(super) supported_versions: Vec<String>,
}

#[derive(Message)]
pub(super) struct RegistrationStatus {
    #[prost(bool, tag = "1")]
    pub(super) plugin_registered: bool,
    #[prost(string, tag = "2")]
    pub(super) error: String,
}

#[derive(Message)]
pub(super) struct GetPluginInfoResponse {
    #[prost(string, tag = "1")]
    pub(super) name: String,
    #[prost(string, tag = "2")]
    pub(super) vendor_version: String,
}

#[derive(Message)]
pub(super) struct NodeGetInfoResponse {
    #[prost(string, tag = "1")]
    pub(super) node_id: String,
}

#[derive(Message)]
#[prost(skip_debug)]
pub(super) struct NodePublishVolumeRequest {
    #[prost(string, tag = "4")]
    pub(super) target_path: String,
    #[prost(btree_map = "string, string", tag = "7")]
    pub(super) secrets: BTreeMap<String, String>,
    #[prost(btree_map = "string, string", tag = "8")]
    pub(super) volume_context: BTreeMap<String, String>,
}

#[derive(Message)]
pub(super) struct NodeUnpublishVolumeRequest {
    #[prost(string, tag = "2")]
    pub(super) target_path: String,
}
