//! stargz and Nydus mount a layer on three hosts, and read a tenth of its files through the nodes.

use std::fs;
use std::path::Path;
use std::process::Command;

use dfnode_testkit::skip::skip_unless_ci;
use dfnode_tests::files::noise;
use dfnode_tests::lab::{Host, Job, Lab, Process, Shape, share_turn};
use dfnode_tests::proxy_nodes;
use dfnode_tests::registries::{self, ALICE, Registries};
use dfnode_tests::sizes::skips_long_form;
use dfnode_tests::stores::{has_tools, tool};
use dfnode_tests::wait::wait_until;

const FILES: u64 = 40;
const FILE_BYTES: usize = 1_000_000;
const READ: [u64; 4] = [25, 3, 17, 38];

fn script(host: &Host, folder: &Path, format: &str, action: &str) -> Command {
    let mut bash = host.command("bash");
    bash.args(["-c", include_str!("layer.sh"), "layer.sh"]);
    bash.arg(folder).args([format, action, "test/lazy"]);
    bash.env("TOOLS", tool(""));
    bash
}

fn mount_and_read(host: &Host, folder: &Path, format: &str, registry: &str) -> Process {
    let own = folder.join(host.name());
    let login = format!("{}:{}", ALICE.name, ALICE.password);
    let mut command = script(host, folder, format, "mount");
    command.arg(registry).arg(login).arg(&own);
    let mut daemon = Process::start(&mut command, &own.with_extension("log"));
    wait_until("the layer is mounted", || {
        assert!(daemon.is_running(), "{}", daemon.log());
        let mut test = host.command("test");
        test.arg("-e").arg(own.join("mount/0"));
        test.status().unwrap().success()
    });
    for file in READ {
        let mut cmp = host.command("cmp");
        cmp.arg(folder.join(format!("files/{file}")));
        cmp.arg(own.join(format!("mount/{file}")));
        Job::new(cmp).run().expect_success(&daemon.log());
    }
    daemon
}

fn sent_to(registries: &Registries, host: &Host) -> u64 {
    let address = host.v4().to_string();
    let requests = registries.requests().into_iter();
    requests
        .filter(|request| request.from == address && request.path.contains("/blobs/"))
        .filter(|request| matches!(request.status, 200 | 206))
        .map(|request| request.body_bytes)
        .sum()
}

fn check(format: &str) {
    if skips_long_form() || !has_tools() {
        return;
    }
    if !tool("stargz.done").exists() || !tool("nydus.done").exists() {
        return skip_unless_ci("needs stargz and Nydus from DFNODE_FULL=1 .ci/store-tools");
    }
    let Some(_turn) = share_turn(&registries::PROGRAMS) else {
        return;
    };
    let mut lab = Lab::new(3, Shape::Mbit(1000), Shape::Mbit(100));
    let registries = Registries::open(&mut lab);
    let _cluster = proxy_nodes::start(&lab, &[]);
    for (seed, registry) in (1..).zip(["registry.test", "registry-1.docker.io", "basic.test"]) {
        let folder = lab.dir().join(registry);
        fs::create_dir_all(folder.join("files")).unwrap();
        for file in 0..FILES {
            let content = noise(seed * FILES + file, FILE_BYTES);
            fs::write(folder.join(format!("files/{file}")), content).unwrap();
        }
        let push = script(lab.source(), &folder, format, "push");
        Job::new(push).run().expect_success("push");
        registries.forget();
        for host in lab.hosts() {
            drop(mount_and_read(host, &folder, format, registry));
        }
        let [first, second, third] = [0, 1, 2].map(|at| sent_to(&registries, &lab.hosts()[at]));
        eprintln!("{format}, {registry}: {first}, {second} and {third} bytes");
        let is_lazy = (1..FILES * FILE_BYTES as u64).contains(&first);
        assert!(
            is_lazy && second + third <= first / 10,
            "{:#?}",
            registries.requests()
        );
    }
}

#[test]
fn further_stargz_hosts_cost_a_tenth() {
    check("stargz");
}

#[test]
fn further_nydus_hosts_cost_a_tenth() {
    check("nydus");
}
