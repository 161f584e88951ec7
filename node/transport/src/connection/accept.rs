//! Accepts connections and turns them into links.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dfnode_base::ambient::Clock;
use tokio::time::{MissedTickBehavior, interval, timeout};

use super::close::Close;
use super::handshakes::{Decision, HandshakePermit};
use super::key_proof::{ADMISSION_TIMEOUT, AdmittedConnection};
use super::quinn_tasks::with_driver;
use super::{endpoint, key_proof};
use crate::crypto::tls;
use crate::link::Link;
use crate::links::{KEPT, MAX_LINKS, RegisterOutcome};
use crate::net::demux;
use crate::streams::request_reply;
use crate::{Shared, probe};

/// How often links are checked for unresponsive peers.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// How long a transport that stops tries to tell its peers.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a connection that was not admitted may take to tell its peer. It counts as a handshake meanwhile.
const CLOSING_TIMEOUT: Duration = Duration::from_secs(1);

impl Shared {
    /// Accepts connections and checks links until the transport stops.
    #[dfnode_base::compiled_once(Sync)]
    pub(crate) async fn serve(self: Arc<Self>) {
        let _ends = self.ended.clone().drop_guard();
        let mut sweep = interval(SWEEP_INTERVAL);
        sweep.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                () = self.stop.cancelled() => break,
                _ = sweep.tick() => self.links.sweep(Clock::now()),
                incoming = self.endpoint.accept() => match incoming {
                    Some(incoming) => self.try_accept(incoming),
                    None => break,
                },
            }
        }
        self.endpoint.close(Close::Shutdown.code(), b"");
        // Peers that miss the close will time out.
        let _ = timeout(SHUTDOWN_TIMEOUT, self.endpoint.wait_idle()).await;
    }

    fn try_accept(self: &Arc<Self>, incoming: quinn::Incoming) {
        let from = incoming.remote_address().ip();
        match self
            .handshakes
            .try_accept(from, incoming.remote_address_validated())
        {
            Decision::Accept(permit) => {
                tokio::spawn(Arc::clone(self).accept(incoming, permit));
            }
            Decision::ValidateAddress => {
                if let Err(error) = incoming.retry() {
                    error.into_incoming().ignore();
                }
            }
            Decision::Full => incoming.refuse(),
        }
    }

    async fn accept(self: Arc<Self>, incoming: quinn::Incoming, permit: HandshakePermit) {
        let addr = demux::canonical(incoming.remote_address());
        let (connecting, driver) = with_driver(|| incoming.accept());
        let admitted = match connecting {
            Ok(handshake) => self.admit(handshake).await,
            Err(error) => Err(error.to_string()),
        };
        if let Err(error) = admitted {
            tracing::debug!(%addr, error, "a connection was not admitted");
            if let Some(mut driver) = driver
                && timeout(CLOSING_TIMEOUT, &mut driver).await.is_err()
            {
                driver.abort();
            }
        }
        drop(permit);
    }

    async fn admit(self: &Arc<Self>, handshake: quinn::Connecting) -> Result<(), String> {
        let connection = timeout(ADMISSION_TIMEOUT, handshake)
            .await
            .map_err(|_| "the handshake took too long".to_owned())?
            .map_err(|error| error.to_string())?;
        let peer = key_proof::peer_at(&connection).map_err(|error| error.to_string())?;
        let refusal = match peer {
            _ if peer == self.me => {
                self.twins.accepted_own_id();
                Some(Close::Myself)
            }
            _ if self.refused.has(&peer) => Some(Close::Refused),
            _ if self.links.len() >= MAX_LINKS => Some(Close::Busy),
            _ => None,
        };
        if let Some(why) = refusal {
            why.close(&connection);
            return Err(format!("{why:?}"));
        }
        let admitted = key_proof::accept(self.admission(), connection.clone(), peer)
            .await
            .inspect_err(|error| self.visitors.note_refusal(&connection, error))
            .map_err(|error| error.to_string())?;
        if probe::is_visit(&connection) {
            tokio::spawn(probe::answer(Arc::clone(self), admitted));
            return Ok(());
        }
        if request_reply::speaks(&connection, tls::REQUEST_PROTOCOL) {
            self.requests.enqueue(admitted);
            return Ok(());
        }
        match self.establish(admitted).await {
            Ok(_) | Err(Close::Duplicate) => Ok(()),
            Err(close) => Err(format!("{close:?}")),
        }
    }

    /// Makes an admitted connection the link to its peer, if the peer that decides agrees.
    pub(crate) async fn establish(
        self: &Arc<Self>,
        mut admitted: AdmittedConnection,
    ) -> Result<Link, Close> {
        endpoint::open_window(&admitted.connection);
        let decides = self.me < admitted.peer;
        if !decides {
            await_confirmation(&mut admitted).await?;
        }
        let (link, streams) = Link::new(admitted, Clock::now());
        let before = match self.links.enter(&link, decides) {
            RegisterOutcome::Kept(before) => before,
            RegisterOutcome::Duplicate => return Err(refuse(&link, Close::Duplicate)),
            RegisterOutcome::Full => return Err(refuse(&link, Close::Busy)),
        };
        let first = decides.then(|| Bytes::from_static(&[KEPT]));
        tracing::debug!(peer = %link.peer().short(), addr = %link.remote(), "linked");
        let (links, arrivals) = (Arc::clone(&self.links), self.arrivals.clone());
        let opener = self.lanes.clone();
        let running = link.clone();
        let running = running.run(streams, before, first, opener, links, arrivals);
        let (shared, ended) = (Arc::clone(self), link.clone());
        tokio::spawn(async move {
            running.await;
            shared.twins.link_ended(&ended);
        });
        Ok(link)
    }
}

fn refuse(link: &Link, why: Close) -> Close {
    link.close(why);
    why
}

/// Waits for the deciding peer to send [`KEPT`].
async fn await_confirmation(admitted: &mut AdmittedConnection) -> Result<(), Close> {
    let mut word = [0; 1];
    let heard = timeout(ADMISSION_TIMEOUT, admitted.recv.read_exact(&mut word)).await;
    let close = match heard {
        Ok(Ok(())) if word == [KEPT] => return Ok(()),
        Ok(Ok(())) => Close::Violation,
        Ok(Err(_)) => admitted
            .connection
            .close_reason()
            .and_then(|reason| Close::of(&reason))
            .unwrap_or(Close::NotAdmitted),
        Err(_) => Close::NotAdmitted,
    };
    close.close(&admitted.connection);
    Err(close)
}
