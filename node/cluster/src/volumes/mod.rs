//! The daemon's side of pods' volumes. The driver, `dfnode csi`, asks for them and mounts them.
//!
//! - `preparation` runs the preparation of each volume in the background, so that it outlives the driver's request.
//! - `resolve_files` finds the files with the pod's credential, `capacity` checks their size, and `download` gets each.
//! - `layout` says what the pod will see, and `mounted_folders` keeps that on the disk, once for all pods, under a hold.
//!
//! # From a call to a mount
//!
//! 1. The kubelet calls `NodePublishVolume` on `KUBELET/plugins_registry/NAME.sock`, which serves the registration too.
//!    If the volume is mounted already, the call succeeds.
//! 2. The driver sends `prepare-volume` to the daemon, with the pod's credential and the operator's lists.
//! 3. The daemon resolves the source, and downloads every file for this pod, even a cached one. That authorizes the
//!    pod, applies the blocks, and verifies the cache. A folder without a commit is then listed again, and its files
//!    are asked for again if the listing names no versions. The attempt fails if anything has changed.
//! 4. The daemon puts a hold on the files and makes their *tree*, unless another pod has the same one.
//! 5. The driver mounts the tree as an overlay without an upper layer. A read-only bind mount would not do, because
//!    runc 1.2 makes it writable for a pod that omits `readOnly`.
//!
//! Steps 3 and 4 run in the background. A call waits for as long as they have run, but between 10 and 90 s, and then
//! fails with their progress. The kubelet shows that as an event and calls again. The daemon keeps the credential only
//! in memory, until the driver has taken the outcome.
//!
//! # The end of a volume
//!
//! `NodeUnpublishVolume` unmounts, removes the mount point and sends `release-volume`. The tree and its hold go with
//! their last user, and the bytes stay as ordinary cached files.
//!
//! That call succeeds while the daemon is down, and after a reboot it may never come. So the driver lists the daemon's
//! volumes every 10 s. It ends those whose mount point is gone, or has had no mount for a minute. The daemon never ends
//! one by itself.

mod capacity;
mod download;
mod layout;
mod mounted_folders;
mod preparation;
mod request;
mod resolve_files;

pub use self::layout::LAYERS;
pub use self::mounted_folders::FOLDER;
pub(crate) use self::preparation::{Volumes, list, prepare, release};
pub use self::request::{ListVolumes, PrepareVolume, ReleaseVolume, VolumeState};
