//! `dfnode get` for users without a usable home, as in containers and CI jobs.

use dfnode_tests::lab::share_turn;
use dfnode_tests::shared_host::SharedHost;

/// Downloads as the user `uid`, who is not in /etc/passwd, checks the private folder, and returns the messages.
fn get_as(host: &SharedHost, uid: u32, variables: &str) -> String {
    let url = host.source.url("plain?size=1000");
    let user = format!("setpriv --reuid={uid} --regid={uid} --clear-groups env -i {variables}");
    let get = format!("cd /; {user} /usr/local/bin/dfnode get {url} -o /scratch/{uid} 2>&1");
    let said = host.ask("root", &get);
    host.ask("root", &format!("curl -sSf {url} | cmp - /scratch/{uid}"));
    let folder = host.ask("root", &format!("stat -c '%u %a' /tmp/dfnode-{uid}"));
    assert_eq!(folder, format!("{uid} 700"), "{variables}");
    said
}

#[test]
fn get_works_without_a_usable_home() {
    let Some(_turn) = share_turn(&["useradd", "curl"]) else {
        return;
    };
    let host = SharedHost::new();
    host.ask(
        "root",
        "set -e; mkdir /read-only; mount -t tmpfs -o ro,uid=4000 none /read-only; mkdir -m 700 /closed
        mkdir -p /sudo/.local/share/dfnode; chown -R 4001 /sudo; mkdir -m 700 /sudo/.local/share/dfnode/cache",
    );
    host.ask("bob", "mkdir -m 777 /scratch/.local");
    let homes = [
        "HOME=/read-only",
        "HOME=/sudo",
        "HOME=/",
        "",
        "HOME=",
        "HOME=/nonexistent",
        "HOME=/dev/null",
        "HOME=/closed",
        "HOME=/scratch",
        "HOME=/ TMPDIR=/read-only XDG_RUNTIME_DIR=/closed",
    ];
    for (uid, variables) in (4000..).zip(homes) {
        get_as(&host, uid, variables);
    }
}

#[test]
fn get_works_beside_a_stopped_daemons_settings() {
    let Some(_turn) = share_turn(&["useradd", "curl"]) else {
        return;
    };
    let host = SharedHost::new();
    host.ask(
        "root",
        r#"set -e; umask 022; mkdir -p /etc/dfnode /daemon; cd /etc/dfnode
        printf 'data = "/daemon"\njoin = ["peer-a"]\n' > dfnode.toml; umask 077; dfnode key new > cluster.key"#,
    );
    let said = get_as(&host, 4100, "HOME=/");
    assert!(
        said.contains("without peers") && said.contains("/etc/dfnode/cluster.key"),
        "{said}"
    );
}

#[test]
fn a_slurm_step_leaves_no_cache_behind() {
    let Some(_turn) = share_turn(&["useradd", "curl"]) else {
        return;
    };
    let host = SharedHost::new();
    host.ask(
        "root",
        "mkdir -m 700 /own /small; chown 4200 /own /small; touch -d @0 /small",
    );
    let job = "HOME=/own XDG_RUNTIME_DIR=/small SLURM_STEP_NODELIST=127.0.0.1,other DFNODE_OPEN=true DFNODE_LINGER=0s";
    for _ in 0..2 {
        let said = get_as(&host, 4200, job);
        assert!(said.contains("B from the source"), "{said}");
    }
    assert_eq!(host.ask("root", "ls -A /own"), "");
    assert_eq!(
        host.ask("root", "stat -c %Y /small"),
        "0",
        "the cache belongs on a disk"
    );
    let said = get_as(&host, 4200, "HOME=/own SLURM_STEP_NODELIST=127.0.0.1,other");
    assert!(said.contains("DFNODE_CLUSTER_KEY"), "{said}");
}
