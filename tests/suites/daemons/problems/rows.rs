//! How each kind of problem is provoked and mended.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;

use dfnode_daemon::config::{Flags, Settings};
use dfnode_daemon::key::membership;
use dfnode_daemon::node_config::node_config;
use dfnode_node::get::Role;
use dfnode_tests::files::{noise, sha256};
use dfnode_tests::servers::counting::Resource;
use dfnode_tests::wait::wait_until;
use dfnode_view::problems::ProblemKind;
use dfnode_view::problems::Severity::{Error, Warning};
use tokio_util::sync::CancellationToken;

use super::views::Views;
use crate::fixture::{Cluster, Node};

/// A failure is forgotten after this many seconds.
const MEMORY: i64 = 16 * 60;
const CONDITION: (&str, &str) = ("If-None-Match", "\"x\"");

/// A new kind does not compile without a row.
pub(super) fn of(kind: ProblemKind) -> &'static [fn(Views)] {
    match kind {
        ProblemKind::HostDown => &[vanished_host, vanished_hosts, vanished_holder],
        ProblemKind::CannotJoin => &[absent_seed],
        ProblemKind::DiskFull => &[full_disk],
        ProblemKind::FailedPulls => &[failing_registry, briefly_busy_registry],
        ProblemKind::PinLost => &[lost_pin, lost_share],
        ProblemKind::WrongClock => &[wrong_clock],
        ProblemKind::UnsafeKey => &[writable_key],
        ProblemKind::UnsharedPulls => &[bypassing_engine],
        ProblemKind::ParentUnused => &[refusing_parent],
        ProblemKind::CpuStarved => &[late_timers],
        ProblemKind::HostSilent => &[mute_member],
        ProblemKind::UpstreamDown => &[registry_down, hub_down, store_down, web_server_down],
        ProblemKind::PinShort => &[unmatched_selector, blocked_pin],
        ProblemKind::FailedDownloads => &[wrong_content],
        ProblemKind::StalledDownloads => &[halted_response],
        ProblemKind::NoRoom => &[small_cache],
        ProblemKind::SettingOverridden => &[own_setting],
        ProblemKind::FarApart => &[distant_hosts],
        ProblemKind::SlowSource => &[slow_source],
        ProblemKind::Bypass => &[bypassing_client],
        ProblemKind::TooOld => &[member_without_card],
        ProblemKind::Warning => &[shrunk_cache, harmful_setting],
    }
}

fn reload(node: &Node, settings: &str) {
    node.configure(settings);
    node.ok(&["reload"]);
}

fn restart(node: &Node, settings: &str) {
    node.stop();
    node.configure(settings);
    node.start();
}

/// Pins a file of 1 MB on the first host, and returns its URL.
fn pin(cluster: &Cluster, flags: &[&str]) -> String {
    let url = cluster.source.publish("hush", &noise(1, 1_000_000));
    cluster.nodes[0].ok(&[&["pin", &url, "--hosts=host-0", "--wait"], flags].concat());
    url
}

fn blob(cluster: &Cluster) -> String {
    cluster.source.publish(
        &format!("v2/hush/blobs/sha256:{}", sha256(b"layer")),
        b"layer",
    )
}

fn vanished_host(views: Views) {
    let cluster = Cluster::start(&[""; 2]);
    let [node, other] = cluster.each();
    other.kill();
    views.see(node, Warning, "host-1 is down", || other.start());
}

fn vanished_hosts(views: Views) {
    let cluster = Cluster::start(&[""; 3]);
    let [node, others @ ..] = cluster.each::<3>();
    others.iter().for_each(Node::kill);
    views.see(node, Error, "host-1, host-2 are down", || {
        others.iter().for_each(Node::start);
    });
}

fn vanished_holder(views: Views) {
    let cluster = Cluster::start(&[""; 2]);
    let ([node, other], url) = (cluster.each(), cluster.source.publish("file", b"data"));
    node.ok(&["pin", &url, "--hosts=2", "--wait"]);
    other.kill();
    views.see(node, Error, "host-1 is down", || other.start());
}

