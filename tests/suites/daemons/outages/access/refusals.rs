//! A refusal ends kept access, however the caller has spelt its request.

use dfnode_tests::wait::wait_until;

use crate::fixture::{Cluster, Node};
use crate::outages::commit;
use crate::outages::kept::{SETTINGS, TOKEN, expect_nothing, load, run};

const MODEL: &str = "team/private";
const OTHER: &str = "team/other";
/// The ways to ask the hub for `team/NAME`: commands, and requests to the proxy. `UPPER` is the name in capitals.
const WAYS: [&str; 15] = [
    "get hf://TEAM/UPPER/config.json -o -",
    "get hf://former/NAME/config.json -o -",
    "get hf://team/NAME/config.json -o - --source-only",
    "get http://hub.test/team/NAME/resolve/main/config.json -o - -H",
    "get http://HUB.test.:80/%74eam/UPPER/resolve/main/config.json -o - -H",
    "get http://hub.test/former/NAME/resolve/main/config.json -o - -H",
    "preheat hf://Team/NAME/config.json --wait",
    "preheat http://hub.test/team/NAME/resolve/main/config.json --wait -H",
    "GET /hf/Team/UPPER/resolve/main/config.json",
    "GET /hf/%74eam/NAME/resolve/main/config.json",
    "GET /hf/team/NAME/resolve/main/config.json?other=1",
    "GET /hf/NAME/resolve/main/config.json",
    "GET http://hub.test/team%2FNAME/resolve/main/config.json",
    "POST /hf/team/NAME/resolve/main/config.json",
    // A revoked token is refused everywhere.
    "GET /hf/team/other/resolve/main/config.json?other=1",
];

fn expect_refusal(node: &Node, way: &str) {
    let way = way.replace("NAME", "private").replace("UPPER", "PRIVATE");
    let mut words: Vec<_> = way.split(' ').collect();
    let login = format!("Bearer {TOKEN}");
    if let [method @ ("GET" | "POST"), target] = words[..] {
        let response = node.ask_proxy(method, target, &[("authorization", &login)]);
        assert_eq!(response.status(), 401, "{way}");
    } else {
        let header = format!("Authorization: {login}");
        words.extend(way.ends_with("-H").then_some(header.as_str()));
        let done = run(node, TOKEN, &words);
        let said = format!("{}{}", done.stdout, done.stderr);
        assert!(
            done.code != Some(0) && said.contains("401"),
            "{way}: {said}"
        );
    }
}

#[test]
#[expect(clippy::print_stderr, reason = "a failed test shows its steps")]
fn every_way_of_refusal_ends_the_access() {
    let cluster = Cluster::start(&[SETTINGS; 3]);
    let ([first, second, _], hub) = (cluster.each(), &cluster.source.hub);
    let accept = |token: &str| {
        for model in [MODEL, OTHER] {
            hub.make_private(model, token);
        }
    };
    commit(&cluster, MODEL, 1);
    commit(&cluster, OTHER, 2);
    accept(TOKEN);
    for target in [
        &["hf://team/other"][..],
        &["hf://team/private", "--keep-access=1h"],
    ] {
        let args = [&["pin", "--hosts=all", "--wait"], target].concat();
        run(first, TOKEN, &args).expect_success("pin");
    }
    for way in WAYS {
        eprintln!("{way}");
        accept(TOKEN);
        wait_until("the acceptance's note", || {
            load(first, MODEL, TOKEN).unwrap();
            hub.fail_with(503);
            let is_served = load(first, MODEL, TOKEN).is_ok();
            hub.switch_on();
            is_served
        });
        accept("another");
        expect_refusal(second, way);
        hub.fail_with(503);
        expect_nothing(first, MODEL, TOKEN);
        hub.switch_on();
    }
}
