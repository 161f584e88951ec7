//! Sends a request when its server's controller allows it, and again after a refusal that need not count.

use std::future;
use std::pin::{Pin, pin};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use dfnode_http::{Body, BodyError, drain};
use http_body_util::BodyExt as _;
use hyper::body::{Body as _, Frame, SizeHint};
use hyper::{Response, StatusCode};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use tracing::info;

use super::Server;
use super::admission::{
    AdmissionRequest, AfterRefusal, AnsweredBy, OpenRequest, Refusal, RefusalsPerRequest, Urgency,
};
use crate::held::{Held, held};
use crate::response::failure::named_pause;

/// A body up to this length comes with its head, so its request is over for the server.
const MAX_INSTANT_BYTES: u64 = 16 * 1024;
/// A request that waits looks at the controller at least this often.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A [question](Urgency::Question) keeps to a learned limit for this long. Its clients have timeouts of ten seconds and more.
const MAX_QUESTION_WAIT: Duration = Duration::from_secs(5);
/// A request fails if it is refused this often in a row while another is served. Once, a place may just have become free.
const MAX_SINGLED_OUT: u32 = 2;
/// A connection that fails within this time was turned away. A later failure is a fault of the server or the network.
const TURNED_AWAY_WITHIN: Duration = Duration::from_secs(2);

/// The outcome of a request, as far as the controller cares.
pub enum RequestOutcome<'a> {
    /// The response at the end of any redirects.
    Response(&'a mut Response<Body>, AnsweredBy),
    /// The connection was refused or closed.
    Disconnected,
    /// It has failed in another way.
    Failed,
}

/// One caller's way to a server.
///
/// The requests of one gate share a place while any of their bodies is open, so none waits for another.
pub struct Gate {
    pub(super) server: Arc<Server>,
    pub(super) applicant: AdmissionRequest,
    /// The download that its requests belong to, or zeros.
    pub(crate) download: [u8; 32],
    place: Mutex<Weak<Permit>>,
}

/// A place at a server, which is given up when this is dropped.
pub(super) struct Permit {
    server: Arc<Server>,
    slot: Mutex<OpenRequest>,
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut controller = self.server.controller.lock();
        let admission = &mut controller.admission;
        admission.on_end(Instant::now(), self.slot.get_mut());
        drop(controller);
        self.server.dispatch();
    }
}

impl Server {
    /// Wakes the requests whose turn has come.
    fn dispatch(self: &Arc<Self>) {
        loop {
            let next = self.controller.lock().admission.poll(Instant::now());
            let Some((waker, slot)) = next else { return };
            // If the request has just left, its permit passes the place on.
            drop(waker.send(self.permit(slot)));
        }
    }

    fn permit(self: &Arc<Self>, slot: OpenRequest) -> Permit {
        Permit {
            server: Arc::clone(self),
            slot: Mutex::new(slot),
        }
    }
}

/// Takes a request out of the queue when it is dropped.
struct QueueGuard<'a>(&'a Gate, u64);

impl<'a> QueueGuard<'a> {
    fn new(gate: &'a Gate, id: u64) -> Self {
        *gate.server.queued.lock().entry(gate.download).or_default() += 1;
        Self(gate, id)
    }
}

impl Drop for QueueGuard<'_> {
    fn drop(&mut self) {
        let (server, download) = (&self.0.server, &self.0.download);
        server.controller.lock().admission.cancel(self.1);
        let mut queued = server.queued.lock();
        match queued.get_mut(download) {
            Some(count @ 2..) => *count -= 1,
            Some(_) | None => _ = queued.remove(download),
        }
    }
}

impl Gate {
    /// `secrets` are those of the caller, and `cap` is the operator's limit on connections.
    pub(crate) fn new(
        server: Arc<Server>,
        secrets: &[(String, String)],
        cap: usize,
        urgency: Urgency,
    ) -> Self {
        let mut hasher = blake3::Hasher::new();
        for (_, value) in secrets {
            hasher.update(value.as_bytes()).update(b"\n");
        }
        let mut caller = [0; 8];
        hasher.finalize_xof().fill(&mut caller);
        Self {
            server,
            applicant: AdmissionRequest {
                caller: u64::from_le_bytes(caller),
                cap,
                urgency,
                was_refused: false,
            },
            download: [0; 32],
            place: Mutex::default(),
        }
    }

    pub(crate) const fn server(&self) -> &Arc<Server> {
        &self.server
    }

    /// The usual time from a request to its head.
    pub(crate) fn latency(&self) -> Duration {
        self.server.controller.lock().rates.latency()
    }

    /// Whether the server has given this host content within this time.
    pub fn has_served_within(&self, time: Duration) -> bool {
        let last = self.server.controller.lock().admission.last_served;
        last.is_some_and(|at| at.elapsed() < time)
    }

