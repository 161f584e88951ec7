//! Scripts written for Dragonfly's `dfget`, run by a shell against a link to the binary.

use std::fs;
use std::os::unix::fs::symlink;

use dfnode_tests::binary::dfnode_path;
use dfnode_tests::checks::expect_copies;
use dfnode_tests::cluster::{Cluster, Node, Options};
use dfnode_tests::files::noise;
use dfnode_tests::lab::{Finished, Job, Lab, Shape, share_turn};
use dfnode_tests::servers::origin::Origin;

/// Runs `script` in the folder of the node's host; every command must succeed. `$WWW` is the source's folder, and
/// `exits CODE COMMAND` expects a failure.
fn run(node: &Node<'_>, origin: &Origin, script: &str) -> Finished {
    let home = node.host().dir();
    if !home.join("dfget").exists() {
        symlink(dfnode_path(), home.join("dfget")).unwrap();
    }
    let prelude = r#"cd; PATH=$HOME:$PATH
        exits() { want=$1; got=0; shift; "$@" || got=$?; [ $got = $want ]; }
        sum() { $1sum < $WWW/file | cut -d' ' -f1; }"#;
    let mut shell = node.host().command("env");
    shell.args(["-i", "PATH=/usr/bin:/bin"]);
    for (name, path) in [
        ("HOME", home),
        ("DFNODE_DATA", node.data()),
        ("WWW", &origin.file("")),
    ] {
        shell.arg(format!("{name}={}", path.display()));
    }
    shell.args(["sh", "-ec", &format!("{prelude}\n{script}")]);
    let done = Job::new(shell).run();
    done.expect_success(script);
    done
}

#[test]
fn scripts_of_all_versions_share_one_copy() {
    let Some(_turn) = share_turn(&["nginx"]) else {
        return;
    };
    let lab = Lab::new(3, Shape::Unshaped, Shape::Unshaped);
    let origin = Origin::start(lab.source());
    origin.publish("file", &noise(1, 1_000_000));
    let cluster = Cluster::start(&lab);
    let scripts = [
        (
            "dfget -u 'http://source.test/file?k=1' -o new/f -m $(sum md5) -i x -f 'k&s' --locallimit 20M -e 5m \
             --node 127.0.0.1:8002=1 --node 127.0.0.2 --notbs -b",
            "--node",
            "s length:1000000 reason:0\n",
        ),
        (
            "dfget 'http://source.test/file?k=2' -O new/f --digest sha256:$(sum sha256) --tag x --filter 'k&s' \
             --ratelimit 0 --timeout 0 --workhome /nowhere",
            "--workhome",
            "download success: true",
        ),
        (
            "DFGET_TAG=x dfget 'http://source.test/file?k=3' -O new/f --digest sha512:$(sum sha512) --overwrite \
             --filtered-query-param k --filtered-query-param=s -e /nowhere.sock -p 6 -l info --piece-length 4mib",
            "--piece-length",
            "download success: true",
        ),
    ];
    for (node, (script, ignored, result)) in cluster.nodes().iter().zip(scripts) {
        let done = run(node, &origin, &format!("{script}; cmp new/f $WWW/file"));
        assert_eq!(done.stderr.matches(ignored).count(), 1, "{done:#?}");
        assert!(done.stdout.contains(result), "{done:#?}");
    }
    expect_copies(origin.copies("file"), 1_000_000, 1.01);
}

#[test]
fn flags_that_decide_the_result_are_honoured() {
    let Some(_turn) = share_turn(&["nginx"]) else {
        return;
    };
    let lab = Lab::new(1, Shape::Unshaped, Shape::Unshaped);
    let origin = Origin::start(lab.source());
    origin.publish("file", b"123456789");
    origin.publish("browser.page", b"for browsers");
    let cluster = Cluster::start(&lab);
    let script = r#"set -x; url=http://source.test/file; echo old > f
        for kind in md5 sha1 sha256 sha512; do
            exits 5 dfget $url -O f --digest $kind:$(sum $kind | tr 0-9 1-90)
            dfget $url -O $kind --digest $kind:$(sum $kind)
        done
        exits 5 dfget $url -O f --digest crc32:1
        exits 1 dfget $url -O f --overwrite=false
        exits 2 dfget $url -O f --range 2-4 --original-offset
        exits 8 dfget -u https://source.test:8443/file -o f --insecure
        [ "$(cat f)" = old ]
        dfget $url -O f --digest crc32:3421780262 -p source
        dfget $url -O f --digest crc32:cbf43926
        [ "$(dfget $url -O /dev/stdout -H 'Range: bytes=2-4')" = 345 ]
        [ "$(dfget -u http://source.test/chosen/page -o - --header 'User-Agent: Mozilla')" = 'for browsers' ]
        dfget -u https://source.test/file --cacerts $WWW/../untrusted.pem,$WWW/../ca.pem
        cmp file $WWW/file
        dfget version | grep dfnode
        [ "$(dfget --help | head -n 1)" = Examples: ]"#;
    run(&cluster.nodes()[0], &origin, script);
}

#[test]
fn a_folder_is_downloaded_through_index_pages() {
    let Some(_turn) = share_turn(&["nginx"]) else {
        return;
    };
    let lab = Lab::new(1, Shape::Unshaped, Shape::Unshaped);
    let origin = Origin::start(lab.source());
    fs::create_dir_all(origin.file("tree/sub/deep")).unwrap();
    for name in ["a.bin", "b & ü%.txt", "sub/c.bin", "sub/deep/d.txt"] {
        fs::write(origin.file("tree").join(name), name).unwrap();
    }
    let mut node = Node::new(&lab.hosts()[0], Options::default());
    run(
        &node,
        &origin,
        "dfget -r http://source.test/tree/sub/deep/; diff -r deep $WWW/tree/sub/deep",
    );
    node.start_and_wait();
    let script = r#"set -x; url=http://source.test/tree
        dfget -r $url -O out; diff -r out $WWW/tree
        list() { echo $(dfget -rl $url/ "$@"); }
        [ "$(list --level 2 --reject-regex txt)" = '/a.bin /sub/c.bin' ]
        [ "$(list --level 1 --accept-regex bin)" = /a.bin ]
        [ "$(list -I 'a.*' -I sub/deep/)" = '/a.bin /sub/deep/d.txt' ]
        exits 1 dfget -r $url -O none --max-files 3
        exits 1 dfget -r $url -O none -I missing
        exits 4 dfget -r $url/missing -O none
        [ ! -e none ]
        ln -s . $WWW/tree/loop
        exits 1 dfget -r $url -O once; diff -r once out"#;
    run(&node, &origin, script);
}
