//! A public folder during an outage, after users have read it in packs with a key.

use super::folder::{Folder, URL, get_as};
use crate::fixture::{Cluster, Node};

fn read_with_key(nodes: &[&Node]) {
    for node in nodes {
        get_as(node, Some("ann"), &[URL, "-o", "anns"]).expect_success("get");
    }
}

#[test]
fn a_private_pack_hides_no_public_pin() {
    for is_key_first in [false, true] {
        let cluster = Cluster::start(&["", "", ""]);
        let ([a, b, c], folder) = (cluster.each(), Folder::new(&cluster, &[]));
        if is_key_first {
            read_with_key(&[a, b, c]);
        }
        let hosts = format!("{},{}", a.name(), b.name());
        a.ok(&["pin", URL, "--anonymous", "--hosts", &hosts, "--wait"]);
        read_with_key(&[a, b, c]);
        folder.store.switch_off();
        for node in [c, b] {
            folder.get(node, None, "out");
        }
    }
}
