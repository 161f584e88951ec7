//! The checkers of versions and of access for a folder in packs. The [`ledger`] judges every file of every download.
//!
//! A seed makes a history on two hosts. Its folder is public, private, or private and named with `same-readers`. The
//! seed fixes the steps, but not their timing. Each test plays one history, or 6 with `DFNODE_FULL=1`.
//! `DFNODE_PACKS_HISTORIES` gives another number, and `DFNODE_RANDOM_SEED` names the first.
//!
//! [`readers`] plays many more histories of changing rights, on a small folder.

mod ledger;
mod readers;
mod rights;

use std::{env, fs, thread};

use dfnode_tests::lab::Finished;
use dfnode_tests::sizes::{full, rounds};
use dfnode_tracker::Rng;

use self::ledger::{Call, Ledger, Object, Readers, User, bytes_of};
use super::SAME_READERS;
use super::folder::{FILES, URL, get_as, name, url_of};
use crate::fixture::Cluster;

const HOSTS: usize = 2;
/// How many files of a history get a change, any step, and two steps with downloads.
const FILES_IN_TURN: usize = 3;
const PUBLIC: Readers = &[];
const PRIVATE: [Readers; 3] = [&["ann", "bob"], &["ann"], &["bob"]];

#[derive(Debug, Clone, Copy)]
enum Step {
    Change,
    RollBack,
    Delete,
    /// A file keeps its content, and gets other readers.
    Rights,
    /// So do all private files.
    RightsOfAll,
    Block,
    Remove,
    Restart,
    /// A caller asks for one file.
    File,
    Folder,
    /// A caller gets the folder into its first output again.
    Update,
    /// A file changes before two callers get the folder, and again while they do. The second change may be undone.
    Race,
    /// A caller asks for the folder, and another for one file, while the store is down.
    Outage,
}

#[test]
fn every_file_obeys_the_rule_for_versions() {
    use Step::{Change, Delete, File, Folder, Race, Remove, Restart, RollBack, Update};
    let changes = [Change, Change, Change, RollBack, Delete, Remove, Restart];
    let calls = [File, File, File, File, Folder, Update, Race, Race];
    check(&changes, &calls, false, 1);
}

#[test]
fn no_caller_gets_a_forbidden_file() {
    use Step::{Block, Change, File, Folder, Outage, Race, Remove, Restart, Rights, RightsOfAll};
    let changes = [Change, Rights, Rights, RightsOfAll, Block, Remove, Restart];
    let calls = [File, File, File, File, Folder, Folder, Folder, Race, Outage];
    // In this history, a host's caller may read a file that was just refused to its previous caller.
    check(&changes, &calls, true, 99);
}

#[expect(clippy::print_stderr, reason = "a long run shows its progress")]
fn check(changes: &[Step], calls: &[Step], rights_vary: bool, quick_seed: u64) {
    let variable = |name| env::var(name).ok().map(|it| it.parse::<u64>().unwrap());
    let (first, usual) = (if full() { 1 } else { quick_seed }, rounds(1, 6));
    let first = variable("DFNODE_RANDOM_SEED").unwrap_or(first);
    for seed in first..first + variable("DFNODE_PACKS_HISTORIES").unwrap_or(usual) {
        let has_same_readers = seed % 3 == 2;
        let cluster = Cluster::start(&[if has_same_readers { SAME_READERS } else { "" }; HOSTS]);
        let mut history = History {
            cluster: &cluster,
            rng: Rng::new(seed),
            ledger: Ledger::default(),
            rights_vary,
            usual: if seed % 3 == 0 { PUBLIC } else { PRIVATE[0] },
            has_same_readers,
            log: vec![format!("DFNODE_RANDOM_SEED={seed}")],
            given: 0,
            withheld: 0,
        };
        let first = history.begin();
        for _ in 0..FILES_IN_TURN {
            let file = history.rng.index(5) * (FILES / 5);
            let change = *history.rng.pick(changes);
            let [one, other] = [calls; 2].map(|it| *history.rng.pick(it));
            let any = *history.rng.pick(&[changes, calls].concat());
            for step in [change, any, one, other] {
                history.step(step, file, &first);
            }
        }
        let (given, withheld) = (history.given, history.withheld);
        eprintln!("{seed}: {given} files were given and {withheld} withheld");
    }
}

struct History<'a> {
    cluster: &'a Cluster,
    rng: Rng,
    ledger: Ledger,
    /// Otherwise every caller may read every file.
    rights_vary: bool,
    /// The readers of most files.
    usual: Readers,
    /// If so, each file has the usual readers or is public.
    has_same_readers: bool,
    log: Vec<String>,
    given: usize,
    withheld: usize,
}

