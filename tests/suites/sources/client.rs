//! Programs that download: `dfnode get` and curl, each into a file of its own.

use std::fs;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use crate::cluster::{Cluster, Node, TRUSTED};

/// The interval between two checks whether a program has ended.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The result of one download.
#[derive(Debug)]
pub(crate) struct Got {
    /// The exit code; `None` if it had to be killed.
    pub(crate) code: Option<i32>,
    /// The content of the output file, if the program left one.
    pub(crate) bytes: Option<Vec<u8>>,
    /// The last line that it wrote to stderr.
    pub(crate) said: String,
    /// From start to exit.
    pub(crate) took: Duration,
}

/// Runs `dfnode get` through a node.
pub(crate) fn get(
    cluster: &Cluster,
    node: &Node,
    url: &str,
    arguments: &[&str],
    limit: Duration,
) -> Got {
    let output = fresh_file(cluster);
    let mut command = cluster.dfnode(&["get", url, "--quiet"]);
    command
        .arg("--data")
        .arg(&node.data)
        .arg("-o")
        .arg(&output)
        .args(arguments);
    run(command, &output, limit)
}

/// Runs curl, optionally through a node's proxy. It follows redirects and fails on HTTP errors.
pub(crate) fn curl(
    cluster: &Cluster,
    proxy: Option<&Node>,
    url: &str,
    arguments: &[&str],
    limit: Duration,
) -> Got {
    let output = fresh_file(cluster);
    let mut command = cluster.command("curl");
    command.args(["-sSfL", url, "-o"]).arg(&output);
    if let Some(node) = proxy {
        command.args(["-x", &node.proxy]);
    }
    if !arguments.contains(&"--cacert") {
        command.arg("--cacert").arg(cluster.folder().join(TRUSTED));
    }
    command.args(arguments);
    run(command, &output, limit)
}

/// Returns an unused path in the cluster's folder.
pub(crate) fn fresh_file(cluster: &Cluster) -> PathBuf {
    static NEXT: AtomicUsize = AtomicUsize::new(0);
    let number = NEXT.fetch_add(1, Ordering::Relaxed);
    cluster.folder().join(format!("output-{number}"))
}

/// Runs a command that writes to `output`, and removes that file.
pub(crate) fn run(mut command: Command, output: &Path, limit: Duration) -> Got {
    let began = Instant::now();
    let mut child = command
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut stderr = child.stderr.take().unwrap();
    let said = thread::spawn(move || {
        let mut text = Vec::new();
        // After a read error, use the output read so far.
        let _ = stderr.read_to_end(&mut text);
        String::from_utf8_lossy(&text).into_owned()
    });
    let code = loop {
        if let Some(status) = child.try_wait().unwrap() {
            break status.code();
        }
        if began.elapsed() > limit {
            child.kill().unwrap();
            child.wait().unwrap();
            break None;
        }
        thread::sleep(POLL_INTERVAL);
    };
    let took = began.elapsed();
    let said = said.join().unwrap();
    let bytes = fs::read(output).ok();
    // The file may not exist.
    let _ = fs::remove_file(output);
    Got {
        code,
        bytes,
        said: said.lines().last().unwrap_or_default().trim().to_owned(),
        took,
    }
}
