//! The runner's verdicts on the suite in `sample.rs`, and the queue that runners share.

use std::env;
use std::fs::{self, File};
use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};

const FOLDER: &str = env!("CARGO_TARGET_TMPDIR");
const HINT: &str = "are ignored; see tests/README.md";

fn compile_sample(name: &str) -> String {
    let sample = format!("{FOLDER}/{name}");
    let mut rustc = Command::new(env::var("RUSTC").as_deref().unwrap_or("rustc"));
    rustc.args([
        "--edition=2024",
        "--test",
        "tests/runner/sample.rs",
        "-o",
        &sample,
    ]);
    assert!(rustc.status().unwrap().success());
    sample
}

/// Returns an empty folder for a queue.
fn new_queue(name: &str) -> String {
    let queue = format!("{FOLDER}/{name}");
    let _ = fs::remove_dir_all(&queue);
    fs::create_dir(&queue).unwrap();
    queue
}

fn runner_in(queue: &str) -> Command {
    let mut runner = Command::new(env!("CARGO_BIN_EXE_test-runner"));
    runner.env("TEST_RUNNER_QUEUE", queue).env_remove("CI");
    runner
}

#[test]
fn a_test_runs_alone_among_all_runners() {
    let (sample, queue) = (compile_sample("alone-suite"), new_queue("alone-queue"));
    let others_test = File::create(format!("{queue}/place-0")).unwrap();
    others_test.lock().unwrap();
    let mut runner = runner_in(&queue);
    runner.args([&sample, "--exact", "alone", "panics"]);
    let mut runner = runner.stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(runner.stdout.take().unwrap()).lines();
    assert!(lines.any(|line| line.unwrap() == "test panics ... ok"));

    let pid = format!(" {} ", runner.id());
    let waits = |lock: &str| lock.contains("->") && lock.contains(&pid);
    while !fs::read_to_string("/proc/locks")
        .unwrap()
        .lines()
        .any(waits)
    {
        assert!(runner.try_wait().unwrap().is_none(), "it has not waited");
    }
    drop(others_test);
    assert!(lines.any(|line| line.unwrap() == "test alone ... ok"));
    assert!(runner.wait().unwrap().success());
}

#[test]
fn every_outcome_is_counted_as_what_it_is() {
    let sample = compile_sample("sample-suite");
    let check = |arguments: &str, is_ci: bool, code, parts: &[&str]| {
        let mut runner = Command::new(env!("CARGO_BIN_EXE_test-runner"));
        runner
            .arg(&sample)
            .args(arguments.split(' '))
            .current_dir(FOLDER);
        runner
            .env("CI", is_ci.to_string())
            .env_remove("RUST_TEST_NOCAPTURE");
        let ran = runner.output().unwrap();
        let text = String::from_utf8(ran.stdout).unwrap();
        assert_eq!(ran.status.code(), Some(code), "{arguments}: {text}");
        for part in parts {
            assert!(text.contains(part), "{arguments}: no {part:?} in {text}");
        }
        text
    };

    let parts = [
        "test lacks ... ignored, needs a unicorn\n",
        "test marked ... ignored, a reason\n",
        "ok. 2 passed; 0 failed; 2 ignored; 0 measured; 4 filtered out",
        HINT,
    ];
    let text = check("--skip bad --test-threads=2", false, 0, &parts);
    let last = text.lines().rfind(|line| line.contains(" ... "));
    assert_eq!(last, Some("test alone ... ok"));
    assert!(!text.contains("unseen"), "{text}");

    let parts = ["FAILED. 0 passed; 4 failed; 0 ignored", "the message"];
    let text = check("bad", false, 101, &parts);
    assert_eq!(text.matches("test result").count(), 1, "{text}");
    check("lacks", true, 101, &["CI must run this test"]);
    check("--exact alone panics", false, 0, &["ok. 2 passed"]);
    let text = check("lacks", false, 0, &["needs a unicorn"]);
    assert!(!text.contains(HINT), "it is printed once: {text}");
    check(
        "--ignored",
        false,
        0,
        &["test marked ... ok", "7 filtered out"],
    );
    check("--list", false, 0, &["alone: test"]);
    check("--wrong", false, 101, &[]);

    // A second runner gets only the test that lacked something.
    let queue = new_queue("left-queue");
    runner_in(&queue)
        .arg(&sample)
        .current_dir(FOLDER)
        .output()
        .unwrap();
    let mut second = runner_in(&queue);
    second.arg("--left").env("CI", "true");
    let ran = second
        .stdin(File::open(format!("{queue}/left")).unwrap())
        .output()
        .unwrap();
    let text = String::from_utf8(ran.stdout).unwrap();
    assert_eq!(ran.status.code(), Some(101), "{text}");
    assert!(text.contains("test lacks ... FAILED"), "{text}");
    assert!(text.contains("0 passed; 1 failed; 0 ignored"), "{text}");
}
