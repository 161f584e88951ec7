//! A visit: a probe that goes on to compare keys and clocks, and asks the visited node to probe others.
//!
//! A visit is a [request and its reply](request_reply). A node that does not know the protocol picks that of links in the handshake; the visit
//! then ends after admission.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use dfnode_base::ambient::{self, Clock};
use futures::future::join_all;
use quinn::Connection;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout, timeout_at};

use super::probe_limits::is_visit;
use super::{PathProbe, Prober, Target};
use crate::connection::key_proof::{self, AdmissionError, AdmittedConnection, LocalPeer};
use crate::streams::request_reply;
use crate::{Close, Shared, Transport};

/// The limit on nodes that a visitor can have probed.
pub const MAX_TARGETS: usize = 8;
/// The size limit of a request or response.
const MAX_MESSAGE_BYTES: usize = 8 * 1024;
/// How long a visit may take: two rounds of probes.
const VISIT_TIMEOUT: Duration = Duration::from_millis(8500);

/// The result of a visit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Visit {
    /// The path from this node to the visited one.
    pub path: PathProbe,
    /// Whether packets of the visited node arrived on the peer port meanwhile.
    pub is_heard: bool,
    /// Whether it accepts this node's key, if that could be tested.
    pub same_key: Option<bool>,
    /// The minimum by which the visited node's clock is ahead; negative if it is behind. `None` if the node did not
    /// respond.
    pub clock_ahead_ms: Option<i64>,
    /// The paths from the visited node to others.
    pub onward: Vec<PathProbe>,
}

#[derive(Serialize, Deserialize)]
struct Request {
    targets: Vec<Target>,
}

#[derive(Serialize, Deserialize)]
struct Response {
    received_unix_ms: u64,
    sent_unix_ms: u64,
    paths: Vec<PathProbe>,
}

impl Response {
    /// The smallest clock offset that fits the four timestamps, so that a delay never looks like an offset.
    fn clock_ahead_ms(&self, asked_unix_ms: u64, answered_unix_ms: u64) -> i64 {
        let ahead = self.sent_unix_ms.saturating_sub(answered_unix_ms);
        let behind = asked_unix_ms.saturating_sub(self.received_unix_ms);
        0_i64
            .saturating_add_unsigned(ahead)
            .saturating_sub_unsigned(behind)
    }
}

impl Transport {
    /// The nodes that most recently tried to connect with another cluster key.
    #[doc(hidden)]
    pub fn strangers(&self) -> VecDeque<SocketAddr> {
        self.0.visitors.strangers.lock().clone()
    }
}

impl Prober {
    /// Visits `target` and asks it to probe `onward`. Returns `None` if it has no address to probe.
    pub async fn visit(&self, target: &Target, onward: &[Target]) -> Option<Visit> {
        let (began, deadline) = (Clock::now(), Instant::now() + VISIT_TIMEOUT);
        let (path, connection) = self.probe(target).await?;
        let seal = &self.transport.0.packet_receiver.seal;
        let mut visit = Visit {
            path,
            is_heard: path.peer.and_then(|peer| seal.heard_at(&peer)) >= Some(began),
            same_key: None,
            clock_ahead_ms: None,
            onward: Vec::new(),
        };
        if let Some(connection) = connection {
            // After a failure, `visit` holds everything that is known.
            let _ = timeout_at(deadline, self.ask(connection, onward, &mut visit)).await;
        }
        Some(visit)
    }

    async fn ask(
        &self,
        mut connection: Connection,
        onward: &[Target],
        visit: &mut Visit,
    ) -> Option<()> {
        if !visit.path.is_open() {
            // Waiting for a failed probe can use up the time for admission.
            connection = self.by_udp(visit.path.addr).await.ok()?;
        }
        let me = LocalPeer {
            peer: self.me,
            ..self.transport.0.admission()
        };
        let admitted = key_proof::dial(me, connection.clone(), visit.path.peer?).await;
        visit.same_key = match admitted {
            Ok(_) => Some(true),
            Err(AdmissionError::WrongClusterKey) => Some(false),
            Err(_) => None,
        };
        let admitted = admitted.ok().filter(|_| is_visit(&connection))?;
        let (targets, asked) = (onward.to_vec(), ambient::unix_millis());
        let request = serde_json::to_vec(&Request { targets }).ok()?;
        let response = request_reply::ask(admitted, &request, MAX_MESSAGE_BYTES);
        let response: Response = response.await.ok()?;
        visit.clock_ahead_ms = Some(response.clock_ahead_ms(asked, ambient::unix_millis()));
        visit.onward = response.paths;
        visit.onward.truncate(onward.len());
        Some(())
    }
}

/// Serves a visitor that has proved that it holds the cluster key.
pub(crate) async fn answer(shared: Arc<Shared>, admitted: AdmittedConnection) {
    let Ok(_permit) = shared.visitors.permits.try_acquire() else {
        return Close::Busy.close(&admitted.connection);
    };
    let transport = Transport(Arc::clone(&shared));
    let responding = request_reply::answer(admitted, MAX_MESSAGE_BYTES, |request| {
        respond(transport, request)
    });
    shared
        .stop
        .run_until_cancelled(timeout(VISIT_TIMEOUT, responding))
        .await;
}

async fn respond(transport: Transport, request: Request) -> Option<Response> {
    let received_unix_ms = ambient::unix_millis();
    let prober = transport.prober().ok()?;
    let mut pending = Vec::new();
    for target in request.targets.iter().take(MAX_TARGETS) {
        pending.push(async { Some(prober.probe(target).await?.0) });
    }
    let paths = join_all(pending).await.into_iter().flatten().collect();
    Some(Response {
        received_unix_ms,
        sent_unix_ms: ambient::unix_millis(),
        paths,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_delay_is_not_a_clock_offset() {
        let text = r#"{"received_unix_ms":50000,"sent_unix_ms":53000,"paths":[]}"#;
        let response: Response = serde_json::from_str(text).unwrap();
        assert_eq!(response.clock_ahead_ms(42_000, 53_001), 0);
        assert_eq!(response.clock_ahead_ms(10_000, 13_000), 40_000);
        assert_eq!(response.clock_ahead_ms(90_000, 93_000), -40_000);
    }
}
