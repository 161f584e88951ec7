//! Every entry point takes a status in the same way, when it comes and during a later outage.

use std::thread;

use dfnode_tests::files::sha256;
use dfnode_tests::wait::wait_until;

use crate::fixture::{Cluster, Node};

const RULE: &str = "proxy-rule = ['/web/']";
const CONTENT: &[u8] = b"content";
/// The outage that no entry point retries.
const QUOTA: u16 = 402;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Effect {
    /// The request fails, and the content stays away during an outage.
    Withdraws,
    /// The cache answers.
    StandsIn,
    /// The request fails, and the cache still answers during an outage.
    Fails,
}

/// Each status, its effect on cached public content, and the exit code for other content unless that takes retries.
const STATUSES: [(u16, Effect, Option<i32>); 12] = [
    (400, Effect::Fails, Some(8)),
    (401, Effect::Withdraws, Some(3)),
    (402, Effect::StandsIn, Some(3)),
    (403, Effect::Withdraws, Some(3)),
    (404, Effect::Withdraws, Some(4)),
    (407, Effect::Fails, Some(3)),
    (408, Effect::StandsIn, None),
    (410, Effect::Withdraws, Some(3)),
    (429, Effect::StandsIn, None),
    (451, Effect::Withdraws, Some(3)),
    (500, Effect::StandsIn, None),
    (503, Effect::StandsIn, None),
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Entry {
    GetUrl,
    GetObject,
    GetHubFile,
    GetPinned,
    RuleFile,
    Tag,
    Manifest,
    Blob,
    HubFile,
    S3,
}

/// One entry point with content of its own.
struct Cell<'a> {
    cluster: &'a Cluster,
    entry: Entry,
    /// A part of the path of every request for the content.
    name: String,
    target: String,
}

impl<'a> Cell<'a> {
    fn new(cluster: &'a Cluster, entry: Entry, status: u16) -> Self {
        let (source, name) = (
            &cluster.source,
            format!("{entry:?}-{status}").to_lowercase(),
        );
        let content = name.as_bytes();
        let image = source.registry.push(&format!("{name}:1"), &[content]);
        let (_, digest) = image.by_digest.split_once('@').unwrap();
        let in_registry = |path: &str| format!("/v2/{name}/{path}?ns=registry.test");
        source
            .hub
            .commit(&format!("team/{name}"), &[("file", content)]);
        let object = source.store.put(&format!("bucket/{name}"), content);
        let target = match entry {
            Entry::GetUrl | Entry::GetPinned | Entry::RuleFile => {
                source.publish(&format!("web/{name}"), content)
            }
            Entry::GetObject => object,
            Entry::GetHubFile => format!("hf://team/{name}/file"),
            Entry::Tag => in_registry("manifests/1"),
            Entry::Manifest => in_registry(&format!("manifests/{digest}")),
            Entry::Blob => in_registry(&format!("blobs/sha256:{}", sha256(content))),
            Entry::HubFile => format!("/hf/team/{name}/resolve/main/file"),
            Entry::S3 => format!("http://store.test/bucket/{name}"),
        };
        Self {
            cluster,
            entry,
            name,
            target,
        }
    }

    const fn is_get(&self) -> bool {
        matches!(
            self.entry,
            Entry::GetUrl | Entry::GetObject | Entry::GetHubFile | Entry::GetPinned
        )
    }

    /// Has the source answer with `status`, or with the content. Returns the exit code or status of a failure.
    fn ask(&self, node: &Node, status: Option<u16>) -> Result<(), i32> {
        self.cluster.source.set_status(&self.name, status);
        if self.is_get() {
            let done = node.run(&["get", &self.target, "--max-age=0", "-o", "-"]);
            return done.code.filter(|it| *it != 0).map_or(Ok(()), Err);
        }
        // A blob's authorization lasts a while, so only a new login makes the proxy ask.
        let login = format!("Bearer {:?}", tokio::time::Instant::now());
        let login = (self.entry == Entry::Blob).then_some(("authorization", login.as_str()));
        let fetched = node.fetch(&self.target, login.as_slice());
        fetched.map(drop).map_err(i32::from)
    }

    fn check(&self, status: u16, effect: Effect, exit: Option<i32>) {
        let ([node], name) = (self.cluster.each(), &self.name);
        let ask = |status| self.ask(node, Some(status));
        let failure = |status: u16, exit| Err(if self.is_get() { exit } else { status.into() });
        if let Some(exit) = exit {
            assert_eq!(ask(status), failure(status, exit), "{name} without a copy");
        }
        // Notes are written in the background, so the source keeps its answer for a further command.
        let outage_after = |status, expected| {
            assert_eq!(self.ask(node, status), expected, "{name} at {status:?}");
            node.ok(&["status"]);
            ask(QUOTA)
        };
        wait_until(&format!("the notes of {name}"), || {
            outage_after(None, Ok(())).is_ok()
        });
        if self.entry == Entry::GetPinned {
            self.cluster.source.set_status(name, None);
            node.ok(&["pin", &self.target, "--hosts=1", "--wait"]);
        }
        let expected = exit.filter(|_| effect != Effect::StandsIn);
        let expected = expected.map_or(Ok(()), |exit| failure(status, exit));
        if effect == Effect::Withdraws {
            wait_until(&format!("the withdrawal of {name}"), || {
                outage_after(Some(status), expected).is_err()
            });
            // `get` would retry for seconds.
            if !self.is_get() {
                assert_eq!(ask(503), Err(503), "{name}");
            }
        } else {
            assert_eq!(outage_after(Some(status), expected), Ok(()), "{name}");
        }
    }
}

