//! The checker of access for a folder whose files each have their own readers, which change over time.
//!
//! A seed makes a history of downloads, proxy requests, pins, restarts and outages on two hosts. The [`Rights`] judge
//! every file of each. The folder is small, and comes in packs whenever the store lists it in several pages.
//!
//! The test plays 4 histories, or 30 with `DFNODE_FULL=1`. `DFNODE_PACKS_HISTORIES` gives another number,
//! `DFNODE_RANDOM_SEED` names the first, and `DFNODE_PACKS_PROGRAM` names a released program to check instead.

use std::panic::catch_unwind;
use std::path::Path;
use std::sync::LazyLock;
use std::{env, fs, thread};

use dfnode_source::pack::PackedFile;
use dfnode_tests::sizes::rounds;
use dfnode_tracker::Rng;
use parking_lot::Mutex;

use super::HOSTS;
use super::ledger::{Readers, User};
use super::rights::{FILES, Request, Rights, Way};
use crate::fixture::{Cluster, Node};
use crate::packs::SAME_READERS;
use crate::packs::folder::{URL, get_as, run_as};

const BYTES: usize = 1000;
/// How many files of a history get some steps of their own.
const TURNS: usize = 3;
/// How many histories run at once for each processor. They mostly wait.
const PER_PROCESSOR: usize = 4;
const READERS: [Readers; 5] = [&[], &[], &["ann", "bob"], &["ann"], &["bob"]];

/// Only the middle file ends a pack, and with it the first round of a listing in pages.
static NAMES: LazyLock<[String; FILES]> = LazyLock::new(|| {
    std::array::from_fn(|file| {
        let fits = |name: &String| {
            let packed = PackedFile {
                path: format!("/set/{name}"),
                length: BYTES as u64,
                tag: String::new(),
            };
            packed.ends_pack() == (file + 1 == FILES / 2)
        };
        (0..u32::MAX)
            .map(|it| format!("{file}-{it}"))
            .find(fits)
            .unwrap()
    })
});

#[test]
#[expect(clippy::print_stderr, reason = "a long run shows its progress")]
fn an_answer_counts_for_its_own_file() {
    let variable = |name| env::var(name).ok().map(|it| it.parse::<u64>().unwrap());
    let (first, usual) = (variable("DFNODE_RANDOM_SEED").unwrap_or(1), rounds(4, 30));
    let seeds = Mutex::new(first..first + variable("DFNODE_PACKS_HISTORIES").unwrap_or(usual));
    let (next, failed) = (|| seeds.lock().next(), Mutex::new(Vec::new()));
    thread::scope(|scope| {
        for _ in 0..PER_PROCESSOR * thread::available_parallelism().unwrap().get() {
            scope.spawn(|| {
                while let Some(seed) = next() {
                    match catch_unwind(|| play(seed)) {
                        Ok(summary) => eprintln!("{seed}: {summary}"),
                        Err(_) => failed.lock().push(seed),
                    }
                }
            });
        }
    });
    assert_eq!(failed.into_inner(), [0_u64; 0], "these seeds have failed");
}

fn play(seed: u64) -> String {
    let has_same_readers = seed % 4 == 3;
    let cluster = Cluster::prepare(&[if has_same_readers { SAME_READERS } else { "" }; HOSTS]);
    cluster.nodes.iter().for_each(start);
    cluster.nodes.iter().for_each(|it| it.wait_for_hosts(HOSTS));
    let mut history = History {
        cluster: &cluster,
        rng: Rng::new(seed),
        rights: Rights::new(has_same_readers),
        user: (seed % 2 == 1).then_some("ann"),
        log: vec![format!("DFNODE_RANDOM_SEED={seed}")],
        given: 0,
        withheld: 0,
    };
    history.begin();
    for _ in 0..TURNS {
        history.turn();
    }
    format!(
        "{} files were given and {} withheld",
        history.given, history.withheld
    )
}

fn start(node: &Node) {
    match env::var_os("DFNODE_PACKS_PROGRAM") {
        Some(program) => node.start_release(Path::new(&program)),
        None => node.start(),
    }
}

