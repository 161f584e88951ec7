//! Finds the pins and shares that are short or lost, without asking another host.
//!
//! All hosts use the words that anybody may see, so that their findings merge. The asking node then adds the names.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use dfnode_base::ambient::unix_millis;
use dfnode_node::ops::Principal;
use dfnode_node::{Warning, WarningKind};
use dfnode_view::problems::{Finding, ProblemKind};
use tokio::time::Instant;

use super::progress::Problem;
use crate::entries::job::Job;
use crate::entries::share::Share;
use crate::jobs::Jobs;
use crate::jobs::name_matching::replaces;
use crate::jobs::placement::{is_abandoned, is_eligible, place};
use crate::warning_findings::platform;

/// Is part of each warning about a job that this host lacks.
pub(crate) const NOT_HERE: &str = "is not on this host, which";
const MAKE_ROOM: &str = "make room there, or end some pins or shares";
const AGAIN: &str = "pin it again";
/// A shared image is a problem in the last quarter of its time, but for at most this long.
const MAX_NOTICE_MS: u64 = 14 * 24 * 3_600_000;

/// What `who` may call a job.
fn title(job: &Job, who: Principal) -> String {
    let kind = if job.spec.is_pin { "pin" } else { "preheat" };
    match (&job.spec.share, job.name().show_to(who)) {
        (None, Some(name)) => format!("the {kind} of {name}"),
        (None, None) => format!("{kind} {}", job.id),
        (Some(_), Some(name)) => format!("the share {name}"),
        (Some(_), None) => "a secret share".to_owned(),
    }
}

fn finding(kind: ProblemKind, job: &Job, what: &str, remedy: &str) -> Finding {
    let id = job.id;
    let commands = job.spec.share.as_ref().map_or_else(
        || format!("`dfnode jobs {id}` says more, and `dfnode unpin {id}` ends it"),
        |_| "`dfnode unshare` ends it".to_owned(),
    );
    let detail = match (
        job.spec.wish.is_some(),
        kind == ProblemKind::PinLost || remedy == AGAIN,
    ) {
        (true, true) => format!(
            "`dfnode apply`, which the chart runs, pins it again once its source works; `dfnode jobs {id}` says more"
        ),
        (true, false) => format!(
            "{remedy}; the pin comes from the chart's values or `dfnode apply`, and `dfnode jobs {id}` says more"
        ),
        (false, _) => format!("{remedy}; {commands}"),
    };
    Finding {
        job: Some(id),
        detail: detail.into(),
        ..Finding::saying(
            kind,
            format!("{} {what}", title(job, Principal::Viewer)),
            platform(),
        )
    }
}

impl Jobs {
    /// The pins that this host should hold and cannot, and the problems of its holds, in the words that `who` may see.
    pub(crate) fn warnings(&self, who: Principal) -> Vec<Warning> {
        let (all, local) = (self.all(), self.local.lock());
        let pins = all.values().filter(|job| job.spec.is_pin);
        let warnings = pins.filter_map(|job| {
            let problem = local.get(&job.id)?.problem.as_ref()?;
            let in_full = job.name().map(|_| problem.to_string()).give_to(who);
            let problem = in_full.unwrap_or_else(|| problem.without_names());
            let command = job
                .spec
                .share
                .as_ref()
                .map_or_else(|| format!("jobs {}", job.id), |_| "shares".to_owned());
            Some(Warning {
                kind: WarningKind::Other,
                problem: format!("{} {NOT_HERE} {problem}", title(job, who)),
                remedy: format!("see `dfnode {command}`"),
            })
        });
        warnings.chain(self.hold_warnings.lock().clone()).collect()
    }

    /// The pins and shares that this host cannot hold, unless another has taken its place.
    pub(crate) fn own_findings(&self) -> Vec<Finding> {
        let (all, roster, me) = (self.all(), self.members.roster(), self.cx.node.peer());
        let pins = all
            .values()
            .filter(|job| job.spec.is_pin && job.is_active());
        let found = pins.filter_map(|job| {
            let problem = self.local.lock().get(&job.id)?.problem.clone()?;
            let placed = place(job.id, &job.spec, job.asking_host, &roster, Instant::now());
            if placed.chosen.len() >= placed.wanted
                && placed.chosen.iter().all(|it| it.member.peer != me)
            {
                return None;
            }
            let short = |remedy| (ProblemKind::PinShort, "short", remedy);
            let (kind, state, remedy) = match problem {
                Problem::NoCopy => (
                    ProblemKind::PinLost,
                    "lost",
                    ProblemKind::PinLost.remedy(platform()),
                ),
                Problem::NoRoom(_) => short(MAKE_ROOM),
                Problem::Blocked(_) => short("`dfnode unblock` lifts the block"),
                Problem::Other(_) => short(ProblemKind::Warning.remedy(platform())),
            };
            let what = format!("is {state} on this host, which {}", problem.without_names());
            // Its user loses such a share by changing the file.
            let has_no_replica = job.spec.share.as_ref().is_some_and(|it| it.replicas == 0);
            Some(finding(kind, job, &what, remedy).mild_if(has_no_replica))
        });
        found.collect()
    }

