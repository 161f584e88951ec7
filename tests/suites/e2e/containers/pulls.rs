//! Pulls through the node: the same images as without it, read once from the registries.

use dfnode_tests::engines::{self, Client, Engines, Way};
use dfnode_tests::images::{REFUSED, TestImages, expected};
use dfnode_tests::lab::{Job, Lab, Shape, run_all, share_turn};
use dfnode_tests::proxy_nodes;
use dfnode_tests::registries::{self, ALICE, Image, Registries, User};
use dfnode_tests::sizes::skips_long_form;
use dfnode_tests::tables::first_or_all;

use super::pass_through;

/// The bytes that a registry sends to prove that it holds a layer cached from another registry.
const PROOF_BYTES: u64 = 3 * 4096;

fn programs() -> Vec<&'static str> {
    [&engines::PROGRAMS[..], &registries::PROGRAMS].concat()
}

/// Pulls, and panics unless `client` ends up with `image`.
fn pull(engines: &mut Engines<'_>, client: Client, name: &str, image: &Image, user: Option<User>) {
    let got = engines.pull(client, name, user);
    let got = got.unwrap_or_else(|done| panic!("{client:?} of {name}: {done:#?}"));
    assert_eq!(got, expected(client, image), "{client:?} of {name}");
}

#[test]
fn all_engines_share_one_copy_through_the_proxy() {
    let Some(_turn) = share_turn(&programs()) else {
        return;
    };
    let mut lab = Lab::new(3, Shape::Unshaped, Shape::Unshaped);
    let registries = Registries::open(&mut lab);
    let images = TestImages::fill(&registries);
    let _cluster = proxy_nodes::start(&lab, &[]);
    for host in &lab.hosts()[..2] {
        let mut engines = Engines::new(host, Way::Proxy);
        for client in first_or_all(Client::ALL) {
            for (name, image, user) in images.pulls_of(client) {
                pull(&mut engines, client, name, image, user);
            }
            for (name, user) in REFUSED {
                let got = engines.pull(client, name, user);
                assert!(got.is_err(), "{client:?} of {name} by {user:?}: {got:?}");
            }
        }
    }
    let mut mirrored = Engines::new(&lab.hosts()[2], Way::Mirror);
    for client in first_or_all([
        Client::Docker,
        Client::Podman,
        Client::Buildah,
        Client::Skopeo,
    ]) {
        pull(&mut mirrored, client, "library/one", &images.library, None);
    }
    for client in first_or_all([Client::Cri, Client::Ctr]) {
        for (name, image, user) in [
            ("registry.test/test/big", &images.big, None),
            ("registry.test/test/multi", &images.multi, None),
            ("token.test/private/secret", &images.private, Some(ALICE)),
            ("redir.test/test/one", &images.one, None),
            ("library/one", &images.library, None),
        ] {
            pull(&mut mirrored, client, name, image, user);
        }
    }
    // Every node requests one content proof from each additional registry of an image.
    for (name, image, further) in [
        ("one", &images.one, 1),
        ("big", &images.big, 0),
        ("many", &images.many, 0),
        ("multi", &images.multi, 0),
        ("private", &images.private, 1),
        ("library", &images.library, 0),
    ] {
        let proofs = PROOF_BYTES * lab.hosts().len() as u64 * further;
        let most = image.wire_bytes() * 102 / 100 + proofs;
        let sent = registries.blob_bytes(image);
        assert!(
            sent <= most,
            "{sent} bytes of {name} were read, {most} are one copy and the proofs"
        );
    }
}

#[test]
fn non_pull_requests_work_through_the_proxy() {
    let Some(_turn) = share_turn(&[&programs()[..], &["openssl"]].concat()) else {
        return;
    };
    let mut lab = Lab::new(1, Shape::Unshaped, Shape::Unshaped);
    let registries = Registries::open(&mut lab);
    let images = TestImages::fill(&registries);
    let _cluster = proxy_nodes::start(&lab, &[]);
    pass_through::check_all(&lab, Way::Proxy, &registries, &images);
}

#[test]
fn concurrent_pulls_cost_the_registry_one_copy() {
    let Some(_turn) = share_turn(&programs()) else {
        return;
    };
    let mut lab = Lab::new(3, Shape::Mbit(100), Shape::Mbit(100));
    let registries = Registries::open(&mut lab);
    let images = TestImages::fill(&registries);
    let _cluster = proxy_nodes::start(&lab, &[]);
    let mut all: Vec<_> = lab
        .hosts()
        .iter()
        .map(|host| Engines::new(host, Way::Proxy))
        .collect();
    let before = lab.source().counters();
    let name = "registry.test/test/big";
    let pulls = all
        .iter_mut()
        .map(|engines| Job::new(engines.docker().command(&["pull", "--quiet", name])));
    let pulls = pulls.collect();
    for (done, host) in run_all(pulls).iter().zip(lab.hosts()) {
        done.expect_success(host.name());
    }
    for engines in &mut all {
        assert_eq!(engines.docker().id(name).unwrap(), images.big.id());
    }
    let (read, one_copy) = (registries.blob_bytes(&images.big), images.big.wire_bytes());
    assert!(
        read <= one_copy * 102 / 100,
        "{read} bytes were read, {one_copy} are one copy"
    );
    // Manifests, handshakes and headers are on the link as well.
    let sent = lab.source().counters().since(before).sent_bytes;
    assert!(
        sent < images.big.wire_bytes() * 115 / 100,
        "the link carried {sent} bytes for an image of {}",
        images.big.wire_bytes()
    );
}

#[test]
fn only_mirror_clients_fall_back_without_a_node() {
    // No node takes part, so this tests only the engines.
    if skips_long_form() {
        return;
    }
    let Some(_turn) = share_turn(&programs()) else {
        return;
    };
    let mut lab = Lab::new(2, Shape::Unshaped, Shape::Unshaped);
    let registries = Registries::open(&mut lab);
    let images = TestImages::fill(&registries);
    let mut proxied = Engines::new(&lab.hosts()[0], Way::Proxy);
    let mut mirrored = Engines::new(&lab.hosts()[1], Way::Mirror);
    for client in Client::ALL {
        let refused = proxied.pull(client, "registry.test/test/one", None);
        let refused = refused.expect_err("nothing listens where the engine was sent");
        let told = format!("{}{}", refused.stdout, refused.stderr);
        assert!(told.contains("connection refused"), "{client:?}: {told}");
        let name = match client {
            Client::Ctr | Client::Cri => "registry.test/test/one",
            Client::Docker | Client::Podman | Client::Skopeo | Client::Buildah => "library/one",
        };
        let image = if name == "library/one" {
            &images.library
        } else {
            &images.one
        };
        pull(&mut mirrored, client, name, image, None);
    }
}
