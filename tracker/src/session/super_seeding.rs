//! Lets the only reader of short files pass each block on once, before it repeats any.
//!
//! The first host of a rollout stays ahead, and reads every layer of one piece by itself. If it then uploaded to its
//! neighbours whatever they lack, it would send the image twice, and its link would set the pace for all. Longer files have
//! many readers.

use std::time::Duration;

use super::SwarmSession;
use super::concurrency::MANY_PARTNERS;
use crate::context::Context;
use crate::file::ids::BlockIndex;
use crate::load::priority::PriorityClass;

/// After an offer of a block that no neighbour has, further ones are expected for this long.
const SEEDING_TIME: Duration = Duration::from_millis(100);

impl SwarmSession {
    /// Whether to hold back an offer that suggests `suggested`, because neighbours can supply each other while this host has
    /// new blocks of any file to pass on. The task keeps one upload.
    pub(super) fn yields_to_new_blocks(
        &self,
        cx: &mut Context<'_>,
        class: PriorityClass,
        suggested: &[BlockIndex],
    ) -> bool {
        let is_short = self
            .meta
            .as_ref()
            .is_some_and(|meta| meta.layout.pieces() == Some(1));
        if !self.signs || !is_short || self.concurrency.partners < MANY_PARTNERS {
            return false;
        }
        if suggested
            .first()
            .is_some_and(|it| self.sent.of(*it) == 0 && self.counts.of(*it) == 0)
        {
            cx.slots.seeds_until[class as usize] = cx.now + SEEDING_TIME;
            return false;
        }
        cx.now < cx.slots.seeds_until[class as usize]
            && cx.slots.uploads.pool(class).of(&self.task) > 0
    }
}
