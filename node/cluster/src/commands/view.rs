//! The commands that look at the whole cluster.

use std::collections::BTreeMap;
use std::sync::Arc;

use dfnode_base::ambient::unix_millis;
use dfnode_content::Target;
use dfnode_content::image::DOCKER_HUB;
use dfnode_gossip::PeerId;
use dfnode_view::content::{self, Kind, Query};
use dfnode_view::downloads::{CELLS, Download, State};
use dfnode_view::hosts::{HostCounts, HostState};
use dfnode_view::problems::{Problem, Severity};
use dfnode_view::query_tree::TIME_LIMIT;
use dfnode_view::replies::{ContentList, DownloadList, Explained, HostList, Other, Overview};
use dfnode_view::traffic::Span;
use dfnode_view::{Question, Text, download_waves};
use schemars::JsonSchema;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;

use crate::command_author::Actor;
use crate::entries::job::bytes_of;
use crate::error::Error;
use crate::view::{View, Viewer, members, problems};

const DEFAULT_ROWS: usize = 50;
/// The limit on the downloads that are named beside the one that is explained.
const MAX_MATCHES: usize = 16;

/// Shows the cluster's health, savings, traffic and first downloads.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ShowCluster {
    /// How far back the traffic reaches.
    pub span: Span,
}

/// Lists the problems that this host knows without asking another.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct ListProblems {}

/// Lists a page of hosts with their caches and traffic.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct FindHosts {
    /// A part of their name, address, zone, labels, version or state.
    pub search: String,
    /// How many to leave out.
    #[serde(deserialize_with = "number")]
    pub offset: Option<usize>,
    /// How many to list: 50, and at most 200.
    #[serde(deserialize_with = "number")]
    pub limit: Option<usize>,
}

/// Lists a page of images, models, shares, folders and files, with the hosts that hold them.
#[derive(Debug, Default, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct FindContent {
    /// A part of their names.
    pub search: String,
    /// Their kind. Files and folders count as one.
    pub kind: Option<Kind>,
    /// The name of the row whose files or layers are wanted.
    pub within: Option<String>,
    /// The `next` of the page before.
    pub after: String,
    /// About how many to list: 50, and at most 200.
    #[serde(deserialize_with = "number")]
    pub limit: Option<usize>,
    /// The only host to ask, by name, address or id.
    pub host: Option<String>,
}

/// Lists running and recent downloads. A folder, model, image or share is one, unless the search matches only its files.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct FindDownloads {
    /// A part of their names.
    pub search: String,
    /// The id of such a download, whose running and last files are wanted.
    pub within: Option<String>,
    /// Counts only the hosts on which they have this state.
    pub state: Option<State>,
    /// How many to list: 50, and at most 100.
    #[serde(deserialize_with = "number")]
    pub limit: Option<usize>,
}

/// Explains one download, with a map of its blocks on each host.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ExplainDownload {
    /// Its id, or a part of its name.
    pub name: String,
    /// The host whose download is meant, if it remembers one. The default is the latest download, with this host first.
    #[serde(default)]
    pub host: Option<String>,
}

/// A query has its numbers as text.
fn number<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<usize>, D::Error> {
    let Some(value) = Option::<Value>::deserialize(deserializer)? else {
        return Ok(None);
    };
    let text = value
        .as_str()
        .map_or_else(|| value.to_string(), str::to_owned);
    let wrong = |_| D::Error::custom("`limit` and `offset` are whole numbers, as in `limit=50`");
    text.parse().map(Some).map_err(wrong)
}

pub(crate) async fn problems(
    view: Arc<View>,
    actor: Actor,
    _: ListProblems,
) -> Result<Vec<Problem>, Error> {
    let asker = Viewer::new(view, actor)?;
    Ok(problems::here(&asker.view, asker.who()).await)
}

