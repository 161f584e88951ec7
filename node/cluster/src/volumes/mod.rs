//! The daemon's side of pods' volumes. The driver, `dfnode csi`, asks for them and mounts them.
//!
//! - `attempts` runs the preparation of each volume in the background, so that it outlives the driver's request.
//! - `gather` finds the files with the pod's credential, `room` checks their size, and `download` gets each.
//! - `layout` says what the pod will see, and `trees` keeps that on the disk, once for all pods, under a hold.

mod attempts;
mod download;
mod gather;
mod layout;
mod request;
mod room;
mod trees;

pub(crate) use self::attempts::{Volumes, list, prepare, release};
pub use self::layout::LAYERS;
pub use self::request::{ListVolumes, PrepareVolume, ReleaseVolume, VolumeState};
pub use self::trees::FOLDER;
