//! The configuration file.

use std::io::ErrorKind::{NotFound, PermissionDenied};
use std::path::{Path, PathBuf};

use dfnode_node::{text, trusted_path};

use super::parse::parse;
use super::warnings;
use crate::exit::ExitError;
use crate::settings::NodeArgs;
use crate::text_file::MAX_FILE_BYTES;

/// The default path of the file.
pub const DEFAULT_PATH: &str = "/etc/dfnode/dfnode.toml";

/// Reads the named file, or else the default file if it exists and is readable.
///
/// Returns the valid settings, and adds the mistakes to `faults`.
pub fn read(named: Option<&Path>, faults: &mut Vec<ExitError>) -> Option<(PathBuf, NodeArgs)> {
    let path = named.unwrap_or_else(|| Path::new(DEFAULT_PATH));
    let name = path.display();
    // The file names keys, certificates and folders that the node trusts.
    match trusted_path::open(path).and_then(|file| text::read(file, MAX_FILE_BYTES)) {
        Ok(text) => {
            let (values, mistakes) = parse(&text);
            for (line, what) in mistakes {
                faults.push(ExitError::usage(format!("{name}, line {line}: {what}")));
            }
            Some((path.to_owned(), values))
        }
        // The default file may be readable only by the daemon. A user's `get` works without it.
        Err(error) if named.is_none() && matches!(error.kind(), NotFound | PermissionDenied) => {
            None
        }
        Err(error) => {
            let hint = warnings::path(path)
                .err()
                .map_or_default(|hint| format!("; {hint}"));
            faults.push(ExitError::usage(format!(
                "cannot read {name}: {error}{hint}"
            )));
            None
        }
    }
}
