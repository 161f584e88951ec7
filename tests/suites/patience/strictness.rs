//! Servers that the plain client can live with, but that punish a client for asking harder.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::network::time_for;

/// A paced connection sends its bytes in so many chunks a second.
const CHUNKS_PER_SECOND: usize = 4;

/// What holds for each server by itself, from the call on.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Strictness {
    pub(crate) rule: Rule,
    /// The bytes per second of one connection. A cache's link to its own source has room for two.
    pub(crate) rate: usize,
    /// The number of files. The plain client takes them in turn, and dfnode's caller at once.
    pub(crate) files: usize,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Rule {
    /// It serves so many requests at once, and answers others with this status.
    Connections(usize, u16),
    /// Within any such time it serves as many requests as the plain client makes, and so many more. Others get a bare 429.
    Quota(Duration, usize),
    /// Until it has a file, it fetches all of that for each request, even if the client leaves. Heads come at once.
    ColdCache,
}

/// What the servers remember.
#[derive(Default)]
pub(crate) struct Ledger(Mutex<Books>);

#[derive(Default)]
struct Books {
    servers: BTreeMap<String, Usage>,
    /// The most requests that the plain client has made of each server within the quota's time.
    needs: Option<BTreeMap<String, usize>>,
    /// The cache's fetches that are under way, and the paths that it has.
    fetches: usize,
    cached: Vec<String>,
}

#[derive(Default)]
struct Usage {
    open: usize,
    served: Vec<Instant>,
    peak: usize,
}

/// Counts a request as open until it is dropped.
pub(crate) struct Place<'a>(&'a Ledger, String);

impl Drop for Place<'_> {
    fn drop(&mut self) {
        self.0.0.lock().servers.get_mut(&self.1).unwrap().open -= 1;
    }
}

impl Ledger {
    /// Makes the quotas those that were enough in the world of the `plain` client.
    pub(crate) fn adopt_quotas(&self, plain: &Self) {
        let plain = plain.0.lock();
        let peaks = plain
            .servers
            .iter()
            .map(|(name, it)| (name.clone(), it.peak));
        self.0.lock().needs = Some(peaks.collect());
    }

    /// Admits a request to `server`, or returns the status of its refusal.
    pub(crate) fn admit(&self, rule: Rule, server: &str) -> Result<Place<'_>, u16> {
        let Books { servers, needs, .. } = &mut *self.0.lock();
        let usage = servers.entry(server.to_owned()).or_default();
        match rule {
            Rule::Connections(most, status) if usage.open >= most => return Err(status),
            Rule::Quota(window, spare) => {
                usage.served.retain(|at| at.elapsed() < window);
                let need = needs.as_ref().map(|it| it.get(server).map_or(1, |it| *it));
                if need.is_some_and(|need| usage.served.len() >= need + spare) {
                    return Err(429);
                }
                usage.served.push(Instant::now());
                usage.peak = usage.peak.max(usage.served.len());
            }
            Rule::Connections(..) | Rule::ColdCache => {}
        }
        usage.open += 1;
        Ok(Place(self, server.to_owned()))
    }
}

/// Says when the bytes of one body may be sent.
pub(crate) enum Pace {
    Rate(usize),
    /// How far the cache's fetch for this request has got.
    Fetch(watch::Receiver<usize>),
    Unlimited,
}

impl Pace {
    /// Begins a response from a file of this `length` at `path`.
    pub(crate) fn new(ledger: &Arc<Ledger>, how: Strictness, path: &str, length: usize) -> Self {
        if !matches!(how.rule, Rule::ColdCache) {
            return Self::Rate(how.rate);
        }
        let (ledger, path) = (Arc::clone(ledger), path.to_owned());
        if ledger.0.lock().cached.contains(&path) {
            return Self::Unlimited;
        }
        let (fetched, progress) = watch::channel(0);
        ledger.0.lock().fetches += 1;
        tokio::spawn(async move {
            while *fetched.borrow() < length {
                let sharing = ledger.0.lock().fetches;
                let chunk = how.rate / CHUNKS_PER_SECOND;
                sleep(time_for(chunk * sharing.max(2) / 2, how.rate)).await;
                fetched.send_modify(|it| *it += chunk);
            }
            let mut books = ledger.0.lock();
            books.fetches -= 1;
            books.cached.push(path);
        });
        Self::Fetch(progress)
    }

    /// Waits until the beginning of `rest` may be sent, and returns that.
    pub(crate) async fn next(&mut self, rest: &Range<usize>) -> Range<usize> {
        let end = match self {
            Self::Rate(rate) => {
                let bytes = rest.len().min(*rate / CHUNKS_PER_SECOND);
                sleep(time_for(bytes, *rate)).await;
                rest.start + bytes
            }
            Self::Fetch(progress) => *progress.wait_for(|it| *it > rest.start).await.unwrap(),
            Self::Unlimited => rest.end,
        };
        rest.start..rest.end.min(end)
    }
}
