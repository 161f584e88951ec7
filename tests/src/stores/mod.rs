//! Object stores, hubs and the other kinds of sources, on the source host of a lab. `servers.rs` starts each.

mod servers;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, UNIX_EPOCH};

use dfnode_testkit::skip::skip_unless_ci;

pub use self::servers::Kind;
use crate::binary::tools_folder;
use crate::cluster::Node;
use crate::lab::{Finished, Host, Job, Lab, Process};
use crate::registries::Identity;

/// The key that every store accepts, and the token of the hubs.
pub const KEY_ID: &str = "dfnodetest";
pub const SECRET: &str = "dfnodesecret1234";
/// A token that the stand-in of Hugging Face knows, and that opens nothing.
pub const SECRET_WITHOUT_RIGHTS: &str = "no-rights-secret";
/// Where every server listens.
pub const ENDPOINT: &str = "http://source.test:9000";
/// A mount that all hosts of a lab have.
pub const SHARED_MOUNT: &str = "/dev/shm";

/// How long a script or an upload may take.
const TIME_LIMIT: Duration = Duration::from_mins(10);

/// The path of something that `.ci/store-tools` installs.
pub fn tool(path: &str) -> PathBuf {
    tools_folder().join("stores").join(path)
}

/// Whether those tools are installed. If not, reports the test as skipped, or panics with `CI=true`.
pub fn has_tools() -> bool {
    let is_there = tool("boto3.done").exists();
    if !is_there {
        skip_unless_ci("needs the servers that .ci/store-tools installs");
    }
    is_there
}

/// A running source with one bucket or repository.
pub struct Store<'lab> {
    pub kind: Kind,
    host: &'lab Host,
    /// Holds the files of a kind that serves a folder.
    folder: tempfile::TempDir,
    /// The authority of its certificate, if it speaks TLS.
    authority: Option<PathBuf>,
    processes: Vec<Process>,
}

impl<'lab> Store<'lab> {
    pub fn start(lab: &'lab Lab, kind: Kind) -> Self {
        let mut store = Self::prepare(lab, kind);
        store.start_servers();
        store
    }

    /// Starts a MinIO that speaks TLS. `identity` must be valid for 127.0.0.1 too.
    pub fn start_minio_with_tls(
        lab: &'lab Lab,
        kind: Kind,
        identity: &Identity,
        authority: &Path,
    ) -> Self {
        let mut store = Self::prepare(lab, kind);
        let certificates = store.folder.path().join(".minio/certs");
        fs::create_dir_all(&certificates).unwrap();
        fs::copy(&identity.certificate, certificates.join("public.crt")).unwrap();
        fs::copy(&identity.key, certificates.join("private.key")).unwrap();
        store.authority = Some(authority.to_owned());
        store.start_servers();
        store
    }

    fn prepare(lab: &'lab Lab, kind: Kind) -> Self {
        let parent = if kind == Kind::Nas {
            Path::new(SHARED_MOUNT)
        } else {
            lab.source().dir()
        };
        let store = Self {
            kind,
            host: lab.source(),
            folder: tempfile::tempdir_in(parent).unwrap(),
            authority: None,
            processes: Vec::new(),
        };
        fs::create_dir(store.path("")).unwrap();
        store
    }

    /// The file of `key`, for a kind that serves a folder.
    pub fn path(&self, key: &str) -> PathBuf {
        self.folder.path().join("bucket").join(key)
    }

