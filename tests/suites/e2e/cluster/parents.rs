//! A cluster that takes files and images from its parent cluster.

use std::{fs, thread};

use dfnode_tests::checks::{ONE_COPY, as_float, expect_copies, expect_right, output};
use dfnode_tests::cluster::{NO_WARNINGS, Node};
use dfnode_tests::engines::{self, Client, Engines, Way};
use dfnode_tests::files::{noise, sha256};
use dfnode_tests::lab::{Counters, Job, Lab, Shape, run_all, share_turn, take_turn};
use dfnode_tests::registries::{
    self, ALICE, BOB, Image, Registries, SMALL_BIG, User, basic_header,
};
use dfnode_tests::servers::origin::Origin;
use dfnode_tests::sizes::full;
use dfnode_tests::two_clusters::{self, Site};
use dfnode_tests::wait::wait_until;

const PROGRAMS: [&str; 2] = ["nginx", "curl"];
const LISTED: (&str, &str) = ("DFNODE_API_UPSTREAM", "source.test");
const SMALL: usize = 300_000;

/// Publishes a file, and returns its digest, which is also its name.
fn publish(origin: &Origin, seed: u64, length: usize) -> String {
    let content = noise(seed, length);
    let digest = sha256(&content);
    origin.publish(&digest, &content);
    digest
}

/// Has the nodes download `url` at the same time.
fn download<'a>(nodes: impl IntoIterator<Item = &'a Node<'a>>, url: &str, digest: &str) {
    let nodes: Vec<_> = nodes.into_iter().collect();
    let get = |node: &&Node<'_>| node.get_with(url, &output(node), &["--max-age", "0"]);
    for (node, done) in nodes.iter().zip(run_all(nodes.iter().map(get).collect())) {
        expect_right(node, &done, digest);
    }
}

/// Checks that the link has carried one copy since `before`. Headers and handshakes are on it as well.
fn expect_one_crossing(lab: &Lab, before: Counters, length: u64, what: &str) {
    let crossed = lab.trunk().unwrap().since(before).received_bytes;
    let copies = as_float(crossed) / as_float(length);
    eprintln!("{what}: {copies:.3} copies over the link");
    assert!(copies < 1.1, "{crossed} bytes crossed for {length}");
}

/// The most bytes that one response of the source gave to a host of `site`.
fn longest_response(origin: &Origin, site: &Site<'_>) -> u64 {
    let requests = origin.requests().into_iter();
    let own = requests.filter(|request| site.has_address(&request.from));
    own.map(|request| request.body_bytes).max().unwrap()
}

#[test]
fn a_file_crosses_the_link_once() {
    // In the long form, ranges wait at the parent for longer than a child bears silence.
    let (length, rate) = if full() {
        (60_000_000, 16)
    } else {
        (24_000_000, 400)
    };
    let Some(_turn) = take_turn(&PROGRAMS) else {
        return;
    };
    let lab = two_clusters::lab(3, Shape::Mbit(rate));
    let origin = Origin::start(lab.source());
    let [mut parent, mut child] = Site::prepare(&lab);
    parent.start(&[LISTED]);
    child.start_as_child(&parent.addresses(), &parent.grant(), &[]);
    for (seed, is_together) in [(1, false), (2, true)] {
        let (digest, before) = (publish(&origin, seed, length), lab.trunk().unwrap());
        let (url, beside) = (origin.url(&digest), if is_together { 3 } else { 0 });
        download(
            child.nodes.iter().chain(&parent.nodes[..beside]),
            &url,
            &digest,
        );
        download(&parent.nodes[beside..], &url, &digest);
        expect_one_crossing(&lab, before, length as u64, "a file");
        eprintln!("{:?} from the source", origin.copies(&digest));
        expect_copies(origin.copies(&digest), length, ONE_COPY);
    }
    // The parent has just validated the old version.
    let name = publish(&origin, 3, SMALL);
    download(&child.nodes, &origin.url(&name), &name);
    let changed = noise(4, SMALL + 1);
    origin.publish(&name, &changed);
    download(&child.nodes, &origin.url(&name), &sha256(&changed));
    assert_eq!(longest_response(&origin, &child), 1);
    assert_eq!(child.metric("parent_bypasses_total"), 0);
}

