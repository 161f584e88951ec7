//! Measures one download by all hosts at once.

use std::fs;
use std::time::Duration;

use dfnode_tests::lab::{Host, Job, Lab, run_all};
use dfnode_tests::servers::origin::Origin;

use super::work::Content;
use crate::figures::{float, median};

/// The real time that a download may take.
const TIMEOUT: Duration = Duration::from_mins(30);

/// A contender's results.
#[derive(Debug)]
pub(crate) struct Figures {
    pub(crate) factor: u32,
    /// From the first start to the last finish, by the hosts' clocks.
    pub(crate) seconds: f64,
    /// The bytes of the source's response bodies, divided by the content's.
    pub(crate) copies: f64,
    /// The bytes that the median host received, with all headers and messages, divided by the content's.
    pub(crate) received: f64,
    /// Likewise for the zone that received most through its trunk. It is 0 without trunks.
    pub(crate) into_zone: f64,
    /// The links to peers that were opened on the median host.
    pub(crate) links: Option<f64>,
    /// The real processor seconds of the median daemon.
    pub(crate) cpu: Option<f64>,
    /// The share of the time in which the machine's processors worked. Near 1, they limit the result.
    pub(crate) busy: f64,
}

/// Runs one job for each host, and checks every output.
pub(crate) fn download(
    lab: &Lab,
    origin: &Origin,
    content: &Content,
    jobs: Vec<Job>,
    factor: u32,
) -> Figures {
    rustix::fs::sync();
    origin.forget();
    let counters: Vec<_> = lab.hosts().iter().map(Host::counters).collect();
    let (source_before, trunks_before) = (lab.source().counters(), lab.trunks());
    let (busy_before, all_before) = machine_ticks();
    let all = run_all(jobs.into_iter().map(|job| job.within(TIMEOUT)).collect());
    let (busy, ticks) = machine_ticks();
    let crossed = lab.trunks().into_iter().zip(trunks_before);
    let crossed = crossed.map(|(trunk, before)| trunk.since(before).received_bytes);
    let into_zone = crossed.max().unwrap_or(0);
    let received = lab.hosts().iter().zip(counters);
    let received = received.map(|(host, before)| host.counters().since(before).received_bytes);
    let received = median(received.map(float).collect());
    for (host, done) in lab.hosts().iter().zip(&all) {
        done.expect_success(host.name());
        content.check_and_remove(host);
    }
    let started = all.iter().map(|done| done.started).min().unwrap();
    let ended = all.iter().map(|done| done.ended).max().unwrap();
    // For a cancelled response, nginx also logs the bytes that never left its socket.
    let on_link = lab.source().counters().since(source_before).sent_bytes;
    let sent = content.logged_bytes(origin).min(on_link);
    Figures {
        factor,
        seconds: ((ended - started) / factor).as_secs_f64(),
        copies: float(sent) / float(content.bytes()),
        received: received / float(content.bytes()),
        into_zone: float(into_zone) / float(content.bytes()),
        links: None,
        cpu: None,
        busy: float(busy - busy_before) / float(ticks - all_before),
    }
}

/// The ticks in which the machine's processors have worked, and all their ticks.
fn machine_ticks() -> (u64, u64) {
    let stat = fs::read_to_string("/proc/stat").unwrap();
    let fields = stat.split_whitespace().skip(1).take(8);
    let ticks: Vec<u64> = fields.map(|field| field.parse().unwrap()).collect();
    let (all, idle, waiting) = (ticks.iter().sum::<u64>(), ticks[3], ticks[4]);
    (all - idle - waiting, all)
}
