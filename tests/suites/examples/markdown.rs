//! Finds the repository's Markdown pages, and tells their fenced blocks from their prose.

use std::path::{Path, PathBuf};
use std::{env, fs};

/// A piece of a page. Lines are counted from 0.
pub(crate) enum Part<'a> {
    /// One line outside of fences.
    Prose { number: usize, text: &'a str },
    /// The lines between two fences, of which the first has that `number`.
    Fenced {
        number: usize,
        language: &'a str,
        indent: &'a str,
        lines: Vec<&'a str>,
    },
}

/// The root of the checkout. Cargo names the package's folder at run time too.
pub(crate) fn repository() -> PathBuf {
    let package = env::var_os("CARGO_MANIFEST_DIR");
    let package = package.map_or_else(|| env!("CARGO_MANIFEST_DIR").into(), PathBuf::from);
    package.parent().unwrap().to_owned()
}

/// Returns the paths of all pages from the repository's root.
pub(crate) fn pages() -> Vec<String> {
    let (root, mut pages) = (repository(), Vec::new());
    let mut folders = vec![root.clone()];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).unwrap().flatten() {
            let (path, name) = (entry.path(), entry.file_name());
            if entry.file_type().unwrap().is_dir() {
                let is_ours = name != "target" && !name.to_string_lossy().starts_with('.');
                folders.extend(is_ours.then_some(path));
            } else if Path::new(&name).extension().is_some_and(|it| it == "md") {
                pages.push(path.strip_prefix(&root).unwrap().display().to_string());
            }
        }
    }
    assert!(pages.iter().any(|page| page == "README.md"));
    pages.sort();
    pages
}

pub(crate) fn read(path: &str) -> String {
    fs::read_to_string(repository().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// Splits a page. The lines of a block lose the indent of its fence.
pub(crate) fn parts(text: &str) -> Vec<Part<'_>> {
    let mut lines = text.lines().enumerate();
    let mut parts = Vec::new();
    while let Some((number, text)) = lines.next() {
        let (indent, rest) = text.split_at(text.len() - text.trim_start().len());
        let (fence, language) = rest.split_at(rest.len() - rest.trim_start_matches('`').len());
        if fence.len() < 3 || language.contains('`') {
            parts.push(Part::Prose { number, text });
            continue;
        }
        let inside = lines.by_ref().map(|(_, line)| line);
        parts.push(Part::Fenced {
            number: number + 1,
            language: language.trim(),
            indent,
            lines: inside
                .take_while(|line| line.trim() != fence)
                .map(|line| line.strip_prefix(indent).unwrap_or(line))
                .collect(),
        });
    }
    parts
}