fn absent_seed(views: Views) {
    let cluster = Cluster::prepare(&[""; 2]);
    let [seed, node] = cluster.each();
    node.start();
    views.see(node, Error, "cannot join through", || seed.start());
}

fn full_disk(views: Views) {
    let cluster = Cluster::start(&[""]);
    let [node] = cluster.each();
    node.fill_disk(true);
    views.see(node, Error, "disk is full on host-0", || {
        node.fill_disk(false);
    });
}

fn failing_registry(views: Views) {
    let cluster = Cluster::start(&[""; 2]);
    let ([node, other], registry) = (cluster.each(), &cluster.source.registry);
    let image = registry.push("hush:1", &[b"layer"]).by_tag;
    registry.fail_with(500);
    assert!(node.pull(&image, &[]).is_err());
    assert!(
        other
            .fetch("/v2/hush/manifests/1?ns=registry.test", &[])
            .is_err()
    );
    let words = "pulls from registry.test:443 have failed: it responds with status 500";
    views.see(node, Error, words, || {
        other.wait_for_line(&["status", "--all"], &["host-0, host-1", words]);
        registry.switch_on();
        for node in [node, other] {
            node.pull(&image, &[]).unwrap();
        }
    });
}

fn briefly_busy_registry(views: Views) {
    let cluster = Cluster::start(&[""]);
    let ([node], registry) = (cluster.each(), &cluster.source.registry);
    let image = registry.push("hush:1", &[b"layer"]).by_tag;
    registry.fail_with(429);
    assert!(node.pull(&image, &[]).is_err());
    registry.switch_on();
    views.see(node, Warning, "registry.test:443 have failed", || {
        node.pull(&image, &[]).unwrap();
    });
}

fn lost_pin(views: Views) {
    let cluster = Cluster::start(&[""]);
    let ([node], url) = (cluster.each(), pin(&cluster, &[]));
    node.stop();
    fs::remove_dir_all(node.data().join("cache")).unwrap();
    node.start();
    views.see(node, Error, "is lost", || {
        node.wait_for_line(&["status", "--all"], &["the pin of", &url, "is lost"]);
        node.ok(&["pin", &url, "--hosts=host-0", "--wait"]);
    });
}

fn lost_share(views: Views) {
    let cluster = Cluster::start(&[""]);
    let [node] = cluster.each();
    fs::write(node.path("file"), noise(1, 100_000)).unwrap();
    node.ok(&["share", "file", "--name", "model", "--copy"]);
    node.ok(&["block", "dfnode://model"]);
    wait_until("the removal", || node.tasks() == 0);
    node.ok(&["unblock", "dfnode://model"]);
    views.see(node, Warning, "the share dfnode://model is lost", || {
        node.ok(&["unshare", "model"]);
    });
}

fn wrong_clock(views: Views) {
    let cluster = Cluster::start(&[""; 3]);
    let [_, other, node] = cluster.each();
    node.set_clock(-600);
    let words = "host-2: the clock of this host is 10 minutes behind";
    views.see(node, Error, words, || {
        other.wait_for_line(&["status", "--all"], &["health", " 1 problem"]);
        node.set_clock(0);
    });
}

fn writable_key(views: Views) {
    let cluster = Cluster::start(&[""]);
    let [node] = cluster.each();
    let chmod = |mode| {
        fs::set_permissions(node.path("../cluster.key"), Permissions::from_mode(mode)).unwrap();
    };
    chmod(0o620);
    views.see(node, Error, "can write the key", || chmod(0o600));
}

fn bypassing_engine(views: Views) {
    let cluster = Cluster::start(&[""]);
    let ([node], url) = (cluster.each(), blob(&cluster));
    let agent = ("User-Agent", "containerd/v2.1.0");
    node.fetch(&url, &[agent, CONDITION]).unwrap();
    views.see(node, Error, "the pulls of containerd", || {
        node.fetch(&url, &[agent]).unwrap();
        node.ok(&["status", "--check"]);
        restart(node, "");
    });
}

fn bypassing_client(views: Views) {
    let cluster = Cluster::start(&[""]);
    let [node] = cluster.each();
    node.fetch(&blob(&cluster), &[CONDITION]).unwrap();
    views.see(node, Warning, "went past the cluster", || restart(node, ""));
}

