//! One clock for many programs, which can be slowed down while they run.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use dfnode_tests::binary::dfnode_wrapper;
use dfnode_tests::lab::{Job, Process};
use rustix::time::{ClockId, clock_gettime};

pub(crate) struct Clock {
    /// The file that `preload.rs` describes.
    shared: PathBuf,
    program: PathBuf,
}

impl Clock {
    /// Compiles the library into `folder`. The clock runs as usual until [`Clock::slow_down`].
    pub(crate) fn new(folder: &Path, factor: u32) -> Self {
        let [source, library, shared] =
            ["preload.rs", "preload.so", "clock"].map(|name| folder.join(name));
        fs::write(&source, include_str!("preload.rs")).unwrap();
        let mut rustc = Command::new("rustc");
        rustc.args(["--edition=2024", "--crate-type=cdylib", "-Dwarnings"]);
        rustc.args(["-O", "-Cpanic=abort", "-o"]);
        rustc.args([&library, &source]);
        Job::new(rustc).run().expect_success("rustc");
        let words = [i64::from(factor), 0].map(i64::to_ne_bytes);
        fs::write(&shared, words.concat()).unwrap();
        let prefix = format!(
            "LD_PRELOAD={} DFNODE_BENCH_CLOCK={} exec",
            library.display(),
            shared.display()
        );
        let program = dfnode_wrapper(&prefix, folder);
        Self { shared, program }
    }

    /// A `dfnode` that reads this clock.
    pub(super) fn program(&self) -> &Path {
        &self.program
    }

    /// Whether `process` has loaded the library, which a static program does not.
    pub(super) fn is_read_by(&self, process: &Process) -> bool {
        let maps = format!("/proc/{}/maps", process.pid().as_raw_nonzero());
        let maps = fs::read_to_string(maps).unwrap();
        maps.contains(self.shared.to_str().unwrap())
    }

    pub(crate) fn slow_down(&self) {
        let now = clock_gettime(ClockId::Monotonic);
        let since = now.tv_sec * 1_000_000_000 + now.tv_nsec;
        let file = File::options().write(true).open(&self.shared).unwrap();
        file.write_all_at(&since.to_ne_bytes(), 8).unwrap();
    }
}
