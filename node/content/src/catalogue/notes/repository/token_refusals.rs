//! Ends [kept access](super::kept_access) when a hub refuses a token. Every response to this host's requests passes here.
//!
//! Each pin that keeps access carries a list of its repositories under the name of their hub's server. If the hub
//! refuses to let a token read one of them, that token's access to it ends. Any other refusal may mean one of them
//! too, under a former name for example, and so may a 404. The hub is then asked about the repository itself.
//!
//! A file's denial to a request without a login ends the public notes, even if the caller has named its web URL.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use dfnode_api::access::kept_access::Token;
use dfnode_http::{ObservedRequest, RefusalObserver, ResponseClass, classify};
use dfnode_node::get::Fetch;
use dfnode_node::internal_api::JobNote;
use dfnode_node::notes::Reach;
use dfnode_source::hubs::{Hub, HubPath, ending_in_file, is_plain_404, names_of_server, server_of};
use futures::future::BoxFuture;
use futures::{FutureExt as _, StreamExt as _, stream};
use hyper::header::{AUTHORIZATION, HeaderMap};
use hyper::{Method, StatusCode};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;
use url::Url;

use super::{Repository, text};
use crate::catalogue::notes::note_topic::Topic;
use crate::catalogue::notes::state::{NOTES_DENIALS, Notes};

/// The topic of the lists.
const LISTS: &str = "dfnode:kept-access";
const MAX_LIST_BYTES: usize = 1024 * 1024;
/// How long a response waits until its refusal is noted. After much longer, its caller would take the hub for silent.
const MAX_DELAY: Duration = Duration::from_secs(3);
/// How many repositories one response deals with at once. Each may cost a search among the members, and a request.
const MAX_AT_ONCE: usize = 8;

tokio::task_local! {
    /// Set while the node itself asks a hub about a token. A refusal then leads to no further question.
    pub(super) static IS_ASKING: ();
}

/// A repository to which a pin keeps access.
#[derive(PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct KeptRepository {
    /// The URL of its top folder.
    top: String,
    /// The URL of its notes, which also depends on the roots of the pin's author.
    topic: String,
}

/// What a response says about the token of its request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RefusalKind {
    Refusal,
    /// A hub denies to strangers that a private repository exists, and only Hugging Face says what it has not found.
    Absence {
        is_plain: bool,
    },
}

impl RefusalKind {
    fn of(status: StatusCode, headers: &HeaderMap) -> Option<Self> {
        let code = headers.get("x-error-code").and_then(|it| it.to_str().ok());
        match (classify(status, headers), code) {
            (ResponseClass::Denied, _) => Some(Self::Refusal),
            (ResponseClass::Missing, Some("EntryNotFound" | "RevisionNotFound")) => None,
            (ResponseClass::Missing, _) => Some(Self::Absence {
                is_plain: is_plain_404(status, headers),
            }),
            _ => None,
        }
    }
}

fn lists(notes: &Notes) -> Option<Topic> {
    Topic::of(&notes.node, LISTS.parse().ok()?)
}

impl Repository {
    /// The notes by which a refusal finds these repositories. Returns `None` if they are too many.
    pub(crate) async fn lists_for_job(notes: &Notes, all: &[Self]) -> Option<Vec<JobNote>> {
        let mut by_server = BTreeMap::<_, BTreeSet<_>>::new();
        for Self { place, topic, .. } in all {
            let top = place.at(place.hub.default_revision(), "").url().ok()?;
            let server = server_of(&place.endpoint.parse().ok()?);
            // Release 0.5.0 writes and reads the list under one name only.
            for name in names_of_server(&server) {
                by_server.entry(name).or_default().insert(KeptRepository {
                    top: top.to_string(),
                    topic: topic.url.to_string(),
                });
            }
        }
        let texts = by_server.into_iter().map(|(name, list)| text(name, &list));
        let texts: Vec<_> = texts.collect();
        if texts.iter().any(|it| it.1.len() > MAX_LIST_BYTES) {
            return None;
        }
        lists(notes)?.for_job(texts).await
    }

    /// The repositories on the server of `url` to which current pins keep access.
    async fn kept_at(notes: &Arc<Notes>, url: &Url) -> Vec<Self> {
        let Some(lists) = lists(notes) else {
            return Vec::new();
        };
        let mut entries = BTreeSet::new();
        let found = lists
            .find_all(&names_of_server(&server_of(url)), Reach::Here)
            .await;
        let found: Vec<_> = found.into_iter().flat_map(|it| it.of_pins).collect();
        for note in found {
            let json = lists.whole(&note, MAX_LIST_BYTES).await.unwrap_or_default();
            entries.extend(serde_json::from_str::<Vec<KeptRepository>>(&json).unwrap_or_default());
        }
        let repository = |entry: KeptRepository| {
            let top = HubPath::of(&entry.top.parse().ok()?)?.ok()?;
            let mut repository = Self::of(notes, &top, None)?;
            repository.topic.url = entry.topic.parse().ok()?;
            Some(repository)
        };
        entries.into_iter().filter_map(repository).collect()
    }
}

