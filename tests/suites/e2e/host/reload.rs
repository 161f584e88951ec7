//! `dfnode reload` and `SIGHUP`, with real daemons on loopback.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::process::Command;

use dfnode_tests::binary::dfnode_path;
use dfnode_tests::lab::{Finished, Job, Process};
use dfnode_tests::servers::counting::{Origin, Resource, noise};
use dfnode_tests::wait::wait_until;
use rustix::process::Signal;
use serde_json::Value;
use tempfile::TempDir;

const ON_LOOPBACK: &str = "run --config=dfnode.toml --open --no-mdns --log-format=json \
    --listen=127.0.0.1:0 --advertise=127.0.0.1 --proxy=127.0.0.1:0 --status=127.0.0.1:0";

struct Daemon {
    process: Process,
    folder: TempDir,
}

impl Daemon {
    fn start(file: &str) -> Self {
        let folder = TempDir::new().unwrap();
        fs::write(folder.path().join("dfnode.toml"), file).unwrap();
        let mut run = dfnode(&folder, ON_LOOPBACK);
        let process = Process::start(run.env("DFNODE_MAX_AGE", "1h"), &folder.path().join("log"));
        wait_until("the start", || process.log().contains("\"serving\""));
        Self { process, folder }
    }

    /// The address of `listen`, `proxy` or `status`.
    fn addr(&self, name: &str) -> String {
        let log = self.process.log();
        let line = log.lines().find(|line| line.contains("\"serving\""));
        let line: Value = line.unwrap().parse().unwrap();
        let addr = line["fields"][name].as_str().unwrap();
        addr.trim_start_matches("http://").replace('/', "")
    }

    fn edit(&self, file: &str) {
        fs::write(self.folder.path().join("dfnode.toml"), file).unwrap();
    }

    fn run(&self, words: &str) -> Finished {
        Job::new(dfnode(&self.folder, words)).run()
    }

    fn status(&self) -> Value {
        self.run("status --json").stdout.parse().unwrap()
    }

    /// Requests `target` from the server `name`, and returns the response.
    fn request(&self, name: &str, host: &str, target: &str) -> String {
        let mut stream = TcpStream::connect(self.addr(name)).unwrap();
        let head = format!("GET {target} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n");
        stream.write_all(head.as_bytes()).unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        response
    }
}

fn dfnode(folder: &TempDir, words: &str) -> Command {
    let mut command = Command::new(dfnode_path());
    command.env_clear().env("HOME", folder.path());
    command.current_dir(folder).args(words.split_whitespace());
    command.arg("--data").arg(folder.path().join("data"));
    command
}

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
