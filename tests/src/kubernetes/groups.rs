//! Control groups that confine a kubelet, which takes the root of each hierarchy for its own.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};
use std::{fs, thread};

use crate::lab::owner;

const MOUNT: &str = "/sys/fs/cgroup";
/// How long the processes in a group may take to die.
const REMOVAL_TIMEOUT: Duration = Duration::from_mins(1);

/// One new group in each hierarchy. Dropping it removes them, once their processes have been killed.
pub(super) struct Groups(Vec<PathBuf>);

impl Groups {
    /// Creates groups that are named after this process and `tag`, and removes those of killed runs.
    pub(super) fn create(tag: &str) -> Self {
        let mut groups = Self(Vec::new());
        for parent in parents() {
            sweep_dead_runs(&parent);
            let group = parent.join(format!("dfnode-e2e-{}-{tag}", std::process::id()));
            fs::create_dir(&group).unwrap();
            groups.0.push(group.clone());
            // In version 1 a new cpuset is empty and takes no process.
            for file in ["cpuset.cpus", "cpuset.mems"] {
                if let Ok(all) = fs::read(parent.join(file)) {
                    fs::write(group.join(file), all).unwrap();
                }
            }
        }
        groups
    }

    pub(super) fn paths(&self) -> &[PathBuf] {
        &self.0
    }
}

impl Drop for Groups {
    fn drop(&mut self) {
        let give_up = Instant::now() + REMOVAL_TIMEOUT;
        for group in &self.0 {
            while !remove(group) && Instant::now() < give_up {
                thread::sleep(Duration::from_millis(100));
            }
        }
    }
}

/// Returns this process's group in each hierarchy of version 1. Without any it returns the root of version 2, where
/// no other group may have both processes and children with controllers.
fn parents() -> Vec<PathBuf> {
    let own = fs::read_to_string("/proc/self/cgroup").unwrap();
    let parent = |line: &str| {
        let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
        let name = controllers.trim_start_matches("name=");
        (!name.is_empty()).then(|| PathBuf::from(format!("{MOUNT}/{name}{path}")))
    };
    let parents: Vec<_> = own.lines().filter_map(parent).collect();
    if parents.is_empty() {
        return vec![MOUNT.into()];
    }
    parents
}

fn sweep_dead_runs(parent: &Path) {
    for entry in fs::read_dir(parent).unwrap().flatten() {
        if let Some(pid) = owner(&entry.file_name().to_string_lossy())
            && pid.parse::<u32>().is_ok()
            && !Path::new("/proc").join(pid).exists()
        {
            remove(&entry.path());
        }
    }
}

/// Removes `group` and the groups in it. Returns whether it is gone.
fn remove(group: &Path) -> bool {
    let mut find = Command::new("find");
    let _ = find.arg(group).args(["-type", "d", "-delete"]).output();
    !group.exists()
}