fn refusing_parent(views: Views) {
    let (parent, child) = (Cluster::start(&[""]), Cluster::prepare(&[""]));
    let ([parent], [node]) = (parent.each(), child.each());
    let (status, file) = (parent.json(&["status"]), node.path("token"));
    fs::write(&file, "wrong").unwrap();
    fs::set_permissions(&file, Permissions::from_mode(0o600)).unwrap();
    let address = status["status"].as_str().unwrap();
    node.configure(&format!(
        "upstream-direct = ['127.0.0.0/8']\nparent = ['http://{address}']\nparent-token-file = '{file}'"
    ));
    node.start();
    views.see(node, Error, "refuses this node's token", || {
        fs::write(
            &file,
            parent.ok(&["access", "grant", "child", "--role", "viewer"]),
        )
        .unwrap();
    });
}

fn late_timers(views: Views) {
    let cluster = Cluster::start(&[""]);
    let ([node], words) = (cluster.each(), "is short of processor time");
    node.set_processor_wait(50);
    views.see(node, Warning, words, || {
        assert_eq!(node.log().matches(words).count(), 1);
        node.set_processor_wait(0);
        node.set_clock(MEMORY);
    });
}

fn distant_hosts(views: Views) {
    let cluster = Cluster::prepare(&[""; 2]);
    let [node, other] = cluster.each();
    node.set_distance(40);
    cluster.start_first(2);
    let file = cluster.source.publish("file", &noise(1, 300_000));
    assert!(node.get(&file) == other.get(&file));
    views.see(node, Warning, "the groups are (host-0), (host-1)", || {
        restart(other, "zone = 'branch'");
    });
}

