//! The errors of a node's start.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use dfnode_source::SourceSetupError;
use dfnode_store::OpenError;
use dfnode_transport::BindError;
use dfnode_transport::identity::IdentityError;

use crate::control::ListenError;

/// Why a node does not start. Nothing of it is left running.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The node's folder cannot be made or written.
    #[error("cannot use {path} as the node's folder")]
    Folder {
        /// The folder, or the file in it.
        path: PathBuf,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
    /// The node's key is unusable or cannot be created.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The cache does not open: another node may be using it.
    #[error(transparent)]
    Store(#[from] OpenError),
    /// The port for peers cannot be bound.
    #[error(transparent)]
    Bind(#[from] BindError),
    /// The source client cannot be set up: a certificate file is missing or invalid.
    #[error(transparent)]
    Source(#[from] SourceSetupError),
    /// The socket for local callers cannot be opened.
    #[error(transparent)]
    Control(#[from] ListenError),
    /// The port of the status page cannot be bound.
    #[error("cannot show the status page on {addr}")]
    Status {
        /// The configured address.
        addr: SocketAddr,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
}
