//! Has an engine pull the test image and remove it again.

use std::io;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use tokio::process::Command;
use tokio::time::timeout;

use crate::cri;

/// How long each step may take. An engine that bypasses the node may wait for a silent name server.
const STEP_TIMEOUT: Duration = Duration::from_secs(20);

/// A way to have an engine pull.
#[derive(Debug)]
pub enum PullMethod {
    /// `docker` or `podman`.
    Program(&'static str),
    /// The CRI service on this socket.
    Cri(PathBuf),
    /// `ctr`, for a containerd without CRI.
    Ctr {
        /// containerd's socket.
        socket: PathBuf,
        /// The folder of `hosts.toml` files.
        hosts_dir: PathBuf,
    },
}

/// The result of a test pull.
#[derive(Debug)]
pub enum PullOutcome {
    /// The image was pulled and removed.
    Pulled,
    /// The image was pulled, but not removed.
    Left(io::Error),
    /// The pull failed.
    Failed(io::Error),
    /// The engine does not run, or this user cannot use it.
    Unavailable(io::Error),
}

#[derive(Debug, Clone, Copy)]
enum Step {
    Look,
    Pull,
    Remove,
}

impl PullMethod {
    /// Pulls `image` and removes it.
    pub async fn test(&self, image: &str) -> PullOutcome {
        if let Err(error) = self.step(Step::Look, image).await {
            return PullOutcome::Unavailable(error);
        }
        let pulled = self.step(Step::Pull, image).await;
        // A pull that has failed may have registered the image all the same.
        match (pulled, self.step(Step::Remove, image).await) {
            (Ok(()), Ok(())) => PullOutcome::Pulled,
            (Ok(()), Err(error)) => PullOutcome::Left(error),
            (Err(error), _) => PullOutcome::Failed(error),
        }
    }

    /// How the page describes it.
    pub fn describe(&self) -> String {
        match self {
            Self::Program(program) => format!("`{program} pull`"),
            Self::Cri(_) => "a pull by CRI, as the kubelet makes it,".to_owned(),
            Self::Ctr { .. } => "`ctr images pull --hosts-dir`".to_owned(),
        }
    }

    async fn step(&self, step: Step, image: &str) -> io::Result<()> {
        let late = |_| {
            let what = format!("no response within {} s", STEP_TIMEOUT.as_secs());
            io::Error::new(io::ErrorKind::TimedOut, what)
        };
        timeout(STEP_TIMEOUT, self.perform(step, image))
            .await
            .map_err(late)?
    }

    async fn perform(&self, step: Step, image: &str) -> io::Result<()> {
        let (verb, method) = match step {
            Step::Look => ("images", "ImageStatus"),
            Step::Pull => ("pull", "PullImage"),
            Step::Remove => ("rmi", "RemoveImage"),
        };
        match self {
            Self::Program(program) => run(Command::new(program).args([verb, image])).await,
            Self::Cri(socket) => cri::call(socket, method, image).await,
            Self::Ctr { socket, hosts_dir } => {
                let mut ctr = Command::new("ctr");
                ctr.arg("--address").arg(socket);
                run(match step {
                    Step::Look => ctr.arg("version"),
                    Step::Pull => ctr
                        .args(["images", "pull", "--hosts-dir"])
                        .arg(hosts_dir)
                        .arg(image),
                    Step::Remove => ctr.args(["images", "rm", "--sync", image]),
                })
                .await
            }
        }
    }
}

/// Runs a command, and fails with the last line of its error output.
async fn run(command: &mut Command) -> io::Result<()> {
    let output = command
        .stdin(Stdio::null())
        .kill_on_drop(true)
        .output()
        .await?;
    if output.status.success() {
        return Ok(());
    }
    let errors = String::from_utf8_lossy(&output.stderr);
    let last = errors.trim().lines().next_back();
    Err(io::Error::other(last.map_or_else(
        || output.status.to_string(),
        |line| format!("{line:.400}"),
    )))
}
