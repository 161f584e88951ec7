//! Knows whether a repository is gated. Such a repository gives some files to anybody, and no listing says which.
//!
//! A server that says nothing of gates counts as having none. There only a file's [class](super::Class) and name limit
//! what its answer means for other files.

use std::collections::BTreeMap;
use std::time::Duration;

use dfnode_http::AUTHORIZATION_TTL;
use dfnode_tracker::SourceFailure;
use hyper::Method;
use hyper::header::HeaderMap;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::repositories::key_of;
use super::{Hub, Place, hugging_face};
use crate::ReadRequest;
use crate::failure::final_;
use crate::requester::Requester;

/// The limit on remembered pairs of repository and credential. Further ones cost a request each time.
const MAX_GATES: usize = 256;

/// What hubs have lately said to each credential, and when they were asked.
#[derive(Debug, Default)]
pub(crate) struct Gates(Mutex<BTreeMap<[u8; 32], (bool, Instant)>>);

impl Gates {
    pub(super) fn keep(&self, request: &ReadRequest, place: &Place, said: (bool, Instant)) {
        let mut all = self.0.lock();
        all.retain(|_, (_, asked)| asked.elapsed() < AUTHORIZATION_TTL);
        let key = key_of(request, place);
        if all.len() < MAX_GATES || all.contains_key(&key) {
            all.insert(key, said);
        }
    }
}

/// Whether the repository of `place` is gated. An answer that is younger than `max_age` spares the request.
pub(super) async fn is_gated(
    requester: &Requester<'_>,
    place: &Place,
    max_age: Duration,
) -> Result<bool, SourceFailure> {
    if place.hub != Hub::HuggingFace {
        return Ok(false);
    }
    let key = key_of(requester.request, place);
    let known = requester.gates.0.lock().get(&key).copied();
    if let Some((is_gated, asked)) = known
        && asked.elapsed() < max_age.min(AUTHORIZATION_TTL)
    {
        return Ok(is_gated);
    }
    let asked = Instant::now();
    let is_gated = hugging_face::is_gated(requester, place).await?;
    let said = (is_gated, asked);
    requester.gates.keep(requester.request, place, said);
    Ok(is_gated)
}

/// Whether the hub, which has just given the caller `file`, would give it the repository's other files too.
///
/// # Errors
/// If the hub does not say whether the repository is gated.
pub(super) async fn proves_access(
    requester: &Requester<'_>,
    file: &Place,
) -> Result<bool, SourceFailure> {
    if !is_gated(requester, file, AUTHORIZATION_TTL).await? {
        return Ok(true);
    }
    if requester.request.secrets().is_empty() {
        return Ok(false);
    }
    // The caller's own headers could provoke a refusal.
    let mut request = requester.request.clone();
    (request.auth, request.what.headers) = (None, Vec::new());
    request.what.url = file.url().map_err(final_)?;
    let stranger = Requester {
        request: &request,
        ..*requester
    };
    let none = HeaderMap::new();
    match stranger.send(Method::HEAD, file.served_at()?, &none).await {
        Ok(_) => Ok(false),
        Err(SourceFailure::Refused { .. } | SourceFailure::NotFound) => Ok(true),
        Err(failure) => Err(failure),
    }
}