fn bytes_of(version: usize) -> Vec<u8> {
    format!("{version:BYTES$}").into_bytes()
}

struct History<'a> {
    cluster: &'a Cluster,
    rng: Rng,
    rights: Rights,
    /// The caller of most requests, who may read all files at first.
    user: User,
    log: Vec<String>,
    given: usize,
    withheld: usize,
}

impl History<'_> {
    fn begin(&mut self) {
        for file in 0..FILES {
            let readers = self
                .user
                .map_or(READERS[0], |_| *self.rng.pick(&READERS[1..4]));
            self.set(file, self.log.len(), readers);
        }
        // A key may be the first to read a public file.
        let user = *self.rng.pick(&[self.user, Some("ann")]);
        let first = Request {
            host: 0,
            user,
            files: (0..FILES).collect(),
            way: Way::Packs,
            asks_for_each: false,
        };
        self.run(&first);
        assert_eq!(self.cluster.nodes[0].packs(), 2, "{:#?}", self.log);
        if self.rng.below(4) == 0 {
            self.run(&Request {
                host: 1,
                way: Way::Folder,
                ..first
            });
            self.pin();
            self.outage(0, 0);
        }
    }

    /// Lets one file be read, get other readers, and be asked for again.
    fn turn(&mut self) {
        let (host, file) = (self.rng.index(HOSTS), self.rng.index(FILES));
        self.ask(host, file);
        if self.rng.below(3) == 0 {
            self.pin();
        }
        let present = self.rights.objects[file].version;
        let version = *self.rng.pick(&[present, present, present, self.log.len()]);
        let readers = *self
            .rng
            .pick(&[READERS[0], READERS[3], READERS[4], READERS[4]]);
        self.set(file, version, readers);
        self.ask(host, file);
        self.ask(host, file);
        if self.rng.below(4) == 0 {
            self.restart(host);
        }
        if self.rng.below(2) == 0 {
            self.outage(host, file);
        }
        self.ask(host, file);
    }

    fn set(&mut self, file: usize, version: usize, readers: Readers) {
        self.log
            .push(format!("file {file} has version {version} for {readers:?}"));
        let key = format!("data/set/{}", NAMES[file]);
        self.cluster
            .source
            .store
            .put_for(&key, &bytes_of(version), readers);
        self.rights.set(file, version, readers);
    }

    fn restart(&mut self, host: usize) {
        self.log.push(format!("host {host} restarts"));
        let nodes = &self.cluster.nodes;
        nodes[host].stop();
        start(&nodes[host]);
        for node in nodes {
            node.wait_for_hosts(HOSTS);
        }
        self.rights.restart(host);
    }

    /// Pins the files that a user may read.
    fn pin(&mut self) {
        let (host, user) = (
            self.rng.index(HOSTS),
            *self.rng.pick(&[None, None, self.user]),
        );
        let files: Vec<_> = (0..FILES)
            .filter(|it| self.rights.admits(user, *it))
            .collect();
        if files.is_empty() {
            return;
        }
        let nodes = &self.cluster.nodes;
        let hosts = *self.rng.pick(&["all", nodes[0].name(), nodes[1].name()]);
        let mut arguments = vec!["pin", URL, "--wait", "--hosts", hosts];
        arguments.extend(
            files
                .iter()
                .flat_map(|it| ["--include", NAMES[*it].as_str()]),
        );
        self.log
            .push(format!("{user:?} on host {host}: {arguments:?}"));
        run_as(&nodes[host], user, &arguments).expect_success(&format!("{:#?}", self.log));
        self.rights.pin(&Request {
            host,
            user,
            files,
            way: Way::Folder,
            asks_for_each: true,
        });
    }

    fn outage(&mut self, host: usize, file: usize) {
        self.log.push("the store goes down".to_owned());
        self.cluster.source.store.fail_with(500);
        self.rights.is_down = true;
        self.ask(host, file);
        let pinned: Vec<_> = self.rights.pinned.iter().copied().collect();
        if !pinned.is_empty() {
            let (host, files) = (self.rng.index(HOSTS), vec![*self.rng.pick(&pinned)]);
            self.run(&Request {
                host,
                user: None,
                files,
                way: Way::File,
                asks_for_each: false,
            });
        }
        self.log.push("the store is back".to_owned());
        self.cluster.source.store.switch_on();
        self.rights.is_down = false;
    }

    /// Makes some request that includes `file`, most likely on `host`.
    fn ask(&mut self, host: usize, file: usize) {
        use Way::{File, Folder, Packs, Proxy};
        let way = *self
            .rng
            .pick(&[File, File, Folder, Packs, Packs, Packs, Proxy]);
        let left_out = self.rng.index(2 * FILES);
        let is_wanted =
            |it: &usize| *it == file || matches!(way, Folder | Packs) && *it != left_out;
        let anybody = *self.rng.pick(&[None, Some("ann"), Some("bob")]);
        let request = Request {
            host: *self.rng.pick(&[host, host, host, HOSTS - 1 - host]),
            user: *self.rng.pick(&[self.user, self.user, anybody]),
            files: (0..FILES).filter(is_wanted).collect(),
            way,
            asks_for_each: way == Proxy || self.rng.below(if way == File { 2 } else { 4 }) == 0,
        };
        self.run(&request);
    }

    fn run(&mut self, request: &Request) {
        self.log.push(format!("{request:?}"));
        let output = self.cluster.nodes[request.host].path(&format!("out-{}", self.log.len()));
        fs::create_dir(&output).unwrap();
        let said = if request.way == Way::Proxy {
            self.ask_proxy(request, &output)
        } else {
            self.get(request, &output)
        };
        self.rights.note_grants(request);
        for &file in &request.files {
            let got = fs::read_to_string(format!("{output}/{}", NAMES[file])).ok();
            assert!(got.as_ref().is_none_or(|it| it.len() == BYTES), "{got:?}");
            let version = got.map(|it| it.trim_start().parse::<usize>().unwrap());
            if let Err(fault) = self.rights.judge(request, file, version) {
                panic!(
                    "{fault}: file {file}, version {version:?}, after\n{}\n{said}",
                    self.log.join("\n")
                );
            }
            self.given += usize::from(version.is_some());
            self.withheld += usize::from(version.is_none());
        }
    }

    /// Returns the command's messages.
    fn get(&self, request: &Request, output: &str) -> String {
        let name = if request.way == Way::File {
            NAMES[request.files[0]].as_str()
        } else {
            ""
        };
        let (url, output) = (format!("{URL}{name}"), format!("{output}/{name}"));
        let mut arguments = vec![url.as_str(), "-o", output.trim_end_matches('/')];
        for file in (0..FILES).filter(|it| name.is_empty() && !request.files.contains(it)) {
            arguments.extend(["--exclude", NAMES[file].as_str()]);
        }
        if request.asks_for_each {
            arguments.extend(["--max-age", "0"]);
        }
        if self.rights.is_down && !self.rights.is_due(request, request.files[0]) {
            arguments.extend(["--timeout", "5s"]);
        }
        let entries = if request.way == Way::Packs {
            FILES - 1
        } else {
            FILES
        };
        self.cluster.source.store.set_pages(entries, None);
        get_as(&self.cluster.nodes[request.host], request.user, &arguments).stderr
    }

    /// Returns the response's status.
    fn ask_proxy(&self, request: &Request, output: &str) -> String {
        let name = &NAMES[request.files[0]];
        let signature = request.user.map(|user| {
            format!("AWS4-HMAC-SHA256 Credential={user}/20260101/us-east-1/s3/aws4_request, SignedHeaders=host, Signature=00")
        });
        let mut headers = vec![("user-agent", "a-client")];
        headers.extend(signature.as_deref().map(|it| ("authorization", it)));
        let url = format!("http://store.test/data/set/{name}");
        let (status, body) = self.cluster.nodes[request.host].through_proxy(&url, &headers);
        if status == 200 {
            fs::write(format!("{output}/{name}"), body).unwrap();
        }
        status.to_string()
    }
}