    /// Notes that the server has given this caller the content at `path`.
    pub(crate) fn note_served(&self, path: &str) {
        let (caller, served) = &mut *self.server.served_path.lock();
        *caller = self.applicant.caller;
        path.clone_into(served);
    }

    /// The path that the server has served last, if that was for this caller.
    pub(crate) fn served_path(&self) -> Option<String> {
        let (caller, path) = &*self.server.served_path.lock();
        (*caller == self.applicant.caller && !path.is_empty()).then(|| path.clone())
    }

    /// Whether the operator has limited the connections.
    pub const fn is_capped(&self) -> bool {
        self.applicant.cap < usize::MAX
    }

    /// Whether a request would have to wait.
    pub(crate) fn is_full(&self) -> bool {
        let controller = self.server.controller.lock();
        !controller.admission.fits(Instant::now(), self.applicant)
    }

    /// Shares the place of a `response` that has come through another gate.
    pub(crate) fn adopt(&self, response: &Response<Body>) {
        *self.place.lock() = response.extensions().get().cloned().unwrap_or_default();
    }

    /// Halves a read's width, because one of its `open` requests has failed in a way that may mean a limit.
    pub(crate) fn halve(&self, open: usize) {
        let mut controller = self.server.controller.lock();
        let width = open * controller.rates.reads / 2;
        // Optional requests leave a place free.
        (controller.admission).narrow(Instant::now(), self.applicant.caller, Some(width + 1));
    }

    /// Takes a refusal that began `since` then for that of one request too many, if the server is serving others. With
    /// `only_for_parts`, some of those must be optional. Returns whether it has done so.
    pub(crate) fn blame_crowd(&self, since: Instant, only_for_parts: bool) -> bool {
        let (mut controller, now) = (self.server.controller.lock(), Instant::now());
        let (heard, admission) = (controller.rates.heard, &mut controller.admission);
        let is_crowded = admission.serves_any(now, since, heard)
            && (!only_for_parts || admission.has_optional());
        if is_crowded {
            admission.narrow(now, self.applicant.caller, None);
        }
        is_crowded
    }

    /// Waits until the server has freed the places of the responses that have ended. Returns `false` at once if it had done
    /// so when a request was `asked`.
    pub(crate) async fn wait_for_release(&self, asked: Instant) -> bool {
        let released = self.server.controller.lock().admission.released_at();
        let Some(released) = released.filter(|at| asked < *at) else {
            return false;
        };
        sleep_until(released).await;
        true
    }

    /// Waits for a place, for a request that `began` then. Returns `None` if an optional one finds none.
    async fn enter(&self, began: Instant, was_refused: bool) -> Option<Permit> {
        let mut applicant = AdmissionRequest {
            was_refused,
            ..self.applicant
        };
        if applicant.urgency == Urgency::Question {
            let deadline = began + MAX_QUESTION_WAIT;
            if Instant::now() < deadline
                && let Ok(permit) = timeout_at(deadline, self.enter_as(applicant)).await
            {
                return permit;
            }
            applicant.urgency = Urgency::Prompt;
        }
        self.enter_as(applicant).await
    }

    async fn enter_as(&self, applicant: AdmissionRequest) -> Option<Permit> {
        let server = &self.server;
        server.dispatch();
        let (_queued, turn) = {
            let admission = &mut server.controller.lock().admission;
            if let Some(slot) = admission.try_admit(Instant::now(), applicant) {
                return Some(server.permit(slot));
            }
            if applicant.urgency == Urgency::Optional {
                return None;
            }
            let (waker, turn) = oneshot::channel();
            (
                QueueGuard::new(self, admission.enqueue(applicant, waker)),
                turn,
            )
        };
        let mut turn = pin!(turn);
        loop {
            let now = Instant::now();
            let due = server
                .controller
                .lock()
                .admission
                .poll_timeout(now, applicant);
            let latest = now + POLL_INTERVAL;
            match timeout_at(due.map_or(latest, |at| at.min(latest)), &mut turn).await {
                Ok(permit) => return permit.ok(),
                Err(_) => server.dispatch(),
            }
        }
    }

    /// Runs `send` in its turn, and again for as long as the server's refusals need not count. `reply` shows what has
    /// come. A body keeps the place until it ends. Returns `None` if an [optional](Urgency::Optional) request finds none.
    pub async fn send<T, F: Future<Output = T>>(
        &self,
        send: impl Fn() -> F,
        reply: fn(&mut T) -> RequestOutcome<'_>,
    ) -> Option<T> {
        self.send_checked(send, reply, || future::ready(false))
            .await
    }

