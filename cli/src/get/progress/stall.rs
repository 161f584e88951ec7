//! The messages that say what a download waits for.

use std::time::Duration;

use dfnode_gossip::Now;
use dfnode_node::get::{Retry, SourceWait, WaitReason, WaitReasonCell};
use dfnode_source::hubs::HubPath;
use url::Url;

use super::figures::Figures;

/// A wait of this length gets a message. The time doubles with each message, but grows by at most [`MAX_INTERVAL`].
const FIRST_MESSAGE: Duration = Duration::from_secs(5);
const MAX_INTERVAL: Duration = Duration::from_mins(1);

/// A download that continues within this time has not stalled.
const BRIEF: Duration = Duration::from_secs(1);

/// A source counts as silent after this time, which must exceed the interval of the daemon's keep-alives.
const MIN_SILENCE: Duration = Duration::from_secs(4);

/// The step that a download is in.
#[derive(Debug)]
pub(super) enum WaitStep {
    /// A node has to start, or to accept the request.
    Node,
    /// The node has to deliver more of a file from `host`.
    Data { host: String, cell: WaitReasonCell },
    /// This process is writing what it has received.
    Output,
    /// Another program writes the output with this name.
    Writer(String),
    /// Several files are on their way, alone or in packs, and may be in any step.
    Files,
}

/// One wait, and what the user was told about it.
#[derive(Debug)]
pub(super) struct Stall {
    awaited: WaitStep,
    since: Now,
    next_message: Duration,
    reported_attempt: u32,
}

impl Stall {
    pub(super) const fn new(awaited: WaitStep, since: Now) -> Self {
        Self {
            awaited,
            since,
            next_message: FIRST_MESSAGE,
            reported_attempt: 0,
        }
    }

    pub(super) fn is_output_blocked(&self, now: Now) -> bool {
        matches!(self.awaited, WaitStep::Output) && now.saturating_since(self.since) >= BRIEF
    }

    /// Returns a message if one is due.
    pub(super) fn message(&mut self, now: Now, figures: &Figures) -> Option<String> {
        let waited = now.saturating_since(self.since);
        if (figures.done == 0 || waited >= BRIEF)
            && let Some(retry) = self.unreported_retry()
        {
            self.reported_attempt = retry.attempt;
            return Some(format!("{}; {}", retry.cause, trying_again(&retry)));
        }
        if waited < self.next_message {
            return None;
        }
        let seconds = waited.as_secs();
        let waited = Duration::from_secs(seconds);
        self.next_message = waited + waited.min(MAX_INTERVAL);
        Some(match &self.awaited {
            WaitStep::Node => format!("waiting for this host's node to answer ({seconds} s)"),
            WaitStep::Files => format!("waiting for the remaining files ({seconds} s)"),
            WaitStep::Writer(output) => format!(
                "still waiting for another program that writes {output} ({seconds} s); if you have suspended it, resume or end it"
            ),
            WaitStep::Output => format!("waiting for the output to be written ({seconds} s)"),
            WaitStep::Data { .. } if figures.length == Some(figures.done) => {
                format!("all bytes have arrived; waiting for their verification ({seconds} s)")
            }
            WaitStep::Data { host, cell } => explain(host, seconds, cell.get(), cell.source()),
        })
    }

    fn unreported_retry(&self) -> Option<Retry> {
        let WaitStep::Data { cell, .. } = &self.awaited else {
            return None;
        };
        let retry = cell.source()?.retry?;
        // The failure of the last attempt usually ends the download.
        (self.reported_attempt < retry.attempt && retry.attempt <= retry.of).then_some(retry)
    }
}

fn trying_again(Retry { attempt, of, .. }: &Retry) -> String {
    if attempt <= of {
        format!("trying again ({attempt} of {of})")
    } else {
        format!("trying again (attempt {attempt})")
    }
}

