//! The console in headless Chromium. One story covers it, because a browser takes long to start.

use dfnode_tests::browser::{self, Browser};
use dfnode_tests::cluster::{Cluster, Node, Options};
use dfnode_tests::files::noise;
use dfnode_tests::lab::{Job, Lab, Process, Shape, share_turn, take_turn};
use dfnode_tests::servers::origin::Origin;
use dfnode_tests::sizes::full;
use serde_json::{Value, json};

use super::large;

pub(super) const CONSOLE: &str = "http://127.0.0.1:65002/";
pub(super) const LAPTOP: (u32, u32) = (1440, 900);
/// The narrowest screen that still gets tables.
const TABLET: (u32, u32) = (1060, 800);
const PHONE: (u32, u32) = (360, 780);
const HOSTILE: &str = "<img src=x onerror=alert(1)>";
const ENTER: char = '\u{e007}';
const ESCAPE: char = '\u{e00c}';

#[test]
fn the_console_shows_and_steers_a_cluster() {
    // The long form's hundreds of daemons need all processors.
    let turn = if full() { take_turn } else { share_turn };
    let Some(_turn) = turn(&[&browser::PROGRAMS[..], &["nginx"]].concat()) else {
        return;
    };
    let lab = Lab::new(3, Shape::Unshaped, Shape::Unshaped);
    let origin = Origin::start(lab.source());
    let mut cluster = Cluster::prepare(&lab, &Options::default());
    for (index, host) in lab.hosts().iter().enumerate() {
        let node = cluster.node_mut(index);
        node.set_env("DFNODE_HOST_NAME", host.name());
        node.set_env("DFNODE_API_UPSTREAM", "source.test");
    }
    cluster.start_all();
    let browser = Browser::start(&lab.hosts()[0]);
    browser.emulate(LAPTOP, "light");
    browser.open(CONSOLE);

    at_rest(&browser);
    is_confined(&browser);
    steers(&browser, &cluster, &origin);
    let _downloads = under_load(&browser, &cluster, &origin);
    marks_pins_and_blocks_images(&browser);
    shows_a_filtered_pin(&browser, &cluster.nodes()[0], &origin);
    takes_keys(&browser);
    rests_while_hidden(&browser);
    is_gone_and_back(&browser, cluster.node_mut(0));
    let _nodes = large::grow(&lab, &cluster, &origin, &browser);
    when_large(&browser);
    without_cluster_routes(&browser);
    assert_eq!(browser.errors(), [] as [Value; 0]);
}

fn cut_off(browser: &Browser<'_>, (width, _): (u32, u32)) -> Value {
    let script = include_str!("cut-off.js").replace("export ", "");
    browser.run(&format!("{script}; return cutOff({width})"))
}

/// Checks the page on each screen.
pub(super) fn look(browser: &Browser<'_>, name: &str) {
    let screens = [(PHONE, "dark"), (TABLET, "dark"), (LAPTOP, "light")];
    for (screen, scheme) in screens {
        browser.emulate(screen, scheme);
        browser.screenshot(&format!("{name}-{}", screen.0));
        assert_eq!(cut_off(browser, screen), json!([]), "{name} on {screen:?}");
    }
    let images = browser.run("return document.querySelectorAll('img').length");
    assert_eq!(images, 1, "text has become an element on {name}");
}

pub(super) fn visit(browser: &Browser<'_>, tab: &str, text: &str) {
    browser.click("nav", tab);
    browser.wait_for_text("nav [aria-current]", tab);
    browser.wait_for_text("#page", text);
}

/// Fills the open dialog, and presses its button.
fn submit(browser: &Browser<'_>, fields: &[(&str, &str)], verb: &str) {
    for (name, text) in fields {
        browser.fill(name, text);
    }
    browser.click("dialog", verb);
}

pub(super) fn printed(node: &Node<'_>, args: &[&str]) -> String {
    let done = Job::new(node.command(args)).run();
    done.expect_success(args[0]).stdout.trim().to_owned()
}

fn at_rest(browser: &Browser<'_>) {
    browser.wait_for_text(".health", "3 of 3 hosts up");
    browser.wait_for_text(".health", "Everything works");
    look(browser, "rest");
    // The check of the layout can fail.
    browser.run("document.querySelector('main').style.minWidth = '2000px'");
    assert_ne!(cut_off(browser, LAPTOP), json!([]));
    browser.run("document.querySelector('main').style.minWidth = ''");
}

