//! One user's bash on a lab host. It lasts as a terminal does, with its folder, variables and jobs.

use std::fs;
use std::io::Write as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use dfnode_tests::lab::Host;

/// How long one command may take.
const TIME_LIMIT: Duration = Duration::from_mins(1);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

pub(crate) struct Shell {
    bash: Child,
    /// Has three files for each command: its script, its output and its exit code.
    folder: PathBuf,
    commands: u32,
    last_code: u8,
}

impl Shell {
    pub(crate) fn open(host: &Host, user: &str) -> Self {
        let folder = host.dir().join(format!("shell-of-{user}"));
        fs::create_dir(&folder).unwrap();
        fs::set_permissions(&folder, fs::Permissions::from_mode(0o777)).unwrap();
        let mut bash = host.command("/opt/lab/bin/as-user");
        bash.args([user, "bash"]).stdin(Stdio::piped());
        let mut shell = Self {
            bash: bash.stdout(Stdio::null()).spawn().unwrap(),
            folder,
            commands: 0,
            last_code: 0,
        };
        shell.send(". /opt/lab/functions.sh");
        shell
    }

    /// Runs `script` and returns its exit code. The script sees that of the one before as `$?`.
    pub(crate) fn run(&mut self, script: &str) -> Result<u8, String> {
        self.begin(script);
        let give_up = Instant::now() + TIME_LIMIT;
        loop {
            if let Ok(code) = read(&self.file("code")).trim().parse() {
                self.last_code = code;
                return Ok(code);
            }
            if !matches!(self.bash.try_wait(), Ok(None)) {
                return Err(format!(
                    "It ended the shell, and printed:\n{}",
                    self.printed()
                ));
            }
            if Instant::now() > give_up {
                let printed = self.printed();
                return Err(format!(
                    "It did not end in {TIME_LIMIT:?}, and printed:\n{printed}"
                ));
            }
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// What the last command has printed so far, on both streams.
    pub(crate) fn printed(&self) -> String {
        read(&self.file("out"))
    }

    fn begin(&mut self, script: &str) {
        self.commands += 1;
        let files = ["sh", "out", "code"].map(|kind| self.file(kind));
        fs::write(&files[0], format!("{script}\n")).unwrap();
        let [script, output, code] = files.each_ref().map(|file| file.display());
        let last = self.last_code;
        self.send(&format!(
            "(exit {last}); . '{script}' >'{output}' 2>&1 </dev/null; echo $? >'{code}'"
        ));
    }

    fn send(&mut self, line: &str) {
        writeln!(self.bash.stdin.as_mut().unwrap(), "{line}").unwrap();
    }

    fn file(&self, kind: &str) -> PathBuf {
        self.folder.join(format!("{}.{kind}", self.commands))
    }
}

impl Drop for Shell {
    fn drop(&mut self) {
        let _ = self.bash.kill();
        let _ = self.bash.wait();
    }
}

/// A file that does not exist yet counts as empty.
pub(crate) fn read(file: &Path) -> String {
    String::from_utf8_lossy(&fs::read(file).unwrap_or_default()).into_owned()
}
