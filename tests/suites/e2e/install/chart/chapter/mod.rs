//! The book's chapter on Kubernetes, in a real cluster. The script `follow` has the steps, and is read at run time.

use std::fs;
use std::process::Command;

use dfnode_testkit::sizes::full;
use dfnode_testkit::skip::{skip, skip_unless_ci};
use dfnode_tests::binary::tools_folder;
use dfnode_tests::engines::{Way, command};
use dfnode_tests::kubernetes::{self, Kubernetes};
use dfnode_tests::lab::{Job, Lab, Shape, program};
use dfnode_tests::registries::{Authority, Storage};

const SCRIPTS: &str = "tests/suites/e2e/install/chart/chapter";
/// The parts of the checkout that the lab gets. A private root shows only the machine's root file system.
#[rustfmt::skip]
const COPIED: [&str; 5] = [
    SCRIPTS, "docs/book/kubernetes.md", "charts", "tests/suites/examples/lab", "tests/src/stores/stand_in.py",
];
/// The names of the servers' host. A lab has no route to the outside, so the public names too lead only there.
#[rustfmt::skip]
const NAMES: [&str; 6] = [
    "registry.test", "registry.example", "private.example", "registry-1.docker.io", "huggingface.co", "cdn.huggingface.co",
];
const DISK_BYTES: u64 = 4 << 30;

#[test]
fn the_kubernetes_chapter_works_as_written() {
    if !full() {
        return skip("needs DFNODE_FULL=1");
    }
    if program("skopeo").is_none() || program("python3").is_none() {
        return skip_unless_ci("needs skopeo and python3");
    }
    let Some(_turn) = kubernetes::turn() else {
        return;
    };
    let mut lab = Lab::new(3, Shape::Unshaped, Shape::Unshaped);
    let authority = Authority::create(&lab.dir().join("certificates"));
    authority.identify("servers", &NAMES, &[]);
    lab.add_private_root(&authority.pem(), &NAMES);

    let copy = lab.dir().join("repository");
    fs::create_dir(&copy).unwrap();
    let mut cp = Command::new("cp");
    cp.current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/.."));
    cp.args(["-r", "--parents"]).args(COPIED).arg(&copy);
    Job::new(cp).run().expect_success("cp");

    let storage = Storage::create(&lab.dir().join("registry"));
    let cluster = Kubernetes::start_with_disks(&lab, &storage, DISK_BYTES);
    for name in ["serve", "follow"] {
        let mut script = command(lab.source(), Way::Native, "timeout");
        script.args(["--foreground", "20m"]);
        script.arg(copy.join(SCRIPTS).join(name)).arg(lab.dir());
        script.arg(cluster.dir().join("kubeconfig"));
        script.arg(tools_folder().join("kubernetes/bin"));
        let status = script.status().unwrap();
        assert!(status.success(), "{SCRIPTS}/{name}: {status}");
    }
}