    /// Like [`send`](Self::send). After a repeated refusal, `serves_others` finds out whether the server takes a request for
    /// the [path that it has served](Self::served_path). If so, it has no limit that this request could wait for.
    pub(crate) async fn send_checked<T, F: Future<Output = T>, C: Future<Output = bool>>(
        &self,
        send: impl Fn() -> F,
        reply: fn(&mut T) -> RequestOutcome<'_>,
        serves_others: impl Fn() -> C,
    ) -> Option<T> {
        let mut singled_out = 0;
        let (began, mut strikes) = (Instant::now(), RefusalsPerRequest::default());
        loop {
            let shared = self.place.lock().upgrade();
            let is_nested = shared.is_some();
            let permit = match shared {
                Some(permit) => permit,
                None => Arc::new(self.enter(began, strikes.has_any()).await?),
            };
            let asked = Instant::now();
            let mut outcome = send().await;
            let refusal = match reply(&mut outcome) {
                RequestOutcome::Response(response, by) if is_refusal(response.status()) => {
                    Refusal::Busy(by, named_pause(response.headers()))
                }
                RequestOutcome::Response(response, by) => {
                    self.accept(permit, asked, response, by);
                    return Some(outcome);
                }
                RequestOutcome::Disconnected if asked.elapsed() < TURNED_AWAY_WITHIN => {
                    Refusal::Disconnected
                }
                RequestOutcome::Disconnected | RequestOutcome::Failed => return Some(outcome),
            };
            let is_repeated = strikes.has_any();
            if is_nested || self.judge(&permit, &mut strikes, refusal) == AfterRefusal::Fail {
                return Some(outcome);
            }
            if is_repeated && matches!(refusal, Refusal::Busy(AnsweredBy::Origin, _)) {
                let is_singled_out = serves_others().await;
                singled_out = if is_singled_out { singled_out + 1 } else { 0 };
            }
            if singled_out >= MAX_SINGLED_OUT {
                let admission = &mut self.server.controller.lock().admission;
                admission.forgive(Instant::now(), self.applicant.caller);
                return Some(outcome);
            }
            drop(permit);
            let body = match reply(&mut outcome) {
                RequestOutcome::Response(response, _) => std::mem::take(response.body_mut()),
                RequestOutcome::Disconnected | RequestOutcome::Failed => Body::default(),
            };
            drain(body).await;
            if let Refusal::Busy(_, Some(pause)) = refusal {
                sleep(pause).await;
            }
        }
    }

    fn accept(
        &self,
        permit: Arc<Permit>,
        asked: Instant,
        response: &mut Response<Body>,
        by: AnsweredBy,
    ) {
        let mut controller = self.server.controller.lock();
        let now = Instant::now();
        let held = held(response.status(), response.headers());
        controller.on_head(
            now,
            now - asked,
            matches!(held, Held::Part { first: 1.., .. }),
        );
        if response.status().as_u16() >= 400 {
            return drop(controller);
        }
        (controller.admission).on_served(now, &mut permit.slot.lock(), by);
        drop(controller);
        self.server.dispatch();
        let length = response.body().size_hint().exact();
        if length.is_none_or(|it| it > MAX_INSTANT_BYTES) {
            let place = Arc::downgrade(&permit);
            response.extensions_mut().insert(Weak::clone(&place));
            *self.place.lock() = place;
            let (body, permit) = (std::mem::take(response.body_mut()), Some(permit));
            *response.body_mut() = AdmittedBody { body, permit }.boxed_unsync();
        }
    }

    fn judge(
        &self,
        permit: &Permit,
        strikes: &mut RefusalsPerRequest,
        refusal: Refusal,
    ) -> AfterRefusal {
        let (mut controller, now) = (self.server.controller.lock(), Instant::now());
        let was_limited = controller.admission.has_limits(now);
        let verdict = controller.on_refused(now, &permit.slot.lock(), strikes, refusal);
        if !was_limited && controller.admission.has_limits(now) {
            let server = self.server.name.as_str();
            info!(
                server,
                "a source has refused one of several requests, so further ones wait for their turn"
            );
        }
        verdict
    }
}

/// Whether a status may mean that the client asks too hard.
pub(crate) fn is_refusal(status: StatusCode) -> bool {
    [
        StatusCode::TOO_MANY_REQUESTS,
        StatusCode::SERVICE_UNAVAILABLE,
    ]
    .contains(&status)
}

/// A body that keeps its request's place until it ends.
struct AdmittedBody {
    body: Body,
    permit: Option<Arc<Permit>>,
}

impl hyper::body::Body for AdmittedBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let Self { body, permit } = self.get_mut();
        let frame = ready!(Pin::new(&mut *body).poll_frame(cx));
        if let (Some(Err(_)), Some(permit)) = (&frame, &permit) {
            let admission = &mut permit.server.controller.lock().admission;
            admission.on_down(Instant::now());
        }
        permit.take_if(|_| !matches!(frame, Some(Ok(_))) || body.is_end_stream());
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
