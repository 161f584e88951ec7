//! Knows whether a repository may be gated. Such a repository gives some files to anybody, and no listing says which.
//!
//! A gate only means that dfnode asks for each file, so a hub that fails to answer counts as having one. A description
//! without the field names none. There only a file's [class](super::Class) and name limit what it stands for.

use std::collections::BTreeMap;
use std::time::Duration;

use dfnode_http::AUTHORIZATION_TTL;
use hyper::Method;
use hyper::header::HeaderMap;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use super::repositories::key_of;
use super::{Hub, Place, hugging_face};
use crate::ReadRequest;
use crate::requester::Requester;

/// The limit on remembered pairs of repository and credential. Further ones cost a request each time.
const MAX_GATES: usize = 256;
/// How long each of two requests may hold up a file. The hub's clients give up after 10 s.
const GATE_TIMEOUT: Duration = Duration::from_secs(4);

/// What a hub has said of a repository's gate.
#[derive(Debug, Clone, Copy)]
pub(super) struct Gate {
    pub(super) may_exist: bool,
    pub(super) asked: Instant,
}

/// What hubs have said to each credential within [`AUTHORIZATION_TTL`].
#[derive(Debug, Default)]
pub(crate) struct Gates(Mutex<BTreeMap<[u8; 32], Gate>>);

impl Gates {
    pub(super) fn keep(&self, request: &ReadRequest, place: &Place, gate: Gate) {
        let mut all = self.0.lock();
        all.retain(|_, it| it.asked.elapsed() < AUTHORIZATION_TTL);
        let key = key_of(request, place);
        if all.len() < MAX_GATES || all.contains_key(&key) {
            all.insert(key, gate);
        }
    }

    fn get(&self, request: &ReadRequest, place: &Place) -> Option<Gate> {
        let gate = self.0.lock().get(&key_of(request, place)).copied();
        gate.filter(|it| it.asked.elapsed() < AUTHORIZATION_TTL)
    }
}

/// Asks the hub for the gate of the repository of `place`, unless a remembered answer will do.
pub(super) async fn gate(requester: &Requester<'_>, place: &Place, lack: Lack) -> Gate {
    let known = requester.gates.get(requester.request, place);
    if let Some(gate) = known.filter(|it| it.may_exist || lack == Lack::Lately) {
        return gate;
    }
    let asked = Instant::now();
    let asking = timeout(GATE_TIMEOUT, hugging_face::is_gated(requester, place));
    let may_exist = place.hub == Hub::HuggingFace && asking.await != Ok(Ok(false));
    let gate = Gate { may_exist, asked };
    requester.gates.keep(requester.request, place, gate);
    gate
}

/// When the hub must have said that a repository has no gate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lack {
    /// Within the time of an authorization.
    Lately,
    /// Now.
    Afresh,
}

/// Whether the hub, which has just given the caller `file`, would give it the repository's other files too. Returns the
/// time at which the hub was asked for the oldest part of that proof.
pub(super) async fn proof_of_access(requester: &Requester<'_>, file: &Place) -> Option<Instant> {
    let gate = gate(requester, file, Lack::Lately).await;
    if !gate.may_exist {
        return Some(gate.asked);
    }
    if requester.request.secrets().is_empty() {
        return None;
    }
    let mut request = requester.request.clone();
    (request.auth, request.what.headers) = (None, Vec::new());
    request.what.url = file.url().ok()?;
    let stranger = Requester {
        request: &request,
        ..*requester
    };
    let (asked, none) = (Instant::now(), HeaderMap::new());
    let asking = stranger.ask(Method::HEAD, file.served_at().ok()?, &none);
    let answer = timeout(GATE_TIMEOUT, asking).await.ok()?.ok()?;
    // Any other refusal may only be that of a hub which wants a login for everything.
    let code = answer.response.headers().get("x-error-code")?;
    (code == "GatedRepo").then_some(asked)
}
