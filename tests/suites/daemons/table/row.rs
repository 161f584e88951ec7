//! One target with content of its own, and the ways to read it and to find its bytes.

use std::collections::BTreeSet;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::{fmt, fs};

use dfnode_tests::files::noise;
use dfnode_tests::lab::Finished;
use dfnode_tests::servers::counting::Resource;
use dfnode_tests::wait::wait_until;

use crate::fixture::{Cluster, Node, REFUSED, url};

/// Long enough for a hub's LFS.
const LENGTH: usize = 12_000;
/// `ls` shows a smaller folder as its files.
const NAMES: [&str; 6] = ["a", "b", "c", "d", "e", "f"];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    WebFile,
    WebFolder,
    Object,
    StoreFolder,
    Model,
    ModelWithoutOwner,
    FileInModel,
    ImageByTag,
    ImageByDigest,
    Share,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Route {
    Get,
    Proxy,
    Job,
}

impl Route {
    pub(super) const ALL: [Self; 3] = [Self::Get, Self::Proxy, Self::Job];
}

impl Kind {
    pub(super) const ALL: [Self; 10] = [
        Self::WebFile,
        Self::WebFolder,
        Self::Object,
        Self::StoreFolder,
        Self::Model,
        Self::ModelWithoutOwner,
        Self::FileInModel,
        Self::ImageByTag,
        Self::ImageByDigest,
        Self::Share,
    ];

    /// What `ls` calls it.
    pub(super) const fn word(self) -> &'static str {
        match self {
            Self::WebFile | Self::Object | Self::FileInModel => "file",
            Self::WebFolder | Self::StoreFolder => "folder",
            Self::Model | Self::ModelWithoutOwner => "model",
            Self::ImageByTag | Self::ImageByDigest => "image",
            Self::Share => "share",
        }
    }

    pub(super) fn arrives_by(self, route: Route) -> bool {
        !matches!(
            (self.word(), route),
            ("image", Route::Get) | ("share", Route::Proxy)
        )
    }
}

/// Why a client did not get the content.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Miss {
    Blocked,
    Other(String),
}

pub(super) struct Row<'a> {
    pub(super) kind: Kind,
    pub(super) route: Route,
    /// The host on which commands are typed.
    pub(super) operator: &'a Node,
    /// The host to which the route brings it.
    pub(super) holder: &'a Node,
    /// A host that the route does not touch.
    pub(super) third: &'a Node,
    /// A word that only this target's names have.
    pub(super) word: String,
    /// The name by which it arrives.
    pub(super) typed: String,
    /// The name that `ls` has printed.
    pub(super) printed: OnceLock<String>,
    files: Vec<Vec<u8>>,
}

impl fmt::Display for Row<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} by {:?}", self.kind, self.route)
    }
}

impl<'a> Row<'a> {
    pub(super) fn publish(cluster: &'a Cluster, prefix: &str, kind: Kind, route: Route) -> Self {
        let ([operator, holder, third], source) = (cluster.each(), &cluster.source);
        let word = format!("{prefix}{kind:?}{route:?}").to_lowercase();
        let count = match kind.word() {
            "folder" => NAMES.len(),
            "model" | "image" => 2,
            _ => 1,
        };
        let content = |name| [format!("{word}/{name}").into_bytes(), noise(1, LENGTH)].concat();
        let files: Vec<_> = NAMES[..count].iter().map(content).collect();
        let slices: Vec<_> = files.iter().map(Vec::as_slice).collect();
        let named: Vec<_> = NAMES.into_iter().zip(slices.iter().copied()).collect();
        for (name, content) in &named {
            source.publish(&format!("{word}/{name}"), content);
            source.store.put(&format!("bucket/{word}/{name}"), content);
        }
        let links = NAMES.map(|name| format!("<a href=\"{name}\">{name}</a>"));
        let mut page = Resource::file(links.concat().as_bytes());
        page.headers.push(("content-type", "text/html".to_owned()));
        source.hub.commit(&format!("team/{word}"), &named);
        let image = source.registry.push(&format!("team/{word}:1"), &slices);
        let typed = match kind {
            Kind::WebFile => url(&format!("{word}/a")),
            Kind::WebFolder => source.put(&format!("{word}/"), &page),
            Kind::Object => format!("s3://bucket/{word}/a"),
            Kind::StoreFolder => format!("s3://bucket/{word}/"),
            Kind::Model => format!("hf://team/{word}/"),
            Kind::ModelWithoutOwner => format!("hf://{word}"),
            Kind::FileInModel => format!("hf://team/{word}/a"),
            Kind::ImageByTag => image.by_tag,
            Kind::ImageByDigest => image.by_digest,
            Kind::Share => format!("dfnode://team/{word}"),
        };
        Self {
            kind,
            route,
            operator,
            holder,
            third,
            word,
            typed,
            printed: OnceLock::new(),
            files,
        }
    }

    pub(super) fn name(&self) -> &str {
        self.printed.get().unwrap()
    }

    /// Without a key for the bucket, the proxy caches objects by their web URLs. A store has no listing at such a URL.
    pub(super) fn is_unlistable(&self) -> bool {
        (self.kind, self.route) == (Kind::StoreFolder, Route::Proxy)
            && !self.name().starts_with("s3:")
    }

