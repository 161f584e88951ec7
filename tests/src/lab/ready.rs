//! Checks the prerequisites of a lab, and decides which labs may run concurrently.

use std::env;
use std::path::PathBuf;
use std::sync::{PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use dfnode_testkit::skip::{postpone_until_alone, skip_unless_ci};

/// Labs share the processors, so concurrent labs would distort each other's measurements. The runner keeps them apart,
/// and this lock does so in a suite that is started by hand.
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
    can_run(programs).then(|| {
        postpone_until_alone();
        // A lock poisoned by a failed test does not affect the next test.
        Turn::Alone(TURN.write().unwrap_or_else(PoisonError::into_inner))
    })
}

/// Like [`take_turn`], for functional tests. They run concurrently, because they mostly wait.
pub fn share_turn(programs: &[&str]) -> Option<Turn> {
    can_run(programs).then(|| Turn::Beside(TURN.read().unwrap_or_else(PoisonError::into_inner)))
}

fn can_run(programs: &[&str]) -> bool {
    let is_root = rustix::process::geteuid().is_root();
    if !is_root {
        skip_unless_ci("needs root");
    }
    has_programs(&[&["ip", "tc"], programs].concat()) && is_root
}

/// Whether all `programs` are installed. Otherwise reports the test as skipped, or panics with `CI=true`.
pub fn has_programs(programs: &[&str]) -> bool {
    let mut has_all = true;
    for name in programs.iter().filter(|name| program(name).is_none()) {
        skip_unless_ci(&format!("needs `{name}`"));
        has_all = false;
    }
    has_all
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
