//! The clients that download a row's file, and the result expected of each.

use std::fmt::Write as _;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use dfnode_tests::files::noise;
use dfnode_tests::servers::scripted::Source;

use crate::client::{Got, curl, get};
use crate::cluster::{Cluster, HOSTS};
use crate::row::{Curl, Downloads, Ends};

/// The client of a download.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Way {
    /// One `dfnode get`.
    Get,
    /// One on each of three hosts, at once.
    Hosts,
    /// curl through the proxies of two hosts, one after the other.
    Proxy,
    /// curl alone, for comparison.
    Curl,
}

impl Way {
    /// The prefix of messages about this way.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Get => "get: ",
            Self::Hosts => "three hosts: ",
            Self::Proxy => "proxy: ",
            Self::Curl => "curl: ",
        }
    }
}

/// All ways in the order of the table's columns.
pub(crate) const WAYS: [Way; 4] = [Way::Get, Way::Hosts, Way::Proxy, Way::Curl];

/// The observations of one way.
#[derive(Debug, Clone, Default)]
pub(crate) struct Seen {
    /// Copies of the content that the source sent, of all rounds together.
    pub(crate) copies: f64,
    /// Requests that it got.
    pub(crate) requests: usize,
    /// The duration of the slowest download.
    pub(crate) took: Duration,
    /// The deviations from the row's expectations; empty if there are none.
    pub(crate) wrong: Vec<String>,
}

/// Downloads the file in one way, from a server that nobody else asks.
pub(crate) fn go(cluster: &Cluster, name: &str, downloads: &Downloads, way: Way) -> Seen {
    let contents: Vec<Arc<Vec<u8>>> = (0..downloads.rounds)
        .map(|round| Arc::new(content(name, round, downloads.bytes)))
        .collect();
    let tls = Arc::clone(&cluster.tls);
    let source = Source::start(downloads.script, contents.clone(), Some(tls));
    let mut seen = Seen::default();
    for round in 0..downloads.rounds {
        if round > 0 {
            thread::sleep(downloads.pause);
            source.next_round();
        }
        let one = |host| download(cluster, &source, downloads, way, round, host);
        let all: Vec<Got> = match way {
            Way::Get | Way::Curl => vec![one(0)],
            Way::Proxy => vec![one(0), one(1)],
            Way::Hosts => thread::scope(|scope| {
                let one = &one;
                let all: Vec<_> = (0..HOSTS)
                    .map(|host| scope.spawn(move || one(host)))
                    .collect();
                all.into_iter().map(|one| one.join().unwrap()).collect()
            }),
        };
        for (host, got) in all.iter().enumerate() {
            seen.took = seen.took.max(got.took);
            if let Some(wrong) = judge(downloads, way, round, &contents, got) {
                let mut told = String::new();
                if all.len() > 1 {
                    write!(told, "host {host}: ").unwrap();
                }
                if downloads.rounds > 1 {
                    write!(told, "round {round}: ").unwrap();
                }
                seen.wrong.push(told + &wrong);
            }
        }
    }
    seen.requests = source.log().len();
    let whole = (downloads.bytes * downloads.rounds).max(1);
    seen.copies = source.sent() as f64 / whole as f64;
    let most = match way {
        Way::Get => downloads.copies[0],
        Way::Hosts => downloads.copies[1],
        Way::Proxy => downloads.copies[2],
        Way::Curl => f64::INFINITY,
    };
    if seen.copies > most {
        let told = format!("{:.1} copies, not {most:.1}", seen.copies);
        seen.wrong.push(told);
    }
    seen
}

/// The bytes of a row in one round. No two rows have the same.
pub(crate) fn content(name: &str, round: usize, bytes: usize) -> Vec<u8> {
    let seed = name.bytes().fold(round as u64, |seed, byte| {
        seed.wrapping_mul(31).wrapping_add(u64::from(byte))
    });
    noise(seed, bytes)
}

fn download(
    cluster: &Cluster,
    source: &Source,
    downloads: &Downloads,
    way: Way,
    round: usize,
    host: usize,
) -> Got {
    let fill = |text: &str| {
        text.replace("{host}", &host.to_string())
            .replace("{round}", &round.to_string())
            .replace("{digest}", &source.digest())
            .replace("{long}", &"5f3c".repeat(500))
    };
    let base = if downloads.secure {
        source.https()
    } else {
        source.http()
    };
    let user = format!("://{}", downloads.user);
    let url = base.replacen("://", &user, 1) + &fill(downloads.target);
    // Three nodes share an address: this is how a server can tell them apart.
    let is_named = |header: &&str| header.starts_with("User-Agent:");
    let own = (!downloads.headers.iter().any(is_named)).then_some("User-Agent: host-{host}");
    let headers = own.into_iter().chain(downloads.headers.iter().copied());
    let headers: Vec<String> = headers.map(fill).collect();
    let mut arguments: Vec<&str> = Vec::new();
    for header in &headers {
        arguments.extend(["-H", header]);
    }
    let node = cluster.node(host);
    match way {
        Way::Get | Way::Hosts => {
            arguments.extend(downloads.get_arguments);
            get(cluster, node, &url, &arguments, downloads.limit)
        }
        Way::Proxy | Way::Curl => {
            arguments.extend(downloads.curl_arguments);
            let proxy = (way == Way::Proxy).then_some(node);
            curl(cluster, proxy, &url, &arguments, downloads.limit)
        }
    }
}

/// Describes how a download deviates from the row, if it does.
fn judge(
    downloads: &Downloads,
    way: Way,
    round: usize,
    contents: &[Arc<Vec<u8>>],
    got: &Got,
) -> Option<String> {
    let is_whole = |content: &[u8]| got.code == Some(0) && got.bytes.as_deref() == Some(content);
    let is_success = match downloads.ends {
        Ends::Whole | Ends::Failure(_) => is_whole(&contents[round]),
        Ends::First(bytes) => is_whole(&contents[round][..bytes]),
        Ends::AnyVersion => contents.iter().any(|content| is_whole(content)),
    };
    let must_fail = match (way, downloads.curl) {
        (Way::Curl, Curl::Fails) => true,
        // The proxy may pass the server's failure on to curl, which does not retry.
        (Way::Proxy, Curl::Fails) if got.code != Some(0) => true,
        _ => matches!(downloads.ends, Ends::Failure(_)),
    };
    let is_right = match downloads.ends {
        _ if !must_fail => is_success,
        Ends::Failure(codes) if matches!(way, Way::Get | Way::Hosts) => {
            got.code.is_some_and(|code| codes.contains(&code)) && got.bytes.is_none()
        }
        Ends::Failure(_) | Ends::Whole | Ends::First(_) | Ends::AnyVersion => {
            got.code.is_some_and(|code| code != 0)
        }
    };
    (!is_right).then(|| told(got, &contents[round]))
}

/// Describes the result of a download for a message.
fn told(got: &Got, content: &[u8]) -> String {
    let ended = got.code.map_or_else(
        || format!("not done after {:.0} s", got.took.as_secs_f64()),
        |code| format!("exit {code}"),
    );
    let left = match &got.bytes {
        None => "no file".to_owned(),
        Some(bytes) if bytes.as_slice() == content => "the whole file".to_owned(),
        Some(bytes) if content.starts_with(bytes) => {
            format!("only {} of {} bytes", bytes.len(), content.len())
        }
        Some(bytes) => format!("{} bytes that are not the file's", bytes.len()),
    };
    let said = if got.said.is_empty() {
        String::new()
    } else {
        format!(" ({})", got.said)
    };
    format!("{ended}, {left}{said}")
}
