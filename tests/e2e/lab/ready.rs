//! Whether this machine can carry a lab, and whose turn it is.

use std::env;
use std::path::PathBuf;
use std::sync::{PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use crate::sizes::full;
use crate::skip::skip_unless_ci;

/// Labs share the processors: two at once would measure each other.
static TURN: RwLock<()> = RwLock::new(());

/// A test's leave to build a lab, until it is dropped.
#[expect(dead_code, reason = "they are held, not read")]
pub(crate) enum Turn {
    Alone(RwLockWriteGuard<'static, ()>),
    Beside(RwLockReadGuard<'static, ()>),
}

/// Waits until no other lab runs, for a test of how long something takes or what it costs; or says aloud why it cannot
/// run and returns `None`.
///
/// Needs root, iproute2 and `programs`. With `CI=true` a missing one is a failure: a test that never
/// runs proves nothing.
pub(crate) fn take_turn(programs: &[&str]) -> Option<Turn> {
    // A test that failed while it held the turn says nothing about the next one.
    can_run(programs).then(|| Turn::Alone(TURN.write().unwrap_or_else(PoisonError::into_inner)))
}

/// Like [`take_turn`], for a test of what happens: small ones of the kind run side by side, for they mostly wait.
pub(crate) fn share_turn(programs: &[&str]) -> Option<Turn> {
    if full() {
        return take_turn(programs);
    }
    can_run(programs).then(|| Turn::Beside(TURN.read().unwrap_or_else(PoisonError::into_inner)))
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

/// Where `name` is installed. The sbin folders are looked through even when PATH lacks them.
pub(crate) fn program(name: &str) -> Option<PathBuf> {
    let path = env::var_os("PATH").unwrap_or_default();
    let more = ["/usr/sbin", "/sbin", "/usr/local/sbin"].map(PathBuf::from);
    env::split_paths(&path)
        .chain(more)
        .map(|folder| folder.join(name))
        .find(|file| file.is_file())
}
