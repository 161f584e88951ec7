//! Reads the list of problems from every view.

use std::thread;
use std::time::Duration;

use dfnode_view::problems::{Problem, ProblemKind, Severity};
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::fixture::Node;

/// Far shorter than the time for which a node remembers a failed pull or download.
const TIMEOUT: Duration = Duration::from_secs(90);
/// Each command, and whether its exit code follows the list alone. `doctor` also judges this machine.
const COMMANDS: [(&[&str], bool); 5] = [
    (&["status", "--all", "--check"], true),
    (&["status", "--check"], true),
    (&["top"], false),
    (&["doctor", "--all"], true),
    (&["doctor", "--root", "."], false),
];
/// Is part of every private name in the rows.
const PRIVATE: &str = "hush";

/// Looks for one kind of problem.
#[derive(Clone, Copy)]
pub(super) struct Views(pub(super) ProblemKind);

impl Views {
    /// Sees the problem with these `words` in every view of `node`, and none after `mend`.
    pub(super) fn see(self, node: &Node, severity: Severity, words: &str, mend: impl FnOnce()) {
        let is_it = |it: &Problem| {
            (it.kind, it.severity) == (self.0, severity) && it.problem.contains(words)
        };
        let what = format!("{:?} with {words:?}", self.0);
        let list = wait_for(&what, || console(node), |list| list.iter().any(is_it));
        let problem = list.into_iter().find(is_it).unwrap();
        // The id of a private download is shown only to some.
        let remedy = if self.0 == ProblemKind::FailedDownloads {
            "fix: "
        } else {
            &*problem.remedy
        };
        let is_unshared = matches!(self.0, ProblemKind::Bypass | ProblemKind::UnsharedPulls);
        for (command, is_check) in COMMANDS {
            // On its own host, `doctor` does not send the user to `doctor`.
            let remedy = if is_unshared && command.contains(&"--root") {
                "fix: remove the cause"
            } else {
                remedy
            };
            wait_for(
                &format!("{what} in {command:?}"),
                || node.run(command),
                |done| {
                    let is_shown = done.stdout.contains(words) && done.stdout.contains(remedy);
                    is_shown
                        && (!is_check || done.code == Some((severity == Severity::Error).into()))
                },
            );
        }
        node.ok(&["status", "--all"]);
        let series = format!("kind={},severity={}", json!(self.0), json!(severity));
        wait_for(
            &series,
            || gauges(node),
            |all| all.iter().any(|it| it.contains(&series)),
        );
        mend();
        wait_for_none(node, self.0 == ProblemKind::SlowSource);
    }
}

/// Waits until no view of `node` has a problem.
pub(super) fn expect_health(node: &Node) {
    wait_for_none(node, false);
}

/// On a busy machine any source may really be slow, so that counts only `with_slowness`.
fn wait_for_none(node: &Node, with_slowness: bool) {
    let is_excused = |text: &str| !with_slowness && text.contains("slow-source");
    let is_clear = |list: &Value| {
        list.as_array()
            .is_some_and(|all| all.iter().all(|it| is_excused(&it["kind"].to_string())))
    };
    for (command, is_check) in COMMANDS {
        wait_for(
            &format!("health in {command:?}"),
            || node.run(&[command, &["--json"]].concat()),
            |done| {
                let page: Value = done.stdout.parse().unwrap_or_default();
                is_clear(&page["problems"]) && (!is_check || done.code == Some(0))
            },
        );
    }
    wait_for("health in the console", || json!(console(node)), is_clear);
    wait_for(
        "health in the metrics",
        || gauges(node),
        |all| all.iter().all(|it| is_excused(it)),
    );
}

/// The list that the console shows to a visitor without a token.
fn console(node: &Node) -> Vec<Problem> {
    let mut page: Value = node.api("/api/v1/cluster", &[]).1.parse().unwrap();
    let list = page["problems"].take();
    assert!(!list.to_string().contains(PRIVATE), "{list:#}");
    serde_json::from_value(list).unwrap()
}

/// The series that are not zero.
fn gauges(node: &Node) -> Vec<String> {
    let (_, page) = node.api("/metrics", &[]);
    let all = page.lines().filter(|it| it.starts_with("dfnode_problems{"));
    all.filter(|it| !it.ends_with(" 0"))
        .map(str::to_owned)
        .collect()
}

fn wait_for<T: std::fmt::Debug>(what: &str, read: impl Fn() -> T, check: impl Fn(&T) -> bool) -> T {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let seen = read();
        if check(&seen) {
            return seen;
        }
        assert!(
            Instant::now() < deadline,
            "still waiting for {what}: {seen:#?}"
        );
        thread::sleep(Duration::from_millis(250));
    }
}
