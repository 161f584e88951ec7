//! Real engines on the hosts of `tests/data/hosts`: setup's verdict must match where their pulls go.

use std::path::Path;
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use dfnode_tests::cluster::{Cluster, Node, Options};
use dfnode_tests::engines::{self, PROXY, Way, cri};
use dfnode_tests::lab::{Host, Job, Lab, Process, Shape, share_turn};
use dfnode_tests::registries::{self, Registries};
use dfnode_tests::tables::first_or_all;
use dfnode_tests::wait::wait_until;
use rustix::process::Signal;

use super::fixture::Fixture;
use super::{exists, setup};

const SOCKET: &str = "/run/containerd/containerd.sock";
const TIMEOUT: Duration = Duration::from_mins(2);
/// Starts dockerd as its init script does.
const DOCKERD: &str = "[ ! -e /etc/default/docker ] || . /etc/default/docker
    exec dockerd --bridge=none --iptables=false --ip6tables=false --containerd=/run/containerd/containerd.sock $DOCKER_OPTS";
/// Removes the machine's and the previous fixture's settings.
const CLEAN: &str = "rm -rf /etc/containerd /etc/docker /etc/default/docker /etc/containers/containers.conf* \
    /etc/environment /etc/profile.d /etc/systemd/system/docker.service.d /etc/systemd/system/containerd.service.d \
    /root/.docker /root/.config/containers /root/.*profile /root/.*shrc /home/*/.*profile /home/*/.*shrc
    mkdir -p /etc/init.d; touch /etc/init.d/docker";

fn shell(host: &Host, script: &str) -> Command {
    let mut command = engines::command(host, Way::Native, "sh");
    command.args(["-ec", script]);
    command
}

fn run(host: &Host, script: &str) -> String {
    Job::new(shell(host, script))
        .within(TIMEOUT)
        .run()
        .expect_success(script)
        .stdout
        .clone()
}

/// An engine's daemon, started with the host's own settings.
struct Daemon(Process);

impl Daemon {
    fn start(host: &Host, engine: &str) -> Option<Self> {
        let script = match engine {
            "containerd" => "exec containerd",
            "docker" => DOCKERD,
            _ => return None,
        };
        let is_ready = || match engine {
            "docker" => {
                Job::new(shell(host, "docker version"))
                    .within(TIMEOUT)
                    .run()
                    .code
                    == Some(0)
            }
            _ => cri::is_ready(host, Path::new(SOCKET)),
        };
        let mut process = Process::start(
            &mut shell(host, script),
            &host.dir().join(format!("{engine}.log")),
        );
        let give_up = Instant::now() + TIMEOUT;
        while !is_ready() {
            assert!(
                process.is_running() && Instant::now() < give_up,
                "{}",
                process.log()
            );
            thread::sleep(Duration::from_millis(50));
        }
        Some(Self(process))
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        if self.0.is_running() {
            self.0.signal(Signal::TERM);
            self.0.wait();
        }
    }
}

/// Two hosts with nodes. The second lacks the registries' authority in its trust store.
struct Scene<'lab> {
    registries: &'lab Registries,
    cluster: Cluster<'lab>,
    images: u64,
}

