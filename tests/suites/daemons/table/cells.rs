//! What each command must do to a row. Each cell begins in the state that the one before has left.

use std::fmt::Debug;
use std::time::Duration;

use dfnode_content::Target;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::row::{Kind, Miss, Route, Row};
use crate::fixture::Node;

const TIMEOUT: Duration = Duration::from_mins(1);
const POLL_PAUSE: Duration = Duration::from_millis(200);

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Source {
    On,
    Off,
}

type Cell = fn(&Row<'_>);

pub(super) const COLUMNS: &[(&str, Source, Cell)] = &[
    ("ls", Source::On, ls),
    ("has", Source::On, has),
    ("why", Source::On, why),
    ("shares", Source::On, shares),
    ("block", Source::On, block),
    ("unblock", Source::On, unblock),
    ("apply", Source::On, apply),
    ("get", Source::On, get),
    ("rm", Source::On, rm),
    ("pin", Source::On, pin),
    ("pin", Source::Off, |row| expect_in_outage(row, row.holder)),
    ("jobs", Source::Off, jobs),
    ("unpin", Source::Off, unpin),
    ("preheat", Source::On, preheat),
    ("preheat", Source::Off, |row| {
        expect_in_outage(row, row.third);
    }),
    ("unshare", Source::Off, unshare),
];

/// Repeats `look` until `is_right` accepts what it returns.
#[track_caller]
fn eventually<T: Debug>(look: impl Fn() -> T, is_right: impl Fn(&T) -> bool) -> T {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let seen = look();
        if is_right(&seen) {
            return seen;
        }
        assert!(Instant::now() < deadline, "it is still {seen:?}");
        std::thread::sleep(POLL_PAUSE);
    }
}

#[track_caller]
fn expect_on_disk(row: &Row<'_>, node: &Node, is_there: bool) {
    eventually(|| row.on_disk(node), |files| !files.contains(&!is_there));
}

/// The combination makes no sense, so the error must name the command that does.
#[track_caller]
fn expect_referral(node: &Node, row: &Row<'_>, command: &str, other: &str) {
    let done = node.run(&[command, row.name()]);
    assert!(
        done.code != Some(0) && done.stderr.contains(&format!("`dfnode {other}")),
        "{done:?}"
    );
}

fn ls(row: &Row<'_>) {
    row.arrive();
    expect_on_disk(row, row.holder, true);
    let only = |args: &[&str], kind: &str| {
        let args = [&["ls", "--host", row.holder.name()], args].concat();
        let is_part = kind != row.kind.word();
        let hosts = if is_part { "partial" } else { "holders" };
        let is_right = |rows: &Value| {
            rows[0]["kind"] == kind
                && rows[0][hosts]["names"] == json!([row.holder.name()])
                && rows[1].is_null()
        };
        let rows = eventually(|| row.operator.json(&args)["content"].take(), is_right);
        rows[0]["name"].as_str().unwrap().to_owned()
    };
    let name = if row.kind == Kind::FileInModel {
        only(&["--within", &only(&[&row.word], "model")], "file")
    } else {
        only(&[&row.word], row.kind.word())
    };
    // A new kind of target does not compile without a word here, and that word needs its rows.
    let parsed = match name.parse().unwrap() {
        Target::File(_) if !name.ends_with('/') => "file",
        Target::File(_) | Target::Folder(_) => "folder",
        Target::Model(_) => "model",
        Target::Image(_) => "image",
        Target::Share(_) => "share",
    };
    assert_eq!(parsed, row.kind.word(), "{name}");
    row.printed.set(name).unwrap();
}

fn has(row: &Row<'_>) {
    if row.is_unlistable() {
        expect_referral(row.holder, row, "has", "ls");
    } else {
        eventually(|| row.holder.has(row.name()), |has| *has);
    }
    assert!(!row.third.has(row.name()));
}

fn why(row: &Row<'_>) {
    let args = ["why", row.name(), "--host", row.holder.name()];
    eventually(
        || row.operator.run(&args),
        |it| it.code == Some(0) && it.stdout.contains(&row.word),
    );
}