fn check_all(entries: &[Entry]) {
    let cluster = &Cluster::start(&[RULE]);
    thread::scope(|scope| {
        for (status, effect, exit) in STATUSES {
            scope.spawn(move || {
                for &entry in entries {
                    Cell::new(cluster, entry, status).check(status, effect, exit);
                }
            });
        }
    });
}

#[test]
fn files_follow_the_table() {
    check_all(&[
        Entry::GetUrl,
        Entry::GetObject,
        Entry::GetPinned,
        Entry::RuleFile,
        Entry::S3,
    ]);
}

#[test]
fn images_follow_the_table() {
    check_all(&[Entry::Tag, Entry::Manifest, Entry::Blob]);
}

#[test]
fn models_follow_the_table() {
    check_all(&[Entry::GetHubFile, Entry::HubFile]);
}

#[test]
fn a_withdrawal_reaches_peers_and_outlasts_restarts() {
    let cluster = Cluster::start(&[RULE; 2]);
    let [refused, other] = cluster.each();
    let cells =
        [Entry::GetUrl, Entry::GetObject, Entry::RuleFile].map(|it| Cell::new(&cluster, it, 451));
    for cell in &cells {
        assert_eq!([refused, other].map(|it| cell.ask(it, None)), [Ok(()); 2]);
        assert!(cell.ask(refused, Some(451)).is_err());
        wait_until(&cell.name, || cell.ask(other, Some(QUOTA)).is_err());
    }
    refused.stop();
    other.stop();
    cluster.start_first(2);
    for cell in &cells {
        let served = || [refused, other].map(|it| cell.ask(it, Some(QUOTA)).is_ok());
        assert_eq!(served(), [false; 2], "{}", cell.name);
        assert_eq!(cell.ask(refused, None), Ok(()));
        assert_eq!(served(), [true; 2], "{}", cell.name);
    }
}

#[test]
fn the_refusal_of_a_dry_run_counts() {
    let cluster = Cluster::start(&[""]);
    let [node] = cluster.each();
    for entry in [Entry::GetUrl, Entry::GetObject] {
        for (status, is_withdrawn) in [(403, true), (404, true), (451, true), (QUOTA, false)] {
            let cell = Cell::new(&cluster, entry, status);
            assert_eq!(cell.ask(node, None), Ok(()));
            cluster.source.set_status(&cell.name, Some(status));
            let dry_run = node.run(&["get", &cell.target, "--dry-run"]);
            let failed = (
                dry_run.code != Some(0),
                cell.ask(node, Some(QUOTA)).is_err(),
            );
            assert_eq!(failed, (is_withdrawn, is_withdrawn), "{}", cell.name);
        }
    }
}

#[test]
fn a_refused_client_gets_no_peers_older_copy() {
    let cluster = Cluster::start(&[RULE; 2]);
    let ([refused, other], source) = (cluster.each(), &cluster.source);
    let url = source.publish("web/file", CONTENT);
    other.get(&url);
    for status in [410, 503] {
        source.set_status("file", Some(status));
        assert_eq!(refused.fetch(&url, &[]), Err(status));
    }
    source.set_status("file", None);
    other.ok(&["pin", &url, "--hosts=all", "--wait"]);
    other.stop();
    source.set_status("file", Some(503));
    assert_eq!(refused.fetch(&url, &[]).unwrap(), CONTENT);
}

#[test]
fn the_proxy_announces_no_removed_file() {
    let cluster = Cluster::start(&[RULE]);
    let ([node], source) = (cluster.each(), &cluster.source);
    let url = source.publish("web/file", CONTENT);
    node.get(&url);
    node.wait_until_idle();
    node.ok(&["rm", &url]);
    source.set_status("file", Some(503));
    assert_eq!(node.fetch(&url, &[]), Err(503));
}

#[test]
fn any_kind_of_request_withdraws_a_file() {
    let cluster = Cluster::start(&[RULE]);
    let ([node], source) = (cluster.each(), &cluster.source);
    for header @ (name, _) in [
        ("if-none-match", "\"a\""),
        ("range", "bytes=-2"),
        ("authorization", "Bearer dummy"),
    ] {
        let url = source.publish(&format!("web/{name}"), CONTENT);
        node.get(&url);
        source.set_status(name, Some(451));
        assert_eq!(node.fetch(&url, &[header]), Err(451));
        source.set_status(name, Some(503));
        assert_eq!(node.fetch(&url, &[]), Err(503), "{name}");
    }
}