    /// The printed name, unless the source cannot list that.
    pub(super) fn readable_name(&self) -> &str {
        if self.is_unlistable() {
            &self.typed
        } else {
            self.name()
        }
    }

    /// Runs a command that reads the source. To those, a web server's URL means a folder only with `-r`.
    pub(super) fn reading(&self, node: &Node, args: &[&str]) -> Finished {
        let flag = (self.kind == Kind::WebFolder).then_some("-r");
        node.run(&[args, flag.as_slice()].concat())
    }

    /// Runs `preheat` or `pin` for one host, to its end.
    pub(super) fn job(&self, command: &str, name: &str, host: &Node) {
        let args = [command, name, "--hosts", host.name(), "--wait"];
        self.reading(self.operator, &args).expect_success(command);
    }

    /// Brings it to the holder by its route.
    pub(super) fn arrive(&self) {
        if self.kind == Kind::Share {
            fs::write(self.operator.path(&self.word), &self.files[0]).unwrap();
            let name = format!("team/{}", self.word);
            // After a block the earlier share looks for a copy, and the command says to try again meanwhile.
            wait_until("the share", || {
                let done = self.operator.run(&["share", &self.word, "--name", &name]);
                assert!(
                    done.code == Some(0) || done.stderr.contains("in use; try again"),
                    "{done:?}"
                );
                done.code == Some(0)
            });
            self.holder.wait_for_line(&["shares"], &[&name]);
        }
        match self.route {
            Route::Get => self.get(self.holder, &self.typed).unwrap(),
            Route::Proxy => self.through_proxy(self.holder, &self.typed).unwrap(),
            Route::Job => self.job("preheat", &self.typed, self.holder),
        }
    }

    /// Reads it with each client that takes this kind.
    pub(super) fn read(&self, node: &Node, name: &str) -> Vec<(Route, Result<(), Miss>)> {
        let mut outcomes = Vec::new();
        if self.kind.arrives_by(Route::Get) {
            outcomes.push((Route::Get, self.get(node, name)));
        }
        if self.kind.arrives_by(Route::Proxy) {
            outcomes.push((Route::Proxy, self.through_proxy(node, name)));
        }
        outcomes
    }

    pub(super) fn get(&self, node: &Node, name: &str) -> Result<(), Miss> {
        let folder = tempfile::tempdir_in(node.path("")).unwrap();
        let output = folder.path().join("output");
        let done = self.reading(node, &["get", name, "-o", output.to_str().unwrap()]);
        match done.code {
            Some(0) => self.compare(files_below(&output).iter().map(|it| fs::read(it).unwrap())),
            REFUSED => Err(Miss::Blocked),
            _ => Err(Miss::Other(done.stderr)),
        }
    }

    fn through_proxy(&self, node: &Node, name: &str) -> Result<(), Miss> {
        let each = |folder: &str| {
            let names = NAMES[..self.files.len()].iter();
            names
                .map(|name| node.fetch(&format!("{folder}/{name}"), &[]))
                .collect()
        };
        let got = match self.kind {
            Kind::WebFile | Kind::WebFolder => each(&url(&self.word)),
            Kind::Object | Kind::StoreFolder => {
                each(&format!("http://store.test/bucket/{}", self.word))
            }
            Kind::FileInModel => each(&format!("/hf/team/{}/resolve/main", self.word)),
            Kind::Model | Kind::ModelWithoutOwner => {
                let model = name.trim_start_matches("hf://").trim_end_matches('/');
                node.load_model(model, &[])
                    .map(|it| it.into_values().collect())
            }
            Kind::ImageByTag | Kind::ImageByDigest => node.pull(name, &[]),
            Kind::Share => unreachable!("the proxy serves no share"),
        };
        match got {
            Ok(files) => self.compare(files.into_iter()),
            Err(403) => Err(Miss::Blocked),
            Err(status) => Err(Miss::Other(format!("status {status}"))),
        }
    }

    fn compare(&self, got: impl Iterator<Item = Vec<u8>>) -> Result<(), Miss> {
        let is_right = got.eq(self.files.iter().cloned());
        is_right
            .then_some(())
            .ok_or_else(|| Miss::Other("other bytes".to_owned()))
    }

    /// For each of its files, whether the host's disk has it. No command is asked.
    pub(super) fn on_disk(&self, node: &Node) -> Vec<bool> {
        let start = |path: &PathBuf| {
            let mut start = [0; 64];
            fs::File::open(path).ok()?.read_exact(&mut start).ok()?;
            Some(start)
        };
        let cached = files_below(&node.data().join("cache"));
        let starts: Vec<_> = cached.iter().filter_map(start).collect();
        self.files
            .iter()
            .map(|file| starts.iter().any(|it| file.starts_with(it)))
            .collect()
    }
}

fn files_below(path: &Path) -> BTreeSet<PathBuf> {
    let Ok(entries) = fs::read_dir(path) else {
        return [path.to_owned()].into();
    };
    entries
        .flatten()
        .flat_map(|it| files_below(&it.path()))
        .collect()
}
