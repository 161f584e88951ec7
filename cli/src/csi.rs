//! `dfnode csi`: the driver through which Kubernetes gives pods models, folders and shares as volumes.
//!
//! Only this process may mount, so it does little else: the daemon downloads and keeps the files. It stores nothing, and
//! a mounted volume needs neither of them.
//!
//! `grpc`, `http2_authority` and `messages` speak to the kubelet. `driver` answers its calls, `request` reads what a pod
//! asks for, and `mounts` makes the system calls.

mod driver;
mod grpc;
mod http2_authority;
mod messages;
mod mounts;
mod request;

use std::fs;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use futures::FutureExt as _;
use rustix::fs::Mode;
use tokio::net::UnixListener;
use tracing::{info, warn};

use self::driver::Driver;
use crate::args::CsiArgs;
use crate::exit::{Exit, ExitError};
use crate::signals;

/// The pause after a failure to accept a connection.
const ACCEPT_PAUSE: Duration = Duration::from_secs(1);

/// Serves the kubelet until the process is stopped. Mounted volumes stay.
pub(crate) async fn command(args: CsiArgs) -> Result<Exit, ExitError> {
    if args.upstream.is_empty() && args.share.is_empty() {
        warn!("no pod can mount anything, because neither --upstream nor --share is given");
    }
    // Whoever can connect to the socket can mount.
    rustix::process::umask(Mode::RWXG | Mode::RWXO);
    let path = args.kubelet_dir.join("plugins_registry");
    let failed = || {
        let path = path.display();
        format!(
            "cannot make a socket in {path} (the driver needs root, and the right --kubelet-dir)"
        )
    };
    let folder = fs::File::open(&path).with_context(failed)?;
    // The whole path may be too long for a socket's address.
    let socket = format!("/proc/self/fd/{}/{}.sock", folder.as_raw_fd(), args.name);
    // The kubelet registers a driver whenever its socket is created.
    let _ = fs::remove_file(&socket);
    let listener = UnixListener::bind(&socket).with_context(failed)?;
    let inode = || fs::metadata(&socket).ok().map(|it| it.ino());
    let own = inode();
    info!(driver = args.name, "waiting for the kubelet");
    let driver = Arc::new(Driver::new(args));
    tokio::select! {
        biased;
        () = signals::shutdown_requested() => {}
        () = accept(&listener, &driver) => {}
        () = Box::pin(driver.keep_sweeping()) => {}
    }
    // Remove the socket only if it is still ours, because a newer driver process may have replaced it.
    if inode() == own {
        fs::remove_file(&socket)?;
    }
    Ok(Exit::Ok)
}

async fn accept(listener: &UnixListener, driver: &Arc<Driver>) {
    loop {
        match listener.accept().await {
            Ok((stream, _)) => {
                let driver = Arc::clone(driver);
                let answer = move |method, body| Arc::clone(&driver).answer(method, body).boxed();
                tokio::spawn(grpc::serve(stream, Arc::new(answer)));
            }
            Err(error) => {
                warn!(%error, "cannot accept a connection of the kubelet; trying again");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}