fn mute_member(views: Views) {
    bare_member(
        views,
        Some(r#"{"n":"host-1","v":"1"}"#),
        "host-1 did not answer",
    );
}

fn member_without_card(views: Views) {
    bare_member(views, None, "too old to report");
}

/// The second host runs a node without a daemon, which answers no question about the cluster.
fn bare_member(views: Views, card: Option<&'static str>, words: &str) {
    let cluster = Cluster::prepare(&[""; 2]);
    let [node, other] = cluster.each();
    node.start();
    let flags = Flags::isolated(vec!["--config".into(), other.path("dfnode.toml").into()]);
    let settings = Settings::load(flags.unwrap()).unwrap();
    let config = node_config(&settings, membership(&settings).unwrap(), Role::Daemon).unwrap();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let bare = runtime
        .block_on(Box::pin(dfnode_node::Node::start(config)))
        .unwrap();
    if let Some(card) = card {
        runtime.block_on(bare.handle().hooks().mesh().set_card(card.into()));
    }
    views.see(node, Warning, words, || {
        bare.handle().shutdown();
        runtime.block_on(bare.stopped());
        drop(runtime);
        other.start();
        node.wait_for_hosts(2);
    });
}

fn registry_down(views: Views) {
    let cluster = Cluster::start(&[""]);
    let ([node], registry) = (cluster.each(), &cluster.source.registry);
    let image = registry.push("app:1", &[b"layer"]).by_tag;
    node.ok(&["pin", &image, "--hosts=host-0", "--wait"]);
    registry.switch_off();
    node.pull(&image, &[]).unwrap();
    views.see(node, Warning, "registry.test:443 is down", || {
        registry.switch_on();
        node.pull(&image, &[]).unwrap();
    });
}

fn hub_down(views: Views) {
    let cluster = Cluster::start(&[""]);
    let ([node], hub) = (cluster.each(), &cluster.source.hub);
    hub.fail_with(500);
    assert!(node.load_model("team/hush", &[]).is_err());
    views.see(node, Warning, "hub.test:80 is down", || {
        hub.switch_on();
        node.run(&["get", "hf://team/hush/absent", "-o", "got"]);
    });
}

fn store_down(views: Views) {
    let cluster = Cluster::start(&[""]);
    let [node] = cluster.each();
    cluster.source.store.fail_with(500);
    assert!(node.fetch("http://hush.store.test/key", &[]).is_err());
    views.see(node, Warning, "store.test:80 is down", || {
        node.set_clock(MEMORY);
    });
}

fn web_server_down(views: Views) {
    let cluster = Cluster::start(&["max-age = '0s'"]);
    let ([node], url) = (cluster.each(), cluster.source.publish("file", b"data"));
    node.get(&url);
    cluster.source.set_reachable(false);
    node.get(&url);
    views.see(node, Warning, "source.test:80 is down", || {
        cluster.source.set_reachable(true);
        wait_until("a confirmed download", || {
            node.get(&url);
            !node.ok(&["status"]).contains("is down")
        });
    });
}

fn unmatched_selector(views: Views) {
    let labelled = "label = ['gpu=h100']";
    let cluster = Cluster::start(&[labelled]);
    let [node] = cluster.each();
    pin(&cluster, &["--label", "gpu=h100"]);
    reload(node, "");
    views.see(node, Warning, "no live host has the names", || {
        reload(node, labelled);
    });
}

fn blocked_pin(views: Views) {
    let cluster = Cluster::start(&[""]);
    let ([node], url) = (cluster.each(), pin(&cluster, &[]));
    node.ok(&["block", &url]);
    views.see(node, Warning, "which refuses it", || {
        node.ok(&["unpin", &url]);
    });
}

fn wrong_content(views: Views) {
    let cluster = Cluster::start(&[""]);
    let ([node], url) = (cluster.each(), cluster.source.publish("hush", b"data"));
    let get = ["get", &url, "-o", "got", "-H", "Authorization: Bearer x"];
    let digest = format!("--digest=sha256:{}", sha256(b"other"));
    node.run(&[&get[..], &[&digest]].concat());
    views.see(node, Warning, "failed on host-0: the content", || {
        node.ok(&get);
    });
}

fn halted_response(views: Views) {
    let cluster = Cluster::start(&[""]);
    let ([node], resume) = (cluster.each(), CancellationToken::new());
    let mut file = Resource::file(&noise(1, 1_000_000));
    file.halt = Some((500_000, resume.clone()));
    let url = cluster.source.put("hush", &file);
    let _download = node.spawn(&["get", &url, "-o", "got", "-H", "Authorization: Bearer x"]);
    views.see(node, Warning, "has made no progress", || resume.cancel());
}

fn small_cache(views: Views) {
    let cluster = Cluster::start(&["cache-size = '1M'"]);
    let ([node], layer) = (cluster.each(), noise(1, 3_000_000));
    node.pull(
        &cluster.source.registry.push("hush:1", &[&layer]).by_tag,
        &[],
    )
    .unwrap();
    views.see(node, Warning, "did not fit in the cache", || {
        restart(node, "");
    });
}

fn own_setting(views: Views) {
    let cluster = Cluster::start(&["cache-size = '1G'"]);
    let [node] = cluster.each();
    node.ok(&["config", "set", "--cluster", "cache-size=2G"]);
    views.see(node, Warning, "cache-size has no effect", || {
        reload(node, "");
    });
}

fn slow_source(views: Views) {
    let cluster = Cluster::start(&[""]);
    let [node] = cluster.each();
    let url = cluster
        .source
        .put("slow", &Resource::file(&noise(1, 32 << 20)).slowly(100_000));
    let download = node.spawn(&["get", &url, "-o", "got"]);
    views.see(node, Warning, "source.test", || {
        drop(download);
        node.wait_until_idle();
        restart(node, "");
    });
}

fn shrunk_cache(views: Views) {
    let cluster = Cluster::start(&[""]);
    let [node] = cluster.each();
    pin(&cluster, &[]);
    reload(node, "cache-size = '900K'");
    views.see(node, Warning, "more than the cache-size", || {
        reload(node, "");
    });
}

fn harmful_setting(views: Views) {
    let cluster = Cluster::start(&[""]);
    let [node] = cluster.each();
    node.ok(&["config", "set", "--cluster", "total-limit=100"]);
    views.see(node, Warning, "total-limit is harmful", || {
        node.ok(&["config", "unset", "--cluster", "total-limit"]);
    });
}
