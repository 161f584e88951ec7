//! People's own tools on the hosts of a lab, and the servers that they download from.
//!
//! | name | what |
//! |---|---|
//! | hub.test, and the names of the public hubs | the stand-in of a hub |
//! | packages.test, and the names of public package servers | package indexes, a git repository and a registry of models, made by `publish.py` |
//! | cdn.test | the large files to which those two redirect |
//! | source.test:9000 | MinIO |
//!
//! All speak TLS, and the hosts' trust stores have their authority, as if it were a public one. A lab has no
//! route to the outside, so the public names too lead only to its source host.

mod nginx;

use std::fs;
use std::net::Ipv4Addr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

pub use self::nginx::Nginx;
use crate::cluster::Node;
use crate::lab::{Finished, Job, Lab, SOURCE_NAME, Shape};
use crate::registries::{Authority, Identity};
use crate::stores::{KEY_ID, Kind, SECRET, Store, tool};

pub const HUB: &str = "https://hub.test";
pub const PACKAGES: &str = "https://packages.test";
pub const S3: &str = "https://source.test:9000";

/// The further names of the source host, besides those of the public package servers.
const ALIASES: [&str; 5] = [
    "hub.test",
    "huggingface.co",
    "modelscope.cn",
    "cdn.test",
    "packages.test",
];
/// The formats of `publish.py` that have a public server, each with its heading in the proxy's list.
const HEADINGS: [(&str, &str); 6] = [
    ("wheel", "pip and uv"),
    ("npm", "npm"),
    ("conda", "conda"),
    ("jar", "Maven"),
    ("module", "Go"),
    ("crate", "cargo"),
];
/// How long a script may take.
const TIME_LIMIT: Duration = Duration::from_mins(5);

/// Keeps the tools from calling home, and from reading the settings of the machine that runs the tests.
const QUIET: [&str; 11] = [
    "AWS_EC2_METADATA_DISABLED=true",
    "HF_HUB_DISABLE_TELEMETRY=1",
    "HF_HUB_DISABLE_UPDATE_CHECK=1",
    "HF_HUB_DISABLE_PROGRESS_BARS=1",
    "OLLAMA_NO_CLOUD=1",
    "PIP_CONFIG_FILE=/dev/null",
    "PIP_DISABLE_PIP_VERSION_CHECK=1",
    "UV_NO_CONFIG=1",
    "GIT_CONFIG_NOSYSTEM=1",
    "npm_config_globalconfig=/dev/null",
    "npm_config_update_notifier=false",
];

/// The first host under the format's heading in the proxy's list.
fn public_server(format: &str) -> Option<&'static str> {
    let list = include_str!("../../../proxy/src/tools/packages.txt");
    let (_, heading) = HEADINGS.iter().find(|(name, _)| *name == format)?;
    list.split_once(&format!("# {heading}\nhost "))?
        .1
        .lines()
        .next()
}

/// A lab whose hosts have private roots, and know and trust the servers.
pub struct Site {
    lab: Lab,
    identity: Identity,
    authority: PathBuf,
}

impl Site {
    pub fn new(hosts: usize) -> Self {
        Self::with_links(hosts, Shape::Unshaped)
    }

    /// A site whose hosts and servers all have links of this shape.
    pub fn with_links(hosts: usize, shape: Shape) -> Self {
        let mut lab = Lab::new(hosts, shape, shape);
        // apt downloads as a user of its own.
        fs::set_permissions(lab.dir(), fs::Permissions::from_mode(0o755)).unwrap();
        let signer = Authority::create(&lab.dir().join("certificates"));
        let authority = lab.dir().join("authority.pem");
        fs::write(&authority, signer.pem()).unwrap();
        let mut names = ALIASES.to_vec();
        names.extend(HEADINGS.map(|(format, _)| public_server(format).unwrap()));
        lab.add_private_root(&signer.pem(), &names);
        names.push(SOURCE_NAME);
        let identity = signer.identify("servers", &names, &[Ipv4Addr::LOCALHOST]);
        Self {
            lab,
            identity,
            authority,
        }
    }

    pub fn lab(&self) -> &Lab {
        &self.lab
    }

    /// The servers' authority, in PEM.
    pub fn authority(&self) -> &Path {
        &self.authority
    }

