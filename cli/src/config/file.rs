//! The configuration file.

use std::io;
use std::path::{Path, PathBuf};

use anyhow::Context;
use dfnode_node::trusted_path;

use crate::args::NodeArgs;
use crate::exit::{Exit, Failure};

/// The default path of the file.
pub(super) const DEFAULT_PATH: &str = "/etc/dfnode/dfnode.toml";

/// The longest file that is read.
const MAX_FILE_BYTES: u64 = 1024 * 1024;

/// Reads the named file, or else the default file if it exists and is readable.
pub(super) fn read(named: Option<&Path>) -> Result<Option<(PathBuf, NodeArgs)>, Failure> {
    let path = named.unwrap_or_else(|| Path::new(DEFAULT_PATH));
    match read_text(path) {
        Ok(text) => parse(path, &text).map(|read| Some((path.to_owned(), read))),
        // The default file may be readable only by the daemon. A user's `get` works without it.
        Err(error)
            if named.is_none()
                && matches!(
                    error.kind(),
                    io::ErrorKind::NotFound | io::ErrorKind::PermissionDenied
                ) =>
        {
            Ok(None)
        }
        Err(error) => {
            let error =
                Err::<(), _>(error).with_context(|| format!("cannot read {}", path.display()));
            error
                .map(|()| None)
                .map_err(|error| Failure::new(Exit::Usage, error))
        }
    }
}

fn read_text(path: &Path) -> io::Result<String> {
    // The file names keys, certificates and folders that the node trusts.
    let file = trusted_path::open(path)?;
    if file.metadata()?.len() > MAX_FILE_BYTES {
        return Err(io::ErrorKind::FileTooLarge.into());
    }
    io::read_to_string(file)
}

/// Parses `text`. An error points at the invalid line.
pub(super) fn parse(path: &Path, text: &str) -> Result<NodeArgs, Failure> {
    toml::from_str(text)
        .map_err(|error| Failure::new(Exit::Usage, anyhow::anyhow!("{}: {error}", path.display())))
}
