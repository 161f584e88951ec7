//! `dfnode block`.

use dfnode_tests::files::noise;
use dfnode_tests::servers::counting::Resource;
use dfnode_tests::wait::wait_until;

use crate::fixture::{Cluster, REFUSED};

#[test]
fn a_block_removes_interrupts_and_refuses() {
    let cluster = Cluster::start(&[""; 2]);
    let [first, second] = cluster.each();
    let leak = cluster.source.publish("leak", b"secret");
    let slow = Resource::file(&noise(1, 30_000_000)).slowly(100_000);
    let slow = cluster.source.put("slow", &slow);
    first.ok(&["pin", &leak, "--hosts", "all", "--wait"]);
    first.ok(&["block", &leak, "--reason", "it holds a password"]);
    wait_until("the removal, in spite of the pin", || {
        first.tasks() + second.tasks() == 0
    });
    let refused = second.run(&["get", &format!("{leak}?again"), "-o", "got"]);
    assert!(
        refused.code == REFUSED && refused.stderr.contains("it holds a password"),
        "{refused:#?}"
    );
    let (status, body) = second.through_proxy(&leak, &[]);
    assert!(
        status == 403 && body.ends_with("it holds a password\n"),
        "{status} {body}"
    );
    second.wait_for_line(&["jobs", &leak], &["refuses it"]);
    second.ok(&["unblock", &leak]);
    second.get(&leak);

    let mut slow = second.spawn(&["get", &slow, "-o", "got"]);
    wait_until("the slow download", || {
        second.figure("downloads") == 1 && second.tasks() == 2
    });
    first.ok(&["block", "source.test"]);
    assert_eq!(slow.wait().code(), REFUSED, "{}", slow.log());
    wait_until("the removal of the source's files", || {
        first.tasks() + second.tasks() == 0
    });
}
