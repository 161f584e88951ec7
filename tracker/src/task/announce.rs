//! Tells the cluster by gossip of a download's start, length and quarters. `announcements/` decides what is worth it.

use super::Task;
use super::plain_data::AnnouncementState;
use crate::announcements::{Announcement, MIN_ANNOUNCED_BYTES};
use crate::context::Context;
use crate::protocol::gossip_events::{FileLengthEvent, Progress};

impl AnnouncementState {
    pub(super) const fn appoint_if(&mut self, is_chosen: bool) {
        if is_chosen && !self.is_announcer {
            (self.is_announcer, self.quarters) = (true, None);
        }
    }

    pub(super) const fn note_probe(&mut self) {
        (self.is_first_reader, self.quarters) = (true, None);
    }
}

impl Task {
    /// What there is to tell, if the file is large and this node gives it to others.
    fn news(&self, cx: &Context<'_>) -> Option<Announcement> {
        let session = &self.session;
        let gives = !cx.view.leech() && session.window.is_none();
        let meta = session.meta.as_ref().filter(|_| gives)?;
        let bytes = meta
            .layout
            .length()
            .filter(|it| *it >= MIN_ANNOUNCED_BYTES)?;
        let quarters = session.have.len() * u32::from(Progress::COMPLETE) / session.blocks()?;
        Some(Announcement {
            length: FileLengthEvent {
                version: meta.version,
                bytes,
            },
            quarters: u8::try_from(quarters).ok()?,
            hosts: 1 + session.neighbour_count(),
            members: cx.view.others(),
            is_announcer: self.announcing.is_announcer,
            is_first_reader: self.announcing.is_first_reader,
            is_recovered: false,
        })
    }

    /// Schedules the events that are due to a new version, part or quarter. It is cheap enough for every block.
    pub(super) fn announce(&mut self, cx: &mut Context<'_>) {
        if (self.announcing.is_announcer || self.announcing.is_first_reader)
            && let Some(Announcement { quarters, .. }) = self.news(cx)
            && self.announcing.quarters.replace(quarters) != Some(quarters)
        {
            cx.announced
                .note_news(cx.now, cx.rng, self.id, cx.view.others());
        }
    }

    /// Publishes the scheduled events, or that the file has outlasted a restart.
    pub(crate) fn tell_cluster(&self, cx: &mut Context<'_>, is_recovered: bool) {
        if let Some(news) = self.news(cx).filter(|_| !self.is_idle()) {
            let news = Announcement {
                is_recovered,
                ..news
            };
            cx.announced.tell(cx.now, cx.out, self.id, news);
        }
    }

    /// Withdraws the events, so that this node is no longer listed as a holder.
    pub(super) fn withdraw_announcement(&mut self, cx: &mut Context<'_>) {
        (self.announcing.is_first_reader, self.announcing.quarters) = (false, None);
        cx.announced.withdraw(cx.out, &self.id);
    }
}
