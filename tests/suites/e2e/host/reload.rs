//! `dfnode reload` and `SIGHUP`, with real daemons on loopback.

use std::fs;

use dfnode_tests::lab::Process;
use dfnode_tests::servers::counting::{Origin, Resource, noise};
use dfnode_tests::wait::wait_until;
use rustix::process::Signal;

use super::daemon::{Daemon, dfnode};

#[test]
fn a_daemon_follows_its_file_without_restarting() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let content = noise(2_000_000, 1);
    let files = [
        ("/large", Resource::file(&content)),
        ("/ruled", Resource::file(b"by rule")),
    ];
    let origin = runtime.block_on(Origin::start(&files));
    let (other, daemon) = (Daemon::start(""), Daemon::start("total-limit = '5K'"));
    let get = format!("get {} -o large", origin.url("/large"));
    let mut get = Process::start(
        &mut dfnode(&daemon.folder, &get),
        &daemon.folder.path().join("get.log"),
    );
    wait_until("the download", || origin.requests() > 0);

    daemon.edit("cache-size = '50M'\ntotal-limit = 'fast'");
    let refused = daemon.run("reload");
    assert_eq!(refused.code, Some(2));
    assert!(
        refused.stderr.contains("line 2: total-limit"),
        "{}",
        refused.stderr
    );
    daemon.process.signal(Signal::HUP);
    wait_until("both refusals", || {
        daemon.process.log().matches("was not reloaded").count() == 2
    });
    assert_ne!(daemon.status()["cache_limit"], 50_000_000);
    assert!(get.is_running());

    let join = other.addr("listen");
    daemon.edit(&format!(
        "cache-size = '50M'\njoin = ['{join}']\nproxy-rule = ['/ruled$']\nzone = 'b'\nmax-age = '1s'"
    ));
    assert_eq!(
        daemon.run("reload").expect_success("reload").stdout,
        "applied: join, total-limit, cache-size, proxy-rule\n\
         not applied until a restart: zone\n\
         overridden by the node's flags or variables: max-age\n"
    );
    assert_eq!(daemon.status()["cache_limit"], 50_000_000);
    // At the first rate it would take 400 s.
    wait_until("the end of the download", || !get.is_running());
    assert!(fs::read(daemon.folder.path().join("large")).unwrap() == content);
    wait_until("joining", || other.status()["members"] == 2);
    let url = origin.url("/ruled");
    let response = daemon.request("proxy", url.authority(), url.as_str());
    assert!(response.contains("by rule"), "{response}");
    let metrics = daemon.request("status", "localhost", "/metrics");
    for line in [
        "\ndfnode_proxy_shared_total 1\n",
        "\ndfnode_download_duration_seconds_count{outcome=\"done\"} ",
    ] {
        assert!(metrics.contains(line), "{metrics}");
    }

    assert!(!daemon.process.log().contains("\"DEBUG\""));
    daemon.edit("log-level = 'debug'");
    daemon.process.signal(Signal::HUP);
    wait_until("the reload", || daemon.process.log().contains("log-level"));
    daemon.request("status", "localhost", "a malformed target");
    wait_until("a debug line", || {
        daemon.process.log().contains("\"DEBUG\"")
    });

    daemon.edit("cache-size = '60M'");
    daemon.run("reload").expect_success("reload");
    fs::remove_file(daemon.folder.path().join("dfnode.toml")).unwrap();
    assert_eq!(daemon.run("reload").code, Some(2));
    assert_eq!(daemon.status()["cache_limit"], 60_000_000);
}