/// Names the server of `url`. The URL of a hub or store has an owner or a bucket in that place, and the node may choose
/// the endpoint.
pub(super) fn server_of(url: &Url) -> String {
    let host = |url: &Url| url.host_str().unwrap_or_default().to_owned();
    let kind = match url.scheme() {
        "http" | "https" | "hdfs" | "webhdfs" | "swebhdfs" => return host(url),
        _ if HubPath::of(url).is_some() => "the hub",
        _ => "the store",
    };
    let endpoint = url.query_pairs().find(|(name, _)| name == "endpoint");
    let endpoint = endpoint.and_then(|(_, it)| Url::parse(&it).ok());
    let endpoint = endpoint.filter(Url::has_host);
    endpoint.map_or_else(|| kind.to_owned(), |it| host(&it))
}

/// Says why no block has arrived for `seconds`.
fn explain(
    host: &str,
    seconds: u64,
    reason: Option<WaitReason>,
    source: Option<SourceWait>,
) -> String {
    let reason = reason.unwrap_or(WaitReason::Unknown);
    if let Some(SourceWait { silence, retry }) = source {
        let quiet = silence.as_secs();
        match (reason, retry) {
            // A node holds no lease between two attempts. A source that has failed or refused is not silent.
            (WaitReason::Source | WaitReason::Lease, Some(retry)) => {
                let (cause, next) = (&retry.cause, trying_again(&retry));
                return format!("no data for {quiet} s; the last attempt: {cause}; {next}");
            }
            (WaitReason::Source, None) if silence < MIN_SILENCE => {
                return format!("{host} is sending slowly; no complete block for {seconds} s");
            }
            (WaitReason::Source, None) => {
                return format!("no data from {host} for {quiet} s; still waiting");
            }
            _ => {}
        }
    }
    let detail = match reason {
        WaitReason::Digest => return format!("waiting for {reason} ({seconds} s)"),
        WaitReason::Source => format!(", {host}"),
        WaitReason::Lease => format!(": another host may be reading {host}"),
        WaitReason::Validation => format!(" by {host}"),
        WaitReason::Limit => {
            format!(" on the rate, the number of downloads or the connections to {host}")
        }
        WaitReason::Peers | WaitReason::Room | WaitReason::Unknown | _ => String::new(),
    };
    format!("no new block for {seconds} s; waiting for {reason}{detail}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_owner_or_a_bucket_is_no_server() {
        for (url, server) in [
            ("https://files.example/a?endpoint=http://b", "files.example"),
            (
                "hf://team/model/a?endpoint=http://hub.example",
                "hub.example",
            ),
            ("hf://team/model/a", "the hub"),
            ("s3://bucket/a", "the store"),
        ] {
            assert_eq!(server_of(&url.parse().unwrap()), server);
        }
    }

    #[test]
    fn messages_come_with_bounded_backoff() {
        let at = |second: u64| Now::from_micros(second * 1_000_000);
        let mut stall = Stall::new(WaitStep::Node, at(0));
        let is_due = |second: &u64| stall.message(at(*second), &Figures::default()).is_some();
        let due: Vec<_> = (0..210).filter(is_due).collect();
        assert_eq!(due, [5, 10, 20, 40, 80, 140, 200]);
    }

    #[test]
    fn only_a_silent_source_is_called_silent() {
        let said = |reason, silence, attempt: Option<u32>| {
            let (silence, cause) = (Duration::from_secs(silence), "h is busy".to_owned());
            let retry = attempt.map(|attempt| Retry {
                cause,
                attempt,
                of: 5,
            });
            explain("h", 20, Some(reason), Some(SourceWait { silence, retry }))
        };
        assert_eq!(
            said(WaitReason::Source, 12, Some(2)),
            "no data for 12 s; the last attempt: h is busy; trying again (2 of 5)"
        );
        assert!(said(WaitReason::Source, 12, None).starts_with("no data from h for 12 s"));
        assert!(said(WaitReason::Lease, 12, Some(7)).ends_with("(attempt 7)"));
        assert!(said(WaitReason::Source, 1, None).starts_with("h is sending slowly"));
        assert!(said(WaitReason::Peers, 20, None).ends_with("waiting for peers"));
    }
}
