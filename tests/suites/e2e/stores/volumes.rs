//! The CSI driver through its socket, without Kubernetes. `kubelet.sh` has the scripts' functions.

use std::fs;

use dfnode_testkit::sizes::full;
use dfnode_tests::cluster::{Cluster, Node, Options};
use dfnode_tests::files::noise;
use dfnode_tests::lab::{Lab, Process, Shape, Turn, share_turn};
use dfnode_tests::stores::{ENDPOINT, Kind, SECRET, Store};

/// Each host keeps its mounts in a root of its own.
fn lab(hosts: usize) -> Option<(Lab, Turn)> {
    let turn = share_turn(&["python3", "setpriv", "curl"])?;
    let mut lab = Lab::new(hosts, Shape::Unshaped, Shape::Unshaped);
    lab.add_private_root("", &["other.test"]);
    Some((lab, turn))
}

fn run(store: &Store<'_>, node: &Node<'_>, script: &str) {
    let functions = include_str!("kubelet.sh");
    fs::write(node.host().dir().join("kubelet.sh"), functions).unwrap();
    store.run(node, &format!(". ./kubelet.sh\n{script}"));
}

/// Starts a driver with one capability, whose own variables have the store's credential.
fn driver(store: &Store<'_>, node: &Node<'_>, flags: &str) -> Process {
    let script = format!(
        "mkdir -p kubelet/plugins_registry
        exec setpriv --bounding-set -all,+sys_admin {} csi --kubelet-dir ~/kubelet {flags}",
        node.program().display()
    );
    let log = node.host().dir().join("driver.log");
    let driver = Process::start(&mut store.shell(node, &script), &log);
    let register = "soon call pluginregistration.Registration/GetInfo < /dev/null
        grep -aq 'CSIPlugin.*csi.dfnode.io' reply";
    run(store, node, register);
    driver
}

/// A hub with a model, and a node that has a key to it for all users. The weights are in `~/weights` too.
fn hub_and_node(lab: &Lab) -> (Store<'_>, Node<'_>) {
    let (hub, weights) = (Store::start(lab, Kind::StandIn("hf")), noise(1, 12_000_000));
    hub.put(&[("a/model", &weights), ("config", b"one"), ("empty", b"")]);
    let host = &lab.hosts()[0];
    fs::write(host.dir().join("weights"), weights).unwrap();
    let config = host.dir().join("dfnode.toml");
    let key = format!("[source.hub]\nurl = 'hf://owner'\nendpoint = '{ENDPOINT}'\nusers = ['*']");
    fs::write(&config, key).unwrap();
    let options = Options {
        run: vec![
            format!("--config={}", config.display()),
            format!("--hub-upstream={ENDPOINT}"),
            "--max-age=0s".to_owned(),
        ],
        env: vec![("HF_TOKEN".to_owned(), SECRET.to_owned())],
    };
    let node = Cluster::start_with(lab, &options).into_nodes().remove(0);
    (hub, node)
}