/// The browser refuses markup from strings, other origins, and frames around the page.
fn is_confined(browser: &Browser<'_>) {
    assert_eq!(browser.errors(), [] as [Value; 0]);
    let markup = "try { document.body.innerHTML = '<i>' } catch (error) { return error.name }";
    assert_eq!(browser.run(markup), "TypeError");
    browser.run(
        "addEventListener('securitypolicyviolation', it => window[it.effectiveDirective] = true);
         fetch('http://127.0.0.1:65001/', {mode: 'no-cors'}).catch(() => {})",
    );
    browser.wait_for("window['connect-src']");
    let policy = "return fetch('').then(it => it.headers.get('Content-Security-Policy'))";
    let policy = browser.run(policy).to_string();
    assert!(policy.contains("frame-ancestors 'none'"), "{policy}");
    assert_ne!(browser.errors(), [] as [Value; 0]);
}

fn steers(browser: &Browser<'_>, cluster: &Cluster<'_>, origin: &Origin) {
    let [first, _, last] = cluster.nodes() else {
        unreachable!()
    };
    let token = |role| printed(first, &["access", "grant", role, "--role", role]);
    origin.publish("model.bin", &noise(1, 3_000_000));
    let url = origin.url("model.bin");

    visit(browser, "Jobs", "This page needs a token");
    browser.click("main", "Preheat");
    submit(browser, &[("token", "wrong")], "Sign in");
    browser.wait_for("document.querySelector('dialog .problem').innerText");
    submit(browser, &[("token", &token("viewer"))], "Sign in");
    submit(browser, &[("name", &url)], "Preheat");
    browser.wait_for_text("dialog .problem", "needs the role operator");
    look(browser, "dialog");
    browser.click("dialog", "Close");

    browser.click("header", "Sign out");
    browser.click("main", "Preheat");
    submit(browser, &[("token", &token("operator"))], "Sign in");
    submit(browser, &[("name", &url)], "Preheat");
    browser.wait_for_text("tbody", "3 of 3");
    printed(last, &["has", &url]);
    look(browser, "jobs");

    visit(browser, "Content", "model.bin");
    browser.click("tbody", "Pin");
    submit(browser, &[], "Pin");
    browser.wait_for_text("tbody", "Unpin");

    visit(browser, "Settings", "No settings");
    browser.click("main", "Set");
    submit(browser, &[("key", "cache-ttl"), ("value", "7m")], "Set");
    browser.wait_for_text("dialog .problem", "config unset --cluster cache-ttl");
    browser.wait_for_text("dialog .problem", "in effect on 3 of 3 hosts");
    submit(browser, &[("value", "7d")], "Set");
    browser.wait_for("!document.querySelector('dialog').open");
    browser.wait_for_text("tbody", "cache-ttl");
    browser.click("main", "Block");
    let rule = origin.url("leaked.tar");
    submit(browser, &[("rule", &rule), ("reason", HOSTILE)], "Block");
    browser.wait_for_text("tbody", HOSTILE);
    last.wait_until_printed(&["config", "list"], "cache-ttl");
    last.wait_until_printed(&["block"], "leaked.tar");
    look(browser, "settings");

    visit(browser, "Audit", "refused");
    look(browser, "audit");
}

/// Returns downloads that are too slow to end.
fn under_load(browser: &Browser<'_>, cluster: &Cluster<'_>, origin: &Origin) -> Vec<Process> {
    let name = format!("{HOSTILE}{}.iso", "W".repeat(120));
    origin.publish(&name, &noise(2, 48_000_000));
    let start = |node: &Node<'_>| {
        let output = node.host().dir().join("large");
        let mut get = node.get_command(&origin.url(&name), &output);
        Process::start(get.arg("--local-limit=100K"), &output.with_extension("log"))
    };
    let downloads = cluster.nodes().iter().map(start).collect();

    visit(browser, "Overview", "WWW.iso");
    let has_blocks =
        "[...row.children].some(cell => cell.style.getPropertyValue('--fill') != '0%')";
    browser.wait_for(&format!(
        "[...document.querySelectorAll('.cells')].filter(row => {has_blocks}).length == 3"
    ));
    browser.wait_for("document.querySelector('.columns .source')");
    browser.wait_for("document.querySelector('.columns .peers')");
    browser.wait_for_text(".activity h2", "1 running download on 3 hosts");
    browser.wait_for_text(".savings", "less from sources");
    look(browser, "load");
    let first_screen = "return ['.health', '.savings', '.chart', '.map']
        .filter(it => document.querySelector(it).getBoundingClientRect().bottom > innerHeight)";
    assert_eq!(browser.run(first_screen), json!([]));

    visit(browser, "Downloads", "WWW.iso");
    look(browser, "downloads");
    downloads
}

