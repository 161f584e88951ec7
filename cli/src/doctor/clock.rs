//! Shows what the network test has found about the members' clocks, unless the list of problems has this host's.

use std::time::{Duration, UNIX_EPOCH};

use dfnode_cluster::warning_findings::platform;
use dfnode_node::ambient;
use dfnode_node::checkup::Checkup;
use dfnode_view::problems::ProblemKind;
use indicatif::HumanDuration;

use super::report::{Check, count, list};

const TOPIC: &str = "clock";
/// Synchronized clocks differ by far less than this. A registry's token may be valid for only a minute.
const MAX_OFFSET: Duration = Duration::from_secs(5);
/// How far the program's file may be dated into the future, because of time zones in archives.
const MAX_FILE_LEAD: Duration = Duration::from_hours(24);

pub(super) fn check(checkup: Option<&Checkup>) -> Check {
    let hosts = checkup.iter().flat_map(|checkup| &checkup.hosts);
    let mut offsets: Vec<_> = hosts
        .filter_map(|host| Some((host.visit.clock_ahead_ms?, host.name)))
        .collect();
    let compared = offsets.len();
    if compared == 0 {
        return alone(checkup.map_or_else(ambient::unix_millis, |checkup| checkup.unix_ms));
    }
    offsets.retain(|(ahead_ms, _)| size(*ahead_ms) > MAX_OFFSET);
    offsets.sort_unstable();
    // A node cannot read the clocks of older members by itself.
    if offsets.len() > (compared / 2).max(1) {
        let own = describe(offsets[offsets.len() / 2].0.saturating_neg());
        return Check::fail(
            TOPIC,
            format!("this host is {own}, compared with most members"),
            ProblemKind::WrongClock.remedy(platform()),
        );
    }
    let wrong = offsets
        .iter()
        .map(|(ahead_ms, name)| format!("{name} is {}", describe(*ahead_ms)));
    match list(wrong) {
        Some(wrong) => Check::fail(
            TOPIC,
            format!("compared with this host, {wrong}"),
            ProblemKind::WrongClock.remedy(platform()),
        ),
        None => Check::ok(
            TOPIC,
            format!(
                "it is within {} s of {}",
                MAX_OFFSET.as_secs(),
                count(compared, "other member")
            ),
        ),
    }
}

/// Without members, the only reference is that the program cannot be newer than the present.
fn alone(unix_ms: u64) -> Check {
    let now = UNIX_EPOCH + Duration::from_millis(unix_ms);
    let shown = humantime::format_rfc3339_seconds(now);
    let installed = std::env::current_exe().and_then(|program| program.metadata()?.modified());
    if installed.is_ok_and(|installed| installed > now + MAX_FILE_LEAD) {
        return Check::fail(
            TOPIC,
            format!("it shows {shown}, which is before dfnode was installed"),
            ProblemKind::WrongClock.remedy(platform()),
        );
    }
    Check::note(
        TOPIC,
        format!("it shows {shown}; there is no member's clock to compare it with"),
    )
}

const fn size(ahead_ms: i64) -> Duration {
    Duration::from_millis(ahead_ms.unsigned_abs())
}

fn describe(ahead_ms: i64) -> String {
    let direction = if ahead_ms > 0 { "ahead" } else { "behind" };
    format!("{} {direction}", HumanDuration(size(ahead_ms)))
}