    /// Stores each content under its key. An old one is replaced atomically.
    pub fn put(&self, objects: &[(&str, &[u8])]) {
        static FILES: AtomicU64 = AtomicU64::new(0);
        let mut files = BTreeMap::new();
        for (key, content) in objects {
            let number = FILES.fetch_add(1, Ordering::Relaxed);
            let file = self.folder.path().join(format!("upload-{number}"));
            fs::write(&file, content).unwrap();
            // Some servers know only seconds, and the date of a file that has just changed names no version.
            let date = UNIX_EPOCH + Duration::from_secs(1_700_000_000 + number);
            File::open(&file).unwrap().set_modified(date).unwrap();
            files.insert(*key, file);
        }
        let Some(protocol) = self.kind.upload_protocol() else {
            for (key, file) in files {
                fs::create_dir_all(self.path(key).parent().unwrap()).unwrap();
                fs::rename(file, self.path(key)).unwrap();
            }
            return;
        };
        let list = self.folder.path().join("uploads.json");
        fs::write(&list, serde_json::to_vec(&files).unwrap()).unwrap();
        let mut upload = self.host.command("sh");
        let script = r#"exec python3 -c "$@" < "$0""#;
        upload.args(["-c", script]).arg(list);
        upload.args([include_str!("upload.py"), protocol]);
        upload.args(&self.authority);
        let done = Job::new(upload).within(TIME_LIMIT).run();
        assert_eq!(done.code, Some(0), "{}\n{}", done.stderr, self.log());
        for file in files.values() {
            fs::remove_file(file).unwrap();
        }
    }

    /// Makes a stand-in answer every further request with `status`.
    pub fn fail_with(&self, status: u16) {
        let put = format!("curl -fsS -X PUT http://127.0.0.1:9000/fail/{status}");
        self.host.configure(&put);
    }

    /// Makes a stand-in send very slowly, or at full speed again. Responses under way follow too.
    pub fn set_crawling(&self, is_crawling: bool) {
        let put = format!("curl -fsS -X PUT http://127.0.0.1:9000/crawl/{is_crawling}");
        self.host.configure(&put);
    }

    /// What the servers have printed. A stand-in prints `METHOD TARGET STATUS BYTES` for each request.
    pub fn log(&self) -> String {
        self.processes.iter().map(Process::log).collect()
    }

    /// A command that runs `script` in the folder of the node's host, with the right credentials for this store.
    ///
    /// Every command must succeed. `$URL` is the bucket, `exits CODE COMMAND…` expects a failure, and
    /// `wrong_key COMMAND…` runs with a credential that the store refuses.
    pub fn shell(&self, node: &Node<'_>, script: &str) -> Command {
        let home = node.host().dir();
        let [right, wrong] = [SECRET, "wrong-secret-000"].map(|secret| self.variables(secret));
        let path = [
            node.program().parent().unwrap(),
            &tool("conda/bin"),
            self.folder.path(),
        ];
        let path = path.map(|folder| folder.display().to_string()).join(":");
        let mut shell = node.host().command("env");
        shell.args(["-i", "LANG=C.UTF-8", "AWS_EC2_METADATA_DISABLED=true"]);
        shell.arg(format!("PATH={path}:/usr/bin:/bin"));
        shell.arg(format!("HOME={}", home.display()));
        shell.arg(format!("DFNODE_DATA={}", node.data().display()));
        let prelude = format!(
            r#"cd; export {right}
            dfnode() {{ {program} "$@"; }}
            exits() {{ local want=$1 got=0; shift; "$@" || got=$?; [ $got = $want ]; }}
            wrong_key() {{ (export {wrong}; "$@"); }}"#,
            program = node.program().display()
        );
        shell.args([
            "bash",
            "-eo",
            "pipefail",
            "-c",
            &format!("{prelude}\n{script}"),
        ]);
        shell
    }

    /// Runs [such a script](Self::shell), and panics if it fails.
    pub fn run(&self, node: &Node<'_>, script: &str) -> Finished {
        let traced = format!("trap 'echo \"FAILED: $BASH_COMMAND\" >&2' ERR\n{script}");
        let done = Job::new(self.shell(node, &traced)).within(TIME_LIMIT).run();
        let log = node.log();
        let end = &log[log.floor_char_boundary(log.len().saturating_sub(4000))..];
        assert!(
            done.code == Some(0),
            "{script}\n{}\n{}\n{end}",
            done.stdout,
            done.stderr
        );
        done
    }
}
