//! What `dfnode setup --root` says and writes on the hosts of `tests/data/hosts`, and what `dfnode doctor` finds there.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use dfnode_tests::binary::dfnode_path;
use dfnode_tests::cluster::{Cluster, Node, Options};
use dfnode_tests::engines::PROXY;
use dfnode_tests::lab::{Job, Lab, Shape, share_turn};
use dfnode_tests::registries::ALICE;

use super::fixture::{Fixture, under, write};

const AUTHORITY: &str = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----";
const CONFIG: &str = "/etc/containerd/config.toml";
const DEFAULT: &str = "/etc/containerd/certs.d/_default/hosts.toml";

/// A fixture's files in a folder.
struct Mounted<'a> {
    node: &'a Node<'a>,
    fixture: Fixture,
    root: PathBuf,
}

impl<'a> Mounted<'a> {
    fn new(node: &'a Node<'a>, fixture: Fixture) -> Self {
        let root = node.host().dir().join(&fixture.name);
        fixture.unpack(&root, AUTHORITY);
        fixture.simulate_programs(&root);
        Self {
            node,
            fixture,
            root,
        }
    }

    /// Runs `dfnode ARGS --root ROOT`, and returns its exit code and all output.
    fn dfnode(&self, args: &[&str]) -> (Option<i32>, String) {
        let mut command = self.node.command(args);
        command.arg("--root").arg(&self.root);
        let done = Job::new(command).run();
        let output = done.stdout + &done.stderr;
        assert!(!output.contains(ALICE.password), "{output}");
        (done.code, output)
    }

    fn setup(&self, more: &[&str], code: i32) -> String {
        let (got, output) = self.dfnode(&[&["setup"], &self.fixture.args()[..], more].concat());
        assert_eq!(got, Some(code), "{} {more:?}: {output}", self.fixture.name);
        output
    }

    fn read(&self, path: &str) -> String {
        fs::read_to_string(under(&self.root, path)).unwrap_or_default()
    }

    /// `doctor` must agree with what `setup` has said, and name the same problems.
    fn check_doctor(&self, said: &str) {
        // `doctor` judges the default mode, and leaves out a containerd that never pulls.
        let ([engine], false) = (
            &self.fixture.args()[..],
            said.contains("CRI plugin is disabled"),
        ) else {
            return;
        };
        let (name, (_, page)) = (&self.fixture.name, self.dfnode(&["doctor"]));
        let has_steps = said.contains("Missing:") || said.contains("To do:");
        let is_fine = said.contains("Done:") || said.contains("Partly set up:") && !has_steps;
        let mark = if is_fine { "note" } else { "FAIL" };
        let topics = page.replace("CRI-O", "crio");
        assert!(
            topics.contains(&format!("{mark}  {engine}")),
            "{name}: {said}{page}"
        );
        for line in said.lines() {
            if let Some(("Missing" | "To do", problem)) = line.split_once(": ") {
                assert!(
                    page.contains(problem.trim_end_matches('.')),
                    "{name}: {line}\n{page}"
                );
            }
        }
    }

    fn check(&self) {
        let Self { fixture, root, .. } = self;
        let (name, original) = (&fixture.name, snapshot(root));
        if fixture.values("refused").is_empty() {
            let shown = self.setup(&[], 0);
            fixture.expect("before", &shown);
            self.check_doctor(&shown);
            assert!(!shown.contains("Done:"), "{name}: {shown}");
            assert_eq!(snapshot(root), original, "{name}: showing wrote");
            self.check_write();
            self.setup(&["--undo"], 0);
        } else {
            fixture.expect("refused", &self.setup(&[], 1));
            fixture.expect("refused", &self.setup(&["--write"], 1));
            self.check_doctor("");
        }
        assert_eq!(snapshot(root), original, "{name}");
    }

    fn check_write(&self) {
        let Self { fixture, root, .. } = self;
        let name = &fixture.name;
        let code = fixture
            .values("exit")
            .pop()
            .map_or(0, |code| code.parse().unwrap());
        let first = self.setup(&["--write"], code);
        fixture.expect("after", &first);
        self.check_doctor(&first);
        assert!(!first.contains("Missing:"), "{name}: {first}");
        for (path, words) in fixture.pairs("file") {
            fixture.expect_words(words, &self.read(path));
        }
        for path in fixture.values("absent") {
            assert!(!under(root, path).exists(), "{name}: {path}");
        }
        let written = snapshot(root);
        for (path, (mode, text)) in &written {
            assert!(
                mode & 0o777 == 0o600 || !text.contains(ALICE.password),
                "{}",
                path.display()
            );
        }
        let second = self.setup(&["--write"], code);
        assert!(!second.contains("wrote"), "{name}: {second}");
        assert_eq!(second.lines().last(), first.lines().last(), "{name}");
        assert_eq!(snapshot(root), written, "{name}: the second --write");
    }
}