impl Scene<'_> {
    /// Pulls a new image, and returns its layer's digest.
    fn pull(&mut self, host: &Host, fixture: &Fixture, registry: &str) -> String {
        self.images += 1;
        let (storage, repository) = (
            self.registries.storage(),
            format!("test/image-{}", self.images),
        );
        let image = storage.image(&repository, storage.layers(self.images, &[100_000]));
        let name = format!("{registry}/{repository}:latest");
        match fixture.args()[0] {
            "containerd" => assert_eq!(
                cri::pull(host, Path::new(SOCKET), &name, None).unwrap(),
                image.id()
            ),
            engine => _ = run(host, &format!("{engine} pull --quiet {name}")),
        }
        image.layers[0].blob.hex().to_owned()
    }

    fn is_shared(&mut self, index: usize, fixture: &Fixture, registry: &str) -> bool {
        let layer = self.pull(self.cluster.nodes()[index].host(), fixture, registry);
        self.cluster.nodes()[index]
            .json("tasks")
            .unwrap()
            .to_string()
            .contains(&layer)
    }

    fn setup(&self, index: usize, fixture: &Fixture, more: &[&str]) -> String {
        let args = fixture.args();
        let done = setup(
            &self.cluster.nodes()[index],
            args[0],
            &[&args[1..], more].concat(),
        );
        done.expect_success(&fixture.name);
        done.stdout + &done.stderr
    }

    /// Waits until `doctor` shows exactly these of `ok` and `FAIL` for `engine`. A pull can time out on a busy machine.
    fn expect_doctor(&self, index: usize, engine: &str, expected: [bool; 2]) {
        let give_up = Instant::now() + TIMEOUT;
        loop {
            let doctor = Job::new(self.cluster.nodes()[index].command(&["doctor"]));
            let page = doctor.run().stdout;
            if ["ok  ", "FAIL"].map(|mark| page.contains(&format!("{mark}  {engine}"))) == expected
            {
                return;
            }
            assert!(Instant::now() < give_up, "{expected:?}: {page}");
        }
    }

    /// Gives a host the fixture's files instead of its own.
    fn install(&self, index: usize, fixture: &Fixture) {
        let host = self.cluster.nodes()[index].host();
        let files = host.dir().join(&fixture.name);
        fixture.unpack(&files, &self.registries.authority_pem());
        run(host, &format!("{CLEAN}\ncp -r {}/* /", files.display()));
    }

    fn check(&mut self, fixture: &Fixture) {
        let is_private = fixture.text.contains("$AUTHORITY");
        let (name, index, engine) = (&fixture.name, usize::from(is_private), fixture.args()[0]);
        let host = self.cluster.nodes()[index].host();
        self.install(index, fixture);
        let _runtime = (engine == "docker").then(|| Daemon::start(host, "containerd"));
        let mut daemon = Daemon::start(host, engine);
        let mut said = self.setup(index, fixture, &["--write"]);
        let (shared, direct) = (fixture.values("shared"), fixture.values("direct"));
        if said.contains("Not finished") {
            let reasons = ["has older settings", "needs a restart to load"];
            assert!(reasons.iter().any(|it| said.contains(it)), "{name}: {said}");
            assert!(!self.is_shared(index, fixture, shared[0]), "{name}: {said}");
            self.expect_doctor(index, engine, [false, true]);
            drop(daemon);
            daemon = Daemon::start(host, engine);
            said = self.setup(index, fixture, &[]);
        }
        fixture.expect_words(
            if direct.is_empty() {
                "Done:"
            } else {
                "Partly set up:"
            },
            &said,
        );
        for registry in shared.iter().chain(&direct) {
            assert_eq!(
                self.is_shared(index, fixture, registry),
                shared.contains(registry),
                "{name}, {registry}: {said}"
            );
        }
        self.expect_doctor(index, engine, [true, said.contains("To do:")]);
        if is_private {
            self.cluster.node_mut(index).kill();
            self.pull(host, fixture, shared[0]);
            self.cluster.node_mut(index).start_and_wait();
        }
        drop(daemon);
        self.setup(index, fixture, &["--undo"]);
    }
}

/// Whether the host's engine is of the generation that the fixture names.
fn can_run(host: &Host, fixture: &Fixture) -> bool {
    let parse = |text: &str| {
        text.split(' ').find_map(|word| {
            let mut parts = word.trim_start_matches('v').split('.');
            Some((parts.next()?.parse().ok()?, parts.next()?.parse().ok()?))
        })
    };
    fixture.pairs("program").all(|(program, version)| {
        let firsts: &[(u32, u32)] = match program {
            "containerd" => &[(2, 0), (2, 3)],
            "dockerd" => &[(28, 0)],
            _ => return true,
        };
        let generation = |text: &str| firsts.partition_point(|first| Some(*first) <= parse(text));
        let installed = run(host, &format!("{program} --version"));
        generation(version) == generation(&installed)
    })
}

