//! Every download gets one version, and one that the rule for versions allows.
//!
//! In its [`story`] a file changes, is rolled back and redirected, and its source goes down, while callers come and
//! leave. Afterwards the [`judge`] reads its [`history`].

mod callers;
mod history;
mod judge;
mod site;
mod source;
mod story;

use std::sync::Arc;

use tokio::task::JoinSet;
use tokio::time::sleep;

use self::history::{History, Says, Way};
use self::source::{Server, Source};
use self::story::{Setting, Step, Story};
use crate::nodes::Cluster;
use crate::report::Report;
use crate::run::{self, Checker};

#[test]
fn every_download_obeys_the_rule_for_versions() {
    run::check::<Versions>();
}

#[test]
fn the_rule_holds_while_nodes_are_cut_off() {
    run::check_as_root::<Versions>("versions::the_rule_holds_while_nodes_are_cut_off");
}

struct Versions(Arc<Cluster>);

struct Played {
    /// The URL that the callers asked for.
    url: String,
    setting: Setting,
    history: History,
}

impl Checker for Versions {
    type Story = Story;
    type Played = Played;

    const EXPECTED: &'static [&'static str] = &[
        "allowed: FailedWithChange",
        "allowed: FailedWithNode",
        "allowed: FailedWithSource",
        "allowed: Unconfirmed",
        "source: new version with the same date and length",
        "source: redirect moved, with equal validators",
        "source: rollback",
        "way: proxy, resumed",
        "way: proxy, resumed with If-Range",
    ];

    async fn start(cluster: Arc<Cluster>) -> Self {
        Self(cluster)
    }

    fn story(seed: u64, file: u64) -> (usize, Story) {
        let story = Story::new(seed, file);
        (story.downloads(), story)
    }

    async fn play(&self, story: Story, number: usize, port: u16) -> Played {
        let cluster = &self.0;
        let addr = (cluster.hub.ip(), port).into();
        let source = Arc::new(Source::new(story.setting, number, addr, cluster.clock));
        let mut server = Server::start(Arc::clone(&source)).await;
        let mut calls = JoinSet::new();
        for step in story.steps {
            match step {
                Step::Call(mut call) => {
                    call.node = cluster.running_from(call.node);
                    let (source, cluster) = (Arc::clone(&source), Arc::clone(cluster));
                    calls.spawn(async move {
                        callers::call(call, &source, &cluster.nodes[call.node]).await;
                    });
                }
                Step::Join => drop(std::mem::take(&mut calls).join_all().await),
                Step::Wait(time) => sleep(time).await,
                Step::Edit(edit) => source.site().edit(edit),
                Step::Slow(is_slow) => source.site().is_slow = is_slow,
                Step::Down(outage) => server.go_down(outage).await,
                Step::Up => server.come_up().await,
            }
        }
        server.close().await;
        let site = source.site();
        Played {
            url: source.url(site.entry()),
            setting: site.setting.clone(),
            history: site.history.clone(),
        }
    }

    fn judge(mut played: Played, file: u64, report: &mut Report) {
        let downloads = played.history.downloads.iter();
        played.history.absences = report.absences_near(downloads.map(|one| one.came..one.ended));
        count_events(&played, report);
        let Played {
            url,
            setting,
            history,
        } = &played;
        for (download, verdict) in history.downloads.iter().zip(judge::judge(history)) {
            report.add_verdict(file, download.came, &download.outcome, verdict, || {
                let (caller, events) = (download.to_text(), history.to_text(download.ended));
                format!("{caller}\n{url} {setting:?}\n{events}")
            });
        }
    }
}

fn count_events(played: &Played, report: &mut Report) {
    let history = &played.history;
    report.add(format!("file: {:?}", played.setting.validator));
    for change in &history.changes {
        report.add(format!("source: {}", change.kind));
    }
    for _ in &history.outages {
        report.add("source: outage");
    }
    for reply in &history.replies {
        report.add(match reply.says {
            Says::Version { .. } => "reply: version",
            Says::Redirect(_) => "reply: redirect",
            Says::Nothing => "reply: error",
        });
    }
    for download in &history.downloads {
        report.add(match download.way {
            Way::File => "way: file over the socket",
            Way::Stream => "way: stream over the socket",
            Way::GetFile => "way: dfnode get -o FILE",
            Way::GetStream => "way: dfnode get -o -",
            Way::Proxy => "way: proxy",
            Way::Resume => "way: proxy, resumed",
            Way::ResumeIfRange(_) => "way: proxy, resumed with If-Range",
        });
    }
}
