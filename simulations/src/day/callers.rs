//! Simulated callers that request, wait for and cancel downloads.

use std::time::Duration;

use dfnode_tracker::{DownloadRequest, Part, TaskEvent, TaskId, Tracker as _};

use super::host::Request;
use super::{Cluster, Event};

/// Fraction of requests that ask for a byte range.
const PARTS: f64 = 0.15;
/// Fraction of requests that are cancelled.
const CANCELS: f64 = 0.1;
/// Minimum and maximum delay before a cancellation, in µs.
const CANCEL_AFTER_US: (u64, u64) = (1_000, 5_000_000);
/// A request that takes longer than this is a violation.
const REQUEST_TIMEOUT: Duration = Duration::from_mins(2);

impl Cluster {
    /// Requests a task, or a range of it, on a random node.
    pub(super) fn wants(&mut self, task: usize) {
        let (now, clock) = (self.now, self.clock());
        let Some(host) = self.random_host(|process| process.ready) else {
            return;
        };
        let (part, id, number) = (self.part_of(task), self.tasks[task].id, self.number());
        let cancels = self.rng.share() < CANCELS;
        let cancel_after =
            Duration::from_micros(self.rng.between(CANCEL_AFTER_US.0, CANCEL_AFTER_US.1));
        let Some(process) = self.alive(host) else {
            return;
        };
        if process.wishes.contains_key(&id) {
            return;
        }
        process.wishes.insert(
            id,
            Request {
                number,
                part,
                since: now,
                current: false,
            },
        );
        let wish = DownloadRequest {
            can_read: true,
            credentialed: false,
            named: None,
            seen: None,
            max_age: Duration::from_mins(1),
            part,
        };
        process.tracker.register(clock, id, wish);
        self.counters.wishes += 1;
        self.note("wish", host, number);
        let wish = number;
        self.later(
            REQUEST_TIMEOUT,
            Event::Overdue {
                host,
                task: id,
                wish,
            },
        );
        if cancels {
            self.later(
                cancel_after,
                Event::Cancels {
                    host,
                    task: id,
                    wish,
                },
            );
        }
        self.drain(host);
    }

    fn part_of(&mut self, task: usize) -> Option<Part> {
        let bytes = self.tasks[task].bytes;
        let wanted = self.rng.share() < PARTS;
        let first = self.rng.below(bytes);
        let last = first + self.rng.below(bytes - first);
        wanted.then_some((first, Some(last)))
    }

    /// Handles a task event from the tracker.
    pub(super) fn handle_task_event(&mut self, host: usize, task: TaskId, event: TaskEvent) {
        match event {
            TaskEvent::Meta(meta) => {
                let now = self.now;
                self.hosts[host].store.reserve(now, task, meta);
            }
            TaskEvent::Current => {
                let request = self
                    .alive(host)
                    .and_then(|process| process.wishes.get_mut(&task));
                if let Some(request) = request {
                    request.current = true;
                }
                self.check_part(host, task);
            }
            TaskEvent::Restarted => {
                self.violation(&format!(
                    "host {host} restarts a task although its source is unchanged"
                ));
            }
            TaskEvent::Complete => self.completes(host, task),
            TaskEvent::Alone | TaskEvent::NotAlone => {}
            TaskEvent::Failed(failure) => {
                self.counters.failed += 1;
                self.violation(&format!("host {host} fails: {failure}"));
                self.leaves_task(host, task);
            }
        }
    }

    /// Checks that a task reported as complete is fully stored, and completes the request.
    fn completes(&mut self, host: usize, task: TaskId) {
        if !self.holds(host, task, None) {
            self.violation(&format!("host {host} says it is complete and is not"));
        }
        self.gets(host, task);
    }

    /// Completes a range request once its blocks are stored and current.
    pub(super) fn check_part(&mut self, host: usize, task: TaskId) {
        let request = self
            .alive(host)
            .and_then(|process| process.wishes.get(&task));
        let Some((part, true)) = request.map(|request| (request.part, request.current)) else {
            return;
        };
        if part.is_some() && self.holds(host, task, part) {
            self.gets(host, task);
        }
    }

    fn holds(&self, host: usize, task: TaskId, part: Option<Part>) -> bool {
        let mut blocks = self.tasks[self.by_id[&task]].blocks_of(part);
        let stored = self.hosts[host].store.get(&task);
        stored.is_some_and(|stored| {
            blocks.all(|block| stored.have.contains(dfnode_tracker::BlockIndex(block)))
        })
    }

    fn gets(&mut self, host: usize, task: TaskId) {
        let now = self.now;
        let since = self
            .alive(host)
            .and_then(|process| process.wishes.get(&task))
            .map(|request| request.since);
        if let Some(since) = since {
            self.counters.got += 1;
            self.counters.slowest_us = self.counters.slowest_us.max(now - since);
            self.note("got", host, now - since);
            self.leaves_task(host, task);
        }
    }

    /// Ends the request. The state machines must be drained afterwards.
    fn leaves_task(&mut self, host: usize, task: TaskId) {
        let (now, clock) = (self.now, self.clock());
        let Some(process) = self.alive(host) else {
            return;
        };
        if process.wishes.remove(&task).is_some() {
            process.tracker.service_down(clock, &task);
            self.hosts[host].store.touch(now, &task);
        }
    }

    fn still_wants(&mut self, host: usize, task: &TaskId, wish: u64) -> bool {
        self.alive(host)
            .and_then(|process| process.wishes.get(task))
            .is_some_and(|request| request.number == wish)
    }

    /// Cancels a request if it is still pending.
    pub(super) fn cancels(&mut self, host: usize, task: TaskId, wish: u64) {
        if self.still_wants(host, &task, wish) {
            self.counters.cancelled += 1;
            self.note("cancel", host, wish);
            self.leaves_task(host, task);
            self.drain(host);
        }
    }

    /// Reports a violation if the request has neither completed nor failed.
    pub(super) fn overdue(&mut self, host: usize, task: TaskId, wish: u64) {
        if self.still_wants(host, &task, wish) {
            self.violation(&format!(
                "host {host} timed out waiting for {}",
                task.short()
            ));
            self.leaves_task(host, task);
            self.drain(host);
        }
    }
}