pub(crate) async fn overview(
    view: Arc<View>,
    actor: Actor,
    request: ShowCluster,
) -> Result<Overview, Error> {
    let (asker, span) = (Viewer::new(view, actor)?, request.span);
    let first_step = span.first_step(unix_millis());
    let gathered = asker
        .ask(Question::Overview { span, first_step }, None, TIME_LIMIT)
        .await;
    let (summary, roster) = (gathered.summary, asker.view.members.roster());
    let down = members::down(&roster, &summary.down);
    let (mut too_old, mut versions) = (0, BTreeMap::<&str, u64>::new());
    for host in roster.live() {
        match members::version(host) {
            Some(version) => *versions.entry(version).or_default() += 1,
            None => too_old += 1,
        }
    }
    let counts = [
        summary.answered,
        down.len() as u64,
        summary.silent.count,
        too_old,
    ];
    let hosts = HostCounts {
        total: counts.into_iter().fold(0, u64::saturating_add),
        alive: counts[0],
        down: counts[1],
        silent: counts[2],
        too_old: counts[3],
        versions: versions
            .into_iter()
            .map(|(version, count)| (version.into(), count))
            .collect(),
    };
    let problems = problems::list(&asker.view, &summary, asker.who());
    Ok(Overview {
        asked: gathered.asked,
        health: Severity::of(&problems),
        problems,
        hosts,
        cache: summary.cache,
        savings: summary.savings,
        rates: summary.rates,
        traffic: summary.traffic,
        running: summary.running,
        private: summary.private,
        downloads: explained(summary.downloads),
    })
}

/// Explains the latest wave of each file that has a name. A row has no name if the reply that named it did not fit into
/// the list.
fn explained(mut downloads: Vec<Download>) -> Vec<Download> {
    download_waves::cut(&mut downloads, usize::MAX, 1);
    let named = downloads
        .into_iter()
        .filter(|it| !it.subject.name.is_empty());
    named.map(Download::explained).collect()
}

pub(crate) async fn hosts(
    view: Arc<View>,
    actor: Actor,
    request: FindHosts,
) -> Result<HostList, Error> {
    let (roster, search) = (view.members.roster(), &request.search);
    let (offset, limit) = (
        request.offset.unwrap_or(0),
        request.limit.unwrap_or(DEFAULT_ROWS),
    );
    let mut all = members::down(&roster, &[]);
    all.extend(
        roster
            .live()
            .map(|it| members::with_node_labels(it, search)),
    );
    all.retain(|host| host.matches(search));
    all.sort_by(|a, b| (a.state, &a.name, &a.peer).cmp(&(b.state, &b.name, &b.peer)));
    let mut total = all.len();
    let mut hosts: Vec<_> = all
        .into_iter()
        .skip(offset)
        .take(limit.min(content::MAX_ROWS))
        .collect();
    let only = hosts
        .iter()
        .filter_map(|host| host.peer.parse().ok())
        .collect();
    let gathered = Viewer::new(view, actor)?
        .ask(Question::Loads, Some(only), TIME_LIMIT)
        .await;
    let mut loads = BTreeMap::from_iter(gathered.summary.loads);
    for host in hosts
        .iter_mut()
        .filter(|host| host.state == HostState::Alive)
    {
        host.load = host
            .peer
            .parse()
            .ok()
            .and_then(|peer: PeerId| loads.remove(&peer));
        host.state = if host.load.is_some() {
            HostState::Alive
        } else {
            HostState::Silent
        };
    }
    // Hosts that are down, and that only other members know of, are added to the first page beyond its limit.
    let mut heard = members::down(&roster, &gathered.summary.down);
    heard.retain(|host| {
        host.peer
            .parse()
            .is_ok_and(|peer| roster.get(&peer).is_none())
    });
    heard.retain(|host| offset == 0 && host.matches(search));
    total += heard.len();
    hosts.extend(heard);
    hosts.sort_by_key(|host| host.state);
    Ok(HostList {
        asked: gathered.asked,
        total,
        offset,
        hosts,
    })
}

/// The live hosts that `name` means.
fn peers_named(view: &View, name: &str) -> Result<Vec<PeerId>, Error> {
    let roster = view.members.roster();
    let named = roster
        .live()
        .filter(|host| host.is_named(name))
        .take(content::MAX_ROWS);
    let peers: Vec<_> = named.map(|host| host.member.peer).collect();
    if peers.is_empty() {
        let name = Text::from(name);
        return Err(Error::NotFound(format!(
            "no live host is called {name}; `dfnode hosts` lists them"
        )));
    }
    Ok(peers)
}

