//! A setting that names a folder, or turns its feature off.

use std::path::{Path, PathBuf};
use std::str::FromStr;

use dfnode_engines::engine::CONTAINERD_ROOT;
use serde::{Deserialize, Serialize};

/// An absolute path, or `off`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct FolderOrOff(pub Option<PathBuf>);

impl FolderOrOff {
    pub(crate) fn of_containerd() -> Self {
        Self(Some(CONTAINERD_ROOT.into()))
    }
}

impl FromStr for FolderOrOff {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "off" => Ok(Self(None)),
            _ if Path::new(text).is_absolute() => Ok(Self(Some(text.into()))),
            _ => Err(format!(
                "`{text}` is not an absolute path; write for example {CONTAINERD_ROOT}, or off"
            )),
        }
    }
}

impl TryFrom<String> for FolderOrOff {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<FolderOrOff> for String {
    fn from(FolderOrOff(folder): FolderOrOff) -> Self {
        folder.map_or_else(|| "off".to_owned(), |folder| folder.display().to_string())
    }
}
