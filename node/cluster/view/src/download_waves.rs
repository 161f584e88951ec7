//! Tells the downloads of a file apart by their times.
//!
//! A *wave* is the sum of the hosts' downloads that overlap or follow each other closely. A summary has a row for each
//! wave, because a host that has yet to answer may connect two of them.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use crate::downloads::{CELLS, Download, FULL, Progress, Run, State, Subject};

/// A download that begins this soon after the end of a wave belongs to it. That also allows for the hosts' clocks.
const MAX_GAP_MS: u64 = 10_000;
/// A download that has read more than this from the source does not continue a wave that had ended.
const MAX_REREAD_BYTES: u64 = 1 << 20;

/// Adds `more` to `waves`. Those that have run longest come first, then those that ended last.
pub fn merge(waves: &mut Vec<Download>, more: Vec<Download>) {
    let mut all = std::mem::take(waves);
    all.extend(more);
    all.sort_by(|a, b| a.subject.id.cmp(&b.subject.id));
    for file in all.chunk_by_mut(|a, b| a.subject.id == b.subject.id) {
        // A host may withhold the name, or not know the image's tag.
        file.sort_by_key(|it| Reverse(it.subject.name.len()));
        let named = file[0].subject.clone();
        file.sort_by_key(|it| it.progress.began_unix_ms);
        for wave in file {
            wave.subject = Subject {
                length: wave.subject.length,
                files: wave.subject.files,
                ..named.clone()
            };
        }
    }
    for next in all {
        match waves.last_mut().filter(|wave| continues(wave, &next)) {
            Some(wave) => wave.merge(next),
            None => waves.push(next),
        }
    }
    waves.sort_by_key(|it| {
        (
            it.progress.ended_unix_ms.map(Reverse),
            it.progress.began_unix_ms,
        )
    });
}

fn continues(wave: &Download, next: &Download) -> bool {
    let gap = if next.progress.bytes.from_source > MAX_REREAD_BYTES {
        0
    } else {
        MAX_GAP_MS
    };
    let times = wave.progress.ended_unix_ms.zip(next.progress.began_unix_ms);
    wave.subject.id == next.subject.id
        && times.is_none_or(|(ended, began)| began <= ended.saturating_add(gap))
}

/// Keeps the latest `each` waves of the first `files` files. Returns whether there were more files.
pub fn cut(waves: &mut Vec<Download>, files: usize, each: usize) -> bool {
    let mut seen = BTreeMap::new();
    waves.retain(|it| {
        let next = seen.len();
        let (place, count) = seen.entry(it.subject.id.clone()).or_insert((next, 0_usize));
        *count += 1;
        *place < files && *count <= each
    });
    seen.len() > files
}

/// Whether a host's `run` belongs to `wave`.
pub fn includes(wave: &Download, run: &Run) -> bool {
    run.progress.began_unix_ms.is_some_and(|began| {
        wave.progress.began_unix_ms <= Some(began)
            && wave
                .progress
                .ended_unix_ms
                .is_none_or(|ended| began <= ended)
    })
}

/// A host's row in the map of `wave`. A host whose download belongs to another wave shows only the blocks that it has.
pub fn row_in(wave: &Download, run: Run) -> Option<Run> {
    // Such a host may only have asked for the URL, and then got a private version.
    if run.state == State::Copying && run.progress.done_bytes == 0 {
        return None;
    }
    if run.progress.began_unix_ms.is_none() || includes(wave, &run) {
        return Some(run);
    }
    // Such a map shows the progress of that other download, and nothing about the cache.
    if wave.subject.has_files {
        return None;
    }
    let all = CELLS as u64 * u64::from(FULL);
    let digits = run.map.bytes().map(|it| u64::from(it.saturating_sub(b'0')));
    let held = digits.sum::<u64>().min(all);
    let length = wave.subject.length.unwrap_or(run.progress.wanted_bytes);
    let progress = Progress {
        done_bytes: length.saturating_mul(held) / all,
        wanted_bytes: length,
        ..Progress::default()
    };
    let state = if held == all {
        State::Holds
    } else {
        State::Copying
    };
    let mut row = Run::new(run.name, state, progress);
    row.map = run.map;
    (held > 0).then_some(row)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::content::Kind;

    fn run(began: u64, ended: Option<u64>) -> Run {
        let progress = Progress {
            began_unix_ms: Some(began * 1000),
            ended_unix_ms: ended.map(|it| it * 1000),
            ..Progress::default()
        };
        let state = ended.map_or(State::Running, |_| State::Done);
        Run::new("host".into(), state, progress)
    }

    #[test]
    fn an_earlier_download_is_left_out() {
        let subject = Subject {
            id: "1".into(),
            name: "a".into(),
            part: None,
            kind: Kind::File,
            server: "h".into(),
            is_private: false,
            length: Some(9),
            has_files: false,
            files: 0,
            within: None,
        };
        let mut old = run(0, Some(5));
        let mut runs = [
            old.clone(),
            run(200, None),
            run(100, Some(101)),
            run(105, Some(201)),
        ];
        let mut waves = Vec::new();
        for _ in 0..4 {
            runs.rotate_left(1);
            waves.clear();
            for run in &runs {
                merge(&mut waves, vec![Download::of(subject.clone(), run)]);
            }
            assert!(!cut(&mut waves, 1, 1));
            let wave = &waves[0];
            assert_eq!(
                (wave.progress.began_unix_ms, wave.hosts.done),
                (Some(100_000), 2)
            );
        }
        assert_eq!(row_in(&waves[0], old.clone()), None);
        old.map = "9".repeat(CELLS).into();
        assert_eq!(row_in(&waves[0], old).unwrap().state, State::Holds);
        let mut holder = Run::new("host".into(), State::Copying, Progress::default());
        assert_eq!(row_in(&waves[0], holder.clone()), None);
        holder.progress.done_bytes = 1;
        assert!(row_in(&waves[0], holder).is_some());
    }
}
