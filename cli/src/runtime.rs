//! The runtime on which a command runs.

use std::pin::{Pin, pin};
use std::time::Duration;

use dfnode_daemon::log;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::runtime::{Builder, Runtime};

use crate::args::LogArgs;
use crate::exit::ExitError;
use crate::signals;

/// How long to wait for blocking threads at exit.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);

/// Runs `command` on `runtime`, then shuts the runtime down with a timeout.
///
/// Dropping the runtime would wait forever for a thread blocked on a pipe that nobody reads.
pub(crate) fn run_on<T>(runtime: Runtime, command: impl Future<Output = T>) -> T {
    run_erased(runtime, pin!(command))
}

/// Tokio's schedulers are compiled for each type of future that they run.
fn run_erased<T>(runtime: Runtime, command: Pin<&mut dyn Future<Output = T>>) -> T {
    let outcome = runtime.block_on(async {
        signals::ignore_sigxfsz();
        command.await
    });
    runtime.shutdown_timeout(SHUTDOWN_TIMEOUT);
    outcome
}

/// Starts logging and builds a single-threaded runtime, which starts quickly, for a client command.
pub(crate) fn one_thread(log: &LogArgs) -> Result<Runtime, ExitError> {
    log::start(log.log_format, log.log_level.as_deref(), log::QUIET_LEVEL)?;
    Ok(Builder::new_current_thread().enable_all().build()?)
}

/// Raises the open file limit to the hard limit, because every caller and peer needs descriptors.
pub(crate) fn raise_file_limit() {
    let most = getrlimit(Resource::Nofile).maximum;
    let limit = Rlimit {
        current: most,
        maximum: most,
    };
    // On failure the current limit stays.
    let _ = setrlimit(Resource::Nofile, limit);
}

/// Like [`one_thread`], for a command that logs its work as a daemon does.
pub(crate) fn of_service(log: &LogArgs) -> Result<Runtime, ExitError> {
    log::start(log.log_format, log.log_level.as_deref(), log::DEFAULT_LEVEL)?;
    Ok(Builder::new_current_thread().enable_all().build()?)
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn a_stuck_thread_does_not_block_exit() {
        let (news, never) = mpsc::channel::<()>();
        let runtime = Builder::new_current_thread().enable_all().build().unwrap();
        let word = run_on(runtime, async move {
            drop(tokio::task::spawn_blocking(move || never.recv()));
            "done"
        });
        assert_eq!(word, "done");
        drop(news);
    }
}
