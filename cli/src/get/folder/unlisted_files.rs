//! Finds the files in an output folder that its source does not list, such as the weights of an earlier version.
//!
//! Nothing tells those from the user's own files, so the warning does not say where they came from.

use std::collections::{BTreeSet, VecDeque};
use std::fs;
use std::path::{Path, PathBuf};

use dfnode_content::Selection;
use url::Url;

use super::plan::Plan;

/// The limit on the files that the warning names.
const MAX_NAMED: usize = 10;
/// The limit on the entries that are looked at besides the listed files, because the output may be a home folder.
const MAX_OTHERS: usize = 10_000;

/// Names the files that `selection` would take if the source listed them. It ignores links and hidden names.
pub(in crate::get) fn warning(
    plan: &Plan,
    selection: &Selection,
    is_listed: &dyn Fn(&Path) -> bool,
) -> Option<String> {
    // A file that is not listed has no URL for these filters.
    if selection.accept.is_some() || selection.reject.is_some() {
        return None;
    }
    let mut search = UnlistedSearch {
        is_listed,
        selection,
        found: BTreeSet::new(),
        others: 0,
    };
    for (folder, url) in &plan.listed_folders {
        search.walk(folder, url);
    }
    let shown = |path: &PathBuf| path.to_string_lossy().replace(char::is_control, "?");
    let named: Vec<_> = search.found.iter().take(MAX_NAMED).map(shown).collect();
    let rest = match search.found.len() - named.len() {
        0 => String::new(),
        more if search.others > MAX_OTHERS => format!(" and at least {more} more"),
        more => format!(" and {more} more"),
    };
    (!named.is_empty()).then(|| {
        let named = named.join(", ");
        format!("the output also has files that the source does not list; dfnode leaves them in place: {named}{rest}")
    })
}

struct UnlistedSearch<'a> {
    is_listed: &'a dyn Fn(&Path) -> bool,
    selection: &'a Selection,
    found: BTreeSet<PathBuf>,
    others: usize,
}

impl UnlistedSearch<'_> {
    /// Reads the upper folders first, in case it reaches its limit.
    fn walk(&mut self, top: &Path, url: &Url) {
        let mut folders = VecDeque::from([(top.to_owned(), String::new())]);
        while let Some((folder, prefix)) = folders.pop_front() {
            for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
                let (path, name) = (entry.path(), entry.file_name());
                if (self.is_listed)(&path) {
                    continue;
                }
                self.others += 1;
                if self.others > MAX_OTHERS {
                    return;
                }
                let name = name.to_string_lossy();
                let Some(kind) = entry.file_type().ok().filter(|_| !name.starts_with('.')) else {
                    continue;
                };
                let slash = if kind.is_dir() { "/" } else { "" };
                let inside = format!("{prefix}{name}{slash}");
                if kind.is_dir() && self.selection.enters(&inside, url) {
                    folders.push_back((path, inside));
                } else if kind.is_file() && self.selection.takes(&inside, url) {
                    self.found.insert(path);
                }
            }
        }
    }
}
