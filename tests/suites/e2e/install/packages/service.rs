//! The .deb and the .rpm, and their service under a real systemd.

use std::time::{Duration, Instant};

use dfnode_tests::engines::{Client, Engines, Way};
use dfnode_tests::lab::{Process, share_turn, take_turn};
use dfnode_tests::sizes::{full, skips_long_form};

use super::systemd::Systemd;
use super::{GET, GREETING, IMAGE, Scene, shell};

const INSTALL_DEB: &str = "dpkg -i /packages/dfnode_*.deb";
/// The binary under test is not static, and rpm knows nothing of the host's libraries.
const INSTALL_RPM: &str = "rpm -U --nodeps /packages/dfnode-[0-9]*.rpm";
/// Links an output of root's into the cache, as ef1c14e does.
const LEND: &str =
    "mkdir -p /var/lib/dfnode; mkdir -pm 700 /var/lib/dfnode/cache; echo mine >/var/lib/output
    ln /var/lib/output /var/lib/dfnode/cache/$(printf %064d 1).lent.1";
const IS_RELEASED: &str =
    "test $(stat -c %U:%h /var/lib/output) = root:1; grep mine /var/lib/output";
const AS_NOBODY: &str = "setpriv --reuid 65534 --regid 65534 --clear-groups env HOME=/";

#[test]
fn the_deb_serves_from_installation_to_removal() {
    let Some(_turn) = share_turn(&Scene::programs(&["dpkg-deb", "systemd-analyze"])) else {
        return;
    };
    let scene = Scene::with_packages(&["deb"]);
    scene.sh("dpkg -x /packages/dfnode_*.deb /unpacked");
    scene.assert_notices_in("/unpacked/usr/share/doc/dfnode");
    let host = Systemd::boot(&scene);
    pulls_with_three_commands(&scene, &host, INSTALL_DEB);
    unit_is_valid_and_hardened(&host);
    has_man_pages_and_completions(&host);
    reads_layers_from_setup_to_undo(&host);
    reads_files_that_root_wrote(&host);
    reload_applies_or_fails(&host);
    everybody_downloads_with_and_without_the_service(&host);
    upgrade_restarts_and_keeps_everything(&host, INSTALL_DEB);
    watchdog_replaces_a_frozen_node(&host);
    host.sh("test ! -e /usr/bin/dfget; dpkg -i /packages/dfnode-dfget_*.deb; dfget --help");
    removal_leaves_pulls_working(&host, "dpkg -r dfnode dfnode-dfget");
    host.sh("dpkg -P dfnode; test ! -e /var/lib/dfnode; test ! -e /etc/dfnode");
    assert_eq!(host.sh("find /etc/systemd -name 'dfnode*'"), "");
}

