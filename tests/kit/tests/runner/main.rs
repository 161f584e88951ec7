//! The runner's verdicts on the suite in `sample.rs`.

use std::env;
use std::process::Command;

const FOLDER: &str = env!("CARGO_TARGET_TMPDIR");
const HINT: &str = "are ignored; see tests/README.md";

#[test]
fn every_outcome_is_counted_as_what_it_is() {
    let sample = format!("{FOLDER}/sample-suite");
    let mut rustc = Command::new(env::var("RUSTC").as_deref().unwrap_or("rustc"));
    rustc.args([
        "--edition=2024",
        "--test",
        "tests/runner/sample.rs",
        "-o",
        &sample,
    ]);
    assert!(rustc.status().unwrap().success());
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
}
