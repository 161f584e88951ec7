//! The cluster of one history, with its source, its callers and a transcript of all that happens to it.

use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};
use std::{env, fs, thread};

use dfnode_base::ambient::unix_millis;
use dfnode_tests::lab::{Finished, Job};
use parking_lot::Mutex;
use serde_json::Value;
use tokio::time::Instant;

use super::content::{EXTRA, Files, PATHS, Part, bytes_of, identify, small_files};
use super::story::{Call, Client, HOSTS, Kind, Story};
use crate::fixture::Cluster;

const NAME: &str = "team/app";
const MANIFEST: &str = "/v2/team/app/manifests/1?ns=registry.test";
const ACCEPT: (&str, &str) = ("accept", "application/vnd.oci.image.manifest.v1+json");
/// Every call asks the source.
const SETTINGS: &str = "max-age = '1ms'\ndrain-timeout = '0s'";
/// A command that takes longer hangs.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(100);

/// The error describes a violation.
pub(super) type Verdict<T = ()> = Result<T, String>;
/// What a caller got, or what it was told instead.
pub(super) type Answer = Result<Files, String>;

pub(super) struct World {
    pub(super) cluster: Cluster,
    pub(super) kind: Kind,
    pub(super) has_packs: bool,
    /// The released program that the hosts run, if any.
    pub(super) program: Option<PathBuf>,
    steps: Mutex<Vec<String>>,
    transcript: Mutex<Vec<String>>,
}

impl World {
    pub(super) fn new(story: &Story) -> Self {
        let cluster = Cluster::prepare(&[SETTINGS; HOSTS]);
        for path in small_files().filter(|_| story.has_packs) {
            let key = format!("{NAME}/{path}");
            cluster.source.store.put(&key, path.as_bytes());
        }
        Self {
            cluster,
            kind: story.kind,
            has_packs: story.has_packs,
            program: env::var_os("DFNODE_NAMES_PROGRAM").map(PathBuf::from),
            steps: Mutex::default(),
            transcript: Mutex::default(),
        }
    }

    pub(super) fn start(&self, host: usize) {
        let node = &self.cluster.nodes[host];
        match &self.program {
            Some(program) => node.start_release(program),
            None => node.start(),
        }
    }

