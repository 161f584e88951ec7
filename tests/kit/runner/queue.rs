//! What the runners of one run share, so that their tests wait in one queue.
//!
//! `.ci/run` has two runners at a time: the ordinary user's, which cargo starts for each suite, and root's, which takes
//! the tests that the first leaves. They meet in a folder. Each running test locks a file there, so a runner that is
//! killed holds up nobody.

use std::fs::File;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::{env, iter};

use crate::test::Test;

/// The variable that names the folder.
pub(crate) const FOLDER: &str = "TEST_RUNNER_QUEUE";

pub(crate) struct Queue {
    folder: PathBuf,
}

/// While a runner has it, no other starts a test.
pub(crate) struct Turn<'a> {
    queue: &'a Queue,
    _lock: Lock,
}

pub(crate) struct Lock(File);

impl Queue {
    /// Uses the folder `own` unless [`FOLDER`] names one.
    pub(crate) fn new(own: &Path) -> Self {
        Self {
            folder: env::var_os(FOLDER).map_or_else(|| own.to_owned(), PathBuf::from),
        }
    }

    pub(crate) fn wait_for_turn(&self) -> io::Result<Turn<'_>> {
        Ok(Turn {
            queue: self,
            _lock: Lock::wait_for(&self.folder.join("turn"))?,
        })
    }

    /// Appends the test to the file `left`, whose lines are for `test-runner --left`.
    pub(crate) fn leave(&self, test: &Test) -> io::Result<()> {
        let path = self.folder.join("left");
        let mut file = File::options().create(true).append(true).open(path)?;
        file.write_all(test.to_line().as_bytes())
    }
}

impl Turn<'_> {
    /// Counts the running tests of all runners.
    pub(crate) fn running(&self) -> usize {
        let places = self.places().take_while(|place| place.exists());
        places.filter(|place| Lock::is_taken(place)).count()
    }

    /// A test counts as running until the result is dropped.
    pub(crate) fn take_place(&self) -> io::Result<Lock> {
        let free = self.places().find(|place| !Lock::is_taken(place));
        Lock::wait_for(&free.ok_or(io::ErrorKind::NotFound)?)
    }

    pub(crate) fn wait_until_alone(&self) -> io::Result<()> {
        let mut places = self.places().take_while(|place| place.exists());
        places.try_for_each(|place| Lock::wait_for(&place).map(drop))
    }

    fn places(&self) -> impl Iterator<Item = PathBuf> {
        iter::successors(Some(0_usize), |number| number.checked_add(1))
            .map(|number| self.queue.folder.join(format!("place-{number}")))
    }
}

impl Lock {
    fn wait_for(path: &Path) -> io::Result<Self> {
        // Another user's file can be locked, but not written.
        let file = File::create_new(path).or_else(|_| File::open(path))?;
        file.lock()?;
        Ok(Self(file))
    }

    fn is_taken(path: &Path) -> bool {
        File::open(path).is_ok_and(|file| Self(file).0.try_lock().is_err())
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        // Closing is not enough while a starting process has a copy of the descriptor.
        let _ = self.0.unlock();
    }
}
