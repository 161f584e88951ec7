//! The callers of the pull and of the preheat, and their results.

use std::time::Duration;

use dfnode_tracker::{DownloadRequest, TaskId, Tracker as _};

use super::{HOST_RATE, PULL_AT, PreheatReport, World};
use crate::world::micros;

/// The number of files that a host preheats at once.
const FILES_AT_ONCE: usize = 8;

#[expect(clippy::cast_precision_loss, reason = "counts far below 2^53")]
fn ratio(one: u64, other: u64) -> f64 {
    one as f64 / other.max(1) as f64
}

fn seconds(micros: u64) -> f64 {
    Duration::from_micros(micros).as_secs_f64()
}

impl World {
    pub(super) fn begin_preheat(&mut self, host: usize) {
        for _ in 0..FILES_AT_ONCE {
            self.preheat_next(host);
        }
        self.drain(host);
    }

    fn preheat_next(&mut self, host: usize) {
        let file = self.hosts[host].begun;
        if file < self.plan.files {
            let (now, task) = (self.clock(), self.task(Some(file)));
            self.hosts[host].begun += 1;
            let tracker = &mut self.hosts[host].tracker;
            tracker.set_background(now, &task, self.plan.has_priorities);
            self.register(host, task, host == 0 || self.plan.all_read);
        }
    }

    pub(super) fn begin_pull(&mut self) {
        if self.plan.pull_bytes.is_none() {
            return;
        }
        self.preheated_before = self.preheated_bytes;
        for host in 0..self.hosts.len() {
            self.register(host, self.task(None), true);
            self.drain(host);
        }
    }

    fn register(&mut self, host: usize, task: TaskId, can_read: bool) {
        let wish = DownloadRequest {
            can_read,
            credentialed: false,
            named: None,
            seen: None,
            max_age: Duration::from_hours(1),
            part: None,
        };
        let now = self.clock();
        self.hosts[host].tracker.register(now, task, wish);
    }

    pub(super) fn completes(&mut self, host: usize, task: TaskId) {
        let (now, nodes) = (self.clock(), self.hosts.len());
        self.hosts[host].tracker.service_down(now, &task);
        self.hosts[host].tracker.set_background(now, &task, false);
        if Self::is_preheated(&task) {
            self.preheated_files += 1;
            if self.preheated_files == nodes * self.plan.files {
                self.report.preheat_s = Some(seconds(self.now));
            }
            return self.preheat_next(host);
        }
        let took = self.now - micros(PULL_AT);
        self.pulled_at.push(took);
        if self.pulled_at.len() == 1 {
            let each = ratio(self.preheated_bytes - self.preheated_before, nodes as u64);
            self.report.preheat_share = each / (HOST_RATE * seconds(took));
        }
        if self.pulled_at.len() == nodes {
            let all = (nodes * self.plan.files) as u64 * self.plan.file_bytes;
            self.report.preheat_progress = ratio(self.preheated_bytes, all);
            self.report.pull_p99_s = seconds(self.pulled_at[(nodes * 99).div_ceil(100) - 1]);
        }
    }

    pub(super) fn is_over(&self) -> bool {
        let plan = &self.plan;
        let has_pulled = plan.pull_bytes.is_none() || self.pulled_at.len() == plan.nodes;
        let has_preheated = !plan.awaits_preheat || self.preheated_files == plan.nodes * plan.files;
        has_pulled && has_preheated || !self.report.violations.is_empty()
    }

    pub(super) fn finish(mut self) -> PreheatReport {
        let plan = &self.plan;
        let all = plan.pull_bytes.unwrap_or(0) + plan.files as u64 * plan.file_bytes;
        self.report.copies = ratio(self.source_bytes, all);
        self.report
    }
}