    pub(super) const fn name(&self) -> &'static str {
        match self.kind {
            Kind::Tag => "registry.test/team/app:1",
            Kind::Branch => "hf://team/app",
            Kind::Folder => "s3://team/app/",
        }
    }

    /// Moves the name, and returns its digest or commit. `earlier` is the one that these files have had before.
    pub(super) fn publish(&self, files: &Files, earlier: Option<&str>) -> Option<String> {
        let source = &self.cluster.source;
        let contents: Vec<_> = files
            .iter()
            .map(|(path, made)| bytes_of(path, *made))
            .collect();
        let contents: Vec<_> = contents.iter().map(Vec::as_slice).collect();
        let files: Vec<_> = files.keys().copied().zip(contents.clone()).collect();
        match (self.kind, earlier) {
            (Kind::Tag, _) => {
                let image = source.registry.push(&format!("{NAME}:1"), &contents);
                Some(image.by_digest.split_once('@')?.1.to_owned())
            }
            (Kind::Branch, None) => Some(source.hub.commit(NAME, &files)),
            (Kind::Branch, Some(commit)) => {
                source.hub.roll_back(NAME, commit);
                Some(commit.to_owned())
            }
            (Kind::Folder, _) => {
                source.store.delete(&format!("{NAME}/{EXTRA}"));
                for (path, bytes) in files {
                    source.store.put(&format!("{NAME}/{path}"), bytes);
                }
                None
            }
        }
    }

    pub(super) fn fail(&self, status: Option<u16>) {
        let source = &self.cluster.source;
        match (status, self.kind) {
            (None, _) => source.set_reachable(false),
            (Some(status), Kind::Tag) => source.registry.fail_with(status),
            (Some(status), Kind::Branch) => source.hub.fail_with(status),
            (Some(status), Kind::Folder) => source.store.fail_with(status),
        }
    }

    pub(super) fn recover(&self) {
        let source = &self.cluster.source;
        source.set_reachable(true);
        source.registry.switch_on();
        source.hub.switch_on();
        source.store.switch_on();
    }

    /// Runs a command, which may fail but must end. Spaces separate its arguments.
    pub(super) fn run(&self, host: usize, line: &str) -> Verdict<Finished> {
        let args: Vec<_> = line.split_whitespace().collect();
        let job = Job::new(self.cluster.nodes[host].command(&args));
        let done = job.within(COMMAND_TIMEOUT).run();
        let Finished { code, stderr, .. } = &done;
        self.note(&format!(
            "  host-{host}: {line}: {code:?} after {:.1?} {stderr:?}",
            done.took()
        ));
        if code.is_none() {
            return Err(format!("hang: `{line}` on host-{host} said {stderr:?}"));
        }
        Ok(done)
    }

    /// The last value that a command prints. It must succeed.
    pub(super) fn json(&self, host: usize, line: &str) -> Verdict<Value> {
        let done = self.run(host, &format!("{line} --json"))?;
        let last = serde_json::Deserializer::from_str(&done.stdout)
            .into_iter()
            .last();
        match (done.code, last) {
            (Some(0), Some(Ok(value))) => Ok(value),
            _ => Err(format!(
                "failed: `{line}` on host-{host} said {:?}",
                done.stderr
            )),
        }
    }

    /// A new, empty folder.
    pub(super) fn output(&self, host: usize) -> String {
        let folder = tempfile::TempDir::with_prefix_in("out-", self.cluster.nodes[host].path(""));
        folder
            .unwrap()
            .keep()
            .file_name()
            .unwrap()
            .display()
            .to_string()
    }

    /// Asks for the name. `get` writes to `output`.
    pub(super) fn call(&self, call: Call, output: &str) -> Verdict<Answer> {
        let answer = match call.client {
            Client::Get => {
                let line = format!("get {} {} -o {output}", self.name(), call.part.flags());
                let done = self.run(call.host, &line)?;
                match done.code {
                    Some(0) => {
                        self.check_small_files(call, output)?;
                        Ok(self.files_in(call.host, output)?)
                    }
                    _ => Err(done.stderr),
                }
            }
            Client::Proxy => match self.through_proxy(call) {
                Ok(contents) => Ok(files_of(&contents)?),
                Err(status) => Err(format!("status {status}")),
            },
        };
        self.note(&format!("  {call:?}: {answer:?}"));
        Ok(answer)
    }

    fn check_small_files(&self, call: Call, output: &str) -> Verdict {
        let node = &self.cluster.nodes[call.host];
        for path in small_files().filter(|_| self.has_packs && call.part == Part::All) {
            let got = fs::read_to_string(node.path(&format!("{output}/{path}"))).ok();
            if got.as_ref() != Some(&path) {
                return Err(format!("no whole version: {call:?} got {got:?} as {path}"));
            }
        }
        Ok(())
    }

    pub(super) fn files_in(&self, host: usize, output: &str) -> Verdict<Files> {
        let folder = self.cluster.nodes[host].path(output);
        let contents = PATHS
            .iter()
            .flat_map(|path| fs::read(Path::new(&folder).join(path)));
        files_of(&contents.collect::<Vec<_>>())
    }

    fn through_proxy(&self, call: Call) -> Result<Vec<Vec<u8>>, u16> {
        let node = &self.cluster.nodes[call.host];
        match (self.kind, call.part.path()) {
            (Kind::Tag, None) => node.pull(self.name(), &[]),
            (Kind::Tag, Some(_)) => node.fetch(MANIFEST, &[ACCEPT]).map(|_| Vec::new()),
            (_, None) => Ok(node.load_model(NAME, &[])?.into_values().collect()),
            (_, Some(path)) => {
                let url = format!("/hf/{NAME}/resolve/main/{path}");
                node.ask_proxy("HEAD", &url, &[]);
                Ok(vec![node.fetch(&url, &[])?])
            }
        }
    }

    pub(super) fn note_step(&self, step: String) {
        self.note(&step);
        self.steps.lock().push(step);
    }

    fn note(&self, text: &str) {
        let now =
            humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(unix_millis()));
        self.transcript.lock().push(format!("{now} {text}"));
    }

    /// Writes the transcript and the logs to a folder that stays. Returns the steps so far, and that folder's name.
    pub(super) fn keep_evidence(&self, seed: u64) -> String {
        let folder = tempfile::TempDir::with_prefix(format!("names-{seed}-"))
            .unwrap()
            .keep();
        fs::write(folder.join("history"), self.transcript.lock().join("\n")).unwrap();
        for node in &self.cluster.nodes {
            fs::write(folder.join(node.name()), node.log()).unwrap();
        }
        let steps = self.steps.lock().join("\n  ");
        format!(
            "  {steps}\n  the commands and the logs are in {}",
            folder.display()
        )
    }
}

fn files_of(contents: &[Vec<u8>]) -> Verdict<Files> {
    let files: Option<Files> = contents.iter().map(|bytes| identify(bytes)).collect();
    files.ok_or_else(|| "other bytes: the source has never had such a file".to_owned())
}

/// Asks until there is no complaint. One about an attempt that began after `patience` is a violation.
pub(super) fn eventually(
    patience: Duration,
    mut complaint: impl FnMut() -> Verdict<Option<String>>,
) -> Verdict {
    let began = Instant::now();
    loop {
        let is_last = began.elapsed() > patience;
        match complaint()? {
            None => return Ok(()),
            Some(complaint) if is_last => return Err(complaint),
            Some(_) => thread::sleep(Duration::from_millis(400) + began.elapsed() / 4),
        }
    }
}
