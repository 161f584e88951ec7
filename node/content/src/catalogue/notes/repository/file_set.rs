//! A set of a listing's files, in a form that is short if they lie together.

use std::ops::Range;

use serde::{Deserialize, Serialize};

/// Positions in a listing. They must be collected in ascending order.
#[derive(Serialize, Deserialize)]
pub(super) struct Positions(Vec<Range<usize>>);

impl Positions {
    pub(super) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn has(&self, at: usize) -> bool {
        let next = self.0.get(self.0.partition_point(|it| it.end <= at));
        next.is_some_and(|it| it.contains(&at))
    }
}

impl FromIterator<usize> for Positions {
    fn from_iter<I: IntoIterator<Item = usize>>(all: I) -> Self {
        let mut ranges = Vec::<Range<usize>>::new();
        for at in all {
            match ranges.last_mut() {
                Some(last) if last.end == at => last.end += 1,
                Some(_) | None => ranges.push(at..at + 1),
            }
        }
        Self(ranges)
    }
}
