//! Asks the source whether it would give a cached version to a caller.
//!
//! One request serves as both authorization and validation: a validation lease that arrives just after an authorization
//! request reuses it ([`SharedCheck`]).
//!
//! A validation is a GET of one byte, or a HEAD for a public file without ranges; the node compares validator and
//! length. It has no condition, because some stores answer 304 before they check rights, and a 304 to a date means only
//! "not newer". Every hop of a redirect counts, with its lifetime (`Cache-Control`, `Expires`, `Age`) and `Vary`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dfnode_api::access::{Access, AuthorizationAnswer, CallerAccess, CallerId};
use dfnode_api::get::{ContentName, SourcePolicy};
use dfnode_gossip::Now;
use dfnode_source::{Confirmed, HeadAt, ReadRequest, SourceEvent, is_web};
use dfnode_tracker::{Extent, Freshness, Meta, SourceFailure, TaskId, VersionId};
use futures::FutureExt as _;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::{Report, SourceReads, possession_challenge};
use crate::answers::ContentResponse;
use crate::driver::context::{SharedHandles, StateMachines};
use crate::host_local_urls::strip_host_marker;

/// How long a task may take to follow a store to its new version, before the caller gets a task of its own.
const FOLLOW_TIMEOUT: Duration = Duration::from_secs(10);
/// How long after its start an authorization request can stand in for a validation.
const SHARED_CHECK_AGE: Duration = Duration::from_secs(1);

/// An authorization request whose response can also complete a validation lease, which would send the same request.
pub(super) struct SharedCheck {
    version: VersionId,
    started: Now,
    outcome: oneshot::Receiver<Validation>,
}

/// The freshness of a version that the source confirmed, or the reason why the request failed.
type Validation = Result<Freshness, SourceFailure>;

impl SharedCheck {
    /// When the request was made.
    pub(super) const fn started(&self) -> Now {
        self.started
    }

    /// Waits for the response. Returns `None` if the source sent other content, which the lease must examine itself.
    pub(super) async fn outcome(self) -> Option<Validation> {
        self.outcome.await.ok()
    }
}

impl SourceReads {
    /// Takes the authorization request of `caller`, if it can stand in for a read of `extent`.
    pub(super) fn take_shared_check(
        &mut self,
        now: Now,
        access: &Access,
        caller: CallerId,
        extent: &Extent,
    ) -> Option<SharedCheck> {
        let Extent::Validate { meta } = extent else {
            return None;
        };
        // A later caller may need a response that is newer than its own request.
        let (_, applicant) = access
            .callers_of(caller.task)
            .next_back()
            .filter(|(newest, _)| *newest == caller)?;
        if applicant.request.is_background() && !applicant.credential.is_secret() {
            return self.take_packed_response(now, caller.task, meta.version);
        }
        let check = self.checks.remove(&caller)?;
        (check.version == meta.version && now - check.started < SHARED_CHECK_AGE).then_some(check)
    }

    /// Takes the response that has put a job's public file into its pack.
    fn take_packed_response(
        &self,
        now: Now,
        file: TaskId,
        version: VersionId,
    ) -> Option<SharedCheck> {
        let packed = self.context.answers.packed.take(&file);
        let (content, freshness) = packed.filter(|(it, _)| it.version == version)?;
        let age = u64::try_from(content.asked.elapsed().as_micros()).ok()?;
        let (share, outcome) = oneshot::channel();
        share.send(Ok(freshness)).ok()?;
        Some(SharedCheck {
            version,
            started: Now::from_micros(now.as_micros().checked_sub(age)?),
            outcome,
        })
    }

    /// Drops what was kept for a caller that has left.
    pub(in crate::driver) fn forget_caller(&mut self, caller: CallerId) {
        self.checks.remove(&caller);
        self.sampling.remove(&caller);
    }

    /// Sends an authorization request on behalf of a caller.
    pub(in crate::driver) fn ask_source(
        &mut self,
        now: Now,
        access: &Access,
        caller: CallerId,
        meta: Meta,
    ) {
        let Some(applicant) = access.applicant(caller) else {
            return;
        };
        let (version, was_public) = (meta.version, meta.public);
        let (fetch, public) = (Arc::clone(&applicant.request), Arc::<AtomicBool>::default());
        let extent = self.extent_for(caller.task, &fetch, Extent::Validate { meta });
        let request = fetch
            .for_source(extent, Vec::new())
            .with_public_flag(Arc::clone(&public))
            .with_repeats()
            .with_authorization(access.outlasts_silence(now, caller, version));
        let (share, outcome) = oneshot::channel();
        // A file that comes back after a refusal has more likely changed.
        let may_vary = is_web(&fetch.url) && !self.context.answers.refusals(&fetch, None).own;
        if applicant.credential.is_secret() {
            self.checks.insert(
                caller,
                SharedCheck {
                    version,
                    started: now,
                    outcome,
                },
            );
        }
        let context = self.context.clone();
        self.context.spawn(async move {
            let (asked, mut read) = (Instant::now(), context.source.fetch(request));
            let event = read.next().await;
            let redirects = read.redirects();
            drop(read);
            if let Some(SourceEvent::End(Err(failure))) = &event {
                context
                    .answers
                    .note_failure(&context.store, &fetch, failure, was_public);
            } else if let Some(SourceEvent::Unchanged(_)) = &event {
                // A server on this host cannot make a file public for other hosts.
                let is_local = strip_host_marker(&fetch.tag).is_some();
                let is_public = public.load(Ordering::Relaxed)
                    && (is_local || !context.here.is_any_here(&redirects).await);
                let given = ContentResponse {
                    version,
                    is_public,
                    was_private: !was_public,
                    asked,
                };
                context
                    .report(Report::Given {
                        caller,
                        content: given,
                    })
                    .await;
            }
            if let Some(validation) = event.as_ref().and_then(validation_of) {
                // The caller may have left.
                let _ = share.send(validation);
            } else {
                drop(share);
            }
            let report = |answer| {
                context.report(Report::Answer {
                    caller,
                    version,
                    answer,
                })
            };
            let answer = answer_of(event);
            if matches!(answer, AuthorizationAnswer::Other) && !may_vary {
                report(AuthorizationAnswer::Newer).await;
                sleep(FOLLOW_TIMEOUT).await;
            }
            report(answer).await;
        });
    }

