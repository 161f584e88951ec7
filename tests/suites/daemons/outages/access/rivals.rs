//! Hosts that are refused at the same moment still agree on the public files of a pin.

use std::thread;

use dfnode_testkit::skip::postpone_until_alone;
use dfnode_tests::wait::wait_until;

use super::world::World;
use crate::fixture::{Node, Permissions, Readers};
use crate::outages::kept::{TOKEN, run};

/// Each is a further chance for two refusals of which neither knows the other.
const MODELS: usize = 16;

fn fetch(node: &Node, model: &str, file: &str) -> Result<Vec<u8>, u16> {
    node.fetch(&format!("/hf/{model}/resolve/main/{file}"), &[])
}

#[test]
fn a_pin_right_after_two_refusals_serves_on_all_hosts() {
    // A note has only so long to reach the other host.
    postpone_until_alone();
    let world = World::start();
    let (nodes, hub) = (&world.cluster.nodes, &world.cluster.source.hub);
    let models: Vec<_> = (0..MODELS).map(|it| format!("team/{it}")).collect();
    let refuse_and_pin = |model: &str| {
        hub.commit(model, &[("open", model.as_bytes()), ("gated", b"secret")]);
        let permissions = Permissions {
            gated: Some(true),
            files: [("gated", Readers::Tokens(vec![TOKEN]))].into(),
            ..Permissions::default()
        };
        hub.set_permissions(model, permissions);
        thread::scope(|scope| {
            for node in nodes {
                scope.spawn(|| assert_eq!(fetch(node, model, "gated"), Err(401)));
            }
        });
        let url = format!("hf://{model}");
        let pin = ["pin", &url, "--include=open", "--hosts=all", "--wait"];
        run(&nodes[0], "", &pin).expect_success("pin");
    };
    thread::scope(|scope| {
        for model in &models {
            scope.spawn(|| refuse_and_pin(model));
        }
    });
    world.wait_until_quiet(&models.iter().map(String::as_str).collect::<Vec<_>>());
    hub.fail_with(503);
    for model in &models {
        for node in nodes {
            wait_until(&format!("{model} on {}", node.name()), || {
                fetch(node, model, "open").is_ok_and(|it| it == model.as_bytes())
            });
            assert_eq!(fetch(node, model, "gated").ok(), None);
        }
    }
}
