//! What the user of `dfnode get` sees, on a terminal and in a log.

use std::process::Command;

use dfnode_tests::binary::dfnode_path;
use dfnode_tests::cluster::{Cluster, Node, Options};
use dfnode_tests::files::noise;
use dfnode_tests::lab::{Job, Lab, Process, Shape, share_turn};
use dfnode_tests::servers::fault_source::FaultSource;
use dfnode_tests::servers::origin::Origin;
use dfnode_tests::terminal::{Terminal, wait_for};

fn last_row(screen: &str) -> &str {
    screen.lines().last().unwrap_or_default()
}

#[test]
fn a_silent_source_is_named_and_retried() {
    let Some(_turn) = share_turn(&["nginx", "tmux"]) else {
        return;
    };
    let lab = Lab::new(1, Shape::Unshaped, Shape::Unshaped);
    let origin = Origin::start_limited(lab.source(), Some(80_000));
    origin.publish("file", &noise(1, 3_000_000));
    let cluster = Cluster::start(&lab);
    let (node, url) = (&cluster.nodes()[0], origin.url("file"));
    let mut get = node.command(&["get", &url, "-o", "/dev/null"]);
    let logged = Process::start(&mut get, &lab.dir().join("get.log"));
    let terminal = Terminal::open(node);
    terminal.enter(&format!(
        "dfnode get {url} -o a-model-with-a-long-name-00017.bin"
    ));
    let screen = terminal.wait(|it| last_row(it).contains("[#") && last_row(it).contains("KiB/s"));
    let bar = last_row(&screen);
    assert!(bar.starts_with("a-model-with-a..0017.bin [#"), "{screen}");
    assert!(
        bar.contains("-----] ") && bar.contains("% of 2.8 MiB"),
        "{screen}"
    );

    lab.source().set_link_up(false);
    terminal.wait(|screen| last_row(screen).contains(" 0 B/s eta --"));
    let has_all = |text: &str| {
        let text = text.replace(['\n', ' '], "");
        let parts = [
            "source.test has sent nothing for",
            "; trying again (2 of 5)",
        ];
        parts
            .iter()
            .all(|part| text.contains(&part.replace(' ', "")))
    };
    terminal.wait(has_all);
    let log = wait_for(
        || logged.log(),
        |log| has_all(log) && log.contains(", 0 B/s"),
    );
    assert!(!log.contains(['\r', '\x1b']), "{log:?}");
}

#[test]
fn retries_are_counted_up_to_the_last() {
    let Some(_turn) = share_turn(&[]) else {
        return;
    };
    let lab = Lab::new(1, Shape::Unshaped, Shape::Unshaped);
    let source = FaultSource::start(lab.source());
    // No daemon runs, so this covers the embedded node.
    let node = Node::new(&lab.hosts()[0], Options::default());
    let get = |path, more: &[&str]| {
        let mut get = node.command(&["get", &source.url(path), "-o", "/dev/null"]);
        get.args(more);
        Job::new(get).run().stderr
    };
    let said = get("500", &[]);
    assert!(
        said.contains("source.test:8000 failed with status 500; trying again (5 of 5)"),
        "{said}"
    );
    let said = get("503?times=2", &["--source-only"]);
    assert!(said.contains("source.test is busy (status 503)"), "{said}");
}

#[test]
fn two_downloads_share_a_terminal() {
    let Some(_turn) = share_turn(&["nginx", "tmux"]) else {
        return;
    };
    let lab = Lab::new(1, Shape::Unshaped, Shape::Unshaped);
    let origin = Origin::start_limited(lab.source(), Some(100_000));
    origin.publish("first", &noise(2, 20_000_000));
    origin.publish("second", &noise(3, 500_000));
    let cluster = Cluster::start(&lab);
    let node = &cluster.nodes()[0];
    let terminal = Terminal::open(node);
    let [first, second] = ["first", "second"].map(|name| origin.url(name));
    let script = format!(
        "dfnode get {first} & until [ -e go ]; do sleep 0.1; done; dfnode get {second}; wait"
    );
    std::fs::write(node.host().dir().join("both"), script).unwrap();
    terminal.enter("sh both");
    terminal.shows("first [");
    std::fs::write(node.host().dir().join("go"), "").unwrap();
    let screen =
        terminal.wait(|it| it.contains("from the source") && last_row(it).starts_with("first ["));
    // The second one's progress and summary stand above the only bar.
    assert!(screen.matches("\nsecond: ").count() >= 2, "{screen}");
    assert_eq!(screen.matches(" eta ").count(), 1, "{screen}");
    for row in screen.lines().filter(|row| row.contains("second")) {
        assert!(
            row.starts_with("second: ") && !row.contains(']'),
            "{screen}"
        );
    }
}

#[test]
fn a_background_download_leaves_the_prompt_alone() {
    let Some(_turn) = share_turn(&["nginx", "tmux"]) else {
        return;
    };
    let lab = Lab::new(1, Shape::Unshaped, Shape::Unshaped);
    let origin = Origin::start_limited(lab.source(), Some(100_000));
    origin.publish("file", &noise(4, 20_000_000));
    let cluster = Cluster::start(&lab);
    let terminal = Terminal::open(&cluster.nodes()[0]);
    terminal.enter(&format!("dfnode get {} &", origin.url("file")));
    let screen = terminal.wait(|it| it.contains("file: ") && it.contains("\n>"));
    assert!(!screen.contains(" eta "), "{screen}");
    terminal.enter("fg");
    terminal.shows("file [");
}

#[test]
fn habits_of_curl_and_wget_get_one_line() {
    for (words, advice) in [
        ("get -O URL", "`-o FILE`"),
        ("get URL -qO-", "`-o -`"),
        ("get -c URL", "resumes"),
        ("get -L URL", "redirects are always followed"),
        ("get -k URL", "--cacert"),
        ("get -u me:secret URL", "--netrc"),
        ("get --user=me:secret URL", "--netrc"),
        ("get -A agent URL", "User-Agent"),
        ("get -xhttp://me:secret@127.0.0.1 URL", "--upstream-proxy"),
        ("-O URL", "dfnode get URL"),
    ] {
        let mut command = Command::new(dfnode_path());
        command.args(words.replace("URL", "http://127.0.0.1:1/a").split(' '));
        let done = Job::new(command).run();
        assert_eq!(
            (done.code, done.stderr.lines().count()),
            (Some(2), 1),
            "{done:#?}"
        );
        assert!(
            done.stderr.contains(advice) && !done.stderr.contains("secret"),
            "{done:#?}"
        );
    }
}

#[test]
fn the_help_begins_with_examples() {
    let help = Command::new(dfnode_path())
        .args(["help", "get"])
        .output()
        .unwrap();
    assert!(
        help.stdout.starts_with(b"Examples:\n  dfnode get "),
        "{help:?}"
    );
}
