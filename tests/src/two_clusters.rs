//! Two clusters with keys of their own, of which one can name the other as its parent.

use std::fs;
use std::path::{Path, PathBuf};

use crate::cluster::{Node, Options, write_key};
use crate::lab::{Job, Lab, Layout, Shape};
use crate::registries::Authority;
use crate::wait::wait_until;

/// A lab of two zones with `hosts` hosts each. The trunk is the link between the clusters; the source is in the first.
pub fn lab(hosts: usize, source_link: Shape) -> Lab {
    let layout = Layout::new(2 * hosts, Shape::Unshaped, source_link);
    layout.in_two_zones(Shape::Unshaped).build()
}

/// The cluster of one zone. Its nodes serve the API over TLS.
pub struct Site<'lab> {
    pub nodes: Vec<Node<'lab>>,
    /// The file that its nodes take their token for a parent from.
    token_file: PathBuf,
}

impl<'lab> Site<'lab> {
    /// Prepares both clusters, whose nodes trust each other's certificates. None runs yet.
    pub fn prepare(lab: &'lab Lab) -> [Self; 2] {
        let authority = Authority::create(&lab.dir().join("sites"));
        let names: Vec<_> = lab
            .hosts()
            .iter()
            .map(|host| host.name().to_owned())
            .collect();
        let names: Vec<_> = names.iter().map(String::as_str).collect();
        let identity = authority.identify("api", &names, &[]);
        let ca = lab.dir().join("sites/ca.pem");
        fs::write(&ca, authority.pem()).unwrap();
        [0, 1].map(|zone| {
            let key = lab.dir().join(format!("sites/{zone}.key"));
            write_key(&key);
            let token_file = lab.dir().join(format!("sites/{zone}.token"));
            let text = |path: &Path| path.display().to_string();
            let hosts = lab.hosts().iter().filter(|host| host.zone() == zone);
            let nodes = hosts.map(|host| {
                let mut run = vec![
                    format!("--cluster-key={}", text(&key)),
                    format!("--cacert={}", text(&ca)),
                    format!("--status-cert={}", text(&identity.certificate)),
                    format!("--status-key={}", text(&identity.key)),
                    format!("--host-name={}", host.name()),
                    "--status=0.0.0.0:65002".to_owned(),
                ];
                run.extend((host.name() != names[zone]).then(|| format!("--join={}", names[zone])));
                let env = Vec::new();
                Node::new(host, Options { run, env })
            });
            let nodes = nodes.collect();
            Self { nodes, token_file }
        })
    }

    /// Starts or restarts the nodes with further variables, and waits until they form a cluster.
    pub fn start(&mut self, env: &[(&str, &str)]) {
        let count = self.nodes.len();
        for node in &mut self.nodes {
            node.kill();
            for (name, value) in env {
                node.set_env(name, value);
            }
            node.start();
        }
        for node in &self.nodes {
            wait_until("the cluster forms", || node.members() == Some(count));
        }
    }

    /// The API addresses of its nodes, as `--parent` takes them.
    pub fn addresses(&self) -> String {
        let address = |node: &Node<'_>| format!("https://{}:65002", node.host().name());
        self.nodes.iter().map(address).collect::<Vec<_>>().join(",")
    }

    /// Makes a token for a child, and waits until every node knows it.
    pub fn grant(&self) -> String {
        let grant = self.nodes[0].command(&["access", "grant", "child", "--role", "viewer"]);
        let token = Job::new(grant).run().expect_success("grant").stdout.clone();
        for node in &self.nodes {
            node.wait_until_printed(&["access", "list"], "child");
        }
        token.trim().to_owned()
    }

    /// Sets the token for the parent, for running nodes too.
    pub fn set_token(&self, token: &str) {
        fs::write(&self.token_file, token).unwrap();
    }

    /// Like [`Self::start`], as the child of the nodes at `addresses`.
    pub fn start_as_child(&mut self, addresses: &str, token: &str, env: &[(&str, &str)]) {
        self.set_token(token);
        let file = self.token_file.display().to_string();
        let own = [
            ("DFNODE_PARENT", addresses),
            ("DFNODE_PARENT_TOKEN_FILE", &file),
        ];
        self.start(&[&own, env].concat());
    }

    /// The sum of all series that begin with `dfnode_` and `series`, over the running nodes.
    pub fn metric(&self, series: &str) -> u64 {
        let prefix = format!("dfnode_{series}");
        let of = |node: &Node<'_>| {
            let mut curl = node.host().command("curl");
            curl.args(["-s", "http://127.0.0.1:65002/metrics"]);
            let page = Job::new(curl).run().stdout;
            let lines = page.lines().filter(|line| line.starts_with(&prefix));
            let value = |line: &str| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap();
            lines.map(value).sum::<u64>()
        };
        self.nodes.iter().map(of).sum()
    }

    /// How many reads of its nodes went to the source for `reason`.
    pub fn bypasses(&self, reason: &str) -> u64 {
        self.metric(&format!("parent_bypasses_total{{reason=\"{reason}\"}}"))
    }

    /// Whether a client's address is that of one of its hosts.
    pub fn has_address(&self, address: &str) -> bool {
        let mut hosts = self.nodes.iter().map(Node::host);
        hosts.any(|host| {
            [host.v4().to_string(), host.v6().to_string()]
                .iter()
                .any(|it| it == address)
        })
    }
}
