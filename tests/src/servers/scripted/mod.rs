//! An HTTP/1.1 server on loopback whose responses are written by a script, byte by byte where need be.
//!
//! The script decides everything that a client can see: status, headers, framing, pace, and how the connection ends.
//! [`Exchange`] offers what an ordinary file server does, so that a script says only what is odd about its server.

mod exchange;

use std::collections::BTreeMap;
use std::io::{self, BufReader, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::os::fd::{AsRawFd as _, RawFd};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use rustls::{ServerConfig, ServerConnection, StreamOwned};

pub use self::exchange::Exchange;
use crate::files::sha256;
use crate::http::Request;

/// Writes the response to one request. An error closes the connection.
pub type Script = fn(&mut Exchange<'_>) -> io::Result<()>;

/// The kernel's send buffer of each connection. It is small, so that few bytes count as sent that the client never
/// reads.
const SEND_BUFFER_BYTES: usize = 256 * 1024;

/// The script of an ordinary file server.
pub fn ordinary(it: &mut Exchange<'_>) -> io::Result<()> {
    it.file()
}

/// A server that runs until it is dropped.
pub struct Source {
    shared: Arc<Shared>,
    ports: Vec<u16>,
}

struct Shared {
    script: Script,
    contents: Vec<Arc<Vec<u8>>>,
    /// The SHA-256 of each, in hex.
    digests: Vec<String>,
    started: Instant,
    round: AtomicUsize,
    sent: AtomicU64,
    state: Mutex<State>,
    /// The open connections, by descriptor.
    connections: Mutex<BTreeMap<RawFd, TcpStream>>,
    stopping: AtomicBool,
    http: u16,
    https: u16,
}

impl Shared {
    /// Returns the digest of the current content.
    fn digest(&self) -> String {
        self.digests[self.round.load(Ordering::SeqCst)].clone()
    }
}

/// The state of a script between requests.
#[derive(Default)]
pub struct State {
    /// The requests so far, the current one included.
    pub log: Vec<LoggedRequest>,
    /// A counter that only the script uses.
    pub number: usize,
}

/// One request, as the server's log has it.
#[derive(Debug, Clone)]
pub struct LoggedRequest {
    /// Path and query.
    pub target: String,
    /// The host that asked, as its `User-Agent` says.
    pub by: Option<String>,
    /// When it came, counted from the server's start.
    pub at: Duration,
}

impl Source {
    /// Serves `contents`, the first of them until [`next_round`](Self::next_round), with a second port for TLS if there
    /// is an identity for it.
    pub fn start(
        script: Script,
        contents: Vec<Arc<Vec<u8>>>,
        tls: Option<Arc<ServerConfig>>,
    ) -> Self {
        let plain = TcpListener::bind("127.0.0.1:0").unwrap();
        let secure = tls.map(|tls| (TcpListener::bind("127.0.0.1:0").unwrap(), tls));
        let port = |listener: &TcpListener| listener.local_addr().unwrap().port();
        let (http, https) = (port(&plain), secure.as_ref().map_or(0, |(it, _)| port(it)));
        let digests = contents.iter().map(|content| sha256(content)).collect();
        let shared = Arc::new(Shared {
            script,
            contents,
            digests,
            started: Instant::now(),
            round: AtomicUsize::new(0),
            sent: AtomicU64::new(0),
            state: Mutex::default(),
            connections: Mutex::default(),
            stopping: AtomicBool::new(false),
            http,
            https,
        });
        let mut ports = vec![http];
        let server = Arc::clone(&shared);
        thread::spawn(move || accept(plain, None, &server));
        if let Some((listener, tls)) = secure {
            ports.push(https);
            let server = Arc::clone(&shared);
            thread::spawn(move || accept(listener, Some(&tls), &server));
        }
        Self { shared, ports }
    }

    /// From now on the next content is served.
    pub fn next_round(&self) {
        self.shared.round.fetch_add(1, Ordering::SeqCst);
    }

    /// Bytes of bodies that were sent so far.
    pub fn sent(&self) -> u64 {
        self.shared.sent.load(Ordering::SeqCst)
    }

    /// The requests so far.
    pub fn log(&self) -> Vec<LoggedRequest> {
        self.shared.state.lock().unwrap().log.clone()
    }

    /// The SHA-256 of the current content, in hex.
    pub fn digest(&self) -> String {
        self.shared.digest()
    }

    /// `http://127.0.0.1:PORT`.
    pub fn http(&self) -> String {
        format!("http://127.0.0.1:{}", self.shared.http)
    }

    /// `https://localhost:PORT`.
    pub fn https(&self) -> String {
        format!("https://localhost:{}", self.shared.https)
    }
}

impl Drop for Source {
    fn drop(&mut self) {
        self.shared.stopping.store(true, Ordering::SeqCst);
        for port in &self.ports {
            // Wakes the thread that accepts connections.
            let _ = TcpStream::connect(("127.0.0.1", *port));
        }
        for connection in self.shared.connections.lock().unwrap().values() {
            // It may be closed already.
            let _ = connection.shutdown(Shutdown::Both);
        }
    }
}

/// The listeners of stopped servers. Their ports must not be reused, because nodes cache by URL.
static USED_PORTS: Mutex<Vec<TcpListener>> = Mutex::new(Vec::new());

fn accept(listener: TcpListener, tls: Option<&Arc<ServerConfig>>, shared: &Arc<Shared>) {
    for stream in listener.incoming() {
        if shared.stopping.load(Ordering::SeqCst) {
            break;
        }
        let Ok(stream) = stream else { continue };
        let (tls, shared) = (tls.cloned(), Arc::clone(shared));
        let Ok(kept) = stream.try_clone() else {
            continue;
        };
        thread::spawn(move || {
            let number = kept.as_raw_fd();
            shared.connections.lock().unwrap().insert(number, kept);
            // The client has left, or the script wants the connection closed.
            let _ = serve_connection(stream, tls, &shared);
            shared.connections.lock().unwrap().remove(&number);
        });
    }
    USED_PORTS.lock().unwrap().push(listener);
}

/// Answers the requests of one connection.
fn serve_connection(
    stream: TcpStream,
    tls: Option<Arc<ServerConfig>>,
    shared: &Arc<Shared>,
) -> io::Result<()> {
    stream.set_nodelay(true)?;
    rustix::net::sockopt::set_socket_send_buffer_size(&stream, SEND_BUFFER_BYTES)?;
    let socket = stream.try_clone()?;
    let wire: Box<dyn Wire> = match tls {
        None => Box::new(stream),
        Some(tls) => {
            let connection = ServerConnection::new(tls).map_err(io::Error::other)?;
            Box::new(StreamOwned::new(connection, stream))
        }
    };
    let mut wire = BufReader::new(wire);
    let opened_in = shared.round.load(Ordering::SeqCst);
    while let Some(request) = Request::read(&mut wire) {
        let turn = {
            let mut state = shared.state.lock().unwrap();
            state.log.push(LoggedRequest {
                target: request.target.clone(),
                by: request.header("user-agent").map(str::to_owned),
                at: shared.started.elapsed(),
            });
            state.log.len() - 1
        };
        let mut exchange = Exchange {
            request: &request,
            turn,
            opened_in,
            wire: wire.get_mut().as_mut(),
            socket: &socket,
            shared,
            pace: None,
            ends: Ending::Open,
        };
        let written = (shared.script)(&mut exchange);
        let ends = exchange.ends;
        match ends {
            Ending::Open => written?,
            Ending::Close => break,
            Ending::Vanish => {
                let _ = socket.shutdown(Shutdown::Both);
                return Ok(());
            }
        }
    }
    wire.get_mut().close_notify();
    // Half-close, so that the client can read the data in flight. A reset would discard it.
    let _ = socket.shutdown(Shutdown::Write);
    socket.set_read_timeout(Some(Duration::from_secs(5)))?;
    let _ = io::copy(&mut &socket, &mut io::sink());
    Ok(())
}

/// The state of the connection after a response.
#[derive(Clone, Copy)]
enum Ending {
    Open,
    Close,
    Vanish,
}

/// A connection, with TLS or without.
trait Wire: Read + Write + Send {
    /// Sends `close_notify` on a TLS connection.
    fn close_notify(&mut self);
}

impl Wire for TcpStream {
    fn close_notify(&mut self) {}
}

impl Wire for StreamOwned<ServerConnection, TcpStream> {
    fn close_notify(&mut self) {
        self.conn.send_close_notify();
        // The client may be gone.
        let _ = self.flush();
    }
}
