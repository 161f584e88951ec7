//! Downloads from a server that misbehaves at random: no download may return a wrong byte, exceed its timeout by more
//! than a grace time, or cause a panic.
//!
//! ```text
//! cargo test --workspace --test random_source                                                 # 300 downloads
//! DFNODE_RANDOM_DOWNLOADS=100000 cargo test --workspace --test random_source -- --nocapture    # as many as that
//! DFNODE_RANDOM_SEED=7 DFNODE_RANDOM_CASE=123 cargo test … -- --nocapture                        # one case, as printed
//! ```
//! Two nodes of one cluster, in this process, download small files again and again: alone, several at once, one beside
//! the other. Each file and its server's responses follow from the seed and the case's number.
#![expect(
    clippy::unwrap_in_result,
    clippy::disallowed_methods,
    clippy::print_stderr,
    reason = "test code, which measures real time and shows what it sees"
)]

#[expect(dead_code, reason = "the suite `cluster` uses the rest")]
mod fixture;
mod random_server;

use std::collections::BTreeMap;
use std::str::FromStr;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use std::{env, panic};

use dfnode_node::Handle;
use dfnode_node::get::{GetError, GetRequest};
use dfnode_tests::servers::scripted::Source;
use dfnode_tracker::Digest;
use tokio::task::JoinSet;
use url::Url;

use self::fixture::{Cluster, Got, get};
use self::random_server::answers;
use self::random_server::case::{Case, Plan};

/// Smaller than the concurrent cases need, so that files are evicted continuously.
const CACHE_BYTES: u64 = 20_000_000;
/// The default number of downloads.
const USUAL_DOWNLOADS: u64 = 300;
const USUAL_SEED: u64 = 1;
/// Cases that run at once.
const AT_ONCE: usize = 48;
/// The timeout of each download.
const TIMEOUT: Duration = Duration::from_secs(6);
/// The extra time after the timeout in which a download must end, even on a busy machine.
const GRACE: Duration = Duration::from_secs(20);
/// The test stops after this many failures.
const MAX_FAILURES: usize = 20;
/// The number of downloads between progress lines.
const REPORT_EVERY: u64 = 1000;

/// Counts of finished downloads.
#[derive(Default)]
struct Tally {
    done: u64,
    whole: u64,
    failures: Vec<String>,
}

#[tokio::test(flavor = "multi_thread")]
async fn random_answers_never_give_a_wrong_byte() {
    let panics = record_panics();
    let seed = number("DFNODE_RANDOM_SEED").unwrap_or(USUAL_SEED);
    let only = number("DFNODE_RANDOM_CASE");
    let wanted = number("DFNODE_RANDOM_DOWNLOADS").unwrap_or(USUAL_DOWNLOADS);
    let source = Source::start(answers::answer, vec![Arc::default()], None);
    let cluster = Cluster::start_with(2, |_, config| {
        config.store.cache_bytes = CACHE_BYTES;
        let patience = &mut config.source.patience;
        patience.answer = Duration::from_secs(1);
        patience.silence = Duration::from_secs(1);
        patience.stall = Duration::from_secs(1);
    })
    .await;
    let nodes = [cluster.node(0), cluster.node(1)];
    let (began, mut tally, mut running) = (Instant::now(), Tally::default(), JoinSet::new());
    let mut numbers_of = BTreeMap::new();
    let mut numbers = only.map_or(0..u64::MAX, |only| only..only + 1);
    loop {
        while running.len() < AT_ONCE && tally.done < wanted && tally.failures.len() < MAX_FAILURES
        {
            let Some(number) = numbers.next() else { break };
            let case = Case { seed, number };
            if only.is_some() {
                eprintln!("{:?}", case.plan());
            }
            let task = running.spawn(try_case(case, nodes.clone(), source.http()));
            numbers_of.insert(task.id(), number);
        }
        let Some(one) = running.join_next_with_id().await else {
            break;
        };
        let before = tally.done / REPORT_EVERY;
        match one {
            Ok((task, one)) => {
                numbers_of.remove(&task);
                tally.add(one);
            }
            Err(error) => {
                let number = numbers_of.remove(&error.id()).unwrap();
                tally.fail(Case { seed, number }, &error.to_string());
            }
        }
        if tally.done / REPORT_EVERY > before {
            eprintln!("{}", tally.to_text(began.elapsed()));
        }
    }
    eprintln!("{}", tally.to_text(began.elapsed()));
    let panics = panics.lock().unwrap();
    assert!(panics.is_empty(), "seed {seed}: {}", panics.join("\n"));
    assert!(tally.failures.is_empty(), "{}", tally.failures.join("\n"));
    // Most responses are correct. Without this check, a node that always gives up would pass.
    assert!(
        only.is_some() || tally.whole * 2 > tally.done,
        "too few succeed"
    );
}

