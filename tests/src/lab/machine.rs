//! A private root file system for a host, which container engines need.
//!
//! The root is an overlay: the machine's files are readable, and writes stay in memory until the host is dropped. So
//! `/etc` (trusted CAs, settings), `/run` (sockets) and `/tmp` are private. The engines' folders are bind mounts from
//! the lab's folder, because an engine's overlay cannot be stored on another overlay.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};
use std::{fs, thread};

use super::netns::Netns;
use super::process::Process;
use crate::binary::{dfnode_path, tools_folder};

/// Builds the root and then sleeps to keep it alive. The arguments are the host's folder, the lab's, the host's
/// name, dfnode, and the tools. `ip netns exec` would hide the control groups, hence the plain `nsenter` around it.
const SET_UP: &str = r#"
set -eu
dir=$1 lab=$2 name=$3 programs=${4%/*} tools=$5
hostname "$name"
mount --make-rprivate /
mkdir -p "$dir/root"
mount -t tmpfs tmpfs "$dir/root"
mkdir "$dir/root/upper" "$dir/root/work" "$dir/root/merged"
mount -t overlay overlay -o "lowerdir=/,upperdir=$dir/root/upper,workdir=$dir/root/work" "$dir/root/merged"
cd "$dir/root/merged"
for kernel in proc sys dev; do mount --rbind /$kernel $kernel; done
mount -t tmpfs tmpfs dev/shm
# The overlay shows only the root file system, and the programs under test may be on another.
for shared in "$programs" "$tools" "$lab"; do
    [ -d "$shared" ] || continue
    mkdir -p "./$shared"
    mount --bind "$shared" "./$shared"
done
for engine in docker containerd containers; do
    mkdir -p "$dir/volumes/$engine" var/lib/$engine
    mount --bind "$dir/volumes/$engine" var/lib/$engine
done
mount -t tmpfs tmpfs run
mkdir run/lock
cp "$dir"/etc/* etc/
mkdir -p usr/local/share/ca-certificates
cp "$dir/authority.pem" usr/local/share/ca-certificates/lab-internet.crt
# Every curl would parse all public authorities, which takes longer than its request.
sed -i '/END CERTIFICATE/q' etc/ssl/certs/ca-certificates.crt
cat "$dir/authority.pem" >> etc/ssl/certs/ca-certificates.crt
mkdir .old
pivot_root . .old
cd /
umount -l /.old
rmdir /.old
# `update-ca-certificates` would take seconds to bring the public authorities back, and its hooks start Java.
[ ! -e /etc/ca-certificates.conf ] || sed -i '/^mozilla/q' /etc/ca-certificates.conf
find /etc/ssl/certs -maxdepth 1 -type l -delete
rm -f /etc/ca-certificates/update.d/*
touch "$dir/furnished"
exec sleep infinity
"#;

/// How long building the root may take on a busy machine.
const SET_UP_TIMEOUT: Duration = Duration::from_secs(20);

/// The private root of a host. It exists while the `keeper` process runs.
pub(super) struct Machine {
    keeper: Process,
    net: PathBuf,
}

impl Machine {
    /// Builds a root for the host `name` in `dir`, which trusts `authority` (PEM) as it does the
    /// public ones, and has the files `etc` in its /etc.
    pub(super) fn add_private_root(
        netns: &Netns,
        name: &str,
        dir: &Path,
        lab: &Path,
        authority: &str,
        etc: &[(&str, &str)],
    ) -> Self {
        fs::create_dir(dir.join("etc")).unwrap();
        for (file, text) in etc {
            fs::write(dir.join("etc").join(file), text).unwrap();
        }
        fs::write(dir.join("authority.pem"), authority).unwrap();
        let net = netns.path();
        let mut command = Command::new("nsenter");
        command.arg(format!("--net={}", net.display()));
        command.args(["unshare", "--mount", "--uts", "--ipc", "sh", "-c", SET_UP]);
        command.args(["sh".as_ref(), dir, lab, name.as_ref()]);
        command.arg(dfnode_path()).arg(tools_folder());
        let mut keeper = Process::start(&mut command, &dir.join("keeper.log"));
        let give_up = Instant::now() + SET_UP_TIMEOUT;
        while !dir.join("furnished").exists() {
            assert!(
                keeper.is_running() && Instant::now() < give_up,
                "{name} has no root of its own: {}",
                keeper.log()
            );
            thread::sleep(Duration::from_millis(2));
        }
        Self { keeper, net }
    }

    /// A command that will run `program` inside. The child's pid is the program's: `nsenter` execs it.
    pub(super) fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let keeper = self.keeper.pid().as_raw_nonzero();
        let mut command = super::without_proxies("nsenter");
        command.arg(format!("--net={}", self.net.display()));
        for kind in ["mnt", "uts", "ipc"] {
            let option = if kind == "mnt" { "mount" } else { kind };
            command.arg(format!("--{option}=/proc/{keeper}/ns/{kind}"));
        }
        command.arg("--").arg(program);
        command
    }
}
