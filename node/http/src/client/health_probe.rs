//! Asks an upstream whether it is alive, for the record of its [health](crate::upstream_health).

use std::time::Duration;

use hyper::header::{HeaderValue, USER_AGENT};
use hyper::{Method, Request, StatusCode};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::{HttpClient, HttpError, copy};
use crate::dial::CONNECT_LIMIT;
use crate::origin::Origin;
use crate::response_class::is_throttled;
use crate::upstream_health::{
    FallbackTimeout, Health, Incident, Incidents, PERIOD, ProbeSchedule, ProbeStage,
    StopWaitingReason, says_down,
};

/// Every request gets this long, so that a near server that has just recovered answers it.
const FIRST_LOOK: Duration = Duration::from_millis(250);
/// How often a waiting caller then looks at the record.
const LOOK_INTERVAL: Duration = Duration::from_millis(100);
/// The question to a registry.
pub(super) const TO_REGISTRY: &str = "/v2/";

/// The path of the question to the server of `path`. Another service may answer at a registry's root.
pub(super) fn question_for(path: &str) -> &'static str {
    if path.starts_with(TO_REGISTRY) {
        TO_REGISTRY
    } else {
        "/"
    }
}

impl HttpClient {
    pub(super) fn health(&self) -> &Health {
        self.dialer().routes().health()
    }

    /// Returns when something may stand in for the answer to a request for `path`. Run it beside that request.
    #[doc(hidden)]
    #[dfnode_base::compiled_once]
    pub async fn outage_reason(
        &self,
        origin: &Origin,
        path: &str,
        wait: FallbackTimeout,
    ) -> StopWaitingReason {
        let (came, question) = (Instant::now(), question_for(path));
        sleep(FIRST_LOOK).await;
        loop {
            let outage_reason = self.health().watch(origin, |watch| {
                let now = Instant::now();
                if watch.begins_question(now, came) {
                    let asking = self.clone().gets_answer(origin.clone(), question);
                    watch.keep_open(spawn(async { _ = asking.await }));
                }
                watch.outage_reason(now, came, wait)
            });
            if outage_reason == Some(StopWaitingReason::Down) {
                self.recheck(origin, question);
            }
            match outage_reason {
                Some(outage_reason) => return outage_reason,
                None => sleep(LOOK_INTERVAL).await,
            }
        }
    }

    /// Takes a server that was down off the list of problems once it answers, even if this host has no request for it.
    pub(super) fn recheck(&self, origin: &Origin, question: &'static str) {
        let (client, asked) = (self.clone(), origin.clone());
        let rechecking = async move {
            let (incidents, server) = (&client.health().incidents, asked.authority.to_string());
            loop {
                sleep(PERIOD).await;
                // A pull may fail just after another request has ended the outage.
                let is_listed = [Incident::Down, Incident::FailedPull]
                    .into_iter()
                    .any(|it| incidents.cause(it, &server).is_some());
                if is_listed && client.clone().gets_answer(asked.clone(), question).await {
                    return incidents.end_outage(&server);
                }
            }
        };
        let memory = Duration::from_millis(Incidents::MEMORY_MS);
        // This replaces the task of an earlier failure, so a server whose requests keep failing stays in the list.
        let task = spawn(async move { _ = timeout(memory, rechecking).await });
        self.health()
            .watch(origin, |watch| watch.recheck = Some(task));
    }

    /// Asks the question, and records an answer. A server that says that it is too busy is alive, but gives `false`.
    async fn gets_answer(self, origin: Origin, question: &'static str) -> bool {
        let answer = timeout(CONNECT_LIMIT, self.ask(&origin, question)).await;
        let is_busy = matches!(answer, Ok(Ok(status)) if is_throttled(status));
        let is_alive = match answer {
            Ok(Ok(status)) => !says_down(status),
            Ok(Err(HttpError::Dial(_))) | Err(_) => false,
            // Some servers close the connection on a request that they do not expect.
            Ok(Err(_)) => true,
        };
        if is_alive {
            self.health().watch(&origin, ProbeSchedule::answered);
        }
        is_alive && !is_busy
    }

    #[dfnode_base::compiled_once]
    async fn ask(&self, origin: &Origin, question: &str) -> Result<StatusCode, HttpError> {
        let reached = |stage| {
            self.health()
                .watch(origin, |watch| watch.reached(Instant::now(), stage));
        };
        let (dialer, routes) = (self.dialer(), self.dialer().routes());
        dialer.check(origin, CONNECT_LIMIT).await?;
        if dialer.addresses(origin, CONNECT_LIMIT).await.is_some() {
            reached(ProbeStage::Resolved);
        }
        let began = Instant::now();
        let socket = dialer.dial_origin(origin, self.trust()).await?;
        reached(ProbeStage::Connected);
        let mut connection = self.greet(origin, socket, began, None).await?;
        reached(ProbeStage::Sent);
        let mut request = copy(&Request::new(()));
        *request.method_mut() = Method::HEAD;
        *request.uri_mut() = origin.uri(question).ok_or(HttpError::NoHost)?;
        let agent = HeaderValue::from_static(concat!("dfnode/", env!("CARGO_PKG_VERSION")));
        request.headers_mut().insert(USER_AGENT, agent);
        routes.bypass_cache(origin, request.headers_mut());
        match connection.send(request, routes.via()).await {
            Ok(answer) => Ok(answer.status()),
            Err((error, _unsent)) => Err(self.broken(origin, &error)),
        }
    }
}

fn spawn(work: impl Future<Output = ()> + Send + 'static) -> AbortOnDropHandle<()> {
    AbortOnDropHandle::new(tokio::spawn(work))
}