pub(crate) async fn content(
    view: Arc<View>,
    actor: Actor,
    request: FindContent,
) -> Result<ContentList, Error> {
    let only = request
        .host
        .map(|name| peers_named(&view, &name))
        .transpose()?;
    let query = Query {
        search: searchable(&request.search),
        kind: request.kind,
        within: request.within.as_deref().map(row_named),
        after: request.after.into(),
        limit: request.limit.unwrap_or(DEFAULT_ROWS),
    };
    let roster = view.members.roster();
    let gathered = Viewer::new(view, actor)?
        .ask(Question::Content(query), only, TIME_LIMIT)
        .await;
    let (mut content, next, private) = gathered.summary.content.finish();
    let old_hosts = roster.all().filter(|host| host.needs_lists_in_record());
    let old_hosts = old_hosts.map(|host| Text::from(host.name())).collect();
    for item in &mut content {
        item.doubt(&old_hosts);
    }
    Ok(ContentList {
        asked: gathered.asked,
        next,
        private,
        content,
    })
}

pub(crate) async fn downloads(
    view: Arc<View>,
    actor: Actor,
    request: FindDownloads,
) -> Result<DownloadList, Error> {
    let within = request.within.filter(|it| !it.is_empty()).map(Text::from);
    let question = Question::Downloads {
        search: searchable(&request.search),
        state: request.state,
        limit: request.limit.unwrap_or(DEFAULT_ROWS),
        within: within.clone(),
    };
    let mut gathered = Viewer::new(view, actor)?
        .ask(question, None, TIME_LIMIT)
        .await;
    // An older member lists all its downloads.
    let downloads = &mut gathered.summary.downloads;
    downloads.retain(|it| within.is_none() || it.subject.within == within);
    let mut downloads = explained(gathered.summary.downloads);
    if within.is_some() {
        downloads.sort_by_cached_key(|it| (it.state, it.subject.title()));
    }
    Ok(DownloadList {
        asked: gathered.asked,
        running: gathered.summary.running,
        private: gathered.summary.private,
        more: gathered.summary.has_more,
        downloads,
    })
}

pub(crate) async fn explain(
    view: Arc<View>,
    actor: Actor,
    request: ExplainDownload,
) -> Result<Explained, Error> {
    let (me, chosen) = (
        view.cx.node.peer(),
        request.host.map(|name| peers_named(&view, &name)),
    );
    let is_chosen = chosen.is_some();
    let first = chosen.transpose()?.unwrap_or_else(|| vec![me]);
    let (asker, name) = (Viewer::new(view, actor)?, searchable(&request.name));
    let unknown = || {
        Error::NotFound(format!(
            "no host remembers a download of {name} that you may see; `dfnode top` lists the last ones, and `dfnode ls --all` what is cached; if a download is private or its source has sent no content, ask as its user on its host, or with a viewer's --access-key; a busy host may not have answered in time"
        ))
    };
    let (mut id, mut matches, mut time) = (name.clone(), Vec::new(), TIME_LIMIT);
    if bytes_of(&name).is_none() {
        // A name that this host knows, which may be private, goes to no other.
        for only in [Some(first.clone()), None] {
            // This host may have read a few public files of a folder that others have downloaded.
            let is_inside = |it: &Download| !it.subject.is_private && it.subject.name != name;
            if matches.is_empty() || name.ends_with('/') && matches.iter().all(is_inside) {
                time = if only == Some(vec![me]) {
                    TIME_LIMIT
                } else {
                    TIME_LIMIT / 2
                };
                let question = Question::Downloads {
                    search: name.clone(),
                    state: None,
                    limit: dfnode_view::downloads::MAX_ROWS,
                    within: None,
                };
                matches = explained(asker.ask(question, only, time).await.summary.downloads);
            }
        }
        dfnode_view::sort_for_why(&mut matches, &name);
        id = matches.first().ok_or_else(unknown)?.subject.id.clone();
    }
    let alias = matches.first().map(|it| it.subject.alias());
    let question = Question::Download { id, alias };
    let (mut gathered, mut own) = tokio::join!(
        Box::pin(asker.ask(question.clone(), None, time)),
        Box::pin(asker.ask(question, Some(first), time))
    );
    let seen = &gathered.summary.downloads;
    if !seen.iter().any(|it| asker.may_see_holders(it)) {
        gathered.summary.spread.hide_caches();
        own.summary.spread.hide_caches();
    }
    let (spread, mut hosts) = (gathered.summary.spread, own.summary.spread.runs);
    let mut all = gathered.summary.downloads;
    let is_running = all.iter().any(|it| it.state == State::Running);
    // A later success on another host does not explain why this host has failed.
    if let Some(run) = hosts.first()
        && (is_chosen || run.state == State::Failed && !is_running)
    {
        all.extend(own.summary.downloads);
        all.sort_by_key(|it| !download_waves::includes(it, run));
    }
    let download = explained(all).pop().ok_or_else(unknown)?;
    let (copies, firsts) = (
        spread.copies(),
        hosts.iter().map(|run| run.name.clone()).collect::<Vec<_>>(),
    );
    hosts.extend(
        spread
            .runs
            .into_iter()
            .filter(|run| !firsts.contains(&run.name)),
    );
    let unlisted = spread.count.saturating_sub(hosts.len() as u64);
    let hosts: Vec<_> = hosts
        .into_iter()
        .filter_map(|run| download_waves::row_in(&download, run))
        .collect();
    let others = matches
        .into_iter()
        .take(MAX_MATCHES)
        .skip(1)
        .map(|it| Other {
            id: it.subject.id,
            name: it.subject.name,
            part: it.subject.part,
            state: it.state,
        });
    let active = download.hosts.running.saturating_add(download.hosts.failed);
    Ok(Explained {
        asked: gathered.asked,
        download,
        cells: CELLS,
        copies,
        host_count: unlisted.saturating_add(hosts.len() as u64).max(active),
        hosts,
        others: others.collect(),
    })
}

