//! Tests of the fixtures without dfnode: every engine pulls from every registry, and the registries refuse unauthorized
//! users.

use dfnode_tests::engines::{self, Client, Engines, Way};
use dfnode_tests::files::sha256_of;
use dfnode_tests::images::{REFUSED, TestImages, expected};
use dfnode_tests::lab::{Job, Lab, Shape, share_turn};
use dfnode_tests::registries::{self, Registries};
use dfnode_tests::servers::fault_source::{FaultSource, REGISTRY_PORT};
use dfnode_tests::sizes::skips_long_form;

#[test]
fn every_engine_pulls_from_every_registry_by_itself() {
    // `containers::pulls` makes the same pulls through a node.
    if skips_long_form() {
        return;
    }
    let programs = [&engines::PROGRAMS[..], &registries::PROGRAMS].concat();
    let Some(_turn) = share_turn(&programs) else {
        return;
    };
    let mut lab = Lab::new(1, Shape::Unshaped, Shape::Unshaped);
    let registries = Registries::open(&mut lab);
    let images = TestImages::fill(&registries);
    let mut engines = Engines::new(&lab.hosts()[0], Way::Native);
    for client in Client::ALL {
        for (name, image, user) in images.pulls_of(client) {
            let got = engines.pull(client, name, user);
            let got = got.unwrap_or_else(|done| panic!("{client:?} of {name}: {done:#?}"));
            assert_eq!(got, expected(client, image), "{client:?} of {name}");
        }
        for (name, user) in REFUSED {
            let got = engines.pull(client, name, user);
            assert!(got.is_err(), "{client:?} of {name} by {user:?}: {got:?}");
        }
    }
}

#[test]
fn the_faulty_registry_injects_the_named_faults() {
    let Some(_turn) = share_turn(&registries::PROGRAMS) else {
        return;
    };
    let mut lab = Lab::new(1, Shape::Unshaped, Shape::Unshaped);
    let registries = Registries::open(&mut lab);
    let storage = registries.storage();
    let _faults = FaultSource::start_registry(lab.source(), storage.dir(), registries.identity());
    let image = storage.image("test/f", storage.layers(1, &[300_000]));
    let layer = &image.layers[0].blob;
    let host = &lab.hosts()[0];
    let ask = |fault: &str| {
        let mut curl = registries::curl(host);
        let file = host.dir().join("layer");
        curl.args(["--max-time", "3", "-w", "%{http_code}", "-o"])
            .arg(&file);
        curl.arg(format!(
            "https://fault.test:{REGISTRY_PORT}/v2/{fault}/f/blobs/{}",
            layer.digest
        ));
        let done = Job::new(curl).run();
        let right = sha256_of(&file).is_some_and(|hex| hex == layer.hex());
        (done.code, done.stdout, right)
    };
    let fine = || (Some(0), "200".to_owned(), true);
    // curl's exit codes: 18 truncated, 28 timeout, 56 reset.
    for (fault, first) in [
        ("plain", fine()),
        ("truncate", (Some(18), "200".to_owned(), false)),
        ("reset", (Some(56), "200".to_owned(), false)),
        ("stall", (Some(28), "200".to_owned(), false)),
        ("corrupt-once", (Some(0), "200".to_owned(), false)),
        ("no-range", fine()),
        ("no-length", fine()),
    ] {
        assert_eq!(ask(fault), first, "{fault}");
        assert_eq!(ask(fault), fine(), "{fault}, the second time");
    }
    assert_eq!(ask("503").1, "503");
    assert_eq!(ask("503"), fine());
    for _ in 0..2 {
        assert_eq!(ask("corrupt"), (Some(0), "200".to_owned(), false));
    }
    let name = format!("fault.test:{REGISTRY_PORT}/plain/f");
    let mut engines = Engines::new(host, Way::Native);
    let got = engines.pull(Client::Skopeo, &name, None).unwrap();
    assert_eq!(got, image.id());
}
