//! Shows how much of a share has been hashed.
//!
//! The node moves the offset of each file that it hashes, and a passed descriptor has one offset for both processes.
//! A thread prints the lines, because packing small files blocks the command.

use std::fs::File;
use std::io::Seek as _;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use parking_lot::Mutex;

use super::progress::{ProgressStyle, clear, redraw};
use crate::node_commands::view::size;
use crate::print;

/// A smaller share shows no progress.
const MIN_BYTES: u64 = 64 * 1024 * 1024;
const FIRST_PAUSE: Duration = Duration::from_secs(1);
/// How often a line is printed: on a terminal, where it replaces the last, and elsewhere.
const REDRAW_PERIOD: Duration = Duration::from_millis(250);
const LINE_PERIOD: Duration = Duration::from_secs(5);

/// Prints the progress until it is dropped.
pub(super) struct ProgressPrinter {
    count: Arc<Mutex<HashedBytes>>,
    printer: Option<(SyncSender<()>, JoinHandle<()>)>,
}

#[derive(Default)]
struct HashedBytes {
    finished: u64,
    open: Vec<Arc<File>>,
}

impl ProgressPrinter {
    pub(super) fn start(total: u64) -> Self {
        let count = Arc::<Mutex<HashedBytes>>::default();
        let printer = (total >= MIN_BYTES).then(|| {
            let (stop, stopped) = sync_channel(0);
            let count = Arc::clone(&count);
            (stop, thread::spawn(move || show(&count, total, &stopped)))
        });
        Self { count, printer }
    }

    /// Counts the offset of `file`, until [`Self::finish`] finds that nobody else has it.
    pub(super) fn follow(&self, file: File) -> Arc<File> {
        let file = Arc::new(file);
        self.count.lock().open.push(Arc::clone(&file));
        file
    }

    /// Counts the `bytes` of a part that is done, in place of the files that were dropped.
    pub(super) fn finish(&self, bytes: u64) {
        let mut count = self.count.lock();
        count.open.retain(|it| Arc::strong_count(it) > 1);
        count.finished += bytes;
    }

    /// Prints a line that stays.
    pub(super) fn note(&self, line: &str) {
        if self.printer.is_some() {
            clear(ProgressStyle::of_people());
        }
        print::note(line);
    }
}

impl Drop for ProgressPrinter {
    fn drop(&mut self) {
        if let Some((stop, printer)) = self.printer.take() {
            drop(stop);
            drop(printer.join());
        }
    }
}

impl HashedBytes {
    fn line(&self, total: u64) -> String {
        let offsets = self
            .open
            .iter()
            .map(Arc::as_ref)
            .filter_map(|mut it: &File| it.stream_position().ok());
        let done = offsets.fold(self.finished, u64::saturating_add);
        if done >= total {
            return format!("hashed {}; saving the share", size(total));
        }
        let percent = done.saturating_mul(100) / total;
        format!("hashed {} of {}, {percent} %", size(done), size(total))
    }
}

fn show(count: &Mutex<HashedBytes>, total: u64, stopped: &Receiver<()>) {
    let (lines, mut pause) = (ProgressStyle::of_people(), FIRST_PAUSE);
    while stopped.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {
        let line = count.lock().line(total);
        pause = if lines == ProgressStyle::Terminal {
            redraw(&line);
            REDRAW_PERIOD
        } else {
            print::note(line);
            LINE_PERIOD
        };
    }
    clear(lines);
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    #[test]
    fn a_file_counts_once_by_its_offset() {
        let (meter, mut file) = (ProgressPrinter::start(0), tempfile::tempfile().unwrap());
        let followed = meter.follow(file.try_clone().unwrap());
        file.write_all(&[0; 50]).unwrap();
        assert_eq!(meter.count.lock().line(200), "hashed 50 B of 200 B, 25 %");
        drop(followed);
        meter.finish(100);
        assert_eq!(meter.count.lock().line(200), "hashed 100 B of 200 B, 50 %");
    }
}
