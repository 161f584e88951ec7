//! This host's own answer to a question.

use dfnode_node::control::Service as _;
use std::sync::Arc;
use std::time::Duration;

use dfnode_base::ambient::unix_millis;
use dfnode_content::upstream::ListUnshared;
use dfnode_node::get::Status;
use dfnode_node::ops::Principal;
use dfnode_node::store::disk_bytes;
use dfnode_view::content::{Page, Query, Unnamed};
use dfnode_view::downloads::State;
use dfnode_view::hosts::{Cache, Load};
use dfnode_view::problems::{self, Finding, ProblemKind};
use dfnode_view::traffic::Ledger;
use dfnode_view::{Names, Question, Summary, Text};
use tokio::task::spawn_blocking;

use super::runs::Runs;
use super::{View, inventory, members};

/// How long requests that went past the cluster count as a problem.
const BYPASS_MEMORY: Duration = Duration::from_hours(1);
/// The reason of bypasses that cost less than sharing would.
const HARMLESS_BYPASS: &str = "short";

/// What an asker may be told of private things.
pub(super) struct Sight {
    /// It gets the names of those that this principal may see.
    pub(super) who: Principal,
    /// It gets the numbers of those with these ids and aliases.
    pub(super) known: Vec<Text>,
}

pub(super) async fn summary(view: &Arc<View>, question: &Question, sight: Sight) -> Summary {
    let mut summary = Summary {
        answered: 1,
        ..Summary::default()
    };
    match question {
        Question::Overview { span, first_step } => {
            let (status, runs) = (view.cx.node.status().await, Runs::of(view, sight).await);
            summary.findings = findings(view, &runs).await;
            runs.list(&mut summary, |_| true);
            let (ledger, now) = (view.history.update(&status), unix_millis());
            (summary.savings, summary.rates) = (ledger.savings(now), ledger.rates(now));
            summary.traffic = ledger.traffic(*span, *first_step);
            drop(ledger);
            summary.cache = cache(&status);
            summary.down = members::lately_down(&view.members.roster());
        }
        Question::Loads => {
            let (status, runs) = (view.cx.node.status().await, Runs::of(view, sight).await);
            let problems = findings(view, &runs).await.len() as u64;
            let load = Load {
                uptime_seconds: status.uptime.as_secs(),
                cache: cache(&status),
                downloads: runs.running(),
                uploads: status.uploads.into(),
                rates: view.history.update(&status).rates(unix_millis()),
                problems,
            };
            summary.loads.push((view.cx.node.peer(), load));
            summary.down = members::lately_down(&view.members.roster());
        }
        Question::Content(query) => summary.content = content(view, query.clone(), sight).await,
        Question::Downloads { search, state, .. } => {
            let has_state = |its: State| state.is_none_or(|state| state == its);
            let runs = Runs::of(view, sight).await.preferring_name(search);
            let named = runs.also_named(search);
            runs.list(&mut summary, |it| {
                // Of a download without its name, the asker has already checked that.
                has_state(it.state)
                    && (it.subject.name.is_empty()
                        || it.subject.matches(search)
                        || named.contains(&&it.subject.id))
            });
        }
        Question::Download { id, alias } => {
            Runs::of(view, sight)
                .await
                .preferring_alias(alias.as_ref())
                .explain(view, id, &mut summary);
        }
    }
    summary.cut_for(question);
    summary
}

/// The summary of a host that could not make its own in time.
pub(super) fn late(view: &View, question: &Question) -> Summary {
    let mut summary = Summary {
        silent: Names::of(members::own_name(&view.cx)),
        ..Summary::default()
    };
    if let Question::Overview { span, first_step } = question {
        summary.traffic = Ledger::default().traffic(*span, *first_step);
    }
    summary
}

fn cache(status: &Status) -> Cache {
    Cache {
        bytes: status.cache_bytes,
        limit: status.cache_limit,
        files: status.tasks.into(),
    }
}

async fn content(view: &Arc<View>, query: Query, sight: Sight) -> Page {
    let (files, host) = (inventory::files(view).await, members::own_name(&view.cx));
    // The work outlasts a question that times out, and so must its permit.
    let permit = Arc::clone(&view.pages).acquire_owned().await;
    let page = spawn_blocking(move || {
        let _permit = permit;
        let files = files
            .iter()
            .map(|file| file.show_or_redact(sight.who, Unnamed::of));
        Page::of(&host, files, &query, &sight.known)
    });
    page.await.unwrap_or_default()
}

/// What is wrong on this host.
async fn findings(view: &View, runs: &Runs) -> Vec<Finding> {
    let new = |kind, subject: &str| Finding::new(kind, subject.into(), Names::default());
    let mut found = runs.findings();
    let (data, floor) = (
        view.data.clone(),
        view.cx.node.settings().store().free_floor_bytes,
    );
    if matches!(spawn_blocking(move || disk_bytes(&data)).await, Ok(Ok((_, free))) if free <= floor)
    {
        found.push(new(ProblemKind::DiskFull, ""));
    }
    let unshared = view
        .cx
        .node
        .call(Principal::Program, ListUnshared::default())
        .await;
    for loss in unshared.unwrap_or_default() {
        if loss.age < BYPASS_MEMORY && loss.reason != HARMLESS_BYPASS {
            found.push(Finding {
                detail: loss.why.into(),
                amount: loss.count,
                ..new(ProblemKind::Bypass, &loss.host)
            });
        }
    }
    // All hosts use the same words, so that their findings merge.
    for warning in view.cx.node.warnings_for(Principal::Viewer).await {
        found.push(Finding {
            detail: warning.remedy.into(),
            ..new(ProblemKind::Warning, &warning.problem)
        });
    }
    let mut merged = Vec::new();
    problems::merge(&mut merged, found);
    for finding in &mut merged {
        finding.hosts = Names::of(members::own_name(&view.cx));
    }
    merged
}
