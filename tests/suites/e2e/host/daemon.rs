//! A real daemon on loopback.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::process::Command;

use dfnode_tests::binary::dfnode_path;
use dfnode_tests::lab::{Finished, Job, Process};
use dfnode_tests::wait::wait_until;
use serde_json::Value;
use tempfile::TempDir;

const ON_LOOPBACK: &str = "run --config=dfnode.toml --open --no-mdns --log-format=json \
    --listen=127.0.0.1:0 --advertise=127.0.0.1 --proxy=127.0.0.1:0 --status=127.0.0.1:0";

pub(super) struct Daemon {
    pub(super) process: Process,
    pub(super) folder: TempDir,
}

impl Daemon {
    pub(super) fn start(file: &str) -> Self {
        let folder = TempDir::new().unwrap();
        fs::write(folder.path().join("dfnode.toml"), file).unwrap();
        let mut run = dfnode(&folder, ON_LOOPBACK);
        let process = Process::start(run.env("DFNODE_MAX_AGE", "1h"), &folder.path().join("log"));
        wait_until("the start", || process.log().contains("\"serving\""));
        Self { process, folder }
    }

    /// The address of `listen`, `proxy` or `status`.
    pub(super) fn addr(&self, name: &str) -> String {
        let log = self.process.log();
        let line = log.lines().find(|line| line.contains("\"serving\""));
        let line: Value = line.unwrap().parse().unwrap();
        let addr = line["fields"][name].as_str().unwrap();
        addr.trim_start_matches("http://").replace('/', "")
    }

    pub(super) fn edit(&self, file: &str) {
        fs::write(self.folder.path().join("dfnode.toml"), file).unwrap();
    }

    pub(super) fn run(&self, words: &str) -> Finished {
        Job::new(dfnode(&self.folder, words)).run()
    }

    pub(super) fn status(&self) -> Value {
        self.run("status --json").stdout.parse().unwrap()
    }

    /// Requests `target` from the server `name`, and returns the response.
    pub(super) fn request(&self, name: &str, host: &str, target: &str) -> String {
        let mut stream = TcpStream::connect(self.addr(name)).unwrap();
        let head = format!("GET {target} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n");
        stream.write_all(head.as_bytes()).unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        response
    }
}

pub(super) fn dfnode(folder: &TempDir, words: &str) -> Command {
    let mut command = Command::new(dfnode_path());
    command.env_clear().env("HOME", folder.path());
    command.current_dir(folder).args(words.split_whitespace());
    command.arg("--data").arg(folder.path().join("data"));
    command
}
