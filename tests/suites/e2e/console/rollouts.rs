//! A folder of thousands of files and an image of many layers are one row each, and no reason to worry.

use std::process::Command;

use dfnode_tests::browser::{self, Browser};
use dfnode_tests::cluster::{Cluster, Node, Options};
use dfnode_tests::files::noise;
use dfnode_tests::lab::{Lab, Process, Shape, take_turn};
use dfnode_tests::registries::{self, Image, Registries, curl};
use dfnode_tests::stores::{Kind, Store, has_tools};
use serde_json::{Value, json};

use super::page::{CONSOLE, LAPTOP, look, visit};

const FILES: usize = 3000;
const LAYERS: usize = 30;
/// Each rollout takes the source several seconds.
const SOURCE_LINK: Shape = Shape::Mbit(40);
const FOLDER: &str = "s3://bucket/set/";
const IMAGE: &str = "registry.test/test/many:latest";

#[test]
fn a_rollout_is_one_row() {
    // A starved source is slow indeed.
    let turn = take_turn(&[&browser::PROGRAMS[..], &registries::PROGRAMS].concat());
    let Some(_turn) = turn.filter(|_| has_tools()) else {
        return;
    };
    let mut lab = Lab::new(3, Shape::Unshaped, SOURCE_LINK);
    let registries = Registries::open(&mut lab);
    let storage = registries.storage();
    let image = storage.image("test/many", storage.layers(1, &[1_500_000; LAYERS]));
    let store = Store::start(&lab, Kind::RcloneS3);
    let object = |it: usize| (format!("set/{}/{it}", it / 100), noise(it as u64, 15_000));
    let objects: Vec<_> = (0..FILES).map(object).collect();
    let objects = objects.iter().map(|(key, it)| (&**key, &**it));
    store.put(&objects.collect::<Vec<_>>());
    let mut cluster = Cluster::prepare(&lab, &Options::default());
    for (index, host) in lab.hosts().iter().enumerate() {
        let node = cluster.node_mut(index);
        node.set_env("DFNODE_HOST_NAME", host.name());
    }
    cluster.start_all();
    let browser = Browser::start(&lab.hosts()[0]);
    browser.emulate(LAPTOP, "light");
    browser.open(CONSOLE);
    sign_in(&browser, &cluster.nodes()[0]);

    let get = format!("dfnode get {FOLDER} -o set");
    roll_out(
        &browser,
        &cluster,
        ("folder", FOLDER, "3,000 files"),
        |node| store.shell(node, &get),
    );
    browser.wait_for_text("#page", "3,000 of 3,000 files");
    browser.wait_for_text("tbody", "s3://bucket/set/2");
    roll_out(&browser, &cluster, ("image", IMAGE, "32 files"), |node| {
        pull(node, &image)
    });
    browser.wait_for_text("tbody", &image.layers[0].blob.hex()[..12]);
    visit(&browser, "Downloads", IMAGE);
    assert_eq!(count_rows(&browser), 2);
    look(&browser, "rollouts");
    assert_eq!(browser.errors(), [] as [Value; 0]);
}

/// The folder is private.
fn sign_in(browser: &Browser<'_>, node: &Node<'_>) {
    let token = super::page::printed(node, &["access", "grant", "ann", "--role", "viewer"]);
    browser.click("header", "Sign in");
    browser.fill("token", &token);
    browser.click("dialog", "Sign in");
    browser.wait_for_text("header", "Sign out");
}

/// Asks the mirror for the manifest, and then for three blobs at a time, as containerd does.
fn pull(node: &Node<'_>, image: &Image) -> Command {
    let url = |path: &str| format!("http://127.0.0.1:65001/v2/test/many/{path}?ns=registry.test");
    let mut curl = curl(node.host());
    curl.args(["--fail", "--parallel", "--parallel-max", "3"]);
    let blobs = image.blobs().map(|it| format!("blobs/{}", it.digest));
    curl.args([
        "-H",
        "Accept: application/vnd.docker.distribution.manifest.v2+json",
    ]);
    for path in std::iter::once("manifests/latest".to_owned()).chain(blobs) {
        curl.args(["-o", "/dev/null", &url(&path)]);
    }
    curl
}

fn count_rows(browser: &Browser<'_>) -> Value {
    browser.run("return document.querySelectorAll('tbody tr').length")
}

/// Runs a command on all hosts, and watches the overview until they have ended. Then opens the row of `name`.
fn roll_out(
    browser: &Browser<'_>,
    cluster: &Cluster<'_>,
    (picture, name, files): (&str, &str, &str),
    command: impl Fn(&Node<'_>) -> Command,
) {
    visit(browser, "Overview", "Everything works");
    browser.run(
        "window.seen = new Set();
         new MutationObserver(() => {
           for (const it of document.querySelectorAll('.health h1, .health b, .activity h2')) seen.add(it.innerText);
         }).observe(document.body, {subtree: true, childList: true, characterData: true})",
    );
    let start = |node: &Node<'_>| {
        let log = node.host().dir().join(format!("{picture}.log"));
        Process::start(&mut command(node), &log)
    };
    let downloads: Vec<_> = cluster.nodes().iter().map(start).collect();
    browser.wait_for_text(".activity h2", "1 running download on 3 hosts");
    browser.wait_for_text(".activity", name);
    browser.wait_for("/[2-9]\\d\\s%/.test(document.querySelector('.activity').innerText)");
    browser.wait_for_text(".activity", files);
    browser.screenshot(&format!("{picture}-running"));
    for mut download in downloads {
        assert!(download.wait().success(), "{}", download.log());
    }
    browser
        .wait_for("!document.querySelector('.activity h2').innerText.includes('running download')");
    let unusual = "return [...seen].filter(it => !/^(Everything works|1 running download|Latest download$|Downloads$)/.test(it))";
    assert_eq!(browser.run(unusual), json!([]));
    visit(browser, "Downloads", name);
    browser.run("document.querySelector('tbody a').click()");
    browser.wait_for_text("#page", "Waits for");
    look(browser, picture);
}
