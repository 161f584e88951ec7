//! A session's state for one neighbour.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use dfnode_gossip::{Now, PeerId, Zone};

use super::concurrency::BlockCountsAtHandshake;
use super::transfer_timeout::TransferTimeout;
use crate::context::Context;
use crate::file::block_set::BlockSet;
use crate::file::digest_ledger::BatchIndex;
use crate::file::ids::{BlockIndex, VersionId};
use crate::load::priority::PriorityClass;
use crate::protocol::message::DeclineReason;

/// The progress of the `Hello` exchange.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum HandshakeState {
    /// A link is being made.
    Dialling,
    /// The link is up and our `Hello` was sent at this time.
    Greeted(Now),
    /// The neighbour's `Hello` was received.
    Known,
}

/// The state of one of our upload offers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum UploadOfferState {
    /// Not answered yet.
    Offered {
        /// When the offer was sent.
        since: Now,
        /// The run that begins at the first suggested block. It counts as sent until the response arrives.
        suggested: Range<u32>,
    },
    /// Blocks are on their way.
    Sending {
        /// The blocks that have not arrived yet.
        blocks: Vec<BlockIndex>,
        /// How many more blocks the offer allows.
        more: u32,
        /// When the upload started.
        since: Now,
    },
}

impl UploadOfferState {
    /// The blocks on their way.
    pub(super) fn blocks(&self) -> &[BlockIndex] {
        match self {
            Self::Offered { .. } => &[],
            Self::Sending { blocks, .. } => blocks,
        }
    }
}

#[derive(Debug)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "the flags are independent, not states of one machine"
)]
pub(super) struct Neighbour {
    pub(super) zone: Zone,
    /// Whether it is in another zone.
    pub(super) far: bool,
    pub(super) state: HandshakeState,
    /// Blocks of our version that it holds.
    pub(super) have: BlockSet,
    /// The version that it last named.
    pub(super) version: Option<VersionId>,
    /// Whether its version is ours: only then are blocks exchanged.
    pub(super) same_version: bool,
    pub(super) wants: bool,
    /// Its [hops](crate::load::priority) to the nearest caller that waits.
    pub(super) hops: u8,
    /// When its download started, on our clock.
    pub(super) began: Now,
    /// The baseline for comparing its progress with ours.
    pub(super) start: Option<BlockCountsAtHandshake>,
    pub(super) uploads: BTreeMap<u32, UploadOfferState>,
    /// Why it declined our last offer, and when to retry if it sends no `Room`.
    pub(super) declined: Option<(DeclineReason, Now)>,
    /// Whether we declined its offer and must send `Room` once we can accept one.
    pub(super) owed_room: bool,
    /// When we sent it `Room`. Cleared by its next offer.
    pub(super) room_sent: Option<Now>,
    /// The number of pending block requests to it.
    pub(super) inbound: u32,
    /// How long its last block took from the request to the arrival.
    pub(super) block_time: Option<Duration>,
    /// Batches it has, because we sent them or it sent them to us.
    pub(super) batches: std::collections::BTreeSet<BatchIndex>,
    /// How many entries of the session's `have_queue` were advertised to it.
    pub(super) advertised: usize,
    /// Since when a `Have` for it has been delayed.
    pub(super) have_delayed_since: Option<Now>,
    pub(super) last_heard: Now,
    /// When it last advertised a new block.
    pub(super) grew: Now,
    /// When the pending liveness check was sent.
    pub(super) asked: Option<Now>,
    /// Whether it timed out. It is ignored until it sends another message.
    pub(super) silent: bool,
    pub(super) patience: TransferTimeout,
    /// Whether a request to it has timed out, and it has delivered no block since.
    pub(super) has_stalled: bool,
    /// When it was last told that this node still waits for its blocks.
    pub(super) reminded: Now,
}

impl Neighbour {
    pub(super) fn new(cx: &Context<'_>, peer: &PeerId) -> Self {
        let now = cx.now;
        Self {
            zone: cx.view.zone_of(peer),
            far: cx.view.is_far(peer),
            state: HandshakeState::Dialling,
            have: BlockSet::new(),
            version: None,
            same_version: false,
            wants: false,
            hops: 0,
            began: now,
            start: None,
            uploads: BTreeMap::new(),
            declined: None,
            owed_room: false,
            room_sent: None,
            inbound: 0,
            block_time: None,
            batches: std::collections::BTreeSet::new(),
            advertised: 0,
            have_delayed_since: None,
            last_heard: now,
            grew: now,
            asked: None,
            silent: false,
            patience: TransferTimeout::new(),
            has_stalled: false,
            reminded: now,
        }
    }

    /// The class of our uploads to it.
    pub(super) const fn class(&self) -> PriorityClass {
        PriorityClass::at(self.hops)
    }

    pub(super) fn spoke_within(&self, now: Now, time: Duration) -> bool {
        now.saturating_since(self.last_heard) < time
    }

    pub(super) fn is_partner(&self) -> bool {
        self.state == HandshakeState::Known && self.same_version && !self.silent
    }

    /// Whether it may be asked for a block. After a stall it gets one slot, which it may then hold for long.
    pub(super) const fn takes_requests(&self) -> bool {
        !self.has_stalled || self.inbound == 0
    }

    /// Whether the backoff from its last `Decline`, if any, has ended.
    pub(super) fn accepts_offers(&self, now: Now) -> bool {
        self.declined.is_none_or(|(_, until)| now >= until)
    }

    /// Whether it has yet to answer an offer.
    pub(super) fn has_open_offer(&self) -> bool {
        let mut uploads = self.uploads.values();
        uploads.any(|upload| matches!(upload, UploadOfferState::Offered { .. }))
    }

    /// Whether `block` is being uploaded to it.
    pub(super) fn is_being_sent(&self, block: BlockIndex) -> bool {
        self.uploads
            .values()
            .any(|upload| upload.blocks().contains(&block))
    }

    /// Its progress; lower means further behind. Includes its start time, so that late joiners are not preferred
    /// forever.
    pub(super) fn lateness(&self, blocks_per_second: f64) -> f64 {
        let seconds = |micros: u64| Duration::from_micros(micros).as_secs_f64();
        seconds(self.began.as_micros()) + f64::from(self.have.len()) / blocks_per_second.max(0.001)
    }
}
