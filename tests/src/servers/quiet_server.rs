//! A name server, and a web server with delayed responses.
//!
//! Both must run inside the source's namespace, so this test binary starts itself there again: with [`SERVE`] set, the
//! helper process is the server.

use std::env;
use std::fs::{self, File};
use std::io::{BufReader, Write as _};
use std::net::{Ipv4Addr, TcpListener, TcpStream, UdpSocket};
use std::path::PathBuf;
use std::thread;
use std::time::{Duration, Instant};

use crate::files::noise;
use crate::helper_process;
use crate::http::Request;
use crate::lab::{Host, Process};

/// The environment variable that starts the server: `LOG SOURCE MEMBER`.
const SERVE: &str = "DFNODE_E2E_SERVE_QUIETLY";
const PORT: u16 = 8100;
/// The TTL of DNS records; zero disables caching.
const ZERO_TTL: [u8; 4] = [0; 4];

/// The name that resolves to the source. All other names resolve to the member.
const NAME: &str = "far.test";
/// The length of each response.
pub const SIZE: usize = 300_000;

/// The servers, on the source's host.
pub struct QuietServer {
    _process: Process,
    log: PathBuf,
    v4: Ipv4Addr,
}

impl QuietServer {
    /// Starts them on `host`; `member` is the address of all names but [`NAME`].
    pub fn start(host: &Host, member: Ipv4Addr) -> Self {
        let log = host.dir().join("quiet.log");
        let parameters = format!("{} {} {member}", log.display(), host.v4());
        let mut command = helper_process::shared(host, SERVE, &parameters);
        let mut process = Process::start(&mut command, &host.dir().join("quiet.output"));
        let give_up = Instant::now() + Duration::from_secs(20);
        while !log.exists() {
            let is_late = !process.is_running() || Instant::now() > give_up;
            assert!(!is_late, "{}", process.log());
            thread::sleep(Duration::from_millis(5));
        }
        Self {
            _process: process,
            log,
            v4: host.v4(),
        }
    }

    /// A URL that needs the name server. `now` is answered at once, `wait/SECONDS` later.
    pub fn url(path: &str) -> String {
        format!("http://{NAME}:{PORT}/{path}")
    }

    /// Like [`QuietServer::url`], with the server's IP address.
    pub fn address(&self, path: &str) -> String {
        format!("http://{}:{PORT}/{path}", self.v4)
    }

    /// How often `path` was requested.
    pub fn asked(&self, path: &str) -> usize {
        let log = fs::read_to_string(&self.log).unwrap();
        let target = format!("/{path}");
        log.lines().filter(|line| *line == target).count()
    }
}

/// The body of every response.
pub fn content() -> Vec<u8> {
    noise(77, SIZE)
}

/// Serves forever if [`SERVE`] is set, and returns at once otherwise.
pub(crate) fn serve_if_requested() {
    let Ok(parameters) = env::var(SERVE) else {
        return;
    };
    let words: Vec<_> = parameters.split(' ').collect();
    let [log, source, member] = words[..] else {
        panic!("{parameters}");
    };
    let names = UdpSocket::bind(("0.0.0.0", 53)).unwrap();
    let (source, member) = (source.parse().unwrap(), member.parse().unwrap());
    thread::spawn(move || answer_names(&names, source, member));
    let listener = TcpListener::bind(("0.0.0.0", PORT)).unwrap();
    let log = File::create(log).unwrap();
    for stream in listener.incoming() {
        let log = log.try_clone().unwrap();
        thread::spawn(move || answer_requests(&stream.unwrap(), log));
    }
}

fn answer_requests(mut stream: &TcpStream, mut log: File) {
    let mut requests = BufReader::new(stream);
    let body = content();
    while let Some(request) = Request::read(&mut requests) {
        log.write_all(format!("{}\n", request.target).as_bytes())
            .unwrap();
        let seconds = request.path().strip_prefix("/wait/");
        thread::sleep(Duration::from_secs(
            seconds.map_or(0, |seconds| seconds.parse().unwrap()),
        ));
        let head = format!("HTTP/1.1 200 OK\r\nContent-Length: {SIZE}\r\nETag: \"one\"\r\n\r\n");
        if stream.write_all(head.as_bytes()).is_err() || stream.write_all(&body).is_err() {
            return;
        }
    }
}

/// Answers A queries. Other queries get no records.
fn answer_names(socket: &UdpSocket, source: Ipv4Addr, member: Ipv4Addr) {
    let mut packet = [0; 512];
    loop {
        let (length, from) = socket.recv_from(&mut packet).unwrap();
        let question = &packet[12..length];
        // Labels with their lengths, a zero, the type, the class.
        let end = question.iter().position(|byte| *byte == 0).unwrap() + 5;
        let is_v4 = question[end - 4..end] == [0, 1, 0, 1];
        let is_source = question[..end].windows(3).any(|part| part == b"far");
        let mut answer = packet[..2].to_vec();
        // The header of a recursive response: one question, and one record for an A query.
        answer.extend([0x81, 0x80, 0, 1, 0, u8::from(is_v4), 0, 0, 0, 0]);
        answer.extend(&question[..end]);
        if is_v4 {
            let address = if is_source { source } else { member };
            answer.extend([0xc0, 12, 0, 1, 0, 1]);
            answer.extend(ZERO_TTL);
            answer.extend([0, 4]);
            answer.extend(address.octets());
        }
        socket.send_to(&answer, from).unwrap();
    }
}
