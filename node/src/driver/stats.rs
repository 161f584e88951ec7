//! The node's counters. A line added here appears in `/metrics`; for labels and histograms see [`dfnode_base::metrics`].

use std::sync::Arc;

use dfnode_api::access::SeparationReason;
use dfnode_base::metrics::{Metric, Metrics};
use dfnode_gossip::EventKind;

const BYPASSES: Metric = Metric::new(
    "download_bypasses",
    "Times that a download read the source past the cluster",
);

pub(super) const SEPARATIONS: Metric = Metric::new(
    "download_separations",
    "Times that a download of content by digest went on apart from other sources' copies",
);

pub(super) const EVENTS_PUBLISHED: Metric = Metric::new(
    "gossip_events_published",
    "Gossip events that this node published",
);

pub(super) const EVENTS_HEARD: Metric = Metric::new(
    "gossip_events_heard",
    "Gossip events of other members that this node heard",
);

const EVENT_KINDS: [EventKind; 6] = [
    EventKind::DownloadStart,
    EventKind::Progress,
    EventKind::Length,
    EventKind::FileRemove,
    EventKind::Recover,
    EventKind::Isolate,
];

/// The name of an event in metrics and in the log.
pub(super) const fn event_label(kind: EventKind) -> &'static str {
    match kind {
        EventKind::DownloadStart => "download-start",
        EventKind::Progress => "progress",
        EventKind::Length => "length",
        EventKind::FileRemove => "file-remove",
        EventKind::Recover => "recover",
        EventKind::Isolate => "isolate",
    }
}

crate::counters! {
    /// Totals since the node started.
    pub(crate) struct Stats {
        from_peers: "received_peer_bytes" => "Payload of blocks that peers sent and that were kept",
        cross_zone: "received_cross_zone_bytes" => "Payload of blocks that peers in other zones sent, after compression",
        from_source: "received_source_bytes" => "Payload read from sources",
        from_cache: "served_cache_bytes" => "Payload served to local callers from the cache",
        to_peers: "sent_peer_bytes" => "Payload sent to peers",
        saved_sending: "compression_saved_sent_bytes" => "Payload for peers that compression kept off the wire",
        saved_receiving: "compression_saved_received_bytes" => "Payload from peers that compression kept off the wire",
        delta_saved_sending: "delta_saved_sent_bytes" => "Payload for peers that deltas kept off the wire, which counts as compression too",
        delta_saved_receiving: "delta_saved_received_bytes" => "Payload from peers that deltas kept off the wire, which counts as compression too",
        gossip_sent: "gossip_sent_bytes" => "Gossip packets sent, before encryption",
        gossip_received: "gossip_received_bytes" => "Gossip packets received, after decryption",
        links_opened: "links_opened" => "Links to peers that were opened, by either side",
        messages_sent: "messages_sent" => "Messages of the tracker sent",
        messages_received: "messages_received" => "Messages of the tracker received",
        violations: "violations" => "Protocol violations by peers",
        blocks_dropped: "blocks_dropped" => "Blocks that were dropped unverified or useless",
        source_reads: "source_reads" => "Source reads started",
        background_waits: "background_read_waits" => "Times that a background read of a source was found waiting for its share of the link",
        downloads: "downloads" => "Downloads that local callers asked for",
        unconfirmed: "unconfirmed_downloads" => "Downloads that got a version without the source's confirmation",
        streamed: "streamed_downloads" => "Downloads that got blocks in order, because the cache had no room for the file",
        unshared: "unshared_downloads" => "Downloads that could not share the response of other hosts",
    }
}

impl Stats {
    /// Creates the counters. `metrics` shows them from the start, and so those with labels.
    pub(crate) fn shown_in(metrics: &Metrics) -> Arc<Self> {
        let stats = Arc::<Self>::default();
        let counted = Arc::clone(&stats);
        metrics.add_rows(move || counted.rows());
        for why in BypassReason::ALL {
            why.count(metrics, 0);
        }
        for why in SeparationReason::ALL {
            metrics.add(SEPARATIONS, &[("reason", why.label())], 0);
        }
        for kind in EVENT_KINDS {
            for metric in [EVENTS_PUBLISHED, EVENTS_HEARD] {
                metrics.add(metric, &[("kind", event_label(kind))], 0);
            }
        }
        stats
    }
}

/// Why a download reads the source past the cluster.
#[derive(Debug, Clone, Copy)]
pub(super) enum BypassReason {
    /// The caller wants the source alone, or brings a file that only this host has.
    SourceOnly,
    /// The cache cannot store the file.
    NoSpace,
    /// The caller cannot use the response that others get.
    Unshareable,
    /// The source's responses contradict each other.
    Inconsistent,
    /// No coordinator answers.
    NoCoordinator,
    /// The caller skips through a file, and no member has its range.
    Sparse,
}

impl BypassReason {
    const ALL: [Self; 6] = [
        Self::SourceOnly,
        Self::NoSpace,
        Self::Unshareable,
        Self::Inconsistent,
        Self::NoCoordinator,
        Self::Sparse,
    ];

    pub(super) const fn label(self) -> &'static str {
        match self {
            Self::SourceOnly => "source-only",
            Self::NoSpace => "no-space",
            Self::Unshareable => "unshareable",
            Self::Inconsistent => "inconsistent",
            Self::NoCoordinator => "no-coordinator",
            Self::Sparse => "sparse",
        }
    }

    pub(super) fn count(self, metrics: &Metrics, amount: u64) {
        metrics.add(BYPASSES, &[("reason", self.label())], amount);
    }
}
