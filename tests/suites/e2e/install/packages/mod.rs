//! The packages, made by `packaging/build` from the binary under test, and installed as docs/book/install.md says.

mod portable;
mod restarts;
mod service;
mod systemd;
mod version;

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use dfnode_tests::binary::dfnode_path;
use dfnode_tests::engines;
use dfnode_tests::lab::{Job, Lab, Shape, has_programs};
use dfnode_tests::registries::{self, Image, Registries};

const REPOSITORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
/// The limit for anything that a test waits for.
const TIMEOUT: Duration = Duration::from_mins(3);
/// The name of the image that the tests pull.
const IMAGE: &str = "registry.test/test/one";
/// Downloads the file `greeting`, which holds [`GREETING`], over HTTPS.
const GET: &str = "get https://site.test/greeting";
const GREETING: &str = "hello";

/// One host with a private root and the packages in `/packages`, a registry and a web server.
struct Scene {
    registries: Registries,
    image: Image,
    lab: Lab,
}

impl Scene {
    /// Returns the programs that a scene needs, and `more`.
    fn programs(more: &[&'static str]) -> Vec<&'static str> {
        [
            &engines::PROGRAMS[..],
            &registries::PROGRAMS,
            &["strip"],
            more,
        ]
        .concat()
    }

    /// Runs `packaging/build` with `args`.
    fn with_packages(args: &[&str]) -> Self {
        Self::on_link(Shape::Unshaped, args)
    }

    /// Like [`Self::with_packages`]. Only a shaped link can be reshaped.
    fn on_link(link: Shape, args: &[&str]) -> Self {
        let mut lab = Lab::new(1, link, Shape::Unshaped);
        let registries = Registries::open(&mut lab);
        let storage = registries.storage();
        let image = storage.image("test/one", storage.layers(1, &[1 << 20]));
        fs::write(registries.site().join("greeting"), GREETING).unwrap();
        let packages = lab.dir().join("packages");
        let mut build = build(args);
        build
            .args(["--fast", "--binary", dfnode_path(), "--out"])
            .arg(&packages);
        Job::new(build)
            .within(TIMEOUT)
            .run()
            .expect_success("packaging/build");
        let scene = Self {
            registries,
            image,
            lab,
        };
        scene.sh(&format!("cp -r '{}' /packages", packages.display()));
        scene
    }

    /// Runs `script` on the host; see [`run_script`].
    fn sh(&self, script: &str) -> String {
        run_script(self.lab.hosts()[0].command("env"), script)
    }

    /// Asserts that `folder` has the notices of the libraries, bundled C libraries included.
    fn assert_notices_in(&self, folder: &str) {
        self.sh(&format!(
            "for words in 'Frank Denis' 'Meta Platforms' '^ring .*LICENSE-BoringSSL' 'standard library' 'GNU C Library'; do
                 grep -q \"$words\" {folder}/THIRD-PARTY-NOTICES
             done"
        ));
    }

    /// Asserts that the node that printed `status` has read the image's layer.
    fn assert_pulled_through(&self, status: &str) {
        let status: serde_json::Value = serde_json::from_str(status).unwrap();
        let layer = self.image.layers[0].blob.bytes as u64;
        assert!(status["from_source"].as_u64().unwrap() >= layer, "{status}");
    }
}

fn build(args: &[&str]) -> Command {
    let mut build = Command::new(Path::new(REPOSITORY).join("packaging/build"));
    build.args(args);
    build
}

/// Makes `env`, which is the program of that name, run `script` in a clean environment.
fn shell(mut env: Command, script: &str) -> Command {
    env.args(["-i", "HOME=/root", "PATH=/usr/sbin:/usr/bin:/sbin:/bin"]);
    env.args(["bash", "-exc", script]);
    env
}

/// Runs `script`, each command of which must succeed, and returns its output.
fn run_script(env: Command, script: &str) -> String {
    let done = Job::new(shell(env, script)).within(TIMEOUT).run();
    assert_eq!(done.code, Some(0), "{}\n{}", done.stdout, done.stderr);
    done.stdout.trim().to_owned()
}

#[test]
fn the_build_command_explains_bad_arguments() {
    if !has_programs(&["bash", "python3", "cargo"]) {
        return;
    }
    let cases: [(&[&str], &str); 6] = [
        (&[], "name the packages"),
        (&["snap"], "unknown argument 'snap'"),
        (&["static", "--out"], "--out needs a value"),
        (&["static", "--arch=mips"], "use amd64 or arm64"),
        (&["static", "--binary", "Cargo.toml"], "not a Linux program"),
        (&["deb", "--revision", "1 x"], "must be a number"),
    ];
    for (args, message) in cases {
        let done = Job::new(build(args)).run();
        assert_eq!(done.code, Some(2), "{done:#?}");
        assert!(done.stderr.contains(message), "{done:#?}");
    }
}
