//! The test pulls of `setup --watch`, which show what containerd's files cannot: its version, and a missing restart.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use dfnode_engines::inspect::HostInspector;
use dfnode_engines::test_pull::{PullMethod, PullOutcome};
use dfnode_engines::{Plan, proxy_probe, report};
use dfnode_proxy::{TEST_REGISTRY, test_image_name};
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::Instant;

/// How long a successful test counts. containerd or the node may restart unnoticed.
const AFTER_SUCCESS: Duration = Duration::from_mins(10);
/// The first and the longest wait before a test is repeated that did not succeed.
const AFTER_FAILURE: [Duration; 2] = [Duration::from_secs(2), Duration::from_mins(1)];

/// Runs beside the checks of the node, because a pull can take long.
#[derive(Default)]
pub(super) struct PullTest {
    /// What the files said when the tests began.
    files: String,
    running: Option<JoinHandle<PullOutcome>>,
    /// The last outcome, and when the next test is due.
    last: Option<(PullOutcome, Instant)>,
    wait: Duration,
}

impl PullTest {
    /// Adds the last outcome to `plan`, and starts a test if one is due. Returns `false` until there is an outcome.
    ///
    /// It does nothing unless containerd's socket is visible.
    pub(super) async fn apply_to(&mut self, plan: &mut Plan, survey: &HostInspector) -> bool {
        let Some(socket) = plan.cri_socket(&survey.host) else {
            return true;
        };
        let files = report::describe(plan);
        if files != self.files {
            *self = Self {
                files,
                ..Self::default()
            };
        }
        if let Some(done) = self.running.take_if(|test| test.is_finished()) {
            let outcome = done.await;
            self.record(outcome.unwrap_or_else(|error| PullOutcome::Unavailable(error.into())));
        }
        let is_due = |(_, due): &(PullOutcome, Instant)| *due <= Instant::now();
        if self.running.is_none() && self.last.as_ref().is_none_or(is_due) {
            self.running = Some(tokio::spawn(pull(socket, survey.proxy)));
        }
        if let Some((outcome, _)) = &self.last {
            plan.record_pull(outcome);
        }
        self.last.is_some()
    }

    fn record(&mut self, outcome: PullOutcome) {
        let [first, longest] = AFTER_FAILURE;
        self.wait = match outcome {
            PullOutcome::Pulled | PullOutcome::Left(_) => AFTER_SUCCESS,
            _ if self.wait > longest => first,
            PullOutcome::Failed(_) | PullOutcome::Unavailable(_) => {
                (self.wait * 2).clamp(first, longest)
            }
        };
        self.last = Some((outcome, Instant::now() + self.wait));
    }
}

async fn pull(socket: PathBuf, proxy: SocketAddr) -> PullOutcome {
    match spawn_blocking(move || proxy_probe::peer(proxy, TEST_REGISTRY)).await {
        Ok(Some(peer)) => {
            let image = test_image_name(TEST_REGISTRY, &peer);
            PullMethod::Cri(socket).test(&image).await
        }
        Ok(None) | Err(_) => {
            PullOutcome::Unavailable(io::Error::other("the node names no test image"))
        }
    }
}
