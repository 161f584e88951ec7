//! A hub whose files are named by numbers. One of its repositories has altered copies under the right digests.

use std::io::{self, BufReader, Write as _};
use std::net::{TcpListener, TcpStream};
use std::{env, fs, thread};

use dfnode_tests::cluster::{Node, Options};
use dfnode_tests::files::{noise, sha256};
use dfnode_tests::helper_process;
use dfnode_tests::http::Request;
use dfnode_tests::lab::{Job, Lab, Process};
use dfnode_tests::wait::wait_until;

/// The environment variable that starts the server: its address.
const SERVE: &str = "DFNODE_E2E_SERVE_HUB";
const LISTENING: &str = "the hub listens";
const LENGTH: usize = 1_000_000;
/// The repository whose files have [`ALTERED`] as their first bytes, and never send their last byte.
pub(super) const LIAR: &str = "liar/copy";
pub(super) const ALTERED: &[u8] = b"ALTERED";

pub(super) struct Hub {
    pub(super) url: String,
    _process: Process,
}

impl Hub {
    pub(super) fn start(lab: &Lab) -> Self {
        let host = lab.source();
        let addr = format!("{}:8200", host.v4());
        let mut command = helper_process::command(host, "compat::hub::hub_process", SERVE, &addr);
        let process = Process::start(&mut command, &host.dir().join("hub.log"));
        wait_until("the hub's start", || process.log().contains(LISTENING));
        Self {
            url: format!("http://{addr}"),
            _process: process,
        }
    }

    /// The options of nodes that have this hub behind `/hf`.
    pub(super) fn options(&self) -> Options {
        let run = ["--hub-upstream", &self.url, "--drain-timeout", "0s"];
        Options {
            run: run.map(str::to_owned).to_vec(),
            ..Options::default()
        }
    }
}

pub(super) fn content(file: u64) -> Vec<u8> {
    noise(file, LENGTH)
}

/// Reads a file of the honest repository through the node's proxy, with a client that checks nothing.
pub(super) fn read(node: &Node<'_>, file: u64, curl_args: &[&str]) -> Vec<u8> {
    let output = tempfile::NamedTempFile::new_in(node.host().dir()).unwrap();
    let mut curl = node.host().command("curl");
    curl.args(["-sSf", "-o"]).arg(output.path()).args(curl_args);
    curl.arg(format!(
        "http://127.0.0.1:65001/hf/org/model/resolve/main/{file}"
    ));
    Job::new(curl).run().expect_success(&node.log());
    fs::read(output).unwrap()
}

#[test]
#[ignore = "helper process that other tests start"]
fn hub_process() {
    let Ok(addr) = env::var(SERVE) else { return };
    let listener = TcpListener::bind(addr).unwrap();
    eprintln!("{LISTENING}");
    for stream in listener.incoming() {
        thread::spawn(move || serve(&stream?));
    }
}

fn serve(mut stream: &TcpStream) -> io::Result<()> {
    let mut reader = BufReader::new(stream);
    while let Some(request) = Request::read(&mut reader) {
        let name = request.path().rsplit('/').next().unwrap_or_default();
        let mut bytes = content(name.parse().map_err(io::Error::other)?);
        let (digest, commit) = (sha256(&bytes), "c0".repeat(20));
        if request.path().contains(LIAR) {
            bytes[..ALTERED.len()].copy_from_slice(ALTERED);
            bytes.pop();
        }
        let (status, part) = match request.range(LENGTH) {
            Some(part) => {
                let range = format!("bytes {}-{}/{LENGTH}", part.start, part.end - 1);
                (
                    format!("206 Partial Content\r\ncontent-range: {range}"),
                    part,
                )
            }
            None => ("200 OK".to_owned(), 0..LENGTH),
        };
        let head = format!(
            "HTTP/1.1 {status}\r\ncontent-length: {}\r\netag: \"{digest}\"\r\nx-repo-commit: {commit}\r\n\
             x-linked-etag: \"{digest}\"\r\nx-linked-size: {LENGTH}\r\n\r\n",
            part.len()
        );
        stream.write_all(head.as_bytes())?;
        if request.method == "GET" {
            stream.write_all(&bytes[part.start..part.end.min(bytes.len())])?;
        }
    }
    Ok(())
}
