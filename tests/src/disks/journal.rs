//! A real ext4 with simulated power cuts, so that the kernel decides which data survives.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

/// The size of the sparse disk image.
const BYTES: u64 = 1 << 30;
/// Stops a file system without further writes to its disk: `FS_IOC_SHUTDOWN` without a log flush.
const CUT: &str = "import fcntl, os, struct, sys
fcntl.ioctl(os.open(sys.argv[1], os.O_RDONLY), 0x8004587d, struct.pack('I', 2))";

/// A mounted disk; unmounted on drop.
pub struct Journal {
    image: PathBuf,
    at: PathBuf,
}

impl Journal {
    pub fn mount(image: &Path, at: &Path) -> Self {
        File::create(image).unwrap().set_len(BYTES).unwrap();
        run(Command::new("mkfs.ext4").args(["-q", "-F"]).arg(image));
        fs::create_dir_all(at).unwrap();
        let made = Self {
            image: image.to_owned(),
            at: at.to_owned(),
        };
        made.attach();
        made
    }

    fn attach(&self) {
        run(Command::new("mount")
            .args(["-o", "loop"])
            .arg(&self.image)
            .arg(&self.at));
    }

    pub fn path(&self) -> &Path {
        &self.at
    }

    /// Syncs everything written so far.
    pub fn write_back(&self) {
        rustix::fs::syncfs(File::open(&self.at).unwrap()).unwrap();
    }

    /// Commits the journal, as ext4 does every few seconds, which persists names but not necessarily data. Then cuts
    /// the power. `end` must stop all processes with open files on the disk.
    pub fn lose_power(&mut self, end: impl FnOnce()) {
        File::create(self.at.join("bystander"))
            .unwrap()
            .sync_all()
            .unwrap();
        run(Command::new("python3").args(["-c", CUT]).arg(&self.at));
        end();
        // Mount a copy, because concurrent tests may still hold the stopped file system.
        let found = self.image.with_extension("found");
        run(Command::new("cp")
            .arg("--sparse=always")
            .arg(&self.image)
            .arg(&found));
        self.detach();
        fs::rename(&found, &self.image).unwrap();
        self.attach();
    }

    fn detach(&self) {
        run(Command::new("umount").arg("-l").arg(&self.at));
    }
}

impl Drop for Journal {
    fn drop(&mut self) {
        self.detach();
    }
}

fn run(command: &mut Command) {
    let status = command.status().unwrap();
    assert!(status.success(), "{command:?}: {status}");
}