impl History<'_> {
    /// Fills the store and a host's cache, and shows that a pack answers for a file. Returns the folder's download.
    fn begin(&mut self) -> Call {
        let (store, readers) = (&self.cluster.source.store, self.usual);
        for file in 0..FILES {
            self.set(file, Some(self.ledger.now()), readers);
        }
        self.log.truncate(1);
        let user = self.usual.first().copied();
        let first = self.call(0, user, None);
        self.get_folder(&first);
        let node = &self.cluster.nodes[0];
        assert_eq!((node.packs(), node.tasks()), (3, 3));
        store.take_counts();
        let one = self.call(0, user, Some(1));
        self.get(&one);
        assert_eq!(store.take_counts().files, 0);
        first
    }

    fn step(&mut self, step: Step, file: usize, first: &Call) {
        let cluster = self.cluster;
        let host = self.rng.index(HOSTS);
        let (node, url) = (&cluster.nodes[host], url_of(file));
        let (user, other, readers) = (self.user(), self.user(), self.readers());
        self.log.push(format!("{step:?}: host {host}, file {file}"));
        match step {
            Step::Change => self.set(file, Some(self.ledger.now()), readers),
            Step::RollBack => {
                let earlier = self.rng.pick(&self.ledger.since(file, 0)).version;
                self.set(file, earlier, readers);
            }
            Step::Delete => self.set(file, None, readers),
            Step::Rights => self.set(file, self.ledger.present(file).version, readers),
            Step::RightsOfAll => self.change_private_readers(),
            Step::Block => {
                if self.ledger.blocked.insert(file) {
                    node.ok(&["block", &url]);
                }
                assert!(!node.has(&url), "{:#?}", self.log);
            }
            Step::Remove => {
                node.run(&["rm", "--cluster", &url]);
                let is_gone = cluster.nodes.iter().all(|it| !it.has(&url));
                assert!(is_gone, "{:#?}", self.log);
            }
            Step::Restart => {
                node.stop();
                node.start();
                self.ledger.authorized[host].clear();
                cluster.nodes.iter().for_each(|it| it.wait_for_hosts(HOSTS));
            }
            Step::File => {
                let call = self.call(host, user, Some(file));
                self.get(&call);
            }
            Step::Folder => {
                let call = self.call(host, user, None);
                self.get_folder(&call);
            }
            Step::Update => self.update(first),
            Step::Race => {
                let listed = Some(self.ledger.now());
                self.set(file, listed, readers);
                let second = self.rng.index(HOSTS);
                let calls = [self.call(host, user, None), self.call(second, other, None)];
                let (requests, readers) = (*self.rng.pick(&[1, 2, 2, 50]), self.readers());
                self.get_both(&calls, requests, |it| {
                    it.set(file, Some(it.ledger.now()), readers);
                });
                // A pack that had taken the later bytes would pass for the listed version.
                if self.rng.below(2) == 0 {
                    self.set(file, listed, readers);
                    let call = self.call(host, user, None);
                    self.get_folder(&call);
                }
            }
            Step::Outage => {
                cluster.source.store.fail_with(503);
                self.ledger.is_down = true;
                let calls = [(user, None), (other, Some(file))];
                let calls = calls.map(|(user, file)| self.call(host, user, file));
                self.get_both(&calls, 0, |_| {});
                cluster.source.store.switch_on();
                self.ledger.is_down = false;
            }
        }
    }

    /// Most callers are of the kind for which most files are meant.
    fn user(&mut self) -> User {
        let (ann, bob) = (Some("ann"), Some("bob"));
        *self.rng.pick(&match (self.usual, self.rights_vary) {
            ([], _) => [None, None, None, ann, bob],
            (_, true) => [None, ann, ann, bob, bob],
            (_, false) => [ann, ann, ann, bob, bob],
        })
    }

    fn readers(&mut self) -> Readers {
        let choices = match (self.rights_vary, self.has_same_readers) {
            (false, _) => return self.usual,
            (true, true) => vec![self.usual, PUBLIC],
            (true, false) => [&PRIVATE[..], &[PUBLIC]].concat(),
        };
        choices[self.rng.index(choices.len())]
    }

    fn change_private_readers(&mut self) {
        let readers = *self.rng.pick(&PRIVATE);
        if !self.usual.is_empty() {
            self.usual = readers;
        }
        let lines = self.log.len();
        for file in 0..FILES {
            let present = self.ledger.present(file);
            if !present.readers.is_empty() {
                self.set(file, present.version, readers);
            }
        }
        self.log.truncate(lines);
        self.log.push(format!("  {readers:?}"));
    }

    fn set(&mut self, file: usize, version: Option<usize>, readers: Readers) {
        let (store, key) = (
            &self.cluster.source.store,
            format!("data/set/{}", name(file)),
        );
        match version {
            Some(version) => store.put_for(&key, &bytes_of(version), readers),
            None => store.delete(&key),
        }
        let object = Object { version, readers };
        self.ledger.note(file, object);
        self.log.push(format!("  {object:?}"));
    }

    /// A download of one `file` or of all, to a new output.
    fn call(&mut self, host: usize, user: User, file: Option<usize>) -> Call {
        let call = Call {
            host,
            user,
            files: file.map_or(0..FILES, |it| it..it + 1),
            output: format!("out-{}", self.log.len()),
            began: self.ledger.now(),
        };
        self.log.push(format!("  {call:?}"));
        call
    }

    fn arguments(&self, call: &Call) -> Vec<String> {
        let (file, output) = (call.files.start, &call.output);
        let line = if call.files.len() == 1 {
            let folder = format!("{output}/{}", name(file));
            let folder = self.cluster.nodes[call.host].path(folder.rsplit_once('/').unwrap().0);
            fs::create_dir_all(folder).unwrap();
            let age = self.ledger.age(file).as_millis();
            format!(
                "{} -o {output}/{} --max-age {age}ms",
                url_of(file),
                name(file)
            )
        } else {
            format!("{URL} -o {output}")
        };
        line.split(' ').map(str::to_owned).collect()
    }

    fn get(&mut self, call: &Call) -> Finished {
        let done = run(self.cluster, call, &self.arguments(call));
        self.ledger.authorize(call);
        self.judge(call, &done);
        done
    }

    /// A caller who may have the whole folder must get it in packs, unless its host has many of the files singly.
    fn get_folder(&mut self, call: &Call) {
        let node = &self.cluster.nodes[call.host];
        let needs_packs = node.needs_packs();
        let done = self.get(call);
        let is_there = |file: &usize| self.ledger.present(*file).version.is_some();
        let mut listed = call.files.clone().filter(is_there);
        if listed.all(|file| self.ledger.is_due(call, file)) {
            let story = format!("{:#?}\n{done:#?}", self.log);
            assert!(!needs_packs || node.packs() >= 3, "no packs: {story}");
            assert!(!done.stderr.contains("one by one"), "{story}");
            assert!(node.has(URL), "`has` disagrees: {story}");
        }
    }

    fn update(&mut self, first: &Call) {
        let call = Call {
            output: first.output.clone(),
            ..self.call(first.host, first.user, None)
        };
        // `get` removes no file.
        for file in (0..FILES).filter(|it| self.ledger.present(*it).version.is_none()) {
            drop(fs::remove_file(self.path(&call, file)));
        }
        self.get(&call);
    }

    /// Runs two calls side by side, and `meanwhile` after the store has had so many `requests`, or a call has ended.
    fn get_both(&mut self, calls: &[Call; 2], requests: u64, meanwhile: impl FnOnce(&mut Self)) {
        let cluster = self.cluster;
        let count = || {
            let counts = cluster.nodes.iter();
            counts.map(|it| cluster.source.requests_of(it)).sum::<u64>()
        };
        let enough = count() + requests;
        let ended = thread::scope(|scope| {
            let callers = calls.each_ref().map(|call| {
                let arguments = self.arguments(call);
                scope.spawn(move || run(cluster, call, &arguments))
            });
            while count() < enough && !callers.iter().any(thread::ScopedJoinHandle::is_finished) {
                thread::sleep(std::time::Duration::from_millis(1));
            }
            meanwhile(self);
            callers.map(|it| it.join().unwrap())
        });
        for call in calls {
            self.ledger.authorize(call);
        }
        for (call, done) in calls.iter().zip(&ended) {
            self.judge(call, done);
        }
    }

    fn path(&self, call: &Call, file: usize) -> String {
        self.cluster.nodes[call.host].path(&format!("{}/{}", call.output, name(file)))
    }

    fn judge(&mut self, call: &Call, done: &Finished) {
        let story = format!("{call:?}\n{:#?}\n{done:#?}", self.log);
        let (ledger, mut is_whole) = (&self.ledger, true);
        for file in call.files.clone() {
            if let Ok(got) = fs::read(self.path(call, file)) {
                let Some(version) = ledger.version_of(call, file, &got) else {
                    let start = String::from_utf8_lossy(&got[..got.len().min(16)]);
                    panic!("wrong version: file {file} has {start} after {story}");
                };
                let may_have = ledger.may_have(call, file, version);
                assert!(may_have, "forbidden: file {file} went to {story}");
                self.given += 1;
            } else {
                let is_due = ledger.is_due(call, file);
                assert!(!is_due, "missing: file {file} did not go to {story}");
                is_whole &= call.files.len() > 1 && ledger.present(file).version.is_none();
                self.withheld += 1;
            }
        }
        assert_eq!(done.code == Some(0), is_whole, "wrong exit code: {story}");
    }
}

fn run(cluster: &Cluster, call: &Call, arguments: &[String]) -> Finished {
    let arguments: Vec<_> = arguments.iter().map(String::as_str).collect();
    get_as(&cluster.nodes[call.host], call.user, &arguments)
}
