//! An ext4 in memory whose writes are throttled, and a limit on a process's memory. Both need cgroup v1.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::fs::{major, minor};

const THROTTLE: &str = "/sys/fs/cgroup/blkio/blkio.throttle.write";
const MEMORY_GROUPS: &str = "/sys/fs/cgroup/memory";
/// A cloud's ordinary volume allows one operation for so many bytes of its rate.
const BYTES_PER_OPERATION: u64 = 40_000;
const SECTOR_BYTES: u64 = 512;

/// The image has no name once it is mounted. Its tables are written at once, because they would count as a host's writes.
const MAKE: &str = r#"image=$(mktemp -p /dev/shm)
trap 'rm "$image"' EXIT
truncate -s 60G "$image"
mkfs.ext4 -q -N 300000 -J size=64 -E lazy_itable_init=0 "$image"
mkdir -p "$1"
mount -o loop "$image" "$1""#;

/// A mounted disk; unmounted on drop.
pub(super) struct SlowDisk {
    at: PathBuf,
    /// The loop device, as `MAJOR:MINOR`.
    device: String,
}

impl SlowDisk {
    pub(super) fn mount(at: &Path) -> Self {
        let mut make = Command::new("sh");
        assert!(
            make.args(["-ec", MAKE, "sh"])
                .arg(at)
                .status()
                .unwrap()
                .success()
        );
        let device = at.metadata().unwrap().dev();
        Self {
            at: at.to_owned(),
            device: format!("{}:{}", major(device), minor(device)),
        }
    }

    /// Allows so many bytes a second, or any number with 0.
    pub(super) fn limit(&self, bytes: u64) {
        for (kind, value) in [("bps", bytes), ("iops", bytes / BYTES_PER_OPERATION)] {
            let rule = format!("{} {value}", self.device);
            fs::write(format!("{THROTTLE}_{kind}_device"), rule)
                .expect("this benchmark needs the blkio controller of cgroup v1");
        }
    }

    /// Makes writes block while so many bytes are unwritten, or at the system's threshold with 0.
    pub(super) fn limit_dirty(&self, bytes: u64) {
        let settings = if bytes == 0 {
            [("max_ratio", 100), ("strict_limit", 0)]
        } else {
            [("max_bytes", bytes), ("strict_limit", 1)]
        };
        for (name, value) in settings {
            let path = format!("/sys/class/bdi/{}/{name}", self.device);
            let written = fs::write(path, value.to_string());
            assert!(written.is_ok() || bytes == 0, "--dirty needs Linux 6.2");
        }
    }

    /// Syncs the disk, and returns all that it has written so far.
    pub(super) fn written_bytes(&self) -> u64 {
        rustix::fs::syncfs(fs::File::open(&self.at).unwrap()).unwrap();
        let stat = fs::read_to_string(format!("/sys/dev/block/{}/stat", self.device)).unwrap();
        let sectors: u64 = stat.split_whitespace().nth(6).unwrap().parse().unwrap();
        sectors * SECTOR_BYTES
    }
}

impl Drop for SlowDisk {
    fn drop(&mut self) {
        if Path::new(&format!("{THROTTLE}_bps_device")).exists() {
            self.limit(0);
        }
        self.limit_dirty(0);
        let _ = Command::new("umount").arg("-l").arg(&self.at).status();
    }
}

/// A control group, which counts the page cache too. Drop it after its process has ended.
pub(super) struct MemoryLimit(PathBuf);

impl MemoryLimit {
    pub(super) fn of(pid: i32, bytes: u64) -> Self {
        let group = Self(Path::new(MEMORY_GROUPS).join(format!("dfnode-bench-{pid}")));
        fs::create_dir(&group.0).expect("--memory needs the memory controller of cgroup v1");
        fs::write(group.0.join("memory.limit_in_bytes"), bytes.to_string()).unwrap();
        fs::write(group.0.join("cgroup.procs"), pid.to_string()).unwrap();
        group
    }
}

impl Drop for MemoryLimit {
    fn drop(&mut self) {
        let _ = fs::remove_dir(&self.0);
    }
}
