//! Persists the node's generation, so that it increases across restarts even if the clock steps back.

use std::io;
use std::path::Path;

use dfnode_base::ambient::unix_millis;
use dfnode_base::disk::is_full;
use dfnode_base::private_file;
use tracing::warn;

/// The file in the data folder that stores the generation.
pub(crate) const GENERATION_FILE: &str = "generation";
/// A generation is a number of at most twenty digits.
const MAX_BYTES: u64 = 64;

/// Computes and stores the generation for this start.
///
/// A full disk does not prevent the start. The next start may then use the same or a lower generation; peers treat that
/// process as this one until it notices and raises its generation.
pub(crate) fn next(path: &Path) -> io::Result<u64> {
    let stored = match private_file::read(path, MAX_BYTES) {
        Ok(text) => text.trim().parse::<u64>().unwrap_or_default(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => 0,
        Err(error) => return Err(error),
    };
    let generation = unix_millis().max(stored.saturating_add(1));
    match store(path, generation) {
        Err(error) if is_full(error.kind()) => {
            warn!(path = %path.display(), %error, "cannot save the node's generation; starting anyway, but make room on this disk");
        }
        stored => stored?,
    }
    Ok(generation)
}

/// Stores a generation atomically. If the disk is full, overwrites the old one in place.
pub(crate) fn store(path: &Path, generation: u64) -> io::Result<()> {
    let digits = generation.to_string();
    match private_file::replace(path, digits.as_bytes()) {
        Err(error) if is_full(error.kind()) && path.exists() => {
            private_file::overwrite(path, digits.as_bytes())
        }
        stored => stored,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generations_increase_regardless_of_the_clock() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("generation");
        let first = next(&path).unwrap();
        assert!(next(&path).unwrap() > first);
        let far = u64::MAX / 2;
        store(&path, far).unwrap();
        assert_eq!(next(&path).unwrap(), far + 1);
    }
}
