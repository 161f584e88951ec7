//! Compares a caller of dfnode with the plain client, which has needed the time T.
//!
//! 1. If the plain client succeeds, the caller succeeds within 2 T + 10 s.
//! 2. The caller gets the current version, or the previous one with a mark that it is unconfirmed.
//! 3. An answer has that mark only while the source is unreachable: its link is down, it refuses connections, or it is
//!    so slow that even a question without content, on a new connection, would outlast the client's patience.
//! 4. Such an answer may also rescue a client that is about to give up, unless the plain client gets a newer version.

use std::time::Duration;

use anyhow::Result;
use tokio::time::Instant;

use crate::content::Version;
use crate::story::{Client, KIB, Stage, Story};
use crate::world::World;

/// The time between a node's decision that the source is down and its answer, for which it may ask its peers.
const ANSWER_TIME: Duration = Duration::from_secs(1);

pub(crate) struct Delivery {
    pub(crate) got: Got,
    /// When the answers came that were marked as unconfirmed.
    pub(crate) unconfirmed: Vec<Instant>,
    /// Whether the first of them came when the client was about to give up.
    pub(crate) was_rescued: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Got {
    Previous,
    Current,
    Neither,
}

impl Got {
    pub(crate) fn of_bytes(versions: &[Version; 2], bytes: &[u8]) -> Self {
        Self::of(versions, |large| large == bytes)
    }

    /// The version of a pin, whose `size` may include a manifest and a configuration.
    pub(crate) fn of_size(versions: &[Version; 2], size: usize) -> Self {
        Self::of(versions, |large| {
            (large.len()..large.len() + KIB).contains(&size)
        })
    }

    fn of([previous, current]: &[Version; 2], matches: impl Fn(&[u8]) -> bool) -> Self {
        if matches(&current.large.bytes) {
            Self::Current
        } else if matches(&previous.large.bytes) {
            Self::Previous
        } else {
            Self::Neither
        }
    }
}

/// The time that dfnode has.
pub(crate) fn bound(plain: Duration) -> Duration {
    2 * plain + Duration::from_secs(10)
}

/// Returns the violation of a caller that `took` so long. `plain` is T, unless the plain client has failed.
pub(crate) fn judge(
    world: &World,
    plain: Option<Duration>,
    outcome: &Result<Delivery>,
    took: Duration,
) -> Option<String> {
    let violation = match outcome {
        Ok(it) if it.got == Got::Neither => "wrong bytes".to_owned(),
        Ok(it) if it.got == Got::Previous && it.unconfirmed.is_empty() => {
            "the previous version without a mark".to_owned()
        }
        Ok(it) if !are_marks_right(world, it, plain.is_some()) => {
            format!(
                "unconfirmed although the source is reachable ({:?})",
                it.got
            )
        }
        Ok(_) if plain.is_some_and(|plain| took > bound(plain)) => "too slow".to_owned(),
        Err(error) if plain.is_some() => format!("failed ({error:#})"),
        Ok(_) | Err(_) => return None,
    };
    let plain = plain.map_or_else(|| "fails".to_owned(), |plain| format!("needs {plain:.1?}"));
    Some(format!(
        "{violation}, after {took:.1?}; the plain client {plain}"
    ))
}

fn are_marks_right(world: &World, delivery: &Delivery, plain_succeeds: bool) -> bool {
    let is_no_worse = delivery.got == Got::Current || !plain_succeeds;
    delivery.was_rescued && is_no_worse
        || delivery
            .unconfirmed
            .iter()
            .all(|at| is_unreachable(world, *at))
}

fn is_unreachable(world: &World, at: Instant) -> bool {
    let stages = [
        Stage::Name,
        Stage::Connection,
        Stage::Handshake,
        Stage::Head,
    ];
    let question: Duration = stages.map(|it| world.story.delay(it)).iter().sum();
    // Nobody can know of an outage's end before a question has had the time to return.
    let is_out = world
        .outages()
        .iter()
        .any(|it| (it.start..it.end + question + ANSWER_TIME).contains(&at));
    is_out || question > patience(&world.story) * 2 / 3
}

/// How long the usual clients of the story's source wait for their first response. A node may use a third of that to
/// notice that the response is late, and to stand in.
const fn patience(story: &Story) -> Duration {
    Duration::from_secs(match story.client {
        Client::Hf => 10,
        Client::Docker => 15,
        Client::Containerd => 30,
        Client::Curl => 300,
    })
}
