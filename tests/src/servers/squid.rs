//! A real squid, configured as companies do: it caches, and allows CONNECT only to port 443.

use std::fs;

use crate::lab::{Host, Process, program};
use crate::wait::wait_until;

const SETTINGS: &str = "
http_port 3128
visible_hostname squid.test
pid_filename none
access_log none
cache_log /dev/null
netdb_filename none
pinger_enable off
cache_mem 8 MB
max_filedescriptors 1024
refresh_pattern . 60 100% 60 override-lastmod
acl tls port 443
acl tunnel method CONNECT
http_access deny tunnel !tls
";

/// Starts squid on port 3128 of `host`, with `more` settings.
pub fn start(host: &Host, more: &str) -> Process {
    // Squid names its shared memory alike in every lab, and leaves it behind when killed.
    const RUN: &str = "mount -t tmpfs none /dev/shm && exec \"$0\" -N -d 1 -f \"$1\"";
    let file = host.dir().join("squid.conf");
    fs::write(&file, format!("{SETTINGS}{more}\nhttp_access allow all\n")).unwrap();
    let mut command = host.command("unshare");
    command.args(["--mount", "sh", "-c", RUN]);
    command.arg(program("squid").unwrap()).arg(file);
    let mut squid = Process::start(&mut command, &host.dir().join("squid.log"));
    wait_until("the start of squid", || {
        assert!(squid.is_running(), "{}", squid.log());
        let listeners = host.command("ss").args(["-Hltn", "sport = 3128"]).output();
        !listeners.unwrap().stdout.is_empty()
    });
    squid
}
