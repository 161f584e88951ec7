//! Checks that the cache's disk can be written and has space.

use std::path::Path;

use dfnode_node::checkup::Disk;
use dfnode_node::store::StoreConfig;
use indicatif::BinaryBytes;
use rustix::fs::{Access, access};
use rustix::io::Errno;

use super::node::Subject;
use super::page::Check;
use crate::config::absolute;

const TOPIC: &str = "disk";

pub(super) fn check(subject: &Subject) -> Check {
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
        None => (measure(&absolute(&subject.data)), String::new()),
    };
    let (folder, free) = (subject.data.display(), BinaryBytes(disk.free_bytes));
    match disk.error {
        Some(error) => Check::fail(
            TOPIC,
            format!("the node cannot write to {folder}: {error}"),
            "free space there or make it writable, or give the node another folder with --data",
        ),
        None if disk.free_bytes <= disk.floor_bytes => Check::fail(
            TOPIC,
            format!(
                "only {free} free in {folder}; the cache needs more than {}, or downloads bypass it and the peers",
                BinaryBytes(disk.floor_bytes)
            ),
            "free space there, or give the node another folder with --data",
        ),
        None => Check::ok(TOPIC, format!("{free} free in {folder}{usage}")),
    }
}

/// Measures without a node. The folder may not exist yet, and may be another user's.
fn measure(data: &Path) -> Disk {
    let folder = data
        .ancestors()
        .find(|folder| folder.exists())
        .unwrap_or(data);
    if access(folder, Access::WRITE_OK) == Err(Errno::ROFS) {
        return Disk::failed(&Errno::ROFS.into());
    }
    let limits = StoreConfig::for_disk_of(folder).unwrap_or_default();
    Disk::of(folder, limits.free_floor_bytes)
}