    /// Asks the authority that authorized a caller to prove that it holds the cached bytes.
    pub(in crate::driver) fn ask_for_proof(
        &mut self,
        now: Now,
        machines: &mut StateMachines,
        caller: CallerId,
        meta: Meta,
    ) {
        let Some(applicant) = machines.access.applicant(caller) else {
            return;
        };
        let Some(named) = &applicant.request.content else {
            return;
        };
        let samples = possession_challenge::samples(&self.context.credential_key, named, &meta);
        for (block, _) in &samples {
            machines.tracker.hasten(now, &caller.task, *block);
        }
        let request = applicant.request.for_source(Extent::Probe, Vec::new());
        let context = self.context.clone();
        self.sample(caller, async move {
            let version = meta.version;
            let answer =
                possession_challenge::ask(&context, caller.task, &meta, samples, request).await;
            context
                .report(Report::Answer {
                    caller,
                    version,
                    answer,
                })
                .await;
        });
    }

    /// Asks a caller's authority for one byte, because nobody has begun to read the content. If it responds first, the
    /// cluster is waiting for another authority.
    pub(in crate::driver) fn try_own_authority(&mut self, access: &Access, caller: CallerId) {
        let Some(CallerAccess { request, .. }) = access.applicant(caller) else {
            return;
        };
        let own = request.content.as_ref().map(ContentName::version);
        let mut readers = self
            .running
            .values()
            .filter_map(|read| access.applicant(read.caller));
        let is_tried = readers.any(|reader| reader.request.content == request.content)
            || own.is_some_and(|own| access.failed_authorities(caller.task).contains(&own));
        if is_tried || request.source == SourcePolicy::Never {
            return;
        }
        let (request, context) = (
            request.for_source(Extent::Probe, Vec::new()),
            self.context.clone(),
        );
        self.sample(caller, async move {
            if context.source.fetch_sample(&request, 0..1).await.is_ok() {
                context.report(Report::AuthorityResponds(caller)).await;
            }
        });
    }

    /// Runs a request for samples until the caller leaves or needs another.
    fn sample(&mut self, caller: CallerId, work: impl Future<Output = ()> + Send + 'static) {
        let stop = CancellationToken::new();
        self.sampling.insert(caller, stop.clone().drop_guard());
        let work = stop.run_until_cancelled_owned(Box::pin(work));
        self.context.spawn(work.map(drop));
    }
}

/// Sends a validation request to learn whether the source would give that version to this caller.
pub(in crate::driver) async fn ask(
    context: &SharedHandles,
    request: ReadRequest,
) -> AuthorizationAnswer {
    answer_of(context.source.fetch(request).next().await)
}

/// Interprets the first event of a response for a validation lease.
fn validation_of(event: &SourceEvent) -> Option<Validation> {
    match event {
        SourceEvent::Unchanged(confirmed) => {
            (!confirmed.is_chosen).then_some(Ok(confirmed.freshness))
        }
        SourceEvent::End(Err(failure)) => Some(Err(failure.clone())),
        SourceEvent::Head(_) | SourceEvent::Bytes(_) | SourceEvent::End(Ok(_)) => None,
    }
}

/// Interprets the first event of a response for the caller's authorization.
fn answer_of(event: Option<SourceEvent>) -> AuthorizationAnswer {
    match event {
        Some(
            SourceEvent::Head(HeadAt { is_chosen, .. })
            | SourceEvent::Unchanged(Confirmed { is_chosen, .. }),
        ) if is_chosen => AuthorizationAnswer::Varies,
        Some(SourceEvent::Unchanged(_) | SourceEvent::End(Ok(_))) => AuthorizationAnswer::Same,
        Some(SourceEvent::Head(_) | SourceEvent::End(Err(SourceFailure::Changed))) => {
            AuthorizationAnswer::Other
        }
        Some(SourceEvent::End(Err(failure))) => AuthorizationAnswer::Failed(failure),
        Some(SourceEvent::Bytes(_)) | None => {
            AuthorizationAnswer::Failed(SourceFailure::Transient {
                what: "the answer broke off".to_owned(),
            })
        }
    }
}
