//! Finds one file or subfolder in the list of a shared folder.

use std::io::{self, ErrorKind};
use std::path::{Component, Path, PathBuf};

use super::file_list::{File, List};
use super::path_encoding::{in_list, on_disk};

/// How many links a path may lead through, as in Linux.
const MAX_LINKS: usize = 40;

/// What a path in a shared folder means.
#[derive(Debug)]
pub enum FileOrSubfolder {
    /// A file of the list.
    File(File),
    /// A folder, with paths that are relative to it. It has the parts of the whole list.
    Folder(List),
}

impl List {
    /// Returns what lies at `path`, behind any links. The empty path means the whole folder.
    ///
    /// # Errors
    /// If there is nothing, or a folder with a link that leads out of it.
    pub fn inside(&self, path: &Path) -> io::Result<FileOrSubfolder> {
        let missing = || {
            let what = format!(
                "the shared folder has no {}; `get --dry-run` of the whole share lists its files",
                path.display()
            );
            io::Error::new(ErrorKind::NotFound, what)
        };
        let text = in_list(self.resolve(path).ok_or_else(missing)?.as_os_str());
        if text.is_empty() {
            return Ok(FileOrSubfolder::Folder(self.clone()));
        }
        if let Some(file) = self.files.iter().find(|it| it.path == text) {
            return Ok(FileOrSubfolder::File(file.clone()));
        }
        if !self.folders.iter().any(|it| it.path == text) {
            return Err(missing());
        }
        let (mut list, prefix) = (self.clone(), format!("{text}/"));
        let strip = |path: &mut String| {
            let is_below = path.starts_with(&prefix);
            if is_below {
                path.replace_range(..prefix.len(), "");
            }
            is_below
        };
        list.folders.retain_mut(|it| strip(&mut it.path));
        list.files.retain_mut(|it| strip(&mut it.path));
        list.links.retain_mut(|it| strip(&mut it.path));
        list.format = list.needed_format();
        if let Some(link) = list.links.iter().find(|it| !it.is_safe()) {
            return Err(io::Error::other(format!(
                "the link {:?} leads out of {}; name the whole share, and choose its files with --include",
                link.path,
                path.display()
            )));
        }
        Ok(FileOrSubfolder::Folder(list))
    }

    /// Replaces each link in `path` by its target. Returns `None` for a loop.
    fn resolve(&self, path: &Path) -> Option<PathBuf> {
        let mut path: PathBuf = path.components().collect();
        for _ in 0..=MAX_LINKS {
            let Some(link) = self
                .links
                .iter()
                .find(|it| path.starts_with(on_disk(&it.path)))
            else {
                return Some(path);
            };
            let mut place = on_disk(&link.path);
            let rest = on_disk(&link.target).join(path.strip_prefix(&place).ok()?);
            place.pop();
            for name in rest.components() {
                if name == Component::ParentDir {
                    place.pop();
                } else if name != Component::CurDir {
                    place.push(name);
                }
            }
            path = place;
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_path_stays_inside_its_folder() {
        let folders = ["a", "ab"].map(|it| json!({"path": it, "mode": 0}));
        let files = ["a/f", "ab/g"]
            .map(|it| json!({"path": it, "mode": 0, "part": 0, "offset": 0, "length": 0}));
        let links = [("ab/up", "../a"), ("loop", "./loop")]
            .map(|(path, target)| json!({"path": path, "target": target}));
        let list =
            json!({"format": 1, "parts": [], "folders": folders, "files": files, "links": links});
        let list: List = serde_json::from_value(list).unwrap();
        for (path, expected) in [
            ("", Ok("a/fab/g")),
            ("a/", Ok("f")),
            ("ab/up", Ok("f")),
            ("ab/up/f", Ok("a/f")),
            ("ab", Err(ErrorKind::Other)),
            ("a/g", Err(ErrorKind::NotFound)),
            ("loop", Err(ErrorKind::NotFound)),
        ] {
            let found = list.inside(Path::new(path)).map(|found| match found {
                FileOrSubfolder::File(file) => file.path,
                FileOrSubfolder::Folder(list) => list.files.into_iter().map(|it| it.path).collect(),
            });
            assert_eq!(
                found.as_deref().map_err(io::Error::kind),
                expected,
                "{path}"
            );
        }
    }
}
