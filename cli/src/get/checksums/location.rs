//! Decides whether `--digest-from` names a file on this host or at the source.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use dfnode_node::source::check_scheme;
use dfnode_node::text::read_bytes;
use url::Url;

use super::file::MAX_SUMS_BYTES;
use crate::exit::{Exit, ExitError};

/// Where a checksum file is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::get) enum ChecksumLocation {
    /// On this host, or on stdin for `-`.
    Local(PathBuf),
    /// At this URL.
    Remote(Url),
    /// At this URL, else on this host. A plain name can mean either, and the local file may be left from an older
    /// release.
    Either(Url, PathBuf),
}

impl ChecksumLocation {
    /// Resolves the value of `--digest-from` for a download of `url`.
    pub(in crate::get) fn of(text: &str, url: &Url) -> Result<Self, ExitError> {
        let path = PathBuf::from(text);
        let is_here = path.exists() && !path.is_dir();
        let is_path = ["/", "./", "../"]
            .iter()
            .any(|start| text.starts_with(start));
        if text == "-" || is_here && is_path {
            return Ok(Self::Local(path));
        }
        let invalid =
            |why: &str| ExitError::usage(format!("--digest-from is not a valid URL: {why}"));
        let url = url
            .join(text)
            .map_err(|error| invalid(&error.to_string()))?;
        if url.scheme() == "file" {
            let path = url
                .to_file_path()
                .map_err(|()| invalid("write file:///PATH"))?;
            return Ok(Self::Local(path));
        }
        check_scheme(&url).map_err(|error| ExitError::new(Exit::Usage, error))?;
        Ok(if is_here {
            Self::Either(url, path)
        } else {
            Self::Remote(url)
        })
    }
}

/// Reads a local checksum file.
pub(in crate::get) fn read(path: &Path) -> anyhow::Result<Vec<u8>> {
    let read = if path == Path::new("-") {
        read_bytes(io::stdin(), MAX_SUMS_BYTES)
    } else {
        File::open(path).and_then(|file| read_bytes(file, MAX_SUMS_BYTES))
    };
    read.with_context(|| format!("cannot read the checksum file {}", path.display()))
}