/// Returns the mode and content of everything in a folder.
fn snapshot(folder: &Path) -> BTreeMap<PathBuf, (u32, String)> {
    let mut all = BTreeMap::new();
    for entry in fs::read_dir(folder).unwrap().map(Result::unwrap) {
        let (path, found) = (entry.path(), entry.metadata().unwrap());
        if found.is_dir() {
            all.extend(snapshot(&path));
        }
        let text = fs::read_to_string(&path).unwrap_or_default();
        all.insert(path, (found.mode(), text));
    }
    all
}

fn with_node(test: impl FnOnce(&Node<'_>)) {
    let Some(_turn) = share_turn(&[]) else {
        return;
    };
    let lab = Lab::new(1, Shape::Unshaped, Shape::Unshaped);
    let options = Options {
        run: vec!["--proxy".into(), PROXY.into()],
        env: Vec::new(),
    };
    test(&Cluster::start_with(&lab, &options).nodes()[0]);
}

#[test]
fn every_host_gets_the_expected_words() {
    with_node(|node| {
        let fixtures = Fixture::all();
        assert!(fixtures.len() >= 30);
        for fixture in fixtures {
            Mounted::new(node, fixture).check();
        }
    });
}

#[test]
fn undo_keeps_later_edits() {
    with_node(|node| {
        let host = Mounted::new(node, Fixture::named("containerd-default-dump"));
        let (original, mirror) = (host.read(CONFIG), "[host.\"https://cache.corp\"]\n");
        host.setup(&["--write"], 0);
        write(
            &host.root,
            CONFIG,
            &format!("oom_score = 1\n{}", host.read(CONFIG)),
        );
        write(&host.root, DEFAULT, &(host.read(DEFAULT) + mirror));
        host.setup(&["--write"], 0);
        assert!(host.read(DEFAULT).contains("https://cache.corp/v2"));
        assert!(!host.setup(&["--write"], 0).contains("wrote"));
        host.setup(&["--undo"], 0);
        assert_eq!(host.read(CONFIG), format!("oom_score = 1\n{original}"));
        assert_eq!(host.read(DEFAULT), mirror);
    });
}

#[test]
fn an_edited_default_hides_no_certificates() {
    with_node(|node| {
        let host = Mounted::new(node, Fixture::named("hosts-dir-list"));
        write(&host.root, "/etc/docker/certs.d/own.corp/ca.crt", AUTHORITY);
        host.setup(&["--write"], 0);
        let edited = host.read(DEFAULT) + "[host.\"https://cache.corp\"]\n";
        write(&host.root, DEFAULT, &edited);
        for _ in 0..2 {
            host.setup(&["--write"], 0);
            let text = host.read("/etc/containerd/certs.d/own.corp/hosts.toml");
            assert!(
                text.contains("/etc/docker/certs.d/own.corp/ca.crt"),
                "{text}"
            );
        }
    });
}

#[test]
fn the_nodes_table_follows_later_edits() {
    with_node(|node| {
        let host = Mounted::new(node, Fixture::named("containerd-other-server"));
        let path = "/etc/containerd/certs.d/alias.test/hosts.toml";
        host.setup(&["--write"], 0);
        let edited = host.read(path).replacen("registry.test", "new.corp", 1);
        write(&host.root, path, &edited);
        assert!(host.setup(&[], 0).contains("does not match"));
        host.setup(&["--write"], 0);
        let text = host.read(path);
        assert_eq!(text.matches("new.corp").count(), 2, "{text}");
        assert!(!text.contains("registry.test"), "{text}");
        // Only root can read the journal, and other users must get the same verdict.
        fs::remove_dir_all(host.root.join("etc/dfnode-setup")).unwrap();
        assert!(host.setup(&[], 0).contains("Done:"));
    });
}

#[test]
fn doctor_judges_the_host_of_a_pod() {
    with_node(|node| {
        let doctor = |host: &Mounted<'_>| {
            let mut command = node.host().command("env");
            command.args(["-i", "DFNODE_HOSTS_DIR=/etc/containerd/certs.d"]);
            command.arg(format!("DFNODE_HOST_ROOT={}", host.root.display()));
            command
                .args([dfnode_path(), "doctor", "--data"])
                .arg(node.data());
            Job::new(command).run().stdout
        };
        let host = Mounted::new(node, Fixture::named("hosts-dir"));
        let expect = |words, page: String| host.fixture.expect_words(words, &page);
        expect("FAIL  containerd … the container `mirror`", doctor(&host));
        host.setup(&["--write"], 0);
        expect(
            "note  containerd … its files lead to the node",
            doctor(&host),
        );
        let unread = Mounted::new(node, Fixture::named("hosts-dir-unread"));
        unread.setup(&["--write"], 0);
        expect("FAIL  containerd … will not read", doctor(&unread));
    });
}

