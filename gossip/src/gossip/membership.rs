//! Handles SWIM's membership changes.

use rand::seq::IteratorRandom;

use super::Gossip;
use super::sync_schedule::ScheduleInputs;
use crate::swim::SwimOutput;
use crate::{Member, Now, Output, PeerId};

impl Gossip {
    /// Processes pending SWIM outputs, slot changes and local writes. Runs at the end of every mutating call.
    pub(super) fn settle(&mut self, now: Now) {
        while let Some(news) = self.swim.poll_output() {
            self.note(now, news);
        }
        self.report_changes();
        self.flush_outbox(now);
    }

    fn note(&mut self, now: Now, news: SwimOutput) {
        match news {
            SwimOutput::Send { to, bytes } => {
                // Prefer our own record, because other members may have wrong addresses.
                let to = self.roster.get(&to.peer).cloned().unwrap_or(to);
                self.outputs.push_back(Output::Datagram { to, bytes });
            }
            SwimOutput::Up(member) => self.up(now, member),
            SwimOutput::Changed(member) => {
                // If the member was down, an `Up` follows immediately.
                if self.roster.get(&member.peer).is_some() {
                    self.up(now, member);
                }
            }
            SwimOutput::Down(peer) => self.down(now, &peer),
            SwimOutput::Rejoined(me) => {
                self.schedule.rejoined(now);
                self.outputs.push_back(Output::Renewed(me));
            }
            SwimOutput::SuspicionOverdue => self.schedule.ask(now),
            SwimOutput::Renewed(me) => self.outputs.push_back(Output::Renewed(me)),
        }
    }

    fn up(&mut self, now: Now, member: Member) {
        self.slots.origin_up(&member.peer);
        self.schedule.member_up(now);
        self.learnt += 1;
        let was_known = self.roster.put(member.clone());
        self.outputs.push_back(if was_known {
            Output::Changed(member)
        } else {
            Output::Up(member)
        });
    }

    fn down(&mut self, now: Now, peer: &PeerId) {
        if !self.roster.remove(peer) {
            return;
        }
        self.learnt += 1;
        self.slots.origin_down(now, peer);
        self.outputs.push_back(Output::Down(*peer));
        if self.roster.is_empty() {
            // The next member that we meet learns everything by push/pull.
            self.broadcasts.clear();
            self.outbox.clear();
            self.next_broadcast = None;
        }
    }

    pub(super) fn sync_if_due(&mut self, now: Now) {
        let inputs = ScheduleInputs {
            size: self.roster.len() + 1,
            period: self.config.sync_period,
        };
        if !self.schedule.take_due(now, inputs, &mut self.rng) {
            return;
        }
        let preferred = self
            .schedule
            .take_partner()
            .filter(|peer| *peer != self.me().peer)
            .and_then(|peer| self.swim.find(&peer));
        if let Some(partner) = preferred.or_else(|| self.random_partner()) {
            self.outputs.push_back(Output::SyncWith(partner));
        }
    }

    /// Picks a live member. If there is none, picks one that is down, because we may be the partitioned node.
    fn random_partner(&mut self) -> Option<Member> {
        let alive = self.roster.iter().choose(&mut self.rng);
        alive
            .or_else(|| self.swim.down().choose(&mut self.rng))
            .cloned()
    }
}
