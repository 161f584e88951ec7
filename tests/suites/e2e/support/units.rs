//! Unit tests of the support library, which has no test binary of its own.

use std::time::Duration;

use dfnode_tests::engines::cri::{field, framed};
use dfnode_tests::helper_process::arguments;
use dfnode_tests::http;
use dfnode_tests::lab::{cpu_time, owner};
use dfnode_tests::registries::{ALICE, BOB, granted};
use dfnode_tests::servers::origin::{Copies, Request, count_copies};
use serde_json::json;

#[test]
fn a_form_is_read_beside_the_query() {
    let text = "POST /token?service=a HTTP/1.1\r\nContent-Length: 31\r\n\r\n\
                scope=repository%3Aa%2Fb%3Apull";
    let request = http::Request::read(&mut text.as_bytes()).unwrap();
    assert_eq!(request.parameter("service").as_deref(), Some("a"));
    assert_eq!(
        request.parameter("scope").as_deref(),
        Some("repository:a/b:pull")
    );
}

#[test]
fn only_gets_with_a_body_count_as_copies() {
    let request = |method: &str, status, body_bytes| Request {
        path: "/file".to_owned(),
        method: method.to_owned(),
        status,
        body_bytes,
        range: String::new(),
        from: String::new(),
    };
    let log = [
        request("HEAD", 200, 0),
        request("GET", 412, 150),
        request("GET", 206, 40),
    ];
    assert_eq!(
        count_copies(&log, "/file"),
        Copies {
            gets: 1,
            body_bytes: 40
        }
    );
    assert_eq!(count_copies(&log, "/other"), Copies::default());
}

#[test]
fn the_owner_is_the_pid_in_the_name() {
    assert_eq!(owner("dfnode-e2e-4711-0-peer-a"), Some("4711"));
    assert_eq!(owner("docker-4711"), None);
}

#[test]
fn cpu_time_is_parsed_despite_odd_process_names() {
    let stat = "42 (a) b (c)) S 1 42 42 0 -1 4194560 1 0 0 0 150 50 0 0 20 0 1 0 1";
    assert_eq!(cpu_time(stat), Duration::from_secs(2));
}

#[test]
fn only_alice_may_push_or_pull_private_images() {
    let pull = |name: &str| format!("repository:{name}:pull,push");
    let actions = |user, name: &str| granted(user, &pull(name)).unwrap()["actions"].clone();
    assert_eq!(actions(Some(ALICE), "private/a"), json!(["pull", "push"]));
    assert_eq!(actions(Some(BOB), "private/a"), json!([]));
    assert_eq!(actions(None, "test/a"), json!(["pull"]));
}

#[test]
fn a_message_gets_grpc_framing() {
    assert_eq!(
        framed(&field(1, b"ab")),
        [0, 0, 0, 0, 4, 0x0a, 2, b'a', b'b']
    );
}

#[test]
#[should_panic(expected = "no helper process is named")]
fn an_unknown_name_fails_the_parent() {
    arguments("no_such_function");
}
