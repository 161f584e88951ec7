//! The user who has run this command through `sudo`, and whose logins it may use.

use std::path::PathBuf;
use std::time::Duration;

use tokio::process::Command;
use tokio::time::timeout;

const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct SudoUser {
    pub(super) uid: u32,
    gid: u32,
    home: PathBuf,
}

impl SudoUser {
    /// Asks `getent`, because the users of a directory service are not in `/etc/passwd`.
    pub(super) async fn find() -> Option<Self> {
        if !rustix::process::getuid().is_root() {
            return None;
        }
        let name = std::env::var_os("SUDO_USER")?;
        let mut command = Command::new("getent");
        command.arg("passwd").arg(name).kill_on_drop(true);
        let output = timeout(LOOKUP_TIMEOUT, command.output()).await.ok()?.ok()?;
        Self::parse(&String::from_utf8_lossy(&output.stdout)).filter(|user| user.uid != 0)
    }

    /// Reads a line in the format of `/etc/passwd`.
    pub(super) fn parse(line: &str) -> Option<Self> {
        let mut fields = line.split(':');
        Some(Self {
            uid: fields.nth(2)?.parse().ok()?,
            gid: fields.next()?.parse().ok()?,
            home: fields.nth(1)?.into(),
        })
    }

    pub(super) fn login_files(&self) -> Vec<PathBuf> {
        vec![
            self.home.join(".docker/config.json"),
            self.runtime_folder().join("containers/auth.json"),
            self.home.join(".config/containers/auth.json"),
        ]
    }

    /// Makes `command` run as this user. A program that the user's file names must not get root's rights.
    pub(super) fn impersonate(&self, command: &mut Command) {
        command
            .uid(self.uid)
            .gid(self.gid)
            .env("HOME", &self.home)
            .env("XDG_RUNTIME_DIR", self.runtime_folder());
    }

    fn runtime_folder(&self) -> PathBuf {
        format!("/run/user/{}", self.uid).into()
    }
}
