//! Writes the files of a pack, each as soon as its bytes have arrived.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::ops::Range;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::sync::Arc;

use super::at;
use super::output::FileDestination;

const BUFFER_BYTES: u64 = 1024 * 1024;

/// The files that one pack gives.
#[derive(Debug)]
pub struct Unpacker {
    files: Vec<(Range<u64>, FileDestination)>,
    pack: Option<Arc<File>>,
    /// For a pack that comes through a pipe: the offset of the bytes that waiting files need, and those bytes.
    piped: Option<(u64, Vec<u8>)>,
    /// The offsets and indexes of the files that are not written.
    waiting: BTreeSet<(u64, usize)>,
    /// The readable ranges, none touching another.
    readable: Vec<Range<u64>>,
}

impl Unpacker {
    pub(super) const fn new(files: Vec<(Range<u64>, FileDestination)>) -> Self {
        Self {
            files,
            pack: None,
            piped: None,
            waiting: BTreeSet::new(),
            readable: Vec::new(),
        }
    }

    /// Begins, or begins again, with a pack of which nothing is readable.
    pub fn start(&mut self, pack: Arc<File>) {
        for (index, (range, place)) in self.files.iter().enumerate() {
            if self.waiting.insert((range.start, index)) && self.pack.is_some() {
                // If the removal fails, the next write of the file reports an error.
                let _ = fs::remove_file(&place.path);
            }
        }
        self.pack = Some(pack);
        self.piped = None;
        self.readable.clear();
    }

    /// Writes the files that the next `bytes` of a piped pack complete. Each waits in memory for its end. Blocking.
    ///
    /// # Errors
    /// If one cannot be written.
    pub fn feed(&mut self, bytes: &[u8]) -> io::Result<()> {
        let (first, held) = self.piped.get_or_insert_default();
        let end = *first + held.len() as u64;
        let needed = self
            .waiting
            .first()
            .map_or(end, |(start, _)| end.min(*start));
        held.drain(..usize::try_from(needed - *first).map_err(io::Error::other)?);
        *first = needed;
        held.extend_from_slice(bytes);
        self.advance(std::slice::from_ref(&(end..end + bytes.len() as u64)))
    }

    /// Writes the files that these further ranges complete. Blocking.
    ///
    /// # Errors
    /// If one cannot be written.
    pub fn advance(&mut self, runs: &[Range<u64>]) -> io::Result<()> {
        let mut buffer = Vec::new();
        for mut run in runs.iter().cloned() {
            self.readable.retain(|other| {
                let touches = other.start <= run.end && run.start <= other.end;
                if touches {
                    run = run.start.min(other.start)..run.end.max(other.end);
                }
                !touches
            });
            let begun = self.waiting.range((run.start, 0)..=(run.end, usize::MAX));
            let whole = begun.filter(|(_, index)| self.files[*index].0.end <= run.end);
            for key in whole.copied().collect::<Vec<_>>() {
                let (range, place) = &self.files[key.1];
                self.write(range, place, &mut buffer)
                    .map_err(at(&place.path))?;
                self.waiting.remove(&key);
            }
            self.readable.push(run);
        }
        Ok(())
    }

    /// Writes the rest, once the pack of `length` bytes is complete. Blocking.
    ///
    /// # Errors
    /// If a file cannot be written, or lies beyond the pack.
    pub fn finish(&mut self, length: u64) -> io::Result<()> {
        self.advance(std::slice::from_ref(&(0..length)))?;
        if self.pack.is_none() || !self.waiting.is_empty() {
            return Err(io::Error::other(
                "a part is shorter than the folder's list says",
            ));
        }
        Ok(())
    }

    fn read(&self, buffer: &mut [u8], from: u64) -> io::Result<()> {
        let Some((first, held)) = &self.piped else {
            let pack = self.pack.as_ref().ok_or(io::ErrorKind::NotFound)?;
            return pack.read_exact_at(buffer, from);
        };
        let skipped = usize::try_from(from - first).map_err(io::Error::other)?;
        held.get(skipped..).unwrap_or_default().read_exact(buffer)
    }

    fn write(
        &self,
        range: &Range<u64>,
        place: &FileDestination,
        buffer: &mut Vec<u8>,
    ) -> io::Result<()> {
        let mut options = File::options();
        let mut file = options
            .write(true)
            .create_new(true)
            .mode(place.mode)
            .open(&place.path)?;
        let mut from = range.start;
        while from < range.end {
            let count = BUFFER_BYTES.min(range.end - from);
            let size = usize::try_from(count).map_err(io::Error::other)?;
            if buffer.len() < size {
                *buffer = vec![0; size];
            }
            self.read(&mut buffer[..size], from)?;
            file.write_all(&buffer[..size])?;
            from += count;
        }
        drop(file);
        place.stamp();
        Ok(())
    }
}
