//! The server itself: a thread per connection.

use std::collections::BTreeMap;
use std::io::{self, BufReader, Read, Write};
use std::net::{Ipv6Addr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use rustls::{ServerConfig, ServerConnection, StreamOwned};

use super::log::{Log, LoggedRequest};
use super::registry::ImageStore;
use super::response::{Delivery, Response, answer};
use crate::http::Request;

/// The size of each write, which is the granularity of rate limits and byte counts.
const SLICE_BYTES: usize = 16 * 1024;
/// 10 Mbit.
const SLOW_BYTES_PER_SEC: u32 = 1_250_000;
/// Longer than any test waits.
const STALL: Duration = Duration::from_mins(10);

/// Request and byte counts, for faults that are transient or start later.
pub(super) struct History {
    turns: Mutex<BTreeMap<String, usize>>,
    sent: Mutex<BTreeMap<String, usize>>,
    /// The time at which the rate limit shared by slow responses allows the next write.
    slow_until: Mutex<Instant>,
}

impl History {
    /// How many bytes of `target` were sent, over all responses.
    pub(super) fn sent(&self, target: &str) -> usize {
        self.sent.lock().unwrap().get(target).copied().unwrap_or(0)
    }

    fn next_turn(&self, request: &Request) -> usize {
        let mut turns = self.turns.lock().unwrap();
        let key = format!("{} {}", request.method, request.target);
        let turn = turns.entry(key).or_default();
        *turn += 1;
        *turn - 1
    }

    fn note_sent(&self, target: &str, bytes: usize) {
        *self
            .sent
            .lock()
            .unwrap()
            .entry(target.to_owned())
            .or_default() += bytes;
    }

    /// Waits until the shared rate limit allows `bytes` more.
    fn wait_for_slow_line(&self, bytes: usize) {
        let took = Duration::from_secs(1) * u32::try_from(bytes).unwrap() / SLOW_BYTES_PER_SEC;
        let free = {
            let mut until = self.slow_until.lock().unwrap();
            *until = (*until).max(Instant::now()) + took;
            *until
        };
        thread::sleep(free.saturating_duration_since(Instant::now()));
    }
}

/// A client connection, with or without TLS.
pub(super) trait Wire: Read + Write {
    /// The underlying socket.
    fn socket(&self) -> &TcpStream;
}

impl Wire for TcpStream {
    fn socket(&self) -> &TcpStream {
        self
    }
}

impl Wire for StreamOwned<ServerConnection, TcpStream> {
    fn socket(&self) -> &TcpStream {
        self.get_ref()
    }
}

/// The state shared by all connections.
pub(super) struct Server {
    history: Arc<History>,
    log: Log,
    /// The images of the registry, where there is one.
    images: Option<ImageStore>,
}

impl Server {
    pub(super) fn new(log: Log, images: Option<ImageStore>) -> Self {
        let history = History {
            turns: Mutex::default(),
            sent: Mutex::default(),
            slow_until: Mutex::new(Instant::now()),
        };
        Self {
            history: Arc::new(history),
            log,
            images,
        }
    }
}

/// Answers on `port` until the process is killed.
pub(super) fn forever(port: u16, server: &Arc<Server>) -> ! {
    let listener = TcpListener::bind((Ipv6Addr::UNSPECIFIED, port)).unwrap();
    server.log.ready();
    loop {
        let (stream, _from) = listener.accept().unwrap();
        let server = Arc::clone(server);
        thread::spawn(move || serve_connection(stream, &server));
    }
}

/// Like [`forever`], over TLS.
pub(super) fn forever_with_tls(port: u16, tls: &Arc<ServerConfig>, server: &Arc<Server>) {
    let listener = TcpListener::bind((Ipv6Addr::UNSPECIFIED, port)).unwrap();
    loop {
        let (stream, _from) = listener.accept().unwrap();
        let connection = ServerConnection::new(Arc::clone(tls)).unwrap();
        let server = Arc::clone(server);
        thread::spawn(move || serve_connection(StreamOwned::new(connection, stream), &server));
    }
}

/// Answers the requests of one connection.
fn serve_connection(wire: impl Wire, server: &Server) {
    let Server {
        history,
        log,
        images,
    } = server;
    let mut requests = BufReader::new(wire);
    while let Some(request) = Request::read(&mut requests) {
        let turn = history.next_turn(&request);
        let response = images
            .as_ref()
            .and_then(|images| images.answer(&request, turn))
            .unwrap_or_else(|| answer(&request, turn, history));
        let mut sent = 0;
        let ended = write(requests.get_mut(), &request, &response, history, &mut sent);
        log.note(&LoggedRequest {
            method: request.method.clone(),
            target: request.target.clone(),
            range: request.header("range").map(str::to_owned),
            if_match: request.header("if-match").map(str::to_owned),
            authorized: request.header("authorization").is_some(),
            status: response.status,
            body_bytes: sent as u64,
        });
        let whole = request.method == "HEAD" || sent >= response.body.promised;
        if ended.is_err() || !whole {
            return;
        }
    }
}

/// Writes `response`; `sent` counts the body's bytes as they go. An error ends the connection.
fn write(
    stream: &mut impl Wire,
    request: &Request,
    response: &Response,
    history: &History,
    sent: &mut usize,
) -> io::Result<()> {
    thread::sleep(response.wait);
    let (bytes, delivery) = (&response.body.bytes, response.body.delivery);
    let mut head = Vec::new();
    write!(head, "HTTP/1.1 {} Fault\r\n", response.status)?;
    for (name, value) in &response.headers {
        write!(head, "{name}: {value}\r\n")?;
    }
    match delivery {
        Delivery::Chunked => write!(head, "Transfer-Encoding: chunked\r\n\r\n")?,
        Delivery::Plain
        | Delivery::Slow
        | Delivery::Until(_)
        | Delivery::ResetInTheMiddle
        | Delivery::StallInTheMiddle
        | Delivery::EndInTheMiddle => {
            write!(head, "Content-Length: {}\r\n\r\n", response.body.promised)?;
        }
    }
    stream.write_all(&head)?;
    if request.method == "HEAD" {
        return stream.flush();
    }
    let cut = matches!(
        delivery,
        Delivery::ResetInTheMiddle | Delivery::StallInTheMiddle | Delivery::EndInTheMiddle
    );
    let whole = if cut {
        &bytes[..bytes.len() / 2]
    } else {
        bytes
    };
    for slice in whole.chunks(SLICE_BYTES) {
        if matches!(delivery, Delivery::Until(end) if history.sent(&request.target) >= end) {
            return reset(stream);
        }
        if delivery == Delivery::Slow {
            history.wait_for_slow_line(slice.len());
        }
        if delivery == Delivery::Chunked {
            // Use one write, because separate small writes would wait for acknowledgements.
            let head = format!("{:x}\r\n", slice.len());
            stream.write_all(&[head.as_bytes(), slice, b"\r\n"].concat())?;
        } else {
            stream.write_all(slice)?;
        }
        *sent += slice.len();
        history.note_sent(&request.target, slice.len());
    }
    match delivery {
        Delivery::Chunked => stream.write_all(b"0\r\n\r\n"),
        Delivery::ResetInTheMiddle => reset(stream),
        Delivery::StallInTheMiddle => {
            thread::sleep(STALL);
            Err(io::ErrorKind::TimedOut.into())
        }
        // The caller closes the connection if less was sent than announced.
        Delivery::EndInTheMiddle | Delivery::Plain | Delivery::Slow | Delivery::Until(_) => {
            stream.flush()
        }
    }
}

fn reset(stream: &impl Wire) -> io::Result<()> {
    super::reset(stream.socket());
    Err(io::ErrorKind::ConnectionReset.into())
}
