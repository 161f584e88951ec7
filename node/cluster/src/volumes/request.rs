//! What the driver asks of the daemon. A volume is known by its mount point, which the daemon never opens.

use std::path::PathBuf;

use dfnode_node::get::Fetch;
use dfnode_node::outbound::HostPattern;
use serde::{Deserialize, Serialize};

use crate::error::Error;

/// Begins to prepare a volume, or joins the preparation that an equal request has begun, and waits for a while.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
// A daemon must refuse a restriction that it does not know.
#[serde(deny_unknown_fields)]
pub struct PrepareVolume {
    /// Where it will be mounted.
    pub mount_point: PathBuf,
    /// The source, with the pod's credential.
    pub source: Fetch,
    /// Only paths that match one of these patterns, if there are any.
    pub include: Vec<String>,
    /// No paths that match one of these.
    pub exclude: Vec<String>,
    /// The hosts that the operator allows.
    pub upstreams: Vec<HostPattern>,
    /// The patterns of the shares that the operator allows.
    pub shares: Vec<String>,
}

/// How far a volume is.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum VolumeState {
    /// The download goes on. The text describes its progress.
    Downloading(String),
    /// The tree of this name has the files, and stays until the volume is released.
    Ready(String),
    /// The attempt has failed. The next request gets the outcome of another.
    Failed(Error),
}

/// Ends the volume of a mount point, or its preparation, if there is one.
#[derive(Debug, Serialize, Deserialize)]
pub struct ReleaseVolume {
    /// The volume's mount point, at which nothing is mounted any more.
    pub mount_point: PathBuf,
}

/// Lists the mount points of the volumes that were reported ready.
#[derive(Debug, Serialize, Deserialize)]
pub struct ListVolumes {}
