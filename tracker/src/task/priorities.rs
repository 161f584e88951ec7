//! The [priority](crate::load::priority) of a task's registration and reads.

use super::Task;
use crate::context::Context;
use crate::file::meta::Meta;
use crate::load::priority::PriorityClass;

impl Task {
    /// Applies a change in whether all local callers are background.
    pub(crate) fn change_priority(&mut self, cx: &mut Context<'_>) {
        if self.session.wants {
            self.session.update_priority(cx);
            // A new request would void the response to a pending one.
            if !self.registration.is_asking() {
                self.registration.register_now(cx.now);
            }
        }
    }

    /// The leases of the reads that can yield. A response that cannot be resumed does not, because a source may close
    /// a slow connection. Nor does a small file, whose waiting callers open no session to say so.
    pub(crate) fn background_reads(&self) -> impl Iterator<Item = u64> + '_ {
        let is_background = self.session.class() == PriorityClass::Background;
        let can_yield = move |meta: &Meta| {
            is_background && meta.ranges && !meta.single && !meta.layout.is_small()
        };
        let reads = self.reads.iter();
        reads
            .filter(move |(_, read)| {
                !read.is_validation() && read.meta.as_ref().is_some_and(can_yield)
            })
            .map(|(lease, _)| *lease)
    }
}