fn shares(row: &Row<'_>) {
    if row.kind == Kind::Share {
        row.third
            .wait_for_line(&["shares", row.name()], &[&row.word]);
    } else {
        expect_referral(row.operator, row, "shares", "jobs");
    }
}

fn block(row: &Row<'_>) {
    row.operator.ok(&["block", row.name()]);
    expect_blocked(row);
}

fn expect_blocked(row: &Row<'_>) {
    expect_on_disk(row, row.holder, false);
    for (client, outcome) in row.read(row.holder, &row.typed) {
        assert_eq!(outcome, Err(Miss::Blocked), "{client:?}");
    }
}

fn unblock(row: &Row<'_>) {
    row.operator.ok(&["unblock", row.name()]);
    expect_unblocked(row);
}

fn expect_unblocked(row: &Row<'_>) {
    for node in [row.holder, row.third] {
        eventually(|| node.ok(&["block"]), |it| !it.contains(&row.word));
    }
    row.arrive();
    expect_on_disk(row, row.holder, true);
}

fn apply(row: &Row<'_>) {
    let file = row.operator.path(&format!("wishes-{}", row.word));
    let apply = |blocks: Value| {
        let wishes = json!({"owner": row.word, "blocks": blocks});
        std::fs::write(&file, wishes.to_string()).unwrap();
        row.operator.ok(&["apply", &file]);
    };
    apply(json!([{"name": row.name()}]));
    expect_blocked(row);
    apply(json!([]));
    expect_unblocked(row);
}

fn get(row: &Row<'_>) {
    if row.kind.arrives_by(Route::Get) {
        row.get(row.third, row.readable_name()).unwrap();
    } else {
        expect_referral(row.operator, row, "get", "preheat");
    }
}

fn rm(row: &Row<'_>) {
    if row.is_unlistable() {
        remove(row, row.name(), &[row.holder]);
    }
    remove(row, row.readable_name(), &[row.holder, row.third]);
    assert!(!row.holder.has(row.name()));
}

/// A file that is still being sent stays, so the command may have to be repeated.
#[track_caller]
fn remove(row: &Row<'_>, name: &str, hosts: &[&Node]) {
    let attempt = || {
        let done = row.operator.run(&["rm", "--cluster", name]);
        (hosts.iter().any(|it| row.on_disk(it).contains(&true)), done)
    };
    eventually(attempt, |(is_left, _)| !is_left);
}

fn pin(row: &Row<'_>) {
    row.job("pin", row.readable_name(), row.holder);
    let done = row.operator.run(&["rm", "--cluster", row.readable_name()]);
    let says_why = format!("{}{}", done.stdout, done.stderr).contains("pin");
    assert!(
        says_why && !row.on_disk(row.holder).contains(&false),
        "{done:?}"
    );
}

fn expect_in_outage(row: &Row<'_>, node: &Node) {
    if matches!(row.kind, Kind::Object | Kind::StoreFolder) {
        // The store itself authorizes each request of its own clients.
        return row.get(node, row.readable_name()).unwrap();
    }
    for (client, outcome) in row.read(node, row.readable_name()) {
        assert_eq!(outcome, Ok(()), "{client:?}");
    }
}

fn jobs(row: &Row<'_>) {
    row.third.wait_for_line(
        &["jobs", row.readable_name()],
        &["pin ", &format!("on {}", row.holder.name())],
    );
}

fn unpin(row: &Row<'_>) {
    row.third.ok(&["unpin", row.readable_name()]);
    remove(row, row.readable_name(), &[row.holder]);
}

fn preheat(row: &Row<'_>) {
    row.job("preheat", row.readable_name(), row.third);
    assert!(!row.on_disk(row.third).contains(&false));
}

fn unshare(row: &Row<'_>) {
    if row.kind == Kind::Share {
        row.operator.ok(&["unshare", row.name()]);
        expect_on_disk(row, row.third, false);
    } else {
        expect_referral(row.operator, row, "unshare", "unpin");
    }
}
