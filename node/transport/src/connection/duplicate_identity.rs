//! Notices a *twin*: another running node with this node's key, as on a host that was cloned from the same image.
//!
//! Each start makes a certificate of its own. A handshake that proves this node's id with another certificate therefore
//! proves a twin, of any release. Nobody can fake or replay that without the key.
//!
//! Twins are not supported. The key for QUIC's reset tokens derives from the identity, so they could reveal each
//! other's tokens.

use std::net::SocketAddr;

use dfnode_gossip::PeerId;
use quinn::Connection;
use rustls::pki_types::CertificateDer;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::crypto::tls;
use crate::{Close, Link};

/// The signs of a twin that the transport has seen.
#[derive(Debug)]
pub struct DuplicateDetector {
    certificate: CertificateDer<'static>,
    /// Fires when a twin is certain.
    pub found: CancellationToken,
    /// Changes when members may take a twin for this node. Names one of them, if any is known.
    pub doubt: watch::Sender<Option<PeerId>>,
}

impl DuplicateDetector {
    pub(crate) fn new(certificate: CertificateDer<'static>) -> Self {
        Self {
            certificate,
            found: CancellationToken::new(),
            doubt: watch::Sender::new(None),
        }
    }

    /// Handles a dial of `addr` that has reached a node with this node's id.
    pub(crate) fn dialled_own_id(&self, connection: &Connection, addr: SocketAddr) {
        if tls::certificate_at(connection).is_some_and(|theirs| theirs != self.certificate) {
            tracing::info!(%addr, "the node at this address has the same identity");
            self.found.cancel();
        }
    }

    /// Handles a connection from this node's id. It proves nothing, because this node's own probes make certificates too.
    pub(crate) fn accepted_own_id(&self) {
        self.doubt.send_replace(None);
    }

    /// A peer keeps one link for each id, so a twin's link replaces this node's.
    pub(crate) fn link_ended(&self, link: &Link) {
        let reason = link.connection().close_reason();
        if reason.and_then(|reason| Close::of(&reason)) == Some(Close::Replaced) {
            self.doubt.send_replace(Some(link.peer()));
        }
    }
}