#[test]
fn the_service_writes_another_users_output_once() {
    let Some(_turn) = take_turn(&Scene::programs(&["dpkg-deb"])) else {
        return;
    };
    let scene = Scene::with_packages(&["deb"]);
    let site = scene.registries.site().join("greeting");
    std::fs::write(site, dfnode_tests::files::noise(73, 68_000_000)).unwrap();
    // The host's root is an overlay, on which outputs are copies.
    scene.sh(
        "mkdir -p /disk /home/user /var/lib/dfnode; mount -t tmpfs tmpfs /disk
         mkdir /disk/data /disk/home; chown 65534 /disk/home
         mount --bind /disk/data /var/lib/dfnode; mount --bind /disk/home /home/user",
    );
    let host = Systemd::boot(&scene);
    host.sh(INSTALL_DEB);
    host.sh(&format!(
        "cd /home/user; umask 77; {AS_NOBODY} dfnode {GET} --local-limit 60M
         timeout 60 sh -c 'until test $(df -m --output=used /disk | tail -1) -lt 75; do sleep 0.1; done'
         test $(stat -c %u:%h:%a greeting) = 65534:1:600
         cmp greeting <(curl -s https://site.test/greeting)
         cd /root; dfnode {GET} --no-source; cmp greeting /home/user/greeting"
    ));
}

#[test]
fn the_rpm_serves_from_installation_to_removal() {
    if skips_long_form() {
        return;
    }
    let Some(_turn) = share_turn(&Scene::programs(&["rpmbuild", "systemd-analyze"])) else {
        return;
    };
    let scene = Scene::with_packages(&["rpm"]);
    rpm_serves_from_an_empty_root(&scene);
    scene.assert_notices_in("/empty/usr/share/licenses/dfnode");
    let host = Systemd::boot(&scene);
    pulls_with_three_commands(&scene, &host, INSTALL_RPM);
    host.sh("test ! -e /usr/bin/dfget; rpm -i /packages/dfnode-dfget-*.rpm; dfget --help");
    upgrade_restarts_and_keeps_everything(&host, "rpm --reinstall --nodeps /packages/*.rpm");
    removal_leaves_pulls_working(&host, "rpm -e dfnode dfnode-dfget");
    assert_eq!(host.sh("find /etc/systemd -name 'dfnode*'"), "");
}

fn rpm_serves_from_an_empty_root(scene: &Scene) {
    // Only the libraries of a binary that is not static may be required.
    let required = r"rpm -qpR /packages/dfnode-[0-9]*.rpm | grep -vE '^rpmlib|\.so\.'";
    let required = scene.sh(required);
    assert!(
        required
            .lines()
            .all(|line| line.starts_with("config(dfnode)")),
        "{required}"
    );
    let warnings = scene.sh(&format!("{INSTALL_RPM} --root /empty 2>&1"));
    assert!(!warnings.contains("scriptlet"), "{warnings}");
    scene.sh(
        "cp --parents /etc/hosts /etc/ssl/certs/ca-certificates.crt /empty
         cp --parents /etc/ld.so.cache $(ldd /empty/usr/bin/dfnode | grep -o '/[^ ]*') /empty",
    );
    let host = &scene.lab.hosts()[0];
    let mut run = shell(host.command("env"), "exec chroot /empty dfnode run");
    let _node = Process::start(&mut run, &host.dir().join("empty.log"));
    scene.sh("until curl -s 127.0.0.1:65001; do sleep 0.1; done");
    let pulled = Engines::new(host, Way::Mirror).pull(Client::Cri, IMAGE, None);
    assert_eq!(pulled.unwrap(), scene.image.id());
    scene.assert_pulled_through(&scene.sh("chroot /empty dfnode status --json"));
}

fn pulls_with_three_commands(scene: &Scene, host: &Systemd, install: &str) {
    host.sh(LEND);
    let began = Instant::now();
    host.sh(install);
    host.sh(IS_RELEASED);
    host.sh("dfnode setup podman --write");
    let id = host.sh(&format!("podman pull -q {IMAGE}"));
    let took = began.elapsed();
    eprintln!("from `{install}` to a pulled image: {took:.1?}");
    assert!(!full() || took < Duration::from_mins(1));
    assert_eq!(id, scene.image.config.hex());
    scene.assert_pulled_through(&host.sh("dfnode status --json"));
    assert_eq!(host.property("UnitFileState"), "enabled");
}

fn unit_is_valid_and_hardened(host: &Systemd) {
    let complaints = host.sh("systemd-analyze verify --man=no dfnode.service 2>&1");
    assert!(!complaints.contains("dfnode"), "{complaints}");
    host.sh(
        "systemd-analyze security --offline=true --threshold=20 /lib/systemd/system/dfnode.service",
    );
    let before = host.property("Before");
    assert!(before.contains("docker.service") && before.contains("containerd.service"));
    // systemd skips protections that the kernel refuses, so check that they are in force.
    host.sh(&format!(
        r"cd /proc/{}
          test $(stat -c %U .) = dfnode
          grep -P '^Seccomp:\t2' status
          grep -P '^CapBnd:\t0+$' status
          grep ' / / ro' mountinfo
          cat root/proc/sys/kernel/{{random/boot_id,overflowuid}}",
        host.property("MainPID")
    ));
}

fn reads_layers_from_setup_to_undo(host: &Systemd) {
    // Recent versions of containerd close their root to other users.
    host.sh(
        r"blobs=/var/lib/containerd/io.containerd.content.v1.content/blobs/sha256
          mkdir -p $blobs; chmod 700 /var/lib/containerd; head -c 300000 /dev/urandom >/layer
          touch -d '1 hour ago' /layer; mv /layer $blobs/$(sha256sum </layer | cut -c-64)
          dfnode setup containerd --write; systemctl daemon-reload; systemctl restart dfnode",
    );
    let doctor = "(dfnode doctor --skip docker,podman || true) | tr -s ' \\n' ' ' | grep";
    host.wait_until(&format!("{doctor} 'offers 1 layer'"));
    host.sh("test $(stat -c %a /var/lib/containerd) = 700
         dfnode setup containerd --undo 2>&1 | grep 'restart dfnode'
         test ! -e /etc/systemd/system/dfnode.service.d/containerd.conf
         dfnode setup containerd --write; rm /etc/systemd/system/dfnode.service.d/containerd.conf
         systemctl daemon-reload; systemctl restart dfnode");
    host.wait_until(&format!(
        "{doctor} 'cannot read containerd.s layers.*Permission denied'"
    ));
    host.sh("dfnode setup containerd --undo");
}

fn has_man_pages_and_completions(host: &Systemd) {
    // Minimal systems tell dpkg to skip man pages.
    host.sh("dpkg -x /packages/dfnode_*.deb /unpacked");
    let page = host.sh("zcat /unpacked/usr/share/man/man1/dfnode-run.1.gz");
    assert!(page.contains(r"\-\-cache\-size"), "{page}");
    assert!(page.contains(".SH EXAMPLES\n.nf\ndfnode run"), "{page}");
    let completed = host.sh("source /usr/share/bash-completion/completions/dfnode
         COMP_WORDS=(dfnode run --cache-s) COMP_CWORD=2
         _dfnode dfnode --cache-s run; echo $COMPREPLY");
    assert_eq!(completed, "--cache-size");
}

/// A key that is copied in after the first start makes the node a member of that key's cluster.
fn reads_files_that_root_wrote(host: &Systemd) {
    host.sh(LEND);
    host.sh(r#"umask 077; dfnode key new >/other.key
           systemd-run -u other -p Type=notify dfnode run --cluster-key /other.key --data /other \
               --listen 0.0.0.0:7000 --proxy off --status off
           rm -r /etc/dfnode; mkdir /etc/dfnode; cp /other.key /etc/dfnode/cluster.key
           printf 'zone = "rack-7"\njoin = ["peer-a:7000"]\n' >/etc/dfnode/dfnode.toml
           chown root /var/lib/dfnode/node.key
           systemctl restart dfnode
           dfnode key show | cmp /other.key
           dfnode status --json | grep rack-7"#);
    host.sh(IS_RELEASED);
    host.wait_until(r#"dfnode status --json | grep '"members": 2'"#);
    host.sh("systemctl stop other; chmod 755 /etc/dfnode; chmod 644 /etc/dfnode/dfnode.toml");
    host.sh(&format!("{AS_NOBODY} test ! -r /etc/dfnode/cluster.key"));
}

fn reload_applies_or_fails(host: &Systemd) {
    let run = host.property("InvocationID");
    host.sh(&format!(
        r#"cd /etc/dfnode; mv dfnode.toml /kept.toml
           (umask 077; echo 'cache-size = "7G"' >dfnode.toml); systemctl reload dfnode
           echo 'cache-size = "much"' >dfnode.toml; if systemctl reload dfnode; then exit 1; fi
           mv /kept.toml dfnode.toml
           {AS_NOBODY} dfnode reload 2>&1 | grep 'only root'
           dfnode status --json | grep '"cache_limit": 7000000000'"#
    ));
    assert_eq!(host.property("InvocationID"), run);
    host.wait_until("journalctl -t dfnode -p err | grep 'not reloaded'");
    host.sh("journalctl -t dfnode -p info..info -o cat | grep '^serving listen='");
}

fn everybody_downloads_with_and_without_the_service(host: &Systemd) {
    let download = || {
        for user in [AS_NOBODY, ""] {
            let script = format!("cd $({user} mktemp -d); {user} dfnode {GET}; cat greeting");
            assert_eq!(host.sh(&script), GREETING);
        }
    };
    host.sh("systemctl stop dfnode");
    assert_eq!(host.property("Result"), "success");
    download();
    assert_eq!(host.sh("find /var/lib/dfnode ! -user dfnode"), "");
    host.sh("systemctl start dfnode");
    download();
    host.sh(&format!("{AS_NOBODY} dfnode tasks | grep greeting"));
}

fn upgrade_restarts_and_keeps_everything(host: &Systemd, upgrade: &str) {
    host.sh("echo '# edited' >>/etc/dfnode/dfnode.toml");
    let state = r#"dfnode status --json | grep -E '"(peer|cache_bytes)"'
                   dfnode ca print; sha256sum /etc/dfnode/* /etc/containers/*/*dfnode*"#;
    let (before, run) = (host.sh(state), host.property("InvocationID"));
    host.sh(upgrade);
    assert_ne!(host.property("InvocationID"), run);
    assert_eq!(host.sh(state), before);
}

fn watchdog_replaces_a_frozen_node(host: &Systemd) {
    let settings = "/run/systemd/system/dfnode.service.d";
    assert_eq!(host.property("WatchdogUSec"), "30s");
    host.sh(&format!(
        r"mkdir {settings}
          printf '[Service]\nWatchdogSec=3\nWatchdogSignal=KILL\nRestartSec=0\n' >{settings}/quick.conf
          systemctl daemon-reload; systemctl restart dfnode"
    ));
    // Only a node that sends heartbeats gets older than the timeout.
    host.wait_until(r#"dfnode status --json | grep -E '"uptime_seconds": ([4-9]|[0-9]{2})'"#);
    host.wait_until("systemctl kill --signal STOP dfnode");
    host.wait_until("journalctl | grep 'dfnode.service: Watchdog timeout'");
    host.wait_until("dfnode status");
}

fn removal_leaves_pulls_working(host: &Systemd, remove: &str) {
    host.sh(remove);
    assert_eq!(host.property("MainPID"), "0");
    host.sh(&format!(
        "podman rmi {IMAGE}; podman pull {IMAGE}
         test ! -e /usr/local/share/ca-certificates/dfnode.crt
         test ! -L /usr/bin/dfget
         test -e /etc/dfnode/cluster.key -a -e /var/lib/dfnode/node.key"
    ));
}
