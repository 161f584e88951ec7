//! A web server with one fault per path.
//!
//! It must run inside the source's namespace, so this test binary starts itself there again: with [`SERVE`] set, the
//! helper process is the server.
//!
//! | path | what goes wrong |
//! |---|---|
//! | /plain | nothing: strong `ETag`, Range, If-Match |
//! | /401 /403 /404 /410 /500 | always this status |
//! | /503 | this status, with Retry-After, for the first `times` requests |
//! | /ttfb | the first byte comes after 3 s |
//! | /slow | 10 Mbit for all connections together |
//! | /reset | the first `times` GETs are reset halfway |
//! | /stall | the first `times` GETs stop halfway and stay open |
//! | /change-etag | content and `ETag` change once `after` bytes were sent; responses in flight are reset |
//! | /change-silent | content changes for later responses, and there is no validator |
//! | /wrong-length | Content-Length promises 1000 bytes more than come |
//! | /no-range | Range is ignored |
//! | /chunked | no length, no Range |
//! | /weak, /no-validator | the `ETag` is weak; there is none |
//! | /empty | nothing: an empty file |
//! | /redirect, /loop | redirects to /plain; redirects to itself |
//! | /members | only for `Authorization: Bearer secret` or `alice:secret`, else 401 |
//! | /elsewhere | redirects members to /plain of [`OTHER_NAME`] |
//!
//! All take `?size=BYTES` and any further parameter, which makes another URL of the same fault.
//! [`FaultSource::start_registry`] offers images with such faults as well, over TLS.

mod log;
mod registry;
mod response;
mod serve;

use std::env;
use std::fmt::Write as _;
use std::fs;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

pub use self::log::LoggedRequest;
pub use self::registry::PORT as REGISTRY_PORT;
use crate::files::noise;
use crate::helper_process;
use crate::lab::{Host, Process, SOURCE_NAME};
use crate::registries::Identity;

/// The environment variable that starts the server: `PORT LOG`.
const SERVE: &str = "DFNODE_E2E_SERVE_FAULTS";
const PORT: u16 = 8000;
/// Another name of the source, in labs that have one.
pub const OTHER_NAME: &str = "other.test";

/// The server, on the source's host.
pub struct FaultSource {
    _process: Process,
    base: String,
    log: PathBuf,
}

impl FaultSource {
    /// Starts it on `host`.
    pub fn start(host: &Host) -> Self {
        Self::start_with(host, &[])
    }

    /// Starts the server on `host`, with a faulty registry as well: `fault.test:7443/FAULT/NAME` serves the image
    /// `test/NAME` of `storage` and injects FAULT into its layers.
    pub fn start_registry(host: &Host, storage: &Path, identity: &Identity) -> Self {
        Self::start_with(host, &[storage, &identity.certificate, &identity.key])
    }

    fn start_with(host: &Host, more: &[&Path]) -> Self {
        let log = host.dir().join("faults.log");
        fs::write(&log, "").unwrap();
        let mut parameters = format!("{PORT} {}", log.display());
        for path in more {
            write!(parameters, " {}", path.display()).unwrap();
        }
        let mut command = helper_process::shared(host, SERVE, &parameters);
        let output = host.dir().join("faults.output");
        let mut process = Process::start(&mut command, &output);
        let give_up = Instant::now() + Duration::from_secs(10);
        while fs::read_to_string(&log).unwrap().is_empty() {
            assert!(
                process.is_running() && Instant::now() < give_up,
                "{}",
                process.log()
            );
            thread::sleep(Duration::from_millis(5));
        }
        Self {
            _process: process,
            base: format!("http://{SOURCE_NAME}:{PORT}"),
            log,
        }
    }

    /// The URL of `path`, e.g. `reset?size=1000000`.
    pub fn url(&self, path: &str) -> String {
        format!("{}/{path}", self.base)
    }

    /// Returns the requests so far, in order of completion.
    pub fn asked(&self) -> Vec<LoggedRequest> {
        log::read(&self.log)
    }

    /// Returns the requests for `path`, given as for [`FaultSource::url`].
    pub fn asked_for(&self, path: &str) -> Vec<LoggedRequest> {
        let target = format!("/{path}");
        self.asked()
            .into_iter()
            .filter(|asked| asked.target == target)
            .collect()
    }
}

/// The content that the server sends before (`0`) or after (`1`) its change.
pub fn content(version: u64, size: usize) -> Vec<u8> {
    noise(1000 + version, size)
}

/// Serves forever if [`SERVE`] is set, and returns at once otherwise.
pub(crate) fn serve_if_requested() {
    let Ok(parameters) = env::var(SERVE) else {
        return;
    };
    let words: Vec<_> = parameters.split(' ').collect();
    let (port, log) = (words[0].parse().unwrap(), log::Log::open(words[1].as_ref()));
    let [storage, certificate, key] = words[2..] else {
        serve::forever(port, &Arc::new(serve::Server::new(log, None)));
    };
    let images = registry::ImageStore::open(storage.as_ref());
    let server = Arc::new(serve::Server::new(log, Some(images)));
    let tls = Arc::new(registry::tls(certificate.as_ref(), key.as_ref()));
    thread::scope(|scope| {
        scope.spawn(|| serve::forever_with_tls(registry::PORT, &tls, &server));
        serve::forever(port, &server)
    });
}

/// Closes with a reset instead of an orderly end.
fn reset(stream: &TcpStream) {
    let at_once = Some(Duration::ZERO);
    rustix::net::sockopt::set_socket_linger(stream, at_once).unwrap();
}
