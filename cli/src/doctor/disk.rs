//! Checks that the cache's disk can be written and has space.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use dfnode_cluster::warning_findings::{KUBELET_PERCENT, platform};
use dfnode_daemon::node_config::store_config;
use dfnode_node::checkup::Disk;
use dfnode_node::store::{StoreConfig, disk_bytes};
use dfnode_view::problems::ProblemKind;
use indicatif::BinaryBytes;
use rustix::fs::{Access, access};
use rustix::io::Errno;

use super::node::ExaminedNode;
use super::report::Check;
use crate::config::absolute;

const TOPIC: &str = "disk";
const KUBELET: &str = "var/lib/kubelet";

pub(super) fn check(subject: &ExaminedNode) -> Option<Check> {
    let (disk, usage) = match &subject.running {
        Some((status, checkup)) => {
            let (used, limit) = (
                BinaryBytes(status.cache_bytes),
                BinaryBytes(status.cache_limit),
            );
            (
                checkup.disk.clone(),
                format!("; the cache holds {used} of at most {limit}"),
            )
        }
        None => (measure(subject), String::new()),
    };
    let (folder, free) = (subject.data.display(), BinaryBytes(disk.free_bytes));
    let floor = BinaryBytes(disk.floor_bytes);
    Some(match disk.error {
        Some(error) => Check::fail(
            TOPIC,
            format!("the node cannot write to {folder}: {error}"),
            platform().choose(
                "free space there or make it writable, or give the node another folder with --data",
                "free space on this node or repair its disk, or change the chart's `dataDir`",
            ),
        ),
        None if subject.has(ProblemKind::DiskFull) => return None,
        // No node runs, it has no list of problems, or the disk is only as full as the kubelet likes it.
        None if disk.free_bytes <= disk.floor_bytes => Check::fail(
            TOPIC,
            format!(
                "only {free} free in {folder}; the cache needs more than {floor} to store a download"
            ),
            ProblemKind::DiskFull.remedy(platform()),
        ).noted_if(subject.running.is_some() && kubelets_threshold(subject).is_some_and(|it| disk.free_bytes >= it)),
        None => Check::ok(
            TOPIC,
            format!("{free} free in {folder}, of which the cache leaves {floor}{usage}"),
        ),
    })
}

fn kubelets_threshold(subject: &ExaminedNode) -> Option<u64> {
    Some(disk_bytes(&subject.data).ok()?.0 / 100 * KUBELET_PERCENT)
}

/// Warns if the cache shares a disk with a kubelet, and may fill it until that evicts pods.
pub(super) fn beside_kubelet(subject: &ExaminedNode, root: Option<&Path>) -> Option<Check> {
    let (status, checkup) = subject.running.as_ref()?;
    let kubelet = root.unwrap_or_else(|| Path::new("/")).join(KUBELET);
    let device = |path: &Path| Some(path.metadata().ok()?.dev());
    let threshold = kubelets_threshold(subject)?;
    if device(&kubelet)? != device(&subject.data)? || checkup.disk.floor_bytes >= threshold {
        return None;
    }
    let growth = status.cache_limit.saturating_sub(status.cache_bytes);
    let check = Check::fail(
        TOPIC,
        format!(
            "the cache does not keep {KUBELET_PERCENT}% of the disk free, below which the kubelet evicts pods"
        ),
        platform().choose(
            "set `keep-free = \"20%\"` and run `dfnode reload`",
            "set the chart's `keepFree` and the cluster's `keep-free` to at least 20%",
        ),
    );
    Some(check.noted_if(checkup.disk.free_bytes.saturating_sub(growth) > threshold))
}

/// Measures without a node. The folder may not exist yet, and may be another user's.
fn measure(subject: &ExaminedNode) -> Disk {
    let data = absolute(&subject.data);
    let folder = data
        .ancestors()
        .find(|folder| folder.exists())
        .unwrap_or(&data);
    if access(folder, Access::WRITE_OK) == Err(Errno::ROFS) {
        return Disk::failed(&Errno::ROFS.into());
    }
    let limits = subject
        .settings
        .as_ref()
        .and_then(|it| store_config(it).ok());
    let limits = limits.unwrap_or_else(|| StoreConfig::for_disk_of(folder).unwrap_or_default());
    Disk::of(folder, limits.free_floor_bytes)
}
