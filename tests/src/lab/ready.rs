//! Checks the prerequisites of a lab, and decides which labs may run concurrently.

use std::env;
use std::path::PathBuf;
use std::sync::{PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use dfnode_testkit::skip::skip_unless_ci;

use crate::sizes::full;

const LABS: &str = "DFNODE_LABS";

/// Labs share the processors, so concurrent labs would distort each other's measurements.
static TURN: RwLock<()> = RwLock::new(());

/// A guard that permits a test to run a lab.
pub enum Turn {
    Alone(RwLockWriteGuard<'static, ()>),
    Beside(RwLockReadGuard<'static, ()>),
}

/// Waits until no other lab runs. For tests that measure time or resource usage.
///
/// Needs root, iproute2 and `programs`. If one is missing, reports the test as skipped and returns `None`, or panics
/// with `CI=true`.
pub fn take_turn(programs: &[&str]) -> Option<Turn> {
    // A lock poisoned by a failed test does not affect the next test.
    (is_selected("alone") && can_run(programs))
        .then(|| Turn::Alone(TURN.write().unwrap_or_else(PoisonError::into_inner)))
}

/// Like [`take_turn`], for functional tests. At the small size they run concurrently, because they mostly wait.
pub fn share_turn(programs: &[&str]) -> Option<Turn> {
    if full() {
        return take_turn(programs);
    }
    (is_selected("beside") && can_run(programs))
        .then(|| Turn::Beside(TURN.read().unwrap_or_else(PoisonError::into_inner)))
}

/// Whether this run takes the labs of one kind. `.ci/run` makes one for each, because a lab that runs alone first waits
/// for the longest of the others.
fn is_selected(kind: &str) -> bool {
    let Ok(selected) = env::var(LABS) else {
        return true;
    };
    assert!(
        ["alone", "beside"].contains(&&*selected),
        "{LABS} is `alone` or `beside`"
    );
    selected == kind
}

fn can_run(programs: &[&str]) -> bool {
    if let Some(missing) = missing(programs) {
        skip_unless_ci(&format!("needs {missing}"));
        return false;
    }
    true
}

fn missing(programs: &[&str]) -> Option<String> {
    if !rustix::process::geteuid().is_root() {
        return Some("root (for network namespaces)".to_owned());
    }
    ["ip", "tc"]
        .iter()
        .chain(programs)
        .find(|name| program(name).is_none())
        .map(|name| format!("the program `{name}`"))
}

/// Where `name` is installed. The sbin folders are searched even when PATH lacks them.
pub fn program(name: &str) -> Option<PathBuf> {
    let path = env::var_os("PATH").unwrap_or_default();
    let more = ["/usr/sbin", "/sbin", "/usr/local/sbin"].map(PathBuf::from);
    env::split_paths(&path)
        .chain(more)
        .map(|folder| folder.join(name))
        .find(|file| file.is_file())
}