#[test]
fn pods_share_one_copy_that_outlasts_dfnode() {
    let Some((lab, _turn)) = lab(1) else { return };
    let (hub, mut node) = hub_and_node(&lab);
    let first = driver(&hub, &node, "--upstream source.test");
    let script = r#"
        for pod in a b b; do publish $pod source=hf://owner/open; cmp $pod/a/model weights; done
        [ $(grep -c ~/kubelet /proc/mounts) = 2 ]; [ $(ls data/volumes | wc -l) = 1 ]
        (cd a; [ "$(as_user cat config empty)" = one ]; as_user cmp a/model - < ~/weights)
        (cd data; exits 2 as_user ls volumes/*/files; exits 2 as_user ls cache/lock)
        mount -o remount,bind,rw a/; exits 1 tee a/config <<< two; exits 1 touch a/new
        publish c source=hf://owner/open 'include=a, config' exclude=config; [ "$(ls c/)" = a ]
        publish d source=hf://owner/open/a/model; cmp d/model weights
        dfnode rm --all || true; dfnode has hf://owner/open/a/model"#;
    run(&hub, &node, script);
    hub.put(&[("config", b"two")]);
    let script = r#"
        publish e source=hf://owner/open; [ "$(cat a/config e/config)" = onetwo ]
        [ $(find data -size 12000000c -printf '%i\n' | sort -u | wc -l) = 1 ]"#;
    run(&hub, &node, script);

    node.kill();
    drop(first);
    // A reboot takes the mounts. Pod b comes back, c is deleted, and the kubelet forgets d.
    let script = "cmp a/a/model weights; umount b/ c/ d/; rm -r kubelet/pods/d";
    run(&hub, &node, script);
    let second = driver(&hub, &node, "--upstream source.test");
    let script = "publish a source=hf://owner/open; unpublish c c";
    run(&hub, &node, script);
    drop(second);
    node.start_and_wait();
    let _third = driver(&hub, &node, "--upstream source.test");
    let script = r#"
        publish b source=hf://owner/open; unpublish e; [ "$(cat a/config b/config)" = onetwo ]
        dfnode config set --cluster cache-size=20M; publish c source=hf://owner/open"#;
    run(&hub, &node, script);
    hub.put(&[("a/model", &noise(2, 12_000_000))]);
    let script = "refused 14 'at most 7.63 MiB beside' x source=hf://owner/open
        unpublish a b c; soon nothing_is_left";
    run(&hub, &node, script);
}

#[test]
fn only_a_pods_own_secret_counts() {
    let Some((lab, _turn)) = lab(1) else { return };
    let (hub, node) = hub_and_node(&lab);
    let first = driver(&hub, &node, "--upstream source.test");
    let script = r"
        HF_TOKEN= dfnode get hf://owner/gated/config; echo $HF_TOKEN > token
        for model in gated private; do
            publish $model source=hf://owner/$model HF_TOKEN=$HF_TOKEN$'\n'; cmp $model/a/model weights
            refused 7 'needs a nodePublishSecretRef.*HF_TOKEN' x source=hf://owner/$model HF_TOKEN_PATH=~/token
            refused 7 'check HF_TOKEN' x source=hf://owner/$model HF_TOKEN=wrong
        done
        publish open source=hf://owner/open
        refused 7 other.test.*--upstream x source=hf://owner/open HF_ENDPOINT=http://other.test:9000
        refused 3 file:// x source=file://$HOME/token
        refused 3 'needs a .source' x source=app:1
        refused 3 'has .sorce' x sorce=hf://owner/open
        refused 5 'no matching file' x source=hf://owner/open include=none
        refused 3 kubelet-dir ../x source=hf://owner/open
        exits 12 call csi.v1.Node/NodeStageVolume < /dev/null; exits 3 call csi.v1.Node/NodePublishVolume <<< garbage
        exits 1 grep -r $HF_TOKEN data ./*.log
        curl -fsS 127.0.0.1:65002/api/v1/cluster/{content,downloads} > seen; exits 1 grep owner/private seen";
    run(&hub, &node, script);

    // The hub redirects to port 9001 for the weights.
    drop(first);
    let _second = driver(&hub, &node, "--upstream source.test:9000");
    let script = "refused 3 9001.*--upstream x source=hf://owner/open
        exits 1 grep 'node is stopping' dfnode.log";
    run(&hub, &node, script);
    hub.fail_with(503);
    // The node waits for a busy hub before it uses its notes.
    if full() {
        let script = "publish later source=hf://owner/open; cmp later/a/model weights";
        run(&hub, &node, script);
    }
    let script = "
        ask x source=hf://owner/gated/config || grep -E 'still downloading|status (401|503)' said; [ ! -e x/ ]
        unpublish gated private open later x; soon nothing_is_left";
    run(&hub, &node, script);
}

#[test]
fn a_folders_download_outlives_the_call() {
    let Some((lab, _turn)) = lab(1) else { return };
    let store = Store::start(&lab, Kind::StandIn("oss"));
    store.put(&[("set/large", &noise(1, 20_000_000)), ("set/small", b"one")]);
    let cluster = Cluster::start(&lab);
    let node = &cluster.nodes()[0];
    let _driver = driver(&store, node, &format!("--upstream {}", lab.source().v4()));
    let script = r"
        dfnode config set --cluster cache-size=10M
        refused 14 'has 19.07 MiB.* at most 9.54 MiB.*cache-size' x source=$URL/set/ $(env | grep ^OSS_)
        dfnode config unset --cluster cache-size; dfnode config set --cluster total-limit=100K
        exits 10 ask a source=$URL/set/ $(env | grep ^OSS_); grep 'still downloading: .* of 19.07 MiB.* of 2 files' said
        dfnode config unset --cluster total-limit; soon compgen -G 'data/volumes/*/users/*'
        dfnode block $URL/set/; refused 7 blocked a source=$URL/set/ $(env | grep ^OSS_); dfnode unblock $URL/set/
        publish a source=$URL/set/ $(env | grep ^OSS_)
        refused 7 OSS_ACCESS_KEY_ID x source=$URL/set/large $(wrong_key env | grep ^OSS_)";
    run(&store, node, script);
    store.put(&[("set/small", b"two")]);
    let script = r#"
        publish b source=$URL/set/ $(env | grep ^OSS_); [ "$(cat a/small b/small)" = onetwo ]
        dfnode block $URL/set/large; refused 7 blocked x source=$URL/set/ $(env | grep ^OSS_); cmp a/large b/large
        unpublish a b; soon nothing_is_left"#;
    run(&store, node, script);
}

#[test]
fn a_changing_web_folder_is_not_mixed() {
    /// Replaces a file with one of the same length when the folder is listed for the second time.
    const SERVER: &str = "
import http.server, itertools, os, pathlib
def write(name, text, date): pathlib.Path(name).write_text(text); os.utime(name, (date, date))
os.mkdir('set'); write('set/a', 'one', 1e9); write('set/b', 'one', 1e9); write('set/empty', '', 1e9)
listings = itertools.count(1)
class Handler(http.server.SimpleHTTPRequestHandler):
    def list_directory(self, path):
        if next(listings) == 2: write('set/a', 'two', 1.1e9)
        return super().list_directory(path)
http.server.ThreadingHTTPServer(('', 80), Handler).serve_forever()";
    let Some((lab, _turn)) = lab(1) else { return };
    let (store, cluster) = (
        Store::start(&lab, Kind::StandIn("s3")),
        Cluster::start(&lab),
    );
    let (mut python, folder) = (lab.source().command("env"), lab.source().dir());
    python.arg("-C").arg(folder).args(["python3", "-c", SERVER]);
    let _server = Process::start(&mut python, &folder.join("web.log"));
    let node = &cluster.nodes()[0];
    let _driver = driver(&store, node, "--upstream source.test");
    let script = r#"
        soon curl -fs source.test/set/b; refused 14 'changed during' a source=http://source.test/set/
        for pod in a b; do publish $pod source=http://source.test/set/; [ "$(cat $pod/{a,b,empty})" = twoone ]; done
        [ $(ls data/volumes | wc -l) = 1 ]"#;
    run(&store, node, script);
}

#[test]
fn listed_shares_are_mounted_as_shared() {
    let Some((lab, _turn)) = lab(2) else { return };
    let (store, cluster) = (
        Store::start(&lab, Kind::StandIn("s3")),
        Cluster::start(&lab),
    );
    let script =
        "mkdir -p ../set/{bin,none}; cd ../set; head -c 20M /dev/urandom > large; : > empty
        echo 'echo runs' > bin/run; chmod 700 bin/run; ln -s bin/run link
        dfnode share . --name team/set > ../address; dfnode share large --name team/file
        dfnode share bin --name other/set > ../other";
    run(&store, &cluster.nodes()[0], script);
    // The sharer's host has only references to the files.
    for node in cluster.nodes().iter().rev() {
        let _driver = driver(&store, node, "--share 'team/*'");
        let script = r#"
            soon publish a source=dfnode://team/set; diff -r --no-dereference a/ ../set
            (cd a; [ $(as_user sh -c ./link) = runs ])
            publish b source=$(cat ../address) include=bin; [ "$(ls b/)" = bin ]
            soon publish c source=dfnode://team/file; cmp c/file ../set/large
            for other in dfnode://other/set $(cat ../other); do refused 7 --share x source=$other; done
            unpublish a b c; soon nothing_is_left"#;
        run(&store, node, script);
    }
}
