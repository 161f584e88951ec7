//! The responses that [`baseline`] measures are the same through dfnode, regardless of earlier pulls.

mod baseline;
mod secrets;

use std::collections::BTreeSet;
use std::fs;

use dfnode_tests::images::TestImages;
use dfnode_tests::lab::{Host, Lab, Shape, share_turn};
use dfnode_tests::proxy_nodes;
use dfnode_tests::registries::{self, Registries, basic_header};

use self::baseline::{GUARDED, Requester, Route, Table};
use self::secrets::Capture;

/// The shortest run of the private blob's bytes that counts as a leak.
const RUN_BYTES: usize = 16;

/// Sends the requests through the node of `host`, and compares the responses with the direct ones.
fn expect_same(host: &Host, routes: &[Route], images: &TestImages, direct: &Table, when: &str) {
    for route in routes {
        let requester = Requester {
            host,
            route: *route,
        };
        let table = requester.table(&GUARDED, images);
        let differing: Vec<_> = direct
            .iter()
            .filter(|(row, answer)| table.get(*row) != Some(answer))
            .map(|(row, answer)| {
                format!(
                    "{row}\n  direct {answer:?}\n  {route:?} {:?}",
                    table.get(row)
                )
            })
            .collect();
        assert!(
            differing.is_empty(),
            "{when}, on {}, {} rows differ:\n{}",
            host.name(),
            differing.len(),
            differing.join("\n")
        );
    }
}

/// Requests Alice's blob from the attacker's registry in several ways, and checks that none of it leaks.
fn expect_nothing_for_the_attacker(
    host: &Host,
    images: &TestImages,
    registries: &Registries,
    when: &str,
) {
    let digest = &images.private.layers[0].blob.digest;
    let secret = registries.storage().read(digest);
    let runs: BTreeSet<&[u8]> = secret
        .as_chunks::<RUN_BYTES>()
        .0
        .iter()
        .map(|it| &it[..])
        .collect();
    for route in [Route::Proxy, Route::Mirror] {
        let requester = Requester { host, route };
        for path in [
            format!("/v2/any/thing/blobs/{digest}"),
            // Try to select another registry through the query.
            format!("/v2/private/secret/blobs/{digest}?ns=token.test"),
            format!("/v2/private/secret/blobs/{digest}?ns=evil.test&ns=token.test"),
        ] {
            for more in [&[][..], &["--range", "0-65535"], &["--range", "100000-"]] {
                for credential in [None, Some(basic_header("mallory", "mallory"))] {
                    requester.ask("evil.test", &path, credential.as_deref(), more);
                    let body = fs::read(host.dir().join("body")).unwrap();
                    // The attacker's own zeros are the usual answer, and the search is slow.
                    if body == vec![0; body.len()] {
                        continue;
                    }
                    let leaked = body.windows(RUN_BYTES).find(|run| runs.contains(run));
                    assert!(
                        leaked.is_none(),
                        "{when}, {route:?} {path} {more:?} on {} gave away the secret",
                        host.name()
                    );
                }
            }
        }
    }
}

#[test]
fn nodes_refuse_whatever_the_registry_refuses() {
    let Some(_turn) = share_turn(&[&registries::PROGRAMS[..], &["curl", "tcpdump"]].concat())
    else {
        return;
    };
    let mut lab = Lab::new(2, Shape::Unshaped, Shape::Unshaped);
    let registries = Registries::open(&mut lab);
    let images = TestImages::fill(&registries);
    let [first, second] = lab.hosts() else {
        unreachable!()
    };
    let direct = Requester {
        host: first,
        route: Route::Direct,
    }
    .table(&GUARDED, &images);
    let captures: Vec<_> = lab.hosts().iter().map(Capture::start).collect();
    let cluster = proxy_nodes::start(&lab, &[("DFNODE_LOG_LEVEL", "trace")]);
    let attack = |host, when| expect_nothing_for_the_attacker(host, &images, &registries, when);
    attack(first, "before anybody pulled");
    let both = [Route::Proxy, Route::Mirror];
    expect_same(
        first,
        &both,
        &images,
        &direct,
        "at first, and after the attacker's zeros",
    );
    attack(first, "after Alice pulled here");
    expect_same(
        first,
        &[Route::Proxy],
        &images,
        &direct,
        "after Alice pulled here",
    );
    attack(second, "after Alice pulled elsewhere");
    expect_same(
        second,
        &both,
        &images,
        &direct,
        "after Alice pulled elsewhere",
    );
    secrets::expect_none(&cluster, &captures, &registries.secrets());
}