fn with_scene(test: impl FnOnce(Scene<'_>)) {
    let Some(_turn) = share_turn(&[&engines::PROGRAMS[..], &registries::PROGRAMS].concat()) else {
        return;
    };
    let mut lab = Lab::new(2, Shape::Unshaped, Shape::Unshaped);
    let registries = Registries::open(&mut lab);
    if let Ok(folder) = std::env::var("DFNODE_ENGINES") {
        for host in lab.hosts() {
            run(host, &format!("cp -rsf {folder}/usr/*bin /usr"));
        }
    }
    let lines = registries.authority_pem().lines().count();
    run(
        &lab.hosts()[1],
        &format!(
            "cd /etc/ssl/certs; head -n -{lines} ca-certificates.crt > rest; mv rest ca-certificates.crt"
        ),
    );
    let options = Options {
        run: vec!["--proxy".into(), PROXY.into()],
        env: Vec::new(),
    };
    let cluster = Cluster::start_with(&lab, &options);
    test(Scene {
        registries: &registries,
        cluster,
        images: 0,
    });
}

fn check_all(engine: &str) {
    with_scene(|mut scene| {
        let host = scene.cluster.nodes()[0].host();
        // Without this program setup uses the folder that the engines read, which saves seconds for each fixture.
        run(host, "rm /usr/sbin/update-ca-certificates");
        if engine != "podman" {
            // `doctor` would wait for its retries each time.
            for node in scene.cluster.nodes() {
                run(node.host(), "rm $(command -v podman)");
            }
        }
        let mut fixtures = Fixture::all();
        fixtures.retain(|fixture| {
            fixture.args()[0] == engine
                && !fixture.values("shared").is_empty()
                && can_run(host, fixture)
        });
        assert!(fixtures.len() >= 3);
        fixtures.sort_by_key(|fixture| !fixture.name.ends_with("-debian"));
        for fixture in first_or_all(&fixtures) {
            eprintln!("{}", fixture.name);
            scene.check(fixture);
        }
    });
}

#[test]
fn containerd_pulls_as_setup_says() {
    check_all("containerd");
}

#[test]
fn hosts_share_what_an_internal_mirror_serves() {
    with_scene(|scene| {
        let fixture = Fixture::named("containerd-internal-mirror");
        let storage = scene.registries.storage();
        let image = storage.image("test/walled", storage.layers(1, &[3_000_000]));
        for (index, node) in scene.cluster.nodes().iter().enumerate() {
            let host = node.host();
            scene.install(index, &fixture);
            let _daemon = Daemon::start(host, "containerd");
            // The second host trusts the mirror only through the copy of its `ca`, made as the chart makes it.
            let folder = ["--write", "--hosts-dir", "/etc/containerd/certs.d"];
            fixture.expect_words("Done:", &scene.setup(index, &fixture, &folder));
            let name = "walled.test/test/walled:latest";
            let pulled = cri::pull(host, Path::new(SOCKET), name, None);
            assert_eq!(pulled.unwrap(), image.id());
        }
        let (read, one_copy) = (scene.registries.blob_bytes(&image), image.wire_bytes());
        assert!(read <= one_copy * 102 / 100, "{read} bytes for {one_copy}");
    });
}

#[test]
fn the_watchers_verdict_follows_files_and_pulls() {
    const CONFIG: &str = "/etc/containerd/config.toml";
    with_scene(|scene| {
        let node = &scene.cluster.nodes()[0];
        let host = node.host();
        scene.install(0, &Fixture::named("containerd-ready"));
        run(
            host,
            &format!("mv {CONFIG} /root/ready; echo 'version = 2' > {CONFIG}"),
        );
        let daemon = Daemon::start(host, "containerd");
        // Like the chart's container, the watcher sees only these folders.
        run(
            host,
            "for folder in /etc/containerd /run/containerd; do mkdir -p /host$folder; mount --bind $folder /host$folder; done",
        );
        let args =
            "setup containerd --write --watch --root /host --hosts-dir /etc/containerd/certs.d";
        let mut command = node.command(&args.split(' ').collect::<Vec<_>>());
        let watcher = Process::start(&mut command, &host.dir().join("watcher.log"));
        let wait_for = |words: &str| wait_until(words, || watcher.log().contains(words));
        wait_for("containerd will not read");
        run(host, &format!("mv /root/ready {CONFIG}"));
        wait_for("a test pull by containerd did not come through the node");
        assert!(!watcher.log().contains("Done:"), "{}", watcher.log());
        drop(daemon);
        let _daemon = Daemon::start(host, "containerd");
        wait_for("Tested: a pull came through the node");
        wait_for("Done:");
    });
}

#[test]
fn docker_pulls_as_setup_says() {
    check_all("docker");
}

#[test]
fn podman_pulls_as_setup_says() {
    check_all("podman");
}

#[test]
fn podmans_containers_get_only_the_users_proxy() {
    const CONTEXT: &str = r#"mkdir -p /context/files; cd /context
        cp --parents /usr/bin/env $(ldd /usr/bin/env | grep -o '/[^ ]*') files
        printf 'FROM registry.test/test/base\nCOPY files /\nRUN ["/usr/bin/env"]\n' > Containerfile"#;
    const OWN_PROXY: &str = "https_proxy=http://proxy.test:3128 no_proxy=own.test";
    // A test machine may forbid the default limits.
    const FLAGS: &str = "--network host --ulimit nofile=1024:1024 --ulimit nproc=1024:1024";
    with_scene(|scene| {
        let node: &Node<'_> = &scene.cluster.nodes()[0];
        let (host, storage) = (node.host(), scene.registries.storage());
        let base = storage.image("test/base", storage.layers(1, &[100_000]));
        run(host, &format!("{CLEAN}\n{CONTEXT}"));
        run(host, "rm -f /usr/bin/crun");
        setup(node, "podman", &["--write"]).expect_success("setup");
        // podman must not turn to a crun that comes later.
        run(host, "ln -s /bin/false /usr/bin/crun");
        for command in [
            format!("podman build {FLAGS} --tag built /context"),
            format!("buildah bud {FLAGS} /context"),
            format!("podman run --rm {FLAGS} built /usr/bin/env"),
        ] {
            let variables = run(host, &format!("{OWN_PROXY} {command}"));
            assert!(
                variables.contains("PATH=")
                    && OWN_PROXY.split(' ').all(|pair| variables.contains(pair))
                    && !variables.contains("ftp_proxy")
                    && !variables.contains(PROXY),
                "{command}: {variables}"
            );
        }
        assert!(
            node.json("tasks")
                .unwrap()
                .to_string()
                .contains(base.layers[0].blob.hex())
        );
        let certificate = "/usr/local/share/ca-certificates/dfnode.crt";
        assert!(exists(host, certificate));
        setup(node, "podman", &["--undo"]).expect_success("undo");
        assert!(!exists(host, certificate));
    });
}