/// The spelling that lists have for a name or a part of one. It lacks the login and the query of a URL, which no name has
/// and no member may get.
fn searchable(name: &str) -> Text {
    let bare = name.split_once('?').map_or(name, |(bare, _)| bare);
    match name.parse() {
        // Any word parses as an image of Docker Hub, but the user more likely means a part of another name.
        Ok(Target::Image(image))
            if image.registry() == DOCKER_HUB
                && !name.contains(DOCKER_HUB)
                && !name.contains("://") =>
        {
            let repository = name.split([':', '@']).next().unwrap_or_default();
            image.digest().map_or_else(
                || bare.into(),
                |digest| format!("{repository}@{digest}").into(),
            )
        }
        Ok(Target::Image(_)) if !name.contains('/') || !name.contains(':') => bare.into(),
        Ok(Target::Image(image)) if !name.ends_with(image.reference()) => image.repository().into(),
        Ok(target) if target.place().is_some_and(|it| it.has_owner()) => target.key().into(),
        Ok(target) if target.place().is_some() => target.to_string().replacen("/-/", "/", 1).into(),
        // Without a tag, the user means the whole repository.
        Ok(Target::Share(_)) if !name.contains(':') => bare.into(),
        Ok(target) => dfnode_source::shared_image_names::shown(&target.to_string()).into(),
        Err(_) => bare.into(),
    }
}

/// The name of the row that `name` means. An older release names an image without a tag by its repository.
fn row_named(name: &str) -> Text {
    match name.parse() {
        Ok(Target::Image(image)) if name.ends_with(image.reference()) => image.to_string().into(),
        Ok(Target::Image(image)) => image.repository().into(),
        Ok(_) | Err(_) => searchable(name),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_search_is_spelled_like_the_lists() {
        for (typed, searched) in [
            ("slow.iso", "slow.iso"),
            ("team/app:1", "team/app:1"),
            ("docker.io", "docker.io"),
            ("docker://alpine:3", "docker.io/library/alpine:3"),
            ("docker.io/alpine:3", "docker.io/library/alpine:3"),
            ("docker.io/team", "docker.io/team"),
            ("h.example/a.iso", "h.example/a.iso"),
            ("http://r.lan/v2/a/manifests/1", "r.lan/a:1"),
            ("hf://models/a/b@main/", "hf://a/b"),
            ("hf://owner/", "hf://owner/"),
            ("https://me:pw@h/a?sig=1", "https://h/a"),
            ("s3://buck", "s3://buck"),
        ] {
            assert_eq!(&*searchable(typed), searched);
        }
    }
}