/// The caller of `attempt`, with a request for `place`.
fn caller_of(attempt: &ObservedRequest, place: &HubPath) -> Option<Fetch> {
    let mut caller = Fetch::new(place.url().ok()?).with_allowlist(attempt.allowlist.clone());
    let login = attempt.login.as_ref()?.to_str().ok()?.to_owned();
    caller.headers = vec![(AUTHORIZATION.to_string(), login)];
    caller.cacert = attempt.roots.as_ref().map(|it| it.0.to_vec());
    Some(caller)
}

/// Returns what `sign` requires for each repository that the `attempt` may mean.
async fn consequences(
    notes: &Arc<Notes>,
    attempt: &ObservedRequest,
    sign: RefusalKind,
    may_ask: bool,
) -> Vec<BoxFuture<'static, ()>> {
    let Ok(url) = attempt.uri.to_string().parse() else {
        return Vec::new();
    };
    let mut kept = Repository::kept_at(notes, &url).await;
    let is_read = matches!(attempt.method, Method::GET | Method::HEAD);
    let is_named = |it: &Repository| is_read && it.place.is_read_by(&url);
    let names_one = kept.iter().any(is_named);
    kept.retain(|it| !names_one || is_named(it));
    let consequence = |mut repository: Repository| {
        // A token that has come under TLS never goes in the clear.
        if url.scheme() == "https"
            && let Some(rest) = repository.place.endpoint.strip_prefix("http:")
        {
            repository.place.endpoint = format!("https:{rest}");
        }
        let caller = caller_of(attempt, &repository.place)?;
        let token = Token::of(&caller)?;
        if names_one && sign == RefusalKind::Refusal {
            return Some(async move { repository.write_refusal(&token).await }.boxed());
        }
        let is_outage = sign == RefusalKind::Absence { is_plain: true }
            && repository.place.hub == Hub::HuggingFace;
        let path = ending_in_file(&url);
        (may_ask && !is_outage)
            .then(|| async move { repository.ask_again(&caller, &path).await }.boxed())
    };
    kept.into_iter().filter_map(consequence).collect()
}

/// Returns what the denial of an `attempt` without a login requires.
fn public_consequence(
    notes: &Arc<Notes>,
    attempt: &ObservedRequest,
) -> Option<BoxFuture<'static, ()>> {
    let place = HubPath::of_web_url(&attempt.uri.to_string().parse().ok()?)?;
    let roots = attempt.roots.as_ref().map(|it| &*it.0);
    let repository = Repository::of(notes, &place, roots)?.within(attempt.allowlist.clone());
    let is_read = matches!(attempt.method, Method::GET | Method::HEAD);
    let caller = repository
        .request(&place)
        .filter(|_| is_read && !repository.is_folder())?;
    Some(async move { repository.saw_denial(&caller).await }.boxed())
}

fn in_turns(all: Vec<BoxFuture<'static, ()>>) -> BoxFuture<'static, ()> {
    Box::pin(
        stream::iter(all)
            .buffer_unordered(MAX_AT_ONCE)
            .collect::<()>(),
    )
}

impl RefusalObserver for Notes {
    fn hear(
        self: Arc<Self>,
        attempt: ObservedRequest,
        status: StatusCode,
        headers: &HeaderMap,
    ) -> BoxFuture<'static, ()> {
        let (sign, may_ask) = (
            RefusalKind::of(status, headers),
            IS_ASKING.try_with(|()| ()).is_err(),
        );
        let is_noted = NOTES_DENIALS.try_with(|()| ()).is_ok();
        Box::pin(async move {
            let Some(sign) = sign else { return };
            let all = match attempt.login {
                Some(_) => consequences(&self, &attempt, sign, may_ask).await,
                None if sign == RefusalKind::Refusal && !is_noted => {
                    Vec::from_iter(public_consequence(&self, &attempt))
                }
                None => return,
            };
            if !all.is_empty() {
                // The work goes on if the caller leaves.
                let work = in_turns(all).shared();
                self.spawn(work.clone().boxed());
                let _ = timeout(MAX_DELAY, work).await;
            }
        })
    }
}
