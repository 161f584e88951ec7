//! The value of `--plot`.

use std::path::PathBuf;

/// Fails before the simulation runs if this build cannot draw.
pub(super) fn parse(folder: &str) -> Result<PathBuf, &'static str> {
    if cfg!(feature = "plots") {
        Ok(folder.into())
    } else {
        Err("this build cannot draw; run cargo with `--features plots`")
    }
}