    /// Starts MinIO at [`S3`].
    pub fn minio(&self, kind: Kind) -> Store<'_> {
        Store::start_minio_with_tls(&self.lab, kind, &self.identity, &self.authority)
    }

    /// Starts the server of hub.test, packages.test and cdn.test.
    pub fn nginx(&self) -> Nginx {
        Nginx::start(self.lab.source(), &self.www(), &self.identity)
    }

    /// Puts a package of `format` that contains `payload` on packages.test. Call it before [`Site::nginx`].
    ///
    /// The index links to the package at `origin`, or else where the public server of that format does.
    pub fn publish(&self, format: &str, origin: Option<&str>, payload: &[u8]) {
        let file = self.lab.dir().join("payload");
        fs::write(&file, payload).unwrap();
        let mut publish = self.lab.source().command("python3");
        publish.args(["-c", include_str!("publish.py"), format]);
        let public = public_server(format).map(|host| format!("https://{host}"));
        publish.arg(file).arg(self.www());
        publish.arg(origin.or(public.as_deref()).unwrap_or(PACKAGES));
        Job::new(publish).run().expect_success("publish.py");
    }

    fn www(&self) -> PathBuf {
        self.lab.source().dir().join("www")
    }

    /// The arguments of `dfnode run` that give a node the owner's key for `url`, which no local user may borrow.
    pub fn node_key(&self, url: &str, endpoint: &str) -> Vec<String> {
        let [config, key] = ["node.toml", "node.key"].map(|name| self.lab.dir().join(name));
        let variables = format!(
            "AWS_ACCESS_KEY_ID={KEY_ID}\nAWS_SECRET_ACCESS_KEY={SECRET}\nHF_TOKEN={SECRET}\n"
        );
        fs::write(&key, variables).unwrap();
        fs::set_permissions(&key, fs::Permissions::from_mode(0o600)).unwrap();
        let text = format!(
            "[source.own]\nurl = '{url}'\nendpoint = '{endpoint}'\nusers = []\ncredentials = '{}'",
            key.display()
        );
        fs::write(&config, text).unwrap();
        vec!["--config".to_owned(), config.display().to_string()]
    }
}

/// The home of a user on the host of `node`.
pub fn home(node: &Node<'_>, user: &str) -> PathBuf {
    node.host().dir().join(user)
}

/// A job that runs `script` in the [`home`] of `user`. Every command must succeed.
///
/// `$TOOLS` is the folder of `.ci/store-tools`. No variable names a proxy or a certificate.
pub fn shell(node: &Node<'_>, user: &str, script: &str) -> Job {
    job(node, user, &[], script)
}

/// Like [`shell`], under `dfnode exec`.
pub fn exec(node: &Node<'_>, user: &str, script: &str) -> Job {
    job(node, user, &["dfnode", "exec", "--"], script)
}

fn job(node: &Node<'_>, user: &str, wrapper: &[&str], script: &str) -> Job {
    let home = home(node, user);
    fs::create_dir_all(&home).unwrap();
    let mut path = vec![node.program().parent().unwrap().to_owned()];
    path.extend(["hub/bin", "conda/bin", "clients/bin"].map(tool));
    path.extend(std::env::split_paths(&std::env::var_os("PATH").unwrap()));
    path.extend(["/usr/sbin", "/sbin"].map(PathBuf::from));
    let path = std::env::join_paths(path).unwrap();
    let mut command = node.host().command("env");
    command.args(["-i", "-C"]).arg(&home);
    command.arg("LANG=C.UTF-8").args(QUIET);
    command.arg(format!("PATH={}", path.display()));
    command.arg(format!("HOME={}", home.display()));
    command.arg(format!("TOOLS={}", tool("").display()));
    command.arg(format!("DFNODE_DATA={}", node.data().display()));
    command.args(wrapper);
    command.args(["bash", "-eo", "pipefail", "-c", script]);
    Job::new(command).within(TIME_LIMIT)
}

/// Panics with the job's output and the end of the node's log unless the job has succeeded.
pub fn expect_success(node: &Node<'_>, done: &Finished) {
    let log = node.log();
    let end = &log[log.floor_char_boundary(log.len().saturating_sub(4000))..];
    assert!(
        done.code == Some(0),
        "{}: {:?}\n{}\n{}\n{end}",
        node.host().name(),
        done.code,
        done.stdout,
        done.stderr
    );
}
