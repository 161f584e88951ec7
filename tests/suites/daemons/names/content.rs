//! The versions of a history's name. The bytes of each file say which file it is, and which move has made it.

use std::collections::BTreeMap;

pub(super) const WEIGHTS: &str = "weights";
/// Only some versions have this file.
pub(super) const EXTRA: &str = "extra";
/// The files of a model or a folder, which are the layers of an image.
pub(super) const PATHS: [&str; 3] = ["config.json", WEIGHTS, EXTRA];
/// Only the weights are longer.
pub(super) const STALL_BYTES: usize = 64 * 1024;

/// The further files of a folder in packs, which never change. They are just enough for packs, and one of these names
/// ends a pack, so the weights lie in another one than the first file.
pub(super) fn small_files() -> impl Iterator<Item = String> {
    (0..198).map(|number| format!("small/{number:03}"))
}

/// For each path, the number of the move that has made its content.
pub(super) type Files = BTreeMap<&'static str, usize>;

/// The files that a caller or a job selects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Part {
    All,
    Config,
    Weights,
}

impl Part {
    pub(super) const fn flags(self) -> &'static str {
        match self {
            Self::All => "",
            Self::Config => "--include *.json",
            Self::Weights => "--include weights",
        }
    }

    /// The one file that it selects.
    pub(super) const fn path(self) -> Option<&'static str> {
        match self {
            Self::All => None,
            Self::Config => Some(PATHS[0]),
            Self::Weights => Some(WEIGHTS),
        }
    }

    pub(super) fn covers(self, other: Self) -> bool {
        self == Self::All || self == other
    }

    pub(super) fn of(self, files: &Files) -> Files {
        self.path()
            .map_or_else(|| files.clone(), |path| [(path, files[path])].into())
    }
}

/// The length changes only with every second move, so that it does not tell versions apart.
pub(super) fn bytes_of(path: &str, made: usize) -> Vec<u8> {
    let lines = if path == WEIGHTS { 6000 } else { 5 };
    format!("{path} {made:03}\n")
        .repeat(lines + made / 2)
        .into_bytes()
}

/// The path and the move of these bytes, if the source has ever had them.
pub(super) fn identify(bytes: &[u8]) -> Option<(&'static str, usize)> {
    let (path, made) = str::from_utf8(bytes)
        .ok()?
        .lines()
        .next()?
        .split_once(' ')?;
    let path = PATHS.into_iter().find(|it| *it == path)?;
    let made = made.parse().ok()?;
    (bytes == bytes_of(path, made)).then_some((path, made))
}