#[test]
fn doctor_passes_over_unused_and_skipped_engines() {
    with_node(|node| {
        let text = "program dockerd 26.1.5\nprogram containerd 1.7.24\nprogram podman 4.3.1\nprogram crio 1.31.0\n";
        let mount = |name: &str, more: &str| {
            let (name, text) = (name.to_owned(), format!("{text}running init\n{more}"));
            Mounted::new(node, Fixture { name, text })
        };
        let failing = |host: &Mounted<'_>, more: &[&str]| {
            let (_, page) = host.dfnode(&[&["doctor"], more].concat());
            let mut engines = vec!["docker", "containerd", "podman", "crio"];
            engines.retain(|engine| page.contains(&format!("FAIL  {engine}")));
            engines
        };
        let idle = mount("idle", "");
        assert_eq!(failing(&idle, &[]), [""; 0]);
        idle.dfnode(&["setup", "crio", "--write"]);
        assert_eq!(failing(&idle, &[]), ["crio"]);

        let busy = mount("busy", "running dockerd\nrunning containerd\n");
        assert_eq!(failing(&busy, &[]), ["docker"]);
        write(&busy.root, "/var/lib/kubelet/config.yaml", "");
        let images = "/home/ann/.local/share/containers/storage/vfs-images/images.json";
        write(&busy.root, images, "[{}]");
        assert_eq!(failing(&busy, &[]), ["docker", "containerd", "podman"]);
        assert_eq!(failing(&busy, &["--skip", "docker,podman"]), ["containerd"]);
    });
}

#[test]
fn another_mode_or_address_replaces_the_first() {
    with_node(|node| {
        let host = Mounted::new(node, Fixture::named("docker-29-new"));
        let original = snapshot(&host.root);
        host.setup(&["--write", "--mode", "proxy"], 0);
        assert!(!host.setup(&["--write"], 0).contains("wrote"));
        host.setup(&["--write", "--mode", "mirror"], 0);
        assert!(!host.root.join("etc/systemd").exists());
        host.setup(&["--undo", "--proxy", "off"], 0);
        assert_eq!(snapshot(&host.root), original);

        let host = Mounted::new(node, Fixture::named("hosts-dir"));
        host.setup(&["--write"], 0);
        host.setup(&["--write", "--proxy", "0.0.0.0:7000"], 0);
        let text = host.read("/etc/containerd/certs.d/quay.io/hosts.toml");
        assert!(
            text.contains("127.0.0.1:7000") && !text.contains(PROXY),
            "{text}"
        );
    });
}

#[test]
fn trust_stays_until_the_last_undo() {
    with_node(|node| {
        let host = Mounted::new(node, Fixture::named("podman-unknown-trust-store"));
        let certificate = host.root.join("etc/ssl/certs/dfnode.crt");
        host.setup(&["--write"], 0);
        host.dfnode(&["setup", "docker", "--write"]);
        host.setup(&["--undo"], 0);
        assert!(certificate.exists());
        host.dfnode(&["setup", "docker", "--undo"]);
        assert!(!certificate.exists());
    });
}

#[test]
fn files_of_the_first_release_are_recognized() {
    with_node(|node| {
        let host = Mounted::new(node, Fixture::named("containerd-ready"));
        let text = format!(
            "# Written by `dfnode setup`; `dfnode setup ENGINE --undo` takes it back.\n\
             [host.\"http://{PROXY}\"]\n  capabilities = [\"pull\", \"resolve\"]\n"
        );
        let path = write(&host.root, DEFAULT, &text);
        assert!(host.setup(&[], 0).contains("Done:"));
        host.setup(&["--undo"], 0);
        assert!(!path.exists());
    });
}

#[test]
fn windows_encodings_work_or_are_named() {
    with_node(|node| {
        let host = Mounted::new(node, Fixture::named("containerd-debian"));
        let path = write(
            &host.root,
            CONFIG,
            &format!("\u{feff}{}", host.read(CONFIG).replace('\n', "\r\n")),
        );
        host.check();
        fs::write(path, b"\xff\xfev\0").unwrap();
        assert!(host.setup(&["--write"], 1).contains("UTF-16"));
    });
}