fn marks_pins_and_blocks_images(browser: &Browser<'_>) {
    visit(browser, "Content", "pinned");
    look(browser, "content");
    browser.run("location.hash = 'content?within=registry.test/app:1'");
    browser.wait_for_text("#page", "Only in registry.test/app:1");
    browser.click("main", "Block");
    submit(browser, &[], "Block");
    browser.wait_for("!document.querySelector('dialog').open");
    visit(browser, "Settings", "registry.test/v2/app/manifests/1");
}

fn shows_a_filtered_pin(browser: &Browser<'_>, node: &Node<'_>, origin: &Origin) {
    std::fs::create_dir_all(origin.file("tree/set")).unwrap();
    for number in 0..20 {
        origin.publish(&format!("tree/set/{number}.json"), b"{}");
    }
    origin.publish("tree/set/left-out", b"weights");
    let url = origin.url("tree/set/");
    printed(
        node,
        &[
            "pin",
            "-r",
            &url,
            "--include=*.json",
            "--hosts=all",
            "--wait",
        ],
    );
    visit(browser, "Jobs", "*.json");
    browser.wait_for_text("tbody", "by host peer-a (");
    visit(browser, "Content", "tree/set/");
    browser.wait_for(
        "[...document.querySelectorAll('tr')].some(it => /tree.set.*3 hosts in part/s.test(it.textContent))",
    );
}

fn takes_keys(browser: &Browser<'_>) {
    browser.press("3");
    browser.wait_for_text("#page", "3 hosts");
    browser.press(&format!("/peer-b{ENTER}{ESCAPE}"));
    browser.wait_for("document.querySelector('.count')?.innerText == '1 host'");
    browser.wait_for_text("tbody", "peer-b");
}

fn rests_while_hidden(browser: &Browser<'_>) {
    let requests = browser.run(
        "const [real, counts] = [fetch, []];
         for (const hidden of [true, false]) {
           let count = 0;
           window.fetch = (...request) => (count++, real(...request));
           Object.defineProperty(document, 'hidden', {value: hidden, configurable: true});
           document.dispatchEvent(new Event('visibilitychange'));
           counts.push(count);
         }
         window.fetch = real;
         return counts",
    );
    assert_eq!(requests, json!([0, 1]));
}

fn is_gone_and_back(browser: &Browser<'_>, node: &mut Node<'_>) {
    visit(browser, "Overview", "WWW.iso");
    node.kill();
    browser.wait_for_text("#gone", "peer-a does not respond");
    browser.wait_for("getComputedStyle(document.querySelector('main')).filter == 'grayscale(1)'");
    look(browser, "gone");
    node.start();
    browser.wait_for_text("#tools", "Live");
    browser.wait_for_text(".health", "3 of 3 hosts up");
}

fn when_large(browser: &Browser<'_>) {
    let hosts = large::hosts();
    visit(browser, "Hosts", &format!("1 to 50 of {hosts} hosts"));
    look(browser, "large-hosts");
    browser.click("main", "Next page");
    browser.wait_for_text("#page", &format!("51 to 100 of {hosts} hosts"));
    visit(browser, "Content", "/0/file");
    look(browser, "large-content");
    browser.click("main", "Next page");
    browser.wait_for_text("#page", "First page");
    browser.wait_for("!document.querySelector('tbody').innerText.includes('/0/file')");
    visit(browser, "Overview", &format!("of {hosts} hosts up"));
    look(browser, "large");
    browser.click("main", "Details");
    browser.wait_for_text("#page", "Waits for");
    look(browser, "large-download");
}

/// A node in another program has only the routes about itself, and responds to the others as to any unknown path.
fn without_cluster_routes(browser: &Browser<'_>) {
    browser.open(CONSOLE);
    browser.run(
        "const real = fetch;
         window.fetch = (address, options) => real(address.replace('cluster', 'unknown'), options);
         dispatchEvent(new Event('changed'))",
    );
    browser.wait_for_text(".health", "This page shows one node");
    browser.wait_for_text("tbody", "model.bin");
    look(browser, "lone");
}