impl Tally {
    fn add(&mut self, other: Self) {
        self.done += other.done;
        self.whole += other.whole;
        self.failures.extend(other.failures);
    }

    /// Records a failure so that its case can be run alone.
    fn fail(&mut self, case: Case, what: &str) {
        let Case { seed, number } = case;
        let told = format!("DFNODE_RANDOM_SEED={seed} DFNODE_RANDOM_CASE={number}: {what}");
        eprintln!("{told}");
        self.failures.push(told);
    }

    fn to_text(&self, took: Duration) -> String {
        format!(
            "{} downloads in {:.0} s: {} whole, {} ended with an error, {} wrong",
            self.done,
            took.as_secs_f64(),
            self.whole,
            self.done - self.whole - self.failures.len() as u64,
            self.failures.len()
        )
    }
}

/// Runs all downloads of a case and compares the results with the server's content.
async fn try_case(case: Case, nodes: [Handle; 2], base: String) -> Tally {
    let plan = case.plan();
    let url: Url = (base + &answers::target(case)).parse().unwrap();
    let versions = [case.content(&plan, 0), case.content(&plan, 1)];
    let request = request(&plan, url, &versions[0]);
    let downloads = plan.nodes.iter().map(|node| {
        let (node, request) = (&nodes[*node], request.clone());
        async move {
            let began = Instant::now();
            let got = get(node, request).await;
            (got, began.elapsed())
        }
    });
    let all = if plan.at_once {
        futures::future::join_all(downloads).await
    } else {
        let mut all = Vec::new();
        for download in downloads {
            all.push(download.await);
        }
        all
    };
    answers::forget(case);
    let mut tally = Tally::default();
    for (got, took) in all {
        tally.done += 1;
        match judge(&plan, &versions, &got, took) {
            Some(wrong) => tally.fail(case, &format!("{wrong}; {plan:?}")),
            None => tally.whole += u64::from(got.is_ok()),
        }
    }
    tally
}

fn request(plan: &Plan, url: Url, content: &[u8]) -> GetRequest {
    let mut request = GetRequest::new(url);
    request.timeout = Some(TIMEOUT);
    request.max_age = Some(Duration::ZERO);
    request.range = plan
        .part
        .as_ref()
        .map(|part| (part.start as u64, Some(part.end as u64 - 1)));
    let digest = plan.knows_digest.then(|| blake3::hash(content));
    request.digest = digest.map(|digest| Digest::Blake3(*digest.as_bytes()));
    request
}

/// Describes the violation, if any. Errors are allowed, because every response may have failed.
fn judge(
    plan: &Plan,
    versions: &[Vec<u8>; 2],
    got: &Result<Got, GetError>,
    took: Duration,
) -> Option<String> {
    if took > TIMEOUT + GRACE {
        return Some(format!("it took {took:.1?}"));
    }
    let got = got.as_ref().ok()?;
    let is_right = |content: &Vec<u8>| match &plan.part {
        None => got.bytes == *content,
        Some(part) => got.bytes.get(part.clone()) == content.get(part.clone()),
    };
    let known = if plan.changes_at.is_some() { 2 } else { 1 };
    let is_right = versions[..known].iter().any(is_right);
    (!is_right).then(|| {
        let first = versions[0]
            .iter()
            .zip(&got.bytes)
            .position(|(one, two)| one != two);
        format!(
            "{} bytes came of {}, and the first wrong one is {first:?}",
            got.bytes.len(),
            versions[0].len()
        )
    })
}

/// Records the messages of all panics in this process from this call on.
fn record_panics() -> Arc<Mutex<Vec<String>>> {
    let said = Arc::new(Mutex::new(Vec::new()));
    let (record, usual) = (Arc::clone(&said), panic::take_hook());
    panic::set_hook(Box::new(move |info| {
        record.lock().unwrap().push(info.to_string());
        usual(info);
    }));
    said
}

fn number(variable: &str) -> Option<u64> {
    let text = env::var(variable).ok()?;
    Some(u64::from_str(&text).unwrap_or_else(|_| panic!("{variable} is no number")))
}