    /// The jobs with a file that makes no progress on this host.
    pub(crate) fn stall_findings(&self) -> Vec<Finding> {
        let stalled = self.stalls.jobs().into_iter().filter_map(|id| self.get(id));
        let found = stalled.map(|job| {
            let title = title(&job, Principal::Viewer);
            let sentence =
                format!("{title} has a file that has made no progress for over a minute");
            Finding {
                job: Some(job.id),
                ..Finding::saying(ProblemKind::StalledDownloads, sentence, platform())
            }
        });
        found.collect()
    }

    /// The pins that have failed, and the pins and shares that have too few hosts or are about to end. Every host finds the same.
    pub(crate) fn common_findings(&self) -> Vec<Finding> {
        let (all, roster, now) = (self.all(), self.members.roster(), Instant::now());
        let kind = ProblemKind::PinShort;
        let found = all
            .values()
            .filter(|job| job.spec.is_pin)
            .filter_map(|job| {
                if job.feed.error.is_some() || is_abandoned(job, &roster) {
                    let is_retried = all.values().any(|it| {
                        it.spec.created > job.spec.created && replaces(&it.spec, &job.spec)
                    });
                    let what = "has failed before its source was read to the end";
                    return (job.spec.share.is_none() && !is_retried)
                        .then(|| finding(kind, job, what, AGAIN));
                }
                let placed = place(job.id, &job.spec, job.asking_host, &roster, now);
                let what = match (placed.chosen.len(), placed.wanted) {
                    (_, 0) => "has too few hosts: no live host has the names, labels or zone that it asks for".to_owned(),
                    (chosen, wanted) if chosen < wanted => {
                        format!("has too few hosts: only {chosen} of {wanted} hosts can hold it")
                    }
                    _ => return None,
                };
                let remedy = if placed.declining.is_empty() {
                    kind.remedy(platform())
                } else {
                    MAKE_ROOM
                };
                let hosts = placed.declining.iter().map(|it| it.name());
                Some(Finding {
                    hosts: hosts.chain(placed.absent).map(Into::into).collect(),
                    ..finding(kind, job, &what, remedy)
                })
            });
        found.chain(self.expiring_images()).collect()
    }

    /// The shared images that are near their end, each tag once.
    fn expiring_images(&self) -> Vec<Finding> {
        let (mut tags, now) = (BTreeSet::new(), unix_millis());
        let mut images = crate::jobs::share_lookup::all(self);
        images.retain(|(_, it)| it.is_image() && tags.insert(it.name.clone()));
        images.retain(|(_, it)| {
            let lifetime = it.expires.saturating_sub(it.created);
            it.expires.saturating_sub(now) < MAX_NOTICE_MS.min(lifetime / 4)
        });
        let warn = |(job, share): &(Arc<Job>, Share)| {
            let end = UNIX_EPOCH + Duration::from_millis(share.expires);
            let what = format!("ends at {}", humantime::format_rfc3339_seconds(end));
            let remedy = "share the image again, or no engine can pull it afterwards";
            finding(ProblemKind::Warning, job, &what, remedy)
        };
        images.iter().map(warn).collect()
    }

    /// Whether a pin or share has too few hosts, and one that could hold it has lately vanished.
    pub(crate) fn lack_a_vanished_host(&self) -> bool {
        let (all, roster, now) = (self.all(), self.members.roster(), Instant::now());
        let missed: Vec<_> = roster.all().filter(|it| it.is_missed()).collect();
        all.values()
            .filter(|job| job.spec.is_pin && job.is_active())
            .filter(|job| {
                missed.iter().any(|host| {
                    is_eligible(&job.spec, host, host.down_since.unwrap_or(now))
                        && !roster.declines(host, job.id)
                })
            })
            .any(|job| {
                let placed = place(job.id, &job.spec, job.asking_host, &roster, now);
                placed.chosen.len() < placed.wanted.max(1)
            })
    }

    /// Gives one of this host's own findings its whole cause, if `who` may see the job's name.
    pub(crate) fn add_cause(&self, finding: &mut Finding, who: Principal) {
        let Some(job) = finding.job.and_then(|id| self.get(id)) else {
            return;
        };
        let problem = self
            .local
            .lock()
            .get(&job.id)
            .and_then(|it| it.problem.clone());
        if let Some(problem) = problem.filter(|_| job.name().show_to(who).is_some())
            && let Some(start) = finding
                .subject
                .strip_suffix(problem.without_names().as_str())
        {
            finding.subject = format!("{start}{problem}").into();
        }
    }

    /// Gives a finding the name of its job, if `who` may see that.
    pub(crate) fn add_name(&self, finding: &mut Finding, who: Principal) {
        if let Some(job) = finding.job.and_then(|id| self.get(id))
            && let Some(rest) = finding
                .subject
                .strip_prefix(&title(&job, Principal::Viewer))
        {
            finding.subject = format!("{}{rest}", title(&job, who)).into();
        }
    }
}
