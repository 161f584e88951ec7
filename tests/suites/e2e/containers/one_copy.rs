//! Six hosts that pull one image cost its registry one copy, even if each knows it as `localhost`.

use std::fs;

use dfnode_tests::checks::as_float;
use dfnode_tests::engines::PROXY;
use dfnode_tests::lab::{Host, Job, Lab, Process, Shape, program, run_all, take_turn};
use dfnode_tests::proxy_nodes;
use dfnode_tests::registries::{self, BIG, Registries};
use dfnode_tests::sizes::full;
use dfnode_tests::wait::wait_until;

const LOCAL: &str = "localhost:5000";

/// Makes the registry reachable at [`LOCAL`], as a node port does.
fn forward(host: &Host, to: &Host) -> Process {
    let configuration = format!(
        "daemon off; master_process off; pid nginx.pid; error_log stderr; events {{}}
         http {{ access_log off; proxy_buffering off; proxy_buffer_size 64k; proxy_buffers 4 64k;
                 server {{ listen {LOCAL}; location / {{ proxy_pass http://{}; }} }} }}",
        to.v4()
    );
    fs::write(host.dir().join("nginx.conf"), configuration).unwrap();
    let mut nginx = host.command(program("nginx").unwrap());
    nginx.arg("-p").arg(host.dir()).args(["-c", "nginx.conf"]);
    let process = Process::start(&mut nginx, &host.dir().join("nginx.log"));
    wait_until("the registry answers on the host", || {
        let mut curl = host.command("curl");
        curl.args(["-sf", &format!("http://{LOCAL}/v2/")]);
        curl.output().unwrap().status.success()
    });
    process
}

#[test]
fn six_hosts_cost_one_copy_by_any_name() {
    let Some(_turn) = take_turn(&registries::PROGRAMS) else {
        return;
    };
    let sizes: &[usize] = if full() { &BIG } else { &[12 << 20, 5 << 20] };
    let mut lab = Lab::new(6, Shape::Mbit(100), Shape::Mbit(100));
    let registries = Registries::open(&mut lab);
    let _forwarders: Vec<_> = lab
        .hosts()
        .iter()
        .map(|host| forward(host, lab.source()))
        .collect();
    let cluster = proxy_nodes::start(&lab, &[]);
    let storage = registries.storage();
    let cases = [
        ("registry.test", false),
        ("registry.test", true),
        (LOCAL, false),
        (LOCAL, true),
    ];
    for (seed, (registry, is_preheated)) in (1..).zip(cases) {
        let image = storage.image(&format!("test/{seed}"), storage.layers(seed * 100, sizes));
        let folder = format!("http://{registry}/v2/test/{seed}");
        if is_preheated {
            let preheat =
                cluster.nodes()[0].command(&["preheat", &format!("{folder}/manifests/latest")]);
            Job::new(preheat).run().expect_success("preheat");
        }
        // Engines use no proxy for `localhost`.
        let pull = |host: &Host| {
            let mut curl = host.command("curl");
            curl.args([
                "-sSf",
                "--parallel",
                "--parallel-immediate",
                "--proxy",
                PROXY,
                "--noproxy",
                "",
            ]);
            for blob in image.blobs() {
                curl.arg(format!("{folder}/blobs/{}", blob.digest));
                curl.arg("-o").arg(host.dir().join(blob.hex()));
            }
            Job::new(curl)
        };
        for (done, host) in run_all(lab.hosts().iter().map(pull).collect())
            .iter()
            .zip(lab.hosts())
        {
            done.expect_success(host.name());
            for blob in image.blobs() {
                assert!(
                    fs::read(host.dir().join(blob.hex())).unwrap() == storage.read(&blob.digest)
                );
            }
        }
        let copies = as_float(registries.blob_bytes(&image)) / as_float(image.wire_bytes());
        eprintln!("{registry}, during a preheat: {is_preheated}: {copies:.4} copies");
        assert!(
            (1.0..=1.02).contains(&copies),
            "{:#?}",
            registries.requests()
        );
    }
}
