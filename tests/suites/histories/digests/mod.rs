//! Nobody can change or break another user's download of content that a digest names.
//!
//! In a [`story`] two authorities offer a hub's file or a registry's blob under one digest, to several users. Either may be
//! slow or gone, and the second may lie. Afterwards the [`judge`] reads the [`history`].

mod callers;
mod history;
mod judge;
mod source;
mod story;

use std::collections::BTreeMap;
use std::future::ready;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dfnode_tracker::MIN_BLOCK_BYTES;
use tokio::task::JoinSet;
use tokio::time::sleep;

use self::history::{Authority, History, Pace, Part};
use self::source::Source;
use self::story::{Front, Setting, Step, Story};
use crate::listener::{Listener, Outage};
use crate::nodes::Cluster;
use crate::report::Report;
use crate::run::{self, Checker};

const AUTHORITIES: [Authority; 2] = [Authority::First, Authority::Second];

#[test]
fn nobody_changes_or_breaks_anothers_download() {
    run::check::<Digests>();
}

#[test]
fn users_stay_apart_while_nodes_are_cut_off() {
    run::check_as_root::<Digests>("digests::users_stay_apart_while_nodes_are_cut_off");
}

struct Digests {
    cluster: Arc<Cluster>,
    repositories: Arc<Mutex<Repositories>>,
}

/// The authorities of the running stories, by the names of their repositories.
type Repositories = BTreeMap<String, (Arc<Source>, Authority)>;

struct Played {
    /// The first authority's repository and the digest, by which the nodes' logs can be searched.
    name: String,
    setting: Setting,
    history: History,
}

impl Digests {
    /// Serves the repositories that are at `addr`.
    async fn listen(&self, addr: SocketAddr) -> Listener {
        let repositories = Arc::clone(&self.repositories);
        let listening = Listener::start(addr, move |request| {
            let path = request.uri().path().trim_start_matches("/v2");
            let name: Vec<_> = path.split('/').skip(1).take(2).collect();
            let found = repositories.lock().unwrap().get(&name.join("/")).cloned();
            ready(match found {
                Some((source, authority)) if source.addrs[authority as usize] == addr => {
                    source.respond(authority, &request)
                }
                Some(_) | None => Err(io::ErrorKind::NotFound.into()),
            })
        });
        listening.await
    }

    async fn follow(&self, steps: Vec<Step>, source: &Arc<Source>) {
        let (mut calls, mut listeners) = ([JoinSet::new(), JoinSet::new()], [None, None]);
        let opening = AUTHORITIES.map(|authority| Step::Pace(authority, Pace::Quick));
        for step in opening.into_iter().chain(steps) {
            match step {
                Step::Call(mut call) => {
                    call.node = self.cluster.running_from(call.node);
                    let (source, cluster) = (Arc::clone(source), Arc::clone(&self.cluster));
                    calls[call.authority as usize].spawn(async move {
                        callers::call(call, &source, &cluster.nodes[call.node]).await;
                    });
                }
                Step::Join(authority) => {
                    std::mem::take(&mut calls[authority as usize])
                        .join_all()
                        .await;
                }
                Step::AwaitRead(authority) => {
                    let calls = &mut calls[authority as usize];
                    while !calls.is_empty() && !source.state().is_read[authority as usize] {
                        sleep(Duration::from_millis(20)).await;
                        calls.try_join_next().transpose().unwrap();
                    }
                }
                Step::Wait(time) => sleep(time).await,
                Step::Serve(content) => source.serve(content),
                Step::Pace(authority, pace) => {
                    let (addr, listener) = (
                        source.addrs[authority as usize],
                        &mut listeners[authority as usize],
                    );
                    // The hub stays up for its other repositories, and hangs up instead.
                    let listens = addr != self.cluster.hub && pace != Pace::Down(Outage::Refuses);
                    if listens && listener.is_none() {
                        *listener = Some(self.listen(addr).await);
                    }
                    source.set_pace(authority, pace);
                    if let Some(listener) = listener.take_if(|_| !listens) {
                        listener.close().await;
                    }
                }
            }
        }
        for listener in listeners.into_iter().flatten() {
            listener.close().await;
        }
    }
}

impl Checker for Digests {
    type Story = Story;
    type Played = Played;

    const EXPECTED: &'static [&'static str] = &[
        "allowed: FailedWithLie",
        "allowed: FailedWithNode",
        "allowed: FailedWithSource",
        "allowed: Refused",
        "file: one block",
        "file: several blocks",
        "pace: HoldsEnd",
        "pace: Trickles",
        "part: range",
        "part: resumption",
        "reply: Altered",
        "reply: Longer",
        "reply: Shorter",
        "reply: Unrelated",
    ];

    async fn start(cluster: Arc<Cluster>) -> Self {
        let digests = Self {
            cluster,
            repositories: Arc::default(),
        };
        // The hub listens until the run ends.
        digests.listen(digests.cluster.hub).await;
        digests
    }

    fn story(seed: u64, file: u64) -> (usize, Story) {
        let story = Story::new(seed, file);
        (story.downloads(), story)
    }

    async fn play(&self, story: Story, number: usize, port: u16) -> Played {
        let Cluster { hub, clock, .. } = *self.cluster;
        let addrs = AUTHORITIES.map(|authority| match story.setting.fronts[authority as usize] {
            Front::Repository => hub,
            Front::Hub | Front::Registry => (hub.ip(), port + authority as u16).into(),
        });
        let source = Arc::new(Source::new(story.setting, number, addrs, clock));
        let entries = AUTHORITIES.map(|it| (source.repository(it), (Arc::clone(&source), it)));
        self.repositories.lock().unwrap().extend(entries);
        self.follow(story.steps, &source).await;
        for name in AUTHORITIES.map(|authority| source.repository(authority)) {
            self.repositories.lock().unwrap().remove(&name);
        }
        let mut history = source.state().history.clone();
        for reply in &mut history.replies {
            reply.during.end = reply.during.end.min(clock.now());
        }
        Played {
            name: format!(
                "{} sha256:{}",
                source.repository(Authority::First),
                source.digest
            ),
            setting: source.setting.clone(),
            history,
        }
    }

    fn judge(mut played: Played, file: u64, report: &mut Report) {
        let downloads = played.history.downloads.iter();
        played.history.absences = report.absences_near(downloads.map(|one| one.during.clone()));
        count_events(&played, report);
        let Played {
            name,
            setting,
            history,
        } = &played;
        for (download, verdict) in history.downloads.iter().zip(judge::judge(history)) {
            let during = &download.during;
            report.add_verdict(file, during.start, &download.outcome, verdict, || {
                let (caller, events) = (download.to_text(), history.to_text(during.end));
                format!("{caller}\n{name} {setting:?}\n{events}")
            });
        }
    }
}

fn count_events(played: &Played, report: &mut Report) {
    let history = &played.history;
    report.add(if played.setting.length <= MIN_BLOCK_BYTES as usize {
        "file: one block"
    } else {
        "file: several blocks"
    });
    for phase in &history.phases {
        report.add(format!("pace: {:?}", phase.pace));
    }
    for content in history.replies.iter().filter_map(|reply| reply.content) {
        report.add(format!("reply: {content:?}"));
    }
    for download in &history.downloads {
        report.add(format!("way: {:?}", download.way));
        report.add(match download.part {
            Part::Whole => "part: whole",
            Part::Range(..) => "part: range",
            Part::Rest(_) => "part: resumption",
        });
    }
}
