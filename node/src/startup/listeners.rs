//! The places at which a node is asked: its control sockets, its HTTP server, and the requests of members.
//!
//! They answer only once the program has added its operations and routes. An earlier client waits, because it would
//! take the node for an old release that lacks them.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use dfnode_api::get::{Caller, Role};
use dfnode_base::folder;
use futures::FutureExt as _;

use crate::config::{Config, FOLDER_MODE};
use crate::control::{self, ControlListener, Guests, ListenError, SOCKET_NAME};
use crate::driver::SharedHandles;
use crate::handle::Handle;
use crate::node::StartOptions;
use crate::ops::serve_peers;
use crate::startup::error::StartError;
use crate::web::StatusPageListener;

/// The bound sockets, which accept nothing yet.
pub(crate) struct Listeners {
    page: Option<StatusPageListener>,
    control: Vec<ControlListener>,
}

impl Listeners {
    pub(crate) async fn bind(config: &Config, options: &StartOptions) -> Result<Self, StartError> {
        Ok(Self {
            page: status_page(config, options).await?,
            control: bind_control_sockets(config, options)?,
        })
    }

    pub(crate) fn status_addr(&self) -> Option<SocketAddr> {
        self.page.as_ref().map(StatusPageListener::addr)
    }

    /// Serves from [`Hooks::start_answering`](crate::internal_api::Hooks::start_answering) until the node stops.
    pub(crate) fn serve(self, context: &SharedHandles, handle: &Handle) {
        let (ops, stop) = (&handle.ops, &context.stop);
        let uid = rustix::process::geteuid().as_raw();
        let members = serve_peers(Arc::clone(ops), context.transport.clone()).boxed();
        let control = self.control.into_iter().map(|listener| {
            control::serve(listener, Caller { uid }, handle.clone(), stop.clone()).boxed()
        });
        let page = self
            .page
            .map(|page| page.serve(Arc::clone(ops), stop.clone()).boxed());
        for server in control.chain(page).chain([members]) {
            let (started, stop) = (ops.started.clone(), stop.clone());
            context.tasks.spawn(async move {
                // After `stop`, a server only cleans up.
                stop.run_until_cancelled(started.cancelled()).await;
                server.await;
            });
        }
    }
}

async fn status_page(
    config: &Config,
    options: &StartOptions,
) -> Result<Option<StatusPageListener>, StartError> {
    let Some(addr) = config.status.filter(|_| config.role == Role::Daemon) else {
        return Ok(None);
    };
    let page = StatusPageListener::bind(addr, options.status_tls.clone()).await;
    page.map(Some)
        .map_err(|source| StartError::Status { addr, source })
}

fn bind_control_sockets(
    config: &Config,
    options: &StartOptions,
) -> Result<Vec<ControlListener>, ListenError> {
    let guests = match config.role {
        Role::Daemon => Guests::Everybody,
        Role::Embedded => Guests::Owner,
    };
    let bind = |folder: &PathBuf| {
        let path = folder.join(SOCKET_NAME);
        match folder::make_trusted(folder, FOLDER_MODE) {
            Ok(()) => ControlListener::bind(&path, guests),
            Err(source) => Err(ListenError::Io { path, source }),
        }
    };
    let own = config.control.then_some(&config.data);
    own.into_iter()
        .chain(&options.extra_socket)
        .map(bind)
        .collect()
}
