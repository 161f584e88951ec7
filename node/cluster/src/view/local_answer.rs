//! This host's own answer to a question.

use std::sync::Arc;

use dfnode_base::ambient::unix_millis;
use dfnode_base::blocking::spawn_blocking;
use dfnode_node::get::Status;
use dfnode_node::ops::{CountFiles, Principal};
use dfnode_view::content::{HiddenFile, Page, Query};
use dfnode_view::downloads::State;
use dfnode_view::hosts::{Cache, Load};
use dfnode_view::traffic::TrafficHistory;
use dfnode_view::{Names, Question, Summary};

use super::downloads::{HostDownloads, Scope, Visibility};
use super::{View, far_apart, inventory, members, packed_files, problems};

pub(super) async fn summary(view: &Arc<View>, question: &Question, sight: Visibility) -> Summary {
    let mut summary = Summary {
        answered: 1,
        ..Summary::default()
    };
    match question {
        Question::Overview { span, first_step } => {
            let (status, runs) = (
                view.cx.node.status().await,
                HostDownloads::of(view, sight, Scope::Top).await,
            );
            summary.findings = problems::findings(view, runs.findings()).await;
            summary.distances = far_apart::own_report(view);
            runs.list(&mut summary, |_| true);
            summary.cache = cache(view, &status).await;
            let (ledger, now) = (view.history.update(&status), unix_millis());
            (summary.savings, summary.rates) = (ledger.savings(now), ledger.rates(now));
            summary.traffic = ledger.traffic(*span, *first_step);
            drop(ledger);
            summary.down = members::lately_down(&view.members.roster());
        }
        Question::Loads => {
            let (status, runs) = (
                view.cx.node.status().await,
                HostDownloads::of(view, sight, Scope::Top).await,
            );
            let problems = problems::findings(view, runs.findings()).await.len() as u64;
            let load = Load {
                uptime_seconds: status.uptime.as_secs(),
                cache: cache(view, &status).await,
                downloads: runs.running(),
                uploads: status.uploads.into(),
                rates: view.history.update(&status).rates(unix_millis()),
                problems,
            };
            summary.loads.push((view.cx.node.peer(), load));
            summary.down = members::lately_down(&view.members.roster());
        }
        Question::Content(query) => summary.content = content(view, query.clone(), sight).await,
        Question::Downloads {
            search,
            state,
            within,
            ..
        } => {
            let has_state = |its: State| state.is_none_or(|state| state == its);
            let scope = match within {
                Some(id) => Scope::Within(id),
                None if search.is_empty() => Scope::Top,
                None => Scope::Named(search),
            };
            let runs = HostDownloads::of(view, sight, scope)
                .await
                .preferring_name(search);
            let named = runs.also_named(search);
            runs.list(&mut summary, |it| {
                // If a download has no name here, the asker has already compared its name with the search.
                has_state(it.state)
                    && (it.subject.name.is_empty()
                        || it.subject.matches(search)
                        || named.contains(&&it.subject.id))
            });
        }
        Question::Download { id, alias } => {
            HostDownloads::of(view, sight, Scope::One(id))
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
        summary.traffic = TrafficHistory::default().traffic(*span, *first_step);
    }
    summary
}

async fn cache(view: &View, status: &Status) -> Cache {
    let (node, tasks) = (view.cx.node.clone(), u64::from(status.tasks));
    let count = async move {
        let files = node.call(Principal::Program, CountFiles).await;
        let files = files.unwrap_or(tasks);
        // Without packs, the count has cost nothing.
        let work = if files == tasks { 0 } else { files };
        (files, usize::try_from(work).unwrap_or(usize::MAX))
    };
    Cache {
        bytes: status.cache_bytes,
        limit: status.cache_limit,
        files: *view.file_count.get(&view.cx, count).await,
    }
}

async fn content(view: &Arc<View>, query: Query, sight: Visibility) -> Page {
    let (inventory, host) = (inventory::read(view).await, members::own_name(&view.cx));
    let store = view.cx.node.hooks().store();
    // The work outlasts a question that times out, and so must its permit.
    let permit = Arc::clone(&view.pages).acquire_owned().await;
    let page = spawn_blocking(move || {
        let _permit = permit;
        let (mut found, mut hidden) = (Vec::new(), Vec::new());
        for (pack, entry) in &inventory.packs {
            match entry.show_or_redact(sight.who, HiddenFile::of) {
                Ok(entry) => {
                    let names = || {
                        store
                            .as_ref()
                            .map(|it| packed_files::names_in(it, *pack, entry))
                    };
                    query.look_into(entry, || names().unwrap_or_default(), &mut found);
                }
                Err(entry) => hidden.push(Err(entry)),
            }
        }
        let files = inventory.files.iter();
        let files = files.map(|file| file.show_or_redact(sight.who, HiddenFile::of));
        let files = files.chain(found.iter().map(Ok)).chain(hidden);
        Page::of(&host, files, &query, &sight.known)
    });
    page.await.unwrap_or_default()
}