/// Has every host of `site` pull at the same time.
fn pull(site: &Site<'_>, name: &str, image: &Image, user: Option<User>) {
    thread::scope(|scope| {
        for host in site.nodes.iter().map(Node::host) {
            scope.spawn(move || {
                let got = Engines::new(host, Way::Proxy).pull(Client::Skopeo, name, user);
                assert_eq!(got.unwrap(), image.id());
            });
        }
    });
}

/// Pins a private image as Alice, on another host than the one that children ask.
fn export(parent: &Site<'_>, name: &str) {
    let node = &parent.nodes[1];
    let login = basic_header(ALICE.name, ALICE.password).replace("Basic ", "");
    let folder = node.host().dir().join(".docker");
    fs::create_dir_all(&folder).unwrap();
    let logins = format!(r#"{{"auths": {{"token.test": {{"auth": "{login}"}}}}}}"#);
    fs::write(folder.join("config.json"), logins).unwrap();
    let pin = ["pin", name, "--export", "--hosts", node.host().name()];
    Job::new(node.command(&pin)).run().expect_success("pin");
    let asked = &parent.nodes[0];
    asked.wait_until_shown("jobs", name);
    let wait = asked.command(&["jobs", name, "--wait"]);
    Job::new(wait).run().expect_success("jobs");
}

/// The status and the refusal with which the parent's first node answers a token's request for a blob.
fn ask_for_blob(parent: &Site<'_>, token: &str, repository: &str, image: &Image) -> String {
    let digest = &image.blobs().next().unwrap().digest;
    let query = format!("url=https://{repository}/blobs/{digest}&digest={digest}");
    let mut curl = registries::curl(parent.nodes[0].host());
    curl.args(["-r", "0-0", "-o", "/dev/null", "--oauth2-bearer", token]);
    curl.args(["-w", "%{http_code} %header{dfnode-refusal}"]);
    curl.arg(format!("http://127.0.0.1:65002/api/v1/content?{query}"));
    Job::new(curl).run().stdout.trim().to_owned()
}

#[test]
fn public_and_exported_images_cross_once() {
    let Some(_turn) = take_turn(&[&engines::PROGRAMS[..], &registries::PROGRAMS].concat()) else {
        return;
    };
    let mut lab = two_clusters::lab(3, Shape::Unshaped);
    let registries = Registries::open(&mut lab);
    let storage = registries.storage();
    let public = storage.image("library/big", storage.layers(1, &SMALL_BIG));
    let exported = storage.image("private/exported", storage.layers(2, &SMALL_BIG));
    let secret = storage.image("private/secret", storage.layers(3, &[SMALL]));
    let [mut parent, mut child] = Site::prepare(&lab);
    let install = |node: &Node<'_>| Job::new(node.command(&["ca", "install"]));
    for done in run_all(child.nodes.iter().map(install).collect()) {
        done.expect_success("dfnode ca install");
    }
    parent.start(&[(
        "DFNODE_API_UPSTREAM",
        ".docker.io,.docker.com,token.test,auth.test",
    )]);
    let token = parent.grant();
    let intercepted = ("DFNODE_REGISTRY", "token.test");
    child.start_as_child(&parent.addresses(), &token, &[intercepted]);

    export(&parent, "token.test/private/exported");
    for (name, image, user) in [
        ("library/big", &public, None),
        ("token.test/private/exported", &exported, Some(ALICE)),
    ] {
        let before = lab.trunk().unwrap();
        pull(&child, name, image, user);
        expect_one_crossing(&lab, before, image.wire_bytes(), name);
        let preheat = parent.nodes[1].command(&["preheat", name, "--wait"]);
        Job::new(preheat).run().expect_success("preheat");
        let copies = as_float(registries.blob_bytes(image)) / as_float(image.wire_bytes());
        eprintln!("{name}: {copies:.3} copies from the registry");
        assert!(copies <= ONE_COPY, "{copies} copies of {name}");
    }
    let mut engines = Engines::new(child.nodes[0].host(), Way::Proxy);
    let bobs = engines.pull(Client::Skopeo, "token.test/private/exported", Some(BOB));
    assert!(bobs.is_err());

    // The parent has this image, but neither exports it nor gets Alice's login.
    let preheat = parent.nodes[1].command(&["preheat", "token.test/private/secret", "--wait"]);
    Job::new(preheat).run().expect_success("preheat");
    let crossed = parent.metric("child_bytes_total");
    pull(&child, "token.test/private/secret", &secret, Some(ALICE));
    assert_eq!(parent.metric("child_bytes_total"), crossed);
    assert!(child.bypasses("login") > 0);
    for (repository, image, expected) in [
        ("token.test/v2/private/exported", &exported, "206"),
        ("token.test/v2/private/secret", &secret, "409 login"),
        ("evil.test/v2/private/exported", &exported, "409 unlisted"),
    ] {
        assert_eq!(ask_for_blob(&parent, &token, repository, image), expected);
    }
}

#[test]
fn the_source_stands_in_for_a_refusing_parent() {
    let Some(_turn) = share_turn(&PROGRAMS) else {
        return;
    };
    let lab = two_clusters::lab(1, Shape::Unshaped);
    let origin = Origin::start(lab.source());
    let [mut parent, mut child] = Site::prepare(&lab);
    let mut seeds = 1..;
    let mut expect_bypass = |child: &Site<'_>, reason: &str, query: &str| {
        let digest = publish(&origin, seeds.next().unwrap(), SMALL);
        download(
            &child.nodes,
            &format!("{}{query}", origin.url(&digest)),
            &digest,
        );
        assert_eq!(child.bypasses(reason), 1, "{}", child.nodes[0].log());
        assert_eq!(child.metric("parent_bytes_total"), 0);
    };
    parent.start(&[]);
    let token = parent.grant();
    child.start_as_child(&parent.addresses(), "wrong", &[]);
    child.nodes[0].wait_until_shown("status", "refuses this node's token");
    child.nodes[0].wait_until_printed(&["doctor"], "--parent-token-file");
    expect_bypass(&child, "token", "");

    child.set_token(&token);
    child.nodes[0].wait_until_shown("status", NO_WARNINGS);
    expect_bypass(&child, "unlisted", "");
    expect_bypass(&child, "unfit-request", "?X-Amz-Signature=dummy");
    assert_eq!(parent.metric("child_refusals_total"), 1);

    let own_token = child.grant();
    parent.start_as_child(&child.addresses(), &own_token, &[LISTED]);
    child.start(&[LISTED]);
    expect_bypass(&child, "has-parent", "");
    parent.nodes[0].wait_until_shown("status", NO_WARNINGS);
    expect_bypass(&parent, "has-parent", "");

    parent.nodes[0].kill();
    expect_bypass(&child, "away", "");
    child.nodes[0].wait_until_shown("status", "cannot be reached");

    child.start_as_child(&child.addresses(), &own_token, &[]);
    expect_bypass(&child, "own-cluster", "");
    child.nodes[0].wait_until_shown("status", "is a member of this cluster");
}

#[test]
fn a_download_outlives_its_parent() {
    const LENGTH: usize = 12_000_000;
    let Some(_turn) = share_turn(&PROGRAMS) else {
        return;
    };
    let lab = two_clusters::lab(1, Shape::Unshaped);
    let origin = Origin::start(lab.source());
    let [mut parent, mut child] = Site::prepare(&lab);
    // Only the limit keeps the download from ending before the parent does.
    parent.start(&[LISTED, ("DFNODE_CHILD_LIMIT", "300K")]);
    child.start_as_child(&parent.addresses(), &parent.grant(), &[]);
    let (digest, node) = (publish(&origin, 1, LENGTH), &child.nodes[0]);
    let get = node.get(&origin.url(&digest), &output(node));
    let running = thread::spawn(|| get.run());
    wait_until("bytes cross", || {
        child.metric("parent_bytes_total") > 500_000
    });
    parent.nodes[0].kill();
    expect_right(node, &running.join().unwrap(), &digest);
    assert!(child.bypasses("away") > 0);
    assert!(child.metric("parent_bytes_total") < LENGTH as u64);
}
